//! The progress and counters of the queue's targets.

use types::{Epoch, Slot, Timestamp};

use crate::protocol::queue::TargetId;

/// What one node has yet to deliver to some targets, at one instant.
#[derive(Debug, Clone)]
pub struct QueueProgress {
    /// The slots whose entries the node has loaded, and the leases under which it has.
    pub leases: Vec<(Slot, Epoch)>,
    /// The number of pending entries.
    pub pending: u64,
    /// No pending entry or unreported overflow is older than this. `None` if there is none.
    pub oldest: Option<Timestamp>,
    /// The targets that have dead letters, and their number.
    pub dead_letters: Vec<(TargetId, u64)>,
}

/// The backlog of a target, and its counters since the process started.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TargetStats {
    /// The target.
    pub target: TargetId,
    /// Its name. Empty if it has been removed.
    pub name: String,
    /// Entries that are waiting or in flight.
    pub pending: u64,
    /// When the oldest of them was queued, rounded down to a second.
    pub oldest: Option<Timestamp>,
    /// The highest number of pending entries that one owner has on one node.
    pub owner_pending_max: u64,
    /// The pending entries and dead letters of all owners but the largest, on the fullest node.
    pub shared: u64,
    /// Entries that the target kept refusing. They are not pending.
    pub dead_letters: u64,
    /// Entries that the target has acknowledged.
    pub delivered: u64,
    /// Failed attempts, which are repeated.
    pub failed: u64,
    /// Entries that can never be delivered.
    pub rejected: u64,
    /// Entries that did not fit in the backlog or were purged.
    pub dropped: u64,
    /// Changes that failed because the backlog was full.
    pub refused: u64,
    /// Whether deliveries pause because the target is down.
    pub is_unavailable: bool,
    /// The cause of the last failed attempt or rejected entry.
    pub last_error: Option<String>,
}
