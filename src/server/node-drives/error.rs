//! Drive errors that prevent startup.

use std::io;
use std::path::PathBuf;

use types::DeploymentId;

/// An error in discovering, formatting or opening drives. Displays as one line for the operator.
#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    /// This node's drives are empty, and the deployment was started on MinIO's drives.
    #[error("the other nodes use DRIVE/.sarsen-data; create that directory in this node's drives")]
    NoDataDirs,
    /// A path is neither blank nor a usable drive, and the node cannot start without it.
    #[error("{}: {found}", path.display())]
    Unusable {
        /// The path.
        path: PathBuf,
        /// A description of its contents.
        found: String,
    },
    /// Too few drives of a single node can be read.
    #[error("{usable} of {drives} drives can be used, and reading needs {needed} ({reason})")]
    TooFewDrives {
        /// Drives that can be used.
        usable: usize,
        /// Drives of this node.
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
    /// The drive arguments cannot define a new deployment.
    #[error(transparent)]
    Arguments(#[from] placement::Error),
    /// No drive of a single node is formatted, but a directory still has a registry.
    #[error(
        "no drive is formatted, but sarsen.registry names deployment {0}: mount its drives, or empty the directories to create a new deployment"
    )]
    OnlyRegistry(DeploymentId),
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

/// An error in loading the cluster secret.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    /// Neither the state directory nor this node's drives yield the secret.
    #[error(
        "the cluster secret of this deployment is not in {file}, and {shortfall}: {}, or set \
         SARSEN_STATE_DIR to a directory with its `cluster-secret` file",
        shortfall.remedy()
    )]
    Unavailable {
        /// The file in the state directory, and what is wrong with it if it exists.
        file: String,
        /// What is wrong with the copy on the drives.
        shortfall: Shortfall,
    },
    /// The configured secret belongs to another deployment.
    #[error(
        "the cluster secret in SARSEN_CLUSTER_SECRET does not decrypt the drives: it belongs to \
         another deployment, or to a rotation that this node has missed"
    )]
    Mismatch,
    /// The drives need a newer secret than the configured one, or the one that a peer has sent.
    #[error(
        "the cluster secret of these drives was replaced by a rotation: set SARSEN_CLUSTER_SECRET to \
         the new one, or start a node that has it"
    )]
    Outdated,
    /// The file that should supply the secret of a new deployment cannot be read.
    #[error("{}: {source}", path.display())]
    StateDirectory {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

/// Why the copies on the drives do not yield the cluster secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Shortfall {
    /// No drive has a share.
    #[error("the drives hold no copy of it")]
    NoCopy,
    /// Drives or nodes are missing.
    #[error("too few shares on the drives are readable to reconstruct it")]
    TooFewShares,
    /// The copy is encrypted, and no root credential is configured.
    #[error("its copy on the drives needs the root password")]
    NoPassword,
    /// The copy is encrypted under another password.
    #[error("the root password does not decrypt its copy on the drives")]
    WrongPassword,
}

impl Shortfall {
    /// Returns what makes the copy on the drives usable, or else replaces it.
    pub fn remedy(self) -> &'static str {
        match self {
            Self::NoCopy => "set SARSEN_CLUSTER_SECRET if the deployment was started with it",
            Self::TooFewShares => "attach the missing drives and start the other nodes",
            Self::NoPassword | Self::WrongPassword => {
                "set SARSEN_ROOT_USER and SARSEN_ROOT_PASSWORD to the credential that was last in \
                 effect"
            }
        }
    }
}

/// A master key that stored objects depend on is not configured, or may not be.
#[derive(Debug, thiserror::Error)]
pub enum MissingKey {
    /// The key is on the list.
    #[error(
        "objects need the master key {path}, but {reason}; configure the key until `admin kms \
         rewrap` has succeeded, or accept the loss of those objects with SARSEN_KMS_LOST_KEYS={all}"
    )]
    Listed {
        /// The first missing key.
        path: String,
        /// What the configuration lacks.
        reason: String,
        /// All missing keys, separated by commas.
        all: String,
    },
    /// No drive has an intact list.
    #[error(
        "{}/sarsen.keys is unreadable or damaged, and no other drive of this node has an intact \
         list of the master keys that objects need; repair the file, or check that all of those \
         keys are configured and then rename it on each drive",
        .0.display()
    )]
    ListUnreadable(PathBuf),
}

/// Returns random bytes from the operating system.
///
/// # Errors
///
/// Fails if the operating system's random number generator does.
pub fn random<const LEN: usize>() -> Result<[u8; LEN], DiscoveryError> {
    let mut bytes = [0; LEN];
    getrandom::fill(&mut bytes).map_err(|_| DiscoveryError::Randomness)?;
    Ok(bytes)
}
