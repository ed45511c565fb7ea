//! Log segment files: their headers, preallocation, recycling and space reservations.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io;
use std::ops::Deref;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use rustix::fs::{AtFlags, Mode, OFlags, SeekFrom, StatxFlags};
use rustix::io::Errno;
use types::DriveId;

use super::batch::ALIGN;
use super::bytes::FieldReader;
use super::options::Limits;
use super::preallocate::{Filler, preallocate};
use super::replay::SegmentReader;
use super::sizing::Sizing;
use crate::files::OpenFileCache;
use crate::os_error::is_unreadable;

const MAGIC: [u8; 8] = *b"sarsens1";
const CRC_OFFSET: usize = ALIGN - 8;
/// Maximum length of a log entry in bytes.
pub(super) const MAX_ENTRY_LEN: usize = 12 << 20;
/// Where a segment's first batch begins.
pub(super) const FIRST_BATCH_OFFSET: u32 = ALIGN as u32;

/// The block at the front of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    /// The drive that owns the segment.
    pub(super) drive: DriveId,
    /// The segment ID, which must match the file name.
    pub(super) id: u64,
    /// A random value that every batch repeats. It prevents client data, and stale batches in a
    /// recycled file, from being mistaken for valid batches.
    pub(super) nonce: u64,
    /// The length of the file.
    pub(super) len: u64,
}

impl SegmentHeader {
    /// Encodes the header as one checksummed block.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.extend_from_slice(&self.drive.to_bytes());
        for number in [self.id, self.nonce, self.len] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        bytes.resize(CRC_OFFSET, 0);
        let crc = crc_fast::crc64_nvme(&bytes);
        bytes.extend_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Decodes a header. Returns `None` if the magic or checksum is wrong.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (body, crc) = bytes.get(..ALIGN)?.split_last_chunk::<8>()?;
        let mut fields = FieldReader(body);
        if fields.array()? != MAGIC || crc_fast::crc64_nvme(body) != u64::from_le_bytes(*crc) {
            return None;
        }
        Some(Self {
            drive: DriveId::from_bytes(fields.array()?),
            id: fields.u64()?,
            nonce: fields.u64()?,
            len: fields.u64()?,
        })
    }
}

/// A log segment in use. Its file is opened when it is needed.
#[derive(Debug)]
pub(super) struct Segment {
    /// The segment ID.
    pub(super) id: u64,
    /// See [`SegmentHeader::nonce`]. Zero for an immutable segment whose header was not read.
    pub(super) nonce: u64,
    /// The length of the file.
    pub(super) len: u64,
    /// Bytes of records that the index refers to. This is only a hint for garbage collection, which
    /// checks each record against the index.
    pub(super) live: AtomicU64,
    /// End offset of the last batch.
    pub(super) used: AtomicU64,
    /// The number of its last batch.
    pub(super) last_batch: AtomicU64,
    /// Whether the file was found truncated or with an invalid header.
    pub(super) suspect: AtomicBool,
}

/// A log segment and its open file.
#[derive(Debug, Clone)]
pub(super) struct OpenSegment {
    pub(super) segment: Arc<Segment>,
    pub(super) file: Arc<File>,
}

impl Deref for OpenSegment {
    type Target = Segment;

    fn deref(&self) -> &Segment {
        &self.segment
    }
}

impl OpenSegment {
    pub(super) fn new(header: SegmentHeader, file: File) -> Self {
        Self {
            segment: Arc::new(Segment::new(header.id, header.nonce, header.len)),
            file: Arc::new(file),
        }
    }

    /// Returns whether the file has not been unlinked.
    ///
    /// Only the link count is requested. Since Linux 6.13, reading timestamps makes the next write
    /// use a fine-grained one, so every batch would dirty the inode.
    pub(super) fn is_linked(&self) -> io::Result<bool> {
        match rustix::fs::statx(&self.file, "", AtFlags::EMPTY_PATH, StatxFlags::NLINK) {
            Err(Errno::NOSYS) => Ok(rustix::fs::fstat(&self.file)?.st_nlink > 0),
            found => Ok(found?.stx_nlink > 0),
        }
    }

    /// Returns the segment and the offset of its first hole, or `None` if the file system reports
    /// no hole.
    fn with_hole(self) -> Option<(Self, u64)> {
        let hole = rustix::fs::seek(&self.file, SeekFrom::Hole(0)).ok()?;
        // Never overwrite the header, even if it is reported as a hole.
        let hole = hole.max(FIRST_BATCH_OFFSET.into());
        (hole < self.len).then_some((self, hole))
    }
}

impl Segment {
    pub(super) fn new(id: u64, nonce: u64, len: u64) -> Self {
        Self {
            id,
            nonce,
            len,
            live: AtomicU64::new(0),
            used: AtomicU64::new(u64::from(FIRST_BATCH_OFFSET)),
            last_batch: AtomicU64::new(0),
            suspect: AtomicBool::new(false),
        }
    }

    /// Returns the value of [`Self::live`].
    pub(super) fn live_bytes(&self) -> u64 {
        self.live.load(Ordering::Relaxed)
    }

    /// Returns the value of [`Self::used`].
    pub(super) fn used_bytes(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// Increases the live byte count.
    pub(super) fn add_live(&self, bytes: u64) {
        self.live.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Decreases the live byte count, saturating at zero.
    pub(super) fn sub_live(&self, bytes: u64) {
        let _ = self
            .live
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |live| {
                Some(live.saturating_sub(bytes))
            });
    }
}

/// Returns the file name of a segment.
pub(super) fn file_name(id: u64) -> String {
    format!("{id:016x}.log")
}

/// Parses the segment ID from a file name.
pub(super) fn parse_name(name: &str) -> Option<u64> {
    let id = name.strip_suffix(".log").filter(|id| id.len() == 16)?;
    u64::from_str_radix(id, 16).ok()
}

/// A drive's log segments, both in use and spare.
pub(super) struct Segments {
    directory: OwnedFd,
    drive: DriveId,
    sizing: Sizing,
    /// Length of new segments.
    target_len: AtomicU64,
    /// Bytes in the segments that were filled since the last [`Segments::adapt_to_load`].
    recent_bytes: AtomicU64,
    /// See [`Sizing::min_load`].
    min_load: AtomicU64,
    in_use: RwLock<BTreeMap<u64, Arc<Segment>>>,
    /// The files of recently read segments, by ID.
    open_files: OpenFileCache<u64, File>,
    /// Held while the file `new` exists. Taken before `spares`.
    allocating: Mutex<()>,
    spares: Mutex<Spares>,
    /// Lock-free copy of the number of spares. Every batch reads it, and `spares` can be locked
    /// during disk I/O.
    spare_count: AtomicUsize,
    /// Whether each new batch is followed by a parity block.
    has_parity: bool,
    /// Whether reconstructed blocks are written back.
    writes_repairs: bool,
    repairs: AtomicU64,
}

#[derive(Default)]
struct Spares {
    ready: VecDeque<OpenSegment>,
    next_id: u64,
}

/// Number of spare segments to maintain: one for any write, plus the reserved ones.
pub(super) const TARGET_SPARES: usize = RESERVED_SPARES + 1;
/// Spares reserved for writes that free space on a full disk. With two, deletions that outpace
/// garbage collection do not reach the last segment immediately.
const RESERVED_SPARES: usize = 2;
/// Freed segments are deleted instead of recycled once there are this many spares.
const MAX_SPARES: usize = TARGET_SPARES + 1;
/// With no spares left, one part in this many of the segment is reserved for garbage collection and
/// the metadata KV.
const GC_RESERVE_DIVISOR: u64 = 2;

/// Returns how many bytes of the very last segment are reserved for the metadata KV: an eighth, or
/// up to a quarter of a short segment.
fn meta_reserve(segment_len: u64) -> u64 {
    (segment_len / 8).max((segment_len / 4).min(2 << 20))
}

/// Bytes of a spare that are zero-filled per step.
const ZERO_FILL_STEP: usize = 1 << 20;
/// Zeros are synced after this many bytes.
const ZERO_FILL_SYNC_INTERVAL: u64 = 8 << 20;
/// Above this mean batch length, writing the log twice costs more than the metadata that it saves.
const ZERO_FILL_BATCH_LEN_MAX: u64 = 512 << 10;
/// Zero-filling starts once one part in this many of the active segment is used.
const ZERO_FILL_DIVISOR: u64 = 4;

/// The kind of a write, which determines how much reserved log space it may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WritePurpose {
    /// New object data. It never uses reserved spares, and is rejected while one is missing.
    Data,
    /// Fences, watermarks and deletions. They may use all spares, except the reserved part of the
    /// last.
    Maintenance,
    /// Live records moved out of a segment so that it can be freed.
    Gc,
    /// Metadata KV writes. They may use all space, because the server cannot start without them.
    Meta,
}

/// What is known about a segment without its header.
#[derive(Debug, Clone, Copy)]
pub(super) enum Contents {
    /// It has this nonce.
    Nonce(u64),
    /// It holds batches.
    Batches,
    /// It is a spare unless its batches have at least this number.
    SpareUnlessFrom(u64),
}

fn random_nonce() -> io::Result<u64> {
    let mut nonce = [0; 8];
    getrandom::fill(&mut nonce)
        .map_err(|_| io::Error::other("failed to generate a random nonce"))?;
    Ok(u64::from_le_bytes(nonce))
}

impl Segments {
    /// Opens the log directory without loading its segments.
    pub(super) fn open(path: &Path, drive: DriveId, limits: &Limits) -> io::Result<Self> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let directory = rustix::fs::open(path, flags, Mode::empty())?;
        let disk = rustix::fs::fstatvfs(&directory)?;
        let sizing = Sizing {
            disk_len: disk.f_blocks.saturating_mul(disk.f_frsize),
            segment_limit: limits.max_segment_len,
        };
        Ok(Self {
            directory,
            drive,
            sizing,
            target_len: AtomicU64::new(sizing.segment_len(0)),
            recent_bytes: AtomicU64::new(0),
            min_load: AtomicU64::new(0),
            in_use: RwLock::new(BTreeMap::new()),
            open_files: OpenFileCache::new(limits.open_segments, Duration::MAX),
            allocating: Mutex::new(()),
            spares: Mutex::new(Spares {
                next_id: 1,
                ..Spares::default()
            }),
            spare_count: AtomicUsize::new(0),
            has_parity: false,
            writes_repairs: false,
            repairs: AtomicU64::new(0),
        })
    }

    /// Protects new batches with parity, and reconstructs damaged blocks.
    pub(super) fn enable_parity(&mut self, writable: bool) {
        self.has_parity = true;
        self.writes_repairs = writable;
    }

    /// Whether each new batch is followed by a parity block.
    pub(super) fn has_parity(&self) -> bool {
        self.has_parity
    }

    /// How many blocks were repaired.
    pub(super) fn repairs(&self) -> u64 {
        self.repairs.load(Ordering::Relaxed)
    }

    /// Overwrites a damaged block with its reconstruction, which also remaps a bad sector.
    /// After a failure or a torn write, the next read reconstructs the block again.
    pub(super) fn repair_block(&self, id: u64, offset: u64, block: &[u8]) {
        if !self.writes_repairs {
            return;
        }
        let file = format!("index/log/{}", file_name(id));
        match self.write_block(id, offset, block) {
            Ok(()) => {
                self.repairs.fetch_add(1, Ordering::Relaxed);
                tracing::warn!(file, offset, "repaired a damaged drive file");
            }
            Err(error) => tracing::error!(file, offset, %error, "failed to repair a log block"),
        }
    }

    /// Prefers direct I/O: a failed buffered write would also fail the committer's next sync.
    fn write_block(&self, id: u64, offset: u64, block: &[u8]) -> io::Result<()> {
        let mut buffer = Vec::<u8>::with_capacity(2 * ALIGN);
        let padding = buffer.as_ptr().align_offset(ALIGN).min(ALIGN);
        buffer.resize(padding, 0);
        buffer.extend_from_slice(block);
        let aligned = buffer.get(padding..).unwrap_or_default();
        let write = |file: File| {
            file.write_all_at(aligned, offset)
                .and_then(|()| file.sync_data())
        };
        match self.open_direct(id, true)?.map(write) {
            Some(Ok(())) => Ok(()),
            Some(Err(error)) if error.kind() != io::ErrorKind::InvalidInput => Err(error),
            _ => write(self.open_file(id, true)?),
        }
    }

    /// Returns the sorted IDs of all segment files. If `writable`, removes other files, which are
    /// left over from interrupted preparations.
    pub(super) fn list(&self, writable: bool) -> io::Result<Vec<u64>> {
        let mut ids = Vec::new();
        for entry in rustix::fs::Dir::read_from(&self.directory)? {
            let entry = entry?;
            match entry.file_name().to_str() {
                Ok("." | "..") | Err(_) => {}
                Ok(name) => match parse_name(name) {
                    Some(id) => ids.push(id),
                    None if writable => {
                        // The engine creates no subdirectories here, so leave them alone.
                        let removed = rustix::fs::unlinkat(&self.directory, name, AtFlags::empty());
                        removed
                            .or_else(|errno| (errno == Errno::ISDIR).then_some(()).ok_or(errno))?;
                    }
                    None => {}
                },
            }
        }
        ids.sort_unstable();
        Ok(ids)
    }

    /// Opens a segment's file without checking its header.
    pub(super) fn open_file(&self, id: u64, writable: bool) -> io::Result<File> {
        Ok(self.open_with(id, writable, OFlags::empty())?)
    }

    /// Opens a segment's file with `O_DIRECT`. Returns `None` if that is unsupported.
    pub(super) fn open_direct(&self, id: u64, writable: bool) -> io::Result<Option<File>> {
        match self.open_with(id, writable, OFlags::DIRECT) {
            Ok(file) => Ok(Some(file)),
            Err(Errno::INVAL) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    fn open_with(&self, id: u64, writable: bool, extra: OFlags) -> Result<File, Errno> {
        let mode = if writable {
            OFlags::RDWR
        } else {
            OFlags::RDONLY
        };
        let flags = mode | OFlags::NOFOLLOW | OFlags::CLOEXEC | extra;
        Ok(rustix::fs::openat(&self.directory, file_name(id), flags, Mode::empty())?.into())
    }

    /// Opens a segment; `None` if its header is damaged beyond repair.
    pub(super) fn open_segment(
        &self,
        id: u64,
        writable: bool,
        contents: Contents,
    ) -> io::Result<Option<OpenSegment>> {
        let file = self.open_file(id, writable)?;
        let mut block = vec![0; ALIGN];
        let read = match file.read_exact_at(&mut block, 0) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
            Err(error) if !(self.has_parity && is_unreadable(&error)) => return Err(error),
            read => read,
        };
        let len = file.metadata()?.len();
        let header = match SegmentHeader::decode(&block) {
            None if self.has_parity => self.rebuild_header(id, len, contents)?,
            decoded => decoded,
        };
        if header.is_none() {
            read?;
        }
        Ok(header
            .filter(|header| header.id == id && header.drive == self.drive && header.len == len)
            .map(|header| OpenSegment::new(header, file)))
    }

    /// Opens a segment that is in use again, to read its batches.
    pub(super) fn reopen(&self, segment: &Segment) -> io::Result<Option<OpenSegment>> {
        let contents = match segment.nonce {
            0 => Contents::Batches,
            nonce => Contents::Nonce(nonce),
        };
        self.open_segment(segment.id, false, contents)
    }

    /// Rebuilds a damaged header. Its only unknown is the nonce, which the first batch repeats.
    fn rebuild_header(
        &self,
        id: u64,
        len: u64,
        contents: Contents,
    ) -> io::Result<Option<SegmentHeader>> {
        let mut header = SegmentHeader {
            drive: self.drive,
            id,
            nonce: 0,
            len,
        };
        let segment = OpenSegment::new(header, self.open_file(id, false)?);
        let mut reader =
            SegmentReader::bypassing_cache(&segment, self.drive, self.open_direct(id, false)?)?;
        header.nonce = match (contents, reader.first_batch()?) {
            (Contents::Nonce(nonce), _) => nonce,
            // A spare segment is empty, or holds stale batches from before it was recycled.
            (Contents::SpareUnlessFrom(next), first)
                if first.is_none_or(|(_, batch)| batch.number < next) =>
            {
                random_nonce()?
            }
            (_, Some((pos, batch))) if pos == u64::from(FIRST_BATCH_OFFSET) => batch.nonce,
            _ => return Ok(None),
        };
        self.repair_block(id, 0, &header.encode());
        Ok(Some(header))
    }

    /// Registers a segment that is no longer appended to, using the manifest's counters instead of
    /// its header.
    pub(super) fn open_immutable(
        &self,
        id: u64,
        live: u64,
        used: u64,
        last: u64,
    ) -> io::Result<()> {
        let len = self.open_file(id, false)?.metadata()?.len();
        let segment = Segment::new(id, 0, len);
        segment.live.store(live, Ordering::Relaxed);
        segment.used.store(used, Ordering::Relaxed);
        segment.last_batch.store(last, Ordering::Relaxed);
        segment.suspect.store(len < used, Ordering::Relaxed);
        self.insert(Arc::new(segment));
        Ok(())
    }

    /// Registers a segment as in use.
    pub(super) fn insert(&self, segment: Arc<Segment>) {
        self.reserve_id(segment.id);
        self.in_use.write().insert(segment.id, segment);
    }

    /// Ensures that new segments get IDs above `id`.
    pub(super) fn reserve_id(&self, id: u64) {
        let mut spares = self.spares.lock();
        spares.next_id = spares.next_id.max(id + 1);
    }

    /// Returns the segment if it is in use.
    pub(super) fn get(&self, id: u64) -> Option<Arc<Segment>> {
        self.in_use.read().get(&id).cloned()
    }

    /// Returns the file of a segment if it is open.
    pub(super) fn cached_file(&self, segment: &Segment) -> Option<Arc<File>> {
        self.open_files.get(segment.id)
    }

    /// Returns the file of a segment for reading. The caller must keep its reference to `segment`
    /// while it reads, which prevents recycling.
    pub(super) fn file(&self, segment: &Segment) -> io::Result<Arc<File>> {
        if let Some(file) = self.cached_file(segment) {
            return Ok(file);
        }
        let open = || self.open_with(segment.id, false, OFlags::empty());
        let file = Arc::new(match open() {
            Err(Errno::MFILE | Errno::NFILE) => {
                self.open_files.clear();
                open()?
            }
            opened => opened?,
        });
        self.open_files.insert(segment.id, Arc::clone(&file));
        Ok(file)
    }

    /// Makes all reads of a segment's records fail.
    #[cfg(test)]
    pub(super) fn make_unreadable(&self, id: u64) {
        let file = crate::os_error::tests::unreadable_file();
        self.open_files.insert(id, Arc::new(file));
    }

    /// Returns whether every segment in use has a file.
    pub(super) fn all_exist(&self) -> io::Result<bool> {
        // A segment cannot be recycled while it is referenced here.
        let segments = self.all();
        // The listing only saves a system call per segment.
        let listed = self.list(false).unwrap_or_default();
        for segment in &segments {
            if listed.binary_search(&segment.id).is_err() {
                let name = file_name(segment.id);
                match rustix::fs::statat(&self.directory, name, AtFlags::SYMLINK_NOFOLLOW) {
                    Err(Errno::NOENT) => return Ok(false),
                    found => found?,
                };
            }
        }
        Ok(true)
    }

    /// Returns the segments in use, oldest first.
    pub(super) fn all(&self) -> Vec<Arc<Segment>> {
        self.in_use.read().values().cloned().collect()
    }

    /// Returns whether the segment is in use and not suspect.
    pub(super) fn is_healthy(&self, id: u64) -> bool {
        let in_use = self.in_use.read();
        in_use
            .get(&id)
            .is_some_and(|found| !found.suspect.load(Ordering::Relaxed))
    }

    /// Removes a segment from use. Running reads keep their reference to it.
    pub(super) fn retire(&self, id: u64) -> Option<Arc<Segment>> {
        self.in_use.write().remove(&id)
    }

    /// Returns the number of spare segments.
    pub(super) fn spare_count(&self) -> usize {
        self.spare_count.load(Ordering::Relaxed)
    }

    fn add_spare(&self, spares: &mut Spares, segment: OpenSegment) {
        spares.ready.push_back(segment);
        self.spare_count
            .store(spares.ready.len(), Ordering::Relaxed);
    }

    /// Returns the offset up to which the active `segment` may be filled for `purpose`.
    pub(super) fn limit(&self, segment: &Segment, purpose: WritePurpose) -> u64 {
        match (purpose, self.spare_count()) {
            (WritePurpose::Data, spares) if spares < RESERVED_SPARES => 0,
            (WritePurpose::Maintenance, 0) => segment.len - segment.len / GC_RESERVE_DIVISOR,
            (WritePurpose::Gc, 0) => segment.len - meta_reserve(segment.len),
            _ => segment.len,
        }
    }

    /// Puts the next spare into use. Returns `None` if none is available for `purpose`.
    ///
    /// A spare that is shorter than `min_len` is first replaced, if that leaves `keep_free` bytes.
    pub(super) fn activate_spare(
        &self,
        purpose: WritePurpose,
        min_len: u64,
        keep_free: u64,
    ) -> Option<OpenSegment> {
        let reserved = match purpose {
            WritePurpose::Data => RESERVED_SPARES,
            _ => 0,
        };
        if min_len > self.sizing.segment_limit {
            return None;
        }
        let segment = loop {
            let mut spares = self.spares.lock();
            let next = spares
                .ready
                .front()
                .filter(|_| spares.ready.len() > reserved)?;
            if next.len < min_len {
                let id = next.id;
                drop(spares);
                self.resize_spare(id, min_len, keep_free).ok()?;
                continue;
            }
            let segment = spares.ready.pop_front()?;
            self.spare_count
                .store(spares.ready.len(), Ordering::Relaxed);
            break segment;
        };
        self.open_files
            .insert(segment.id, Arc::clone(&segment.file));
        self.in_use
            .write()
            .insert(segment.id, Arc::clone(&segment.segment));
        Some(segment)
    }

    /// Lengthens new segments if the load has grown. `filled` has just received its last batch.
    pub(super) fn record_filled(&self, filled: &Segment) {
        let used = filled.used_bytes();
        let recent = self.recent_bytes.fetch_add(used, Ordering::Relaxed) + used;
        if self.target_len() < self.sizing.max_segment_len() {
            let len = self.sizing.segment_len(recent.max(self.live_bytes()));
            self.target_len.fetch_max(len, Ordering::Relaxed);
        }
    }

    /// Sets the length of new segments from the load since the previous call. It is reduced only if
    /// twice that load would also reduce it, so that it does not oscillate.
    pub(super) fn adapt_to_load(&self) {
        let recent = self.recent_bytes.swap(0, Ordering::Relaxed);
        let min_load = self.min_load.load(Ordering::Relaxed);
        let load = recent.max(self.live_bytes()).max(min_load);
        let len = self.sizing.segment_len(load);
        let current = self.target_len();
        if len > current || self.sizing.segment_len(2 * load) < current {
            self.target_len.store(len, Ordering::Relaxed);
        }
    }

    /// Lengthens new segments if the disk, which has `free` bytes left, is about to fill up.
    pub(super) fn adapt_to_free_space(&self, free: u64) {
        let min_load = self.sizing.min_load(free);
        self.min_load.store(min_load, Ordering::Relaxed);
        let len = self.sizing.segment_len(min_load);
        self.target_len.fetch_max(len, Ordering::Relaxed);
    }

    fn live_bytes(&self) -> u64 {
        let in_use = self.in_use.read();
        in_use.values().map(|segment| segment.live_bytes()).sum()
    }

    /// Creates, preallocates and syncs spare segments until there are `count`. Fails if that would
    /// leave less than `keep_free` bytes.
    pub(super) fn create_spares(&self, count: usize, keep_free: u64) -> io::Result<()> {
        while self.spare_count() < count {
            let _allocating = self.allocating.lock();
            // Another thread may have created it meanwhile.
            if self.spare_count() < count {
                let len = self.target_len();
                self.allocate(len, keep_free, |file, name| {
                    self.install_spare(file, len, name)
                })?;
            }
        }
        Ok(())
    }

    /// Replaces the spares that are longer than new segments.
    pub(super) fn shrink_spares(&self, keep_free: u64) -> io::Result<()> {
        let len = self.target_len();
        self.resize_spares(len, keep_free, |spare| spare.len > len)
    }

    /// Replaces the spares that are too short for a disk that is about to fill up.
    pub(super) fn grow_spares(&self, keep_free: u64) -> io::Result<()> {
        let min_load = self.min_load.load(Ordering::Relaxed);
        let len = self.sizing.segment_len(min_load);
        self.resize_spares(len, keep_free, |spare| min_load > 0 && spare.len < len)
    }

    /// Starts with the last spare, whose end is reserved for the metadata KV.
    fn resize_spares(
        &self,
        len: u64,
        keep_free: u64,
        is_selected: impl Fn(&OpenSegment) -> bool,
    ) -> io::Result<()> {
        let spares = self.spares.lock().ready.clone();
        let selected = spares.into_iter().rev().filter(is_selected);
        let ids: Vec<u64> = selected.map(|spare| spare.id).collect();
        ids.into_iter()
            .try_for_each(|id| self.resize_spare(id, len, keep_free))
    }

    /// Renames a file of another length over a spare. After a crash, either file is a valid spare.
    fn resize_spare(&self, id: u64, len: u64, keep_free: u64) -> io::Result<()> {
        let _allocating = self.allocating.lock();
        self.allocate(len, keep_free, |file, name| {
            let mut spares = self.spares.lock();
            match spares.ready.iter_mut().find(|spare| spare.id == id) {
                Some(spare) => *spare = self.publish(file, id, len, name)?,
                // The segment has become active meanwhile.
                None => rustix::fs::unlinkat(&self.directory, name, AtFlags::empty())?,
            }
            Ok(())
        })
    }

    /// Preallocates a temporary file, and passes it and its name to `install`. The caller holds
    /// `allocating`.
    fn allocate(
        &self,
        len: u64,
        keep_free: u64,
        install: impl FnOnce(File, &str) -> io::Result<()>,
    ) -> io::Result<()> {
        let disk = rustix::fs::fstatvfs(&self.directory)?;
        // A failing allocation can briefly take all free space, and make a concurrent run write
        // fail.
        if disk.f_bavail.saturating_mul(disk.f_frsize) < len + keep_free {
            return Err(Errno::NOSPC.into());
        }
        let flags =
            OFlags::RDWR | OFlags::CREATE | OFlags::TRUNC | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let name = "new";
        let file = rustix::fs::openat(&self.directory, name, flags, Mode::from_raw_mode(0o600))?;
        let file = File::from(file);
        let result = preallocate(&file, len, Filler::Zeros).and_then(|()| install(file, name));
        if result.is_err() {
            // If this fails, the next startup removes the file.
            let _ = rustix::fs::unlinkat(&self.directory, name, AtFlags::empty());
        }
        result
    }

    /// Writes one step of zeros to the next spare. Returns `false` if it has no holes that can be
    /// filled, or is not needed soon.
    ///
    /// Preallocated space consists of unwritten extents, and syncing a batch there also has to
    /// write file system metadata.
    pub(super) fn zero_fill_step(&self) -> io::Result<bool> {
        let needed_soon = self.is_zero_fill_due();
        let next = self.spares.lock().ready.front().cloned();
        let Some((segment, hole)) = next
            .filter(|_| needed_soon)
            .and_then(OpenSegment::with_hole)
        else {
            return Ok(false);
        };
        let step = usize::try_from(segment.len - hole)
            .map_or(ZERO_FILL_STEP, |remaining| remaining.min(ZERO_FILL_STEP));
        let zeros = vec![0; step + ALIGN];
        let aligned = zeros.as_ptr().align_offset(ALIGN);
        let zeros = zeros.get(aligned..aligned + step).unwrap_or_default();
        // With buffered I/O, copying the zeros took a quarter of the CPU time.
        let direct = self.open_direct(segment.id, true)?;
        // A writeback error is reported once per open file. Use a separate one, so that the
        // committer also sees it.
        let buffered = self.open_file(segment.id, true)?;
        let spares = self.spares.lock();
        // The segment may have become active or been replaced, and must then not be overwritten.
        if spares
            .ready
            .iter()
            .any(|ready| Arc::ptr_eq(&ready.file, &segment.file))
        {
            match direct
                .as_ref()
                .unwrap_or(&buffered)
                .write_all_at(zeros, hole)
            {
                // Direct I/O was rejected because the device has larger blocks.
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                    buffered.write_all_at(zeros, hole)?;
                }
                written => written?,
            }
        }
        drop(spares);
        let end = hole + step as u64;
        if end == segment.len || end % ZERO_FILL_SYNC_INTERVAL < step as u64 {
            buffered.sync_data()?;
        }
        // A file system that compresses turns the zeros back into a hole.
        Ok(segment.with_hole().is_none_or(|(_, next)| next > hole))
    }

    /// Returns whether the active segment is filling up, and not with long batches.
    fn is_zero_fill_due(&self) -> bool {
        let in_use = self.in_use.read();
        let mut newest = in_use.values().rev();
        let Some(active) = newest.next() else {
            return false;
        };
        let last_batch = |segment: &Arc<Segment>| segment.last_batch.load(Ordering::Relaxed);
        let batches = last_batch(active).saturating_sub(newest.next().map_or(0, last_batch));
        let used = active.used_bytes();
        used > active.len / ZERO_FILL_DIVISOR
            && used.checked_div(batches).unwrap_or(0) <= ZERO_FILL_BATCH_LEN_MAX
    }

    /// Turns a retired segment without readers into a spare, whose written blocks need no
    /// zero-filling. Deletes it if no spare of its length is needed.
    pub(super) fn release(&self, segment: &Segment) -> io::Result<()> {
        self.open_files.remove(segment.id);
        let len = segment.len;
        let target = self.target_len();
        let spares = self.spare_count();
        let is_intact = !segment.suspect.load(Ordering::Relaxed)
            && len >= self.sizing.segment_len(0)
            && len.is_multiple_of(ALIGN as u64);
        // On a full disk, a spare of any length is better than none.
        let is_needed =
            spares < RESERVED_SPARES || spares < MAX_SPARES && (target / 2..=target).contains(&len);
        if !(is_intact && is_needed) {
            return self.remove(segment.id);
        }
        let old = file_name(segment.id);
        let name = "old";
        let file = self.open_file(segment.id, true)?;
        rustix::fs::renameat(&self.directory, &old, &self.directory, name)?;
        rustix::fs::fsync(&self.directory)?;
        self.install_spare(file, len, name)
    }

    /// Deletes a segment's file.
    pub(super) fn remove(&self, id: u64) -> io::Result<()> {
        Ok(rustix::fs::unlinkat(
            &self.directory,
            file_name(id),
            AtFlags::empty(),
        )?)
    }

    fn install_spare(&self, file: File, len: u64, name: &str) -> io::Result<()> {
        let mut spares = self.spares.lock();
        let spare = self.publish(file, spares.next_id, len, name)?;
        spares.next_id += 1;
        self.add_spare(&mut spares, spare);
        Ok(())
    }

    /// Writes a new header to the file `name`, and durably renames it to segment `id`.
    fn publish(&self, file: File, id: u64, len: u64, name: &str) -> io::Result<OpenSegment> {
        let header = SegmentHeader {
            drive: self.drive,
            id,
            nonce: random_nonce()?,
            len,
        };
        file.write_all_at(&header.encode(), 0)?;
        file.sync_all()?;
        rustix::fs::renameat(&self.directory, name, &self.directory, file_name(id))?;
        rustix::fs::fsync(&self.directory)?;
        Ok(OpenSegment::new(header, file))
    }

    /// Registers an empty segment as a spare. Must be called in ID order.
    pub(super) fn adopt_spare(&self, segment: OpenSegment) {
        self.reserve_id(segment.id);
        self.add_spare(&mut self.spares.lock(), segment);
    }

    /// Returns an upper bound on the log space available for `purpose`.
    pub(super) fn available_bytes(&self, purpose: WritePurpose) -> u64 {
        let newest = self.in_use.read().values().next_back().cloned();
        let remaining = newest.map_or(0, |newest| {
            self.limit(&newest, purpose)
                .saturating_sub(newest.used_bytes())
        });
        let spares = self.spares.lock();
        remaining + spares.ready.iter().map(|spare| spare.len).sum::<u64>()
    }

    /// Returns the length of new segments.
    pub(super) fn target_len(&self) -> u64 {
        self.target_len.load(Ordering::Relaxed)
    }

    /// Returns the length of the shortest segment that the next batches may be written to.
    pub(super) fn shortest_writable_len(&self) -> u64 {
        let active = self
            .in_use
            .read()
            .values()
            .next_back()
            .map(|segment| segment.len);
        let spares = self.spares.lock();
        let lens = spares.ready.iter().map(|spare| spare.len).chain(active);
        lens.fold(self.target_len(), u64::min)
    }

    /// Returns the size that the space reserve should have now.
    pub(super) fn reserve_len(&self) -> u64 {
        self.sizing.reserve_len(self.target_len())
    }

    /// Returns the sizes for this disk.
    pub(super) fn sizing(&self) -> Sizing {
        self.sizing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_round_trips_and_detects_any_corrupt_byte() {
        let header = SegmentHeader {
            drive: DriveId::from_bytes([1; 16]),
            id: 5,
            nonce: 6,
            len: 1 << 24,
        };
        let bytes = header.encode();
        assert_eq!(SegmentHeader::decode(&bytes), Some(header));
        for pos in 0..bytes.len() {
            let mut bad = bytes.clone();
            bad[pos] ^= 2;
            assert_eq!(SegmentHeader::decode(&bad), None, "byte {pos}");
        }
    }

    #[test]
    fn names_are_parsed_strictly() {
        assert_eq!(parse_name(&file_name(0xab)), Some(0xab));
        for bad in [
            "",
            "ab.log",
            "00000000000000ab",
            "new",
            "00000000000000ab.log.x",
        ] {
            assert_eq!(parse_name(bad), None);
        }
    }

    #[test]
    fn zero_fills_next_spare_when_needed_soon() {
        let dir = crate::files::TempDir::new();
        let segments =
            Segments::open(dir.path(), DriveId::from_bytes([1; 16]), &Limits::default()).unwrap();
        segments.create_spares(4, 0).unwrap();
        let active = segments.activate_spare(WritePurpose::Data, 0, 0).unwrap();
        let next = || segments.spares.lock().ready.front().cloned().unwrap();
        if next().with_hole().is_none() {
            // The file system does not report holes.
            return;
        }
        assert!(
            !segments.zero_fill_step().unwrap(),
            "the spare is not needed yet"
        );
        active.used.store(active.len / 2, Ordering::Relaxed);
        active.last_batch.store(1, Ordering::Relaxed);
        assert!(!segments.zero_fill_step().unwrap(), "the batches are long");
        active.last_batch.store(100, Ordering::Relaxed);
        while segments.zero_fill_step().unwrap() {}
        let filled = segments.activate_spare(WritePurpose::Data, 0, 0).unwrap();
        assert!(filled.clone().with_hole().is_none());
        let mut header = vec![0; ALIGN];
        filled.file.read_exact_at(&mut header, 0).unwrap();
        assert!(
            SegmentHeader::decode(&header).is_some(),
            "the header was overwritten"
        );
        assert!(next().with_hole().is_some(), "one at a time");
    }
}
