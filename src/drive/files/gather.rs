//! Coalesces the small frames of a shard file into large writes.
//!
//! With twelve data shards a frame is 85 KiB, and waking a thread to write it costs far more than
//! copying it. Frames are copied instead of referenced, because a frame keeps its whole stripe in
//! memory while other uploads wait for that memory.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;

use super::aligned::{ALIGNMENT, AlignedBuffer, HUGE_PAGE_LEN};

/// Larger frames are written directly.
const MAX_GATHERED_FRAME_LEN: usize = 384 << 10;

/// A stack of idle buffers. `None` stands for a buffer that has not been allocated yet.
pub(super) type FreeList = Mutex<Vec<Option<AlignedBuffer>>>;

/// The gather buffers of one drive, which are freed once no stager or writer thread remains.
///
/// If all are in use, frames are written individually, so that a slow client cannot block other
/// uploads.
#[derive(Debug)]
pub(super) struct GatherPool {
    count: usize,
    free: Mutex<Weak<FreeList>>,
}

impl GatherPool {
    /// Creates a pool of at most `count` buffers.
    pub(super) fn new(count: usize) -> Self {
        let free = Mutex::default();
        Self { count, free }
    }

    /// Returns a gatherer for a new file.
    pub(super) fn gatherer(&self) -> Gatherer {
        let mut weak = self.free.lock();
        let allocate = || Arc::new(Mutex::new((0..self.count).map(|_| None).collect()));
        let free = weak.upgrade().unwrap_or_else(allocate);
        *weak = Arc::downgrade(&free);
        Gatherer {
            free,
            current: None,
            offset: 0,
        }
    }
}

/// Buffered frames, with the same alignment in memory as they will have in the file.
struct GatherBuffer {
    /// `None` once the buffer has been returned.
    buffer: Option<AlignedBuffer>,
    /// Bytes of padding before the first frame.
    padding: usize,
    free: Arc<FreeList>,
}

impl AsRef<[u8]> for GatherBuffer {
    fn as_ref(&self) -> &[u8] {
        let buffer = self.buffer.as_ref();
        buffer.map_or(&[], |buffer| &buffer.content()[self.padding..])
    }
}

impl Drop for GatherBuffer {
    fn drop(&mut self) {
        self.free.lock().push(self.buffer.take());
    }
}

/// Gathers the frames of one file.
pub(super) struct Gatherer {
    free: Arc<FreeList>,
    current: Option<GatherBuffer>,
    /// Total bytes received.
    offset: usize,
}

impl Gatherer {
    /// Adds frames, and returns the chunks that are ready to be written, in order.
    pub(super) fn add(&mut self, frames: Bytes) -> [Option<Bytes>; 2] {
        let offset = self.offset;
        self.offset = offset.wrapping_add(frames.len());
        // Many files have only one frame, so the first is never copied.
        if offset == 0 || frames.len() > MAX_GATHERED_FRAME_LEN {
            return [self.take(), Some(frames)];
        }
        if self.try_buffer(&frames) {
            return [None, None];
        }
        let full = self.take();
        self.current = self.acquire(offset % ALIGNMENT);
        [full, (!self.try_buffer(&frames)).then_some(frames)]
    }

    /// Returns a reference that keeps the buffers allocated for later files. A new buffer initially
    /// costs more than it saves.
    pub(super) fn buffers(&self) -> Arc<FreeList> {
        Arc::clone(&self.free)
    }

    /// Takes the frames gathered so far.
    pub(super) fn take(&mut self) -> Option<Bytes> {
        self.current.take().map(Bytes::from_owner)
    }

    /// Copies `frames` into the current buffer. Returns `false` if there is none or they do not
    /// fit.
    fn try_buffer(&mut self, frames: &[u8]) -> bool {
        let buffer = self
            .current
            .as_mut()
            .and_then(|current| current.buffer.as_mut());
        let buffer = buffer.filter(|buffer| buffer.content().len() + frames.len() <= HUGE_PAGE_LEN);
        buffer.is_some_and(|buffer| buffer.fill(frames).is_empty())
    }

    fn acquire(&self, padding: usize) -> Option<GatherBuffer> {
        let idle = self.free.lock().pop()?;
        let mut buffer = idle.unwrap_or_else(|| AlignedBuffer::new(HUGE_PAGE_LEN));
        buffer.clear();
        buffer.fill(&[0; ALIGNMENT][..padding]);
        Some(GatherBuffer {
            buffer: Some(buffer),
            padding,
            free: Arc::clone(&self.free),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the writes for `count` frames of a code with twelve data shards.
    fn writes(buffers: &GatherPool, count: u8) -> Vec<Bytes> {
        let frames: Vec<Bytes> = (0..count).map(|index| vec![index; 87_414].into()).collect();
        let mut gatherer = buffers.gatherer();
        let ready = frames.iter().flat_map(|frame| gatherer.add(frame.clone()));
        let mut writes: Vec<Bytes> = ready.flatten().collect();
        writes.extend(gatherer.take());
        assert!(writes.concat() == frames.concat());
        writes
    }

    #[test]
    fn small_frames_become_few_aligned_writes() {
        let writes = writes(&GatherPool::new(6), 64);
        assert_eq!(writes.len(), 4);
        let mut offset = writes[0].len();
        for write in &writes[1..] {
            assert_eq!(write.as_ptr().addr() % ALIGNMENT, offset % ALIGNMENT);
            offset += write.len();
        }
    }

    #[test]
    fn passes_frames_through_when_exhausted_and_frees_unused_pool() {
        let buffers = GatherPool::new(6);
        let mut unwritten = writes(&buffers, 200);
        assert_eq!(writes(&buffers, 5).len(), 5);
        unwritten.remove(1);
        assert_eq!(writes(&buffers, 5).len(), 2);
        drop(unwritten);
        assert!(buffers.free.lock().upgrade().is_none());
    }
}
