//! An in-memory cluster with a network that can inject faults.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use cluster_state::{
    ClusterSecret, ClusterState, ClusterStateConfig, Command, LocalRaftState, NodeConfig,
    PositionStore, RaftPosition, RaftTransport, RaftTransportError, RecoveryCheckError, State,
    StateCipher, TransportFuture, query_raft_status,
};
use drive::{Drive, MemoryDrive};
use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use proto::raft::Request;
use tokio::time::{sleep, timeout};
use types::NodeId;

const TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) fn create(name: &str) -> Command {
    Command::CreateBucket {
        name: name.into(),
        id: 1,
        created_ms: 1,
        object_lock: false,
    }
}

#[derive(Default)]
struct Net {
    nodes: Mutex<BTreeMap<u64, Arc<ClusterState>>>,
    /// Nodes whose messages get lost.
    isolated: Mutex<BTreeSet<u64>>,
    /// A pair of nodes that cannot reach each other.
    broken_link: Mutex<BTreeSet<u64>>,
    /// The node that loses the next `responses_to_drop` responses to its proposals.
    lossy_node: Mutex<u64>,
    responses_to_drop: AtomicU32,
    /// Whether no node is reported as live.
    hides_live_nodes: Mutex<bool>,
    /// If set, entries that add voters to node 1 are dropped and counted here.
    dropped_joint_configs: Mutex<Option<u32>>,
    /// The delay of each snapshot chunk.
    snapshot_delay: Mutex<Duration>,
    vote_requests: AtomicU32,
}

impl Net {
    fn is_connected(&self, one: u64, other: u64) -> bool {
        let isolated = self.isolated.lock();
        !isolated.contains(&one)
            && !isolated.contains(&other)
            && *self.broken_link.lock() != [one, other].into()
    }

    fn live_nodes(&self) -> Vec<NodeId> {
        if *self.hides_live_nodes.lock() {
            return Vec::new();
        }
        let isolated = self.isolated.lock().clone();
        let nodes = self.nodes.lock();
        nodes
            .keys()
            .copied()
            .filter(|node| !isolated.contains(node))
            .map(NodeId::new)
            .collect()
    }

    fn drops_request(&self, request: &Request) -> bool {
        let Request::AppendEntries(append) = request else {
            return false;
        };
        let mut entries = append
            .entries
            .iter()
            .map(|json| String::from_utf8_lossy(json));
        let is_joint = entries.any(|text| text.contains("\"configs\":[[") && text.contains("],["));
        let mut lost = self.dropped_joint_configs.lock();
        let lost = lost.as_mut().filter(|_| is_joint);
        lost.map(|lost| *lost += 1).is_some()
    }

    /// Whether to drop the response to a proposal.
    fn drops_response(&self, to: u64, request: &Request) -> bool {
        let proposes = matches!(request, Request::Propose(propose) if !propose.proxy)
            && *self.lossy_node.lock() == to;
        let decrement = |left: u32| left.checked_sub(1);
        let set = Ordering::SeqCst;
        let fetch = Ordering::SeqCst;
        proposes
            && self
                .responses_to_drop
                .try_update(set, fetch, decrement)
                .is_ok()
    }
}

struct TestTransport {
    net: Arc<Net>,
    node: u64,
}

impl RaftTransport for TestTransport {
    fn call(&self, to: NodeId, request: Request, time_limit: Duration) -> TransportFuture {
        let net = Arc::clone(&self.net);
        let (node, to) = (self.node, to.as_u64());
        let lost = || RaftTransportError::NoResponse("lost".to_owned());
        let response = async move {
            if !net.is_connected(node, to) || net.drops_request(&request) {
                return std::future::pending().await;
            }
            if matches!(request, Request::RequestVote(_)) {
                net.vote_requests.fetch_add(1, Ordering::SeqCst);
            }
            let delay = *net.snapshot_delay.lock();
            if matches!(request, Request::InstallSnapshot(_)) && !delay.is_zero() {
                sleep(delay).await;
            }
            let handle = net.nodes.lock().get(&to).cloned();
            let handle =
                handle.ok_or(RaftTransportError::Unreachable("node is down".to_owned()))?;
            let is_dropped = net.drops_response(node, &request);
            let response = handle.handle_request(NodeId::new(node), request).await;
            if !net.is_connected(node, to) {
                return std::future::pending().await;
            }
            if is_dropped {
                return Err(lost());
            }
            response.map_err(|error| RaftTransportError::Unreachable(error.to_string()))
        };
        Box::pin(async move { timeout(time_limit, response).await.map_err(|_| lost())? })
    }
}

/// A state directory in memory.
#[derive(Default)]
pub(crate) struct MemoryPosition {
    pub(crate) position: Mutex<RaftPosition>,
    pub(crate) is_read_only: Mutex<bool>,
}

impl PositionStore for MemoryPosition {
    fn load(&self) -> RaftPosition {
        *self.position.lock()
    }

    fn store(&self, position: RaftPosition) -> BoxFuture<'static, bool> {
        let is_writable = !*self.is_read_only.lock();
        if is_writable {
            *self.position.lock() = position;
        }
        Box::pin(async move { is_writable })
    }
}

pub(crate) struct Cluster {
    pub(crate) positions: BTreeMap<u64, Arc<MemoryPosition>>,
    net: Arc<Net>,
    /// The secrets that each node has stored.
    pub(crate) ciphers: BTreeMap<u64, StateCipher>,
    drives: BTreeMap<u64, Vec<MemoryDrive>>,
    /// Whether starting nodes are configured as members of an existing deployment.
    pub(crate) was_bootstrapped: bool,
}

impl Cluster {
    /// Creates a cluster without starting its nodes.
    pub(crate) fn new(nodes: u64) -> Self {
        let drives = |node| (node, (0..3).map(MemoryDrive::at).collect());
        let secret = ClusterSecret::generate().unwrap();
        let cipher = |node| (node, StateCipher::new(&secret));
        Self {
            net: Arc::default(),
            positions: BTreeMap::new(),
            was_bootstrapped: false,
            ciphers: (1..=nodes).map(cipher).collect(),
            drives: (1..=nodes).map(drives).collect(),
        }
    }

    /// Starts a cluster and waits until all nodes are ready.
    pub(crate) async fn bootstrap(nodes: u64) -> Self {
        Self::new(nodes).start_all().await
    }

    /// Gives each node a state directory and only `drives` drives.
    pub(crate) fn with_state_directories(mut self, drives: usize) -> Self {
        for (node, node_drives) in &mut self.drives {
            node_drives.truncate(drives);
            self.positions.insert(*node, Arc::default());
        }
        self
    }

    /// Installs other drives in a stopped node, and returns the previous ones.
    pub(crate) fn swap_drives(&mut self, node: u64, drives: Vec<MemoryDrive>) -> Vec<MemoryDrive> {
        self.drives.insert(node, drives).unwrap()
    }

    pub(crate) async fn start_all(self) -> Self {
        let nodes = self.drives.len() as u64;
        let cluster = self;
        join_all((1..=nodes).map(|node| cluster.start(node))).await;
        let ready = (1..=nodes).map(|node| {
            let handle = cluster.node(node);
            async move { handle.wait_ready(TIMEOUT).await.unwrap() }
        });
        join_all(ready).await;
        cluster
    }

    pub(crate) fn drives(&self, node: u64) -> Vec<Arc<dyn Drive>> {
        let memory_drives = self.drives[&node].iter();
        memory_drives
            .map(|memory_drive| Arc::new(memory_drive.clone()) as _)
            .collect()
    }

    pub(crate) async fn start(&self, node: u64) {
        let net = Arc::clone(&self.net);
        let config = ClusterStateConfig {
            wall_clock: cluster_state::system_clock(),
            position_store: self
                .positions
                .get(&node)
                .map(|store| Arc::clone(store) as _),
            was_bootstrapped: self.was_bootstrapped,
            snapshot_every: cluster_state::SNAPSHOT_INTERVAL_ENTRIES,
            drives: self.drives(node),
            cipher: self.ciphers[&node].clone(),
            node: NodeId::new(node),
            nodes: self
                .drives
                .keys()
                .map(|node| (NodeId::new(*node), NodeConfig::default()))
                .collect(),
            removed_nodes: Default::default(),
            transport: Arc::new(TestTransport {
                net: Arc::clone(&net),
                node,
            }),
            live_nodes: Arc::new(move || net.live_nodes()),
        };
        let handle = match ClusterState::open(config.clone()).await {
            Err(cluster_state::Error::TooFewDrives) => {
                ClusterState::open_detached(config).await.unwrap()
            }
            opened => opened.unwrap(),
        };
        self.net.nodes.lock().insert(node, handle);
    }

    /// Starts a node as a single-node deployment.
    pub(crate) async fn start_single_node(&self, node: u64) {
        let config = ClusterStateConfig::single_node(
            self.drives(node),
            self.ciphers[&node].clone(),
            NodeId::new(node),
        );
        let handle = ClusterState::open(config).await.unwrap();
        self.net.nodes.lock().insert(node, handle);
    }

    /// Stops a node, and cuts the power of its drives.
    pub(crate) async fn crash(&self, node: u64) {
        let handle = self.net.nodes.lock().remove(&node).unwrap();
        handle.close().await;
        self.drives[&node].iter().for_each(MemoryDrive::crash);
    }

    /// Forces a recovery on a stopped node, if the status of the reachable peers allows it.
    pub(crate) async fn recover(&self, node: u64) -> Result<u16, RecoveryCheckError> {
        let transport = TestTransport {
            net: Arc::clone(&self.net),
            node,
        };
        let others = Vec::from_iter(self.nodes_except(&[node]).into_iter().map(NodeId::new));
        let statuses =
            query_raft_status(Arc::new(transport), &others, Duration::from_secs(1)).await;
        let local = LocalRaftState::read(self.drives(node), &self.ciphers[&node]).await;
        let local = local.unwrap();
        local.check_recovery(NodeId::new(node), &statuses)?;
        let state = State::clone(&local.state());
        Ok(local
            .force_new_cluster(NodeId::new(node), state, 0)
            .await
            .unwrap())
    }

    pub(crate) fn wipe(&self, node: u64) {
        self.drives[&node].iter().for_each(MemoryDrive::wipe);
    }

    pub(crate) fn node(&self, node: u64) -> Arc<ClusterState> {
        Arc::clone(&self.net.nodes.lock()[&node])
    }

    pub(crate) fn nodes_except(&self, excluded: &[u64]) -> Vec<u64> {
        let nodes = self.drives.keys().copied();
        nodes.filter(|node| !excluded.contains(node)).collect()
    }

    pub(crate) async fn leader(&self) -> u64 {
        let find_leader = || {
            self.net
                .nodes
                .lock()
                .values()
                .find_map(|handle| handle.is_leader().then(|| handle.leader()).flatten())
        };
        let elected = async {
            loop {
                if let Some(leader) = find_leader() {
                    return leader.as_u64();
                }
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(TIMEOUT, elected).await.unwrap()
    }

    pub(crate) fn isolate(&self, node: u64) {
        self.net.isolated.lock().insert(node);
    }

    pub(crate) fn cut_link(&self, one: u64, other: u64) {
        *self.net.broken_link.lock() = [one, other].into();
    }

    pub(crate) fn memory_drives(&self, node: u64) -> &[MemoryDrive] {
        &self.drives[&node]
    }

    pub(crate) fn reconnect(&self, node: u64) {
        self.net.isolated.lock().remove(&node);
    }

    pub(crate) fn drop_responses_to(&self, node: u64, count: u32) {
        *self.net.lossy_node.lock() = node;
        self.net.responses_to_drop.store(count, Ordering::SeqCst);
    }

    /// Drops the entries that add voters to node 1 for `time`. Returns how many were dropped.
    pub(crate) async fn block_voter_changes(&self, time: Duration) -> u32 {
        *self.net.dropped_joint_configs.lock() = Some(0);
        sleep(time).await;
        self.net.dropped_joint_configs.lock().take().unwrap()
    }

    pub(crate) fn delay_snapshot_chunks(&self, delay: Duration) {
        *self.net.snapshot_delay.lock() = delay;
    }

    pub(crate) fn vote_requests(&self) -> u32 {
        self.net.vote_requests.load(Ordering::SeqCst)
    }

    pub(crate) fn hide_live_nodes(&self) {
        *self.net.hides_live_nodes.lock() = true;
    }

    /// Creates buckets in concurrent batches.
    pub(crate) async fn create_buckets(&self, node: u64, buckets: usize) {
        let handle = self.node(node);
        for first in (0..buckets).step_by(100) {
            let names = (first..buckets.min(first + 100)).map(|number| format!("bucket-{number}"));
            let proposals = names.map(|name| {
                let handle = Arc::clone(&handle);
                async move { handle.propose(create(&name)).await.unwrap() }
            });
            join_all(proposals).await;
        }
    }
}
