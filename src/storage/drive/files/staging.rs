//! Writes a shard file in `tmp/` with direct I/O. An unfinished file is removed.

use std::os::fd::OwnedFd;
use std::sync::Arc;

use bytes::Bytes;
use rustix::fs::{Advice, AtFlags, FallocateFlags, OFlags};
use rustix::io::Errno;
use types::DataId;

use super::aligned::{ALIGNMENT, AlignedBuffer};
use super::fs_util;
use super::header::{HEADER_LEN, ShardHeader};
use super::syncs::SyncTracker;
use crate::api::{Error, Identity};
use crate::os_error::from_errno;

/// A shorter file is synced once, at its end.
const EARLY_SYNC_MIN_LEN: u64 = 1 << 20;
/// Bounds on the space that is allocated ahead of the data. Between them it equals the bytes
/// written, so that a client cannot reserve much more than it has sent.
const PREALLOCATION_MIN: u64 = 1 << 20;
const PREALLOCATION_MAX: u64 = 16 << 20;
/// Nothing is allocated ahead on a disk with fewer free bytes than this.
const PREALLOCATION_FREE_MIN: u64 = 2 << 30;

/// A file in `tmp/` that is removed on drop unless it was renamed.
#[derive(Debug)]
pub(super) struct TmpFile {
    tmp: Arc<OwnedFd>,
    name: String,
    moved: bool,
}

impl TmpFile {
    /// Moves it to `name` in `directory`. The caller syncs the directory.
    pub(super) fn rename(mut self, directory: &OwnedFd, name: &str) -> Result<(), Errno> {
        rustix::fs::renameat(&self.tmp, &self.name, directory, name)?;
        self.moved = true;
        Ok(())
    }
}

impl Drop for TmpFile {
    fn drop(&mut self) {
        if !self.moved {
            // If this fails, the file is removed when the drive is next opened.
            let _ = rustix::fs::unlinkat(&self.tmp, &self.name, AtFlags::empty());
        }
    }
}

/// Writes one shard file with blocking I/O. After an error it must be dropped, which removes the
/// file.
#[derive(Debug)]
pub(crate) struct StagingFile {
    tmp_file: TmpFile,
    file: OwnedFd,
    header: ShardHeader,
    direct: bool,
    // Bytes written to the file so far. Always a multiple of the alignment.
    written: u64,
    // The end of the preallocated space, or zero if there is none.
    allocated: u64,
    // The bytes that follow `written`: at most one block.
    tail: Vec<u8>,
    // The length of the frames according to the first block, once that is a header.
    declared_len: Option<u64>,
}

impl StagingFile {
    pub(super) fn create(
        tmp: &Arc<OwnedFd>,
        identity: &Identity,
        data: DataId,
        encrypted_key: Vec<u8>,
    ) -> Result<Self, Errno> {
        let name = format!("{data}.{}", fs_util::random_suffix()?);
        let (file, direct) = match fs_util::create_file(tmp, &name, OFlags::DIRECT) {
            // Some kernels create the file before they reject the flag.
            Err(Errno::INVAL) => {
                let _ = rustix::fs::unlinkat(tmp, &name, AtFlags::empty());
                (fs_util::create_file(tmp, &name, OFlags::empty())?, false)
            }
            created => (created?, true),
        };
        let tmp_file = TmpFile {
            tmp: Arc::clone(tmp),
            name,
            moved: false,
        };
        let header = ShardHeader::new(identity, data, encrypted_key, 0);
        // The first block is zeros until the length is known.
        Ok(Self {
            tmp_file,
            file,
            header,
            direct,
            written: 0,
            allocated: 0,
            tail: vec![0; HEADER_LEN],
            declared_len: None,
        })
    }

    /// Returns the file's data ID.
    pub(crate) fn data(&self) -> DataId {
        self.header.data_id
    }

    /// Makes the header precede the first frames, so that it needs no second write if they total
    /// `frames_len` bytes. Nothing must have been appended.
    pub(super) fn declare_len(&mut self, frames_len: u64) -> Result<(), Error> {
        let header = ShardHeader {
            frames_len,
            ..self.header.clone()
        };
        self.tail = encode(&header)?.to_vec();
        self.declared_len = Some(frames_len);
        Ok(())
    }

    /// Allocates contiguous space for `len` more bytes and some beyond, so that concurrent uploads
    /// do not interleave on disk. Many files end after their first write, which is thus exempt.
    pub(super) fn preallocate(&mut self, len: usize) {
        let end = self.written + (self.tail.len() + len) as u64;
        match self.declared_len {
            Some(len) if self.written == 0 => self.allocate(len.saturating_add(HEADER_LEN as u64)),
            None if self.written > 0 && end > self.allocated => {
                self.allocate(end + self.written.clamp(PREALLOCATION_MIN, PREALLOCATION_MAX));
            }
            _ => {}
        }
    }

    /// Allocates the file up to `end`, unless that would leave the disk short of space.
    fn allocate(&mut self, end: u64) {
        let len = end - self.written;
        let free = rustix::fs::fstatvfs(&self.file)
            .map_or(0, |disk| disk.f_bavail.saturating_mul(disk.f_frsize));
        if free.saturating_sub(len) >= PREALLOCATION_FREE_MIN {
            self.allocated = end;
            // This is only an optimization. The write reports a full or failed disk.
            let _ = rustix::fs::fallocate(&self.file, FallocateFlags::KEEP_SIZE, self.written, len);
        }
    }

    /// Appends frames and writes all complete blocks. Suitably aligned frames are written without
    /// copying; others are copied through `buffer`.
    pub(crate) fn append(
        &mut self,
        frames: &[Bytes],
        buffer: &mut AlignedBuffer,
    ) -> Result<(), Error> {
        buffer.clear();
        buffer.fill(&self.tail);
        for frame in frames {
            let mut rest = frame.as_ref();
            if let Some(split) = aligned_split(buffer.split().1.len(), rest) {
                let (front, remainder) = rest.split_at(split);
                let front = buffer.fill(front);
                let (blocks, tail) =
                    remainder.split_at(remainder.len() - remainder.len() % ALIGNMENT);
                assert!(
                    front.is_empty(),
                    "the buffer has space to complete a partial block"
                );
                self.write_all(buffer.split().0, blocks)?;
                buffer.clear();
                rest = tail;
            }
            while !rest.is_empty() {
                rest = buffer.fill(rest);
                if buffer.is_full() {
                    self.write_all(buffer.split().0, &[])?;
                    buffer.clear();
                }
            }
            self.header.frames_len += frame.len() as u64;
        }
        let (blocks, tail) = buffer.split();
        self.write_all(blocks, &[])?;
        self.tail.clear();
        self.tail.extend_from_slice(tail);
        if !frames.is_empty() && self.has_declared_len() {
            self.write_tail()?;
        }
        Ok(())
    }

    /// Starts the writeback of the last block if all frames are written. A delayed sync would need
    /// a seek and a journal commit for it. That sync reports any failure.
    pub(super) fn flush_tail(&self) {
        if self.has_declared_len() && !self.tail.is_empty() {
            let _ = rustix::fs::fadvise(&self.file, self.written, None, Advice::DontNeed);
        }
    }

    fn has_declared_len(&self) -> bool {
        self.declared_len == Some(self.header.frames_len)
    }

    /// Writes the partial last block through the page cache. Direct I/O cannot write it, and
    /// padding would need a truncation.
    fn write_tail(&mut self) -> Result<(), Error> {
        if !self.tail.is_empty() {
            self.disable_direct_io()?;
            fs_util::write_all(&self.file, &self.tail, self.written).map_err(from_errno)?;
        }
        Ok(())
    }

    /// Appends the last frames and writes the header. The file is then complete, but not synced.
    pub(super) fn complete(
        &mut self,
        frames: &[Bytes],
        buffer: &mut AlignedBuffer,
    ) -> Result<(), Error> {
        if self.written == 0 {
            // Nothing has been written yet, so write the final header together with the frames.
            self.declare_len(frames.iter().map(Bytes::len).sum::<usize>() as u64)?;
        }
        self.append(frames, buffer)?;
        if !self.has_declared_len() {
            buffer.clear();
            buffer.fill(&encode(&self.header)?);
            self.write_at([buffer.split().0, &[]], 0)?;
            self.write_tail()?;
        }
        let len = self.written + self.tail.len() as u64;
        if self.allocated > len {
            // The length stays the same. This releases the space beyond it.
            rustix::fs::ftruncate(&self.file, len).map_err(from_errno)?;
        }
        Ok(())
    }

    /// Syncs a large, partly written file if an early sync is due. An error consumes the file,
    /// because a later sync would not report it again.
    pub(super) fn sync_early(self, syncs: &SyncTracker) -> Result<Self, Error> {
        if self.written >= EARLY_SYNC_MIN_LEN {
            syncs.run_early(|| rustix::fs::fdatasync(&self.file))?;
        }
        Ok(self)
    }

    /// Syncs a complete file.
    pub(super) fn sync(self, syncs: &SyncTracker) -> Result<(TmpFile, ShardHeader), Error> {
        syncs.run(|| rustix::fs::fdatasync(&self.file))?;
        Ok((self.tmp_file, self.header))
    }

    /// Appends whole blocks to the file.
    fn write_all(&mut self, first: &[u8], second: &[u8]) -> Result<(), Error> {
        self.write_at([first, second], self.written)?;
        self.written += (first.len() + second.len()) as u64;
        Ok(())
    }

    fn write_at(&mut self, blocks: [&[u8]; 2], offset: u64) -> Result<(), Error> {
        match fs_util::write_all_vectored(&self.file, blocks, offset) {
            // The file system accepted `O_DIRECT` only on open, or needs a larger alignment.
            Err(Errno::INVAL) if self.direct => {
                self.disable_direct_io()?;
                fs_util::write_all_vectored(&self.file, blocks, offset).map_err(from_errno)
            }
            written => written.map_err(from_errno),
        }
    }

    fn disable_direct_io(&mut self) -> Result<(), Error> {
        if self.direct {
            let flags = rustix::fs::fcntl_getfl(&self.file).map_err(from_errno)?;
            rustix::fs::fcntl_setfl(&self.file, flags - OFlags::DIRECT).map_err(from_errno)?;
            self.direct = false;
        }
        Ok(())
    }
}

/// Returns how many bytes complete a partial block of `partial_len` bytes, provided that the rest
/// of `bytes` is aligned in memory and at least one block long.
fn aligned_split(partial_len: usize, bytes: &[u8]) -> Option<usize> {
    let front = partial_len.next_multiple_of(ALIGNMENT) - partial_len;
    let remainder = bytes.get(front..)?;
    let aligned = remainder.as_ptr().addr().is_multiple_of(ALIGNMENT);
    (aligned && remainder.len() >= ALIGNMENT).then_some(front)
}

fn encode(header: &ShardHeader) -> Result<[u8; HEADER_LEN], Error> {
    header.encode().ok_or(Error::Corrupt(
        "invalid request: record key is too long for a shard file header",
    ))
}

const _: () = assert!(
    HEADER_LEN == ALIGNMENT,
    "frames must start at a block boundary"
);
