//! Gives the usage history its samples of what the buckets store.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use usage_history::Sample;

use crate::local_node::LocalNode;

/// The age from which the usage is unknown, for example because an erasure set is offline.
const USAGE_AGE_MAX: Duration = Duration::from_secs(120);

/// Records the usage history. Never returns.
pub fn record_history(node: Arc<LocalNode>) -> BoxFuture<'static, ()> {
    Box::pin(async move { node.usage_history.run(&|| sample(&node)).await })
}

fn sample(node: &LocalNode) -> Option<Sample> {
    if !node.topology.is_single_node() && !node.cluster_state.is_leader() {
        return None;
    }
    let usage = node.usage.borrow().clone();
    (usage.until?.elapsed() < USAGE_AGE_MAX).then(|| Sample {
        time: node.cluster_state.now(),
        state: node.cluster_state.view(),
        stored: Box::new(move |bucket| usage.stored(bucket)),
    })
}
