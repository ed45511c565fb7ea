//! The operator's commands that add and remove drives and nodes (`docs/internals/layout.md`).

use std::collections::{BTreeMap, BTreeSet};

use cluster_state::{Command, ProposeError, RegistryUpdate, State};
use futures_util::future::BoxFuture;
use layout::{DriveEntry, DriveRole, Labels, LayoutChange};
use node_drives::registry::{Argument, DriveGroup, Registry};
use node_join::poll_briefly;
use server_config::{NodeAddress, parse_endpoints};
use types::DriveNumber;

use crate::growth;
use crate::local_node::LocalNode;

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
/// A single node restarts if it gains peers. It needs `own_address` for that, unless its arguments
/// are URLs.
///
/// # Errors
///
/// Fails if an endpoint is malformed or conflicts with a drive.
pub fn add_endpoints<'a>(
    node: &'a LocalNode,
    endpoints: &'a [String],
    labels: Labels,
    role: DriveRole,
    own_address: Option<&'a str>,
) -> BoxFuture<'a, Result<Vec<DriveNumber>, RegistryError>> {
    Box::pin(async move {
        let own = growth::own_address(node, own_address).map_err(RegistryError::Invalid)?;
        let arguments = parse(own.as_ref(), endpoints).map_err(RegistryError::Invalid)?;
        // A new deployment commits its first registry just after startup.
        poll_briefly(|| !node.cluster_state.view().registry.is_empty()).await;
        let state = node.cluster_state.view();
        let (mut registry, layout) = (read_registry(node, &state)?, &state.layout);
        if let Some(own) = own.filter(|_| node.topology.is_single_node()) {
            growth::check_new_peers(node, &own, &arguments)
                .await
                .map_err(RegistryError::Invalid)?;
            registry.set_address(node.topology.node_id, &own.to_string());
        }
        let (registry, added) = registry
            .with_added(&arguments)
            .map_err(RegistryError::Invalid)?;
        for (&(drive, owner), (address, path)) in added
            .iter()
            .zip(arguments.iter().flat_map(|argument| &argument.drives))
        {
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
        commit_additions(node, &state, &registry, &labels, role).await?;
        Ok(added.into_iter().map(|(drive, _)| drive).collect())
    })
}

/// Commits `registry`, and adds the drives to the layout that only it has. This includes any that a
/// restore has dropped from the layout. `labels` applies to new nodes.
pub(crate) async fn commit_additions(
    node: &LocalNode,
    state: &State,
    registry: &Registry,
    labels: &Labels,
    role: DriveRole,
) -> Result<(), RegistryError> {
    let first = state.layout.drives.len();
    let owners = registry
        .endpoints()
        .into_iter()
        .skip(first)
        .map(|drive| drive.node);
    let drives = Vec::from_iter(owners.map(|node| DriveEntry {
        node,
        labels: state.node_labels(node).unwrap_or(labels).clone(),
        role,
        is_lost: false,
    }));
    if drives.is_empty() {
        return Ok(());
    }
    let first = DriveNumber::new(u16::try_from(first).unwrap_or(u16::MAX));
    commit(
        node,
        state,
        registry,
        LayoutChange::AddDrives { first, drives },
    )
    .await
}

/// Removes drives for good, and with them the nodes that have no others.
///
/// # Errors
///
/// Fails if a drive is still needed, unless the drives `are_destroyed`, or if the cluster state
/// would lose its quorum.
pub fn remove_drives<'a>(
    node: &'a LocalNode,
    drives: &'a BTreeSet<DriveNumber>,
    are_destroyed: bool,
) -> BoxFuture<'a, Result<(), RegistryError>> {
    Box::pin(async move {
        let state = node.cluster_state.view();
        let (registry, layout) = (read_registry(node, &state)?, &state.layout);
        let registry = registry
            .with_removed(drives)
            .map_err(RegistryError::Invalid)?;
        for (drive, cause) in pinned_drives(node) {
            let stays = |entry: &DriveEntry| !registry.removed_nodes.contains(&entry.node);
            if drives.contains(&drive) && layout.drive(drive).is_some_and(stays) {
                return Err(RegistryError::Invalid(format!(
                    "a drive cannot be removed yet: {cause}"
                )));
            }
        }
        let is_needed =
            |drive: &DriveNumber| layout.is_drained(*drive) && !is_safe_to_unplug(node, *drive);
        if !are_destroyed && drives.iter().any(is_needed) {
            return Err(RegistryError::Busy("a drive may still hold cluster state; start its node, and wait until `sarsen admin layout status` reports it as safe to unplug".to_owned()));
        }
        // A removed drive is never opened again, so a mistake here could not be undone.
        let data_shards =
            |width, parity| node.store.parity().classes(width, parity).standard.data();
        if are_destroyed && !layout.survives_removal(drives, &state.admissions(), data_shards) {
            return Err(RegistryError::Invalid(
                layout::LayoutError::NoQuorum.to_string(),
            ));
        }
        let voters = node.cluster_state.voters();
        let live = node
            .admin_client
            .live_peers()
            .map(|peer| peer.node)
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
pub fn is_safe_to_unplug(node: &LocalNode, drive: DriveNumber) -> bool {
    let state = node.cluster_state.view();
    let is_drained = state.layout.is_drained(drive) && !state.may_lack_drives();
    let Some(owner) = state
        .layout
        .drive(drive)
        .filter(|_| is_drained)
        .map(|entry| entry.node)
    else {
        return false;
    };
    if state.is_node_unused(owner) {
        return !node.cluster_state.may_vote(owner)
            && state.leases.iter().all(|lease| lease.node != owner);
    }
    is_released(node, drive) && !pinned_drives(node).contains_key(&drive)
}

/// Returns the drives that must stay in place even if they are empty, each with cause and
/// remedy. This does not apply if their whole node leaves.
pub fn pinned_drives(node: &LocalNode) -> BTreeMap<DriveNumber, String> {
    node.admin_client
        .live_peers()
        .flat_map(|peer| peer.status.pinned_drives)
        .chain(node.topology.pinned_drives())
        .collect()
}

/// Returns whether all drives of a group are safe to unplug, which completes a decommission.
pub fn is_group_drained(node: &LocalNode, group: &DriveGroup) -> bool {
    group
        .drives
        .iter()
        .all(|drive| is_safe_to_unplug(node, *drive))
}

fn is_released(node: &LocalNode, drive: DriveNumber) -> bool {
    let is_local = node.topology.released_drives.lock().contains(&drive);
    is_local
        || node
            .admin_client
            .live_peers()
            .any(|peer| peer.status.released_drives.contains(&drive))
}

/// Expands the operator's patterns, URLs or paths.
fn parse(own: Option<&NodeAddress>, arguments: &[String]) -> Result<Vec<Argument>, String> {
    let port = own.map_or(0, |own| own.port);
    let endpoints = parse_endpoints(arguments, port).map_err(|error| error.to_string())?;
    if !(1..=ADDED_DRIVES_MAX).contains(&endpoints.len()) {
        return Err(format!("specify 1 to {ADDED_DRIVES_MAX} drives"));
    }
    let mut names = endpoints
        .into_iter()
        .map(|(address, path)| match (address, own) {
            (None, None) => Ok((String::new(), path)),
            (Some(address), Some(own)) if address.scheme == own.scheme => {
                Ok((address.to_string(), path))
            }
            (_, Some(own)) => Err(format!(
                "specify the drives as {}://HOST:PORT/PATH",
                own.scheme
            )),
            (_, None) => Err(growth::NO_ADDRESS.to_owned()),
        });
    let groups = placement::parse_groups(arguments, None).map_err(|error| error.to_string())?;
    let arguments = groups.into_iter().map(|group| {
        Ok(Argument {
            drives: names
                .by_ref()
                .take(group.drives.len())
                .collect::<Result<_, _>>()?,
            text: group.args,
            width: group.width,
        })
    });
    arguments.collect()
}

/// Returns the registry of `state`, unless it is outdated.
pub(crate) fn read_registry(node: &LocalNode, state: &State) -> Result<Registry, RegistryError> {
    let registry = Registry::parse(&state.registry).unwrap_or_default();
    if registry.version() < node.topology.registry().version()
        || registry.endpoints().len() < state.layout.drives.len()
    {
        return Err(RegistryError::Busy("the nodes have not agreed on their drives yet; check that all are running, and repeat the command".to_owned()));
    }
    if node.topology.is_single_node() == registry.has_multiple_nodes() {
        return Err(RegistryError::Busy(
            "the server is restarting; repeat the command".to_owned(),
        ));
    }
    Ok(registry)
}

async fn commit(
    node: &LocalNode,
    state: &State,
    registry: &Registry,
    change: LayoutChange,
) -> Result<(), RegistryError> {
    let update = RegistryUpdate::new(state, registry.to_json());
    node.cluster_state
        .propose(Command::ChangeDrives {
            registry: update,
            change,
        })
        .await?;
    // The response names the drives by their handles.
    poll_briefly(|| node.topology.registry().version() >= registry.version()).await;
    Ok(())
}
