//! Where a node keeps the cluster secret: where the configuration says, or in shares on its drives.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;

use drive::Drive;
use ledger::ClusterSecret;

use crate::config::Config;
use crate::intent::IntentError;

const FILE: &str = "cluster-secret";

/// Whether the drives keep it: one that is replaced needs its share.
pub(crate) fn is_shared(config: &Config) -> bool {
    config.cluster_secret.is_none() && config.state_dir.is_none()
}

/// Where it is looked for.
pub(crate) fn place(config: &Config) -> String {
    match (&config.cluster_secret, &config.state_dir) {
        (Some(_), _) => "SARSEN_CLUSTER_SECRET".to_owned(),
        (None, Some(directory)) => directory.join(FILE).display().to_string(),
        (None, None) => "the shares on the drives".to_owned(),
    }
}

/// Says from where the secret came, if that is why the ledger does not open.
pub(crate) fn blame(config: &Config, error: ledger::Error) -> IntentError {
    match error {
        ledger::Error::WrongSecret => IntentError::OtherSecret(place(config)),
        error => error.into(),
    }
}

/// The secret of a node that is alone; a new deployment makes one.
pub(crate) async fn own(
    config: &Config,
    drives: &[Arc<dyn Drive>],
    fresh: bool,
) -> Result<ClusterSecret, IntentError> {
    if let Some(kept) = kept(config, drives).await? {
        return Ok(kept);
    }
    let unused = fresh || is_shared(config) && ledger::is_empty(drives).await?;
    if !unused {
        return Err(IntentError::NoSecret(place(config)));
    }
    let made = ClusterSecret::make()?;
    keep(config, drives, &made).await?;
    Ok(made)
}

/// The secret as it is given or kept, if it is.
pub(crate) async fn kept(
    config: &Config,
    drives: &[Arc<dyn Drive>],
) -> Result<Option<ClusterSecret>, IntentError> {
    match (&config.cluster_secret, &config.state_dir) {
        (Some(given), _) => Ok(Some(ClusterSecret::from_bytes(*given.expose()))),
        (None, Some(directory)) => read(directory),
        (None, None) => Ok(ClusterSecret::recover(drives).await?),
    }
}

/// Keeps a secret that was made or heard. Durable on return.
pub(crate) async fn keep(
    config: &Config,
    drives: &[Arc<dyn Drive>],
    secret: &ClusterSecret,
) -> Result<(), IntentError> {
    if kept(config, drives).await.is_ok_and(|kept| kept.is_some()) {
        return Ok(());
    }
    if let Some(directory) = &config.state_dir {
        return write(directory, secret);
    }
    secret.store(drives).await?;
    if ClusterSecret::threshold(drives.len()) == 1 {
        tracing::warn!(
            "the cluster secret lies whole on each drive: name a SARSEN_STATE_DIR to keep it elsewhere"
        );
    }
    Ok(())
}

fn failed(path: &Path, source: io::Error) -> IntentError {
    IntentError::StateDirectory {
        path: path.display().to_string(),
        source,
    }
}

fn read(directory: &Path) -> Result<Option<ClusterSecret>, IntentError> {
    let path = directory.join(FILE);
    let text = match fs::read_to_string(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text.map_err(|error| failed(&path, error))?,
    };
    let wrong = || io::Error::new(io::ErrorKind::InvalidData, "not 64 hexadecimal digits");
    let secret = ClusterSecret::parse(&text).ok_or_else(|| failed(&path, wrong()))?;
    Ok(Some(secret))
}

fn write(directory: &Path, secret: &ClusterSecret) -> Result<(), IntentError> {
    let path = directory.join(FILE);
    let written = || {
        fs::create_dir_all(directory)?;
        let mut file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)?;
        file.write_all(secret.to_hex().as_bytes())?;
        file.sync_all()?;
        fs::File::open(directory)?.sync_all()
    };
    written().map_err(|error| failed(&path, error))
}
