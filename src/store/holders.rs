//! The other processes that share the drives, as this room sees them: whoever holds a slot can be
//! asked to do what only its holder may do.

use std::future::{Future, ready};
use std::pin::Pin;

use bytes::Bytes;
use types::Slot;

/// An answer to an errand that is on its way.
pub type Sending<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Why an errand brought no answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Sent {
    /// It was surely not done: it reached nobody, or was refused. It may be sent again.
    NotOrdered(String),
    /// It may have been done, or still be. It is not sent again.
    Unknown(String),
}

/// The way to the processes that hold slots. What it carries is made by one store and answered by
/// another one's [`Store::answer`](crate::Store::answer).
pub trait Holders: Send + Sync + 'static {
    /// Sends an errand once to the process that holds the slot by now. It may take as long as a write
    /// does: some 45 seconds.
    fn send(&self, slot: Slot, errand: Bytes) -> Sending<Result<Bytes, Sent>>;

    /// Asks every other living node.
    fn send_all(&self, errand: Bytes) -> Sending<Vec<Result<Bytes, Sent>>>;

    /// Whether there is no other process, and never will be.
    fn are_none(&self) -> bool {
        false
    }

    /// Returns once the store was told all grants and admissions that the ledger had committed at the
    /// time of the call, or with `false` when that takes too long. A drive that refuses a lease may know of an
    /// admission before this process does; without this the lease is given up for nothing.
    fn catch_up(&self) -> Sending<bool> {
        Box::pin(ready(true))
    }
}

/// There is no other process.
#[derive(Debug, Clone, Copy, Default)]
pub struct Nobody;

impl Holders for Nobody {
    fn are_none(&self) -> bool {
        true
    }

    fn send(&self, _: Slot, _: Bytes) -> Sending<Result<Bytes, Sent>> {
        Box::pin(ready(Err(Sent::Unknown(
            "there is no other process".into(),
        ))))
    }

    fn send_all(&self, _: Bytes) -> Sending<Vec<Result<Bytes, Sent>>> {
        Box::pin(ready(Vec::new()))
    }
}
