//! The dead letters of one target, and the schedule of their retries (rule Q8).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use drive::QueueEntryId;
use support::Backoff;
use tokio::time::Instant;
use types::Slot;

/// The delays between the attempts to deliver a dead letter.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_hours(1), Duration::from_hours(24));
/// How often all dead letters are checked for a delay that has ended.
const SWEEP_INTERVAL: Duration = Duration::from_mins(10);

#[derive(Default)]
struct DeadLetter {
    /// The subject of its latest deferral under the current lease.
    subject: Option<u64>,
    /// The number of its failed attempts under that lease.
    failures: u32,
    /// When its delay ends. `None` unless it is waiting for that.
    retry_at: Option<Instant>,
}

/// The dead letters of a target.
#[derive(Default)]
pub(crate) struct DeadLetters {
    all: BTreeMap<QueueEntryId, DeadLetter>,
    /// Those whose next attempt can start.
    due: BTreeSet<QueueEntryId>,
    next_sweep: Option<Instant>,
}

impl DeadLetters {
    pub(crate) fn len(&self) -> u64 {
        self.all.len() as u64
    }

    pub(super) fn due_len(&self) -> usize {
        self.due.len()
    }

    pub(super) fn contains(&self, id: &QueueEntryId) -> bool {
        self.all.contains_key(id)
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = &QueueEntryId> {
        self.all.keys()
    }

    pub(super) fn in_slot(&self, slot: Slot) -> impl Iterator<Item = &QueueEntryId> {
        let from = self.all.range(QueueEntryId::first_of_key(slot, 0)..);
        from.map(|(id, _)| id)
            .take_while(move |id| id.change.slot == slot)
    }

    /// Returns the dead letters of the key with this slot and hash.
    pub(super) fn of_key(&self, slot: Slot, key_hash: u64) -> impl Iterator<Item = &QueueEntryId> {
        let from = self.all.range(QueueEntryId::first_of_key(slot, key_hash)..);
        from.map(|(id, _)| id)
            .take_while(move |id| (id.change.slot, id.change.key_hash) == (slot, key_hash))
    }

    /// Returns whether the key with this slot and hash has a dead letter.
    pub(crate) fn has_key(&self, slot: Slot, key_hash: u64) -> bool {
        self.of_key(slot, key_hash).next().is_some()
    }

    /// Returns the oldest due dead letter of the key with this slot and hash.
    pub(super) fn first_due(&self, slot: Slot, key_hash: u64) -> Option<&QueueEntryId> {
        let mut from = self.due.range(QueueEntryId::first_of_key(slot, key_hash)..);
        from.next()
            .filter(|id| (id.change.slot, id.change.key_hash) == (slot, key_hash))
    }

    /// Returns the dead letters that an entry with this subject replaces.
    ///
    /// They have lower IDs, so that two leaseholders cannot each remove the other's choice.
    pub(crate) fn replaced_by(&self, id: &QueueEntryId, subject: u64) -> Vec<QueueEntryId> {
        let first = QueueEntryId::first_of_key(id.change.slot, id.change.key_hash);
        let earlier = self.all.range(first..*id);
        let same = earlier.filter(|(_, letter)| letter.subject == Some(subject));
        same.map(|(id, _)| *id).collect()
    }

    /// Adds a dead letter. Returns whether it is new.
    pub(super) fn insert(&mut self, id: QueueEntryId) -> bool {
        !self.contains(&id) && self.all.insert(id, DeadLetter::default()).is_none()
    }

    /// Removes a dead letter. Returns whether it existed.
    pub(super) fn remove(&mut self, id: &QueueEntryId) -> bool {
        self.due.remove(id);
        self.all.remove(id).is_some()
    }

    pub(crate) fn set_subject(&mut self, id: &QueueEntryId, subject: u64) {
        if let Some(letter) = self.all.get_mut(id) {
            letter.subject = Some(subject);
        }
    }

    /// Ends the delay of a dead letter. Does nothing for any other ID.
    pub(crate) fn mark_due(&mut self, id: &QueueEntryId) {
        if let Some(letter) = self.all.get_mut(id) {
            letter.retry_at = None;
            self.due.insert(*id);
        }
    }

    pub(super) fn begin_attempt(&mut self, id: &QueueEntryId) {
        self.due.remove(id);
    }

    /// Starts the next delay of a dead letter. Does nothing for any other ID.
    pub(crate) fn postpone(&mut self, id: &QueueEntryId, now: Instant) {
        if let Some(letter) = self.all.get_mut(id) {
            letter.retry_at = Some(now + RETRY_BACKOFF.delay_after(letter.failures));
            letter.failures = letter.failures.saturating_add(1);
        }
    }

    /// Returns the dead letters that are due for a retry. Returns none if the last sweep was less
    /// than [`SWEEP_INTERVAL`] ago.
    pub(super) fn sweep(&mut self, now: Instant) -> Vec<QueueEntryId> {
        if self.next_sweep > Some(now) {
            return Vec::new();
        }
        self.next_sweep = Some(now + SWEEP_INTERVAL);
        let has_ended = |letter: &DeadLetter| letter.retry_at.is_some_and(|time| time <= now);
        let ended = self.all.iter().filter(|(_, letter)| has_ended(letter));
        ended.map(|(id, _)| *id).collect()
    }
}
