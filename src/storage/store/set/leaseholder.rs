//! The leaseholder state of one namespace: leases, sequence numbers, key locks and commit
//! watermarks.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use drive::{CommitWatermark, Fence, RecordKey};
use parking_lot::Mutex;
use quorum::{ProtocolRule, Sequencer, is_rule_disabled};
use tokio::time::Instant;
use types::{DeploymentId, Epoch, SequenceNumber, Slot, VersionId};

use crate::encoding::digest::md5_of;
use crate::error::{Cause, Error};
use crate::set::key_locks::{KeyGuard, KeyLocks, LockPriority};

/// The request reached a process that does not hold the lease. No change was sequenced.
pub(crate) const NOT_LEASEHOLDER: Error = Error::Unavailable(Cause::NotLeaseholder);
/// The lease was replaced during the request. No change was sequenced.
pub(crate) const LEASE_LOST: Error = Error::Unavailable(Cause::LeaseLost);
/// A drive rejected the request's fence. No change was sequenced.
pub(crate) const FENCED: Error = Error::Unavailable(Cause::Fenced);

/// The size of the range of sequences that each slot counts in. A lease that exceeds it only shares
/// version IDs with the next slot.
const SLOT_SEQUENCES: u64 = 1 << 38;
/// The size of the ranges of all slots.
const DEPLOYMENT_SEQUENCES: u64 = SLOT_SEQUENCES * Slot::COUNT as u64;

/// Returns the sequence at which the ranges of a deployment's slots begin, between 2^61 and 2^62.
/// It makes version IDs unique across deployments.
fn sequence_base(deployment: DeploymentId) -> u64 {
    // Hashed, because version IDs are public and the deployment ID keys the placement of objects.
    let digest = SequenceNumber::from_bytes(md5_of(&deployment.to_bytes()));
    (digest.sequence >> 3) | (1 << 61)
}

/// Returns whether an error guarantees that no change was sequenced, so that the request can be
/// routed to another leaseholder (commit rule 9, forwarding).
pub(crate) fn is_lease_error(error: &Error) -> bool {
    [NOT_LEASEHOLDER, LEASE_LOST, FENCED].contains(error)
}

/// The lease under which a change is decided and committed.
///
/// A decision is valid only for its lease: before a new grant, another process may have held the
/// slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Lease {
    /// The fence sent with every drive request.
    pub(crate) fence: Fence,
    /// The epoch of the grant.
    pub(crate) epoch: Epoch,
}

/// The state of a lease that this process holds.
struct LeaseState {
    sequencer: Sequencer,
    epoch: Epoch,
    /// Whether the watermarks have advanced since they were last sent.
    dirty: bool,
    /// Whether a read quorum of drives rejects older fences.
    fence_raised: bool,
    /// The fence under which a heal scan found the slot healthy on all drives.
    verified_fence: Epoch,
    emptiness: Emptiness,
}

/// What the relocation passes under one lease know about a slot in its source namespace.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Emptiness {
    Unknown,
    /// A pass has started, and no change has been routed here since.
    Checking,
    /// A pass found no key. Its report can take effect for as long as the lease lasts.
    Reported,
}

/// The local view of one slot.
#[derive(Default)]
struct SlotState {
    /// The latest known grant to any process. Only a newer grant creates a lease: reusing one that
    /// a drive has rejected would issue its sequence numbers twice (counterexample 10).
    latest_grant: Epoch,
    /// The epoch of the last drive admission or move in the slot's row.
    membership: Epoch,
    /// Whether the latest grant was to this process.
    granted_locally: bool,
    /// The lease, if this process has it.
    held: Option<LeaseState>,
    /// The number of running changes that must not continue under a newer lease.
    pins: usize,
    /// The uploads whose parts are being copied, each with the epoch of its lease. A copy starts again
    /// under a newer lease.
    part_copies: Vec<(Arc<RecordKey>, Epoch)>,
}

impl SlotState {
    fn is_verified(&self) -> bool {
        self.held
            .as_ref()
            .is_some_and(|held| held.verified_fence == held.epoch.max(self.membership))
    }
}

/// The last sequence number that this process issued for each slot, in any namespace.
///
/// The namespaces share it, so that the records and queue entries of a relocating key have unique,
/// increasing numbers. Otherwise a barrier that names a version of one namespace could prove an
/// interrupted record of the other committed, and a moved queue entry could replace another.
pub(crate) struct LastIssued(Vec<Mutex<SequenceNumber>>);

impl Default for LastIssued {
    fn default() -> Self {
        let none = |_| Mutex::new(SequenceNumber::ZERO);
        Self((0..Slot::COUNT).map(none).collect())
    }
}

/// The leases of this process in one namespace.
pub(crate) struct Leaseholder {
    slots: Vec<Mutex<SlotState>>,
    /// Locked after the slot's state.
    last_issued: Arc<LastIssued>,
    /// Whether another namespace exists. Pins have no effect otherwise.
    may_relocate: AtomicBool,
    sequence_base: u64,
    locks: KeyLocks,
    dirty: Mutex<Vec<Slot>>,
}

impl Leaseholder {
    pub(crate) fn new(deployment: DeploymentId, last_issued: Arc<LastIssued>) -> Self {
        Self {
            last_issued,
            sequence_base: sequence_base(deployment),
            may_relocate: AtomicBool::new(false),
            slots: (0..Slot::COUNT).map(|_| Mutex::default()).collect(),
            locks: KeyLocks::new(),
            dirty: Mutex::new(Vec::new()),
        }
    }

    /// Returns whether this deployment may have issued a sequence number.
    pub(crate) fn may_have_issued(&self, seq: SequenceNumber) -> bool {
        seq.sequence.wrapping_sub(self.sequence_base) < DEPLOYMENT_SEQUENCES
    }

    /// Returns whether `lease`, or a later one of its slot, may yet give this ID to a version.
    pub(crate) fn may_issue_later(&self, lease: Lease, version: VersionId) -> Result<bool, Error> {
        let VersionId::Versioned(id) = version else {
            return Ok(false);
        };
        let offset = id.sequence.wrapping_sub(self.slot_base(lease.fence.slot));
        Ok(offset < SLOT_SEQUENCES && id > self.last_seq(lease)?)
    }

    /// Returns the sequence after which the leases of a slot start to count.
    fn slot_base(&self, slot: Slot) -> u64 {
        self.sequence_base + slot.index() as u64 * SLOT_SEQUENCES
    }

    /// Applies a grant to this process, replacing any older lease on the slot.
    pub(crate) fn grant(&self, slot: Slot, epoch: Epoch) {
        let mut sequencer = Sequencer::new(epoch);
        sequencer.skip_to(SequenceNumber::new(epoch, self.slot_base(slot)));
        let state = LeaseState {
            sequencer,
            epoch,
            dirty: false,
            fence_raised: false,
            verified_fence: Epoch::default(),
            emptiness: Emptiness::Unknown,
        };
        self.apply_grant(slot, epoch, Some(state));
    }

    /// Applies a grant to another process and releases any older lease. The drives' fences stop the
    /// commits that are still pending under it.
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
            // A pinned slot drops the grant. A new one is requested once the pinned changes have
            // finished.
            state.held = held.filter(|_| state.pins == 0 || !self.may_relocate());
        }
    }

    /// Returns whether keys may move to or from another namespace.
    pub(crate) fn may_relocate(&self) -> bool {
        self.may_relocate.load(Ordering::SeqCst)
    }

    /// Sets that. Call it before applying the grants that accompany the change.
    pub(crate) fn set_may_relocate(&self, may_relocate: bool) {
        self.may_relocate.store(may_relocate, Ordering::SeqCst);
    }

    /// Keeps leases under which keys may relocate from taking effect until [`Self::unpin`]. Returns
    /// `false` if this process has no lease.
    pub(crate) fn pin(&self, slot: Slot) -> bool {
        let state = self.slots.get(slot.index()).map(|state| state.lock());
        let Some(mut state) = state.filter(|state| state.held.is_some()) else {
            return false;
        };
        state.pins += 1;
        true
    }

    /// Returns whether a [`Self::pin`] of the slot is in effect.
    pub(crate) fn is_pinned(&self, slot: Slot) -> bool {
        let state = self.slots.get(slot.index());
        state.is_some_and(|state| state.lock().pins > 0)
    }

    /// Undoes one [`Self::pin`].
    pub(crate) fn unpin(&self, slot: Slot) {
        if let Some(state) = self.slots.get(slot.index()) {
            state.lock().pins -= 1;
        }
    }

    /// Records that a relocation pass starts to look for the keys of a slot.
    pub(crate) fn start_emptiness_check(&self, lease: Lease) {
        self.with_lease(lease.fence.slot, lease.epoch, |held| {
            if held.emptiness == Emptiness::Unknown {
                held.emptiness = Emptiness::Checking;
            }
        });
    }

    /// Returns whether that pass may report the slot as empty, and if so rejects further changes.
    pub(crate) fn confirm_empty(&self, slot: Slot, epoch: Epoch) -> bool {
        let confirm = |held: &mut LeaseState| {
            if held.emptiness == Emptiness::Checking {
                held.emptiness = Emptiness::Reported;
            }
            held.emptiness == Emptiness::Reported
        };
        self.with_lease(slot, epoch, confirm) == Some(true)
    }

    /// Permits a change in the source of a relocation, unless the slot was reported as empty.
    ///
    /// An interrupted write on a drive that was given up can make the source own a key again. The
    /// lease is then released, because the next grant either follows the report or voids it.
    pub(crate) fn permit_source_change(&self, slot: Slot) -> Result<(), Error> {
        let mut state = self.slots[slot.index()].lock();
        state
            .held
            .take_if(|held| held.emptiness == Emptiness::Reported);
        state.held.as_mut().ok_or(LEASE_LOST)?.emptiness = Emptiness::Unknown;
        Ok(())
    }

    /// Records that the parts of an upload are being copied, until [`Self::finish_part_copy`]. The
    /// caller holds the upload's lock.
    pub(crate) fn start_part_copy(&self, lease: Lease, upload: &Arc<RecordKey>) {
        let mut state = self.slots[lease.fence.slot.index()].lock();
        state.part_copies.push((Arc::clone(upload), lease.epoch));
    }

    /// Undoes [`Self::start_part_copy`].
    pub(crate) fn finish_part_copy(&self, slot: Slot, upload: &RecordKey) {
        let mut state = self.slots[slot.index()].lock();
        state.part_copies.retain(|(other, _)| **other != *upload);
    }

    /// Returns whether the parts of an upload are being copied under the latest grant.
    pub(crate) fn is_copying_parts(&self, slot: Slot, upload: &Arc<RecordKey>) -> bool {
        let state = self.slots[slot.index()].lock();
        (state.part_copies).contains(&(Arc::clone(upload), state.latest_grant))
    }

    /// Returns whether this process holds the lease, and a newer one would discard no copied parts.
    pub(crate) fn can_renew(&self, slot: Slot) -> bool {
        let state = self.slots[slot.index()].lock();
        state.held.is_some() && state.part_copies.is_empty()
    }

    /// Returns the last sequence number issued under a lease, in any namespace.
    pub(crate) fn last_seq(&self, lease: Lease) -> Result<SequenceNumber, Error> {
        self.advance_sequence(lease, |sequencer| sequencer.last())
    }

    /// Returns the keys whose locks clients hold or await, with the time at which each was first
    /// locked.
    pub(crate) fn client_locks(&self) -> Vec<(Arc<RecordKey>, Instant)> {
        self.locks.client_locks()
    }

    /// Returns whether this process holds the slot's lease, according to its local state.
    pub(crate) fn holds(&self, slot: Slot) -> bool {
        let state = self.slots.get(slot.index());
        state.is_some_and(|state| state.lock().held.is_some())
    }

    /// Returns the epoch of the slot's latest grant, unless this process holds the lease.
    ///
    /// If two calls return the same epoch, this process did not hold the lease in between.
    pub(crate) fn remote_grant(&self, slot: Slot) -> Option<Epoch> {
        let state = self.slots[slot.index()].lock();
        state.held.is_none().then_some(state.latest_grant)
    }

    /// Returns the epoch of the last drive admission or move in a slot's row.
    pub(crate) fn membership(&self, slot: Slot) -> Epoch {
        self.slots[slot.index()].lock().membership
    }

    /// Applies a drive admission: all later requests carry a fence of at least `membership` (commit
    /// rule 10, drive admission).
    ///
    /// Earlier grants must be applied first, or this would raise the fence of a superseded lease.
    pub(crate) fn admit(&self, slot: Slot, membership: Epoch) {
        let mut state = self.slots[slot.index()].lock();
        if membership > state.membership {
            state.membership = membership;
            let epoch = state.latest_grant;
            drop(state);
            // A new drive has not received the watermarks.
            self.mark_dirty(slot, epoch);
        }
    }

    /// Handles a drive's rejection of the lease's fence.
    ///
    /// Returns the same lease with a higher fence if a drive was admitted since. Otherwise another
    /// process holds the slot, and the lease is released.
    pub(crate) fn handle_fenced(&self, lease: Lease) -> Option<Lease> {
        let current = self.lease(lease.fence.slot).ok();
        let refreshed =
            current.filter(|current| current.epoch == lease.epoch && current.fence != lease.fence);
        if refreshed.is_none() && self.release_lease(lease) {
            let slot = lease.fence.slot.number();
            tracing::warn!(
                slot,
                "another node took over writes for a key partition (normal after a failover)"
            );
        }
        refreshed
    }

    /// Releases a lease, so that nothing more is sequenced under it. Returns whether it was still
    /// held.
    pub(crate) fn release_lease(&self, lease: Lease) -> bool {
        let state = self.slots.get(lease.fence.slot.index());
        let is_same = |held: &mut LeaseState| held.epoch == lease.epoch;
        state.is_some_and(|state| state.lock().held.take_if(is_same).is_some())
    }

    /// Returns the lease on a slot, or [`NOT_LEASEHOLDER`].
    pub(crate) fn lease(&self, slot: Slot) -> Result<Lease, Error> {
        let state = self.slots.get(slot.index()).ok_or(NOT_LEASEHOLDER)?.lock();
        let epoch = state.held.as_ref().ok_or(NOT_LEASEHOLDER)?.epoch;
        debug_assert_eq!(epoch, state.latest_grant, "superseded lease is still held");

        let fence = Fence {
            slot,
            epoch: epoch.max(state.membership),
        };
        Ok(Lease { fence, epoch })
    }

    /// Returns the fence of the latest known grant to any process. Raising it is always safe,
    /// because it only rejects leaseholders that are already superseded.
    pub(crate) fn latest_fence(&self, slot: Slot) -> Fence {
        let state = self.slots.get(slot.index()).map(|state| state.lock());
        let latest = state.map_or(Epoch::default(), |state| {
            state.latest_grant.max(state.membership)
        });
        Fence {
            slot,
            epoch: latest,
        }
    }

    /// Returns all leases that this process holds.
    pub(crate) fn leases(&self) -> Vec<Lease> {
        let slots = Slot::all();
        slots.filter_map(|slot| self.lease(slot).ok()).collect()
    }

    /// Records that a read quorum has this lease's fence, so no earlier leaseholder can commit.
    pub(crate) fn mark_fence_raised(&self, lease: Lease) {
        self.with_lease(lease.fence.slot, lease.epoch, |held| {
            held.fence_raised = true
        });
    }

    /// Returns whether [`Self::mark_fence_raised`] was called for this lease.
    pub(crate) fn is_fence_raised(&self, lease: &Lease) -> bool {
        self.with_lease(lease.fence.slot, lease.epoch, |held| held.fence_raised)
            .unwrap_or(false)
    }

    /// Records that a heal scan that started under this lease found the slot healthy on all drives.
    pub(crate) fn mark_verified(&self, lease: Lease) {
        let verified = lease.fence.epoch;
        self.with_lease(lease.fence.slot, lease.epoch, |held| {
            held.verified_fence = verified
        });
    }

    /// Marks all held slots as unverified.
    pub(crate) fn clear_verified(&self) {
        for state in &self.slots {
            if let Some(held) = &mut state.lock().held {
                held.verified_fence = Epoch::default();
            }
        }
    }

    /// Returns whether any held slot is unverified under its current fence. The previous
    /// leaseholder may have left queued heals or pending commits there.
    pub(crate) fn is_heal_scan_due(&self) -> bool {
        self.any_slot(|state| state.held.is_some() && !state.is_verified())
    }

    /// Returns whether a heal scan has verified every slot granted to this process. A slot whose
    /// lease was lost has no leaseholder until the next grant, and counts as unverified.
    pub(crate) fn all_slots_verified(&self) -> bool {
        !self.any_slot(|state| state.granted_locally && !state.is_verified())
    }

    fn any_slot(&self, predicate: impl Fn(&SlotState) -> bool) -> bool {
        self.slots.iter().any(|state| predicate(&state.lock()))
    }

    /// Issues the next sequence number of a lease, or fails with [`LEASE_LOST`].
    pub(crate) fn next_seq(&self, lease: Lease) -> Result<SequenceNumber, Error> {
        self.advance_sequence(lease, Sequencer::issue)
    }

    /// Skips the numbers that other namespaces issued under a lease, and then calls `step`, which
    /// must return the sequencer's last number.
    fn advance_sequence(
        &self,
        lease: Lease,
        step: impl FnOnce(&mut Sequencer) -> SequenceNumber,
    ) -> Result<SequenceNumber, Error> {
        let slot = lease.fence.slot;
        let advance = |held: &mut LeaseState| {
            let mut last = self.last_issued.0[slot.index()].lock();
            if last.epoch > lease.epoch {
                // A newer grant has reached another namespace, and is about to end this lease.
                return None;
            }
            if !is_rule_disabled(ProtocolRule::SequencePastOtherSet) {
                held.sequencer.skip_to(*last);
            }
            *last = step(&mut held.sequencer);
            Some(*last)
        };
        let seq = self.with_lease(slot, lease.epoch, advance);
        seq.flatten().ok_or(LEASE_LOST)
    }

    /// Records that `seq` is on W drives, or is obsolete.
    pub(crate) fn mark_committed(&self, slot: Slot, seq: SequenceNumber) {
        self.with_lease(slot, seq.epoch, |lease| lease.sequencer.mark_committed(seq));
        self.mark_dirty(slot, seq.epoch);
    }

    /// Records that `seq` is on all drives, or is obsolete.
    pub(crate) fn mark_fully_replicated(&self, slot: Slot, seq: SequenceNumber) {
        self.with_lease(slot, seq.epoch, |lease| lease.sequencer.mark_complete(seq));
        self.mark_dirty(slot, seq.epoch);
    }

    /// Returns the sequence up to which the writes of a lease are on W drives; 0 if it has ended.
    pub(crate) fn committed_sequence(&self, lease: Lease) -> u64 {
        let committed = |held: &mut LeaseState| held.sequencer.watermarks().0;
        self.with_lease(lease.fence.slot, lease.epoch, committed)
            .unwrap_or(0)
    }

    /// Records that the writes of a lease up to `sequence` are on all drives, or are obsolete.
    pub(crate) fn mark_fully_replicated_through(&self, lease: Lease, sequence: u64) {
        let advance = |held: &mut LeaseState| {
            let (committed, before) = held.sequencer.watermarks();
            debug_assert!(
                sequence <= committed,
                "heal scan marks a pending commit as fully replicated"
            );
            held.sequencer.mark_complete_through(sequence);
            before < sequence
        };
        if self.with_lease(lease.fence.slot, lease.epoch, advance) == Some(true) {
            self.mark_dirty(lease.fence.slot, lease.epoch);
        }
    }

    /// Returns whether this process knows that `seq` is on W drives.
    pub(crate) fn is_committed(&self, slot: Slot, seq: SequenceNumber) -> bool {
        self.with_lease(slot, seq.epoch, |lease| lease.sequencer.is_committed(seq))
            .unwrap_or(false)
    }

    /// Returns whether `seq` was issued under a lease that still lasts, and is not on W drives yet.
    pub(crate) fn is_in_flight(&self, lease: Lease, seq: SequenceNumber) -> bool {
        let is_in_flight = |held: &mut LeaseState| {
            seq <= held.sequencer.last() && !held.sequencer.is_committed(seq)
        };
        seq.epoch == lease.epoch
            && self.with_lease(lease.fence.slot, lease.epoch, is_in_flight) == Some(true)
    }

    /// Locks a record key for a client. The parts of an upload share the upload's lock.
    pub(crate) async fn lock(&self, record_key: &Arc<RecordKey>) -> Result<KeyGuard, Error> {
        self.lock_with_priority(record_key, LockPriority::Client)
            .await
    }

    /// Like [`Self::lock`], with an explicit priority.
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

    /// Returns whether a lock is held or awaited on any record key with this prefix.
    pub(crate) fn is_prefix_locked(&self, prefix: &[u8]) -> bool {
        self.locks.is_prefix_locked(prefix)
    }

    /// Returns the commit watermarks that have advanced since the last call.
    pub(crate) fn take_watermarks(&self) -> Vec<CommitWatermark> {
        let slots = std::mem::take(&mut *self.dirty.lock());
        let mark = |slot: Slot| {
            let mut state = self.slots.get(slot.index())?.lock();
            let lease = state.held.as_mut()?;
            lease.dirty = false;
            let (committed, complete) = lease.sequencer.watermarks();
            debug_assert!(
                complete <= committed,
                "replication watermark exceeds the commit watermark"
            );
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
