//! The second stage of startup: connects a node to its peers, if it has any.

use std::collections::BTreeSet;
use std::sync::Arc;

use drive::Drive;
use membership::Membership;
use node_drives::drive_handle::UNKNOWN_DRIVE_ID;
use node_drives::offline_drive::OfflineDrive;
use node_drives::topology::{Topology, reopen_rolled_back, start_runs};
use rpc::{Peers, RpcServer};
use server_host::tasks::TaskGroup;
use tokio::task::spawn_blocking;
use types::NodeId;

use crate::ca_sync::CaSync;
use crate::error::ClusterError;
use crate::opening::OpenNode;
use crate::peer_acceptor::PeerAcceptor;
use crate::registry_sync::reject_removed_nodes;
use crate::services::{GossipSender, GossipService, export_drive};
use crate::waiting::poll_briefly;

/// A node's connections to its peers.
pub(crate) struct Network {
    pub(crate) host: Arc<RpcServer>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) members: Arc<Membership>,
    pub(crate) gossip: Arc<GossipSender>,
}

impl Network {
    /// Starts node connections under the newest CA that can be found, and then gossip. Reopens the
    /// local drives that have lost writes according to the peers.
    pub(crate) async fn connect(
        node: &OpenNode,
        acceptor: &Arc<PeerAcceptor>,
        tasks: &TaskGroup,
    ) -> Result<Self, ClusterError> {
        let OpenNode {
            config,
            topology,
            ca,
        } = node;
        let mut ca_sync = CaSync::new(acceptor, topology, ca);
        ca_sync.check_at_startup().await;
        let host = RpcServer::new(config.node_id);
        reject_removed_nodes(topology, &host);
        let peers = Peers::new(
            config.node_id,
            ca.credentials().clone(),
            config.nodes.clone(),
        );
        for handle in topology
            .handles()
            .filter(|handle| handle.node() != config.node_id)
        {
            handle.connect(peers.drive(handle.node(), handle.identity()));
        }
        if !topology.is_single_node() {
            acceptor.accept_peers(&host, ca);
            tasks.spawn("peer CA check", ca_sync.run(Arc::clone(&peers)));
            exchange_log_positions(topology, &host).await;
        }
        start_runs(topology).await;
        let gossip = GossipSender::new(&peers);
        let members = Membership::start(
            topology.node_id,
            acceptor.start,
            topology.deployment.to_string(),
            topology.nodes().into_iter().collect(),
            Arc::<GossipSender>::clone(&gossip),
        )?;
        if topology.is_single_node() {
            members.stop();
        }
        topology.secret_store.follow(&members);
        host.register_service(Arc::new(GossipService(Arc::clone(&members))));
        Ok(Self {
            host,
            peers,
            members,
            gossip,
        })
    }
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
}

/// Waits briefly for each of `nodes` to report its drives.
pub(crate) async fn wait_for_drive_reports(topology: &Topology, nodes: BTreeSet<NodeId>) {
    let has_reported = |node: &NodeId| {
        let mut handles = topology.handles().filter(|handle| handle.node() == *node);
        handles.any(|handle| handle.identity().drive != UNKNOWN_DRIVE_ID)
    };
    poll_briefly(|| nodes.iter().all(has_reported)).await;
}
