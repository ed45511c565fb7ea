//! The interface through which the admin API obtains the fault-tolerance map and recent metrics.

use std::collections::{BTreeMap, BTreeSet};

use admin_types::fault_map::FaultMap;
use admin_types::tenants::{Activity, Scope};
use serde::{Deserialize, Serialize};

use crate::deployment::AdminFuture;

/// The document of each node, or the error that prevented collecting it, by address.
pub type ByNode<T> = BTreeMap<String, Result<T, String>>;
/// The samples of each node.
pub type SamplesByNode = ByNode<Vec<MetricsSample>>;

/// Views of the deployment that need no Raft quorum.
pub trait Monitoring {
    /// Returns the nodes, erasure sets and tolerances of the map. Ignores unknown names.
    fn fault_map(&self, failures: &AssumedFailures) -> FaultMap;

    /// Collects one sample per `step_secs` from each node, starting at Unix time `since_secs`.
    fn metrics_history(&self, since_secs: u64, step_secs: u64) -> AdminFuture<SamplesByNode>;

    /// Collects the busiest users or buckets of each node.
    fn activity(&self, scope: Scope) -> AdminFuture<ByNode<Vec<Activity>>>;
}

/// Failures to simulate in addition to the actual ones.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct AssumedFailures {
    /// Node addresses.
    pub nodes: BTreeSet<String>,
    /// Drives, as the node address followed by the path.
    pub drives: BTreeSet<String>,
}

/// The mean values of one node's metrics over an interval.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MetricsSample {
    /// The start of the interval, in Unix seconds.
    pub time_secs: u64,
    /// Rates per second and gauges, by name. All can be summed over nodes.
    pub values: BTreeMap<String, f64>,
}

impl MetricsSample {
    /// How often nodes take a sample, in seconds.
    pub const INTERVAL_SECS: u64 = 10;
    /// How long nodes keep their samples, in seconds.
    pub const RETENTION_SECS: u64 = 24 * 3600;
    /// The names of the rates, then those of the gauges. `ttfbMs` is the total time to first byte
    /// of the requests of one second. `driveReadMs` and `driveWriteMs` are sums of the mean
    /// latencies of `readingDrives` and `writingDrives` drives.
    pub const NAMES: [&str; 19] = [
        "requests",
        "ttfbMs",
        "clientErrors",
        "serverErrors",
        "receivedBytes",
        "sentBytes",
        "cpuCores",
        "peerReceivedBytes",
        "peerSentBytes",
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
    ];
}
