//! How a new deployment comes to be: its nodes agree on its id and its secret, before there is a
//! ledger and before any drive is formatted.
//!
//! They know each other by the root credential alone, from which the key of these messages is
//! derived. A node that comes later, or lost its drives, hears from the others what was agreed.
//!
//! The root credential is not enough to obtain the secret or to vote. The recipient of such a
//! request connects back to the sender's configured address to confirm it (decision 0044).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use quorum::bootstrap::{Acceptor, PaxosRequest, PaxosResponse as Vote, Proposer, ProposerAction};
use rpc::{JOIN_ALPN, JoinError, JoinKey};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use types::{DeploymentId, NodeId};

use crate::cluster::acceptor_storage::AcceptorStorage;
use crate::cluster::join_log::{Denial, JoinCaller, JoinLog};
use crate::cluster::messages::{BootstrapDecision, Hello, JoinMessage, JoinRequest, JoinResponse};
use crate::cluster::status::clock_ms;
use crate::cluster::{ResolvedConfig, WaitLogTimer, format_addresses};
use crate::discovery::random;

/// How long another node may take to answer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the connection back to a joining node may take. Part of [`ANSWER_WITHIN`].
const CALLBACK_TIMEOUT: Duration = Duration::from_secs(2);
/// Between two attempts, so that one node can finish.
const BACKOFF_MIN_MS: u64 = 100;
const BACKOFF_JITTER_MS: u64 = 500;

/// Why this node cannot be part of the deployment that is named.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// Most others disagree on something that must be equal everywhere.
    #[error("this node {0}: it must be started as the others are")]
    ConfigMismatch(String),
    /// What was promised cannot be kept or read.
    #[error("a promise of this node cannot be kept: {0}")]
    Storage(#[from] std::io::Error),
    /// The operating system gives no randomness.
    #[error(transparent)]
    Discovery(#[from] crate::discovery::DiscoveryError),
}

/// What this node knows of its deployment.
enum BootstrapState {
    /// Nothing: it votes on what it will be.
    Voting(Acceptor<BootstrapDecision>),
    /// Its drives belong to one, and their secret is not known yet.
    AwaitingSecret(DeploymentId),
    /// Everything.
    Decided(BootstrapDecision),
}

/// This node's part in the founding. It answers the others as long as the process lives.
pub(crate) struct Bootstrapper {
    node_id: NodeId,
    nodes: BTreeMap<NodeId, String>,
    /// Those that decide: the nodes of the first pool. Others may be added to a deployment that they do not hear yet.
    voters: BTreeSet<NodeId>,
    /// The drives of all nodes, as they were named, pool by pool.
    drives: Vec<String>,
    key: JoinKey,
    /// The key of the cluster secret, if this node has one off its drives.
    secret_key: Option<JoinKey>,
    /// Identifies this process's requests. Only configured peers receive it.
    token: [u8; 32],
    /// Whether this node is waiting for its peers to name the deployment.
    is_joining: AtomicBool,
    state: Mutex<(BootstrapState, AcceptorStorage)>,
}

/// What the others say to a question.
struct RoundOutcome<T> {
    /// What led to an end.
    decided: Option<T>,
    /// Who answered until then.
    responded: BTreeSet<NodeId>,
    /// Running nodes that timed out or rejected this node's keys, and so may belong to a deployment.
    inconclusive: BTreeSet<NodeId>,
}

impl Bootstrapper {
    /// A node that goes on with what it promised. `belongs` is the deployment of its drives, if they have one.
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
            node_id: node_config.node_id,
            nodes: node_config.nodes.clone(),
            voters: node_config.bootstrap_voters(),
            drives: node_config.drives(),
            key,
            secret_key,
            token: random()?,
            is_joining: AtomicBool::new(false),
            state: Mutex::new((state, storage)),
        })
    }

    /// The key of the messages.
    pub(crate) fn key(&self) -> &JoinKey {
        &self.key
    }

    /// The keys that this node tries on its peers.
    fn keys(&self) -> Vec<JoinKey> {
        let keys = [&self.key].into_iter().chain(&self.secret_key);
        keys.cloned().collect()
    }

    /// What this node knows already.
    pub(crate) fn decision(&self) -> Option<BootstrapDecision> {
        match &self.state.lock().0 {
            BootstrapState::Decided(decision) => Some(decision.clone()),
            BootstrapState::Voting(_) | BootstrapState::AwaitingSecret(_) => None,
        }
    }

    /// The drives told what the deployment is, and nothing hangs on promises any more.
    pub(crate) fn finish(&self, decision: BootstrapDecision) {
        let mut state = self.state.lock();
        state.0 = BootstrapState::Decided(decision);
        state.1.remove_files();
    }

    /// Nodes have other numbers by now: those that come later are told.
    pub(crate) fn set_layout(&self, layout: &str) {
        if let BootstrapState::Decided(decision) = &mut self.state.lock().0 {
            layout.clone_into(&mut decision.layout);
        }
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
        serde_json::to_vec(&message).unwrap_or_default()
    }

    /// Answers another node. What is promised is durable before the answer leaves. Unless it `may_tell` the secret, it says only
    /// that there is a deployment.
    pub(crate) async fn handle_request(
        self: Arc<Self>,
        message: &[u8],
        caller: &JoinCaller,
        may_release: impl Fn(&BootstrapDecision) -> bool,
        log: &JoinLog,
    ) -> JoinResponse {
        let message = match serde_json::from_slice::<JoinMessage>(message) {
            Ok(message) => message,
            Err(error) => {
                tracing::warn!(%error, "a message of a node that joins cannot be read");
                return JoinResponse::Unknown;
            }
        };
        if let JoinRequest::ConfirmJoin(token) = message.request {
            return self.confirm_join(token);
        }
        let address = message.address.clone();
        if let Some(local) = self.check_hello(&message.hello) {
            log.record_denial(caller, &address, Denial::ConfigurationDiffers);
            return JoinResponse::Mismatch(local);
        }
        match &self.state.lock().0 {
            BootstrapState::Decided(decision) if !may_release(decision) => {
                return JoinResponse::MemberOf(decision.deployment().to_bytes());
            }
            BootstrapState::AwaitingSecret(deployment) => {
                return JoinResponse::MemberOf(deployment.to_bytes());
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
        // A promise is written to the disks.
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
        let mut peers = self.nodes.iter().filter(|(node, _)| **node != self.node_id);
        if !peers.any(|(_, address)| *address == message.address) {
            return Err(Denial::NotConfigured);
        }
        if key.is_cluster_secret() {
            // The caller has the secret already, and lacks only the deployment's ID and layout.
            return Ok(true);
        }
        let request = self.encode_request(JoinRequest::ConfirmJoin(message.token));
        let (address, keys) = (&message.address, std::slice::from_ref(key));
        let callback = rpc::join::call(JOIN_ALPN, address, keys, &request, CALLBACK_TIMEOUT);
        let Ok(Ok(response)) = timeout(CALLBACK_TIMEOUT, callback).await else {
            return Err(Denial::Unreachable);
        };
        match serde_json::from_slice(&response) {
            Ok(JoinResponse::Joining) => Ok(true),
            Ok(JoinResponse::Joined) => Ok(false),
            _ => Err(Denial::NotJoining),
        }
    }

    fn confirm_join(&self, token: [u8; 32]) -> JoinResponse {
        // `Hash` compares in constant time.
        if blake3::Hash::from_bytes(token) != self.token {
            return JoinResponse::Unknown;
        }
        match self.is_joining.load(Ordering::Acquire) {
            true => JoinResponse::Joining,
            false => JoinResponse::Joined,
        }
    }

    /// Returns this node's greeting if the other one is incompatible with it.
    fn check_hello(&self, other: &Hello) -> Option<Hello> {
        let mut local = self.hello();
        if local.deployment.is_some() && local.shares_pools(other) {
            local.drives.clone_from(&other.drives);
        }
        let (node, reason) = (other.from, local.difference(other)?);
        tracing::error!("node {node} {reason}: it cannot join");
        Some(local)
    }

    fn reply(&self, message: JoinMessage) -> JoinResponse {
        match &self.state.lock().0 {
            BootstrapState::Decided(decision) => return JoinResponse::Decided(decision.clone()),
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
                tracing::error!(%error, "a promise cannot be kept: this node does not vote");
                JoinResponse::Unknown
            }
            Some(Ok(None)) | None => JoinResponse::Unknown,
        }
    }

    /// This node's own vote, if it has one.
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

    /// Finds out what the deployment is, and takes part in deciding it where nobody knows. Waits for a
    /// majority of the nodes, however long that takes.
    pub(crate) async fn run(
        &self,
        proposal: BootstrapDecision,
    ) -> Result<BootstrapDecision, BootstrapError> {
        let voters = &self.voters;
        let needed = voters.len() / 2 + 1;
        let mut proposer = Proposer::new(self.node_id, voters.clone(), proposal);
        let mut log_timer = WaitLogTimer::new();
        self.is_joining.store(true, Ordering::Release);
        loop {
            let (mut peer_deployments, mut denials) = (BTreeMap::new(), Vec::new());
            let on_response = |node: NodeId, response: JoinResponse| {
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
            let decided = match outcome.decided.or(self.decision()) {
                Some(decision) => Some(decision),
                None if voters.contains(&self.node_id) && outcome.inconclusive.is_empty() => {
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
                if let BootstrapState::AwaitingSecret(deployment) = self.state.lock().0 {
                    tracing::warn!(
                        %deployment,
                        "this node lacks the drives or the cluster secret of its deployment and will not create another; mount the drives, restore the secret or start an intact node"
                    );
                }
                for (node, reason) in denials {
                    let peer = self.nodes.get(&node);
                    tracing::warn!(peer, %reason, "a peer denied this node's request to join");
                }
                for (node, deployment) in &peer_deployments {
                    tracing::warn!(
                        "node {node} belongs to deployment {deployment}, and cannot take this one in yet: no other is founded while it runs"
                    );
                }
                for node in &outcome.inconclusive {
                    tracing::warn!(
                        "node {node} responds too slowly or rejects this node's credential, and may belong to a deployment: no new deployment is created while it runs"
                    );
                }
                let response =
                    |node: &NodeId| *node == self.node_id || outcome.responded.contains(node);
                let unreachable =
                    format_addresses(&self.nodes, |node| voters.contains(node) && !response(node));
                let response = voters.iter().filter(|node| response(node)).count();
                tracing::info!(response, needed, unreachable, "waiting for more nodes");
            }
            let jitter = u64::from_be_bytes(random()?) % BACKOFF_JITTER_MS;
            sleep(Duration::from_millis(BACKOFF_MIN_MS + jitter)).await;
        }
    }

    /// One attempt to have something chosen. Where nodes have drives of a deployment, that may only be theirs: its
    /// founding may have been cut short.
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
                    .any(|it| *it != decision.deployment())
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

    /// Asks all others side by side, until one knows the deployment or `hear` comes to an end.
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
                (*node, response)
            })
            .collect();
        let peers = pending.len();
        let (mut responded, mut differences) = (BTreeSet::new(), Vec::new());
        let mut inconclusive = BTreeSet::new();
        while let Some((node, response)) = pending.next().await {
            let response = match response {
                Ok(response) => serde_json::from_slice(&response).unwrap_or(JoinResponse::Unknown),
                // A slow node is running, and may belong to a deployment.
                Err(JoinError::NotReady | JoinError::Timeout) => {
                    inconclusive.insert(node);
                    JoinResponse::Unknown
                }
                Err(JoinError::WrongKey) => {
                    // It may be the last intact node. If it is an empty one with a wrong
                    // credential, it exits as soon as most nodes have rejected it.
                    inconclusive.insert(node);
                    differences.push(
                        "has another root credential or cluster secret than the others".to_owned(),
                    );
                    tracing::error!(
                        "node {node} has another root credential or cluster secret than this one; configure the current root credential, or copy cluster-secret into SARSEN_STATE_DIR if the node CA was never rotated"
                    );
                    continue;
                }
                Err(error) => {
                    tracing::debug!(%node, %error, "a node does not answer");
                    continue;
                }
            };
            responded.insert(node);
            let decided = match response {
                JoinResponse::Decided(decision) => Some(decision.into()),
                JoinResponse::Mismatch(other) => {
                    let local = self.hello();
                    let reason = local.difference(&other).unwrap_or_default();
                    tracing::error!("node {node} {reason}");
                    differences.extend(other.difference(&local));
                    other
                        .deployment
                        .and_then(|it| on_response(node, JoinResponse::MemberOf(it)))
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
            // One that stands alone is wrong; one that differs from a single other may be right.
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
