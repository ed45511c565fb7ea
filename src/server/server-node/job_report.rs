//! Reports this node's background jobs, with totals estimated from usage and index sizes.

use std::cell::LazyCell;

use admin_types::jobs::KindStatus;
use maintenance::Extent;
use types::{BucketId, BucketUsage, Slot};

use crate::local_node::LocalNode;

impl LocalNode {
    /// Returns the status of this node's jobs.
    pub fn job_report(&self) -> Vec<KindStatus> {
        let usage = LazyCell::new(|| self.usage.borrow().buckets());
        let count = |bucket: Option<BucketId>, field: fn(&BucketUsage) -> u64| match bucket {
            Some(id) => usage.get(&id).map_or(0, field),
            None => usage.values().map(field).sum(),
        };
        let versions = |bucket| count(bucket, |usage| usage.charged.objects);
        let keys = LazyCell::new(|| self.estimate_keys(Slot::COUNT.into()));
        let layout = &self.cluster_state.view().layout;
        let previous = layout
            .previous
            .as_ref()
            .map_or(0, |previous| previous.partitions);
        let partitions = u64::from(layout.partitions + previous);
        self.jobs.report(&|extent| match extent {
            Extent::Unknown => None,
            Extent::Items(items) => Some(*items),
            Extent::LeasedKeys => self.estimate_leased_keys(),
            Extent::SetKeys(_) => (*keys)?.checked_div(partitions),
            Extent::RebuildKeys => self.estimate_keys(self.store.healer().rebuilding_slots()),
            Extent::AllKeys => *keys,
            Extent::Objects(bucket) => Some(count(*bucket, |usage| usage.objects)),
            Extent::Versions(bucket) => Some(versions(*bucket)),
            Extent::SetVersions { buckets, removed } => {
                let total: u64 = buckets.iter().map(|id| versions(Some(*id))).sum();
                Some(total.checked_div(partitions)? + removed)
            }
        })
    }

    /// Estimates the number of keys in the slots that this node holds.
    pub(crate) fn estimate_leased_keys(&self) -> Option<u64> {
        let held = Slot::all().filter(|slot| self.store.holds_lease(*slot));
        self.estimate_keys(held.count())
    }

    /// Estimates the number of record keys in this many slots.
    fn estimate_keys(&self, slots: usize) -> Option<u64> {
        let drives = self.drive_reports().into_iter();
        let drives = drives.map(|drive| (drive.entries, self.store.slots_on_drive(drive.number)));
        let entries = estimate_index_entries(drives);
        let keys = self.usage.borrow().estimate_keys(entries)?;
        Some(
            keys.saturating_mul(slots as u64)
                .div_ceil(Slot::COUNT.into()),
        )
    }
}

/// Estimates the index entries of all slots, from the drive with the most entries per slot.
fn estimate_index_entries(drives: impl Iterator<Item = (u64, usize)>) -> u64 {
    let totals = drives.filter_map(|(entries, slots)| {
        entries
            .saturating_mul(Slot::COUNT.into())
            .checked_div(slots as u64)
    });
    totals.max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_estimate_extrapolates_the_densest_drive() {
        let drives = [(0, 512), (35, 512), (17, 256), (9, 0)];
        assert_eq!(estimate_index_entries(drives.into_iter()), 70);
    }
}
