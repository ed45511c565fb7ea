//! The first stage of startup: finds this node's deployment, and opens its drives.

use std::sync::Arc;
use std::time::Duration;

use cluster_state::{ClusterSecret, NodeCa};
use drive::Drive;
use node_drives::discovery::DriveDiscovery;
use node_drives::error::{DiscoveryError, SecretError, random};
use node_drives::offline_drive::OfflineDrive;
use node_drives::registry::{Registry, write_initial_registry};
use node_drives::resolved_config::{ResolvedConfig, Resolver};
use node_drives::topology::Topology;
use rpc::JoinKey;
use server_config::{Config, Credential};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use types::{DeploymentId, NodeId};

use crate::acceptor_storage::AcceptorStorage;
use crate::bootstrapper::{Bootstrapper, NOT_REGISTERED_HINT};
use crate::error::{BootstrapError, ClusterError};
use crate::messages::BootstrapDecision;
use crate::node_ca::CaManager;
use crate::own_address::check_registered_address;
use crate::peer_acceptor::PeerAcceptor;
use crate::registry_sync::fetch_registry;
use crate::share_exchange::ShareExchange;
use crate::waiting::WaitLogTimer;

const REGISTRATION_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A node whose drives are open.
pub(crate) struct OpenNode {
    pub(crate) config: Arc<ResolvedConfig>,
    pub(crate) topology: Arc<Topology>,
    pub(crate) ca: Arc<CaManager>,
}

/// Finds this node in the registry, agrees with its peers on the deployment, and opens its drives.
pub(crate) async fn open_node(
    config: &Config,
    acceptor: &PeerAcceptor,
) -> Result<OpenNode, ClusterError> {
    let resolver = load_resolver(config, acceptor.configured_id).await?;
    let (node_config, key) = resolve_node(config, &resolver).await?;
    let discovery = discover_drives(&node_config).await?;
    let (node_config, topology, received_ca) = match key {
        Some(key) => {
            let bootstrapper = Arc::new(new_bootstrapper(&node_config, key, &discovery)?);
            acceptor.accept_joins(Arc::clone(&bootstrapper), node_config.registry.revision > 0);
            let (node_config, topology, ca) =
                join_or_bootstrap(config, &resolver, node_config, &bootstrapper, discovery).await?;
            (node_config, topology, Some(ca))
        }
        None => (node_config, format_and_open(discovery, None).await?, None),
    };
    let ca = CaManager::load(&topology).await?;
    if let Some(received) = received_ca {
        ca.adopt_received(&received).await;
    }
    Ok(OpenNode {
        config: Arc::new(node_config),
        topology,
        ca,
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

/// Applies the registry. Also returns the key for join requests, if the node has peers.
async fn resolve_node(
    config: &Config,
    resolver: &Resolver,
) -> Result<(ResolvedConfig, Option<JoinKey>), ClusterError> {
    if config.nodes.len() < 2 {
        let stored = resolver.resolve_locally()?;
        if stored.nodes.len() < 2 {
            return Ok((stored, None));
        }
        check_registered_address(&stored).await?;
    }
    let root = config.root.as_ref().ok_or(ClusterError::NoCredential)?;
    let key = derive_join_key(config, root).await?;
    let resolved = resolve_config(resolver, &key).await?;
    // If only the arguments name peers, the running node registers them, and then restarts.
    let key = (resolved.nodes.len() > 1).then_some(key);
    Ok((resolved, key))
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

async fn discover_drives(node_config: &ResolvedConfig) -> Result<DriveDiscovery, DiscoveryError> {
    let node_config = node_config.clone();
    let discovery = spawn_blocking(move || node_config.discover()).await;
    discovery.map_err(|_| DiscoveryError::Interrupted)?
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
    let topology = format_and_open(discovery, Some(&decision)).await?;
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

/// Opens the drives. A node without peers needs no `decision`.
async fn format_and_open(
    mut discovery: DriveDiscovery,
    decision: Option<&BootstrapDecision>,
) -> Result<Arc<Topology>, DiscoveryError> {
    let agreed = decision.map(|decision| {
        discovery.received_history.clone_from(&decision.history);
        (
            decision.deployment(),
            ClusterSecret::from_bytes(decision.secret),
        )
    });
    let placeholder = |_: NodeId, identity| {
        Arc::new(OfflineDrive::new(identity, "its node is not connected yet")) as Arc<dyn Drive>
    };
    let topology = spawn_blocking(move || discovery.format_and_open(agreed, placeholder)).await;
    Ok(Arc::new(
        topology.map_err(|_| DiscoveryError::Interrupted)??,
    ))
}
