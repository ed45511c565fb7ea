//! Reconstructs the cluster secret from the drives of several nodes, if no running node has it.
//!
//! Only a node that lacks the secret sends its shares, and only to a peer that could also request
//! the secret: one that has the same root credential and answers at a configured address.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use node_drives::discovery::DriveDiscovery;
use node_drives::error::Shortfall;
use node_drives::topology::{NodeShare, SecretCheck, read_node_shares, recover};
use parking_lot::Mutex;
use server_host::secret::Secret;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use types::{DeploymentId, NodeId};

use crate::messages::{BootstrapDecision, JoinMessage, JoinRequest};

/// How long a node keeps sending its shares after it has the secret. This covers a retry of each
/// waiting peer, which would otherwise have to wait until the node has read the cluster state.
const LINGER: Duration = Duration::from_secs(2);
/// The most shares that are accepted from a peer. It has a few, and more only during a change.
const SHARES_PER_PEER_MAX: usize = 64;

/// The shares of a node that lacks the cluster secret, and those that its peers have sent.
pub(crate) struct ShareExchange {
    deployment: DeploymentId,
    check: SecretCheck,
    password: Option<Secret>,
    local: Vec<NodeShare>,
    received: Mutex<BTreeMap<NodeId, Vec<NodeShare>>>,
    /// Whether shares have arrived since the last attempt.
    has_changed: AtomicBool,
    /// Why the last attempt failed.
    shortfall: Mutex<Shortfall>,
}

impl ShareExchange {
    /// Reads this node's shares from its drives. Blocks.
    pub(crate) fn new(discovery: &DriveDiscovery, deployment: DeploymentId) -> Self {
        let drives = discovery.deployment_drives();
        Self {
            deployment,
            check: discovery.secret_check(),
            password: discovery.secret_sources.password.clone(),
            local: read_node_shares(&drives),
            received: Mutex::default(),
            has_changed: AtomicBool::new(false),
            shortfall: Mutex::new(Shortfall::TooFewShares),
        }
    }

    /// Returns this node's shares, if `message` requests the secret of their deployment.
    pub(crate) fn shares_for(&self, message: &JoinMessage) -> Option<Bytes> {
        let is_wanted = matches!(message.request, JoinRequest::GetDecision)
            && message.hello.deployment == Some(self.deployment.to_bytes())
            && !self.local.is_empty();
        is_wanted.then(|| NodeShare::encode_all(&self.local).into())
    }

    /// Records the shares of a peer.
    pub(crate) fn receive(&self, node: NodeId, shares: &[u8]) {
        let mut shares = NodeShare::decode_all(shares);
        shares.truncate(SHARES_PER_PEER_MAX);
        let previous = self.received.lock().insert(node, shares.clone());
        (self.has_changed).fetch_or(previous != Some(shares), Ordering::Relaxed);
    }

    /// Returns the deployment with its secret, if the shares yield it.
    pub(crate) async fn recover(self: &Arc<Self>) -> Option<BootstrapDecision> {
        if !self.has_changed.swap(false, Ordering::Relaxed) {
            return None;
        }
        let exchange = Arc::clone(self);
        let recovered = spawn_blocking(move || {
            let mut shares = exchange.local.clone();
            shares.extend(exchange.received.lock().values().flatten().cloned());
            let password = exchange.password.as_ref().map(Secret::expose);
            recover(&shares, password, |secret| {
                exchange.check.open(secret).is_ok()
            })
        });
        match recovered.await.ok()? {
            Ok(secret) => {
                tracing::warn!("reconstructed the cluster secret from the drives of several nodes");
                sleep(LINGER).await;
                Some(BootstrapDecision::new(self.deployment, *secret.bytes()))
            }
            Err(shortfall) => {
                *self.shortfall.lock() = shortfall;
                None
            }
        }
    }

    /// Logs why the shares have not yielded the secret. `unreachable` names the silent nodes.
    pub(crate) fn log_shortfall(&self, unreachable: &str) {
        let reason = *self.shortfall.lock();
        let nodes = self.received.lock().len() + usize::from(!self.local.is_empty());
        // Clients see this line as the reason for the delay, so it does not mention the password.
        tracing::info!(
            unreachable,
            "waiting for the cluster secret, which is not in its state directory (see its log)"
        );
        tracing::error!(
            nodes,
            %reason,
            hint = reason.remedy(),
            "cannot reconstruct the cluster secret; waiting for more shares, or for a node that has \
             the secret in its state directory"
        );
    }
}
