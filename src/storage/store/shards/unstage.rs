//! Removes the staged shard files that no commit will install.
//!
//! The sender of a write owns its file until the record is sent, and the commit owns it from then
//! on. Only the files of a process that crashes or loses contact are left to the drives, which
//! discard them after a day.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use drive::{Drive, DriveFuture, Record};
use futures_util::future::join_all;
use quorum::DriveMask;
use types::{DataId, DataLocation};

use crate::error::{Cause, Error};
use crate::protocol::write::StagedData;
use crate::record::metadata::ObjectMetadata;
use crate::set::ErasureSet;
use crate::set::rows::Row;

/// Returns whether a write that failed with this error may have been sent to the drives.
pub(crate) fn may_have_been_sent(error: &Error) -> bool {
    matches!(
        error,
        Error::Full
            | Error::Unavailable(
                Cause::CommitQuorum
                    | Cause::CommitTimeout
                    | Cause::FencedDuringCommit
                    | Cause::LeaseholderUnreachable
                    | Cause::InvalidResponse
            )
    )
}

impl ErasureSet {
    /// Unstages a file on some drives, in the background. A committed file is not affected.
    pub(crate) fn unstage(&self, data: DataId, drives: DriveMask) {
        let drives = drives.iter().filter_map(|index| self.drives.get(index));
        self.finish_in_background(drives.map(|drive| drive.unstage(data)).collect());
    }

    /// Unstages a file on the drives that have left the row since it was `earlier`.
    pub(crate) fn unstage_on_departed(&self, data: DataId, earlier: &Row) {
        let row = self.row();
        let members = earlier.members.iter().zip(row.members.iter());
        let departed = members.filter(|(earlier, now)| earlier.number != now.number);
        self.finish_in_background(departed.map(|(drive, _)| drive.unstage(data)).collect());
    }

    fn finish_in_background(&self, requests: Vec<DriveFuture<()>>) {
        if requests.is_empty() {
            return;
        }
        let requests = join_all(requests);
        // The channel closes only during shutdown, and a startup removes all staged files.
        let _ = self.background_commits.send(Box::pin(async move {
            requests.await;
        }));
    }
}

/// Shard files that are unstaged when this is dropped, unless a commit has taken them over.
pub(crate) struct UnsentFiles<'a> {
    set: &'a ErasureSet,
    files: Vec<(DataId, DriveMask)>,
}

impl<'a> UnsentFiles<'a> {
    /// Guards no file yet.
    pub(crate) fn new(set: &'a ErasureSet) -> Self {
        Self {
            set,
            files: Vec::new(),
        }
    }

    /// Guards the file of a single-part record, if it has one.
    pub(crate) fn of_record(set: &'a ErasureSet, record: &Record) -> Self {
        let mut unsent = Self::new(set);
        if record.header.location == DataLocation::File {
            unsent.add(record.header.data_id, DriveMask::all(set.len()));
        }
        unsent
    }

    /// Adds a file that is staged on these drives.
    pub(crate) fn add(&mut self, data: DataId, drives: DriveMask) {
        self.files.push((data, drives));
    }

    /// Returns the files, each with those of `drives` that it is staged on.
    pub(crate) fn files_on(&self, drives: DriveMask) -> Vec<(DataId, DriveMask)> {
        let restrict = |(data, staged): &(DataId, DriveMask)| (*data, staged.intersection(drives));
        self.files.iter().map(restrict).collect()
    }

    /// Leaves the files on these drives to a commit.
    pub(crate) fn keep_on(&mut self, kept: DriveMask) {
        for (_, drives) in &mut self.files {
            *drives = drives.without(kept);
        }
    }

    /// Leaves all files to a commit.
    pub(crate) fn keep(&mut self) {
        self.files.clear();
    }
}

impl Drop for UnsentFiles<'_> {
    fn drop(&mut self) {
        for (data, drives) in &self.files {
            self.set.unstage(*data, *drives);
        }
    }
}

/// Unstages a file on all drives when it is dropped, unless a commit may refer to the file.
pub(crate) struct UnstageGuard<'a> {
    set: &'a ErasureSet,
    /// The file and the row in which it is staged, or `None` if the write has no shard file.
    file: Option<(DataId, Arc<Row>)>,
    may_commit: &'a AtomicBool,
}

impl<'a> UnstageGuard<'a> {
    /// Guards a file until `may_commit` is set.
    pub(crate) fn new(
        set: &'a ErasureSet,
        data: Option<DataId>,
        may_commit: &'a AtomicBool,
    ) -> Self {
        Self {
            set,
            file: data.map(|data| (data, set.row())),
            may_commit,
        }
    }

    /// Guards the result of [`ErasureSet::stage_body`] until its commit starts.
    pub(crate) fn for_staged(
        set: &'a ErasureSet,
        content: &'a StagedData,
        metadata: &ObjectMetadata,
    ) -> Self {
        let extent = metadata.extents.first().filter(|_| !content.reuses_files);
        let file = extent.filter(|_| content.data_location == DataLocation::File);
        Self::new(set, file.map(|extent| extent.data), &content.may_commit)
    }

    /// Awaits a request that passes the file to the leaseholder. The file is kept unless the
    /// response proves that no record was sequenced.
    pub(crate) async fn hand_over<T>(
        self,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        self.may_commit.store(true, Ordering::Relaxed);
        let result = request.await;
        let is_sent = result.as_ref().err().is_none_or(may_have_been_sent);
        self.may_commit.store(is_sent, Ordering::Relaxed);
        result
    }
}

impl Drop for UnstageGuard<'_> {
    fn drop(&mut self) {
        let Some((data, row)) = &self.file else {
            return;
        };
        self.set.unstage_on_departed(*data, row);
        if !self.may_commit.load(Ordering::Relaxed) {
            self.set.unstage(*data, DriveMask::all(self.set.len()));
        }
    }
}
