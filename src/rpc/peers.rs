//! The RPC client for all other nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drive::Identity;
use tokio::time::timeout;
use tonic::{Code, Response, Status};
use types::{NodeId, RequestId};

use crate::admissions::AdmittedDrives;
use crate::channel::{MESSAGE_LEN_MAX, as_not_sent};
use crate::credentials::Credentials;
use crate::drive_error::Interner;
use crate::mux_client::not_sent_status;
use crate::node_client::PeerClient;
use crate::proto::CallRequest;
use crate::proto::mux_request::Op;
use crate::proto::mux_response::Outcome;
use crate::remote_drive::{DriveClient, RemoteDrive};
use crate::server::Service;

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
}

impl CallError {
    fn new(status: &Status) -> Self {
        if let Some(unsent) = as_not_sent(status) {
            return Self::Unreachable(unsent.to_string());
        }
        match status.code() {
            // The server uses this code only for calls that it did not execute.
            Code::FailedPrecondition => Self::Rejected(status.message().to_owned()),
            _ => Self::NoResponse(status.message().to_owned()),
        }
    }
}

/// A client for the other nodes, which maintains the connections to them.
pub struct Peers {
    nodes: BTreeMap<NodeId, Arc<PeerClient>>,
    tls: Credentials,
    interner: Arc<Interner>,
    admissions: Arc<AdmittedDrives>,
}

impl Peers {
    /// Maximum size of a request or response body, in bytes.
    pub const CALL_LEN_MAX: usize = MESSAGE_LEN_MAX - 64;

    /// Starts connecting to all nodes except `local_node`. Addresses have the form `host:port`.
    ///
    /// Must be called within a Tokio runtime, which then drives the connections.
    pub fn new(
        local_node: NodeId,
        tls: Credentials,
        addresses: BTreeMap<NodeId, String>,
    ) -> Arc<Self> {
        let others = addresses.iter().filter(|(id, _)| **id != local_node);
        let nodes = others.map(|(id, address)| (*id, PeerClient::new(*id, address, &tls)));
        Arc::new(Self {
            nodes: nodes.collect(),
            tls,
            interner: Arc::default(),
            admissions: Arc::default(),
        })
    }

    /// Calls a service of another node. Request and response are limited to
    /// [`Peers::CALL_LEN_MAX`].
    ///
    /// # Errors
    ///
    /// Fails if the node is unreachable, rejects the call or does not respond within `time_limit`.
    pub async fn call(
        &self,
        to: NodeId,
        service: Service,
        request: Bytes,
        time_limit: Duration,
    ) -> Result<Bytes, CallError> {
        self.call_with_request_id(None, to, service, request, time_limit)
            .await
    }

    /// Like [`Peers::call`], and passes on the ID of the client request for the other node's logs
    /// (see [`RpcHandler::span`](crate::RpcHandler::span)).
    pub async fn call_with_request_id(
        &self,
        request_id: Option<RequestId>,
        to: NodeId,
        service: Service,
        request: Bytes,
        time_limit: Duration,
    ) -> Result<Bytes, CallError> {
        let node = self.nodes.get(&to);
        let node =
            node.ok_or_else(|| CallError::Unreachable(format!("node {to} is not a known peer")))?;
        if request.len() > Self::CALL_LEN_MAX {
            let reason = format!("a request of {} bytes is too long", request.len());
            return Err(CallError::Unreachable(reason));
        }
        let request = CallRequest {
            service: service.number(),
            body: request,
            request_id: request_id.map(RequestId::as_u64),
        };
        let mut connected = false;
        let call = async {
            // These calls are frequent and less urgent than Raft heartbeats, so they are batched.
            if matches!(service, Service::Store | Service::Relay) {
                connected = true;
                return match node.call(Op::Call(request)).await?.pop() {
                    Some(Outcome::Call(response)) => Ok(response),
                    _ => Err(Status::unknown("unexpected response type")),
                };
            }
            let channel = match service {
                Service::ClusterState => &node.control,
                _ => &node.calls,
            };
            let mut client = channel.client().await.map_err(not_sent_status)?;
            connected = true;
            client.call(request).await.map(Response::into_inner)
        };
        match timeout(time_limit, call).await {
            Ok(Ok(response)) => Ok(response.body),
            Ok(Err(status)) => Err(CallError::new(&status)),
            Err(_) => {
                let reason = format!(
                    "call to node {to} timed out after {} ms",
                    time_limit.as_millis()
                );
                Err(match connected {
                    true => CallError::NoResponse(reason),
                    false => CallError::Unreachable(reason),
                })
            }
        }
    }

    /// Sends a message without waiting. It is dropped if it cannot be queued now.
    pub fn send_one_way(&self, to: NodeId, service: Service, body: Bytes) {
        if let Some(node) = self.nodes.get(&to) {
            let service = service.number();
            node.send_one_way(CallRequest {
                service,
                body,
                request_id: None,
            });
        }
    }

    /// Whether a node is connected and responded to the last status poll.
    pub fn is_reachable(&self, node: NodeId) -> bool {
        let node = self.nodes.get(&node);
        node.is_some_and(|node| node.calls.is_up() && node.round_trip.lock().is_some())
    }

    /// Returns the duration of each node's last status poll by address, or `None` if it failed.
    pub fn round_trip_times(&self) -> BTreeMap<String, Option<Duration>> {
        self.nodes
            .values()
            .map(|node| (node.address.clone(), *node.round_trip.lock()))
            .collect()
    }

    /// Returns the table of admitted drives. Any other remote drive is treated as offline.
    pub fn admissions(&self) -> &AdmittedDrives {
        &self.admissions
    }

    /// Returns the drive of `node` at the position in `expected`.
    ///
    /// The drive reports `expected` as its identity until the node first responds; pass a zero
    /// drive ID if it is unknown. Must be called within a Tokio runtime.
    pub fn drive(&self, node: NodeId, expected: Identity) -> Arc<RemoteDrive> {
        let known = self.nodes.get(&node).cloned();
        // An unknown node gets an empty address, so its drives stay offline.
        let node = known.unwrap_or_else(|| PeerClient::new(node, "", &self.tls));
        let (interner, admissions) = (Arc::clone(&self.interner), Arc::clone(&self.admissions));
        let inner = DriveClient::new(Arc::clone(&node), expected, interner, admissions);
        node.monitor_drive(&inner);
        Arc::new(RemoteDrive { inner })
    }
}
