//! What buckets hold, on the pages.

use std::time::Duration;

use types::BucketUsage;

use crate::metrics::page::{Kind, Page};

/// What buckets held when they were counted last.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Usage {
    /// How long ago that was. Nothing is counted while nothing is written.
    pub(crate) age: Duration,
    /// Each of them.
    pub(crate) buckets: Vec<BucketMetrics>,
}

/// One bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BucketMetrics {
    pub(crate) name: String,
    pub(crate) usage: BucketUsage,
    /// How many bytes it may hold.
    pub(crate) quota: Option<u64>,
}

/// The end of a family's name, its help and its value.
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
    /// All buckets together.
    pub(super) fn write_totals(&self, page: &mut Page) {
        for (suffix, help, value) in FAMILIES {
            let sum: u64 = self.buckets.iter().map(|bucket| value(&bucket.usage)).sum();
            page.single(
                &format!("minio_cluster_usage_{suffix}"),
                Kind::Gauge,
                help,
                sum,
            );
        }
        let name = "minio_usage_last_activity_nano_seconds";
        let help = "How long ago buckets were counted.";
        page.single(name, Kind::Gauge, help, self.age.as_nanos());
    }

    /// Bucket by bucket.
    pub(super) fn write_per_bucket(&self, page: &mut Page) {
        let mut family = |name: &str, help, value: &dyn Fn(&BucketMetrics) -> Option<u64>| {
            page.family(name, Kind::Gauge, help);
            for bucket in &self.buckets {
                if let Some(value) = value(bucket) {
                    page.sample(name, &[("bucket", &bucket.name)], value);
                }
            }
        };
        for (suffix, help, value) in FAMILIES {
            let name = format!("minio_bucket_usage_{suffix}");
            family(&name, help, &|bucket| Some(value(&bucket.usage)));
        }
        let help = "Bytes that a bucket may hold.";
        family("minio_bucket_quota_total_bytes", help, &|bucket| {
            bucket.quota
        });
    }
}
