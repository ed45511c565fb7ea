//! Turns empty directories on a drive into buckets, as MinIO does. Container setups rely on `mkdir
//! -p /data/photos && minio server /data`.

use std::path::PathBuf;
use std::time::Duration;

use cluster_state::{ClusterState, CommandError, Principal, ProposeError};
use futures_util::future::BoxFuture;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::cluster::StartedNode;

/// How long a hung drive or a missing Raft majority may delay startup here.
const CREATE_TIMEOUT: Duration = Duration::from_secs(10);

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
                    create_bucket(&node.cluster_state, drive.join(&name), name).await;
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

async fn create_bucket(cluster_state: &ClusterState, path: PathBuf, name: String) {
    let directory = path.display().to_string();
    match cluster_state
        .create_bucket(Principal::Administrator, name, false)
        .await
    {
        Ok(_) => tracing::info!(directory, "created bucket for empty directory"),
        Err(ProposeError::Rejected(CommandError::BucketExists)) => {}
        Err(error) => {
            return tracing::warn!(directory, %error, "failed to create bucket for empty directory");
        }
    }
    if let Ok(Err(error)) = spawn_blocking(|| std::fs::remove_dir(path)).await {
        tracing::warn!(directory, %error, "failed to remove directory; each start recreates its bucket if it is missing");
    }
}
