//! Turns empty directories on a drive into buckets, as MinIO does. Container setups rely on `mkdir
//! -p /data/photos && minio server /data`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cluster_state::{ClusterState, CommandError, Principal, ProposeError};
use futures_util::future::BoxFuture;
use support::tick;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::startup::StartedNode;

/// How long a hung drive or a missing Raft majority may delay startup here.
const CREATE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a single drive is checked for new directories.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Creates the buckets and removes their directories, so that a deleted bucket does not reappear.
/// Failures are retried at the next start.
pub fn create_initial_buckets(node: &StartedNode) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        let open = node
            .topology
            .local_handles()
            .filter(|handle| handle.local().is_some());
        let drives: Vec<PathBuf> = open.map(|handle| handle.path().to_owned()).collect();
        let create_all = async {
            for drive in drives {
                let path = drive.clone();
                let names = spawn_blocking(move || drive::precreated_buckets(&path)).await;
                for name in names.unwrap_or_default() {
                    if create_bucket(&node.cluster_state, &drive, &name).await {
                        remove_directory(drive.join(name)).await;
                    }
                }
            }
        };
        if timeout(CREATE_TIMEOUT, create_all).await.is_err() {
            tracing::warn!(
                "timed out creating buckets for empty directories; will retry at the next start"
            );
        }
    })
}

/// Creates buckets for the empty directories that appear on the only drive of a deployment.
///
/// The creator of such a directory may be about to use it, so it stays until its bucket is deleted
/// or the server restarts.
pub fn watch_bucket_directories(node: &StartedNode) -> BoxFuture<'static, ()> {
    let drives = Vec::from_iter(
        node.topology
            .handles()
            .map(|handle| handle.path().to_owned()),
    );
    let cluster_state = Arc::clone(&node.cluster_state);
    Box::pin(async move {
        let [drive] = drives.as_slice() else {
            return;
        };
        // Whether each known directory has a bucket. Failures are retried at the next start.
        let mut known = BTreeMap::<String, bool>::new();
        loop {
            tick(POLL_INTERVAL).await;
            if cluster_state.view().is_standby() {
                continue;
            }
            let path = drive.clone();
            let names = spawn_blocking(move || drive::precreated_buckets(&path)).await;
            let previous = std::mem::take(&mut known);
            for name in names.unwrap_or_default() {
                let exists = cluster_state.view().buckets.contains_key(name.as_str());
                let has_bucket = match previous.get(&name) {
                    None => create_bucket(&cluster_state, drive, &name).await,
                    Some(true) if !exists && remove_directory(drive.join(&name)).await => continue,
                    Some(_) => exists,
                };
                known.insert(name, has_bucket);
            }
        }
    })
}

/// Returns whether the bucket exists afterwards.
async fn create_bucket(cluster_state: &ClusterState, drive: &Path, name: &str) -> bool {
    let directory = drive.join(name).display().to_string();
    match cluster_state
        .create_bucket(Principal::Administrator, name.to_owned(), false)
        .await
    {
        Ok(_) => tracing::info!(directory, "created bucket for empty directory"),
        Err(ProposeError::Rejected(CommandError::BucketExists)) => {}
        Err(error) => {
            tracing::warn!(directory, %error, "failed to create bucket for empty directory");
            return false;
        }
    }
    true
}

/// Removes a directory if it is empty, and returns whether that succeeded.
async fn remove_directory(path: PathBuf) -> bool {
    let directory = path.display().to_string();
    if let Ok(Err(error)) = spawn_blocking(|| std::fs::remove_dir(path)).await {
        tracing::warn!(directory, %error, "failed to remove directory; each start recreates its bucket if it is missing");
        return false;
    }
    true
}
