//! [`ClusterState`], the handle through which a node proposes changes and reads the state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use drive::Drive;
use futures_util::future::{BoxFuture, join_all};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::{
    BasicNode, Config, Instant as _, RaftMetrics, ReadPolicy, ServerState, SnapshotPolicy,
};
use parking_lot::Mutex;
use support::tick;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use types::{BucketId, DriveId, Epoch, NodeId, Timestamp};
use zeroize::Zeroizing;

use crate::clock::{ClusterTime, WallClock, system_clock};
use crate::command::Command;
use crate::command_error::CommandError;
use crate::dedup::{ApplyResult, Outcome};
use crate::degraded::{DetachedState, follow_peers};
use crate::election::{ElectionTimer, LEADER_LEASE, election_loop};
use crate::error::{Error, ProposeError};
use crate::limits::{Limits, Principal};
use crate::links::Links;
use crate::member::{MemberId, VoterSets};
use crate::mirror::{
    Mirror, MirrorScan, PeerFallback, PositionRecorder, PositionStore, RaftPosition, Records,
};
use crate::probe::probe_loop;
use crate::proxy::ProxyState;
use crate::raft::{
    Installation, LogId, LogStore, Raft, SnapshotStats, StateMachine, TypeConfig, decoded_len, open,
};
use crate::record_cipher::StateCipher;
use crate::request_handler::IncomingSnapshot;
use crate::snapshot::{EncodedSnapshot, offload};
use crate::state::State;
use crate::transport::{
    MemberNetwork, NoTransport, RaftClient, RaftRequest, RaftResponse, RaftTransport,
};
use crate::voters::wait_for_peer_quorum;

/// Default number of log entries between snapshots. A large state is snapshotted less often.
pub const SNAPSHOT_INTERVAL_ENTRIES: u64 = 1000;
/// Upper bound of the timeout of a snapshot message, which `transport.rs` scales with the snapshot.
const SNAPSHOT_TIMEOUT_MAX: Duration = Duration::from_secs(3600);
/// Total time allowed for committing a proposal, including retries.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a committed change waits for peers to apply it before it is acknowledged anyway.
const PEER_APPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// Total time allowed for a read barrier, including retries.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of one request to the leader. It is shorter than the proposal and barrier timeouts,
/// which leaves time to retry with a new leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a node may be without contact to a quorum before it reports Raft as stalled.
const STALLED_AFTER: Duration = Duration::from_secs(10);
/// Interval between the background barriers that measure staleness.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before a failed operation is retried.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The address of a cluster node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeConfig {
    /// Its host and port.
    pub address: String,
}

/// Configuration for [`ClusterState::open`].
#[derive(Clone)]
pub struct ClusterStateConfig {
    /// The local drives, over which the Raft log and snapshot are mirrored.
    pub drives: Vec<Arc<dyn Drive>>,
    /// Whether the deployment is known to have had a Raft group. If so, this node never takes part
    /// in bootstrapping a new one.
    pub was_bootstrapped: bool,
    /// Encrypts the records and backups.
    pub cipher: StateCipher,
    /// The ID of this node.
    pub node: NodeId,
    /// All nodes, this one included.
    pub nodes: BTreeMap<NodeId, NodeConfig>,
    /// Nodes that were removed from the cluster.
    pub removed_nodes: BTreeSet<NodeId>,
    /// Transport to the other nodes.
    pub transport: Arc<dyn RaftTransport>,
    /// Returns the live nodes. A proposal waits for these to apply the change.
    pub live_nodes: Arc<dyn Fn() -> Vec<NodeId> + Send + Sync>,
    /// Number of log entries between snapshots. A large state is snapshotted less often.
    pub snapshot_every: u64,
    /// This node's own clock, which is one input of [`ClusterTime`].
    pub wall_clock: WallClock,
    /// Where the Raft position is recorded. Without it, outdated drives can go undetected.
    pub position_store: Option<Arc<dyn PositionStore>>,
}

impl ClusterStateConfig {
    /// Returns the configuration of a single-node deployment.
    pub fn single_node(
        drives: Vec<Arc<dyn Drive>>,
        cipher: impl Into<StateCipher>,
        node: NodeId,
    ) -> Self {
        Self {
            drives,
            was_bootstrapped: false,
            cipher: cipher.into(),
            node,
            nodes: BTreeMap::from([(node, NodeConfig::default())]),
            removed_nodes: BTreeSet::new(),
            transport: Arc::new(NoTransport),
            live_nodes: Arc::new(Vec::new),
            snapshot_every: SNAPSHOT_INTERVAL_ENTRIES,
            wall_clock: system_clock(),
            position_store: None,
        }
    }

    pub(crate) fn recorded_position(&self) -> RaftPosition {
        self.position_store
            .as_ref()
            .map(|store| store.load())
            .unwrap_or_default()
    }

    fn peer_fallback(&self) -> PeerFallback {
        if self.nodes.len() <= 1 {
            PeerFallback::None
        } else {
            PeerFallback::Available
        }
    }
}

/// A node's handle to the Raft group and to its replica of the [`State`].
pub struct ClusterState {
    address: String,
    pub(crate) node: NodeId,
    pub(crate) nodes: Mutex<Arc<BTreeMap<NodeId, NodeConfig>>>,
    pub(crate) removed_nodes: Mutex<BTreeSet<NodeId>>,
    is_single_node: bool,
    pub(crate) raft: Raft,
    pub(crate) log: LogStore,
    pub(crate) member: MemberId,
    /// A random ID of this process.
    pub(crate) process: u64,
    pub(crate) links: Arc<Mutex<Links>>,
    pub(crate) time: Arc<ClusterTime>,
    pub(crate) election_timer: Mutex<ElectionTimer>,
    pub(crate) incoming_snapshot: Mutex<IncomingSnapshot>,
    position: PositionRecorder,
    pub(crate) machine: StateMachine,
    pub(crate) cipher: StateCipher,
    /// Held while a new session signing key is proposed.
    pub(crate) session_key_rotation: Arc<tokio::sync::Semaphore>,
    keyring_root: Zeroizing<[u8; 32]>,
    transport: Arc<dyn RaftTransport>,
    /// The same connection, without the generation appended to each request.
    pub(crate) raw_transport: Arc<dyn RaftTransport>,
    /// Set if this node takes no part in Raft, which then stays empty and idle.
    pub(crate) detached: Option<DetachedState>,
    /// The last entry of the state that a read-only node serves.
    pub(crate) read_only_at: OnceLock<LogId>,
    /// The ID of the standby whose promotion this node has learned of, or 0.
    pub(crate) promoted_standby: std::sync::atomic::AtomicU64,
    /// The last image of the whole log that a peer requested in order to become read-only.
    pub(crate) encoded_log: Arc<tokio::sync::Mutex<Option<EncodedSnapshot>>>,
    /// Whether Raft is blocked by the installation of the leader's snapshot.
    pub(crate) is_installing: Arc<AtomicBool>,
    pub(crate) live_nodes: Arc<dyn Fn() -> Vec<NodeId> + Send + Sync>,
    pub(crate) proxy: ProxyState,
    /// Whether a recovery has superseded this node's log. It must not vote until it has caught up.
    pub(crate) is_rejoining: AtomicBool,
    /// Whether this node knows of an existing Raft group, and so must not bootstrap one.
    pub(crate) has_seen_cluster: AtomicBool,
    /// Number of barrier calls so far.
    barriers_requested: AtomicU64,
    /// The value of `barriers_requested` when the last successful barrier started.
    barriers_completed: tokio::sync::Mutex<u64>,
    /// When the last successful barrier started. The view includes everything committed before.
    pub(crate) last_synced_at: Mutex<Instant>,
    /// The limits that this node attaches to the commands it proposes.
    limits: Mutex<Limits>,
    /// See [`ClusterState::set_reserved_buckets`].
    pub(crate) reserved_buckets: Mutex<BTreeSet<String>>,
    pub(crate) tasks: Mutex<JoinSet<()>>,
}

impl ClusterState {
    /// Opens the cluster state without waiting for a leader; see [`ClusterState::wait_ready`].
    /// Nodes without Raft records bootstrap a new group together.
    ///
    /// This and all other futures that call into Raft are boxed. A future is compiled in the crate
    /// that polls it, so every calling crate would otherwise compile Raft again.
    ///
    /// # Errors
    ///
    /// Fails if too few drives respond, their records cannot be decrypted or are incomplete, or
    /// Raft does not start.
    pub fn open(config: ClusterStateConfig) -> BoxFuture<'static, Result<Arc<Self>, Error>> {
        Box::pin(Self::open_inner(config))
    }

    async fn open_inner(config: ClusterStateConfig) -> Result<Arc<Self>, Error> {
        let cipher = config.cipher.clone();
        let drives = config.drives.clone();
        let fallback = config.peer_fallback();
        let recorded = config.recorded_position().sequence;
        let mut copies = MirrorScan::read(drives, cipher, fallback, recorded).await?;
        // With two nodes, every election involves the other one, which has all committed entries.
        if config.nodes.len() > 2 {
            copies.discard_if_unproven();
        }
        let discarded = Installation::read(&copies.records_to_discard())?;
        if discarded.has_log && !discarded.is_rejoining {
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
        detached: Option<DetachedState>,
    ) -> Result<Arc<Self>, Error> {
        let cipher = config.cipher.clone();
        let installation = Installation::read(&records)?;
        let has_seen_cluster = installation.has_seen_cluster
            || config.was_bootstrapped
            || config.recorded_position().applied_index > 0;
        let len = decoded_len(&mirror, &records);
        let position = mirror.position.clone();
        let (log, machine) = offload(len, move || open(mirror, &records)).await?;
        let mut tasks = JoinSet::new();
        if let Some(store) = config.position_store.clone() {
            tasks.spawn(position.run(store, machine.view.watch_applied()));
        }
        let member = match (&detached, installation.member(config.node)) {
            (Some(detached), _) => detached.member.unwrap_or(MemberId(config.node.as_u64())),
            (None, Some(member)) => member,
            (None, None) if config.nodes.len() <= 1 => MemberId(config.node.as_u64()),
            (None, None) => machine.create_member(config.node).await?,
        };
        let network = MemberNetwork::new(Arc::clone(&config.transport), machine.clone());
        let raft = start_raft(&config, member, network.clone(), &log).await?;
        let cluster_state = Arc::new(Self {
            address: config
                .nodes
                .get(&config.node)
                .map(|node| node.address.clone())
                .unwrap_or_default(),
            node: config.node,
            time: Arc::new(ClusterTime::new(config.wall_clock, config.nodes.len())),
            is_single_node: config.nodes.len() <= 1,
            nodes: Mutex::new(Arc::new(config.nodes)),
            removed_nodes: Mutex::new(config.removed_nodes),
            raft,
            log,
            member,
            process: getrandom::u64().map_err(|_| Error::Randomness)?,
            links: network.links,
            election_timer: Mutex::new(ElectionTimer::new()),
            incoming_snapshot: Mutex::default(),
            position,
            machine,
            keyring_root: (cipher.history().first()).derive("sarsen 2026-12-24 keyring v1"),
            cipher,
            session_key_rotation: Arc::new(tokio::sync::Semaphore::new(1)),
            transport: network.transport,
            raw_transport: config.transport,
            detached,
            read_only_at: OnceLock::new(),
            promoted_standby: 0.into(),
            encoded_log: Arc::default(),
            is_installing: Arc::default(),
            live_nodes: config.live_nodes,
            proxy: ProxyState::default(),
            is_rejoining: AtomicBool::new(installation.is_rejoining),
            has_seen_cluster: AtomicBool::new(has_seen_cluster),
            barriers_requested: AtomicU64::new(0),
            barriers_completed: tokio::sync::Mutex::new(0),
            last_synced_at: Mutex::new(Instant::now()),
            limits: Mutex::default(),
            reserved_buckets: Mutex::default(),
            tasks: Mutex::new(tasks),
        });
        cluster_state.spawn_tasks(config.snapshot_every);
        Ok(cluster_state)
    }

    fn spawn_tasks(self: &Arc<Self>, snapshot_every: u64) {
        let mut tasks = self.tasks.lock();
        for peer in self.nodes().keys().filter(|node| **node != self.node) {
            tasks.spawn(probe_loop(Arc::downgrade(self), *peer));
        }
        let machine = self.machine.clone();
        let raft = self.raft.clone();
        tasks.spawn(machine.compact(raft, snapshot_every));
        if !self.is_single_node() && self.is_detached() {
            tasks.spawn(follow_peers(Arc::downgrade(self)));
        } else if !self.is_single_node() {
            tasks.spawn(crate::voters::membership_loop(Arc::downgrade(self)));
            tasks.spawn(election_loop(Arc::downgrade(self)));
            tasks.spawn(refresh_loop(Arc::downgrade(self)));
        }
    }

    /// Waits for a fatal error, such as a failed log write, and returns its cause. The node must
    /// then exit. Never returns after [`ClusterState::close`].
    pub fn wait_stopped(&self) -> BoxFuture<'static, String> {
        let mut metrics = self.raft.metrics();
        let machine = self.machine.clone();
        Box::pin(async move {
            while metrics.borrow_watched().running_state.is_ok() && metrics.changed().await.is_ok()
            {
            }
            if machine.is_closed() {
                return std::future::pending().await;
            }
            match &metrics.borrow_watched().running_state {
                Err(fatal) => format!("Raft stopped after a fatal error: {fatal}"),
                Ok(()) => "Raft stopped unexpectedly".to_owned(),
            }
        })
    }

    pub(crate) fn with_metrics<T>(&self, read: impl FnOnce(&RaftMetrics<TypeConfig>) -> T) -> T {
        read(&self.raft.metrics().borrow_watched())
    }

    /// Returns the clock that is shared by all nodes.
    pub fn time(&self) -> &Arc<ClusterTime> {
        &self.time
    }

    /// Returns the current [`ClusterTime`].
    pub fn now(&self) -> Timestamp {
        self.time.now()
    }

    pub(crate) fn is_single_node(&self) -> bool {
        self.is_single_node
    }

    /// Waits until there is a leader, the local view includes everything committed by then, and
    /// this node has joined the group and compared its clock with a quorum.
    ///
    /// # Errors
    ///
    /// [`Error::NoMajority`] on timeout, or [`Error::Raft`] in a single-node deployment.
    pub fn wait_ready(&self, time_limit: Duration) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.wait_ready_inner(time_limit))
    }

    async fn wait_ready_inner(&self, time_limit: Duration) -> Result<(), Error> {
        if self.is_read_only() {
            return Ok(());
        }
        if !self.is_single_node() {
            let ready = async {
                loop {
                    let is_current = self.barrier().await.is_ok();
                    self.evaluate_links();
                    if is_current
                        && (self.is_detached() || self.has_joined())
                        && self.links.lock().has_quorum
                    {
                        return;
                    }
                    sleep(RETRY_DELAY).await;
                }
            };
            return timeout(time_limit, ready)
                .await
                .map_err(|_| Error::NoMajority);
        }
        let wait = self.raft.wait(None);
        let elected = wait.current_leader(self.member, "single voter becomes leader");
        let elected = timeout(time_limit, elected).await;
        elected.map_err(Error::raft)?.map_err(Error::raft)?;
        let applied = self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await;
        applied.map(|_| ()).map_err(Error::raft)
    }

    /// Commits a command and returns the epoch of its log entry.
    ///
    /// On success the change is durable and visible on this node and on every live node. The call
    /// waits at most two seconds for a lagging node. A change that removes this node may not be
    /// visible on it.
    ///
    /// The change may use the administrators' reserve. Use [`ClusterState::propose_as`] for a
    /// client.
    ///
    /// # Errors
    ///
    /// [`ProposeError::Rejected`] if the command is invalid in the current state.
    /// [`ProposeError::Unavailable`] if it was not confirmed in time; it may still take effect.
    pub fn propose(&self, command: Command) -> BoxFuture<'_, Result<Epoch, ProposeError>> {
        self.propose_as(Principal::Administrator, command)
    }

    /// Commits exactly one command, within the limits of a principal.
    pub(crate) fn propose_one(
        &self,
        principal: Principal,
        command: Command,
    ) -> BoxFuture<'_, Result<Epoch, ProposeError>> {
        if principal != Principal::Administrator && !self.machine.admits_tenant_command(&command) {
            let cause = "the Raft log is full because snapshots fail; free space on the drives";
            let error = ProposeError::Unavailable(cause.to_owned());
            return Box::pin(std::future::ready(Err(error)));
        }
        let removes_self = self.view().is_node_removed_by(self.node, &command);
        let command = Command::Limited {
            principal: principal.clone(),
            limits: self.limits(),
            command: Box::new(command.with_level()),
        };
        Box::pin(async move {
            let result = self.propose_inner(command, removes_self).await;
            if let Err(ProposeError::Rejected(CommandError::Limit(exceeded))) = &result {
                let limit = exceeded.limit.name();
                let max = exceeded.max;
                tracing::warn!(principal = ?principal, limit, max, "cluster state limit reached");
            }
            result
        })
    }

    /// Creates a bucket within the limits of a principal, and returns its ID and creation epoch.
    ///
    /// # Errors
    ///
    /// As for [`ClusterState::propose`].
    pub fn create_bucket(
        &self,
        principal: Principal,
        name: String,
        object_lock: bool,
    ) -> BoxFuture<'_, Result<(BucketId, Epoch), ProposeError>> {
        Box::pin(async move {
            // Clients create their bucket before each upload, and accept only `BucketExists`.
            if principal != Principal::Administrator && self.reserved_buckets.lock().contains(&name)
            {
                let cause = if self.view().buckets.contains_key(&name) {
                    CommandError::BucketExists
                } else {
                    CommandError::BucketReserved
                };
                return Err(ProposeError::Rejected(cause));
            }
            let created_ms = self.now().as_millis();
            let random =
                getrandom::u64().map_err(|error| ProposeError::Unavailable(error.to_string()))?;
            let id = BucketId::from_random(random).as_u64();
            let command = Command::CreateBucket {
                name,
                id,
                created_ms,
                object_lock,
            };
            let epoch = self.propose_as(principal, command).await?;
            Ok((BucketId::from_u64(id), epoch))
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

    async fn propose_inner(
        &self,
        command: Command,
        removes_self: bool,
    ) -> Result<Epoch, ProposeError> {
        let unavailable = |text: &str| ProposeError::Unavailable(text.to_owned());
        command.check_len()?;
        // Rejecting the entry when it is applied would be too late: it stops older nodes.
        self.view().check_level(&command)?;
        if self.is_read_only() {
            return Err(unavailable(
                "the cluster state is read-only: too many drives are offline",
            ));
        }
        let result = async {
            if self.is_single_node() {
                let applied = self.write_local(command).await?;
                return applied.ok_or_else(|| unavailable("this node is not the Raft leader"));
            }
            let applied = self.write_with_retry(command).await?;
            // The leader may stop replicating to a removed node before that has applied the entry.
            if !removes_self {
                self.wait_applied(applied.index).await;
            }
            Ok(applied)
        };
        let result = timeout(self.scaled(PROPOSE_TIMEOUT), result).await;
        let applied = result.map_err(|_| unavailable("no Raft quorum is reachable"))??;
        match applied.outcome {
            Outcome::Applied => {}
            Outcome::Rejected(error) => return Err(error.into()),
            Outcome::Expired => {
                return Err(unavailable("this node lags too far behind the Raft leader"));
            }
        }
        self.wait_applied_on_peers(applied.index).await;
        Ok(Epoch::new(self.view().generation, applied.index))
    }

    /// Submits a command to the local Raft instance. Returns `None` if this node is not, or no
    /// longer, the leader; the command may then still be committed.
    pub(crate) async fn write_local(
        &self,
        command: Command,
    ) -> Result<Option<ApplyResult>, ProposeError> {
        // Appending such a command would stop this node, although nothing newer is committed.
        if let Err(error) = command.check_supported() {
            return Err(ProposeError::Unavailable(format!(
                "the command was {error}"
            )));
        }
        if let Err(error) = self.machine.view.check_secret(command.required_secret()) {
            return Err(ProposeError::Unavailable(error.to_string()));
        }
        match self.raft.client_write(command).await {
            Ok(written) => Ok(Some(written.data)),
            Err(RaftError::APIError(
                ClientWriteError::ForwardToLeader(_) | ClientWriteError::LogEntryDiscarded(_),
            )) => Ok(None),
            Err(error) => Err(ProposeError::Unavailable(error.to_string())),
        }
    }

    /// Submits a command to the leader, retrying until it is confirmed. A random request ID ensures
    /// that it is applied at most once.
    async fn write_with_retry(&self, command: Command) -> Result<ApplyResult, ProposeError> {
        let unavailable = |error: getrandom::Error| ProposeError::Unavailable(error.to_string());
        let since = *self.watch_applied().borrow();
        let command = Command::Deduplicated {
            id: getrandom::u64().map_err(unavailable)?,
            since,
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

    /// Submits a command to the current leader once. Returns `None` if the outcome is unknown.
    pub(crate) async fn write_at_leader(
        &self,
        command: &Command,
    ) -> Result<Option<ApplyResult>, ProposeError> {
        if let Err(fatal) = &self.raft.metrics().borrow_watched().running_state {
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
        leader: NodeId,
        command: &Command,
    ) -> Result<Option<ApplyResult>, ProposeError> {
        if leader == self.node {
            return self.write_local(command.clone()).await;
        }
        let request = RaftRequest::Propose(command.clone());
        match self
            .client(leader)
            .call(&request, self.scaled(LEADER_TIMEOUT))
            .await
        {
            Ok(RaftResponse::Propose(applied)) => Ok(Some(applied)),
            _ => Ok(None),
        }
    }

    /// Waits until `leader` is no longer the known leader.
    async fn wait_leader_change(&self, leader: NodeId) {
        let mut metrics = self.raft.metrics();
        // An error means that Raft has stopped, so there is no leader either.
        while metrics.borrow_watched().current_leader.map(MemberId::node) == Some(leader)
            && metrics.changed().await.is_ok()
        {}
    }

    /// Waits up to `PEER_APPLY_TIMEOUT` for every live peer to apply the entry at `index`.
    async fn wait_applied_on_peers(&self, index: u64) {
        let peers = (self.live_nodes)()
            .into_iter()
            .filter(|node| *node != self.node);
        let time_limit = self.scaled(PEER_APPLY_TIMEOUT);
        let waits = peers.map(|node| async move {
            let wait = async {
                // Stop waiting if the node goes offline.
                while (self.live_nodes)().contains(&node) {
                    let request = RaftRequest::WaitApplied(index);
                    if self.client(node).call(&request, time_limit).await.is_ok() {
                        return;
                    }
                    sleep(RETRY_DELAY).await;
                }
            };
            timeout(time_limit, wait).await.map_err(|_| node)
        });
        let lagging = join_all(waits).await.into_iter().filter_map(Result::err);
        for node in lagging {
            tracing::warn!(
                peer = self.node_address(node),
                log_index = index,
                "timed out waiting for a node to apply a Raft entry"
            );
        }
    }

    /// Whether this node has stopped following the leader because it missed a rotation of the
    /// cluster secret.
    pub fn lacks_secret(&self) -> bool {
        self.machine.view.lacks_secret()
    }

    /// Returns the ID of this node.
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Returns the address of this node, which is empty in a single-node deployment.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the IDs and addresses of the other nodes, including offline nodes but not removed or
    /// [absent](Self::is_absent) ones.
    pub fn peers(&self) -> Vec<(NodeId, String)> {
        let nodes = self.nodes();
        let nodes = nodes
            .iter()
            .map(|(node, member)| (*node, member.address.clone()));
        let is_active_peer =
            |node| node != self.node && !self.is_removed(node) && !self.is_absent(node);
        nodes.filter(|(node, _)| is_active_peer(*node)).collect()
    }

    /// Returns the addresses of the peers that do not confirm, within two seconds, that they have
    /// applied everything this node has.
    pub fn lagging_peers(&self) -> BoxFuture<'_, Vec<String>> {
        // An entry becomes visible just before the applied index advances, but it is in the log
        // before either.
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

    /// Waits until the local view includes everything committed before this call, which makes a
    /// following read linearizable.
    ///
    /// # Errors
    ///
    /// [`Error::NoMajority`] if no leader with a quorum responds in time.
    pub fn barrier(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            if self.is_single_node() {
                // All changes go through this node, which applies them before it acknowledges them.
                return Ok(());
            }
            if self.is_read_only() {
                return self.confirm_unchanged().await;
            }
            // One request to the leader serves all callers that arrived before it was sent.
            let ticket = self.barriers_requested.fetch_add(1, Ordering::SeqCst) + 1;
            let sync = async {
                let mut completed = self.barriers_completed.lock().await;
                if *completed < ticket {
                    let requested = self.barriers_requested.load(Ordering::SeqCst);
                    let now = Instant::now();
                    self.wait_applied(self.read_index_with_retry().await).await;
                    *completed = requested;
                    *self.last_synced_at.lock() = now;
                }
            };
            timeout(self.scaled(BARRIER_TIMEOUT), sync)
                .await
                .map_err(|_| Error::NoMajority)
        })
    }

    /// Fetches the commit index from the leader, directly or through a peer, until it succeeds.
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

    /// Makes one attempt to fetch the commit index from the leader.
    pub(crate) async fn read_index_from_leader(&self) -> Option<u64> {
        let leader = self.leader()?;
        if leader == self.node {
            return self.local_read_index().await;
        }
        let client = self.client(leader);
        tokio::select! {
            reply = client.call(&RaftRequest::Barrier, self.scaled(LEADER_TIMEOUT)) => match reply {
                Ok(RaftResponse::Barrier(index)) => Some(index),
                _ => None,
            },
            () = self.wait_leader_change(leader) => None,
        }
    }

    /// Returns the commit index if a quorum confirms that this node is the leader.
    pub(crate) async fn local_read_index(&self) -> Option<u64> {
        let (read_at, _) = self
            .raft
            .get_read_log_id(ReadPolicy::ReadIndex)
            .await
            .ok()?;
        Some(read_at.log_id().index)
    }

    /// Returns the state as of the last locally applied entry. This only clones an `Arc`.
    pub fn view(&self) -> Arc<State> {
        self.machine.view.state()
    }

    /// Returns the time since the view was last known to be current. It grows while this node is
    /// partitioned from the quorum.
    pub fn staleness(&self) -> Duration {
        if self.is_single_node() {
            Duration::ZERO
        } else {
            self.last_synced_at.lock().elapsed()
        }
    }

    /// Returns the root key of the built-in keyring, which is the same on all nodes.
    pub fn keyring_root(&self) -> &[u8; 32] {
        &self.keyring_root
    }

    /// Subscribes to the index of the last entry that the view includes.
    pub fn watch_applied(&self) -> tokio::sync::watch::Receiver<u64> {
        self.machine.view.watch_applied()
    }

    /// Whether this node is the leader and was recently acknowledged by a quorum.
    pub fn is_leader(&self) -> bool {
        self.leader() == Some(self.node)
    }

    /// Whether Raft has stopped permanently on this node.
    pub fn has_stopped(&self) -> bool {
        self.with_metrics(|metrics| metrics.running_state.is_err())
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

    /// Returns the leader known to this node.
    pub fn leader(&self) -> Option<NodeId> {
        if let Some(detached) = &self.detached {
            return *detached.leader.lock();
        }
        let may_lead = !self.machine.lacks_drives() && !self.is_isolated();
        self.with_metrics(|metrics| {
            let leader = metrics.current_leader?.node();
            let is_acknowledged = metrics.membership_config.voter_ids().eq([self.member])
                || metrics
                    .last_quorum_acked
                    .is_some_and(|at| at.elapsed() < LEADER_LEASE);
            let has_lease = metrics.state == ServerState::Leader && may_lead && is_acknowledged;
            (leader != self.node || has_lease).then_some(leader)
        })
    }

    /// Returns the Raft voters. The other nodes replicate the state as learners.
    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.voter_sets()
            .into_iter()
            .flatten()
            .map(MemberId::node)
            .collect()
    }

    pub(crate) fn voter_sets(&self) -> VoterSets {
        match &self.detached {
            Some(detached) => detached.voters.lock().clone(),
            None => {
                self.with_metrics(|metrics| metrics.membership_config.get_joint_config().clone())
            }
        }
    }

    pub(crate) fn client(&self, to: NodeId) -> RaftClient {
        RaftClient {
            transport: Arc::clone(&self.transport),
            to,
        }
    }

    /// Copies missing Raft records to every local drive that responds, and returns the drives that
    /// then hold a complete, durable copy.
    ///
    /// A replacement drive needs this before it counts toward quorum, and a drive that was offline
    /// has missed writes.
    pub fn repair_copies(&self) -> BoxFuture<'_, Result<Vec<DriveId>, Error>> {
        Box::pin(async move { self.machine.repair_copies().await })
    }

    /// On a node with two drives, stops using a failed one, or updates the copy on one that returned.
    pub fn refresh_mirror(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.machine.refresh_mirror())
    }

    /// Moves this node's copy to `drives`, durably.
    ///
    /// # Errors
    ///
    /// [`Error::TooFewDrives`] without a majority of both the current and the new drives.
    pub fn set_mirror_drives(
        &self,
        drives: Vec<Arc<dyn Drive>>,
    ) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.machine.set_mirror_drives(drives))
    }

    /// Gives up this node's copy, so that its next start fetches a new one onto `drives`. `local` are
    /// all of its drives. The caller must first confirm that the peers have a quorum.
    ///
    /// This node stores no further Raft records until it restarts, even after an error.
    ///
    /// # Errors
    ///
    /// [`Error::TooFewDrives`] if one of `drives` rejects a write.
    pub fn abandon_mirror(
        &self,
        drives: Vec<Arc<dyn Drive>>,
        local: Vec<Arc<dyn Drive>>,
    ) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.machine.abandon_mirror(drives, local))
    }

    /// Stops Raft and the background tasks.
    pub fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.position.flush().await;
            let mut tasks = std::mem::take(&mut *self.tasks.lock());
            tasks.shutdown().await;
            self.machine.close().await;
            if let Err(error) = self.raft.shutdown().await {
                tracing::warn!(%error, "failed to shut down Raft cleanly");
            }
            // No write may outlive this call. The entries of a failed one were never acknowledged.
            let _ = self.log.flush().await;
        })
    }
}

/// Runs a barrier every second, so that the staleness of the view is known.
async fn refresh_loop(cluster_state: Weak<ClusterState>) {
    loop {
        tick(REFRESH_INTERVAL).await;
        let Some(cluster_state) = cluster_state.upgrade() else {
            return;
        };
        cluster_state.count_clocks();
        // A failure shows up as growing staleness.
        let _ = cluster_state.barrier().await;
    }
}

/// Starts openraft. An empty single node becomes the only voter.
async fn start_raft(
    config: &ClusterStateConfig,
    member: MemberId,
    network: MemberNetwork,
    log: &LogStore,
) -> Result<Raft, Error> {
    let millis = |wait: Duration| u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
    let is_single_node = config.nodes.len() <= 1;
    let raft_config = Config {
        cluster_name: "sarsen".to_owned(),
        heartbeat_interval: 100,
        election_timeout_min: millis(LEADER_LEASE) / 2,
        election_timeout_max: millis(LEADER_LEASE),
        // In a cluster, `election_loop` starts every election, with a pre-vote.
        enable_elect: is_single_node,
        enable_leader_restore: Some(is_single_node),
        // A follower whose drives lost acknowledged writes must not stop the leader.
        allow_log_reversion: Some(true),
        // `StateMachine::compact` triggers snapshots.
        snapshot_policy: SnapshotPolicy::Never,
        install_snapshot_timeout: millis(SNAPSHOT_TIMEOUT_MAX),
        max_in_snapshot_log_to_keep: config.snapshot_every / 10,
        ..Config::default()
    };
    let raft_config = Arc::new(raft_config.validate().map_err(Error::raft)?);
    let machine = network.machine.clone();
    let is_detached = machine.lacks_drives();
    let raft = Raft::new(member, raft_config, network, log.clone(), machine);
    let raft = raft.await.map_err(Error::raft)?;
    // The metrics show the stored membership only once the Raft task has responded.
    raft.with_raft_state(|_| ()).await.map_err(Error::raft)?;
    if is_single_node && !is_detached && log.last().is_none() {
        let members = BTreeMap::from([(member, BasicNode::default())]);
        raft.initialize(members).await.map_err(Error::raft)?;
    }
    Ok(raft)
}
