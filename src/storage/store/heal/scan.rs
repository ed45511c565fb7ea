//! The heal scan, which visits the stored keys in order.
//!
//! A heal scan compares the records of each key on all drives and heals the keys that differ. Of
//! the consistent keys, only a [`FileSampler`]'s selection is checked for shard files. If all
//! drives were scanned to the end, they receive a commit floor per slot: all records from earlier
//! epochs are committed and on every drive.
//!
//! A scan covers only the slots that this process holds. Other leaseholders run their own. Within
//! those, its [`ScanScope`] may omit the records that are known to be on all drives.

use std::collections::{BTreeSet, HashSet, VecDeque};
use std::sync::Arc;

use drive::{KeySpace, RecordKey};
use futures_util::future::{BoxFuture, join_all};
use quorum::{DriveMask, ProtocolRule, is_rule_disabled};
use types::{DataLocation, DeploymentId, RecordHeader, RecordKind, Slot, SlotMask};

use crate::error::Error;
use crate::heal::scope::ScanScope;
use crate::heal::{HealMode, heal};
use crate::list::union_scan::{
    DriveContent, KeyReplicas, UnionScan, join_position, split_position,
};
use crate::namespaces::Namespaces;
use crate::protocol::heal::{HealDepth, KeyHealReport};
use crate::queue::DurableQueue;
use crate::record::location::locate_record;
use crate::set::fences::raise_fences;
use crate::set::file_check::FileSampler;
use crate::set::leaseholder::Lease;
use crate::set::namespace::Namespace;

/// The maximum number of keys compared in one step.
const MAX_KEYS_PER_STEP: usize = 512;
/// How many keys are healed concurrently, so that they share the drives' group commits.
const HEAL_CONCURRENCY: usize = 16;
/// How many keys that have only tombstones count as one key. They have no shards to read or write.
const TOMBSTONES_PER_HEAL: usize = 16;

/// The statistics of a heal scan, rebuild or scrub.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ScanStats {
    /// Record keys found in the slots of the scan.
    pub keys: u64,
    /// Keys that were passed to heal, for example because the drives differ.
    pub examined: u64,
    /// Replicas that were rewritten.
    pub repaired: u64,
    /// Tombstones collected.
    pub collected_tombstones: u64,
    /// Void (provably uncommitted) and superseded records that were removed.
    pub discarded_records: u64,
    /// Versions with fewer good shards than needed, even if all offline drives return.
    pub lost: u64,
    /// Versions that only offline drives can confirm or restore.
    pub undecidable: u64,
    /// Keys that are still not healthy on all drives, including lost ones.
    pub unhealed: u64,
    /// Those of them whose heal returned an error.
    pub failed: u64,
    /// Whether the scan covered all keys on all drives, from start to end.
    pub complete: bool,
}

impl ScanStats {
    /// Returns whether the scan was complete and found nothing to repair. After a repair, another
    /// scan must confirm that the store is healed.
    pub fn is_healed(&self) -> bool {
        self.complete && self.repaired == 0 && self.unhealed == 0
    }

    /// Counts the result of healing a key, and logs a failure.
    pub(super) fn add_result(
        &mut self,
        namespace: &Namespace,
        record_key: &RecordKey,
        result: &Result<KeyHealReport, Error>,
    ) {
        self.examined += 1;
        let report = result.as_ref().inspect_err(|error| {
            tracing::warn!(object = namespace.object_name(record_key), %error, "failed to heal key");
        });
        self.unhealed += u64::from(!report.is_ok_and(|report| report.clean));
        self.failed += u64::from(report.is_err());
        if let Ok(report) = report {
            self.repaired += report.repaired;
            self.collected_tombstones += report.collected_tombstones;
            self.discarded_records += report.discarded_records;
            self.lost += report.lost;
            self.undecidable += report.undecidable;
        }
    }
}

/// An incremental heal scan of all namespaces.
pub struct HealScan {
    deployment: DeploymentId,
    namespaces: Vec<Arc<Namespace>>,
    /// Whether to omit the records that heal watermarks cover.
    changes_only: bool,
    /// Whether the scope of any namespace so far omitted records.
    is_partial: bool,
    /// The index of the current namespace.
    namespace: usize,
    progress: Option<NamespaceProgress>,
    stats: ScanStats,
    keys_visited: u64,
    queue: Arc<DurableQueue>,
    /// Whether no key or drive has been skipped so far.
    gapless: bool,
    map: Arc<Namespaces>,
    start_key: Vec<u8>,
}

/// A record key and its slot.
type ParsedKey = (Arc<RecordKey>, Slot);

/// The state of the scan of one namespace.
struct NamespaceProgress {
    scope: ScanScope,
    union: UnionScan,
    /// Keys to heal before the scan continues, although the scope may omit them.
    queued: VecDeque<ParsedKey>,
    /// The keys with known damage that a partial scope has not returned so far.
    unvisited: BTreeSet<Box<[u8]>>,
    /// The leases held when the scan started, each with the drives that acknowledged its fence and
    /// have its queue entries.
    leases: Vec<(Lease, DriveMask)>,
    /// For each of those, the sequence up to which its writes were committed by then.
    committed: Vec<u64>,
    /// The slots with keys that are not clean.
    unclean: HashSet<Slot>,
    /// The slots with tombstones that a relocation or rebuild kept from being collected.
    uncollected: HashSet<Slot>,
    /// Selects the files to check. `None` if all are checked.
    sample: Option<FileSampler>,
    from_start: bool,
}

impl NamespaceProgress {
    /// Copies the pending queue entries to the drives that lack them.
    async fn repair_queue(&mut self, namespace: &Arc<Namespace>, queue: &DurableQueue) {
        let is_current =
            |lease: &Lease| namespace.leaseholder.lease(lease.fence.slot) == Ok(*lease);
        let mut leases: Vec<Lease> = self.leases.iter().map(|(lease, _)| *lease).collect();
        leases.retain(is_current);
        let report = queue.repair(namespace, &leases).await;
        for (lease, raised) in self.leases.iter_mut().filter(|entry| is_current(&entry.0)) {
            *raised = raised.intersection(report.complete_drives(lease.fence.slot));
        }
    }

    /// Queues the parts with this prefix, which belong to `slot`.
    async fn queue_parts(&mut self, namespace: &Arc<Namespace>, prefix: Vec<u8>, slot: Slot) {
        let mut parts = UnionScan::with_prefix(&namespace.set(slot), prefix);
        while let Some(part) = parts.next().await {
            let record_key = RecordKey::from_bytes(&part.record_key);
            self.queued
                .extend(record_key.map(|key| (Arc::new(key), slot)));
        }
        if !parts.is_complete(slot) {
            self.unclean.insert(slot);
        }
    }

    /// Makes the next scan read those slots in full whose watermarks may cover unfinished work.
    fn record_pending_work(&self, namespace: &Namespace, complete: SlotMask) {
        let full = self.scope.full_slots();
        let unclean: SlotMask = self.unclean.iter().copied().collect();
        let uncollected = self.uncollected.iter().copied().collect();
        let done = full.and(complete);
        namespace
            .rescan
            .update_full(done, full.and(unclean).or(uncollected));
    }

    /// Returns whether to check the shard files of a key whose records are consistent.
    fn should_check_files(&mut self, namespace: &Namespace, replicas: &KeyReplicas) -> bool {
        if !replicas
            .headers()
            .any(|header| header.location == DataLocation::File)
        {
            return false;
        }
        match &mut self.sample {
            Some(sample) if !namespace.full_file_check.is_requested() => {
                // Sampling is pointless while a drive is offline, since the store cannot be
                // reported as healed.
                !replicas.by_drive.contains(&DriveContent::Offline) && sample.sample_next()
            }
            _ => true,
        }
    }
}

impl HealScan {
    /// Creates a scan that starts at the beginning, or at the [`Self::position`] of an earlier
    /// scan.
    pub(crate) fn new(
        deployment: DeploymentId,
        namespaces: Vec<Arc<Namespace>>,
        map: &Arc<Namespaces>,
        queue: &Arc<DurableQueue>,
        position: Option<&[u8]>,
    ) -> Self {
        let (namespace, start_key) = split_position(position.unwrap_or_default());
        Self {
            deployment,
            namespaces,
            changes_only: false,
            is_partial: false,
            namespace,
            progress: None,
            stats: ScanStats::default(),
            keys_visited: 0,
            queue: Arc::clone(queue),
            gapless: namespace == 0 && start_key.is_empty(),
            map: Arc::clone(map),
            start_key,
        }
    }

    /// Makes the scan omit the records that heal watermarks cover.
    pub(crate) fn changes_only(mut self) -> Self {
        self.changes_only = true;
        self
    }

    /// Returns the statistics so far.
    pub fn stats(&self) -> ScanStats {
        self.stats
    }

    /// Returns the number of keys that the drives have returned.
    pub fn keys_visited(&self) -> u64 {
        self.keys_visited
    }

    /// Returns whether the scan has omitted records that heal watermarks cover.
    pub fn is_partial(&self) -> bool {
        self.is_partial
    }

    /// Returns an opaque position from which to resume after a restart.
    pub fn position(&self) -> Vec<u8> {
        let key = self
            .progress
            .as_ref()
            .map_or(self.start_key.as_slice(), |progress| {
                progress.union.position()
            });
        join_position(self.namespace, key)
    }

    /// Processes the next batch of keys. Returns `false` at the end.
    pub fn step(&mut self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let Some(namespace) = self.namespaces.get(self.namespace).cloned() else {
                self.stats.complete = self.gapless;
                return false;
            };
            let mut progress = match self.progress.take() {
                Some(progress) => progress,
                None => self.start_namespace(&namespace).await,
            };
            let (keys_to_heal, ended) = self.next_keys(&namespace, &mut progress).await;
            let namespace = &namespace;
            let heals = keys_to_heal.iter().map(|(record_key, slot)| async move {
                let set = namespace.set(*slot);
                let healing = heal(
                    &set,
                    record_key,
                    *slot,
                    HealDepth::Records,
                    HealMode::Repair,
                );
                namespace
                    .under_replicated
                    .track_heal(record_key, set.len(), healing)
                    .await
            });
            for (report, (record_key, slot)) in join_all(heals).await.iter().zip(&keys_to_heal) {
                // If the lease has moved, the new leaseholder scans the key.
                if report.is_ok() || namespace.leaseholder.holds(*slot) {
                    self.stats.add_result(namespace, record_key, report);
                    if !report.as_ref().is_ok_and(|report| report.clean) {
                        progress.unclean.insert(*slot);
                    }
                }
            }
            if ended {
                progress.repair_queue(namespace, &self.queue).await;
                self.finish_namespace(namespace, &progress);
            } else {
                self.progress = Some(progress);
            }
            true
        })
    }

    /// Returns the next keys to heal, and whether they are the last of the namespace.
    async fn next_keys(
        &mut self,
        namespace: &Arc<Namespace>,
        progress: &mut NamespaceProgress,
    ) -> (Vec<ParsedKey>, bool) {
        let mut keys_to_heal = Vec::new();
        let mut deleted = 0;
        for _ in 0..MAX_KEYS_PER_STEP {
            if keys_to_heal.len() - deleted + deleted / TOMBSTONES_PER_HEAL >= HEAL_CONCURRENCY {
                break;
            }
            if let Some(queued) = progress.queued.pop_front() {
                keys_to_heal.push(queued);
                continue;
            }
            let Some(replicas) = progress.union.next().await else {
                let unvisited = std::mem::take(&mut progress.unvisited).into_iter();
                let unvisited = unvisited.filter_map(|record_key| self.parse_key(&record_key));
                let unvisited = unvisited.filter(|(_, slot)| progress.scope.contains(*slot));
                progress.queued.extend(unvisited);
                return (keys_to_heal, progress.queued.is_empty());
            };
            self.keys_visited += 1;
            progress.unvisited.remove(replicas.record_key.as_slice());
            let Some((record_key, slot)) = self.parse_key(&replicas.record_key) else {
                self.stats.keys += 1;
                if needs_heal(namespace, &replicas, None) {
                    tracing::warn!("failed to heal a malformed record key");
                    self.stats.unhealed += 1;
                    self.gapless = false;
                }
                continue;
            };
            if !progress.scope.contains(slot) || !namespace.leaseholder.holds(slot) {
                continue;
            }
            self.stats.keys += 1;
            // A scan that omits drives raises no watermark, so the next one finds the tombstone.
            if has_due_tombstone(namespace, &replicas, Some(slot))
                && defers_collection(namespace, slot)
                && progress.union.is_complete(slot)
            {
                progress.uncollected.insert(slot);
            }
            if let Some(prefix) = progress.scope.omitted_parts(&record_key, slot, &replicas) {
                progress.queue_parts(namespace, prefix, slot).await;
                // Last, because only the upload's tombstone leads a later scan to the parts.
                progress.queued.push_back((record_key, slot));
            } else if needs_heal(namespace, &replicas, Some(slot))
                || progress.should_check_files(namespace, &replicas)
            {
                keys_to_heal.push((record_key, slot));
                let is_deleted = replicas
                    .headers()
                    .all(|header| header.kind == RecordKind::Tombstone);
                deleted += usize::from(is_deleted && replicas.is_consistent());
            }
        }
        (keys_to_heal, false)
    }

    async fn start_namespace(&mut self, namespace: &Arc<Namespace>) -> NamespaceProgress {
        let start_key = std::mem::take(&mut self.start_key);
        let from_start = start_key.is_empty();
        let held = namespace.leaseholder.leases();
        for lease in held.iter().filter(|_| from_start) {
            namespace.begin_tracking_scan(*lease);
        }
        let leases = raise_fences(namespace, held.clone()).await;
        // These objects are committed, so this scan finds them.
        namespace.rescan.take_moved_parts();
        let committed = leases
            .iter()
            .map(|(lease, _)| namespace.leaseholder.committed_sequence(*lease));
        let committed = committed.collect();
        let check_all_files = from_start
            && namespace
                .full_file_check
                .take_due(namespace.offline_drives() == 0);
        let scope = if self.changes_only && !check_all_files {
            ScanScope::changes(namespace, &held).await
        } else {
            ScanScope::full(&held)
        };
        self.is_partial |= scope.is_partial();
        let unvisited = scope.is_partial().then(|| namespace.unhealed.keys());
        NamespaceProgress {
            union: scope.scan(namespace, start_key),
            scope,
            queued: VecDeque::new(),
            unvisited: unvisited.into_iter().flatten().collect(),
            leases,
            committed,
            unclean: HashSet::new(),
            uncollected: HashSet::new(),
            sample: (!check_all_files).then(FileSampler::default),
            from_start,
        }
    }

    /// Finishes the scan of a namespace and sends commit floors for its healthy slots.
    fn finish_namespace(&mut self, namespace: &Arc<Namespace>, progress: &NamespaceProgress) {
        let slots = progress.scope.slots();
        let complete = SlotMask::from_iter(
            slots
                .iter()
                .filter(|slot| progress.union.is_complete(*slot)),
        );
        let is_complete = complete == slots
            && progress.from_start
            && !(slots.is_empty() && namespace.offline_drives() > 0);
        self.gapless &= is_complete || self.map.snapshot().slots_in(namespace.id).is_empty();
        self.namespace += 1;
        let is_current = |(lease, _): &&(Lease, DriveMask)| {
            namespace.leaseholder.lease(lease.fence.slot) == Ok(*lease)
        };
        if progress.from_start {
            progress.record_pending_work(namespace, complete);
            for (lease, _) in &progress.leases {
                let slot = lease.fence.slot;
                let has_gap = slots.contains(slot) && !complete.contains(slot);
                namespace.finish_tracking_scan(*lease, has_gap);
            }
            let leases_unchanged =
                !progress.leases.is_empty() && progress.leases.iter().all(|held| is_current(&held));
            if progress.sample.is_none() && !(is_complete && leases_unchanged) {
                namespace.full_file_check.mark_unfinished();
            }
        }
        if !is_complete && (complete.is_empty() || !progress.from_start) {
            return;
        }
        // Most under-replicated keys are healed by now, even in slots whose lease has moved.
        // Recheck them now, so that a later health probe need not wait for it.
        namespace.prioritize_heal(|_| true);
        let all = DriveMask::all(namespace.width());
        let moved_parts = namespace.rescan.take_moved_parts();
        let mut floors = Vec::new();
        for (held @ (lease, raised), committed) in progress.leases.iter().zip(&progress.committed) {
            let slot = lease.fence.slot;
            if !is_current(&held)
                || *raised != all
                || !complete.contains(slot)
                || progress.unclean.contains(&slot)
            {
                continue;
            }
            namespace.leaseholder.mark_verified(*lease);
            if !moved_parts.contains(slot) {
                namespace
                    .leaseholder
                    .mark_fully_replicated_through(*lease, *committed);
                floors.push((slot, lease.epoch));
            }
        }
        namespace.send_marks(&[], &floors);
    }

    fn parse_key(&self, record_key: &[u8]) -> Option<ParsedKey> {
        let record_key = RecordKey::from_bytes(record_key)?;
        let (_, _, location) = locate_record(self.deployment, &record_key)?;
        Some((Arc::new(record_key), location.slot))
    }
}

/// Returns whether a key must be passed to heal.
fn needs_heal(namespace: &Namespace, replicas: &KeyReplicas, slot: Option<Slot>) -> bool {
    let is_listed = || namespace.unhealed.get(&replicas.record_key).is_some();
    if !replicas.is_consistent() || is_listed() {
        return true;
    }
    // A part may belong to a closed upload.
    let space = replicas.record_key.get(RecordKey::PREFIX_LEN - 1);
    if space == Some(&KeySpace::Parts.code()) {
        return true;
    }
    // A drive accepts a multipart record even if it lacks some of the parts.
    if replicas
        .headers()
        .any(|header| header.location == DataLocation::Parts)
    {
        return true;
    }
    has_due_tombstone(namespace, replicas, slot)
}

/// Returns whether a key has a tombstone from before the current lease.
fn has_due_tombstone(namespace: &Namespace, replicas: &KeyReplicas, slot: Option<Slot>) -> bool {
    let mut tombstones = replicas
        .headers()
        .filter(|header| header.kind == RecordKind::Tombstone);
    let lease = || slot.and_then(|slot| namespace.leaseholder.lease(slot).ok());
    let due = |lease: Lease, header: &RecordHeader| {
        header.seq.epoch < lease.epoch || is_rule_disabled(ProtocolRule::CollectInLaterEpoch)
    };
    tombstones.any(|header| lease().is_none_or(|lease| due(lease, header)))
}

/// Returns whether heal keeps the due tombstones of a slot although the key is healthy.
fn defers_collection(namespace: &Arc<Namespace>, slot: Slot) -> bool {
    namespace.relocating_slots.read().contains(slot) || namespace.set(slot).has_rebuilding_drive()
}
