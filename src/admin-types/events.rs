//! The status of bucket notification targets. This is an extension of MinIO's API.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The response of `events/status`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct EventStatus {
    /// The targets that are configured, named by a rule, or have a backlog.
    pub targets: Vec<TargetStatus>,
    /// The addresses of the nodes that did not respond, and whose numbers are therefore missing.
    pub unreachable_nodes: Vec<String>,
}

/// One target, on one node or summed over several. Counters restart with their node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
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
    pub state: String,
    /// Why events cannot be delivered, by node address.
    pub errors: BTreeMap<String, String>,
    /// The number of events that wait for delivery.
    pub backlog: u64,
    /// The age of the oldest of them, in seconds.
    pub oldest_seconds: u64,
    /// The limit of each node's backlog.
    pub queue_limit: u64,
    /// Whether the backlog of any node is at that limit.
    pub is_full: bool,
    /// What happens at the limit: `reject` writes, or `drop` their events.
    pub overflow: String,
    /// The number of events that the target has acknowledged.
    pub sent: u64,
    /// The number of failed deliveries, including those that were retried.
    pub failed: u64,
    /// The number of events that will never be delivered.
    pub dropped: u64,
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
            (self.arn, self.id, self.endpoint) = (other.arn, other.id, other.endpoint);
            (self.queue_limit, self.overflow) = (other.queue_limit, other.overflow);
        }
        self.errors.extend(other.errors);
        self.oldest_seconds = self.oldest_seconds.max(other.oldest_seconds);
        self.is_full |= other.is_full;
        self.backlog += other.backlog;
        self.sent += other.sent;
        self.failed += other.failed;
        self.dropped += other.dropped;
        self.sending += other.sending;
    }

    /// Describes a backlog or a loss of events that needs an administrator's attention.
    pub fn warning(&self) -> Option<String> {
        let (arn, state) = (&self.arn, &self.state);
        let problem = match (self.is_full, self.overflow.as_str()) {
            (true, "drop") => "has a full backlog, and new events are dropped".to_owned(),
            (true, _) => "has a full backlog, and writes that it subscribes to fail".to_owned(),
            _ if self.backlog > 0 && state != Self::ONLINE => {
                format!("is {state} and has undelivered events")
            }
            _ if self.dropped > 0 => "has missed events".to_owned(),
            _ => return None,
        };
        let dropped = match self.dropped {
            0 => String::new(),
            count => format!(" ({count} dropped since the last restart)"),
        };
        Some(format!(
            "notification target {arn} {problem}{dropped}; see `admin event status`"
        ))
    }
}

/// The response of `events/purge`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PurgeResult {
    /// The number of events that were discarded.
    pub purged: u64,
}
