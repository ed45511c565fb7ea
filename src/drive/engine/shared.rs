//! What the threads of a drive share.

use std::collections::{BTreeSet, VecDeque};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Condvar, Mutex, RwLock};
use types::{DataId, DriveId, Epoch, SequenceNumber, Slot};

use super::batch::MAX_PEERS;
use super::health::Health;
use super::index_value::{IndexValue, LogLocation, decode_header};
use super::keys;
use super::log::LogPosition;
use super::log_record::{DecryptedRecord, EncryptedRecord};
use super::manifest::SegmentState;
use super::pins::FilePins;
use super::queue::Queue;
use super::segment::{Segment, Segments, TARGET_SPARES};
use super::stats::Counters;
use super::tree::Tree;
use super::verifier::recover_record;
use super::watermarks::Watermarks;
use crate::api::{Error, WatermarkUpdate};
use crate::cached_read::read_cached;
use crate::encryption::{DriveKeys, SivKey};
use crate::failpoint::Failpoints;
use crate::files::{DiskSpace, DriveRoot, ShardFiles};
use crate::index::{ReadMode, RunKeys};
use crate::os_error::{from_io, from_io_read};

/// Everything about an open drive that more than one thread needs.
pub(super) struct Shared {
    /// Who it is.
    pub(super) drive: DriveId,
    /// Its root directory.
    pub(super) root: DriveRoot,
    /// Its shard files.
    pub(super) shards: Arc<ShardFiles>,
    /// Its log's files.
    pub(super) segments: Arc<Segments>,
    /// Its index. Replaced as a whole when a table or run comes or goes.
    pub(super) tree: RwLock<Arc<Tree>>,
    /// Keys of its runs.
    pub(super) run_keys: RunKeys,
    /// Keys of its log.
    pub(super) log_keys: LogKeys,
    /// The durable fences, by slot.
    pub(super) fences: Vec<AtomicU64>,
    /// What is settled, as far as this drive was told.
    pub(super) watermarks: RwLock<Watermarks>,
    /// What of it is not yet in a batch.
    pub(super) unsynced_watermarks: Mutex<WatermarkUpdate>,
    /// What waits for the committer.
    pub(super) queue: Queue,
    /// Whether it is fit.
    pub(super) health: Health,
    /// What the keeper is to do.
    pub(super) tasks: BackgroundTasks,
    /// Counters.
    pub(super) counters: Counters,
    /// Where tests may kill the process.
    pub(super) failpoints: Failpoints,
    /// The number of the last durable batch.
    pub(super) position: AtomicU64,
    /// What other drives reached on this seat: batches are numbered on behind it.
    pub(super) predecessor_position: AtomicU64,
    /// The peers' positions that durable batches name.
    pub(super) peers: Mutex<[u64; MAX_PEERS]>,
    /// Files that no row lists any more, until they are removed.
    pub(super) obsolete_files: Mutex<BTreeSet<(DataId, u32)>>,
    /// Files that are being read.
    pub(super) pins: FilePins,
    /// For the first row that is seen to lie in no segment.
    pub(super) log_loss_reported: parking_lot::Once,
    /// Locked while files have their names that no row in the index lists yet.
    pub(super) batch_lock: Mutex<()>,
}

/// The keys of what has a name in the log.
#[derive(Clone)]
pub(super) struct LogKeys {
    /// Of rows.
    pub(super) records: SivKey,
    /// Of the index keys of those that are dropped.
    pub(super) drops: SivKey,
    /// Of values of the small store.
    pub(super) values: SivKey,
}

impl LogKeys {
    /// Those of one drive.
    pub(super) fn new(keys: &DriveKeys) -> Self {
        Self {
            records: keys.derive("sarsen drive log row v1"),
            drops: keys.derive("sarsen drive log drop v2"),
            values: keys.derive("sarsen drive log value v2"),
        }
    }
}

/// A table that no entry goes to any more, and what was true when it ended.
pub(super) struct FlushTask {
    /// Where the log goes on behind its entries.
    pub(super) end: LogPosition,
    /// The segments at that moment.
    pub(super) segments: Vec<SegmentState>,
    /// The highest order of each slot so far.
    pub(super) max_seq: Vec<(Slot, SequenceNumber)>,
}

/// Work for the keeper's threads.
#[derive(Default)]
pub(super) struct BackgroundTasks {
    state: Mutex<TaskState>,
    changed: Condvar,
}

/// What there is to do.
#[derive(Default)]
pub(super) struct TaskState {
    /// Tables to flush, oldest first; as many as the tree's frozen ones.
    pub(super) frozen: VecDeque<FlushTask>,
    /// The last try to flush one, or to write the manifest, failed.
    pub(super) flush_failed: bool,
    /// The tidier is at what it was asked for.
    pub(super) compacting: bool,
    /// Files to remove.
    pub(super) obsolete_files: Vec<(DataId, u32)>,
    /// The committer took a spare segment, or freed much.
    pub(super) segments_changed: bool,
    /// A manifest is to be written, whether or not there is something to flush.
    pub(super) manifest_due: bool,
    /// There may be runs to merge, or segments to collect.
    pub(super) compaction_due: bool,
    /// Something was told that no batch holds yet.
    pub(super) watermarks_pending: bool,
    /// Entries went to the active table since it was last looked at.
    pub(super) memtable_dirty: bool,
    /// The log's tail is damaged, and the next start would still begin before the damage.
    pub(super) damaged: bool,
    /// The drive counts as hung.
    pub(super) hung: bool,
    /// Something could not be read: perhaps nothing else can be either.
    pub(super) probe_due: bool,
    /// A full verification was requested.
    pub(super) verify: bool,
    /// The drive closes.
    pub(super) stop: bool,
}

impl BackgroundTasks {
    /// Changes what there is to do and wakes whoever does it.
    pub(super) fn update(&self, change: impl FnOnce(&mut TaskState)) {
        change(&mut self.state.lock());
        self.changed.notify_all();
    }

    /// Notes that the active table holds something.
    pub(super) fn mark_memtable_dirty(&self) {
        let mut state = self.state.lock();
        if !std::mem::replace(&mut state.memtable_dirty, true) {
            self.changed.notify_all();
        }
    }

    /// Looks at it.
    pub(super) fn with_state<T>(&self, f: impl FnOnce(&mut TaskState) -> T) -> T {
        f(&mut self.state.lock())
    }

    /// Notes that something was told; it need not be written at once.
    pub(super) fn mark_watermarks_pending(&self) {
        let mut state = self.state.lock();
        if !std::mem::replace(&mut state.watermarks_pending, true) {
            self.changed.notify_all();
        }
    }

    /// Waits until `due` holds, or for `at_most`; with no bound if that is `None`.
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

/// A row that was read from the log.
pub(super) struct RawRecord {
    bytes: Vec<u8>,
    location: LogLocation,
}

pub(super) const RECORD_MISMATCH: Error =
    Error::Corrupt("row in the log is not the one that the index names");

impl RawRecord {
    /// The row; its hash is checked, and that it is the one of this value of the index.
    pub(super) fn decrypt(
        &self,
        keys: &LogKeys,
        value: &IndexValue,
    ) -> Result<DecryptedRecord, Error> {
        let encrypted = EncryptedRecord::decode(&self.bytes)
            .filter(|record| record.record_len == self.location.record_len);
        let record = encrypted.and_then(|record| record.decrypt(&keys.records));
        let record = record.ok_or(Error::Corrupt("row has a wrong hash"))?;
        match decode_header(record.header(), record.created_seq(), record.seq())
            == Some((value.header, value.slot))
        {
            true => Ok(record),
            false => Err(RECORD_MISMATCH),
        }
    }

    /// All of its bytes, given away.
    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    /// The bytes behind the row's part, given away.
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

/// Which part of a row's entry is wanted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadExtent {
    /// All but the frame.
    RecordOnly,
    /// The frame too.
    WithFrame,
}

impl Shared {
    /// Whether this is the only drive of its erasure set, and so keeps its own redundancy.
    pub(super) fn is_standalone(&self) -> bool {
        self.root.formatted().is_standalone()
    }

    /// Wakes the compactor if a run has to be rewritten to have two intact copies.
    pub(super) fn schedule_run_repairs(&self) {
        if self.is_standalone() && self.tree().runs.iter().any(|run| run.needs_second_copy()) {
            self.tasks.update(|tasks| tasks.compaction_due = true);
        }
    }

    /// Whether the disk is full and has fewer prepared segments than there are to be. After each
    /// switch one is missing for a moment, and nothing is amiss.
    pub(super) fn is_low_on_space(&self) -> bool {
        self.segments.spare_count() < TARGET_SPARES && self.health.is_full()
    }

    /// Finds out how much room the disk has, and notes it. May wait for the disk.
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

    /// What the index is now.
    pub(super) fn tree(&self) -> Arc<Tree> {
        Arc::clone(&self.tree.read())
    }

    /// The durable fence of a slot.
    pub(super) fn fence(&self, slot: Slot) -> Epoch {
        let fence = self.fences.get(slot.index());
        Epoch::from_u64(fence.map_or(u64::MAX, |fence| fence.load(Ordering::Acquire)))
    }

    /// Reads a row's bytes. [`Error::Missing`] if its segment is not in use: the row was moved or
    /// dropped since its value was read, or the segment is lost.
    pub(super) fn read_log(
        &self,
        location: LogLocation,
        extent: ReadExtent,
    ) -> Result<RawRecord, Error> {
        let (segment, mut bytes) = self.prepare_log_read(location, extent)?;
        let read = segment
            .file
            .read_exact_at(&mut bytes, u64::from(location.offset));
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

    /// As [`Shared::read_log`], if that takes no disk; else `None`.
    pub(super) fn read_log_cached(
        &self,
        location: LogLocation,
        extent: ReadExtent,
    ) -> Result<Option<RawRecord>, Error> {
        let (segment, mut bytes) = self.prepare_log_read(location, extent)?;
        let read = read_cached(&segment.file, &mut bytes, u64::from(location.offset));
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
            return Err(Error::Corrupt("index entry leads out of the log"));
        }
        Ok((segment, vec![0; usize::try_from(len).unwrap_or(usize::MAX)]))
    }

    /// See [`LocalDrive::look`](super::LocalDrive::look).
    pub(super) fn check_files(&self) -> Result<(), Error> {
        let result = self
            .root
            .check_attached()
            .and_then(|()| self.check_linked());
        if let Err(Error::Offline(reason)) = &result {
            self.health.mark_failed(reason);
        }
        let _ = self.measure_space();
        result?;
        self.schedule_run_repairs();
        match self.health.is_read_only() {
            true => Ok(()),
            false => self.shards.ensure_directories(&self.root),
        }
    }

    /// A segment or a run without a name reads well until the next start.
    fn check_linked(&self) -> Result<(), Error> {
        for run in &self.tree().runs {
            // One that was merged leaves the tree before its file goes.
            if !run.is_linked()? && self.tree().runs.iter().any(|it| Arc::ptr_eq(it, run)) {
                return Err(Error::Offline("a part of its index was removed".into()));
            }
        }
        // None is recycled while it is held here.
        for segment in self.segments.all() {
            if !segment.is_linked().map_err(|error| from_io(&error))? {
                return Err(Error::Offline("a part of its log was removed".into()));
            }
        }
        Ok(())
    }

    /// The generation of a shard file that counts.
    pub(super) fn generation(&self, data: DataId, mode: ReadMode) -> Result<u32, Error> {
        let key = keys::file_key(data);
        let found = self.tree().get(&self.run_keys, &key, mode)?;
        match found {
            None => Ok(0),
            Some(value) => {
                keys::parse_file(&value).ok_or(Error::Corrupt("index entry does not parse"))
            }
        }
    }
}
