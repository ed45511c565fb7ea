//! Reports this node's background jobs, with totals estimated from usage and index sizes.

use std::cell::LazyCell;

use admin_types::jobs::KindStatus;
use maintenance::Extent;
use types::{BucketId, BucketUsage};

use crate::local_node::{LocalNode, all_drives};
use crate::rebuild::{estimate_leased_keys, estimate_pool_keys, estimate_rebuild_keys};

impl LocalNode {
    /// Returns the status of this node's jobs.
    pub fn job_report(&self) -> Vec<KindStatus> {
        let drives = || all_drives(&self.topology, self.admin_client.as_ref());
        let usage = LazyCell::new(|| self.usage.borrow().buckets());
        let count = |bucket: Option<BucketId>, field: fn(&BucketUsage) -> u64| match bucket {
            Some(id) => usage.get(&id).map_or(0, field),
            None => usage.values().map(field).sum(),
        };
        let versions = |bucket| count(bucket, |usage| usage.charged.objects);
        self.jobs.report(&|extent| match extent {
            Extent::Unknown => None,
            Extent::Items(items) => Some(*items),
            Extent::LeasedKeys => Some(estimate_leased_keys(&self.store, drives())),
            Extent::SetKeys(id) => {
                let pool = u16::try_from(id >> 16).ok()?;
                let partitions = self.cluster_state.view().layouts.get(&pool)?.partitions;
                estimate_pool_keys(&self.store, &drives(), |id| id == pool)
                    .checked_div(partitions.into())
            }
            Extent::RebuildKeys(pool) => Some(estimate_rebuild_keys(&self.store, &drives(), *pool)),
            Extent::PoolKeys(pools) => Some(estimate_pool_keys(&self.store, &drives(), |id| {
                pools.contains(&id)
            })),
            Extent::Objects(bucket) => Some(count(*bucket, |usage| usage.objects)),
            Extent::Versions(bucket) => Some(versions(*bucket)),
            Extent::SetVersions { buckets, removed } => {
                let total: u64 = buckets.iter().map(|id| versions(Some(*id))).sum();
                let layouts = &self.cluster_state.view().layouts;
                let partitions = layouts.values().map(|layout| u64::from(layout.partitions));
                Some(total.checked_div(partitions.sum())? + removed)
            }
        })
    }
}
