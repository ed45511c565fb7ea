//! State shared by the threads of a drive.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Condvar, Mutex, RwLock};
use types::{DataId, DriveId, Epoch, SequenceNumber, Slot};

use super::batch::MAX_PEERS;
use super::external::ExternalMetadata;
use super::health::Health;
use super::index_value::{IndexValue, LogLocation, decode_header};
use super::keys;
use super::log::LogPosition;
use super::log_record::{DecryptedRecord, EncryptedRecord};
use super::manifest::SegmentState;
use super::pins::FilePins;
use super::queue::Queue;
use super::reserve::SpaceReserve;
use super::segment::{Segment, Segments, TARGET_SPARES};
use super::stats::Counters;
use super::tree::Tree;
use super::usage::UsageTracker;
use super::verifier::recover_record;
use super::watermarks::Watermarks;
use crate::api::{Error, WatermarkUpdate};
use crate::cached_read::read_cached;
use crate::encryption::{DriveKeys, SivKey};
use crate::failpoint::Failpoints;
use crate::files::{DiskSpace, DriveRoot, ShardFiles};
use crate::index::{ReadMode, RunKeys};
use crate::os_error::{from_io, from_io_read};

/// The state of an open drive that more than one thread uses.
pub(super) struct EngineState {
    /// The drive's ID.
    pub(super) drive: DriveId,
    /// The root directory.
    pub(super) root: DriveRoot,
    /// What is in the metadata directory, if the drive uses one.
    pub(super) external: Option<ExternalMetadata>,
    /// The shard files.
    pub(super) shards: Arc<ShardFiles>,
    /// The log segments.
    pub(super) segments: Arc<Segments>,
    /// Space for writing runs and manifests when the disk is full.
    pub(super) reserve: SpaceReserve,
    /// The index. The snapshot is replaced whenever a memtable or run is added or removed.
    pub(super) tree: RwLock<Arc<Tree>>,
    /// The summaries of the runs.
    pub(super) summaries: super::summaries::RunSummaries,
    /// Encryption keys for the runs.
    pub(super) run_keys: RunKeys,
    /// Encryption keys for the log.
    pub(super) log_keys: LogKeys,
    /// The durable fences, by slot.
    pub(super) fences: RwLock<BTreeMap<Slot, Epoch>>,
    /// All commit watermarks received, including those that are not durable yet.
    pub(super) watermarks: RwLock<Watermarks>,
    /// Watermarks waiting for the next batch.
    pub(super) unsynced_watermarks: Mutex<WatermarkUpdate>,
    /// The committer's job queue.
    pub(super) queue: Queue,
    /// Divides the drive's time among the owners of its work.
    pub(super) scheduler: Arc<crate::files::Scheduler>,
    /// Keys to prune whose records are not in memory.
    pub(super) prune_backlog: Mutex<super::prefetch::PruneBacklog>,
    /// The drive's health.
    pub(super) health: Health,
    /// The index blocks that stay unreadable.
    pub(super) pending_discard: super::salvage::PendingDiscard,
    /// Pending work for the background threads.
    pub(super) tasks: BackgroundTasks,
    /// Counters.
    pub(super) counters: Counters,
    /// The state of the bucket usage counters.
    pub(super) usage: UsageTracker,
    /// Crash test failpoints.
    pub(super) failpoints: Failpoints,
    /// See [`crate::Options::has_parity`].
    pub(super) has_parity: Arc<AtomicBool>,
    /// The number of the last durable batch.
    pub(super) position: AtomicU64,
    /// The log position reached by the drives that this one replaced. New batches get higher
    /// numbers.
    pub(super) predecessor_position: AtomicU64,
    pub(super) gaps: super::log_gaps::LogGaps,
    /// The peers' log positions as of the last durable batch.
    pub(super) peers: Mutex<[u64; MAX_PEERS]>,
    /// Unreferenced shard files that await removal, as `(data ID, generation)`.
    pub(super) obsolete_files: Mutex<BTreeSet<(DataId, u32)>>,
    /// Files that are being read.
    pub(super) pins: FilePins,
    /// Ensures that lost log entries are reported only once.
    pub(super) log_loss_reported: parking_lot::Once,
    /// Ensures that the file sample reports missing shard files only once.
    pub(super) file_loss_reported: parking_lot::Once,
    /// Held while a batch has published files that the index does not refer to yet, to exclude the
    /// removal of orphans.
    pub(super) batch_lock: Mutex<()>,
}

/// The encryption keys for log entries.
#[derive(Clone)]
pub(super) struct LogKeys {
    /// For records.
    pub(super) records: SivKey,
    /// For the index keys in drop entries.
    pub(super) drops: SivKey,
    /// For metadata KV values.
    pub(super) values: SivKey,
}

impl LogKeys {
    /// Derives the log keys of a drive.
    pub(super) fn new(keys: &DriveKeys) -> Self {
        Self {
            records: keys.derive("sarsen drive log row v1"),
            drops: keys.derive("sarsen drive log drop v2"),
            values: keys.derive("sarsen drive log value v2"),
        }
    }
}

/// The state at the time a memtable was frozen, for the manifest that its flush writes.
pub(super) struct FlushTask {
    /// The log position after the memtable's last entry.
    pub(super) end: LogPosition,
    /// When the memtable was frozen.
    pub(super) frozen_at: std::time::Instant,
    /// The segments at that moment.
    pub(super) segments: Vec<SegmentState>,
    /// The highest sequence number of each slot so far.
    pub(super) max_seq: Vec<(Slot, SequenceNumber)>,
}

/// Signals work to the background threads.
#[derive(Default)]
pub(super) struct BackgroundTasks {
    state: Mutex<TaskState>,
    changed: Condvar,
    /// Keeps the compactor thread from running beside a pass that a test has started.
    #[cfg(test)]
    pub(super) compactor_turn: Mutex<()>,
}

/// Pending background work and its progress.
#[derive(Default)]
pub(super) struct TaskState {
    /// One task per frozen memtable, oldest first.
    pub(super) frozen: VecDeque<FlushTask>,
    /// The last flush or manifest write failed.
    pub(super) flush_failed: bool,
    /// The compactor is running a requested pass.
    pub(super) compacting: bool,
    /// Files to remove.
    pub(super) obsolete_files: Vec<(DataId, u32)>,
    /// There may be orphan candidates that have not been checked.
    pub(super) has_orphan_candidates: bool,
    /// A spare segment was used or recycled, or the log is low on space.
    pub(super) segments_changed: bool,
    /// A manifest is to be written, whether or not there is something to flush.
    pub(super) manifest_due: bool,
    /// There may be runs to merge, or segments to collect.
    pub(super) compaction_due: bool,
    /// Some commit watermarks have not been written to the log.
    pub(super) watermarks_pending: bool,
    /// The active memtable has received entries since the last idle flush.
    pub(super) memtable_dirty: bool,
    /// The log tail is damaged, and the replay position is still before the damage.
    pub(super) damaged: bool,
    /// The drive counts as hung.
    pub(super) hung: bool,
    /// A read failed with a media error, so the whole disk may have failed.
    pub(super) probe_due: bool,
    /// A full verification was requested.
    pub(super) verify: bool,
    /// The drive is closing.
    pub(super) stop: bool,
}

impl BackgroundTasks {
    /// Modifies the state and wakes all waiting threads.
    pub(super) fn update(&self, change: impl FnOnce(&mut TaskState)) {
        change(&mut self.state.lock());
        self.changed.notify_all();
    }

    /// Records that the active memtable is not empty.
    pub(super) fn mark_memtable_dirty(&self) {
        let mut state = self.state.lock();
        if !std::mem::replace(&mut state.memtable_dirty, true) {
            self.changed.notify_all();
        }
    }

    /// Runs `f` on the locked state without waking any thread.
    pub(super) fn with_state<T>(&self, f: impl FnOnce(&mut TaskState) -> T) -> T {
        f(&mut self.state.lock())
    }

    /// Schedules a delayed write of the pending watermarks.
    pub(super) fn mark_watermarks_pending(&self) {
        let mut state = self.state.lock();
        if !std::mem::replace(&mut state.watermarks_pending, true) {
            self.changed.notify_all();
        }
    }

    /// Blocks until `condition` holds or the optional `timeout` expires.
    pub(super) fn wait(
        &self,
        timeout: Option<std::time::Duration>,
        condition: impl Fn(&TaskState) -> bool,
    ) {
        let mut state = self.state.lock();
        let deadline = timeout.map(|timeout| std::time::Instant::now() + timeout);
        while !condition(&state) {
            match deadline {
                None => self.changed.wait(&mut state),
                Some(deadline) => {
                    if self.changed.wait_until(&mut state, deadline).timed_out() {
                        return;
                    }
                }
            }
        }
    }
}

/// The unverified bytes of a record entry read from the log.
pub(super) struct RawRecord {
    bytes: Vec<u8>,
    location: LogLocation,
}

pub(super) const RECORD_MISMATCH: Error =
    Error::Corrupt("log record does not match its index entry");

impl RawRecord {
    /// Decrypts the record, and verifies its hash and that it matches the index `value`.
    pub(super) fn decrypt(
        &self,
        keys: &LogKeys,
        value: &IndexValue,
    ) -> Result<DecryptedRecord, Error> {
        let encrypted = EncryptedRecord::decode(&self.bytes)
            .filter(|record| record.record_len == self.location.record_len);
        let record = encrypted.and_then(|record| record.decrypt(&keys.records));
        let record = record.ok_or(Error::Corrupt("record checksum mismatch"))?;
        if decode_header(record.header(), record.created_seq(), record.seq())
            == Some((value.header, value.slot))
        {
            Ok(record)
        } else {
            Err(RECORD_MISMATCH)
        }
    }

    /// Returns all bytes that were read.
    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    /// Returns the inline frame, which is empty if there is none or it was not read.
    pub(super) fn into_frame(self) -> bytes::Bytes {
        let record_len = usize::try_from(self.location.record_len).unwrap_or(usize::MAX);
        let bytes = bytes::Bytes::from(self.bytes);
        if record_len >= bytes.len() {
            bytes::Bytes::new()
        } else {
            bytes.slice(record_len..)
        }
    }
}

/// How much of a record entry to read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadExtent {
    /// The record without its inline frame.
    RecordOnly,
    /// The record and its inline frame.
    WithFrame,
}

impl EngineState {
    /// Whether damaged index blocks stay until an operator discards them.
    pub(super) fn keeps_damage(&self) -> bool {
        self.is_standalone() && !self.has_parity.load(Ordering::Relaxed)
    }

    /// Whether this drive keeps its metadata redundantly.
    pub(super) fn is_standalone(&self) -> bool {
        self.root.drive_format().standalone
    }

    /// Wakes the compactor if a run has to be rewritten to have two intact copies.
    pub(super) fn schedule_run_repairs(&self) {
        if self.is_standalone() && self.tree().runs.iter().any(|run| run.needs_second_copy()) {
            self.tasks.update(|tasks| tasks.compaction_due = true);
        }
    }

    /// Returns whether the disk is full and spare segments are missing. A missing spare alone is
    /// normal just after a segment switch.
    pub(super) fn is_low_on_space(&self) -> bool {
        self.segments.spare_count() < TARGET_SPARES && self.health.is_full()
    }

    /// Returns how many bytes the space reserve lacks. New segments must leave that much free,
    /// because the reserve may have been released for a run.
    pub(super) fn missing_reserve(&self) -> u64 {
        self.segments
            .reserve_len()
            .saturating_sub(self.reserve.allocated_bytes())
    }

    /// Queries the file system's free space and updates the counters. May block.
    pub(super) fn measure_space(&self) -> Result<DiskSpace, Error> {
        let space = self.root.space()?;
        let counters = &self.counters;
        counters
            .disk_total
            .store(space.capacity(), Ordering::Relaxed);
        counters.disk_free.store(space.free, Ordering::Relaxed);
        counters
            .inodes_free
            .store(space.inodes_free, Ordering::Relaxed);
        Ok(space)
    }

    /// Returns the current index snapshot.
    pub(super) fn tree(&self) -> Arc<Tree> {
        Arc::clone(&self.tree.read())
    }

    /// Returns the durable fence of a slot.
    pub(super) fn fence(&self, slot: Slot) -> Epoch {
        self.fences.read().get(&slot).copied().unwrap_or_default()
    }

    /// Reads a record entry, reconstructing it from parity on a standalone drive if necessary.
    ///
    /// # Errors
    ///
    /// [`Error::Missing`] if the segment is not in use: either the record was moved or dropped
    /// after the index lookup, or the segment is lost.
    pub(super) fn read_log(
        &self,
        location: LogLocation,
        extent: ReadExtent,
    ) -> Result<RawRecord, Error> {
        let (segment, mut bytes) = self.prepare_log_read(location, extent)?;
        let read = match self.segments.file(&segment) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                return Err(Error::Missing);
            }
            file => {
                file.and_then(|file| file.read_exact_at(&mut bytes, u64::from(location.offset)))
            }
        };
        let is_intact = |bytes: &[u8]| {
            EncryptedRecord::decode(bytes)
                .is_some_and(|record| record.decrypt(&self.log_keys.records).is_some())
        };
        if self.is_standalone()
            && (read.is_err() || !is_intact(&bytes))
            && let Some(bytes) = recover_record(self, &segment, location, bytes.len())
        {
            return Ok(RawRecord { bytes, location });
        }
        read.map_err(|error| from_io_read(&error))?;
        Ok(RawRecord { bytes, location })
    }

    /// Like [`EngineState::read_log`], but returns `None` instead of blocking.
    pub(super) fn read_log_cached(
        &self,
        location: LogLocation,
        extent: ReadExtent,
    ) -> Result<Option<RawRecord>, Error> {
        let (segment, mut bytes) = self.prepare_log_read(location, extent)?;
        let file = self.segments.cached_file(&segment);
        let read = file.and_then(|file| read_cached(file, &mut bytes, u64::from(location.offset)));
        Ok(read.map(|()| RawRecord { bytes, location }))
    }

    fn prepare_log_read(
        &self,
        location: LogLocation,
        extent: ReadExtent,
    ) -> Result<(Arc<Segment>, Vec<u8>), Error> {
        let segment = self.segments.get(location.segment).ok_or(Error::Missing)?;
        let len = match extent {
            ReadExtent::RecordOnly => u64::from(location.record_len),
            ReadExtent::WithFrame => location.bytes(),
        };
        if u64::from(location.offset) + len > segment.len {
            return Err(Error::Corrupt(
                "index entry points past the end of its segment",
            ));
        }
        Ok((segment, vec![0; usize::try_from(len).unwrap_or(usize::MAX)]))
    }

    /// See [`LocalDrive::check_files`](super::LocalDrive::check_files).
    pub(super) fn check_files(&self) -> Result<(), Error> {
        if let Some(kv) = self.kv_engine() {
            // A failure takes the KV engine offline, which `check_external` reports.
            let _ = kv.shared.check_files();
        }
        let result = self
            .check_external()
            .and_then(|()| self.root.check_attached())
            .and_then(|()| self.check_linked());
        if let Err(Error::Offline(reason)) = &result {
            self.health.mark_failed(reason);
        }
        let _ = self.measure_space();
        result?;
        self.schedule_run_repairs();
        if self.health.is_read_only() {
            Ok(())
        } else {
            self.shards.ensure_directories(&self.root)
        }
    }

    /// Fails if a run or segment was unlinked. Open files stay readable, so this would otherwise go
    /// unnoticed until a restart.
    fn check_linked(&self) -> Result<(), Error> {
        for run in &self.tree().runs {
            // A compacted run leaves the tree before its file is removed, so check the tree again.
            if !run.is_linked()? && self.tree().runs.iter().any(|other| Arc::ptr_eq(other, run)) {
                return Err(Error::Offline("an index file was removed".into()));
            }
        }
        if self.segments.all_exist().map_err(|error| from_io(&error))? {
            Ok(())
        } else {
            Err(Error::Offline("a log segment was removed".into()))
        }
    }

    /// Returns the current generation of a shard file.
    pub(super) fn generation(&self, data: DataId, mode: ReadMode) -> Result<u32, Error> {
        let key = keys::file_key(data);
        let found = self.tree().get(&self.run_keys, &key, mode)?;
        match found {
            None => Ok(0),
            Some(value) => keys::parse_file(&value).ok_or(Error::Corrupt("malformed index entry")),
        }
    }
}
