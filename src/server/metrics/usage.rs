//! What buckets hold, on the pages.

use std::time::Duration;

use types::Holdings;

use crate::metrics::page::{Kind, Page};

/// What buckets held when they were counted last.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Usage {
    /// How long ago that was. Nothing is counted while nothing is written.
    pub(crate) age: Duration,
    /// Each of them.
    pub(crate) buckets: Vec<BucketUsage>,
}

/// One bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BucketUsage {
    pub(crate) name: String,
    pub(crate) held: Holdings,
    /// How many bytes it may hold.
    pub(crate) quota: Option<u64>,
}

/// The end of a family's name, its help and its value.
type Family = (&'static str, &'static str, fn(&Holdings) -> u64);

const FAMILIES: [Family; 4] = [
    ("total_bytes", "Bytes of all versions.", |held| held.bytes),
    ("object_total", "Objects.", |held| held.objects),
    ("version_total", "Versions.", |held| held.versions),
    ("deletemarker_total", "Delete markers.", |held| held.markers),
];

impl Usage {
    /// All buckets together.
    pub(super) fn write_sums(&self, page: &mut Page) {
        for (end, help, value) in FAMILIES {
            let sum: u64 = self.buckets.iter().map(|bucket| value(&bucket.held)).sum();
            page.single(
                &format!("minio_cluster_usage_{end}"),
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
    pub(super) fn write_each(&self, page: &mut Page) {
        let mut family = |name: &str, help, value: &dyn Fn(&BucketUsage) -> Option<u64>| {
            page.family(name, Kind::Gauge, help);
            for bucket in &self.buckets {
                if let Some(value) = value(bucket) {
                    page.sample(name, &[("bucket", &bucket.name)], value);
                }
            }
        };
        for (end, help, value) in FAMILIES {
            let name = format!("minio_bucket_usage_{end}");
            family(&name, help, &|bucket| Some(value(&bucket.held)));
        }
        let help = "Bytes that a bucket may hold.";
        family("minio_bucket_quota_total_bytes", help, &|bucket| {
            bucket.quota
        });
    }
}
