//! Removes the staged shard files of a write that ends before its commit can start.
//!
//! Files whose commit may still arrive are left to the drives, which discard them after a day.

use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::join_all;
use types::{DataId, DataLocation};

use crate::error::{Cause, Error};
use crate::protocol::write::StagedData;
use crate::record::metadata::ObjectMetadata;
use crate::set::ErasureSet;

/// Unstages a file on all drives when it is dropped, unless a commit may refer to the file.
pub(crate) struct UnstageGuard<'a> {
    set: &'a ErasureSet,
    /// `None` if the write has no shard file.
    data: Option<DataId>,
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
            data,
            may_commit,
        }
    }

    /// Guards the result of [`ErasureSet::stage_body`] until its commit starts.
    pub(crate) fn for_staged(
        set: &'a ErasureSet,
        content: &'a StagedData,
        metadata: &ObjectMetadata,
    ) -> Self {
        let extent = metadata.extents.first();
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
        let is_rejected = matches!(
            result,
            Err(Error::PreconditionFailed
                | Error::NoSuchKey
                | Error::NoSuchUpload
                | Error::ObjectLocked
                | Error::Unavailable(Cause::QueueFull | Cause::TombstoneNotCollected))
        );
        self.may_commit.store(!is_rejected, Ordering::Relaxed);
        result
    }
}

impl Drop for UnstageGuard<'_> {
    fn drop(&mut self) {
        let Some(data) = self
            .data
            .filter(|_| !self.may_commit.load(Ordering::Relaxed))
        else {
            return;
        };
        let requests = join_all(self.set.drives.iter().map(|drive| drive.unstage(data)));
        // The channel closes only during shutdown, and a startup removes all staged files.
        let _ = self.set.background_commits.send(Box::pin(async move {
            requests.await;
        }));
    }
}
