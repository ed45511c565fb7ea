//! Errands go through a third node where the link between two is cut: the ledger's leader may hear both, and then
//! no slot moves.
//!
//! The third is sent the number of a node and the errand. It refuses only what surely was not done (commit rule 9).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use membership::Membership;
use rpc::{CallError, Peers, RpcFuture, RpcHandler, RpcRejection, Service};
use tracing::Span;
use types::{NodeId, RequestId};

/// How long an errand may take: a commit waits for its turn and for its drives, and says so within that.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(45);
/// The first byte of what the third node says: the answer follows, or why there is none.
const TAG_RESPONSE: u8 = 0;
const TAG_UNKNOWN: u8 = 1;

/// Carries the errands of this node, and passes on those of others.
pub(crate) struct Relay {
    peers: Arc<Peers>,
    members: Arc<Membership>,
    /// Third nodes take turns: some may be cut off, too.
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

    /// Sends an errand to a node, which hears it once at most.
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

    /// Through whom to try it, if the node lives.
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
            // No connection is waited for: the node may just have died, and its slots be another's in a moment.
            let Some(to) = to.map(NodeId::new).filter(|to| peers.is_reachable(*to)) else {
                return Err(RpcRejection(
                    "a third node does not reach it either".to_owned(),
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
