//! The health function.

use std::collections::{BTreeMap, BTreeSet};

use admin_types::info::{FaultTolerance, Tolerance};
use admin_types::standby::SiteRole;

use crate::cluster::{Cluster, NodeReport};
use crate::raft;
use crate::set::{SetHealth, WeakestObject};

/// Why writes through a node fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WriteBlocker {
    /// An operator froze the service.
    #[error("the service is frozen; run `sarsen admin service unfreeze`")]
    Frozen,
    /// This node's cluster state is too stale to authorize requests.
    #[error("this node is cut off from the cluster")]
    Isolated,
    /// An erasure set has too few writable drives.
    #[error("an erasure set has no write quorum")]
    NoWriteQuorum,
    /// An erasure set has too few drives with free space.
    #[error("too many drives of an erasure set are full")]
    DrivesFull,
    /// Raft cannot commit, so leases cannot be reassigned.
    #[error("the cluster state has no Raft quorum")]
    NoRaftQuorum,
    /// Uploads are encrypted by default, and the master key is unavailable.
    #[error("the default encryption key is unavailable")]
    KeyUnavailable,
    /// The standby of this site was promoted.
    #[error("this site was replaced when its standby was promoted")]
    Replaced,
    /// This site accepts only the writes of its primary.
    #[error("this site is a read-only standby")]
    Standby,
}

impl WriteBlocker {
    /// All causes, with their names in metrics.
    pub const NAMES: [(Self, &str); 8] = [
        (Self::Frozen, "frozen"),
        (Self::Isolated, "isolated"),
        (Self::NoWriteQuorum, "no_write_quorum"),
        (Self::DrivesFull, "drives_full"),
        (Self::NoRaftQuorum, "no_raft_quorum"),
        (Self::KeyUnavailable, "key_unavailable"),
        (Self::Replaced, "replaced"),
        (Self::Standby, "standby"),
    ];
}

/// Why objects may tolerate fewer node failures than [`Health::tolerance`] states.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Uncertainty {
    /// The usage counters have not been read since a node started.
    #[error("the parity of the stored objects has not been counted yet")]
    Parity,
    /// The list of under-replicated objects is incomplete for some slot.
    #[error("objects may lack shards until the heal scan has ended")]
    Shards,
}

/// The health of a deployment, as one node sees it. The default is that of a node without drives.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Health {
    /// The sets that may have keys, by the number with which MinIO's clients name their drives.
    pub sets: BTreeMap<u16, SetHealth>,
    /// How many more failures each kind of request tolerates.
    pub tolerance: FaultTolerance,
    /// Why that may be too high. Always `None` on a single node.
    pub uncertainty: Option<Uncertainty>,
    /// Whether clients should be sent to the observer.
    pub can_serve: bool,
    /// Whether the site is a replaced primary, which serves only root. The other fields describe
    /// what root can do there.
    pub is_replaced: bool,
    /// Whether every object is known to be readable through the observer.
    pub is_readable: bool,
    /// Why some or all writes through the observer fail. A fault takes precedence over the role of
    /// the site.
    pub write_blocker: Option<WriteBlocker>,
    /// Whether every position of every row is online and rebuilt.
    pub is_complete: bool,
    /// Whether a row has an online drive that is full or read-only.
    pub has_unwritable_drives: bool,
    /// The number of online drives on which any slot is being rebuilt.
    pub healing_drives: usize,
}

impl Health {
    /// Returns the worst values of all sets.
    pub fn weakest_set(&self) -> SetHealth {
        let sets = self.sets.values().copied();
        sets.reduce(SetHealth::intersect).unwrap_or_default()
    }

    /// Returns whether every key can be written through the observer.
    pub fn is_writable(&self) -> bool {
        self.write_blocker.is_none()
    }

    /// Returns whether something other than the role of the site prevents writes.
    pub fn has_write_fault(&self) -> bool {
        !matches!(
            self.write_blocker,
            None | Some(WriteBlocker::Replaced | WriteBlocker::Standby)
        )
    }
}

/// Returns the health of a deployment.
pub fn assess(cluster: &Cluster) -> Health {
    let (observer, reports) = (cluster.observer, || cluster.reports.values());
    let own = cluster.reports.get(&observer.node);
    let is_frozen = own.is_some_and(|report| report.is_frozen);
    let mut health = assess_rows(cluster);
    health.is_replaced = observer.site == SiteRole::Replaced;
    let weakest = health.weakest_set();

    let raft = raft::tolerance(cluster).filter(|_| !observer.is_stalled);
    let raft = raft.map(|tolerance| cluster.rows.omit_unlabeled(tolerance));
    let conditions = [
        (is_frozen, WriteBlocker::Frozen),
        (observer.is_isolated, WriteBlocker::Isolated),
        (raft.is_none(), WriteBlocker::NoRaftQuorum),
        (observer.lacks_key, WriteBlocker::KeyUnavailable),
        (health.is_replaced, WriteBlocker::Replaced),
        (observer.site == SiteRole::Standby, WriteBlocker::Standby),
    ];
    let mut blockers = conditions
        .into_iter()
        .filter_map(|(applies, blocker)| applies.then_some(blocker));
    health.write_blocker = health.write_blocker.or(blockers.next());

    let accepts_requests = !is_frozen && !observer.is_isolated;
    // Leaseholders keep committing objects without Raft.
    let has_leaseholders = raft.is_some() || (cluster.all_slots_leased && !observer.is_read_only);
    // The keys of a failed node are writable only after Raft has reassigned its leases.
    let reassignable = Tolerance {
        drives: usize::MAX,
        ..raft.unwrap_or(Tolerance {
            racks: Some(0),
            zones: Some(0),
            ..Tolerance::default()
        })
    };
    let write = weakest.write.map(|write| write.intersect(reassignable));
    health.tolerance = FaultTolerance {
        read: weakest.read.filter(|_| accepts_requests),
        write: write.filter(|_| accepts_requests && has_leaseholders && !observer.lacks_key),
        cluster_state: raft,
    };

    // With all drives, an object of any parity is readable.
    let is_certain = health.is_complete || own.is_some_and(|report| report.is_parity_known);
    health.is_readable = health.tolerance.read.is_some() && is_certain;
    // If all nodes are frozen, they must stay reachable for the request that ends it.
    health.can_serve &= !is_frozen || reports().all(|report| report.is_frozen);
    health.uncertainty = reports()
        .find_map(uncertainty)
        .filter(|_| cluster.voters.len() > 1);
    health
}

fn uncertainty(report: &NodeReport) -> Option<Uncertainty> {
    if report.is_parity_known {
        (report.unscanned_drives != Some(0)).then_some(Uncertainty::Shards)
    } else {
        Some(Uncertainty::Parity)
    }
}

/// Returns the part of the health that depends only on drives and objects.
fn assess_rows(cluster: &Cluster) -> Health {
    let rows = &cluster.rows;
    let reports = cluster.reports.values();
    let full = BTreeSet::from_iter(reports.flat_map(|report| report.full_drives.iter().copied()));
    let weakest = WeakestObject {
        parity: cluster.lowest_parity(),
        missing_shards: cluster.missing_shards(),
    };
    let mut health = Health {
        can_serve: true,
        is_complete: true,
        healing_drives: rows.count_healing(&cluster.drives),
        ..Health::default()
    };
    for row in rows.iter() {
        let positions = row.positions(&cluster.drives, &full);
        let mut set = row.health(positions, weakest);
        set.read = set.read.map(|read| rows.omit_unlabeled(read));
        set.write = set.write.map(|write| rows.omit_unlabeled(write));
        for number in &row.sets {
            let known = health.sets.entry(*number).or_insert(set);
            *known = known.intersect(set);
        }
        health.can_serve &= row.can_serve(positions);
        health.is_complete &= positions.voting.len() == row.geometry.drives();
        health.has_unwritable_drives |= positions.writable != positions.online;
        let with_space = || row.spare_writers(positions.writable_or_full, positions.voting);
        if set.write.is_none() && with_space().is_none() {
            health.write_blocker = Some(WriteBlocker::NoWriteQuorum);
        } else if set.write.is_none() {
            health.write_blocker.get_or_insert(WriteBlocker::DrivesFull);
        }
    }
    health
}
