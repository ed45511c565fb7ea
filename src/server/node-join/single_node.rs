//! The startup sequence of a single node.

use std::sync::Arc;
use std::time::Duration;

use cluster_state::{ClusterState, ClusterStateConfig, Command, Credential};
use futures_util::future::{BoxFuture, LocalBoxFuture};
use maintenance::StoreSync;
use node_drives::degraded::{drives_needed, open_cluster_state, prepare_read_only};
use node_drives::discovery::open_single_node;
use node_drives::error::{DiscoveryError, random};
use node_drives::registry::SINGLE_NODE_ID;
use node_drives::resolved_config::ResolvedConfig;
use node_drives::state_init::{StateInitError, establish_root, register_drives};
use node_drives::topology::{Topology, start_runs, update_secret_copies};
use server_config::Config;
use store::NoPeers;
use tokio::task::{JoinSet, spawn_blocking};
use types::{NodeId, StartId};

use crate::error::ClusterError;
use crate::local_drives::DriveSync;
use crate::node_ca::CaManager;
use crate::startup::{JoinContext, JoinedNode, abort_when_raft_stops};

/// Opens the drives, cluster state and store of a single-node deployment.
///
/// # Errors
///
/// Fails if the drives or the cluster state cannot be opened, or do not match.
pub(crate) fn start_single_node<'a>(
    context: &'a JoinContext<'_>,
    node_config: ResolvedConfig,
) -> LocalBoxFuture<'a, Result<JoinedNode, ClusterError>> {
    Box::pin(async move {
        let config = &node_config.config.clone();
        let topology = spawn_blocking(move || open_single_node(&node_config, None)).await;
        let topology = topology.map_err(|_| DiscoveryError::Interrupted)??;
        start_runs(&topology).await;
        let state = init_single_node(config, &topology).await?;
        let topology = Arc::new(topology);
        update_secret_copies(&topology, &state.cluster_state).await;
        let store =
            (context.open_store)(config, &topology, &state.cluster_state, Arc::new(NoPeers))
                .map_err(ClusterError::Audit)?;
        tokio::spawn(abort_when_raft_stops(&state.cluster_state, context.control));
        let mut follower = StoreSync::new(NodeId::new(SINGLE_NODE_ID), state.start);
        follower.apply(&state.cluster_state.view(), &store);
        let node_ca = CaManager::load(&topology).await?;
        tokio::spawn(Arc::clone(&node_ca).follow(Arc::clone(&state.cluster_state)));
        maintenance::load_layout(&store).await;
        let drive_sync = DriveSync::new(&topology, &state.cluster_state, &store, None);
        Ok(JoinedNode {
            config: config.clone(),
            tasks: JoinSet::from_iter([drive_sync.run(Arc::clone(context.control))]),
            node_ca,
            topology,
            cluster_state: state.cluster_state,
            store,
            generated_root: state.generated_root,
            previous_root: state.previous_root,
            cluster_handle: None,
            follower: Some(follower),
        })
    })
}

/// Time limit for Raft to start accepting proposals.
const RAFT_READY_TIMEOUT: Duration = Duration::from_secs(10);

/// The cluster state of a single node, ready for serving.
pub(crate) struct InitializedState {
    /// The open cluster state.
    pub(crate) cluster_state: Arc<ClusterState>,
    /// The ID of this process, which holds all leases.
    pub(crate) start: StartId,
    /// The root credential, if this start generated it.
    pub(crate) generated_root: Option<Credential>,
    /// The root credential before this start.
    pub(crate) previous_root: Option<Credential>,
}

/// Opens and prepares the cluster state of a single-node deployment.
///
/// # Errors
///
/// Fails if the cluster state cannot be opened or updated, or does not match the drives.
pub(crate) fn init_single_node<'a>(
    config: &'a Config,
    topology: &'a Topology,
) -> BoxFuture<'a, Result<InitializedState, StateInitError>> {
    Box::pin(async move {
        // Opening would wait for the drive to discard the damage, which a single drive never does.
        if let [drive] = &topology.drives()[..]
            && !cluster_state::can_read_records(drive.as_ref()).await
            && let Err(drive::Error::Corrupt(_)) = drive.meta_scan(bytes::Bytes::new()).await
        {
            return Err(StateInitError::StateDamaged);
        }
        let settings = ClusterStateConfig {
            position_store: topology.position_store(),
            ..ClusterStateConfig::single_node(
                topology.drives(),
                topology.cipher.clone(),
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
    })
}

/// Admits drives, applies the root credential and takes all leases, unless the state is read-only.
async fn prepare(
    config: &Config,
    topology: &Topology,
    cluster_state: Arc<ClusterState>,
) -> Result<InitializedState, StateInitError> {
    while let Err(error) = cluster_state.wait_ready(RAFT_READY_TIMEOUT).await {
        if cluster_state.is_stalled() || !cluster_state.voters().eq(&[SINGLE_NODE_ID].into()) {
            return Err(error.into());
        }
        tracing::warn!("waiting for the drives to store the cluster state");
    }
    let previous_root = cluster_state.logged_state().root;
    let start = StartId::new(u64::from_be_bytes(random()?));
    let mut generated_root = None;
    if cluster_state.is_read_only() {
        prepare_read_only(&cluster_state, topology)?;
    } else {
        register_drives(&cluster_state, topology).await?;
        generated_root = establish_root(config, &cluster_state).await?;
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
