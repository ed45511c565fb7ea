//! Applies changes of the registry to the running node, and commits its configuration to it.

use std::sync::Arc;
use std::time::Duration;

use cluster_state::{ClusterState, Command, ProposeError, RegistryUpdate, State};
use drive::Drive;
use futures_util::future::{BoxFuture, join_all};
use membership::Membership;
use node_drives::error::DiscoveryError;
use node_drives::initial_layout::Code;
use node_drives::registry::Registry;
use node_drives::topology::Topology;
use rpc::{JOIN_ALPN, JoinKey, Peers, RpcServer};
use server_host::shutdown::ServiceControl;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::messages::BootstrapRequest;
use crate::peer_acceptor::PeerAcceptor;

const FETCH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node is without a Raft quorum before it checks whether it was removed.
const FETCH_INTERVAL: Duration = Duration::from_secs(10);
/// How long a removed node stays connected, so that it can respond to the operator's request.
pub(crate) const REMOVAL_DELAY: Duration = Duration::from_secs(3);

/// Returns the newest registry of the nodes at `addresses`, if it supersedes `known`.
pub(crate) async fn fetch_registry(
    addresses: Vec<String>,
    keys: &[JoinKey],
    known: Option<&Registry>,
) -> Option<Registry> {
    let request = &BootstrapRequest::GetRegistry.encode();
    let calls = addresses.into_iter().map(|address| async move {
        let response = rpc::join::call(JOIN_ALPN, &address, keys, request, FETCH_TIMEOUT).await;
        Registry::parse(str::from_utf8(&response.ok()?).ok()?)
    });
    let supersedes =
        |other: &Registry| known.map_or(other.revision > 0, |known| other.supersedes(known));
    join_all(calls)
        .await
        .into_iter()
        .flatten()
        .filter(supersedes)
        .max_by_key(Registry::version)
}

/// Returns the registry that should replace the `committed` one, if any.
///
/// Each node contributes the changed paths of its open drives, and its own copy if a restore has left
/// an older one. The leader contributes the first revision, and the code of the layout.
pub(crate) fn next_registry(
    committed: &Registry,
    state: &State,
    topology: &Topology,
    is_leader: bool,
) -> Option<Registry> {
    let local = topology.registry();
    let newest = if committed.revision == 0 || local.version() > committed.version() {
        local
    } else {
        committed
    };
    let mut next = newest.clone();
    for (drive, path) in &topology.arguments.changed_paths {
        if topology
            .drive(*drive)
            .is_some_and(|handle| handle.local().is_some())
        {
            next.set_path(*drive, path);
        }
    }
    if is_leader && state.layout.is_confirmed(state.generation) {
        let stored = state.jobs.parity.get(&state.layout.namespace);
        next.code = Code::of(
            &state.layout,
            stored.map_or(0, |stored| stored.applied.standard),
        );
    }
    next.revision += u64::from(next != *newest || is_leader && next.revision == 0);
    (next.revision > 0 && next != *committed).then_some(next)
}

/// Replaces the registry of `state`, unless it has changed meanwhile. The caller retries.
pub fn commit_registry<'a>(
    cluster_state: &'a ClusterState,
    state: &'a State,
    next: &'a Registry,
) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let update = RegistryUpdate::new(state, next.to_json());
        match cluster_state.propose(Command::SetRegistry(update)).await {
            Ok(_) => tracing::info!("committed the cluster registry"),
            Err(ProposeError::Rejected(_)) if cluster_state.view().registry != state.registry => {}
            Err(error) => {
                tracing::warn!(%error, "failed to commit the cluster registry; will retry")
            }
        }
    })
}

/// Connects a cluster node to the nodes that are added, and disconnects it from removed ones.
pub(crate) struct PeerSync {
    pub(crate) topology: Arc<Topology>,
    pub(crate) cluster_state: Arc<ClusterState>,
    pub(crate) members: Arc<Membership>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) host: Arc<RpcServer>,
    pub(crate) acceptor: Arc<PeerAcceptor>,
    pub(crate) control: Arc<ServiceControl>,
}

impl PeerSync {
    /// Runs until the cluster state closes, or this node is removed.
    pub(crate) async fn run(self) {
        let mut changes = self.cluster_state.watch_applied();
        let mut seen = String::new();
        changes.mark_changed();
        loop {
            let registry = match timeout(FETCH_INTERVAL, changes.changed()).await {
                Ok(Err(_)) => return,
                Ok(Ok(())) if self.cluster_state.view().registry != seen => {
                    seen.clone_from(&self.cluster_state.view().registry);
                    Registry::parse(&seen)
                }
                Err(_) if self.cluster_state.is_stalled() => self.fetch().await,
                _ => None,
            };
            let Some(registry) = registry else { continue };
            if registry.removed_nodes.contains(&self.cluster_state.node()) {
                persist_registry(&self.topology, &registry).await;
                sleep(REMOVAL_DELAY).await;
                return self
                    .control
                    .abort(DiscoveryError::NotRegistered.to_string());
            }
            self.apply(registry);
        }
    }

    /// Asks the peers that may be rejecting this node's connections.
    async fn fetch(&self) -> Option<Registry> {
        let mut peers = self.topology.addresses();
        peers.retain(|node, _| *node != self.topology.node_id && !self.peers.is_reachable(*node));
        let known = Some(self.topology.registry()).filter(|known| known.revision > 0)?;
        fetch_registry(
            peers.into_values().collect(),
            &self.acceptor.root_keys().await,
            Some(known),
        )
        .await
    }

    fn apply(&self, registry: Registry) {
        let topology = &self.topology;
        let added = topology.apply_registry(registry);
        self.peers.set_nodes(&topology.addresses());
        for handle in added
            .iter()
            .filter(|handle| handle.node() != topology.node_id)
        {
            handle.connect(self.peers.drive(handle.node(), handle.identity()));
        }
        self.members.set_nodes(topology.nodes());
        let former = topology.registry().removed_nodes.clone();
        self.cluster_state.set_nodes(topology.raft_nodes(), former);
        let (topology, host) = (Arc::clone(topology), Arc::clone(&self.host));
        tokio::spawn(async move {
            sleep(REMOVAL_DELAY).await;
            reject_removed_nodes(&topology, &host);
        });
    }
}

pub(crate) fn reject_removed_nodes(topology: &Topology, host: &RpcServer) {
    host.reject_nodes(topology.registry().removed_nodes.iter().copied().collect());
}

/// Calls [`Topology::store_registry`] on a blocking thread.
pub(crate) async fn persist_registry(topology: &Arc<Topology>, registry: &Registry) -> bool {
    let (topology, registry) = (Arc::clone(topology), registry.clone());
    spawn_blocking(move || topology.store_registry(&registry))
        .await
        .unwrap_or(false)
}
