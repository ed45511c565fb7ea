//! The RPC client for all other nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drive::Identity;
use futures_util::future::BoxFuture;
use parking_lot::RwLock;
use proto::forward::{ForwardCall, ForwardResponse};
use proto::mux_request::Op;
use proto::mux_response::Outcome;
use proto::{GossipMessage, Message, Method, ServiceMessage, admin, raft};
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout};
use tonic::{Code, Status};
use types::NodeId;

use crate::admissions::AdmittedDrives;
use crate::channel::{Channel, MESSAGE_LEN_MAX, as_not_sent};
use crate::channel_group::group_size;
use crate::credentials::Credentials;
use crate::drive_error::Interner;
use crate::node_client::PeerClient;
use crate::remote_drive::{DriveClient, RemoteDrive};
use crate::traffic::Traffic;
use crate::unary;

/// The reason why a call failed, which tells whether it may have been executed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The request was certainly not delivered.
    #[error("node unreachable: {0}")]
    Unreachable(String),
    /// The request was delivered, and certainly not executed.
    #[error("request rejected: {0}")]
    Rejected(String),
    /// The request may have been executed.
    #[error("no response: {0}")]
    NoResponse(String),
    /// The handler started the request and failed. It may have had an effect.
    #[error("{0}")]
    Failed(String),
}

impl CallError {
    fn new(status: &Status) -> Self {
        if let Some(unsent) = as_not_sent(status) {
            return Self::Unreachable(unsent.to_string());
        }
        match status.code() {
            // The server uses this code only for calls that it did not execute.
            Code::FailedPrecondition => Self::Rejected(status.message().to_owned()),
            Code::Aborted => Self::Failed(status.message().to_owned()),
            _ => Self::NoResponse(status.message().to_owned()),
        }
    }

    /// Converts the error of a handler to the status that its caller receives.
    pub(crate) fn into_status(self) -> Status {
        match self {
            Self::Unreachable(reason) | Self::Rejected(reason) => {
                Status::failed_precondition(reason)
            }
            Self::NoResponse(reason) => Status::unknown(reason),
            Self::Failed(reason) => Status::aborted(reason),
        }
    }

    fn invalid_response() -> Self {
        Self::NoResponse("malformed response, possibly from an incompatible release".to_owned())
    }
}

/// A client for the other nodes, which maintains the connections to them.
pub struct Peers {
    local_node: NodeId,
    nodes: RwLock<BTreeMap<NodeId, Arc<PeerClient>>>,
    tls: Credentials,
    interner: Arc<Interner>,
    admissions: Arc<AdmittedDrives>,
}

impl Peers {
    /// Maximum size of a request or response message, in bytes.
    pub const CALL_LEN_MAX: usize = MESSAGE_LEN_MAX - 64;

    /// Starts connecting to all nodes except `local_node`. Addresses have the form `host:port`.
    ///
    /// Must be called within a Tokio runtime, which then drives the connections.
    pub fn new(
        local_node: NodeId,
        tls: Credentials,
        addresses: BTreeMap<NodeId, String>,
    ) -> Arc<Self> {
        let peers = Arc::new(Self {
            local_node,
            nodes: RwLock::default(),
            tls,
            interner: Arc::default(),
            admissions: Arc::default(),
        });
        peers.set_nodes(&addresses);
        peers
    }

    /// Connects to the nodes that are new, and drops those that are not listed.
    pub fn set_nodes(&self, addresses: &BTreeMap<NodeId, String>) {
        let mut nodes = self.nodes.write();
        nodes.retain(|id, _| addresses.contains_key(id));
        let others = addresses.iter().filter(|(id, _)| **id != self.local_node);
        // A known node keeps its size, because a drive must keep its session.
        let size = || {
            group_size(
                Handle::current().metrics().num_workers(),
                others.clone().count(),
            )
        };
        for (id, address) in others.clone() {
            nodes
                .entry(*id)
                .or_insert_with(|| PeerClient::new(*id, address, &self.tls, size()));
        }
    }

    fn client(&self, node: NodeId) -> Option<Arc<PeerClient>> {
        self.nodes.read().get(&node).cloned()
    }

    /// Calls a method of the `Raft` service, on the control connection.
    ///
    /// # Errors
    ///
    /// Fails if the request exceeds [`Peers::CALL_LEN_MAX`], or if the node is unreachable, returns
    /// an error or does not respond within `time_limit`.
    pub async fn call_raft(
        &self,
        to: NodeId,
        request: raft::Request,
        time_limit: Duration,
    ) -> Result<raft::Response, CallError> {
        let path = request.path();
        let call = self.call_unary(to, |node| &node.control, path, request.encode(), time_limit);
        raft::Response::decode(path, call.await?).ok_or_else(CallError::invalid_response)
    }

    /// Calls the method of the `NodeAdmin` service that takes this request.
    ///
    /// # Errors
    ///
    /// As for [`Peers::call_raft`].
    pub async fn call_admin<M: Method<admin::Request>>(
        &self,
        to: NodeId,
        request: M,
        time_limit: Duration,
    ) -> Result<M::Response, CallError> {
        let request: admin::Request = request.into();
        let path = request.path();
        let call = self.call_unary(
            to,
            |node| &node.calls.first,
            path,
            request.encode(),
            time_limit,
        );
        let response = admin::Response::decode(path, call.await?).and_then(M::extract_response);
        response.ok_or_else(CallError::invalid_response)
    }

    /// Sends a forwarded request once, in a batch with other requests to the node.
    ///
    /// # Errors
    ///
    /// As for [`Peers::call_raft`].
    pub async fn forward(
        &self,
        to: NodeId,
        call: Box<ForwardCall>,
        time_limit: Duration,
    ) -> Result<ForwardResponse, CallError> {
        let node = &self.check_call(to, call.encoded_len())?;
        let parts = timeout(time_limit, node.forward_session().call(Op::Forward(call))).await;
        let parts = parts.map_err(|_| CallError::NoResponse(timeout_reason(node, time_limit)))?;
        match parts.map_err(|status| CallError::new(&status))?.pop() {
            Some(Outcome::Forward(response)) => Ok(*response),
            _ => Err(CallError::invalid_response()),
        }
    }

    /// Sends a gossip message without waiting. It is dropped if it cannot be queued now.
    pub fn send_gossip(&self, to: NodeId, payload: Bytes) {
        if let Some(node) = self.client(to) {
            node.send_gossip(GossipMessage { payload });
        }
    }

    fn call_unary(
        &self,
        to: NodeId,
        channel: fn(&PeerClient) -> &Channel,
        path: &'static str,
        request: Bytes,
        time_limit: Duration,
    ) -> BoxFuture<'_, Result<Bytes, CallError>> {
        // Boxed so that the gRPC client is compiled in this crate, at its optimisation level.
        Box::pin(async move {
            let node = &self.check_call(to, request.len())?;
            let started = Instant::now();
            let connection = timeout(time_limit, channel(node).connection())
                .await
                .map_err(|_| CallError::Unreachable(timeout_reason(node, time_limit)))?
                .map_err(|unsent| CallError::Unreachable(unsent.to_string()))?;
            let remaining = time_limit.saturating_sub(started.elapsed());
            timeout(remaining, unary::call(connection, path, request))
                .await
                .map_err(|_| CallError::NoResponse(timeout_reason(node, time_limit)))?
                .map_err(|status| CallError::new(&status))
        })
    }

    /// Returns the client of a node, if a request of `len` bytes can be sent to it.
    fn check_call(&self, to: NodeId, len: usize) -> Result<Arc<PeerClient>, CallError> {
        let reason = match self.client(to) {
            Some(node) if len <= Self::CALL_LEN_MAX => return Ok(node),
            Some(_) => format!("a request of {len} bytes is too long"),
            None => format!("node {to} is not a known peer"),
        };
        Err(CallError::Unreachable(reason))
    }

    /// Whether a node is connected and responded to the last status poll.
    pub fn is_reachable(&self, node: NodeId) -> bool {
        let node = self.client(node);
        node.is_some_and(|node| node.is_connected() && node.round_trip.lock().is_some())
    }

    /// Returns how many packets to `node` the current control connection has lost.
    pub fn lost_packets(&self, node: NodeId) -> u32 {
        self.client(node)
            .map_or(0, |node| node.control.lost_packets())
    }

    /// Whether a peer is connected at its last address, because its name does not resolve.
    pub fn has_unresolved_names(&self) -> bool {
        self.nodes
            .read()
            .values()
            .any(|node| node.control.is_unresolved())
    }

    /// Returns the duration of each node's last status poll by address, or `None` if it failed.
    pub fn round_trip_times(&self) -> BTreeMap<String, Option<Duration>> {
        self.nodes
            .read()
            .values()
            .map(|node| (node.address.clone(), *node.round_trip.lock()))
            .collect()
    }

    /// Returns the totals of the connections to other nodes.
    pub fn traffic(&self) -> Traffic {
        let nodes = self.nodes.read();
        nodes.values().map(|peer| peer.traffic.read()).sum()
    }

    /// Returns the table of admitted drives. Any other remote drive is treated as offline.
    pub fn admissions(&self) -> &AdmittedDrives {
        &self.admissions
    }

    /// Returns the drive of `node` with the number in `expected`.
    ///
    /// The drive reports `expected` as its identity until the node first responds; pass a zero
    /// drive ID if it is unknown. Must be called within a Tokio runtime.
    pub fn drive(&self, node: NodeId, expected: Identity) -> Arc<RemoteDrive> {
        let known = self.client(node);
        // An unknown node gets an empty address, so its drives stay offline.
        let node = known.unwrap_or_else(|| PeerClient::new(node, "", &self.tls, 1));
        let interner = Arc::clone(&self.interner);
        let admissions = Arc::clone(&self.admissions);
        let inner = DriveClient::new(Arc::clone(&node), expected, interner, admissions);
        node.monitor_drive(&inner);
        Arc::new(RemoteDrive { inner })
    }
}

fn timeout_reason(node: &PeerClient, time_limit: Duration) -> String {
    let address = &node.address;
    let millis = time_limit.as_millis();
    format!("call to node {address} timed out after {millis} ms")
}
