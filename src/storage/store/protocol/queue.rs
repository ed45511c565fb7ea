//! Changes and the rules that select their queue entries, and the operator's actions that nodes
//! forward to each other.

use bytes::Bytes;
use types::{BucketId, RecordHeader, Timestamp};

use crate::record::metadata::ObjectMetadata;

/// Identifies a delivery target. It is stored in each of the target's entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct TargetId(pub u64);

/// What caused a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ChangeOrigin {
    /// An ordinary S3 request.
    #[default]
    Client,
    /// Replication from another site.
    Replica,
    /// A migration from another deployment.
    Import,
    /// A lifecycle rule.
    Lifecycle,
}

/// The request that caused a change. Its texts are empty if there was none.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EventContext {
    /// What caused the change.
    pub origin: ChangeOrigin,
    /// The S3 operation, such as `PutObject`.
    pub operation: String,
    /// The caller, or the user that owns its credentials. Empty for an anonymous request.
    pub principal: String,
    /// The client's IP address.
    pub source_ip: String,
    /// The `Host` header, truncated to 256 bytes.
    pub host: String,
    /// The value of `x-amz-request-id` in the response.
    pub request_id: String,
    /// The `User-Agent` header, truncated to 256 bytes.
    pub user_agent: String,
    /// Wall-clock time at which the change was requested. Not used for ordering.
    pub time: Option<Timestamp>,
}

/// The effect of a change on an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeKind {
    /// A version was written.
    Created,
    /// A delete marker was written.
    DeleteMarkerCreated,
    /// A version or delete marker was removed, including the object of an unversioned bucket.
    VersionDeleted,
    /// The tags of a version were replaced or removed.
    TagsChanged,
    /// The retention of a version was replaced or removed.
    RetentionChanged,
    /// A legal hold was placed or lifted.
    LegalHoldChanged,
    /// A scan requested that a version be sent to the remote target with this ID. Clients cannot
    /// observe this change.
    ReplicationRequested(u64),
}

/// The current version of a key after a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CurrentVersion {
    /// The version that the change wrote or updated. After a removal, the key has no versions.
    Changed,
    /// The same as before, because the change concerns a noncurrent version.
    Unchanged,
    /// This older version or delete marker, because the change removed the current one.
    Promoted(Box<(RecordHeader, ObjectMetadata)>),
}

/// A change to an object, as its leaseholder commits it.
#[derive(Debug, Clone, Copy)]
pub struct Change<'a> {
    /// The object's bucket.
    pub bucket: BucketId,
    /// The object key.
    pub key: &'a str,
    /// The effect.
    pub kind: ChangeKind,
    /// The header of the new record. Its `seq` orders the changes of the key.
    pub header: &'a RecordHeader,
    /// The metadata of the new record, or of the removed version if that is readable. `None` for a
    /// new delete marker.
    pub metadata: Option<&'a ObjectMetadata>,
    /// The header of the removed version, for [`ChangeKind::VersionDeleted`].
    pub removed: Option<&'a RecordHeader>,
    /// Valid only with [`QueueRules::needs_current_version`], and not for a new foreign version.
    pub current: &'a CurrentVersion,
    /// The request that caused the change.
    pub context: &'a EventContext,
}

/// What happens to a change whose target has a full backlog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WhenFull {
    /// The change fails with [`Cause::QueueFull`](crate::Cause::QueueFull).
    Refuse,
    /// The change succeeds without an entry. It is counted, and reported through
    /// [`QueueConsumer::handle_overflow`](crate::QueueConsumer::handle_overflow).
    Drop,
}

/// The bound on a target's backlog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BacklogLimit {
    /// The number of pending entries at which one owner's backlog on one node is full. Deletions
    /// may use twice as many, unless a lifecycle rule causes them.
    pub entries_max: u64,
    /// Whether the bound applies only while a drive of the key's set is nearly full.
    pub only_if_nearly_full: bool,
    /// What happens to further changes.
    pub when_full: WhenFull,
}

/// An entry to commit together with a change.
#[derive(Debug, Clone)]
pub struct NewEntry {
    /// The target to deliver it to.
    pub target: TargetId,
    /// A hash of the owner whose limit the entry counts against. The entries without an owner
    /// share one limit.
    pub owner: Option<u64>,
    /// The content for the consumer, at most 64 KiB. It is stored on every drive of the set, and
    /// outlives the object and its bucket.
    pub payload: Bytes,
    /// The bound on the target's backlog.
    pub limit: BacklogLimit,
}

/// Selects the targets that must receive a change. No method may block: the caller holds the key's
/// lock.
pub trait QueueRules: Send + Sync + 'static {
    /// Returns whether the changes of a bucket are of interest. Called for every change.
    fn has_rules(&self, bucket: BucketId) -> bool;

    /// Returns whether the rules use [`Change::current`], which costs further reads for a change
    /// that names a version.
    fn needs_current_version(&self, _bucket: BucketId) -> bool {
        false
    }

    /// Returns the entries to commit with a change, at most one per target.
    fn entries_for(&self, change: &Change<'_>) -> Vec<NewEntry>;

    /// Returns the targets to which a client's removal of a replica is sent. Until they have it,
    /// replication cannot create that version again.
    fn removal_targets(&self, _bucket: BucketId) -> Vec<TargetId> {
        Vec::new()
    }

    /// Reports a committed change. This is best effort: it is skipped if the request ends first.
    fn on_committed(&self, _change: &Change<'_>) {}

    /// Describes a payload for operators. Returns `None` if other rules created it.
    fn summarize(&self, _target: TargetId, _payload: &[u8]) -> Option<PayloadSummary> {
        None
    }

    /// Returns the name of a target, or `None` if it is not configured. The entries of a target
    /// that no rules name are removed.
    fn target_name(&self, target: TargetId) -> Option<String>;
}

/// What a payload reports.
#[derive(Debug, Clone, Default)]
pub struct PayloadSummary {
    /// The name of the bucket, which may have been deleted since.
    pub bucket: String,
    /// The type of the event.
    pub event: String,
}

/// An operator's action on queue entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueueAction {
    /// Returns the entries, until the report [is truncated](QueueReport::is_truncated).
    List,
    /// Returns dead letters to the backlog, even beyond its limit.
    Retry,
    /// Removes the entries. They count as dropped.
    Purge,
}

/// Selects pending entries and dead letters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueSelection {
    /// Their target.
    pub target: TargetId,
    /// Their [`PayloadSummary::bucket`], or `None` for all buckets.
    pub bucket: Option<String>,
    /// Whether pending entries are left out.
    pub only_dead_letters: bool,
}

/// The result of a [`QueueAction`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QueueReport {
    /// The number of retried or purged entries.
    pub changed: u64,
    /// The listed entries, in no particular order.
    pub listed: Vec<ListedQueueEntry>,
}

impl QueueReport {
    /// A listing stops once it has more entries than this.
    pub const LISTED_MAX: usize = 1000;

    /// Returns whether the listing may be incomplete.
    pub fn is_truncated(&self) -> bool {
        self.listed.len() > Self::LISTED_MAX
    }
}

/// A pending entry or dead letter in a [`QueueReport`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedQueueEntry {
    /// Wall-clock time of the change.
    pub queued_at: Timestamp,
    /// The name of the bucket.
    pub bucket: String,
    /// The object key.
    pub key: String,
    /// The type of the event.
    pub event: String,
    /// Whether the entry is a dead letter.
    pub is_dead_letter: bool,
}
