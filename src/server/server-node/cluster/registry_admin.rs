//! The operator's commands that add and remove drives and nodes (decision 0104).

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use cluster_state::{Command, PoolChange, ProposeError, RegistryUpdate, State};
use futures_util::future::BoxFuture;
use layout::{DriveEntry, DriveRole, Labels, Layout, LayoutChange};
use membership::Member;
use server_config::parse_endpoints;

use crate::cluster::registry::Registry;
use crate::cluster::startup::poll_briefly;
use crate::local_node::LocalNode;
use crate::node_admin_client::NodeAdminClient;

/// The most drives in one request.
const ADDED_DRIVES_MAX: usize = 1024;

/// The reason why drives were not added or removed.
#[derive(Debug, thiserror::Error)]
pub enum RegistryError {
    /// The request is not valid.
    #[error("{0}")]
    Invalid(String),
    /// The request may succeed later.
    #[error("{0}")]
    Busy(String),
    /// The change was rejected, or not confirmed.
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

/// Registers spare or witness drives, and returns their numbers. Repeating a request is safe.
///
/// # Errors
///
/// Fails if an endpoint is malformed or conflicts with a drive, or while a pool is being added.
pub fn add_endpoints<'a>(
    node: &'a LocalNode,
    pool: u16,
    endpoints: &'a [String],
    labels: Labels,
    role: DriveRole,
) -> BoxFuture<'a, Result<Vec<u16>, RegistryError>> {
    Box::pin(async move {
        let endpoints = parse(node, endpoints).map_err(RegistryError::Invalid)?;
        // A new deployment commits its first registry just after startup.
        poll_briefly(|| !node.cluster_state.view().registry.is_empty()).await;
        let state = node.cluster_state.view();
        let (registry, layout) = read(node, &state, pool)?;
        // The nodes of a pending pool use the next free numbers.
        let configured = live_peers(node).flat_map(|peer| peer.status.pools.into_keys());
        if configured
            .chain(node.topology.pools())
            .any(|pool| registry.endpoints(pool).is_empty())
        {
            return Err(RegistryError::Busy(
                "a pool is being added; restart all nodes with it, or without it".to_owned(),
            ));
        }
        let (registry, added) = registry
            .with_added(pool, &endpoints)
            .map_err(RegistryError::Invalid)?;
        for (&(drive, owner), (address, path)) in added.iter().zip(&endpoints) {
            let invalid =
                |problem| RegistryError::Invalid(format!("{address}{}: {problem}", path.display()));
            let inherited = state.node_labels(owner).unwrap_or(&labels);
            if labels != Labels::default() && labels != *inherited {
                return Err(invalid(
                    "its node has other labels; change them with `sarsen admin layout apply --label`",
                ));
            }
            match layout.drive(drive).map(|entry| entry.role) {
                None => {}
                Some(known)
                    if known == role || (known, role) == (DriveRole::Active, DriveRole::Spare) => {}
                Some(_) => {
                    return Err(invalid(
                        "is registered in another role; undrain or remove it first",
                    ));
                }
            }
        }
        // This includes any drives that a restore has kept only in the registry.
        let new = registry
            .endpoints(pool)
            .into_iter()
            .skip(layout.drives.len())
            .map(|drive| drive.node.as_u64());
        let drives = Vec::from_iter(new.map(|node| DriveEntry {
            node,
            labels: state.node_labels(node).unwrap_or(&labels).clone(),
            role,
            is_lost: false,
        }));
        if !drives.is_empty() {
            let first = u16::try_from(layout.drives.len()).unwrap_or(u16::MAX);
            commit(
                node,
                &state,
                &registry,
                pool,
                LayoutChange::AddDrives { first, drives },
            )
            .await?;
        }
        Ok(added.into_iter().map(|(drive, _)| drive).collect())
    })
}

/// Removes drives for good, and with them the nodes that have no others.
///
/// # Errors
///
/// Fails if a drive is still needed, unless the drives `are_destroyed`, or if the cluster state
/// would lose its quorum.
pub fn remove_drives<'a>(
    node: &'a LocalNode,
    pool: u16,
    drives: &'a BTreeSet<u16>,
    are_destroyed: bool,
) -> BoxFuture<'a, Result<(), RegistryError>> {
    Box::pin(async move {
        let state = node.cluster_state.view();
        let (registry, layout) = read(node, &state, pool)?;
        let registry = registry
            .with_removed(pool, drives)
            .map_err(RegistryError::Invalid)?;
        for (drive, cause) in pinned_drives(node, pool) {
            let stays = |entry: &DriveEntry| !registry.removed_nodes.contains(&entry.node);
            if drives.contains(&drive) && layout.drive(drive).is_some_and(stays) {
                return Err(RegistryError::Invalid(format!(
                    "a drive cannot be removed yet: {cause}"
                )));
            }
        }
        let is_needed =
            |drive: &u16| layout.is_drained(*drive) && !is_safe_to_unplug(node, pool, *drive);
        if !are_destroyed && drives.iter().any(is_needed) {
            return Err(RegistryError::Busy("a drive may still hold cluster state; start its node, and wait until `sarsen admin layout status` reports it as safe to unplug".to_owned()));
        }
        // A removed drive is never opened again, so a mistake here could not be undone.
        let data_shards = node
            .store
            .classes(pool)
            .map_or(usize::MAX, |classes| classes.standard.data());
        if are_destroyed && !layout.survives_removal(drives, data_shards) {
            return Err(RegistryError::Invalid(
                layout::LayoutError::NoQuorum.to_string(),
            ));
        }
        let voters = node.cluster_state.voters();
        let live = live_peers(node)
            .map(|peer| peer.node.as_u64())
            .chain([node.cluster_state.node()]);
        let remaining =
            live.filter(|node| voters.contains(node) && !registry.removed_nodes.contains(node));
        if 2 * remaining.count() <= voters.len() {
            return Err(RegistryError::Busy(
            "too few Raft voters would remain online; drain the nodes first, or start the others"
                .to_owned(),
        ));
        }
        let drives = drives.clone();
        commit(
            node,
            &state,
            &registry,
            pool,
            LayoutChange::Remove {
                drives,
                are_destroyed,
            },
        )
        .await
    })
}

/// Returns whether a drive can be erased even while all nodes are stopped: no slot needs it, and
/// either its node has moved the cluster state to other drives, or the whole node is unneeded.
pub fn is_safe_to_unplug(node: &LocalNode, pool: u16, drive: u16) -> bool {
    let state = node.cluster_state.view();
    let layout = state
        .layouts
        .get(&pool)
        .filter(|layout| layout.is_drained(drive) && !state.may_lack_drives(pool));
    let Some(owner) = layout.and_then(|layout| Some(layout.drive(drive)?.node)) else {
        return false;
    };
    if state.is_node_unused(owner) {
        return !node.cluster_state.may_vote(owner)
            && state.leases.iter().all(|lease| lease.node != owner);
    }
    is_released(node, pool, drive) && !pinned_drives(node, pool).contains_key(&drive)
}

/// Returns the drives of a pool that must stay in place even if they are empty, each with cause and
/// remedy. This does not apply if their whole node leaves.
pub fn pinned_drives(node: &LocalNode, pool: u16) -> BTreeMap<u16, String> {
    let all = live_peers(node)
        .flat_map(|peer| peer.status.pinned_drives)
        .chain(node.topology.pinned_drives());
    all.filter_map(|((own, drive), cause)| (own == pool).then_some((drive, cause)))
        .collect()
}

/// Returns whether a pool is decommissioned, and no running voter needs it for the cluster state.
pub fn is_pool_empty(node: &LocalNode, pool: u16) -> bool {
    let state = node.cluster_state.view();
    let peers = live_peers(node).filter(|peer| peer.status.pools.contains_key(&pool));
    let live = BTreeSet::from_iter(peers.map(|peer| peer.node).chain([node.topology.node_id]));
    let mut drives = node
        .topology
        .pool_drives(pool)
        .filter(|(_, handle)| live.contains(&handle.node()));
    state.pools.is_decommissioned(pool)
        && drives.all(|(drive, handle)| {
            !node.cluster_state.may_vote(handle.node().as_u64()) || is_released(node, pool, drive)
        })
}

fn is_released(node: &LocalNode, pool: u16, drive: u16) -> bool {
    let is_local = node
        .topology
        .released_drives
        .lock()
        .contains(&(pool, drive));
    is_local || live_peers(node).any(|peer| peer.status.released_drives.contains(&(pool, drive)))
}

fn live_peers(node: &LocalNode) -> impl Iterator<Item = Member> {
    node.admin_client
        .iter()
        .flat_map(NodeAdminClient::live_peers)
}

/// Returns the address and path of each drive in `arguments`.
fn parse(node: &LocalNode, arguments: &[String]) -> Result<Vec<(String, PathBuf)>, String> {
    let own = node.topology.address(node.topology.node_id);
    let port = own.as_ref().map_or(0, |own| own.port);
    let endpoints = parse_endpoints(arguments, port).map_err(|error| error.to_string())?;
    if !(1..=ADDED_DRIVES_MAX).contains(&endpoints.len()) {
        return Err(format!("specify 1 to {ADDED_DRIVES_MAX} drives"));
    }
    let endpoints = endpoints
        .into_iter()
        .map(|(address, path)| match (address, &own) {
            (None, None) => Ok((String::new(), path)),
            (Some(address), Some(own)) if address.scheme == own.scheme => {
                Ok((address.to_string(), path))
            }
            (_, Some(own)) => Err(format!(
                "specify the drives as {}://HOST:PORT/PATH",
                own.scheme
            )),
            (_, None) => {
                Err("a single node can only add drives of its own; specify their paths".to_owned())
            }
        });
    endpoints.collect()
}

/// Returns the registry and a pool's layout, unless the registry is outdated.
fn read<'a>(
    node: &LocalNode,
    state: &'a State,
    pool: u16,
) -> Result<(Registry, &'a Layout), RegistryError> {
    let layout = state
        .layouts
        .get(&pool)
        .ok_or_else(|| RegistryError::Invalid("there is no such pool".to_owned()))?;
    let registry = Registry::parse(&state.registry).unwrap_or_default();
    if registry.version() < node.topology.registry().version()
        || registry.endpoints(pool).len() < layout.drives.len()
    {
        return Err(RegistryError::Busy("the nodes have not agreed on their drives yet; check that all are running, and repeat the command".to_owned()));
    }
    Ok((registry, layout))
}

async fn commit(
    node: &LocalNode,
    state: &State,
    registry: &Registry,
    pool: u16,
    change: LayoutChange,
) -> Result<(), RegistryError> {
    let update = RegistryUpdate::new(state, registry.to_json());
    node.cluster_state
        .propose(Command::Pools(PoolChange::ChangeDrives {
            registry: update,
            pool,
            change,
        }))
        .await?;
    // The response names the drives by their handles.
    poll_briefly(|| node.topology.registry().version() >= registry.version()).await;
    Ok(())
}
