//! The metrics of outgoing bucket replication. Each node reports the keys that it has leased.

use admin_types::standby::SiteStatus;
use prometheus::proto::MetricType::{self, COUNTER, GAUGE};
use replication::TargetReport;

use crate::metrics::page::{Page, sample};

/// The name, type, description and value of a metric.
type Family = (
    &'static str,
    MetricType,
    &'static str,
    fn(&TargetReport) -> u64,
);

#[rustfmt::skip]
const FAMILIES: [Family; 18] = [
    ("minio_bucket_replication_sent_count", COUNTER, "Changes replicated to the target.", |target| target.stats.replication_count),
    ("minio_bucket_replication_sent_bytes", COUNTER, "Bytes of the versions sent to the target.", |target| target.stats.completed_replication_size),
    ("minio_bucket_replication_total_failed_count", COUNTER, "Failed attempts.", |target| target.stats.failed.totals.count),
    ("minio_bucket_replication_total_failed_bytes", COUNTER, "Bytes of failed attempts.", |target| target.stats.failed.totals.bytes),
    ("minio_bucket_replication_last_minute_failed_count", GAUGE, "Failed attempts in the last minute.", |target| target.stats.failed.last_minute.count),
    ("minio_bucket_replication_last_minute_failed_bytes", GAUGE, "Bytes of failed attempts in the last minute.", |target| target.stats.failed.last_minute.bytes),
    ("minio_bucket_replication_last_hour_failed_count", GAUGE, "Failed attempts in the last hour.", |target| target.stats.failed.last_hour.count),
    ("minio_bucket_replication_last_hour_failed_bytes", GAUGE, "Bytes of failed attempts in the last hour.", |target| target.stats.failed.last_hour.bytes),
    ("minio_bucket_replication_latency_ms", GAUGE, "Average response time of the target's health checks.", |target| target.latency.avg / 1_000_000),
    ("sarsen_bucket_replication_backlog_count", GAUGE, "Changes queued for the target.", |target| target.stats.pending_replication_count),
    ("sarsen_bucket_replication_lag_seconds", GAUGE, "Age of the oldest queued change.", |target| target.stats.lag_seconds),
    ("sarsen_bucket_replication_overflow_total", COUNTER, "Changes that did not fit into the queue.", |target| target.stats.overflow_count),
    ("sarsen_bucket_replication_target_online", GAUGE, "1 if this node reaches the target.", |target| target.is_online.into()),
    ("sarsen_bucket_replication_scan_running", GAUGE, "1 while a scan looks for versions that the target lacks.", |target| target.is_scanning.into()),
    ("sarsen_bucket_replication_dead_letters", GAUGE, "Failed changes that are kept for another attempt.", |target| target.stats.dead_letter_count),
    ("sarsen_bucket_replication_failed_versions", GAUGE, "1 if versions have failed that only a scan can find again.", |target| target.missed.versions),
    ("sarsen_bucket_replication_missed_deletions", GAUGE, "1 if the target may have missed the deletion of a version.", |target| target.missed.deletions.into()),
    ("sarsen_bucket_replication_skipped_versions", GAUGE, "Versions that the latest scan found no rule to send.", |target| target.skipped),
];

/// Writes the metrics of the targets of one bucket, or of all.
pub(super) fn write(page: &mut Page, targets: &[TargetReport], bucket: Option<&str>) {
    for (name, kind, help, value) in FAMILIES {
        let is_selected = |target: &&TargetReport| bucket.is_none_or(|name| name == target.bucket);
        let to_sample = |target: &TargetReport| {
            sample(
                &[("bucket", &target.bucket), ("targetArn", &target.arn)],
                value(target) as f64,
            )
        };
        page.family(
            name,
            kind,
            help,
            targets.iter().filter(is_selected).map(to_sample),
        );
    }
}

/// Writes the metrics of a standby site. On its primary, only the Raft leader has them.
pub(super) fn write_sites(page: &mut Page, status: &SiteStatus) {
    if let Some(site) = status.standby.as_ref().or(status.primary.as_ref()) {
        page.gauge(
            "sarsen_standby_lag_seconds",
            "Time since the point up to which the standby is complete.",
            site.lag_seconds(status.now_ms),
        );
        page.gauge(
            "sarsen_standby_exceptions",
            "Buckets, settings and identities in which the standby differs.",
            site.progress.exceptions.len() as u64,
        );
    }
}
