//! Decides how recent the cluster state must be for an admin request.

use std::time::Duration;

use admin_types::routes::{self, Property};
use cluster_state::ClusterState;
use http::request::Parts;
use s3_types::{ErrorCode, S3Error};
use tokio::time::timeout;

/// How long a request that works without a quorum waits for the Raft leader.
const OPTIONAL_BARRIER_TIMEOUT: Duration = Duration::from_secs(1);

/// Waits until this node has applied all committed changes to users and policies.
///
/// # Errors
///
/// `ServiceUnavailable` without a Raft quorum, unless the route can use the local state, as S3
/// requests do.
pub(super) async fn sync_state(cluster_state: &ClusterState, parts: &Parts) -> Result<(), S3Error> {
    let route = routes::find(parts.method.as_str(), parts.uri.path());
    if route.is_some_and(|route| route.has(Property::WithoutQuorum)) {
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
