//! Gauges for the size of the cluster state, its limits, its format level and rollouts.

use cluster_state::{FormatLevel, IndexKey, Limit, Limits, State};
use prometheus::proto::MetricType::GAUGE;
use rollout::Phase;

use crate::metrics::page::{Page, sample};

/// The samples of each gauge, with the value of its label.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StateUsage {
    records: Vec<(&'static str, u64)>,
    bytes: Vec<(&'static str, u64)>,
    limits: Vec<(&'static str, u64)>,
    used: Vec<(&'static str, u64)>,
    levels: Vec<(&'static str, u64)>,
    ldap_users: Vec<(&'static str, u64)>,
    rollout: Vec<(&'static str, u64)>,
    rollout_nodes: Vec<(&'static str, u64)>,
}

impl StateUsage {
    /// Measures `state` against `limits`.
    pub fn new(state: &State, limits: &Limits) -> Self {
        let mut gauges = Self::default();
        let revocations = ("revocations", state.identities.revocation_usage());
        for (kind, usage) in state.usage_by_kind().into_iter().chain([revocations]) {
            gauges.records.push((kind, usage.count));
            gauges.bytes.push((kind, usage.bytes));
        }
        for limit in Limit::ALL {
            gauges.limits.push((limit.name(), limits.get(limit)));
            gauges.used.push((limit.name(), state.highest_use(limit)));
        }
        gauges.levels = vec![
            ("active", state.format_level.0.into()),
            ("supported", FormatLevel::NEWEST.0.into()),
        ];
        let failing = || state.identities.users.find(IndexKey::LookupFailing);
        let suspended = failing().filter(|(_, user)| user.suspension().is_some());
        gauges.ldap_users = vec![
            ("failing", failing().count() as u64),
            ("suspended", suspended.count() as u64),
        ];
        let rollout = state.rollouts.unfinished();
        let is_in = |name| {
            (
                name,
                rollout
                    .is_some_and(|rollout| rollout.status_name() == name)
                    .into(),
            )
        };
        gauges.rollout = ["staging", "running", "paused", "halted"].map(is_in).into();
        let nodes = || rollout.iter().flat_map(|rollout| rollout.nodes.values());
        gauges.rollout_nodes = vec![
            ("total", nodes().count() as u64),
            (
                "done",
                nodes().filter(|node| node.phase == Phase::Done).count() as u64,
            ),
            ("drained", state.rollouts.drained.len() as u64),
        ];
        gauges
    }

    pub(super) fn write(&self, page: &mut Page) {
        let mut gauge = |name, help, label, samples: &[(&str, u64)]| {
            let to_sample = |&(text, value): &(&str, u64)| sample(&[(label, text)], value as f64);
            page.family(name, GAUGE, help, samples.iter().map(to_sample));
        };
        let help = "Records in the cluster state.";
        gauge("sarsen_cluster_state_records", help, "kind", &self.records);
        let help = "Size of the records in the cluster state.";
        gauge("sarsen_cluster_state_bytes", help, "kind", &self.bytes);
        let help = "Limits on the cluster state.";
        gauge("sarsen_cluster_state_limit", help, "limit", &self.limits);
        let help = "Use of each limit; for a per-user limit, the highest of any user.";
        gauge("sarsen_cluster_state_limit_used", help, "limit", &self.used);
        let help = "The cluster's format level, and the highest that this node supports.";
        gauge("sarsen_cluster_format_level", help, "kind", &self.levels);
        let help = "LDAP users whose last lookup failed, and those of them who are suspended.";
        gauge("sarsen_cluster_ldap_users", help, "state", &self.ldap_users);
        let help = "1 if a rolling update, restart or drain is in this state.";
        gauge("sarsen_cluster_rollout_state", help, "state", &self.rollout);
        let help = "Nodes in the unfinished rollout, and drained nodes.";
        gauge(
            "sarsen_cluster_rollout_nodes",
            help,
            "kind",
            &self.rollout_nodes,
        );
    }
}
