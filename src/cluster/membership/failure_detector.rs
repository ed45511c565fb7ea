//! A failure detector based on heartbeat timeouts.
//!
//! Time is counted in ticks of this process instead of read from a clock, so a local stall does not
//! make other nodes look dead.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use types::{NodeId, StartId};

/// Number of ticks without a new heartbeat after which a process is considered dead.
pub(crate) const MISSED_TICKS_MAX: u32 = 10;
/// Number of ticks without a new heartbeat after which it is late.
const LATE_TICKS: u32 = 3;

#[derive(Debug, Clone, Copy)]
struct ProcessState {
    heartbeat: u64,
    /// Ticks since the heartbeat last advanced. `None` if it never has: peers may still be
    /// gossiping about a dead process.
    missed_ticks: Option<u32>,
    /// Higher for processes that were discovered later.
    discovery_order: u64,
}

/// Tracks the heartbeats of all gossiped processes.
#[derive(Debug, Default)]
pub(crate) struct FailureDetector {
    states: BTreeMap<(NodeId, StartId), ProcessState>,
    discovered: u64,
}

impl FailureDetector {
    /// Advances by one tick. Processes that are missing from `heartbeats` are dropped.
    pub(crate) fn tick(&mut self, heartbeats: &BTreeMap<(NodeId, StartId), u64>) {
        self.states
            .retain(|process, _| heartbeats.contains_key(process));
        for (process, heartbeat) in heartbeats {
            let next = self.discovered + 1;
            let state = self.states.entry(*process).or_insert_with(|| {
                self.discovered = next;
                ProcessState {
                    heartbeat: *heartbeat,
                    missed_ticks: None,
                    discovery_order: next,
                }
            });
            if *heartbeat > state.heartbeat {
                state.heartbeat = *heartbeat;
                state.missed_ticks = Some(0);
            } else {
                state.missed_ticks = state.missed_ticks.map(|ticks| ticks.saturating_add(1));
            }
        }
    }

    /// Returns whether a process of `node` has sent a heartbeat within the usual interval.
    pub(crate) fn is_on_time(&self, node: NodeId) -> bool {
        let incarnations = (node, StartId::new(0))..=(node, StartId::new(u64::MAX));
        let mut states = self.states.range(incarnations);
        states.any(|(_, state)| state.missed_ticks.is_some_and(|ticks| ticks < LATE_TICKS))
    }

    /// Returns each node's current process, and whether it is alive. After a restart, that is the
    /// process with the most recent heartbeat; on a tie, the one discovered later.
    pub(crate) fn current_processes(&self) -> BTreeMap<NodeId, (StartId, bool)> {
        let nodes: BTreeSet<NodeId> = self.states.keys().map(|(node, _)| *node).collect();
        let last = |node: NodeId| {
            let incarnations = (node, StartId::new(0))..=(node, StartId::new(u64::MAX));
            let rank = |state: &ProcessState| {
                (
                    state.missed_ticks.unwrap_or(u32::MAX),
                    Reverse(state.discovery_order),
                )
            };
            let last = self
                .states
                .range(incarnations)
                .min_by_key(|(_, state)| rank(state));
            last.map(|((_, incarnation), state)| (node, (*incarnation, is_alive(state))))
        };
        nodes.into_iter().filter_map(last).collect()
    }
}

fn is_alive(state: &ProcessState) -> bool {
    state
        .missed_ticks
        .is_some_and(|ticks| ticks < MISSED_TICKS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ticks with `(incarnation, heartbeat)` pairs of node 1, and returns its current process.
    fn tick(detector: &mut FailureDetector, incarnations: &[(u64, u64)]) -> Option<(u64, bool)> {
        let process = |incarnation| (NodeId::new(1), StartId::new(incarnation));
        let heartbeats = incarnations
            .iter()
            .map(|(incarnation, heartbeat)| (process(*incarnation), *heartbeat));
        detector.tick(&heartbeats.collect());
        let (incarnation, alive) = *detector.current_processes().get(&NodeId::new(1))?;
        Some((incarnation.as_u64(), alive))
    }

    #[test]
    fn node_is_alive_while_heartbeat_advances() {
        let mut detector = FailureDetector::default();
        assert_eq!(
            tick(&mut detector, &[(5, 100)]),
            Some((5, false)),
            "one heartbeat may be stale"
        );
        assert_eq!(tick(&mut detector, &[(5, 101)]), Some((5, true)));
        for _ in 1..MISSED_TICKS_MAX {
            assert_eq!(tick(&mut detector, &[(5, 101)]), Some((5, true)));
        }
        assert_eq!(tick(&mut detector, &[(5, 101)]), Some((5, false)));
        assert_eq!(tick(&mut detector, &[(5, 102)]), Some((5, true)));
        assert_eq!(tick(&mut detector, &[]), None);
    }

    #[test]
    fn restarted_process_replaces_old_one_immediately() {
        let mut detector = FailureDetector::default();
        tick(&mut detector, &[(9, 100)]);
        assert_eq!(tick(&mut detector, &[(9, 101)]), Some((9, true)));
        assert_eq!(tick(&mut detector, &[(2, 1), (9, 102)]), Some((9, true)));
        assert_eq!(
            tick(&mut detector, &[(2, 2), (9, 103)]),
            Some((2, true)),
            "a delayed heartbeat of the old process must not win"
        );
        assert_eq!(tick(&mut detector, &[(2, 3), (9, 103)]), Some((2, true)));
        for _ in 0..MISSED_TICKS_MAX {
            tick(&mut detector, &[(2, 3), (9, 103)]);
        }
        assert_eq!(tick(&mut detector, &[(2, 3), (9, 103)]), Some((2, false)));
    }
}
