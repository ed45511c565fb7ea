//! The faults that a node can detect in itself.
//!
//! One result feeds the readiness probe, the log, the metrics and, through gossip, `admin info`.

use std::time::Duration;

use cluster_state::CLOCK_SKEW_MAX;
use metrics_page::{Page, Scope, labels};

/// A smaller difference from cluster time is not reported.
const CLOCK_SKEW_WARNING: Duration = Duration::from_secs(30);
/// Faster writes to the Raft log are not reported.
const SLOW_SYNC: Duration = Duration::from_millis(350);

/// The observations on which the self-check is based.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SelfCheck {
    /// How far the local clock is ahead of cluster time; negative if it is behind.
    pub clock_skew_ms: i64,
    /// Whether the node has contact with peers, but no quorum can call it.
    pub is_isolated: bool,
    /// Whether its cluster state is too stale to authorize requests.
    pub is_stale: bool,
    /// Whether Raft or gossip has ended.
    pub has_stopped_tasks: bool,
    /// The recent duration of a write to the Raft log.
    pub sync_time: Duration,
    /// Whether standard error has stopped accepting log lines.
    pub is_log_blocked: bool,
    /// Whether a peer's name could not be resolved for the last connection to it.
    pub has_unresolved_peers: bool,
}

impl SelfCheck {
    /// Whether clients should be sent to this node. The other faults do not make requests fail, and
    /// are likely to affect all nodes at once.
    pub fn is_ready(&self) -> bool {
        self.clock_skew() <= CLOCK_SKEW_MAX
            && !self.is_isolated
            && !self.is_stale
            && !self.has_stopped_tasks
    }

    /// Returns the name of each check, with the cause and remedy if it fails.
    pub fn results(&self) -> [(&'static str, Option<String>); 7] {
        let clock = (self.clock_skew() >= CLOCK_SKEW_WARNING).then(|| {
            let direction = if self.clock_skew_ms > 0 {
                "ahead of"
            } else {
                "behind"
            };
            let seconds = self.clock_skew().as_secs();
            format!("its clock is {seconds} s {direction} cluster time; check NTP")
        });
        let sync = (self.sync_time >= SLOW_SYNC).then(|| {
            let millis = self.sync_time.as_millis();
            format!("a write to its Raft log takes {millis} ms; check its drives and CPU load")
        });
        let fails_if = |condition: bool, message: &str| condition.then(|| message.to_owned());
        let unreachable = "too few other nodes can connect to it; check its firewall and address";
        let stale = "it has lost contact with the Raft quorum; check the other nodes";
        let tasks = "Raft or gossip has stopped; restart it";
        let log = "its log output is blocked; check the journal or log driver";
        let dns = "it cannot resolve the name of a peer, and uses the last address; check DNS";
        [
            ("clock", clock),
            ("reachability", fails_if(self.is_isolated, unreachable)),
            ("raft", fails_if(self.is_stale, stale)),
            ("tasks", fails_if(self.has_stopped_tasks, tasks)),
            ("sync", sync),
            ("log", fails_if(self.is_log_blocked, log)),
            ("dns", fails_if(self.has_unresolved_peers, dns)),
        ]
    }

    /// Writes the result of each check, and the measurements behind two of them.
    pub fn write_metrics(&self, page: &mut Page) {
        if !page.covers(&[Scope::Cluster, Scope::Node]) {
            return;
        }
        let mut checks = page.rows(self.results(), |(name, _)| labels(&[("check", name)]));
        let name = "sarsen_self_check_failed";
        let help = "1 if this part of the node's self-check fails.";
        checks.gauge(name, help, |(_, fault)| fault.is_some());
        let skew_secs = self.clock_skew_ms as f64 / 1000.0;
        let help = "How far this node's clock is ahead of cluster time.";
        page.gauge("sarsen_clock_skew_seconds", help, skew_secs);
        let sync_secs = self.sync_time.as_secs_f64();
        let help = "Average duration of this node's recent Raft log writes.";
        page.gauge("sarsen_raft_sync_seconds", help, sync_secs);
    }

    fn clock_skew(&self) -> Duration {
        Duration::from_millis(self.clock_skew_ms.unsigned_abs())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_faults_that_another_node_avoids_fail_readiness() {
        let outcome = |change: fn(&mut SelfCheck)| {
            let mut check = SelfCheck::default();
            change(&mut check);
            let failed = check
                .results()
                .into_iter()
                .find(|(_, fault)| fault.is_some());
            (failed.map(|(name, _)| name), check.is_ready())
        };
        assert_eq!(outcome(|check| check.clock_skew_ms = 29_000), (None, true));
        assert_eq!(
            outcome(|check| check.clock_skew_ms = 60_000),
            (Some("clock"), true)
        );
        assert_eq!(
            outcome(|check| check.clock_skew_ms = -901_000),
            (Some("clock"), false)
        );
        assert_eq!(
            outcome(|check| check.is_isolated = true),
            (Some("reachability"), false)
        );
        assert_eq!(
            outcome(|check| check.is_log_blocked = true),
            (Some("log"), true)
        );
        assert_eq!(
            outcome(|check| check.sync_time = SLOW_SYNC),
            (Some("sync"), true)
        );
    }
}
