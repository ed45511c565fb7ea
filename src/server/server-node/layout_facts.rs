//! Measures the drives and slots for the layout planner.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::BoxFuture;
use layout::{DriveFacts, DriveRole, Facts, Layout, PreviewError, RECORD_BYTES};
use membership::NodeDriveStatus;
use node_drives::sharing::space_shares;
use node_drives::status::counts_toward_quorum;
use types::{DriveNumber, Slot};

use crate::bucket_usage::{UnknownSlotUsage, bytes_per_position};
use crate::local_node::LocalNode;

/// The part of a drive that plans leave free. A drive is not full while it has this much.
const RESERVE_PERCENT: u64 = 2;

/// Returns which drives are online, without any sizes. Sends no request.
///
/// This relies on gossip, so that a broken link to this node does not make a drive offline. A read-only
/// drive counts as offline: it cannot store the fences of a move, so its data must be rebuilt. So does
/// a spare until it votes, because no plan can use it before.
pub fn observe(node: &LocalNode, layout: &Layout) -> Facts {
    let peers = node.admin_client.live_peers();
    let live = peers.map(|peer| peer.node).chain([node.topology.node_id]);
    let live = BTreeSet::from_iter(live);
    let reports = node.drive_reports().into_iter();
    let is_spare = |drive| {
        layout
            .drive(drive)
            .is_some_and(|entry| entry.role == DriveRole::Spare)
    };
    let online: BTreeSet<DriveNumber> = reports
        .filter(|report| !matches!(&*report.state, "offline" | "read-only"))
        .filter(|report| counts_toward_quorum(report) || !is_spare(report.number))
        .map(|report| report.number)
        .collect();
    let drives = layout.numbered_drives().map(|(drive, entry)| DriveFacts {
        capacity: 0,
        offline_for: (!online.contains(&drive)).then_some(Duration::ZERO),
        is_node_offline: !live.contains(&entry.node),
    });
    Facts {
        geometry: layout.classes(node.store.parity()).standard,
        drives: drives.collect(),
        shard_bytes: Vec::new(),
        record_bytes: 0,
        now_ms: node.cluster_state.now().as_millis(),
    }
}

/// Adds the sizes of the slots and drives to the result of [`observe`]. During a change of width,
/// a slot's size includes the keys that have yet to arrive.
///
/// # Errors
///
/// Fails if too few drives report the size of some slot.
pub fn measure<'a>(
    node: &'a LocalNode,
    layout: &'a Layout,
    facts: Facts,
) -> BoxFuture<'a, Result<Facts, UnknownSlotUsage>> {
    Box::pin(async move {
        let (mut facts, previous) = measure_rows(node, layout, facts).await?;
        if let Some(previous) = previous {
            let arriving = previous.recoded(facts.geometry).shard_bytes;
            for (bytes, arriving) in facts.shard_bytes.iter_mut().zip(arriving) {
                *bytes += arriving;
            }
        }
        Ok(facts)
    })
}

/// Checks that the keys that a change of width has rewritten fit in the previous rows again. That is
/// assumed if the rows cannot be measured, because a cancellation must stay possible.
///
/// # Errors
///
/// See [`Layout::check_space_to_cancel`].
pub fn check_space_to_cancel<'a>(
    node: &'a LocalNode,
    layout: &'a Layout,
) -> BoxFuture<'a, Result<(), PreviewError>> {
    Box::pin(async move {
        match measure_rows(node, layout, observe(node, layout)).await {
            Ok((facts, Some(previous))) => {
                layout.check_space_to_cancel(&facts, previous.geometry, &previous.shard_bytes)
            }
            Ok((_, None)) | Err(_) => Ok(()),
        }
    })
}

/// Measures the drives, and what the current rows store. The second result describes the previous
/// rows, if there are any and they respond.
async fn measure_rows(
    node: &LocalNode,
    layout: &Layout,
    mut facts: Facts,
) -> Result<(Facts, Option<Facts>), UnknownSlotUsage> {
    let client = &node.admin_client;
    facts.shard_bytes = bytes_per_position(client, &node.topology, layout).await?;
    let buckets = node.usage.borrow().buckets();
    let records: u64 = buckets.values().map(|usage| usage.charged.objects).sum();
    facts.record_bytes = records.saturating_mul(RECORD_BYTES) / u64::from(Slot::COUNT);
    let mut stored = BTreeMap::new();
    add_stored_bytes(&mut stored, layout, &facts.shard_bytes);
    let mut previous_facts = None;
    // An outage of the previous rows must not prevent the repair of the new ones.
    if let Some(previous) = layout.previous_layout()
        && let Ok(shard_bytes) = bytes_per_position(client, &node.topology, &previous).await
    {
        add_stored_bytes(&mut stored, &previous, &shard_bytes);
        previous_facts = Some(Facts {
            geometry: previous.classes(node.store.parity()).standard,
            shard_bytes,
            ..facts.clone()
        });
    }
    let capacities = drive_capacities(&stored, &node.drive_reports());
    for (number, drive) in DriveNumber::all().zip(&mut facts.drives) {
        drive.capacity = capacities.get(&number).copied().unwrap_or(0);
    }
    Ok((facts, previous_facts))
}

/// Adds the shards of each slot to the totals of its drives.
fn add_stored_bytes(stored: &mut BTreeMap<DriveNumber, u64>, layout: &Layout, shard_bytes: &[u64]) {
    for (row, bytes) in layout.rows.iter().zip(shard_bytes) {
        for drive in row.drives.iter().chain(row.released.keys()) {
            *stored.entry(*drive).or_default() += bytes;
        }
    }
}

/// Returns the bytes that shards may use on each drive that reports its size.
///
/// Drives on one file system get equal parts of it. Data other than `stored` shards is subtracted
/// in whole percent, so that small changes of the free space do not change a plan.
fn drive_capacities(
    stored: &BTreeMap<DriveNumber, u64>,
    reports: &[NodeDriveStatus],
) -> BTreeMap<DriveNumber, u64> {
    let shares = space_shares(reports);
    let mut file_systems = BTreeMap::<_, Vec<_>>::new();
    for report in reports {
        let drive = report.number;
        if let Some(share) = shares.get(&drive) {
            let device = report
                .backing
                .as_ref()
                .map(|backing| (&backing.host, backing.device));
            file_systems
                .entry(device.ok_or(drive))
                .or_default()
                .push((drive, share));
        }
    }
    let mut capacities = BTreeMap::new();
    for members in file_systems.values() {
        let (mut total, mut available) = (0u64, 0);
        for (drive, share) in members {
            total += share.total;
            available += share.free + stored.get(drive).unwrap_or(&0);
        }
        let one_percent = (total / 100).max(1);
        let excluded_percent = total.saturating_sub(available) / one_percent + RESERVE_PERCENT;
        let capacity = total.saturating_sub(excluded_percent * one_percent) / members.len() as u64;
        // The planner reads 0 as an unknown size.
        capacities.extend(members.iter().map(|(drive, _)| (*drive, capacity.max(1))));
    }
    capacities
}

#[cfg(test)]
mod tests {
    use membership::DriveBacking;
    use types::NodeId;

    use super::*;

    /// Takes the device and free space of each drive. Only the first stores shards, 102,400 bytes.
    fn capacities(drives: [(u64, u64); 2]) -> Vec<u64> {
        let reports = DriveNumber::all()
            .zip(drives)
            .map(|(number, (device, free))| NodeDriveStatus {
                number,
                total: 1_000_000,
                free,
                backing: Some(DriveBacking {
                    host: "host".to_owned(),
                    device,
                    disks: Vec::new(),
                    metadata_disks: Vec::new(),
                }),
                ..NodeDriveStatus::default()
            });
        let mut stored = BTreeMap::new();
        add_stored_bytes(
            &mut stored,
            &Layout::new(1, 0, [1].map(NodeId::new)),
            &[100; 1024],
        );
        drive_capacities(&stored, &Vec::from_iter(reports))
            .into_values()
            .collect()
    }

    #[test]
    fn capacity_includes_own_shards_but_not_reserve_or_foreign_data() {
        assert_eq!(capacities([(1, 897_000), (2, 500_000)]), [980_000, 480_000]);
        assert_eq!(capacities([(1, 0), (2, 0)]), [90_000, 1]);
    }

    #[test]
    fn drives_on_one_file_system_have_equal_and_stable_capacities() {
        assert_eq!(capacities([(1, 500_000), (1, 503_000)]), [295_000; 2]);
        assert_eq!(capacities([(1, 499_000), (1, 498_000)]), [295_000; 2]);
    }
}
