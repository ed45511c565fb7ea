//! The interface through which the admin API collects diagnostics from the nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use auth::Session;
use bytes::Bytes;
use notify::ListenRequest;
use tokio::sync::mpsc;
use types::{BucketId, ObjectKey};

use crate::deployment::AdminFuture;
use crate::deployment::availability::Availability;
use crate::deployment::host_metrics::HostMetricsByNode;

/// The records of a key as text, or the error that prevented reading them, by drive name.
pub type RecordsByDrive = BTreeMap<String, Result<Vec<String>, String>>;

/// Cluster-wide diagnostics.
pub trait Diagnostics: Send + Sync + 'static {
    /// Streams events from all nodes as JSON lines, until the receiver is dropped or this node
    /// stops.
    fn subscribe(&self, request: StreamRequest) -> mpsc::Receiver<Bytes>;

    /// Runs a speed test and streams the results as JSON lines.
    fn speed_test(&self, request: SpeedTestRequest) -> mpsc::Receiver<Bytes>;

    /// Returns the remaining fault tolerance and current warnings.
    fn availability(&self) -> Availability;

    /// Collects the host metrics of all nodes.
    fn host_metrics(&self) -> AdminFuture<HostMetricsByNode>;

    /// Collects a CPU and memory profile, or an error, by node address.
    fn profile(
        &self,
        request: ProfileRequest,
    ) -> AdminFuture<BTreeMap<String, Result<Profile, String>>>;

    /// Returns the sessions known to live nodes, by access key. Some may have been revoked.
    ///
    /// `only` selects one access key, user or federated user.
    fn sessions(&self, only: Option<String>) -> AdminFuture<BTreeMap<String, Session>>;

    /// Returns each drive's records of a key.
    fn inspect(
        &self,
        bucket: BucketId,
        key: ObjectKey,
    ) -> AdminFuture<Result<RecordsByDrive, String>>;

    /// Returns whether the last delivery to each of this node's webhooks succeeded, by name.
    fn webhooks(&self) -> BTreeMap<String, bool>;

    /// Completes when this node starts to shut down.
    fn wait_for_shutdown(&self) -> AdminFuture<()>;
}

/// A subscription to trace events, logs or bucket events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StreamRequest {
    /// Trace events (`mc admin trace`).
    Trace {
        /// The event kinds to include.
        kinds: BTreeSet<TraceKind>,
        /// Whether to include only failed operations.
        errors_only: bool,
        /// Operations faster than this are omitted.
        min_duration: Duration,
    },
    /// Log lines (`mc admin logs`).
    Logs {
        /// Restricts the stream to the node with this address.
        node: Option<String>,
        /// Number of past lines to send first, per node.
        last: usize,
    },
    /// The events of buckets and objects (`mc watch`).
    Listen(ListenRequest),
}

/// A kind of trace event. The values are MinIO's trace type bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TraceKind {
    /// Requests to the node's own drives.
    Storage = 1 << 1,
    /// Client requests.
    S3 = 1 << 2,
    /// Health probes and metrics scrapes.
    Internal = 1 << 3,
    /// Keys that were scanned and found healthy.
    Scanner = 1 << 4,
    /// Keys that needed healing.
    Healing = 1 << 6,
    /// Log events about migration between pools.
    Rebalance = 1 << 10,
    /// Log events about the server itself, from startup onwards.
    Bootstrap = 1 << 12,
    /// Log events about master keys and re-wrap jobs.
    Kms = 1 << 15,
}

/// Controls the profiler of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProfileRequest {
    /// Profiles for the given duration.
    Timed(Duration),
    /// Starts profiling. Clients from before 2022 start and stop it separately.
    Start,
    /// Stops profiling and returns the profile.
    Stop,
}

/// A node's text reports by profile type. They are cheap, so all are returned regardless of the
/// requested types.
pub type Profile = BTreeMap<String, String>;

/// A speed test and its parameters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SpeedTestRequest {
    /// Writes and reads objects through all nodes.
    Objects(ObjectTestParams),
    /// Writes and reads a file on every drive.
    Drives(DriveTestParams),
    /// Measures each node's throughput from all other nodes for this duration.
    Network(Duration),
}

/// Parameters of an object speed test.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectTestParams {
    /// Object size in bytes.
    pub size: u64,
    /// Duration of the write phase, and of the read phase.
    pub duration: Duration,
    /// Number of concurrent requests per node.
    pub concurrency: usize,
    /// Whether to repeat the test with higher concurrency while throughput improves.
    pub autotune: bool,
}

/// Parameters of a drive speed test.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DriveTestParams {
    /// Size of the file on each drive, in bytes.
    pub size: u64,
    /// Size of each read and write, in bytes.
    pub block_size: usize,
    /// Whether a node tests its drives one at a time.
    pub serial: bool,
}
