//! Logs and audits each request for the cluster secret (`docs/internals/security.md`).

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rpc::{JoinError, JoinKey};
use tokio::time::Instant;

/// How often the same denial is recorded. A waiting node retries several times a second.
const DENIAL_REPEAT_INTERVAL: Duration = Duration::from_secs(60);
/// Denials that are remembered. Further ones are recorded every time.
const RECENT_DENIALS_MAX: usize = 1024;
/// Characters of a claimed address that are recorded.
const ADDRESS_LEN_MAX: usize = 300;

/// Why a caller with valid credentials does not get the cluster secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
pub(crate) enum Denial {
    #[error("the caller's address is not that of a peer in the drive arguments")]
    NotConfigured,
    #[error("the joining node's drive list or clock does not match that of the node it contacted")]
    ConfigurationDiffers,
    #[error("the connection back to the caller's configured address failed")]
    Unreachable,
    #[error("the node at the configured address did not send this request")]
    NotJoining,
}

/// The authenticated sender of a join request.
pub struct JoinCaller {
    /// The source address of the connection.
    pub ip: String,
    /// The key that it authenticated with.
    pub key: JoinKey,
}

/// A request's source IP, claimed address and reason for denial, which is `None` if shares were sent.
type RequestKind = (String, String, Option<Denial>);

/// The node's audit log, and its throttle for failed authentications.
pub trait JoinMonitor: Send + Sync {
    /// Waits for the delay that earlier failures from this address have caused.
    fn delay_handshake(&self, from: IpAddr) -> BoxFuture<'_, ()>;

    /// Counts a failed handshake.
    fn record_failure(&self, from: IpAddr, error: &JoinError);

    /// Records the event `name` for a caller that claims to be the node at `node`.
    fn audit(&self, name: &'static str, caller: &JoinCaller, node: &str, error: Option<String>);
}

/// Records requests for the cluster secret.
pub(crate) struct JoinLog {
    pub(crate) monitor: Arc<dyn JoinMonitor>,
    /// When each kind of request was last recorded.
    recent_denials: Mutex<HashMap<RequestKind, Instant>>,
}

impl JoinLog {
    pub(crate) fn new(monitor: Arc<dyn JoinMonitor>) -> Self {
        Self {
            monitor,
            recent_denials: Mutex::default(),
        }
    }

    /// Records that the secret is being sent to the configured node at `node`.
    pub(crate) fn record_release(&self, caller: &JoinCaller, node: &str) {
        let from = caller.ip.as_str();
        tracing::warn!(node, from, "sending the cluster secret to a joining node");
        self.monitor.audit("ClusterSecretSent", caller, node, None);
    }

    /// Records that this node's shares of the secret are being sent to the configured node at `node`.
    pub(crate) fn record_share_release(&self, caller: &JoinCaller, node: &str) {
        if !self.is_repeated((caller.ip.clone(), node.to_owned(), None)) {
            let from = caller.ip.as_str();
            tracing::warn!(
                node,
                from,
                "sending shares of the cluster secret to a node that lacks it"
            );
            self.monitor
                .audit("ClusterSecretSharesSent", caller, node, None);
        }
    }

    /// Records that the node CA is being sent, encrypted with the cluster secret.
    pub(crate) fn record_ca_release(&self, caller: &JoinCaller) {
        tracing::warn!(
            from = caller.ip,
            "sending the node CA to a node that lacks it"
        );
        self.monitor.audit("NodeCaSent", caller, &caller.ip, None);
    }

    /// Records a denial for a caller that claims to be the node at `node`.
    pub(crate) fn record_denial(&self, caller: &JoinCaller, node: &str, denial: Denial) {
        let node: String = node.chars().take(ADDRESS_LEN_MAX).collect();
        if self.is_repeated((caller.ip.clone(), node.clone(), Some(denial))) {
            return;
        }
        let from = caller.ip.as_str();
        let reason = denial.to_string();
        tracing::warn!(
            node,
            from,
            reason,
            "denied a request for the cluster secret"
        );
        self.monitor
            .audit("ClusterSecretDenied", caller, &node, Some(reason));
    }

    fn is_repeated(&self, denial: (String, String, Option<Denial>)) -> bool {
        let mut recent = self.recent_denials.lock();
        recent.retain(|_, recorded| recorded.elapsed() < DENIAL_REPEAT_INTERVAL);
        let is_repeated = recent.contains_key(&denial);
        if !is_repeated && recent.len() < RECENT_DENIALS_MAX {
            recent.insert(denial, Instant::now());
        }
        is_repeated
    }
}
