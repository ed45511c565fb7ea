//! Decides how recent the cluster state must be for an admin request.

use std::time::Duration;

use cluster_state::ClusterState;
use http::Method;
use http::request::Parts;
use s3_types::{ErrorCode, S3Error};
use tokio::time::timeout;

use super::API_PREFIX;

/// How long a request that works without a quorum waits for the Raft leader.
const OPTIONAL_BARRIER_TIMEOUT: Duration = Duration::from_secs(1);

/// Waits until this node has applied all committed changes to users and policies.
///
/// # Errors
///
/// `ServiceUnavailable` without a Raft quorum, unless the route can use the local state, as S3
/// requests do.
pub(super) async fn sync_state(cluster_state: &ClusterState, parts: &Parts) -> Result<(), S3Error> {
    if works_without_quorum(parts) {
        if !cluster_state.is_stalled() {
            let _ = timeout(OPTIONAL_BARRIER_TIMEOUT, cluster_state.barrier()).await;
        }
        return Ok(());
    }
    cluster_state.barrier().await.map_err(|error| {
        tracing::warn!(%error, "failed to confirm that users and policies are up to date");
        let message = format!("Failed to read the cluster state: {error}.");
        S3Error::new(ErrorCode::ServiceUnavailable, message)
    })
}

/// Returns whether this is a read-only request that operators or the console need after the loss of
/// the Raft quorum.
fn works_without_quorum(parts: &Parts) -> bool {
    let routes: &[&str] = match parts.method {
        Method::GET => &[
            "access/actions",
            "access/bucket",
            "access/hints",
            "accountinfo",
            "advisor",
            "bulk-jobs",
            "bulk-jobs/status",
            "datausageinfo",
            "events/status",
            "fault-tolerance",
            "info",
            "jobs",
            "layout/status",
            "log",
            "metrics",
            "metrics-history",
            "pools/list",
            "rate-limits",
            "share-links/self",
            "standby/status",
            "storageinfo",
            "top/buckets",
            "top/users",
            "update/status",
            "whoami",
        ],
        Method::POST => &["access/check", "access/explain", "validate-policy"],
        _ => &[],
    };
    let path = parts.uri.path().strip_prefix(API_PREFIX);
    path.is_some_and(|path| routes.contains(&path))
}
