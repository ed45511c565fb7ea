//! The interface through which the admin API manages notification targets.

use admin_types::events::{EventStatus, TargetStatus};
use notify::{Notifier, TargetName};

use crate::deployment::AdminFuture;

/// Access to the notification targets and their backlogs.
pub trait EventControl {
    /// Returns this node's notifier.
    fn notifier(&self) -> &Notifier;

    /// Returns the status of the targets on this node.
    fn local_event_targets(&self) -> AdminFuture<Vec<TargetStatus>>;

    /// Returns the status of the targets, summed over the nodes that respond.
    fn event_status(&self) -> AdminFuture<EventStatus>;

    /// Discards the backlog of a target on all nodes, and returns its length.
    ///
    /// # Errors
    ///
    /// Returns the reason if some events may remain.
    fn purge_events(&self, target: &TargetName) -> AdminFuture<Result<u64, String>>;
}
