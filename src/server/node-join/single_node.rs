//! The startup sequence of a single node.

use std::sync::Arc;

use futures_util::future::LocalBoxFuture;
use maintenance::StoreSync;
use store::NoPeers;
use tokio::task::{JoinSet, spawn_blocking};
use types::NodeId;

use crate::cluster::local_drives::DriveSync;
use crate::cluster::node_ca::CaManager;
use crate::cluster::startup::abort_when_raft_stops;
use crate::cluster::{ClusterError, ResolvedConfig, StartedNode, StartupContext};
use crate::drives::discovery::{
    DiscoveryError, open_single_node, start_runs, update_secret_copies,
};
use crate::drives::state_init;

/// Opens the drives, cluster state and store of a single-node deployment.
///
/// # Errors
///
/// Fails if the drives or the cluster state cannot be opened, or do not match.
pub(super) fn start_single_node<'a>(
    context: &'a StartupContext<'_>,
    node_config: ResolvedConfig,
) -> LocalBoxFuture<'a, Result<StartedNode, ClusterError>> {
    Box::pin(async move {
        let config = &node_config.config.clone();
        let topology = spawn_blocking(move || open_single_node(&node_config, None)).await;
        let topology = topology.map_err(|_| DiscoveryError::Interrupted)??;
        start_runs(&topology).await;
        let state = state_init::init_single_node(config, &topology).await?;
        let topology = Arc::new(topology);
        update_secret_copies(&topology, &state.cluster_state).await;
        let address = config.nodes.get(&topology.node_id).map(ToString::to_string);
        let (store, sources) = context
            .open_store(address, &topology, &state.cluster_state, Arc::new(NoPeers))
            .map_err(ClusterError::Audit)?;
        tokio::spawn(abort_when_raft_stops(&state.cluster_state, context.control));
        let mut follower = StoreSync::new(NodeId::new(state_init::SINGLE_NODE_ID), state.start);
        follower.apply(&state.cluster_state.view(), &store);
        let node_ca = CaManager::load(&topology).await?;
        tokio::spawn(Arc::clone(&node_ca).follow(Arc::clone(&state.cluster_state)));
        maintenance::load_layout(&store).await;
        let drive_sync = DriveSync::new(&topology, &state.cluster_state, &store, None);
        Ok(StartedNode {
            config: config.clone(),
            tasks: JoinSet::from_iter([drive_sync.run(Arc::clone(context.control))]),
            node_ca,
            topology,
            cluster_state: state.cluster_state,
            store,
            sources,
            generated_root: state.generated_root,
            previous_root: state.previous_root,
            cluster_handle: None,
            follower: Some(follower),
        })
    })
}
