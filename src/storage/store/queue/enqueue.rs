//! Creates the queue entries that are committed together with a record, and answers the other
//! calls of the operations on a key.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use drive::{ChangeId, QueueEntry, QueueEntryId, QueueEntryKind, QueueRead, RecordKey};
use futures_util::future::{BoxFuture, join_all};
use quorum::{DriveMask, ProtocolRule, is_rule_disabled};
use tokio::time::timeout;
use types::{BucketId, DriveNumber, ForeignOrigin, RecordHeader, SequenceNumber};

use crate::error::{Cause, Error};
use crate::protocol::queue::{
    Change, ChangeKind, ChangeOrigin, EventContext, NewEntry, QueueRules, TargetId, WhenFull,
};
use crate::queue::backlog::{Backlog, encode_body};
use crate::record::location::{KeyLocation, locate_record};
use crate::set::ErasureSet;
use crate::set::leaseholder::Lease;
use crate::set::queue_hooks::{ChangeSource, CommitEntries, EntrySource, QueueHooks};

/// The backlog of a target is full. No change was sequenced.
const QUEUE_FULL: Error = Error::Unavailable(Cause::QueueFull);

/// The maximum size in bytes of one payload, and of all payloads of a change.
const PAYLOAD_LEN_MAX: usize = 64 << 10;
const PAYLOADS_LEN_MAX: usize = 1 << 20;
/// How long a recovery read waits for the entries of an interrupted commit.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

impl<'a> ChangeSource<'a> {
    fn context(self) -> Cow<'a, EventContext> {
        let mut context = self.context.map(Cow::Borrowed).unwrap_or_default();
        match self.foreign {
            Some(ForeignOrigin::Replica) => context.to_mut().origin = ChangeOrigin::Replica,
            Some(ForeignOrigin::Import) => context.to_mut().origin = ChangeOrigin::Import,
            None => {}
        }
        context
    }

    fn to_change(
        self,
        record_key: &'a RecordKey,
        header: &'a RecordHeader,
        context: &'a EventContext,
    ) -> Change<'a> {
        Change {
            bucket: record_key.bucket(),
            key: std::str::from_utf8(record_key.key()).unwrap_or_default(),
            kind: self.kind,
            header,
            metadata: self.metadata,
            removed: self.removed,
            current: self.current,
            context,
        }
    }
}

impl QueueHooks for Backlog {
    fn rules_for(&self, bucket: BucketId) -> Vec<&dyn QueueRules> {
        let rules = self.rules.iter().map(Arc::as_ref);
        rules.filter(|rules| rules.has_rules(bucket)).collect()
    }

    fn removal_targets(&self, bucket: BucketId) -> Vec<TargetId> {
        let rules = self.rules.iter();
        rules
            .flat_map(|rules| rules.removal_targets(bucket))
            .collect()
    }

    fn prepare_entries(
        &self,
        set: &ErasureSet,
        record_key: &RecordKey,
        header: &RecordHeader,
        source: EntrySource<'_>,
    ) -> Result<CommitEntries, Error> {
        let mut prepared = CommitEntries::default();
        match source {
            EntrySource::Nothing => {}
            EntrySource::Carried(entries) => {
                prepared.entries = entries.to_vec();
                prepared.set_seq(header.seq);
            }
            EntrySource::Change(source) => {
                let rules = self.rules_for(record_key.bucket());
                if !rules.is_empty() {
                    let context = source.context();
                    let change = source.to_change(record_key, header, &context);
                    let new = rules.iter().flat_map(|rules| rules.entries_for(&change));
                    return self.admit_entries(set, record_key, &change, new.collect());
                }
            }
        }
        Ok(prepared)
    }

    fn publish(
        &self,
        set: &ErasureSet,
        lease: Lease,
        committed: CommitEntries,
        replaced: &[SequenceNumber],
    ) {
        if committed.entries.is_empty() && committed.dropped.is_empty() {
            return;
        }
        let mut state = self.state.lock();
        for QueueEntry { mut id, body } in committed.entries {
            state.insert(lease.epoch, id, Some(body));
            for seq in replaced {
                id.change.seq = *seq;
                state.remove_later(set.id, id);
            }
        }
        for (target, _) in &committed.dropped {
            state.target(*target).count_overflow();
        }
        drop(state);
        self.wake.notify_one();
    }

    fn report_committed(
        &self,
        record_key: &RecordKey,
        header: &RecordHeader,
        source: ChangeSource<'_>,
    ) {
        for rules in self.rules_for(record_key.bucket()) {
            rules.on_committed(&source.to_change(record_key, header, &source.context()));
        }
    }

    fn interrupted_entries<'a>(
        &'a self,
        set: &'a ErasureSet,
        record_key: &'a RecordKey,
        header: &'a RecordHeader,
        sources: DriveMask,
    ) -> BoxFuture<'a, Result<Vec<QueueEntry>, Error>> {
        Box::pin(async move {
            if !set.uses_queue() || is_rule_disabled(ProtocolRule::QueueFollowsRecord) {
                return Ok(Vec::new());
            }
            let read = QueueRead {
                changes: vec![set.change_id(record_key, header.seq)?],
                target: None,
                membership: types::Epoch::default(),
            };
            let drives = sources.iter().filter_map(|index| set.drives.get(index));
            let reads = drives.map(|drive| timeout(READ_TIMEOUT, drive.read_queue(read.clone())));
            let results = join_all(reads).await;
            // Damage is permanent, and must not block the key.
            let is_final =
                |result: &_| matches!(result, &Ok(Ok(_) | Err(drive::Error::Corrupt(_))));
            if !results.iter().any(is_final) {
                return Err(Error::Unavailable(Cause::ReadQuorum));
            }
            let found = results.into_iter().flatten().flatten().flatten();
            let found: BTreeMap<_, _> = found.map(|entry| (entry.id, entry)).collect();
            let state = self.state.lock();
            // A pending entry is included, although that delivers it twice: it may be on too few
            // drives to outlast this lease.
            let undelivered = found
                .iter()
                .filter(|(id, _)| !state.is_being_removed(set.id, id));
            Ok(undelivered.map(|(_, entry)| entry.clone()).collect())
        })
    }

    fn is_removal_queued(
        &self,
        set: &ErasureSet,
        record_key: &RecordKey,
        seq: SequenceNumber,
    ) -> Result<bool, Error> {
        let targets = self.removal_targets(record_key.bucket());
        if targets.is_empty() {
            return Ok(false);
        }
        let change = set.change_id(record_key, seq)?;
        let state = self.state.lock();
        if !state.is_loaded(change.slot, set.id) {
            return Err(Error::Unavailable(Cause::QueueNotLoaded));
        }
        let is_queued = |target| state.may_have_change(target, change);
        Ok(targets.into_iter().any(is_queued))
    }

    fn may_have_entries(&self, set: &ErasureSet, loc: &KeyLocation, target: TargetId) -> bool {
        let located = locate_record(set.deployment, &loc.record_key);
        let state = self.state.lock();
        !state.is_loaded(loc.slot, set.id)
            || located.is_none_or(|(_, _, location)| {
                state.has_more_than(0, target, &location)
                    || state.may_have_spilled(target, &location)
                    || state.has_dead_letter(target, &location)
            })
    }
}

impl Backlog {
    /// Applies the backlog limits to the entries that the rules selected.
    fn admit_entries(
        &self,
        set: &ErasureSet,
        record_key: &RecordKey,
        change: &Change<'_>,
        new: Vec<NewEntry>,
    ) -> Result<CommitEntries, Error> {
        let mut admitted = CommitEntries::default();
        if new.is_empty() {
            return Ok(admitted);
        }
        let lens = new.iter().map(|entry| entry.payload.len());
        if lens.clone().any(|len| len > PAYLOAD_LEN_MAX) || lens.sum::<usize>() > PAYLOADS_LEN_MAX {
            return Err(Error::Unavailable(Cause::QueueEntryTooLarge));
        }
        let change_id = set.change_id(record_key, change.header.seq)?;
        // An operator must be able to free space while a target is down.
        let may_use_reserve = change.context.origin != ChangeOrigin::Lifecycle
            && matches!(
                change.kind,
                ChangeKind::DeleteMarkerCreated | ChangeKind::VersionDeleted
            );
        for entry in new {
            let owner = entry.owner;
            let limit = entry.limit;
            let mut state = self.state.lock();
            let is_limited =
                !limit.only_if_nearly_full || set.has_nearly_full_drive(&state.nearly_full);
            let backlog = state.target(entry.target);
            let is_full = is_limited
                && !backlog
                    .owners
                    .has_room(owner.unwrap_or(0), limit.entries_max, may_use_reserve);
            if is_full && limit.when_full == WhenFull::Refuse {
                backlog.stats.refused += 1;
                return Err(QUEUE_FULL);
            }
            if is_full {
                let marker = backlog.join_marker(change_id.slot);
                admitted.dropped.push((entry.target, marker.clone()));
                if marker.is_some() {
                    continue;
                }
            }
            drop(state);
            let id = QueueEntryId {
                change: change_id,
                target: entry.target.0,
                queued_at: change.context.time.unwrap_or(change.header.modified),
                kind: match owner {
                    _ if is_full => QueueEntryKind::OverflowMarker,
                    Some(owner) => QueueEntryKind::Owned { owner, nonce: 0 },
                    None => QueueEntryKind::Unowned,
                },
            };
            let body = encode_body(record_key, if is_full { &[] } else { &entry.payload });
            admitted.entries.push(QueueEntry { id, body });
        }
        Ok(admitted)
    }
}

impl ErasureSet {
    fn has_nearly_full_drive(&self, nearly_full: &BTreeSet<DriveNumber>) -> bool {
        if nearly_full.is_empty() {
            return false;
        }
        let row = self.rows.row(self.slot);
        let mut members = row.members.iter();
        members.any(|member| nearly_full.contains(&member.number))
    }

    /// Returns the ID under which the drives store the queue entries of a record.
    pub(crate) fn change_id(
        &self,
        record_key: &RecordKey,
        seq: SequenceNumber,
    ) -> Result<ChangeId, Error> {
        let (_, _, location) = locate_record(self.deployment, record_key).ok_or(Error::Damaged)?;
        Ok(ChangeId {
            slot: location.slot,
            key_hash: location.key_hash(),
            seq,
        })
    }
}
