//! An erasure set: its drives and its in-memory state.
//!
//! The submodules query the drives, and track leases, key locks, slow drives and the keys to heal.

pub(crate) mod backlog;
pub(crate) mod bucket_state;
pub(crate) mod fences;
pub(crate) mod file_check;
pub(crate) mod heal_queue;
mod hedge;
pub(crate) mod key_locks;
pub(crate) mod leaseholder;
pub(crate) mod lifecycle_source;
mod locality;
mod presumption;
mod query;
pub(crate) mod rebuilt;
mod rescan;
pub(crate) mod services;
mod slow_heals;
pub(crate) mod stragglers;
mod under_replicated;
pub(crate) mod unhealed;
pub(crate) mod write_set;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use drive::{
    Drive, DriveRecord, DriveRecords, InlineFrames, RecordKey, RecordsRequest, Status,
    VersionSelector,
};
use erasure::Codec;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{Stream, StreamExt};
use placement::StorageClasses;
use quorum::{
    DriveMask, ProtocolRule, QuorumResponses, ReplicaRecord, ShardHealth, is_rule_disabled,
};
use tokio::sync::Semaphore;
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::Instant;
use types::{DeploymentId, Epoch, Geometry, NodeId, RecordHeader, RecordKind, Slot};

use crate::counters::Counters;
use crate::encoding::buffers::InlineBudget;
use crate::encoding::md5::Md5Pool;
use crate::error::{Cause, Error};
use crate::record::data_ids::DataIdGenerator;
use crate::record::location::SlotMask;
use crate::record::strip_substitute;
use crate::set::backlog::Backlog;
use crate::set::file_check::FullFileCheck;
use crate::set::heal_queue::HealQueue;
use crate::set::hedge::HedgeTimer;
use crate::set::leaseholder::{Lease, Leaseholder, is_lease_error};
use crate::set::presumption::PresumptionDelay;
use crate::set::rebuilt::RebuiltDrive;
use crate::set::rescan::RescanSlots;
use crate::set::services::StoreServices;
use crate::set::slow_heals::SlowHeals;
use crate::set::stragglers::Stragglers;
use crate::set::under_replicated::UnderReplicated;
use crate::set::unhealed::UnhealedKeys;
use crate::set::write_set::{Exclusions, group_by_node};

/// The read-ahead memory of a set for repairs, and again for verification. It must cover two
/// windows on each of 16 drives.
const HEAL_READ_AHEAD_MIB: usize = 32;

/// The configuration of an erasure set.
pub struct SetConfig {
    /// The deployment ID.
    pub deployment: DeploymentId,
    /// The zero-based pool number. Pools may differ in set size and geometry.
    pub pool: u16,
    /// The drives, by drive index. A missing drive is represented by one that reports itself
    /// offline.
    pub drives: Vec<Arc<dyn Drive>>,
    /// The node of each drive, in the same order. May be empty if all are on one node.
    pub nodes: Vec<NodeId>,
    /// The geometry of `STANDARD` objects.
    pub standard: Geometry,
    /// The geometry of `REDUCED_REDUNDANCY` objects.
    pub reduced: Geometry,
    /// The set's membership index: the epoch of the latest drive admission (commit rule 10, drive
    /// admission).
    pub membership: Epoch,
}

/// One erasure set.
pub(crate) struct ErasureSet {
    pub(crate) deployment: DeploymentId,
    pub(crate) pool: u16,
    /// The index of the set among this process's sets.
    pub(crate) number: usize,
    /// The set's ID in messages between nodes: `pool << 16 | index in pool`. `number` is
    /// unsuitable, because nodes may be configured with different pools.
    pub(crate) global_id: usize,
    pub(crate) drives: Vec<Arc<dyn Drive>>,
    /// The drives, grouped by node.
    pub(crate) nodes: Vec<DriveMask>,
    /// The drives of this node. If `None`, lookups prefer no node.
    local_drives: Option<DriveMask>,
    pub(crate) exclusions: Exclusions,
    /// The standard geometry at startup. It may be outdated, so use it only for values that all
    /// geometries of the set share, or as a performance hint.
    pub(crate) standard: Geometry,
    /// The geometries of new objects.
    pub(crate) classes: parking_lot::RwLock<StorageClasses>,
    pub(crate) leaseholder: Leaseholder,
    pub(crate) md5: Arc<Md5Pool>,
    pub(crate) inline_budget: InlineBudget,
    pub(crate) data_ids: DataIdGenerator,
    pub(crate) heal_queue: HealQueue,
    /// The pending queue entries, which all sets share.
    pub(crate) backlog: Arc<Backlog>,
    pub(crate) under_replicated: UnderReplicated,
    pub(crate) unhealed: UnhealedKeys,
    /// When each key first failed to move to another pool because of damage.
    pub(crate) unmovable_since: parking_lot::Mutex<HashMap<Arc<RecordKey>, Instant>>,
    pub(crate) full_file_check: FullFileCheck,
    pub(crate) rescan: RescanSlots,
    pub(crate) rebuilt: parking_lot::Mutex<Vec<RebuiltDrive>>,
    slow_heals: SlowHeals,
    pub(crate) stragglers: Stragglers,
    pub(crate) hedge: HedgeTimer,
    pub(crate) presumption_delay: PresumptionDelay,
    /// Read-ahead memory for repairs. Verification has its own budget, so that neither waits for
    /// the other.
    pub(crate) repair_budget: BufferBudget,
    pub(crate) verify_budget: BufferBudget,
    /// Read-ahead memory for downloads, which all sets share.
    pub(crate) download_budget: BufferBudget,
    pub(crate) counters: Arc<Counters>,
    pub(crate) background_commits: CommitSender,
    pub(crate) services: Arc<StoreServices>,
    /// The slots that are relocating out of this set's pool.
    pub(crate) outgoing_slots: parking_lot::RwLock<SlotMask>,
    /// All relocating slots.
    pub(crate) relocating_slots: parking_lot::RwLock<SlotMask>,
    /// The number of response bodies that are being streamed.
    pub(crate) active_reads: AtomicUsize,
    /// The highest log position that each drive acknowledged.
    log_positions: Vec<AtomicU64>,
    codecs: parking_lot::Mutex<Vec<Codec>>,
}

/// Resources that all sets of a store share.
pub(crate) struct SharedResources {
    pub(crate) inline_budget: InlineBudget,
    pub(crate) backlog: Arc<Backlog>,
    pub(crate) download_budget: BufferBudget,
    pub(crate) md5: Arc<Md5Pool>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) services: Arc<StoreServices>,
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
    pub(crate) fn new(
        number: usize,
        global_id: usize,
        config: SetConfig,
        shared: &SharedResources,
        background_commits: CommitSender,
    ) -> Self {
        let positions = config
            .drives
            .iter()
            .map(|drive| AtomicU64::new(drive.log_positions().0));
        let set = Self {
            log_positions: positions.collect(),
            outgoing_slots: parking_lot::RwLock::default(),
            relocating_slots: parking_lot::RwLock::default(),
            active_reads: AtomicUsize::new(0),
            md5: Arc::clone(&shared.md5),
            counters: Arc::clone(&shared.counters),
            inline_budget: shared.inline_budget.clone(),
            data_ids: DataIdGenerator::default(),
            heal_queue: HealQueue::default(),
            backlog: Arc::clone(&shared.backlog),
            under_replicated: UnderReplicated::default(),
            unhealed: UnhealedKeys::default(),
            unmovable_since: parking_lot::Mutex::default(),
            full_file_check: FullFileCheck::default(),
            rescan: RescanSlots::default(),
            rebuilt: parking_lot::Mutex::default(),
            slow_heals: SlowHeals::default(),
            hedge: HedgeTimer::new(config.drives.len()),
            stragglers: Stragglers::new(config.drives.clone()),
            presumption_delay: PresumptionDelay::default(),
            repair_budget: BufferBudget::new(HEAL_READ_AHEAD_MIB),
            verify_budget: BufferBudget::new(HEAL_READ_AHEAD_MIB),
            download_budget: shared.download_budget.clone(),
            background_commits,
            services: Arc::clone(&shared.services),
            deployment: config.deployment,
            pool: config.pool,
            number,
            global_id,
            standard: config.standard,
            classes: parking_lot::RwLock::new(StorageClasses {
                standard: config.standard,
                reduced: config.reduced,
            }),
            leaseholder: Leaseholder::new(config.deployment, config.membership),
            codecs: parking_lot::Mutex::new(Vec::new()),
            nodes: group_by_node(&config.nodes),
            local_drives: shared
                .services
                .local_node
                .map(|node| locality::drives_of(node, &config)),
            exclusions: Exclusions::default(),
            drives: config.drives,
        };
        set.merge_peer_log_positions();
        set
    }

    /// Requests a heal scan that checks for every shard file instead of a sample.
    pub(crate) fn request_full_file_check(&self) {
        self.full_file_check.request();
        self.heal_queue.request_scan();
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
        let accepts = |drive: &Arc<dyn Drive>| match drive.status() {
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
        let full = |drive: &Arc<dyn Drive>| drive.status() == Status::Full;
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

    /// Returns the cached codec for a geometry.
    pub(crate) fn codec(&self, geometry: Geometry) -> Codec {
        let mut codecs = self.codecs.lock();
        if let Some(codec) = codecs.iter().find(|codec| codec.geometry() == geometry) {
            return codec.clone();
        }
        let codec = Codec::new(geometry);
        codecs.push(codec.clone());
        codec
    }

    /// Handles a drive's rejection of the lease's fence, after catching up with the cluster state.
    ///
    /// Returns the same lease with a higher fence if the cause was a drive admission, or `None` if
    /// the lease is lost.
    pub(crate) async fn handle_fenced(&self, lease: Lease) -> Option<Lease> {
        self.services.transport.catch_up().await;
        self.leaseholder.handle_fenced(lease)
    }

    /// Records a log position that a drive has acknowledged.
    pub(crate) fn record_log_position(&self, drive_index: usize, position: u64) {
        if let Some(known) = self.log_positions.get(drive_index) {
            known.fetch_max(position, Ordering::Relaxed);
        }
    }

    /// Merges the log positions that the drives store about each other, so that they stay known if
    /// the drive that stores them fails.
    pub(crate) fn merge_peer_log_positions(&self) {
        for (drive_index, position) in self.drives.iter().flat_map(|drive| drive.log_positions().1)
        {
            self.record_log_position(usize::from(drive_index), position);
        }
    }

    /// Returns the highest known log position of each drive, with its drive index.
    pub(crate) fn log_positions(&self) -> Vec<(u8, u64)> {
        let known = self
            .log_positions
            .iter()
            .map(|known| known.load(Ordering::Relaxed));
        known
            .enumerate()
            .filter_map(|(drive_index, position)| Some((u8::try_from(drive_index).ok()?, position)))
            .collect()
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
        let query = |(drive_index, drive): (usize, &Arc<dyn Drive>)| {
            let reply = drive.read_records(RecordsRequest {
                raise_fence: None,
                slot,
                record_key: Arc::clone(record_key),
                selector,
                frames,
            });
            async move { (drive_index, reply.await) }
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
            responses.votes.add_rebuilding(drive_index, replicas);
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
