//! Creates the queue entries that are committed together with a record.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use drive::{ChangeId, QueueEntry, QueueEntryId, QueueEntryKind, QueueRead, RecordKey};
use futures_util::future::join_all;
use quorum::{DriveMask, ProtocolRule, is_rule_disabled};
use tokio::time::timeout;
use types::{ForeignOrigin, RecordHeader, SequenceNumber};

use crate::error::{Cause, Error};
use crate::protocol::queue::{
    Change, ChangeKind, ChangeOrigin, CurrentVersion, EventContext, NewEntry, TargetId, WhenFull,
};
use crate::queue::backlog::encode_body;
use crate::record::location::locate_record;
use crate::record::metadata::ObjectMetadata;
use crate::set::ErasureSet;
use crate::set::leaseholder::Lease;

/// The backlog of a target is full. No change was sequenced.
pub(crate) const QUEUE_FULL: Error = Error::Unavailable(Cause::QueueFull);

/// The maximum size in bytes of one payload, and of all payloads of a change.
const PAYLOAD_LEN_MAX: usize = 64 << 10;
const PAYLOADS_LEN_MAX: usize = 1 << 20;
/// How long a recovery read waits for the entries of an interrupted commit.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// The parts of a [`Change`] that its record does not show.
#[derive(Clone, Copy)]
pub(crate) struct ChangeSource<'a> {
    pub(crate) kind: ChangeKind,
    pub(crate) metadata: Option<&'a ObjectMetadata>,
    pub(crate) removed: Option<&'a RecordHeader>,
    pub(crate) current: &'a CurrentVersion,
    pub(crate) context: Option<&'a EventContext>,
    /// Set if the change is copied from another deployment. It overrides the context's origin.
    pub(crate) foreign: Option<ForeignOrigin>,
}

/// Where the queue entries of a commit come from.
///
/// They are never derived from the record: the tombstone of a namespace move, for example, must not
/// delete the object's replica.
#[derive(Clone, Copy)]
pub(crate) enum EntrySource<'a> {
    /// The commit has no entries.
    Nothing,
    /// The rules select them.
    Change(ChangeSource<'a>),
    /// They belong to an interrupted commit that this one completes.
    Carried(&'a [QueueEntry]),
}

/// The queue entries of a commit in flight.
#[derive(Default)]
pub(crate) struct CommitEntries {
    pub(crate) entries: Vec<QueueEntry>,
    /// The targets whose backlog had no room, each with the overflow marker that it joined.
    dropped: Vec<(TargetId, Option<Arc<()>>)>,
}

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

impl CommitEntries {
    /// Attaches the entries to the record with this sequence number.
    pub(crate) fn set_seq(&mut self, seq: SequenceNumber) {
        self.entries
            .iter_mut()
            .for_each(|entry| entry.id.change.seq = seq);
    }

    /// Adds the entries to the backlog once their record is committed. Their copies under the
    /// sequence numbers of `replaced` records are then obsolete.
    pub(crate) fn publish(self, set: &ErasureSet, lease: Lease, replaced: &[SequenceNumber]) {
        if self.entries.is_empty() && self.dropped.is_empty() {
            return;
        }
        let mut state = set.backlog.state.lock();
        for QueueEntry { mut id, body } in self.entries {
            state.insert(lease.epoch, id, Some(body));
            for seq in replaced {
                id.change.seq = *seq;
                state.remove_later(set.id, id);
            }
        }
        for (target, _) in &self.dropped {
            state.target(*target).count_overflow();
        }
        drop(state);
        set.backlog.wake.notify_one();
    }
}

impl ErasureSet {
    /// Returns the entries to commit with the record `header`.
    ///
    /// # Errors
    ///
    /// [`QUEUE_FULL`], among others. The record must then not be committed.
    pub(crate) fn prepare_entries(
        &self,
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
                let rules = self.backlog.rules_for(record_key.bucket());
                if !rules.is_empty() {
                    let context = source.context();
                    let change = source.to_change(record_key, header, &context);
                    let new = rules.iter().flat_map(|rules| rules.entries_for(&change));
                    return self.admit_entries(record_key, &change, new.collect());
                }
            }
        }
        Ok(prepared)
    }

    /// Applies the backlog limits to the entries that the rules selected.
    fn admit_entries(
        &self,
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
        let change_id = self.change_id(record_key, change.header.seq)?;
        // An operator must be able to free space while a target is down.
        let may_use_reserve = change.context.origin != ChangeOrigin::Lifecycle
            && matches!(
                change.kind,
                ChangeKind::DeleteMarkerCreated | ChangeKind::VersionDeleted
            );
        for entry in new {
            let owner = entry.owner;
            let limit = entry.limit;
            let mut state = self.backlog.state.lock();
            let is_limited =
                !limit.only_if_nearly_full || self.has_nearly_full_drive(&state.nearly_full);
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

    fn has_nearly_full_drive(&self, nearly_full: &BTreeSet<u16>) -> bool {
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

    /// Passes a committed change to the rules.
    pub(crate) fn report_committed(
        &self,
        record_key: &RecordKey,
        header: &RecordHeader,
        source: ChangeSource<'_>,
    ) {
        for rules in self.backlog.rules_for(record_key.bucket()) {
            rules.on_committed(&source.to_change(record_key, header, &source.context()));
        }
    }

    /// Returns the entries that the drives in `sources` stored with an interrupted commit, unless
    /// they have just been delivered.
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`] if none of them responds.
    pub(crate) async fn interrupted_entries(
        &self,
        record_key: &RecordKey,
        header: &RecordHeader,
        sources: DriveMask,
    ) -> Result<Vec<QueueEntry>, Error> {
        if !self.uses_queue() || is_rule_disabled(ProtocolRule::QueueFollowsRecord) {
            return Ok(Vec::new());
        }
        let read = QueueRead {
            changes: vec![self.change_id(record_key, header.seq)?],
            target: None,
            membership: types::Epoch::default(),
        };
        let drives = sources.iter().filter_map(|index| self.drives.get(index));
        let reads = drives.map(|drive| timeout(READ_TIMEOUT, drive.read_queue(read.clone())));
        let results = join_all(reads).await;
        // Damage is permanent, and must not block the key.
        let is_final = |result: &_| matches!(result, &Ok(Ok(_) | Err(drive::Error::Corrupt(_))));
        if !results.iter().any(is_final) {
            return Err(Error::Unavailable(Cause::ReadQuorum));
        }
        let found = results.into_iter().flatten().flatten().flatten();
        let found: BTreeMap<_, _> = found.map(|entry| (entry.id, entry)).collect();
        let state = self.backlog.state.lock();
        // A pending entry is included, although that delivers it twice: it may be on too few drives
        // to outlast this lease.
        let undelivered = found
            .iter()
            .filter(|(id, _)| !state.is_being_removed(self.id, id));
        Ok(undelivered.map(|(_, entry)| entry.clone()).collect())
    }
}
