//! Sums the usage of the buckets that share the quota of a tag.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use admin_types::buckets::QuotaUsage;
use admin_types::tenants::TagQuotaStatus;
use cluster_state::{Bucket, ClusterState, State};
use parking_lot::Mutex;
use s3_api::{ScannedUsage, TagSource};
use tokio::sync::watch;

use super::UsageSnapshot;

/// By tag that has a quota: the number of its buckets, and their usage.
type TagSums = BTreeMap<String, (u64, ScannedUsage)>;

impl UsageSnapshot {
    fn sum_tags(&self, state: &State) -> TagSums {
        let mut sums = TagSums::new();
        if state.tag_quotas.is_empty() {
            return sums;
        }
        for (_, bucket) in &state.buckets {
            for (tag, _) in state.tag_quotas.matching(&bucket.tags) {
                let usage = self.bytes(bucket.id());
                let (count, sum) = sums.entry(tag.clone()).or_default();
                *count += 1;
                sum.version_bytes = sum.version_bytes.saturating_add(usage.version_bytes);
                sum.charged = sum.charged + usage.charged;
            }
        }
        sums
    }

    /// Returns the quotas of all tags, and their use.
    pub fn tag_quotas(&self, state: &State) -> Vec<TagQuotaStatus> {
        let sums = self.sum_tags(state);
        let all = state.tag_quotas.all().iter().map(|(tag, quota)| {
            let (buckets, sum) = sums.get(tag).copied().unwrap_or_default();
            let used = QuotaUsage {
                size: sum.charged.bytes,
                objects: sum.charged.objects,
            };
            TagQuotaStatus {
                tag: tag.clone(),
                quota: *quota,
                buckets,
                used: (self.counted_ms > 0).then_some(used),
            }
        });
        all.collect()
    }
}

/// Returns the source of the tag quotas that writes must fit. It sums the buckets again only after
/// the state or the usage has changed.
pub fn enforced_tag_quotas(
    cluster_state: &Arc<ClusterState>,
    usage: watch::Receiver<UsageSnapshot>,
) -> TagSource {
    let cluster_state = Arc::clone(cluster_state);
    let cache = Mutex::new((Weak::<State>::new(), 0, TagSums::new()));
    Box::new(move |bucket: &Bucket| {
        if bucket.tags.is_empty() {
            return Vec::new();
        }
        let state = cluster_state.view();
        let quotas = Vec::from_iter(state.tag_quotas.matching(&bucket.tags));
        // A standby must store whatever its primary has accepted.
        if quotas.is_empty() || state.is_standby() {
            return Vec::new();
        }
        let mut cache = cache.lock();
        let snapshot = usage.borrow();
        if cache.0.as_ptr() != Arc::as_ptr(&state) || cache.1 != snapshot.counted_ms {
            *cache = (
                Arc::downgrade(&state),
                snapshot.counted_ms,
                snapshot.sum_tags(&state),
            );
        }
        let until = snapshot.until;
        let quotas = quotas.into_iter().map(|(tag, quota)| {
            let (_, sum) = cache.2.get(tag).copied().unwrap_or_default();
            (tag.clone(), *quota, ScannedUsage { until, ..sum })
        });
        quotas.collect()
    })
}
