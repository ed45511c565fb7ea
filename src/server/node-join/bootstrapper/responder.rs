//! Responds to the join requests of other nodes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster_state::SecretHistory;
use node_drives::registry::Registry;
use rpc::{JOIN_ALPN, JoinKey};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::{BootstrapState, Bootstrapper};
use crate::join_log::{Denial, JoinCaller, JoinLog};
use crate::messages::{BootstrapDecision, Hello, JoinMessage, JoinRequest, JoinResponse};

/// Time limit for the connection back to a joining node. Part of the caller's time limit.
const CALLBACK_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit for confirming that the local layout is current. Below the caller's.
const LAYOUT_TIMEOUT: Duration = Duration::from_secs(1);

impl Bootstrapper {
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

    /// Returns whether another node of the deployment has this address.
    fn is_peer(&self, address: &str) -> bool {
        let topology = self.topology.lock().upgrade();
        let nodes = topology.map_or_else(|| self.nodes.clone(), |open| open.addresses());
        self.nodes
            .get(&self.node_id)
            .is_none_or(|own| own != address)
            && nodes.values().any(|known| known == address)
    }
}
