//! Which drives a new deployment begins with, and how those take their seats that come later.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cluster_state::{ClusterState, Command, CommandError, PositionedDrive, ProposeError};
use drive::{Drive, RebuildState};
use membership::{Membership, NodeDriveStatus};
use store::Store;
use tokio::time::{Instant, sleep};
use types::NodeId;

use crate::cluster::status::counts_toward_quorum;
use crate::cluster::{WaitLogTimer, format_addresses};
use crate::discovery::Topology;
use crate::drive_handle::DriveHandle;
use crate::rebalance::initial_slot_owners;
use crate::state_init::{StateInitError, rebuilding_drives};

/// How long a new deployment waits for the last of its drives. They take their seats later, then.
const LATE_DRIVE_TIMEOUT: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Sees to it that the ledger knows the deployment: its leader tells which drives there are. Nothing
/// was ever stored before, so all drives that are there may vote.
pub(crate) async fn initialize_deployment(
    cluster_state: &ClusterState,
    members: &Membership,
    topology: &Topology,
    nodes: &BTreeMap<NodeId, String>,
    publish: impl Fn(),
) -> Result<(), StateInitError> {
    if !cluster_state.view().deployment.is_empty() {
        return Ok(());
    }
    for drive in rebuilding_drives(topology) {
        drive.set_rebuild_state(RebuildState::InSync).await?;
    }
    publish();
    let (started, mut log_timer) = (Instant::now(), WaitLogTimer::new());
    while cluster_state.view().deployment.is_empty() {
        let reports: Vec<NodeDriveStatus> = members
            .live_members()
            .flat_map(|member| member.status.drives)
            .collect();
        let drives = quorum_drives(reports.iter());
        let is_ready = drives.len() == topology.handles().count()
            || started.elapsed() > LATE_DRIVE_TIMEOUT
                && has_majority_in_every_set(topology, &drives);
        if cluster_state.is_leader() && is_ready {
            let command = Command::Bootstrap {
                deployment: topology.deployment.to_string(),
                drives: drives.clone(),
                slot_owners: initial_slot_owners(topology, &reports),
            };
            match cluster_state.propose(command).await {
                Ok(_) | Err(ProposeError::Rejected(CommandError::AlreadyBootstrapped)) => {}
                Err(error) => tracing::warn!(%error, "the deployment is not formed yet"),
            }
        }
        if log_timer.is_due() {
            let waiting_for =
                format_addresses(nodes, |node| has_missing_drives(topology, &drives, *node));
            tracing::info!(waiting_for, "waiting for the drives of more nodes");
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Whether a node has seats from which no drive was heard of.
fn has_missing_drives(topology: &Topology, drives: &[PositionedDrive], node: NodeId) -> bool {
    let handles = topology.handles().filter(|handle| handle.node() == node);
    let mut positions = handles.map(|handle| handle.identity());
    positions.any(|pos| {
        let is_present = |drive: &PositionedDrive| {
            (drive.pool, drive.set, drive.index) == (pos.pool, pos.set, pos.drive_index)
        };
        !drives.iter().any(is_present)
    })
}

/// The drives that vote, as all living nodes say.
pub(crate) fn quorum_drives<'a>(
    reports: impl Iterator<Item = &'a NodeDriveStatus>,
) -> Vec<PositionedDrive> {
    let drives: BTreeSet<PositionedDrive> = reports
        .filter(|report| counts_toward_quorum(report))
        .map(|report| PositionedDrive {
            pool: report.pool,
            set: report.set,
            index: report.index,
            drive: report.drive.clone(),
        })
        .collect();
    drives.into_iter().collect()
}

/// Whether more than half of each set is there.
fn has_majority_in_every_set(topology: &Topology, drives: &[PositionedDrive]) -> bool {
    topology.sets.iter().all(|set| {
        let present = drives
            .iter()
            .filter(|drive| (drive.pool, drive.set) == set.id);
        2 * present.count() > set.drives.len()
    })
}

/// Has drives that were admitted refuse what is older: a message from before may still be on its way. One that
/// cannot leaves its seat.
pub(crate) async fn fence_admitted(
    store: &Store,
    cluster_state: &ClusterState,
    admitted: &[Arc<DriveHandle>],
) {
    for handle in admitted {
        let identity = handle.identity();
        let membership = cluster_state
            .view()
            .membership_epoch(identity.pool, identity.set);
        if let Err(error) = store.fence_admitted_drive(&**handle, membership).await {
            handle.mark_offline(&error.to_string());
        }
    }
}
