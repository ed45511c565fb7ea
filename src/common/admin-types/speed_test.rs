//! The lines in the responses of `POST speedtest/*`. Throughput is in bytes per second.

use serde::{Deserialize, Serialize};

/// The line that reports a failed test.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct SpeedTestError {
    /// The cause.
    pub error: String,
    /// Absent. A line that has it is the result of a single node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
}

/// A line of `speedtest/object`: the result at one level of concurrency.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ObjectSpeed {
    /// The server version.
    pub version: String,
    /// The number of nodes.
    pub servers: usize,
    /// The number of drives.
    pub disks: usize,
    /// The object size in bytes.
    pub size: u64,
    /// Concurrent requests per node.
    pub concurrent: usize,
    /// The write phase.
    #[serde(rename = "PUTStats")]
    pub put: ObjectRates,
    /// The read phase.
    #[serde(rename = "GETStats")]
    pub get: ObjectRates,
}

impl ObjectSpeed {
    /// Returns the sum of the write and read throughput, by which results are ranked.
    pub fn total_throughput(&self) -> u64 {
        let put = self.put.throughput_per_sec;
        let get = self.get.throughput_per_sec;
        put.saturating_add(get)
    }
}

/// The rates of all nodes in one phase.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct ObjectRates {
    /// The total throughput.
    pub throughput_per_sec: u64,
    /// The total number of objects per second.
    pub objects_per_sec: u64,
    /// The share of each node.
    pub servers: Vec<NodeObjectRates>,
}

/// The rates of one node in one phase.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct NodeObjectRates {
    /// The node's client address.
    pub endpoint: String,
    /// Its throughput.
    pub throughput_per_sec: u64,
    /// Its number of objects per second.
    pub objects_per_sec: u64,
    /// Why the node failed, or empty.
    pub err: String,
}

/// A line of `speedtest/drive`: the result of one node.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct NodeDriveSpeed {
    /// The server version.
    pub version: String,
    /// The node's client address.
    pub endpoint: String,
    /// Its drives. Absent if the node failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drive_perf: Option<Vec<DriveSpeed>>,
    /// Why the node failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The result of one drive: both rates, or an error.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct DriveSpeed {
    /// The data directory.
    pub path: String,
    /// The write throughput.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub write_throughput: Option<u64>,
    /// The read throughput.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub read_throughput: Option<u64>,
    /// Why the drive failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The only line of `speedtest/net`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, rename_all = "camelCase")]
pub struct NetworkSpeed {
    /// One entry per node.
    pub node_results: Vec<NodeNetworkSpeed>,
}

/// The result of one node: both rates, or an error.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct NodeNetworkSpeed {
    /// The node's client address.
    pub endpoint: String,
    /// The throughput from all other nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rx: Option<u64>,
    /// The throughput to all other nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tx: Option<u64>,
    /// Why the node failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}
