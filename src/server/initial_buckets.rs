//! Empty directories that were made in a drive become buckets, as with MinIO: containers get theirs by
//! `mkdir -p /data/photos && minio server /data`.

use std::path::PathBuf;
use std::time::Duration;

use cluster_state::{ClusterState, Command, CommandError, ProposeError};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::cluster::clock_ms;
use crate::started_node::StartedNode;

/// How long a drive that hangs, or a ledger without a majority, may hold up a start for this.
const CREATE_TIMEOUT: Duration = Duration::from_secs(10);

/// Makes these buckets, and removes their directories, lest a bucket that is deleted come back. What fails is left for the
/// next start.
pub(crate) async fn create_initial_buckets(node: &StartedNode) {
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
            "empty directories in drives, if there are any, become buckets at the next start"
        );
    }
}

async fn create_bucket(cluster_state: &ClusterState, path: PathBuf, name: String) {
    let (directory, created_ms) = (path.display().to_string(), clock_ms());
    match cluster_state
        .propose(Command::CreateBucket { name, created_ms })
        .await
    {
        Ok(_) => tracing::info!(directory, "a bucket is made for an empty directory"),
        Err(ProposeError::Rejected(CommandError::BucketExists)) => {}
        Err(error) => {
            return tracing::warn!(directory, %error, "no bucket is made for an empty directory");
        }
    }
    if let Ok(Err(error)) = spawn_blocking(|| std::fs::remove_dir(path)).await {
        tracing::warn!(directory, %error, "the directory stays, so each start makes its bucket if that is missing");
    }
}
