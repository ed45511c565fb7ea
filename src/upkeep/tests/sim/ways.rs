//! How the ledger and the store of a process reach those of others.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use ledger::{Call, Ledger, Wire, WireError};
use store::{Holders, Sending, Sent};
use tokio::sync::watch;
use tokio::time::timeout;
use types::Slot;

use crate::mutants::Mutant;
use crate::net::{Lost, Process, Traffic};
use crate::world::World;

/// How long an errand may take.
const ERRAND_WITHIN: Duration = Duration::from_secs(45);

/// The number that the ledger knows a node by.
pub(crate) fn number(node: usize) -> u64 {
    u64::try_from(node).unwrap() + 1
}

/// The way to the ledgers of other nodes.
pub(crate) struct Line(pub(crate) Arc<World>, pub(crate) Process);

impl Wire for Line {
    fn call(&self, to: u64, request: Vec<u8>, within: Duration) -> Call {
        let (world, me) = (Arc::clone(&self.0), self.1);
        let node = usize::try_from(to - 1).unwrap();
        let work = move || async move {
            world
                .ledger(node)?
                .answer(number(me.node), request)
                .await
                .ok()
        };
        let call = self.0.net.call_node(me, node, Traffic::Control, work);
        Box::pin(async move {
            match timeout(within, call).await {
                Ok(Ok(Some(answer))) => Ok(answer),
                Ok(Ok(None) | Err(Lost::Unsent)) => Err(WireError::Unreached("refused".into())),
                _ => Err(WireError::Unknown("unheard".into())),
            }
        })
    }
}

/// The way to the holders of slots, as this node reads the ledger.
pub(crate) struct Way {
    pub(crate) world: Arc<World>,
    pub(crate) me: Process,
    pub(crate) ledger: Arc<Ledger>,
    pub(crate) told: watch::Receiver<u64>,
}

impl Way {
    fn bring(&self, node: usize, errand: Bytes) -> Sending<Result<Bytes, Sent>> {
        let world = Arc::clone(&self.world);
        let work = move || async move {
            let rooms = world.rooms(node)?;
            let drain = Some(rooms.store.receive(errand.clone())).filter(|errand| errand.drains());
            match drain.filter(|_| world.plan.mutant == Some(Mutant::DrainUnheard)) {
                Some(drain) => Some(rooms.store.answer(drain).await),
                None => upkeep::answer_errand(&rooms.terms, &rooms.store, errand)
                    .await
                    .ok(),
            }
        };
        let call = self.world.net.call_node(self.me, node, Traffic::Data, work);
        Box::pin(async move {
            match timeout(ERRAND_WITHIN, call).await {
                Ok(Ok(Some(answer))) => Ok(answer),
                Ok(Ok(None) | Err(Lost::Unsent)) => Err(Sent::NotOrdered("not reached".into())),
                _ => Err(Sent::Unknown("unheard".into())),
            }
        })
    }
}

impl Holders for Way {
    fn send(&self, slot: Slot, errand: Bytes) -> Sending<Result<Bytes, Sent>> {
        let lease = self.ledger.view().leases.get(slot.index()).copied();
        let nodes = 0..self.world.net.nodes();
        let holder = lease.and_then(|lease| nodes.clone().find(|node| number(*node) == lease.node));
        match holder.filter(|node| *node != self.me.node) {
            Some(node) if self.world.plan.mutant == Some(Mutant::SendTwice) => {
                let (first, second) = (self.bring(node, errand.clone()), self.bring(node, errand));
                Box::pin(async move {
                    match first.await {
                        Err(Sent::Unknown(_)) => second.await,
                        answer => answer,
                    }
                })
            }
            Some(node) => self.bring(node, errand),
            None => Box::pin(async { Err(Sent::NotOrdered("it is being handed over".into())) }),
        }
    }

    fn send_all(&self, errand: Bytes) -> Sending<Vec<Result<Bytes, Sent>>> {
        let nodes = 0..self.world.net.nodes();
        let others = nodes.filter(|node| *node != self.me.node);
        let answers: Vec<_> = others
            .map(|node| self.bring(node, errand.clone()))
            .collect();
        // Gossip may take any node for dead that does not answer, and then it is not asked.
        let living =
            |answers: Vec<Result<_, _>>| answers.into_iter().filter(Result::is_ok).collect();
        Box::pin(async move { living(join_all(answers).await) })
    }

    fn catch_up(&self) -> Sending<bool> {
        Box::pin(upkeep::catch_up(
            Arc::clone(&self.ledger),
            self.told.clone(),
        ))
    }
}
