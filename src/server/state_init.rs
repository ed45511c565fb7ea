//! The start of intent: the ledger, its seats, the root credential and the leases.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cluster_state::{
    ClusterState, ClusterStateConfig, Command, Credential, PoolChange, PositionedDrive,
    ProposeError, State,
};
use drive::{Drive, Identity, LocalDrive, RebuildState, Status};
use types::StartId;

use crate::cluster::drive_report;
use crate::config::Config;
use crate::degraded::{drives_needed, open_cluster_state, prepare_read_only};
use crate::discovery::{
    DiscoveryError, SetLayout, Topology, accept_stale_drive, has_fewer_pools, persist_pools, random,
};
use crate::drive_handle::DriveHandle;
use crate::rebalance::initial_slot_owners;
use crate::root_credential;

/// This node's number, as long as there is one.
pub(crate) const SINGLE_NODE_ID: u64 = 1;
/// Why a drive of an abandoned pool stays offline.
pub(crate) const ABANDONED: &str = "its pool was abandoned";
/// How long the ledger may take until it takes changes.
const RAFT_READY_TIMEOUT: Duration = Duration::from_secs(10);

/// Why there is no ledger.
#[derive(Debug, thiserror::Error)]
pub enum StateInitError {
    /// The ledger's own reason.
    #[error(transparent)]
    ClusterState(#[from] cluster_state::Error),
    /// A change of intent that a start needs was not made.
    #[error("a start needs a change of intent: {0}")]
    Propose(#[from] ProposeError),
    /// Keys are spread over the sets: without one, a part of them would be gone.
    #[error(
        "this deployment has {known} sets of drives, and those that are named form {configured}"
    )]
    SetCountMismatch {
        /// Sets of the deployment.
        known: usize,
        /// Sets that are named.
        configured: usize,
    },
    /// A pool is not there that may hold something.
    #[error(
        "pool {0} is in use, and none of its drives are in the directories that are named: list it again, then decommission it or, if it is lost, run `sarsen pool abandon`"
    )]
    PoolNotConfigured(u16),
    /// A cluster node has no drive outside abandoned pools.
    #[error(
        "this node's pool was abandoned: remove it from the drive list of all nodes, and erase its drives before you add them again"
    )]
    Abandoned,
    /// Nothing is left of a set: what was stored there would seem never to have been.
    #[error("pool {pool}, set {set}: none of the drives that are there belongs to it")]
    SetLost {
        /// The pool, from 0.
        pool: u16,
        /// The set, from 0.
        set: u16,
    },
    /// The ledger does not open with the one that was found.
    #[error(
        "the cluster secret in {0} does not open the ledger: it is that of another deployment, or all copies of the ledger are damaged"
    )]
    SecretMismatch(String),
    /// None can be rebuilt.
    #[error(
        "most drives have forgotten something: bring back those that have not, or go on with what is left by `sarsen ledger recover --trust-drives`"
    )]
    StaleDrives,
    /// The only drive has no intact copy of a block of the cluster state.
    #[error(
        "the cluster state on the only drive is damaged: run `sarsen ledger recover --trust-drives`"
    )]
    StateDamaged,
    /// A drive does not take what a start must write.
    #[error("a drive failed at the start: {0}")]
    Drive(#[from] drive::Error),
    /// The operating system gives no randomness.
    #[error(transparent)]
    Discovery(#[from] DiscoveryError),
}

/// Intent as a start needs it.
pub(crate) struct InitializedState {
    pub(crate) cluster_state: Arc<ClusterState>,
    /// This process, which holds all slots.
    pub(crate) start: StartId,
    /// The root password, if it was made just now.
    pub(crate) generated_root: Option<Credential>,
    /// The root credential before this start.
    pub(crate) previous_root: Option<Credential>,
}

/// Opens the ledger and brings it to where a start needs it.
pub(crate) async fn init_single_node(
    config: &Config,
    topology: &Topology,
) -> Result<InitializedState, StateInitError> {
    // Opening would wait for the drive to discard the damage, which a single drive never does.
    if let [drive] = &topology.drives()[..]
        && !cluster_state::can_read_records(drive.as_ref()).await
        && let Err(drive::Error::Corrupt(_)) = drive.meta_scan(bytes::Bytes::new()).await
    {
        return Err(StateInitError::StateDamaged);
    }
    let settings = ClusterStateConfig {
        added_drives: topology.added.clone(),
        has_removed_drives: has_fewer_pools(topology).await,
        ..ClusterStateConfig::single_node(
            topology.drives(),
            topology.secret.clone(),
            SINGLE_NODE_ID,
        )
    };
    let cluster_state = open_cluster_state(topology, settings.clone()).await?;
    match prepare(config, topology, Arc::clone(&cluster_state)).await {
        // Drives that opened may still fail at their first write.
        Err(_) if !cluster_state.is_detached() && drives_needed(topology) > 0 => {
            cluster_state.close().await;
            prepare(
                config,
                topology,
                open_cluster_state(topology, settings).await?,
            )
            .await
        }
        result => result,
    }
}

/// Admits drives, applies the root credential and takes all leases, unless the state is read-only.
async fn prepare(
    config: &Config,
    topology: &Topology,
    cluster_state: Arc<ClusterState>,
) -> Result<InitializedState, StateInitError> {
    cluster_state.wait_ready(RAFT_READY_TIMEOUT).await?;
    let previous_root = cluster_state.logged_state().root;
    let start = StartId::new(u64::from_be_bytes(random()?));
    let mut generated_root = None;
    if cluster_state.is_read_only() {
        prepare_read_only(&cluster_state, topology)?;
    } else {
        register_drives(&cluster_state, topology).await?;
        persist_pools(topology).await?;
        generated_root = root_credential::establish(config, &cluster_state).await?;
        let grant = Command::GrantAllSlots {
            node: SINGLE_NODE_ID,
            incarnation: start.as_u64(),
        };
        cluster_state.propose(grant).await?;
    }
    Ok(InitializedState {
        cluster_state,
        start,
        generated_root,
        previous_root,
    })
}

/// Says from where the secret came, if that is why the ledger does not open.
pub(crate) fn explain_open_error(
    topology: &Topology,
    error: cluster_state::Error,
) -> StateInitError {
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

/// Whether too few of this node's drives vote for it to keep a ledger.
pub(crate) fn most_drives_rebuilding(topology: &Topology) -> bool {
    2 * rebuilding_drives(topology).len() > topology.local_handles().count()
}

/// Forms the deployment, or admits the drives that must be rebuilt.
pub(crate) async fn register_drives(
    cluster_state: &ClusterState,
    topology: &Topology,
) -> Result<(), StateInitError> {
    let state = cluster_state.view();
    if state.deployment.is_empty() {
        let drives = topology.open_drives();
        let reports: Vec<_> = topology
            .local_handles()
            .map(|handle| drive_report(handle))
            .collect();
        cluster_state
            .propose(Command::Bootstrap {
                deployment: topology.deployment.to_string(),
                drives: drives
                    .iter()
                    .map(|drive| drive_entry(&drive.identity()))
                    .collect(),
                slot_owners: initial_slot_owners(topology, &reports),
            })
            .await?;
        // An earlier start was cut short while it formed the deployment: nothing was ever stored.
        for drive in rebuilding_drives(topology) {
            drive.set_rebuild_state(RebuildState::InSync).await?;
        }
        return Ok(());
    }
    let added = check_pools(&state, topology)?;
    if !added.is_empty() {
        activate_pools(cluster_state, topology, &added).await?;
    }
    admit(cluster_state, topology).await?;
    Ok(())
}

/// Compares the pools that are named with those of the deployment. Only one from which all was moved away
/// may be missing. Says which are new: those that the ledger does not know, or whose drives are all others.
pub(crate) fn check_pools(
    state: &State,
    topology: &Topology,
) -> Result<BTreeSet<u16>, StateInitError> {
    let known = state.assignments.keys().map(|(pool, set, _)| (*pool, *set));
    let known: BTreeSet<(u16, u16)> = known.collect();
    let configured: BTreeSet<(u16, u16)> = topology.sets.iter().map(|set| set.id).collect();
    let is_known =
        |handle: &Arc<DriveHandle>| matching_assignment(state, &handle.identity()).is_some();
    let is_replaced = |set: &&SetLayout<Arc<DriveHandle>>| {
        set.drives.iter().any(|handle| handle.local().is_some()) && !set.drives.iter().any(is_known)
    };
    let mut added = BTreeSet::new();
    for pool in configured.iter().map(|(pool, _)| *pool) {
        let sets = || topology.sets.iter().filter(|set| set.id.0 == pool);
        let exists = known.iter().any(|(known, _)| *known == pool);
        // What sits on the seats of other nodes is not known yet.
        let is_new = || state.pools.is_decommissioned(pool) && sets().all(|set| is_replaced(&set));
        if !exists || topology.is_single_node() && is_new() {
            added.insert(pool);
        } else if let Some(lost) = sets()
            .find(is_replaced)
            .filter(|_| topology.is_single_node())
        {
            let (pool, set) = lost.id;
            return Err(StateInitError::SetLost { pool, set });
        }
    }
    let is_configured = |pool: u16| configured.iter().any(|(configured, _)| *configured == pool);
    let mut pools = known.iter().map(|(pool, _)| *pool);
    if let Some(pool) =
        pools.find(|pool| !is_configured(*pool) && !state.pools.is_decommissioned(*pool))
    {
        return Err(StateInitError::PoolNotConfigured(pool));
    }
    let active_sets = |sets: &BTreeSet<(u16, u16)>| -> BTreeSet<(u16, u16)> {
        let is_active = |(pool, _): &&(u16, u16)| {
            !added.contains(pool) && !state.pools.is_decommissioned(*pool)
        };
        sets.iter().filter(is_active).copied().collect()
    };
    match active_sets(&known) == active_sets(&configured) {
        true => Ok(added),
        false => Err(StateInitError::SetCountMismatch {
            known: known.len(),
            configured: configured.len(),
        }),
    }
}

/// Begins pools that are new. Nothing was ever stored there: a start that was cut short before the ledger
/// knew of them does it again.
async fn activate_pools(
    cluster_state: &ClusterState,
    topology: &Topology,
    added: &BTreeSet<u16>,
) -> Result<(), StateInitError> {
    let mut drives = topology.open_drives();
    drives.retain(|drive| added.contains(&drive.identity().pool));
    for drive in drives
        .iter()
        .filter(|drive| drive.status() == Status::Rebuilding)
    {
        drive.set_rebuild_state(RebuildState::InSync).await?;
    }
    let used = |drive: &Arc<LocalDrive>| !topology.added.contains(&drive.identity().drive);
    let used = drives.iter().any(used);
    let drives = drives.iter().map(|drive| drive_entry(&drive.identity()));
    let drives: Vec<PositionedDrive> = drives.collect();
    tracing::warn!(drives = drives.len(), used, "a pool of drives is added");
    let change = PoolChange::Expand { drives, used };
    cluster_state.propose(Command::Pools(change)).await?;
    Ok(())
}

/// Has drives that vote take their seats again where the ledger does not know whose those are: it was restored from
/// a backup.
async fn claim_positions(
    cluster_state: &ClusterState,
    topology: &Topology,
) -> Result<(), StateInitError> {
    for drive in topology.open_drives() {
        let (entry, view) = (drive_entry(&drive.identity()), cluster_state.view());
        let assigned = view.assignments.get(&(entry.pool, entry.set, entry.index));
        let unknown = assigned.is_some_and(|assigned| assigned.drive.is_empty());
        if unknown && drive.rebuild_state() == RebuildState::InSync {
            cluster_state
                .propose(Command::ActivateDrive { drive: entry })
                .await?;
        }
    }
    Ok(())
}

/// A drive's seat, unless the ledger has another drive there. One that was restored does not know yet whose the seats are.
fn matching_assignment<'s>(
    state: &'s State,
    identity: &Identity,
) -> Option<&'s cluster_state::DriveAssignment> {
    let assigned = state
        .assignments
        .get(&(identity.pool, identity.set, identity.drive_index));
    assigned.filter(|assigned| {
        assigned.drive.is_empty() || assigned.drive == identity.drive.to_string()
    })
}

/// Whether an operator has this very drive vote as it is.
pub(crate) fn is_accepted_stale(state: &State, identity: &Identity) -> bool {
    matching_assignment(state, identity).is_some_and(|assigned| assigned.accept_stale)
}

/// Has the drives vote that an operator trusts. That is used up for those that are away, too: they may forget more.
async fn activate_accepted_drives(
    cluster_state: &ClusterState,
    topology: &Topology,
) -> Result<(), StateInitError> {
    for handle in topology.local_handles() {
        let (identity, view) = (handle.identity(), cluster_state.view());
        let assigned = view
            .assignments
            .get(&(identity.pool, identity.set, identity.drive_index));
        let Some(assigned) = assigned.filter(|assigned| assigned.accept_stale) else {
            continue;
        };
        if let Some(drive) = handle
            .local()
            .filter(|_| is_accepted_stale(&view, &identity))
            && let Err(error) = accept_stale_drive(&drive).await
        {
            tracing::error!(drive = %identity.drive, %error, "a drive cannot be taken as it is");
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

/// Sees to it that the drives of this node vote by right: those that do not are admitted, and rebuilt before they
/// vote. Says on which seats. Those of a pool that has not begun wait for that.
///
/// One that joins once more may have lost fences that it stored: its set's members are counted from a new entry on.
pub(crate) async fn admit(
    cluster_state: &ClusterState,
    topology: &Topology,
) -> Result<Vec<Arc<DriveHandle>>, StateInitError> {
    activate_accepted_drives(cluster_state, topology).await?;
    claim_positions(cluster_state, topology).await?;
    let mut admitted = Vec::new();
    for handle in topology.local_handles() {
        let Some(drive) = handle.local() else {
            continue;
        };
        let (entry, view) = (drive_entry(&drive.identity()), cluster_state.view());
        if view.is_abandoned(entry.pool) || view.pools.abandoned_drives.contains(&entry.drive) {
            drop(drive);
            handle.mark_offline(ABANDONED);
            continue;
        }
        if is_quorum_member(&view, &drive) || !view.has_pool(entry.pool) {
            continue;
        }
        if let Err(error) = drive.set_rebuild_state(RebuildState::Rebuilding).await {
            drop(drive);
            handle.mark_offline(&error.to_string());
            continue;
        }
        tracing::warn!(
            drive = entry.drive,
            place = entry.index,
            "a drive takes a seat: it is rebuilt before it votes"
        );
        cluster_state
            .propose(Command::AdmitDrive { drive: entry })
            .await?;
        admitted.push(Arc::clone(handle));
    }
    Ok(admitted)
}

/// Whether a drive says that it votes, and the ledger says so of this very drive.
pub(crate) fn is_quorum_member(state: &State, drive: &LocalDrive) -> bool {
    let entry = drive_entry(&drive.identity());
    let assigned = state.assignments.get(&(entry.pool, entry.set, entry.index));
    drive.rebuild_state() == RebuildState::InSync
        && assigned.is_some_and(|assigned| assigned.in_quorum && assigned.drive == entry.drive)
}

/// The drives that do not vote yet.
pub(crate) fn rebuilding_drives(topology: &Topology) -> Vec<Arc<LocalDrive>> {
    let mut local = topology.open_drives();
    local.retain(|drive| drive.status() == Status::Rebuilding);
    local
}

/// A drive's seat in the ledger's words.
pub(crate) fn drive_entry(identity: &Identity) -> PositionedDrive {
    PositionedDrive {
        pool: identity.pool,
        set: identity.set,
        index: identity.drive_index,
        drive: identity.drive.to_string(),
    }
}
