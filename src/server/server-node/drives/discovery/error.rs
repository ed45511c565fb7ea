//! Drive errors that prevent startup.

use std::path::PathBuf;

use types::DeploymentId;

use crate::drives::discovery::{MissingKey, SecretError};

/// An error in discovering, formatting or opening drives. Displays as one line for the operator.
#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    /// A path is neither blank nor a usable drive, and the node cannot start without it.
    #[error("{}: {found}", path.display())]
    Unusable {
        /// The path.
        path: PathBuf,
        /// A description of its contents.
        found: String,
    },
    /// Too few drives of a set can be read.
    #[error(
        "pool {pool}, set {set}: {usable} of {drives} drives can be used, and reading needs {needed} ({reason})"
    )]
    TooFewDrives {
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
        /// Why the first unusable drive was rejected.
        reason: String,
    },
    /// No local drive is usable.
    #[error("none of this node's {drives} drives can be used ({reason})")]
    NoDrive {
        /// Drives of this node.
        drives: usize,
        /// Why the first drive was rejected.
        reason: String,
    },
    /// The configured erasure set size differs from the formatted one.
    #[error("{}: the erasure set was formatted with {formatted} drives, but {configured} are \
         configured; list all original drives, and add new drives with `sarsen admin layout add`", path.display())]
    SetSize {
        /// One of the drives.
        path: PathBuf,
        /// The set size recorded on the drive.
        formatted: usize,
        /// The set size implied by the drive arguments.
        configured: usize,
    },
    /// A file system cannot hold the preallocated logs of the new drives on it.
    #[error("{}: the file system is too small: it has {size_mib} MiB, and the drives on it need at least {needed_mib} MiB; use a larger volume", path.display())]
    TooSmall {
        /// One of the drives.
        path: PathBuf,
        /// The size of the file system.
        size_mib: u64,
        /// The minimum for all new drives on it.
        needed_mib: u64,
    },
    /// A new pool tolerates fewer failures than an existing one.
    #[error(
        "refusing a weaker pool: {new}, but {existing}. Give it more drives or nodes, or pass --allow-weaker-pool"
    )]
    WeakerPool {
        /// The new pool and its tolerance.
        new: String,
        /// The existing pool and its tolerance.
        existing: String,
    },
    /// A path is on an unsupported file system.
    #[error("{}: {reason}", path.display())]
    FileSystem {
        /// The path.
        path: PathBuf,
        /// Why the file system is unsupported.
        reason: &'static str,
    },
    /// All drives of a single node are empty, although it has a deployment.
    #[error("all drives are empty, but this node belongs to deployment {recorded}: mount its drives, or remove {} to create a new, empty deployment", record.display())]
    DrivesMissing {
        /// The record in the state directory.
        record: PathBuf,
        /// The deployment that it names.
        recorded: DeploymentId,
    },
    /// The drives or the peers belong to another deployment than the state directory.
    #[error("found deployment {found}, but {} names deployment {recorded}: check the mounts and SARSEN_STATE_DIR, or remove that file if it is outdated", record.display())]
    DeploymentMismatch {
        /// The record in the state directory.
        record: PathBuf,
        /// The deployment that it names.
        recorded: DeploymentId,
        /// The deployment of the drives or peers.
        found: DeploymentId,
    },
    /// All drives are empty, and the state directory may name a deployment.
    #[error("all drives are empty, and {} is unreadable ({reason}): mount the drives, or remove that file to format them", record.display())]
    RecordUnreadable {
        /// The record in the state directory.
        record: PathBuf,
        /// Why it cannot be read.
        reason: String,
    },
    /// A drive would be formatted on a bare mount point.
    #[error("refusing to format drives: {} is not mounted; mount it, or remove it from {}", mount.display(), listed_in.display())]
    NotMounted {
        /// The mount point.
        mount: PathBuf,
        /// The file that lists it.
        listed_in: PathBuf,
    },
    /// Two deployments have half of the drives each.
    #[error("half of the drives belong to deployment {0} and half to {1}: unmount the wrong ones")]
    Ambiguous(DeploymentId, DeploymentId),
    /// The drive arguments cannot define a pool.
    #[error("{0}")]
    Arguments(String),
    /// The registry has none of the drives that the arguments give this node.
    #[error(
        "this node's drives were removed from the deployment, or never added: list its registered drives, or erase these and register them with `sarsen admin layout add`"
    )]
    NotRegistered,
    /// A multi-node deployment has not been bootstrapped.
    #[error("the cluster has not been bootstrapped yet")]
    NotBootstrapped,
    /// The cluster secret is unavailable.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// A required master key is not configured.
    #[error(transparent)]
    Key(#[from] MissingKey),
    /// A directory cannot be formatted.
    #[error(transparent)]
    Format(#[from] drive::FormatError),
    /// The operating system's random number generator failed.
    #[error("the system random number generator failed")]
    Randomness,
    /// A worker thread panicked or could not be started.
    #[error("a drive could not be opened")]
    Interrupted,
}
