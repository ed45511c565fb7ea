//! The metrics of a node's self-check.

use prometheus::proto::MetricType::GAUGE;

use super::MetricsSnapshot;
use super::page::{Page, sample};

pub(super) fn render(page: &mut Page, snapshot: &MetricsSnapshot) {
    let check = &snapshot.self_check;
    let results = check
        .results()
        .map(|(name, fault)| sample(&[("check", name)], fault.is_some().into()));
    let help = "1 if this part of the node's self-check fails.";
    page.family("sarsen_self_check_failed", GAUGE, help, results);
    let help = "How far this node's clock is ahead of cluster time.";
    let skew = sample(&[], check.clock_skew_ms as f64 / 1000.0);
    page.family("sarsen_clock_skew_seconds", GAUGE, help, [skew]);
    let help = "Average duration of this node's recent Raft log writes.";
    let sync_time = sample(&[], check.sync_time.as_secs_f64());
    page.family("sarsen_raft_sync_seconds", GAUGE, help, [sync_time]);
    let help = "Log lines dropped because standard error was blocked.";
    page.counter("sarsen_log_dropped_total", help, snapshot.dropped_log_lines);
}
