//! Bucket usage metrics.

use std::time::Duration;

use admin_types::tenants::TagQuotaStatus;
use cluster_state::State;
use drive::ObjectDistribution;
use metrics_page::{Page, Scope, labels};
use types::{BucketUsage, Timestamp};

use super::UsageSnapshot;

/// An existing bucket and its last count.
struct CountedBucket<'a> {
    name: &'a str,
    usage: BucketUsage,
    distribution: ObjectDistribution,
    quota: Option<u64>,
    object_quota: Option<u64>,
}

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

/// The name suffix, help text and value of a metric that exists per bucket and as a total.
type Family = (&'static str, &'static str, fn(&BucketUsage) -> u64);

const FAMILIES: [Family; 4] = [
    ("total_bytes", "Bytes of all versions.", |usage| usage.bytes),
    ("object_total", "Objects.", |usage| usage.objects),
    ("version_total", "Versions.", |usage| usage.versions),
    ("deletemarker_total", "Delete markers.", |usage| {
        usage.delete_markers
    }),
];

impl UsageSnapshot {
    /// Writes the usage of the existing buckets. Writes nothing before the first count.
    pub(crate) fn write_metrics(&self, page: &mut Page, state: &State, now: Timestamp) {
        if self.counted_ms == 0 || !page.covers(&[Scope::Cluster, Scope::Bucket]) {
            return;
        }
        let totals = self.buckets();
        let buckets = Vec::from_iter(state.buckets.iter().map(|(name, bucket)| CountedBucket {
            name,
            usage: totals.get(&bucket.id()).copied().unwrap_or_default(),
            distribution: self.distribution(bucket.id().as_u64()),
            quota: bucket.quota,
            object_quota: bucket.object_quota,
        }));
        let age = Duration::from_millis(now.as_millis().saturating_sub(self.counted_ms));
        if page.covers(&[Scope::Cluster]) {
            write_totals(page, &buckets);
            let v3_names = [
                "minio_cluster_usage_objects_since_last_update_seconds",
                "minio_scanner_last_activity_seconds",
            ];
            write_age(
                page,
                age,
                "minio_usage_last_activity_nano_seconds",
                &v3_names,
            );
        }
        if page.covers(&[Scope::Bucket]) {
            write_per_bucket(page, &buckets);
            write_tag_quotas(page, &self.tag_quotas(state));
            let v2_name = "minio_bucket_usage_last_activity_nano_seconds";
            let v3_name = "minio_cluster_usage_buckets_since_last_update_seconds";
            write_age(page, age, v2_name, &[v3_name]);
        }
    }
}

/// Writes the time since the last count, under the names of the page's version.
fn write_age(page: &mut Page, age: Duration, v2_name: &str, v3_names: &[&str]) {
    let (names, age) = if page.is_v3() {
        (v3_names, age.as_secs_f64())
    } else {
        (&[v2_name][..], age.as_nanos() as f64)
    };
    for name in names {
        page.gauge(name, "Time since bucket usage was last counted.", age);
    }
}

fn write_totals(page: &mut Page, buckets: &[CountedBucket]) {
    for (suffix, help, value) in FAMILIES {
        let sum: u64 = buckets.iter().map(|bucket| value(&bucket.usage)).sum();
        page.gauge(&format!("minio_cluster_usage_{suffix}"), help, sum);
    }
    let mut total = ObjectDistribution::default();
    for bucket in buckets {
        total += bucket.distribution;
    }
    for (suffix, help, ranges, counts) in DISTRIBUTIONS {
        let ranges = ranges.iter().zip(counts(&total));
        let mut rows = page.rows(ranges, |((_, range), _)| labels(&[("range", range)]));
        rows.gauge(&format!("minio_cluster_{suffix}"), help, |row| *row.1);
    }
}

fn write_tag_quotas(page: &mut Page, quotas: &[TagQuotaStatus]) {
    let mut rows = page.rows(quotas, |status| labels(&[("tag", &status.tag)]));
    let help = "Size limit that the buckets with a tag share.";
    rows.gauge("sarsen_tag_quota_total_bytes", help, |status| {
        status.quota.size.map(u64::from)
    });
    let help = "Bytes that count against the size limit of a tag.";
    rows.gauge("sarsen_tag_quota_used_bytes", help, |status| {
        status.quota.size.and(status.used).map(|used| used.size)
    });
    let help = "Object limit that the buckets with a tag share.";
    rows.gauge("sarsen_tag_quota_total_objects", help, |status| {
        status.quota.objects.map(u64::from)
    });
    let help = "Versions, delete markers and open uploads that count against the limit of a tag.";
    rows.gauge("sarsen_tag_quota_used_objects", help, |status| {
        status
            .quota
            .objects
            .and(status.used)
            .map(|used| used.objects)
    });
}

fn write_per_bucket(page: &mut Page, buckets: &[CountedBucket]) {
    let mut rows = page.rows(buckets, |bucket| labels(&[("bucket", bucket.name)]));
    for (suffix, help, value) in FAMILIES {
        let name = format!("minio_bucket_usage_{suffix}");
        rows.gauge(&name, help, |bucket| value(&bucket.usage));
    }
    let name = "minio_bucket_quota_total_bytes";
    rows.gauge(name, "Quota of a bucket.", |bucket| bucket.quota);
    let help = "Bytes that count against the size limit of a bucket.";
    rows.gauge("sarsen_bucket_quota_used_bytes", help, |bucket| {
        bucket.quota.map(|_| bucket.usage.charged.bytes)
    });
    let name = "sarsen_bucket_quota_total_objects";
    rows.gauge(name, "Object limit of a bucket.", |bucket| {
        bucket.object_quota
    });
    let help = "Versions, delete markers and open uploads in a bucket with an object limit.";
    rows.gauge("sarsen_bucket_quota_used_objects", help, |bucket| {
        bucket.object_quota.map(|_| bucket.usage.charged.objects)
    });
    for (suffix, help, ranges, counts) in DISTRIBUTIONS {
        let all = buckets.iter().flat_map(|bucket| {
            let all = ranges.iter().zip(counts(&bucket.distribution));
            all.map(|((_, range), count)| (bucket.name, *range, *count))
        });
        // Omitting empty ranges saves most of the 17 series of each bucket.
        let used = all.filter(|(_, _, count)| *count > 0);
        let mut rows = page.rows(used, |(bucket, range, _)| {
            labels(&[("bucket", bucket), ("range", range)])
        });
        rows.gauge(&format!("minio_bucket_{suffix}"), help, |row| row.2);
    }
}
