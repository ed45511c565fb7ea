//! The startup sequence of a node: [`join_deployment`] runs the stages up to a current cluster
//! state, the caller opens the store, and [`JoinedNode::serve`] puts it into service.

use std::sync::Arc;

use cluster_state::{ClusterState, Credential};
use futures_util::future::LocalBoxFuture;
use maintenance::{ClusterBucketState, StoreSync};
use node_drives::drive_handle::{DriveHandle, is_online};
use node_drives::topology::Topology;
use server_config::Config;
use server_host::shutdown::ServiceControl;
use server_host::tasks::TaskGroup;
use server_http::client_load::ClientLoad;
use store::{ForwardTransport, NoPeers, Store};
use tokio::sync::watch;
use tokio::time::sleep;
use types::NodeId;

use crate::error::ClusterError;
use crate::forwarding::LeaseRouter;
use crate::handle::{ClusterHandle, StatusPublisher};
use crate::local_drives::DriveSync;
use crate::network::Network;
use crate::node_ca::CaManager;
use crate::opening::open_node;
use crate::peer_acceptor::PeerAcceptor;
use crate::registration::Registrar;
use crate::services::StoreService;
use crate::waiting::{POLL_INTERVAL, poll_briefly};
use crate::{admitted_drives, lease_allocator};

/// A node that has joined its deployment, and can open its store.
pub struct JoinedNode {
    /// The nodes and their drives.
    pub topology: Arc<Topology>,
    /// This node's replica of the cluster state.
    pub cluster_state: Arc<ClusterState>,
    /// The CA of the node certificates.
    pub node_ca: Arc<CaManager>,
    /// The root credential, if this start generated it.
    pub generated_root: Option<Credential>,
    /// The root credential that this node had stored before this start.
    pub previous_root: Option<Credential>,
    /// Forwards the store's requests to other leaseholders.
    pub transport: Arc<dyn ForwardTransport>,
    /// The node's connections.
    pub handle: ClusterHandle,
    control: Arc<ServiceControl>,
    admitted: Vec<Arc<DriveHandle>>,
    /// Tells `transport` the last Raft index that has been applied to the store.
    applied: watch::Sender<u64>,
}

/// Returns once this node has joined its deployment, the cluster state is readable and, unless that
/// is read-only, its drives are admitted.
///
/// # Errors
///
/// Fails if the configuration, drives and peers disagree, or a component cannot be opened. After
/// [`ClusterError::Detached`], the caller should restart the process.
pub fn join_deployment<'a>(
    config: &'a Config,
    acceptor: &'a Arc<PeerAcceptor>,
    control: &'a Arc<ServiceControl>,
    load: &'a Arc<ClientLoad>,
    tasks: &'a TaskGroup,
) -> LocalBoxFuture<'a, Result<JoinedNode, ClusterError>> {
    Box::pin(async move {
        let node = open_node(config, acceptor).await?;
        let network = Network::connect(&node, acceptor, tasks).await?;
        let registrar = Registrar {
            node: &node,
            network: &network,
            acceptor,
            control,
            load,
            tasks,
        };
        let registration = registrar.run().await?;
        let handle = ClusterHandle {
            publisher: registration.publisher,
            host: network.host,
            peers: network.peers,
            process: (node.topology.node_id, acceptor.start),
        };
        let applied = watch::Sender::new(0);
        let transport: Arc<dyn ForwardTransport> = if node.topology.is_single_node() {
            Arc::new(NoPeers)
        } else {
            let follow = admitted_drives::follow(&handle.publisher, &handle.host, &handle.peers);
            tasks.spawn("drive admissions", follow);
            Arc::new(LeaseRouter::new(&handle, applied.subscribe()))
        };
        Ok(JoinedNode {
            topology: node.topology,
            cluster_state: Arc::clone(&handle.publisher.cluster_state),
            node_ca: node.ca,
            generated_root: registration.generated_root,
            previous_root: registration.previous_root,
            transport,
            handle,
            control: Arc::clone(control),
            admitted: registration.admitted,
            applied,
        })
    })
}

impl JoinedNode {
    /// Subscribes `store` to the cluster state, and makes it and the drives available to the peers.
    /// Returns once every slot has a leaseholder, unless the cluster state is read-only.
    pub fn serve<'a>(
        &'a self,
        store: &'a Arc<Store>,
        tasks: &'a TaskGroup,
    ) -> LocalBoxFuture<'a, ()> {
        Box::pin(async move {
            let Self {
                topology,
                cluster_state,
                handle,
                ..
            } = self;
            let has_peers = !topology.is_single_node();
            let mut follower = StoreSync::new(handle.process.0, handle.process.1);
            follower.apply(&cluster_state.view(), store);
            let applied = self.applied.clone();
            let follow = follower.run(Arc::clone(cluster_state), Arc::clone(store), applied);
            tasks.spawn("store sync", follow);
            if has_peers {
                handle.host.register_service(Arc::new(StoreService {
                    store: Arc::clone(store),
                    bucket_state: Arc::new(ClusterBucketState::new(cluster_state)),
                }));
                admitted_drives::fence_admitted(store, cluster_state, &self.admitted).await;
            }
            maintenance::load_layout(store).await;
            let drive_sync = DriveSync::new(topology, cluster_state, store, &handle.host);
            tasks.spawn_finite("drive sync", drive_sync.run(Arc::clone(&self.control)));
            if has_peers {
                announce(&handle.publisher, tasks).await;
            }
        })
    }
}

/// Publishes this node's status, offers it as a leaseholder, and waits until the cluster can serve.
async fn announce(publisher: &Arc<StatusPublisher>, tasks: &TaskGroup) {
    tasks.spawn("status gossip", Arc::clone(publisher).run());
    if !publisher.cluster_state.is_read_only() {
        publisher.set_serving(true);
        tasks.spawn(
            "lease allocator",
            lease_allocator::run(Arc::clone(publisher)),
        );
        while !all_slots_leased(&publisher.cluster_state) {
            sleep(POLL_INTERVAL).await;
        }
    }
    // Nodes that start together have only just exported their drives.
    poll_briefly(|| publisher.topology.handles().all(|drive| is_online(drive))).await;
}

/// Returns whether every slot has a leaseholder, so that any key can be written.
fn all_slots_leased(cluster_state: &ClusterState) -> bool {
    let state = cluster_state.view();
    !state.leases.is_empty() && state.leases.iter().all(|lease| lease.node > NodeId::new(0))
}
