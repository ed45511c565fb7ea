//! Encodes the batches of an upload on other threads while cores are idle.
//!
//! Otherwise the upload's task encodes each piece as it arrives. That costs less CPU time, because
//! the piece is in the cache of that core.

use std::collections::VecDeque;
use std::sync::Arc;

use erasure::BLOCK_LEN;
use futures_util::future::Either;
use tokio::sync::Semaphore;
use tokio::task::{JoinHandle, spawn_blocking};

use crate::encoding::block::{BlockBatch, EncodedBlock};
use crate::error::{Cause, Error};
use crate::idle_cores::{IdleCores, MAX_JOBS};

/// Limits the received data that waits for another thread, with one permit per block. Clones share
/// the limit.
#[derive(Clone)]
pub(crate) struct HandoffBudget(Arc<Semaphore>);

impl HandoffBudget {
    pub(crate) fn new(bytes: u64) -> Self {
        let blocks = usize::try_from(bytes).unwrap_or(usize::MAX) / BLOCK_LEN;
        Self(Arc::new(Semaphore::new(blocks)))
    }

    /// Defers the work of an empty batch, if there are idle cores and memory for its data.
    pub(crate) fn try_defer(&self, cores: &IdleCores, batch: &mut BlockBatch) {
        let blocks = u32::try_from(batch.stripes()).unwrap_or(u32::MAX);
        if cores.has_spare()
            && let Ok(permit) = Arc::clone(&self.0).try_acquire_many_owned(blocks)
        {
            batch.defer(permit);
        }
    }
}

/// The frames of a batch, and the CRC of its data.
type Encoded = (EncodedBlock, u64);

/// The full batches of one upload that its drives have not received yet, in order.
#[derive(Default)]
pub(crate) struct EncodingQueue(VecDeque<Either<Encoded, JoinHandle<Encoded>>>);

impl EncodingQueue {
    /// Adds a full batch, and starts its deferred work.
    pub(crate) fn push(&mut self, cores: &IdleCores, batch: BlockBatch) {
        self.0.push_back(if batch.is_deferred() {
            let core = cores.occupy();
            Either::Right(spawn_blocking(move || {
                let _core = core;
                batch.encode()
            }))
        } else {
            Either::Left(batch.encode())
        });
    }

    /// Returns the oldest batch, or `None` if the upload can receive more data while that is being
    /// encoded. After a batch that was not deferred, it returns all of them.
    pub(crate) async fn pop(&mut self) -> Result<Option<Encoded>, Error> {
        let must_wait = self.0.len() > MAX_JOBS || matches!(self.0.back(), Some(Either::Left(_)));
        let oldest = self.0.pop_front_if(|oldest| match oldest {
            Either::Left(_) => true,
            Either::Right(thread) => must_wait || thread.is_finished(),
        });
        match oldest {
            None => Ok(None),
            Some(Either::Left(encoded)) => Ok(Some(encoded)),
            Some(Either::Right(thread)) => match thread.await {
                Ok(encoded) => Ok(Some(encoded)),
                Err(_) => Err(Error::Unavailable(Cause::HashFailed)),
            },
        }
    }
}
