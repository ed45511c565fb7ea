//! The metrics of the cluster state, and of this node's replica of it.

use std::time::Duration;

use drive::FormatLevel;
use layout::Layout;
use metrics_page::{Page, Scope, labels};
use rollout::Phase;

use crate::handle::ClusterState;
use crate::indexed_map::IndexKey;
use crate::limits::{Limit, Limits};
use crate::node_ca::{CaPhase, CaVersion};
use crate::raft::SnapshotStats;
use crate::state::State;

impl ClusterState {
    /// Writes the size and contents of the state, and the condition of this replica.
    pub fn write_metrics(&self, page: &mut Page) {
        let state = self.view();
        write_staleness(page, self.staleness());
        if page.covers(&[Scope::Cluster, Scope::Bucket]) {
            page.gauge(
                "minio_cluster_bucket_total",
                "Buckets.",
                state.buckets.len(),
            );
            let help = "1 if this node is the Raft leader.";
            page.gauge("sarsen_raft_is_leader", help, self.is_leader());
            let is_degraded = self.lacks_drives() || self.is_read_only();
            let help = "1 if offline drives keep this node from storing the cluster state.";
            page.gauge("sarsen_cluster_state_degraded", help, is_degraded);
            write_snapshots(page, self.snapshot_stats());
            write_layout(page, &state.layout);
        }
        if page.covers(&[Scope::Cluster]) {
            let (name, secret) = ("sarsen_cluster_secret_generation", &state.secret);
            let help = "Rotations of the cluster secret that this node has applied.";
            page.gauge(name, help, secret.generation);
            write_usage(page, &state, &self.limits());
            write_updates(page, &state);
        }
    }
}

impl CaVersion {
    /// Writes the version as that of the node CA in use.
    pub fn write_metrics(self, page: &mut Page) {
        if page.covers(&[Scope::Cluster]) {
            let help = "Rotations of the node CA that this node has started or completed.";
            page.gauge("sarsen_node_ca_generation", help, self.generation());
            let is_rotating = self.phase() != CaPhase::Complete;
            let help = "1 while this node trusts both the old and the new node CA.";
            page.gauge("sarsen_node_ca_rotating", help, is_rotating);
        }
    }
}

fn write_staleness(page: &mut Page, staleness: Duration) {
    let secs = staleness.as_secs();
    if page.covers(&[Scope::Cluster, Scope::Bucket]) {
        let help =
            "How long this node may have been missing changes to users, policies and buckets.";
        page.gauge("sarsen_cluster_state_staleness_seconds", help, secs);
    }
    if page.covers(&[Scope::Node]) {
        let millis = secs.saturating_mul(1000);
        let help = "How long this node may have been missing changes to users and policies.";
        page.gauge("minio_node_iam_since_last_sync_millis", help, millis);
    }
}

fn write_snapshots(page: &mut Page, stats: SnapshotStats) {
    let help = "Uncompressed size of this node's last snapshot of the cluster state.";
    page.gauge("sarsen_cluster_state_snapshot_bytes", help, stats.bytes);
    let help = "Cluster state changes that this node has applied since its last snapshot.";
    page.gauge("sarsen_cluster_state_log_entries", help, stats.log_entries);
    let name = "sarsen_cluster_state_snapshot_failures_total";
    let help = "Failed attempts of this node to store a snapshot of the cluster state.";
    page.counter(name, help, stats.failures);
}

fn write_layout(page: &mut Page, layout: &Layout) {
    let help = "Drives that store each object.";
    page.gauge("sarsen_layout_width", help, u64::from(layout.width));
    let previous = layout.previous.as_ref();
    let width = previous.map_or(0, |previous| previous.width);
    let help = "The width that objects are leaving, or 0 unless the width is changing.";
    page.gauge("sarsen_layout_previous_width", help, u64::from(width));
    let slots = previous.map_or(0, |previous| previous.remaining.len());
    let help = "Slots, out of 1024, that may still have keys at the previous width.";
    page.gauge("sarsen_slots_moving", help, slots);
    let bytes = previous.map_or(0, |previous| previous.moved.bytes);
    let help = "Object bytes that all nodes have rewritten in the running change of width.";
    page.gauge("sarsen_layout_rewritten_bytes", help, bytes);
    let help = "Positions of slots that have yet to move to another drive.";
    page.gauge("sarsen_layout_pending_moves", help, layout.pending_moves());
    let lost = layout.present_drives().filter(|(_, entry)| entry.is_lost);
    let help = "Drives that were given up while offline, and have not been removed.";
    page.gauge("sarsen_layout_lost_drives", help, lost.count());
}

fn write_usage(page: &mut Page, state: &State, limits: &Limits) {
    let revocations = ("revocations", state.identities.revocation_usage());
    let all = state.usage_by_kind().into_iter().chain([revocations]);
    let mut kinds = page.rows(all, |(kind, _)| labels(&[("kind", kind)]));
    let help = "Records in the cluster state.";
    kinds.gauge("sarsen_cluster_state_records", help, |(_, used)| used.count);
    let help = "Size of the records in the cluster state.";
    kinds.gauge("sarsen_cluster_state_bytes", help, |(_, used)| used.bytes);

    let mut rows = page.rows(Limit::ALL, |limit| labels(&[("limit", limit.name())]));
    let name = "sarsen_cluster_state_limit";
    rows.gauge(name, "Limits on the cluster state.", |&limit| {
        limits.get(limit)
    });
    let name = "sarsen_cluster_state_limit_used";
    let help = "Use of each limit; for a per-user limit, the highest of any user.";
    rows.gauge(name, help, |&limit| state.highest_use(limit));

    let failing = || state.identities.users.find(IndexKey::LookupFailing);
    let suspended = failing().filter(|(_, user)| user.suspension().is_some());
    let users = [
        ("failing", failing().count()),
        ("suspended", suspended.count()),
    ];
    let mut users = page.rows(users, |(name, _)| labels(&[("state", name)]));
    let help = "LDAP users whose last lookup failed, and those of them who are suspended.";
    users.gauge("sarsen_cluster_ldap_users", help, |(_, count)| *count);
}

fn write_updates(page: &mut Page, state: &State) {
    let levels = [
        ("active", state.format_level),
        ("supported", FormatLevel::NEWEST),
    ];
    let mut levels = page.rows(levels, |(kind, _)| labels(&[("kind", kind)]));
    let name = "sarsen_cluster_format_level";
    let help = "The cluster's format level, and the highest that this node supports.";
    levels.gauge(name, help, |(_, level)| u64::from(level.0));

    let rollout = state.rollouts.unfinished();
    let current = rollout.map(|rollout| rollout.status_name());
    let names = ["staging", "running", "paused", "halted"];
    let mut states = page.rows(names, |name| labels(&[("state", name)]));
    let help = "1 if a rolling update, restart or drain is in this state.";
    states.gauge("sarsen_cluster_rollout_state", help, |name| {
        current == Some(*name)
    });

    let nodes = || rollout.iter().flat_map(|rollout| rollout.nodes.values());
    let done = nodes().filter(|node| node.phase == Phase::Done);
    let counts = [
        ("total", nodes().count()),
        ("done", done.count()),
        ("drained", state.rollouts.drained.len()),
    ];
    let mut counts = page.rows(counts, |(kind, _)| labels(&[("kind", kind)]));
    let help = "Nodes in the unfinished rollout, and drained nodes.";
    counts.gauge("sarsen_cluster_rollout_nodes", help, |(_, count)| *count);
}

#[cfg(test)]
mod tests {
    use metrics_page::Endpoint;

    use super::*;

    #[test]
    fn cluster_page_reports_staleness_and_snapshots() {
        let mut page = Page::new(Endpoint::V2(Scope::Cluster), "a:1");
        write_staleness(&mut page, Duration::from_millis(7400));
        let snapshots = SnapshotStats {
            bytes: 5000,
            log_entries: 12,
            failures: 2,
        };
        write_snapshots(&mut page, snapshots);
        for (name, expected) in [
            ("sarsen_cluster_state_staleness_seconds", Some(7.0)),
            ("sarsen_cluster_state_snapshot_bytes", Some(5000.0)),
            ("sarsen_cluster_state_log_entries", Some(12.0)),
            ("sarsen_cluster_state_snapshot_failures_total", Some(2.0)),
            ("minio_node_iam_since_last_sync_millis", None),
        ] {
            assert_eq!(page.value(name, &[]), expected, "{name}");
        }
    }
}
