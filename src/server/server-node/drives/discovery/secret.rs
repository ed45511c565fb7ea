//! Loads and stores the cluster secret, which is required to open the drives.

use std::fmt;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use cluster_state::ClusterSecret;
use drive::DriveFormat;
use server_config::{Config, RemoteNode};
use support::{AtomicFile, sync_parent};

use crate::drives::discovery::bootstrap_files::map_drives;
use crate::drives::discovery::inspect::{INSPECT_TIMEOUT, drive_format, run_parallel};
use crate::drives::discovery::shares;

const FILE_NAME: &str = "cluster-secret";

/// An error in loading or storing the cluster secret.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    /// The deployment exists, but its secret was not found.
    #[error(
        "the cluster secret of this deployment is not in {0}; set SARSEN_CLUSTER_SECRET or \
         SARSEN_STATE_DIR"
    )]
    Missing(String),
    /// Too few shares are readable to reconstruct the secret.
    #[error("too few shares on the drives are readable to reconstruct the cluster secret")]
    TooFewShares,
    /// The secret belongs to another deployment.
    #[error(
        "the cluster secret in {0} does not decrypt the drives: it belongs to another deployment"
    )]
    Mismatch(String),
    /// The state directory cannot be used.
    #[error("{}: {source}", path.display())]
    StateDirectory {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

/// Where a node stores the cluster secret.
#[derive(Clone)]
pub enum SecretLocation {
    /// In `SARSEN_CLUSTER_SECRET`.
    Configured(ClusterSecret),
    /// In this file of the state directory.
    File(PathBuf),
    /// In Shamir shares on the drives.
    Shares,
}

impl fmt::Display for SecretLocation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Configured(_) => out.write_str("SARSEN_CLUSTER_SECRET"),
            Self::File(path) => path.display().fmt(out),
            Self::Shares => out.write_str("the shares on the drives"),
        }
    }
}

impl SecretLocation {
    /// Selects the location. A configured secret takes precedence over the state directory.
    pub(crate) fn from_config(config: &Config) -> Self {
        match (&config.cluster_secret, &config.state_dir) {
            (Some(configured), _) => {
                Self::Configured(ClusterSecret::from_bytes(*configured.expose()))
            }
            (None, Some(directory)) => Self::File(directory.join(FILE_NAME)),
            (None, None) => Self::Shares,
        }
    }

    /// Describes where the secret is and what to back up, for the banner and the backup command.
    pub fn backup_advice(&self) -> String {
        let location = match self {
            Self::Configured(_) => "SARSEN_CLUSTER_SECRET or its _FILE form".to_owned(),
            Self::File(_) => self.to_string(),
            Self::Shares => {
                return "on the drives (set SARSEN_STATE_DIR to get a file that you can back up)"
                    .to_owned();
            }
        };
        format!("in {location} (back this up: the drives cannot be read without it)")
    }

    /// Returns the secret from the configuration or state directory, if it is there.
    ///
    /// # Errors
    ///
    /// Fails if the secret is present but cannot be read or used.
    pub(crate) fn load_external(&self) -> Result<Option<ClusterSecret>, SecretError> {
        match self {
            Self::Configured(configured) => Ok(Some(configured.clone())),
            Self::File(path) => read(path).map_err(|source| state_dir_error(path, source)),
            Self::Shares => Ok(None),
        }
    }

    /// Loads and verifies the secret of `drives`, which belong to one deployment. Writes nothing.
    pub(super) fn find(
        &self,
        drives: &[(&Path, &DriveFormat)],
    ) -> Result<ClusterSecret, SecretError> {
        let Some(secret) = self.load_external()? else {
            // This also covers a state directory that is configured for the first time.
            let found = map_drives(drives, shares::read_from_drive).concat();
            return ClusterSecret::combine(&found).ok_or_else(|| {
                if found.is_empty() {
                    SecretError::Missing(self.to_string())
                } else {
                    SecretError::TooFewShares
                }
            });
        };
        let drive_secret = secret.drive_secret();
        let is_valid = drives
            .iter()
            .any(|(_, format)| format.is_encrypted_with(&drive_secret));
        let mismatch = || SecretError::Mismatch(self.to_string());
        is_valid.then_some(secret).ok_or_else(mismatch)
    }

    /// Durably stores the secret in the state directory, if one is used. Never overwrites another
    /// secret.
    pub(super) fn persist(&self, secret: &ClusterSecret) -> Result<(), SecretError> {
        match (self.load_external()?, self) {
            (Some(stored), _) if stored.bytes() != secret.bytes() => {
                Err(SecretError::Mismatch(self.to_string()))
            }
            (None, Self::File(path)) => {
                write(path, secret).map_err(|source| state_dir_error(path, source))?;
                tracing::warn!(
                    path = %path.display(),
                    "stored the cluster secret (back this up: the drives cannot be read without it)"
                );
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

/// Returns the cluster secret, if an operator command can read it on this machine.
pub fn find_local_secret(contact: &RemoteNode) -> Option<ClusterSecret> {
    let from_file = || read(&contact.state_dir.as_ref()?.join(FILE_NAME)).ok()?;
    let from_shares = || {
        let read_shares = |path: PathBuf| {
            move || {
                drive_format(&drive::inspect(&path))
                    .map(|format| shares::read_from_drive(&path, format))
            }
        };
        let reads = contact.drives.iter().cloned().map(read_shares).collect();
        let found = run_parallel(reads, INSPECT_TIMEOUT).into_iter();
        let found: Vec<_> = found.filter_map(Option::flatten).flatten().collect();
        ClusterSecret::combine(&found)
    };
    let configured = contact.cluster_secret.as_ref();
    let configured = configured.map(|configured| ClusterSecret::from_bytes(*configured.expose()));
    configured.or_else(from_file).or_else(from_shares)
}

fn state_dir_error(path: &Path, source: io::Error) -> SecretError {
    let path = path.to_owned();
    SecretError::StateDirectory { path, source }
}

fn read(path: &Path) -> io::Result<Option<ClusterSecret>> {
    let text = match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text?,
    };
    let invalid = || io::Error::new(io::ErrorKind::InvalidData, "not 64 hexadecimal digits");
    ClusterSecret::parse(&text).ok_or_else(invalid).map(Some)
}

fn write(path: &Path, secret: &ClusterSecret) -> io::Result<()> {
    let directory = std::path::absolute(path.parent().unwrap_or(path))?;
    let created_dirs = directory
        .ancestors()
        .take_while(|path| !path.exists())
        .count();
    fs::create_dir_all(&directory)?;
    let file = AtomicFile::create(path, 0o600)?;
    file.as_file().write_all(secret.to_hex().as_bytes())?;
    // A secret that another process has just written must not be replaced.
    file.commit_new()?;
    directory
        .ancestors()
        .take(created_dirs)
        .try_for_each(sync_parent)
}
