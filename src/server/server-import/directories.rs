//! Decides whether the drive arguments stand for the directory `.sarsen-data` inside them.

use std::io::ErrorKind;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;
use std::{fs, io, thread};

use drive::{BootstrapFile, PathState};
use futures_util::future::join_all;
use minio_drives::{SARSEN_DIR, SYSTEM_BUCKET};
use node_drives::directories::INSPECT_TIMEOUT;
use server_config::Config;
use tokio::sync::oneshot;
use tokio::time::timeout;
use types::NodeId;

/// How long a hung drive delays the start of a deployment that the other drives identify.
const BRIEF_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a node cannot start on MinIO's drives.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    /// A directory for Sarsen's own files would count as a bucket.
    #[error(
        "{} is a bucket of MinIO, and would be imported and freed with it; set {variable} to a \
         directory outside the drives",
        .path.display()
    )]
    InsideBucket {
        /// The directory.
        path: PathBuf,
        /// The variable that selects another one.
        variable: &'static str,
    },
    /// The directory for Sarsen's data cannot be created.
    #[error("cannot create {}: {error}; Sarsen's user must be able to write to the drive", .path.display())]
    Create {
        /// The directory.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
}

/// What a drive argument holds.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Contents {
    /// A drive of Sarsen, at its top level.
    Sarsen,
    /// The directory for Sarsen's data, with or without MinIO's files.
    DataDir,
    /// Only MinIO's files.
    Minio,
    Other,
}

fn inspect(drive: &Path) -> Contents {
    let has_minio = drive.join(SYSTEM_BUCKET).is_dir();
    let is_sarsen = match drive::inspect(drive) {
        PathState::Empty { .. }
        | PathState::Missing
        | PathState::Foreign { .. }
        | PathState::Unreadable(_) => false,
        // Buckets can have the names of Sarsen's directories.
        PathState::Damaged(_) => !has_minio,
        _ => true,
    };
    if is_sarsen {
        Contents::Sarsen
    } else if drive.join(SARSEN_DIR).is_dir() {
        Contents::DataDir
    } else if has_minio {
        Contents::Minio
    } else {
        Contents::Other
    }
}

/// Runs `work` for each drive on a thread of its own. The result of a hung drive is `None`.
pub(crate) async fn for_each_drive<T: Send + 'static>(
    drives: &[PathBuf],
    time_limit: Duration,
    work: impl Fn(&Path) -> T + Clone + Send + Sync + 'static,
) -> Vec<Option<T>> {
    let run = |drive: &PathBuf| {
        let (drive, work) = (drive.clone(), work.clone());
        let (result_tx, result_rx) = oneshot::channel();
        // Not a blocking task, for which the runtime would wait at its end.
        let _ = thread::Builder::new().spawn(move || result_tx.send(work(&drive)).is_ok());
        async move { timeout(time_limit, result_rx).await.ok()?.ok() }
    };
    join_all(drives.iter().map(run)).await
}

fn local_paths(config: &Config, node: NodeId) -> Vec<PathBuf> {
    let local = config.drives().filter(|drive| drive.node == node);
    local.map(|drive| drive.path.clone()).collect()
}

/// Appends `.sarsen-data` to the drives of all nodes, if a drive of `node` holds that directory or
/// MinIO's files. Returns the drives of `node` that this concerns. Writes nothing.
///
/// # Errors
///
/// Fails if a bucket of MinIO would hold Sarsen's own files.
pub async fn use_data_dirs(
    config: &mut Config,
    node: NodeId,
) -> Result<Vec<PathBuf>, DirectoryError> {
    let mut local = local_paths(config, node);
    local.retain(|path| !path.ends_with(SARSEN_DIR));
    let mut found = for_each_drive(&local, BRIEF_TIMEOUT, inspect).await;
    let is_decisive = |it: &Contents| matches!(it, Contents::Sarsen | Contents::DataDir);
    if found.contains(&None) && !found.iter().flatten().any(is_decisive) {
        found = for_each_drive(&local, INSPECT_TIMEOUT, inspect).await;
    }
    let has = |contents| found.contains(&Some(contents));
    // A disk of MinIO that replaces a drive of an ordinary deployment changes nothing.
    if !has(Contents::DataDir) && (!has(Contents::Minio) || has(Contents::Sarsen)) {
        return Ok(Vec::new());
    }
    if !has(Contents::DataDir) {
        check_own_directories(config, &local)?;
    }
    // `admin layout add` takes its paths literally.
    let nested = local.into_iter().zip(&found);
    let nested = nested.filter(|(_, found)| **found != Some(Contents::Sarsen));
    let nested = Vec::from_iter(nested.map(|(path, _)| path));
    let groups = config.drive_groups.iter_mut();
    for drive in groups.flat_map(|group| &mut group.drives) {
        let is_remote = drive.node != node && !drive.path.ends_with(SARSEN_DIR);
        if is_remote || drive.node == node && nested.contains(&drive.path) {
            drive.path.push(SARSEN_DIR);
        }
    }
    Ok(nested)
}

fn check_own_directories(config: &Config, drives: &[PathBuf]) -> Result<(), DirectoryError> {
    let state_dir = config.state_dir.as_ref().or(config.home_dir.as_ref());
    for (path, variable) in [
        (state_dir, "SARSEN_STATE_DIR"),
        (config.metadata_dir.as_ref(), "SARSEN_METADATA_DIR"),
    ] {
        let Some(path) = path.and_then(|path| std::path::absolute(path).ok()) else {
            continue;
        };
        let is_visible = |name: Component<'_>| !name.as_os_str().to_string_lossy().starts_with('.');
        let mut inner = drives.iter().flat_map(|drive| path.strip_prefix(drive));
        if inner.any(|rest| rest.components().next().is_some_and(is_visible)) {
            return Err(DirectoryError::InsideBucket { path, variable });
        }
    }
    Ok(())
}

/// Creates `.sarsen-data` in those of a node's `drives` that lack it, unless their mount is missing.
///
/// # Errors
///
/// Fails if no drive has the directory afterwards, and one rejected its creation.
pub async fn create_data_dirs(drives: &[PathBuf]) -> Result<(), DirectoryError> {
    create_within(drives, INSPECT_TIMEOUT).await
}

/// Like [`create_data_dirs`], with a time limit for each access to a drive.
pub(crate) async fn create_within(
    drives: &[PathBuf],
    time_limit: Duration,
) -> Result<(), DirectoryError> {
    let is_mount = |drive: &Path| drive::is_mount(drive).unwrap_or(false);
    let mounts = for_each_drive(drives, time_limit, is_mount).await;
    let has_mounts = mounts.contains(&Some(true));
    let create = move |drive: &Path| {
        let path = drive.join(SARSEN_DIR);
        if has_mounts && !is_mount(drive) && !drive.join(SYSTEM_BUCKET).is_dir() {
            return Ok(path.is_dir());
        }
        match fs::create_dir(&path).and_then(|()| support::sync_parent(&path)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                Err(DirectoryError::Create { path, error })
            }
            _ => Ok(true),
        }
    };
    let results = for_each_drive(drives, time_limit, create).await;
    if results.iter().any(|done| matches!(done, Some(Ok(true)))) {
        return Ok(());
    }
    let error = results.into_iter().flatten().find_map(Result::err);
    error.map_or(Ok(()), Err)
}

/// Prepares the empty `drives` of a node whose peers use `.sarsen-data`, and creates them if they are
/// missing, as a first start does. Returns whether [`use_data_dirs`] now has another result.
///
/// # Errors
///
/// As for [`create_data_dirs`].
pub async fn adopt_data_dirs(drives: &[PathBuf]) -> Result<bool, DirectoryError> {
    let has_data_dir = async || {
        let found = for_each_drive(drives, INSPECT_TIMEOUT, inspect).await;
        found.contains(&Some(Contents::DataDir))
    };
    if drives.iter().any(|drive| drive.ends_with(SARSEN_DIR)) || has_data_dir().await {
        return Ok(false);
    }
    let prepare = |drive: &Path| {
        fs::create_dir_all(drive)?;
        // The node has begun to bootstrap a deployment that its peers do not share.
        BootstrapFile::AcceptorState.remove(drive)
    };
    for_each_drive(drives, INSPECT_TIMEOUT, prepare).await;
    create_data_dirs(drives).await?;
    Ok(has_data_dir().await)
}
