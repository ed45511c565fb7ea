//! Why a change of intent is not made.

use serde::{Deserialize, Serialize};

use crate::limits::LimitExceeded;

/// How the application of a command ended. Deterministic, like the state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum CommandError {
    /// A deployment is formed once.
    #[error("already formed")]
    #[serde(rename = "AlreadyFormed")]
    AlreadyBootstrapped,
    /// There is a bucket of that name.
    #[error("the bucket exists")]
    BucketExists,
    /// There is no bucket of that name (and incarnation).
    #[error("no such bucket")]
    NoSuchBucket,
    /// The bucket is being deleted.
    #[error("the bucket is being deleted")]
    BucketDeleting,
    /// An entry of an earlier build exceeded that build's limit for buckets.
    #[error(
        "Buckets, with their policies and tags, take all the room that the ledger has for them. Remove some first."
    )]
    BucketsFull,
    /// The environment's credential was superseded earlier.
    #[error("the credential was superseded")]
    Superseded,
    /// There is such a pool.
    #[error("the pool exists")]
    #[serde(rename = "PoolKnown")]
    PoolExists,
    /// There is no such pool, or no other one that could take what it has.
    #[error("no such pool, or no other one")]
    NoOtherPool,
    /// The pool's objects were given up, and its drives may still hold outdated ones.
    #[error(
        "the pool was abandoned: remove it from the drive list, and erase its drives before you add them again"
    )]
    PoolAbandoned,
    /// Another drive sits there, or the drive sits elsewhere.
    #[error("the seat is another drive's")]
    #[serde(rename = "SeatTaken")]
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
    /// Somebody else has that access key.
    #[error("the access key is taken")]
    NameTaken,
    /// Somebody else changed it meanwhile.
    #[error("it was changed meanwhile")]
    #[serde(rename = "Overtaken")]
    Conflict,
    /// Root has that name.
    #[error("root has that name")]
    #[serde(rename = "NameOfRoot")]
    NameUsedByRoot,
    /// Somebody has the policy.
    #[error("the policy is in use")]
    #[serde(rename = "PolicyHeld")]
    PolicyInUse,
    /// The group has members.
    #[error("the group has members")]
    GroupNotEmpty,
    /// All is as it should become.
    #[error("nothing would change")]
    #[serde(rename = "NothingChanges")]
    NoChange,
    /// The change exceeds a fixed limit: of one log entry, the settings or the built-in keyring.
    #[error("the change, the settings or the built-in keyring would be too large")]
    Full,
    /// The change exceeds a configurable limit.
    #[error("{0}")]
    Limit(LimitExceeded),
    /// There is no such job, or it is over.
    #[error("no such job is running")]
    NoSuchJob,
    /// As many jobs run or wait as may.
    #[error("too many jobs are running")]
    TooManyJobs,
    /// Nobody remembers such settings.
    #[error("no such revision of the settings")]
    NoSuchRevision,
}
