//! The status of bucket notification targets. This is an extension of MinIO's API.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// For how long after a drop a target counts as dropping.
pub const RECENT_DROP_PERIOD: Duration = Duration::from_mins(5);

/// The response of `events/status`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct EventStatus {
    /// The targets that are configured, named by a rule, or have a backlog.
    pub targets: Vec<TargetStatus>,
    /// The targets of audit records and log lines. Empty if the request names a bucket.
    pub log_targets: Vec<LogTargetStatus>,
    /// The addresses of the nodes that did not respond, and whose numbers are therefore missing.
    pub unreachable_nodes: Vec<String>,
}

/// The response of `events/bucket`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct BucketEventStatus {
    /// The `state` of each target as in `events/status`, or `denied` if the target does not allow
    /// the bucket. The keys are the ARNs in the bucket's rules.
    pub targets: BTreeMap<String, String>,
    /// Whether some nodes did not respond.
    pub is_incomplete: bool,
}

/// A target of audit records or log lines, on one node or summed over several.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct LogTargetStatus {
    /// Its name, which `events/list`, `events/retry` and `events/purge` accept as `arn`.
    pub name: String,
    /// The number of records that wait for delivery.
    pub backlog: u64,
    /// The number of records that it has refused. They are kept and retried.
    pub dead_letters: u64,
    /// The number of records that will never be delivered. It restarts with a node.
    pub dropped: u64,
    /// Whether a record was dropped in the last five minutes, other than by a purge.
    pub is_dropping: bool,
}

impl LogTargetStatus {
    /// Sums the reports of several nodes, by name.
    pub fn sum(reports: impl IntoIterator<Item = Self>) -> Vec<Self> {
        let mut sums = BTreeMap::<String, Self>::new();
        for report in reports {
            let sum = sums.entry(report.name.clone()).or_default();
            sum.name = report.name;
            sum.backlog += report.backlog;
            sum.dead_letters += report.dead_letters;
            sum.dropped += report.dropped;
            sum.is_dropping |= report.is_dropping;
        }
        sums.into_values().collect()
    }
}

/// One target, on one node or summed over several. Counters restart with their node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct TargetStatus {
    /// The ARN for rules.
    pub arn: String,
    /// The ID in the ARN.
    pub id: String,
    /// The type in the ARN, such as `webhook`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The target's addresses, without credentials. Empty unless it is enabled.
    pub endpoint: String,
    /// `online`, `offline`, `disabled`, `invalid` or `missing`.
    #[cfg_attr(
        feature = "openapi",
        schemars(extend("enum" = ["online", "offline", "disabled", "invalid", "missing"]))
    )]
    pub state: String,
    /// Why events cannot be delivered, by node address.
    pub errors: BTreeMap<String, String>,
    /// The number of events that wait for delivery.
    pub backlog: u64,
    /// The age of the oldest of them, in seconds.
    pub oldest_seconds: u64,
    /// The limit of each owner's backlog on each node; 0 while only free space limits it.
    pub queue_limit: u64,
    /// Whether the backlog of any owner is full.
    pub is_full: bool,
    /// What happens at the limit: `reject` writes, or `drop` their events.
    pub overflow: String,
    /// The number of events that the target has acknowledged.
    pub sent: u64,
    /// The number of failed deliveries, including those that were retried.
    pub failed: u64,
    /// The number of events that will never be delivered.
    pub dropped: u64,
    /// Whether an event was dropped in the last five minutes, other than by a purge or at the limit
    /// that `is_full` reports.
    pub is_dropping: bool,
    /// The number of events that the target kept refusing, and that wait for a retry or purge.
    pub dead_letters: u64,
    /// The number of events that were skipped because the target does not allow their bucket.
    pub denied: u64,
    /// The number of events in flight.
    pub sending: u64,
}

impl TargetStatus {
    /// The `state` of a target that accepted the last delivery or connection check.
    pub const ONLINE: &str = "online";

    /// Adds the status of the same target on another node. Any state other than `online` prevails.
    pub fn merge(&mut self, other: Self) {
        if self.state == Self::ONLINE {
            self.state = other.state;
        }
        if self.endpoint.is_empty() && !other.endpoint.is_empty() {
            self.arn = other.arn;
            self.id = other.id;
            self.endpoint = other.endpoint;
            self.queue_limit = other.queue_limit;
            self.overflow = other.overflow;
        }
        self.errors.extend(other.errors);
        self.oldest_seconds = self.oldest_seconds.max(other.oldest_seconds);
        self.is_full |= other.is_full;
        self.is_dropping |= other.is_dropping;
        self.backlog += other.backlog;
        self.sent += other.sent;
        self.failed += other.failed;
        self.dropped += other.dropped;
        self.dead_letters += other.dead_letters;
        self.denied += other.denied;
        self.sending += other.sending;
    }
}

/// The response of `events/purge`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct PurgeResult {
    /// The number of events that were discarded.
    pub purged: u64,
    /// The nodes that did not respond. The events of their reads, and their records, are left out.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unreachable_nodes: Vec<String>,
}

/// The response of `events/retry`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct RetryResult {
    /// The number of dead letters that returned to the backlog.
    pub retried: u64,
    /// The nodes that did not respond. The events of their reads, and their records, are left out.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unreachable_nodes: Vec<String>,
}

/// The response of `events/list`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct EventList {
    /// The events, sorted by time.
    pub events: Vec<UndeliveredEvent>,
    /// Whether there are more. `events` is then an arbitrary subset.
    pub is_truncated: bool,
    /// The nodes that did not respond. The events of their reads, and their records, are left out.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unreachable_nodes: Vec<String>,
}

/// An event in a backlog, or a dead letter.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct UndeliveredEvent {
    /// The time of the change, in RFC 3339 format.
    pub time: String,
    /// The event type, such as `s3:ObjectCreated:Put`.
    pub name: String,
    /// The bucket, which may have been deleted since.
    pub bucket: String,
    /// The object key.
    pub key: String,
    /// Whether the event is a dead letter.
    pub is_dead_letter: bool,
}

/// The result of an action on the events or records that one node keeps outside the erasure sets.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeBacklogReport {
    /// The number of retried or purged ones.
    pub changed: u64,
    /// The listed ones.
    pub events: Vec<UndeliveredEvent>,
}

impl NodeBacklogReport {
    /// Adds another report.
    pub fn merge(&mut self, other: Self) {
        self.changed += other.changed;
        self.events.extend(other.events);
    }
}
