//! Registers the drives of a new deployment.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster_state::{Command, CommandError, PositionedDrive, ProposeError};
use drive::RebuildState;
use layout::Layout;
use membership::NodeDriveStatus;
use node_drives::state_init::{StateInitError, initial_layout, rebuilding_drives};
use node_drives::status::{counts_toward_quorum, drive_report};
use node_drives::topology::Topology;
use tokio::time::{Instant, sleep};
use types::NodeId;

use crate::handle::StatusPublisher;
use crate::waiting::{WaitLogTimer, format_addresses};

/// How long a new deployment waits for all of its drives. Late ones are admitted afterwards.
const LATE_DRIVE_TIMEOUT: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Waits until the deployment is recorded in the cluster state. The leader proposes the drive list.
///
/// No data exists yet, so all present drives count toward quorum without a rebuild.
pub(crate) async fn initialize_deployment(
    publisher: &StatusPublisher,
) -> Result<(), StateInitError> {
    let StatusPublisher {
        topology,
        cluster_state,
        members,
        ..
    } = publisher;
    if !cluster_state.view().deployment.is_empty() {
        return Ok(());
    }
    // Only a running deployment revises its registry. These drives are spares, without its state.
    if topology.is_single_node() && topology.registry().revision > 0 {
        return Err(cluster_state::Error::TooFewDrives.into());
    }
    for drive in rebuilding_drives(topology) {
        drive.set_rebuild_state(RebuildState::InSync).await?;
    }
    if topology.is_single_node() {
        let reports = Vec::from_iter(topology.local_handles().map(|handle| drive_report(handle)));
        let layout = initial_layout(topology, &reports);
        return Ok(propose(publisher, quorum_drives(reports.iter()), layout).await?);
    }
    publisher.publish();
    let started = Instant::now();
    let mut log_timer = WaitLogTimer::new();
    let mut insufficient = Vec::new();
    while cluster_state.view().deployment.is_empty() {
        let reports: Vec<NodeDriveStatus> = members
            .live_members()
            .flat_map(|member| member.status.drives)
            .collect();
        let drives = quorum_drives(reports.iter());
        let is_due =
            drives.len() == topology.handles().count() || started.elapsed() > LATE_DRIVE_TIMEOUT;
        if cluster_state.is_leader() && is_due && drives != insufficient {
            let layout = initial_layout(topology, &reports);
            if !has_majority_in_every_row(&layout, &drives) {
                insufficient = drives;
                continue;
            }
            match propose(publisher, drives.clone(), layout).await {
                Ok(()) | Err(ProposeError::Rejected(CommandError::AlreadyBootstrapped)) => {}
                Err(error) => {
                    tracing::warn!(%error, "failed to initialize the deployment; will retry")
                }
            }
        }
        if log_timer.is_due() {
            let nodes = &publisher.node_config.nodes;
            let waiting_for =
                format_addresses(nodes, |node| has_missing_drives(topology, &drives, *node));
            tracing::info!(waiting_for, "waiting for the drives of more nodes");
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Commits the format level, drives and layout of a new deployment.
async fn propose(
    publisher: &StatusPublisher,
    drives: Vec<PositionedDrive>,
    layout: Layout,
) -> Result<(), ProposeError> {
    let cluster_state = &publisher.cluster_state;
    cluster_state
        .set_initial_format_level(&publisher.members.format_levels())
        .await?;
    let command = Command::Bootstrap {
        deployment: publisher.topology.deployment.to_string(),
        drives,
        layout: Box::new(layout),
    };
    cluster_state.propose(command).await.map(drop)
}

/// Returns whether any drive of `node` is missing from `drives`.
fn has_missing_drives(topology: &Topology, drives: &[PositionedDrive], node: NodeId) -> bool {
    topology.handles().any(|handle| {
        handle.node() == node && drives.iter().all(|drive| drive.number != handle.number())
    })
}

/// Returns the reported drives that count toward quorum, sorted and deduplicated.
fn quorum_drives<'a>(reports: impl Iterator<Item = &'a NodeDriveStatus>) -> Vec<PositionedDrive> {
    let drives: BTreeSet<PositionedDrive> = reports
        .filter(|report| counts_toward_quorum(report))
        .map(|report| PositionedDrive {
            number: report.number,
            drive: report.drive.clone(),
        })
        .collect();
    drives.into_iter().collect()
}

/// Returns whether `drives` includes more than half of every row of a new deployment.
fn has_majority_in_every_row(layout: &Layout, drives: &[PositionedDrive]) -> bool {
    let present = BTreeSet::from_iter(drives.iter().map(|drive| drive.number));
    layout
        .rows
        .iter()
        .all(|row| 2 * row.voters(|drive| present.contains(&drive)).len() > row.drives.len())
}
