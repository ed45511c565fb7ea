//! Bucket usage metrics.

use std::time::Duration;

use drive::ObjectDistribution;
use prometheus::proto::MetricType::GAUGE;
use types::BucketUsage;

use crate::metrics::page::{Page, sample};

/// The most recently counted usage of all buckets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Usage {
    /// Time since the usage last changed.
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
    /// Its object sizes and version counts at the last count.
    pub distribution: ObjectDistribution,
    /// The quota in bytes.
    pub quota: Option<u64>,
    /// The limit on versions, delete markers and open uploads.
    pub object_quota: Option<u64>,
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

/// A distribution's name suffix, help text, ranges and counts.
type Distribution = (
    &'static str,
    &'static str,
    &'static [(u64, &'static str)],
    fn(&ObjectDistribution) -> &[u64],
);

const DISTRIBUTIONS: [Distribution; 2] = [
    (
        "objects_size_distribution",
        "Objects by size.",
        &ObjectDistribution::SIZE_RANGES,
        |distribution| &distribution.sizes,
    ),
    (
        "objects_version_distribution",
        "Keys by number of versions.",
        &ObjectDistribution::VERSION_RANGES,
        |distribution| &distribution.versions,
    ),
];

impl Usage {
    /// Writes the time since the last count, under the names of the page's version.
    fn write_age(&self, page: &mut Page, v2_name: &str, v3_names: &[&str]) {
        let (names, age) = if page.is_v3() {
            (v3_names, self.age.as_secs_f64())
        } else {
            (&[v2_name][..], self.age.as_nanos() as f64)
        };
        for name in names {
            let help = "Time since bucket usage was last counted.";
            page.family(name, GAUGE, help, [sample(&[], age)]);
        }
    }

    /// Writes the totals over all buckets.
    pub(super) fn write_totals(&self, page: &mut Page) {
        for (suffix, help, value) in FAMILIES {
            let sum: u64 = self.buckets.iter().map(|bucket| value(&bucket.usage)).sum();
            page.gauge(&format!("minio_cluster_usage_{suffix}"), help, sum);
        }
        let mut total = ObjectDistribution::default();
        self.buckets
            .iter()
            .for_each(|bucket| total += bucket.distribution);
        for (suffix, help, ranges, counts) in DISTRIBUTIONS {
            let samples = ranges.iter().zip(counts(&total));
            let samples =
                samples.map(|((_, range), count)| sample(&[("range", range)], *count as f64));
            page.family(&format!("minio_cluster_{suffix}"), GAUGE, help, samples);
        }
        let v3_names = [
            "minio_cluster_usage_objects_since_last_update_seconds",
            "minio_scanner_last_activity_seconds",
        ];
        self.write_age(page, "minio_usage_last_activity_nano_seconds", &v3_names);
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
        let help = "Bytes that count against the size limit of a bucket.";
        family("sarsen_bucket_quota_used_bytes", help, &|bucket| {
            bucket.quota.map(|_| bucket.usage.charged.bytes)
        });
        let help = "Object limit of a bucket.";
        family("sarsen_bucket_quota_total_objects", help, &|bucket| {
            bucket.object_quota
        });
        let help = "Versions, delete markers and open uploads in a bucket with an object limit.";
        family("sarsen_bucket_quota_used_objects", help, &|bucket| {
            bucket.object_quota.map(|_| bucket.usage.charged.objects)
        });
        for (suffix, help, ranges, counts) in DISTRIBUTIONS {
            // Omitting empty ranges saves most of the 17 series of each bucket.
            let samples = self.buckets.iter().flat_map(|bucket| {
                let all = ranges.iter().zip(counts(&bucket.distribution));
                all.filter(|(_, count)| **count > 0)
                    .map(|((_, range), count)| {
                        sample(&[("bucket", &bucket.name), ("range", range)], *count as f64)
                    })
            });
            page.family(&format!("minio_bucket_{suffix}"), GAUGE, help, samples);
        }
        let v3_names = ["minio_cluster_usage_buckets_since_last_update_seconds"];
        self.write_age(
            page,
            "minio_bucket_usage_last_activity_nano_seconds",
            &v3_names,
        );
    }
}
