//! Read-ahead for shard files that heal and scrub read sequentially.
//!
//! These reads bypass the page cache, because a scrub must verify what is on disk and the data is
//! not reused. That disables the kernel's read-ahead. Single frames are too short for a spinning
//! disk, so several are read at once.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use drive::{DriveFuture, Error, ShardRead, ShardReader};
use futures_util::FutureExt;
use futures_util::future::Shared;
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;

use crate::set::BufferBudget;
use crate::shards::{ExtentReader, ShardReaders};

/// The size of one read in bytes, before it is rounded up to whole frames.
const WINDOW_LEN: usize = 1 << 20;

impl ExtentReader {
    /// Enables read-ahead for a sequential read of all stripes. Waits until `budget` has capacity.
    pub(crate) async fn with_read_ahead(mut self, budget: &BufferBudget) -> Self {
        let (file_len, drives) = (self.layout.file_len(), self.readers.len());
        let windows = (file_len.min(WINDOW_LEN as u64) * drives as u64).div_ceil(WINDOW_LEN as u64);
        let permit = Arc::clone(&budget.0).acquire_many_owned(u32::try_from(windows).unwrap_or(1));
        let permit = permit.await.ok().map(Arc::new);
        let reader = |drive_index| -> Box<dyn ShardReader> {
            Box::new(ReadAheadReader {
                _permit: permit.clone(),
                ..ReadAheadReader::new(&self.readers, drive_index, file_len)
            })
        };
        self.readers = (0..drives).map(reader).collect();
        self
    }
}

/// Reads one drive's shard file with read-ahead.
struct ReadAheadReader {
    readers: ShardReaders,
    drive_index: usize,
    file_len: u64,
    window: Mutex<Option<Window>>,
    _permit: Option<Arc<OwnedSemaphorePermit>>,
}

/// The most recently requested range of frames. If a stripe completes without it, the read
/// continues and serves the next stripe.
#[derive(Clone)]
struct Window {
    range: Range<u64>,
    bytes: Shared<DriveFuture<Bytes>>,
}

impl ReadAheadReader {
    fn new(readers: &ShardReaders, drive_index: usize, file_len: u64) -> Self {
        Self {
            readers: Arc::clone(readers),
            drive_index,
            file_len,
            window: Mutex::new(None),
            _permit: None,
        }
    }

    /// Returns the window that contains `frame`, and starts a read if necessary.
    fn window_for(&self, frame: ShardRead) -> Window {
        let (start, end) = (frame.offset, frame.offset + frame.len as u64);
        let covers = |window: &&Window| window.range.start <= start && end <= window.range.end;
        let mut last = self.window.lock();
        if let Some(window) = last.as_ref().filter(covers) {
            return window.clone();
        }
        let rest = usize::try_from(self.file_len.saturating_sub(start)).unwrap_or(usize::MAX);
        let len = WINDOW_LEN.next_multiple_of(frame.len.max(1));
        let len = len.min(rest).max(frame.len);
        let window = Window {
            range: start..start + len as u64,
            bytes: read_direct(&self.readers, self.drive_index, ShardRead { len, ..frame })
                .shared(),
        };
        // Complete the read even if it is no longer awaited: the drive cannot close before it ends.
        tokio::spawn(window.bytes.clone());
        last.insert(window).clone()
    }
}

impl ShardReader for ReadAheadReader {
    fn read(&self, frame: ShardRead) -> DriveFuture<Bytes> {
        let (readers, drive_index) = (Arc::clone(&self.readers), self.drive_index);
        let window = self.window_for(frame);
        Box::pin(async move {
            let pos = usize::try_from(frame.offset - window.range.start).unwrap_or(0);
            let has_other_frames = window.range.end - window.range.start > frame.len as u64;
            match window.bytes.await {
                Ok(bytes) if bytes.len() >= pos + frame.len => {
                    Ok(bytes.slice(pos..pos + frame.len))
                }
                Ok(_) => Err(Error::Corrupt("drive returned fewer bytes than requested")),
                // Retry the frame alone, so that a bad sector affects only its own frame.
                Err(Error::Corrupt(_) | Error::Io(_)) if has_other_frames => {
                    read_direct(&readers, drive_index, frame).await
                }
                Err(error) => Err(error),
            }
        })
    }
}

fn read_direct(
    readers: &ShardReaders,
    drive_index: usize,
    mut read: ShardRead,
) -> DriveFuture<Bytes> {
    read.direct = true;
    match readers.get(drive_index) {
        Some(reader) => reader.read(read),
        None => Box::pin(std::future::ready(Err(Error::Missing))),
    }
}

#[cfg(test)]
mod tests {
    use types::DataId;

    use super::*;

    const FRAME_LEN: usize = 300 << 10;
    const FILE_LEN: u64 = 9 * FRAME_LEN as u64 + 5;

    /// A file in which each byte is its frame number, with a bad sector in the sixth frame. Records
    /// the number of frames in each read.
    struct FakeFile(Arc<Mutex<Vec<usize>>>);

    impl ShardReader for FakeFile {
        fn read(&self, read: ShardRead) -> DriveFuture<Bytes> {
            assert!(read.direct && read.offset + read.len as u64 <= FILE_LEN);
            self.0.lock().push(read.len.div_ceil(FRAME_LEN));
            let all = (read.offset..).take(read.len);
            let bytes = all.map(|pos| u8::try_from(pos / FRAME_LEN as u64).unwrap());
            let bytes = Some(bytes.collect::<Bytes>()).filter(|bytes| !bytes.contains(&5));
            Box::pin(std::future::ready(bytes.ok_or(Error::Corrupt("bad"))))
        }
    }

    #[tokio::test]
    async fn reads_in_windows_and_bad_sector_affects_one_frame() {
        let reads = Arc::new(Mutex::new(Vec::new()));
        let readers: ShardReaders = Arc::new([Box::new(FakeFile(Arc::clone(&reads))) as _]);
        let reader = ReadAheadReader::new(&readers, 0, FILE_LEN);
        for number in 0..10 {
            let len = if number == 9 { 5 } else { FRAME_LEN };
            let frame = reader.read(ShardRead {
                data: DataId::from_bytes([1; 16]),
                offset: u64::from(number) * FRAME_LEN as u64,
                len,
                direct: false,
            });
            let expected = (number != 5).then(|| Bytes::from(vec![number; len]));
            assert!(frame.await.ok() == expected, "{number}");
        }
        assert_eq!(*reads.lock(), [4, 4, 1, 1, 1, 1, 2]);
    }
}
