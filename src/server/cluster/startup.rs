//! The start of a node among others, up to where it may serve.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cluster_state::{ClusterSecret, ClusterState, ClusterStateConfig, NodeCa, NodeConfig};
use drive::Drive;
use maintenance::{ClusterBucketState, StoreSync};
use membership::Membership;
use rpc::{JoinKey, Peers, RpcServer, Service};
use store::Store;
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep};
use types::{DeploymentId, NodeId};

use crate::cluster::acceptor_storage::AcceptorStorage;
use crate::cluster::bootstrapper::{BootstrapError, Bootstrapper};
use crate::cluster::ca_sync::CaSync;
use crate::cluster::forwarding::LeaseRouter;
use crate::cluster::handle::{ClusterHandle, StatusPublisher};
use crate::cluster::messages::BootstrapDecision;
use crate::cluster::relay::Relay;
use crate::cluster::services::{
    GossipSender, GossipService, RaftRpcClient, RaftService, StoreService,
};
use crate::cluster::{
    PeerAcceptor, ResolvedConfig, WaitLogTimer, admitted_drives, expansion, format_addresses,
    initial_drives, lease_allocator,
};
use crate::config::{Config, Credential};
use crate::degraded::{open_cluster_state, prepare_read_only};
use crate::discovery::{
    DiscoveryError, DriveDiscovery, SecretError, Topology, demote_rolled_back, discover,
    has_fewer_pools, log_positions, random, reopen_rolled_back, update_shares,
};
use crate::drive_handle::UNKNOWN_DRIVE_ID;
use crate::layout::Layout;
use crate::local_node::is_online;
use crate::node_ca::CaManager;
use crate::offline_drive::OfflineDrive;
use crate::root_credential;
use crate::root_key::RootKey;
use crate::started_node::StartedNode;
use crate::state_init::{self, StateInitError};
use crate::store_setup::open_store;

/// How long the ledger may take before the log says so.
const RAFT_READY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a detached node waits for its peers before it restarts to probe its drives again.
const DETACHED_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long the drives of other nodes may take to be heard of.
const DRIVE_REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a node cannot take part in its cluster.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// Without a common credential nodes cannot know each other.
    #[error(
        "the nodes of a cluster know each other by the root credential: set MINIO_ROOT_USER and MINIO_ROOT_PASSWORD to the same on all of them"
    )]
    NoCredential,
    /// The cluster has another secret than the one that is given.
    #[error("the cluster has another secret than the SARSEN_CLUSTER_SECRET that is given")]
    SecretMismatch,
    /// Neither this node's drives nor its peers supply the cluster state.
    #[error("too few drives and nodes are online to read the cluster state")]
    Detached,
    /// The drives belong elsewhere.
    #[error("this node's drives belong to deployment {local}, and the other nodes to {peers}")]
    DeploymentMismatch {
        /// That of the drives.
        local: DeploymentId,
        /// That of the others.
        peers: DeploymentId,
    },
    /// The nodes did not come to an agreement.
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    /// The drives cannot be had.
    #[error(transparent)]
    Discovery(#[from] DiscoveryError),
    /// Intent cannot be had.
    #[error(transparent)]
    StateInit(#[from] StateInitError),
    /// The ledger cannot be had.
    #[error(transparent)]
    ClusterState(#[from] cluster_state::Error),
    /// Certificates between nodes cannot be made.
    #[error(transparent)]
    Rpc(#[from] rpc::Error),
    /// Gossip does not begin.
    #[error(transparent)]
    Membership(#[from] membership::Error),
}

/// Brings a node to where it serves: the others are found, the deployment is known, its ledger
/// answers, its drives have their seats, and every slot has a holder.
pub(crate) async fn start_node(
    config: &Config,
    acceptor: &Arc<PeerAcceptor>,
) -> Result<StartedNode, ClusterError> {
    let root = config.root.as_ref().ok_or(ClusterError::NoCredential)?;
    let (task_config, configured_id) = (config.clone(), acceptor.configured_id);
    let layout = spawn_blocking(move || Layout::load(&task_config, configured_id)).await;
    let node_config = ResolvedConfig::new(
        config,
        configured_id,
        layout.map_err(|_| DiscoveryError::Interrupted)?,
    );
    let discovery = discover_drives(&node_config).await?;
    let bootstrapper = Arc::new(new_bootstrapper(&node_config, root, &discovery).await?);
    acceptor.accept_joins(Arc::clone(&bootstrapper), node_config.layout.revision > 0);
    let (node_config, topology, received_ca) =
        join_or_bootstrap(config, acceptor, node_config, &bootstrapper, discovery).await?;
    let (node_config, topology) = (Arc::new(node_config), Arc::new(topology));

    let (mut tasks, node_ca) = (JoinSet::new(), CaManager::load(&topology).await?);
    node_ca.adopt_successor(&received_ca, "join response");
    let (host, peers) = connect(acceptor, &node_config, &topology, &node_ca, &mut tasks).await;
    let opened_at = exchange_log_positions(&topology, &host).await;
    let members = start_gossip(acceptor, &topology, &host, &peers).await?;
    let cluster_state = start_raft(&node_config, &topology, &members, &peers).await?;
    tasks.spawn(Arc::clone(&node_ca).follow(Arc::clone(&cluster_state)));
    let configured = config.cluster_secret.as_ref();
    let configured = configured.map(|configured| ClusterSecret::from_bytes(*configured.expose()));
    let keys = RootKey::new(
        Arc::clone(&cluster_state),
        &node_ca,
        &topology.secret,
        configured,
    );
    acceptor.set_root_key(keys, root_credential::configured(config));
    let previous_root = cluster_state.logged_state().root;
    let raft_service = Arc::new(RaftService(Arc::clone(&cluster_state)));
    host.register_service(Service::ClusterState, raft_service);
    wait_for_majority(acceptor, &node_config, &cluster_state, &members).await?;
    // Now most nodes are there, whenever they started.
    let live = members.live_members().map(|member| member.node).collect();
    wait_for_drive_reports(&topology, live).await;
    demote_rolled_back(&topology, &opened_at).await;
    let publisher =
        StatusPublisher::new(&node_config, &topology, &cluster_state, &members, &node_ca);
    let (admitted, generated_root) = if cluster_state.is_read_only() {
        prepare_read_only(&cluster_state, &topology)?;
        (Vec::new(), None)
    } else {
        initial_drives::initialize_deployment(
            &cluster_state,
            &members,
            &topology,
            &node_config.nodes,
            || publisher.publish(),
        )
        .await?;
        expansion::prepare_pending_pools(&cluster_state, &topology, &node_config.config).await?;
        let admitted = state_init::admit(&cluster_state, &topology).await?;
        update_shares(&topology, &cluster_state).await;
        (
            admitted,
            root_credential::establish(config, &cluster_state).await?,
        )
    };
    acceptor.unpresented_root.lock().take();

    tasks.spawn(admitted_drives::follow(&publisher, &host, &peers));
    let store = start_store(
        (acceptor, &host),
        &publisher,
        Arc::clone(&peers),
        &mut tasks,
    );
    initial_drives::fence_admitted(&store, &cluster_state, &admitted).await;
    topology
        .local_handles()
        .for_each(|handle| export_drive(&host, Arc::clone(handle) as _));
    tasks.spawn(Arc::clone(&publisher).run());
    tasks.spawn(expansion::run(Arc::clone(&publisher), bootstrapper));
    if !cluster_state.is_read_only() {
        wait_for_leases(&publisher, &mut tasks).await;
    }
    // Nodes that start together have only just offered theirs.
    wait_for_drives(&topology).await;
    Ok(StartedNode {
        topology,
        cluster_state,
        store,
        node_ca,
        generated_root,
        previous_root,
        cluster_handle: Some(ClusterHandle {
            publisher,
            host,
            peers,
            process: (node_config.node_id, acceptor.start),
            tasks,
        }),
        follower: None,
    })
}

/// Starts accepting and making node connections, under the newest CA that can be found.
async fn connect(
    acceptor: &Arc<PeerAcceptor>,
    node_config: &Arc<ResolvedConfig>,
    topology: &Topology,
    ca: &Arc<CaManager>,
    tasks: &mut JoinSet<()>,
) -> (Arc<RpcServer>, Arc<Peers>) {
    let mut sync = CaSync::new(acceptor, node_config, ca);
    sync.check_at_startup().await;
    let (host, peers) = acceptor.accept_peers(node_config, ca);
    tasks.spawn(sync.run(Arc::clone(&peers)));
    for handle in topology
        .handles()
        .filter(|handle| handle.node() != node_config.node_id)
    {
        handle.connect(peers.drive(handle.node(), handle.identity()));
    }
    (host, peers)
}

/// Offers this node as a leaseholder, and waits until every slot has one.
async fn wait_for_leases(publisher: &Arc<StatusPublisher>, tasks: &mut JoinSet<()>) {
    // Not all nodes may know one that has no part in anything yet.
    while !expansion::has_active_pool(&publisher.topology, &publisher.cluster_state.view()) {
        sleep(POLL_INTERVAL).await;
    }
    publisher.set_serving(true);
    tasks.spawn(lease_allocator::run(Arc::clone(publisher)));
    while !all_slots_leased(&publisher.cluster_state) {
        sleep(POLL_INTERVAL).await;
    }
}

async fn discover_drives(node_config: &ResolvedConfig) -> Result<DriveDiscovery, DiscoveryError> {
    let (config, node_id) = (node_config.config.clone(), node_config.node_id);
    let discovery = spawn_blocking(move || discover(&config, node_id)).await;
    let mut discovery = discovery.map_err(|_| DiscoveryError::Interrupted)??;
    discovery.joins_existing = node_config.layout.revision > 0;
    discovery.pending_pools = node_config.layout.pending_pools(&node_config.config);
    Ok(discovery)
}

/// Waits a moment, unless all drives answer.
async fn wait_for_drives(topology: &Topology) {
    poll_briefly(|| topology.handles().all(|handle| is_online(handle))).await;
}

/// Waits a moment, unless each of these nodes has told of its drives.
async fn wait_for_drive_reports(topology: &Topology, nodes: BTreeSet<NodeId>) {
    let has_reported = |node: &NodeId| {
        let mut handles = topology.handles().filter(|handle| handle.node() == *node);
        handles.any(|handle| handle.identity().drive != UNKNOWN_DRIVE_ID)
    };
    poll_briefly(|| nodes.iter().all(has_reported)).await;
}

async fn poll_briefly(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + DRIVE_REPORT_TIMEOUT;
    while !condition() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
}

fn export_drive(host: &RpcServer, drive: Arc<dyn Drive>) {
    let pos = drive.identity();
    host.attach_drive((pos.pool, pos.set, pos.drive_index), drive);
}

/// Tells other nodes what this one's drives remember of theirs, and looks whether they remember more of these than they know
/// themselves. Says where their logs end then.
async fn exchange_log_positions(topology: &Arc<Topology>, host: &RpcServer) -> Vec<u64> {
    for handle in topology.local_handles() {
        export_drive(
            host,
            Arc::new(OfflineDrive::placeholder_for(
                &**handle,
                "its node is starting",
            )),
        );
    }
    wait_for_drive_reports(topology, topology.nodes()).await;
    let local = Arc::clone(topology);
    // Whoever panics there leaves its drives as they are.
    let _ = spawn_blocking(move || reopen_rolled_back(&local)).await;
    log_positions(topology)
}

/// Opens the store, has it hear of leases, and lets other nodes send it errands.
fn start_store(
    (acceptor, host): (&PeerAcceptor, &RpcServer),
    publisher: &StatusPublisher,
    peers: Arc<Peers>,
    tasks: &mut JoinSet<()>,
) -> Arc<Store> {
    let node_id = publisher.topology.node_id;
    let (applied_tx, applied) = watch::channel(0);
    let cluster_state = &publisher.cluster_state;
    let relay = Relay::new(peers, Arc::clone(&publisher.members));
    host.register_service(Service::Relay, Arc::<Relay>::clone(&relay));
    let router = LeaseRouter {
        node_id,
        cluster_state: Arc::clone(cluster_state),
        members: Arc::clone(&publisher.members),
        relay,
        applied,
    };
    let store = Arc::new(open_store(
        &publisher.topology,
        cluster_state,
        Arc::new(router),
    ));
    let follower = StoreSync::new(node_id, acceptor.start);
    tasks.spawn(follower.run(Arc::clone(cluster_state), Arc::clone(&store), applied_tx));
    let service = StoreService {
        store: Arc::clone(&store),
        bucket_state: Arc::new(ClusterBucketState::new(cluster_state)),
    };
    host.register_service(Service::Store, Arc::new(service));
    store
}

/// Whether each slot has a holder, so that the next write can be ordered.
fn all_slots_leased(cluster_state: &ClusterState) -> bool {
    let state = cluster_state.view();
    !state.leases.is_empty() && state.leases.iter().all(|lease| lease.node > 0)
}

async fn new_bootstrapper(
    node_config: &ResolvedConfig,
    root: &Credential,
    discovery: &DriveDiscovery,
) -> Result<Bootstrapper, ClusterError> {
    let (user, password) = (root.access_key.clone(), root.secret_key.clone());
    let key = spawn_blocking(move || JoinKey::derive(&user, password.expose())).await;
    let key = key.map_err(|_| DiscoveryError::Interrupted)?;
    // Where nodes are given the secret, none is handed out to whoever knows the root credential.
    let key = match &node_config.config.cluster_secret {
        Some(secret) => key.bound_to(secret.expose()),
        None => key,
    };
    // Writing a pledge creates its directory, which would then pass for a replacement drive.
    let mut blanks = discovery.blank_dirs();
    blanks.retain(|path| discovery.deployment().is_none() || path.is_dir());
    let storage = AcceptorStorage::open(blanks, discovery.dir_count(), &key);
    let storage = storage.map_err(BootstrapError::Storage)?;
    let secret = discovery
        .secret_location
        .load_external()
        .map_err(DiscoveryError::from)?;
    let secret_key = secret.map(|secret| JoinKey::from_cluster_secret(secret.bytes()));
    let deployment = discovery.deployment().or(discovery.recorded_deployment());
    Ok(Bootstrapper::new(
        node_config,
        key,
        secret_key,
        storage,
        deployment,
    )?)
}

/// Finds out to which deployment this node belongs, and its secret; forms its drives. One that is new, or lost all, hears
/// from the others by which numbers they go, and receives their node CA.
async fn join_or_bootstrap(
    config: &Config,
    acceptor: &PeerAcceptor,
    mut node_config: ResolvedConfig,
    bootstrapper: &Bootstrapper,
    discovery: DriveDiscovery,
) -> Result<(ResolvedConfig, Topology, NodeCa), ClusterError> {
    let configured = config
        .cluster_secret
        .as_ref()
        .map(|configured| *configured.expose());
    let external = discovery
        .secret_location
        .load_external()
        .map_err(DiscoveryError::from)?;
    let proposal = BootstrapDecision::new(
        drive::new_deployment_id(random()?),
        external.map_or_else(random, |secret| Ok(*secret.bytes()))?,
    );
    let local = discovery.deployment();
    let (mut discovery, stored) = load_local_decision(discovery).await?;
    let mut decision = match stored {
        Some(stored) => stored,
        None => bootstrapper.run(proposal).await?,
    };
    let deployment = decision.deployment();
    if let Some(local) = local.filter(|local| *local != deployment) {
        let peers = deployment;
        return Err(ClusterError::DeploymentMismatch { local, peers });
    }
    discovery.check_recorded(deployment)?;
    if configured.is_some_and(|configured| configured != decision.secret) {
        return Err(ClusterError::SecretMismatch);
    }
    let received = Layout::parse(&decision.layout).filter(|_| local.is_none());
    if let Some(layout) =
        received.filter(|received| received.revision > node_config.layout.revision)
    {
        node_config = ResolvedConfig::new(config, acceptor.configured_id, layout);
        discovery = discover_drives(&node_config).await?;
    }
    if local.is_none() && node_config.layout.revision > 0 {
        // The drives are formatted under these numbers, and the next start asks nobody.
        let (blanks, layout) = (discovery.blank_dirs(), node_config.layout.to_json());
        let write_layout = move || {
            blanks
                .iter()
                .for_each(|path| expansion::write_layout(path, &layout))
        };
        spawn_blocking(write_layout)
            .await
            .map_err(|_| DiscoveryError::Interrupted)?;
    }
    let topology = format_and_open(discovery, &decision).await?;
    decision.layout = node_config.layout.to_json();
    let received_ca = std::mem::take(&mut decision.node_ca);
    bootstrapper.finish(decision);
    tracing::info!(deployment = %topology.deployment, node = %node_config.node_id, "this node knows its deployment");
    Ok((node_config, topology, received_ca))
}

/// What the drives that were looked at know of their deployment, if that is all.
async fn load_local_decision(
    discovery: DriveDiscovery,
) -> Result<(DriveDiscovery, Option<BootstrapDecision>), DiscoveryError> {
    let Some(deployment) = discovery.deployment() else {
        return Ok((discovery, None));
    };
    let found = spawn_blocking(move || (discovery.secret(), discovery)).await;
    match found.map_err(|_| DiscoveryError::Interrupted)? {
        (Ok(secret), discovery) => Ok((
            discovery,
            Some(BootstrapDecision::new(deployment, *secret.bytes())),
        )),
        (Err(error @ SecretError::StateDirectory { .. }), _) => Err(error.into()),
        (Err(reason), discovery) => {
            tracing::warn!(%reason, "this node lost the cluster secret, and asks the others for it");
            Ok((discovery, None))
        }
    }
}

async fn format_and_open(
    discovery: DriveDiscovery,
    decision: &BootstrapDecision,
) -> Result<Topology, DiscoveryError> {
    let agreed = (
        decision.deployment(),
        ClusterSecret::from_bytes(decision.secret),
    );
    let placeholder = |_: NodeId, identity| {
        Arc::new(OfflineDrive::new(identity, "its node is not heard yet")) as Arc<dyn Drive>
    };
    let topology =
        spawn_blocking(move || discovery.format_and_open(Some(agreed), placeholder)).await;
    topology.map_err(|_| DiscoveryError::Interrupted)?
}

async fn start_gossip(
    acceptor: &PeerAcceptor,
    topology: &Topology,
    host: &RpcServer,
    peers: &Arc<Peers>,
) -> Result<Arc<Membership>, ClusterError> {
    let nodes = topology.nodes().into_iter().collect();
    let transport = Arc::new(GossipSender(Arc::clone(peers)));
    let cluster = topology.deployment.to_string();
    let members =
        Membership::start(topology.node_id, acceptor.start, cluster, nodes, transport).await?;
    let service = Arc::new(GossipService(Arc::clone(&members)));
    host.register_service(Service::Membership, service);
    Ok(members)
}

/// Opens this node's part of the ledger.
async fn start_raft(
    node_config: &ResolvedConfig,
    topology: &Topology,
    members: &Arc<Membership>,
    peers: &Arc<Peers>,
) -> Result<Arc<ClusterState>, ClusterError> {
    let node = |(node, address): (&NodeId, &String)| {
        let config = NodeConfig {
            address: address.clone(),
            pools: node_config.pools_of(*node),
        };
        (node.as_u64(), config)
    };
    let live_members = Arc::clone(members);
    let live = move || {
        let alive = live_members.live_members();
        alive.map(|member| member.node.as_u64()).collect()
    };
    let config = ClusterStateConfig {
        drives: topology.drives(),
        added_drives: topology.added.clone(),
        has_removed_drives: has_fewer_pools(topology).await,
        was_bootstrapped: node_config.layout.deployment == topology.deployment.to_string(),
        secret: topology.secret.clone(),
        node: node_config.node_id.as_u64(),
        nodes: node_config.nodes.iter().map(node).collect(),
        removed_nodes: node_config.layout.removed_nodes(&node_config.config),
        transport: Arc::new(RaftRpcClient(Arc::clone(peers))),
        live_nodes: Arc::new(live),
        snapshot_every: cluster_state::SNAPSHOT_INTERVAL_ENTRIES,
    };
    Ok(open_cluster_state(topology, config).await?)
}

/// Nodes that start together after a restore on another are a majority of the ledger that was given up: they must not serve by it.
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
            tracing::warn!("waiting to learn the ledger that another node has begun anew");
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Waits for a majority of the nodes. If none comes, those that ask for the secret may be needed for one: they are known
/// by what this node has.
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
        let hint = match unreachable.is_empty() {
            true => {
                "all nodes are reachable, but nodes with empty drives cannot vote; if half or more \
                 were replaced, stop an intact node and run `sarsen ledger recover` there"
            }
            false => {
                "start the silent nodes; if half or more are permanently lost, stop an intact \
                 node and run `sarsen ledger recover` there"
            }
        };
        tracing::warn!(%error, unreachable, hint, "waiting for a majority of the nodes");
        if cluster_state.logged_state().root.is_some() {
            acceptor.mark_root_current();
        }
    }
    acceptor.mark_majority_reached();
    Ok(())
}
