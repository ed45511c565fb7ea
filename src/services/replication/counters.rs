//! What one node has sent to a target, and how the target has responded.

use std::collections::VecDeque;
use std::time::Duration;

use admin_types::replication::{Amount, Failures, Latency, RecentFailure, TargetStats};
use admin_types::standby::SiteProgress;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::standby::progress::StandbyQueue;

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
/// The period over which the current bandwidth is averaged.
const BANDWIDTH_PERIOD: Duration = Duration::from_secs(10);
const RECENT_FAILURES_MAX: usize = 100;

/// The counters of one node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeReport {
    /// The node's address.
    pub node: String,
    /// The seconds since it started.
    pub uptime: u64,
    /// One entry per remote target.
    pub targets: Vec<TargetReport>,
    /// In a report on the standby, what the node has yet to send.
    pub(crate) standby_queue: Option<StandbyQueue>,
    /// In the Raft leader's report on the standby, the result of its latest round.
    pub(crate) standby_progress: Option<SiteProgress>,
}

/// The counters of one node for one target.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TargetReport {
    /// The name of the source bucket.
    pub bucket: String,
    /// The ARN of the target.
    pub arn: String,
    /// The totals and the backlog.
    pub stats: TargetStats,
    /// Whether the latest health check and delivery reached the target.
    pub is_online: bool,
    /// Whether a scan is running.
    pub is_scanning: bool,
    /// The changes that the target has missed.
    pub missed: cluster_state::MissedChanges,
    /// The number of versions that the latest scan has skipped.
    pub skipped: u64,
    /// The response time of the health checks.
    pub latency: Latency,
    /// For how long health checks have failed in total, in nanoseconds.
    pub downtime: u64,
    /// The latest versions that failed, and have not succeeded since.
    pub recent_failures: Vec<RecentFailure>,
}

/// Amounts by the second in which they occurred.
#[derive(Default)]
struct Window(VecDeque<(Instant, Amount)>);

impl Window {
    fn add(&mut self, bytes: u64, retention: Duration) {
        let amount = Amount { count: 1, bytes };
        match self.0.back_mut() {
            Some((start, sum)) if start.elapsed() < Duration::from_secs(1) => *sum += amount,
            _ => {
                self.0.retain(|(start, _)| start.elapsed() < retention);
                self.0.push_back((Instant::now(), amount));
            }
        }
    }

    fn sum(&self, period: Duration) -> Amount {
        let mut sum = Amount::default();
        let recent = self.0.iter().filter(|(start, _)| start.elapsed() < period);
        recent.for_each(|(_, amount)| sum += *amount);
        sum
    }
}

/// The running counters of a target. They survive changes of its settings.
#[derive(Default)]
pub(crate) struct Counters {
    sent: Amount,
    traffic: Window,
    failed: Amount,
    failures: Window,
    recent_failures: VecDeque<RecentFailure>,
    latency: Latency,
    downtime: Duration,
    /// When the latest health check failed, and why.
    outage: Option<(Instant, String)>,
}

impl Counters {
    pub(crate) fn record_traffic(&mut self, bytes: usize) {
        self.traffic.add(bytes as u64, BANDWIDTH_PERIOD);
    }

    pub(crate) fn record_success(&mut self, key: &str, version: &str, bytes: u64) {
        self.sent += Amount { count: 1, bytes };
        self.remove_failure(key, version);
    }

    pub(crate) fn record_failure(&mut self, failure: RecentFailure, bytes: u64) {
        self.failed += Amount { count: 1, bytes };
        self.failures.add(bytes, HOUR);
        self.remove_failure(&failure.object, &failure.version_id);
        self.recent_failures.truncate(RECENT_FAILURES_MAX - 1);
        self.recent_failures.push_front(failure);
    }

    pub(crate) fn remove_failure(&mut self, key: &str, version: &str) {
        let is_other =
            |failure: &RecentFailure| failure.object != key || failure.version_id != version;
        self.recent_failures.retain(is_other);
    }

    /// Returns whether the latest health check succeeded.
    pub(crate) fn is_online(&self) -> bool {
        self.outage.is_none()
    }

    /// Records the response time or the error of a health check.
    pub(crate) fn record_health(&mut self, result: Result<Duration, String>) {
        if let Some((since, _)) = self.outage.take() {
            self.downtime += since.elapsed();
        }
        match result {
            Ok(elapsed) => {
                let curr = to_nanos(elapsed);
                let Latency { avg, max, .. } = self.latency;
                let avg = if avg == 0 { curr } else { (avg * 7 + curr) / 8 };
                let max = max.max(curr);
                self.latency = Latency { curr, avg, max };
            }
            Err(reason) => self.outage = Some((Instant::now(), reason)),
        }
    }

    /// Returns the values that do not depend on the queue or the cluster state.
    pub(crate) fn report(&self) -> TargetReport {
        let traffic = self.traffic.sum(BANDWIDTH_PERIOD).bytes as f64;
        let outage = self.outage.as_ref().map(|(_, reason)| reason);
        let error = outage.or(self.recent_failures.front().map(|failure| &failure.reason));
        TargetReport {
            stats: TargetStats {
                replication_count: self.sent.count,
                completed_replication_size: self.sent.bytes,
                current_bandwidth: traffic / BANDWIDTH_PERIOD.as_secs_f64(),
                failed: Failures {
                    last_minute: self.failures.sum(MINUTE),
                    last_hour: self.failures.sum(HOUR),
                    totals: self.failed,
                },
                last_error: error.cloned().unwrap_or_default(),
                ..TargetStats::default()
            },
            is_online: self.outage.is_none(),
            latency: self.latency,
            downtime: to_nanos(self.downtime),
            recent_failures: self.recent_failures.iter().cloned().collect(),
            ..TargetReport::default()
        }
    }
}

fn to_nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
