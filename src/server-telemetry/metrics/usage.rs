//! Bucket usage metrics.

use std::time::Duration;

use prometheus::proto::MetricType::GAUGE;
use types::BucketUsage;

use crate::metrics::page::{Page, sample};

/// The most recently counted usage of all buckets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Usage {
    /// Time since the count. It keeps growing while there are no writes, because no new count is
    /// needed.
    pub age: Duration,
    /// The usage of each bucket.
    pub buckets: Vec<BucketMetrics>,
}

/// The usage and quota of one bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BucketMetrics {
    /// The bucket's name.
    pub name: String,
    /// Its objects, versions and bytes at the last count.
    pub usage: BucketUsage,
    /// The quota in bytes.
    pub quota: Option<u64>,
}

/// A metric's name suffix, help text and value.
type Family = (&'static str, &'static str, fn(&BucketUsage) -> u64);

const FAMILIES: [Family; 4] = [
    ("total_bytes", "Bytes of all versions.", |usage| usage.bytes),
    ("object_total", "Objects.", |usage| usage.objects),
    ("version_total", "Versions.", |usage| usage.versions),
    ("deletemarker_total", "Delete markers.", |usage| {
        usage.delete_markers
    }),
];

impl Usage {
    /// Writes the totals over all buckets.
    pub(super) fn write_totals(&self, page: &mut Page) {
        for (suffix, help, value) in FAMILIES {
            let sum: u64 = self.buckets.iter().map(|bucket| value(&bucket.usage)).sum();
            page.gauge(&format!("minio_cluster_usage_{suffix}"), help, sum);
        }
        let name = "minio_usage_last_activity_nano_seconds";
        let help = "Time since bucket usage was last counted.";
        page.family(name, GAUGE, help, [sample(&[], self.age.as_nanos() as f64)]);
    }

    /// Writes the usage and quota of each bucket.
    pub(super) fn write_per_bucket(&self, page: &mut Page) {
        let mut family = |name: &str, help, value: &dyn Fn(&BucketMetrics) -> Option<u64>| {
            let samples = self.buckets.iter().filter_map(|bucket| {
                Some(sample(&[("bucket", &bucket.name)], value(bucket)? as f64))
            });
            page.family(name, GAUGE, help, samples);
        };
        for (suffix, help, value) in FAMILIES {
            let name = format!("minio_bucket_usage_{suffix}");
            family(&name, help, &|bucket| Some(value(&bucket.usage)));
        }
        let help = "Quota of a bucket.";
        family("minio_bucket_quota_total_bytes", help, &|bucket| {
            bucket.quota
        });
    }
}
