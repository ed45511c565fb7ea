//! Samples this node's metrics for the metrics history, and prunes its per-bucket counters.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use admin_types::history::MetricsSample;
use admission::Limit;
use futures_util::future::BoxFuture;
use prometheus::IntCounterVec;
use prometheus::core::Collector;
use server_host::clock_ms;
use server_host::process_stats::ProcessStats;
use server_http::counters::Metrics;
use tokio::time::sleep;
use types::Timestamp;

use crate::drive_readings::DriveReading;
use crate::local_node::LocalNode;
use crate::metrics_history::MetricsReading;

const INTERVAL_MS: u64 = MetricsSample::INTERVAL_SECS * 1000;

/// Records a sample per interval. Never returns.
///
/// Intervals are aligned to the wall clock, so that the samples of all nodes can be summed.
pub fn run(node: Arc<LocalNode>, metrics: Arc<Metrics>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let read = || {
            let peers = node.admin_client.traffic();
            MetricsReading::take(&metrics, &node.read_drives(), peers)
        };
        let mut earlier = read();
        loop {
            let now_ms = clock_ms();
            let elapsed_ms = now_ms % INTERVAL_MS;
            sleep(Duration::from_millis(INTERVAL_MS - elapsed_ms)).await;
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
    })
}

impl MetricsReading {
    /// Reads the request counters, the process statistics and the `drives` of all nodes. `peers`
    /// is the traffic with other nodes.
    fn take(metrics: &Metrics, drives: &[DriveReading], peers: rpc::Traffic) -> Self {
        let mut requests = 0;
        let mut ttfb_secs = 0.0;
        for metric in metrics
            .ttfb
            .collect()
            .iter()
            .flat_map(|family| family.get_metric())
        {
            requests += metric.get_histogram().get_sample_count();
            ttfb_secs += metric.get_histogram().get_sample_sum();
        }
        let total = |counters: &IntCounterVec| {
            let families = counters.collect();
            let all = families.iter().flat_map(|family| family.get_metric());
            all.fold(0.0, |sum, metric| sum + metric.get_counter().get_value())
        };
        let local = || drives.iter().filter(|drive| drive.is_local);
        let sum = |value: fn(&DriveReading) -> u64| local().map(value).sum::<u64>() as f64;
        let sum_all =
            |value: fn(&DriveReading) -> u64| drives.iter().map(value).sum::<u64>() as f64;
        let rejections = |limit| metrics.admission.rejection_count(limit);
        let process = ProcessStats::current();
        Self {
            taken_at: Instant::now(),
            values: [
                requests as f64,
                ttfb_secs * 1000.0,
                total(&metrics.client_errors),
                total(&metrics.server_errors),
                metrics.received.get() as f64,
                metrics.sent.get() as f64,
                process.cpu_seconds,
                peers.received_bytes as f64,
                peers.sent_bytes as f64,
                metrics.not_implemented.load(Ordering::Relaxed) as f64,
                (rejections(Limit::UserRate) + rejections(Limit::BucketRate)) as f64,
                process.resident_bytes as f64,
                sum(DriveReading::used_bytes),
                sum(|drive| drive.total_bytes),
                sum(|drive| drive.is_online.into()),
                sum(|drive| drive.stats.read_latency.as_micros() as u64) / 1000.0,
                sum(|drive| (!drive.stats.read_latency.is_zero()).into()),
                sum(|drive| drive.stats.write_latency.as_micros() as u64) / 1000.0,
                sum(|drive| (!drive.stats.write_latency.is_zero()).into()),
                metrics.in_flight.get() as f64,
                metrics.admission.waiting_requests() as f64,
                sum_all(DriveReading::used_bytes),
                sum_all(|drive| drive.total_bytes),
                sum_all(|drive| drive.is_online.into()),
            ],
        }
    }
}
