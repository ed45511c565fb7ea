//! The interface through which the admin API observes and controls the deployment.
//!
//! Unknown values are omitted from responses.

pub(crate) mod availability;
mod codec;
pub(crate) mod damage;
pub(crate) mod diagnostics;
pub(crate) mod events;
pub(crate) mod heal;
pub(crate) mod host_metrics;
pub(crate) mod lifecycle_preview;
pub(crate) mod monitoring;
pub(crate) mod rollout;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use cluster_state::CaVersion;
use settings::Settings;
use types::{BucketId, BucketUsage, Geometry, Timestamp};

use self::damage::DamageControl;
use self::diagnostics::Diagnostics;
use self::events::EventControl;
use self::heal::{HealJobError, HealReport, HealRequest};
use self::lifecycle_preview::LifecyclePreview;
use self::monitoring::Monitoring;
use self::rollout::RolloutControl;

/// The boxed future returned by [`Deployment`] methods.
pub type AdminFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Cluster-wide status and control, available through any node.
pub trait Deployment:
    DamageControl + Diagnostics + EventControl + LifecyclePreview + Monitoring + RolloutControl
{
    /// Returns the pools in order.
    fn pools(&self) -> Vec<Pool>;

    /// Returns all nodes.
    fn nodes(&self) -> Vec<Node>;

    /// Returns the latest bucket usage, or `None` if it has not been counted yet.
    fn usage(&self) -> AdminFuture<Option<UsageSnapshot>>;

    /// Checks that decommissioning of `pool` can start (`drain` is true) or be cancelled.
    ///
    /// # Errors
    ///
    /// Starting fails if the other pools are known to lack the space. Cancelling fails if the pool
    /// has been emptied and a node may already run without it.
    fn check_decommission(&self, pool: u16, drain: bool) -> AdminFuture<Result<(), String>>;

    /// Checks that `pool` is lost, and plans to abandon it.
    ///
    /// # Errors
    ///
    /// Fails without a Raft quorum, if the pool is readable, or if no other pool can take over.
    fn plan_abandon(&self, pool: u16) -> AdminFuture<Result<AbandonPlan, String>>;

    /// Waits until all writes use the bucket configuration committed so far.
    ///
    /// # Errors
    ///
    /// Returns the reason if this cannot be confirmed.
    fn sync_leaseholders(&self) -> AdminFuture<Result<(), String>>;

    /// Returns this node's outgoing replication.
    fn replicator(&self) -> &replication::Replicator;

    /// Returns the keys with a client write in progress or waiting.
    fn locked_keys(&self) -> AdminFuture<Vec<LockedKey>>;

    /// Applies `action` to all nodes at once, and returns the result by node address.
    fn service(&self, action: ServiceAction) -> AdminFuture<BTreeMap<String, Result<(), String>>>;

    /// Starts, polls or stops a heal job.
    fn heal(&self, request: HealRequest) -> AdminFuture<Result<HealReport, HealJobError>>;

    /// Checks that nodes can apply `settings`.
    ///
    /// # Errors
    ///
    /// Returns a description of the invalid setting.
    fn validate_settings(&self, settings: &Settings) -> Result<(), String>;

    /// Tests the external endpoints that differ between `old` and `new`.
    ///
    /// # Errors
    ///
    /// Fails if an OIDC provider, LDAP server or notification target does not respond, if a webhook
    /// points to a node of this deployment, or if a bucket has a rule for a removed target.
    fn probe_providers(&self, old: &Settings, new: &Settings) -> AdminFuture<Result<(), String>>;

    /// Returns the full name and value of the environment variable that overrides a setting on this
    /// node. `name` has no `SARSEN_` or `MINIO_` prefix.
    fn env_override(&self, name: &str) -> Option<(String, String)>;

    /// Returns the target suffixes with which variable `name` is set on this node, such as `_STAFF`
    /// or the empty string.
    fn env_targets(&self, name: &str) -> BTreeSet<String>;
}

/// An action on all server processes (`mc admin service`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServiceAction {
    /// Restarts the nodes. In a cluster, a rollout does that one node at a time.
    Restart,
    /// Stops the nodes.
    Stop,
    /// Pauses client requests.
    Freeze,
    /// Resumes client requests.
    Unfreeze,
}

/// A key with a client write in progress or waiting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockedKey {
    /// The bucket.
    pub bucket: BucketId,
    /// The object key.
    pub key: String,
    /// How long the key has been locked.
    pub held_for: Duration,
    /// The leaseholder of the key.
    pub node: String,
}

/// The layout and status of a pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pool {
    /// The pool number.
    pub number: u16,
    /// The command-line arguments that define the pool.
    pub args: String,
    /// Its line in `sarsen admin decommission status`.
    pub summary: String,
    /// The estimated time until the objects that are leaving it have moved.
    pub time_left: Option<Duration>,
    /// Number of erasure sets.
    pub sets: usize,
    /// Number of drives per erasure set.
    pub drives: usize,
    /// Erasure geometry of the `STANDARD` storage class.
    pub standard: Geometry,
    /// Erasure geometry of the `REDUCED_REDUNDANCY` storage class.
    pub reduced: Geometry,
}

/// The effect of abandoning a lost pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AbandonPlan {
    /// The pool number.
    pub pool: u16,
    /// The pools that take over its slots.
    pub successors: Vec<u16>,
    /// What is lost, as lines of text for the operator.
    pub loss: String,
}

/// The status of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// The address that clients connect to.
    pub address: String,
    /// Whether the node serves requests.
    pub state: NodeState,
    /// The status that the node reports, if available.
    pub report: Option<ReportedStatus>,
    /// The node's drives.
    pub drives: Vec<Drive>,
}

/// The availability of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeState {
    /// Serving requests.
    Online,
    /// Reachable, but starting up or shutting down.
    Starting,
    /// Unreachable.
    Offline,
}

/// The status that a node reports about itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReportedStatus {
    /// The server version.
    pub version: String,
    /// Time since the process started.
    pub uptime: Duration,
    /// How long the node may have been missing cluster state changes.
    pub staleness: Duration,
    /// The earliest expiry of its TLS certificates, if it serves HTTPS.
    pub certificate_expiry: Option<Timestamp>,
    /// The version of the node CA that it has applied.
    pub node_ca: CaVersion,
    /// Whether it can reach each node, by address.
    pub reachable: BTreeMap<String, bool>,
}

/// The status of a drive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Drive {
    /// Zero-based pool, erasure set and drive index.
    pub position: (usize, usize, usize),
    /// The endpoint as given on the command line.
    pub endpoint: String,
    /// The data directory.
    pub path: String,
    /// The drive ID, or empty if unknown.
    pub id: String,
    /// The drive's health.
    pub state: DriveState,
    /// Total and free bytes. `None` if the drive is offline.
    pub space: Option<(u64, u64)>,
}

/// The health of a drive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DriveState {
    /// Serving reads and writes.
    Healthy,
    /// Being rebuilt.
    Healing,
    /// Responding, but rejecting writes.
    ReadOnly,
    /// Not responding.
    Offline,
}

/// Bucket usage at one point in time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UsageSnapshot {
    /// When the usage was counted.
    pub counted_at: Timestamp,
    /// Usage by bucket.
    pub buckets: BTreeMap<BucketId, BucketUsage>,
}
