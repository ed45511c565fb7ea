//! What this room asks about a deployment for those who look into it.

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

/// What every drive has of a key, in words, by the drive's name; or why it does not say.
pub type RecordsByDrive = BTreeMap<String, Result<Vec<String>, String>>;

/// Looks into all nodes.
pub trait Diagnostics: Send + Sync + 'static {
    /// Tells lines of JSON of what happens on all nodes from now on, until nobody takes them any more or this node stops.
    fn subscribe(&self, request: StreamRequest) -> mpsc::Receiver<Bytes>;

    /// Measures how fast something is, and tells lines of JSON of it.
    fn speed_test(&self, request: SpeedTestRequest) -> mpsc::Receiver<Bytes>;

    /// Returns the remaining fault tolerance and current warnings.
    fn availability(&self) -> Availability;

    /// How its nodes and their machines do.
    fn host_metrics(&self) -> AdminFuture<HostMetricsByNode>;

    /// On what each node spends time and memory, by its address. Or why it does not say.
    fn profile(
        &self,
        request: ProfileRequest,
    ) -> AdminFuture<BTreeMap<String, Result<Profile, String>>>;

    /// The sessions that living nodes know of, by their access keys. Some may have been ended.
    /// `only` names an access key, a user or a guest.
    fn sessions(&self, only: Option<String>) -> AdminFuture<BTreeMap<String, Session>>;

    /// What the drives have of a key.
    fn inspect(
        &self,
        bucket: BucketId,
        key: ObjectKey,
    ) -> AdminFuture<Result<RecordsByDrive, String>>;

    /// The webhooks of this node by their names, and whether each took the last record.
    fn webhooks(&self) -> BTreeMap<String, bool>;

    /// Returns when this node begins to stop.
    fn wait_for_shutdown(&self) -> AdminFuture<()>;
}
