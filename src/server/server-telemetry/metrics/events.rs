//! The metrics of bucket notifications.

use admin_types::events::TargetStatus;
use prometheus::proto::MetricType::{self, COUNTER, GAUGE};

use crate::metrics::page::{Page, sample};

/// The notification targets and event listeners of this node at the moment of a scrape.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EventSnapshot {
    /// The targets that are configured or have a backlog.
    pub targets: Vec<TargetStatus>,
    /// The open event streams of the whole cluster, each of which subscribes to every node.
    pub listeners: u64,
    /// Events that listeners missed because they read too slowly.
    pub missed_by_listeners: u64,
}

/// A metric with one sample per target: name, name of its sum if MinIO has one, type, help text and
/// value.
type TargetFamily = (
    &'static str,
    Option<&'static str>,
    MetricType,
    &'static str,
    fn(&TargetStatus) -> u64,
);

const TARGET_FAMILIES: [TargetFamily; 9] = [
    (
        "minio_notify_target_total_events",
        Some("minio_notify_events_sent_total"),
        COUNTER,
        "Events that a target acknowledged.",
        |target| target.sent,
    ),
    (
        "minio_notify_target_failed_events",
        Some("minio_notify_events_errors_total"),
        COUNTER,
        "Failed deliveries of queued events, which are retried.",
        |target| target.failed,
    ),
    (
        "sarsen_notify_target_dropped_total",
        Some("minio_notify_events_skipped_total"),
        COUNTER,
        "Events that will never be delivered.",
        |target| target.dropped,
    ),
    (
        "minio_notify_target_current_send_in_progress",
        Some("minio_notify_current_send_in_progress"),
        GAUGE,
        "Events in flight.",
        |target| target.sending,
    ),
    (
        "minio_notify_target_queue_length",
        None,
        GAUGE,
        "Events in this node's backlog.",
        |target| target.backlog,
    ),
    (
        "sarsen_notify_target_queue_limit",
        None,
        GAUGE,
        "Limit of each owner's backlog on this node.",
        |target| {
            Some(target.queue_limit)
                .filter(|limit| *limit > 0)
                .unwrap_or(u64::MAX)
        },
    ),
    (
        "sarsen_notify_target_oldest_event_seconds",
        None,
        GAUGE,
        "Age of the oldest event in this node's backlog.",
        |target| target.oldest_seconds,
    ),
    (
        "sarsen_notify_target_dead_letters",
        None,
        GAUGE,
        "Events that the target kept refusing, and that wait for a retry or purge.",
        |target| target.dead_letters,
    ),
    (
        "sarsen_notify_target_denied_total",
        None,
        COUNTER,
        "Events that were skipped because the target does not allow their bucket.",
        |target| target.denied,
    ),
];

impl EventSnapshot {
    pub(super) fn write(&self, page: &mut Page) {
        for (name, sum_name, kind, help, value) in TARGET_FAMILIES {
            let samples = self.targets.iter().map(|target| {
                let labels = [("target_id", &*target.id), ("target_name", &*target.kind)];
                sample(&labels, value(target) as f64)
            });
            page.family(name, kind, help, samples);
            if let Some(name) = sum_name {
                let sum: u64 = self.targets.iter().map(value).sum();
                page.family(name, kind, help, [sample(&[], sum as f64)]);
            }
        }
        let help = "Open event streams that subscribe to this node.";
        page.gauge("sarsen_notify_listeners", help, self.listeners);
        let help = "Events that listeners missed because they read too slowly.";
        page.counter(
            "sarsen_notify_listener_missed_total",
            help,
            self.missed_by_listeners,
        );
    }
}
