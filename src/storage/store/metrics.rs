//! The metrics of the store: its counters, and the durable queue by target.

use metrics_page::{Page, Scope, labels};
use types::Timestamp;

use crate::store::Store;

impl Store {
    /// Writes the counters, and this node's backlog for each target that has not been removed.
    pub fn write_metrics(&self, page: &mut Page, now: Timestamp) {
        self.counters().write_metrics(page);
        if !page.covers(&[Scope::Node]) {
            return;
        }
        let targets = self.queue().stats().into_iter();
        let targets = targets.filter(|target| !target.name.is_empty());
        let mut targets = page.rows(targets, |target| labels(&[("target", &target.name)]));
        let help = "Queue entries that this node has not delivered yet.";
        targets.gauge("sarsen_queue_pending_entries", help, |queue| queue.pending);
        let help = "Age of the oldest entry that this node has not delivered yet, or 0.";
        targets.gauge("sarsen_queue_oldest_entry_age_seconds", help, |queue| {
            let oldest = queue.oldest.unwrap_or(now);
            now.as_secs().saturating_sub(oldest.as_secs())
        });
        let help = "0 while deliveries pause because the target is unavailable, otherwise 1.";
        targets.gauge("sarsen_queue_target_up", help, |queue| {
            !queue.is_unavailable
        });
        let help = "Queue entries that the target acknowledged.";
        targets.counter("sarsen_queue_delivered_total", help, |queue| {
            queue.delivered
        });
        let help = "Failed attempts to deliver a queue entry. They are repeated.";
        targets.counter("sarsen_queue_failed_total", help, |queue| queue.failed);
        let help = "Queue entries that were removed because they can never be delivered.";
        targets.counter("sarsen_queue_rejected_total", help, |queue| queue.rejected);
        let help = "Queue entries that were purged, or did not fit in the target's backlog.";
        targets.counter("sarsen_queue_dropped_total", help, |queue| queue.dropped);
        let help = "Writes that failed because the target's backlog was full.";
        targets.counter("sarsen_queue_refused_total", help, |queue| queue.refused);
    }
}
