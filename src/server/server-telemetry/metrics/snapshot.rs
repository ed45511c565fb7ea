//! The metrics endpoints, and the values collected for one scrape.

use std::time::Duration;

use crate::delivery::OutboxStats;
use crate::health::HealthView;
use crate::metrics::{EventSnapshot, PeerSnapshot, StateUsage, Usage, v3};

/// The width of the layout, and the progress of changes to it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LayoutSnapshot {
    /// The number of drives that store each object.
    pub width: u8,
    /// The width that objects are leaving, or 0.
    pub previous_width: u8,
    /// The slots that may still have keys at that width.
    pub pending_slots: u64,
    /// The object bytes that all nodes have rewritten in the running change of width.
    pub rewritten_bytes: u64,
    /// The keys that this node has rewritten at another width.
    pub moved_keys: u64,
    /// The positions that have yet to move.
    pub pending_moves: u64,
    /// The drives that were given up while offline, and have not been removed.
    pub lost_drives: u64,
    /// The shard bytes that this node has copied to other drives.
    pub moved_bytes: u64,
}

/// A metrics endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Section<'a> {
    /// The cluster: capacity, drives, health, repair.
    Cluster,
    /// This node: its process, its drives and its requests.
    Node,
    /// Buckets.
    Bucket,
    /// Resources of this node, drive by drive.
    Resource,
    /// The single page of version 1.
    V1,
    /// Some version 3 groups. `None` if the path names none.
    V3(Option<v3::Selection<'a>>),
}

impl<'a> Section<'a> {
    /// Returns the endpoint at `path`, if any.
    pub(crate) fn parse(path: &'a str) -> Option<Self> {
        if path == "/minio/prometheus/metrics" {
            return Some(Self::V1);
        }
        if let Some(group) = path.strip_prefix("/minio/metrics/v3") {
            return Some(Self::V3(v3::Selection::parse(group)));
        }
        match path.strip_prefix("/minio/v2/metrics/")? {
            "cluster" => Some(Self::Cluster),
            "node" => Some(Self::Node),
            "bucket" => Some(Self::Bucket),
            "resource" => Some(Self::Resource),
            _ => None,
        }
    }
}

/// The values collected from other components for one scrape.
#[derive(Debug, Clone, PartialEq)]
pub struct MetricsSnapshot {
    /// This node, as `host:port`.
    pub server: String,
    /// The health of the erasure sets.
    pub health: HealthView,
    /// This node's drives.
    pub drives: Vec<DriveSnapshot>,
    /// The drives of other nodes. Only their online status and capacity are known.
    pub remote_drives: Vec<DriveSnapshot>,
    /// The total and the free bytes for `STANDARD` objects, without parity.
    pub usable_bytes: (u64, u64),
    /// The number of online nodes, and of all nodes.
    pub nodes: (usize, usize),
    /// The connections to other nodes. `None` in a single-node deployment.
    pub peers: Option<PeerSnapshot>,
    /// The parity of the `STANDARD` and `REDUCED_REDUNDANCY` classes.
    pub parity: (usize, usize),
    /// The request statistics of the key sources.
    pub keys: kms::KeySourceHealth,
    /// How many buckets there are.
    pub buckets: usize,
    /// The size of the cluster state, and its limits.
    pub state_usage: StateUsage,
    /// Bucket usage, once it has been counted.
    pub usage: Option<Usage>,
    /// Bytes of the upload pool that are in use, and its size.
    pub upload_memory: (u64, u64),
    /// How many deletions and retention changes this node has rejected because of object lock.
    pub lock_denials: u64,
    /// How many deletions and retention changes have bypassed GOVERNANCE retention on this node.
    pub governance_bypasses: u64,
    /// How many copies this node has made, in the order of [`store::CopyPath::ALL`].
    pub copies: [u64; store::CopyPath::ALL.len()],
    /// The maximum retention and the public access block.
    pub guardrails: iam::Guardrails,
    /// The layout and its changes.
    pub layout: LayoutSnapshot,
    /// Whether this node is the Raft leader.
    pub is_leader: bool,
    /// For how many seconds this node may have been missing cluster state changes.
    pub staleness_secs: u64,
    /// Whether this node's configured root credential is not the one in effect.
    pub root_mismatch: bool,
    /// Whether this node's setup file is invalid or could not be applied.
    pub setup_failed: bool,
    /// The import of MinIO's drives.
    pub import: admin_types::import::ImportStatus,
    /// The version of the node CA in use.
    pub node_ca: cluster_state::CaVersion,
    /// The rotations of the cluster secret that this node has applied.
    pub secret_generation: u64,
    /// Whether offline drives keep this node from storing the cluster state.
    pub state_degraded: bool,
    /// The faults that this node detects in itself.
    pub self_check: crate::self_check::SelfCheck,
    /// Whether each check had a finding in the advisor's last periodic run.
    pub advisor: Vec<(admin_types::advisor::Check, bool)>,
    /// Log lines that were dropped because the output was blocked.
    pub dropped_log_lines: u64,
    /// Number of gossip messages that this node rejected.
    pub gossip_rejected: u64,
    /// Its snapshots of the cluster state.
    pub snapshots: cluster_state::SnapshotStats,
    /// The earliest certificate expiry, in seconds since the Unix epoch.
    pub certificate_expiry_s: Option<u64>,
    /// This node's counters for each remote target.
    pub replication: Vec<replication::TargetReport>,
    /// The status of this node's background jobs.
    pub jobs: Vec<admin_types::jobs::KindStatus>,
    /// The primary or standby site.
    pub sites: admin_types::standby::SiteStatus,
    /// Heal statistics.
    pub heal: HealSnapshot,
    /// What lifecycle rules have done on this node.
    pub lifecycle: store::LifecycleStats,
    /// This node's part of the durable queue.
    pub queue: Vec<store::TargetStats>,
    /// The notification targets and event listeners of this node.
    pub events: EventSnapshot,
    /// Statistics of each audit target.
    pub audit: Vec<OutboxStats>,
    /// Statistics of each log webhook.
    pub log_webhooks: Vec<OutboxStats>,
    /// Authentication failures by error code.
    pub auth_failures: Vec<(&'static str, u64)>,
    /// Authentication attempts that were delayed after failures from their address.
    pub auth_delayed: u64,
}

/// One drive at the moment of a scrape.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DriveSnapshot {
    /// Its directory.
    pub path: String,
    /// The set and index by which MinIO's metrics name it.
    pub position: (u16, u8),

    /// Whether it is being rebuilt.
    pub healing: bool,
    /// Whether it has no space for new objects.
    pub full: bool,
    /// Mean duration of the last minute's reads.
    pub read_latency: Duration,
    /// Mean duration of the last minute's log writes.
    pub write_latency: Duration,
    /// The time spent for users and for the node itself.
    pub foreground_time: drive::IoTime,
    /// The time spent for background jobs.
    pub background_time: drive::IoTime,
    /// Writes that wait for the next log batch.
    pub queued_writes: u64,

    /// Whether it is online.
    pub online: bool,
    /// Its part of the size of its file system.
    pub total_bytes: u64,
    /// Its part of the free space.
    pub free_bytes: u64,
    /// Free inodes on its file system.
    pub free_inodes: u64,
    /// Operations that missed their deadline.
    pub timeouts: u64,
    /// The sum of timeouts, failed log or index reads, and reopens.
    pub errors: u64,
    /// Batches written to its log, each with one sync.
    pub batches: u64,
    /// How often a drive was reattached at this position without a restart.
    pub reattachments: u64,
    /// Files and log blocks repaired from the drive's own redundancy.
    pub repairs: u64,
    /// Lookups for which its commit thread had to wait for the disk.
    pub committer_reads: u64,
    /// Bytes of shard files that were read without the page cache.
    pub direct_read_bytes: u64,
    /// Bytes of index filters and block tables in memory.
    pub index_memory: u64,
    /// Bytes of memory that these share with the block cache.
    pub index_memory_budget: u64,
    /// The size of the file system of its metadata directory, or 0 if it uses none.
    pub metadata_total_bytes: u64,
    /// The free space there.
    pub metadata_free_bytes: u64,
}

/// This node's heal counters since startup, and the remaining damage reported by all live nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HealSnapshot {
    /// Objects checked by heal scans, by scrubs, or because a read or write flagged them.
    pub scanned: u64,
    /// Copies of records and shards that were rewritten.
    pub healed: u64,
    /// Objects that the last scans could not fully heal.
    pub failed: u64,
    /// Versions of those objects with too few valid shards.
    pub lost: u64,
    /// Versions that are undecidable while drives are offline.
    pub undecidable: u64,
    /// Shards that were missing or damaged when they were read.
    pub bad_shards: u64,
    /// Versions that were re-encoded because their write lost a required drive.
    pub reencoded: u64,
    /// Stored versions whose parity was changed in the background.
    pub parity_changes: u64,
    /// Completed scrubs.
    pub scrubs: u64,
    /// Whether the last heal scans found everything healthy, and no damage has been reported since.
    pub complete: bool,
    /// The progress of the current or last heal scan.
    pub scan: ScanProgress,
}

/// Progress of this node's heal scan, which visits all keys and heals those in its leased slots.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ScanProgress {
    /// Keys visited so far.
    pub scanned: u64,
    /// Estimated total number of keys.
    pub expected: u64,
    /// Estimated time to completion at the average rate. `None` before the first key.
    pub remaining_secs: Option<u64>,
}
