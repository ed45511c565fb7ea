//! The startup sequence of a cluster node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cluster_state::{ClusterSecret, ClusterState, ClusterStateConfig, NodeCa, ProposeError};
use drive::Drive;
use futures_util::future::LocalBoxFuture;
use maintenance::{ClusterBucketState, StoreSync};
use membership::Membership;
use node_drives::degraded::{open_cluster_state, prepare_read_only};
use node_drives::discovery::DriveDiscovery;
use node_drives::drive_handle::{DriveHandle, UNKNOWN_DRIVE_ID, is_online};
use node_drives::error::{DiscoveryError, SecretError, random};
use node_drives::offline_drive::OfflineDrive;
use node_drives::registry::{Registry, write_initial_registry};
use node_drives::resolved_config::{ResolvedConfig, Resolver};
use node_drives::state_init;
use node_drives::state_init::{StateInitError, configured_root, establish_root};
use node_drives::topology::{
    Topology, demote_rolled_back, reopen_rolled_back, start_runs, update_secret_copies,
};
use rpc::{JoinKey, Peers, RpcServer};
use server_config::{Config, Credential};
use server_host::shutdown::ServiceControl;
use server_http::client_load::ClientLoad;
use store::{ForwardTransport, Store};
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep};
use types::{DeploymentId, NodeId};

use crate::acceptor_storage::AcceptorStorage;
use crate::bootstrapper::{Bootstrapper, NOT_REGISTERED_HINT};
use crate::ca_sync::CaSync;
use crate::error::{BootstrapError, ClusterError};
use crate::forwarding::LeaseRouter;
use crate::handle::{ClusterHandle, StatusPublisher};
use crate::local_drives::DriveSync;
use crate::messages::BootstrapDecision;
use crate::node_ca::CaManager;
use crate::own_address::check_registered_address;
use crate::peer_acceptor::PeerAcceptor;
use crate::registry_sync::{PeerSync, fetch_registry, reject_removed_nodes};
use crate::relay::Relay;
use crate::root_key::RootKey;
use crate::services::{
    GossipSender, GossipService, RaftRpcClient, RaftService, StoreService, export_drive,
};
use crate::share_exchange::ShareExchange;
use crate::single_node::start_single_node;
use crate::waiting::{POLL_INTERVAL, WaitLogTimer, format_addresses, poll_briefly};
use crate::{admitted_drives, initial_drives, lease_allocator};

/// How long to wait for Raft before logging a warning and retrying.
const RAFT_READY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a detached node waits for its peers before it restarts to probe its drives again.
const DETACHED_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const REGISTRATION_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Opens the store, which forwards requests through the given transport.
pub type StoreOpener<'a> = dyn Fn(
        &Config,
        &Arc<Topology>,
        &Arc<ClusterState>,
        Arc<dyn ForwardTransport>,
    ) -> std::io::Result<Arc<Store>>
    + 'a;

/// What a node needs to join its deployment.
pub struct JoinContext<'a> {
    /// The startup configuration, without runtime settings.
    pub config: &'a Config,
    /// Restarts or stops the node.
    pub control: &'a Arc<ServiceControl>,
    /// The load of the clients.
    pub load: &'a Arc<ClientLoad>,
    /// Called once the cluster state is current.
    pub open_store: &'a StoreOpener<'a>,
}

/// A node that has joined its deployment.
pub struct JoinedNode {
    /// The startup configuration, with the node numbers of the registry.
    pub config: Config,
    /// The tasks of a single node. In a cluster, `cluster_handle` has them.
    pub tasks: JoinSet<()>,
    /// The nodes and their drives.
    pub topology: Arc<Topology>,
    /// This node's replica of the cluster state.
    pub cluster_state: Arc<ClusterState>,
    /// The object store.
    pub store: Arc<Store>,
    /// The CA of the node certificates.
    pub node_ca: Arc<CaManager>,
    /// The root credential, if this start generated it.
    pub generated_root: Option<cluster_state::Credential>,
    /// The root credential that this node had stored before this start.
    pub previous_root: Option<cluster_state::Credential>,
    /// `None` in a single-node deployment.
    pub cluster_handle: Option<ClusterHandle>,
    /// Applies cluster state changes to the store. `None` if it is already running.
    pub follower: Option<StoreSync>,
}

/// Starts a single node or a cluster node, depending on the registry.
///
/// Returns once it has joined the deployment, the cluster state is readable, its drives are
/// admitted and, unless it is read-only, every slot has a leaseholder.
///
/// # Errors
///
/// Fails if the configuration, drives and peers disagree, or a component cannot be opened. After
/// [`ClusterError::Detached`], the caller should restart the process.
pub fn join_deployment<'a>(
    context: &'a JoinContext<'_>,
    acceptor: &'a Arc<PeerAcceptor>,
) -> LocalBoxFuture<'a, Result<JoinedNode, ClusterError>> {
    Box::pin(async move {
        let config = context.config;
        let resolver = load_resolver(config, acceptor.configured_id).await?;
        if config.nodes.len() < 2 {
            let stored = resolver.resolve_locally()?;
            if stored.nodes.len() < 2 {
                return start_single_node(context, stored).await;
            }
            check_registered_address(&stored).await?;
        }
        let root = config.root.as_ref().ok_or(ClusterError::NoCredential)?;
        let key = derive_join_key(config, root).await?;
        let node_config = resolve_config(&resolver, &key).await?;
        if node_config.nodes.len() < 2 {
            // The running node registers the others, and then restarts.
            return start_single_node(context, node_config).await;
        }
        start_cluster_node(context, acceptor, resolver, node_config, key).await
    })
}

fn start_cluster_node<'a>(
    context: &'a JoinContext<'_>,
    acceptor: &'a Arc<PeerAcceptor>,
    resolver: Resolver,
    node_config: ResolvedConfig,
    key: JoinKey,
) -> LocalBoxFuture<'a, Result<JoinedNode, ClusterError>> {
    Box::pin(async move {
        let config = context.config;
        let discovery = discover_drives(&node_config).await?;
        let bootstrapper = Arc::new(new_bootstrapper(&node_config, key, &discovery)?);
        acceptor.accept_joins(Arc::clone(&bootstrapper), node_config.registry.revision > 0);
        let (node_config, topology, received_ca) =
            join_or_bootstrap(config, &resolver, node_config, &bootstrapper, discovery).await?;
        let node_config = Arc::new(node_config);

        let mut tasks = JoinSet::new();
        let node_ca = CaManager::load(&topology).await?;
        node_ca.adopt_received(&received_ca).await;
        let (host, peers) = connect(acceptor, &node_config, &topology, &node_ca, &mut tasks).await;
        exchange_log_positions(&topology, &host).await;
        let gossip = GossipSender::new(&peers);
        let members = start_gossip(acceptor, &topology, &host, Arc::clone(&gossip))?;
        let cluster_state = start_raft(&node_config, &topology, &members, &peers).await?;
        *bootstrapper.cluster_state.lock() = Arc::downgrade(&cluster_state);
        gossip.follow_probes(&cluster_state);
        let peer_sync = PeerSync {
            topology: Arc::clone(&topology),
            cluster_state: Arc::clone(&cluster_state),
            members: Arc::clone(&members),
            peers: Arc::clone(&peers),
            host: Arc::clone(&host),
            acceptor: Arc::clone(acceptor),
            control: Arc::clone(context.control),
        };
        tasks.spawn(peer_sync.run());
        tasks.spawn(abort_when_raft_stops(&cluster_state, context.control));
        tasks.spawn(Arc::clone(&node_ca).follow(Arc::clone(&cluster_state)));
        let keys = RootKey::for_joins(Arc::clone(&cluster_state), &node_ca);
        acceptor.set_root_key(keys, configured_root(config));
        let previous_root = cluster_state.logged_state().root;
        let raft_service = Arc::new(RaftService(Arc::clone(&cluster_state)));
        host.register_service(raft_service);
        wait_for_majority(acceptor, &node_config, &cluster_state, &members).await?;
        // A majority is up now, so repeat the rollback check with the nodes that started late.
        let live = members.live_members().map(|member| member.node).collect();
        wait_for_drive_reports(&topology, live).await;
        demote_rolled_back(&topology).await;
        let publisher = StatusPublisher::new(
            &node_config,
            &topology,
            &cluster_state,
            &members,
            &node_ca,
            context.load,
        );
        let admitted = register_node(config, &publisher).await?;
        acceptor.unpresented_root.lock().take();

        tasks.spawn(admitted_drives::follow(&publisher, &host, &peers));
        let store = start_store(context, acceptor, &host, &publisher, &peers, &mut tasks)?;
        admitted_drives::fence_admitted(&store, &cluster_state, &admitted).await;
        maintenance::load_layout(&store).await;
        let drive_sync = DriveSync::new(&topology, &cluster_state, &store, Some(Arc::clone(&host)));
        tasks.spawn(drive_sync.run(Arc::clone(context.control)));
        tasks.spawn(Arc::clone(&publisher).run());
        if !cluster_state.is_read_only() {
            wait_for_leases(&publisher, &mut tasks).await;
        }
        // Nodes that start together have only just exported their drives.
        wait_for_drives(&topology).await;
        Ok(JoinedNode {
            config: node_config.config.clone(),
            tasks: JoinSet::new(),
            topology,
            cluster_state,
            store,
            node_ca,
            generated_root: None,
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
    })
}

/// Inspects this node's drives as startup does, but writes nothing. `configured_id` is the node's
/// position in the drive arguments. Blocks.
///
/// # Errors
///
/// Fails if the drives contradict the configuration or need a newer release.
pub fn check_drives(config: &Config, configured_id: NodeId) -> Result<(), ClusterError> {
    let resolved = ResolvedConfig::load(config, configured_id)?;
    if config.nodes.len() > 1 || resolved.nodes.len() > 1 {
        config.root.as_ref().ok_or(ClusterError::NoCredential)?;
    }
    let discovery = resolved.discover()?;
    Ok(discovery.check()?)
}

async fn load_resolver(config: &Config, configured_id: NodeId) -> Result<Resolver, DiscoveryError> {
    let config = config.clone();
    let resolver = spawn_blocking(move || Resolver::load(&config, configured_id)).await;
    resolver.map_err(|_| DiscoveryError::Interrupted)?
}

/// Applies the stored registry. Asks the peers for a newer one if there is none, or if the arguments
/// name other drives: those may have been added while this node was offline.
async fn resolve_config(
    resolver: &Resolver,
    key: &JoinKey,
) -> Result<ResolvedConfig, DiscoveryError> {
    let local = resolver.resolve_locally();
    if resolver.knows_all_drives() {
        return local;
    }
    let stored = resolver.stored.as_ref();
    let mut log_timer = WaitLogTimer::new();
    while let Some(newer) =
        fetch_registry(resolver.peers(), std::slice::from_ref(key), stored).await
    {
        match resolver.resolve(newer) {
            Ok(resolved) => return Ok(resolved),
            Err(error) if stored.is_some() => return Err(error),
            // The bootstrapper waits for the registration.
            Err(_) if local.is_ok() => break,
            Err(_) if log_timer.is_due() => tracing::warn!("{NOT_REGISTERED_HINT}"),
            Err(_) => sleep(REGISTRATION_POLL_INTERVAL).await,
        }
    }
    local
}

/// Registers this node's drives and root credential, unless the cluster state is read-only. Returns
/// the drives that were admitted.
///
/// Retries for as long as the quorum is missing or slow. Every step can be repeated.
async fn register_node(
    config: &Config,
    publisher: &StatusPublisher,
) -> Result<Vec<Arc<DriveHandle>>, ClusterError> {
    let cluster_state = &publisher.cluster_state;
    while !cluster_state.is_read_only() {
        let attempt = async {
            let admitted = register_drives(publisher).await?;
            establish_root(config, cluster_state).await?;
            update_secret_copies(&publisher.topology, cluster_state).await;
            Ok(admitted)
        };
        match attempt.await {
            Err(ClusterError::StateInit(StateInitError::Propose(ProposeError::Unavailable(
                reason,
            )))) => {
                tracing::warn!(
                    reason,
                    "failed to update the cluster state during startup; retrying"
                );
                cluster_state.try_read_only().await;
                sleep(RETRY_INTERVAL).await;
            }
            result => return result,
        }
    }
    prepare_read_only(cluster_state, &publisher.topology)?;
    Ok(Vec::new())
}

/// Records a new deployment and new local drives in the cluster state. Returns the
/// drives that were admitted.
async fn register_drives(
    publisher: &StatusPublisher,
) -> Result<Vec<Arc<DriveHandle>>, ClusterError> {
    let StatusPublisher {
        node_config,
        topology,
        cluster_state,
        members,
        ..
    } = publisher;
    initial_drives::initialize_deployment(
        cluster_state,
        members,
        topology,
        &node_config.nodes,
        || publisher.publish(),
    )
    .await?;
    state_init::check_rows(&cluster_state.view(), topology)?;
    state_init::check_not_replaced(&cluster_state.view(), topology)?;
    Ok(state_init::admit(cluster_state, topology).await?)
}

/// Starts accepting and making node connections, under the newest CA that can be found.
async fn connect(
    acceptor: &Arc<PeerAcceptor>,
    node_config: &ResolvedConfig,
    topology: &Arc<Topology>,
    ca: &Arc<CaManager>,
    tasks: &mut JoinSet<()>,
) -> (Arc<RpcServer>, Arc<Peers>) {
    let mut sync = CaSync::new(acceptor, topology, ca);
    sync.check_at_startup().await;
    let (host, peers) = acceptor.accept_peers(node_config, ca);
    reject_removed_nodes(topology, &host);
    tasks.spawn(sync.run(Arc::clone(&peers)));
    for handle in topology
        .handles()
        .filter(|handle| handle.node() != node_config.node_id)
    {
        handle.connect(peers.drive(handle.node(), handle.identity()));
    }
    (host, peers)
}

/// Stops the node when Raft fails, or receives an entry or snapshot of a newer release.
pub(crate) fn abort_when_raft_stops(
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

/// Offers this node as a leaseholder, and waits until every slot has one.
async fn wait_for_leases(publisher: &Arc<StatusPublisher>, tasks: &mut JoinSet<()>) {
    publisher.set_serving(true);
    tasks.spawn(lease_allocator::run(Arc::clone(publisher)));
    while !all_slots_leased(&publisher.cluster_state) {
        sleep(POLL_INTERVAL).await;
    }
}

async fn discover_drives(node_config: &ResolvedConfig) -> Result<DriveDiscovery, DiscoveryError> {
    let node_config = node_config.clone();
    let discovery = spawn_blocking(move || node_config.discover()).await;
    discovery.map_err(|_| DiscoveryError::Interrupted)?
}

/// Waits briefly for all drives to come online.
async fn wait_for_drives(topology: &Topology) {
    poll_briefly(|| topology.handles().all(|handle| is_online(handle))).await;
}

/// Waits briefly for each of `nodes` to report its drives.
async fn wait_for_drive_reports(topology: &Topology, nodes: BTreeSet<NodeId>) {
    let has_reported = |node: &NodeId| {
        let mut handles = topology.handles().filter(|handle| handle.node() == *node);
        handles.any(|handle| handle.identity().drive != UNKNOWN_DRIVE_ID)
    };
    poll_briefly(|| nodes.iter().all(has_reported)).await;
}

/// Exchanges recorded log positions with the peers, and reopens local drives that were rolled back.
async fn exchange_log_positions(topology: &Arc<Topology>, host: &RpcServer) {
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
    // A panic leaves the drives as they are.
    let _ = spawn_blocking(move || reopen_rolled_back(&local)).await;
    start_runs(topology).await;
}

/// Opens the store, subscribes it to lease changes and starts accepting forwarded requests.
fn start_store(
    context: &JoinContext<'_>,
    acceptor: &PeerAcceptor,
    host: &RpcServer,
    publisher: &StatusPublisher,
    peers: &Arc<Peers>,
    tasks: &mut JoinSet<()>,
) -> Result<Arc<Store>, ClusterError> {
    let node_id = publisher.topology.node_id;
    let (applied_tx, applied) = watch::channel(0);
    let cluster_state = &publisher.cluster_state;
    let relay = Relay::new(Arc::clone(peers), Arc::clone(&publisher.members));
    host.register_service(Arc::<Relay>::clone(&relay));
    let router = LeaseRouter {
        node_id,
        cluster_state: Arc::clone(cluster_state),
        members: Arc::clone(&publisher.members),
        relay,
        applied,
    };
    let store = (context.open_store)(
        &publisher.node_config.config,
        &publisher.topology,
        cluster_state,
        Arc::new(router),
    )
    .map_err(ClusterError::Audit)?;
    let follower = StoreSync::new(node_id, acceptor.start);
    tasks.spawn(follower.run(Arc::clone(cluster_state), Arc::clone(&store), applied_tx));
    let service = StoreService {
        store: Arc::clone(&store),
        bucket_state: Arc::new(ClusterBucketState::new(cluster_state)),
    };
    host.register_service(Arc::new(service));
    Ok(store)
}

/// Returns whether every slot has a leaseholder, so that any key can be written.
fn all_slots_leased(cluster_state: &ClusterState) -> bool {
    let state = cluster_state.view();
    !state.leases.is_empty() && state.leases.iter().all(|lease| lease.node > 0)
}

async fn derive_join_key(config: &Config, root: &Credential) -> Result<JoinKey, DiscoveryError> {
    let user = root.access_key.clone();
    let password = root.secret_key.clone();
    let key = spawn_blocking(move || JoinKey::derive(&user, password.expose())).await;
    let key = key.map_err(|_| DiscoveryError::Interrupted)?;
    // With a configured secret, the root credential alone must not be enough to obtain it.
    Ok(match &config.cluster_secret {
        Some(secret) => key.bound_to(secret.expose()),
        None => key,
    })
}

fn new_bootstrapper(
    node_config: &ResolvedConfig,
    key: JoinKey,
    discovery: &DriveDiscovery,
) -> Result<Bootstrapper, ClusterError> {
    // Writing the acceptor state creates its directory, which would then look like a replacement
    // drive.
    let mut blanks = discovery.blank_dirs();
    blanks.retain(|path| discovery.deployment().is_none() || path.is_dir());
    let storage = AcceptorStorage::open(blanks, discovery.dir_count(), &key);
    let storage = storage.map_err(BootstrapError::Storage)?;
    let secret = discovery.secret_sources.unverified();
    let secret_key = secret.map(|secret| JoinKey::from_cluster_secret(secret.bytes()));
    let deployment = discovery.deployment().or(discovery.recorded_deployment());
    let mut bootstrapper = Bootstrapper::new(node_config, key, secret_key, storage, deployment)?;
    bootstrapper.record_path = discovery.record_path();
    if discovery.has_lost_metadata() {
        bootstrapper
            .unopened_drives
            .extend(&discovery.intact_metadata);
    }
    Ok(bootstrapper)
}

/// Determines the deployment and its secret, then formats and opens the drives. A node without
/// formatted drives also receives the registry and node CA from its peers.
async fn join_or_bootstrap(
    config: &Config,
    resolver: &Resolver,
    mut node_config: ResolvedConfig,
    bootstrapper: &Bootstrapper,
    discovery: DriveDiscovery,
) -> Result<(ResolvedConfig, Arc<Topology>, NodeCa), ClusterError> {
    let configured = config
        .cluster_secret
        .as_ref()
        .map(|configured| *configured.expose());
    let local = discovery.deployment();
    let preset = match local {
        Some(_) => None,
        None => (discovery.secret_sources.preset()).map_err(DiscoveryError::from)?,
    };
    let proposal = BootstrapDecision::new(
        DeploymentId::from_bytes(random()?),
        preset.map_or_else(random, |secret| Ok(*secret.bytes()))?,
    );
    if discovery.has_lost_metadata() {
        tracing::warn!(
            "the metadata directory is empty or incomplete; checking the other nodes' drives"
        );
        bootstrapper.wait_for_rebuild_sources(&discovery).await?;
    }
    let (mut discovery, stored) = load_local_decision(discovery, bootstrapper).await?;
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
    let received = Registry::parse(&decision.registry).filter(|_| local.is_none());
    if let Some(registry) =
        received.filter(|received| received.version() >= node_config.registry.version())
    {
        node_config = resolver.resolve(registry)?;
        discovery = discover_drives(&node_config).await?;
    }
    if discovery.deployment().is_none() && node_config.registry.revision > 0 {
        // Persist the registry first: the drives are formatted with its numbers, and the next start
        // does not fetch it again.
        let blanks = discovery.blank_dirs();
        let registry = node_config.registry.to_json();
        let write = move || {
            for path in blanks {
                write_initial_registry(&path, &registry);
            }
        };
        spawn_blocking(write)
            .await
            .map_err(|_| DiscoveryError::Interrupted)?;
    }
    let topology = Arc::new(format_and_open(discovery, &decision).await?);
    decision.registry = node_config.registry.to_json();
    let received_ca = std::mem::take(&mut decision.node_ca);
    bootstrapper.finish(decision, &topology);
    tracing::info!(deployment = %topology.deployment, node = %node_config.node_id, "joined deployment");
    Ok((node_config, topology, received_ca))
}

/// Returns the deployment ID and secret if both are available locally, and the node needs no peer
/// to open its drives. Otherwise prepares `bootstrapper` to exchange shares of the secret.
async fn load_local_decision(
    discovery: DriveDiscovery,
    bootstrapper: &Bootstrapper,
) -> Result<(DriveDiscovery, Option<BootstrapDecision>), DiscoveryError> {
    let Some(deployment) = discovery.deployment() else {
        return Ok((discovery, None));
    };
    if discovery.has_lost_metadata() && discovery.intact_metadata.is_empty() {
        // The node CA is lost too.
        return Ok((discovery, None));
    }
    let found = spawn_blocking(move || {
        let secret = discovery.secret();
        let is_unavailable = matches!(secret, Err(SecretError::Unavailable { .. }));
        let exchange = is_unavailable.then(|| ShareExchange::new(&discovery, deployment));
        (secret, exchange, discovery)
    });
    let (secret, exchange, discovery) = found.await.map_err(|_| DiscoveryError::Interrupted)?;
    if let Some(exchange) = exchange {
        bootstrapper
            .share_exchange
            .get_or_init(|| Arc::new(exchange));
    }
    if let Err(error @ SecretError::Outdated) = secret {
        return Err(error.into());
    }
    let secret = secret.inspect_err(|reason| {
        tracing::warn!(%reason, "cluster secret is not available locally; requesting it from peers");
    });
    let decision = secret.map(|secret| BootstrapDecision::new(deployment, *secret.bytes()));
    Ok((discovery, decision.ok()))
}

async fn format_and_open(
    mut discovery: DriveDiscovery,
    decision: &BootstrapDecision,
) -> Result<Topology, DiscoveryError> {
    discovery.received_history.clone_from(&decision.history);
    let agreed = (
        decision.deployment(),
        ClusterSecret::from_bytes(decision.secret),
    );
    let placeholder = |_: NodeId, identity| {
        Arc::new(OfflineDrive::new(identity, "its node is not connected yet")) as Arc<dyn Drive>
    };
    let topology =
        spawn_blocking(move || discovery.format_and_open(Some(agreed), placeholder)).await;
    topology.map_err(|_| DiscoveryError::Interrupted)?
}

fn start_gossip(
    acceptor: &PeerAcceptor,
    topology: &Topology,
    host: &RpcServer,
    transport: Arc<GossipSender>,
) -> Result<Arc<Membership>, ClusterError> {
    let nodes = topology.nodes().into_iter().collect();
    let cluster = topology.deployment.to_string();
    let members = Membership::start(topology.node_id, acceptor.start, cluster, nodes, transport)?;
    topology.secret_store.follow(&members);
    let service = Arc::new(GossipService(Arc::clone(&members)));
    host.register_service(service);
    Ok(members)
}

/// Opens this node's replica of the cluster state.
async fn start_raft(
    node_config: &ResolvedConfig,
    topology: &Topology,
    members: &Arc<Membership>,
    peers: &Arc<Peers>,
) -> Result<Arc<ClusterState>, ClusterError> {
    let live_members = Arc::clone(members);
    let live = move || {
        let alive = live_members.live_members();
        alive.map(|member| member.node.as_u64()).collect()
    };
    let config = ClusterStateConfig {
        drives: topology.drives(),
        was_bootstrapped: node_config.registry.revision > 0
            && node_config.registry.deployment == topology.deployment.to_string(),
        cipher: topology.cipher.clone(),
        node: node_config.node_id.as_u64(),
        nodes: topology.raft_nodes(),
        removed_nodes: node_config.registry.removed_nodes.clone(),
        transport: Arc::new(RaftRpcClient(Arc::clone(peers))),
        live_nodes: Arc::new(live),
        snapshot_every: cluster_state::SNAPSHOT_INTERVAL_ENTRIES,
        wall_clock: cluster_state::system_clock(),
        position_store: topology.position_store(),
    };
    Ok(open_cluster_state(topology, config).await?)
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
