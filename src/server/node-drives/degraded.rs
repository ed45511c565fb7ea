//! Startup with half or more of a node's drives offline, and the return to full service
//! (`docs/internals/cluster-state.md`).

use std::sync::Arc;
use std::time::Duration;

use cluster_state::{ClusterState, ClusterStateConfig, can_read_records};
use drive::{Drive, RebuildState, Status};
use futures_util::future::{BoxFuture, join_all};
use server_host::shutdown::ServiceControl;
use tokio::time::sleep;

use crate::state_init::{StateInitError, check_rows, is_quorum_member, most_drives_rebuilding};
use crate::topology::Topology;

/// How often a degraded node checks whether it can return to full service.
const RECOVERY_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The advice for a cluster that [needs recovery](ClusterState::needs_recovery).
pub const RECOVERY_HINT: &str = "half or more of the voters have empty drives and cannot vote; \
    mount their drives or, if these are lost, stop an intact node and run \
    `sarsen cluster-state recover` there";

fn is_writable(drive: &dyn Drive) -> bool {
    !matches!(drive.status(), Status::Offline(_) | Status::ReadOnly)
}

/// Returns how many more writable drives this node needs to store the cluster state.
pub fn drives_needed(topology: &Topology) -> usize {
    let drives = topology.state_drives();
    let writable = drives.iter().filter(|drive| is_writable(drive.as_ref()));
    (drives.len() / 2 + 1).saturating_sub(writable.count())
}

/// Opens the cluster state, detached if too few drives can store it.
///
/// # Errors
///
/// Fails if the cluster state cannot be read from the drives.
pub fn open_cluster_state(
    topology: &Topology,
    config: ClusterStateConfig,
) -> BoxFuture<'_, Result<Arc<ClusterState>, StateInitError>> {
    Box::pin(async move {
        // Opening would wait for the drive to discard the damage, which a single drive never does.
        if let [drive] = &topology.drives()[..]
            && topology.is_single_node()
            && !can_read_records(drive.as_ref()).await
            && let Err(drive::Error::Corrupt(_)) = drive.meta_scan(bytes::Bytes::new()).await
        {
            return Err(StateInitError::StateDamaged);
        }
        topology.load_state_drives().await;
        let mut opened = match drives_needed(topology) {
            0 => ClusterState::open(config.clone()).await,
            // A cluster node can continue on one of two drives.
            1 if topology.state_drives().len() == 2 && !topology.is_single_node() => {
                ClusterState::open(config.clone()).await
            }
            _ => Err(cluster_state::Error::TooFewDrives),
        };
        if matches!(opened, Err(cluster_state::Error::TooFewDrives)) {
            opened = ClusterState::open_detached(config).await;
        }
        let cluster_state = opened.map_err(|error| explain_open_error(topology, error))?;
        if cluster_state.is_detached() {
            tracing::error!(
                drives_needed = drives_needed(topology).max(1),
                "too few drives to store the cluster state on this node; mount or replace the offline drives"
            );
        }
        Ok(cluster_state)
    })
}

/// Checks the drives against a read-only cluster state, which cannot admit any.
///
/// # Errors
///
/// Fails if the drives do not match the layout, or a detached state was read with the help of a stale drive.
pub fn prepare_read_only(
    cluster_state: &ClusterState,
    topology: &Topology,
) -> Result<(), StateInitError> {
    let state = cluster_state.view();
    check_rows(&state, topology)?;
    for handle in topology.local_handles() {
        let is_stale = handle.local().is_some_and(|drive| {
            drive.rebuild_state() == RebuildState::InSync && !is_quorum_member(&state, &drive)
        });
        if is_stale && cluster_state.is_detached() {
            // This drive counted toward the half from which the state was read.
            return Err(cluster_state::Error::TooFewDrives.into());
        } else if is_stale {
            handle.mark_offline("the drive must be rebuilt, but the cluster state is read-only");
        }
    }
    tracing::error!(
        "starting read-only: writes return 503 until the offline drives or nodes are back"
    );
    Ok(())
}

/// Restarts a detached or read-only node as soon as a normal start can succeed.
pub fn restart_when_recovered(
    topology: Arc<Topology>,
    cluster_state: Arc<ClusterState>,
    control: Arc<ServiceControl>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut has_advised_recovery = false;
        while cluster_state.is_detached() || cluster_state.is_read_only() {
            if !has_advised_recovery && cluster_state.needs_recovery().await {
                has_advised_recovery = true;
                tracing::warn!("{RECOVERY_HINT}");
            }
            sleep(RECOVERY_CHECK_INTERVAL).await;
            if cluster_state.is_detached() && can_store_state(&topology).await
                || cluster_state.is_read_only_over().await
            {
                return restart(&control);
            }
        }
    })
}

async fn can_store_state(topology: &Topology) -> bool {
    if drives_needed(topology) > 0 {
        return false;
    }
    let drives = topology.state_drives();
    let readable = join_all(drives.iter().map(|drive| can_read_records(drive.as_ref()))).await;
    2 * readable.into_iter().filter(|readable| *readable).count() > drives.len()
}

/// Restarts the process, so that startup compares all drives and reloads the cluster state.
pub(crate) fn restart(control: &ServiceControl) {
    tracing::warn!("enough drives are available again; restarting to return to full service");
    control.restart_unless_stopping();
}

/// Adds the likely cause and remedy to an error from opening the cluster state.
fn explain_open_error(topology: &Topology, error: cluster_state::Error) -> StateInitError {
    match error {
        cluster_state::Error::WrongSecret => {
            StateInitError::SecretMismatch(topology.secret_location.to_string())
        }
        cluster_state::Error::TooFewDrives if most_drives_rebuilding(topology) => {
            StateInitError::StaleDrives
        }
        error => error.into(),
    }
}
