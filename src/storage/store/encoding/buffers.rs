//! The buffer of a batch of blocks: from the process's upload pool, or on the heap.

use std::sync::Arc;

use bytes::Bytes;
use drive::{UploadBuffer, UploadPool};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::error::{Cause, Error};

/// The alignment of pooled buffers in bytes, as required for direct I/O.
pub(crate) const ALIGNMENT: usize = 4096;

/// A byte buffer. A pooled one returns to its pool when its last view is dropped.
pub(crate) enum Buffer {
    Heap(Vec<u8>),
    Pooled(UploadBuffer),
    Inline(InlineBuffer),
}

/// Limits the memory of large inline objects, with one permit per byte. Clones share the limit.
///
/// Their buffers live until the last drive has committed them. They are not taken from the upload
/// pool, because a commit can itself wait for that pool.
#[derive(Clone)]
pub(crate) struct InlineBudget(Arc<Semaphore>);

impl InlineBudget {
    pub(crate) fn new(bytes: u64) -> Self {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        Self(Arc::new(Semaphore::new(bytes.min(Semaphore::MAX_PERMITS))))
    }

    /// Allocates `len` bytes, unless that would exceed the limit.
    pub(crate) fn try_allocate(&self, len: usize) -> Option<Buffer> {
        let permit = Arc::clone(&self.0).try_acquire_many_owned(u32::try_from(len).ok()?);
        Some(Buffer::Inline(InlineBuffer {
            _permit: permit.ok()?,
            bytes: vec![0; len],
        }))
    }
}

/// Heap memory that counts against an [`InlineBudget`].
pub(crate) struct InlineBuffer {
    _permit: OwnedSemaphorePermit,
    bytes: Vec<u8>,
}

impl AsRef<[u8]> for InlineBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Buffer {
    /// Waits for a buffer of `len` bytes from the pool. Its content is initialized but arbitrary.
    pub(crate) async fn pooled(pool: &UploadPool, len: usize) -> Result<Self, Error> {
        let buffer = pool.acquire(len).await.map(Self::Pooled);
        buffer.map_err(|_| Error::Unavailable(Cause::OutOfMemory))
    }

    /// Allocates a buffer on the heap, for small objects and slow uploads.
    pub(crate) fn unpooled(len: usize) -> Self {
        Self::Heap(vec![0; len])
    }

    /// Returns whether this buffer belongs to a pool that has none left.
    pub(crate) fn is_pool_exhausted(&self) -> bool {
        matches!(self, Self::Pooled(buffer) if buffer.is_pool_exhausted())
    }

    /// Copies the first `len` bytes to a heap buffer, and returns the original to the pool.
    pub(crate) fn move_to_heap(&mut self, len: usize) {
        let mut heap = Self::unpooled(self.as_mut().len());
        let pairs = heap.as_mut().iter_mut().zip(self.as_mut());
        pairs.take(len).for_each(|(heap, pooled)| *heap = *pooled);
        *self = heap;
    }

    /// Returns the content.
    pub(crate) fn as_mut(&mut self) -> &mut [u8] {
        match self {
            Self::Heap(bytes) | Self::Inline(InlineBuffer { bytes, .. }) => bytes,
            Self::Pooled(buffer) => buffer.as_mut(),
        }
    }

    /// Converts the buffer into shareable bytes without copying.
    pub(crate) fn freeze(self) -> Bytes {
        match self {
            Self::Heap(bytes) => Bytes::from(bytes),
            Self::Pooled(buffer) => Bytes::from_owner(buffer),
            Self::Inline(buffer) => Bytes::from_owner(buffer),
        }
    }
}
