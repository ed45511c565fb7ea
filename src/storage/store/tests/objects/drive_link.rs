//! An unreliable link from one leaseholder to a real drive. It delays and drops messages, simulates
//! partitions and applies protocol mutants.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use drive::{
    Commit, CommitAck, Discard, Drive, DriveFuture, DriveRecords, Error, Identity, InlineFrames,
    LocalDrive, MetaWrite, RecordsRequest, Scan, ScanPage, ShardRead, ShardReader, ShardStager,
    StageRequest, Status, VersionSelector, WatermarkUpdate,
};
use parking_lot::Mutex;
use types::{DataId, DriveNumber, Epoch, RecordKind, SequenceNumber};

use crate::schedule::{Schedule, Sender};

/// An omitted rule, numbered as in `docs/internals/commit-protocol.md`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mutant {
    /// A fenced read does not raise the fence, which is equivalent to losing the fence (1).
    NoRaise,
    /// Commits are accepted under any fence (commit rule 2, fencing).
    NoFence,
    /// A commit drops older records (3).
    DropOlder,
    /// Reads see only records that are marked committed (4).
    OnlyCommitted,
    /// An empty replacement drive counts toward quorum immediately (5). The test harness applies
    /// this mutant and the next two.
    EmptyVotes,
    /// A replacement drive copies a peer's fences instead of using its admission index (6).
    FencesFromPeers,
    /// A replacement drive is rebuilt under the previous membership index (7).
    NoMembershipIndex,
    /// A tombstone is collected at once, in its own epoch (8).
    ForgetTombstone,
    /// A commit is acknowledged before it is stored (commit rule 4, one commit at a time).
    AckEarly,
    /// Both leaseholders have the same epoch (10). Applied by the test harness.
    SameEpoch,
}

/// A drive position that all links share. A message reaches the drive that occupies it on arrival.
pub(crate) struct DriveBay {
    identity: Identity,
    drive: Mutex<Option<Arc<LocalDrive>>>,
    /// The highest fence that any request carried.
    highest_fence: Mutex<Epoch>,
}

impl DriveBay {
    pub(crate) fn new(drive: LocalDrive) -> Self {
        Self {
            identity: drive.identity(),
            drive: Mutex::new(Some(Arc::new(drive))),
            highest_fence: Mutex::default(),
        }
    }

    /// Returns the current drive, bypassing all links.
    pub(crate) fn local(&self) -> Option<Arc<LocalDrive>> {
        self.drive.lock().clone()
    }

    /// Replaces or removes the drive, and returns the previous one.
    pub(crate) fn replace(&self, drive: Option<Arc<LocalDrive>>) -> Option<Arc<LocalDrive>> {
        std::mem::replace(&mut *self.drive.lock(), drive)
    }

    fn require_drive(&self) -> Result<Arc<LocalDrive>, Error> {
        self.local().ok_or_else(|| Error::Offline("gone".into()))
    }
}

/// The link from one leaseholder to one drive.
pub(crate) struct DriveLink {
    bay: Arc<DriveBay>,
    mutant: Option<Mutant>,
    rng: Mutex<u64>,
    /// Delays this leaseholder's commits during a drive replacement.
    schedule: Option<(Arc<Schedule>, Sender)>,
    /// Whether the link is partitioned.
    pub(crate) offline: AtomicBool,
    /// Whether the leaseholder has crashed, which drops its messages in flight.
    pub(crate) dead: Arc<AtomicBool>,
}

/// Returns the next number of a seeded xorshift generator.
pub(crate) fn next_random(state: &mut u64) -> u64 {
    *state ^= *state << 13;
    *state ^= *state >> 7;
    *state ^= *state << 17;
    *state >> 8
}

impl DriveLink {
    pub(crate) fn new(
        bay: &Arc<DriveBay>,
        mutant: Option<Mutant>,
        seed: u64,
        schedule: Option<(Arc<Schedule>, Sender)>,
        dead: &Arc<AtomicBool>,
    ) -> Self {
        Self {
            bay: Arc::clone(bay),
            mutant,
            rng: Mutex::new(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1),
            schedule,
            offline: AtomicBool::new(false),
            dead: Arc::clone(dead),
        }
    }

    fn is_offline(&self) -> bool {
        self.offline.load(Ordering::SeqCst)
    }

    /// Returns the drive unless the link is partitioned.
    fn reachable_drive(&self) -> Option<Arc<LocalDrive>> {
        self.bay.local().filter(|_| !self.is_offline())
    }

    /// Returns a random message delay: zero for half of the messages, and sometimes longer than a
    /// whole operation. With a schedule, only that causes long delays.
    fn delay(&self) -> Duration {
        let mut rng = self.rng.lock();
        match next_random(&mut rng) % 8 {
            0..=3 => Duration::ZERO,
            7 if self.schedule.is_none() => Duration::from_millis(next_random(&mut rng) % 60),
            _ => Duration::from_micros(next_random(&mut rng) % 3_000),
        }
    }

    /// Returns a random delay between a drive's read and the delivery of its response.
    fn response_delay(&self, selector: VersionSelector) -> Duration {
        let mut rng = self.rng.lock();
        if self.schedule.is_some()
            && selector == VersionSelector::Latest
            && next_random(&mut rng).is_multiple_of(16)
        {
            Duration::from_millis(20 + next_random(&mut rng) % 60)
        } else {
            Duration::ZERO
        }
    }

    fn observe_fence(&self, epoch: Epoch) -> Epoch {
        let mut highest = self.bay.highest_fence.lock();
        *highest = epoch.max(*highest);
        *highest
    }
}

fn offline_reply<T: Send + 'static>() -> DriveFuture<T> {
    Box::pin(ready(Err(Error::Offline("partitioned".into()))))
}

/// Discards records that a correct drive would retain.
async fn discard(
    drive: &dyn Drive,
    commit: &Commit,
    should_discard: impl Fn(types::SequenceNumber) -> bool,
) {
    let request = RecordsRequest {
        raise_fence: None,
        slot: commit.fence.slot,
        record_key: Arc::clone(&commit.record_key),
        selector: VersionSelector::All,
        frames: InlineFrames::All,
        membership: Epoch::default(),
    };
    let records = drive.read_records(request).await.unwrap_or_default();
    let records = records
        .iter()
        .filter(|record| should_discard(record.header.seq));
    let discard = Discard {
        fence: commit.fence,
        record_key: Arc::clone(&commit.record_key),
        records: records
            .map(|record| (record.header.created_seq, record.header.seq))
            .collect(),
        keep: Arc::new([]),
    };
    // A concurrently raised fence rejects the discard, as it would inside a drive with this bug.
    let _ = drive.discard(discard).await;
}

async fn deliver(
    drive: &dyn Drive,
    mutant: Option<Mutant>,
    commit: Commit,
) -> Result<CommitAck, Error> {
    let header = commit.record.header;
    let ack = drive.commit(commit.clone()).await?;
    match mutant {
        Some(Mutant::DropOlder) => discard(drive, &commit, |seq| seq < header.seq).await,
        Some(Mutant::ForgetTombstone) if header.kind == RecordKind::Tombstone => {
            discard(drive, &commit, |seq| seq <= header.seq).await;
        }
        _ => {}
    }
    Ok(ack)
}

/// The shard reader of a partitioned link.
struct OfflineReader;

impl ShardReader for OfflineReader {
    fn read(&self, _: ShardRead) -> DriveFuture<Bytes> {
        offline_reply()
    }
}

impl Drive for DriveLink {
    fn identity(&self) -> Identity {
        self.bay.identity.clone()
    }

    fn endpoint(&self) -> String {
        String::new()
    }

    fn status(&self) -> Status {
        match self.reachable_drive() {
            Some(drive) => drive.status(),
            None => Status::Offline("partitioned".into()),
        }
    }

    fn commit(&self, mut commit: Commit) -> DriveFuture<CommitAck> {
        if self.is_offline() {
            return offline_reply();
        }
        let highest = self.observe_fence(commit.fence.epoch);
        if self.mutant == Some(Mutant::NoFence) {
            commit.fence.epoch = highest;
        }
        let bay = Arc::clone(&self.bay);
        let mutant = self.mutant;
        let delay = self.delay();
        let dead = Arc::clone(&self.dead);
        let held = self.schedule.as_ref().map(|(schedule, sender)| {
            let hold = schedule.delivery(
                *sender,
                &commit.record_key,
                bay.identity.number.as_u16().try_into().unwrap(),
            );
            (Arc::clone(schedule), hold)
        });
        // Spawned so that delivery continues if the caller stops waiting.
        let sent = tokio::spawn(async move {
            let arrives = match held {
                Some((schedule, hold)) => schedule.wait_for_delivery(hold).await,
                None => true,
            };
            tokio::time::sleep(delay).await;
            if arrives && !dead.load(Ordering::SeqCst) {
                deliver(&*bay.require_drive()?, mutant, commit).await
            } else {
                Err(Error::Timeout)
            }
        });
        if self.mutant == Some(Mutant::AckEarly) {
            return Box::pin(ready(Ok(CommitAck { position: 0 })));
        }
        Box::pin(async move { sent.await.unwrap_or(Err(Error::Timeout)) })
    }

    fn read_records(&self, mut request: RecordsRequest) -> DriveFuture<DriveRecords> {
        if self.is_offline() {
            return offline_reply();
        }
        if let Some(fence) = request.raise_fence {
            self.observe_fence(fence.epoch);
        }
        let hide_unmarked =
            self.mutant == Some(Mutant::OnlyCommitted) && request.raise_fence.is_none();
        if self.mutant == Some(Mutant::NoRaise) {
            request.raise_fence = None;
        }
        // Do not delay fence-only requests, because a heal scan sends one per slot.
        let delay = if request.selector == VersionSelector::CreatedAt(SequenceNumber::ZERO) {
            Duration::ZERO
        } else {
            self.delay()
        };
        let bay = Arc::clone(&self.bay);
        let late = self.response_delay(request.selector);
        Box::pin(async move {
            if delay > Duration::ZERO {
                tokio::time::sleep(delay).await;
            }
            let mut records = bay.require_drive()?.read_records(request).await?;
            if late > Duration::ZERO {
                tokio::time::sleep(late).await;
            }
            if hide_unmarked && records.iter().any(|record| record.committed) {
                records.retain(|record| record.committed);
            }
            Ok(records)
        })
    }

    fn scan(&self, scan: Scan) -> DriveFuture<ScanPage> {
        match self.reachable_drive() {
            Some(drive) => drive.scan(scan),
            None => offline_reply(),
        }
    }

    fn scan_above(&self, scan: Scan, _: Arc<drive::HealWatermarks>) -> DriveFuture<ScanPage> {
        self.scan(scan)
    }

    fn heal_watermarks(&self) -> DriveFuture<drive::HealWatermarks> {
        Box::pin(ready(Ok(drive::HealWatermarks::default())))
    }

    fn mark_committed(&self, settles: WatermarkUpdate) {
        let drive = self.reachable_drive();
        if let Some(drive) = drive.filter(|_| !self.dead.load(Ordering::SeqCst)) {
            drive.mark_committed(settles);
        }
    }

    fn discard(&self, discard: Discard) -> DriveFuture<()> {
        match self.reachable_drive() {
            Some(drive) => drive.discard(discard),
            None => offline_reply(),
        }
    }

    fn write_queue(&self, _: drive::QueueWrite) -> DriveFuture<()> {
        Box::pin(ready(Err(drive::UNSUPPORTED)))
    }

    fn scan_queue(&self, _: drive::QueueScan) -> DriveFuture<drive::QueuePage> {
        Box::pin(ready(Err(drive::UNSUPPORTED)))
    }

    fn read_queue(&self, _: drive::QueueRead) -> DriveFuture<Vec<drive::QueueEntry>> {
        Box::pin(ready(Err(drive::UNSUPPORTED)))
    }

    fn stage(&self, request: StageRequest) -> DriveFuture<Box<dyn ShardStager>> {
        match self.reachable_drive() {
            Some(drive) => drive.stage(request),
            None => offline_reply(),
        }
    }

    fn stage_copy(&self, _: StageRequest, _: drive::ShardCopy) -> DriveFuture<drive::StagedShard> {
        Box::pin(ready(Err(drive::UNSUPPORTED)))
    }

    fn unstage(&self, data: DataId) -> DriveFuture<()> {
        match self.reachable_drive() {
            Some(drive) => drive.unstage(data),
            None => offline_reply(),
        }
    }

    fn read_shards(&self, files: Arc<[DataId]>) -> Box<dyn ShardReader> {
        match self.reachable_drive() {
            Some(drive) => drive.read_shards(files),
            None => Box::new(OfflineReader),
        }
    }

    fn meta_write(&self, writes: Vec<MetaWrite>) -> DriveFuture<()> {
        match self.reachable_drive() {
            Some(drive) => drive.meta_write(writes),
            None => offline_reply(),
        }
    }

    fn meta_scan(&self, prefix: Bytes) -> DriveFuture<Vec<(Bytes, Bytes)>> {
        match self.reachable_drive() {
            Some(drive) => drive.meta_scan(prefix),
            None => offline_reply(),
        }
    }

    fn log_positions(&self) -> (u64, Vec<(DriveNumber, u64)>) {
        let drive = self.bay.local();
        drive.map_or_else(Default::default, |drive| drive.log_positions())
    }
}
