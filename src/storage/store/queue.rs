//! The durable queue: delivers the entries that were committed together with changes
//! (`docs/internals/event-queue.md`).

mod dead_letters;
mod delivery;
pub(crate) mod drives;
mod manage;
mod supervisor;
pub(crate) mod sync;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use drive::QueueEntryId;
use futures_util::future::{join_all, join4};
use quorum::{ProtocolRule, is_rule_disabled};
use tokio::sync::{Mutex, Notify};
use types::{Slot, SlotMask};

use crate::pools::{KeyPools, Pools};
use crate::protocol::queue::{QueueProgress, TargetId, TargetStats};
use crate::set::backlog::{Backlog, BacklogState};
use crate::set::pool::Pool;

/// The durable queue of a store.
pub(crate) struct DurableQueue {
    pools: Vec<Arc<Pool>>,
    pool_map: Arc<Pools>,
    pub(crate) backlog: Arc<Backlog>,
    /// Held for a pool while its entries are scanned or removed. A scan would otherwise load an entry
    /// again that was delivered meanwhile.
    pool_locks: Vec<Mutex<()>>,
    /// Held while entries get new IDs, and while an operator's action could miss them for that
    /// reason. It is taken before the lock of a pool.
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
    pub(crate) fn new(pools: &[Arc<Pool>], pool_map: &Arc<Pools>, backlog: Arc<Backlog>) -> Self {
        Self {
            pools: pools.to_vec(),
            pool_map: Arc::clone(pool_map),
            backlog,
            pool_locks: pools.iter().map(|_| Mutex::new(())).collect(),
            rewrite_lock: Mutex::new(()),
            rewrites: AtomicU64::new(0),
            refusals: Notify::new(),
        }
    }

    /// Loads, delivers and removes entries. Runs forever.
    pub(crate) async fn run(self: Arc<Self>) {
        let _consumers = ConsumersGuard(Arc::clone(&self.backlog));
        let pools = join_all(self.pools.iter().map(|pool| self.maintain_pool(pool)));
        join4(
            pools,
            self.run_deliveries(),
            self.supervise_targets(),
            self.collect_dead_letters(),
        )
        .await;
    }

    /// Returns the pools that may store an entry. The last is its home: the one that owns
    /// its slot.
    fn pools_of(&self, id: &QueueEntryId) -> impl Iterator<Item = &Arc<Pool>> + use<'_> {
        let numbers = match self.pool_map.key_pools(id.change.slot) {
            Some(KeyPools::Stable(home)) => [None, Some(home)],
            Some(KeyPools::Relocating { source, target }) => [Some(source), Some(target)],
            None => [None, None],
        };
        numbers
            .into_iter()
            .filter_map(|number| self.pools.get(number?))
    }

    /// Returns whether a pool may store entries of a slot.
    fn stores_slot(&self, pool: &Pool, slot: Slot) -> bool {
        let owner = self.pool_map.slot_pool(slot);
        owner.pool == pool.id || owner.relocating_from == Some(pool.id)
    }

    /// Returns whether the backlog has all pending entries of an entry's key.
    fn is_key_loaded(&self, state: &BacklogState, id: &QueueEntryId) -> bool {
        let mut pools = self.pools_of(id).peekable();
        pools.peek().is_some() && pools.all(|pool| state.is_loaded(id.change.slot, pool.number))
    }

    /// Returns whether this process may deliver the oldest entry of a key.
    fn is_deliverable(&self, state: &BacklogState, id: &QueueEntryId) -> bool {
        (self.is_key_loaded(state, id) || is_rule_disabled(ProtocolRule::QueueLoadsBeforeDelivery))
            && self
                .pools_of(id)
                .all(|pool| pool.leaseholder.holds(id.change.slot))
    }

    /// Removes an entry from the backlog, and soon from the drives.
    fn remove_entry(&self, state: &mut BacklogState, id: QueueEntryId) {
        state.target(TargetId(id.target)).remove(&id);
        for pool in self.pools_of(&id) {
            state.remove_later(pool.number, id);
        }
    }

    /// Returns the slots of which the backlog has all pending entries.
    fn loaded_slots(&self, state: &BacklogState) -> impl Iterator<Item = Slot> {
        (0..Slot::COUNT).map(Slot::new).filter(|slot| {
            let mut pools = self
                .pools
                .iter()
                .filter(|pool| self.stores_slot(pool, *slot));
            pools.all(|pool| state.is_loaded(*slot, pool.number))
        })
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

    /// Removes all entries of a target. Returns their number, and the slots in which none
    /// can remain. The overflow markers stay, unless the target has been removed.
    pub(crate) async fn purge(&self, target: TargetId, is_removed: bool) -> (u64, SlotMask) {
        let (purged, slots) = {
            let mut state = self.backlog.state.lock();
            let slots = self.loaded_slots(&state).collect();
            let backlog = state.target(target);
            let purged = backlog.len() + backlog.snapshot().dead_letters;
            backlog.stats.dropped += purged;
            for id in backlog.ids(is_removed) {
                self.remove_entry(&mut state, id);
            }
            (purged, slots)
        };
        if purged > 0 {
            let target = self.backlog.describe(target);
            let entries = purged;
            tracing::warn!(target, entries, "purged undelivered queue entries");
        }
        self.flush().await;
        (purged, slots)
    }

    /// Removes the delivered entries from the drives now.
    pub(crate) async fn flush(&self) {
        join_all(self.pools.iter().map(|pool| self.flush_pool(pool))).await;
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
