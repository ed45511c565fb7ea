//! The other processes that share the drives, as this room sees them: whoever holds a slot can be
//! asked to do what only its holder may do.

use std::future::{Future, ready};
use std::pin::Pin;

use bytes::Bytes;
use types::Slot;

/// An answer to an errand that is on its way.
pub type ForwardFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Why an errand brought no answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ForwardError {
    /// It was surely not done: it reached nobody, or was refused. It may be sent again.
    NotExecuted(String),
    /// It may have been done, or still be. It is not sent again.
    OutcomeUnknown(String),
}

/// The way to the processes that hold slots. What it carries is made by one store and answered by
/// another one's [`Store::answer`](crate::Store::answer).
pub trait ForwardTransport: Send + Sync + 'static {
    /// Sends an errand once to the process that holds the slot by now. It may take as long as a write
    /// does: some 45 seconds.
    fn send(&self, slot: Slot, request: Bytes) -> ForwardFuture<Result<Bytes, ForwardError>>;

    /// Asks every other living node.
    fn broadcast(&self, request: Bytes) -> ForwardFuture<Vec<Result<Bytes, ForwardError>>>;

    /// Whether there is no other process, and never will be.
    fn is_standalone(&self) -> bool {
        false
    }

    /// Returns once the store was told all grants and admissions that the ledger had committed at the
    /// time of the call, or with `false` when that takes too long. A drive that refuses a lease may know of an
    /// admission before this process does; without this the lease is given up for nothing.
    fn catch_up(&self) -> ForwardFuture<bool> {
        Box::pin(ready(true))
    }
}

/// There is no other process.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoPeers;

impl ForwardTransport for NoPeers {
    fn is_standalone(&self) -> bool {
        true
    }

    fn send(&self, _: Slot, _: Bytes) -> ForwardFuture<Result<Bytes, ForwardError>> {
        Box::pin(ready(Err(ForwardError::OutcomeUnknown(
            "there is no other process".into(),
        ))))
    }

    fn broadcast(&self, _: Bytes) -> ForwardFuture<Vec<Result<Bytes, ForwardError>>> {
        Box::pin(ready(Vec::new()))
    }
}
