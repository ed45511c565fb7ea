//! The interface through which the admin API collects diagnostics from the nodes.

use std::collections::BTreeMap;

use auth::Session;
use bytes::Bytes;
use tokio::sync::mpsc;
use types::{BucketId, ObjectKey};

use crate::availability::Availability;
use crate::deployment::AdminFuture;
use crate::host_metrics::HostMetricsByNode;
use crate::profile::{Profile, ProfileRequest};
use crate::speed_test::SpeedTestRequest;
use crate::streaming::StreamRequest;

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
