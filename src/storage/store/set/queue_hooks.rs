//! What the operations on a key need from the event queue, which is built on top of them.

use std::sync::Arc;

use drive::{QueueEntry, RecordKey};
use futures_util::future::BoxFuture;
use quorum::DriveMask;
use types::{BucketId, ForeignOrigin, RecordHeader, SequenceNumber};

use crate::error::Error;
use crate::protocol::queue::{ChangeKind, CurrentVersion, EventContext, QueueRules, TargetId};
use crate::record::location::KeyLocation;
use crate::record::metadata::ObjectMetadata;
use crate::set::ErasureSet;
use crate::set::leaseholder::Lease;

/// The event queue, as a leaseholder uses it while it holds a key's lock.
pub(crate) trait QueueHooks: Send + Sync {
    /// Returns the rules that are interested in the changes of a bucket.
    fn rules_for(&self, bucket: BucketId) -> Vec<&dyn QueueRules>;

    /// Returns the [`QueueRules::removal_targets`] of all rules.
    fn removal_targets(&self, bucket: BucketId) -> Vec<TargetId>;

    /// Returns the entries to commit with the record `header`.
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`] if a backlog is full, among others. The record must then not be
    /// committed.
    fn prepare_entries(
        &self,
        set: &ErasureSet,
        record_key: &RecordKey,
        header: &RecordHeader,
        source: EntrySource<'_>,
    ) -> Result<CommitEntries, Error>;

    /// Adds entries to the backlog once their record is committed. Their copies under the sequence
    /// numbers of `replaced` records are then obsolete.
    fn publish(
        &self,
        set: &ErasureSet,
        lease: Lease,
        committed: CommitEntries,
        replaced: &[SequenceNumber],
    );

    /// Passes a committed change to the rules.
    fn report_committed(
        &self,
        record_key: &RecordKey,
        header: &RecordHeader,
        source: ChangeSource<'_>,
    );

    /// Returns the entries that the drives in `sources` stored with an interrupted commit, unless
    /// they have just been delivered.
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`] if none of them responds.
    fn interrupted_entries<'a>(
        &'a self,
        set: &'a ErasureSet,
        record_key: &'a RecordKey,
        header: &'a RecordHeader,
        sources: DriveMask,
    ) -> BoxFuture<'a, Result<Vec<QueueEntry>, Error>>;

    /// Returns whether a removal may not have reached its [targets](Self::removal_targets) yet.
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`] if the key's entries are not loaded yet.
    fn is_removal_queued(
        &self,
        set: &ErasureSet,
        record_key: &RecordKey,
        seq: SequenceNumber,
    ) -> Result<bool, Error>;

    /// Returns `false` only if a key has neither an entry nor a dead letter for a target.
    fn may_have_entries(&self, set: &ErasureSet, loc: &KeyLocation, target: TargetId) -> bool;
}

/// The parts of a [`Change`](crate::Change) that its record does not show.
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
    pub(crate) dropped: Vec<(TargetId, Option<Arc<()>>)>,
}

impl CommitEntries {
    /// Attaches the entries to the record with this sequence number.
    pub(crate) fn set_seq(&mut self, seq: SequenceNumber) {
        self.entries
            .iter_mut()
            .for_each(|entry| entry.id.change.seq = seq);
    }
}
