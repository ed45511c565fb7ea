//! Bootstraps a deployment: the nodes agree on its ID and secret with single-decree Paxos, before
//! Raft starts and before any drive is formatted.
//!
//! Messages are authenticated with a key derived from the root credential. A node that starts
//! later, or has lost its drives, learns the decision from its peers.
//!
//! The root credential is not enough to obtain the secret or to vote. The recipient of such a
//! request connects back to the sender's configured address to confirm it.

mod requester;
mod responder;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock, Weak};

use cluster_state::ClusterState;
use node_drives::error::random;
use node_drives::registry::Registry;
use node_drives::resolved_config::ResolvedConfig;
use node_drives::topology::Topology;
use parking_lot::Mutex;
use quorum::bootstrap::{Acceptor, PaxosRequest, PaxosResponse as Vote};
use rpc::JoinKey;
use server_host::clock_ms;
use types::{DeploymentId, DriveNumber, NodeId};

use crate::acceptor_storage::AcceptorStorage;
use crate::error::BootstrapError;
use crate::messages::{BootstrapDecision, BootstrapRequest, Hello, JoinMessage, JoinRequest};
use crate::share_exchange::ShareExchange;

/// The log message of a node that was started before the deployment knows it.
pub(crate) const NOT_REGISTERED_HINT: &str = "waiting for this node to be registered; run `sarsen admin layout add` with its drives, or restart the other nodes with the same arguments";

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
    pub(crate) unopened_drives: Vec<DriveNumber>,
    /// Set if this node has drives of a deployment, but not its secret.
    pub(crate) share_exchange: OnceLock<Arc<ShareExchange>>,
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

    fn hello(&self) -> Hello {
        let deployment = match &self.state.lock().0 {
            BootstrapState::Decided(decision) => Some(decision.deployment()),
            BootstrapState::AwaitingSecret(deployment) => Some(*deployment),
            BootstrapState::Voting(_) => None,
        };
        Hello {
            deployment: deployment.map(DeploymentId::to_bytes),
            from: self.node_id,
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
}
