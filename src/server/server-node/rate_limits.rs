//! Samples the load of users and buckets, and divides their rate limits among the nodes.

use std::sync::Arc;
use std::time::Duration;

use admin_types::tenants::Activity;
use futures_util::future::{BoxFuture, join_all};
use proto::Method;
use proto::admin::{ActivityRequest, JsonDocument, RateClaimsRequest, Request};
use support::tick;
use tokio::time::Instant;

use crate::local_node::LocalNode;
use crate::node_admin_client::NodeAdminClient;

/// The pause between samples, and the timeout for the claims of a peer.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// Contacts the peers only while a rate limit is in use, or a user is very busy. Never returns.
pub fn run(node: &LocalNode) -> BoxFuture<'static, ()> {
    let admission = Arc::clone(&node.sources.admission);
    let cluster_state = Arc::clone(&node.cluster_state);
    let client = node.admin_client.clone();
    Box::pin(async move {
        let meters = admission.meters();
        let mut sampled = Instant::now();
        loop {
            tick(SAMPLE_INTERVAL).await;
            // A short sample would turn a burst into a high rate.
            if sampled.elapsed() < SAMPLE_INTERVAL / 2 {
                continue;
            }
            meters.sample(sampled.elapsed(), &cluster_state.view().rate_limits);
            sampled = Instant::now();
            let claims = if meters.claims().is_empty() {
                Vec::new()
            } else {
                fetch(&client, RateClaimsRequest {}).await
            };
            meters.set_peer_claims(&claims);
            let activity = if meters.heavy_users().is_empty() {
                Vec::new()
            } else {
                fetch(&client, ActivityRequest { buckets: false }).await
            };
            meters.set_peer_activity(&activity);
        }
    })
}

/// Returns the entries of the peers that respond. Any other peer counts as idle.
async fn fetch(
    client: &NodeAdminClient,
    request: impl Method<Request, Response = JsonDocument> + Copy,
) -> Vec<Activity> {
    let calls = client
        .live_peers()
        .map(|peer| client.call_with_timeout(peer.node, request, SAMPLE_INTERVAL));
    let documents = join_all(calls).await.into_iter().flatten();
    documents
        .flat_map(|document| serde_json::from_slice::<Vec<_>>(&document.json).unwrap_or_default())
        .collect()
}
