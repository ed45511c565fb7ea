//! The result of startup, and the startup sequence of a single node.

use std::sync::Arc;

use cluster_state::{ClusterState, Credential};
use futures_util::future::LocalBoxFuture;
use maintenance::StoreSync;
use server_config::Config;
use server_drives::discovery::{DiscoveryError, Topology, open_single_node, update_shares};
use server_drives::state_init;
use server_drives::store_setup::open_store;
use store::{NoPeers, Store};
use tokio::task::spawn_blocking;
use types::NodeId;

use crate::node_ca::CaManager;
use crate::{ClusterError, ClusterHandle};

/// The open components of a node that is ready to serve.
pub struct StartedNode {
    /// The erasure sets and their drives.
    pub topology: Arc<Topology>,
    /// This node's replica of the cluster state.
    pub cluster_state: Arc<ClusterState>,
    /// The object store.
    pub store: Arc<Store>,
    /// The CA of the node certificates.
    pub node_ca: Arc<CaManager>,
    /// The root credential, if this start generated it.
    pub generated_root: Option<Credential>,
    /// The root credential that this node had stored before this start.
    pub previous_root: Option<Credential>,
    /// `None` in a single-node deployment.
    pub cluster_handle: Option<ClusterHandle>,
    /// Applies cluster state changes to the store. `None` if it is already running.
    pub follower: Option<StoreSync>,
}

/// Opens the drives, cluster state and store of a single-node deployment.
///
/// # Errors
///
/// Fails if the drives or the cluster state cannot be opened, or do not match.
pub fn start_single_node(config: &Config) -> LocalBoxFuture<'_, Result<StartedNode, ClusterError>> {
    Box::pin(async move {
        let task_config = config.clone();
        let topology = spawn_blocking(move || open_single_node(&task_config)).await;
        let topology = topology.map_err(|_| DiscoveryError::Interrupted)??;
        let state = state_init::init_single_node(config, &topology).await?;
        let topology = Arc::new(topology);
        update_shares(&topology, &state.cluster_state).await;
        let store = open_store(&topology, &state.cluster_state, Arc::new(NoPeers));
        let mut follower = StoreSync::new(NodeId::new(state_init::SINGLE_NODE_ID), state.start);
        follower.apply(&state.cluster_state.view(), &store);
        let node_ca = CaManager::load(&topology).await?;
        tokio::spawn(Arc::clone(&node_ca).follow(Arc::clone(&state.cluster_state)));
        Ok(StartedNode {
            node_ca,
            topology,
            cluster_state: state.cluster_state,
            store: Arc::new(store),
            generated_root: state.generated_root,
            previous_root: state.previous_root,
            cluster_handle: None,
            follower: Some(follower),
        })
    })
}
