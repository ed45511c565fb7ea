//! Reads several frames of a shard file at once, for sequential readers.
//!
//! Heal and scrub bypass the page cache, because a scrub must verify what is on disk and the data
//! is not reused. That disables the kernel's read-ahead, and single frames are too short for a
//! spinning disk. Downloads use the page cache, but combine the frames of other nodes' drives,
//! because each request costs more CPU time than a small frame does (decision 0064).

use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;
use drive::{DriveFuture, Error, ShardRead, ShardReader};
use futures_util::FutureExt;
use futures_util::future::Shared;
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;

use crate::set::BufferBudget;
use crate::shards::{ExtentReader, ShardReaders};

/// The size of one direct read in bytes, before it is rounded up to whole frames. It is also the
/// unit of a [`BufferBudget`].
const WINDOW_LEN: usize = 1 << 20;
/// The same for a download from another node.
const REMOTE_WINDOW_LEN: usize = 256 << 10;
/// Shorter downloads gain too little to justify the memory.
const MIN_DOWNLOAD_STRIPES: u64 = 3;

impl ExtentReader {
    /// Enables read-ahead for a sequential read of all stripes. Waits until `budget` has capacity.
    pub(crate) async fn with_read_ahead(mut self, budget: &BufferBudget) -> Self {
        let file_len = self.layout.file_len();
        let drives = self.readers.len();
        // Each drive has one window in use and one in flight, so that it reads without a pause.
        let bytes = file_len.min(2 * WINDOW_LEN as u64) * drives as u64;
        let windows = bytes.div_ceil(WINDOW_LEN as u64);
        let permit = Arc::clone(&budget.0).acquire_many_owned(u32::try_from(windows).unwrap_or(1));
        let permit = permit.await.ok().map(Arc::new);
        self.wrap_readers(file_len, permit, |_| Mode::Direct);
        self
    }

    /// Enables read-ahead on other nodes' drives for a download of `stripes`, if its frames are
    /// small and memory is available.
    pub(crate) fn read_ahead_remote_drives(&mut self, stripes: RangeInclusive<u64>) {
        let (first, last) = stripes.into_inner();
        let set = Arc::clone(&self.set);
        let frame_len = self.layout.frame_len(first);
        if last - first + 1 < MIN_DOWNLOAD_STRIPES
            || frame_len >= REMOTE_WINDOW_LEN
            || !set.has_remote_drives()
        {
            return;
        }
        // Each of the k drives has one window in use and one in flight.
        let bytes = 2 * self.geometry.data() * REMOTE_WINDOW_LEN.next_multiple_of(frame_len);
        let units = u32::try_from(bytes.div_ceil(WINDOW_LEN)).unwrap_or(u32::MAX);
        let Ok(permit) = Arc::clone(&set.download_budget.0).try_acquire_many_owned(units) else {
            return;
        };
        let end = self.layout.frame_offset(last) + self.layout.frame_len(last) as u64;
        self.wrap_readers(end, Some(Arc::new(permit)), |drive_index| {
            if set.is_local(drive_index) {
                Mode::Off
            } else {
                Mode::Remote
            }
        });
    }

    fn wrap_readers(
        &mut self,
        end: u64,
        permit: Option<Arc<OwnedSemaphorePermit>>,
        mode: impl Fn(usize) -> Mode,
    ) {
        let reader = |drive_index| -> Box<dyn ShardReader> {
            Box::new(ReadAheadReader {
                _permit: permit.clone(),
                ..ReadAheadReader::new(&self.readers, drive_index, end, mode(drive_index))
            })
        };
        self.readers = (0..self.readers.len()).map(reader).collect();
    }
}

/// How a [`ReadAheadReader`] reads.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// Frame by frame.
    Off,
    /// In large windows that bypass the page cache.
    Direct,
    /// In small windows, through another node's page cache.
    Remote,
}

/// Reads one drive's shard file with read-ahead.
struct ReadAheadReader {
    readers: ShardReaders,
    drive_index: usize,
    /// The file offset at which the sequential read ends.
    end: u64,
    mode: Mode,
    /// The window of the last read, and possibly the next one.
    windows: Mutex<Vec<Window>>,
    _permit: Option<Arc<OwnedSemaphorePermit>>,
}

/// A requested range of frames. If a stripe completes without it, the read continues and serves the
/// next stripe.
#[derive(Clone)]
struct Window {
    range: Range<u64>,
    bytes: Shared<DriveFuture<Bytes>>,
}

impl ReadAheadReader {
    fn new(readers: &ShardReaders, drive_index: usize, end: u64, mode: Mode) -> Self {
        Self {
            readers: Arc::clone(readers),
            drive_index,
            end,
            mode,
            windows: Mutex::default(),
            _permit: None,
        }
    }

    /// Returns the window that contains `frame`, and starts reads as necessary.
    fn window_for(&self, frame: ShardRead) -> Window {
        let start = frame.offset;
        let end = frame.offset + frame.len as u64;
        let covers = |window: &Window| window.range.start <= start && end <= window.range.end;
        let mut windows = self.windows.lock();
        let passed = windows.iter().take_while(|window| !covers(window)).count();
        windows.drain(..passed);
        let Some(window) = windows.first().cloned() else {
            let window = self.start_window(frame);
            windows.push(window.clone());
            return window;
        };
        // A second frame shows that the drive is in regular use, and not just covering for another.
        if windows.len() == 1 && window.range.end < self.end {
            let offset = window.range.end;
            windows.push(self.start_window(ShardRead { offset, ..frame }));
        }
        window
    }

    /// Starts reading the window that begins with `frame`.
    fn start_window(&self, frame: ShardRead) -> Window {
        let rest = usize::try_from(self.end.saturating_sub(frame.offset)).unwrap_or(usize::MAX);
        let len = match self.mode {
            Mode::Remote => REMOTE_WINDOW_LEN,
            Mode::Direct | Mode::Off => WINDOW_LEN,
        };
        let len = len.next_multiple_of(frame.len.max(1));
        let len = if rest > 0 { len.min(rest) } else { frame.len };
        let bytes = read(&self.readers, self.drive_index, ShardRead { len, ..frame }).shared();
        match self.mode {
            // Complete the read even if it is no longer awaited: the drive cannot close before then.
            Mode::Direct => drop(tokio::spawn(bytes.clone())),
            // The first poll sends the request.
            Mode::Remote | Mode::Off => drop(bytes.clone().now_or_never()),
        }
        let range = frame.offset..frame.offset + len as u64;
        Window { range, bytes }
    }
}

impl ShardReader for ReadAheadReader {
    fn read(&self, mut frame: ShardRead) -> DriveFuture<Bytes> {
        if self.mode == Mode::Off {
            return read(&self.readers, self.drive_index, frame);
        }
        frame.direct = self.mode == Mode::Direct;
        let readers = Arc::clone(&self.readers);
        let drive_index = self.drive_index;
        let window = self.window_for(frame);
        let mode = self.mode;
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
                    read(&readers, drive_index, frame).await
                }
                // The window may have been requested long ago, while its node was unreachable.
                Err(_) if mode == Mode::Remote => read(&readers, drive_index, frame).await,
                Err(error) => Err(error),
            }
        })
    }
}

fn read(readers: &ShardReaders, drive_index: usize, read: ShardRead) -> DriveFuture<Bytes> {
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
        let reader = ReadAheadReader::new(&readers, 0, FILE_LEN, Mode::Direct);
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
        assert_eq!(*reads.lock(), [4, 4, 2, 1, 1, 1, 1]);
    }
}
