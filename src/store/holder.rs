//! The holder of a set's slots: it orders changes, one at a time per register, and remembers
//! what is settled.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use drive::{Fence, Register, SettleMark};
use parking_lot::Mutex;
use quorum::Sequencer;
use tokio::time::Instant;
use types::{Epoch, Order, Slot};

use crate::error::{Cause, Error};
use crate::gates::{For, Gates, Pass};

/// What a change ends with that came to a process without the lease. It was not ordered.
pub(crate) const NOT_MINE: Error = Error::Unavailable(Cause::NotLeaseholder);
/// What a change ends with whose lease was replaced meanwhile. It was not ordered.
pub(crate) const GONE: Error = Error::Unavailable(Cause::LeaseLost);
/// What a request ends with whose fence a drive refused. It was not ordered.
pub(crate) const FENCED: Error = Error::Unavailable(Cause::Fenced);

/// Whether an error means that nothing was ordered, and that another process may be the one to ask.
pub(crate) fn is_unordered(error: &Error) -> bool {
    [NOT_MINE, GONE, FENCED].contains(error)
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
struct Orders {
    sequencer: Sequencer,
    epoch: Epoch,
    /// Whether its marks moved since the drives were told.
    dirty: bool,
    /// Whether enough drives refuse whatever is older.
    raised: bool,
    /// The fence under which a recount found the whole slot on all drives.
    counted: Epoch,
}

impl Orders {
    fn is_counted(&self, membership: Epoch) -> bool {
        self.counted == self.epoch.max(membership)
    }
}

/// What is known of a slot.
#[derive(Default)]
struct Term {
    /// The newest grant heard of, to whomever. What is not newer gives no lease: the same one again,
    /// after a drive refused it, would issue its orders twice (way 10).
    newest: Epoch,
    /// Whether that was to this process.
    ours: bool,
    /// The lease, if this process has it.
    held: Option<Orders>,
    /// Changes under way by that lease which no other one may take up.
    bound: usize,
}

/// The leases of this process on one set.
pub(crate) struct Holder {
    slots: Vec<Mutex<Term>>,
    /// The set's membership index, packed.
    membership: AtomicU64,
    gates: Gates,
    dirty: Mutex<Vec<Slot>>,
}

impl Holder {
    pub(crate) fn new(membership: Epoch) -> Self {
        Self {
            membership: AtomicU64::new(membership.as_u64()),
            slots: (0..Slot::COUNT).map(|_| Mutex::default()).collect(),
            gates: Gates::new(),
            dirty: Mutex::new(Vec::new()),
        }
    }

    /// Takes up a lease. An older one of the same slot is given up with it.
    pub(crate) fn grant(&self, slot: Slot, epoch: Epoch) {
        let orders = Orders {
            sequencer: Sequencer::new(epoch),
            epoch,
            dirty: false,
            raised: false,
            counted: Epoch::default(),
        };
        self.learn(slot, epoch, Some(orders));
    }

    /// Another process was granted the slot. An older lease is given up; what is in flight under it ends
    /// by the drives' fences.
    pub(crate) fn elsewhere(&self, slot: Slot, epoch: Epoch) {
        self.learn(slot, epoch, None);
    }

    fn learn(&self, slot: Slot, epoch: Epoch, held: Option<Orders>) {
        let Some(term) = self.slots.get(slot.index()) else {
            return;
        };
        let mut term = term.lock();
        if epoch > term.newest {
            term.newest = epoch;
            term.ours = held.is_some();
            // It is asked for again as soon as what is bound to the older one has ended.
            term.held = held.filter(|_| term.bound == 0);
        }
    }

    /// Binds a change to the lease that this process has; `false` if it has none.
    pub(crate) fn bind(&self, slot: Slot) -> bool {
        let term = self.slots.get(slot.index()).map(|term| term.lock());
        let Some(mut term) = term.filter(|term| term.held.is_some()) else {
            return false;
        };
        term.bound += 1;
        true
    }

    /// Ends what [`Self::bind`] began.
    pub(crate) fn release(&self, slot: Slot) {
        if let Some(term) = self.slots.get(slot.index()) {
            term.lock().bound -= 1;
        }
    }

    /// The last order of a lease.
    pub(crate) fn last(&self, lease: Lease) -> Result<Order, Error> {
        self.with_lease(lease.fence.slot, lease.epoch, |held| held.sequencer.last())
            .ok_or(GONE)
    }

    /// Issues nothing up to this order any more: a key comes from another set where it was issued.
    pub(crate) fn skip(&self, lease: Lease, order: Order) {
        let slot = lease.fence.slot;
        self.with_lease(slot, lease.epoch, |held| held.sequencer.skip(order));
    }

    /// The registers that clients change here, or wait to change, and since when.
    pub(crate) fn in_hands(&self) -> Vec<(Arc<Register>, Instant)> {
        self.gates.busy_for_clients()
    }

    /// Whether this process has the lease on a slot, as far as it knows.
    pub(crate) fn holds(&self, slot: Slot) -> bool {
        let term = self.slots.get(slot.index());
        term.is_some_and(|term| term.lock().held.is_some())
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
    pub(crate) fn refused(&self, lease: Lease) -> Option<Lease> {
        let now = self.lease(lease.fence.slot).ok();
        let grown = now.filter(|now| now.epoch == lease.epoch && now.fence != lease.fence);
        if grown.is_none() && self.give_up(lease) {
            let slot = lease.fence.slot.number();
            tracing::warn!(slot, "deposed: another holder has the slot");
        }
        grown
    }

    /// Orders nothing under a lease any more. Says whether it was still held.
    pub(crate) fn give_up(&self, lease: Lease) -> bool {
        let term = self.slots.get(lease.fence.slot.index());
        let is_it = |held: &mut Orders| held.epoch == lease.epoch;
        term.is_some_and(|term| term.lock().held.take_if(is_it).is_some())
    }

    /// The lease on a slot.
    pub(crate) fn lease(&self, slot: Slot) -> Result<Lease, Error> {
        let term = self.slots.get(slot.index()).ok_or(NOT_MINE)?.lock();
        let epoch = term.held.as_ref().ok_or(NOT_MINE)?.epoch;
        // Within the lock: the index of a later admission is no fence for a lease that is over by then.
        let fence = Fence {
            slot,
            epoch: epoch.max(self.membership()),
        };
        Ok(Lease { fence, epoch })
    }

    /// The fence of the newest grant heard of, to whomever. Nobody older is shut out by it who is not
    /// replaced already.
    pub(crate) fn newest(&self, slot: Slot) -> Fence {
        let term = self.slots.get(slot.index()).map(|term| term.lock());
        let newest = term.map_or(Epoch::default(), |term| term.newest);
        Fence {
            slot,
            epoch: newest.max(self.membership()),
        }
    }

    /// The leases that this process has.
    pub(crate) fn leases(&self) -> Vec<Lease> {
        let slots = (0..Slot::COUNT).map(Slot::new);
        slots.filter_map(|slot| self.lease(slot).ok()).collect()
    }

    /// Enough drives refuse whatever is older than this lease: no older holder can commit any more.
    pub(crate) fn note_raised(&self, lease: Lease) {
        self.with_lease(lease.fence.slot, lease.epoch, |held| held.raised = true);
    }

    /// Whether that is known of a lease.
    pub(crate) fn is_raised(&self, lease: &Lease) -> bool {
        self.with_lease(lease.fence.slot, lease.epoch, |held| held.raised)
            .unwrap_or(false)
    }

    /// A recount that began under this lease found the whole slot on all drives.
    pub(crate) fn note_counted(&self, lease: Lease) {
        let counted = lease.fence.epoch;
        self.with_lease(lease.fence.slot, lease.epoch, |held| held.counted = counted);
    }

    /// Whether this process has slots that no recount found whole since they were granted: what the holder
    /// before had noted, or had in flight, may be amiss there.
    pub(crate) fn is_count_due(&self) -> bool {
        let membership = self.membership();
        let due = |held: &Orders| !held.is_counted(membership);
        self.any(|term| term.held.as_ref().is_some_and(due))
    }

    /// Whether a recount found every slot whole that was granted to this process. One that drives refused
    /// to it is nobody's until the next grant, and nobody knows how it fares.
    pub(crate) fn is_counted(&self) -> bool {
        let membership = self.membership();
        let counted = |held: &Orders| held.is_counted(membership);
        !self.any(|term| term.ours && !term.held.as_ref().is_some_and(counted))
    }

    fn any(&self, is: impl Fn(&Term) -> bool) -> bool {
        self.slots.iter().any(|term| is(&term.lock()))
    }

    /// The next order of a lease, if that is still the slot's.
    pub(crate) fn issue(&self, lease: Lease) -> Result<Order, Error> {
        self.with_lease(lease.fence.slot, lease.epoch, |held| held.sequencer.issue())
            .ok_or(GONE)
    }

    /// An order is on W drives, or will never be anywhere.
    pub(crate) fn settled(&self, slot: Slot, order: Order) {
        self.with_lease(slot, order.epoch, |lease| lease.sequencer.settled(order));
        self.touch(slot, order.epoch);
    }

    /// An order is on all drives, or will never be anywhere.
    pub(crate) fn complete(&self, slot: Slot, order: Order) {
        self.with_lease(slot, order.epoch, |lease| lease.sequencer.complete(order));
        self.touch(slot, order.epoch);
    }

    /// Whether this process knows that the order is on W drives.
    pub(crate) fn knows_settled(&self, slot: Slot, order: Order) -> bool {
        self.with_lease(slot, order.epoch, |lease| lease.sequencer.is_settled(order))
            .unwrap_or(false)
    }

    /// Waits for the right to change a register. All parts of an upload change under the right
    /// to change the upload.
    pub(crate) async fn enter(&self, register: &Arc<Register>) -> Result<Pass, Error> {
        self.enter_for(register, For::Client).await
    }

    /// See [`Self::enter`].
    pub(crate) async fn enter_for(
        &self,
        register: &Arc<Register>,
        whom: For,
    ) -> Result<Pass, Error> {
        match register.upload_of_part() {
            Some(upload) => self.gates.enter(&Arc::new(upload), whom).await,
            None => self.gates.enter(register, whom).await,
        }
    }

    /// Whether a change of a register that begins so is under way.
    pub(crate) fn busy(&self, prefix: &[u8]) -> bool {
        self.gates.busy(prefix)
    }

    /// The marks that moved since they were last taken.
    pub(crate) fn take_marks(&self) -> Vec<SettleMark> {
        let slots = std::mem::take(&mut *self.dirty.lock());
        let mark = |slot: Slot| {
            let mut term = self.slots.get(slot.index())?.lock();
            let lease = term.held.as_mut()?;
            lease.dirty = false;
            let (settled, complete) = lease.sequencer.marks();
            Some(SettleMark {
                slot,
                epoch: lease.epoch,
                settled,
                complete,
            })
        };
        slots.into_iter().filter_map(mark).collect()
    }

    fn with_lease<T>(
        &self,
        slot: Slot,
        epoch: Epoch,
        act: impl FnOnce(&mut Orders) -> T,
    ) -> Option<T> {
        let mut term = self.slots.get(slot.index())?.lock();
        let held = term.held.as_mut();
        held.filter(|held| held.epoch == epoch).map(act)
    }

    fn touch(&self, slot: Slot, epoch: Epoch) {
        let first = self
            .with_lease(slot, epoch, |lease| {
                !std::mem::replace(&mut lease.dirty, true)
            })
            .unwrap_or(false);
        if first {
            self.dirty.lock().push(slot);
        }
    }
}
