//! The third stage of startup: opens the cluster state, and records this node's drives and root
//! credential in it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cluster_state::{ClusterState, ClusterStateConfig, Command, Credential, ProposeError};
use membership::Membership;
use node_drives::degraded::{drives_needed, open_cluster_state, prepare_read_only};
use node_drives::drive_handle::DriveHandle;
use node_drives::resolved_config::ResolvedConfig;
use node_drives::state_init::{
    StateInitError, admit, check_not_replaced, check_rows, configured_root, establish_root,
};
use node_drives::topology::{demote_rolled_back, update_secret_copies};
use server_host::shutdown::ServiceControl;
use server_host::tasks::TaskGroup;
use server_http::client_load::ClientLoad;
use tokio::time::{Instant, sleep};
use types::NodeId;

use crate::error::ClusterError;
use crate::handle::StatusPublisher;
use crate::initial_drives::initialize_deployment;
use crate::network::{Network, wait_for_drive_reports};
use crate::opening::OpenNode;
use crate::peer_acceptor::PeerAcceptor;
use crate::registry_sync::PeerSync;
use crate::services::{RaftRpcClient, RaftService};
use crate::waiting::{WaitLogTimer, format_addresses};

/// How long to wait for Raft before logging a warning and retrying.
const RAFT_READY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a detached node waits for its peers before it restarts to probe its drives again.
const DETACHED_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// What a node needs to register.
pub(crate) struct Registrar<'a> {
    pub(crate) node: &'a OpenNode,
    pub(crate) network: &'a Network,
    pub(crate) acceptor: &'a Arc<PeerAcceptor>,
    pub(crate) control: &'a Arc<ServiceControl>,
    pub(crate) load: &'a Arc<ClientLoad>,
    pub(crate) tasks: &'a TaskGroup,
}

/// A node whose cluster state is current or read-only.
pub(crate) struct Registration {
    pub(crate) publisher: Arc<StatusPublisher>,
    /// The local drives that were admitted for a rebuild.
    pub(crate) admitted: Vec<Arc<DriveHandle>>,
    pub(crate) generated_root: Option<Credential>,
    pub(crate) previous_root: Option<Credential>,
}

impl Registrar<'_> {
    /// Opens the cluster state, and registers this node unless it is read-only.
    pub(crate) async fn run(self) -> Result<Registration, ClusterError> {
        let topology = &self.node.topology;
        let cluster_state = self.open_replica().await?;
        let mut result = Box::pin(self.register(&cluster_state)).await;
        if !topology.is_single_node() {
            return result;
        }
        // Drives that opened may still fail at their first write. No peer can stand in for them, so
        // the node starts read-only.
        if result.is_err() && !cluster_state.is_detached() && drives_needed(topology) > 0 {
            cluster_state.close().await;
            let reopened = self.open_replica().await?;
            result = Box::pin(self.register(&reopened)).await;
        }
        result.inspect(|registration| self.watch_replica(&registration.publisher.cluster_state))
    }

    async fn open_replica(&self) -> Result<Arc<ClusterState>, StateInitError> {
        let topology = &self.node.topology;
        let registry = &self.node.config.registry;
        let members = Arc::clone(&self.network.members);
        let live = move || Vec::from_iter(members.live_members().map(|it| it.node));
        let config = ClusterStateConfig {
            drives: topology.drives(),
            was_bootstrapped: registry.revision > 0
                && registry.deployment == topology.deployment.to_string(),
            cipher: topology.cipher.clone(),
            node: topology.node_id,
            nodes: topology.raft_nodes(),
            removed_nodes: registry.removed_nodes.clone(),
            transport: Arc::new(RaftRpcClient(Arc::clone(&self.network.peers))),
            live_nodes: Arc::new(live),
            snapshot_every: cluster_state::SNAPSHOT_INTERVAL_ENTRIES,
            wall_clock: cluster_state::system_clock(),
            position_store: topology.position_store(),
        };
        open_cluster_state(topology, config).await
    }

    /// Starts the tasks that follow the node CA, and stop the node if Raft fails.
    fn watch_replica(&self, cluster_state: &Arc<ClusterState>) {
        let watchdog = abort_when_raft_stops(cluster_state, self.control);
        self.tasks.spawn_finite("Raft watchdog", watchdog);
        let follow = Arc::clone(&self.node.ca).follow(Arc::clone(cluster_state));
        self.tasks.spawn("node CA", follow);
    }

    /// Waits for a quorum, and then updates the cluster state. Retries for as long as the peers
    /// are missing or slow.
    async fn register(
        &self,
        cluster_state: &Arc<ClusterState>,
    ) -> Result<Registration, ClusterError> {
        let OpenNode {
            config,
            topology,
            ca,
        } = self.node;
        let previous_root = if topology.is_single_node() {
            wait_for_own_vote(cluster_state).await?;
            cluster_state.logged_state().root
        } else {
            let root = cluster_state.logged_state().root;
            self.join_raft_group(cluster_state).await?;
            root
        };
        let members = &self.network.members;
        let mut registration = Registration {
            publisher: StatusPublisher::new(
                config,
                topology,
                cluster_state,
                members,
                ca,
                self.load,
            ),
            admitted: Vec::new(),
            generated_root: None,
            previous_root,
        };
        loop {
            if cluster_state.is_read_only() {
                prepare_read_only(cluster_state, topology)?;
                break;
            }
            match self.propose(&mut registration).await {
                Ok(()) => break,
                Err(StateInitError::Propose(ProposeError::Unavailable(reason)))
                    if !topology.is_single_node() =>
                {
                    tracing::warn!(
                        reason,
                        "failed to update the cluster state during startup; retrying"
                    );
                    cluster_state.try_read_only().await;
                    sleep(RETRY_INTERVAL).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
        // A read-only cluster node has a failed drive, which must not delay its start.
        if topology.is_single_node() || !cluster_state.is_read_only() {
            update_secret_copies(topology, cluster_state).await;
        }
        self.acceptor.unpresented_root.lock().take();
        Ok(registration)
    }

    /// Serves the peers' Raft requests and joins, and waits for a majority of them.
    async fn join_raft_group(&self, cluster_state: &Arc<ClusterState>) -> Result<(), ClusterError> {
        let OpenNode {
            config,
            topology,
            ca,
        } = self.node;
        let Network {
            host,
            peers,
            members,
            gossip,
        } = self.network;
        gossip.follow_probes(cluster_state);
        let peer_sync = PeerSync {
            topology: Arc::clone(topology),
            cluster_state: Arc::clone(cluster_state),
            members: Arc::clone(members),
            peers: Arc::clone(peers),
            host: Arc::clone(host),
            acceptor: Arc::clone(self.acceptor),
            control: Arc::clone(self.control),
        };
        self.tasks.spawn_finite("peer registry", peer_sync.run());
        self.watch_replica(cluster_state);
        self.acceptor
            .follow(cluster_state, ca, configured_root(&config.config));
        host.register_service(Arc::new(RaftService(Arc::clone(cluster_state))));
        wait_for_majority(self.acceptor, config, cluster_state, members).await?;
        // A majority is up now, so repeat the rollback check with the nodes that started late.
        let live = members.live_members().map(|member| member.node).collect();
        wait_for_drive_reports(topology, live).await;
        demote_rolled_back(topology).await;
        Ok(())
    }

    /// Records a new deployment, new local drives and the root credential. Every step can be
    /// repeated.
    async fn propose(&self, registration: &mut Registration) -> Result<(), StateInitError> {
        let topology = &self.node.topology;
        let cluster_state = &registration.publisher.cluster_state;
        initialize_deployment(&registration.publisher).await?;
        check_rows(&cluster_state.view(), topology)?;
        check_not_replaced(&cluster_state.view(), topology)?;
        let admitted = admit(cluster_state, topology).await?;
        registration.generated_root =
            establish_root(&self.node.config.config, cluster_state).await?;
        registration.admitted = admitted;
        if topology.is_single_node() {
            // With peers, the leader's allocator divides the slots.
            let grant = Command::GrantAllSlots {
                node: topology.node_id,
                incarnation: self.acceptor.start.as_u64(),
            };
            cluster_state.propose(grant).await?;
        }
        Ok(())
    }
}

/// Stops the node when Raft fails, or receives an entry or snapshot of a newer release.
fn abort_when_raft_stops(
    cluster_state: &ClusterState,
    control: &Arc<ServiceControl>,
) -> impl Future<Output = ()> + use<> {
    let too_new = cluster_state.wait_too_new();
    let control = Arc::clone(control);
    let stopped = cluster_state.wait_stopped();
    async move {
        control.abort(tokio::select! {
            biased;
            too_new = too_new => cluster_state::Error::TooNew(too_new).to_string(),
            reason = stopped => reason,
        });
    }
}

/// Waits until the only node has elected itself, which only its drives can delay.
async fn wait_for_own_vote(cluster_state: &ClusterState) -> Result<(), cluster_state::Error> {
    while let Err(error) = cluster_state.wait_ready(RAFT_READY_TIMEOUT).await {
        if cluster_state.is_stalled() || cluster_state.voters() != [cluster_state.node()].into() {
            return Err(error);
        }
        tracing::warn!("waiting for the drives to store the cluster state");
    }
    Ok(())
}

/// Waits until the cluster state is ready and not superseded.
///
/// After a restore on one node, the others can still form a majority of the discarded Raft group.
/// They must not serve from it.
async fn wait_for_current_generation(
    cluster_state: &ClusterState,
) -> Result<(), cluster_state::Error> {
    let mut log_timer = WaitLogTimer::new();
    loop {
        cluster_state.wait_ready(RAFT_READY_TIMEOUT).await?;
        if !cluster_state.is_superseded().await {
            return Ok(());
        }
        if log_timer.is_due() {
            tracing::warn!(
                "waiting for the cluster state that another node has recovered or restored"
            );
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Waits for a Raft majority, or for the read-only fallback.
///
/// Nodes that are requesting the secret may be needed for the majority. After a timeout they are
/// therefore authenticated with the root credential in the local log.
async fn wait_for_majority(
    acceptor: &PeerAcceptor,
    node_config: &ResolvedConfig,
    cluster_state: &ClusterState,
    members: &Membership,
) -> Result<(), ClusterError> {
    let started = Instant::now();
    while let Err(error) = wait_for_current_generation(cluster_state).await {
        if cluster_state.try_read_only().await {
            break;
        }
        if cluster_state.is_detached() && started.elapsed() > DETACHED_TIMEOUT {
            return Err(ClusterError::Detached);
        }
        let live: BTreeSet<NodeId> = members.live_members().map(|member| member.node).collect();
        let unreachable = format_addresses(&node_config.nodes, |node| !live.contains(node));
        let hint = if cluster_state.is_isolated() {
            "too few other nodes can connect to this one; check its firewall and address, and \
             that no other machine has replaced it"
        } else if cluster_state.needs_recovery().await {
            node_drives::degraded::RECOVERY_HINT
        } else if unreachable.is_empty() {
            "all nodes are reachable; they may be starting, slow, or without enough drives; see \
             their logs"
        } else {
            "start the unreachable nodes, or check their network and load; if they are \
             permanently lost, see \"Lost quorum\" in the manual"
        };
        tracing::warn!(%error, unreachable, hint, "waiting for a majority of the nodes");
        if cluster_state.logged_state().root.is_some() {
            acceptor.mark_root_current();
        }
    }
    acceptor.mark_majority_reached();
    Ok(())
}
