//! Relays forwarded requests through a third node when the direct link is down.
//!
//! In such a partial partition the Raft leader may still reach both nodes, so no lease moves. The
//! relay rejects a request only if it was certainly not executed (commit rule 9, forwarding).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use membership::Membership;
use proto::forward::{ForwardCall, ForwardRequest, ForwardResponse};
use rpc::{CallError, Peers, RelayRequest, RpcFuture, RpcHandler};
use tracing::Span;
use types::{NodeId, RequestId};

/// Time limit for a forwarded request. Covers the leaseholder's waits for the key lock and drives.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(45);

/// Sends this node's forwarded requests and relays those of its peers.
pub(crate) struct Relay {
    peers: Arc<Peers>,
    members: Arc<Membership>,
    /// Round-robin counter, since some relays may be partitioned from the target too.
    next_relay: AtomicUsize,
}

impl Relay {
    pub(crate) fn new(peers: Arc<Peers>, members: Arc<Membership>) -> Arc<Self> {
        Arc::new(Self {
            peers,
            members,
            next_relay: AtomicUsize::new(0),
        })
    }

    /// Sends a request to a node, with at-most-once delivery.
    pub(crate) async fn send(
        &self,
        to: NodeId,
        request: ForwardRequest,
    ) -> Result<ForwardResponse, CallError> {
        let call = self
            .peers
            .forward(to, new_call(request.clone(), None), FORWARD_TIMEOUT);
        let relay = match call.await {
            Err(error @ CallError::Unreachable(_)) => self.pick_relay(to).ok_or(error)?,
            result => return result,
        };
        let call = new_call(request, Some(to));
        self.peers.forward(relay, call, FORWARD_TIMEOUT).await
    }

    /// Picks a reachable relay, provided that the target is alive.
    fn pick_relay(&self, to: NodeId) -> Option<NodeId> {
        let mut nodes: Vec<NodeId> = self
            .members
            .live_members()
            .map(|member| member.node)
            .collect();
        if !nodes.contains(&to) {
            return None;
        }
        nodes.retain(|node| *node != to && self.peers.is_reachable(*node));
        let counter = self.next_relay.fetch_add(1, Ordering::Relaxed);
        nodes.get(counter.checked_rem(nodes.len())?).copied()
    }
}

impl RpcHandler<RelayRequest> for Relay {
    fn handle_call(&self, _from: NodeId, relayed: RelayRequest) -> RpcFuture<ForwardResponse> {
        let peers = Arc::clone(&self.peers);
        Box::pin(async move {
            let RelayRequest { to, request } = relayed;
            // Do not wait for a connection: if the target just died, its leases are about to move.
            if !peers.is_reachable(to) {
                return Err(CallError::Rejected(
                    "the relay node cannot reach the leaseholder either".to_owned(),
                ));
            }
            let call = new_call(request, None);
            peers.forward(to, call, FORWARD_TIMEOUT).await
        })
    }

    fn span(&self, request_id: RequestId) -> Span {
        iam::request_span(request_id)
    }
}

/// Builds a call on behalf of the current client request.
fn new_call(request: ForwardRequest, relay_to: Option<NodeId>) -> Box<ForwardCall> {
    Box::new(ForwardCall {
        request: Some(request),
        request_id: iam::current_request_id().map(RequestId::as_u64),
        relay_to: relay_to.map(NodeId::as_u64),
    })
}
