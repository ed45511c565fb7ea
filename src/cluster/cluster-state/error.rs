//! Errors of storage, replication and proposals.

use drive::TooNew;

use crate::command_error::CommandError;

/// A failure to open, store or replicate the cluster state.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Too few local drives respond or hold an intact copy.
    #[error("the cluster state needs a majority of this node's drives, but too few are available")]
    TooFewDrives,
    /// The two drives of this node each changed the cluster state while the other was offline.
    #[error(
        "the two drives of this node hold diverged copies of the cluster state, because each was used without the other; detach the outdated one"
    )]
    Diverged,
    /// The state directory shows that this node has stored newer records than its drives hold.
    #[error(
        "the online drives hold an outdated copy of the cluster state: attach the drives that this \
         node used last, or give up the later changes with `sarsen cluster-state recover \
         --accept-stale-drives`"
    )]
    Outdated,
    /// Records exist, but none can be decrypted with this secret.
    #[error(
        "failed to decrypt the cluster state: the cluster secret is wrong, or all copies are \
         corrupt"
    )]
    WrongSecret,
    /// A required record is missing or corrupt on every drive that responds.
    #[error("the cluster state is incomplete: {0} is missing or corrupt on all drives")]
    MissingRecord(&'static str),
    /// A log entry or snapshot is above the format level that this release supports.
    #[error("the cluster state was {0}")]
    TooNew(#[from] TooNew),
    /// The operating system's random number generator failed.
    #[error("the system random number generator failed")]
    Randomness,
    /// There is no leader with a quorum, or this node cannot reach it.
    #[error("no Raft quorum is reachable")]
    NoMajority,
    /// A peer's request is invalid, or this node cannot serve it now.
    #[error("request rejected: {0}")]
    Rejected(&'static str),
    /// The generation counter has reached its maximum.
    #[error("the cluster state was recovered or restored too often: no generation number is left")]
    GenerationsExhausted,
    /// Raft reported an error or has stopped.
    #[error("raft: {0}")]
    Raft(String),
    /// A snapshot could not be encoded, decoded or stored.
    #[error("cluster state snapshot: {0}")]
    Snapshot(String),
    /// The operation was abandoned because of a shutdown.
    #[error("the node is shutting down")]
    Closed,
}

impl Error {
    pub(crate) fn raft(cause: impl std::fmt::Display) -> Self {
        Self::Raft(cause.to_string())
    }

    pub(crate) fn snapshot(cause: impl std::fmt::Display) -> Self {
        Self::Snapshot(cause.to_string())
    }
}

/// The reason why a proposal failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The state machine rejected the command.
    #[error(transparent)]
    Rejected(#[from] CommandError),
    /// The outcome is unknown: the command may still be committed.
    #[error("unavailable: {0}")]
    Unavailable(String),
}
