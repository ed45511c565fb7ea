//! Bucket usage. Each drive keeps counters, the Raft leader sums them, and the other nodes fetch
//! the result (`docs/internals/objects.md`).

mod collector;
mod drives;
mod groups;
mod metrics;
mod slot_bytes;
mod tags;

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;
use std::time::Duration;

use admin_types::usage::StoredUsage;
use cluster_state::{ClusterState, IndexKey, Shared, State};
pub use collector::run_collector;
use drive::{ObjectDistribution, UsageCounters};
pub use drives::{report_drive_usage, run_full_counts};
use futures_util::future::BoxFuture;
use proto::admin::{BucketTotals, BucketUsageRequest, BucketUsageResponse};
use s3_api::ScannedUsage;
use serde::{Deserialize, Serialize};
pub use slot_bytes::{UnknownSlotUsage, bytes_per_position};
use support::tick;
pub use tags::enforced_tag_quotas;
use tokio::sync::watch;
use tokio::time::Instant;
use types::{BucketId, BucketUsage, NodeId, QuotaCharge, Slot, Timestamp};

use crate::node_admin_client::NodeAdminClient;

/// Interval for fetching usage from the leader if any bucket has a quota.
const QUOTA_FETCH_INTERVAL: Duration = Duration::from_secs(2);
/// The interval without quotas, when usage is needed only for metrics.
const METRICS_FETCH_INTERVAL: Duration = Duration::from_secs(10);
/// Buckets per response. At up to 400 bytes each, a page fits in one message between nodes.
const PAGE_LEN: usize = 10_000;
/// The least size of a part other than the last, in bytes.
const PART_LEN_MIN: u64 = 5 << 20;

/// The usage of all buckets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageSnapshot {
    /// When the totals last changed, in milliseconds since the Unix epoch. Zero if there are none.
    pub counted_ms: u64,
    /// All writes before this time are included. It orders snapshots, and is `None` for a stored one.
    #[serde(skip)]
    pub(crate) until: Option<Instant>,
    /// By bucket ID: objects, versions, delete markers, bytes.
    buckets: Shared<BTreeMap<u64, [u64; 4]>>,
    /// By bucket ID. Only metrics need it, so it is not stored, and is empty until the first count.
    #[serde(skip)]
    distributions: Shared<BTreeMap<u64, ObjectDistribution>>,
    /// By bucket ID: bytes in the parts of open uploads.
    pub(crate) parts: BTreeMap<u64, u64>,
    /// By bucket ID: overhead bytes and charged objects, as in [`UsageCounters`].
    charges: Shared<BTreeMap<u64, [u64; 2]>>,
    /// By bucket ID, unless both are zero: bytes of noncurrent versions, and open uploads. Only the
    /// history needs them, so they are not stored.
    #[serde(skip)]
    details: Shared<BTreeMap<u64, [u64; 2]>>,
    /// The lowest parity of any object version.
    pub(crate) lowest_parity: Option<u32>,
    /// The open multipart uploads in all buckets. Zero until the first count.
    #[serde(skip)]
    pub uploads: u64,
}

impl UsageSnapshot {
    /// Returns the page that another node requested.
    pub fn page(&self, request: BucketUsageRequest) -> BucketUsageResponse {
        let mut page = BucketUsageResponse {
            counted_ms: self.counted_ms,
            age_ms: self
                .until
                .and_then(|until| until.elapsed().as_millis().try_into().ok()),
            lowest_parity: self.lowest_parity,
            uploads: self.uploads,
            ..BucketUsageResponse::default()
        };
        if request.known_ms == self.counted_ms {
            return page;
        }
        let next = self.buckets.range(request.first_bucket..).nth(PAGE_LEN);
        let next = next.map(|(id, _)| *id);
        let ids = (
            Included(request.first_bucket),
            next.map_or(Unbounded, Excluded),
        );
        for (&id, &[objects, versions, delete_markers, bytes]) in self.buckets.range(ids) {
            let distribution = self.distribution(id);
            let [overhead_bytes, charged_objects] =
                self.charges.get(&id).copied().unwrap_or_default();
            let [noncurrent_bytes, uploads] = self.details.get(&id).copied().unwrap_or_default();
            let totals = BucketTotals {
                noncurrent_bytes,
                uploads,
                overhead_bytes,
                charged_objects,
                size_counts: distribution.sizes.into(),
                version_counts: distribution.versions.into(),
                objects,
                versions,
                delete_markers,
                bytes,
                ..BucketTotals::default()
            };
            page.buckets.insert(id, totals);
        }
        page.parts.extend(self.parts.range(ids));
        page.next = next;
        page
    }

    /// Fetches another node's snapshot. Returns `None` if that fails or a new count interrupts it.
    pub(crate) async fn fetch(&self, admin_client: &NodeAdminClient, node: NodeId) -> Option<Self> {
        self.fetch_pages(|request| async move { admin_client.call(node, request).await.ok() })
            .await
    }

    async fn fetch_pages<F>(&self, fetch_page: impl Fn(BucketUsageRequest) -> F) -> Option<Self>
    where
        F: Future<Output = Option<BucketUsageResponse>>,
    {
        let known_ms = self.counted_ms;
        let requested_at = Instant::now();
        let mut all = fetch_page(BucketUsageRequest {
            known_ms,
            first_bucket: 0,
        })
        .await?;
        let until = all
            .age_ms
            .and_then(|age| requested_at.checked_sub(Duration::from_millis(age)));
        if all.counted_ms == known_ms {
            return Some(Self {
                until,
                lowest_parity: all.lowest_parity,
                uploads: all.uploads,
                ..self.clone()
            });
        }
        while let Some(first) = all.next {
            let page = fetch_page(BucketUsageRequest {
                known_ms,
                first_bucket: first,
            })
            .await?;
            if page.counted_ms != all.counted_ms {
                return None;
            }
            all.buckets.extend(page.buckets);
            all.parts.extend(page.parts);
            all.next = page.next.filter(|next| *next > first);
        }
        let distributions = all
            .buckets
            .iter()
            .map(|(id, totals)| (*id, drives::to_counters(totals).distribution));
        let distributions: BTreeMap<_, _> = distributions.collect();
        let charges: BTreeMap<_, _> = all
            .buckets
            .iter()
            .map(|(id, totals)| (*id, [totals.overhead_bytes, totals.charged_objects]))
            .collect();
        let details = all.buckets.iter();
        let details = nonzero(details.map(|(id, it)| (*id, [it.noncurrent_bytes, it.uploads])));
        let to_array = |totals: BucketTotals| {
            [
                totals.objects,
                totals.versions,
                totals.delete_markers,
                totals.bytes,
            ]
        };
        let buckets = all
            .buckets
            .into_iter()
            .map(|(id, totals)| (id, to_array(totals)));
        Some(Self {
            counted_ms: all.counted_ms,
            until,
            buckets: buckets.collect::<BTreeMap<_, _>>().into(),
            distributions: distributions.into(),
            parts: all.parts,
            charges: charges.into(),
            details,
            lowest_parity: all.lowest_parity,
            uploads: all.uploads,
        })
    }

    /// Builds the next snapshot. It keeps `counted_ms` if the totals are unchanged, so that other
    /// nodes do not fetch them again.
    fn with_totals(
        &self,
        totals: &BTreeMap<u64, UsageCounters>,
        until: Option<Instant>,
        now: Timestamp,
    ) -> Self {
        let to_array = |counters: &UsageCounters| {
            [
                counters.objects,
                counters.versions,
                counters.delete_markers,
                counters.bytes,
            ]
        };
        let buckets = totals
            .iter()
            .map(|(id, counters)| (*id, to_array(counters)));
        let distributions = totals
            .iter()
            .map(|(id, counters)| (*id, counters.distribution));
        let parts = totals
            .iter()
            .map(|(id, counters)| (*id, counters.part_bytes));
        let charges = totals
            .iter()
            .map(|(id, counters)| (*id, [counters.overhead_bytes, counters.charged_objects]));
        let details = totals.iter();
        let mut next = Self {
            counted_ms: self.counted_ms,
            until: self.until,
            buckets: buckets.collect::<BTreeMap<_, _>>().into(),
            distributions: distributions.collect::<BTreeMap<_, _>>().into(),
            parts: parts.filter(|(_, bytes)| *bytes > 0).collect(),
            charges: charges.collect::<BTreeMap<_, _>>().into(),
            details: nonzero(details.map(|(id, it)| (*id, [it.noncurrent_bytes, it.uploads]))),
            lowest_parity: self.lowest_parity,
            uploads: totals
                .values()
                .map(|counters| counters.uploads)
                .fold(0, u64::saturating_add),
        };
        if next != *self || self.counted_ms == 0 {
            next.counted_ms = now.as_millis() + u64::from(now.as_millis() == self.counted_ms);
        }
        Self { until, ..next }
    }

    pub(crate) fn is_newer_than(&self, other: &Self) -> bool {
        self.until > other.until || other.counted_ms == 0
    }

    fn charged(&self, bucket: u64) -> QuotaCharge {
        let data = self.buckets.get(&bucket).map_or(0, |[.., bytes]| *bytes);
        let parts = self.parts.get(&bucket).copied().unwrap_or(0);
        let [overhead, objects] = self.charges.get(&bucket).copied().unwrap_or_default();
        QuotaCharge {
            bytes: data.saturating_add(parts).saturating_add(overhead),
            objects,
        }
    }

    fn distribution(&self, bucket: u64) -> ObjectDistribution {
        self.distributions.get(&bucket).copied().unwrap_or_default()
    }

    /// Returns the bytes in a bucket and the time up to which writes are included.
    pub fn bytes(&self, bucket: BucketId) -> ScannedUsage {
        let totals = self.buckets.get(&bucket.as_u64());
        ScannedUsage {
            version_bytes: totals.map_or(0, |[.., bytes]| *bytes),
            charged: self.charged(bucket.as_u64()),
            until: self.until,
        }
    }

    /// Returns what a bucket stores, by kind.
    pub(crate) fn stored(&self, bucket: BucketId) -> StoredUsage {
        let id = bucket.as_u64();
        let [objects, _, delete_markers, bytes] =
            self.buckets.get(&id).copied().unwrap_or_default();
        let [noncurrent_bytes, uploads] = self.details.get(&id).copied().unwrap_or_default();
        let upload_bytes = self.parts.get(&id).copied().unwrap_or(0);
        let others = [objects, delete_markers, uploads].into_iter();
        StoredUsage {
            bytes: bytes.saturating_add(upload_bytes),
            current_bytes: bytes.saturating_sub(noncurrent_bytes),
            current_objects: objects,
            noncurrent_bytes: noncurrent_bytes.min(bytes),
            noncurrent_objects: others.fold(self.charged(id).objects, u64::saturating_sub),
            upload_bytes,
            uploads,
            delete_markers,
        }
    }

    /// Returns the bytes in all buckets, including the internal one.
    pub fn total_bytes(&self) -> u64 {
        self.buckets.values().map(|[.., bytes]| *bytes).sum()
    }

    /// Estimates the number of record keys: those of objects, uploads and parts. Returns `None`
    /// before the first count.
    ///
    /// Parts have no counter. They are the `index_entries` that nothing else explains, as far as
    /// the stored bytes allow for them.
    pub(crate) fn estimate_keys(&self, index_entries: u64) -> Option<u64> {
        let (mut keys, mut explained, mut bytes) = (self.uploads, 0, 0);
        for (&id, &[objects, .., version_bytes]) in self.buckets.iter() {
            // The distribution includes deleted keys, but a stored snapshot has none.
            let own = objects.max(self.distribution(id).versions.iter().sum());
            keys += own;
            // A bucket has an entry for its counters, and one for each slot in which it has keys.
            explained += self.charged(id).objects + 1 + own.min(Slot::COUNT.into());
            bytes += version_bytes + self.parts.get(&id).copied().unwrap_or(0);
        }
        let parts = index_entries.saturating_sub(explained);
        (self.counted_ms > 0).then_some(keys + parts.min(bytes / PART_LEN_MIN))
    }

    /// Returns the usage of each counted bucket, including the internal one.
    pub fn buckets(&self) -> BTreeMap<BucketId, BucketUsage> {
        let bucket = |(id, totals): (&u64, &[u64; 4])| {
            let [objects, versions, delete_markers, bytes] = *totals;
            let usage = BucketUsage {
                charged: self.charged(*id),
                objects,
                versions,
                delete_markers,
                bytes,
            };
            (BucketId::from_u64(*id), usage)
        };
        self.buckets.iter().map(bucket).collect()
    }
}

fn nonzero(entries: impl Iterator<Item = (u64, [u64; 2])>) -> Shared<BTreeMap<u64, [u64; 2]>> {
    BTreeMap::from_iter(entries.filter(|(_, values)| *values != [0; 2])).into()
}

/// Periodically fetches usage from the leader, if that is another node. Never returns.
pub fn follow_leader(
    cluster_state: Arc<ClusterState>,
    admin_client: NodeAdminClient,
    sender: watch::Sender<UsageSnapshot>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let has_quota = |state: &State| {
            !state.tag_quotas.is_empty() || state.buckets.find(IndexKey::HasQuota).next().is_some()
        };
        let started = Instant::now();
        let mut due = started;
        loop {
            let leader = cluster_state
                .leader()
                .filter(|_| !cluster_state.is_leader());
            if let Some(leader) =
                leader.filter(|_| due <= Instant::now() || has_quota(&cluster_state.view()))
            {
                let known = sender.borrow().clone();
                let fetched = known.fetch(&admin_client, leader).await;
                sender.send_if_modified(|known| {
                    let newer = fetched.filter(|fetched| fetched.is_newer_than(known));
                    newer.map(|newer| *known = newer).is_some()
                });
                // The health of this node is uncertain until a count has covered its start.
                if sender.borrow().until >= Some(started) {
                    due = Instant::now() + METRICS_FETCH_INTERVAL;
                }
            }
            tick(QUOTA_FETCH_INTERVAL).await;
        }
    })
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn large_snapshot_is_sent_in_pages_and_only_once() {
        let distribution = ObjectDistribution {
            sizes: [u64::MAX; _],
            versions: [u64::MAX; _],
        };
        let counters = UsageCounters {
            parities: [0; 8],
            bytes: u64::MAX,
            part_bytes: u64::MAX,
            objects: u64::MAX,
            versions: u64::MAX,
            delete_markers: u64::MAX,
            uploads: u64::MAX,
            overhead_bytes: u64::MAX,
            charged_objects: u64::MAX,
            noncurrent_bytes: u64::MAX,
            distribution,
        };
        let totals = (0..3 * PAGE_LEN as u64).map(|id| (u64::MAX - id, counters));
        let mut source = UsageSnapshot::default().with_totals(
            &totals.collect(),
            Some(Instant::now()),
            Timestamp::default(),
        );
        let sent = std::cell::Cell::new(0);
        let fetch = async |known: &UsageSnapshot, source: &UsageSnapshot| {
            let fetch_page = |request| {
                let page = source.page(request);
                let len = proto::Message::encoded_len(&page);
                assert!(len < rpc::Peers::CALL_LEN_MAX, "{len}");
                sent.set(len);
                std::future::ready(Some(page))
            };
            known.fetch_pages(fetch_page).await.unwrap()
        };
        let copy = fetch(&UsageSnapshot::default(), &source).await;
        assert!(copy == source);
        sleep(Duration::from_secs(1)).await;
        source.until = Some(Instant::now());
        assert!(fetch(&copy, &source).await == source);
        assert!(sent.get() < 200, "{}", sent.get());
    }

    #[test]
    fn key_estimate_includes_parts_but_no_other_index_entries() {
        let estimate = |bytes, index_entries| {
            let counters = UsageCounters {
                objects: 1501,
                charged_objects: 1501,
                bytes,
                ..UsageCounters::default()
            };
            let totals = BTreeMap::from([(1, counters)]);
            let usage =
                UsageSnapshot::default().with_totals(&totals, None, Timestamp::from_millis(1));
            usage.estimate_keys(index_entries)
        };
        assert_eq!(UsageSnapshot::default().estimate_keys(4416), None);
        for index_entries in [1104, 3123, 4416] {
            assert_eq!(estimate(1 << 20, index_entries), Some(1501));
        }
        assert_eq!(estimate(1 << 40, 1501 + 1025), Some(1501));
        assert_eq!(estimate(1 << 40, 1501 + 1025 + 9000), Some(1501 + 9000));
    }

    #[test]
    fn stored_usage_separates_current_noncurrent_and_uploads() {
        let counters = UsageCounters {
            bytes: 100,
            noncurrent_bytes: 30,
            part_bytes: 5,
            objects: 2,
            delete_markers: 1,
            uploads: 4,
            charged_objects: 10,
            ..UsageCounters::default()
        };
        let totals = BTreeMap::from([(1, counters)]);
        let snapshot = UsageSnapshot::default().with_totals(&totals, None, Timestamp::default());
        let stored = snapshot.stored(BucketId::from_u64(1));
        assert_eq!((stored.bytes, stored.current_bytes), (105, 70));
        assert_eq!((stored.noncurrent_objects, stored.uploads), (3, 4));
    }

    #[test]
    fn snapshot_gets_new_version_only_if_totals_change() {
        let totals = |part_bytes| {
            let counters = UsageCounters {
                part_bytes,
                ..UsageCounters::default()
            };
            BTreeMap::from([(1, counters)])
        };
        let start = Instant::now();
        let at = Timestamp::from_millis;
        let until = |seconds| Some(start + Duration::from_secs(seconds));
        let first = UsageSnapshot::default().with_totals(&totals(5), until(1), at(900));
        let same = first.with_totals(&totals(5), until(2), at(901));
        assert_eq!((same.counted_ms, same.until), (900, until(2)));
        for wall_clock in [at(900), at(1)] {
            let next = same.with_totals(&totals(6), until(3), wall_clock);
            assert!(next.counted_ms != same.counted_ms && next.is_newer_than(&same));
        }
    }
}
