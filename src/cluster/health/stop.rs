//! Whether a deployment can do without one of its nodes.

use types::NodeId;

use crate::assessment::{Uncertainty, WriteBlocker, assess};
use crate::cluster::{Cluster, DriveState, NodeReport};

/// Why a node must not stop now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum StopBlocker {
    /// Too few voters would remain.
    #[error("Raft would lose its majority")]
    Raft,
    /// Too few shards of some object would remain.
    #[error("some objects would be unreadable")]
    Reads,
    /// Too few writable drives would remain.
    #[error("an erasure set would have no write quorum")]
    Writes,
    /// A report is incomplete.
    #[error(transparent)]
    Uncertain(Uncertainty),
    /// Another node, which may reach fewer drives, has not confirmed the stop.
    #[error("another node depends on this one, or did not respond")]
    Unconfirmed,
}

/// Why a cluster cannot spare a node even when all of its hardware works.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NodeRisk {
    /// One of two nodes is no majority.
    #[error(
        "a two-node cluster tolerates no node failure: writes stop while either node is down, and \
         the other node serves only reads; use three or more nodes"
    )]
    TwoNodes,
    /// A node has too many drives of a row.
    #[error(
        "this layout tolerates no node failure; raise the parity or add nodes, and see `sarsen \
         admin layout plan`"
    )]
    Layout,
    /// The rows tolerate a node failure, but objects with this parity do not.
    #[error(
        "objects that are stored with EC:{0} tolerate no node failure; raise the parity of their \
         storage class, and run `sarsen admin parity apply`"
    )]
    StoredParity(usize),
}

impl Cluster {
    /// Returns why the observer could not read and write everything without `node`, as far as the
    /// reports show. Drained nodes, and those without a report, count as stopped.
    pub fn stop_blocker(&self, node: NodeId) -> Option<StopBlocker> {
        let mut rest = self.clone().without_nodes(|other| {
            other == node
                || self.drained_nodes.contains(&other)
                || !self.reports.contains_key(&other)
        });
        let now = assess(self);
        // A deployment that is already full must allow the rolling restart that adds capacity.
        if now.write_blocker == Some(WriteBlocker::DrivesFull) {
            rest.assume_writable(&[DriveState::Full]);
        }
        // The exact drives of tracked objects are for their leaseholders to check.
        for report in rest.reports.values_mut() {
            report.missing_shards = 0;
        }
        let after = assess(&rest);
        let weakest = after.weakest_set();
        let unscanned = self.reports.values().try_fold(0, |most: usize, report| {
            Some(most.max(report.unscanned_drives?))
        });
        // The slots of a stopped process have no report.
        let unscanned = unscanned.filter(|_| self.all_slots_leased);
        match (after.tolerance.cluster_state, weakest.read, weakest.write) {
            (None, ..) => Some(StopBlocker::Raft),
            (_, None, _) => Some(StopBlocker::Reads),
            (.., None) => Some(StopBlocker::Writes),
            _ if self.reports.values().any(|report| !report.is_parity_known) => {
                Some(StopBlocker::Uncertain(Uncertainty::Parity))
            }
            (_, Some(read), _) => unscanned
                .is_none_or(|drives| drives > read.drives)
                .then_some(StopBlocker::Uncertain(Uncertainty::Shards)),
        }
    }

    /// Returns whether enough drives would remain without `node` for complete `STANDARD` objects.
    /// Only then does it help to delay its shutdown for healing.
    ///
    /// Read-only drives count as available: they may belong to other stopping nodes, which must not
    /// wait for each other.
    pub fn has_drives_without(&self, node: NodeId) -> bool {
        let mut rest = self.clone().without_nodes(|other| other == node);
        rest.assume_writable(&[DriveState::Full, DriveState::ReadOnly]);
        rest.reports.clear();
        let weakest = assess(&rest).weakest_set();
        weakest.read.is_some() && weakest.write.is_some()
    }

    /// Returns why a deployment of this many `nodes` never tolerates the failure of one, unless it
    /// is a single node.
    pub fn node_risk(&self, nodes: usize) -> Option<NodeRisk> {
        let mut nominal = self.nominal();
        let empty = assess(&nominal).tolerance;
        let report = NodeReport {
            lowest_parity: self.lowest_parity(),
            ..NodeReport::healthy()
        };
        nominal.reports.insert(nominal.observer.node, report);
        let stored = assess(&nominal).tolerance;
        match (nodes, empty.read?.nodes, empty.write?.nodes) {
            (..=1, ..) => None,
            (2, 1.., 0) => Some(NodeRisk::TwoNodes),
            (_, 0, _) | (.., 0) => Some(NodeRisk::Layout),
            _ if stored.read?.nodes == 0 => self.lowest_parity().map(NodeRisk::StoredParity),
            _ => None,
        }
    }

    fn assume_writable(&mut self, states: &[DriveState]) {
        for state in self
            .drives
            .iter_mut()
            .filter(|state| states.contains(state))
        {
            *state = DriveState::Online;
        }
        for report in self.reports.values_mut() {
            report.full_drives.clear();
        }
    }
}
