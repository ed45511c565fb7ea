//! Short frames of one shard file, gathered for one long write.
//!
//! With twelve data shards a frame has 85 KiB, and to wake a thread for a direct write of it costs many times what a
//! copy does. They are copied rather than kept: a frame holds its whole stripe in memory, for which other uploads wait.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;

use super::aligned::{ALIGNMENT, AlignedBuffer, HUGE_PAGE_LEN};

/// Longer frames are worth a write of their own.
const MAX_GATHERED_FRAME_LEN: usize = 384 << 10;

/// The buffers that are not in use, the last used one last; `None` for those that were never needed.
pub(super) type FreeList = Mutex<Vec<Option<AlignedBuffer>>>;

/// The buffers of one drive, which go with the last of its stages and writer threads. Who finds none writes frame by frame: nobody
/// waits for a slow client.
#[derive(Debug)]
pub(super) struct GatherPool {
    count: usize,
    free: Mutex<Weak<FreeList>>,
}

impl GatherPool {
    /// So many at most.
    pub(super) fn new(count: usize) -> Self {
        let free = Mutex::default();
        Self { count, free }
    }

    /// For a file that begins.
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

/// Frames in a buffer, which lie in memory as they will in the file.
struct GatherBuffer {
    /// `None` once it is given back.
    buffer: Option<AlignedBuffer>,
    /// What lies before the first.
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
    /// Bytes that came so far.
    offset: usize,
}

impl Gatherer {
    /// Takes the next frames, and gives what is to be written now, in its order.
    pub(super) fn add(&mut self, frames: Bytes) -> [Option<Bytes>; 2] {
        let offset = self.offset;
        self.offset = offset.wrapping_add(frames.len());
        // The first frame is the only one of many files.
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

    /// While somebody has this, buffers stay for the next file: a fresh one costs more than it saves at first.
    pub(super) fn buffers(&self) -> Arc<FreeList> {
        Arc::clone(&self.free)
    }

    /// What is gathered so far.
    pub(super) fn take(&mut self) -> Option<Bytes> {
        self.current.take().map(Bytes::from_owner)
    }

    /// Copies frames if there is room for them, and says so.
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

    /// What is written for so many frames of a set with twelve data shards.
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
