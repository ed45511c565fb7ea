//! What the rooms say to their like on other nodes, carried by the calls between nodes.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ledger::{Ledger, Wire, WireError};
use members::{Members, Post};
use peer::{Answer, Answers, CallError, Peers, Refusal, Service};
use store::Store;
use tracing::Span;
use types::{NodeId, RequestId};

/// The ledger's calls to other nodes.
pub(crate) struct LedgerWire(pub(crate) Arc<Peers>);

impl Wire for LedgerWire {
    fn call(
        &self,
        to: u64,
        request: Vec<u8>,
        within: Duration,
    ) -> Pin<Box<dyn Future<Output = Result<Vec<u8>, WireError>> + Send>> {
        let peers = Arc::clone(&self.0);
        Box::pin(async move {
            let call = peers.call(NodeId::new(to), Service::Ledger, request.into(), within);
            match call.await {
                Ok(answer) => Ok(answer.into()),
                Err(CallError::Unreached(why) | CallError::Refused(why)) => {
                    Err(WireError::Unreached(why))
                }
                Err(CallError::Unknown(why)) => Err(WireError::Unknown(why)),
            }
        })
    }
}

/// What other nodes ask of the ledger.
pub(crate) struct LedgerAnswers(pub(crate) Arc<Ledger>);

impl Answers for LedgerAnswers {
    fn answer(&self, from: NodeId, request: Bytes) -> Answer {
        let ledger = Arc::clone(&self.0);
        Box::pin(async move {
            let answer = ledger.answer(from.as_u64(), request.into()).await;
            let answer = answer.map_err(|error| Refusal(error.to_string()))?;
            Ok(answer.into())
        })
    }
}

/// What other nodes ask of the store: work for the holder of a slot.
pub(crate) struct StoreAnswers {
    pub(crate) store: Arc<Store>,
    pub(crate) terms: Arc<upkeep::LedgerTerms>,
}

impl Answers for StoreAnswers {
    fn answer(&self, _from: NodeId, request: Bytes) -> Answer {
        let (store, terms) = (Arc::clone(&self.store), Arc::clone(&self.terms));
        Box::pin(async move {
            let answer = upkeep::answer_errand(&terms, &store, request).await;
            answer.map_err(|why| Refusal(why.to_owned()))
        })
    }

    fn span(&self, cause: RequestId) -> Span {
        access::request_span(cause)
    }
}

/// Gossip to other nodes.
pub(crate) struct GossipPost(pub(crate) Arc<Peers>);

impl Post for GossipPost {
    fn send(&self, to: NodeId, message: Bytes) {
        self.0.tell(to, Service::Members, message);
    }
}

/// Gossip from other nodes.
pub(crate) struct GossipAnswers(pub(crate) Arc<Members>);

impl Answers for GossipAnswers {
    fn answer(&self, from: NodeId, request: Bytes) -> Answer {
        self.0.receive(from, request);
        Box::pin(async { Ok(Bytes::new()) })
    }
}
