//! The checks that keep outdated requests from a drive (commit rule 12, moves).

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use drive::{
    Commit, CommitAck, Discard, Drive, DriveFuture, DriveRecords, Error, Fence, HealWatermarks,
    Identity, MetaWrite, Namespaced, QueueEntry, QueuePage, QueueRead, QueueScan, QueueWrite,
    RecordKey, RecordsRequest, Scan, ScanPage, ShardCopy, ShardRead, ShardReader, ShardStager,
    StageRequest, StagedShard, Status, WatermarkUpdate,
};
use layout::{Admission, Layout};
use parking_lot::Mutex;
use types::{DataId, DeploymentId, DriveId, Epoch, SequenceNumber, Slot, SlotMask};

/// The most changes that a [`ChangeLog`] holds. Further ones cause a comparison of all keys.
const LOGGED_CHANGES_MAX: usize = 50_000;
const CLOSED_NAMESPACE: &str = "the request is for a layout that this node does not use";
const NOT_ATTACHED: &str = "this node has not attached the drive yet";
const OUTDATED_LAYOUT: &str = "the layout in the cluster state is older than the one on the drives";

/// What requests to the drives must know of the layout.
///
/// A sender that passes these checks has the slot's current row. A drive therefore receives no
/// request for a slot that it has left, and never reports such a key as absent.
pub(crate) struct Gate {
    /// By namespace.
    namespaces: Vec<OnceLock<RowEpochs>>,
    /// A bit for each namespace that accepts requests.
    open: AtomicU64,
    /// The revision of the layout in use, and the highest that this node has seen.
    revision: AtomicU64,
    newest_revision: AtomicU64,
}

/// What requests to one namespace must know.
struct RowEpochs {
    /// The lowest fence and the membership index of each row.
    rows: Vec<(AtomicU64, AtomicU64)>,
    /// The highest of those membership indexes.
    membership: AtomicU64,
}

impl Default for Gate {
    fn default() -> Self {
        Self {
            namespaces: (0..Slot::NAMESPACES).map(|_| OnceLock::new()).collect(),
            open: AtomicU64::new(0),
            revision: AtomicU64::new(0),
            newest_revision: AtomicU64::new(0),
        }
    }
}

impl Gate {
    pub(crate) fn enforce(&self, layout: &Layout) {
        let previous = layout
            .previous
            .as_ref()
            .map(|previous| (previous.namespace, &previous.rows));
        let mut open = 0;
        for (namespace, rows) in previous
            .into_iter()
            .chain([(layout.namespace, &layout.rows)])
        {
            let epochs = self.namespaces[usize::from(namespace)].get_or_init(|| RowEpochs {
                rows: (0..Slot::COUNT).map(|_| Default::default()).collect(),
                membership: AtomicU64::new(0),
            });
            for ((fence, membership), row) in epochs.rows.iter().zip(rows) {
                fence.fetch_max(row.fence, Ordering::SeqCst);
                membership.fetch_max(row.membership, Ordering::SeqCst);
                epochs
                    .membership
                    .fetch_max(row.membership, Ordering::SeqCst);
            }
            open |= 1 << namespace;
        }
        self.open.store(open, Ordering::SeqCst);
        self.revision.store(layout.revision, Ordering::SeqCst);
        self.require_revision(layout.revision);
    }

    /// Rejects requests for as long as the layout in use is older than `revision`.
    pub(crate) fn require_revision(&self, revision: u64) {
        self.newest_revision.fetch_max(revision, Ordering::SeqCst);
    }

    /// Starts to reject requests if `revision` is older than the layout in use.
    pub(crate) fn prepare(&self, revision: u64) {
        self.revision.fetch_min(revision, Ordering::SeqCst);
    }

    pub(crate) fn revision(&self) -> u64 {
        self.revision.load(Ordering::SeqCst)
    }

    fn check(
        &self,
        namespace: u16,
        known: Epoch,
        required: impl FnOnce(&RowEpochs) -> &AtomicU64,
    ) -> Result<(), Error> {
        if self.newest_revision.load(Ordering::SeqCst) > self.revision() {
            return Err(Error::Offline(OUTDATED_LAYOUT.into()));
        }
        let epochs = self
            .namespaces
            .get(usize::from(namespace))
            .and_then(OnceLock::get)
            .filter(|_| self.open.load(Ordering::SeqCst) & (1 << namespace) != 0)
            .ok_or_else(|| Error::Offline(CLOSED_NAMESPACE.into()))?;
        let stored = Epoch::from_u64(required(epochs).load(Ordering::SeqCst));
        if known < stored {
            Err(Error::Fenced { stored })
        } else {
            Ok(())
        }
    }

    fn check_fence(&self, fence: Fence) -> Result<(), Error> {
        self.check(fence.slot.namespace(), fence.epoch, |epochs| {
            &epochs.rows[fence.slot.index()].0
        })
    }

    fn check_read(&self, slot: Slot, membership: Epoch) -> Result<(), Error> {
        self.check(slot.namespace(), membership, |epochs| {
            &epochs.rows[slot.index()].1
        })
    }
}

/// The requests that may have changed one key.
#[derive(Clone)]
pub(crate) struct KeyChanges {
    /// The highest of their fences.
    pub(crate) fence: Fence,
    /// The records that they committed. Heal commits a record again to replace its shard.
    pub(crate) committed: BTreeSet<SequenceNumber>,
}

/// The keys that have changed on a drive while some of its slots are being copied.
#[derive(Default)]
pub(crate) struct ChangeLog {
    namespace: u16,
    slots: SlotMask,
    keys: BTreeMap<Arc<RecordKey>, KeyChanges>,
    len: usize,
    /// For each slot, the highest fence of a change that did not fit.
    overflows: BTreeMap<Slot, Epoch>,
}

impl ChangeLog {
    pub(crate) fn new(namespace: u16, slots: SlotMask) -> Self {
        Self {
            namespace,
            slots,
            ..Self::default()
        }
    }

    fn record(
        &mut self,
        mut fence: Fence,
        record_key: &Arc<RecordKey>,
        committed: Option<SequenceNumber>,
    ) {
        if fence.slot.namespace() != self.namespace || !self.slots.contains(fence.slot) {
            return;
        }
        fence.slot = fence.slot.in_namespace(0);
        if self.len >= LOGGED_CHANGES_MAX {
            let highest = self.overflows.entry(fence.slot).or_default();
            *highest = fence.epoch.max(*highest);
            return;
        }
        self.len += 1;
        let changes = self
            .keys
            .entry(Arc::new(record_key.in_namespace(0)))
            .or_insert(KeyChanges {
                fence,
                committed: BTreeSet::new(),
            });
        changes.fence.epoch = fence.epoch.max(changes.fence.epoch);
        changes.committed.extend(committed);
    }

    /// Returns the changed keys, and the slots in which others may have changed too.
    ///
    /// The drive must have raised the fences of `slots` to `raised`. Changes under such a fence may
    /// still take effect, and so stay in the log. Other slots are no longer logged.
    pub(crate) fn take(
        &mut self,
        slots: SlotMask,
        raised: Epoch,
    ) -> (BTreeMap<Arc<RecordKey>, KeyChanges>, SlotMask) {
        self.slots = slots;
        let has_ended = |fence: Fence| fence.epoch < raised || !slots.contains(fence.slot);
        let taken = (self.keys.clone(), self.overflows.keys().copied().collect());
        self.keys.retain(|_, changes| !has_ended(changes.fence));
        self.overflows.retain(|slot, epoch| {
            !has_ended(Fence {
                slot: *slot,
                epoch: *epoch,
            })
        });
        self.len = self
            .keys
            .values()
            .map(|changes| changes.committed.len().max(1))
            .sum();
        taken
    }
}

/// A drive with all of its namespaces. As a [`Drive`], it applies the [`Gate`] and maintains the [`ChangeLog`].
pub(crate) struct GatedDrive {
    /// The drive's number in the layout.
    pub(crate) number: u16,
    drive: OnceLock<Arc<dyn Drive>>,
    gate: Arc<Gate>,
    pub(crate) changes: Mutex<ChangeLog>,
    /// The latest admission that this process knows of.
    pub(super) admission: Mutex<Admission>,
    /// See [`Mover::purged_admission`](crate::Mover::purged_admission).
    pub(crate) purged_admission: AtomicU64,
    /// The highest log position that the drive has acknowledged.
    log_position: AtomicU64,
}

impl GatedDrive {
    /// Creates a drive that is offline until [`Self::attach`].
    fn new(number: u16, gate: &Arc<Gate>) -> Self {
        Self {
            number,
            drive: OnceLock::new(),
            gate: Arc::clone(gate),
            changes: Mutex::default(),
            admission: Mutex::default(),
            purged_admission: AtomicU64::new(0),
            log_position: AtomicU64::new(0),
        }
    }

    /// Supplies the drive, unless that was done before.
    pub(crate) fn attach(&self, drive: Arc<dyn Drive>) {
        self.record_log_position(self.drive.get_or_init(|| drive).log_positions().0);
    }

    /// Returns one namespace of the drive, without the checks.
    pub(crate) fn unchecked(&self, namespace: u16) -> Result<Arc<dyn Drive>, Error> {
        Ok(Arc::new(Namespaced::new(
            Arc::clone(self.attached()?),
            namespace,
        )))
    }

    fn attached(&self) -> Result<&Arc<dyn Drive>, Error> {
        self.drive
            .get()
            .ok_or_else(|| Error::Offline(NOT_ATTACHED.into()))
    }

    pub(crate) fn record_log_position(&self, position: u64) {
        self.log_position.fetch_max(position, Ordering::Relaxed);
    }

    pub(crate) fn known_log_position(&self) -> u64 {
        self.log_position.load(Ordering::Relaxed)
    }

    fn call<T: Send + 'static>(
        &self,
        check: Result<(), Error>,
        op: impl FnOnce(&dyn Drive) -> DriveFuture<T>,
    ) -> DriveFuture<T> {
        match check.and_then(|()| self.attached()) {
            Ok(drive) => op(drive.as_ref()),
            Err(error) => Box::pin(ready(Err(error))),
        }
    }

    /// Runs a read. It is checked again afterwards, because the drive may have been
    /// released, and its data deleted, while the read was queued.
    fn read<T: Send + 'static>(
        &self,
        check: impl Fn(&Gate) -> Result<(), Error> + Send + 'static,
        op: impl FnOnce(&dyn Drive) -> DriveFuture<T>,
    ) -> DriveFuture<T> {
        let gate = Arc::clone(&self.gate);
        let response = self.call(check(&gate), op);
        Box::pin(async move {
            let response = response.await;
            check(&gate).and(response)
        })
    }
}

impl Drive for GatedDrive {
    fn identity(&self) -> Identity {
        let unknown = Identity {
            deployment: DeploymentId::from_bytes([0; 16]),
            drive: DriveId::from_bytes([0; 16]),
            number: self.number,
        };
        self.drive.get().map_or(unknown, |drive| drive.identity())
    }

    fn endpoint(&self) -> String {
        self.drive
            .get()
            .map(|drive| drive.endpoint())
            .unwrap_or_default()
    }

    fn status(&self) -> Status {
        match self.drive.get() {
            Some(drive) => drive.status(),
            None => Status::Offline(NOT_ATTACHED.into()),
        }
    }

    fn commit(&self, commit: Commit) -> DriveFuture<CommitAck> {
        self.call(self.gate.check_fence(commit.fence), |drive| {
            let seq = Some(commit.record.header.seq);
            self.changes
                .lock()
                .record(commit.fence, &commit.record_key, seq);
            drive.commit(commit)
        })
    }

    fn read_records(&self, request: RecordsRequest) -> DriveFuture<DriveRecords> {
        let RecordsRequest {
            raise_fence,
            slot,
            membership,
            ..
        } = request;
        let op = |drive: &dyn Drive| drive.read_records(request);
        match raise_fence {
            Some(fence) => self.read(move |gate| gate.check_fence(fence), op),
            None => self.read(move |gate| gate.check_read(slot, membership), op),
        }
    }

    fn scan(&self, scan: Scan) -> DriveFuture<ScanPage> {
        let membership = scan.membership;
        let namespace = scan.prefix.first().copied().map_or(u16::MAX, u16::from);
        let check =
            move |gate: &Gate| gate.check(namespace, membership, |epochs| &epochs.membership);
        self.read(check, |drive| drive.scan(scan))
    }

    fn scan_above(&self, scan: Scan, marks: Arc<HealWatermarks>) -> DriveFuture<ScanPage> {
        let (slots, membership) = (Arc::clone(&marks), scan.membership);
        let check = move |gate: &Gate| {
            slots
                .iter()
                .try_for_each(|(slot, _)| gate.check_read(slot, membership))
        };
        self.read(check, |drive| drive.scan_above(scan, marks))
    }

    fn heal_watermarks(&self) -> DriveFuture<HealWatermarks> {
        self.call(Ok(()), |drive| drive.heal_watermarks())
    }

    fn mark_committed(&self, update: WatermarkUpdate) {
        if let Some(drive) = self.drive.get() {
            drive.mark_committed(update);
        }
    }

    fn discard(&self, discard: Discard) -> DriveFuture<()> {
        self.call(self.gate.check_fence(discard.fence), |drive| {
            self.changes
                .lock()
                .record(discard.fence, &discard.record_key, None);
            drive.discard(discard)
        })
    }

    fn write_queue(&self, write: QueueWrite) -> DriveFuture<()> {
        let check = write
            .fence
            .map_or(Ok(()), |fence| self.gate.check_fence(fence));
        self.call(check, |drive| drive.write_queue(write))
    }

    fn scan_queue(&self, scan: QueueScan) -> DriveFuture<QueuePage> {
        let (gate, fences) = (Arc::clone(&self.gate), Arc::clone(&scan.fences));
        let page = self.call(Ok(()), |drive| drive.scan_queue(scan));
        Box::pin(async move {
            let mut page = page.await?;
            for fence in fences.iter() {
                match gate.check_fence(*fence) {
                    Err(Error::Fenced { .. }) => page.fenced.push(fence.slot),
                    other => other?,
                }
            }
            Ok(page)
        })
    }

    fn read_queue(&self, read: QueueRead) -> DriveFuture<Vec<QueueEntry>> {
        let (changes, membership) = (read.changes.clone(), read.membership);
        let check = move |gate: &Gate| {
            changes
                .iter()
                .try_for_each(|change| gate.check_read(change.slot, membership))
        };
        self.read(check, |drive| drive.read_queue(read))
    }

    fn stage(&self, request: StageRequest) -> DriveFuture<Box<dyn ShardStager>> {
        self.call(Ok(()), |drive| drive.stage(request))
    }

    fn stage_copy(&self, request: StageRequest, source: ShardCopy) -> DriveFuture<StagedShard> {
        self.call(Ok(()), |drive| drive.stage_copy(request, source))
    }

    fn unstage(&self, data: DataId) -> DriveFuture<()> {
        self.call(Ok(()), |drive| drive.unstage(data))
    }

    fn read_shards(&self, files: Arc<[DataId]>) -> Box<dyn ShardReader> {
        match self.attached() {
            Ok(drive) => drive.read_shards(files),
            Err(error) => Box::new(FailingReader(error)),
        }
    }

    fn meta_write(&self, writes: Vec<MetaWrite>) -> DriveFuture<()> {
        self.call(Ok(()), |drive| drive.meta_write(writes))
    }

    fn meta_scan(&self, prefix: Bytes) -> DriveFuture<Vec<(Bytes, Bytes)>> {
        self.call(Ok(()), |drive| drive.meta_scan(prefix))
    }

    fn log_positions(&self) -> (u64, Vec<(u16, u64)>) {
        self.drive
            .get()
            .map(|drive| drive.log_positions())
            .unwrap_or_default()
    }
}

/// All drives of a store, behind one gate.
#[derive(Default)]
pub(crate) struct Drives {
    pub(crate) gate: Arc<Gate>,
    by_number: Mutex<Vec<Arc<GatedDrive>>>,
}

impl Drives {
    /// Returns the drive with this number. It is offline unless it has been attached.
    pub(crate) fn get(&self, number: u16) -> Arc<GatedDrive> {
        let mut drives = self.by_number.lock();
        let new = (0..=number).skip(drives.len());
        drives.extend(new.map(|number| Arc::new(GatedDrive::new(number, &self.gate))));
        Arc::clone(&drives[usize::from(number)])
    }

    /// Returns all drives, including those that the layout does not name.
    pub(crate) fn all(&self) -> Vec<Arc<GatedDrive>> {
        self.by_number.lock().clone()
    }

    /// Merges the log positions that the drives store about each other, so that they stay known if
    /// the drive that stores them fails.
    pub(crate) fn merge_peer_log_positions(&self) {
        let drives = self.all();
        for (number, position) in drives.iter().flat_map(|drive| drive.log_positions().1) {
            if let Some(drive) = drives.get(usize::from(number)) {
                drive.record_log_position(position);
            }
        }
    }
}

/// Fails every read with one error.
pub(super) struct FailingReader(pub(super) Error);

impl ShardReader for FailingReader {
    fn read(&self, _: ShardRead) -> DriveFuture<Bytes> {
        Box::pin(ready(Err(self.0.clone())))
    }
}
