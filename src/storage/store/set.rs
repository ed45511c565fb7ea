//! The erasure set of a slot, and the state that the sets of a namespace share.
//!
//! The submodules query the drives, and track leases, key locks, slow drives and the keys to heal.

mod absence_proof;
pub(crate) mod bucket_state;
pub(crate) mod change_log;
pub(crate) mod downloads;
pub(crate) mod drives;
mod extra_parity;
pub(crate) mod fences;
pub(crate) mod file_check;
pub(crate) mod gate;
pub(crate) mod heal_queue;
mod hedge;
pub(crate) mod key_locks;
pub(crate) mod leaseholder;
pub(crate) mod lifecycle_source;
mod locality;
pub(crate) mod member;
pub(crate) mod namespace;
pub(crate) mod position;
mod presumption;
mod query;
pub(crate) mod queue_hooks;
pub(crate) mod rebuilt;
pub(crate) mod repair_budget;
mod rescan;
pub(crate) mod rows;
pub(crate) mod services;
pub(crate) mod slow_heals;
pub(crate) mod stragglers;
pub(crate) mod under_replicated;
pub(crate) mod unhealed;
pub(crate) mod write_set;

use std::ops::Deref;
use std::sync::Arc;

use drive::{
    DriveRecord, DriveRecords, InlineFrames, RecordKey, RecordsRequest, Status, VersionSelector,
};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{Stream, StreamExt};
use quorum::{
    DriveMask, ProtocolRule, QuorumResponses, ReplicaRecord, ShardHealth, is_rule_disabled,
};
use tokio::sync::Semaphore;
use tokio::sync::mpsc::UnboundedSender;
use types::{Epoch, RecordHeader, RecordKind, Slot};

use crate::error::{Cause, Error};
use crate::record::strip_substitute;
use crate::set::leaseholder::is_lease_error;
use crate::set::namespace::Namespace;
use crate::set::position::Position;
use crate::set::rows::Row;
use crate::set::stragglers::Stragglers;

/// The drives of one slot in one namespace. It dereferences to the namespace, which has all other state.
pub(crate) struct ErasureSet {
    pub(crate) namespace: Arc<Namespace>,
    pub(crate) slot: Slot,
    /// The positions of the slot's row. A drive index is an index into these.
    pub(crate) drives: Arc<[Position]>,
}

impl Deref for ErasureSet {
    type Target = Namespace;

    fn deref(&self) -> &Namespace {
        &self.namespace
    }
}

/// Whether a drive's response counts toward the read quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum QuorumRole {
    /// The response counts.
    Voting,
    /// The response does not count, because the drive is or may be rebuilding.
    Rebuilding,
}

/// The responses received so far for one record read.
pub(crate) struct DriveResponses {
    /// The responses in the form that the quorum rules use.
    pub(crate) votes: QuorumResponses,
    /// The full responses, by drive index.
    pub(crate) records: Vec<Option<DriveRecords>>,
    /// Whether a drive failed because of a damaged record.
    pub(crate) saw_corruption: bool,
}

impl DriveResponses {
    /// Creates an empty collection for a set with this many drives.
    pub(crate) fn new(drives: usize) -> Self {
        Self {
            votes: QuorumResponses::new(drives),
            records: vec![None; drives],
            saw_corruption: false,
        }
    }

    /// Returns the drives that responded with their records.
    pub(crate) fn readable(&self) -> DriveMask {
        let has_records =
            |drive_index: &usize| self.records.get(*drive_index).is_some_and(Option::is_some);
        self.votes.responded().iter().filter(has_records).collect()
    }

    /// Returns a drive's copy of a record. Uses binary search, because histories can be long.
    pub(crate) fn replica(
        &self,
        drive_index: usize,
        header: &RecordHeader,
    ) -> Option<&DriveRecord> {
        let records = self.records.get(drive_index)?.as_ref()?;
        let newer = |record: &DriveRecord| {
            (record.header.created_seq, record.header.seq) > (header.created_seq, header.seq)
        };
        let found = records.get(records.partition_point(newer));
        found.filter(|response| response.header == *header)
    }

    /// Returns the full record with this header, if any drive has sent it.
    pub(crate) fn record(&self, header: &RecordHeader) -> Option<Arc<drive::Record>> {
        let record = |drive_index| self.replica(drive_index, header)?.record.clone();
        (0..self.records.len()).find_map(record)
    }

    /// Returns the unverified frames of an inline record, by drive index.
    pub(crate) fn frames(&self, header: &RecordHeader) -> Vec<Option<bytes::Bytes>> {
        let frame = |drive_index| self.replica(drive_index, header)?.inline.clone();
        (0..self.records.len()).map(frame).collect()
    }
}

impl ErasureSet {
    /// Returns the slot's current row.
    pub(crate) fn row(&self) -> Arc<Row> {
        self.rows.row(self.slot)
    }

    /// Returns the current drives, for tracking which are slow.
    pub(crate) fn stragglers(&self) -> Stragglers {
        Stragglers::new(Arc::clone(&self.row().members))
    }

    /// Returns whether both are the set of one slot in one namespace.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        (self.id, self.slot) == (other.id, other.slot)
    }

    /// Returns the number of drives.
    pub(crate) fn len(&self) -> usize {
        self.drives.len()
    }

    /// Returns a drive's endpoint, for log messages.
    pub(crate) fn endpoint(&self, drive_index: usize) -> Option<String> {
        self.drives.get(drive_index).map(|drive| drive.endpoint())
    }

    /// Returns the number of drives that accept new objects.
    pub(crate) fn writable_count(&self) -> usize {
        self.writable_drives(RecordKind::Object).len()
    }

    /// Returns the drives that accept a record of this kind. Full drives still accept deletions.
    pub(crate) fn writable_drives(&self, kind: RecordKind) -> DriveMask {
        let accepts = |drive: &Position| match drive.status() {
            Status::Online | Status::Rebuilding => true,
            Status::Full => kind != RecordKind::Object,
            Status::ReadOnly | Status::Offline(_) => false,
        };
        let drives = self.drives.iter().enumerate();
        drives
            .filter_map(|(drive_index, drive)| accepts(drive).then_some(drive_index))
            .collect()
    }

    /// Returns the error to report when too few drives accept a record of this kind.
    pub(crate) fn write_error(&self, kind: RecordKind) -> Error {
        let full = |drive: &Position| drive.status() == Status::Full;
        if kind == RecordKind::Object && self.drives.iter().any(full) {
            Error::Full
        } else {
            Error::Unavailable(Cause::TooFewWritableDrives)
        }
    }

    /// Returns whether any drive is being rebuilt.
    pub(crate) fn has_rebuilding_drive(&self) -> bool {
        self.drives
            .iter()
            .any(|drive| drive.status() == Status::Rebuilding)
    }

    /// Returns whether a drive that was given up may return with shards that the row lacks.
    ///
    /// Missing shards prove a loss only if this is false both before and after they are read.
    pub(crate) fn awaits_source(&self) -> bool {
        self.rows.with_row(self.slot, |row| row.awaits_source)
    }

    /// Returns the drives whose responses count toward the read quorum.
    pub(crate) fn voting_drives(&self) -> DriveMask {
        let is_voting = |drive_index: &usize| self.quorum_role(*drive_index) == QuorumRole::Voting;
        (0..self.len()).filter(is_voting).collect()
    }

    /// Returns the number of offline drives.
    pub(crate) fn offline_count(&self) -> usize {
        (0..self.len())
            .filter(|drive_index| self.is_offline(*drive_index))
            .count()
    }

    /// Returns whether enough drives are online for a leaseholder to complete a record.
    pub(crate) fn has_majority(&self) -> bool {
        self.len() - self.offline_count() > self.len() / 2
    }

    /// Returns whether a drive is offline.
    pub(crate) fn is_offline(&self, drive_index: usize) -> bool {
        let status = self.drives.get(drive_index).map(|drive| drive.status());
        matches!(status, Some(Status::Offline(_)))
    }

    /// Records the log position of an acknowledgement to a request with this fence, unless the position
    /// may have moved to another drive since.
    pub(crate) fn record_log_position(&self, drive_index: usize, fence: Epoch, position: u64) {
        self.rows.with_row(self.slot, |row| {
            if row.fence <= fence {
                row.members[drive_index].record_log_position(position);
            }
        });
    }

    /// Streams each drive's copy of a record as it arrives.
    ///
    /// All drives are queried concurrently, so that a slow one delays no other. An error item
    /// indicates whether the copy is definitely missing or its state is unknown.
    pub(crate) fn fetch_replicas(
        &self,
        record_key: &Arc<RecordKey>,
        slot: Slot,
        header: &RecordHeader,
        frames: InlineFrames,
    ) -> impl Stream<Item = (usize, Result<DriveRecord, ShardHealth>)> + Unpin + Send {
        let selector = VersionSelector::Exact(header.created_seq, header.seq);
        let header = *header;
        let query = |(drive_index, drive): (usize, &Position)| {
            let reply = drive.read_records(RecordsRequest {
                raise_fence: None,
                slot,
                record_key: Arc::clone(record_key),
                selector,
                frames,
                membership: Epoch::default(),
            });
            let is_destroyed = drive.member().is_destroyed();
            let classify = move |error| {
                if is_destroyed {
                    drive::Error::Missing
                } else {
                    error
                }
            };
            async move { (drive_index, reply.await.map_err(classify)) }
        };
        let replies: FuturesUnordered<_> = self.drives.iter().enumerate().map(query).collect();
        replies.map(move |(drive_index, reply)| {
            let records = reply.map_err(|error| shard_state_from_error(&error));
            let find_replica = |records: DriveRecords| {
                records
                    .into_iter()
                    .find(|response| response.header == header)
            };
            (
                drive_index,
                records.and_then(|records| {
                    find_replica(records)
                        .map(strip_substitute)
                        .ok_or(ShardHealth::Bad)
                }),
            )
        })
    }

    /// Returns a drive's quorum role for a request sent now.
    ///
    /// An offline drive is treated as rebuilding, because a replacement may be attached before the
    /// request arrives.
    pub(crate) fn quorum_role(&self, drive_index: usize) -> QuorumRole {
        match self.drives.get(drive_index).map(|drive| drive.status()) {
            Some(Status::Rebuilding | Status::Offline(_)) => QuorumRole::Rebuilding,
            _ => QuorumRole::Voting,
        }
    }

    /// Returns whether a response counts toward the read quorum.
    ///
    /// The role at request time matters too: a drive that has finished rebuilding since may have
    /// responded before it did.
    pub(crate) fn counts_toward_quorum(
        &self,
        drive_index: usize,
        role_at_request: QuorumRole,
    ) -> bool {
        let drive = self.drives.get(drive_index);
        role_at_request == QuorumRole::Voting
            && drive.is_some_and(|drive| drive.status() != Status::Rebuilding)
    }

    /// Adds one drive's response to `responses`.
    pub(crate) fn add_response(
        &self,
        request: &RecordsRequest,
        responses: &mut DriveResponses,
        drive_index: usize,
        role: QuorumRole,
        records: DriveRecords,
    ) {
        let replicas = self.replica_records(request.slot, &records);
        if self.counts_toward_quorum(drive_index, role) {
            responses.votes.add_vote(drive_index, replicas);
        } else {
            let proof = self.absence_proof(drive_index, request.raise_fence);
            responses.votes.add_with_proof(drive_index, replicas, proof);
        }
        if let Some(slot) = responses.records.get_mut(drive_index) {
            *slot = Some(records.into_iter().map(strip_substitute).collect());
        }
    }

    /// Converts records for the quorum rules. A record counts as committed if the drive has marked
    /// it or the local leaseholder knows that it committed.
    pub(crate) fn replica_records(
        &self,
        slot: types::Slot,
        records: &DriveRecords,
    ) -> Vec<ReplicaRecord> {
        let replica = |response: &drive::DriveRecord| ReplicaRecord {
            header: response.header,
            committed: response.committed
                || self.leaseholder.is_committed(slot, response.header.seq),
        };
        records.iter().map(replica).collect()
    }

    /// Returns whether the result of a local attempt is final. It is not if the lease moved before
    /// anything was sequenced: the request must then be forwarded (commit rule 9, forwarding).
    pub(crate) fn is_final_result<T>(&self, slot: Slot, result: &Result<T, Error>) -> bool {
        let not_sequenced = result.as_ref().err().is_some_and(is_lease_error);
        !not_sequenced || self.leaseholder.holds(slot)
    }
}

/// Passes commits to the `BackgroundCommitter`.
pub(crate) type CommitSender = UnboundedSender<BoxFuture<'static, ()>>;

/// Classifies a read error. A shard is bad only if it is definitely missing or corrupt.
pub(crate) fn shard_state_from_error(error: &drive::Error) -> ShardHealth {
    match error {
        _ if is_rule_disabled(ProtocolRule::RepairCorruption) => ShardHealth::Unknown,
        drive::Error::Missing | drive::Error::Corrupt(_) => ShardHealth::Bad,
        _ => ShardHealth::Unknown,
    }
}

/// Limits the memory used for read-ahead, with one permit per MiB. Clones share the limit.
#[derive(Clone)]
pub(crate) struct BufferBudget(pub(crate) Arc<Semaphore>);

impl BufferBudget {
    pub(crate) fn new(mib: usize) -> Self {
        Self(Arc::new(Semaphore::new(mib)))
    }
}
