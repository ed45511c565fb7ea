//! Why a start ends at its drives.

use std::path::PathBuf;

use crate::form::{MissingKey, SecretError};

/// Why no drives can be had. One line for an operator; nothing was written.
#[derive(Debug, thiserror::Error)]
pub enum FormError {
    /// A path holds something that is no drive, and no drive of a deployment is there either.
    #[error("{}: {found}", path.display())]
    Unusable {
        /// The path.
        path: PathBuf,
        /// What is there.
        found: String,
    },
    /// Too few drives of a set can be read.
    #[error(
        "pool {pool}, set {set}: {usable} of {drives} drives can be used, and reading needs {needed} ({why})"
    )]
    TooFew {
        /// The pool, from 0.
        pool: u16,
        /// The set, from 0.
        set: u16,
        /// Drives that can be used.
        usable: usize,
        /// Drives of the set.
        drives: usize,
        /// Drives needed.
        needed: usize,
        /// What is wrong with the first that cannot.
        why: String,
    },
    /// This node has nothing to serve with, whatever other nodes have.
    #[error("none of this node's {drives} drives can be used ({why})")]
    NoDrive {
        /// Drives of this node.
        drives: usize,
        /// What is wrong with the first.
        why: String,
    },
    /// The drives are those of sets of another size.
    #[error("{}: its set was formatted with {formatted} drives, and {named} are named: name all of them, and new drives as a pool of their own", path.display())]
    SetSize {
        /// The path of one of them.
        path: PathBuf,
        /// Drives of its set.
        formatted: usize,
        /// Drives of a set as named.
        named: usize,
    },
    /// A path lies on a file system that cannot carry a drive.
    #[error("{}: {why}", path.display())]
    FileSystem {
        /// The path.
        path: PathBuf,
        /// What is wrong with it.
        why: &'static str,
    },
    /// Several nodes, and no deployment that they agreed on.
    #[error("the nodes have not agreed on a deployment")]
    Unfounded,
    /// The cluster secret cannot be had.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// A master key cannot be had.
    #[error(transparent)]
    Key(#[from] MissingKey),
    /// A directory cannot be formatted.
    #[error(transparent)]
    Format(#[from] drive::FormatError),
    /// The operating system gives no randomness.
    #[error("no randomness to be had")]
    Randomness,
    /// A thread ended before its work.
    #[error("a drive could not be opened")]
    Interrupted,
}
