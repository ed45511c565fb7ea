//! Deletes the buckets of speed tests whose coordinator has failed.

use std::sync::Arc;
use std::time::Duration;

use admin_types::routes;
use cluster_state::Versioning;
use futures_util::future::BoxFuture;
use support::tick;
use types::BucketId;

use super::Control;
use super::objects::{BUCKET_PREFIX, bucket_name, delete_bucket};
use crate::cluster::ClusterAdmin;
use crate::cluster::calls::PEER_TIMEOUT;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);

impl ClusterAdmin {
    /// Deletes abandoned test buckets while this node is the Raft leader. Never returns.
    pub fn clean_up_speed_tests(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            loop {
                tick(CHECK_INTERVAL).await;
                if self.node.cluster_state.is_leader() {
                    self.delete_abandoned_buckets().await;
                }
            }
        })
    }

    /// Returns the buckets that a speed test has created. Nothing else can, because the name
    /// contains the bucket's random ID.
    fn test_buckets(&self) -> Vec<BucketId> {
        let state = self.node.cluster_state.view();
        let buckets = state.buckets.iter_from(BUCKET_PREFIX);
        buckets
            .take_while(|(name, _)| name.starts_with(BUCKET_PREFIX))
            .filter(|(name, bucket)| **name == bucket_name(bucket.id()))
            .filter(|(_, bucket)| bucket.versioning == Versioning::Off)
            .map(|(_, bucket)| bucket.id())
            .collect()
    }

    async fn delete_abandoned_buckets(&self) {
        // A node coordinates for as long as its bucket exists, so the buckets must be read first.
        let buckets = self.test_buckets();
        if buckets.is_empty() {
            return;
        }
        let ask = |control| {
            self.ask_each::<routes::TestSpeed>(self.live_node_ids(), control, PEER_TIMEOUT)
        };
        let is_coordinating = ask(Control::Query).await;
        if is_coordinating.values().any(|reply| *reply != Ok(false)) {
            return;
        }
        ask(Control::Stop).await;
        for id in self.test_buckets() {
            if !buckets.contains(&id) {
                continue;
            }
            let bucket = bucket_name(id);
            match delete_bucket(&self.node, id).await {
                Ok(()) => tracing::info!(bucket, "deleted the bucket of an interrupted speed test"),
                Err(error) => tracing::debug!(bucket, error, "failed to delete a test bucket"),
            }
        }
    }
}
