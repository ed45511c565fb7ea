//! A running node's cluster tasks: status gossip and graceful departure.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use cluster_state::{ClusterState, FormatLevel};
use futures_util::future::BoxFuture;
use membership::{Membership, NodeHealStatus, NodeStatus};
use node_drives::registry::Summary;
use node_drives::resolved_config::ResolvedConfig;
use node_drives::status::drive_report;
use node_drives::topology::Topology;
use placement::LeaseholderId;
use rpc::{Peers, RpcServer};
use server_http::client_load::ClientLoad;
use support::next_tick;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use types::DriveNumber;

use crate::node_ca::CaManager;

/// Interval for publishing this node's status.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(1);
/// How long a stopping node waits for peers to take over its leases.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);
/// Time allowed for a change of drive status to reach all peers.
const PROPAGATION_DELAY: Duration = Duration::from_millis(700);

/// The part of a node's gossiped status that is known only after startup.
pub trait ServingStatus: Send + Sync {
    /// Returns the heal status of the keys in this node's slots.
    fn heal_status(&self) -> NodeHealStatus;

    /// Returns the failures of this node's self-check.
    fn faults(&self) -> Vec<String>;

    /// Returns this node's input to the health function.
    fn report(&self) -> health::NodeReport;

    /// Returns the earliest certificate expiry, in seconds since the Unix epoch.
    fn certificate_expiry_s(&self) -> Option<u64>;
}

/// Publishes this node's status through gossip.
pub struct StatusPublisher {
    /// The configuration, with permanent node numbers.
    pub node_config: Arc<ResolvedConfig>,

    pub(crate) topology: Arc<Topology>,
    pub(crate) cluster_state: Arc<ClusterState>,
    /// The gossip view of all nodes.
    pub members: Arc<Membership>,
    pub(crate) node_ca: Arc<CaManager>,
    /// The running node. Set at the end of startup, which needs gossip to get that far.
    pub node: OnceLock<Weak<dyn ServingStatus>>,
    load: Arc<ClientLoad>,
    is_serving: AtomicBool,
    started: Instant,
}

impl StatusPublisher {
    /// Creates a publisher for a node that is not serving yet.
    pub(crate) fn new(
        node_config: &Arc<ResolvedConfig>,
        topology: &Arc<Topology>,
        cluster_state: &Arc<ClusterState>,
        members: &Arc<Membership>,
        node_ca: &Arc<CaManager>,
        load: &Arc<ClientLoad>,
    ) -> Arc<Self> {
        Arc::new(Self {
            node_config: Arc::clone(node_config),
            topology: Arc::clone(topology),
            cluster_state: Arc::clone(cluster_state),
            members: Arc::clone(members),
            node_ca: Arc::clone(node_ca),
            node: OnceLock::new(),
            load: Arc::clone(load),
            is_serving: AtomicBool::new(false),
            started: Instant::now(),
        })
    }

    /// Publishes whether this node is serving and may hold leases.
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
        let state = self.cluster_state.view();
        let registry = self.topology.registry();
        let arguments = Summary::new(&self.topology.arguments, registry, &state.layout);
        let uptime = self.started.elapsed();
        let (uptime_s, started_s) = if state.format_level >= FormatLevel::V10 {
            let now = Duration::from_millis(self.cluster_state.now().as_millis());
            (0, Some(now.saturating_sub(uptime).as_secs()))
        } else {
            (uptime.as_secs(), None)
        };
        let report = node.as_ref().map(|node| node.report());
        let applied_index = *self.cluster_state.watch_applied().borrow();
        let released_drives = self.topology.released_drives.lock().clone();
        self.members.publish(&NodeStatus {
            format_levels: Some(FormatLevel::BASELINE.0..=FormatLevel::NEWEST.0),
            version: release::VERSION.to_owned(),
            address: address.cloned().unwrap_or_default(),
            ready: self.is_serving.load(Ordering::Relaxed) && !self.cluster_state.is_isolated(),
            lacks_drives: self.cluster_state.lacks_drives(),
            idle: self.load.is_idle(),
            uptime_s,
            started_s,
            live_nodes: live.map(|member| member.node).collect(),
            applied_index,
            staleness_s: self.cluster_state.staleness().as_secs(),
            faults: node.as_ref().map(|node| node.faults()).unwrap_or_default(),
            missing_shards: report.as_ref().map_or(0, |report| report.missing_shards),
            report,
            arguments: serde_json::to_string(&arguments).unwrap_or_default(),
            stored_secret: self.topology.secret_store.generation(),
            pinned_drives: self.topology.pinned_drives(),
            released_drives,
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

    /// Publishes periodically, and logs remote drive failures. Never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut offline = BTreeSet::new();
        loop {
            self.publish();
            let current = self.offline_remote_drives();
            for (peer, number, reason) in current.difference(&offline) {
                let handle = self.topology.drive(*number);
                let path = handle.and_then(|handle| handle.path().to_str());
                tracing::warn!(peer, path, reason, "remote drive is offline");
            }
            offline = current;
            // Halfway between two barriers. At their tick, the staleness is just reaching a second.
            let mut due = next_tick(PUBLISH_INTERVAL) - PUBLISH_INTERVAL / 2;
            if due <= Instant::now() {
                due += PUBLISH_INTERVAL;
            }
            sleep_until(due).await;
        }
    }

    /// Returns the peer's address, number and reason of each drive that a serving peer reports as
    /// offline.
    fn offline_remote_drives(&self) -> BTreeSet<(String, DriveNumber, String)> {
        let mut offline = BTreeSet::new();
        let peers = self
            .members
            .live_members()
            .filter(|member| member.node != self.topology.node_id);
        for member in peers.filter(|member| member.status.ready) {
            let peer = member.status.address;
            let drives = member.status.drives.into_iter();
            let drives = drives.filter(|drive| !drive.offline_reason.is_empty());
            offline.extend(drives.map(|drive| (peer.clone(), drive.number, drive.offline_reason)));
        }
        offline
    }
}

/// Owns the RPC endpoints of a running node.
pub struct ClusterHandle {
    /// Publishes this node's status.
    pub publisher: Arc<StatusPublisher>,
    /// Serves RPCs from other nodes.
    pub host: Arc<RpcServer>,
    /// Sends RPCs to other nodes.
    pub peers: Arc<Peers>,
    /// This process's identity as a leaseholder.
    pub process: LeaseholderId,
}

impl ClusterHandle {
    /// Waits for peers to take over this node's leases before it stops.
    pub fn hand_over_leases(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.publisher.set_serving(false);
            let cluster_state = &self.publisher.cluster_state;
            let node = self.process.0;
            let start = self.process.1.as_u64();
            let handed_over = async {
                let mut changes = cluster_state.watch_applied();
                let is_local =
                    |lease: &cluster_state::Lease| (lease.node, lease.incarnation) == (node, start);
                while cluster_state.view().leases.iter().any(is_local)
                    && changes.changed().await.is_ok()
                {}
            };
            if timeout(HANDOVER_TIMEOUT, handed_over).await.is_err() {
                tracing::warn!(
                    "timed out handing over leases; they will be reassigned after this node stops"
                );
            }
        })
    }

    /// Makes peers stop relying on this node's drives for new writes. Reads continue.
    pub fn stop_remote_writes(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.host.advertise_read_only();
            sleep(PROPAGATION_DELAY).await;
        })
    }

    /// Withdraws the drives from the peers, and waits up to `upload_timeout` for uploads that are
    /// still staging shards on them.
    pub fn withdraw_drives(&self, upload_timeout: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.host.withdraw_drives();
            sleep(PROPAGATION_DELAY).await;
            if timeout(upload_timeout, self.host.wait_staging_finished())
                .await
                .is_err()
            {
                tracing::warn!(
                    "timed out waiting for uploads through other nodes; they continue if they \
                     still have a write quorum"
                );
            }
        })
    }
}
