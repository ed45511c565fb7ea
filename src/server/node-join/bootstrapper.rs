//! Bootstraps a deployment: the nodes agree on its ID and secret with single-decree Paxos, before
//! Raft starts and before any drive is formatted.
//!
//! Messages are authenticated with a key derived from the root credential. A node that starts
//! later, or has lost its drives, learns the decision from its peers.
//!
//! The root credential is not enough to obtain the secret or to vote. The recipient of such a
//! request connects back to the sender's configured address to confirm it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use cluster_state::{ClusterState, SecretHistory};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use quorum::bootstrap::{Acceptor, PaxosRequest, PaxosResponse as Vote, Proposer, ProposerAction};
use rpc::{JOIN_ALPN, JoinError, JoinKey};
use server_host::clock_ms;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use types::{DeploymentId, NodeId};

use crate::cluster::ResolvedConfig;
use crate::cluster::acceptor_storage::AcceptorStorage;
use crate::cluster::join_log::{Denial, JoinCaller, JoinLog};
use crate::cluster::messages::{
    BootstrapDecision, BootstrapRequest, Hello, JoinMessage, JoinRequest, JoinResponse,
};
use crate::cluster::registry::Registry;
use crate::cluster::resolved_config::format_addresses;
use crate::cluster::share_exchange::ShareExchange;
use crate::cluster::startup::WaitLogTimer;
use crate::drives::discovery::{DiscoveryError, DriveDiscovery, Topology, random};

/// Time limit for a peer's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// Time limit for the connection back to a joining node. Part of [`RESPONSE_TIMEOUT`].
const CALLBACK_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit for confirming that the local layout is current. Below [`RESPONSE_TIMEOUT`].
const LAYOUT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a majority of empty nodes waits for the first node. If the arguments were widened, that
/// node has the data, and may be restarting.
const FIRST_NODE_TIMEOUT: Duration = Duration::from_secs(30);
/// Randomized backoff between attempts, so that one of several proposers can finish.
const BACKOFF_MIN_MS: u64 = 100;
const BACKOFF_JITTER_MS: u64 = 500;

/// The log message of a node that was started before the deployment knows it.
pub(crate) const NOT_REGISTERED_HINT: &str = "waiting for this node to be registered; run `sarsen admin layout add` with its drives, or restart the other nodes with the same arguments";

/// An error in bootstrapping or joining a deployment.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// This node's configuration or clock differs from that of most peers.
    #[error("this node {0}; configure it like the other nodes")]
    ConfigMismatch(String),
    /// The Paxos acceptor state could not be read or written.
    #[error("failed to read or write the bootstrap state: {0}")]
    Storage(#[from] std::io::Error),
    /// The operating system's random number generator failed.
    #[error(transparent)]
    Discovery(#[from] DiscoveryError),
}

/// This node's progress in determining its deployment.
enum BootstrapState {
    /// No deployment is known, and the node acts as a Paxos acceptor.
    Voting(Acceptor<BootstrapDecision>),
    /// The node belongs to this deployment but does not have its secret yet.
    AwaitingSecret(DeploymentId),
    /// The deployment and its secret are known.
    Decided(BootstrapDecision),
}

/// Runs the bootstrap protocol, and responds to joining peers for the lifetime of the process.
pub(crate) struct Bootstrapper {
    /// The file that records this node's deployment, for messages.
    pub(crate) record_path: Option<std::path::PathBuf>,
    node_id: NodeId,
    nodes: BTreeMap<NodeId, String>,
    /// The registry until the drives are open.
    registry: Registry,
    /// The nodes of the first argument. Other nodes do not vote, because they may be expanding a
    /// deployment that they cannot reach yet.
    voters: BTreeSet<NodeId>,
    /// The configured drives of all nodes, one string per argument.
    drives: Vec<String>,
    key: JoinKey,
    /// The key of the cluster secret, if this node has one off its drives.
    secret_key: Option<JoinKey>,
    /// Identifies this process's requests. Only configured peers receive it.
    token: [u8; 32],
    /// Whether this node is waiting for its peers to name the deployment.
    is_joining: AtomicBool,
    state: Mutex<(BootstrapState, AcceptorStorage)>,
    /// This node's drives, once they are open.
    topology: Mutex<Weak<Topology>>,
    /// The cluster state, once it is open.
    pub(crate) cluster_state: Mutex<Weak<ClusterState>>,
    /// The drives to report as intact while this node waits to rebuild its other drives.
    pub(crate) unopened_drives: Vec<u16>,
    /// Set if this node has drives of a deployment, but not its secret.
    pub(crate) share_exchange: OnceLock<Arc<ShareExchange>>,
}

/// The outcome of broadcasting a request.
struct RoundOutcome<T> {
    /// The result that ended the round, if any.
    decided: Option<T>,
    /// The peers that responded before the round ended.
    responded: BTreeSet<NodeId>,
    /// Running nodes that timed out or rejected this node's keys, and so may belong to a deployment.
    inconclusive: BTreeSet<NodeId>,
}

impl Bootstrapper {
    /// Resumes from the stored acceptor state. `existing` is the deployment that this node already
    /// belongs to, if any.
    pub(crate) fn new(
        node_config: &ResolvedConfig,
        key: JoinKey,
        secret_key: Option<JoinKey>,
        storage: AcceptorStorage,
        existing: Option<DeploymentId>,
    ) -> Result<Self, BootstrapError> {
        let state = match (storage.decision(), existing) {
            (Some(decision), _) => BootstrapState::Decided(decision),
            (None, Some(deployment)) => BootstrapState::AwaitingSecret(deployment),
            (None, None) => BootstrapState::Voting(storage.acceptor()),
        };
        Ok(Self {
            record_path: None,
            node_id: node_config.node_id,
            nodes: node_config.nodes.clone(),
            registry: node_config.registry.clone(),
            voters: node_config.bootstrap_voters(),
            drives: node_config.canonical_arguments(),
            key,
            secret_key,
            token: random()?,
            is_joining: AtomicBool::new(false),
            state: Mutex::new((state, storage)),
            topology: Mutex::default(),
            cluster_state: Mutex::default(),
            unopened_drives: Vec::new(),
            share_exchange: OnceLock::new(),
        })
    }

    /// Returns the key that authenticates bootstrap messages.
    pub(crate) fn key(&self) -> &JoinKey {
        &self.key
    }

    /// The keys that this node tries on its peers.
    fn keys(&self) -> Vec<JoinKey> {
        let keys = [&self.key].into_iter().chain(&self.secret_key);
        keys.cloned().collect()
    }

    /// Returns the decision, if this node knows it.
    pub(crate) fn decision(&self) -> Option<BootstrapDecision> {
        match &self.state.lock().0 {
            BootstrapState::Decided(decision) => Some(decision.clone()),
            BootstrapState::Voting(_) | BootstrapState::AwaitingSecret(_) => None,
        }
    }

    /// Records the decision and deletes the acceptor state, which formatted drives make
    /// unnecessary.
    pub(crate) fn finish(&self, decision: BootstrapDecision, topology: &Arc<Topology>) {
        *self.topology.lock() = Arc::downgrade(topology);
        let mut state = self.state.lock();
        state.0 = BootstrapState::Decided(decision);
        state.1.remove_files();
    }

    /// Returns the newest registry that this node knows.
    pub(crate) fn registry(&self) -> Registry {
        let topology = self.topology.lock().upgrade();
        topology
            .as_ref()
            .map_or(&self.registry, |open| open.registry())
            .clone()
    }

    /// Returns whether another node of the deployment has this address.
    fn is_peer(&self, address: &str) -> bool {
        let topology = self.topology.lock().upgrade();
        let nodes = topology.map_or_else(|| self.nodes.clone(), |open| open.addresses());
        self.nodes
            .get(&self.node_id)
            .is_none_or(|own| own != address)
            && nodes.values().any(|known| known == address)
    }

    fn hello(&self) -> Hello {
        let deployment = match &self.state.lock().0 {
            BootstrapState::Decided(decision) => Some(decision.deployment()),
            BootstrapState::AwaitingSecret(deployment) => Some(*deployment),
            BootstrapState::Voting(_) => None,
        };
        Hello {
            deployment: deployment.map(DeploymentId::to_bytes),
            from: self.node_id.as_u64(),
            drives: self.drives.clone(),
            clock_ms: clock_ms(),
        }
    }

    fn encode_request(&self, request: JoinRequest) -> Vec<u8> {
        let message = JoinMessage {
            hello: self.hello(),
            request,
            address: self.nodes.get(&self.node_id).cloned().unwrap_or_default(),
            token: self.token,
        };
        BootstrapRequest::Join(Box::new(message)).encode()
    }

    /// Handles a peer's request. Promises are durable before the response is returned.
    ///
    /// If `may_release` returns false, the response names the deployment but omits its secret.
    pub(crate) async fn handle_request(
        self: Arc<Self>,
        message: JoinMessage,
        caller: &JoinCaller,
        may_release: impl Fn(&BootstrapDecision) -> bool,
        log: &JoinLog,
    ) -> JoinResponse {
        if let JoinRequest::ConfirmJoin(token) = message.request {
            return self.confirm_join(token);
        }
        let address = message.address.clone();
        if let Some(local) = self.check_hello(&message.hello, &address) {
            log.record_denial(caller, &address, Denial::ConfigurationDiffers);
            return JoinResponse::Mismatch(local);
        }
        if let JoinRequest::ListIntactDrives = message.request {
            return self.list_intact_drives(&message.hello).await;
        }
        let mut shares = None;
        match &self.state.lock().0 {
            BootstrapState::Decided(decision) if !may_release(decision) => {
                return JoinResponse::MemberOf(decision.deployment().to_bytes());
            }
            BootstrapState::AwaitingSecret(deployment) => {
                let exchange = self.share_exchange.get();
                shares = exchange.and_then(|exchange| exchange.shares_for(&message));
                if shares.is_none() {
                    return JoinResponse::MemberOf(deployment.to_bytes());
                }
            }
            BootstrapState::Voting(_) if matches!(message.request, JoinRequest::GetDecision) => {
                return JoinResponse::Unknown;
            }
            BootstrapState::Decided(_) | BootstrapState::Voting(_) => {}
        }
        match self.verify_joining(&message, &caller.key).await {
            Ok(true) => {}
            Ok(false) => return JoinResponse::Unknown,
            Err(denial) => {
                log.record_denial(caller, &address, denial);
                return JoinResponse::Denied(denial, self.hello().deployment);
            }
        }
        if let Some(shares) = shares {
            log.record_share_release(caller, &address);
            return JoinResponse::Shares(shares);
        }
        // Voting writes to disk.
        let response = spawn_blocking(move || self.reply(message)).await;
        match response.unwrap_or(JoinResponse::Unknown) {
            JoinResponse::Decided(decision) if !may_release(&decision) => {
                JoinResponse::MemberOf(decision.deployment().to_bytes())
            }
            response @ (JoinResponse::Decided(_) | JoinResponse::Promised(_, Some(_))) => {
                log.record_release(caller, &address);
                response
            }
            response => response,
        }
    }

    /// Checks that a request comes from the process at a configured address. Returns whether that
    /// process still awaits the response.
    async fn verify_joining(&self, message: &JoinMessage, key: &JoinKey) -> Result<bool, Denial> {
        // By address: a node with empty drives may not know its number yet.
        if !self.is_peer(&message.address) {
            return Err(Denial::NotConfigured);
        }
        if key.is_cluster_secret() {
            // The caller has the secret already, and lacks only the deployment's ID and registry.
            return Ok(true);
        }
        let request = self.encode_request(JoinRequest::ConfirmJoin(message.token));
        let address = &message.address;
        let keys = std::slice::from_ref(key);
        let callback = rpc::join::call(JOIN_ALPN, address, keys, &request, CALLBACK_TIMEOUT);
        let Ok(Ok(response)) = timeout(CALLBACK_TIMEOUT, callback).await else {
            return Err(Denial::Unreachable);
        };
        match JoinResponse::decode(&response) {
            Some(JoinResponse::Joining) => Ok(true),
            Some(JoinResponse::Joined) => Ok(false),
            _ => Err(Denial::NotJoining),
        }
    }

    /// Returns this node's intact drives, or none if `caller` belongs to another deployment.
    async fn list_intact_drives(&self, caller: &Hello) -> JoinResponse {
        if caller.deployment != self.hello().deployment {
            return JoinResponse::IntactDrives(Vec::new(), String::new());
        }
        let layout = self.encode_current_layout().await.unwrap_or_default();
        let topology = self.topology.lock().upgrade();
        let drives =
            topology.map_or_else(|| self.unopened_drives.clone(), |open| open.intact_drives());
        JoinResponse::IntactDrives(drives, layout)
    }

    /// Returns the layout as JSON, unless it may be outdated, as after a restore.
    async fn encode_current_layout(&self) -> Option<String> {
        let cluster_state = self.cluster_state.lock().upgrade()?;
        timeout(LAYOUT_TIMEOUT, cluster_state.barrier())
            .await
            .ok()?
            .ok()?;
        let state = cluster_state.view();
        serde_json::to_string(&state.layout)
            .ok()
            .filter(|_| state.layout.width > 0 && !state.may_lack_drives())
    }

    fn confirm_join(&self, token: [u8; 32]) -> JoinResponse {
        // `Hash` compares in constant time.
        if blake3::Hash::from_bytes(token) != self.token {
            return JoinResponse::Unknown;
        }
        if self.is_joining.load(Ordering::Acquire) {
            JoinResponse::Joining
        } else {
            JoinResponse::Joined
        }
    }

    /// Returns this node's [`Hello`] if the peer's is incompatible with it.
    fn check_hello(&self, other: &Hello, peer: &str) -> Option<Hello> {
        let mut local = self.hello();
        // The registry overrides the arguments of its nodes. Any other node must wait to be added.
        let is_tolerated = if self.is_peer(peer) {
            self.registry().edits > 0
        } else {
            local.shares_drives(other)
        };
        if local.deployment.is_some() && (is_tolerated || local.is_nested_with(other)) {
            local.drives.clone_from(&other.drives);
        }
        let reason = local.difference(other)?;
        tracing::error!(peer, %reason, "peer cannot join: its drive list or clock does not match this node's");
        Some(local)
    }

    fn reply(&self, message: JoinMessage) -> JoinResponse {
        let registry = self.registry();
        let topology = self.topology.lock().upgrade();
        let history = topology.map(|open| open.cipher.history());
        match &self.state.lock().0 {
            BootstrapState::Decided(decision) => {
                let mut decision = decision.clone();
                if let Some(history) = history.filter(SecretHistory::is_rotated) {
                    let Ok(record) = history.encrypt() else {
                        return JoinResponse::Unknown;
                    };
                    decision.secret = *history.current().bytes();
                    decision.history = hex::encode(record);
                }
                if registry.version()
                    > Registry::parse(&decision.registry)
                        .unwrap_or_default()
                        .version()
                {
                    decision.registry = registry.to_json();
                }
                return JoinResponse::Decided(decision);
            }
            BootstrapState::AwaitingSecret(deployment) => {
                return JoinResponse::MemberOf(deployment.to_bytes());
            }
            BootstrapState::Voting(_) => {}
        }
        let vote = message
            .request
            .into_paxos()
            .map(|request| self.vote(&request));
        match vote {
            Some(Ok(Some(vote))) => vote.into(),
            Some(Err(error)) => {
                tracing::error!(%error, "failed to persist the bootstrap state; not voting");
                JoinResponse::Unknown
            }
            Some(Ok(None)) | None => JoinResponse::Unknown,
        }
    }

    /// Applies a request to the local acceptor and persists it. Returns `None` if this node is not
    /// voting.
    fn vote(
        &self,
        request: &PaxosRequest<BootstrapDecision>,
    ) -> Result<Option<Vote<BootstrapDecision>>, std::io::Error> {
        if !self.voters.contains(&self.node_id) {
            return Ok(None);
        }
        let mut state = self.state.lock();
        let (BootstrapState::Voting(acceptor), storage) = &mut *state else {
            return Ok(None);
        };
        let mut next = acceptor.clone();
        let vote = next.handle(request);
        if next != *acceptor {
            storage.save_acceptor(&next)?;
            *acceptor = next;
        }
        Ok(Some(vote))
    }

    /// Learns the deployment from a peer, or proposes a new one if none exists. Waits indefinitely
    /// for a majority of the voters.
    pub(crate) async fn run(
        &self,
        proposal: BootstrapDecision,
    ) -> Result<BootstrapDecision, BootstrapError> {
        let voters = &self.voters;
        let needed = voters.len() / 2 + 1;
        let mut proposer = Proposer::new(self.node_id, voters.clone(), proposal);
        let mut log_timer = WaitLogTimer::new();
        self.is_joining.store(true, Ordering::Release);
        // Stays set if the existing nodes stop, for example to restart with wider arguments.
        let mut is_newcomer = self.registry.revision > 0;
        let mut majority_since = None;
        let exchange = self.share_exchange.get();
        loop {
            let mut peer_deployments = BTreeMap::new();
            let mut denials = Vec::new();
            let on_response = |node: NodeId, response: JoinResponse| {
                if let (JoinResponse::Shares(shares), Some(exchange)) = (&response, exchange) {
                    exchange.receive(node, shares);
                }
                if let JoinResponse::Denied(denial, _) = response {
                    denials.push((node, denial));
                }
                if let JoinResponse::MemberOf(deployment)
                | JoinResponse::Denied(_, Some(deployment)) = response
                {
                    peer_deployments.insert(node, DeploymentId::from_bytes(deployment));
                }
                None::<BootstrapDecision>
            };
            let outcome = self
                .broadcast(&JoinRequest::GetDecision, on_response)
                .await?;
            is_newcomer |= denials.iter().any(|(node, denial)| {
                *denial == Denial::NotConfigured && peer_deployments.contains_key(node)
            });
            let has_responded =
                |node: &NodeId| *node == self.node_id || outcome.responded.contains(node);
            let responding = voters.iter().filter(|node| has_responded(node)).count();
            majority_since =
                (responding >= needed).then(|| majority_since.unwrap_or_else(Instant::now));
            let awaits_first_node = !voters.first().is_some_and(has_responded)
                && majority_since.is_none_or(|since: Instant| since.elapsed() < FIRST_NODE_TIMEOUT);
            let decided = match outcome.decided.or(self.decision()) {
                Some(decision) => Some(decision),
                None if let Some(exchange) = exchange => exchange.recover().await,
                None if voters.contains(&self.node_id)
                    && !is_newcomer
                    && !awaits_first_node
                    && outcome.inconclusive.is_empty() =>
                {
                    self.attempt(&mut proposer, &peer_deployments).await?
                }
                None => None,
            };
            if let Some(decision) = decided {
                self.is_joining.store(false, Ordering::Release);
                let mut state = self.state.lock();
                state.1.save_decision(&decision);
                state.0 = BootstrapState::Decided(decision.clone());
                return Ok(decision);
            }
            if log_timer.is_due() {
                self.log_join_failures(denials, &peer_deployments);
                for node in &outcome.inconclusive {
                    tracing::warn!(
                        peer = self.nodes.get(node),
                        "peer responds too slowly or rejects this node's credential, and may \
                         belong to a deployment; no new deployment is created while that peer runs"
                    );
                }

                let unreachable = format_addresses(&self.nodes, |node| {
                    voters.contains(node) && !has_responded(node)
                });

                let has_deployment = self.hello().deployment.is_some();
                if let Some(exchange) = exchange {
                    exchange.log_shortfall(&unreachable);
                } else if has_deployment && responding >= needed {
                    tracing::info!(
                        responding,
                        unreachable,
                        "waiting for this node's drives, or for a node that can admit it"
                    );
                } else if is_newcomer && peer_deployments.is_empty() && !has_deployment {
                    tracing::warn!(
                        unreachable,
                        "the nodes of an existing deployment no longer respond; start them, or \
                         restart this node to create a new one"
                    );
                } else if responding < needed {
                    tracing::info!(responding, needed, unreachable, "waiting for more nodes");
                } else if awaits_first_node {
                    tracing::warn!(
                        unreachable,
                        seconds = FIRST_NODE_TIMEOUT.as_secs(),
                        "waiting for the first node before creating a new deployment; if that node \
                         has data, start it now or stop this one"
                    );
                } else {
                    tracing::info!(
                        responding,
                        unreachable,
                        "waiting for the responding nodes to agree on a deployment"
                    );
                }
            }
            let jitter = u64::from_be_bytes(random()?) % BACKOFF_JITTER_MS;
            sleep(Duration::from_millis(BACKOFF_MIN_MS + jitter)).await;
        }
    }

    /// Waits until the drives whose index this node has lost can be rebuilt from the others.
    ///
    /// If a mistake empties the metadata directories of more nodes than the parity covers, they all
    /// wait and their drives stay unchanged.
    pub(crate) async fn wait_for_rebuild_sources(
        &self,
        discovery: &DriveDiscovery,
    ) -> Result<(), BootstrapError> {
        let mut log_timer = WaitLogTimer::new();
        loop {
            let mut intact = BTreeSet::new();
            let mut layout = None;
            let on_response = |_, response| {
                if let JoinResponse::IntactDrives(drives, current) = response {
                    intact.extend(drives);
                    layout = serde_json::from_str(&current).ok().or(layout.take());
                }
                None::<BootstrapDecision>
            };
            self.broadcast(&JoinRequest::ListIntactDrives, on_response)
                .await?;
            let Some(shortage) = discovery.find_source_shortage(&intact, layout.as_ref()) else {
                return Ok(());
            };
            if log_timer.is_due() {
                tracing::warn!(
                    is_layout_known = layout.is_some(),
                    intact = shortage.intact,
                    needed = shortage.needed,
                    "too few drives are intact to rebuild this node's lost metadata; start the \
                     other nodes, or mount the original metadata directory"
                );
            }
            sleep(Duration::from_millis(BACKOFF_MIN_MS + BACKOFF_JITTER_MS)).await;
        }
    }

    fn log_wrong_key(&self, node: NodeId) {
        tracing::error!(
            peer = self.nodes.get(&node),
            "peer has a different root credential or cluster secret; configure the current root \
             credential, or copy cluster-secret into SARSEN_STATE_DIR if the node CA was never \
             rotated"
        );
    }

    /// Logs why this node cannot join an existing deployment yet.
    fn log_join_failures(
        &self,
        denials: Vec<(NodeId, Denial)>,
        peer_deployments: &BTreeMap<NodeId, DeploymentId>,
    ) {
        // A node with drives of the deployment needs only its secret, and must not start over.
        if let BootstrapState::AwaitingSecret(deployment) = self.state.lock().0
            && self.share_exchange.get().is_none()
        {
            tracing::warn!(
                %deployment,
                record = self.record_path.as_ref().and_then(|path| path.to_str()),
                "this node lacks the drives or the cluster secret of its deployment and will not \
                 create another; mount the drives, restore the secret or start an intact node; \
                 to start over with empty drives, remove the record on every node"
            );
        }
        if denials
            .iter()
            .any(|(_, denial)| *denial == Denial::NotConfigured)
        {
            tracing::warn!("{NOT_REGISTERED_HINT}");
        }
        for (node, reason) in denials {
            let peer = self.nodes.get(&node);
            tracing::warn!(peer, %reason, "a peer denied this node's request to join");
        }
        for (node, deployment) in peer_deployments {
            tracing::warn!(
                peer = self.nodes.get(node),
                %deployment,
                "waiting to join an existing deployment: the peer cannot admit this node yet"
            );
        }
    }

    /// Runs one Paxos ballot. If peers already have drives of a deployment, only that deployment
    /// may be chosen, which completes an interrupted bootstrap.
    async fn attempt(
        &self,
        proposer: &mut Proposer<BootstrapDecision>,
        peer_deployments: &BTreeMap<NodeId, DeploymentId>,
    ) -> Result<Option<BootstrapDecision>, BootstrapError> {
        let mut request = {
            let mut state = self.state.lock();
            let (BootstrapState::Voting(local), storage) = &mut *state else {
                return Ok(None);
            };
            let request = proposer.start_round(local);
            storage.save_acceptor(local)?;
            request
        };
        loop {
            if let PaxosRequest::Accept(_, decision) = &request
                && peer_deployments
                    .values()
                    .any(|deployment| *deployment != decision.deployment())
            {
                return Ok(None);
            }
            let local = self.vote(&request)?;
            let mut step = local.map_or(ProposerAction::Wait, |vote| {
                proposer.handle_response(self.node_id, vote)
            });
            if step == ProposerAction::Wait {
                let on_response = |from, response: JoinResponse| match proposer
                    .handle_response(from, response.into_vote()?)
                {
                    ProposerAction::Wait => None,
                    step => Some(step),
                };
                let outcome = self.broadcast(&request.clone().into(), on_response).await?;
                step = outcome.decided.unwrap_or(ProposerAction::Preempted);
            }
            match step {
                ProposerAction::Broadcast(next) => request = next,
                ProposerAction::Chosen(decision) => return Ok(Some(decision)),
                ProposerAction::Wait | ProposerAction::Preempted => return Ok(None),
            }
        }
    }

    /// Sends a request to all peers concurrently. Returns early when a peer reports the decision or
    /// `on_response` returns a result.
    async fn broadcast<T: From<BootstrapDecision>>(
        &self,
        request: &JoinRequest,
        mut on_response: impl FnMut(NodeId, JoinResponse) -> Option<T>,
    ) -> Result<RoundOutcome<T>, BootstrapError> {
        let message = &self.encode_request(request.clone());
        let peers = self.nodes.iter().filter(|(node, _)| **node != self.node_id);
        let mut pending: FuturesUnordered<_> = peers
            .map(|(node, address)| async move {
                let response =
                    rpc::join::call(JOIN_ALPN, address, &self.keys(), message, RESPONSE_TIMEOUT)
                        .await;
                (*node, response.map(|bytes| JoinResponse::decode(&bytes)))
            })
            .collect();
        let peers = pending.len();
        let mut responded = BTreeSet::new();
        let mut differences = Vec::new();
        let mut inconclusive = BTreeSet::new();
        while let Some((node, response)) = pending.next().await {
            let response = match response {
                Ok(Some(response)) => response,
                // A slow node, or one that runs another release, may belong to a deployment.
                Ok(None) | Err(JoinError::NotReady | JoinError::Timeout) => {
                    inconclusive.insert(node);
                    JoinResponse::Unknown
                }
                Err(JoinError::WrongKey) => {
                    // It may be the last intact node. If it is an empty one with a wrong
                    // credential, it exits as soon as most nodes have rejected it.
                    inconclusive.insert(node);
                    differences.push(
                        "has a different root credential or cluster secret than its peers"
                            .to_owned(),
                    );
                    self.log_wrong_key(node);
                    continue;
                }
                Err(error) => {
                    tracing::debug!(%node, %error, "bootstrap request failed");
                    continue;
                }
            };
            responded.insert(node);
            let decided = match response {
                JoinResponse::Decided(decision) => Some(decision.into()),
                JoinResponse::Mismatch(other) => {
                    let local = self.hello();
                    if self.registry.deployment.is_empty() && local.lacks_data_dirs_of(&other) {
                        return Err(DiscoveryError::NoDataDirs.into());
                    }
                    let reason = local.difference(&other).unwrap_or_default();
                    let peer = self.nodes.get(&node);
                    tracing::error!(peer, %reason, "peer's drive list or clock does not match this node's");
                    // Such a peer is about to create them, and to restart.
                    if other.deployment.is_some() || !other.lacks_data_dirs_of(&local) {
                        differences.extend(other.difference(&local));
                    }
                    other.deployment.and_then(|deployment| {
                        on_response(node, JoinResponse::MemberOf(deployment))
                    })
                }
                response => on_response(node, response),
            };
            if decided.is_some() {
                return Ok(RoundOutcome {
                    decided,
                    responded,
                    inconclusive,
                });
            }
        }
        match differences.pop() {
            // Fail only if most peers disagree. Otherwise they may be the misconfigured ones.
            Some(reason) if differences.len() + 1 > peers / 2 => {
                Err(BootstrapError::ConfigMismatch(reason))
            }
            _ => Ok(RoundOutcome {
                decided: None,
                responded,
                inconclusive,
            }),
        }
    }
}
