//! Turns refused and deferred entries into dead letters, and back (rules Q7 and Q8).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use drive::{QueueEntry, QueueEntryId, QueueEntryKind, QueueWrite};
use quorum::DriveMask;
use support::tick;
use tokio::time::Instant;
use types::{Epoch, SequenceNumber};

use crate::encoding::digest::md5_of;
use crate::protocol::queue::TargetId;
use crate::queue::DurableQueue;
use crate::queue::drives::{BODIES_PER_REQUEST, DRIVE_TIMEOUT, write_entries};

/// The minimum time between two rounds, each of which logs one line per target.
const COLLECT_INTERVAL: Duration = Duration::from_secs(1);
/// The targets that defer entries share this many times the limit of one. So do the owners of
/// another target.
const SHARED_FACTOR: u64 = 10;
/// A target may exceed that shared room while it has less than this fraction (1/N) of its limit.
const SMALL_TARGET_DIVISOR: u64 = 100;

/// Why a deferred entry did not become a dead letter.
pub(super) enum DeferError {
    /// The target has no room for it.
    Full,
    /// Too few drives stored it, or the lease has ended.
    NotStored,
}

/// Returns whether a target or owner that has `own` of `total` dead letters may add another.
fn has_room(own: u64, total: u64, limit: u64) -> bool {
    let is_small = own < limit.div_ceil(SMALL_TARGET_DIVISOR);
    own < limit && (is_small || total < limit.saturating_mul(SHARED_FACTOR))
}

impl DurableQueue {
    /// Keeps an entry that is in flight as a dead letter, and removes those that it replaces.
    pub(super) async fn defer(
        &self,
        mut id: QueueEntryId,
        subject: u64,
        limit: u64,
    ) -> Result<(), DeferError> {
        let target = TargetId(id.target);
        if !id.is_dead_letter() {
            let _lock = self.rewrite_lock.lock().await;
            if !self.has_room_for(&id, subject, limit) {
                return Err(DeferError::Full);
            }
            let stored = self.toggle_dead_letters(&[id]).await.unwrap_or_default();
            id = *stored.first().ok_or(DeferError::NotStored)?;
            let mut state = self.backlog.state.lock();
            let dead_letters = &mut state.target(target).dead_letters;
            dead_letters.postpone(&id, Instant::now());
        }
        let mut state = self.backlog.state.lock();
        if state.is_pending(&id) {
            let dead_letters = &mut state.target(target).dead_letters;
            dead_letters.set_subject(&id, subject);
            for replaced in dead_letters.replaced_by(&id, subject) {
                self.remove_entry(&mut state, replaced);
            }
        }
        Ok(())
    }

    fn has_room_for(&self, id: &QueueEntryId, subject: u64, limit: u64) -> bool {
        let mut state = self.backlog.state.lock();
        let targets = state.targets.values();
        let deferring = targets.filter(|backlog| backlog.retries_dead_letters());
        let total = deferring.map(|backlog| backlog.dead_letters.len()).sum();
        let own = &state.target(TargetId(id.target)).dead_letters;
        has_room(own.len(), total, limit) || !own.replaced_by(id, subject).is_empty()
    }

    /// Makes dead letters of the entries that their targets keep refusing. Runs forever.
    ///
    /// An entry for which this fails stays pending, and is due again after its next refusal.
    pub(super) async fn collect_dead_letters(&self) {
        loop {
            self.refusals.notified().await;
            for (target, ids) in self.take_refused() {
                let mut entries = 0;
                for ids in self.group_for_rewrite(ids) {
                    let _lock = self.rewrite_lock.lock().await;
                    entries += self
                        .toggle_dead_letters(&ids)
                        .await
                        .map_or(0, |ids| ids.len());
                }
                if entries > 0 {
                    let target = self.backlog.describe(target);
                    tracing::warn!(
                        target,
                        entries,
                        "moved refused queue entries to the dead-letter list"
                    );
                }
            }
            tick(COLLECT_INTERVAL).await;
        }
    }

    /// Returns the entries that are due to become dead letters, as far as their owners have room.
    fn take_refused(&self) -> BTreeMap<TargetId, Vec<QueueEntryId>> {
        let mut state = self.backlog.state.lock();
        let mut counts = BTreeMap::new();
        let mut by_target: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for id in std::mem::take(&mut state.refused) {
            let target = TargetId(id.target);
            let backlog = state.target(target);
            let limit = backlog
                .consumer
                .as_ref()
                .map_or(0, |(consumer, _)| consumer.dead_letters_max());
            let stored = backlog.owners.usage_of(id.owner()).dead_letters;
            let count = counts.entry((target, id.owner())).or_insert(stored);
            let due = by_target.get(&target).map_or(0, Vec::len) as u64;
            if has_room(*count, backlog.dead_letters.len() + due, limit) && backlog.contains(&id) {
                *count += 1;
                by_target.entry(target).or_default().push(id);
            }
        }
        by_target
    }

    /// Splits entries into groups that have one slot and one home set, and fit in one request.
    pub(super) fn group_for_rewrite(&self, mut ids: Vec<QueueEntryId>) -> Vec<Vec<QueueEntryId>> {
        let place = |id: &QueueEntryId| {
            (
                id.change.slot,
                self.namespaces_of(id).last().map(|namespace| namespace.id),
            )
        };
        ids.sort_by_cached_key(place);
        let groups = ids.chunk_by(|one, other| place(one) == place(other));
        groups
            .flat_map(|ids| ids.chunks(BODIES_PER_REQUEST))
            .map(<[_]>::to_vec)
            .collect()
    }

    /// Replaces each pending entry of a group with a dead letter, and each dead letter with a
    /// pending entry. Returns the new IDs, or `None` if the attempt failed and changed nothing.
    pub(super) async fn toggle_dead_letters(
        &self,
        ids: &[QueueEntryId],
    ) -> Option<Vec<QueueEntryId>> {
        let slot = ids.first()?.change.slot;
        let home = &self.namespaces_of(ids.first()?).last()?.set(slot);
        let (mut bodies, _) = self.fetch_bodies(ids.to_vec()).await;
        // A repair would remove the copies before they are in the backlog.
        let _lock = self.lock_namespace(home).await;
        let lease = home.leaseholder.lease(slot).ok()?;
        let mut copies = Vec::new();
        for id in ids {
            let is_home = Arc::ptr_eq(&self.namespaces_of(id).last()?, &home.namespace);
            if !is_home || !self.is_deliverable(&self.backlog.state.lock(), id) {
                return None;
            }
            copies.push(QueueEntry {
                id: self.toggle_id(*id, lease.epoch),
                body: bodies.remove(id)?,
            });
        }
        let write = QueueWrite {
            fence: Some(lease.fence),
            insert: copies.clone(),
            remove: Vec::new(),
        };
        let stored = write_entries(home, DriveMask::all(home.len()), write, DRIVE_TIMEOUT).await;
        let mut state = self.backlog.state.lock();
        let is_stored =
            stored.len() >= home.standard.write_quorum_min() && state.is_current(slot, lease.epoch);
        let mut new_ids = Vec::new();
        for (id, copy) in ids.iter().zip(copies) {
            // The original may have been delivered or purged meanwhile.
            if is_stored && state.is_pending(id) {
                self.remove_entry(&mut state, *id);
                state.insert(lease.epoch, copy.id, Some(copy.body));
                new_ids.push(copy.id);
            } else {
                state.remove_later(home.id, copy.id);
            }
        }
        self.backlog.wake.notify_one();
        is_stored.then_some(new_ids)
    }

    /// Returns an ID of the opposite kind that the entry never had. Removals carry no fence, so
    /// that of an earlier copy may still be on its way to a drive.
    fn toggle_id(&self, id: QueueEntryId, epoch: Epoch) -> QueueEntryId {
        let attempt = SequenceNumber::new(epoch, self.rewrites.fetch_add(1, Ordering::Relaxed));
        let digest = md5_of(&attempt.to_bytes());
        let nonce = digest
            .first_chunk()
            .map_or(0, |bytes| u32::from_be_bytes(*bytes))
            .max(1);
        let owner = id.owner();
        let kind = if id.is_dead_letter() {
            QueueEntryKind::Owned { owner, nonce }
        } else {
            QueueEntryKind::DeadLetter { owner, nonce }
        };
        QueueEntryId { kind, ..id }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_targets_cannot_take_all_room_from_a_small_one() {
        for (own, total, expected) in [
            (999, 9_999, true),
            (1_000, 1_000, false),
            (10, 10_000, false),
            (9, u64::MAX, true),
        ] {
            assert_eq!(has_room(own, total, 1_000), expected, "{own} of {total}");
        }
    }
}
