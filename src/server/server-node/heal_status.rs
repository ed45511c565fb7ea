//! How far healing has come, on this node and in the cluster.

use membership::{Member, NodeHealStatus};
use metrics_page::{Page, Scope};
use node_drives::drive_handle::is_online;

use crate::local_node::LocalNode;
use crate::rebuild::{ScanProgress, scan_progress};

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

    pub(crate) fn scan_progress(&self) -> ScanProgress {
        let admin_client = &self.admin_client;
        scan_progress(&self.topology, &self.store, &self.maintenance, admin_client)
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
