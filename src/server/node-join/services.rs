//! Adapters that carry Raft, forwarded writes and gossip over node RPC.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use cluster_state::{ClusterState, RaftTransport, RaftTransportError, TransportFuture};
use drive::Drive;
use membership::{GossipOutbox, Membership};
use proto::forward::{ForwardRequest, ForwardResponse};
use proto::{GossipMessage, raft};
use rpc::{CallError, Peers, RpcFuture, RpcHandler, RpcServer};
use store::Store;
use tracing::Span;
use types::{NodeId, RequestId};

/// Sends Raft requests to other nodes.
pub(crate) struct RaftRpcClient(pub(crate) Arc<Peers>);

impl RaftTransport for RaftRpcClient {
    fn call(&self, to: NodeId, request: raft::Request, time_limit: Duration) -> TransportFuture {
        let peers = Arc::clone(&self.0);
        Box::pin(async move {
            let call = peers.call_raft(to, request, time_limit);
            match call.await {
                Ok(response) => Ok(response),
                Err(CallError::Unreachable(reason) | CallError::Rejected(reason)) => {
                    Err(RaftTransportError::Unreachable(reason))
                }
                Err(CallError::NoResponse(reason) | CallError::Failed(reason)) => {
                    Err(RaftTransportError::NoResponse(reason))
                }
            }
        })
    }

    fn lost_packets(&self, to: NodeId) -> u32 {
        self.0.lost_packets(to)
    }
}

/// Handles Raft requests from other nodes.
pub(crate) struct RaftService(pub(crate) Arc<ClusterState>);

impl RpcHandler<raft::Request> for RaftService {
    fn handle_call(&self, from: NodeId, request: raft::Request) -> RpcFuture<raft::Response> {
        let cluster_state = Arc::clone(&self.0);
        Box::pin(async move {
            let response = cluster_state.handle_request(from, request).await;
            response.map_err(|error| CallError::Rejected(error.to_string()))
        })
    }
}

/// Handles requests that other nodes forward to this leaseholder.
pub(crate) struct StoreService {
    pub(crate) store: Arc<Store>,
    pub(crate) bucket_state: Arc<maintenance::ClusterBucketState>,
}

impl RpcHandler<ForwardRequest> for StoreService {
    fn handle_call(&self, _from: NodeId, request: ForwardRequest) -> RpcFuture<ForwardResponse> {
        let store = Arc::clone(&self.store);
        let bucket_state = Arc::clone(&self.bucket_state);
        Box::pin(async move {
            let response = maintenance::handle_forwarded(&bucket_state, &store, request).await;
            response.map_err(|reason| CallError::Rejected(reason.to_owned()))
        })
    }

    fn span(&self, request_id: RequestId) -> Span {
        iam::request_span(request_id)
    }
}

/// Gossip to other nodes.
///
/// Nothing is sent to a peer that cannot call this process. The peer then considers it offline, and
/// neither waits for it nor confuses it with a machine that has replaced it.
pub(crate) struct GossipSender {
    peers: Arc<Peers>,
    /// Opened later, because it depends on gossip.
    cluster_state: OnceLock<Weak<ClusterState>>,
}

impl GossipSender {
    pub(crate) fn new(peers: &Arc<Peers>) -> Arc<Self> {
        Arc::new(Self {
            peers: Arc::clone(peers),
            cluster_state: OnceLock::new(),
        })
    }

    pub(crate) fn follow_probes(&self, cluster_state: &Arc<ClusterState>) {
        self.cluster_state
            .get_or_init(|| Arc::downgrade(cluster_state));
    }
}

impl GossipOutbox for GossipSender {
    fn send(&self, to: NodeId, message: Bytes) {
        let cluster_state = self.cluster_state.get().and_then(Weak::upgrade);
        if !cluster_state.is_some_and(|state| state.is_unreachable_from(to)) {
            self.peers.send_gossip(to, message);
        }
    }
}

/// Gossip from other nodes.
pub(crate) struct GossipService(pub(crate) Arc<Membership>);

impl RpcHandler<GossipMessage> for GossipService {
    fn handle_call(&self, from: NodeId, request: GossipMessage) -> RpcFuture<()> {
        self.0.receive(from, request.payload);
        Box::pin(async { Ok(()) })
    }
}

/// Makes a local drive available to the peers.
pub(crate) fn export_drive(host: &RpcServer, drive: Arc<dyn Drive>) {
    host.attach_drive(drive.identity().number, drive);
}
