//! What binds a node to the others as long as it serves, and how it takes its leave.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use cluster_state::ClusterState;
use membership::{Membership, NodeHealStatus, NodeStatus};
use placement::LeaseholderId;
use rpc::{Peers, RpcServer};
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep, timeout};
use types::NodeId;

use crate::client_load::ClientLoad;
use crate::cluster::ResolvedConfig;
use crate::cluster::clock_skew::SkewMonitor;
use crate::cluster::expansion::{PoolFingerprints, pool_fingerprints};
use crate::cluster::status::{clock_ms, drive_report};
use crate::discovery::Topology;
use crate::local_node::LocalNode;
use crate::node_ca::CaManager;

/// How often a node says how it is.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(1);
/// How long other nodes may take to take over the slots of one that stops.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long it takes until all others have heard how a node's drives fare.
const PROPAGATION_DELAY: Duration = Duration::from_millis(700);

/// What this node tells the others of itself.
pub(crate) struct StatusPublisher {
    pub(crate) node_config: Arc<ResolvedConfig>,
    /// The pools that it was started with.
    pub(crate) pools: PoolFingerprints,
    pub(crate) topology: Arc<Topology>,
    pub(crate) cluster_state: Arc<ClusterState>,
    pub(crate) members: Arc<Membership>,
    pub(crate) node_ca: Arc<CaManager>,
    /// All of it, once that is put together.
    pub(crate) node: OnceLock<Weak<LocalNode>>,
    /// What clients want of it, once they can.
    pub(crate) load: OnceLock<Arc<ClientLoad>>,
    is_serving: AtomicBool,
    started: Instant,
}

impl StatusPublisher {
    /// Of a node that does not serve yet.
    pub(crate) fn new(
        node_config: &Arc<ResolvedConfig>,
        topology: &Arc<Topology>,
        cluster_state: &Arc<ClusterState>,
        members: &Arc<Membership>,
        node_ca: &Arc<CaManager>,
    ) -> Arc<Self> {
        Arc::new(Self {
            node_config: Arc::clone(node_config),
            pools: pool_fingerprints(topology, &node_config.nodes),
            topology: Arc::clone(topology),
            cluster_state: Arc::clone(cluster_state),
            members: Arc::clone(members),
            node_ca: Arc::clone(node_ca),
            node: OnceLock::new(),
            load: OnceLock::new(),
            is_serving: AtomicBool::new(false),
            started: Instant::now(),
        })
    }

    /// Tells whether others may count on this node.
    pub(crate) fn set_serving(&self, is_serving: bool) {
        self.is_serving.store(is_serving, Ordering::Relaxed);
        self.publish();
    }

    pub(crate) fn publish(&self) {
        let address = self.node_config.nodes.get(&self.node_config.node_id);
        let live = self.members.live_members();
        let node = self.node.get().and_then(Weak::upgrade);
        let not_scanned = NodeHealStatus {
            degraded: true,
            ..NodeHealStatus::default()
        };
        self.members.publish(&NodeStatus {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            address: address.cloned().unwrap_or_default(),
            ready: self.is_serving.load(Ordering::Relaxed),
            lacks_drives: self.cluster_state.lacks_drives(),
            idle: self.load.get().is_none_or(|load| load.is_idle()),
            uptime_s: self.started.elapsed().as_secs(),
            live_nodes: live.map(|member| member.node.as_u64()).collect(),
            applied_index: *self.cluster_state.watch_applied().borrow(),
            staleness_s: self.cluster_state.staleness().as_secs(),
            clock_ms: clock_ms(),
            pools: self.pools.clone(),
            drives: self
                .topology
                .local_handles()
                .map(|handle| drive_report(handle))
                .collect(),
            certificate_expiry: node.as_ref().and_then(|node| node.certificate_expiry_s()),
            node_ca: self.node_ca.applied_version().0,
            heal: node.map_or(not_scanned, |node| node.heal_status()),
        });
    }

    pub(crate) async fn run(self: Arc<Self>) {
        let mut ticks = interval(PUBLISH_INTERVAL);
        let (mut clocks, mut offline) = (SkewMonitor::default(), BTreeSet::new());
        loop {
            ticks.tick().await;
            self.publish();
            clocks.check(self.topology.node_id, &self.members);
            let current = self.offline_remote_drives();
            for (node, (pool, set, index), reason) in current.difference(&offline) {
                tracing::warn!(%node, pool, set, index, reason, "another node has a drive that is offline");
            }
            offline = current;
        }
    }

    /// The drives of which other nodes that serve say so, by their seats, and why.
    fn offline_remote_drives(&self) -> BTreeSet<(NodeId, (u16, u16, u8), String)> {
        let mut offline = BTreeSet::new();
        let peers = self
            .members
            .live_members()
            .filter(|it| it.node != self.topology.node_id);
        for member in peers.filter(|it| it.status.ready) {
            let drives = member.status.drives.into_iter();
            let drives = drives.filter(|drive| !drive.offline_reason.is_empty());
            offline.extend(
                drives.map(|it| (member.node, (it.pool, it.set, it.index), it.offline_reason)),
            );
        }
        offline
    }
}

/// What goes on between nodes as long as this one serves.
pub(crate) struct ClusterHandle {
    pub(crate) publisher: Arc<StatusPublisher>,
    pub(crate) host: Arc<RpcServer>,
    pub(crate) peers: Arc<Peers>,
    /// This process.
    pub(crate) process: LeaseholderId,
    pub(crate) tasks: JoinSet<()>,
}

impl ClusterHandle {
    /// Has others take over the slots of this node, which is about to stop.
    pub(crate) async fn hand_over_leases(&self) {
        self.publisher.set_serving(false);
        let cluster_state = &self.publisher.cluster_state;
        let (node, start) = (self.process.0.as_u64(), self.process.1.as_u64());
        let handed_over = async {
            let mut changes = cluster_state.watch_applied();
            let is_local =
                |lease: &cluster_state::Lease| (lease.node, lease.incarnation) == (node, start);
            while cluster_state.view().leases.iter().any(is_local)
                && changes.changed().await.is_ok()
            {}
        };
        if timeout(HANDOVER_TIMEOUT, handed_over).await.is_err() {
            tracing::warn!("nobody took over the slots of this node: others will when it is gone");
        }
    }

    /// Has the others write nothing that needs this node's drives. They still read them.
    pub(crate) async fn stop_remote_writes(&self) {
        self.host.advertise_read_only();
        sleep(PROPAGATION_DELAY).await;
    }

    /// Takes its drives from the others. Their uploads need them to the end, and are given so long.
    pub(crate) async fn withdraw_drives(&self, upload_timeout: Duration) {
        self.host.withdraw_drives();
        sleep(PROPAGATION_DELAY).await;
        if timeout(upload_timeout, self.host.wait_staging_finished())
            .await
            .is_err()
        {
            tracing::warn!("uploads through other nodes go on without this one, if they can");
        }
    }

    /// Ends all of it.
    pub(crate) async fn shutdown(mut self) {
        self.tasks.shutdown().await;
        self.publisher.members.stop().await;
    }
}
