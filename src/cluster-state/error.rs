//! Why the ledger cannot serve, or did not change.

use crate::command_error::CommandError;

/// Why the ledger cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Fewer drives than a majority answered.
    #[error("the ledger needs a majority of this node's drives, and fewer of them answer")]
    TooFewDrives,
    /// Two pools of this node each changed the cluster state while the other was offline.
    #[error(
        "pools hold diverged copies of the cluster state, because each was used without the other: see \"Lost pool\" in the manual"
    )]
    Diverged,
    /// There are records, and none opens with this secret.
    #[error("the ledger is sealed with another cluster secret, or all its copies are damaged")]
    WrongSecret,
    /// A record that must be there is on no drive that answers, or damaged on all.
    #[error("the ledger lacks {0}, or all copies of it are damaged")]
    MissingRecord(&'static str),
    /// The operating system gives no randomness.
    #[error("no randomness to be had")]
    Randomness,
    /// There is no leader whom a majority follows, or this node does not reach it.
    #[error("no majority of the ledger's nodes answers")]
    NoMajority,
    /// Another node's request is not for this one, or not now.
    #[error("refused: {0}")]
    Rejected(&'static str),
    /// Every generation was used.
    #[error("the ledger was begun anew too often: no generation is left")]
    GenerationsExhausted,
    /// Raft does not run.
    #[error("raft: {0}")]
    Raft(String),
    /// A snapshot could not be encoded, decoded or stored.
    #[error("snapshot: {0}")]
    Snapshot(String),
    /// The operation was abandoned because of a shutdown.
    #[error("the node is shutting down")]
    Closed,
}

impl Error {
    pub(crate) fn snapshot(cause: impl std::fmt::Display) -> Self {
        Self::Snapshot(cause.to_string())
    }
}

/// Why a change was not made.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The state refuses it.
    #[error(transparent)]
    Rejected(#[from] CommandError),
    /// It is not known whether it will be made.
    #[error("unavailable: {0}")]
    Unavailable(String),
}
