//! Recent metrics for charts. This route is a Sarsen extension.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The response of `GET metrics-history`.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct MetricsHistory {
    /// The interval that each value covers.
    pub step_secs: u64,
    /// The start of each interval, in Unix seconds.
    pub times: Vec<u64>,
    /// One value per interval, by metric name. `None` if no node has a sample.
    pub series: BTreeMap<String, Vec<Option<f64>>>,
    /// The nodes whose samples are missing from the sums.
    pub unreachable: Vec<String>,
    /// The nodes that are missing from the first sums, because they have started since. Each has
    /// the time of its first sample. Drives and space are complete without them.
    pub started: BTreeMap<String, u64>,
}

/// The mean values of one node's metrics over an interval.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MetricsSample {
    /// The start of the interval, in Unix seconds.
    pub time_secs: u64,
    /// Rates per second and gauges, by name. All but those of the cluster can be summed.
    pub values: BTreeMap<String, f64>,
}

impl MetricsSample {
    /// How often nodes take a sample, in seconds.
    pub const INTERVAL_SECS: u64 = 10;
    /// How long nodes keep their samples, in seconds.
    pub const RETENTION_SECS: u64 = 24 * 3600;
    /// The names of the rates, then those of the gauges. `ttfbMs` is the total time to first byte
    /// of the requests of one second. `driveReadMs` and `driveWriteMs` are sums of the mean
    /// latencies of `readingDrives` and `writingDrives` drives. The last three are the node's view
    /// of the whole cluster.
    pub const NAMES: [&str; 24] = [
        "requests",
        "ttfbMs",
        "clientErrors",
        "serverErrors",
        "receivedBytes",
        "sentBytes",
        "cpuCores",
        "peerReceivedBytes",
        "peerSentBytes",
        "notImplemented",
        "rateLimited",
        "memoryBytes",
        "usedBytes",
        "totalBytes",
        "onlineDrives",
        "driveReadMs",
        "readingDrives",
        "driveWriteMs",
        "writingDrives",
        "activeRequests",
        "waitingRequests",
        "clusterUsedBytes",
        "clusterTotalBytes",
        "clusterOnlineDrives",
    ];
}
