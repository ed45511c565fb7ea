//! The state and capacity of the drives, and their metrics.

use drive::{Drive, Stats, Status};
use membership::NodeDriveStatus;
use metrics_page::{Labels, Page, Scope, labels};
use node_drives::drive_handle::{DriveHandle, is_online};
use node_drives::sharing::{SpaceShare, space_shares};
use node_drives::status::drive_report;
use node_drives::topology::Topology;
use types::DriveNumber;

use crate::local_node::LocalNode;
use crate::node_admin_client::NodeAdminClient;

/// One drive at one moment. The capacity of an offline drive is unknown, and given as zero.
#[derive(Default)]
pub(crate) struct DriveReading {
    /// Its directory.
    pub(crate) path: String,
    /// The set and index by which MinIO's metrics name it.
    position: (u16, u8),
    pub(crate) is_local: bool,
    pub(crate) is_online: bool,
    is_rebuilding: bool,
    is_full: bool,
    /// Its part of the size of its file system.
    pub(crate) total_bytes: u64,
    /// Its part of the free space.
    free_bytes: u64,
    /// How often a drive was reattached at this position without a restart.
    reattachments: u64,
    /// Zero for the drive of another node.
    pub(crate) stats: Stats,
}

impl DriveReading {
    pub(crate) fn used_bytes(&self) -> u64 {
        self.total_bytes.saturating_sub(self.free_bytes)
    }

    fn labels(&self, extra: Option<(&str, &str)>, is_v3: bool) -> Labels {
        let (set, index) = (self.position.0.to_string(), self.position.1.to_string());
        let mut all = vec![("drive", self.path.as_str())];
        all.extend(extra);
        if is_v3 {
            all.extend([
                ("pool_index", "0"),
                ("set_index", &*set),
                ("drive_index", &*index),
            ]);
        }
        labels(&all)
    }
}

/// Returns the current state of the local drives, and the gossiped state of those of live peers.
pub(crate) fn all_drives(topology: &Topology, client: &NodeAdminClient) -> Vec<NodeDriveStatus> {
    let remote = client.live_peers().flat_map(|member| member.status.drives);
    let local = topology.local_handles().map(|handle| drive_report(handle));
    local.chain(remote).collect()
}

impl LocalNode {
    /// Returns the drive reports of all live nodes.
    pub fn drive_reports(&self) -> Vec<NodeDriveStatus> {
        all_drives(&self.topology, &self.admin_client)
    }

    /// Reads the drives of all nodes. Omits drained ones, so that unplugging them raises no alert.
    pub(crate) fn read_drives(&self) -> Vec<DriveReading> {
        let shares = space_shares(&self.drive_reports());
        let (state, view) = (self.cluster_state.view(), self.layout_view());
        let read = |(drive, handle): (DriveNumber, &DriveHandle)| {
            let is_online = is_online(handle);
            let share = shares.get(&drive).filter(|_| is_online);
            let SpaceShare { total, free, .. } = share.copied().unwrap_or_default();
            let mut stats = handle
                .local()
                .map(|local| local.stats())
                .unwrap_or_default();
            if !is_online {
                (stats.inodes_free, stats.metadata_total, stats.metadata_free) = (0, 0, 0);
            }
            DriveReading {
                path: handle.path().display().to_string(),
                position: state.layout.address_of(drive),
                is_local: handle.node() == self.topology.node_id,
                is_online,
                is_rebuilding: handle.status() == Status::Rebuilding,
                is_full: handle.status() == Status::Full,
                total_bytes: total,
                free_bytes: free,
                reattachments: handle.reattachments(),
                stats,
            }
        };
        view.undrained_drives().map(read).collect()
    }

    /// Reads this node's drives, except for drained ones.
    pub(crate) fn read_local_drives(&self) -> Vec<DriveReading> {
        let mut drives = self.read_drives();
        drives.retain(|drive| drive.is_local);
        drives
    }

    pub(crate) fn write_drive_metrics(&self, page: &mut Page) {
        if page.covers(&[Scope::Cluster]) {
            write_cluster_totals(page, &self.read_drives());
        }
        if page.covers(&[Scope::Node, Scope::Resource]) {
            let drives = self.read_local_drives();
            write_states(page, &drives);
            write_activity(page, &drives);
        }
    }
}

fn write_cluster_totals(page: &mut Page, drives: &[DriveReading]) {
    let online = drives.iter().filter(|drive| drive.is_online).count();
    let offline = drives.len() - online;
    page.gauge("minio_cluster_drive_online_total", "Online drives.", online);
    page.gauge(
        "minio_cluster_drive_offline_total",
        "Offline drives.",
        offline,
    );
    page.gauge("minio_cluster_drive_total", "Drives.", drives.len());
    let sum = |bytes: fn(&DriveReading) -> u64| drives.iter().map(bytes).sum::<u64>();
    let name = "minio_cluster_capacity_raw_total_bytes";
    page.gauge(name, "Size of all drives.", sum(|drive| drive.total_bytes));
    let help = "Free space on all drives.";
    let name = "minio_cluster_capacity_raw_free_bytes";
    page.gauge(name, help, sum(|drive| drive.free_bytes));
}

fn write_states(page: &mut Page, drives: &[DriveReading]) {
    let online = drives.iter().filter(|drive| drive.is_online).count();
    let help = "Online drives of this node.";
    page.gauge("minio_node_drive_online_total", help, online);
    let help = "Offline drives of this node.";
    page.gauge(
        "minio_node_drive_offline_total",
        help,
        drives.len() - online,
    );
    let help = "Drives of this node.";
    page.gauge("minio_node_drive_total", help, drives.len());

    let is_v3 = page.is_v3();
    let mut rows = page.rows(drives, |drive| drive.labels(None, is_v3));
    let help = "0 if a drive is offline, 1 if it is online, 2 if it is being rebuilt.";
    rows.gauge("minio_node_drive_health", help, |drive| {
        u64::from(drive.is_online) + u64::from(drive.is_rebuilding)
    });
    let help = "1 if a drive is online.";
    rows.gauge("sarsen_node_drive_online", help, |drive| drive.is_online);
    let help = "1 if a drive has no space for new objects.";
    rows.gauge("sarsen_node_drive_full", help, |drive| drive.is_full);
    let name = "minio_node_drive_total_bytes";
    rows.gauge(name, "Size of a drive.", |drive| drive.total_bytes);
    let name = "minio_node_drive_free_bytes";
    rows.gauge(name, "Free space on a drive.", |drive| drive.free_bytes);
    let name = "minio_node_drive_used_bytes";
    rows.gauge(name, "Used space on a drive.", |drive| drive.used_bytes());
    let name = "minio_node_drive_free_inodes";
    rows.gauge(name, "Free inodes on a drive.", |drive| {
        drive.stats.inodes_free
    });
    let name = "sarsen_node_drive_metadata_total_bytes";
    let help = "Size of the file system of a drive's metadata directory, or 0 if it uses none.";
    rows.gauge(name, help, |drive| drive.stats.metadata_total);
    let name = "sarsen_node_drive_metadata_free_bytes";
    let help = "Free space on the file system of a drive's metadata directory.";
    rows.gauge(name, help, |drive| drive.stats.metadata_free);
    let name = "sarsen_node_drive_index_memory_bytes";
    let help = "Memory that a drive's index filters and block tables occupy.";
    rows.gauge(name, help, |drive| drive.stats.index_memory);
    let name = "sarsen_node_drive_index_memory_budget_bytes";
    let help = "Memory for a drive's index filters, block tables and block cache.";
    rows.gauge(name, help, |drive| drive.stats.index_memory_budget);
}

fn write_activity(page: &mut Page, drives: &[DriveReading]) {
    let is_v3 = page.is_v3();
    let mut rows = page.rows(drives, |drive| drive.labels(None, is_v3));
    let (name, help) = ("minio_node_drive_io_waiting", "Writes in a drive's queue.");
    rows.gauge(name, help, |drive| drive.stats.queue_depth);
    let name = "minio_node_drive_errors_timeout";
    let help = "Drive operations that timed out.";
    rows.counter(name, help, |drive| drive.stats.timeouts);
    let help = "Timeouts, failed log or index reads, and reopens of a drive.";
    rows.counter("minio_node_drive_errors_availability", help, |drive| {
        drive.stats.corrupt_reads + drive.stats.timeouts + drive.reattachments
    });
    let name = "sarsen_node_drive_log_batches_total";
    let help = "Batches written to a drive's log, each with one sync.";
    rows.counter(name, help, |drive| drive.stats.batches);
    let name = "sarsen_node_drive_reattachments_total";
    let help = "Times a drive was reattached or replaced without a restart.";
    rows.counter(name, help, |drive| drive.reattachments);
    let name = "sarsen_node_drive_repairs_total";
    let help = "Files and log blocks that a drive repaired from its own second copy or parity.";
    rows.counter(name, help, |drive| drive.stats.repairs);
    let name = "sarsen_node_drive_commit_thread_reads_total";
    let help = "Lookups for which a drive's commit thread had to wait for the disk.";
    rows.counter(name, help, |drive| drive.stats.committer_reads);
    let name = "sarsen_node_drive_direct_read_bytes_total";
    let help = "Bytes of shard files that a drive read without the page cache.";
    rows.counter(name, help, |drive| drive.stats.direct_read_bytes);

    let latencies = drives.iter().flat_map(|drive| {
        [
            (drive, "storage.Read", drive.stats.read_latency),
            (drive, "storage.Write", drive.stats.write_latency),
        ]
    });
    let mut rows = page.rows(latencies, |&(drive, api, _)| {
        drive.labels(Some(("api", api)), is_v3)
    });
    let name = "minio_node_drive_latency_us";
    let help = "Mean latency in the last minute, in microseconds.";
    rows.gauge(name, help, |(.., latency)| latency.as_micros() as f64);

    let times = drives.iter().flat_map(|drive| {
        [
            (drive, "foreground", drive.stats.foreground_time),
            (drive, "background", drive.stats.background_time),
        ]
    });
    let mut rows = page.rows(times, |&(drive, class, _)| {
        drive.labels(Some(("class", class)), is_v3)
    });
    let name = "sarsen_node_drive_busy_seconds_total";
    let help = "Time in which a drive worked for a class.";
    rows.counter(name, help, |(.., time)| time.busy.as_secs_f64());
    let name = "sarsen_node_drive_wait_seconds_total";
    let help = "Time for which the reads and shard writes of a class waited in a drive's queues.";
    rows.counter(name, help, |(.., time)| time.waiting.as_secs_f64());
}

#[cfg(test)]
mod tests {
    use metrics_page::Endpoint;

    use super::*;

    fn drives() -> [DriveReading; 2] {
        [("/d1", true), ("/d2", false)].map(|(path, is_online)| DriveReading {
            path: path.to_owned(),
            is_online,
            total_bytes: 100,
            free_bytes: 40,
            reattachments: u64::from(is_online),
            stats: Stats {
                batches: 5,
                timeouts: 2 * u64::from(!is_online),
                ..Stats::default()
            },
            ..DriveReading::default()
        })
    }

    #[test]
    fn cluster_page_reports_offline_drives() {
        let mut page = Page::new(Endpoint::V2(Scope::Cluster), "a:1");
        write_cluster_totals(&mut page, &drives());
        for (name, expected) in [
            ("minio_cluster_drive_online_total", 1.0),
            ("minio_cluster_drive_offline_total", 1.0),
            ("minio_cluster_capacity_raw_free_bytes", 80.0),
        ] {
            assert_eq!(page.value(name, &[]), Some(expected), "{name}");
        }
    }

    #[test]
    fn drive_counters_are_reported_per_drive() {
        let mut page = Page::new(Endpoint::V2(Scope::Node), "a:1");
        write_activity(&mut page, &drives());
        for (name, expected) in [
            ("minio_node_drive_errors_availability", [1.0, 2.0]),
            ("sarsen_node_drive_log_batches_total", [5.0, 5.0]),
            ("sarsen_node_drive_reattachments_total", [1.0, 0.0]),
        ] {
            let values = ["/d1", "/d2"].map(|path| page.value(name, &[("drive", path)]));
            assert_eq!(values, expected.map(Some), "{name}");
        }
    }
}
