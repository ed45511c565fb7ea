//! The metrics of bucket notifications.

use admin_types::events::TargetStatus;
use metrics_page::{Page, Scope, labels};
use store::Store;

use crate::notifier::Notifier;

impl Notifier {
    /// Writes the listeners, and the targets that are configured or have a backlog.
    pub fn write_metrics(&self, page: &mut Page, store: &Store) {
        if !page.covers(&[Scope::Cluster, Scope::Node]) {
            return;
        }
        let listeners = self.listeners();
        let help = "Open event streams that subscribe to this node.";
        page.gauge("sarsen_notify_listeners", help, listeners.count());
        let name = "sarsen_notify_listener_missed_total";
        let help = "Events that listeners missed because they read too slowly.";
        page.counter(name, help, listeners.missed_events());

        let targets = self.status(store);
        let sum = |value: fn(&TargetStatus) -> u64| targets.iter().map(value).sum::<u64>();
        let sent_help = "Events that a target acknowledged.";
        let name = "minio_notify_events_sent_total";
        page.counter(name, sent_help, sum(|target| target.sent));
        let failed_help = "Failed deliveries of queued events, which are retried.";
        let name = "minio_notify_events_errors_total";
        page.counter(name, failed_help, sum(|target| target.failed));
        let dropped_help = "Events that will never be delivered.";
        let name = "minio_notify_events_skipped_total";
        page.counter(name, dropped_help, sum(|target| target.dropped));
        let name = "minio_notify_current_send_in_progress";
        page.gauge(name, "Events in flight.", sum(|target| target.sending));

        let mut rows = page.rows(&targets, |target| {
            labels(&[("target_id", &target.id), ("target_name", &target.kind)])
        });
        let name = "minio_notify_target_total_events";
        rows.counter(name, sent_help, |target| target.sent);
        let name = "minio_notify_target_failed_events";
        rows.counter(name, failed_help, |target| target.failed);
        let name = "sarsen_notify_target_dropped_total";
        rows.counter(name, dropped_help, |target| target.dropped);
        let name = "minio_notify_target_current_send_in_progress";
        rows.gauge(name, "Events in flight.", |target| target.sending);
        let name = "minio_notify_target_queue_length";
        rows.gauge(name, "Events in this node's backlog.", |target| {
            target.backlog
        });
        let name = "sarsen_notify_target_queue_limit";
        let help = "Limit of each owner's backlog on this node.";
        rows.gauge(name, help, |target| match target.queue_limit {
            0 => u64::MAX,
            limit => limit,
        });
        let name = "sarsen_notify_target_oldest_event_seconds";
        let help = "Age of the oldest event in this node's backlog.";
        rows.gauge(name, help, |target| target.oldest_seconds);
        let name = "sarsen_notify_target_dead_letters";
        let help = "Events that the target kept refusing, and that wait for a retry or purge.";
        rows.gauge(name, help, |target| target.dead_letters);
        let name = "sarsen_notify_target_denied_total";
        let help = "Events that were skipped because the target does not allow their bucket.";
        rows.counter(name, help, |target| target.denied);
    }
}
