//! The input of the health function: the deployment as one node sees it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use admin_types::standby::SiteRole;
use serde::{Deserialize, Serialize};
use types::{DriveNumber, NodeId};

use crate::rows::LayoutRows;

/// What only a node itself knows about the health of the deployment. The default knows nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeReport {
    /// Whether it has too few writable drives to act as a Raft voter.
    pub lacks_raft_log: bool,
    /// Whether it holds back S3 requests.
    pub is_frozen: bool,
    /// Its drives that are being rebuilt and are also full, which their state does not show.
    pub full_drives: Vec<DriveNumber>,
    /// The most shards that an object in its slots is known to lack. Extra parity offsets them.
    pub missing_shards: usize,
    /// The most drives of a row on which objects may lack shards without being tracked. `None` until
    /// a heal scan of all its slots has ended.
    pub unscanned_drives: Option<usize>,
    /// The lowest parity of the objects and parts that it knows of.
    pub lowest_parity: Option<usize>,
    /// Whether [`Self::lowest_parity`] covers everything on its drives.
    pub is_parity_known: bool,
}

impl NodeReport {
    /// Returns the report of a node that has verified its objects, and found no fault.
    pub fn healthy() -> Self {
        Self {
            unscanned_drives: Some(0),
            is_parity_known: true,
            ..Self::default()
        }
    }
}

/// The state of a drive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DriveState {
    /// It serves reads and writes.
    Online,
    /// It accepts writes, but may lack any shard.
    Rebuilding,
    /// It serves reads and deletes, but has no space for objects.
    Full,
    /// It serves only reads.
    ReadOnly,
    /// It has failed, or is unreachable.
    Offline,
}

/// The conditions of the node that assesses the deployment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Observer {
    /// Its ID.
    pub node: NodeId,
    /// Whether its cluster state is too stale to authorize requests.
    pub is_isolated: bool,
    /// Whether it cannot commit changes of the cluster state.
    pub is_stalled: bool,
    /// Whether it has started without a Raft quorum, and rejects all changes.
    pub is_read_only: bool,
    /// Whether uploads need a master key that is unavailable.
    pub lacks_key: bool,
    /// The role of its site.
    pub site: SiteRole,
}

/// A deployment, as one node sees it.
#[derive(Debug, Clone)]
pub struct Cluster {
    /// The rows of the layout.
    pub rows: Arc<LayoutRows>,
    /// The state of each drive, by number. A drive beyond the end is offline.
    pub drives: Vec<DriveState>,
    /// The reports of the live nodes, including the observer.
    pub reports: BTreeMap<NodeId, NodeReport>,
    /// The Raft voters.
    pub voters: BTreeSet<NodeId>,
    /// The drives that store the Raft log.
    pub raft_drives: Vec<DriveNumber>,
    /// The nodes that an operator has drained, and may stop at any time.
    pub drained_nodes: BTreeSet<NodeId>,
    /// Whether every slot is leased to a live process.
    pub all_slots_leased: bool,
    /// The node whose view this is.
    pub observer: Observer,
}

impl Cluster {
    /// Returns a deployment without faults, in which all nodes vote.
    pub fn healthy(rows: Arc<LayoutRows>) -> Self {
        let drives = Vec::from_iter(DriveNumber::all().take(rows.drive_count()));
        let nodes = BTreeSet::from_iter(drives.iter().map(|drive| rows.node_of(*drive)));
        Self {
            drives: vec![DriveState::Online; drives.len()],
            reports: nodes
                .iter()
                .map(|node| (*node, NodeReport::healthy()))
                .collect(),
            observer: Observer {
                node: nodes.first().copied().unwrap_or(NodeId::NONE),
                ..Observer::default()
            },
            voters: nodes,
            raft_drives: drives,
            drained_nodes: BTreeSet::new(),
            all_slots_leased: true,
            rows,
        }
    }

    /// Returns this deployment with all hardware working, all moves finished and no objects.
    #[must_use]
    pub fn nominal(&self) -> Self {
        Self {
            voters: self.voters.clone(),
            raft_drives: self.raft_drives.clone(),
            ..Self::healthy(Arc::new(self.rows.completed()))
        }
    }

    /// Returns this deployment after the failure of the selected drives.
    #[must_use]
    pub fn without_drives(mut self, is_failed: impl Fn(DriveNumber) -> bool) -> Self {
        for (drive, state) in DriveNumber::all().zip(&mut self.drives) {
            if is_failed(drive) {
                *state = DriveState::Offline;
            }
        }
        self
    }

    /// Returns this deployment after the selected nodes have stopped. What they have reported about
    /// the objects remains true.
    #[must_use]
    pub fn without_nodes(mut self, is_stopped: impl Fn(NodeId) -> bool) -> Self {
        for (node, report) in &mut self.reports {
            if is_stopped(*node) {
                report.lacks_raft_log = true;
                self.all_slots_leased = false;
            }
        }
        let rows = Arc::clone(&self.rows);
        self.without_drives(|drive| is_stopped(rows.node_of(drive)))
    }

    /// Returns the lowest parity of any object or part that a live node knows of.
    pub fn lowest_parity(&self) -> Option<usize> {
        let reports = self.reports.values();
        reports.filter_map(|report| report.lowest_parity).min()
    }

    /// Returns that parity if it is below the `STANDARD` parity of all rows.
    pub fn reduced_parity(&self) -> Option<usize> {
        self.lowest_parity()
            .filter(|lowest| *lowest < self.rows.lowest_parity())
    }

    /// Returns the most shards that an object is known to lack.
    pub fn missing_shards(&self) -> usize {
        let counts = self.reports.values().map(|report| report.missing_shards);
        counts.max().unwrap_or(0)
    }

    pub(crate) fn drive(&self, drive: DriveNumber) -> DriveState {
        state_of(&self.drives, drive)
    }
}

pub(crate) fn state_of(drives: &[DriveState], drive: DriveNumber) -> DriveState {
    let state = drives.get(drive.index());
    state.copied().unwrap_or(DriveState::Offline)
}
