//! An in-memory drive with fault injection, for the tests of higher layers.
//!
//! It is deterministic and uses no clock or threads. A request executes when it is made, and its
//! future is ready immediately unless the drive is stalled. A seed decides which unacknowledged
//! writes survive a crash.

mod disk;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, VecDeque};
use std::future::ready;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use disk::Disk;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use types::{DataId, DeploymentId, DriveId, DriveNumber, RecordKind, SequenceNumber};

use crate::api::{
    Commit, CommitAck, Discard, Drive, DriveFuture, DriveRecords, Error, Identity, MetaWrite,
    RecordsRequest, Scan, ScanPage, ShardRead, ShardReader, ShardStager, StageRequest, StagedShard,
    Status, WatermarkUpdate,
};
use crate::heal_watermarks::HealWatermarks;
use crate::queue_entry::{QueueEntry, QueueEntryId, QueuePage, QueueRead, QueueScan, QueueWrite};
use crate::record_key::RecordKey;

/// A fault that can be injected into a [`MemoryDrive`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// All requests fail with [`Error::Offline`].
    Offline,
    /// Object writes fail with [`Error::Full`]. Delete markers, tombstones, discards and metadata
    /// KV writes succeed.
    Full,
    /// All writes fail with [`Error::ReadOnly`].
    ReadOnly,
    /// The drive works, but reports [`Status::Rebuilding`].
    Rebuilding,
    /// All reads fail with [`Error::Io`].
    ReadError,
    /// Discards fail with [`Error::Io`].
    DiscardError,
    /// Requests are queued until the fault is cleared. They then execute in order, even if their
    /// callers have stopped waiting.
    Stall,
    /// Commits are queued until the fault is cleared, while other requests overtake them.
    LateCommits,
    /// Writes are acknowledged but lost in a crash. Clearing the fault makes them durable.
    IgnoreSync,
}

/// An in-memory [`Drive`]. Clones share the same state.
#[derive(Clone)]
pub struct MemoryDrive {
    identity: Arc<Identity>,
    state: Arc<Mutex<State>>,
}

type QueuedRequest = Box<dyn FnOnce(&mut State) + Send>;

struct State {
    disk: Disk,
    /// The contents at the time [`Fault::IgnoreSync`] was injected.
    durable: Option<Box<Disk>>,
    faults: BTreeSet<Fault>,
    /// The bytes that records and files may take, if that is limited.
    capacity: Option<u64>,
    queued: VecDeque<QueuedRequest>,
    seed: u64,
    /// Incremented by each crash, which invalidates unfinished shard files.
    incarnation: u64,
    scans: u64,
    reads: u64,
    shard_reads: u64,
    shard_bytes_read: usize,
    append_lens: Vec<usize>,
    inline_bytes_read: usize,
    scanned_records: u64,
    longest_response: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Read,
    Write,
    WriteData,
}

impl MemoryDrive {
    /// Creates an empty drive. `seed` decides which unacknowledged requests survive a crash.
    pub fn new(identity: Identity, seed: u64) -> Self {
        let state = State {
            disk: Disk::default(),
            durable: None,
            faults: BTreeSet::new(),
            capacity: None,
            queued: VecDeque::new(),
            seed,
            incarnation: 0,
            scans: 0,
            reads: 0,
            shard_reads: 0,
            shard_bytes_read: 0,
            append_lens: Vec::new(),
            inline_bytes_read: 0,
            scanned_records: 0,
            longest_response: 0,
        };
        Self {
            identity: Arc::new(identity),
            state: Arc::new(Mutex::new(state)),
        }
    }

    /// Creates an empty drive with this number and fixed IDs.
    pub fn at(number: u8) -> Self {
        let identity = Identity {
            deployment: DeploymentId::from_bytes([7; 16]),
            drive: DriveId::from_bytes([number + 1; 16]),
            number: DriveNumber::new(number.into()),
        };
        Self::new(identity, number.into())
    }

    /// Injects a fault.
    pub fn inject_fault(&self, fault: Fault) {
        let mut state = self.state.lock();
        state.faults.insert(fault);
        if fault == Fault::IgnoreSync && state.durable.is_none() {
            state.durable = Some(Box::new(state.disk.clone()));
        }
    }

    /// Clears a fault. Clearing [`Fault::Stall`] or [`Fault::LateCommits`] executes all queued
    /// requests in order.
    pub fn clear_fault(&self, fault: Fault) {
        let mut state = self.state.lock();
        state.faults.remove(&fault);
        match fault {
            Fault::IgnoreSync => state.durable = None,
            Fault::Stall | Fault::LateCommits => {
                while let Some(queued) = state.queued.pop_front() {
                    queued(&mut state);
                }
            }
            _ => {}
        }
    }

    /// Limits the bytes that records and files may take.
    ///
    /// A file that does not fit fails with [`Error::Full`]. As on a real drive, [`Fault::Full`]
    /// applies while less than 2% is free.
    pub fn set_capacity(&self, capacity: Option<u64>) {
        self.state.lock().capacity = capacity;
    }

    /// Returns that limit.
    pub fn capacity(&self) -> Option<u64> {
        self.state.lock().capacity
    }

    /// Returns the bytes that records and files take, including the staged ones.
    pub fn used_bytes(&self) -> u64 {
        self.state.lock().disk.used_bytes()
    }

    /// Returns the number of requests that wait for a fault to be cleared.
    pub fn queued_requests(&self) -> usize {
        self.state.lock().queued.len()
    }

    /// Returns the sorted IDs of the files that are staged but not committed.
    pub fn staged_files(&self) -> Vec<DataId> {
        self.state.lock().disk.staged_files()
    }

    /// Simulates a power cut and a restart.
    ///
    /// Acknowledged writes survive, except under [`Fault::IgnoreSync`]. Watermarks received since
    /// the last batch may be lost. A random prefix of the queued requests takes effect, and all
    /// their callers receive [`Error::Offline`]. Faults stay injected.
    pub fn crash(&self) {
        let mut state = self.state.lock();
        // Suppresses the responses to requests made before the crash.
        state.incarnation += 1;
        let queued = std::mem::take(&mut state.queued);
        let done = state.random() % (queued.len() as u64 + 1);
        for (request, _) in queued.into_iter().zip(0..done) {
            request(&mut state);
        }
        if state.random().is_multiple_of(2) {
            state.disk.drop_unsynced();
        } else {
            state.disk.persist_unsynced();
        }
        if let Some(durable) = &state.durable {
            state.disk = Disk::clone(durable);
        }
        state.disk.unpin_all();
    }

    /// Returns a separate drive with the same identity and the contents that would survive a power
    /// cut, or `None` unless [`Fault::IgnoreSync`] is injected.
    pub fn rolled_back(&self) -> Option<Self> {
        let state = self.state.lock();
        let drive = Self::new(Identity::clone(&self.identity), state.seed);
        drive.state.lock().disk = Disk::clone(state.durable.as_ref()?);
        drive.crash();
        Some(drive)
    }

    /// Erases the drive, as if the disk had been replaced.
    pub fn wipe(&self) {
        let mut state = self.state.lock();
        state.disk = Disk::default();
        state.durable = state.durable.take().map(|_| Box::default());
        state.queued.clear();
        state.incarnation += 1;
    }

    /// Returns the number of scan requests so far.
    pub fn scan_count(&self) -> u64 {
        self.state.lock().scans
    }

    /// Returns how many record reads the drive has received.
    pub fn read_count(&self) -> u64 {
        self.state.lock().reads
    }

    /// Returns how many bytes of inline frames the drive has returned.
    pub fn inline_bytes_read(&self) -> usize {
        self.state.lock().inline_bytes_read
    }

    /// Returns how many reads of shard files the drive has received.
    pub fn shard_read_count(&self) -> u64 {
        self.state.lock().shard_reads
    }

    /// Returns how many bytes those reads have requested.
    pub fn shard_bytes_read(&self) -> usize {
        self.state.lock().shard_bytes_read
    }

    /// Returns the length of each append to a staged file so far.
    pub fn append_lens(&self) -> Vec<usize> {
        self.state.lock().append_lens.clone()
    }

    /// Returns the number of records that scans have returned so far.
    pub fn scanned_records(&self) -> u64 {
        self.state.lock().scanned_records
    }

    /// Returns the most records in one read or scan since the last call.
    pub fn take_longest_response(&self) -> usize {
        std::mem::take(&mut self.state.lock().longest_response)
    }

    /// Returns the sorted IDs of the committed shard files.
    pub fn files(&self) -> Vec<DataId> {
        self.state.lock().disk.files()
    }

    /// Returns the sorted IDs of the queue entries.
    pub fn queue_entries(&self) -> Vec<QueueEntryId> {
        self.state.lock().disk.queue.keys().copied().collect()
    }

    /// Returns the sorted IDs of the shard files that no record refers to.
    ///
    /// Files listed in [`Discard::keep`] are excluded. The record that they were kept for may never
    /// arrive, and a real drive removes them hours later.
    pub fn orphans(&self) -> Vec<DataId> {
        self.state.lock().disk.orphans()
    }

    /// Discards all staged, uncommitted files and returns their number. A real drive does this when
    /// they expire.
    pub fn discard_staged(&self) -> usize {
        self.state.lock().disk.discard_staged()
    }

    /// Corrupts a record's index entry. Reads and scans that need it fail with [`Error::Corrupt`]
    /// until it is committed again. Returns `false` if there is no such record.
    pub fn corrupt_index_entry(
        &self,
        record_key: &RecordKey,
        created_seq: SequenceNumber,
        seq: SequenceNumber,
    ) -> bool {
        self.state
            .lock()
            .disk
            .corrupt_index_entry(record_key, created_seq, seq)
    }

    /// Corrupts a record's log entry. Reads that need more than its header fail with
    /// [`Error::Corrupt`] until it is committed again. Returns `false` if there is no such record.
    pub fn corrupt_log_record(
        &self,
        record_key: &RecordKey,
        created_seq: SequenceNumber,
        seq: SequenceNumber,
    ) -> bool {
        self.state
            .lock()
            .disk
            .corrupt_log_record(record_key, created_seq, seq)
    }

    /// Flips a bit at byte `offset` of an inline frame. Returns `false` if there is no such byte.
    pub fn corrupt_inline(
        &self,
        record_key: &RecordKey,
        created_seq: SequenceNumber,
        seq: SequenceNumber,
        offset: usize,
    ) -> bool {
        self.state
            .lock()
            .disk
            .corrupt_inline(record_key, created_seq, seq, offset)
    }

    /// Flips a bit at byte `offset` of a shard file. Returns `false` if there is no such byte.
    pub fn corrupt_shard(&self, data: DataId, offset: usize) -> bool {
        self.state.lock().disk.corrupt_shard(data, offset)
    }

    /// Removes a shard file but not its record. Returns `false` if there is no such file.
    pub fn remove_shard(&self, data: DataId) -> bool {
        self.state.lock().disk.remove_shard(data)
    }
}

impl MemoryDrive {
    /// Executes a request, or queues it while the drive is stalled.
    fn execute<T: Send + 'static>(
        &self,
        request: impl FnOnce(&mut State) -> Result<T, Error> + Send + 'static,
    ) -> DriveFuture<T> {
        self.execute_or_queue(&[Fault::Stall], request)
    }

    /// Executes a request, or queues it if one of `faults` is injected.
    fn execute_or_queue<T: Send + 'static>(
        &self,
        faults: &[Fault],
        request: impl FnOnce(&mut State) -> Result<T, Error> + Send + 'static,
    ) -> DriveFuture<T> {
        let mut state = self.state.lock();
        if !faults.iter().any(|fault| state.faults.contains(fault)) {
            return Box::pin(ready(request(&mut state)));
        }
        let (sender, receiver) = oneshot::channel();
        let incarnation = state.incarnation;
        state.queued.push_back(Box::new(move |state| {
            let result = request(state);
            if state.incarnation == incarnation {
                // The request takes effect even if the caller has stopped waiting.
                let _ = sender.send(result);
            }
        }));
        Box::pin(async move { receiver.await.unwrap_or_else(|_| Err(restart_error())) })
    }
}

impl State {
    fn check(&self, access: Access) -> Result<(), Error> {
        let has = |fault| self.faults.contains(&fault);
        match access {
            _ if has(Fault::Offline) => Err(Error::Offline("switched off".into())),
            Access::Read if has(Fault::ReadError) => Err(Error::Io(std::io::ErrorKind::Other)),
            Access::Write | Access::WriteData if has(Fault::ReadOnly) => Err(Error::ReadOnly),
            Access::WriteData if self.is_full() => Err(Error::Full),
            _ => Ok(()),
        }
    }

    fn is_full(&self) -> bool {
        let min_free = self.capacity.unwrap_or(0) / 50;
        self.faults.contains(&Fault::Full) || !self.has_room(min_free)
    }

    fn has_room(&self, bytes: u64) -> bool {
        self.capacity
            .is_none_or(|capacity| self.disk.used_bytes() + bytes <= capacity)
    }

    fn scan(&mut self, scan: &Scan, above: Option<&HealWatermarks>) -> Result<ScanPage, Error> {
        self.scans += 1;
        self.check(Access::Read)?;
        let page = self.disk.scan(scan, above)?;
        self.scanned_records += page.records.len() as u64;
        self.longest_response = self.longest_response.max(page.records.len());
        Ok(page)
    }

    fn check_staging(&self, incarnation: u64) -> Result<(), Error> {
        self.check(Access::WriteData)?;
        if self.incarnation == incarnation {
            Ok(())
        } else {
            Err(restart_error())
        }
    }

    /// Returns the next pseudorandom number (splitmix64).
    fn random(&mut self) -> u64 {
        self.seed = self.seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.seed;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}

fn restart_error() -> Error {
    Error::Offline("restarted".into())
}

impl Drive for MemoryDrive {
    fn identity(&self) -> Identity {
        Identity::clone(&self.identity)
    }

    fn endpoint(&self) -> String {
        String::new()
    }

    fn status(&self) -> Status {
        let state = self.state.lock();
        let has = |fault| state.faults.contains(&fault);
        if has(Fault::Offline) {
            Status::Offline("switched off".into())
        } else if has(Fault::Rebuilding) {
            Status::Rebuilding
        } else if has(Fault::ReadOnly) {
            Status::ReadOnly
        } else if state.is_full() {
            Status::Full
        } else {
            Status::Online
        }
    }

    fn commit(&self, commit: Commit) -> DriveFuture<CommitAck> {
        let is_object = commit.record.header.kind == RecordKind::Object;
        let access = if is_object {
            Access::WriteData
        } else {
            Access::Write
        };
        let delaying_faults = [Fault::Stall, Fault::LateCommits];
        self.execute_or_queue(&delaying_faults, move |state| {
            state.check(access).and_then(|()| state.disk.commit(commit))
        })
    }

    fn read_records(&self, request: RecordsRequest) -> DriveFuture<DriveRecords> {
        self.execute(move |state| {
            state.reads += 1;
            state.check(Access::Read)?;
            if request.raise_fence.is_some() {
                state.check(Access::Write)?;
            }
            let records = state.disk.read_records(&request)?;
            let frames = records.iter().filter_map(|record| record.inline.as_ref());
            state.inline_bytes_read += frames.map(Bytes::len).sum::<usize>();
            state.longest_response = state.longest_response.max(records.len());
            Ok(records)
        })
    }

    fn scan(&self, scan: Scan) -> DriveFuture<ScanPage> {
        self.execute(move |state| state.scan(&scan, None))
    }

    fn scan_above(&self, scan: Scan, marks: Arc<HealWatermarks>) -> DriveFuture<ScanPage> {
        self.execute(move |state| state.scan(&scan, Some(&marks)))
    }

    fn heal_watermarks(&self) -> DriveFuture<HealWatermarks> {
        self.execute(|state| {
            state.check(Access::Read)?;
            Ok(if state.faults.contains(&Fault::Rebuilding) {
                HealWatermarks::default()
            } else {
                state.disk.heal_watermarks()
            })
        })
    }

    fn mark_committed(&self, update: WatermarkUpdate) {
        drop(self.execute(move |state| {
            state.check(Access::Write)?;
            state.disk.mark_committed(update);
            Ok(())
        }));
    }

    fn discard(&self, discard: Discard) -> DriveFuture<()> {
        self.execute(move |state| {
            state.check(Access::Write)?;
            if state.faults.contains(&Fault::DiscardError) {
                return Err(Error::Io(std::io::ErrorKind::Other));
            }
            state.disk.discard(&discard)
        })
    }

    fn write_queue(&self, write: QueueWrite) -> DriveFuture<()> {
        self.execute(move |state| {
            state.check(if write.insert.is_empty() {
                Access::Write
            } else {
                Access::WriteData
            })?;
            state.disk.write_queue(write)
        })
    }

    fn scan_queue(&self, scan: QueueScan) -> DriveFuture<QueuePage> {
        self.execute(move |state| {
            state.check(Access::Read)?;
            state.check(Access::Write)?;
            Ok(state.disk.scan_queue(&scan))
        })
    }

    fn read_queue(&self, read: QueueRead) -> DriveFuture<Vec<QueueEntry>> {
        self.execute(move |state| {
            state.check(Access::Read)?;
            Ok(state.disk.read_queue(&read))
        })
    }

    fn stage(&self, request: StageRequest) -> DriveFuture<Box<dyn ShardStager>> {
        let drive = self.clone();
        self.execute(move |state| {
            state.check(Access::WriteData)?;
            let stage = MemoryShardStager {
                drive,
                request,
                bytes: Vec::new(),
                incarnation: state.incarnation,
            };
            Ok(Box::new(stage) as Box<dyn ShardStager>)
        })
    }

    fn stage_copy(&self, _: StageRequest, _: crate::ShardCopy) -> DriveFuture<StagedShard> {
        Box::pin(ready(Err(crate::UNSUPPORTED)))
    }

    fn unstage(&self, data: DataId) -> DriveFuture<()> {
        self.execute(move |state| {
            state.check(Access::Write)?;
            state.disk.remove_staged(data);
            Ok(())
        })
    }

    fn read_shards(&self, files: Arc<[DataId]>) -> Box<dyn ShardReader> {
        let mut state = self.state.lock();
        let missing = state.disk.pin(&files).into();
        Box::new(MemoryShardReader {
            drive: self.clone(),
            files,
            missing,
            incarnation: state.incarnation,
        })
    }

    fn meta_write(&self, writes: Vec<MetaWrite>) -> DriveFuture<()> {
        self.execute(move |state| {
            state.check(Access::Write)?;
            state.disk.meta_write(writes);
            Ok(())
        })
    }

    fn meta_scan(&self, prefix: Bytes) -> DriveFuture<Vec<(Bytes, Bytes)>> {
        self.execute(move |state| {
            state.check(Access::Read)?;
            Ok(state.disk.meta_scan(&prefix))
        })
    }

    fn log_positions(&self) -> (u64, Vec<(DriveNumber, u64)>) {
        self.state.lock().disk.log_positions()
    }
}

/// Pins shard files of a [`MemoryDrive`].
struct MemoryShardReader {
    drive: MemoryDrive,
    files: Arc<[DataId]>,
    missing: Arc<[DataId]>,
    incarnation: u64,
}

impl ShardReader for MemoryShardReader {
    fn read(&self, read: ShardRead) -> DriveFuture<Bytes> {
        let missing = Arc::clone(&self.missing);
        self.drive.execute(move |state| {
            state.shard_reads += 1;
            state.shard_bytes_read += read.len;
            state.check(Access::Read)?;
            state.disk.read_shard(read, &missing)
        })
    }
}

impl Drop for MemoryShardReader {
    fn drop(&mut self) {
        let mut state = self.drive.state.lock();
        if state.incarnation == self.incarnation {
            state.disk.unpin(&self.files);
        }
    }
}

/// Buffers a shard file, which reaches the disk only when it is finished.
struct MemoryShardStager {
    drive: MemoryDrive,
    request: StageRequest,
    bytes: Vec<u8>,
    incarnation: u64,
}

impl ShardStager for MemoryShardStager {
    fn append(
        &mut self,
        frames: Bytes,
    ) -> Pin<Box<dyn Future<Output = Result<(), Error>> + Send + '_>> {
        self.bytes.extend_from_slice(&frames);
        self.drive.state.lock().append_lens.push(frames.len());
        let incarnation = self.incarnation;
        self.drive
            .execute(move |state| state.check_staging(incarnation))
    }

    fn finish(self: Box<Self>) -> DriveFuture<StagedShard> {
        let Self {
            drive,
            request,
            bytes,
            incarnation,
        } = *self;
        let data = request.data;
        let waiting = Arc::new(());
        let caller = Arc::downgrade(&waiting);
        let finished = drive.execute(move |state| {
            state.check_staging(incarnation)?;
            if caller.strong_count() == 0 {
                return Err(Error::NotStaged(data));
            }
            let len = bytes.len() as u64;
            if !state.has_room(len) {
                return Err(Error::Full);
            }
            state.disk.insert_staged(data, request.row_position, bytes);
            Ok(StagedShard { data, len })
        });
        Box::pin(async move {
            let _waiting = waiting;
            finished.await
        })
    }
}
