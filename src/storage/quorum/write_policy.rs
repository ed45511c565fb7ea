//! Chooses the geometry and write set of a record so that it survives the loss of a node.
//!
//! Let f be the largest number of the write set's drives on one node, and W = k + f. After the
//! loss of a node, either k copies remain and rule 3b completes the record, or fewer than k + f
//! ever existed and rule 3c skips it. No record is undecidable (decision 0032).

use types::{Geometry, RecordHeader, WriteSet};

use crate::drive_mask::DriveMask;
use crate::mutants::{ProtocolRule, is_rule_disabled};

/// The quorum rules for new records of one storage class on one erasure set.
#[derive(Debug, Clone, Copy)]
pub struct WritePolicy<'a> {
    /// The geometry of the storage class with all drives online.
    pub class: Geometry,
    /// The set's drives, grouped by node.
    pub nodes: &'a [DriveMask],
}

impl WritePolicy<'_> {
    /// Returns the geometry for a new object that is written to the `healthy` drives.
    pub fn geometry(&self, healthy: DriveMask) -> Geometry {
        let degraded = self.class.degraded(self.class.drives() - healthy.len());
        match self.node_margin(healthy) {
            Some(margin) => degraded.with_data_at_most(healthy.len() - margin),
            None => degraded,
        }
    }

    /// Returns how many of the `healthy` drives must store a record with this geometry.
    ///
    /// If that exceeds their number, the object must be re-encoded with [`Self::geometry`].
    pub fn quorum(&self, geometry: Geometry, healthy: DriveMask) -> usize {
        let margin = self.node_margin(healthy).unwrap_or(0);
        geometry.write_quorum().max(geometry.data() + margin)
    }

    /// Returns the write set for a record whose shards are available to the `ready` drives.
    pub fn write_set(&self, geometry: Geometry, healthy: DriveMask, ready: DriveMask) -> WriteSet {
        let excluded = DriveMask::all(geometry.drives()).without(healthy.intersection(ready));
        let quorum = self.quorum(geometry, healthy);
        let is_default = excluded.is_empty() && quorum == geometry.write_quorum();
        if is_default || is_rule_disabled(ProtocolRule::QuorumCoversNode) {
            return WriteSet::Any;
        }
        WriteSet::Members {
            excluded: excluded.bits(),
            quorum: u8::try_from(quorum).unwrap_or(u8::MAX),
        }
    }

    /// Returns whether the `healthy` drives can commit a new object.
    pub fn can_write(&self, healthy: DriveMask) -> bool {
        healthy.len() >= self.quorum(self.geometry(healthy), healthy)
    }

    /// Returns whether such an object also survives every node loss that the class tolerates.
    pub fn can_write_safely(&self, healthy: DriveMask) -> bool {
        self.can_write(healthy) && self.node_margin(healthy).is_some()
    }

    /// Returns f, or `None` if no geometry is readable from the drives that would remain.
    ///
    /// A node with more drives than the class has parity does not count: no quorum protects
    /// against its loss. The geometry's own quorum still covers one drive.
    fn node_margin(&self, healthy: DriveMask) -> Option<usize> {
        let is_tolerated = |node: &&DriveMask| {
            node.len() <= self.class.parity() && !is_rule_disabled(ProtocolRule::QuorumCoversNode)
        };
        let tolerated = self.nodes.iter().filter(is_tolerated);
        let margin = tolerated.map(|node| node.intersection(healthy).len()).max();
        let margin = margin.unwrap_or(0);
        (healthy.len() >= margin + self.class.data_min()).then_some(margin)
    }
}

/// Returns the drives whose copies count toward the write quorum of a record.
pub(crate) fn members(header: &RecordHeader) -> DriveMask {
    let all = DriveMask::from_bits(u16::MAX);
    match header.write_set {
        WriteSet::Members { excluded, .. } if header.adds_shards() => {
            all.without(DriveMask::from_bits(excluded))
        }
        _ => all,
    }
}

/// Returns whether copies on these drives commit the record.
pub fn is_write_quorum(header: &RecordHeader, copies: DriveMask) -> bool {
    copies.intersection(members(header)).len() >= header.write_quorum()
}
