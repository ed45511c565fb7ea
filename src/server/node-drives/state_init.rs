//! Prepares the cluster state at startup: drive assignments, the root credential and leases.

use std::sync::Arc;

use cluster_state::{
    ClusterState, Command, CommandError, Credential, PositionedDrive, ProposeError, State,
};
use drive::{Drive, Identity, LocalDrive, RebuildState, Status};
use futures_util::future::BoxFuture;
use layout::Layout;
use membership::NodeDriveStatus;
use server_config::Config;
use types::Epoch;

use crate::drive_handle::DriveHandle;
use crate::error::DiscoveryError;
use crate::initial_layout::spread_rows;
use crate::topology::{Topology, accept_stale_drive};

/// An error in opening the cluster state or matching it to the drives.
#[derive(Debug, thiserror::Error)]
pub enum StateInitError {
    /// The cluster state could not be opened.
    #[error(transparent)]
    ClusterState(#[from] cluster_state::Error),
    /// A proposal that startup requires failed.
    #[error("failed to update the cluster state during startup: {0}")]
    Propose(#[from] ProposeError),
    /// No copy of the registry was found, and the arguments list other drives than the layout.
    #[error(
        "this node has no intact sarsen.registry, and its arguments differ from those that created the deployment; start it with the original arguments"
    )]
    RegistryLost,
    /// No original drive of a row remains. Starting would make its objects silently disappear.
    #[error("{0}: none of the original drives of its erasure set is present")]
    RowLost(String),
    /// The node's drives have successors on another machine, which this one would displace.
    #[error(
        "{0}: this machine was replaced, and other drives have been rebuilt in place of its own; \
         power it off, or empty its drives to use it as this node again"
    )]
    Replaced(String),
    /// The cluster secret does not decrypt the cluster state.
    #[error(
        "the cluster secret in {0} does not decrypt the cluster state: it belongs to another \
         deployment, or all copies of the state are damaged"
    )]
    SecretMismatch(String),
    /// Too few drives are up to date to rebuild the others.
    #[error(
        "a majority of drives is missing acknowledged writes; reattach up-to-date drives, or \
         accept possible data loss with `sarsen cluster-state recover --accept-stale-drives`"
    )]
    StaleDrives,
    /// The only drive has no intact copy of a block of the cluster state.
    #[error(
        "the cluster state on the only drive is damaged: run `sarsen cluster-state recover \
         --accept-stale-drives`"
    )]
    StateDamaged,
    /// A write that startup requires failed.
    #[error("a drive failed during startup: {0}")]
    Drive(#[from] drive::Error),
    /// The random number generator failed.
    #[error(transparent)]
    Discovery(#[from] DiscoveryError),
}

/// Returns whether most local drives are rebuilding, so that the local replica cannot be trusted.
pub fn most_drives_rebuilding(topology: &Topology) -> bool {
    let drives = topology.state_drives();
    2 * drives
        .iter()
        .filter(|drive| drive.status() == Status::Rebuilding)
        .count()
        > drives.len()
}

/// Checks the drives against the layout.
///
/// # Errors
///
/// Fails if they were numbered without a registry and differently, or if a single node has only
/// replacements for the drives of a row.
pub fn check_rows(state: &State, topology: &Topology) -> Result<(), StateInitError> {
    let layout: &Layout = &state.layout;
    let is_misnumbered = |handle: &Arc<DriveHandle>| {
        layout
            .drive(handle.number())
            .is_none_or(|entry| entry.node != handle.node())
    };
    if topology.registry().revision == 0
        && !layout.drives.is_empty()
        && topology.handles().any(is_misnumbered)
    {
        return Err(StateInitError::RegistryLost);
    }
    if !topology.is_single_node() {
        return Ok(());
    }
    let previous = layout.previous_layout();
    for row in [layout]
        .into_iter()
        .chain(&previous)
        .flat_map(|layout| &layout.rows)
    {
        let handles = || row.drives.iter().filter_map(|drive| topology.drive(*drive));
        if handles().all(|handle| matching_assignment(state, &handle.identity()).is_none())
            && let Some(replacement) = handles().find(|handle| handle.local().is_some())
        {
            return Err(StateInitError::RowLost(replacement.endpoint()));
        }
    }
    Ok(())
}

/// Checks that this machine has not been replaced.
///
/// # Errors
///
/// Fails if none of its drives is the assigned one, and one has a successor whose rebuild is
/// complete. Before that, or after `--accept-stale-drives`, its shards may still be needed.
pub fn check_not_replaced(state: &State, topology: &Topology) -> Result<(), StateInitError> {
    let has_successor = |drive: &&Arc<LocalDrive>| {
        let assigned = state.assignments.get(&drive.identity().number);
        // A new drive has no fence, and one that the state has lost has a later one.
        let fence = drive.highest_fence();
        assigned.is_some_and(|assigned| {
            assigned.in_quorum
                && !assigned.accept_stale
                && fence != Epoch::ZERO
                && fence < assigned.admitted_epoch
        })
    };
    let drives = topology.open_drives();
    let mut identities = drives.iter().map(|drive| drive.identity());
    let is_assigned = identities.any(|identity| matching_assignment(state, &identity).is_some());
    match drives.iter().find(has_successor) {
        Some(drive) if !is_assigned => Err(StateInitError::Replaced(drive.endpoint())),
        _ => Ok(()),
    }
}

/// Assigns up-to-date drives to positions that a restore from backup left without a drive ID, or
/// that were added after the backup.
async fn claim_positions(
    cluster_state: &ClusterState,
    topology: &Topology,
) -> Result<(), StateInitError> {
    for drive in topology.open_drives() {
        let entry = drive_entry(&drive.identity());
        let view = cluster_state.view();
        let assigned = view.assignments.get(&entry.number);
        let unknown = assigned.map_or(view.may_lack_drives(), |assigned| assigned.drive.is_empty());
        if unknown && drive.rebuild_state() == RebuildState::InSync {
            match cluster_state
                .propose(Command::ActivateDrive { drive: entry })
                .await
            {
                // The layout was confirmed meanwhile, and gives the drive no position.
                Ok(_) | Err(ProposeError::Rejected(CommandError::PositionConflict)) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
    Ok(())
}

/// Returns the assignment at a drive's position, unless it names another drive. After a restore,
/// assignments have no drive ID and match any drive.
fn matching_assignment<'s>(
    state: &'s State,
    identity: &Identity,
) -> Option<&'s cluster_state::DriveAssignment> {
    let assigned = state.assignments.get(&identity.number);
    assigned.filter(|assigned| {
        assigned.drive.is_empty() || assigned.drive == identity.drive.to_string()
    })
}

/// Returns whether an operator accepted this drive with `--accept-stale-drives`.
pub fn is_accepted_stale(state: &State, identity: &Identity) -> bool {
    matching_assignment(state, identity).is_some_and(|assigned| assigned.accept_stale)
}

/// Activates the drives that an operator accepted. The acceptance is also consumed for offline
/// drives, which could lose further writes.
async fn activate_accepted_drives(
    cluster_state: &ClusterState,
    topology: &Topology,
) -> Result<(), StateInitError> {
    for handle in topology.local_handles() {
        let identity = handle.identity();
        let view = cluster_state.view();
        let assigned = view.assignments.get(&identity.number);
        let Some(assigned) = assigned.filter(|assigned| assigned.accept_stale) else {
            continue;
        };
        if let Some(drive) = handle
            .local()
            .filter(|_| is_accepted_stale(&view, &identity))
            && let Err(error) = accept_stale_drive(&drive).await
        {
            tracing::error!(path = %handle.endpoint(), %error, "failed to accept stale drive");
        }
        let drive = assigned.drive.clone();
        let entry = PositionedDrive {
            drive,
            ..drive_entry(&identity)
        };
        cluster_state
            .propose(Command::ActivateDrive { drive: entry })
            .await?;
    }
    Ok(())
}

/// Admits the local drives that need a rebuild, and returns them.
///
/// A drive that was already rebuilding is admitted again, because it may have lost fences. Each
/// admission starts a new membership epoch for its rows.
///
/// # Errors
///
/// Fails if the drives cannot be admitted safely, or the cluster state cannot be updated.
pub fn admit<'a>(
    cluster_state: &'a ClusterState,
    topology: &'a Topology,
) -> BoxFuture<'a, Result<Vec<Arc<DriveHandle>>, StateInitError>> {
    Box::pin(async move {
        activate_accepted_drives(cluster_state, topology).await?;
        claim_positions(cluster_state, topology).await?;
        let mut admitted = Vec::new();
        for handle in topology.local_handles() {
            let Some(drive) = handle.local() else {
                continue;
            };
            let entry = drive_entry(&drive.identity());
            let view = cluster_state.view();
            if is_quorum_member(&view, &drive) {
                continue;
            }
            if let Err(error) = drive.set_rebuild_state(RebuildState::Rebuilding).await {
                drop(drive);
                handle.mark_offline(&error.to_string());
                continue;
            }
            tracing::warn!(
                path = %handle.endpoint(),
                "admitting drive; it counts toward quorum after a rebuild"
            );
            cluster_state
                .propose(Command::AdmitDrive { drive: entry })
                .await?;
            admitted.push(Arc::clone(handle));
        }
        Ok(admitted)
    })
}

/// Returns whether both the drive and the cluster state record that it counts toward quorum.
pub(crate) fn is_quorum_member(state: &State, drive: &LocalDrive) -> bool {
    let entry = drive_entry(&drive.identity());
    let assigned = state.assignments.get(&entry.number);
    drive.rebuild_state() == RebuildState::InSync
        && assigned.is_some_and(|assigned| assigned.in_quorum && assigned.drive == entry.drive)
}

/// Returns the local drives that are being rebuilt.
pub fn rebuilding_drives(topology: &Topology) -> Vec<Arc<LocalDrive>> {
    let mut local = topology.open_drives();
    local.retain(|drive| drive.status() == Status::Rebuilding);
    local
}

/// Converts a drive's identity to the form used in cluster state commands.
pub(crate) fn drive_entry(identity: &Identity) -> PositionedDrive {
    PositionedDrive {
        number: identity.number,
        drive: identity.drive.to_string(),
    }
}

/// Returns the root credential in this node's environment.
pub fn configured_root(config: &Config) -> Option<Credential> {
    config.root.as_ref().map(|root| Credential {
        access_key: root.access_key.clone(),
        secret_key: root.secret_key.expose().to_owned(),
    })
}

/// Presents the configured credential to the cluster. If there is neither a configured nor a
/// stored one, generates a credential and returns it.
///
/// # Errors
///
/// Fails if a credential cannot be generated, or the cluster state cannot be updated.
pub fn establish_root<'a>(
    config: &'a Config,
    cluster_state: &'a ClusterState,
) -> BoxFuture<'a, Result<Option<Credential>, StateInitError>> {
    Box::pin(async move {
        if let Some(credential) = configured_root(config) {
            return match cluster_state.present_root(credential).await {
                // The running node logs why the credential is not in effect.
                Ok(_) | Err(ProposeError::Rejected(CommandError::NameTaken)) => Ok(None),
                Err(error) => Err(error.into()),
            };
        }
        if cluster_state.view().root.is_some() {
            return Ok(None);
        }
        let generated = Credential::random().map_err(|_| DiscoveryError::Randomness)?;
        let command = Command::SetRoot {
            credential: generated.clone(),
            replaces: None,
        };
        cluster_state.propose(command).await?;
        Ok(Some(generated))
    })
}

/// Returns the first layout.
pub fn initial_layout(topology: &Topology, reports: &[NodeDriveStatus]) -> Layout {
    let code = topology.registry().code;
    let handles = topology.all_handles();
    let layout = Layout::new(
        code.width,
        code.parity,
        handles.iter().map(|handle| handle.node()),
    );
    let capacities = Vec::from_iter(handles.iter().map(|handle| {
        reports
            .iter()
            .find(|report| report.number == handle.number())
            .map_or(0, |report| report.total)
    }));
    let is_one_group = topology.drive_groups().len() == 1;
    spread_rows(
        layout,
        code.geometry(topology.parity),
        capacities,
        is_one_group,
    )
}
