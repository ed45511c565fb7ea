//! The deployment behind the admin API, as its operators see it. What is not known of it is left out of answers.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use cluster_state::CaVersion;
use serde::{Deserialize, Serialize};
use types::{BucketId, BucketUsage, Geometry, Timestamp};

use crate::damage::DamageControl;
use crate::diagnostics::Diagnostics;
use crate::heal::{HealJobError, HealReport, HealRequest};
use crate::settings::Settings;

/// An answer that may take a while.
pub type AdminFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A deployment, of which every node can tell all.
pub trait Deployment: DamageControl + Diagnostics {
    /// Its pools, in their order.
    fn pools(&self) -> Vec<Pool>;

    /// Its nodes.
    fn nodes(&self) -> Vec<Node>;

    /// What its buckets held when they were counted last. `None` if they never were.
    fn usage(&self) -> AdminFuture<Option<UsageSnapshot>>;

    /// Fails, and says why, if the other pools are known to lack the room for what this one holds; or, if it is not to `drain` any
    /// more, if it was emptied and some node may run without it.
    fn check_decommission(&self, pool: u16, drain: bool) -> AdminFuture<Result<(), String>>;

    /// Returns once all writes go by the settings of buckets that were made so far, or says why they may not.
    fn sync_leaseholders(&self) -> AdminFuture<Result<(), String>>;

    /// The keys that clients change at this moment, or wait to change.
    fn locked_keys(&self) -> AdminFuture<Vec<LockedKey>>;

    /// Has all nodes do this. Says of each, by its address, why it does not.
    fn service(&self, action: ServiceAction) -> AdminFuture<BTreeMap<String, Result<(), String>>>;

    /// Heals what is named, tells of it, or ends it.
    fn heal(&self, request: HealRequest) -> AdminFuture<Result<HealReport, HealJobError>>;

    /// Whether nodes could go by these settings; else why not.
    fn validate_settings(&self, settings: &Settings) -> Result<(), String>;

    /// Fails unless the OpenID providers and the directory answer, and webhooks lead elsewhere than to nodes, as far as
    /// `new` has them otherwise than `old`.
    fn probe_providers(&self, old: &Settings, new: &Settings) -> AdminFuture<Result<(), String>>;

    /// The variable of this node that goes before a setting, with its value. It is named without a prefix.
    fn env_override(&self, name: &str) -> Option<(String, String)>;

    /// What follows this name in those of variables of this node: `_STAFF`, or nothing.
    fn env_targets(&self, name: &str) -> BTreeSet<String>;
}

/// What operators want with the processes of a deployment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceAction {
    /// To begin anew, one after another.
    Restart,
    /// To end.
    Stop,
    /// To let clients wait.
    Freeze,
    /// To let them go on.
    Unfreeze,
}

/// A key that clients change, or wait to change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockedKey {
    /// Its bucket.
    pub bucket: BucketId,
    /// Its name.
    pub key: String,
    /// For how long somebody has done so.
    pub held_for: Duration,
    /// The node that orders the changes.
    pub node: String,
}

/// A pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pool {
    /// Its number.
    pub number: u16,
    /// The arguments that name it.
    pub args: String,
    /// Its line in `sarsen pool status`.
    pub summary: String,
    /// The estimated time until the objects that are leaving it have moved.
    pub time_left: Option<Duration>,
    /// How many sets it has.
    pub sets: usize,
    /// How many drives each of them has.
    pub drives: usize,
    /// The code of the standard class.
    pub standard: Geometry,
    /// That of the reduced one.
    pub reduced: Geometry,
}

/// A node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// Where clients reach it.
    pub address: String,
    /// How it is.
    pub state: NodeState,
    /// What it says of itself; nobody else can.
    pub report: Option<ReportedStatus>,
    /// Its drives.
    pub drives: Vec<Drive>,
}

/// How a node is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeState {
    /// It serves.
    Online,
    /// It is there, and does not serve yet or any more.
    Starting,
    /// Nobody hears it.
    Offline,
}

/// What a node says of itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReportedStatus {
    /// The release that it runs.
    pub version: String,
    /// For how long it runs.
    pub uptime: Duration,
    /// For how long it may have missed changes of users, policies and buckets.
    pub staleness: Duration,
    /// When the first of its certificates expires, if it speaks HTTPS.
    pub certificate_expiry: Option<Timestamp>,
    /// The version of the node CA that it has applied.
    pub node_ca: CaVersion,
    /// The addresses of all nodes, and whether it hears them.
    pub reachable: BTreeMap<String, bool>,
}

/// A drive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Drive {
    /// Its pool, its set there, and its place in that, each from 0.
    pub position: (usize, usize, usize),
    /// As it was named at the start.
    pub endpoint: String,
    /// Its directory.
    pub path: String,
    /// Its id; empty if it is not known.
    pub id: String,
    /// How it is.
    pub state: DriveState,
    /// Its size and what is free, in bytes. Nobody knows how much room there is on a drive that is gone.
    pub space: Option<(u64, u64)>,
}

/// How a drive is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DriveState {
    /// It does its work.
    Healthy,
    /// It is being rebuilt.
    Healing,
    /// It answers, and takes no writes.
    ReadOnly,
    /// It does not answer.
    Offline,
}

/// What buckets held when they were counted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UsageSnapshot {
    /// When that was.
    pub counted_at: Timestamp,
    /// What each of them held.
    pub buckets: BTreeMap<BucketId, BucketUsage>,
}
