//! Reads ranges of a regular file, and detects changes to it.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use s3_client::ByteStream;
use s3_types::{Checksum, Checksummer};
use tokio::task::spawn_blocking;

use crate::buffers::{BLOCK_LEN, BufferPool};
use crate::chunk_stream::split_range;
use crate::error::Error;

/// An open file. Methods that are not asynchronous block.
pub(crate) struct SourceFile {
    pub(crate) path: PathBuf,
    /// The size when the file was opened.
    pub(crate) len: u64,
    /// The result of [`change_times`] when the file was opened.
    times: [i64; 4],
    file: File,
    buffers: BufferPool,
}

impl SourceFile {
    pub(crate) fn open(path: &Path) -> Result<Arc<Self>, Error> {
        if fs::metadata(path).is_ok_and(|metadata| !metadata.is_file()) {
            let path = path.display();
            return Err(Error::Usage(format!(
                "`{path}` is not a regular file, so its size is unknown: use pipe"
            )));
        }
        let file = File::open(path).map_err(Error::file(path))?;
        let metadata = file.metadata().map_err(Error::file(path))?;
        Ok(Arc::new(Self {
            path: path.to_owned(),
            len: metadata.len(),
            times: change_times(&metadata),
            file,
            buffers: BufferPool::default(),
        }))
    }

    /// Reads a range of at most [`BLOCK_LEN`] bytes.
    pub(crate) fn read_block(&self, range: Range<u64>) -> io::Result<Bytes> {
        let mut block = self.buffers.take();
        let len = usize::try_from(range.end - range.start).unwrap_or(BLOCK_LEN);
        if block.len() < len {
            block = vec![0; len];
        }
        match self.file.read_exact_at(&mut block[..len], range.start) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Err(changed_error()),
            read => read.map(|()| self.buffers.share(block).slice(..len)),
        }
    }

    /// Passes each block of `range` to `consume`, in order.
    pub(crate) fn scan(&self, range: Range<u64>, mut consume: impl FnMut(&[u8])) -> io::Result<()> {
        for block in split_range(range, BLOCK_LEN as u64) {
            consume(&self.read_block(block)?);
        }
        Ok(())
    }

    /// Streams `range` from blocking threads, one block ahead.
    pub(crate) fn stream(self: &Arc<Self>, range: Range<u64>) -> ByteStream {
        let file = Arc::clone(self);
        let reads = stream::iter(split_range(range, BLOCK_LEN as u64)).map(move |block| {
            let file = Arc::clone(&file);
            spawn_blocking(move || file.read_block(block))
        });
        reads.buffered(2).map(|joined| joined?).boxed()
    }

    /// Returns whether the file may have been written since it was opened.
    pub(crate) fn may_have_changed(&self) -> bool {
        let metadata = self.file.metadata();
        !metadata.is_ok_and(|now| now.len() == self.len && change_times(&now) == self.times)
    }

    /// Fails unless the file still starts with parts of these checksums and lengths.
    ///
    /// The file is read again only if it may have changed. A file that has only grown passes.
    pub(crate) fn check_unchanged(&self, parts: &[(Checksum, u64)]) -> io::Result<()> {
        if !self.may_have_changed() {
            return Ok(());
        }
        let mut start = 0;
        for (checksum, len) in parts {
            let mut hasher = Checksummer::new(checksum.algorithm());
            self.scan(start..start + len, |block| hasher.update(block))?;
            if hasher.finish() != *checksum {
                return Err(changed_error());
            }
            start += len;
        }
        Ok(())
    }
}

/// Returns the modification time and the status change time, which a program cannot set back.
pub(crate) fn change_times(file: &fs::Metadata) -> [i64; 4] {
    [
        file.mtime(),
        file.mtime_nsec(),
        file.ctime(),
        file.ctime_nsec(),
    ]
}

pub(crate) fn changed_error() -> io::Error {
    io::Error::other("the file changed during its copy: copy it again")
}
