//! The holder of a set's slots: it orders changes, one at a time per register, and remembers
//! what is settled.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use drive::{CommitWatermark, Fence, RecordKey};
use parking_lot::Mutex;
use quorum::Sequencer;
use tokio::time::Instant;
use types::{Epoch, SequenceNumber, Slot};

use crate::error::{Cause, Error};
use crate::key_locks::{KeyGuard, KeyLocks, LockPriority};

/// What a change ends with that came to a process without the lease. It was not ordered.
pub(crate) const NOT_LEASEHOLDER: Error = Error::Unavailable(Cause::NotLeaseholder);
/// What a change ends with whose lease was replaced meanwhile. It was not ordered.
pub(crate) const LEASE_LOST: Error = Error::Unavailable(Cause::LeaseLost);
/// What a request ends with whose fence a drive refused. It was not ordered.
pub(crate) const FENCED: Error = Error::Unavailable(Cause::Fenced);

/// Whether an error means that nothing was ordered, and that another process may be the one to ask.
pub(crate) fn is_lease_error(error: &Error) -> bool {
    [NOT_LEASEHOLDER, LEASE_LOST, FENCED].contains(error)
}

/// By what right a change is decided and made. A decision holds as long as its lease: under a new
/// grant others may have had the slot in between.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Lease {
    /// What drives are shown.
    pub(crate) fence: Fence,
    /// The grant.
    pub(crate) epoch: Epoch,
}

/// What became of the orders of a lease.
struct LeaseState {
    sequencer: Sequencer,
    epoch: Epoch,
    /// Whether its marks moved since the drives were told.
    dirty: bool,
    /// Whether enough drives refuse whatever is older.
    fence_raised: bool,
    /// The fence under which a recount found the whole slot on all drives.
    verified_fence: Epoch,
}

impl LeaseState {
    fn is_verified(&self, membership: Epoch) -> bool {
        self.verified_fence == self.epoch.max(membership)
    }
}

/// What is known of a slot.
#[derive(Default)]
struct SlotState {
    /// The newest grant heard of, to whomever. What is not newer gives no lease: the same one again,
    /// after a drive refused it, would issue its orders twice (way 10).
    latest_grant: Epoch,
    /// Whether that was to this process.
    granted_locally: bool,
    /// The lease, if this process has it.
    held: Option<LeaseState>,
    /// Changes under way by that lease which no other one may take up.
    pins: usize,
}

/// The leases of this process on one set.
pub(crate) struct Leaseholder {
    slots: Vec<Mutex<SlotState>>,
    /// The set's membership index, packed.
    membership: AtomicU64,
    locks: KeyLocks,
    dirty: Mutex<Vec<Slot>>,
}

impl Leaseholder {
    pub(crate) fn new(membership: Epoch) -> Self {
        Self {
            membership: AtomicU64::new(membership.as_u64()),
            slots: (0..Slot::COUNT).map(|_| Mutex::default()).collect(),
            locks: KeyLocks::new(),
            dirty: Mutex::new(Vec::new()),
        }
    }

    /// Takes up a lease. An older one of the same slot is given up with it.
    pub(crate) fn grant(&self, slot: Slot, epoch: Epoch) {
        let state = LeaseState {
            sequencer: Sequencer::new(epoch),
            epoch,
            dirty: false,
            fence_raised: false,
            verified_fence: Epoch::default(),
        };
        self.apply_grant(slot, epoch, Some(state));
    }

    /// Another process was granted the slot. An older lease is given up; what is in flight under it ends
    /// by the drives' fences.
    pub(crate) fn observe_remote_grant(&self, slot: Slot, epoch: Epoch) {
        self.apply_grant(slot, epoch, None);
    }

    fn apply_grant(&self, slot: Slot, epoch: Epoch, held: Option<LeaseState>) {
        let Some(state) = self.slots.get(slot.index()) else {
            return;
        };
        let mut state = state.lock();
        if epoch > state.latest_grant {
            state.latest_grant = epoch;
            state.granted_locally = held.is_some();
            // It is asked for again as soon as what is bound to the older one has ended.
            state.held = held.filter(|_| state.pins == 0);
        }
    }

    /// Binds a change to the lease that this process has; `false` if it has none.
    pub(crate) fn pin(&self, slot: Slot) -> bool {
        let state = self.slots.get(slot.index()).map(|state| state.lock());
        let Some(mut state) = state.filter(|state| state.held.is_some()) else {
            return false;
        };
        state.pins += 1;
        true
    }

    /// Ends what [`Self::bind`] began.
    pub(crate) fn unpin(&self, slot: Slot) {
        if let Some(state) = self.slots.get(slot.index()) {
            state.lock().pins -= 1;
        }
    }

    /// The last order of a lease.
    pub(crate) fn last_seq(&self, lease: Lease) -> Result<SequenceNumber, Error> {
        self.with_lease(lease.fence.slot, lease.epoch, |held| held.sequencer.last())
            .ok_or(LEASE_LOST)
    }

    /// Issues nothing up to this order any more: a key comes from another set where it was issued.
    pub(crate) fn advance_past(&self, lease: Lease, seq: SequenceNumber) {
        let slot = lease.fence.slot;
        self.with_lease(slot, lease.epoch, |held| held.sequencer.skip_to(seq));
    }

    /// The registers that clients change here, or wait to change, and since when.
    pub(crate) fn client_locks(&self) -> Vec<(Arc<RecordKey>, Instant)> {
        self.locks.client_locks()
    }

    /// Whether this process has the lease on a slot, as far as it knows.
    pub(crate) fn holds(&self, slot: Slot) -> bool {
        let state = self.slots.get(slot.index());
        state.is_some_and(|state| state.lock().held.is_some())
    }

    /// The set's membership index: the newest admission of a drive.
    pub(crate) fn membership(&self) -> Epoch {
        Epoch::from_u64(self.membership.load(Ordering::SeqCst))
    }

    /// A drive took a seat: all that follows carries a fence of at least that (commit rule 10). Grants
    /// that the ledger made before must be known by then: the fence of a lease that is over would grow.
    pub(crate) fn admit(&self, membership: Epoch) {
        self.membership
            .fetch_max(membership.as_u64(), Ordering::SeqCst);
    }

    /// A drive refused the lease. The same one under a higher fence, if a drive took a seat since;
    /// else somebody else holds the slot.
    pub(crate) fn handle_fenced(&self, lease: Lease) -> Option<Lease> {
        let current = self.lease(lease.fence.slot).ok();
        let refreshed =
            current.filter(|current| current.epoch == lease.epoch && current.fence != lease.fence);
        if refreshed.is_none() && self.release_lease(lease) {
            let slot = lease.fence.slot.number();
            tracing::warn!(slot, "deposed: another holder has the slot");
        }
        refreshed
    }

    /// Orders nothing under a lease any more. Says whether it was still held.
    pub(crate) fn release_lease(&self, lease: Lease) -> bool {
        let state = self.slots.get(lease.fence.slot.index());
        let is_same = |held: &mut LeaseState| held.epoch == lease.epoch;
        state.is_some_and(|state| state.lock().held.take_if(is_same).is_some())
    }

    /// The lease on a slot.
    pub(crate) fn lease(&self, slot: Slot) -> Result<Lease, Error> {
        let state = self.slots.get(slot.index()).ok_or(NOT_LEASEHOLDER)?.lock();
        let epoch = state.held.as_ref().ok_or(NOT_LEASEHOLDER)?.epoch;
        // Within the lock: the index of a later admission is no fence for a lease that is over by then.
        let fence = Fence {
            slot,
            epoch: epoch.max(self.membership()),
        };
        Ok(Lease { fence, epoch })
    }

    /// The fence of the newest grant heard of, to whomever. Nobody older is shut out by it who is not
    /// replaced already.
    pub(crate) fn latest_fence(&self, slot: Slot) -> Fence {
        let state = self.slots.get(slot.index()).map(|state| state.lock());
        let latest = state.map_or(Epoch::default(), |state| state.latest_grant);
        Fence {
            slot,
            epoch: latest.max(self.membership()),
        }
    }

    /// The leases that this process has.
    pub(crate) fn leases(&self) -> Vec<Lease> {
        let slots = (0..Slot::COUNT).map(Slot::new);
        slots.filter_map(|slot| self.lease(slot).ok()).collect()
    }

    /// Enough drives refuse whatever is older than this lease: no older holder can commit any more.
    pub(crate) fn mark_fence_raised(&self, lease: Lease) {
        self.with_lease(lease.fence.slot, lease.epoch, |held| {
            held.fence_raised = true
        });
    }

    /// Whether that is known of a lease.
    pub(crate) fn is_fence_raised(&self, lease: &Lease) -> bool {
        self.with_lease(lease.fence.slot, lease.epoch, |held| held.fence_raised)
            .unwrap_or(false)
    }

    /// A recount that began under this lease found the whole slot on all drives.
    pub(crate) fn mark_verified(&self, lease: Lease) {
        let verified = lease.fence.epoch;
        self.with_lease(lease.fence.slot, lease.epoch, |held| {
            held.verified_fence = verified
        });
    }

    /// Whether this process has slots that no recount found whole since they were granted: what the holder
    /// before had noted, or had in flight, may be amiss there.
    pub(crate) fn is_heal_scan_due(&self) -> bool {
        let membership = self.membership();
        let due = |held: &LeaseState| !held.is_verified(membership);
        self.any_slot(|state| state.held.as_ref().is_some_and(due))
    }

    /// Whether a recount found every slot whole that was granted to this process. One that drives refused
    /// to it is nobody's until the next grant, and nobody knows how it fares.
    pub(crate) fn all_slots_verified(&self) -> bool {
        let membership = self.membership();
        let verified = |held: &LeaseState| held.is_verified(membership);
        !self.any_slot(|state| state.granted_locally && !state.held.as_ref().is_some_and(verified))
    }

    fn any_slot(&self, predicate: impl Fn(&SlotState) -> bool) -> bool {
        self.slots.iter().any(|state| predicate(&state.lock()))
    }

    /// The next order of a lease, if that is still the slot's.
    pub(crate) fn next_seq(&self, lease: Lease) -> Result<SequenceNumber, Error> {
        self.with_lease(lease.fence.slot, lease.epoch, |held| held.sequencer.issue())
            .ok_or(LEASE_LOST)
    }

    /// An order is on W drives, or will never be anywhere.
    pub(crate) fn mark_committed(&self, slot: Slot, seq: SequenceNumber) {
        self.with_lease(slot, seq.epoch, |lease| lease.sequencer.mark_committed(seq));
        self.mark_dirty(slot, seq.epoch);
    }

    /// An order is on all drives, or will never be anywhere.
    pub(crate) fn mark_fully_replicated(&self, slot: Slot, seq: SequenceNumber) {
        self.with_lease(slot, seq.epoch, |lease| lease.sequencer.mark_complete(seq));
        self.mark_dirty(slot, seq.epoch);
    }

    /// Whether this process knows that the order is on W drives.
    pub(crate) fn is_committed(&self, slot: Slot, seq: SequenceNumber) -> bool {
        self.with_lease(slot, seq.epoch, |lease| lease.sequencer.is_committed(seq))
            .unwrap_or(false)
    }

    /// Waits for the right to change a register. All parts of an upload change under the right
    /// to change the upload.
    pub(crate) async fn lock(&self, record_key: &Arc<RecordKey>) -> Result<KeyGuard, Error> {
        self.lock_with_priority(record_key, LockPriority::Client)
            .await
    }

    /// See [`Self::enter`].
    pub(crate) async fn lock_with_priority(
        &self,
        record_key: &Arc<RecordKey>,
        priority: LockPriority,
    ) -> Result<KeyGuard, Error> {
        match record_key.upload_of_part() {
            Some(upload) => self.locks.lock(&Arc::new(upload), priority).await,
            None => self.locks.lock(record_key, priority).await,
        }
    }

    /// Whether a change of a register that begins so is under way.
    pub(crate) fn is_prefix_locked(&self, prefix: &[u8]) -> bool {
        self.locks.is_prefix_locked(prefix)
    }

    /// The marks that moved since they were last taken.
    pub(crate) fn take_watermarks(&self) -> Vec<CommitWatermark> {
        let slots = std::mem::take(&mut *self.dirty.lock());
        let mark = |slot: Slot| {
            let mut state = self.slots.get(slot.index())?.lock();
            let lease = state.held.as_mut()?;
            lease.dirty = false;
            let (committed, complete) = lease.sequencer.watermarks();
            Some(CommitWatermark {
                slot,
                epoch: lease.epoch,
                committed,
                complete,
            })
        };
        slots.into_iter().filter_map(mark).collect()
    }

    fn with_lease<T>(
        &self,
        slot: Slot,
        epoch: Epoch,
        f: impl FnOnce(&mut LeaseState) -> T,
    ) -> Option<T> {
        let mut state = self.slots.get(slot.index())?.lock();
        let held = state.held.as_mut();
        held.filter(|held| held.epoch == epoch).map(f)
    }

    fn mark_dirty(&self, slot: Slot, epoch: Epoch) {
        let was_clean = self
            .with_lease(slot, epoch, |lease| {
                !std::mem::replace(&mut lease.dirty, true)
            })
            .unwrap_or(false);
        if was_clean {
            self.dirty.lock().push(slot);
        }
    }
}
