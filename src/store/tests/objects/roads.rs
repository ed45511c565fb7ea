//! The roads between several stores: ledgers that say who holds which slot, some of them late, and
//! messages that may be refused or lose their answer.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use store::{Holders, Sending, Sent, Store};
use types::{Epoch, Slot};

/// What becomes of an errand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    Done,
    /// It is done, and nobody hears of it.
    Unheard,
    Refused,
}

type Fates = Box<dyn FnMut() -> Fate + Send>;

/// What all nodes share.
pub(crate) struct Roads {
    stores: Mutex<Vec<Weak<Store>>>,
    /// Who holds a slot since when, as a node read it in the ledger.
    ledger: Mutex<HashMap<(usize, Slot), (u64, usize)>>,
    fates: Mutex<Fates>,
    /// A seat that was taken, of which nobody was told yet.
    admitted: Mutex<Option<Epoch>>,
}

impl Roads {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            stores: Mutex::default(),
            ledger: Mutex::default(),
            fates: Mutex::new(Box::new(|| Fate::Done)),
            admitted: Mutex::default(),
        })
    }

    /// The way from a node.
    pub(crate) fn from(self: &Arc<Self>, node: usize) -> Arc<dyn Holders> {
        let roads = Arc::clone(self);
        Arc::new(Way { roads, node })
    }

    /// The nodes, in order.
    pub(crate) fn open(&self, stores: &[Arc<Store>]) {
        *self.stores.lock() = stores.iter().map(Arc::downgrade).collect();
    }

    pub(crate) fn errands_end(&self, fates: impl FnMut() -> Fate + Send + 'static) {
        *self.fates.lock() = Box::new(fates);
    }

    pub(crate) fn admit_unheard(&self, membership: Epoch) {
        *self.admitted.lock() = Some(membership);
    }

    /// A node's ledger gives a slot to a holder. Its store was not told yet.
    pub(crate) fn give(&self, node: usize, slot: Slot, holder: usize, epoch: u64) {
        let mut ledger = self.ledger.lock();
        let known = ledger.entry((node, slot)).or_default();
        *known = (epoch, holder).max(*known);
    }

    /// A node hears who holds a slot since then.
    pub(crate) fn tell(&self, node: usize, slot: Slot, holder: usize, epoch: u64) {
        self.give(node, slot, holder, epoch);
        let Some(store) = self.store(node) else {
            return;
        };
        match holder == node {
            true => store.grant(slot, Epoch::new(0, epoch)),
            false => store.elsewhere(slot, Epoch::new(0, epoch)),
        }
    }

    fn store(&self, node: usize) -> Option<Arc<Store>> {
        self.stores.lock().get(node)?.upgrade()
    }

    /// Brings an errand to a node. What is done there is done whoever waits for it.
    fn bring(&self, node: usize, errand: Bytes) -> Sending<Result<Bytes, Sent>> {
        let (store, fate) = (self.store(node), (self.fates.lock())());
        Box::pin(async move {
            let store = store.filter(|_| fate != Fate::Refused);
            let store = store.ok_or_else(|| Sent::NotOrdered("refused".into()))?;
            let answer =
                tokio::spawn(async move { store.answer(store.receive(errand)).await }).await;
            let answer = answer.ok().filter(|_| fate == Fate::Done);
            answer.ok_or_else(|| Sent::Unknown("unheard".into()))
        })
    }
}

struct Way {
    roads: Arc<Roads>,
    node: usize,
}

impl Holders for Way {
    fn send(&self, slot: Slot, errand: Bytes) -> Sending<Result<Bytes, Sent>> {
        let (_, holder) = self.roads.ledger.lock()[&(self.node, slot)];
        match holder == self.node {
            true => Box::pin(async { Err(Sent::NotOrdered("not taken over yet".into())) }),
            false => self.roads.bring(holder, errand),
        }
    }

    fn send_all(&self, errand: Bytes) -> Sending<Vec<Result<Bytes, Sent>>> {
        let nodes = 0..self.roads.stores.lock().len();
        let others = nodes.filter(|node| *node != self.node);
        let answers = others.map(|node| self.roads.bring(node, errand.clone()));
        Box::pin(join_all(answers.collect::<Vec<_>>()))
    }

    fn catch_up(&self) -> Sending<bool> {
        if let Some(membership) = *self.roads.admitted.lock()
            && let Some(store) = self.roads.store(self.node)
        {
            store.admit(0, 0, membership);
        }
        Box::pin(async { true })
    }
}
