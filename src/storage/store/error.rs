//! Error types of the store.

use types::{BucketId, NameError, Timestamp, VersionId};

/// The error of a copy that must read and encode its data instead.
pub(crate) const NOT_REUSABLE: Error = Error::Unavailable(Cause::ShardsNotReusable);

/// An error returned by a store operation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A read quorum confirmed that the object does not exist.
    #[error("no such key")]
    NoSuchKey,
    /// The requested version, or the current one, is a delete marker.
    #[error("the version is a delete marker")]
    DeleteMarker {
        /// The version ID of the marker.
        version: VersionId,
        /// The creation time of the marker.
        modified: Timestamp,
    },
    /// The requested version does not exist.
    #[error("no such version")]
    NoSuchVersion,
    /// The multipart upload does not exist, or was completed or aborted.
    #[error("no such upload")]
    NoSuchUpload,
    /// A part listed in a completion request is missing or has been replaced.
    #[error("part {0} is missing or has been replaced")]
    InvalidPart(u16),
    /// A precondition on the current version does not hold.
    #[error("a precondition failed")]
    PreconditionFailed,
    /// The ID of a foreign version belongs to another version.
    #[error("another version has the same ID")]
    VersionConflict,
    /// A retention or legal hold forbids the change.
    #[error("the version is protected by object lock")]
    ObjectLocked,
    /// Too few drives responded, or a commit is still pending. The request can be retried. A write
    /// that fails with this error may still take effect.
    #[error("unavailable: {0}")]
    Unavailable(Cause),
    /// The object cannot be reconstructed from its remaining shards, or its metadata is corrupt.
    #[error("not enough valid shards")]
    Damaged,
    /// Too few drives have free space.
    #[error("not enough free space on the drives")]
    Full,
    /// The body is shorter or longer than its declared length.
    #[error("body length mismatch: received {received} bytes, expected {expected}")]
    BodyLength {
        /// Bytes received.
        received: u64,
        /// Bytes declared.
        expected: u64,
    },
    /// A stored name fails validation, which indicates corruption.
    #[error("corrupt object name in bucket {0:?}")]
    CorruptName(BucketId),
}

/// The cause of an [`Error::Unavailable`].
///
/// Nodes exchange causes as numeric codes and base retry decisions on them, so the messages can
/// change between releases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Cause {
    /// The request reached a process without the lease. It was not sequenced.
    #[error("this node does not coordinate writes to this key; retry the request")]
    NotLeaseholder,
    /// The lease was replaced before the request was sequenced.
    #[error("this node stopped coordinating writes to this key before the write started")]
    LeaseLost,
    /// A drive rejected the lease's epoch before the request was sequenced.
    #[error("another node now coordinates writes to this key; retry the request")]
    Fenced,
    /// The lease moved after the write was sequenced. The write may still take effect.
    #[error("another node took over this key during the write")]
    FencedDuringCommit,
    /// An earlier commit still holds the key lock.
    #[error("timed out waiting for an earlier write to the key")]
    KeyLockTimeout,
    /// Only offline drives can show whether an interrupted write was committed (commit rule 3,
    /// recovery read).
    #[error(
        "an interrupted write is undecidable: bring drives back, or see `sarsen admin damage list`"
    )]
    Undecidable,
    /// Fewer drives responded than the read needs.
    #[error("read quorum not reached: too few drives responded")]
    ReadQuorum,
    /// Fewer drives are writable than the write quorum.
    #[error("write quorum not available: too few drives are writable")]
    TooFewWritableDrives,
    /// The commit reached less than a write quorum. It may still take effect.
    #[error("write quorum not reached: too few drives committed the write")]
    CommitQuorum,
    /// The commit is still pending. It may still take effect.
    #[error("timed out waiting for a write quorum")]
    CommitTimeout,
    /// Shards were staged on less than a write quorum.
    #[error("write quorum not reached: too few drives stored their shards")]
    StagingQuorum,
    /// The operation needs every drive of the erasure set.
    #[error("not all drives of the erasure set responded")]
    NotAllDrivesResponded,
    /// The operation needs every drive of the erasure set, and one is slow.
    #[error("timed out waiting for all drives of the erasure set")]
    DriveTimeout,
    /// A drive failed to return a shard that it may still have.
    #[error("failed to read a shard from a drive")]
    ShardUnreadable,
    /// The drives contradict each other about one write.
    #[error("two different version records have the same sequence number")]
    ConflictingRecords,
    /// The recovery read used all its attempts.
    #[error("failed to resolve the key's interrupted writes")]
    RecoveryIncomplete,
    /// Healing released the key lock to a client.
    #[error("healing was interrupted for a client request on the same key")]
    HealPreempted,
    /// The list of damaged objects would be incomplete.
    #[error("a node did not report its damaged objects")]
    DamageReportMissing,
    /// A forwarded request got no response. It may still take effect.
    #[error("the node that coordinates this key did not respond")]
    LeaseholderUnreachable,
    /// The response to a forwarded request could not be decoded, or had the wrong type.
    #[error("the node that coordinates this key sent an invalid response")]
    InvalidResponse,
    /// The bucket could not be drained.
    #[error("writes to the bucket are still in progress")]
    BucketBusy,
    /// The leaseholder no longer accepts writes to the bucket.
    #[error("the bucket is deleted or being deleted")]
    BucketDeleted,
    /// This node has not applied a change that the operation depends on.
    #[error("this node's copy of the cluster state is out of date")]
    StaleClusterState,
    /// A leaseholder may still use the bucket's previous configuration.
    #[error("not all nodes confirmed the change to the bucket")]
    ChangeNotConfirmed,
    /// The request names an erasure set that this node does not have.
    #[error("no such erasure set on this node")]
    NoSuchSet,
    /// The request was prepared for the key's previous namespace.
    #[error("the key has moved during a change of width")]
    KeyRelocated,
    /// A namespace relocation kept the operation from getting a consistent result.
    #[error("keys are being relocated for a change of width")]
    RelocationInProgress,
    /// Relocating now would drop some of the remaining shards of a lost version.
    #[error("cannot move an unrecoverable version until all drives of its new set accept writes")]
    RelocationNeedsAllDrives,
    /// A version cannot be re-encoded safely now.
    #[error("cannot change the parity until all drives are healthy and have the whole version")]
    ParityChangeDeferred,
    /// The process is stopping.
    #[error("shutting down")]
    ShuttingDown,
    /// A buffer could not be allocated.
    #[error("out of memory")]
    OutOfMemory,
    /// A data ID could not be generated.
    #[error("the system's random number generator failed")]
    RandomSourceFailed,
    /// The thread that hashed or encoded the body ended without a result.
    #[error("failed to hash or encode the body")]
    HashFailed,
    /// The leaseholder could not decode the request. It was not sequenced.
    #[error("the node that coordinates this key does not support the operation; upgrade all nodes")]
    UnsupportedOperation,
    /// The version is intact, but this release must neither serve nor change it.
    #[error("the version was written by a newer release of Sarsen: upgrade this node")]
    RecordTooNew,
    /// The record is above the cluster's format level. It was not sequenced.
    #[error("the write needs a higher format level: finish the upgrade of all nodes first")]
    FormatLevelTooLow,
    /// The clocks of a majority of nodes are needed to decide whether a retention has expired.
    #[error("too few nodes are online to confirm that the version's retention has expired")]
    ClockNotConfirmed,
    /// The backlog of a target that must receive the change is full. It was not sequenced.
    #[error(
        "the event queue of a notification target is full: make the target reachable, or purge \
         its backlog"
    )]
    QueueFull,
    /// The queue entries of the change exceed the size limit. It was not sequenced.
    #[error("the events of this change are too large: reduce its metadata or the bucket's rules")]
    QueueEntryTooLarge,
    /// Some slots had no leaseholder that had loaded their queue entries.
    #[error("part of the event queue is unreachable: retry when all nodes and drives are online")]
    QueueNotLoaded,
    /// A version that this deployment created and deleted cannot be imported until heal has
    /// collected its tombstone. The collection has been requested.
    #[error(
        "the deletion of this version is still being finished: retry when all drives are online"
    )]
    TombstoneNotCollected,
    /// A request that creates a foreign version was overtaken by the removal of that version.
    #[error(
        "this version was removed after the request was signed: send it again if its source still has it"
    )]
    RemovedAfterSigning,
    /// A copy cannot use the shards of its source, and must encode the data. It was not sequenced.
    #[error("the shards of the source cannot be used for the copy")]
    ShardsNotReusable,
}

impl From<NameError> for Error {
    fn from(_: NameError) -> Self {
        Self::Damaged
    }
}

/// An error from a write that streams a request body.
#[derive(Debug)]
pub enum WriteError<E> {
    /// The store failed.
    Store(Error),
    /// The body failed, for example because it was truncated or had a wrong digest or signature.
    Body(E),
}

impl<E> From<Error> for WriteError<E> {
    fn from(error: Error) -> Self {
        Self::Store(error)
    }
}
