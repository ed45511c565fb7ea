//! A simulated network between stores. Each node has its own, possibly stale, view of the leases,
//! and requests can be rejected or lose their response.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use futures_util::future::join_all;
use parking_lot::Mutex;
use proto::forward::{ForwardRequest, ForwardResponse};
use store::{ForwardError, ForwardFuture, ForwardTransport, Store};
use types::{DriveNumber, Epoch, Slot};

/// What happens to a forwarded request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestOutcome {
    Delivered,
    /// The request is executed, but its response is lost.
    ResponseLost,
    Rejected,
}

type OutcomeFn = Box<dyn FnMut() -> RequestOutcome + Send>;

/// The state that all nodes share.
pub(crate) struct Network {
    stores: Mutex<Vec<Weak<Store>>>,
    /// Each node's view of the leases: `(node, slot)` maps to `(epoch, leaseholder)`.
    leases: Mutex<HashMap<(usize, Slot), (u64, usize)>>,
    outcomes: Mutex<OutcomeFn>,
    /// A drive admission that stores learn of only when they catch up.
    pending_admission: Mutex<Option<Epoch>>,
}

impl Network {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            stores: Mutex::default(),
            leases: Mutex::default(),
            outcomes: Mutex::new(Box::new(|| RequestOutcome::Delivered)),
            pending_admission: Mutex::default(),
        })
    }

    /// Returns the transport of a node.
    pub(crate) fn transport(self: &Arc<Self>, node: usize) -> Arc<dyn ForwardTransport> {
        let network = Arc::clone(self);
        Arc::new(NodeTransport { network, node })
    }

    /// Registers the stores, by node index.
    pub(crate) fn connect(&self, stores: &[Arc<Store>]) {
        *self.stores.lock() = stores.iter().map(Arc::downgrade).collect();
    }

    pub(crate) fn set_outcomes(&self, outcomes: impl FnMut() -> RequestOutcome + Send + 'static) {
        *self.outcomes.lock() = Box::new(outcomes);
    }

    pub(crate) fn set_pending_admission(&self, membership: Epoch) {
        *self.pending_admission.lock() = Some(membership);
    }

    /// Updates a node's view of a lease without notifying its store.
    pub(crate) fn set_route(&self, node: usize, slot: Slot, leaseholder: usize, epoch: u64) {
        let mut leases = self.leases.lock();
        let known = leases.entry((node, slot)).or_default();
        *known = (epoch, leaseholder).max(*known);
    }

    /// Updates a node's view of a lease and notifies its store.
    pub(crate) fn apply_grant(&self, node: usize, slot: Slot, leaseholder: usize, epoch: u64) {
        self.set_route(node, slot, leaseholder, epoch);
        let Some(store) = self.store(node) else {
            return;
        };
        if leaseholder == node {
            store.grant(slot, Epoch::new(0, epoch));
        } else {
            store.observe_remote_grant(slot, Epoch::new(0, epoch));
        }
    }

    fn store(&self, node: usize) -> Option<Arc<Store>> {
        self.stores.lock().get(node)?.upgrade()
    }

    /// Delivers a request to a node, where it runs even if the sender stops waiting.
    fn deliver(
        &self,
        node: usize,
        request: ForwardRequest,
    ) -> ForwardFuture<Result<ForwardResponse, ForwardError>> {
        let store = self.store(node);
        let outcome = (self.outcomes.lock())();
        Box::pin(async move {
            let store = store.filter(|_| outcome != RequestOutcome::Rejected);
            let store = store.ok_or_else(|| ForwardError::NotExecuted("refused".into()))?;
            let response = tokio::spawn(async move {
                store
                    .handle_forwarded(store.decode_forwarded(request))
                    .await
            })
            .await;
            let response = response
                .ok()
                .filter(|_| outcome == RequestOutcome::Delivered);
            response.ok_or_else(|| ForwardError::OutcomeUnknown("response lost".into()))
        })
    }
}

struct NodeTransport {
    network: Arc<Network>,
    node: usize,
}

impl ForwardTransport for NodeTransport {
    fn send(
        &self,
        slot: Slot,
        request: ForwardRequest,
    ) -> ForwardFuture<Result<ForwardResponse, ForwardError>> {
        let (_, leaseholder) = self.network.leases.lock()[&(self.node, slot)];
        if leaseholder == self.node {
            Box::pin(async { Err(ForwardError::NotExecuted("not taken over yet".into())) })
        } else {
            self.network.deliver(leaseholder, request)
        }
    }

    fn broadcast(
        &self,
        request: ForwardRequest,
    ) -> ForwardFuture<Vec<Result<ForwardResponse, ForwardError>>> {
        let nodes = 0..self.network.stores.lock().len();
        let others = nodes.filter(|node| *node != self.node);
        let responses = others.map(|node| self.network.deliver(node, request.clone()));
        Box::pin(join_all(responses.collect::<Vec<_>>()))
    }

    fn catch_up(&self) -> ForwardFuture<bool> {
        if let Some(membership) = *self.network.pending_admission.lock()
            && let Some(store) = self.network.store(self.node)
        {
            store.admit_drive(DriveNumber::new(0), membership);
        }
        Box::pin(async { true })
    }
}
