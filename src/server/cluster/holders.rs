//! The way to the holder of a slot, as the ledger names it.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use ledger::Ledger;
use members::Members;
use peer::CallError;
use store::{Holders, Sending, Sent};
use tokio::sync::watch;
use types::{NodeId, Slot};

use crate::cluster::relay::Relay;

/// Finds holders and sends them errands.
pub(crate) struct Router {
    pub(crate) me: NodeId,
    pub(crate) ledger: Arc<Ledger>,
    pub(crate) members: Arc<Members>,
    pub(crate) relay: Arc<Relay>,
    /// Up to which entry of the ledger the store knows.
    pub(crate) told: watch::Receiver<u64>,
}

fn sent(answer: Result<Bytes, CallError>) -> Result<Bytes, Sent> {
    answer.map_err(|error| match error {
        CallError::Unreached(why) | CallError::Refused(why) => Sent::NotOrdered(why),
        CallError::Unknown(why) => Sent::Unknown(why),
    })
}

impl Holders for Router {
    fn send(&self, slot: Slot, errand: Bytes) -> Sending<Result<Bytes, Sent>> {
        let lease = self.ledger.view().leases.get(slot.index()).copied();
        let holder = lease.map(|lease| NodeId::new(lease.node));
        let Some(holder) = holder.filter(|node| node.as_u64() > 0 && *node != self.me) else {
            let why = "the slot is being handed over".to_owned();
            return Box::pin(async { Err(Sent::NotOrdered(why)) });
        };
        let relay = Arc::clone(&self.relay);
        Box::pin(async move { sent(relay.send(holder, errand).await) })
    }

    fn send_all(&self, errand: Bytes) -> Sending<Vec<Result<Bytes, Sent>>> {
        let living = self.members.living();
        let others = living.filter(|member| member.node != self.me);
        let calls: Vec<_> = others
            .map(|member| {
                let (relay, errand) = (Arc::clone(&self.relay), errand.clone());
                async move { sent(relay.send(member.node, errand).await) }
            })
            .collect();
        Box::pin(join_all(calls))
    }

    fn catch_up(&self) -> Sending<bool> {
        Box::pin(upkeep::catch_up(
            Arc::clone(&self.ledger),
            self.told.clone(),
        ))
    }
}
