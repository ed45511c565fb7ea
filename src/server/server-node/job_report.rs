//! Reports this node's background jobs, with totals estimated from usage and index sizes.

use std::cell::LazyCell;

use admin_types::jobs::KindStatus;
use maintenance::Extent;
use types::{BucketId, BucketUsage};

use crate::drive_readings::all_drives;
use crate::local_node::LocalNode;
use crate::rebuild::{estimate_all_keys, estimate_leased_keys, estimate_rebuild_keys};

impl LocalNode {
    /// Returns the status of this node's jobs.
    pub fn job_report(&self) -> Vec<KindStatus> {
        let drives = || all_drives(&self.topology, &self.admin_client);
        let usage = LazyCell::new(|| self.usage.borrow().buckets());
        let count = |bucket: Option<BucketId>, field: fn(&BucketUsage) -> u64| match bucket {
            Some(id) => usage.get(&id).map_or(0, field),
            None => usage.values().map(field).sum(),
        };
        let versions = |bucket| count(bucket, |usage| usage.charged.objects);
        let layout = &self.cluster_state.view().layout;
        let previous = layout
            .previous
            .as_ref()
            .map_or(0, |previous| previous.partitions);
        let partitions = u64::from(layout.partitions + previous);
        self.jobs.report(&|extent| match extent {
            Extent::Unknown => None,
            Extent::Items(items) => Some(*items),
            Extent::LeasedKeys => Some(estimate_leased_keys(&self.store, drives())),
            Extent::SetKeys(_) => estimate_all_keys(&self.store, &drives()).checked_div(partitions),
            Extent::RebuildKeys => Some(estimate_rebuild_keys(&self.store, &drives())),
            Extent::AllKeys => Some(estimate_all_keys(&self.store, &drives())),
            Extent::Objects(bucket) => Some(count(*bucket, |usage| usage.objects)),
            Extent::Versions(bucket) => Some(versions(*bucket)),
            Extent::SetVersions { buckets, removed } => {
                let total: u64 = buckets.iter().map(|id| versions(Some(*id))).sum();
                Some(total.checked_div(partitions)? + removed)
            }
        })
    }
}
