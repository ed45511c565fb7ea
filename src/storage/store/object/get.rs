//! Looks up a version or the history of a key from a read quorum, or through the leaseholder if the
//! responses are inconclusive.

use std::sync::Arc;

use bytes::Bytes;
use drive::{InlineFrames, Record, RecordsRequest, VersionSelector, Window};
use quorum::{DecidedRecord, ReadDecision, RecoveryDecision};
use types::{DataLocation, RecordHeader, RecordKind, VersionId};

use crate::commit::recovery::{
    RecoveredKey, UNDECIDABLE, WaitFor, quorum_scope, recover_key, recover_key_presuming,
};
use crate::commit::rewrite::fetch_record;
use crate::error::Error;
use crate::protocol::UNEXPECTED_MESSAGE;
use crate::protocol::messages::{ForwardedResponse, KeyOp};
use crate::record::location::KeyLocation;
use crate::record::metadata::ObjectMetadata;
use crate::record::version_mac;
use crate::set::key_locks::KeyGuard;
use crate::set::{DriveResponses, ErasureSet};
use crate::shards::stream::StoredVersion;

/// The next step of a quorum read.
enum ReadStep {
    Return(Option<RecordHeader>),
    Requery(usize),
    Forward,
    Widen,
}

impl ErasureSet {
    /// Looks up `version`, or the current version. A delete marker is returned as an error.
    pub(crate) async fn find(
        self: &Arc<Self>,
        loc: &KeyLocation,
        version: Option<VersionId>,
    ) -> Result<StoredVersion, Error> {
        self.find_record(loc, version, false, InlineFrames::All)
            .await
    }

    /// Like [`Self::find`], but can return a delete marker as a version without data.
    pub(crate) async fn find_record(
        self: &Arc<Self>,
        loc: &KeyLocation,
        version: Option<VersionId>,
        accepts_marker: bool,
        frames: InlineFrames,
    ) -> Result<StoredVersion, Error> {
        let mut retried = None;
        let (header, responses, record) = loop {
            let found = self.read_requested(loc, version, frames).await?;
            let (header, responses) = found.ok_or_else(|| not_found_error(version))?;
            if header.kind == RecordKind::DeleteMarker && !accepts_marker {
                return Err(Error::DeleteMarker {
                    version: header.version,
                    modified: header.modified,
                });
            }
            match self.load_record(loc, &header, &responses).await {
                // The record may be missing because it was just replaced. Report damage only if the
                // same record fails twice.
                Err(Error::Damaged) if retried != Some(header.seq) => retried = Some(header.seq),
                record => break (header, responses, record?),
            }
        };
        let metadata = ObjectMetadata::decode(&record.metadata)?;
        if let Some(version_mac) = &self.services.version_mac
            && version_mac::verify(version_mac, &header, &metadata).is_err()
        {
            tracing::error!(
                object = self.object_name(&loc.record_key),
                "encrypted object version failed its integrity check"
            );
            return Err(Error::Damaged);
        }
        let frames = inline_frames(&header, &responses);
        Ok(StoredVersion::from_lookup(
            self, loc, header, metadata, frames,
        ))
    }

    /// Returns the selector for `version`, or for the current version, and another to try if the
    /// first finds nothing.
    ///
    /// A native ID is a position in the index. Only a foreign one needs a search of the history.
    pub(crate) fn selectors_for(
        &self,
        version: Option<VersionId>,
    ) -> (VersionSelector, Option<VersionSelector>) {
        match version {
            None => (VersionSelector::Latest, None),
            Some(VersionId::Null) => (VersionSelector::Null, None),
            Some(VersionId::Versioned(id)) if self.leaseholder.may_have_issued(id) => (
                VersionSelector::CreatedAt(id),
                Some(VersionSelector::Id(id)),
            ),
            Some(VersionId::Versioned(id)) => (VersionSelector::Id(id), None),
        }
    }

    /// Like [`Self::read_version`], for `version` or the current version.
    pub(crate) async fn read_requested(
        self: &Arc<Self>,
        loc: &KeyLocation,
        version: Option<VersionId>,
        frames: InlineFrames,
    ) -> Result<Option<(RecordHeader, DriveResponses)>, Error> {
        let (mut selector, mut fallback) = self.selectors_for(version);
        loop {
            let found = self.read_version(loc, selector, frames).await?;
            let found = found.filter(|(header, _)| is_requested(version, header));
            match fallback.take().filter(|_| found.is_none()) {
                Some(next) => selector = next,
                None => return Ok(found),
            }
        }
    }

    /// Like [`recover_key_presuming`], for `version` or the current version.
    pub(crate) async fn recover_requested(
        self: &Arc<Self>,
        guard: &KeyGuard,
        loc: &KeyLocation,
        version: Option<VersionId>,
    ) -> Result<RecoveredKey, Error> {
        let (mut selector, mut fallback) = self.selectors_for(version);
        let key = &loc.record_key;
        let slot = loc.slot;
        loop {
            let mut recovered =
                recover_key_presuming(self, guard, key, slot, selector, WaitFor::Quorum).await?;
            let history = &mut recovered.history;
            history
                .versions
                .retain(|record| is_requested(version, &record.header));
            match fallback.take().filter(|_| history.current().is_none()) {
                Some(next) => selector = next,
                None => return Ok(recovered),
            }
        }
    }

    /// Reads the header of the selected version from a read quorum (commit rule 7, reads), and
    /// falls back to the leaseholder if the responses are inconclusive.
    pub(crate) async fn read_version(
        self: &Arc<Self>,
        loc: &KeyLocation,
        selector: VersionSelector,
        frames: InlineFrames,
    ) -> Result<Option<(RecordHeader, DriveResponses)>, Error> {
        let mut selector = selector;
        loop {
            let request = RecordsRequest {
                raise_fence: None,
                slot: loc.slot,
                record_key: Arc::clone(&loc.record_key),
                selector,
                frames,
                membership: types::Epoch::default(),
            };
            let initial = self.standard.read_quorum().max(self.standard.data());
            let step = |responses: &DriveResponses| match quorum::decide_read(
                &responses.votes,
                quorum_scope(selector),
            ) {
                ReadDecision::Return(decided) => {
                    Some(ReadStep::Return(decided.map(|record| record.header)))
                }
                ReadDecision::Reread { drive_index } => Some(ReadStep::Requery(drive_index)),
                ReadDecision::ReadAllVersions => Some(ReadStep::Widen),
                ReadDecision::Forward if responses.votes.pending().is_empty() => {
                    Some(ReadStep::Forward)
                }
                // The leaseholder can tell a damaged record from an unavailable drive.
                ReadDecision::Wait
                    if responses.saw_corruption && responses.votes.pending().is_empty() =>
                {
                    Some(ReadStep::Forward)
                }
                ReadDecision::Forward | ReadDecision::Wait => None,
            };
            let drive_indices = self.lookup_order(loc);
            let (step, responses) = self
                .query_drives_for_data(&request, &drive_indices, initial, step, lacks_inline_data)
                .await?;
            match step {
                ReadStep::Return(header) => return Ok(header.map(|header| (header, responses))),
                ReadStep::Widen => selector = VersionSelector::All,
                ReadStep::Requery(drive_index) => {
                    if let Some(header) = self.requery(&request, drive_index, &responses).await {
                        return Ok(header.map(|header| (header, responses)));
                    }
                    return self.read_via_leaseholder(loc, selector).await;
                }
                ReadStep::Forward => return self.read_via_leaseholder(loc, selector).await,
            }
        }
    }

    /// Queries one drive again. Returns `None` if the read is still undecided.
    async fn requery(
        &self,
        request: &RecordsRequest,
        drive_index: usize,
        responses: &DriveResponses,
    ) -> Option<Option<RecordHeader>> {
        let records = self
            .drives
            .get(drive_index)?
            .read_records(request.clone())
            .await
            .ok()?;
        let replicas = self.replica_records(request.slot, &records);
        match quorum::decide_reread(&responses.votes, quorum_scope(request.selector), &replicas) {
            ReadDecision::Return(decided) => Some(decided.map(|record| record.header)),
            _ => None,
        }
    }

    /// Resolves a read with a fenced read on the leaseholder (commit rule 5, negative responses).
    async fn read_via_leaseholder(
        self: &Arc<Self>,
        loc: &KeyLocation,
        selector: VersionSelector,
    ) -> Result<Option<(RecordHeader, DriveResponses)>, Error> {
        if self.leaseholder.holds(loc.slot) {
            let result = self.read_version_fenced(loc, selector).await;
            if self.is_final_result(loc.slot, &result) {
                return result;
            }
        }
        match self.dispatch(loc, KeyOp::ReadVersion(selector)).await? {
            ForwardedResponse::Current(header) => {
                Ok(header.map(|header| (header, DriveResponses::new(self.len()))))
            }
            _ => Err(UNEXPECTED_MESSAGE),
        }
    }

    /// Resolves a read with a fenced read. This process must be the leaseholder.
    pub(crate) async fn read_version_fenced(
        self: &Arc<Self>,
        loc: &KeyLocation,
        selector: VersionSelector,
    ) -> Result<Option<(RecordHeader, DriveResponses)>, Error> {
        let guard = self.leaseholder.lock(&loc.record_key).await?;
        let recovered = recover_key(self, &guard, &loc.record_key, loc.slot, selector).await?;
        let current = recovered.history.current().map(|current| current.header);
        Ok(current.map(|header| (header, recovered.responses)))
    }

    /// Returns the full record for a header, from `responses` if possible and otherwise from the
    /// drives.
    pub(crate) async fn load_record(
        self: &Arc<Self>,
        loc: &KeyLocation,
        header: &RecordHeader,
        responses: &DriveResponses,
    ) -> Result<Arc<Record>, Error> {
        if let Some(record) = (0..self.len())
            .find_map(|drive_index| responses.replica(drive_index, header)?.record.clone())
        {
            return Ok(record);
        }
        fetch_record(self, &loc.record_key, loc.slot, header).await
    }

    /// Returns the current version as a listing shows it, even if it is undecidable.
    pub(crate) async fn listed_current(
        self: &Arc<Self>,
        loc: &KeyLocation,
    ) -> Result<Option<RecordHeader>, Error> {
        if self.has_majority() {
            match self
                .read_version(loc, VersionSelector::Latest, InlineFrames::Small)
                .await
            {
                Err(UNDECIDABLE) => {}
                found => return Ok(found?.map(|(header, _)| header)),
            }
        }
        Ok(self.presumed_versions(loc).await?.first().copied())
    }

    /// Returns all versions as a listing shows them, including undecidable ones.
    pub(crate) async fn listed_versions(
        self: &Arc<Self>,
        loc: &KeyLocation,
    ) -> Result<Vec<RecordHeader>, Error> {
        if self.has_majority() {
            match self.read_history(loc).await {
                Err(UNDECIDABLE) => {}
                versions => return versions,
            }
        }
        self.presumed_versions(loc).await
    }

    async fn presumed_versions(&self, loc: &KeyLocation) -> Result<Vec<RecordHeader>, Error> {
        let request = RecordsRequest {
            raise_fence: None,
            slot: loc.slot,
            record_key: Arc::clone(&loc.record_key),
            selector: VersionSelector::Headers(Window::whole()),
            frames: InlineFrames::Small,
            membership: types::Epoch::default(),
        };
        let drive_indices: Vec<usize> = (0..self.len()).collect();
        let presume = |responses: &DriveResponses| {
            if responses.votes.pending().is_empty() {
                quorum::presumed_listing(&responses.votes)
            } else {
                None
            }
        };
        let (history, responses) = self
            .query_drives(&request, &drive_indices, self.len(), presume)
            .await?;
        let decision = quorum::decide_recovery(&responses.votes, quorum::VersionSelector::All);
        self.observe_majorities();
        if !matches!(decision, RecoveryDecision::Decided(_))
            && !self.presumption_delay.has_elapsed()
        {
            return Err(UNDECIDABLE);
        }
        self.counters.count_presumed_listing();
        let headers = history.versions.iter().map(|version| version.header);
        Ok(headers
            .filter(|header| header.kind != RecordKind::Tombstone)
            .collect())
    }
}

/// Returns the error for a requested version that does not exist.
pub(crate) fn not_found_error(version: Option<VersionId>) -> Error {
    match version {
        None => Error::NoSuchKey,
        Some(_) => Error::NoSuchVersion,
    }
}

/// Returns whether a record belongs to `version`. Any record may be the current one.
fn is_requested(version: Option<VersionId>, header: &RecordHeader) -> bool {
    version.is_none_or(|version| version == header.version)
}

/// Returns whether a lookup has found an inline object, but too few of its shards. A read quorum
/// can be smaller than k.
fn lacks_inline_data(step: &ReadStep, responses: &DriveResponses) -> bool {
    let ReadStep::Return(Some(header)) = step else {
        return false;
    };
    let has_frame = |drive_index: &usize| {
        let replica = responses.replica(*drive_index, header);
        replica.is_some_and(|replica| replica.inline.is_some())
    };
    header.location == DataLocation::Inline
        && (0..responses.records.len()).filter(has_frame).count() < header.geometry.data()
}

/// Returns the inline frames in `responses`, by drive index.
fn inline_frames(header: &RecordHeader, responses: &DriveResponses) -> Vec<Option<Bytes>> {
    let frame = |drive_index| responses.replica(drive_index, header)?.inline.clone();
    (0..responses.records.len()).map(frame).collect()
}

/// Returns the headers of the versions that are not tombstones.
pub(crate) fn live_versions(versions: Vec<DecidedRecord>) -> Vec<RecordHeader> {
    let live = versions.iter().filter(|version| !version.is_tombstone());
    live.map(|version| version.header).collect()
}
