//! Sums the recent metrics of the nodes into series for charts.

use std::ops::RangeInclusive;

use admin_types::history::MetricsHistory;
use s3_types::{Query, S3Error};

use crate::context::AdminContext;
use crate::deployment::monitoring::{MetricsSample, SamplesByNode};
use crate::request::invalid_argument;
use crate::response::{AdminResponse, json_response};

/// Maximum number of values in a series.
const POINTS_MAX: u64 = 360;
const PERIOD_SECS: RangeInclusive<u64> = 60..=MetricsSample::RETENTION_SECS;
const DEFAULT_PERIOD_SECS: u64 = 3600;
/// The age at which all nodes have recorded an interval. A newer one would have a partial sum.
const SETTLED_SECS: u64 = MetricsSample::INTERVAL_SECS + 1;

/// A request for the metrics of the last `seconds`, from one node or all.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct HistoryRequest {
    seconds: u64,
    node: Option<String>,
}

impl HistoryRequest {
    pub(crate) fn parse(query: &Query) -> Result<Self, S3Error> {
        let seconds = query
            .value("seconds")
            .map_or(Ok(DEFAULT_PERIOD_SECS), str::parse);
        let seconds = seconds.ok().filter(|seconds| PERIOD_SECS.contains(seconds));
        let message = "The period must be between 60 and 86400 seconds.";
        Ok(Self {
            seconds: seconds.ok_or_else(|| invalid_argument(message))?,
            node: query
                .value("node")
                .filter(|node| !node.is_empty())
                .map(str::to_owned),
        })
    }

    pub(crate) async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        let step = self
            .seconds
            .div_ceil(POINTS_MAX)
            .next_multiple_of(MetricsSample::INTERVAL_SECS);
        let end = ctx.now.as_secs().saturating_sub(SETTLED_SECS) / step + 1;
        let start = end.saturating_sub(self.seconds / step);
        let mut nodes = ctx.deployment.metrics_history(start * step, step).await;
        nodes.retain(|address, _| self.node.as_ref().is_none_or(|node| node == address));
        if nodes.is_empty() {
            return Err(invalid_argument(
                "The node is unknown. Use an address from `admin info`.",
            ));
        }
        let times = (start..end).map(|index| index * step).collect();
        json_response(&sum_nodes(&nodes, times, step))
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
