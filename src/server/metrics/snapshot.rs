//! What there is to know at the moment of a scrape, and on which page.

use std::time::Duration;

use types::Geometry;

use crate::health::HealthView;
use crate::metrics::{StateUsage, Usage, v3};
use crate::outbox::OutboxStats;
use crate::rebuild::ScanProgress;

/// The pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Section {
    /// The cluster: capacity, drives, health, repair.
    Cluster,
    /// This node: its process, its drives and its requests.
    Node,
    /// Buckets.
    Bucket,
    /// Resources of this node, drive by drive.
    Resource,
    /// The version 3 groups at or below this path. `None` if there are none.
    V3(Option<&'static str>),
}

impl Section {
    /// The section that a path names, if it names one.
    pub(crate) fn parse(path: &str) -> Option<Self> {
        if let Some(group) = path.strip_prefix("/minio/metrics/v3") {
            return Some(Self::V3(v3::find_path(group)));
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

/// What other rooms say at the moment of a scrape.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct MetricsSnapshot {
    /// This node, as `host:port`.
    pub(crate) server: String,
    /// The sets.
    pub(crate) health: HealthView,
    /// This node's drives.
    pub(crate) drives: Vec<DriveSnapshot>,
    /// Those of other nodes: no more is known than whether they answer, and their room.
    pub(crate) remote_drives: Vec<DriveSnapshot>,
    /// How many nodes live, of how many.
    pub(crate) nodes: (usize, usize),
    /// How key sources have answered.
    pub(crate) keys: kms::KeySourceHealth,
    /// How many buckets there are.
    pub(crate) buckets: usize,
    /// The size of the cluster state, and its limits.
    pub(crate) state_usage: StateUsage,
    /// What the buckets hold, once that was counted.
    pub(crate) usage: Option<Usage>,
    /// How many keys this node has moved to another pool.
    pub(crate) keys_moved: u64,
    /// How many slots are on the move from one pool to another, or wait for that.
    pub(crate) slots_moving: usize,
    /// Whether this node leads the ledger.
    pub(crate) is_leader: bool,
    /// For how many seconds this node may have missed changes of users, policies and buckets.
    pub(crate) staleness_secs: u64,
    /// Whether this node's configured root credential is not the one in effect.
    pub(crate) root_mismatch: bool,
    /// The version of the node CA in use.
    pub(crate) node_ca: cluster_state::CaVersion,
    /// Whether offline drives keep this node from storing the cluster state.
    pub(crate) state_degraded: bool,
    /// How many messages of gossip it refused.
    pub(crate) gossip_rejected: u64,
    /// Its snapshots of the cluster state.
    pub(crate) snapshots: cluster_state::SnapshotStats,
    /// When the first of its certificates expires, in seconds since 1970.
    pub(crate) certificate_expiry_s: Option<u64>,
    /// What repair has done since the start.
    pub(crate) heal: HealSnapshot,
    /// Who is told of requests.
    pub(crate) audit: Vec<OutboxStats>,
    /// How many credentials were refused, by the code of the error.
    pub(crate) auth_failures: Vec<(&'static str, u64)>,
    /// Sign-ins that were delayed after failures from their address.
    pub(crate) auth_delayed: u64,
}

/// One drive at the moment of a scrape.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DriveSnapshot {
    /// Its directory.
    pub(crate) path: String,
    /// Its pool, its erasure set, and its index in the set.
    pub(crate) position: (u16, u16, u8),
    /// Whether it is being rebuilt.
    pub(crate) healing: bool,
    /// Whether it has no space for new objects.
    pub(crate) full: bool,
    /// Mean duration of the last minute's reads.
    pub(crate) read_latency: Duration,
    /// Mean duration of the last minute's log writes.
    pub(crate) write_latency: Duration,
    /// Writes that wait for the next log batch.
    pub(crate) queued_writes: u64,
    /// The code of the standard class on its set.
    pub(crate) geometry: Geometry,
    /// Whether it answers.
    pub(crate) online: bool,
    /// Size of its file system.
    pub(crate) total_bytes: u64,
    /// What is free there.
    pub(crate) free_bytes: u64,
    /// Files that can still be made there.
    pub(crate) free_inodes: u64,
    /// Operations that missed their deadline.
    pub(crate) timeouts: u64,
    /// Those, reads of its log or index that failed, and how often it had to be opened again.
    pub(crate) errors: u64,
    /// Batches written to its log, each with one sync.
    pub(crate) batches: u64,
    /// How often a drive took this seat while the server ran.
    pub(crate) reattachments: u64,
    /// Files and log blocks repaired from the drive's own redundancy.
    pub(crate) repairs: u64,
}

/// What repair has done on this node since its start, and what is left on all that live.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct HealSnapshot {
    /// Objects looked at, by recounts, by scrubs, and because a read or write noted them.
    pub(crate) scanned: u64,
    /// Copies of rows and shards written again.
    pub(crate) healed: u64,
    /// Objects that the last walks could not make whole.
    pub(crate) failed: u64,
    /// Versions of those that have too few good shards.
    pub(crate) lost: u64,
    /// Versions that are undecidable while drives are offline.
    pub(crate) undecidable: u64,
    /// Shards that were missing or damaged when they were read.
    pub(crate) bad_shards: u64,
    /// Versions that were re-encoded because their write lost a required drive.
    pub(crate) reencoded: u64,
    /// Scrubs that read everything to the end.
    pub(crate) scrubs: u64,
    /// Whether the last recounts found all whole, and nothing is known to be amiss since.
    pub(crate) complete: bool,
    /// How far the recount at hand is, or the last one.
    pub(crate) scan: ScanProgress,
}
