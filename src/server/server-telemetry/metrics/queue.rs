//! The metrics of the durable queue, by target.

use std::time::SystemTime;

use prometheus::proto::MetricType::{COUNTER, GAUGE};
use store::TargetStats;
use types::Timestamp;

use crate::metrics::page::{Page, sample};

/// Writes this node's backlog and counters for each target that has not been removed.
pub(crate) fn write(page: &mut Page, targets: &[TargetStats]) {
    let now_s = Timestamp::from(SystemTime::now()).as_secs();
    let mut family = |name, kind, help, value: &dyn Fn(&TargetStats) -> u64| {
        let named = targets.iter().filter(|target| !target.name.is_empty());
        let samples = named.map(|target| sample(&[("target", &target.name)], value(target) as f64));
        page.family(name, kind, help, samples);
    };
    let help = "Queue entries that this node has not delivered yet.";
    family("sarsen_queue_pending_entries", GAUGE, help, &|target| {
        target.pending
    });
    let help = "Age of the oldest entry that this node has not delivered yet, or 0.";
    let age = |target: &TargetStats| {
        target
            .oldest
            .map_or(0, |at| now_s.saturating_sub(at.as_millis() / 1000))
    };
    family("sarsen_queue_oldest_entry_age_seconds", GAUGE, help, &age);
    let help = "0 while deliveries pause because the target is unavailable, otherwise 1.";
    let is_up = |target: &TargetStats| u64::from(!target.is_unavailable);
    family("sarsen_queue_target_up", GAUGE, help, &is_up);
    let help = "Queue entries that the target acknowledged.";
    family("sarsen_queue_delivered_total", COUNTER, help, &|target| {
        target.delivered
    });
    let help = "Failed attempts to deliver a queue entry. They are repeated.";
    family("sarsen_queue_failed_total", COUNTER, help, &|target| {
        target.failed
    });
    let help = "Queue entries that were removed because they can never be delivered.";
    family("sarsen_queue_rejected_total", COUNTER, help, &|target| {
        target.rejected
    });
    let help = "Queue entries that were purged, or did not fit in the target's backlog.";
    family("sarsen_queue_dropped_total", COUNTER, help, &|target| {
        target.dropped
    });
    let help = "Writes that failed because the target's backlog was full.";
    family("sarsen_queue_refused_total", COUNTER, help, &|target| {
        target.refused
    });
}
