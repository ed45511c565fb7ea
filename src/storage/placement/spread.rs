//! The default erasure code for drives that are spread over nodes.

use types::{Geometry, NodeId};

use crate::groups::automatic_set_size;
use crate::parity::StorageClasses;
use crate::rows::drives_per_node;

/// What still works after the loss of any one node, from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodeSurvival {
    /// Objects can be lost.
    Nothing,
    /// All objects are readable.
    Reads,
    /// Each row also keeps its write quorum.
    Writes,
}

/// The number of drives on each node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeSpread(Vec<usize>);

impl NodeSpread {
    /// Counts the drives, given the node of each.
    pub fn new(nodes: impl IntoIterator<Item = NodeId>) -> Self {
        Self(drives_per_node(nodes.into_iter()))
    }

    /// Returns the width that one pattern for all of these drives would get.
    pub fn automatic_width(&self) -> u8 {
        let width = automatic_set_size(self.0.iter().sum(), Some(self.0.len()));
        u8::try_from(width).unwrap_or(u8::MAX)
    }

    /// Returns the most positions that a node has in an evenly spread row, or `None` if there are too
    /// few drives.
    pub fn positions_per_node(&self, width: u8) -> Option<usize> {
        let usable = |limit: &usize| self.0.iter().map(|count| count.min(limit)).sum::<usize>();
        (1..=width.into()).find(|limit| usable(limit) >= width.into())
    }

    /// Returns the default parity of rows of `width`.
    pub fn default_parity(&self, width: u8) -> u8 {
        let per_node = self.positions_per_node(width).unwrap_or(0);
        let classes = StorageClasses::for_node_layout(width.into(), per_node, None, None).ok();
        let parity = classes.and_then(|classes| u8::try_from(classes.standard.parity()).ok());
        parity.unwrap_or(0)
    }

    /// Returns what evenly spread rows with this code survive.
    pub fn survival(&self, width: u8, parity: u8) -> NodeSurvival {
        match self.positions_per_node(width) {
            Some(most) if most <= parity.into() && 2 * most < width.into() => NodeSurvival::Writes,
            Some(most) if most <= parity.into() => NodeSurvival::Reads,
            _ => NodeSurvival::Nothing,
        }
    }

    /// Returns the width whose default parity survives the most. Of several, that is `preferred`, or
    /// else the widest. Never returns `excluded`, unless it is preferred.
    pub fn safest_width(&self, preferred: u8, excluded: Option<u8>) -> u8 {
        let others = (2..).take(Geometry::DRIVES_MAX - 1);
        let widths = others.filter(|width| Some(*width) != excluded);
        let survival = |width: &u8| self.survival(*width, self.default_parity(*width));
        // The last of equal elements wins.
        let best = widths.chain([preferred]).max_by_key(survival);
        best.unwrap_or(preferred)
    }

    /// Returns how many equal drives' worth of objects fit into evenly spread rows, in thousandths.
    pub fn usable_permille(&self, width: u8, parity: u8) -> usize {
        let Some(per_node) = self.positions_per_node(width) else {
            return 0;
        };
        let (width, data) = (usize::from(width), usize::from(width - parity));
        // The largest nodes have at most their share of each row, and the others must hold the rest.
        let limits = (0..self.0.len()).filter_map(|largest| {
            let drives: usize = self.0[largest..].iter().sum();
            (1000 * data * drives).checked_div(width.checked_sub(largest * per_node)?)
        });
        limits.min().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection, prop_assert, prop_assert_eq, proptest};

    use super::*;

    fn spread(counts: &[usize]) -> NodeSpread {
        let nodes = (0..).zip(counts);
        NodeSpread::new(nodes.flat_map(|(node, count)| vec![NodeId::new(node); *count]))
    }

    #[test]
    fn default_code_keeps_the_automatic_width_if_that_survives_a_node() {
        let table: [(&[usize], u8, u8); 9] = [
            (&[1], 1, 0),
            (&[16], 16, 4),
            (&[6, 6], 12, 6),
            (&[7, 7], 14, 7),
            (&[8, 8], 16, 8),
            (&[3, 3, 3, 3], 12, 4),
            (&[4, 2], 4, 2),
            (&[4, 2, 2], 7, 3),
            (&[8, 1, 1], 3, 1),
        ];
        for (counts, width, parity) in table {
            let spread = spread(counts);
            let chosen = spread.safest_width(spread.automatic_width(), None);
            let code = (chosen, spread.default_parity(chosen));
            assert_eq!(code, (width, parity), "{counts:?}");
        }
    }

    #[test]
    fn small_nodes_limit_the_usable_space() {
        assert_eq!(spread(&[16]).usable_permille(16, 4), 12_000);
        assert_eq!(spread(&[16, 16]).usable_permille(14, 7), 16_000);
        assert_eq!(spread(&[16, 4]).usable_permille(8, 4), 4_000);
    }

    proptest! {
        #[test]
        fn any_nodes_get_a_code_that_survives_one(
            counts in collection::vec(1..40_usize, 2..20),
            preferred in 1..=16_u8,
        ) {
            let spread = spread(&counts);
            let width = spread.safest_width(preferred, None);
            let parity = spread.default_parity(width);
            let best = [NodeSurvival::Reads, NodeSurvival::Writes][usize::from(counts.len() > 2)];
            prop_assert_eq!(spread.survival(width, parity), best);
            prop_assert!(2 * parity <= width && usize::from(width) <= counts.iter().sum());
        }
    }
}
