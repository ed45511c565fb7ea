//! The interface through which the admin API manages notification targets.

use admin_types::events::{EventStatus, TargetStatus};
use notify::{Notifier, QueueAction, QueueReport, QueueSelection};

use crate::deployment::AdminFuture;

/// Access to the notification targets and their backlogs.
pub trait EventControl {
    /// Returns this node's notifier.
    fn notifier(&self) -> &Notifier;

    /// Returns the status of the targets on this node.
    fn local_event_targets(&self) -> AdminFuture<Vec<TargetStatus>>;

    /// Returns the status of the targets, summed over the nodes that respond.
    fn event_status(&self) -> AdminFuture<EventStatus>;

    /// Lists, retries or discards undelivered events on all nodes.
    ///
    /// # Errors
    ///
    /// Returns the reason if the action may have missed some events.
    fn manage_events(
        &self,
        action: QueueAction,
        selection: QueueSelection,
    ) -> AdminFuture<Result<QueueReport, String>>;
}
