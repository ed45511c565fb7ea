//! Coalesces the frames of a shard file into large, aligned writes.
//!
//! With twelve data shards a frame is 85 KiB, and waking a thread to write it costs far more than
//! copying it. Frames are copied instead of referenced, because a frame keeps its whole stripe in
//! memory while other uploads wait for that memory.
//!
//! If the pool is short of memory, frames are written individually, so that a slow client cannot
//! block other uploads.

use bytes::Bytes;

use super::aligned::ALIGNMENT;
use super::workers::THREAD_BUFFER_LEN;
use crate::upload_pool::{UNIT_LEN, UploadBuffer, UploadPool};

/// Larger frames are written directly, if they are aligned.
const MAX_GATHERED_FRAME_LEN: usize = 384 << 10;
/// Holds four appends of 512 KiB with their frame headers, at any alignment.
const BUFFER_LEN: usize = UNIT_LEN + 2 * ALIGNMENT;

/// Bytes that are ready to be written.
pub(super) enum Chunk {
    /// Frames in a buffer of the upload pool.
    Gathered(Bytes),
    /// Frames in the caller's memory.
    Borrowed(Bytes),
}

/// Buffered frames, with the same alignment in memory as they will have in the file.
struct GatherBuffer {
    buffer: UploadBuffer,
    /// The range of `buffer` that holds frames.
    start: usize,
    end: usize,
}

/// Gathers the frames of one file.
pub(super) struct Gatherer {
    pool: UploadPool,
    current: Option<GatherBuffer>,
    /// Total bytes received.
    offset: usize,
}

impl Gatherer {
    pub(super) fn new(pool: UploadPool) -> Self {
        Self {
            pool,
            current: None,
            offset: 0,
        }
    }

    /// Adds frames, and returns the chunks that are ready to be written, in order.
    pub(super) fn add(&mut self, frames: Bytes) -> [Option<Chunk>; 2] {
        let offset = self.offset;
        self.offset = offset.wrapping_add(frames.len());
        if !should_gather(offset, &frames) {
            let gathered = self.take().map(Chunk::Gathered);
            return [gathered, Some(Chunk::Borrowed(frames))];
        }
        if self.try_buffer(&frames) {
            return [None, None];
        }
        let full = self.take().map(Chunk::Gathered);
        let start = offset % ALIGNMENT;
        self.current = self
            .pool
            .try_acquire_optional(BUFFER_LEN)
            .map(|buffer| GatherBuffer {
                buffer,
                start,
                end: start,
            });
        let rest = (!self.try_buffer(&frames)).then_some(Chunk::Borrowed(frames));
        [full, rest]
    }

    /// Takes the frames gathered so far.
    pub(super) fn take(&mut self) -> Option<Bytes> {
        let GatherBuffer { buffer, start, end } = self.current.take()?;
        (start < end).then(|| Bytes::from_owner(buffer).slice(start..end))
    }

    /// Copies `frames` into the current buffer. Returns `false` if there is none or they do not
    /// fit.
    fn try_buffer(&mut self, frames: &[u8]) -> bool {
        let Some(GatherBuffer { buffer, end, .. }) = &mut self.current else {
            return false;
        };
        let Some(free) = buffer.as_mut().get_mut(*end..*end + frames.len()) else {
            return false;
        };
        free.copy_from_slice(frames);
        *end += frames.len();
        true
    }
}

/// Returns whether copying the frames at `offset` of a file saves writes.
fn should_gather(offset: usize, frames: &[u8]) -> bool {
    // Frames from another node are unaligned. A writer thread would copy and write them in pieces.
    let is_aligned = frames.as_ptr().addr() % ALIGNMENT == offset % ALIGNMENT;
    let needs_pieces = !is_aligned && frames.len() + ALIGNMENT > THREAD_BUFFER_LEN;
    // Many files have only one frame, so the first is not gathered for being small.
    needs_pieces || offset > 0 && frames.len() <= MAX_GATHERED_FRAME_LEN
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The frame length of a code with twelve data shards.
    const SMALL_FRAME_LEN: usize = 87_414;

    /// Returns the writes for `count` unaligned frames of `len` bytes.
    fn writes(pool: &UploadPool, count: u8, len: usize) -> Vec<Bytes> {
        let frame = |index| Bytes::from(vec![index; len + 1]).slice(1..);
        let frames: Vec<Bytes> = (0..count).map(frame).collect();
        let mut gatherer = Gatherer::new(pool.clone());
        let ready = frames.iter().flat_map(|frame| gatherer.add(frame.clone()));
        let bytes = |(Chunk::Gathered(bytes) | Chunk::Borrowed(bytes))| bytes;
        let mut writes: Vec<Bytes> = ready.flatten().map(bytes).collect();
        writes.extend(gatherer.take());
        assert!(writes.concat() == frames.concat());
        writes
    }

    #[test]
    fn small_frames_become_few_aligned_writes() {
        let writes = writes(&UploadPool::default(), 64, SMALL_FRAME_LEN);
        assert_eq!(writes.len(), 4);
        let mut offset = writes[0].len();
        for write in &writes[1..] {
            assert_eq!(write.as_ptr().addr() % ALIGNMENT, offset % ALIGNMENT);
            offset += write.len();
        }
    }

    #[test]
    fn large_unaligned_frames_are_gathered_if_they_fit() {
        let pool = UploadPool::default();
        assert_eq!(writes(&pool, 6, 524_320).len(), 2);
        assert_eq!(writes(&pool, 8, 6 * SMALL_FRAME_LEN).len(), 2);
        assert_eq!(writes(&pool, 2, BUFFER_LEN + 2).len(), 2);
    }

    #[test]
    fn passes_frames_through_when_pool_is_short() {
        let pool = UploadPool::new(0);
        let mut unwritten = writes(&pool, 200, SMALL_FRAME_LEN);
        assert_eq!(writes(&pool, 5, SMALL_FRAME_LEN).len(), 5);
        unwritten.remove(1);
        assert_eq!(writes(&pool, 5, SMALL_FRAME_LEN).len(), 2);
        drop(unwritten);
        assert_eq!(pool.used(), 0);
    }
}
