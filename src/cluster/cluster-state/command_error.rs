//! Errors from applying a command.

use serde::{Deserialize, Serialize};

use crate::limits::LimitExceeded;

/// The reason why the state machine rejected a command. Every node reaches the same result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum CommandError {
    /// The deployment was already initialised.
    #[error("the deployment is already bootstrapped")]
    AlreadyBootstrapped,
    /// There is a bucket of that name.
    #[error("the bucket exists")]
    BucketExists,
    /// The ID of a new bucket is not in [`types::BucketId::RANGE`].
    #[error("the bucket ID is out of range")]
    InvalidBucketId,
    /// No bucket has this name, or its ID differs.
    #[error("no such bucket")]
    NoSuchBucket,
    /// Only an administrator may create a bucket of this name.
    #[error(
        "A website alias names this bucket, so only an administrator can create it. Choose another name."
    )]
    BucketReserved,
    /// Only an administrator may change the bucket tag with this key.
    #[error(
        "The bucket tag {0:?} selects a quota, so only an administrator can add, change or remove it. Keep it as it is."
    )]
    TagReserved(String),
    /// The bucket is being deleted.
    #[error("the bucket is being deleted")]
    BucketDeleting,
    /// The bucket would have object lock without enabled versioning.
    #[error(
        "Object Lock requires versioning of all keys. Enable it first, without exclusions; it cannot be suspended afterwards."
    )]
    ObjectLockNeedsVersioning,
    /// The bucket would have replication rules without enabled versioning.
    #[error(
        "Replication requires versioning. Enable it before you add rules, and remove the rules before you suspend it."
    )]
    ReplicationNeedsVersioning,
    /// The bucket has the maximum number of remote targets.
    #[error("A bucket can have at most 16 remote targets. Remove unused ones first.")]
    TooManyRemoteTargets,
    /// A change of a layout is not valid.
    #[error(transparent)]
    Layout(#[from] layout::LayoutError),
    /// The position is assigned to another drive, or the drive to another position.
    #[error("the drive or its position is already assigned differently")]
    PositionConflict,
    /// There is no user of that name.
    #[error("no such user")]
    NoSuchUser,
    /// There is no group of that name.
    #[error("no such group")]
    NoSuchGroup,
    /// There is no policy of that name.
    #[error("no such policy")]
    NoSuchPolicy,
    /// There is no such access key.
    #[error("no such access key")]
    NoSuchKey,
    /// The access key or key name is already in use.
    #[error("the access key is taken")]
    NameTaken,
    /// A concurrent change invalidated the command's precondition.
    #[error("conflict with a concurrent change; retry the request")]
    Conflict,
    /// The subject of a conditional command does not have the expected revision.
    #[error("It has changed since it was read. Read it again, and repeat the change.")]
    RevisionChanged,
    /// The access key is that of the root credential.
    #[error("the name is used by the root user")]
    NameUsedByRoot,
    /// The policy is attached to a user or group.
    #[error("the policy is in use")]
    PolicyInUse,
    /// The group has members.
    #[error("the group has members")]
    GroupNotEmpty,
    /// The requested state is already in effect.
    #[error("nothing would change")]
    NoChange,
    /// The change exceeds a fixed limit: of one log entry, the settings or the built-in keyring.
    #[error(
        "A limit would be exceeded: 3 MiB for one change, 1 MiB of settings, or 1,000 built-in master keys with 5,000 versions."
    )]
    Full,
    /// The change exceeds a configurable limit.
    #[error("{0}")]
    Limit(LimitExceeded),
    /// The job does not exist or has ended.
    #[error("no such job is running")]
    NoSuchJob,
    /// The limit of running and queued jobs is reached.
    #[error("too many jobs are running")]
    TooManyJobs,
    /// The revision is not in the settings history.
    #[error("no such revision of the settings")]
    NoSuchRevision,
    /// The command is newer than the cluster's format level.
    #[error(
        "the change needs a higher format level: update all nodes, then run `sarsen admin update finalize`"
    )]
    FormatLevelTooLow,
}
