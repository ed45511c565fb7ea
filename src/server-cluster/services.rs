//! Adapters that carry Raft, forwarded writes and gossip over node RPC.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster_state::{ClusterState, RaftTransport, RaftTransportError};
use membership::{GossipOutbox, Membership};
use rpc::{CallError, Peers, RpcFuture, RpcHandler, RpcRejection, Service};
use store::Store;
use tracing::Span;
use types::{NodeId, RequestId};

/// Sends Raft requests to other nodes.
pub(crate) struct RaftRpcClient(pub(crate) Arc<Peers>);

impl RaftTransport for RaftRpcClient {
    fn call(
        &self,
        to: u64,
        request: Vec<u8>,
        time_limit: Duration,
    ) -> Pin<Box<dyn Future<Output = Result<Vec<u8>, RaftTransportError>> + Send>> {
        let peers = Arc::clone(&self.0);
        Box::pin(async move {
            let call = peers.call(
                NodeId::new(to),
                Service::ClusterState,
                request.into(),
                time_limit,
            );
            match call.await {
                Ok(response) => Ok(response.into()),
                Err(CallError::Unreachable(reason) | CallError::Rejected(reason)) => {
                    Err(RaftTransportError::Unreachable(reason))
                }
                Err(CallError::NoResponse(reason)) => Err(RaftTransportError::NoResponse(reason)),
            }
        })
    }
}

/// Handles Raft requests from other nodes.
pub(crate) struct RaftService(pub(crate) Arc<ClusterState>);

impl RpcHandler for RaftService {
    fn handle_call(&self, from: NodeId, request: Bytes) -> RpcFuture {
        let cluster_state = Arc::clone(&self.0);
        Box::pin(async move {
            let response = cluster_state
                .handle_request(from.as_u64(), request.into())
                .await;
            let response = response.map_err(|error| RpcRejection(error.to_string()))?;
            Ok(response.into())
        })
    }
}

/// Handles requests that other nodes forward to this leaseholder.
pub(crate) struct StoreService {
    pub(crate) store: Arc<Store>,
    pub(crate) bucket_state: Arc<maintenance::ClusterBucketState>,
}

impl RpcHandler for StoreService {
    fn handle_call(&self, _from: NodeId, request: Bytes) -> RpcFuture {
        let (store, bucket_state) = (Arc::clone(&self.store), Arc::clone(&self.bucket_state));
        Box::pin(async move {
            let response = maintenance::handle_forwarded(&bucket_state, &store, request).await;
            response.map_err(|reason| RpcRejection(reason.to_owned()))
        })
    }

    fn span(&self, request_id: RequestId) -> Span {
        iam::request_span(request_id)
    }
}

/// Gossip to other nodes.
pub(crate) struct GossipSender(pub(crate) Arc<Peers>);

impl GossipOutbox for GossipSender {
    fn send(&self, to: NodeId, message: Bytes) {
        self.0.send_one_way(to, Service::Membership, message);
    }
}

/// Gossip from other nodes.
pub(crate) struct GossipService(pub(crate) Arc<Membership>);

impl RpcHandler for GossipService {
    fn handle_call(&self, from: NodeId, request: Bytes) -> RpcFuture {
        self.0.receive(from, request);
        Box::pin(async { Ok(Bytes::new()) })
    }
}
