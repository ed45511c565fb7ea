//! The life cycle of shard files: staged in `tmp/`, published in `shards/`, read and removed.

use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use rustix::fs::AtFlags;
use rustix::io::{Errno, pread, retry_on_intr};
use types::DataId;

use super::aligned;
use super::buffer_pool::BufferPool;
use super::cache_fill::CacheFill;
use super::directories::Directories;
use super::fs_util;
use super::header::{HEADER_LEN, ShardHeader};
use super::open_files::{OpenFile, OpenFileCache, ShardFileId};
use super::read_ahead::prefetch;
use super::root::DriveRoot;
use super::staging::{StagingFile, TmpFile};
use super::syncs::SyncTracker;
use crate::api::{Error, Identity, StagedShard, positions_match};
use crate::cached_read::{is_uncached, read_cached};
use crate::encryption::{DriveKeys, SivKey};
use crate::failpoint::Failpoints;
use crate::os_error::{from_errno, from_read_errno};
use crate::record_key::RecordKey;

/// Default number of shard files that a drive keeps open.
pub(crate) const MAX_OPEN_FILES: usize = 256;
/// Cached files are reopened after this long, which verifies their header again.
const MAX_OPEN_FILE_AGE: Duration = Duration::from_secs(3600);
const READ_PAST_END: Error = Error::Corrupt("read past the end of a shard file");

/// The shard files of one drive. Methods block on disk I/O.
pub(crate) struct ShardFiles {
    identity: Identity,
    // Encrypts the record keys in file headers.
    key: SivKey,
    pub(super) directories: RwLock<Directories>,
    pub(super) sweep_requests: Mutex<u64>,
    open_files: OpenFileCache<ShardFileId, OpenFile>,
    buffers: BufferPool,
    pub(super) cache_fill: CacheFill,
    direct_bytes: AtomicU64,
    pub(super) syncs: SyncTracker,
    failpoints: Failpoints,
    // Complete, synced files that are waiting for their commit.
    staged: Mutex<HashMap<DataId, StagedEntry>>,
}

#[derive(Debug)]
struct StagedEntry {
    tmp_file: TmpFile,
    row_position: Option<u8>,
    frames_len: u64,
    staged_at: Instant,
    keep_open: bool,
}

/// A published file whose directory entry is not durable until [`ShardFiles::sync_directories`].
#[derive(Debug)]
pub(crate) struct PublishedFile {
    fan_out: u8,
    directory: OwnedFd,
}

impl ShardFiles {
    /// Opens the shard directories, and removes the uncommitted files of earlier processes.
    pub(crate) fn open(root: &DriveRoot, keys: &DriveKeys) -> Result<Self, Error> {
        let directories = Directories::open(root).map_err(from_errno)?;
        directories.clear_tmp().map_err(from_errno)?;
        Ok(Self {
            identity: root.drive_format().identity.clone(),
            key: keys.derive("sarsen shard file register v2"),
            directories: RwLock::new(directories),
            open_files: OpenFileCache::new(MAX_OPEN_FILES, MAX_OPEN_FILE_AGE),
            buffers: BufferPool::default(),
            cache_fill: CacheFill::default(),
            direct_bytes: AtomicU64::new(0),
            syncs: SyncTracker::new(),
            failpoints: Failpoints::default(),
            sweep_requests: Mutex::default(),
            staged: Mutex::default(),
        })
    }

    /// Sets the capacity of the open file cache.
    pub(crate) fn with_open_file_limit(self, files: usize) -> Self {
        let open_files = OpenFileCache::new(files, MAX_OPEN_FILE_AGE);
        Self { open_files, ..self }
    }

    /// Sets the pool of read buffers.
    pub(crate) fn with_buffers(self, buffers: BufferPool) -> Self {
        Self { buffers, ..self }
    }

    /// Sets the crash test failpoints.
    pub(crate) fn with_failpoints(self, failpoints: Failpoints) -> Self {
        Self { failpoints, ..self }
    }

    /// Recreates directories that were removed while the drive was open.
    pub(crate) fn ensure_directories(&self, root: &DriveRoot) -> Result<(), Error> {
        if self.directories.read().all_exist().map_err(from_errno)? {
            return Ok(());
        }
        // Hold the lock so that no file is published into a directory that is not durable yet.
        let mut directories = self.directories.write();
        root.make_directories().map_err(from_errno)?;
        *directories = Directories::open(root).map_err(from_errno)?;
        Ok(())
    }

    /// Creates a staging file for `data`. It is invisible to readers and removed after a crash.
    pub(crate) fn create(
        &self,
        data: DataId,
        record_key: &RecordKey,
    ) -> Result<StagingFile, Error> {
        self.retry_on_fd_limit(|| {
            StagingFile::create(
                self.directories.read().staging_directory(data)?,
                &self.identity,
                data,
                self.key.encrypt_with_mac(record_key.as_bytes()),
            )
        })
        .map_err(from_errno)
    }

    /// Syncs a partly written file if an early sync is due, to shorten the final sync.
    pub(super) fn sync_early(&self, file: StagingFile) -> Result<StagingFile, Error> {
        file.sync_early(&self.syncs)
    }

    /// Syncs a complete file and registers it for its commit. Replaces any file already staged for
    /// the same data ID.
    ///
    /// With `keep_open`, the file is cached when it is published, so that a repair can check it
    /// without a seek.
    ///
    /// # Errors
    ///
    /// [`Error::NotStaged`] if the file `is_abandoned` after the sync. It is then deleted, and does
    /// not replace one that a repair has staged meanwhile.
    pub(crate) fn finish(
        &self,
        file: StagingFile,
        row_position: Option<u8>,
        keep_open: bool,
        is_abandoned: impl FnOnce() -> bool,
    ) -> Result<StagedShard, Error> {
        let data = file.data();
        self.failpoints.hit("stage.before-sync");
        let (tmp_file, header) = file.sync(&self.syncs)?;
        // Loads the directory blocks that the committer needs to publish the file.
        let _ = self.find_free_generation(data, 0);
        // Under the lock, a file is either abandoned here or found by a later `discard_staged`.
        let mut entries = self.staged.lock();
        if is_abandoned() {
            drop(entries);
            return Err(Error::NotStaged(data));
        }
        let staged = StagedEntry {
            tmp_file,
            row_position,
            frames_len: header.frames_len,
            staged_at: Instant::now(),
            keep_open,
        };
        let replaced = entries.insert(data, staged);
        // Delete the replaced file outside the lock.
        drop(entries);
        drop(replaced);
        self.failpoints.hit("stage.after-sync");
        Ok(StagedShard {
            data,
            len: header.frames_len,
        })
    }

    /// Returns the length of the frames if a complete file is staged for `data` and the position.
    pub(crate) fn staged_len(&self, data: DataId, row_position: Option<u8>) -> Option<u64> {
        self.staged
            .lock()
            .get(&data)
            .filter(|staged| positions_match(staged.row_position, row_position))
            .map(|staged| staged.frames_len)
    }

    /// Removes the file staged for `data`, if any.
    pub(crate) fn discard_staged(&self, data: DataId) {
        let staged = self.staged.lock().remove(&data);
        drop(staged);
    }

    /// Removes the files that have been staged for at least `age`, and returns their number.
    pub(crate) fn discard_stale(&self, age: Duration) -> usize {
        let stale: Vec<StagedEntry> = {
            let mut staged = self.staged.lock();
            staged
                .extract_if(|_, file| file.staged_at.elapsed() >= age)
                .map(|(_, file)| file)
                .collect()
        };
        stale.len()
    }

    /// Renames the file staged for `data` to its final path. Only the committer may call this.
    ///
    /// The file is visible immediately, and durable after [`ShardFiles::sync_directories`]. A crash
    /// in between leaves at most an orphan.
    ///
    /// # Errors
    ///
    /// [`Error::NotStaged`] if no complete file is staged for the position, and [`Error::Io`] if
    /// the generation exists.
    pub(crate) fn publish(
        &self,
        data: DataId,
        row_position: Option<u8>,
        generation: u32,
    ) -> Result<PublishedFile, Error> {
        let staged = self.staged.lock().remove(&data);
        let staged = staged.filter(|staged| positions_match(staged.row_position, row_position));
        let staged = staged.ok_or(Error::NotStaged(data))?;
        let PublishedFile { fan_out, directory } = self.sync_handle(data)?;
        let name = file_name((data, generation));
        match rustix::fs::statat(&directory, &name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(_) => return Err(Error::Io(std::io::ErrorKind::AlreadyExists)),
            Err(Errno::NOENT) => {}
            Err(errno) => return Err(from_errno(errno)),
        }
        staged
            .tmp_file
            .rename(&directory, &name)
            .map_err(|errno| match errno {
                Errno::NOENT => Error::NotStaged(data),
                other => from_errno(other),
            })?;
        if staged.keep_open
            && let Ok(file) = fs_util::open_file(&directory, &name)
        {
            let file = OpenFile::new(file, staged.frames_len);
            self.open_files.insert((data, generation), Arc::new(file));
        }
        Ok(PublishedFile { fan_out, directory })
    }

    /// Returns a handle for syncing the directory that `data` is published in.
    pub(crate) fn sync_handle(&self, data: DataId) -> Result<PublishedFile, Error> {
        let fan_out = fan_out(data);
        let directory = self.retry_on_fd_limit(|| self.open_fan_out(fan_out));
        Ok(PublishedFile {
            fan_out,
            directory: directory.map_err(from_errno)?,
        })
    }

    /// Makes a batch's published files durable, syncing each directory once.
    pub(crate) fn sync_directories(&self, mut published: Vec<PublishedFile>) -> Result<(), Error> {
        published.sort_unstable_by_key(|file| file.fan_out);
        published.dedup_by_key(|file| file.fan_out);
        if published.is_empty() {
            return Ok(());
        }
        self.failpoints.hit("publish.before-sync");
        for file in &published {
            self.syncs.run(|| rustix::fs::fsync(&file.directory))?;
        }
        self.failpoints.hit("publish.after-sync");
        Ok(())
    }

    /// Returns whether any sync has failed with an I/O error. The affected file is never used, but
    /// the drive can no longer be trusted.
    pub(crate) fn sync_failed(&self) -> bool {
        self.syncs.has_failed()
    }

    /// Reads `len` bytes of frames at `offset`. Verifies the header and file length, but not the
    /// frames. Uncached data bypasses the page cache if [`CacheFill`] requires it.
    pub(crate) fn read(
        &self,
        data: DataId,
        generation: u32,
        offset: u64,
        len: usize,
    ) -> Result<Bytes, Error> {
        let was_open = self.is_open(data, generation);
        let file = self.open_file((data, generation))?;
        let pos = file_offset(&file, offset, len)?;
        let should_bypass = self.cache_fill.should_bypass(len, Instant::now());
        // Test the last byte, because reading the header has cached the start of the file.
        if should_bypass && is_uncached(&file.file, pos + len as u64 - 1) {
            file.pattern.lock().was_cached = false;
            if let Some(bytes) = self.try_read_direct((data, generation), offset, len)? {
                return Ok(bytes);
            }
        } else if (should_bypass || !was_open)
            && let Some(bytes) = self.read_from_cache(&file, pos, len)
        {
            return Ok(bytes);
        }
        self.cache_fill.record(len, Instant::now());
        read_frames(&file, offset, len, &self.buffers)
    }

    /// Like [`ShardFiles::read`], but bypasses the page cache if the file system supports it.
    pub(crate) fn read_direct(
        &self,
        data: DataId,
        generation: u32,
        offset: u64,
        len: usize,
    ) -> Result<Bytes, Error> {
        match self.try_read_direct((data, generation), offset, len)? {
            Some(bytes) => Ok(bytes),
            None => read_frames(
                &*self.open_file((data, generation))?,
                offset,
                len,
                &self.buffers,
            ),
        }
    }

    /// Returns `None` if the file system does not support direct reads.
    fn try_read_direct(
        &self,
        name: ShardFileId,
        offset: u64,
        len: usize,
    ) -> Result<Option<Bytes>, Error> {
        // Open a new descriptor, because `O_DIRECT` would affect other readers of a cached one.
        let (file, _) = self.open_verified(name)?;
        let pos = file_offset(&file, offset, len)?;
        let bytes = match aligned::read_direct(&file.file, pos, len, &self.buffers) {
            Err(Errno::INVAL) => return Ok(None),
            read => read.map_err(from_read_errno)?,
        };
        self.direct_bytes.fetch_add(len as u64, Ordering::Relaxed);
        Ok(Some(bytes))
    }

    /// Returns how many bytes of frames have been read without the page cache.
    pub(crate) fn direct_bytes(&self) -> u64 {
        self.direct_bytes.load(Ordering::Relaxed)
    }

    /// Like [`ShardFiles::read`], but returns `None` instead of blocking.
    pub(crate) fn read_cached(
        &self,
        data: DataId,
        generation: u32,
        offset: u64,
        len: usize,
    ) -> Option<Bytes> {
        let file = self.open_files.get((data, generation))?;
        let pos = file_offset(&file, offset, len).ok()?;
        // On a miss, recent kernels would start to fill the cache.
        if self.cache_fill.should_bypass(len, Instant::now()) && !file.pattern.lock().was_cached {
            return None;
        }
        let read = self.read_from_cache(&file, pos, len)?;
        // Check the length last: on file systems without non-blocking reads, such as FUSE, `fstat`
        // can block too.
        check_len(&file).ok().map(|()| read)
    }

    fn read_from_cache(&self, file: &OpenFile, pos: u64, len: usize) -> Option<Bytes> {
        let read = |bytes: &mut [u8]| read_cached(&file.file, bytes, pos).ok_or(());
        let bytes = self.buffers.fill(len, read).ok()?;
        file.pattern.lock().record_hit(pos);
        Some(bytes)
    }

    /// Returns the length in bytes of a published file's frames.
    pub(crate) fn len(&self, data: DataId, generation: u32) -> Result<u64, Error> {
        self.open_file((data, generation))
            .map(|file| file.frames_len)
    }

    /// Removes a published file if it exists. The removal is not synced, so the file may reappear
    /// as an orphan after a power cut.
    pub(crate) fn remove(&self, data: DataId, generation: u32) -> Result<(), Error> {
        let name = (data, generation);
        let directory = self
            .retry_on_fd_limit(|| self.open_fan_out(fan_out(data)))
            .map_err(from_errno)?;
        let removed = rustix::fs::unlinkat(&directory, file_name(name), AtFlags::empty());
        self.open_files.remove(name);
        match removed {
            Ok(()) | Err(Errno::NOENT) => Ok(()),
            Err(errno) => Err(from_errno(errno)),
        }
    }

    /// Makes the removals from a fan-out directory durable.
    pub(crate) fn sync_removals(&self, fan_out: u8) -> Result<(), Error> {
        let directory = self.open_fan_out(fan_out).map_err(from_errno)?;
        self.syncs.run(|| rustix::fs::fsync(&directory))
    }

    /// Returns the lowest generation of `data` from `first` on that has no file.
    pub(crate) fn find_free_generation(&self, data: DataId, first: u32) -> Result<u32, Error> {
        let directory = self.sync_handle(data)?.directory;
        for generation in first..u32::MAX {
            let name = file_name((data, generation));
            match rustix::fs::statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW) {
                Err(Errno::NOENT) => return Ok(generation),
                // Heal must be able to replace a file whose inode is damaged.
                Err(errno) if generation > first => return Err(from_errno(errno)),
                Ok(_) | Err(_) => {}
            }
        }
        Err(Error::Io(std::io::ErrorKind::AlreadyExists))
    }

    /// Returns whether a published file exists and is long enough for a header. Reads only its inode.
    pub(crate) fn exists(&self, data: DataId, generation: u32) -> bool {
        let directory = self.retry_on_fd_limit(|| self.open_fan_out(fan_out(data)));
        let name = file_name((data, generation));
        directory
            .and_then(|directory| rustix::fs::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW))
            .is_ok_and(|stat| usize::try_from(stat.st_size).is_ok_and(|len| len >= HEADER_LEN))
    }

    /// Returns whether a file is open, so that [`ShardFiles::len`] need not read its header.
    pub(crate) fn is_open(&self, data: DataId, generation: u32) -> bool {
        self.open_files.get((data, generation)).is_some()
    }

    /// Returns the sorted IDs of the files in a fan-out directory, ignoring stray and misplaced
    /// files.
    pub(crate) fn list_fan_out(&self, fan_out: u8) -> Result<Vec<ShardFileId>, Error> {
        let directory = self
            .retry_on_fd_limit(|| self.open_fan_out(fan_out))
            .map_err(from_errno)?;
        let names = fs_util::list_names(&directory).map_err(from_errno)?;
        let belongs = |name: &ShardFileId| self::fan_out(name.0) == fan_out;
        let mut names: Vec<ShardFileId> = names
            .iter()
            .filter_map(|name| parse_file_name(name))
            .filter(belongs)
            .collect();
        names.sort_unstable();
        Ok(names)
    }

    /// Opens a file and checks its header against its name, its drive and its length.
    pub(super) fn open_verified(
        &self,
        name: ShardFileId,
    ) -> Result<(OpenFile, ShardHeader), Error> {
        let open = || fs_util::open_file(self.open_fan_out(fan_out(name.0))?, &file_name(name));
        let file = self.retry_on_fd_limit(open).map_err(from_read_errno)?;
        let block = fs_util::read_up_to(&file, 0, HEADER_LEN).map_err(from_read_errno)?;
        let header = ShardHeader::decode(&block)?;
        if header.deployment != self.identity.deployment || header.drive != self.identity.drive {
            return Err(Error::Corrupt("shard file was written for another drive"));
        }
        if header.data_id != name.0 {
            return Err(Error::Corrupt(
                "shard file header does not match the file name",
            ));
        }
        let open = OpenFile::new(file, header.frames_len);
        check_len(&open)?;
        Ok((open, header))
    }

    /// Decrypts the record key in a file header.
    pub(super) fn decrypt_record_key(&self, header: &ShardHeader) -> Result<RecordKey, Error> {
        let record_key = self.key.decrypt_with_mac(&header.record_key);
        let record_key = record_key.and_then(|record_key| RecordKey::from_bytes(&record_key));
        record_key.ok_or(Error::Corrupt(
            "shard file header has an invalid record key",
        ))
    }

    #[cfg(test)]
    pub(super) fn clear_open_files(&self) {
        self.open_files.clear();
    }

    fn open_file(&self, name: ShardFileId) -> Result<Arc<OpenFile>, Error> {
        if let Some(file) = self.open_files.get(name) {
            // If the file was removed, replaced or resized externally, open it again by name.
            match check_len(&file) {
                Ok(()) => return Ok(file),
                Err(_) => self.open_files.remove(name),
            }
        }
        let (file, _) = self.open_verified(name)?;
        let file = Arc::new(file);
        self.open_files.insert(name, Arc::clone(&file));
        // A concurrent removal may have cleared the cache entry before this insert. The open file
        // would then keep its disk space.
        if check_len(&file).is_err() {
            self.open_files.remove(name);
        }
        Ok(file)
    }

    /// Runs `attempt`. If descriptors are exhausted, closes the cached files and retries once.
    fn retry_on_fd_limit<T>(&self, attempt: impl Fn() -> Result<T, Errno>) -> Result<T, Errno> {
        match attempt() {
            Err(Errno::MFILE | Errno::NFILE) => {
                self.open_files.clear();
                attempt()
            }
            other => other,
        }
    }

    pub(super) fn open_fan_out(&self, fan_out: u8) -> Result<OwnedFd, Errno> {
        self.directories.read().open_fan_out(fan_out)
    }
}

/// Converts a frame offset to a file offset, checking that the range is in bounds.
fn file_offset(file: &OpenFile, offset: u64, len: usize) -> Result<u64, Error> {
    let end = offset.checked_add(len as u64);
    end.filter(|end| *end <= file.frames_len)
        .ok_or(READ_PAST_END)?;
    Ok(offset + HEADER_LEN as u64)
}

/// Reads a range of an open file's frames.
pub(super) fn read_frames(
    file: &OpenFile,
    offset: u64,
    len: usize,
    buffers: &BufferPool,
) -> Result<Bytes, Error> {
    let pos = file_offset(file, offset, len)?;
    let window = file.pattern.lock().record_miss(pos, len as u64);
    if let Some(window) = window {
        prefetch(&file.file, window);
    }
    buffers.fill(len, |bytes| {
        let mut filled = 0;
        while filled < len {
            let read = || pread(&file.file, &mut bytes[filled..], pos + filled as u64);
            match retry_on_intr(read).map_err(from_read_errno)? {
                0 => return Err(READ_PAST_END),
                read => filled += read,
            }
        }
        Ok(())
    })
}

/// Checks that the file is still linked and has the length recorded in its header.
fn check_len(file: &OpenFile) -> Result<(), Error> {
    let stat = rustix::fs::fstat(&file.file).map_err(from_errno)?;
    if stat.st_nlink == 0 {
        return Err(Error::Missing);
    }
    let expected = file.frames_len.checked_add(HEADER_LEN as u64);
    if u64::try_from(stat.st_size).ok() != expected {
        return Err(Error::Corrupt(
            "shard file length does not match its header",
        ));
    }
    Ok(())
}

/// Returns the number of the directory that holds the files of `data`.
pub(crate) fn fan_out(data: DataId) -> u8 {
    let [first, ..] = data.to_bytes();
    first
}

fn file_name(id: ShardFileId) -> String {
    let (data, generation) = id;
    format!("{data}.{generation}")
}

/// The inverse of [`file_name`]; `None` for strays.
fn parse_file_name(name: &str) -> Option<ShardFileId> {
    let (data, generation) = name.split_once('.')?;
    let parsed = (DataId::parse(data).ok()?, generation.parse().ok()?);
    (file_name(parsed) == name).then_some(parsed)
}
