//! Tracks drive rebuilds, and makes rebuilt drives count toward quorum (commit rule 10).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_state::{ClusterState, Command};
use drive::{Drive, Identity, LocalDrive, RebuildState, Status};
use futures_util::future::join_all;
use maintenance::MaintenanceStats;
use membership::NodeDriveStatus;
use store::{Store, VerifiedDrive};
use tokio::sync::watch;
use tokio::time::{interval, sleep};

use crate::discovery::{Topology, find_position};
use crate::local_node::all_drives;
use crate::node_admin::NodeRequest;
use crate::node_admin_client::NodeAdminClient;
use crate::state_init::{StateInitError, drive_entry, rebuilding_drives};

/// Interval for checking the drives and logging rebuild progress.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Interval for polling the peers' heal scan results during a rebuild.
const PEER_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Activates drives once heal scans find them complete, and logs progress.
///
/// Also checks periodically that the drives are present, and repairs their copies of the cluster
/// state after each scrub. Returns when maintenance stops.
pub(crate) async fn run(
    topology: Arc<Topology>,
    cluster_state: Arc<ClusterState>,
    store: Arc<Store>,
    stats: Arc<MaintenanceStats>,
    admin_client: Option<NodeAdminClient>,
    mut rebuilt: watch::Receiver<Vec<VerifiedDrive>>,
) {
    let mut ticks = interval(CHECK_INTERVAL);
    let (mut scrubs, mut lost) = (0, 0);
    loop {
        tokio::select! {
            changed = rebuilt.changed() => {
                if changed.is_err() {
                    return;
                }
                rebuilt.mark_unchanged();
                activate_rebuilt(&topology, &cluster_state, &store).await;
            }
            // The channel reports only local scans, so peers must be polled.
            () = sleep(PEER_POLL_INTERVAL), if !rebuilding_drives(&topology).is_empty() => {
                activate_rebuilt(&topology, &cluster_state, &store).await;
            }
            _ = ticks.tick() => {
                join_all(topology.open_drives().iter().map(|drive| drive.check_files())).await;
                report_lost_files(&topology, &store, admin_client.as_ref()).await;
                activate_rebuilt(&topology, &cluster_state, &store).await;
                log_stalled_sets(&topology);
                log_progress(&topology, &store, &stats, admin_client.as_ref());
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
}

/// Makes all nodes check for the shard files that a local drive has lost. A node that misses the
/// request falls back on the sampling in its heal scan.
async fn report_lost_files(
    topology: &Topology,
    store: &Store,
    admin_client: Option<&NodeAdminClient>,
) {
    let affected = topology.open_drives().into_iter();
    let affected = affected.filter(|drive| drive.take_lost_files());
    let affected: Vec<Identity> = affected.map(|drive| drive.identity()).collect();
    for Identity { pool, set, .. } in affected {
        store.healer().request_full_file_check(pool, set);
        if let Some(admin_client) = admin_client {
            admin_client
                .broadcast(&NodeRequest::CheckShardFiles(pool, set))
                .await;
        }
    }
}

/// Activates the drives that the heal scans of all nodes found complete.
async fn activate_rebuilt(topology: &Topology, cluster_state: &ClusterState, store: &Store) {
    if cluster_state.is_read_only() {
        return;
    }
    // An active drive must hold the cluster state, which a detached node does not store.
    let rebuilt = match rebuilding_drives(topology).is_empty() || cluster_state.is_detached() {
        true => Vec::new(),
        false => store.healer().verified_drives().await,
    };
    readmit(topology, cluster_state, store).await;
    let is_rebuilt = |drive: &&Arc<LocalDrive>| {
        let entry = rebuild_target(topology, drive, cluster_state);
        entry.is_some_and(|entry| rebuilt.contains(&entry))
    };
    for drive in rebuilding_drives(topology).iter().filter(is_rebuilt) {
        activate(cluster_state, drive).await;
    }
}

/// Returns a drive's position and the membership epoch that its rebuild must cover.
///
/// Returns `None` until the drive is admitted, because scans of the previous epoch predate its
/// loss.
pub(crate) fn rebuild_target(
    topology: &Topology,
    drive: &LocalDrive,
    cluster_state: &ClusterState,
) -> Option<VerifiedDrive> {
    let identity = drive.identity();
    let (set, index) = find_position(&topology.sets, &identity)?;
    let view = cluster_state.view();
    let assigned = view
        .assignments
        .get(&(identity.pool, identity.set, identity.drive_index));
    assigned
        .is_some_and(|assigned| !assigned.in_quorum)
        .then(|| VerifiedDrive {
            set,
            drive_index: index,
            membership: view.membership_epoch(identity.pool, identity.set),
        })
}

/// Admits drives again that lost records while active or during a rebuild. This invalidates their
/// earlier acknowledgements and any rebuild in progress.
pub(crate) async fn readmit(topology: &Topology, cluster_state: &ClusterState, store: &Store) {
    for drive in rebuilding_drives(topology) {
        let identity = drive.identity();
        let (pool, set) = (identity.pool, identity.set);
        let view = cluster_state.view();
        let assigned = view.assignments.get(&(pool, set, identity.drive_index));
        if !assigned.is_some_and(|assigned| assigned.in_quorum || drive.has_lost_records()) {
            continue;
        }
        let entry = drive_entry(&identity);
        tracing::warn!(
            drive = entry.drive,
            "drive has lost data; it counts toward quorum again after a rebuild"
        );
        match cluster_state
            .propose(Command::AdmitDrive { drive: entry })
            .await
        {
            Ok(_) => {
                drive.record_admission();
                propagate_admission(topology, cluster_state, store, (pool, set)).await;
            }
            Err(error) => {
                tracing::error!(drive = %identity.drive, %error, "failed to readmit drive; will retry");
            }
        }
    }
}

/// Applies the newest admission of a set to the store.
///
/// In a cluster this must follow Raft order: an admission applied ahead of a grant would give an
/// expired lease a new fence.
pub(crate) async fn propagate_admission(
    topology: &Topology,
    cluster_state: &ClusterState,
    store: &Store,
    (pool, set): (u16, u16),
) {
    if topology.is_single_node() {
        store.admit_drive(pool, set, cluster_state.view().membership_epoch(pool, set));
    } else {
        store.catch_up().await;
    }
}

/// Makes a rebuilt drive count toward quorum.
///
/// The drive must first hold all Raft records, since they are read from a majority of the active
/// drives. The cluster state is updated before the drive; an interruption only causes another
/// rebuild.
pub(crate) async fn activate(cluster_state: &ClusterState, drive: &LocalDrive) {
    let entry = drive_entry(&drive.identity());
    let id = drive.identity().drive;
    match cluster_state.repair_copies().await {
        Ok(complete) if complete.contains(&id) => {}
        Ok(_) => {
            return tracing::error!(drive = %id, "rebuilt drive has an incomplete copy of the cluster state");
        }
        Err(error) => {
            return tracing::error!(drive = %id, %error, "failed to activate rebuilt drive; will retry");
        }
    }
    if let Err(error) = cluster_state
        .propose(Command::ActivateDrive { drive: entry })
        .await
    {
        tracing::error!(drive = %id, %error, "failed to activate rebuilt drive; will retry");
        return;
    }
    match drive.set_rebuild_state(RebuildState::InSync).await {
        Ok(()) => tracing::warn!(drive = %id, "rebuild complete; the drive counts toward quorum"),
        Err(error) => {
            tracing::error!(drive = %id, %error, "failed to activate rebuilt drive; will retry")
        }
    }
}

/// Progress of this node's heal scan, which visits all keys and heals those in its leased slots.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ScanProgress {
    /// Keys visited so far.
    pub(crate) scanned: u64,
    /// Estimated total number of keys.
    pub(crate) expected: u64,
    /// Estimated time to completion at the average rate. `None` before the first key.
    pub(crate) remaining_secs: Option<u64>,
}

impl ScanProgress {
    /// Returns the current progress.
    pub(crate) fn current(
        topology: &Topology,
        store: &Store,
        stats: &MaintenanceStats,
        admin_client: Option<&NodeAdminClient>,
    ) -> Self {
        let (scanned, drives) = (stats.scan_progress(), all_drives(topology, admin_client));
        // Scans repeat while any drive is rebuilding, even after this node's share is complete.
        // That does not apply to a drive that was only offline.
        let is_rebuilding = drives.iter().any(|drive| drive.state == "joining");
        if store.healer().all_slots_verified() && (is_rebuilding || !stats.is_scanning()) {
            let total = stats.last_scan_keys().max(scanned);
            return Self::estimate(Duration::ZERO, total, total);
        }
        // The previous scan says nothing about a rebuild whose scan has not started.
        let scanned = if is_rebuilding && !stats.is_scanning() {
            0
        } else {
            scanned
        };
        Self::estimate(
            stats.scan_elapsed(),
            scanned,
            estimate_key_count(drives.into_iter()),
        )
    }

    fn estimate(elapsed: Duration, scanned: u64, expected: u64) -> Self {
        let expected = expected.max(scanned);
        let remaining_secs = match expected - scanned {
            0 => Some(0),
            remaining => (elapsed.as_millis() * u128::from(remaining))
                .checked_div(1000 * u128::from(scanned))
                .and_then(|remaining| u64::try_from(remaining).ok()),
        };
        Self {
            scanned,
            expected,
            remaining_secs,
        }
    }
}

/// Estimates the number of keys from the largest index in each set. Errs high, because a key may
/// have several entries.
fn estimate_key_count(drives: impl Iterator<Item = NodeDriveStatus>) -> u64 {
    let mut sets: BTreeMap<(u16, u16), u64> = BTreeMap::new();
    for drive in drives {
        let largest = sets.entry((drive.pool, drive.set)).or_default();
        *largest = drive.entries.max(*largest);
    }
    sets.into_values().fold(0, u64::saturating_add)
}

/// Logs the sets in which most drives are rebuilding, which leaves no read quorum to rebuild from.
fn log_stalled_sets(topology: &Topology) {
    for set in &topology.sets {
        let rebuilding = set
            .drives
            .iter()
            .filter(|entry| entry.status() == Status::Rebuilding);
        if 2 * rebuilding.count() > set.drives.len() {
            let (pool, set) = set.id;
            tracing::error!(pool, set, "{}", StateInitError::StaleDrives);
        }
    }
}

fn log_progress(
    topology: &Topology,
    store: &Store,
    stats: &MaintenanceStats,
    admin_client: Option<&NodeAdminClient>,
) {
    let drives: Vec<String> = rebuilding_drives(topology)
        .iter()
        .map(|drive| drive.identity().drive.to_string())
        .collect();
    let is_long = stats.is_scanning() && stats.scan_elapsed() >= CHECK_INTERVAL;
    if drives.is_empty() && !is_long || stats.scan_progress() == 0 {
        return;
    }
    let progress = ScanProgress::current(topology, store, stats, admin_client);
    let message = match drives.is_empty() {
        true => "heal scan progress on this node",
        false => "drive rebuild progress on this node",
    };
    tracing::info!(
        ?drives,
        scanned = progress.scanned,
        estimated_total = progress.expected,
        // Omitted once this node is done, because other nodes may take longer.
        seconds_left = progress
            .remaining_secs
            .filter(|_| progress.scanned < progress.expected),
        written = stats.repaired(),
        "{message}"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimates_remaining_time_from_average_rate() {
        let remaining = |scanned, total| {
            ScanProgress::estimate(Duration::from_secs(10), scanned, total).remaining_secs
        };
        assert_eq!(remaining(100, 400), Some(30));
        assert_eq!(remaining(400, 300), Some(0), "more keys than estimated");
        assert_eq!(remaining(0, 300), None);
    }

    #[test]
    fn key_estimate_sums_largest_index_of_each_set() {
        let drive = |(set, entries)| NodeDriveStatus {
            set,
            entries,
            ..NodeDriveStatus::default()
        };
        let drives = [(0, 0), (0, 70), (0, 69), (1, 30), (1, 0)];
        assert_eq!(estimate_key_count(drives.into_iter().map(drive)), 100);
    }
}
