//! Tracks the progress of drive rebuilds, and activates drives when they are complete.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use cluster_state::ClusterState;
use drive::{Drive, LocalDrive};
use futures_util::future::{BoxFuture, join_all, select};
use maintenance::{MaintenanceStats, RebuildProgress, awaits_purge};
use membership::NodeDriveStatus;
use node_drives::activation::{activate, readmit, rebuild_target};
use node_drives::state_init::{StateInitError, rebuilding_drives};
use node_drives::topology::Topology;
use node_drives::unreadable_index::discard_unreadable_blocks;
use proto::admin::CheckShardFilesRequest;
use store::Store;
use tokio::sync::watch;
use tokio::time::{interval, sleep};
use types::Slot;

use crate::drive_readings::all_drives;
use crate::node_admin_client::NodeAdminClient;

/// Interval for checking the drives and logging rebuild progress.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Interval for retrying the admission or activation of a rebuilding drive.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Progress of this node's heal scan, which visits all keys and heals those in its leased slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ScanProgress {
    /// Keys visited so far.
    pub(crate) scanned: u64,
    /// Estimated total number of keys.
    pub(crate) expected: u64,
    /// Estimated time to completion at the average rate. `None` before the first key.
    pub(crate) remaining_secs: Option<u64>,
}

/// Activates drives once their rebuilds are complete, and logs progress.
///
/// Also checks periodically that the drives are present, and repairs their copies of the cluster
/// state after each scrub. Returns when maintenance stops.
pub fn run(
    topology: Arc<Topology>,
    cluster_state: Arc<ClusterState>,
    store: Arc<Store>,
    stats: Arc<MaintenanceStats>,
    admin_client: NodeAdminClient,
    mut rebuilt: watch::Receiver<()>,
) -> BoxFuture<'static, ()> {
    let discards = discard_unreadable_blocks(
        Arc::clone(&topology),
        Arc::clone(&cluster_state),
        Arc::clone(&store),
    );
    let checks = async move {
        let mut ticks = interval(CHECK_INTERVAL);
        let mut scrubs = 0;
        let mut lost = 0;
        loop {
            tokio::select! {
                changed = rebuilt.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    rebuilt.mark_unchanged();
                    activate_rebuilt(&topology, &cluster_state, &store).await;
                }
                () = sleep(RETRY_INTERVAL), if !rebuilding_drives(&topology).is_empty() => {
                    activate_rebuilt(&topology, &cluster_state, &store).await;
                }
                _ = ticks.tick() => {
                    join_all(topology.open_drives().iter().map(|drive| drive.check_files())).await;
                    report_lost_files(&topology, &store, &admin_client).await;
                    activate_rebuilt(&topology, &cluster_state, &store).await;
                    log_stalled_rebuild(&topology, &cluster_state);
                    log_progress(&topology, &store, &stats, &admin_client);
                    let has_scrubbed = std::mem::replace(&mut scrubs, stats.scrubs()) < scrubs;
                    // Log parity can restore an inline object that heal reports as lost.
                    if std::mem::replace(&mut lost, stats.lost()) < lost || has_scrubbed {
                        topology.request_verification();
                    }
                    if has_scrubbed
                        && let Err(error) = cluster_state.repair_copies().await
                    {
                        tracing::warn!(%error, "failed to scrub the copies of the cluster state");
                    }
                }
            }
        }
    };
    Box::pin(async move {
        select(pin!(checks), pin!(discards)).await;
    })
}

/// Makes all nodes check for the shard files that a local drive has lost. A node that misses the
/// request falls back on the sampling in its heal scan.
async fn report_lost_files(topology: &Topology, store: &Store, admin_client: &NodeAdminClient) {
    let affected = topology.open_drives().into_iter();
    let affected = affected.filter(|drive| drive.take_lost_files());
    if affected.count() > 0 {
        store.healer().request_full_file_check();
        admin_client.broadcast(CheckShardFilesRequest {}).await;
    }
}

/// Activates the drives whose rebuilds are complete.
async fn activate_rebuilt(topology: &Topology, cluster_state: &ClusterState, store: &Store) {
    if cluster_state.is_read_only() {
        return;
    }
    // An active drive must hold the cluster state, which a detached node does not store.
    let rebuilt = if rebuilding_drives(topology).is_empty() || cluster_state.is_detached() {
        Vec::new()
    } else {
        store.healer().verified_drives()
    };
    readmit(topology, cluster_state, store).await;
    let is_rebuilt = |drive: &&Arc<LocalDrive>| {
        let entry = rebuild_target(drive, cluster_state);
        entry.is_some_and(|entry| {
            rebuilt.contains(&entry) && !awaits_purge(&cluster_state.view(), store, entry.drive)
        })
    };
    for drive in rebuilding_drives(topology).iter().filter(is_rebuilt) {
        activate(topology, cluster_state, drive).await;
    }
}

/// Returns the progress of this node's rebuilds, or else of its heal scan.
pub(crate) fn scan_progress(
    topology: &Topology,
    store: &Store,
    stats: &MaintenanceStats,
    admin_client: &NodeAdminClient,
) -> ScanProgress {
    let drives = all_drives(topology, admin_client);
    if let Some(rebuild) = stats.rebuild_progress() {
        return estimate_rebuild(rebuild, estimate_rebuild_keys(store, &drives));
    }
    let scanned = stats.scan_progress();
    if store.healer().all_slots_verified() && !stats.is_scanning() {
        let total = stats.finished_scan_progress().max(scanned);
        return estimate_progress(Duration::ZERO, total, total);
    }
    estimate_progress(
        stats.scan_elapsed(),
        scanned,
        estimate_leased_keys(store, drives),
    )
}

/// Estimates the remaining time of a rebuild from the keys that this process has done.
fn estimate_rebuild(rebuild: RebuildProgress, expected: u64) -> ScanProgress {
    let RebuildProgress {
        done,
        resumed_at,
        elapsed,
    } = rebuild;
    let remaining = |keys: u64| keys.saturating_sub(resumed_at);
    ScanProgress {
        scanned: done,
        expected: expected.max(done),
        ..estimate_progress(elapsed, remaining(done), remaining(expected))
    }
}

/// Estimates the number of keys in the slots that this node rebuilds.
pub(crate) fn estimate_rebuild_keys(store: &Store, drives: &[NodeDriveStatus]) -> u64 {
    let slots = store.healer().rebuilding_slots() as u64;
    estimate_all_keys(store, drives)
        .saturating_mul(slots)
        .div_ceil(Slot::COUNT.into())
}

/// Estimates the number of keys in the deployment.
pub(crate) fn estimate_all_keys(store: &Store, drives: &[NodeDriveStatus]) -> u64 {
    estimate_key_count(
        drives
            .iter()
            .map(|drive| (drive.entries, store.slots_on_drive(drive.number))),
    )
}

/// Estimates the number of keys in the slots that this node holds.
pub(crate) fn estimate_leased_keys(store: &Store, drives: Vec<NodeDriveStatus>) -> u64 {
    let held = (0..Slot::COUNT).filter(|slot| store.holds_lease(Slot::new(*slot)));
    let expected = estimate_all_keys(store, &drives).saturating_mul(held.count() as u64);
    expected.div_ceil(Slot::COUNT.into())
}

fn estimate_progress(elapsed: Duration, scanned: u64, expected: u64) -> ScanProgress {
    let expected = expected.max(scanned);
    let remaining_secs = match expected - scanned {
        0 => Some(0),
        remaining => (elapsed.as_millis() * u128::from(remaining))
            .checked_div(1000 * u128::from(scanned))
            .and_then(|remaining| u64::try_from(remaining).ok()),
    };
    ScanProgress {
        scanned,
        expected,
        remaining_secs,
    }
}

/// Estimates the number of keys from the drive with the most index entries per slot. Errs high,
/// because a key may have several entries.
fn estimate_key_count(drives: impl Iterator<Item = (u64, usize)>) -> u64 {
    let totals = drives.filter_map(|(entries, slots)| {
        entries
            .saturating_mul(Slot::COUNT.into())
            .checked_div(slots as u64)
    });
    totals.max().unwrap_or(0)
}

/// Logs if most drives of a row are rebuilding, which leaves no read quorum to rebuild from.
fn log_stalled_rebuild(topology: &Topology, cluster_state: &ClusterState) {
    let view = topology.layout_view(&cluster_state.view(), topology.parity);
    if view.rows.is_rebuild_stalled(&view.states()) {
        tracing::error!("{}", StateInitError::StaleDrives);
    }
}

fn log_progress(
    topology: &Topology,
    store: &Store,
    stats: &MaintenanceStats,
    admin_client: &NodeAdminClient,
) {
    let drives: Vec<String> = rebuilding_drives(topology)
        .iter()
        .map(|drive| drive.endpoint())
        .collect();
    let is_long = stats.is_scanning() && stats.scan_elapsed() >= CHECK_INTERVAL;
    let progress = scan_progress(topology, store, stats, admin_client);
    if drives.is_empty() && !is_long || progress.scanned == 0 {
        return;
    }
    let message = if drives.is_empty() {
        "heal scan progress on this node"
    } else {
        "drive rebuild progress on this node"
    };
    tracing::info!(
        ?drives,
        scanned = progress.scanned,
        estimated_total = progress.expected,
        // Omitted once this node is done, because other nodes may take longer.
        seconds_left = progress
            .remaining_secs
            .filter(|_| progress.scanned < progress.expected),
        written = stats.repaired_copies(),
        "{message}"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimates_remaining_time_from_average_rate() {
        let remaining = |scanned, total| {
            estimate_progress(Duration::from_secs(10), scanned, total).remaining_secs
        };
        assert_eq!(remaining(100, 400), Some(30));
        assert_eq!(remaining(400, 300), Some(0), "more keys than estimated");
        assert_eq!(remaining(0, 300), None);
    }

    #[test]
    fn resumed_rebuild_is_estimated_from_its_own_rate() {
        let rebuild = |done, resumed_at| {
            let elapsed = Duration::from_secs(10);
            estimate_rebuild(
                RebuildProgress {
                    done,
                    resumed_at,
                    elapsed,
                },
                1000,
            )
        };
        assert_eq!(rebuild(600, 500).remaining_secs, Some(40));
    }

    #[test]
    fn key_estimate_extrapolates_the_densest_drive() {
        let drives = [(0, 512), (35, 512), (17, 256), (9, 0)];
        assert_eq!(estimate_key_count(drives.into_iter()), 70);
    }
}
