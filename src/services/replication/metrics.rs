//! The metrics of outgoing bucket replication. Each node reports the keys that it has leased.

use metrics_page::{Page, Scope, labels};

use crate::counters::TargetReport;
use crate::replicator::Replicator;

impl Replicator {
    /// Writes the metrics of the remote targets and of a standby site. On the standby's primary,
    /// only the Raft leader has the latter.
    pub fn write_metrics(&self, page: &mut Page) {
        if page.covers(&[Scope::Node, Scope::Bucket]) {
            let mut targets = self.report(None).targets;
            targets.retain(|target| page.bucket().is_none_or(|name| name == target.bucket));
            write_targets(page, &targets);
        }
        if page.covers(&[Scope::Node]) {
            let status = self.local_site_status();
            let site = status.standby.as_ref().or(status.primary.as_ref());
            let lag = site.map(|site| site.lag_seconds(status.now_ms));
            let help = "Time since the point up to which the standby is complete.";
            page.gauge("sarsen_standby_lag_seconds", help, lag);
            let exceptions = site.map(|site| site.progress.exceptions.len());
            let help = "Buckets, settings and identities in which the standby differs.";
            page.gauge("sarsen_standby_exceptions", help, exceptions);
        }
    }
}

fn write_targets(page: &mut Page, targets: &[TargetReport]) {
    let mut rows = page.rows(targets, |target| {
        labels(&[("bucket", &target.bucket), ("targetArn", &target.arn)])
    });
    let name = "minio_bucket_replication_sent_count";
    let help = "Changes replicated to the target.";
    rows.counter(name, help, |target| target.stats.replication_count);
    let name = "minio_bucket_replication_sent_bytes";
    let help = "Bytes of the versions sent to the target.";
    rows.counter(name, help, |target| target.stats.completed_replication_size);
    let name = "minio_bucket_replication_total_failed_count";
    let help = "Failed attempts.";
    rows.counter(name, help, |target| target.stats.failed.totals.count);
    let name = "minio_bucket_replication_total_failed_bytes";
    let help = "Bytes of failed attempts.";
    rows.counter(name, help, |target| target.stats.failed.totals.bytes);
    let name = "minio_bucket_replication_last_minute_failed_count";
    let help = "Failed attempts in the last minute.";
    rows.gauge(name, help, |target| target.stats.failed.last_minute.count);
    let name = "minio_bucket_replication_last_minute_failed_bytes";
    let help = "Bytes of failed attempts in the last minute.";
    rows.gauge(name, help, |target| target.stats.failed.last_minute.bytes);
    let name = "minio_bucket_replication_last_hour_failed_count";
    let help = "Failed attempts in the last hour.";
    rows.gauge(name, help, |target| target.stats.failed.last_hour.count);
    let name = "minio_bucket_replication_last_hour_failed_bytes";
    let help = "Bytes of failed attempts in the last hour.";
    rows.gauge(name, help, |target| target.stats.failed.last_hour.bytes);
    let name = "minio_bucket_replication_latency_ms";
    let help = "Average response time of the target's health checks.";
    rows.gauge(name, help, |target| target.latency.avg / 1_000_000);
    let name = "sarsen_bucket_replication_backlog_count";
    let help = "Changes queued for the target.";
    rows.gauge(name, help, |target| target.stats.pending_replication_count);
    let name = "sarsen_bucket_replication_lag_seconds";
    let help = "Age of the oldest queued change.";
    rows.gauge(name, help, |target| target.stats.lag_seconds);
    let name = "sarsen_bucket_replication_overflow_total";
    let help = "Changes that did not fit into the queue.";
    rows.counter(name, help, |target| target.stats.overflow_count);
    let name = "sarsen_bucket_replication_target_online";
    let help = "1 if this node reaches the target.";
    rows.gauge(name, help, |target| target.is_online);
    let name = "sarsen_bucket_replication_scan_running";
    let help = "1 while a scan looks for versions that the target lacks.";
    rows.gauge(name, help, |target| target.is_scanning);
    let name = "sarsen_bucket_replication_dead_letters";
    let help = "Failed changes that are kept for another attempt.";
    rows.gauge(name, help, |target| target.stats.dead_letter_count);
    let name = "sarsen_bucket_replication_failed_versions";
    let help = "1 if versions have failed that only a scan can find again.";
    rows.gauge(name, help, |target| target.missed.versions);
    let name = "sarsen_bucket_replication_missed_deletions";
    let help = "1 if the target may have missed the deletion of a version.";
    rows.gauge(name, help, |target| target.missed.deletions);
    let name = "sarsen_bucket_replication_skipped_versions";
    let help = "Versions that the latest scan found no rule to send.";
    rows.gauge(name, help, |target| target.skipped);
}
