//! Detects clock skew between nodes.
//!
//! The order of writes does not depend on clocks, but request signatures, retention and the expiry
//! of multipart uploads do.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use membership::{Member, Membership};
use server_host::clock_ms;
use store::ClusterClock;
use types::{NodeId, Timestamp};

/// Beyond this skew, a signed request that one node accepts is rejected by another.
pub(crate) const CLOCK_SKEW_MAX: Duration = Duration::from_secs(15 * 60);

/// Tracks the clocks that peers report, so that each change in skew is logged once.
#[derive(Default)]
pub(crate) struct SkewMonitor {
    peers: BTreeMap<NodeId, PeerClock>,
}

#[derive(Default)]
struct PeerClock {
    reported_ms: u64,
    is_skewed: bool,
}

/// A peer's clock crossed [`CLOCK_SKEW_MAX`].
#[derive(Debug, PartialEq, Eq)]
enum SkewChange {
    /// `ahead_s` is negative if the peer's clock is behind the local one.
    Exceeded {
        ahead_s: i128,
    },
    Resolved,
}

impl SkewMonitor {
    /// Compares the clocks of live peers with the local one and logs changes.
    pub(crate) fn check(&mut self, node_id: NodeId, members: &Membership) {
        // A starting node has not reported its clock yet.
        let has_reported = |member: &Member| member.node != node_id && member.status.clock_ms > 0;
        for member in members.live_members().filter(has_reported) {
            let change = self.observe(member.node, member.status.clock_ms, clock_ms());
            let peer = &member.status.address;
            match change {
                Some(SkewChange::Exceeded { ahead_s }) => tracing::error!(
                    peer,
                    ahead_s,
                    "peer's clock skew exceeds the limit; signed requests may be rejected until \
                     the clocks are synchronized"
                ),
                Some(SkewChange::Resolved) => tracing::info!(peer, "peer's clock is back in sync"),
                None => {}
            }
        }
    }

    /// Records a peer's clock. Returns the change if the skew crossed the limit in either
    /// direction. A repeated value is stale and is ignored.
    fn observe(&mut self, node: NodeId, reported_ms: u64, local_ms: u64) -> Option<SkewChange> {
        let clock = self.peers.entry(node).or_default();
        if clock.reported_ms == reported_ms {
            return None;
        }
        clock.reported_ms = reported_ms;
        let skew = Duration::from_millis(reported_ms.abs_diff(local_ms));
        let is_skewed = skew > CLOCK_SKEW_MAX;
        if std::mem::replace(&mut clock.is_skewed, is_skewed) == is_skewed {
            return None;
        }
        if !is_skewed {
            return Some(SkewChange::Resolved);
        }
        let ahead_s = (i128::from(reported_ms) - i128::from(local_ms)) / 1000;
        Some(SkewChange::Exceeded { ahead_s })
    }
}

/// Returns whether a majority of `nodes`, including this one, is within the skew limit of the local
/// clock.
pub fn clock_matches_majority(
    local_ms: u64,
    reported_ms: impl Iterator<Item = u64>,
    nodes: usize,
) -> bool {
    let near = reported_ms
        .filter(|reported| Duration::from_millis(reported.abs_diff(local_ms)) <= CLOCK_SKEW_MAX);
    let agreeing = 1 + near.count();
    agreeing > nodes / 2
}

/// The clock of a single-node deployment.
pub(crate) struct LocalClock;

impl ClusterClock for LocalClock {
    fn majority_time(&self) -> Option<Timestamp> {
        Some(Timestamp::from_millis(clock_ms()))
    }
}

/// Combines the local clock with those that peers report through gossip. Reports are a few seconds
/// old, so the result errs toward the past.
pub(crate) struct GossipClock {
    pub(crate) node_id: NodeId,
    pub(crate) members: Arc<Membership>,
    /// The number of configured nodes, including offline ones.
    pub(crate) nodes: usize,
}

impl ClusterClock for GossipClock {
    fn majority_time(&self) -> Option<Timestamp> {
        let members = self.members.live_members();
        let peers = members.filter(|it| it.node != self.node_id && it.status.clock_ms > 0);
        let clocks = peers.map(|it| it.status.clock_ms).chain([clock_ms()]);
        reached_by_majority(clocks.collect(), self.nodes).map(Timestamp::from_millis)
    }
}

/// Returns the latest time that the clocks of more than half of `nodes` have reached.
fn reached_by_majority(mut clocks_ms: Vec<u64>, nodes: usize) -> Option<u64> {
    clocks_ms.sort_unstable_by(|a, b| b.cmp(a));
    clocks_ms.get(nodes.max(clocks_ms.len()) / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_skew_once_until_resolved() {
        const HOUR: u64 = 3_600_000;
        let (mut clocks, node) = (SkewMonitor::default(), NodeId::new(2));
        let mut observe = |reported, local| clocks.observe(node, reported, local);
        let exceeded = |ahead_s| Some(SkewChange::Exceeded { ahead_s });
        assert_eq!(observe(9 * HOUR, 9 * HOUR + 3000), None);
        assert_eq!(observe(12 * HOUR, 9 * HOUR), exceeded(10_800));
        assert_eq!(
            observe(12 * HOUR + 1000, 9 * HOUR + 1000),
            None,
            "already reported"
        );
        assert_eq!(observe(12 * HOUR + 1000, 12 * HOUR), None, "stale value");
        assert_eq!(observe(13 * HOUR, 13 * HOUR), Some(SkewChange::Resolved));
        assert_eq!(observe(14 * HOUR, 16 * HOUR), exceeded(-7200));
    }

    #[test]
    fn minority_of_clocks_cannot_move_the_majority_time() {
        assert_eq!(reached_by_majority(vec![900, 10, 11, 12], 4), Some(11));
        assert_eq!(reached_by_majority(vec![900, 900, 11, 12], 4), Some(12));
        assert_eq!(reached_by_majority(vec![1, 10, 11, 12], 4), Some(10));
        assert_eq!(reached_by_majority(vec![900, 900], 4), None);
        assert_eq!(reached_by_majority(vec![7], 1), Some(7));
    }

    #[test]
    fn trusts_clock_only_if_majority_agrees() {
        const DAY: u64 = 86_400_000;
        let agree =
            |local, reported: &[u64]| clock_matches_majority(local, reported.iter().copied(), 4);
        assert!(agree(DAY, &[DAY - 900, DAY + 900, 2 * DAY]));
        assert!(!agree(2 * DAY, &[DAY, DAY, DAY]));
        assert!(!agree(2 * DAY, &[DAY, DAY, 2 * DAY]), "half of them");
        assert!(!agree(DAY, &[]), "no peer has reported");
    }
}
