//! Sums the recent metrics of the nodes into series for charts.

use std::collections::BTreeMap;
use std::time::Duration;

use admin_types::history::{MetricsHistory, MetricsSample};
use admin_types::routes;
use admin_types::routes::parameters::invalid_argument;
use s3_types::S3Error;
use server_node::local_node::LocalNode;

use crate::cluster::calls::{ByNode, NodeHandler};
use crate::context::AdminContext;
use crate::handler::Handler;

/// Maximum number of values in a series.
const POINTS_MAX: u64 = 360;
/// The age at which all nodes have recorded an interval. A newer one would have a partial sum.
const SETTLED_SECS: u64 = MetricsSample::INTERVAL_SECS + 1;
/// Timeout for the samples of a peer. It is short so that one hung node does not block the charts.
const PEER_TIMEOUT: Duration = Duration::from_secs(3);
const DEFAULT_PERIOD_SECS: u64 = 3600;

/// The series that each node also records for the whole cluster, and the names of those values.
const CLUSTER_VIEWS: [(&str, &str); 3] = [
    ("usedBytes", "clusterUsedBytes"),
    ("totalBytes", "clusterTotalBytes"),
    ("onlineDrives", "clusterOnlineDrives"),
];

type SamplesByNode = ByNode<Vec<MetricsSample>>;

impl Handler for routes::GetMetricsHistory {
    async fn handle(self, ctx: &AdminContext) -> Result<MetricsHistory, S3Error> {
        let seconds = self.seconds.unwrap_or(DEFAULT_PERIOD_SECS);
        let step = seconds
            .div_ceil(POINTS_MAX)
            .next_multiple_of(MetricsSample::INTERVAL_SECS);
        let end = ctx.now.as_secs().saturating_sub(SETTLED_SECS) / step + 1;
        let start = end.saturating_sub(seconds / step);
        let mut nodes = ctx
            .admin
            .ask_all::<Self>((start * step, step), PEER_TIMEOUT)
            .await;
        nodes.retain(|address, _| self.node.as_ref().is_none_or(|node| node == address));
        if nodes.is_empty() {
            return Err(invalid_argument(
                "The node is unknown. Use an address from `admin info`.",
            ));
        }
        let times = (start..end).map(|index| index * step).collect();
        Ok(sum_nodes(&nodes, times, step, self.node.is_none()))
    }
}

impl NodeHandler for routes::GetMetricsHistory {
    type Input = (u64, u64);
    type Output = Vec<MetricsSample>;

    async fn execute(
        (since_s, step_s): Self::Input,
        node: &LocalNode,
    ) -> Result<Self::Output, String> {
        Ok(node.samples.downsample(since_s, step_s))
    }
}

/// For the whole cluster, drives and space come from the node that saw the most. A sum would show
/// an outage before each restart, at which a node loses its samples.
fn sum_nodes(
    nodes: &SamplesByNode,
    times: Vec<u64>,
    step_secs: u64,
    is_cluster: bool,
) -> MetricsHistory {
    let combine = |name: &str, add: fn(f64, f64) -> f64| {
        let mut sums: Vec<Option<f64>> = vec![None; times.len()];
        for sample in nodes.values().flatten().flatten() {
            let index = times.binary_search(&sample.time_secs).ok();
            if let Some((index, value)) = index.zip(sample.values.get(name)) {
                sums[index] = Some(add(sums[index].unwrap_or(0.0), *value));
            }
        }
        sums
    };
    let sum = |name: &str| combine(name, |sum, value| sum + value);
    let mean = |total: &str, count: &str| {
        let pairs = sum(total).into_iter().zip(sum(count));
        pairs
            .map(|(total, count)| Some(total? / count.filter(|count| *count > 0.0)?))
            .collect()
    };
    let is_view = |name: &&str| CLUSTER_VIEWS.iter().any(|(_, view)| view == name);
    let names = MetricsSample::NAMES.into_iter().filter(|it| !is_view(it));
    let series = names.map(|name| {
        let values = match name {
            "ttfbMs" => mean(name, "requests"),
            "driveReadMs" => mean(name, "readingDrives"),
            "driveWriteMs" => mean(name, "writingDrives"),
            _ => match CLUSTER_VIEWS.iter().find(|(own, _)| *own == name) {
                Some((_, view)) if is_cluster => combine(view, f64::max),
                _ => sum(name),
            },
        };
        (name.to_owned(), values)
    });
    let series = series.collect();
    let starts = nodes.iter().filter_map(|(address, samples)| {
        let first = samples.as_ref().ok()?.first();
        let start = first.map(|sample| sample.time_secs);
        Some((address.clone(), start.or(times.last().copied())?))
    });
    let mut started = BTreeMap::from_iter(starts);
    // Nodes that start together may take their first samples in adjacent intervals.
    let earliest = started.values().copied().min().unwrap_or(0);
    started.retain(|_, start| *start > earliest + step_secs);
    let failed = nodes.iter().filter(|(_, samples)| samples.is_err());
    MetricsHistory {
        step_secs,
        times,
        series,
        started,
        unreachable: failed.map(|(address, _)| address.clone()).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_rates_weights_latency_and_keeps_gaps() {
        let sample = |time_secs, requests, ttfb| MetricsSample {
            time_secs,
            values: [("requests".into(), requests), ("ttfbMs".into(), ttfb)].into(),
        };
        let nodes = SamplesByNode::from([
            (
                "a".into(),
                Ok(vec![sample(0, 1.0, 10.0), sample(20, 0.0, 0.0)]),
            ),
            (
                "b".into(),
                Ok(vec![sample(0, 3.0, 6.0), sample(30, 9.0, 9.0)]),
            ),
            ("c".into(), Err("offline".into())),
        ]);
        let history = sum_nodes(&nodes, vec![0, 10, 20], 10, true);
        assert_eq!(history.series["requests"], [Some(4.0), None, Some(0.0)]);
        assert_eq!(history.series["ttfbMs"], [Some(4.0), None, None]);
        assert_eq!(history.unreachable, ["c"]);
    }

    #[test]
    fn restarted_node_is_named_and_leaves_no_outage_in_the_past() {
        let samples = |online: &[(u64, f64)]| {
            let sample = |&(time_secs, all): &(u64, f64)| MetricsSample {
                time_secs,
                values: [
                    ("onlineDrives".into(), 2.0),
                    ("clusterOnlineDrives".into(), all),
                ]
                .into(),
            };
            Ok(online.iter().map(sample).collect())
        };
        let nodes = SamplesByNode::from([
            ("a".into(), samples(&[(0, 4.0), (10, 2.0), (20, 4.0)])),
            ("b".into(), samples(&[(20, 4.0)])),
        ]);
        let history = sum_nodes(&nodes, vec![0, 10, 20], 10, true);
        assert_eq!(history.series["onlineDrives"], [4.0, 2.0, 4.0].map(Some));
        assert_eq!(history.started, [("b".to_owned(), 20)].into());
    }
}
