//! How nodes and their machines do: what is asked of them for metrics and for a diagnosis.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// How a node and the machine that it runs on do. A release that does not say something says 0.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostMetrics {
    /// Processors that the node may use.
    pub processors: usize,
    /// How long all processors worked for programs, for the system, and not at all, in milliseconds since the machine started.
    #[serde(rename = "worked_ms")]
    pub cpu_time_ms: [u64; 3],
    /// Processes that ran or waited to run, on an average of the last one, five and fifteen minutes, in hundredths.
    pub load: [u64; 3],
    /// Bytes of memory.
    pub memory: HostMemory,
    /// Bytes that came over the network and that went, since the machine started. What stayed within it does not count.
    pub traffic: [u64; 2],
    /// The system's name, its release, and for which processors it is.
    pub system: [String; 3],
    /// For how many seconds the machine runs.
    #[serde(rename = "up_s")]
    pub uptime_secs: u64,
    /// How often the node has read all shards that it looks after, since its start.
    pub scrubs: u64,
    /// Objects that it looked at for that, or to count their shards.
    #[serde(rename = "seen")]
    pub objects_scanned: u64,
    /// How many its recount at hand has seen, and how many there are, about.
    #[serde(rename = "recount")]
    pub heal_scan: (u64, u64),
    /// Its drives that answer, by their directories.
    pub drives: BTreeMap<String, HostDriveMetrics>,
    /// The other nodes by their addresses, and how long each took to answer last, unless it did not.
    pub pings: BTreeMap<String, Option<Duration>>,
}

/// How a drive does.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostDriveMetrics {
    /// When it was opened, in milliseconds since 1970.
    pub since_ms: u64,
    /// The counters of its device (Linux, Documentation/block/stat); none if it has no device.
    pub io: Vec<u64>,
}

/// Bytes of a machine's memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostMemory {
    /// All.
    pub total: u64,
    /// Used by nobody.
    pub free: u64,
    /// What programs could have: the system gives files up for them.
    pub available: u64,
    /// Files that are kept there.
    pub cached: u64,
}

/// Each node by its address, and how it does, or why it does not say.
pub type HostMetricsByNode = BTreeMap<String, Result<HostMetrics, String>>;

/// Hundredths as clients read them.
pub(crate) fn from_hundredths(value: u64) -> f64 {
    f64::from(u32::try_from(value).unwrap_or(u32::MAX)) / 100.0
}
