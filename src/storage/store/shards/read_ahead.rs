//! Reads several frames of a shard file at once, for sequential readers.
//!
//! Heal and scrub bypass the page cache, because a scrub must verify what is on disk and the data
//! is not reused. That disables the kernel's read-ahead, and single frames are too short for a
//! spinning disk. Their windows end at block boundaries, so that no block is read twice.
//!
//! Downloads combine frames wherever a read has to wait: for another node, each request costs more
//! CPU time than a small frame does (decision 0064), and a disk needs long reads. Frames in the
//! local page cache are read one by one, so that they are still in the CPU cache when they are used.

use std::future::ready;
use std::io::ErrorKind;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use drive::{DriveFuture, Error, ShardRead, ShardReader};
use erasure::{BLOCK_LEN, Layout};
use futures_util::future::Shared;
use futures_util::{FutureExt, TryFutureExt};
use parking_lot::Mutex;
use quorum::DriveMask;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use types::DataId;

use crate::encoding::buffers::ALIGNMENT;
use crate::idle_cores::MAX_JOBS;
use crate::set::{BufferBudget, ErasureSet};
use crate::shards::{ExtentReader, ShardReaders};

/// The size of a window in bytes, and the unit of a [`BufferBudget`]. A scrub rounds it up to whole
/// frames. A download rounds it down.
const WINDOW_LEN: usize = 1 << 20;
/// The size of a download's first window, before it is rounded up to whole frames. Each further one
/// is twice as long, so a client that stalls or disconnects early costs little.
pub(super) const MIN_WINDOW_LEN: usize = 256 << 10;
/// How far apart the frames are that a reader requests concurrently.
const MAX_REORDER: u64 = MAX_JOBS as u64;

/// The stripes of an extent that will be read.
pub(super) struct PlannedExtent {
    pub(super) data: DataId,
    pub(super) layout: Layout,
    pub(super) stripes: Range<u64>,
}

/// Reads ahead through a sequence of extents. Their planned stripes are numbered consecutively.
pub(super) struct ReadAhead {
    readers: ShardReaders,
    /// Each extent, with the number of its first planned stripe.
    extents: Vec<(u64, PlannedExtent)>,
    purpose: Purpose,
    drives: Vec<Mutex<DriveWindows>>,
}

enum Purpose {
    /// Windows have a fixed size and bypass the page cache. Their memory is reserved in advance.
    Repair {
        window_frames: u64,
        _permit: Option<OwnedSemaphorePermit>,
    },
    /// Each window takes its bytes from `memory`. Without them, frames are read one by one.
    Download {
        memory: Arc<Semaphore>,
        remote: DriveMask,
    },
}

/// The read-ahead on one drive.
#[derive(Default)]
struct DriveWindows {
    /// The windows with unread frames: normally one in use and one in flight.
    windows: Vec<Window>,
    /// The size of the next window in bytes. Below [`MIN_WINDOW_LEN`], none is read.
    next_len: usize,
    /// The number of the frame after the last window.
    end: u64,
    last_read: Option<u64>,
}

/// A requested range of frames. If a stripe completes without it, the read continues and serves the
/// next stripe.
#[derive(Clone)]
struct Window {
    frames: Range<u64>,
    unread: u64,
    /// The file offset of `bytes`.
    offset: u64,
    bytes: Shared<DriveFuture<Bytes>>,
    /// The start of the first frame, if the previous window has read it.
    head: Option<Shared<DriveFuture<Bytes>>>,
}

impl Window {
    /// Returns a copy of the bytes from the file offset `start` on.
    fn tail(&self, start: u64) -> Shared<DriveFuture<Bytes>> {
        let pos = usize::try_from(start - self.offset).unwrap_or(usize::MAX);
        let copy = move |bytes: Bytes| Bytes::copy_from_slice(bytes.get(pos..).unwrap_or_default());
        self.bytes.clone().map_ok(copy).boxed().shared()
    }

    /// Returns one of the frames. It is too short if the drive's response was.
    async fn into_frame(self, frame: ShardRead) -> Result<Bytes, Error> {
        let bytes = self.bytes.await?;
        let pos = |offset: u64| {
            let pos = usize::try_from(offset.saturating_sub(self.offset));
            pos.unwrap_or(usize::MAX).min(bytes.len())
        };
        let rest = bytes.slice(pos(frame.offset)..pos(frame.offset + frame.len as u64));
        if frame.offset >= self.offset {
            return Ok(rest);
        }
        // Without its head, the frame is read again alone.
        let head = self.head.ok_or(Error::Io(ErrorKind::NotFound))?.await?;
        Ok(Bytes::from([&head[..], &rest[..]].concat()))
    }
}

/// The bytes of a window, which count against the budget until their last slice is dropped.
struct ChargedBytes {
    bytes: Bytes,
    _permit: Option<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for ChargedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl ExtentReader {
    /// Enables read-ahead for a sequential read of all stripes. Waits until `budget` has capacity.
    pub(crate) async fn with_read_ahead(self, budget: &BufferBudget) -> Self {
        // Each drive has one window in use and one in flight, so that it reads without a pause.
        let bytes = self.layout.file_len().min(2 * WINDOW_LEN as u64) * self.readers.len() as u64;
        let windows = bytes.div_ceil(WINDOW_LEN as u64);
        let permit = Arc::clone(&budget.0).acquire_many_owned(u32::try_from(windows).unwrap_or(1));
        let frames = WINDOW_LEN.div_ceil(self.layout.frame_len(0).max(1));
        self.with_repair_windows(frames as u64, permit.await.ok())
    }

    /// Like [`Self::with_read_ahead`], with windows of this many frames whose memory is reserved.
    pub(super) fn with_repair_windows(
        mut self,
        window_frames: u64,
        _permit: Option<OwnedSemaphorePermit>,
    ) -> Self {
        self.has_long_reads = self.layout.stripes() > 1;
        let extent = PlannedExtent {
            data: self.data,
            layout: self.layout,
            stripes: 0..self.layout.stripes(),
        };
        self.readers = ReadAhead::new(
            self.readers,
            [extent],
            Purpose::Repair {
                window_frames,
                _permit,
            },
        )
        .readers_of(0);
        self
    }
}

impl ReadAhead {
    /// Creates the read-ahead of a download.
    pub(super) fn for_download(
        set: &ErasureSet,
        readers: ShardReaders,
        extents: impl IntoIterator<Item = PlannedExtent>,
    ) -> Arc<Self> {
        let purpose = Purpose::Download {
            memory: Arc::clone(&set.downloads.window_memory),
            remote: set.remote_drives(),
        };
        Self::new(readers, extents, purpose)
    }

    fn new(
        readers: ShardReaders,
        extents: impl IntoIterator<Item = PlannedExtent>,
        purpose: Purpose,
    ) -> Arc<Self> {
        let mut end = 0;
        let number = |extent: PlannedExtent| {
            let first = end;
            end += extent.stripes.end.saturating_sub(extent.stripes.start);
            (first, extent)
        };
        let drive = |index| {
            let next_len = match &purpose {
                Purpose::Download { remote, .. } if !remote.contains(index) => 0,
                _ => MIN_WINDOW_LEN,
            };
            Mutex::new(DriveWindows {
                next_len,
                ..DriveWindows::default()
            })
        };
        Arc::new(Self {
            drives: (0..readers.len()).map(drive).collect(),
            extents: extents.into_iter().map(number).collect(),
            readers,
            purpose,
        })
    }

    /// Returns the readers for the extent at an index of the sequence.
    pub(super) fn readers_of(self: &Arc<Self>, extent: usize) -> ShardReaders {
        let reader = |drive| -> Box<dyn ShardReader> {
            Box::new(WindowReader {
                read_ahead: Arc::clone(self),
                extent,
                drive,
            })
        };
        (0..self.readers.len()).map(reader).collect()
    }

    /// Returns the stripes that windows cover in the extent at an index of the sequence.
    pub(super) fn stripes_of(&self, extent: usize) -> Range<u64> {
        let extent = self.extents.get(extent);
        extent.map_or(0..0, |(_, extent)| extent.stripes.clone())
    }

    /// Returns the number of the frame that `read` requests, if that is exactly one planned frame.
    fn frame_number(&self, extent: usize, read: ShardRead) -> Option<u64> {
        let (
            first,
            PlannedExtent {
                layout, stripes, ..
            },
        ) = self.extents.get(extent)?;
        let stripe = read.offset.checked_div(layout.frame_len(0) as u64)?;
        let frame = (layout.frame_offset(stripe), layout.frame_len(stripe));
        let is_planned = stripes.contains(&stripe) && frame == (read.offset, read.len);
        is_planned.then(|| first + (stripe - stripes.start))
    }

    /// Returns the window that contains a frame, if any, and starts reads as necessary.
    fn window_for(&self, drive: usize, frame: u64) -> Option<Window> {
        let state = &mut *self.drives.get(drive)?.lock();
        // A second frame shows that the drive is in regular use, and not just covering for another.
        let last = state.last_read.replace(frame);
        let is_regular = last.is_some_and(|last| last.abs_diff(frame) <= MAX_REORDER);
        if frame >= state.end {
            if !is_regular {
                state.next_len = state.next_len.min(MIN_WINDOW_LEN);
            }
            self.start_window(drive, state, frame);
        }
        let mut windows = state.windows.iter_mut();
        let window = windows.find(|window| window.frames.contains(&frame));
        let window = window.map(|window| {
            window.unread -= 1;
            // The head keeps the previous window in memory, and serves only one frame.
            let head = window.head.take();
            Window {
                head,
                ..window.clone()
            }
        });
        let is_needed = |old: &Window| old.unread > 0 && old.frames.end + MAX_REORDER > frame;
        state.windows.retain(is_needed);
        let window = window?;
        if is_regular && window.frames.end == state.end {
            self.start_window(drive, state, state.end);
        }
        Some(window)
    }

    /// Starts reading the window that begins with `frame`, if there should be one.
    fn start_window(&self, drive: usize, state: &mut DriveWindows, frame: u64) -> Option<()> {
        if state.next_len < MIN_WINDOW_LEN {
            return None;
        }
        let index = self.extents.partition_point(|(first, _)| *first <= frame);
        let (first, extent) = self.extents.get(index.checked_sub(1)?)?;
        let stripe = extent.stripes.start + (frame - first);
        let rest = extent.stripes.contains(&stripe);
        let rest = rest.then_some(stripe..extent.stripes.end)?;
        let frames = self.window_frames(&extent.layout, rest, state.next_len);
        let mut offset = extent.layout.frame_offset(stripe);
        let mut end = extent.layout.frame_offset(stripe + frames);
        let mut head = None;
        if self.is_repair() {
            let align = |offset: u64| offset.next_multiple_of(ALIGNMENT as u64);
            let previous = state.windows.last().filter(|last| last.frames.end == frame);
            if let Some(previous) = previous.filter(|_| align(offset) < end) {
                head = Some(previous.tail(offset));
                offset = align(offset);
            }
            end = align(end).min(extent.layout.file_len());
        }
        let len = u32::try_from(end - offset).ok()?;
        let (_permit, is_remote) = match &self.purpose {
            Purpose::Repair { .. } => (None, false),
            Purpose::Download { memory, remote } => {
                let permit = Arc::clone(memory).try_acquire_many_owned(len).ok()?;
                (Some(permit), remote.contains(drive))
            }
        };
        let bytes = self.read(drive, extent.data, offset, len as usize);
        let bytes = bytes.map_ok(|bytes| Bytes::from_owner(ChargedBytes { bytes, _permit }));
        let bytes = bytes.boxed().shared();
        // The first poll sends the request.
        let has_waited = bytes.clone().now_or_never().is_none();
        if has_waited && !is_remote {
            // Complete the read even if it is no longer awaited: the drive cannot close before then.
            tokio::spawn(bytes.clone().map(drop));
        }
        state.next_len = if has_waited || is_remote || self.is_repair() {
            WINDOW_LEN.min(2 * state.next_len)
        } else {
            state.next_len / 2
        };
        state.end = frame + frames;
        state.windows.push(Window {
            frames: frame..state.end,
            unread: frames,
            offset,
            bytes,
            head,
        });
        Some(())
    }

    /// Returns how many of the `rest` of an extent's frames a window of about `len` bytes has.
    fn window_frames(&self, layout: &Layout, rest: Range<u64>, len: usize) -> u64 {
        let frame_len = layout.frame_len(0).max(1);
        let rest_frames = rest.end - rest.start;
        let memory = match &self.purpose {
            Purpose::Repair { window_frames, .. } => return rest_frames.min(*window_frames),
            Purpose::Download { memory, .. } => memory,
        };
        // The windows of all drives take at most half of the free memory, so they shrink as more
        // downloads run.
        let share = memory.available_permits() / (2 * BLOCK_LEN);
        let frames = len.div_ceil(frame_len).min(share);
        let frames = frames.min(WINDOW_LEN / frame_len);
        let frames = frames.max(MIN_WINDOW_LEN.div_ceil(frame_len)) as u64;
        // A short remainder is not worth a request of its own.
        let rest_len = layout.frame_offset(rest.end) - layout.frame_offset(rest.start);
        if rest_frames <= frames + frames / 2 && rest_len <= WINDOW_LEN as u64 {
            rest_frames
        } else {
            rest_frames.min(frames)
        }
    }

    /// Reads a frame without a window, and enables windows if it has to wait.
    fn read_alone(&self, drive: usize, frame: ShardRead) -> DriveFuture<Bytes> {
        let mut bytes = self.read(drive, frame.data, frame.offset, frame.len);
        if let Some(result) = (&mut bytes).now_or_never() {
            return Box::pin(ready(result));
        }
        if let Some(mut state) = self.drives.get(drive).map(Mutex::lock) {
            state.next_len = state.next_len.max(MIN_WINDOW_LEN);
        }
        bytes
    }

    fn read(&self, drive: usize, data: DataId, offset: u64, len: usize) -> DriveFuture<Bytes> {
        let read = ShardRead {
            data,
            offset,
            len,
            direct: self.is_repair(),
        };
        match self.readers.get(drive) {
            Some(reader) => reader.read(read),
            None => Box::pin(ready(Err(Error::Missing))),
        }
    }

    fn is_repair(&self) -> bool {
        matches!(self.purpose, Purpose::Repair { .. })
    }
}

/// Reads one drive's shard file of one extent.
struct WindowReader {
    read_ahead: Arc<ReadAhead>,
    extent: usize,
    drive: usize,
}

impl ShardReader for WindowReader {
    fn read(&self, frame: ShardRead) -> DriveFuture<Bytes> {
        let (read_ahead, drive) = (Arc::clone(&self.read_ahead), self.drive);
        let number = read_ahead.frame_number(self.extent, frame);
        let Some(window) = number.and_then(|number| read_ahead.window_for(drive, number)) else {
            return read_ahead.read_alone(drive, frame);
        };
        Box::pin(async move {
            let has_other_frames =
                window.frames.end - window.frames.start > 1 || frame.offset < window.offset;
            match window.into_frame(frame).await {
                Ok(bytes) if bytes.len() == frame.len => Ok(bytes),
                Ok(_) => Err(Error::Corrupt("drive returned fewer bytes than requested")),
                // Retry the frame alone, so that a bad sector affects only its own frame.
                Err(Error::Corrupt(_) | Error::Io(_)) if has_other_frames => {
                    read_ahead.read_alone(drive, frame).await
                }
                // The window may have been requested long ago, while its node was unreachable.
                Err(_) if !read_ahead.is_repair() => read_ahead.read_alone(drive, frame).await,
                Err(error) => Err(error),
            }
        })
    }
}

#[cfg(test)]
mod tests;
