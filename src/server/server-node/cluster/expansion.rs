//! Adds pools to a running cluster and removes decommissioned ones (decision 0012).
//!
//! Nodes are restarted one at a time with the new drive arguments, so for a while only some know a
//! new pool. It becomes active once all nodes have it configured and all its drives are online.
//! Until then it owns no slots, so the other nodes miss no data.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cluster_state::{ClusterState, Command, PoolChange, PositionedDrive, State};
use drive::{Drive, RebuildState};
use membership::{Member, Membership, NodeDriveStatus};
use server_config::Config;
use sha2::{Digest, Sha256};
use tokio::time::{MissedTickBehavior, interval};
use types::NodeId;

use crate::cluster::handle::StatusPublisher;
use crate::cluster::initial_drives::quorum_drives;
use crate::cluster::registry::short_hex;
use crate::cluster::registry_sync::commit_registry;
use crate::cluster::resolved_config::format_addresses;
use crate::drives::discovery::{Topology, check_strength, persist_pools};
use crate::drives::drive_handle::DriveHandle;
use crate::drives::initial_layout::initial_layouts;
use crate::drives::state_init::{StateInitError, check_pools, rebuilding_drives};

/// Interval for checking whether a pending pool can be activated.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The number of registry edits and a hash of each pool's drives, by pool number. Equal on nodes
/// with the same configuration.
pub(crate) type PoolFingerprints = BTreeMap<u16, String>;

/// Computes the fingerprint of every configured pool.
pub(crate) fn pool_fingerprints(topology: &Topology) -> PoolFingerprints {
    let (nodes, edits) = (topology.addresses(), topology.registry().edits);
    let mut hashers: BTreeMap<u16, Sha256> = BTreeMap::new();
    for set in topology.sets() {
        let hasher = hashers.entry(set.id.0).or_default();
        hasher.update(format!("set {}\n", set.id.1));
        for handle in set.drives.iter().filter(|handle| !handle.is_removed()) {
            let node = handle.node();
            let path = handle.path().display();
            let address = nodes.get(&node).map_or("", String::as_str);
            hasher.update(format!("{node} {address} {path}\n"));
        }
    }
    let fingerprints = hashers.into_iter();
    fingerprints
        .map(|(pool, hasher)| (pool, format!("{edits}/{}", short_hex(hasher))))
        .collect()
}

/// Validates pending pools and makes their local drives count toward quorum. They need no rebuild,
/// because they have never stored data.
pub(crate) async fn prepare_pending_pools(
    cluster_state: &ClusterState,
    topology: &Topology,
    config: &Config,
) -> Result<(), StateInitError> {
    let state = cluster_state.view();
    let added = check_pools(&state, topology)?;
    if !config.allow_weaker_pool && !added.is_empty() {
        let drives = topology.open_drives();
        let inspect = move || {
            drives
                .iter()
                .map(|handle| drive::inspect(handle.path()))
                .collect()
        };
        let found: Vec<_> = tokio::task::spawn_blocking(inspect)
            .await
            .unwrap_or_default();
        let found: Vec<_> = found.iter().collect();
        check_strength(&config.pools, &found, |pool| added.contains(&pool.number))?;
    }
    let is_abandoned = |handle: &Arc<DriveHandle>| {
        let pos = handle.identity();
        state.is_abandoned(pos.pool)
            || state
                .pools
                .abandoned_drives
                .contains(&pos.drive.to_string())
    };
    if topology.local_handles().all(is_abandoned) {
        return Err(StateInitError::Abandoned);
    }
    for drive in rebuilding_drives(topology) {
        if added.contains(&drive.identity().pool) {
            drive.set_rebuild_state(RebuildState::InSync).await?;
        }
    }
    Ok(persist_pools(topology).await?)
}

/// Returns the drives of the pools that every live node has configured. Only these pools may
/// receive slots.
pub fn drives_known_to_all(members: &Membership) -> Vec<NodeDriveStatus> {
    let live: Vec<Member> = members.live_members().collect();
    let is_known = |drive: &NodeDriveStatus| {
        let mut nodes = live.iter();
        nodes.all(|member| member.status.pools.contains_key(&drive.pool))
    };
    let drives = live.iter().flat_map(|member| &member.status.drives);
    drives.filter(|drive| is_known(drive)).cloned().collect()
}

/// Returns whether this node has drives in an active pool.
pub(crate) fn has_active_pool(topology: &Topology, state: &State) -> bool {
    topology
        .local_handles()
        .any(|handle| state.has_pool(handle.identity().pool))
}

/// Activates pending pools, logs what blocks them and maintains the registry. Never returns.
pub(crate) async fn run(publisher: Arc<StatusPublisher>) {
    let mut ticks = interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut logged: BTreeMap<u16, Blocker> = BTreeMap::new();
    let mut differing = BTreeSet::new();
    loop {
        ticks.tick().await;
        let state = publisher.cluster_state.view();
        let members: Vec<Member> = publisher.members.live_members().collect();
        let pools = pool_fingerprints(&publisher.topology);
        // Numbers and addresses become permanent once all live nodes agree on them.
        if publisher.cluster_state.is_leader()
            && members.iter().all(|member| member.status.pools == pools)
        {
            commit_registry(
                &publisher.cluster_state,
                &publisher.topology,
                Some(&publisher.node_config.config),
            )
            .await;
        }
        differing = report_mismatches(&pools, &state, &members, &differing);
        let new = pending_pools(&publisher.topology, &state);
        logged.retain(|pool, _| new.contains(pool));
        for pool in new {
            let Some(blocker) = find_blocker(pool, &publisher.topology, &state, &pools, &members)
            else {
                if publisher.cluster_state.is_leader() {
                    activate_pool(
                        &publisher.cluster_state,
                        &publisher.topology,
                        pool,
                        &members,
                    )
                    .await;
                }
                continue;
            };
            if logged.get(&pool) != Some(&blocker) {
                blocker.log(pool, &publisher.topology.addresses());
                logged.insert(pool, blocker);
            }
        }
    }
}

/// Returns the nodes that configure an active pool differently, and logs those not in `known`.
///
/// This is only a warning, because it is expected during a rolling change of addresses.
fn report_mismatches(
    pools: &PoolFingerprints,
    state: &State,
    live: &[Member],
    known: &BTreeSet<(NodeId, u16)>,
) -> BTreeSet<(NodeId, u16)> {
    let mut differing = BTreeSet::new();
    for member in live {
        for (pool, fingerprint) in &member.status.pools {
            if state.has_pool(*pool)
                && pools.get(pool).is_some_and(|local| {
                    local != fingerprint && local.split('/').next() == fingerprint.split('/').next()
                })
            {
                differing.insert((member.node, *pool));
                if !known.contains(&(member.node, *pool)) {
                    tracing::warn!(
                        peer = member.status.address,
                        pool,
                        "peer was started with different addresses or paths for a pool than this node"
                    );
                }
            }
        }
    }
    differing
}

fn pending_pools(topology: &Topology, state: &State) -> BTreeSet<u16> {
    let pools = topology.sets().iter().map(|set| set.id.0);
    pools.filter(|pool| !state.has_pool(*pool)).collect()
}

/// What prevents a pending pool from becoming active.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Blocker {
    /// These nodes configure the pool with different drives.
    ConfigMismatch(BTreeSet<NodeId>),
    /// These nodes are offline or were started without the pool.
    NotConfigured(BTreeSet<NodeId>),
    /// These nodes have drives in the pool that are not ready.
    MissingDrives(BTreeSet<NodeId>),
}

impl Blocker {
    fn log(&self, pool: u16, all: &BTreeMap<NodeId, String>) {
        let addresses_of =
            |nodes: &BTreeSet<NodeId>| format_addresses(all, |node| nodes.contains(node));
        match self {
            Self::ConfigMismatch(nodes) => tracing::error!(
                pool,
                nodes = addresses_of(nodes),
                "cannot activate pool: its drives are configured differently on these nodes"
            ),
            Self::NotConfigured(nodes) => tracing::info!(
                pool,
                nodes = addresses_of(nodes),
                "pool is pending until these nodes are restarted with it"
            ),
            Self::MissingDrives(nodes) => tracing::warn!(
                pool,
                nodes = addresses_of(nodes),
                "pool is pending until its drives on these nodes are online"
            ),
        }
    }
}

/// Returns what blocks a pending pool, if anything. `local` holds this node's fingerprints.
fn find_blocker(
    pool: u16,
    topology: &Topology,
    state: &State,
    local: &PoolFingerprints,
    live: &[Member],
) -> Option<Blocker> {
    let fingerprint = |member: &Member| member.status.pools.get(&pool).cloned();
    let nodes_where = |predicate: &dyn Fn(&Member) -> bool| -> BTreeSet<NodeId> {
        let nodes = live.iter().filter(|member| predicate(member));
        nodes.map(|member| member.node).collect()
    };
    let mismatched = nodes_where(&|member| {
        fingerprint(member).is_some_and(|fingerprint| local.get(&pool) != Some(&fingerprint))
    });
    if !mismatched.is_empty() {
        return Some(Blocker::ConfigMismatch(mismatched));
    }
    let configured = nodes_where(&|member| fingerprint(member).is_some());
    let mut unknown = &topology.nodes() - &configured;
    unknown.retain(|node| {
        !state.is_node_unused(node.as_u64()) || live.iter().any(|member| member.node == *node)
    });
    if !unknown.is_empty() {
        return Some(Blocker::NotConfigured(unknown));
    }
    let present = quorum_drives(live.iter().flat_map(|member| &member.status.drives));
    let is_missing = |handle: &&Arc<DriveHandle>| {
        let pos = handle.identity();
        let is_present = |drive: &PositionedDrive| {
            (drive.pool, drive.set, drive.index) == (pos.pool, pos.set, pos.drive_index)
        };
        pos.pool == pool && !present.iter().any(is_present)
    };
    let missing = topology
        .handles()
        .filter(is_missing)
        .map(|handle| handle.node());
    let missing: BTreeSet<NodeId> = missing.collect();
    (!missing.is_empty()).then_some(Blocker::MissingDrives(missing))
}

async fn activate_pool(
    cluster_state: &ClusterState,
    topology: &Topology,
    pool: u16,
    live: &[Member],
) {
    let reports = live.iter().flat_map(|member| &member.status.drives);
    let reports: Vec<NodeDriveStatus> = reports
        .filter(|drive| drive.pool == pool)
        .cloned()
        .collect();
    // The pool may already hold data if the cluster state was restored from an older backup.
    let used = reports.iter().any(|drive| drive.used);
    let drives = quorum_drives(reports.iter());
    tracing::warn!(
        pool,
        drives = drives.len(),
        may_hold_data = used,
        "activating pool"
    );
    let layouts = initial_layouts(topology, &[pool].into(), &reports);
    let change = PoolChange::Expand {
        drives,
        used,
        layouts,
    };
    if let Err(error) = cluster_state.propose(Command::Pools(change)).await {
        tracing::warn!(pool, %error, "failed to activate pool; will retry");
    }
}

#[cfg(test)]
mod tests {
    use placement::StorageClasses;
    use server_config::Endpoint;
    use types::{DeploymentId, StartId};

    use super::*;
    use crate::drives::discovery::{DirPolicy, SetLayout};
    use crate::drives::drive_handle::{UNKNOWN_DRIVE_ID, identity_at};

    /// Pool 0 has one drive on each of two nodes. Pool 1 has two drives on node 2.
    fn test_topology() -> Topology {
        let traces = server_telemetry::broadcast::Broadcaster::new();
        let deployment = DeploymentId::from_bytes([7; 16]);
        let set = |(pool, nodes): (u16, [u64; 2])| {
            let handle = |(index, node): (usize, u64)| {
                let endpoint = Endpoint {
                    node: NodeId::new(node),
                    path: format!("/{pool}/{index}").into(),
                };
                let identity = identity_at(deployment, (pool, 0), index, UNKNOWN_DRIVE_ID);
                Arc::new(DriveHandle::new_offline(endpoint, identity, &traces))
            };
            SetLayout {
                id: (pool, 0),
                pattern: String::new(),
                classes: StorageClasses::new(2, None, None).unwrap(),
                drives: nodes.into_iter().enumerate().map(handle).collect(),
            }
        };
        let secret = cluster_state::ClusterSecret::from_bytes([7; 32]);
        Topology {
            record_dir: None,
            traces: Arc::clone(&traces),
            deployment,
            secret_location: crate::drives::discovery::SecretLocation::Shares,
            row_cache: Default::default(),
            has_shares: false.into(),
            required_keys: <_>::default(),
            node_id: NodeId::new(1),
            hardware: crate::drives::discovery::Hardware {
                sets: [(0, [1, 2]), (1, [2, 2])].map(set).into(),
                ..<_>::default()
            },
            released_drives: <_>::default(),
            share_lock: <_>::default(),
            fresh: false,
            added: BTreeSet::new(),
            dir_policy: DirPolicy {
                requires_mount: false,
                fs_policy: server_host::fs_check::FsPolicy::AllowAll,
            },
            options: drive::Options::new(secret.drive_secret()),
            secret,
        }
    }

    #[test]
    fn pool_is_pending_until_all_nodes_and_drives_are_ready() {
        let topology = test_topology();
        let local = pool_fingerprints(&topology);
        assert_ne!(local[&0], local[&1]);
        let member = |node, pools: &PoolFingerprints, indices: &[u8]| {
            let drive = |index: &u8| NodeDriveStatus {
                pool: 1,
                index: *index,
                drive: index.to_string(),
                state: "online".to_owned(),
                ..NodeDriveStatus::default()
            };
            Member {
                node: NodeId::new(node),
                incarnation: StartId::new(1),
                alive: true,
                status: membership::NodeStatus {
                    pools: pools.clone(),
                    drives: indices.iter().map(drive).collect(),
                    ..membership::NodeStatus::default()
                },
            }
        };
        let first = member(1, &local, &[]);
        let other = PoolFingerprints::from([(1, "other".to_owned())]);
        let two = BTreeSet::from([NodeId::new(2)]);
        let table = [
            (vec![], Some(Blocker::NotConfigured(two.clone()))),
            (
                vec![member(2, &PoolFingerprints::new(), &[0, 1])],
                Some(Blocker::NotConfigured(two.clone())),
            ),
            (
                vec![member(2, &other, &[0, 1])],
                Some(Blocker::ConfigMismatch(two.clone())),
            ),
            (
                vec![member(2, &local, &[1])],
                Some(Blocker::MissingDrives(two)),
            ),
            (vec![member(2, &local, &[0, 1])], None),
        ];
        for (mut live, expected) in table {
            live.push(first.clone());
            assert_eq!(
                find_blocker(1, &topology, &State::default(), &local, &live),
                expected
            );
        }
    }
}
