//! Asks the other nodes for the deployment, and proposes a new one if they have none.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use node_drives::discovery::DriveDiscovery;
use node_drives::error::{DiscoveryError, random};
use quorum::bootstrap::{PaxosRequest, Proposer, ProposerAction};
use rpc::{JOIN_ALPN, JoinError, JoinKey};
use tokio::time::{Instant, sleep};
use types::{DeploymentId, NodeId};

use super::{BootstrapState, Bootstrapper, NOT_REGISTERED_HINT};
use crate::error::BootstrapError;
use crate::join_log::Denial;
use crate::messages::{BootstrapDecision, JoinRequest, JoinResponse};
use crate::waiting::{WaitLogTimer, format_addresses};

/// Time limit for a peer's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a majority of empty nodes waits for the first node. If the arguments were widened, that
/// node has the data, and may be restarting.
const FIRST_NODE_TIMEOUT: Duration = Duration::from_secs(30);
/// Randomized backoff between attempts, so that one of several proposers can finish.
const BACKOFF_MIN_MS: u64 = 100;
const BACKOFF_JITTER_MS: u64 = 500;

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

    /// The keys that this node tries on its peers.
    fn keys(&self) -> Vec<JoinKey> {
        let keys = [&self.key].into_iter().chain(&self.secret_key);
        keys.cloned().collect()
    }
}
