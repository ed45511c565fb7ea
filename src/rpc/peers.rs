//! The calling side: the other nodes, and what may be asked of them.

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

/// What became of a call without an answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The other node surely did not hear it.
    #[error("not reached: {0}")]
    Unreachable(String),
    /// It was heard, and surely not done.
    #[error("refused: {0}")]
    Rejected(String),
    /// It may have been done.
    #[error("no answer: {0}")]
    NoResponse(String),
}

impl CallError {
    fn new(status: &Status) -> Self {
        if let Some(unsent) = as_not_sent(status) {
            return Self::Unreachable(unsent.to_string());
        }
        match status.code() {
            // Only a host says this, of a call that it does not begin.
            Code::FailedPrecondition => Self::Rejected(status.message().to_owned()),
            _ => Self::NoResponse(status.message().to_owned()),
        }
    }
}

/// The other nodes. Connections to them are kept up as long as this lives.
pub struct Peers {
    nodes: BTreeMap<NodeId, Arc<PeerClient>>,
    tls: Credentials,
    interner: Arc<Interner>,
    admissions: Arc<AdmittedDrives>,
}

impl Peers {
    /// The longest request, and the longest answer.
    pub const CALL_LEN_MAX: usize = MESSAGE_LEN_MAX - 64;

    /// Begins to connect to all nodes but `me`. An address is a host and a port. To be called within a
    /// runtime, which then carries the connections.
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

    /// Asks a service of another node, and waits that long for the answer. Neither may be longer than
    /// [`Peers::CALL_LEN_MAX`].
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

    /// The same for the request of a client, which the other node is told ([`Answers::span`](crate::Answers::span)).
    pub async fn call_with_request_id(
        &self,
        request_id: Option<RequestId>,
        to: NodeId,
        service: Service,
        request: Bytes,
        time_limit: Duration,
    ) -> Result<Bytes, CallError> {
        let node = self.nodes.get(&to);
        let node = node.ok_or_else(|| CallError::Unreachable(format!("{to} is no other node")))?;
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
            // There are many of these, and none is urgent as the ledger's heartbeats are.
            if matches!(service, Service::Store | Service::Relay) {
                connected = true;
                return match node.call(Op::Call(request)).await?.pop() {
                    Some(Outcome::Call(response)) => Ok(response),
                    _ => Err(Status::unknown("an answer to another question")),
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
                let reason = format!("nothing from node {to} in {} ms", time_limit.as_millis());
                Err(match connected {
                    true => CallError::NoResponse(reason),
                    false => CallError::Unreachable(reason),
                })
            }
        }
    }

    /// Tells a service of another node something, and never waits: what cannot be sent now is lost.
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

    /// Whether there is a connection to another node, and it answered when it was asked last.
    pub fn is_reachable(&self, node: NodeId) -> bool {
        let node = self.nodes.get(&node);
        node.is_some_and(|node| node.calls.is_up() && node.round_trip.lock().is_some())
    }

    /// How long each took to answer last, by its address; `None` if it did not.
    pub fn round_trip_times(&self) -> BTreeMap<String, Option<Duration>> {
        self.nodes
            .values()
            .map(|node| (node.address.clone(), *node.round_trip.lock()))
            .collect()
    }

    /// By what it knows which drives to believe.
    pub fn admissions(&self) -> &AdmittedDrives {
        &self.admissions
    }

    /// A drive of another node, by its seat. Its identity is `expected` until the node was heard; a
    /// drive id of zeros expects none. To be called within a runtime.
    pub fn drive(&self, node: NodeId, expected: Identity) -> Arc<RemoteDrive> {
        let known = self.nodes.get(&node).cloned();
        // A node without an address is never reached, and says so.
        let node = known.unwrap_or_else(|| PeerClient::new(node, "", &self.tls));
        let (interner, admissions) = (Arc::clone(&self.interner), Arc::clone(&self.admissions));
        let inner = DriveClient::new(Arc::clone(&node), expected, interner, admissions);
        node.monitor_drive(&inner);
        Arc::new(RemoteDrive { inner })
    }
}
