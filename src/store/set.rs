//! One erasure set: its drives, and how they are asked.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crypto::VersionMac;
use drive::{Drive, DriveRecord, DriveRecords, RecordKey, RecordsRequest, Status, VersionSelector};
use erasure::Codec;
use futures_util::stream::FuturesUnordered;
use futures_util::{Stream, StreamExt};
use placement::StorageClasses;
use quorum::{
    DriveMask, ProtocolRule, QuorumResponses, ReplicaRecord, ShardHealth, is_rule_disabled,
};
use tokio::time::Instant;
use types::{DeploymentId, Epoch, Geometry, NodeId, RecordHeader, RecordKind, Slot};

use crate::bucket_state::BucketStateSource;
use crate::buffers::BufferPool;
use crate::commit::CommitSender;
use crate::counters::Counters;
use crate::data_ids::DataIdGenerator;
use crate::error::{Cause, Error};
use crate::heal_queue::HealQueue;
use crate::leaseholder::{FENCED, Lease, Leaseholder};
use crate::lost::strip_substitute;
use crate::md5::Md5Pool;
use crate::read_ahead::BufferBudget;
use crate::sample::FullFileCheck;
use crate::shards::shard_state_from_error;
use crate::slots::SlotMask;
use crate::stragglers::Stragglers;
use crate::transport::ForwardTransport;
use crate::under_replicated::UnderReplicated;
use crate::unhealed::UnhealedKeys;
use crate::write_set::{Exclusions, group_by_node};

/// Another drive is asked when those asked so far leave this much silence.
pub(crate) const HEDGE_DELAY: Duration = Duration::from_millis(80);

/// What a set is made of.
pub struct SetConfig {
    /// The deployment.
    pub deployment: DeploymentId,
    /// The pool that it belongs to. Pools are numbered from 0, and may differ in everything.
    pub pool: u16,
    /// The drives, by place. One that is missing is a drive that is offline.
    pub drives: Vec<Arc<dyn Drive>>,
    /// The node of each drive, in the same order. May be empty if all are on one node.
    pub nodes: Vec<NodeId>,
    /// The code of `STANDARD` objects.
    pub standard: Geometry,
    /// The code of `REDUCED_REDUNDANCY` objects.
    pub reduced: Geometry,
    /// The set's membership index.
    pub membership: Epoch,
}

/// One erasure set.
pub(crate) struct ErasureSet {
    pub(crate) deployment: DeploymentId,
    pub(crate) pool: u16,
    /// Its number among the sets of all pools.
    pub(crate) number: usize,
    /// Its number in other processes' words: the pool, and the set within it. They may know other pools.
    pub(crate) global_id: usize,
    pub(crate) drives: Vec<Arc<dyn Drive>>,
    /// The drives, grouped by node.
    pub(crate) nodes: Vec<DriveMask>,
    pub(crate) exclusions: Exclusions,
    /// The code that it began with. What goes by this holds for any other, too, or is a guess at what is fastest.
    pub(crate) standard: Geometry,
    /// The codes of new objects.
    pub(crate) classes: parking_lot::RwLock<StorageClasses>,
    pub(crate) leaseholder: Leaseholder,
    pub(crate) buffers: BufferPool,
    pub(crate) md5: Arc<Md5Pool>,
    pub(crate) data_ids: DataIdGenerator,
    pub(crate) heal_queue: HealQueue,
    pub(crate) under_replicated: UnderReplicated,
    pub(crate) unhealed: UnhealedKeys,
    /// When each key first failed to move to another pool because of damage.
    pub(crate) unmovable_since: parking_lot::Mutex<HashMap<Arc<RecordKey>, Instant>>,
    pub(crate) full_file_check: FullFileCheck,
    pub(crate) stragglers: Stragglers,
    /// For heals that write shard files again, and for those that verify them: neither waits for the other.
    pub(crate) repair_budget: BufferBudget,
    pub(crate) verify_budget: BufferBudget,
    pub(crate) counters: Arc<Counters>,
    pub(crate) background_commits: CommitSender,
    pub(crate) version_mac: OnceLock<Arc<VersionMac>>,
    pub(crate) bucket_state: OnceLock<Arc<dyn BucketStateSource>>,
    /// The way to the holders of other slots.
    pub(crate) transport: Arc<dyn ForwardTransport>,
    /// The slots on the move whose old home this is.
    pub(crate) outgoing_slots: parking_lot::RwLock<SlotMask>,
    /// All slots on the move.
    pub(crate) migrating_slots: parking_lot::RwLock<SlotMask>,
    /// Bodies that are being read and sent.
    pub(crate) active_reads: AtomicUsize,
    /// The highest log position that each drive acknowledged.
    log_positions: Vec<AtomicU64>,
    codecs: parking_lot::Mutex<Vec<Codec>>,
}

/// What all sets share.
pub(crate) struct SharedResources {
    pub(crate) buffers: BufferPool,
    pub(crate) md5: Arc<Md5Pool>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) transport: Arc<dyn ForwardTransport>,
}

/// What the answer of a drive is worth.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum QuorumRole {
    /// A vote.
    Voting,
    /// No vote: it joins.
    Rebuilding,
}

/// What the drives said so far.
pub(crate) struct DriveResponses {
    /// As votes.
    pub(crate) votes: QuorumResponses,
    /// In full, by place.
    pub(crate) records: Vec<Option<DriveRecords>>,
    /// Whether a drive failed because of a damaged record.
    pub(crate) saw_corruption: bool,
}

impl DriveResponses {
    /// Nobody said anything.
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

    /// What a drive answered of one row, in a history of any length.
    pub(crate) fn replica(
        &self,
        drive_index: usize,
        header: &RecordHeader,
    ) -> Option<&DriveRecord> {
        let records = self.records.get(drive_index)?.as_ref()?;
        let newer = |it: &DriveRecord| {
            (it.header.created_seq, it.header.seq) > (header.created_seq, header.seq)
        };
        let found = records.get(records.partition_point(newer));
        found.filter(|response| response.header == *header)
    }
}

impl ErasureSet {
    pub(crate) fn new(
        (number, global_id): (usize, usize),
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
            migrating_slots: parking_lot::RwLock::default(),
            active_reads: AtomicUsize::new(0),
            buffers: shared.buffers.clone(),
            md5: Arc::clone(&shared.md5),
            counters: Arc::clone(&shared.counters),
            data_ids: DataIdGenerator::default(),
            heal_queue: HealQueue::default(),
            under_replicated: UnderReplicated::default(),
            unhealed: UnhealedKeys::default(),
            unmovable_since: parking_lot::Mutex::default(),
            full_file_check: FullFileCheck::default(),
            stragglers: Stragglers::new(config.drives.len()),
            repair_budget: BufferBudget::new(),
            verify_budget: BufferBudget::new(),
            background_commits,
            version_mac: OnceLock::new(),
            bucket_state: OnceLock::new(),
            transport: Arc::clone(&shared.transport),
            deployment: config.deployment,
            pool: config.pool,
            number,
            global_id,
            standard: config.standard,
            classes: parking_lot::RwLock::new(StorageClasses {
                standard: config.standard,
                reduced: config.reduced,
            }),
            leaseholder: Leaseholder::new(config.membership),
            codecs: parking_lot::Mutex::new(Vec::new()),
            nodes: group_by_node(&config.nodes),
            exclusions: Exclusions::default(),
            drives: config.drives,
        };
        set.merge_peer_log_positions();
        set
    }

    /// Asks for a recount that looks for every shard file, and not for a sample.
    pub(crate) fn request_full_file_check(&self) {
        self.full_file_check.request();
        self.heal_queue.request_scan();
    }

    /// How many drives the set has.
    pub(crate) fn len(&self) -> usize {
        self.drives.len()
    }

    /// How many drives take new bytes.
    pub(crate) fn writable_count(&self) -> usize {
        self.writable_drives(RecordKind::Object).len()
    }

    /// The drives that take a row: a full one takes what makes room.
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

    /// Why too few drives take a row.
    pub(crate) fn write_error(&self, kind: RecordKind) -> Error {
        let full = |drive: &Arc<dyn Drive>| drive.status() == Status::Full;
        if kind == RecordKind::Object && self.drives.iter().any(full) {
            Error::Full
        } else {
            Error::Unavailable(Cause::TooFewWritableDrives)
        }
    }

    /// How many drives answer nothing.
    pub(crate) fn offline_count(&self) -> usize {
        (0..self.len())
            .filter(|drive_index| self.is_offline(*drive_index))
            .count()
    }

    /// Whether the drive at a place answers nothing.
    pub(crate) fn is_offline(&self, drive_index: usize) -> bool {
        let status = self.drives.get(drive_index).map(|drive| drive.status());
        matches!(status, Some(Status::Offline(_)))
    }

    /// The codec of a geometry.
    pub(crate) fn codec(&self, geometry: Geometry) -> Codec {
        let mut codecs = self.codecs.lock();
        if let Some(codec) = codecs.iter().find(|codec| codec.geometry() == geometry) {
            return codec.clone();
        }
        let codec = Codec::new(geometry);
        codecs.push(codec.clone());
        codec
    }

    /// A drive refused the lease. The same one under a higher fence, if a drive took a seat since; else
    /// somebody else holds the slot. Which of both, the ledger knows.
    pub(crate) async fn handle_fenced(&self, lease: Lease) -> Option<Lease> {
        self.transport.catch_up().await;
        self.leaseholder.handle_fenced(lease)
    }

    /// Notes what a drive acknowledged.
    pub(crate) fn record_log_position(&self, drive_index: usize, position: u64) {
        if let Some(known) = self.log_positions.get(drive_index) {
            known.fetch_max(position, Ordering::Relaxed);
        }
    }

    /// Notes what the drives remember of each other: the one that remembers may be the next to go.
    pub(crate) fn merge_peer_log_positions(&self) {
        for (drive_index, position) in self.drives.iter().flat_map(|drive| drive.log_positions().1)
        {
            self.record_log_position(usize::from(drive_index), position);
        }
    }

    /// What is known of every drive's log, by place.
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

    /// Asks drives for rows, `first` of them at once and in the order of `places`, then one more
    /// whenever one fails, stalls, or all have answered and `decide` still wants more.
    pub(crate) async fn query_drives<T>(
        &self,
        request: &RecordsRequest,
        drive_indices: &[usize],
        initial: usize,
        mut decide: impl FnMut(&DriveResponses) -> Option<T>,
    ) -> Result<(T, DriveResponses), Error> {
        let mut responses = DriveResponses::new(self.len());
        let mut query_order = drive_indices.to_vec();
        self.stragglers.sort_slow_last(&mut query_order);
        let mut remaining = query_order.iter().copied();
        let mut running = FuturesUnordered::new();
        // Those that had been asked when the first more was.
        let mut hedged = DriveMask::NONE;
        let query = |drive_index| self.query_drive(request, drive_index);
        running.extend(remaining.by_ref().take(initial).map(query));
        loop {
            let next = if remaining.len() == 0 {
                running.next().await
            } else {
                match tokio::time::timeout(HEDGE_DELAY, running.next()).await {
                    Ok(next) => next,
                    Err(_) => {
                        if hedged.is_empty() {
                            let queried = query_order.len() - remaining.len();
                            hedged = query_order.iter().take(queried).copied().collect();
                        }
                        running.extend(remaining.by_ref().take(1).map(query));
                        continue;
                    }
                }
            };
            match next {
                Some((drive_index, role, Ok(records))) => {
                    self.add_response(request, &mut responses, (drive_index, role), records);
                }
                Some((_, _, Err(drive::Error::Fenced { .. }))) => return Err(FENCED),
                Some((drive_index, _, Err(error))) => {
                    tracing::debug!(drive_index, %error, "drive did not answer");
                    if matches!(error, drive::Error::Corrupt(_)) {
                        responses.saw_corruption = true;
                        self.report_corruption(&request.record_key, request.slot);
                    }
                    match is_rule_disabled(ProtocolRule::FailureIsNotAbsence) {
                        true => responses.votes.add_vote(drive_index, Vec::new()),
                        false => responses.votes.add_failure(drive_index),
                    }
                    running.extend(remaining.by_ref().take(1).map(query));
                }
                None => return Err(Error::Unavailable(Cause::ReadQuorum)),
            }
            if let Some(decided) = decide(&responses) {
                self.stragglers
                    .mark_slow(hedged.intersection(responses.votes.pending()));
                return Ok((decided, responses));
            }
            if running.is_empty() {
                // A recent write may need every drive to prove its commit: avoid a round trip each.
                let more = match query_order.len() - remaining.len() > initial {
                    true => remaining.len(),
                    false => 1,
                };
                running.extend(remaining.by_ref().take(more).map(query));
            }
        }
    }

    /// Asks one drive, and notes what its answer is worth at that time.
    async fn query_drive(
        &self,
        request: &RecordsRequest,
        drive_index: usize,
    ) -> (usize, QuorumRole, Result<DriveRecords, drive::Error>) {
        let role = self.quorum_role(drive_index);
        let records = match self.drives.get(drive_index) {
            Some(drive) => drive.read_records(request.clone()).await,
            None => Err(drive::Error::Missing),
        };
        (drive_index, role, records)
    }

    /// The copies of a row, as drives answer: all are asked at once, so that none holds up the
    /// rest. A drive without one says whether that is sure.
    pub(crate) fn fetch_replicas(
        &self,
        record_key: &Arc<RecordKey>,
        slot: Slot,
        header: &RecordHeader,
    ) -> impl Stream<Item = (usize, Result<DriveRecord, ShardHealth>)> + Unpin + Send {
        let (header, selector) = (
            *header,
            VersionSelector::Exact(header.created_seq, header.seq),
        );
        let query = |(drive_index, drive): (usize, &Arc<dyn Drive>)| {
            let reply = drive.read_records(RecordsRequest {
                raise_fence: None,
                slot,
                record_key: Arc::clone(record_key),
                selector,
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

    /// What an answer would be worth that is asked for now. A seat that is empty may be taken before it
    /// is asked, by a drive that joins.
    pub(crate) fn quorum_role(&self, drive_index: usize) -> QuorumRole {
        match self.drives.get(drive_index).map(|drive| drive.status()) {
            Some(Status::Rebuilding | Status::Offline(_)) => QuorumRole::Rebuilding,
            _ => QuorumRole::Voting,
        }
    }

    /// Whether an answer is a vote, by what it was worth when it was asked for, too: a drive that was rebuilt
    /// since may have given it before.
    pub(crate) fn counts_toward_quorum(
        &self,
        drive_index: usize,
        role_at_request: QuorumRole,
    ) -> bool {
        let drive = self.drives.get(drive_index);
        role_at_request == QuorumRole::Voting
            && drive.is_some_and(|drive| drive.status() != Status::Rebuilding)
    }

    /// Counts one answer. What the holder knows to be settled is settled at any epoch.
    pub(crate) fn add_response(
        &self,
        request: &RecordsRequest,
        responses: &mut DriveResponses,
        (drive_index, role): (usize, QuorumRole),
        records: DriveRecords,
    ) {
        let replicas = self.replica_records(request.slot, &records);
        match self.counts_toward_quorum(drive_index, role) {
            true => responses.votes.add_vote(drive_index, replicas),
            false => responses.votes.add_rebuilding(drive_index, replicas),
        }
        if let Some(slot) = responses.records.get_mut(drive_index) {
            *slot = Some(records.into_iter().map(strip_substitute).collect());
        }
    }

    /// Rows as the commit rules see them.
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
}
