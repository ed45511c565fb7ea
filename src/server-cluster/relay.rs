//! Relays forwarded requests through a third node when the direct link is down.
//!
//! In such a partial partition the Raft leader may still reach both nodes, so no lease moves. The
//! relay receives the target's ID followed by the request, and rejects it only if it was certainly
//! not executed (commit rule 9).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use membership::Membership;
use rpc::{CallError, Peers, RpcFuture, RpcHandler, RpcRejection, Service};
use tracing::Span;
use types::{NodeId, RequestId};

/// Time limit for a forwarded request. Covers the leaseholder's waits for the key lock and drives.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(45);
/// The first byte of a relay response. The target's response follows, or the reason why the outcome
/// is unknown.
const TAG_RESPONSE: u8 = 0;
const TAG_UNKNOWN: u8 = 1;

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
    pub(crate) async fn send(&self, to: NodeId, payload: Bytes) -> Result<Bytes, CallError> {
        let (peers, request_id) = (&self.peers, iam::current_request_id());
        let call = peers.call_with_request_id(
            request_id,
            to,
            Service::Store,
            payload.clone(),
            FORWARD_TIMEOUT,
        );
        let relay = match call.await {
            Err(error @ CallError::Unreachable(_)) => self.pick_relay(to).ok_or(error)?,
            result => return result,
        };
        let request = with_prefix(&to.as_u64().to_be_bytes(), &payload);
        let call =
            peers.call_with_request_id(request_id, relay, Service::Relay, request, FORWARD_TIMEOUT);
        decode_outcome(&call.await?)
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

impl RpcHandler for Relay {
    fn handle_call(&self, _from: NodeId, request: Bytes) -> RpcFuture {
        let peers = Arc::clone(&self.peers);
        Box::pin(async move {
            let to = request.first_chunk::<8>().copied().map(u64::from_be_bytes);
            // Do not wait for a connection: if the target just died, its leases are about to move.
            let Some(to) = to.map(NodeId::new).filter(|to| peers.is_reachable(*to)) else {
                return Err(RpcRejection(
                    "the relay node cannot reach the leaseholder either".to_owned(),
                ));
            };
            let payload = request.slice(size_of::<u64>()..);
            let request_id = iam::current_request_id();
            let call = peers.call_with_request_id(
                request_id,
                to,
                Service::Store,
                payload,
                FORWARD_TIMEOUT,
            );
            encode_outcome(call.await)
        })
    }

    fn span(&self, request_id: RequestId) -> Span {
        iam::request_span(request_id)
    }
}

fn with_prefix(prefix: &[u8], rest: &[u8]) -> Bytes {
    [prefix, rest].concat().into()
}

fn encode_outcome(outcome: Result<Bytes, CallError>) -> Result<Bytes, RpcRejection> {
    match outcome {
        Ok(response) => Ok(with_prefix(&[TAG_RESPONSE], &response)),
        Err(CallError::NoResponse(reason)) => Ok(with_prefix(&[TAG_UNKNOWN], reason.as_bytes())),
        Err(CallError::Unreachable(reason) | CallError::Rejected(reason)) => {
            Err(RpcRejection(reason))
        }
    }
}

fn decode_outcome(encoded: &Bytes) -> Result<Bytes, CallError> {
    if encoded.first() == Some(&TAG_RESPONSE) {
        return Ok(encoded.slice(1..));
    }
    let reason = String::from_utf8_lossy(encoded.get(1..).unwrap_or_default());
    Err(CallError::NoResponse(reason.into_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_outcome_is_never_relayed_as_rejection() {
        let unknown = CallError::NoResponse("late".to_owned());
        for outcome in [Ok(Bytes::from_static(b"done")), Err(unknown)] {
            let result = encode_outcome(outcome.clone()).map(|encoded| decode_outcome(&encoded));
            assert_eq!(result, Ok(outcome));
        }
        assert!(encode_outcome(Err(CallError::Unreachable("cut".to_owned()))).is_err());
    }
}
