//! Samples this node's metrics for the metrics history, and prunes its per-bucket counters.

use std::sync::Arc;
use std::time::Duration;

use admin_types::history::MetricsSample;
use server_host::clock_ms;
use server_http::counters::Metrics;
use tokio::time::timeout;
use types::Timestamp;

use crate::local_node::LocalNode;
use crate::metrics_history::MetricsReading;

const INTERVAL_MS: u64 = MetricsSample::INTERVAL_SECS * 1000;

/// Starts a task that records a sample per interval until shutdown begins.
///
/// Intervals are aligned to the wall clock, so that the samples of all nodes can be summed.
pub fn spawn(node: &Arc<LocalNode>, metrics: &Arc<Metrics>) {
    let node = Arc::clone(node);
    let metrics = Arc::clone(metrics);
    tokio::spawn(async move {
        let read = || {
            let peers = node.admin_client.traffic();
            MetricsReading::take(&metrics, &node.read_local_drives(), peers)
        };
        let mut earlier = read();
        let mut draining = node.draining.clone();
        loop {
            let now_ms = clock_ms();
            let elapsed_ms = now_ms % INTERVAL_MS;
            let remaining = Duration::from_millis(INTERVAL_MS - elapsed_ms);
            if timeout(remaining, draining.wait_for(|draining| *draining))
                .await
                .is_ok()
            {
                return;
            }
            let later = read();
            node.samples
                .record((now_ms - elapsed_ms) / 1000, &earlier, &later);
            earlier = later;
            let state = node.cluster_state.view();
            let exists = |name: &str| state.buckets.contains_key(name);
            metrics
                .buckets
                .prune(Timestamp::from_millis(now_ms), exists);
        }
    });
}
