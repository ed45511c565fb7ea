//! The ledger from outside: open, propose, view.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Once, OnceLock, Weak};
use std::time::Duration;

use drive::Drive;
use futures_util::future::{BoxFuture, join_all};
use openraft::error::{ClientWriteError, RaftError};
use openraft::{BasicNode, Config, LogId, Raft, ServerState, SnapshotPolicy};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use types::{DriveId, Epoch};
use zeroize::Zeroizing;

use crate::command::Command;
use crate::command_error::CommandError;
use crate::dedup::{ApplyResult, Outcome};
use crate::degraded::{Detached, follow_peers};
use crate::error::{Error, ProposeError};
use crate::limits::{Limits, Principal};
use crate::mirror::{Mirror, MirrorScan, PeerFallback, Records};
use crate::proxy::ProxyState;
use crate::raft::{
    LogStore, SnapshotStats, StateMachine, TypeConfig, decoded_len, knows_existing_cluster,
    needs_join, open,
};
use crate::record_cipher::StateCipher;
use crate::secret::ClusterSecret;
use crate::snapshot::{EncodedSnapshot, offload};
use crate::state::State;
use crate::transport::{
    GenerationTransport, NoTransport, RaftClient, RaftClientFactory, RaftRequest, RaftResponse,
    RaftTransport,
};
use crate::voters::wait_for_peer_quorum;

/// Entries between two snapshots of a server, as long as the state is small.
pub const SNAPSHOT_INTERVAL_ENTRIES: u64 = 1000;
/// Bytes of a snapshot in one message.
const SNAPSHOT_CHUNK_LEN: u64 = 512 << 10;
/// Upper bound of the timeout of a snapshot message, which `wire.rs` scales with the snapshot.
const SNAPSHOT_TIMEOUT_MAX: Duration = Duration::from_secs(3600);
/// How long a change may take.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the others may take to apply a change before it is acknowledged without them.
const PEER_APPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a barrier may take.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a leader may take to answer. Less than all of the above: then the next one is asked.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a node may be without contact to a quorum before it reports Raft as stalled.
const STALLED_AFTER: Duration = Duration::from_secs(10);
/// The pause between two questions whether there is news.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// The pause before something is tried again.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Among several nodes: a leader that no majority answered for so long may have a successor.
const LEADER_LEASE: Duration = Duration::from_millis(800);

/// A node as the ledger must know it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeConfig {
    /// Its host and port.
    pub address: String,
    /// The pools in which it has drives.
    pub pools: BTreeSet<u16>,
}

/// What a ledger is opened with.
#[derive(Clone)]
pub struct ClusterStateConfig {
    /// The node's drives, over which its copy is mirrored.
    pub drives: Vec<Arc<dyn Drive>>,
    /// Those among them that are new to this node, and hold nothing yet.
    pub added_drives: BTreeSet<DriveId>,
    /// Whether it had others before, which may know more: it learns from other nodes then.
    pub has_removed_drives: bool,
    /// Whether the deployment is known to have had a ledger: this node founds none then.
    pub was_bootstrapped: bool,
    /// What records are sealed with.
    pub secret: ClusterSecret,
    /// This node.
    pub node: u64,
    /// All nodes, this one included.
    pub nodes: BTreeMap<u64, NodeConfig>,
    /// The nodes that have left the others.
    pub removed_nodes: BTreeSet<u64>,
    /// The way to the others.
    pub transport: Arc<dyn RaftTransport>,
    /// Says which nodes live: changes are acknowledged when all of these have applied them.
    pub live_nodes: Arc<dyn Fn() -> Vec<u64> + Send + Sync>,
    /// Entries between two snapshots, as long as the state is small.
    pub snapshot_every: u64,
}

impl ClusterStateConfig {
    /// For a ledger with one node.
    pub fn single_node(drives: Vec<Arc<dyn Drive>>, secret: ClusterSecret, node: u64) -> Self {
        Self {
            drives,
            added_drives: BTreeSet::new(),
            has_removed_drives: false,
            was_bootstrapped: false,
            secret,
            node,
            nodes: BTreeMap::from([(node, NodeConfig::default())]),
            removed_nodes: BTreeSet::new(),
            transport: Arc::new(NoTransport),
            live_nodes: Arc::new(Vec::new),
            snapshot_every: SNAPSHOT_INTERVAL_ENTRIES,
        }
    }

    fn peer_fallback(&self) -> PeerFallback {
        match (self.nodes.len() <= 1, self.has_removed_drives) {
            (true, _) => PeerFallback::None,
            (false, false) => PeerFallback::Available,
            (false, true) => PeerFallback::Required,
        }
    }
}

/// This node's part of the ledger.
pub struct ClusterState {
    pub(crate) node: u64,
    pub(crate) nodes: BTreeMap<u64, NodeConfig>,
    pub(crate) removed_nodes: BTreeSet<u64>,
    pub(crate) raft: Raft<TypeConfig>,
    pub(crate) log: LogStore,
    /// The last entry of the log when that was opened.
    last_log_id_at_open: Option<LogId<u64>>,
    pub(crate) machine: StateMachine,
    pub(crate) cipher: StateCipher,
    /// Held while a new key for sessions is proposed.
    pub(crate) session_key_rotation: Arc<tokio::sync::Semaphore>,
    keyring_root: Zeroizing<[u8; 32]>,
    transport: Arc<dyn RaftTransport>,
    /// The same connection, without the generation appended to each request.
    pub(crate) raw_transport: Arc<dyn RaftTransport>,
    /// Set if this node takes no part in Raft, which then stays empty and idle.
    pub(crate) detached: Option<Detached>,
    /// The last entry of the state that a read-only node serves.
    pub(crate) read_only_at: OnceLock<LogId<u64>>,
    /// The last image of the whole log that a peer requested in order to become read-only.
    pub(crate) encoded_log: Arc<tokio::sync::Mutex<Option<EncodedSnapshot>>>,
    /// Whether Raft is blocked by the installation of the leader's snapshot.
    pub(crate) is_installing: Arc<AtomicBool>,
    pub(crate) live_nodes: Arc<dyn Fn() -> Vec<u64> + Send + Sync>,
    pub(crate) proxy: ProxyState,
    /// Whether this node may have forgotten what it promised: then it has no vote.
    pub(crate) is_joining: AtomicBool,
    /// Whether it has met a node with a ledger as a newcomer: then it founds none.
    pub(crate) has_seen_cluster: AtomicBool,
    /// Done once it has said that it follows no leader.
    pub(crate) unconfirmed_leader_warning: Once,
    /// Counts those who asked for a barrier.
    barriers_requested: AtomicU64,
    /// How many of them had asked when the last barrier began that was reached.
    barriers_completed: tokio::sync::Mutex<u64>,
    /// When that was: then the view held all that there was.
    pub(crate) last_synced_at: Mutex<Instant>,
    /// The limits that this node attaches to the commands it proposes.
    limits: Mutex<Limits>,
    tasks: Mutex<JoinSet<()>>,
}

impl ClusterState {
    /// Opens the ledger, at once: [`Ledger::ready`] says when it takes changes. Nodes that have no
    /// records yet found it together.
    ///
    /// This and all else that reaches into Raft is boxed: a future is compiled where it is polled, and Raft
    /// would be once more in every crate that calls.
    pub fn open(config: ClusterStateConfig) -> BoxFuture<'static, Result<Arc<Self>, Error>> {
        Box::pin(Self::open_inner(config))
    }

    async fn open_inner(config: ClusterStateConfig) -> Result<Arc<Self>, Error> {
        let cipher = StateCipher::new(&config.secret);
        let (drives, fallback) = (config.drives.clone(), config.peer_fallback());
        let copies = MirrorScan::read(drives, &config.added_drives, cipher, fallback).await?;
        if !needs_join(&copies.records_to_discard()) {
            wait_for_peer_quorum(&config).await;
        }
        let (mut mirror, records) = copies.open().await?;
        mirror.wait_for_drives(true);
        Self::start(config, mirror, records, None).await
    }

    /// Starts Raft and the background tasks on the given records.
    pub(crate) async fn start(
        config: ClusterStateConfig,
        mirror: Mirror,
        records: Records,
        detached: Option<Detached>,
    ) -> Result<Arc<Self>, Error> {
        let cipher = StateCipher::new(&config.secret);
        let (single_node, attached) = (config.nodes.len() <= 1, detached.is_none());
        let is_joining = attached && !single_node && needs_join(&records);
        let (has_seen_cluster, is_empty) = (knows_existing_cluster(&records), records.is_empty());
        let len = decoded_len(&mirror, &records);
        let (mut log, machine) = offload(len, move || open(mirror, &records)).await?;
        let last_log_id_at_open = log.last();
        if is_joining && !has_seen_cluster {
            machine.save_joining(true).await?;
            log.save_empty_vote().await?;
        }
        let mut raft_config = raft_config(single_node, config.snapshot_every)?;
        // One that may have forgotten what it promised does not ask for votes either.
        raft_config.enable_elect = !is_joining;
        let view = Arc::clone(&machine.view);
        let transport = GenerationTransport::new(Arc::clone(&config.transport), move || {
            view.state().generation
        });
        let transport: Arc<dyn RaftTransport> = Arc::new(transport);
        let network = RaftClientFactory(Arc::clone(&transport));
        let raft = Raft::new(
            config.node,
            Arc::new(raft_config),
            network,
            log.clone(),
            machine.clone(),
        )
        .await;
        let raft = raft.map_err(|error| Error::Raft(error.to_string()))?;
        if attached && single_node && is_empty {
            let members = BTreeMap::from([(config.node, BasicNode::default())]);
            let initialized = raft.initialize(members).await;
            initialized.map_err(|error| Error::Raft(error.to_string()))?;
        }
        let cluster_state = Arc::new(Self {
            node: config.node,
            nodes: config.nodes,
            removed_nodes: config.removed_nodes,
            raft,
            log,
            last_log_id_at_open,
            machine,
            cipher,
            keyring_root: config.secret.derive("sarsen 2026-12-24 keyring v1"),
            session_key_rotation: Arc::new(tokio::sync::Semaphore::new(1)),
            transport,
            raw_transport: config.transport,
            detached,
            read_only_at: OnceLock::new(),
            encoded_log: Arc::default(),
            is_installing: Arc::default(),
            live_nodes: config.live_nodes,
            proxy: ProxyState::default(),
            is_joining: AtomicBool::new(is_joining),
            has_seen_cluster: AtomicBool::new(
                has_seen_cluster || config.was_bootstrapped || config.has_removed_drives,
            ),
            unconfirmed_leader_warning: Once::new(),
            barriers_requested: AtomicU64::new(0),
            barriers_completed: tokio::sync::Mutex::new(0),
            last_synced_at: Mutex::new(Instant::now()),
            limits: Mutex::default(),
            tasks: Mutex::new(JoinSet::new()),
        });
        cluster_state.spawn_tasks(config.snapshot_every);
        Ok(cluster_state)
    }

    fn spawn_tasks(self: &Arc<Self>, snapshot_every: u64) {
        let mut tasks = self.tasks.lock();
        tasks.spawn(self.log_fatal_error());
        let (machine, raft) = (self.machine.clone(), self.raft.clone());
        tasks.spawn(machine.compact(raft, snapshot_every));
        if !self.is_single_node() && self.is_detached() {
            tasks.spawn(follow_peers(Arc::downgrade(self)));
        } else if !self.is_single_node() {
            tasks.spawn(crate::voters::membership_loop(Arc::downgrade(self)));
            tasks.spawn(refresh_loop(Arc::downgrade(self)));
        }
    }

    /// Raft ends for good if it cannot keep its log. Only its caller says so, at the next change.
    fn log_fatal_error(&self) -> impl Future<Output = ()> + use<> {
        let mut metrics = self.raft.metrics();
        async move {
            let stopped = metrics.wait_for(|metrics| metrics.running_state.is_err());
            if let Ok(metrics) = stopped.await
                && let Err(reason) = &metrics.running_state
            {
                tracing::error!(%reason, "the ledger has ended on this node: start it again");
            }
        }
    }

    pub(crate) fn is_single_node(&self) -> bool {
        self.nodes.len() <= 1
    }

    /// Waits until there is a leader and this node's view holds all that was committed by then.
    pub fn wait_ready(&self, time_limit: Duration) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.wait_ready_inner(time_limit))
    }

    async fn wait_ready_inner(&self, time_limit: Duration) -> Result<(), Error> {
        if self.is_read_only() {
            return Ok(());
        }
        if !self.is_single_node() {
            let ready = async { while self.barrier().await.is_err() {} };
            return timeout(time_limit, ready)
                .await
                .map_err(|_| Error::NoMajority);
        }
        let failed = |error: &dyn std::fmt::Display| Error::Raft(error.to_string());
        let wait = self.raft.wait(Some(time_limit));
        let elected = wait.current_leader(self.node, "the only voter leads");
        elected.await.map_err(|error| failed(&error))?;
        let applied = self.raft.ensure_linearizable().await;
        applied.map(|_| ()).map_err(|error| failed(&error))
    }

    /// Makes a change. On success it is durable, and the views of this node and of every living one
    /// hold it; one that lags is waited for no longer than two seconds. The epoch is that of its entry.
    ///
    /// The change may use the administrators' reserve. Use [`Ledger::propose_as`] for a client.
    pub fn propose(&self, command: Command) -> BoxFuture<'_, Result<Epoch, ProposeError>> {
        self.propose_as(Principal::Administrator, command)
    }

    /// Makes a change like [`Ledger::propose`], within the limits of a principal.
    pub fn propose_as(
        &self,
        principal: Principal,
        command: Command,
    ) -> BoxFuture<'_, Result<Epoch, ProposeError>> {
        if principal != Principal::Administrator && !self.machine.admits_tenant_command(&command) {
            let cause = "the Raft log is full because snapshots fail; free space on the drives";
            let error = ProposeError::Unavailable(cause.to_owned());
            return Box::pin(std::future::ready(Err(error)));
        }
        let command = Command::Limited {
            principal: principal.clone(),
            limits: self.limits(),
            command: Box::new(command),
        };
        Box::pin(async move {
            let result = self.propose_inner(command).await;
            if let Err(ProposeError::Rejected(CommandError::Limit(exceeded))) = &result {
                let (limit, max) = (exceeded.limit.name(), exceeded.max);
                tracing::warn!(principal = ?principal, limit, max, "cluster state limit reached");
            }
            result
        })
    }

    /// Returns the limits for changes made through this node.
    pub fn limits(&self) -> Limits {
        *self.limits.lock()
    }

    /// Sets the limits for later changes made through this node.
    pub fn set_limits(&self, limits: Limits) {
        *self.limits.lock() = limits;
    }

    async fn propose_inner(&self, command: Command) -> Result<Epoch, ProposeError> {
        let unavailable = |text: &str| ProposeError::Unavailable(text.to_owned());
        command.check_len()?;
        if self.is_read_only() {
            return Err(unavailable(
                "the cluster state is read-only: too many drives are offline",
            ));
        }
        let result = async {
            if self.is_single_node() {
                let applied = self.write_local(command).await?;
                return applied.ok_or_else(|| unavailable("this node does not lead"));
            }
            let applied = self.write_with_retry(command).await?;
            self.wait_applied(applied.index).await;
            Ok(applied)
        };
        let result = timeout(PROPOSE_TIMEOUT, result).await;
        let applied =
            result.map_err(|_| unavailable("no majority of the ledger's nodes answers"))??;
        match applied.outcome {
            Outcome::Applied => {}
            Outcome::Rejected(error) => return Err(error.into()),
            Outcome::Expired => return Err(unavailable("this node is too far behind")),
        }
        self.wait_applied_on_peers(applied.index).await;
        Ok(Epoch::new(self.view().generation, applied.index))
    }

    /// Has Raft take a change here. `None` if this node does not lead, or no more: then it may be made
    /// yet, or not.
    pub(crate) async fn write_local(
        &self,
        command: Command,
    ) -> Result<Option<ApplyResult>, ProposeError> {
        match self.raft.client_write(command).await {
            Ok(written) => Ok(Some(written.data)),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => Ok(None),
            Err(error) => Err(ProposeError::Unavailable(error.to_string())),
        }
    }

    /// Has whoever leads take a change, and asks again until one says that it did: it is made once.
    async fn write_with_retry(&self, command: Command) -> Result<ApplyResult, ProposeError> {
        let unavailable = |error: getrandom::Error| ProposeError::Unavailable(error.to_string());
        let command = Command::Deduplicated {
            id: getrandom::u64().map_err(unavailable)?,
            since: *self.watch_applied().borrow(),
            command: Box::new(command),
        };
        let direct = async {
            loop {
                if let Some(applied) = self.write_at_leader(&command).await? {
                    return Ok(applied);
                }
                sleep(RETRY_DELAY).await;
            }
        };
        let proxy_request = RaftRequest::ProxyPropose(command.clone());
        let applied = |reply| match reply {
            RaftResponse::Propose(applied) => Some(Ok(applied)),
            _ => None,
        };
        self.call_direct_or_proxied(direct, &proxy_request, applied)
            .await
    }

    /// One attempt at whoever leads. `None` if it may be made yet, or not.
    pub(crate) async fn write_at_leader(
        &self,
        command: &Command,
    ) -> Result<Option<ApplyResult>, ProposeError> {
        if let Err(fatal) = &self.raft.metrics().borrow().running_state {
            return Err(ProposeError::Unavailable(fatal.to_string()));
        }
        let Some(leader) = self.leader() else {
            return Ok(None);
        };
        tokio::select! {
            applied = self.write_at(leader, command) => applied,
            () = self.wait_leader_change(leader) => Ok(None),
        }
    }

    async fn write_at(
        &self,
        leader: u64,
        command: &Command,
    ) -> Result<Option<ApplyResult>, ProposeError> {
        if leader == self.node {
            return self.write_local(command.clone()).await;
        }
        let request = RaftRequest::Propose(command.clone());
        match self.client(leader).call(&request, LEADER_TIMEOUT).await {
            Ok(RaftResponse::Propose(applied)) => Ok(Some(applied)),
            _ => Ok(None),
        }
    }

    /// Waits until another than this one leads, or nobody.
    async fn wait_leader_change(&self, leader: u64) {
        let mut metrics = self.raft.metrics();
        let changed = metrics.wait_for(|metrics| metrics.current_leader != Some(leader));
        // It fails if Raft has stopped: then nobody leads here.
        let _ = changed.await;
    }

    /// Waits until every living node's view holds the entry, but not for long.
    async fn wait_applied_on_peers(&self, index: u64) {
        // Those that serve nobody yet may not have heard of the ledger.
        let is_active_peer = |node: &u64| *node != self.node && self.is_in_active_pool(*node);
        let peers = (self.live_nodes)().into_iter().filter(is_active_peer);
        let waits = peers.map(|node| async move {
            let wait = async {
                // One that dies meanwhile is not waited for.
                while (self.live_nodes)().contains(&node) {
                    let request = RaftRequest::WaitApplied(index);
                    if self
                        .client(node)
                        .call(&request, PEER_APPLY_TIMEOUT)
                        .await
                        .is_ok()
                    {
                        return;
                    }
                    sleep(RETRY_DELAY).await;
                }
            };
            timeout(PEER_APPLY_TIMEOUT, wait).await.map_err(|_| node)
        });
        let lagging = join_all(waits).await.into_iter().filter_map(Result::err);
        for node in lagging {
            let address = self.nodes.get(&node).map(|node| &node.address);
            tracing::warn!(node, ?address, index, "a node lags behind the ledger");
        }
    }

    /// Returns the number of this node.
    pub fn node(&self) -> u64 {
        self.node
    }

    /// What the others call this node. Empty if it is alone.
    pub fn address(&self) -> &str {
        self.nodes.get(&self.node).map_or("", |node| &node.address)
    }

    /// The other nodes that have begun and not left, living or not, with their addresses.
    pub fn peers(&self) -> Vec<(u64, String)> {
        let nodes = self
            .nodes
            .iter()
            .map(|(node, it)| (*node, it.address.clone()));
        let is_active_peer = |node| {
            node != self.node && !self.removed_nodes.contains(&node) && self.is_in_active_pool(node)
        };
        nodes.filter(|(node, _)| is_active_peer(*node)).collect()
    }

    /// The addresses of those that do not say soon that their view holds all that this one's does.
    pub fn lagging_peers(&self) -> BoxFuture<'_, Vec<String>> {
        // The view shows an entry a moment before that counts as applied; the log has it before both.
        let index = self.log.last().map_or(0, |last| last.index);
        let index = index.max(*self.watch_applied().borrow());
        let mut requests = Vec::new();
        for (node, address) in self.peers() {
            let client = self.client(node);
            requests.push(async move {
                let reply = client
                    .call(&RaftRequest::WaitApplied(index), PEER_APPLY_TIMEOUT)
                    .await;
                (!matches!(reply, Ok(RaftResponse::WaitApplied))).then_some(address)
            });
        }
        Box::pin(async move {
            let responses = join_all(requests).await;
            responses.into_iter().flatten().collect::<Vec<String>>()
        })
    }

    /// Afterwards this node's view holds all that was committed before the call.
    pub fn barrier(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            if self.is_single_node() {
                // A change is acknowledged when the view holds it, and nobody else makes any.
                return Ok(());
            }
            if self.is_read_only() {
                return self.confirm_unchanged().await;
            }
            // One question to the leader serves all who came before it is asked.
            let ticket = self.barriers_requested.fetch_add(1, Ordering::SeqCst) + 1;
            let sync = async {
                let mut completed = self.barriers_completed.lock().await;
                if *completed < ticket {
                    let (requested, now) = (
                        self.barriers_requested.load(Ordering::SeqCst),
                        Instant::now(),
                    );
                    self.wait_applied(self.read_index_with_retry().await).await;
                    *completed = requested;
                    *self.last_synced_at.lock() = now;
                }
            };
            timeout(BARRIER_TIMEOUT, sync)
                .await
                .map_err(|_| Error::NoMajority)
        })
    }

    /// The last entry that is committed, as soon as anybody tells.
    async fn read_index_with_retry(&self) -> u64 {
        let direct = async {
            loop {
                if let Some(index) = self.read_index_from_leader().await {
                    return index;
                }
                sleep(RETRY_DELAY).await;
            }
        };
        let index = |reply| match reply {
            RaftResponse::Barrier(index) => Some(index),
            _ => None,
        };
        self.call_direct_or_proxied(direct, &RaftRequest::ProxyBarrier, index)
            .await
    }

    /// The last entry that is committed, from whoever leads.
    pub(crate) async fn read_index_from_leader(&self) -> Option<u64> {
        let leader = self.leader()?;
        if leader == self.node {
            return self.local_read_index().await;
        }
        let client = self.client(leader);
        tokio::select! {
            reply = client.call(&RaftRequest::Barrier, LEADER_TIMEOUT) => match reply {
                Ok(RaftResponse::Barrier(index)) => Some(index),
                _ => None,
            },
            () = self.wait_leader_change(leader) => None,
        }
    }

    /// The last entry that is committed, if a majority says that this node leads.
    pub(crate) async fn local_read_index(&self) -> Option<u64> {
        let (committed, _) = self.raft.get_read_log_id().await.ok()?;
        // A leader that starts again goes on in its term, and knows no more how much of its log it had committed.
        committed
            .max(self.last_log_id_at_open)
            .map(|committed| committed.index)
    }

    /// All intent, as of the last entry applied here. Cheap.
    pub fn view(&self) -> Arc<State> {
        self.machine.view.state()
    }

    /// For how long the view may have missed changes: a node that is cut off does not hear of them.
    pub fn staleness(&self) -> Duration {
        match self.is_single_node() {
            true => Duration::ZERO,
            false => self.last_synced_at.lock().elapsed(),
        }
    }

    /// What the keys derive from that encrypt objects, on all nodes alike.
    pub fn keyring_root(&self) -> &[u8; 32] {
        &self.keyring_root
    }

    /// The last entry that the view holds, now and from now on.
    pub fn watch_applied(&self) -> tokio::sync::watch::Receiver<u64> {
        self.machine.view.watch_applied()
    }

    /// Whether this node leads, and a majority said so lately.
    pub fn is_leader(&self) -> bool {
        self.leader() == Some(self.node)
    }

    /// Whether Raft has ended on this node, for good.
    pub fn has_stopped(&self) -> bool {
        self.raft.metrics().borrow().running_state.is_err()
    }

    /// Whether changes cannot be committed through this node, because Raft has stopped, cannot
    /// write its log, or has had no quorum for longer than an election takes.
    pub fn is_stalled(&self) -> bool {
        self.has_stopped()
            || self.is_read_only()
            || self.staleness() > STALLED_AFTER
            || (self.is_single_node() && self.machine.lacks_drives())
    }

    /// Returns this node's snapshot statistics.
    pub fn snapshot_stats(&self) -> SnapshotStats {
        self.machine.snapshot_stats()
    }

    /// Who leads, as far as this node knows.
    pub fn leader(&self) -> Option<u64> {
        if let Some(detached) = &self.detached {
            return *detached.leader.lock();
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let leader = metrics.current_leader?;
        let acknowledged = metrics.millis_since_quorum_ack;
        // What Raft said last stays as it is while that stands still.
        let has_lease = metrics.state == ServerState::Leader
            && !self.machine.lacks_drives()
            && acknowledged.is_some_and(|ago| u128::from(ago) < LEADER_LEASE.as_millis());
        (leader != self.node || has_lease).then_some(leader)
    }

    /// The nodes that vote. The others hold the state, too.
    pub fn voters(&self) -> BTreeSet<u64> {
        if let Some(detached) = &self.detached {
            return detached.voters.lock().clone();
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        metrics.membership_config.membership().voter_ids().collect()
    }

    pub(crate) fn client(&self, to: u64) -> RaftClient {
        RaftClient {
            transport: Arc::clone(&self.transport),
            to,
        }
    }

    /// Gives every drive that answers what it lacks of this node's copy: one that took a seat counts
    /// only then, and one that was away missed some. Says which hold all of it now, durably.
    pub fn repair_copies(&self) -> BoxFuture<'_, Result<Vec<DriveId>, Error>> {
        Box::pin(async move { self.machine.repair_copies().await })
    }

    /// Excludes failed pools from this node's copy, and updates the copy in pools that returned.
    pub fn refresh_pools(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.machine.refresh_pools())
    }

    /// Stops taking part.
    pub fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut tasks = std::mem::take(&mut *self.tasks.lock());
            tasks.shutdown().await;
            self.machine.close().await;
            if let Err(error) = self.raft.shutdown().await {
                tracing::warn!(%error, "raft did not stop cleanly");
            }
        })
    }
}

/// Asks every second whether there is news, so that it is known how old the view is.
async fn refresh_loop(cluster_state: Weak<ClusterState>) {
    loop {
        sleep(REFRESH_INTERVAL).await;
        let Some(cluster_state) = cluster_state.upgrade() else {
            return;
        };
        // If nobody answers, the view grows older.
        let _ = cluster_state.barrier().await;
    }
}

fn raft_config(single_node: bool, snapshot_every: u64) -> Result<Config, Error> {
    let millis = |wait: Duration| u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
    let mut config = Config {
        cluster_name: "sarsen".to_owned(),
        heartbeat_interval: 50,
        election_timeout_min: 150,
        election_timeout_max: 300,
        // `Machine::compact` triggers snapshots.
        snapshot_policy: SnapshotPolicy::Never,
        snapshot_max_chunk_size: SNAPSHOT_CHUNK_LEN,
        install_snapshot_timeout: millis(SNAPSHOT_TIMEOUT_MAX),
        max_in_snapshot_log_to_keep: snapshot_every / 10,
        ..Config::default()
    };
    if !single_node {
        config.heartbeat_interval = 100;
        config.election_timeout_min = millis(LEADER_LEASE) / 2;
        config.election_timeout_max = millis(LEADER_LEASE);
    }
    config
        .validate()
        .map_err(|error| Error::Raft(error.to_string()))
}
