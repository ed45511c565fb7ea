//! Sums the recent metrics of the nodes into series for charts.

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
        Ok(sum_nodes(&nodes, times, step))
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

fn sum_nodes(nodes: &SamplesByNode, times: Vec<u64>, step_secs: u64) -> MetricsHistory {
    let sum = |name: &str| {
        let mut sums: Vec<Option<f64>> = vec![None; times.len()];
        for sample in nodes.values().flatten().flatten() {
            let index = times.binary_search(&sample.time_secs).ok();
            if let Some((index, value)) = index.zip(sample.values.get(name)) {
                *sums[index].get_or_insert(0.0) += value;
            }
        }
        sums
    };
    let mean = |total: &str, count: &str| {
        let pairs = sum(total).into_iter().zip(sum(count));
        pairs
            .map(|(total, count)| Some(total? / count.filter(|count| *count > 0.0)?))
            .collect()
    };
    let series = MetricsSample::NAMES.map(|name| {
        let values = match name {
            "ttfbMs" => mean(name, "requests"),
            "driveReadMs" => mean(name, "readingDrives"),
            "driveWriteMs" => mean(name, "writingDrives"),
            _ => sum(name),
        };
        (name.to_owned(), values)
    });
    let failed = nodes.iter().filter(|(_, samples)| samples.is_err());
    MetricsHistory {
        step_secs,
        times,
        series: series.into(),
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
        let history = sum_nodes(&nodes, vec![0, 10, 20], 10);
        assert_eq!(history.series["requests"], [Some(4.0), None, Some(0.0)]);
        assert_eq!(history.series["ttfbMs"], [Some(4.0), None, None]);
        assert_eq!(history.unreachable, ["c"]);
    }
}
