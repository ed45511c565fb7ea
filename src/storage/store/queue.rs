//! The durable queue: delivers the entries that were committed together with changes
//! (`docs/internals/event-queue.md`).
//!
//! The queue uses erasure sets and recovery reads, so those cannot import it. They call it through
//! [`QueueHooks`](crate::set::queue_hooks::QueueHooks), which `enqueue` implements. The types in
//! their parameters and messages are in `protocol::queue`.

pub(crate) mod backlog;
pub(crate) mod consumer;
mod dead_letters;
mod delivery;
pub(crate) mod drives;
mod enqueue;
pub(crate) mod handle;
mod manage;
mod refill;
pub(crate) mod stats;
mod supervisor;
pub(crate) mod sync;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use drive::QueueEntryId;
use futures_util::future::{join_all, join4};
use quorum::{ProtocolRule, is_rule_disabled};
use tokio::sync::{Mutex, Notify};
use types::{DeploymentId, NamespaceId, Slot, SlotMask};

use crate::namespaces::Namespaces;
use crate::protocol::queue::TargetId;
use crate::queue::backlog::{Backlog, BacklogState};
use crate::queue::consumer::QueuedEntry;
use crate::queue::stats::{QueueProgress, TargetStats};
use crate::set::namespace::{Namespace, SharedResources};
use crate::set::services::StoreServices;

/// The durable queue of a store.
pub(crate) struct DurableQueue {
    deployment: DeploymentId,
    services: Arc<StoreServices>,
    namespaces: Arc<Namespaces>,
    pub(crate) backlog: Arc<Backlog>,
    /// Held for a namespace while its entries are scanned or removed. A scan would otherwise load an entry
    /// again that was delivered meanwhile.
    namespace_locks: Vec<Mutex<()>>,
    /// Held while entries get new IDs or spilled ones are loaded, and while an operator's action
    /// could miss them for that reason. It is taken before the lock of a namespace.
    rewrite_lock: Mutex<()>,
    /// The number of attempts to give entries new IDs.
    rewrites: AtomicU64,
    /// Notified when an entry is due to become a dead letter.
    refusals: Notify,
}

/// Releases the consumers when the queue stops, because they usually refer to the store.
struct ConsumersGuard(Arc<Backlog>);

impl Drop for ConsumersGuard {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        let targets = state.targets.values_mut();
        let consumers: Vec<_> = targets.map(|target| target.consumer.take()).collect();
        drop(state);
        drop(consumers);
    }
}

impl DurableQueue {
    pub(crate) fn new(
        namespaces: &Arc<Namespaces>,
        backlog: Arc<Backlog>,
        shared: &SharedResources,
    ) -> Self {
        Self {
            deployment: shared.deployment,
            services: Arc::clone(&shared.services),
            namespaces: Arc::clone(namespaces),
            backlog,
            namespace_locks: NamespaceId::all().map(|_| Mutex::new(())).collect(),
            rewrite_lock: Mutex::new(()),
            rewrites: AtomicU64::new(0),
            refusals: Notify::new(),
        }
    }

    /// Loads, delivers and removes entries. Runs forever.
    pub(crate) async fn run(self: Arc<Self>) {
        let _consumers = ConsumersGuard(Arc::clone(&self.backlog));
        let this = &*self;
        let namespaces = self.namespaces.run_for_each(|namespace| {
            Box::pin(async move { this.maintain_namespace(&namespace).await })
        });
        join4(
            namespaces,
            self.run_deliveries(),
            self.supervise_targets(),
            self.collect_dead_letters(),
        )
        .await;
    }

    /// Returns the namespaces that may store an entry. The last is its home: the one that owns
    /// its slot.
    fn namespaces_of(&self, id: &QueueEntryId) -> impl Iterator<Item = Arc<Namespace>> + use<> {
        let map = self.namespaces.snapshot();
        map.source(id.change.slot)
            .cloned()
            .into_iter()
            .chain([Arc::clone(&map.owner)])
    }

    /// Returns whether a namespace may store entries of a slot.
    fn stores_slot(&self, namespace: &Namespace, slot: Slot) -> bool {
        self.namespaces
            .snapshot()
            .slots_in(namespace.id)
            .contains(slot)
    }

    /// Returns whether the backlog accounts for all pending entries of a slot.
    fn is_slot_loaded(&self, state: &BacklogState, slot: Slot) -> bool {
        let map = self.namespaces.snapshot();
        let mut namespaces = map.source(slot).into_iter().chain([&map.owner]);
        namespaces.all(|namespace| state.is_loaded(slot, namespace.id))
    }

    /// Returns whether this process may deliver the oldest entry of a key.
    fn is_deliverable(&self, state: &BacklogState, id: &QueueEntryId) -> bool {
        (self.is_slot_loaded(state, id.change.slot)
            || is_rule_disabled(ProtocolRule::QueueLoadsBeforeDelivery))
            && self
                .namespaces_of(id)
                .all(|namespace| namespace.leaseholder.holds(id.change.slot))
    }

    /// See [`Store::is_last_queue_entry`](crate::Store::is_last_queue_entry). The caller must hold
    /// the key's lock.
    pub(crate) fn is_last_entry(&self, target: TargetId, entry: &QueuedEntry) -> bool {
        let location = placement::locate(self.deployment, entry.bucket, &entry.key);
        let state = self.backlog.state.lock();
        // The end of the lease removes all entries from this node's backlog.
        let has_more_than = |count| state.has_more_than(count, target, &location);
        if state.continues_on_drives(target, &location) {
            false
        } else if entry.is_dead_letter {
            state.has_dead_letter(target, &location) && !has_more_than(0)
        } else {
            has_more_than(0) && !has_more_than(1)
        }
    }

    /// Removes an entry from the backlog, and soon from the drives.
    fn remove_entry(&self, state: &mut BacklogState, id: QueueEntryId) {
        state.target(TargetId(id.target)).remove(&id);
        for namespace in self.namespaces_of(&id) {
            state.remove_later(namespace.id, id);
        }
    }

    /// Returns the slots whose pending entries the backlog accounts for.
    fn loaded_slots(&self, state: &BacklogState) -> impl Iterator<Item = Slot> {
        let slots = SlotMask::all().iter();
        slots.filter(move |slot| self.is_slot_loaded(state, *slot))
    }

    pub(crate) fn progress(&self, targets: &[TargetId]) -> QueueProgress {
        let state = self.backlog.state.lock();
        let leases = self
            .loaded_slots(&state)
            .filter_map(|slot| Some((slot, state.epoch_of(slot)?)));
        let backlogs = || {
            targets
                .iter()
                .filter_map(|target| state.targets.get(target))
        };
        QueueProgress {
            leases: leases.collect(),
            pending: backlogs().map(|backlog| backlog.len()).sum(),
            oldest: backlogs()
                .filter_map(|backlog| backlog.oldest_change())
                .min(),
            dead_letters: targets
                .iter()
                .filter_map(|target| Some((*target, state.targets.get(target)?.dead_letters.len())))
                .filter(|(_, count)| *count > 0)
                .collect(),
        }
    }

    /// Removes the delivered entries from the drives now.
    pub(crate) async fn flush(&self) {
        join_all(
            self.namespaces
                .all()
                .iter()
                .map(|namespace| self.flush_namespace(namespace)),
        )
        .await;
    }

    /// Returns the statistics of the targets that are configured or have entries.
    pub(crate) fn stats(&self) -> Vec<TargetStats> {
        let snapshots: Vec<_> = {
            let state = self.backlog.state.lock();
            let targets = state.targets.iter();
            targets
                .map(|(id, backlog)| (*id, backlog.snapshot()))
                .collect()
        };
        let with_name = |(target, stats): (TargetId, TargetStats)| {
            let name = self.backlog.target_name(target);
            (name.is_some() || stats.pending > 0).then(|| TargetStats {
                target,
                name: name.unwrap_or_default(),
                ..stats
            })
        };
        snapshots.into_iter().filter_map(with_name).collect()
    }
}
