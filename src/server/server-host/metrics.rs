//! Host metrics that nodes report for real-time metrics and the health report.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Metrics of a node and its host. Fields that a release does not report are zero.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostMetrics {
    /// Number of CPUs available to the process.
    pub processors: usize,
    /// User, system and idle time of all CPUs since boot, in milliseconds.
    pub cpu_time_ms: [u64; 3],
    /// The 1, 5 and 15 minute load averages, in hundredths.
    pub load: [u64; 3],
    /// Memory usage of the host.
    pub memory: HostMemory,
    /// Network bytes received and sent since boot, excluding loopback traffic.
    pub traffic: [u64; 2],
    /// Operating system name, kernel release and architecture.
    pub system: [String; 3],
    /// Uptime of the host, in seconds.
    pub uptime_secs: u64,
    /// Number of scrubs completed since the process started.
    pub scrubs: u64,
    /// Number of objects checked by scrubs and heal scans.
    pub objects_scanned: u64,
    /// Objects checked by the current heal scan, and the estimated total.
    pub heal_scan: (u64, u64),
    /// The online drives, by path.
    pub drives: BTreeMap<String, HostDriveMetrics>,
    /// The last round-trip time to each peer, by address. `None` if the peer did not respond.
    pub pings: BTreeMap<String, Option<Duration>>,
}

/// Metrics of one local drive.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostDriveMetrics {
    /// When the drive was opened, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// Block device counters (Linux, Documentation/block/stat). Empty if there is no block device.
    pub io: Vec<u64>,
}

/// Memory usage of a host, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostMemory {
    /// Total memory.
    pub total: u64,
    /// Unused memory.
    pub free: u64,
    /// Memory available to processes, including reclaimable caches.
    pub available: u64,
    /// The page cache.
    pub cached: u64,
}
