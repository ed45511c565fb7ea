//! How far healing has come, on this node and in the cluster.

use std::time::Duration;

use admin_types::jobs::{JobKind, REBUILD_TARGET};
use drive::Drive;
use membership::{Member, NodeHealStatus};
use metrics_page::{Page, Scope};
use node_drives::drive_handle::is_online;
use node_drives::state_init::rebuilding_drives;

use crate::local_node::LocalNode;

/// Interval for logging the progress of a rebuild, or of a heal scan that takes longer than this.
pub(crate) const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The progress of this node's rebuild or heal scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ScanProgress {
    /// Keys visited so far.
    pub(crate) scanned: u64,
    /// Estimated total number of keys.
    pub(crate) expected: u64,
    /// Estimated time to completion. `None` before the first key.
    pub(crate) remaining_secs: Option<u64>,
}

impl LocalNode {
    /// Returns the number of online drives that this node sees, and whether it has finished healing.
    pub fn health_summary(&self) -> (usize, bool) {
        let drives = self.topology.handles().filter(|handle| is_online(handle));
        (drives.count(), self.is_locally_healed())
    }

    /// Returns whether the last heal scan found this node's keys healthy and no damage has appeared
    /// since.
    fn is_locally_healed(&self) -> bool {
        // The maintenance statistics lag slightly, so check the store too.
        self.maintenance.is_heal_complete()
            && !self.store.healer().is_degraded()
            && !self.cluster_state.is_read_only()
    }

    /// Whether no drive is being rebuilt and every live node found its keys healthy.
    pub(crate) fn is_healed(&self, peers: &[Member]) -> bool {
        self.is_locally_healed()
            && !peers.iter().any(|peer| peer.status.heal.degraded)
            && self.health_view().cluster.healing_drives == 0
    }

    /// Returns the damage that remains in this node's keys.
    pub(crate) fn local_damage(&self) -> NodeHealStatus {
        NodeHealStatus {
            degraded: !self.is_locally_healed(),
            unhealed: self.maintenance.unhealed_keys(),
            lost: self.maintenance.lost(),
            undecidable: self.maintenance.undecidable(),
        }
    }

    /// Returns the progress of this node's rebuild, or else of its heal scan.
    pub(crate) fn scan_progress(&self) -> ScanProgress {
        if let Some(progress) = self.rebuild_progress() {
            return progress;
        }
        let stats = &self.maintenance;
        let scanned = stats.scan_progress();
        if self.store.healer().all_slots_verified() && !stats.is_scanning() {
            let total = stats.finished_scan_progress().max(scanned);
            return estimate_progress(Duration::ZERO, total, total);
        }
        let expected = self.estimate_leased_keys().unwrap_or(0);
        estimate_progress(stats.scan_elapsed(), scanned, expected)
    }

    /// Returns what `admin jobs` shows for the rebuild, until its drives are in service. During a
    /// change of width there can be two, and this is the unfinished one that has done fewer keys.
    fn rebuild_progress(&self) -> Option<ScanProgress> {
        let has_drives = !rebuilding_drives(&self.topology).is_empty();
        let kinds = self.job_report().into_iter();
        let rebuilds = kinds
            .filter(|status| status.kind == JobKind::Heal)
            .flat_map(|status| status.jobs)
            .filter(|job| job.target == REBUILD_TARGET);
        let job = rebuilds.min_by_key(|job| (!job.has_work, job.done));
        let job = job.unwrap_or_default();
        (job.has_work || has_drives).then(|| ScanProgress {
            scanned: job.done,
            expected: job.total.unwrap_or(job.done),
            remaining_secs: job.eta_seconds,
        })
    }

    pub(crate) fn log_heal_progress(&self) {
        let drives = rebuilding_drives(&self.topology);
        let drives = Vec::from_iter(drives.iter().map(|drive| drive.endpoint()));
        let stats = &self.maintenance;
        let message = if !drives.is_empty() {
            "drive rebuild progress on this node"
        } else if stats.is_scanning() && stats.scan_elapsed() >= PROGRESS_LOG_INTERVAL {
            "heal scan progress on this node"
        } else {
            return;
        };
        let progress = self.scan_progress();
        if progress.scanned > 0 {
            tracing::info!(
                ?drives,
                scanned = progress.scanned,
                estimated_total = progress.expected,
                // Omitted once this node is done, because other nodes may take longer.
                seconds_left = progress
                    .remaining_secs
                    .filter(|_| progress.scanned < progress.expected),
                written = stats.repaired_copies(),
                "{message}"
            );
        }
    }

    /// Writes local heal counters and the cluster-wide backlog. A scraper may query any node, and
    /// one that just joined has no keys of its own.
    pub(crate) fn write_heal_metrics(&self, page: &mut Page) {
        if !page.covers(&[Scope::Cluster]) {
            return;
        }
        let (peers, stats) = (self.live_peers(), &self.maintenance);
        let damage = peers.iter().map(|peer| peer.status.heal);
        write_damage(page, &Vec::from_iter(damage.chain([self.local_damage()])));
        let help =
            "1 if the last heal scans of all nodes found every object healthy on all drives.";
        page.gauge("sarsen_heal_complete", help, self.is_healed(&peers));
        let checked = stats.scanned_keys() + stats.scrubbed_keys() + stats.hints();
        let help = "Objects checked by heal.";
        page.counter("minio_heal_objects_total", help, checked);
        let help = "Completed scrubs of all online drives.";
        page.counter("sarsen_scrubs_total", help, stats.scrubs());

        let scan = self.scan_progress();
        let help = "Objects checked by the current heal scan.";
        page.gauge("sarsen_heal_scan_objects", help, scan.scanned);
        let help = "Estimated number of objects in a heal scan.";
        page.gauge("sarsen_heal_scan_objects_expected", help, scan.expected);
        let help = "Estimated time until the current heal scan completes.";
        page.gauge("sarsen_heal_scan_seconds_left", help, scan.remaining_secs);
    }
}

fn estimate_progress(elapsed: Duration, scanned: u64, expected: u64) -> ScanProgress {
    let expected = expected.max(scanned);
    let remaining_secs = match expected - scanned {
        0 => Some(0),
        remaining => (elapsed.as_millis() * u128::from(remaining))
            .checked_div(1000 * u128::from(scanned))
            .and_then(|remaining| u64::try_from(remaining).ok()),
    };
    ScanProgress {
        scanned,
        expected,
        remaining_secs,
    }
}

fn write_damage(page: &mut Page, nodes: &[NodeHealStatus]) {
    let sum =
        |field: fn(&NodeHealStatus) -> u64| nodes.iter().map(field).fold(0, u64::saturating_add);
    let name = "minio_heal_objects_errors_total";
    let help = "Objects that the last scans of all nodes could not fully heal.";
    page.gauge(name, help, sum(|node| node.unhealed));
    let help = "Object versions with too few valid shards to be reconstructed.";
    page.gauge("sarsen_versions_lost", help, sum(|node| node.lost));
    let name = "sarsen_versions_undecidable";
    let help = "Versions that only offline drives can confirm or restore.";
    page.gauge(name, help, sum(|node| node.undecidable));
}

#[cfg(test)]
mod tests {
    use metrics_page::Endpoint;

    use super::*;

    #[test]
    fn estimates_remaining_time_from_average_rate() {
        let remaining = |scanned, total| {
            estimate_progress(Duration::from_secs(10), scanned, total).remaining_secs
        };
        assert_eq!(remaining(100, 400), Some(30));
        assert_eq!(remaining(400, 300), Some(0), "more keys than estimated");
        assert_eq!(remaining(0, 300), None);
    }

    #[test]
    fn damage_is_summed_over_nodes() {
        let node = |unhealed| NodeHealStatus {
            degraded: true,
            unhealed,
            lost: 2,
            undecidable: 0,
        };
        let mut page = Page::new(Endpoint::V2(Scope::Cluster), "a:1");
        write_damage(&mut page, &[node(0), node(1)]);
        assert_eq!(
            page.value("minio_heal_objects_errors_total", &[]),
            Some(1.0)
        );
        assert_eq!(page.value("sarsen_versions_lost", &[]), Some(4.0));
    }
}
