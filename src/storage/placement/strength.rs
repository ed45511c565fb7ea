//! Compares pools by the failures that they tolerate (decision 0036).

use std::collections::BTreeMap;
use std::fmt;

use types::{Geometry, NodeId};

/// The failures that an erasure set, or every set of a pool, tolerates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PoolStrength {
    drives: usize,
    nodes_for_reads: usize,
    nodes_for_writes: usize,
}

impl PoolStrength {
    /// Computes the strength of one set from the node of each of its drives.
    pub fn of_set(geometry: Geometry, nodes: impl Iterator<Item = NodeId>) -> Self {
        let counts = drives_per_node(nodes);
        let nodes_within = |drives: usize| {
            let fitting = counts.iter().scan(drives, |left, count| {
                *left = left.checked_sub(*count)?;
                Some(())
            });
            fitting.count()
        };
        let parity = geometry.parity();
        let spare_for_writes = geometry.drives() - geometry.write_quorum_min();
        Self {
            drives: parity,
            nodes_for_reads: nodes_within(parity),
            nodes_for_writes: nodes_within(parity.min(spare_for_writes)),
        }
    }

    /// Returns the failures that both tolerate.
    #[must_use]
    pub fn intersect(self, other: Self) -> Self {
        Self {
            drives: self.drives.min(other.drives),
            nodes_for_reads: self.nodes_for_reads.min(other.nodes_for_reads),
            nodes_for_writes: self.nodes_for_writes.min(other.nodes_for_writes),
        }
    }

    /// Whether `other` tolerates more failures of any kind. This can hold in both directions.
    pub fn is_weaker_than(self, other: Self) -> bool {
        self.intersect(other) != other
    }
}

impl fmt::Display for PoolStrength {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let drives = self.drives;
        let nodes = self.nodes_for_reads;
        write!(f, "{drives} drive and {nodes} node failures")?;
        if self.nodes_for_writes < nodes {
            write!(f, " ({} for writes)", self.nodes_for_writes)?;
        }
        Ok(())
    }
}

/// Counts the drives that each node has in a set, in descending order.
pub fn drives_per_node(nodes: impl Iterator<Item = NodeId>) -> Vec<usize> {
    let mut counts: BTreeMap<NodeId, usize> = BTreeMap::new();
    for node in nodes {
        *counts.entry(node).or_default() += 1;
    }
    let mut counts: Vec<usize> = counts.into_values().collect();
    counts.sort_unstable_by(|one, other| other.cmp(one));
    counts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::StorageClasses;

    #[test]
    fn pool_is_weaker_if_it_tolerates_fewer_failures_of_any_kind() {
        let strength = |(nodes, drives): (usize, usize)| {
            let classes =
                StorageClasses::for_node_layout(nodes * drives, drives, None, None).unwrap();
            let owners = (1..).take(nodes).map(NodeId::new).cycle();
            PoolStrength::of_set(classes.standard, owners.take(nodes * drives))
        };
        // Nodes and drives per node of the existing pool and of the new one.
        for (existing, new, is_weaker) in [
            ((1, 4), (1, 1), true),
            ((1, 1), (1, 4), false),
            ((1, 16), (1, 8), false),
            ((4, 4), (1, 16), true),
            ((4, 4), (2, 4), true),
            ((4, 4), (4, 1), true),
            ((4, 4), (3, 5), false),
            ((4, 4), (4, 4), false),
        ] {
            let found = strength(new).is_weaker_than(strength(existing));
            assert_eq!(found, is_weaker, "{existing:?} {new:?}");
        }
    }
}
