//! The shard files of a drive: staged in `tmp/`, published under `shards/`, read, removed.

use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use rustix::fs::AtFlags;
use rustix::io::Errno;
use types::DataId;

use super::aligned::{self, AlignedBuffer};
use super::buffer_pool::BufferPool;
use super::directories::Directories;
use super::fs_util;
use super::header::{HEADER_LEN, ShardHeader};
use super::open_files::{OpenFile, OpenFileCache, ShardFileId};
use super::root::DriveRoot;
use super::staging::{StagingFile, TmpFile};
use super::syncs::SyncTracker;
use crate::api::{Error, Identity, StagedShard};
use crate::cached_read::read_cached;
use crate::encryption::{DriveKeys, SivKey};
use crate::failpoint::Failpoints;
use crate::os_error::{from_errno, from_read_errno};
use crate::record_key::RecordKey;

/// Descriptors kept open for reading, per drive, where there are enough.
pub(crate) const MAX_OPEN_FILES: usize = 256;
/// How long one is kept open at most, so that its header is read again now and then.
const MAX_OPEN_FILE_AGE: Duration = Duration::from_secs(3600);
const READ_PAST_END: Error = Error::Corrupt("shard file ends before the bytes asked for");

/// The shard files of one drive. All methods block as long as the disk does.
pub(crate) struct ShardFiles {
    identity: Identity,
    // Hides the registers in headers.
    key: SivKey,
    directories: RwLock<Directories>,
    open_files: OpenFileCache,
    buffers: BufferPool,
    pub(super) syncs: SyncTracker,
    failpoints: Failpoints,
    // Whole and synced, waiting for their commit.
    staged: Mutex<HashMap<DataId, StagedEntry>>,
}

#[derive(Debug)]
struct StagedEntry {
    tmp_file: TmpFile,
    frames_len: u64,
    staged_at: Instant,
}

/// A file that has its name but not yet for ever: see [`ShardFiles::sync_directories`].
#[derive(Debug)]
pub(crate) struct Published {
    fan_out: u8,
    directory: OwnedFd,
}

impl ShardFiles {
    /// The shard files of an open drive. What was staged and never committed before is removed.
    pub(crate) fn open(root: &DriveRoot, keys: &DriveKeys) -> Result<Self, Error> {
        let directories = Directories::open(root).map_err(from_errno)?;
        directories.clear_tmp().map_err(from_errno)?;
        Ok(Self {
            identity: root.formatted().identity.clone(),
            key: keys.derive("sarsen shard file register v2"),
            directories: RwLock::new(directories),
            open_files: OpenFileCache::new(MAX_OPEN_FILES, MAX_OPEN_FILE_AGE),
            buffers: BufferPool::default(),
            syncs: SyncTracker::new(),
            failpoints: Failpoints::default(),
            staged: Mutex::default(),
        })
    }

    /// The same, of which so many are kept open.
    pub(crate) fn with_open_file_limit(self, files: usize) -> Self {
        let open_files = OpenFileCache::new(files, MAX_OPEN_FILE_AGE);
        Self { open_files, ..self }
    }

    /// The same, with places at which a test may kill the process.
    pub(crate) fn with_failpoints(self, failpoints: Failpoints) -> Self {
        Self { failpoints, ..self }
    }

    /// Makes directories again that somebody removed while the drive was open.
    pub(crate) fn ensure_directories(&self, root: &DriveRoot) -> Result<(), Error> {
        if self.directories.read().all_exist().map_err(from_errno)? {
            return Ok(());
        }
        // No file gets its name in one that is not durable yet.
        let mut directories = self.directories.write();
        root.make_directories().map_err(from_errno)?;
        *directories = Directories::open(root).map_err(from_errno)?;
        Ok(())
    }

    /// Begins a file for `data`. Invisible, and gone after a crash.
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

    /// Now and then syncs what a file has so far, so that its end finds less to wait for.
    pub(super) fn sync_early(&self, file: StagingFile) -> Result<StagingFile, Error> {
        file.sync_early(&self.syncs)
    }

    /// Appends the last frames, syncs the file and keeps it for its commit. A file staged before
    /// for the same data id gives way.
    pub(crate) fn finish(
        &self,
        mut file: StagingFile,
        frames: &[Bytes],
        buffer: &mut AlignedBuffer,
    ) -> Result<StagedShard, Error> {
        let data = file.data();
        file.complete(frames, buffer)?;
        self.failpoints.hit("stage.before-sync");
        let (tmp_file, header) = file.sync(&self.syncs)?;
        let staged = StagedEntry {
            tmp_file,
            frames_len: header.frames_len,
            staged_at: Instant::now(),
        };
        let replaced = self.staged.lock().insert(data, staged);
        // Its file is removed here, outside the lock.
        drop(replaced);
        self.failpoints.hit("stage.after-sync");
        Ok(StagedShard {
            data,
            len: header.frames_len,
        })
    }

    /// The bytes of frames staged for `data`, if a whole and synced file waits for its commit.
    pub(crate) fn staged_len(&self, data: DataId) -> Option<u64> {
        self.staged
            .lock()
            .get(&data)
            .map(|staged| staged.frames_len)
    }

    /// Removes what is staged for `data`.
    pub(crate) fn discard_staged(&self, data: DataId) {
        let staged = self.staged.lock().remove(&data);
        drop(staged);
    }

    /// Removes what has waited for its commit for `age` or longer, and says how many.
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

    /// Gives the file staged for `data` its name of this generation. Visible at once, durable
    /// after [`ShardFiles::sync_directories`]; a crash before leaves an orphan or nothing.
    /// [`Error::NotStaged`] if nothing whole and synced is staged; a generation that exists is
    /// never replaced. For one thread alone: the committer.
    pub(crate) fn publish(&self, data: DataId, generation: u32) -> Result<Published, Error> {
        let staged = self.staged.lock().remove(&data);
        let StagedEntry { tmp_file, .. } = staged.ok_or(Error::NotStaged(data))?;
        let Published { fan_out, directory } = self.sync_handle(data)?;
        let name = file_name((data, generation));
        match rustix::fs::statat(&directory, &name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(_) => return Err(Error::Io(std::io::ErrorKind::AlreadyExists)),
            Err(Errno::NOENT) => {}
            Err(errno) => return Err(from_errno(errno)),
        }
        tmp_file
            .rename(&directory, &name)
            .map_err(|errno| match errno {
                Errno::NOENT => Error::NotStaged(data),
                other => from_errno(other),
            })?;
        Ok(Published { fan_out, directory })
    }

    /// A file that has its name already.
    pub(crate) fn sync_handle(&self, data: DataId) -> Result<Published, Error> {
        let fan_out = fan_out(data);
        let directory = self.retry_on_fd_limit(|| self.open_fan_out(fan_out));
        Ok(Published {
            fan_out,
            directory: directory.map_err(from_errno)?,
        })
    }

    /// Makes the names of one batch durable: each directory is synced once.
    pub(crate) fn sync_directories(&self, mut published: Vec<Published>) -> Result<(), Error> {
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

    /// Whether a sync ever failed with an I/O error. The file it was about is not used, but the
    /// drive is suspect from then on.
    pub(crate) fn sync_failed(&self) -> bool {
        self.syncs.failed()
    }

    /// `len` bytes of frames from `offset`. The header and the exact length of the file are
    /// checked; the frames are not.
    pub(crate) fn read(
        &self,
        data: DataId,
        generation: u32,
        offset: u64,
        len: usize,
    ) -> Result<Bytes, Error> {
        let file = self.open_file((data, generation))?;
        read_frames(&file, offset, len)
    }

    /// As [`ShardFiles::read`], past the page cache where the file system allows it.
    pub(crate) fn read_direct(
        &self,
        data: DataId,
        generation: u32,
        offset: u64,
        len: usize,
    ) -> Result<Bytes, Error> {
        // A descriptor of its own: those that are kept open are shared with other readers.
        let (file, _) = self.open_verified((data, generation))?;
        match aligned::read_direct(&file.file, file_offset(&file, offset, len)?, len) {
            Err(Errno::INVAL) => self.read(data, generation, offset, len),
            read => read.map_err(from_read_errno),
        }
    }

    /// As [`ShardFiles::read`], if that takes no disk; else `None`.
    pub(crate) fn read_cached(
        &self,
        data: DataId,
        generation: u32,
        offset: u64,
        len: usize,
    ) -> Option<Bytes> {
        let file = self.open_files.get((data, generation))?;
        let pos = file_offset(&file, offset, len).ok()?;
        let read = self
            .buffers
            .read(len, |bytes| read_cached(&file.file, bytes, pos))?;
        // Only now: a file system that cannot read without waiting, as FUSE, may wait to tell a length, too.
        check_len(&file).ok().map(|()| read)
    }

    /// Bytes of frames of a published file.
    pub(crate) fn len(&self, data: DataId, generation: u32) -> Result<u64, Error> {
        self.open_file((data, generation))
            .map(|file| file.frames_len)
    }

    /// Removes a published file; one that is not there is no error. It may come back after a
    /// power cut, as an orphan.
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

    /// The generations of `data` that have a file, in order. Reads a directory: for heal.
    pub(crate) fn generations(&self, data: DataId) -> Result<Vec<u32>, Error> {
        let names = self.list_fan_out(fan_out(data))?;
        let mut found: Vec<u32> = names
            .into_iter()
            .filter(|name| name.0 == data)
            .map(|name| name.1)
            .collect();
        found.sort_unstable();
        Ok(found)
    }

    /// The published files whose names say that they belong in this fan-out directory, in order.
    pub(super) fn list_fan_out(&self, fan_out: u8) -> Result<Vec<ShardFileId>, Error> {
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
        if header.data != name.0 {
            return Err(Error::Corrupt(
                "shard file holds other data than its name says",
            ));
        }
        let open = OpenFile {
            file,
            frames_len: header.frames_len,
        };
        check_len(&open)?;
        Ok((open, header))
    }

    /// The register that a header names.
    pub(super) fn decrypt_record_key(&self, header: &ShardHeader) -> Result<RecordKey, Error> {
        let record_key = self.key.decrypt_with_mac(&header.record_key);
        let record_key = record_key.and_then(|record_key| RecordKey::from_bytes(&record_key));
        record_key.ok_or(Error::Corrupt("shard file names no register"))
    }

    #[cfg(test)]
    pub(super) fn clear_open_files(&self) {
        self.open_files.clear();
    }

    fn open_file(&self, name: ShardFileId) -> Result<Arc<OpenFile>, Error> {
        if let Some(file) = self.open_files.get(name) {
            // Removed, replaced, cut or grown behind our back: the name decides, not what we hold.
            match check_len(&file) {
                Ok(()) => return Ok(file),
                Err(_) => self.open_files.remove(name),
            }
        }
        let (file, _) = self.open_verified(name)?;
        let file = Arc::new(file);
        self.open_files.insert(name, Arc::clone(&file));
        // A removal that ran since has cleared the entry before it was made; its file would
        // keep its space as long as it stays open.
        if check_len(&file).is_err() {
            self.open_files.remove(name);
        }
        Ok(file)
    }

    /// Tries again without the open files if the process has no descriptors left.
    fn retry_on_fd_limit<T>(&self, attempt: impl Fn() -> Result<T, Errno>) -> Result<T, Errno> {
        match attempt() {
            Err(Errno::MFILE | Errno::NFILE) => {
                self.open_files.clear();
                attempt()
            }
            other => other,
        }
    }

    fn open_fan_out(&self, fan_out: u8) -> Result<OwnedFd, Errno> {
        self.directories.read().open_fan_out(fan_out)
    }
}

/// Where in a file these bytes of its frames begin, if it has them.
fn file_offset(file: &OpenFile, offset: u64, len: usize) -> Result<u64, Error> {
    let end = offset.checked_add(len as u64);
    end.filter(|end| *end <= file.frames_len)
        .ok_or(READ_PAST_END)?;
    Ok(offset + HEADER_LEN as u64)
}

/// Bytes of an open file's frames.
pub(super) fn read_frames(file: &OpenFile, offset: u64, len: usize) -> Result<Bytes, Error> {
    let pos = file_offset(file, offset, len)?;
    let bytes = fs_util::read_up_to(&file.file, pos, len).map_err(from_read_errno)?;
    if bytes.len() < len {
        Err(READ_PAST_END)
    } else {
        Ok(Bytes::from(bytes))
    }
}

/// Linked, and exactly as long as its header says.
fn check_len(file: &OpenFile) -> Result<(), Error> {
    let stat = rustix::fs::fstat(&file.file).map_err(from_errno)?;
    if stat.st_nlink == 0 {
        return Err(Error::Missing);
    }
    let expected = file.frames_len.checked_add(HEADER_LEN as u64);
    if u64::try_from(stat.st_size).ok() != expected {
        return Err(Error::Corrupt(
            "shard file is not as long as its header says",
        ));
    }
    Ok(())
}

fn fan_out(data: DataId) -> u8 {
    let [first, ..] = data.to_bytes();
    first
}

fn file_name((data, generation): ShardFileId) -> String {
    format!("{data}.{generation}")
}

/// The inverse of [`file_name`]; `None` for strays.
fn parse_file_name(name: &str) -> Option<ShardFileId> {
    let (data, generation) = name.split_once('.')?;
    let parsed = (DataId::parse(data).ok()?, generation.parse().ok()?);
    (file_name(parsed) == name).then_some(parsed)
}
