//! The interface of the consumers that drain the queue.

use std::future::ready;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use types::{BucketId, ObjectKey, Timestamp};

/// An entry that is being delivered.
#[derive(Debug, Clone)]
pub struct QueuedEntry {
    /// The object's bucket, which may have been deleted since.
    pub bucket: BucketId,
    /// The object key.
    pub key: ObjectKey,
    /// Wall-clock time of the change.
    pub queued_at: Timestamp,
    /// How often its delivery ended in [`DeliveryOutcome::Retry`] under the current lease.
    pub attempts: u32,
    /// Whether it is a dead letter. Later changes of its key may then have been delivered.
    pub is_dead_letter: bool,
    /// The content of [`NewEntry::payload`](crate::NewEntry::payload).
    pub payload: Bytes,
}

/// The result of delivering one entry. The texts are logged and shown to operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeliveryOutcome {
    /// The target has acknowledged the entry.
    Delivered,
    /// The target is down. All of its deliveries pause.
    Unavailable(String),
    /// This entry failed and is tried again later. Only the later entries of its key wait.
    Retry(String),
    /// Like `Retry`, but the target objects to this particular entry. If that repeats, the entry
    /// becomes a dead letter.
    Refused(String),
    /// Delivery failed, and the entry is kept as a dead letter immediately.
    Deferred {
        /// Why it failed.
        reason: String,
        /// Identifies what its delivery achieves. The entry replaces the earlier dead letters of
        /// its key that have the same subject.
        subject: u64,
    },
    /// The entry can never be delivered. It is removed.
    Rejected(String),
}

/// How many entries one node passes to a consumer at a time.
#[derive(Debug, Clone, Copy)]
pub struct DeliveryLimits {
    /// The maximum number of entries per call.
    pub batch_len: usize,
    /// The maximum number of concurrent calls.
    pub concurrency: usize,
}

/// Delivers the entries of one target.
pub trait QueueConsumer: Send + Sync + 'static {
    /// Returns the limits for calls of [`Self::deliver`].
    fn limits(&self) -> DeliveryLimits;

    /// Returns how many dead letters one owner may have on one node. Further refused entries stay
    /// in the backlog.
    fn dead_letters_max(&self) -> u64 {
        0
    }

    /// Returns whether the queue retries dead letters automatically.
    ///
    /// The delay starts at one hour and doubles up to one day. A change of the leaseholder or
    /// consumer also triggers a retry.
    fn retries_dead_letters(&self) -> bool {
        false
    }

    /// Delivers entries and returns their outcomes in the same order. An entry without one is
    /// retried.
    ///
    /// All entries in flight have different keys. The queue sets no deadline.
    fn deliver<'a>(&'a self, entries: &'a [QueuedEntry]) -> BoxFuture<'a, Vec<DeliveryOutcome>>;

    /// Reports that committed changes have no entry, because of
    /// [`WhenFull::Drop`](crate::WhenFull::Drop) or because the drives have lost it. The call is
    /// repeated, on another node if necessary, until it returns `true`.
    fn handle_overflow(&self) -> BoxFuture<'_, bool> {
        Box::pin(ready(true))
    }

    /// Reports that a deferred entry does not fit among the dead letters. It is removed if this
    /// returns `true`, and otherwise stays pending.
    fn give_up<'a>(&'a self, _entry: &'a QueuedEntry) -> BoxFuture<'a, bool> {
        Box::pin(ready(false))
    }
}
