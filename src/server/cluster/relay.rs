//! Errands go through a third node where the link between two is cut: the ledger's leader may hear both, and then
//! no slot moves.
//!
//! The third is sent the number of a node and the errand. It refuses only what surely was not done (commit rule 9).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use members::Members;
use peer::{Answer, Answers, CallError, Peers, Refusal, Service};
use tracing::Span;
use types::{NodeId, RequestId};

/// How long an errand may take: a commit waits for its turn and for its drives, and says so within that.
const ERRAND_WITHIN: Duration = Duration::from_secs(45);
/// The first byte of what the third node says: the answer follows, or why there is none.
const ANSWERED: u8 = 0;
const UNANSWERED: u8 = 1;

/// Carries the errands of this node, and passes on those of others.
pub(crate) struct Relay {
    peers: Arc<Peers>,
    members: Arc<Members>,
    /// Third nodes take turns: some may be cut off, too.
    turn: AtomicUsize,
}

impl Relay {
    pub(crate) fn new(peers: Arc<Peers>, members: Arc<Members>) -> Arc<Self> {
        Arc::new(Self {
            peers,
            members,
            turn: AtomicUsize::new(0),
        })
    }

    /// Sends an errand to a node, which hears it once at most.
    pub(crate) async fn send(&self, to: NodeId, errand: Bytes) -> Result<Bytes, CallError> {
        let (peers, cause) = (&self.peers, access::current_request());
        let call = peers.call_for(cause, to, Service::Store, errand.clone(), ERRAND_WITHIN);
        let third = match call.await {
            Err(error @ CallError::Unreached(_)) => self.third(to).ok_or(error)?,
            heard => return heard,
        };
        let request = behind(&to.as_u64().to_be_bytes(), &errand);
        let call = peers.call_for(cause, third, Service::Relay, request, ERRAND_WITHIN);
        unpack(&call.await?)
    }

    /// Through whom to try it, if the node lives.
    fn third(&self, to: NodeId) -> Option<NodeId> {
        let mut nodes: Vec<NodeId> = self.members.living().map(|member| member.node).collect();
        if !nodes.contains(&to) {
            return None;
        }
        nodes.retain(|node| *node != to && self.peers.reaches(*node));
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        nodes.get(turn.checked_rem(nodes.len())?).copied()
    }
}

impl Answers for Relay {
    fn answer(&self, _from: NodeId, request: Bytes) -> Answer {
        let peers = Arc::clone(&self.peers);
        Box::pin(async move {
            let to = request.first_chunk::<8>().copied().map(u64::from_be_bytes);
            // No connection is waited for: the node may just have died, and its slots be another's in a moment.
            let Some(to) = to.map(NodeId::new).filter(|to| peers.reaches(*to)) else {
                return Err(Refusal("a third node does not reach it either".to_owned()));
            };
            let errand = request.slice(size_of::<u64>()..);
            let cause = access::current_request();
            let call = peers.call_for(cause, to, Service::Store, errand, ERRAND_WITHIN);
            pack(call.await)
        })
    }

    fn span(&self, cause: RequestId) -> Span {
        access::request_span(cause)
    }
}

fn behind(head: &[u8], rest: &[u8]) -> Bytes {
    [head, rest].concat().into()
}

fn pack(outcome: Result<Bytes, CallError>) -> Result<Bytes, Refusal> {
    match outcome {
        Ok(answer) => Ok(behind(&[ANSWERED], &answer)),
        Err(CallError::Unknown(why)) => Ok(behind(&[UNANSWERED], why.as_bytes())),
        Err(CallError::Unreached(why) | CallError::Refused(why)) => Err(Refusal(why)),
    }
}

fn unpack(said: &Bytes) -> Result<Bytes, CallError> {
    if said.first() == Some(&ANSWERED) {
        return Ok(said.slice(1..));
    }
    let why = String::from_utf8_lossy(said.get(1..).unwrap_or_default());
    Err(CallError::Unknown(why.into_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_may_have_been_done_is_never_passed_on_as_refused() {
        let unknown = CallError::Unknown("late".to_owned());
        for outcome in [Ok(Bytes::from_static(b"done")), Err(unknown)] {
            let heard = pack(outcome.clone()).map(|said| unpack(&said));
            assert_eq!(heard, Ok(outcome));
        }
        assert!(pack(Err(CallError::Unreached("cut".to_owned()))).is_err());
    }
}
