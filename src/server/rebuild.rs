//! Drives that join: how far their rebuild is, and when they begin to vote (commit rule 10).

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

/// How often drives are looked at, and the log says how far a rebuild is.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How often other nodes are asked what they found, while a drive joins.
const PEER_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Lets drives vote once a recount found everything on them, and says meanwhile how far it is.
/// Looks now and then whether drives are still there, and after each scrub at their copies of the ledger. Ends with the recounts.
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
            // What other nodes found does not show here.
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
                    tracing::warn!(%error, "the ledger's copies were not scrubbed");
                }
            }
        }
    }
}

/// Has all nodes look for the files that a drive of this one lost. One that does not hear it has its recount's sample.
async fn report_lost_files(
    topology: &Topology,
    store: &Store,
    admin_client: Option<&NodeAdminClient>,
) {
    let affected = topology.open_drives().into_iter();
    let affected = affected.filter(|drive| drive.take_lost_files());
    let affected: Vec<Identity> = affected.map(|drive| drive.identity()).collect();
    for Identity { pool, set, .. } in affected {
        store.request_full_file_check(pool, set);
        if let Some(admin_client) = admin_client {
            admin_client
                .broadcast(&NodeRequest::CheckShardFiles(pool, set))
                .await;
        }
    }
}

/// Lets the drives vote that hold everything, as the recounts of all nodes say.
async fn activate_rebuilt(topology: &Topology, cluster_state: &ClusterState, store: &Store) {
    if cluster_state.is_read_only() {
        return;
    }
    // A voting drive must hold the cluster state, which a detached node does not store.
    let rebuilt = match rebuilding_drives(topology).is_empty() || cluster_state.is_detached() {
        true => Vec::new(),
        false => store.verified_drives().await,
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

/// A drive's seat in the store's words, and the index under which it must have been rebuilt. `None` until it is
/// admitted: what recounts found under the index before, they found before it lost something.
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

/// Admits the drives that began to join while the ledger had them vote, or lost rows while they joined: what they
/// acknowledged before counts no more. A rebuild that began before is none.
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
            "a drive lost something: it is rebuilt before it votes"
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
                tracing::error!(drive = %identity.drive, %error, "a drive is not admitted again yet");
            }
        }
    }
}

/// Has the store know the newest admission to a set. Among several nodes it hears of it in the ledger's
/// order: an admission that overtakes a grant would give a lease that is over a new fence.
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

/// The ledger learns it first: a drive that was told and no more is rebuilt once more. Its own records
/// are part of what a drive must hold by then: they count what a majority of those that vote hold.
pub(crate) async fn activate(cluster_state: &ClusterState, drive: &LocalDrive) {
    let entry = drive_entry(&drive.identity());
    let id = drive.identity().drive;
    match cluster_state.repair_copies().await {
        Ok(complete) if complete.contains(&id) => {}
        Ok(_) => {
            return tracing::error!(drive = %id, "a rebuilt drive lacks records of the ledger");
        }
        Err(error) => {
            return tracing::error!(drive = %id, %error, "a rebuilt drive does not vote yet");
        }
    }
    if let Err(error) = cluster_state
        .propose(Command::ActivateDrive { drive: entry })
        .await
    {
        tracing::error!(drive = %id, %error, "a rebuilt drive does not vote yet");
        return;
    }
    match drive.set_rebuild_state(RebuildState::InSync).await {
        Ok(()) => tracing::warn!(drive = %id, "rebuilt: the drive votes"),
        Err(error) => tracing::error!(drive = %id, %error, "a rebuilt drive does not vote yet"),
    }
}

/// How far this node's recount is. It passes the registers of all slots, and heals those of its own.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ScanProgress {
    /// Registers that it came by.
    pub(crate) scanned: u64,
    /// About how many there are.
    pub(crate) expected: u64,
    /// Seconds that the rest takes, if it goes on as it did. Unknown before the first register.
    pub(crate) remaining_secs: Option<u64>,
}

impl ScanProgress {
    /// As it is now.
    pub(crate) fn current(
        topology: &Topology,
        store: &Store,
        stats: &MaintenanceStats,
        admin_client: Option<&NodeAdminClient>,
    ) -> Self {
        let (scanned, drives) = (stats.scan_progress(), all_drives(topology, admin_client));
        // As long as a drive joins it counts again and again, though its part is done. One that only returned has not joined.
        let is_rebuilding = drives.iter().any(|drive| drive.state == "joining");
        if store.all_slots_verified() && (is_rebuilding || !stats.is_scanning()) {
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

/// About how many registers there are, as the fullest index of each set tells. Rather fewer: one may
/// have several entries.
fn estimate_key_count(drives: impl Iterator<Item = NodeDriveStatus>) -> u64 {
    let mut sets: BTreeMap<(u16, u16), u64> = BTreeMap::new();
    for drive in drives {
        let largest = sets.entry((drive.pool, drive.set)).or_default();
        *largest = drive.entries.max(*largest);
    }
    sets.into_values().fold(0, u64::saturating_add)
}

/// With more than half of a set joining there is no read quorum to rebuild them from.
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
        true => "a recount runs, and heals what it finds: this node's part",
        false => "drives are being rebuilt: this node's part",
    };
    tracing::info!(
        ?drives,
        seen = progress.scanned,
        about = progress.expected,
        // When this node is through, it does not know how long the others take.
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
        assert_eq!(remaining(400, 300), Some(0), "more than thought");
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
