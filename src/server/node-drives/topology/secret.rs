//! Finds the cluster secret, which is required to open the drives, and decides where to keep it.

use std::fmt;
use std::path::{Path, PathBuf};

use cluster_state::ClusterSecret;
use drive::DriveFormat;
use server_config::{Config, RemoteNode};
use server_host::secret::Secret;

use crate::deployment_record::{
    DeploymentRecord, absolute_paths, find_directory, find_former_directories, resolve,
};
use crate::directories::map_drives;
use crate::error::{SecretError, Shortfall};
use crate::topology::history_file::{Refusal, SecretCheck};
use crate::topology::secret_copies::NodeShare;
use crate::topology::secret_file::FILE_NAME;
use crate::topology::{secret_copies, secret_file, shares};

/// Where a node keeps the unencrypted cluster secret.
#[derive(Debug, Clone)]
pub enum SecretLocation {
    /// In `SARSEN_CLUSTER_SECRET`. No copy is stored.
    Configured,
    /// In this file of a persistent state directory.
    File(PathBuf),
    /// In shares on the drives, for lack of another persistent place.
    Drives {
        /// Why the state directory is not enough.
        reason: String,
        /// A file that lets the node restart without its peers for as long as it lasts.
        cache: Option<PathBuf>,
    },
}

impl fmt::Display for SecretLocation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Configured => out.write_str("SARSEN_CLUSTER_SECRET"),
            Self::File(path) => path.display().fmt(out),
            Self::Drives { .. } => out.write_str("the shares on the drives"),
        }
    }
}

impl From<Refusal> for SecretError {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Unknown => Self::Mismatch,
            Refusal::Outdated => Self::Outdated,
        }
    }
}

/// The places in which a starting node looks for the cluster secret.
pub struct SecretSources {
    configured: Option<ClusterSecret>,
    /// The state directory, or by default the node's directory in the home directory.
    directory: Option<PathBuf>,
    /// Whether the operator has named `directory`.
    pub(crate) has_state_dir: bool,
    home_dir: Option<PathBuf>,
    /// The configured root password.
    pub password: Option<Secret>,
}

impl SecretSources {
    pub(crate) fn new(config: &Config, record: &DeploymentRecord) -> Self {
        let configured = config.cluster_secret.as_ref();
        Self {
            configured: configured.map(|secret| ClusterSecret::from_bytes(*secret.expose())),
            directory: record.directory(),
            has_state_dir: config.state_dir.is_some(),
            home_dir: config.home_dir.clone(),
            password: config.root.as_ref().map(|root| root.secret_key.clone()),
        }
    }

    fn file(&self) -> Option<PathBuf> {
        Some(self.directory.as_ref()?.join(FILE_NAME))
    }

    /// Returns the secret from the configuration or the state directory, without verifying it.
    pub fn unverified(&self) -> Option<ClusterSecret> {
        let from_file = || secret_file::read(&self.file()?).ok()?;
        self.configured.clone().or_else(from_file)
    }

    /// Returns the secret that the operator has chosen for a new deployment. A file in the default
    /// directory does not count: it remains from an earlier deployment on the same paths.
    ///
    /// # Errors
    ///
    /// Fails if the file in the state directory cannot be read.
    pub fn preset(&self) -> Result<Option<ClusterSecret>, SecretError> {
        match self.file().filter(|_| self.has_state_dir) {
            Some(path) if self.configured.is_none() => secret_file::read(&path)
                .map_err(|source| SecretError::StateDirectory { path, source }),
            _ => Ok(self.configured.clone()),
        }
    }

    /// Loads and verifies the secret of `drives`, which belong to one deployment. Writes nothing.
    /// Blocks.
    pub(crate) fn find(
        &self,
        drives: &[(&Path, &DriveFormat)],
        check: &SecretCheck,
    ) -> Result<ClusterSecret, SecretError> {
        let is_valid = |secret: &ClusterSecret| check.open(secret).is_ok();
        if let Some(configured) = &self.configured {
            return Ok(check.open(configured)?.current());
        }
        let find_in = |directory: &PathBuf| {
            let secrets = secret_file::read_all(directory);
            secrets.into_iter().find(is_valid)
        };
        let find_in_former = || self.former_directories(drives).iter().find_map(find_in);
        let own = self.directory.as_ref().and_then(find_in);
        if let Some(secret) = own.or_else(find_in_former) {
            return Ok(secret);
        }
        let level_9 = map_drives(drives, shares::read_from_drive).concat();
        if let Some(secret) = ClusterSecret::combine(&level_9).filter(is_valid) {
            return Ok(secret);
        }
        let shares = read_drive_shares(drives);
        let password = self.password.as_ref().map(Secret::expose);
        let recovered = if shares.is_empty() && level_9.is_empty() {
            Err(Shortfall::NoCopy)
        } else {
            secret_copies::recover(&secret_copies::combine_drives(&shares), password, is_valid)
        };
        let file = self.describe_file(check);
        let secret = recovered.map_err(|shortfall| SecretError::Unavailable { file, shortfall })?;
        tracing::info!("reconstructed the cluster secret from the drives");
        Ok(secret)
    }

    /// Returns the default directories that the node had under another host name, with other drive
    /// paths, or before it was given a state directory.
    fn former_directories(&self, drives: &[(&Path, &DriveFormat)]) -> Vec<PathBuf> {
        let (Some(home), Some((_, drive))) = (&self.home_dir, drives.first()) else {
            return Vec::new();
        };
        let paths = absolute_paths(drives.iter().map(|(path, _)| *path));
        find_former_directories(home, drive.identity.deployment, &paths)
    }

    fn describe_file(&self, check: &SecretCheck) -> String {
        let Some(path) = self.file() else {
            return "a state directory".to_owned();
        };
        let state = match secret_file::read(&path) {
            Ok(None) => String::new(),
            Ok(Some(secret)) if check.open(&secret) == Err(Refusal::Outdated) => {
                " (the secret in that file was replaced by a rotation)".to_owned()
            }
            Ok(Some(_)) => " (that file does not decrypt the drives)".to_owned(),
            Err(error) => format!(" ({error})"),
        };
        format!("{}{state}", path.display())
    }

    /// Stores the secret in the state directory, unless it is configured. Returns where it is safe.
    /// `drives` are the node's drive directories that respond. Blocks.
    pub(crate) fn persist(&self, secret: &ClusterSecret, drives: &[PathBuf]) -> SecretLocation {
        if self.configured.is_some() {
            return SecretLocation::Configured;
        }
        let on_drives = |reason, cache| SecretLocation::Drives { reason, cache };
        let Some(directory) = &self.directory else {
            return on_drives("there is no home directory off the drives".to_owned(), None);
        };
        let (name, file) = (directory.display(), directory.join(FILE_NAME));
        let resolved = resolve(directory);
        if drives.iter().any(|it| resolved.starts_with(resolve(it))) {
            let leak = file.exists().then_some(", and holds the whole secret");
            let leak = leak.unwrap_or_default();
            return on_drives(format!("{name} is inside a drive{leak}"), None);
        }
        if let Err(error) = secret_file::store(&file, secret) {
            return on_drives(format!("{name} cannot be written: {error}"), None);
        }
        match secret_file::volatile_storage(directory, drives) {
            Some(storage) => on_drives(format!("{name} is {storage}"), Some(file)),
            None => SecretLocation::File(file),
        }
    }
}

fn read_drive_shares(drives: &[(&Path, &DriveFormat)]) -> Vec<secret_copies::DriveShare> {
    let read = |path: &Path, drive: &DriveFormat| {
        secret_copies::read_file(drive.identity.deployment, path).unwrap_or_default()
    };
    map_drives(drives, read).concat()
}

/// Reconstructs this node's shares of the secret from its unopened drives. Blocks.
pub fn read_node_shares(drives: &[(&Path, &DriveFormat)]) -> Vec<NodeShare> {
    secret_copies::combine_drives(&read_drive_shares(drives))
}

/// Returns the cluster secret, if an operator command can read it on this machine. The drives are
/// no source: they must not replace the root password.
pub fn find_local_secret(contact: &RemoteNode) -> Option<ClusterSecret> {
    let from_file = || {
        let drives = absolute_paths(contact.drives.iter().map(PathBuf::as_path));
        let (state_dir, home_dir) = (contact.state_dir.as_deref(), contact.home_dir.as_deref());
        secret_file::read(&find_directory(state_dir, home_dir, &drives)?.join(FILE_NAME)).ok()?
    };
    let configured = contact.cluster_secret.as_ref();
    let configured = configured.map(|configured| ClusterSecret::from_bytes(*configured.expose()));
    configured.or_else(from_file)
}
