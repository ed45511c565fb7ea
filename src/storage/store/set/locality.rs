//! Chooses the drives of a lookup so that it involves few other nodes (decision 0064).
//!
//! Any read quorum gives a correct result, so the choice affects only the cost. Tiny objects get
//! fewer data shards, so that a read quorum has all of their data.

use drive::{DriveRecord, DriveRecords, InlineFrames};
use quorum::DriveMask;
use types::{DataLocation, Geometry, RecordKind};

use crate::record::location::KeyLocation;
use crate::set::ErasureSet;

/// The largest stored size in bytes at which an object gets no more data shards than the read
/// quorum has drives: 8 KiB and an authentication tag. Such shards are about as large as the record
/// that accompanies each of them, so that fewer data shards cost little space.
const TINY_OBJECT_MAX: u64 = (8 << 10) + 16;

impl ErasureSet {
    /// Returns the geometry of a new object of `size` bytes, given that of its storage class.
    pub(crate) fn geometry_for_size(&self, geometry: Geometry, size: u64) -> Geometry {
        // Without parity, a record needs all drives, which more parity would silently change.
        let is_tiny = (1..=TINY_OBJECT_MAX).contains(&size) && geometry.parity() > 0;
        if is_tiny && !self.remote_drives().is_empty() {
            geometry.with_data_at_most(geometry.read_quorum())
        } else {
            geometry
        }
    }

    /// Returns the drives in the order in which a lookup queries them: local ones first, then node
    /// by node. Otherwise they are in shard order, which avoids reconstruction.
    pub(crate) fn lookup_order(&self, loc: &KeyLocation) -> Vec<usize> {
        let by_shard = loc.drives_in_shard_order(self.standard);
        let row = self.row();
        let Some(local) = row.local else {
            return by_shard;
        };
        let node_of = |drive_index: &usize| {
            let mut nodes = row.nodes.iter().copied();
            nodes.find(|node| node.contains(*drive_index))
        };
        let mut order = Vec::with_capacity(by_shard.len());
        let mut added = DriveMask::NONE;
        for node in std::iter::once(local).chain(by_shard.iter().filter_map(node_of)) {
            let new = node.without(added);
            if !new.is_empty() {
                order.extend(by_shard.iter().filter(|index| new.contains(**index)));
                added = added.union(new);
            }
        }
        order
    }

    /// Returns all drive indices, starting with those of this node.
    pub(crate) fn local_drives_first(&self) -> Vec<usize> {
        let local = self.row().local.unwrap_or(DriveMask::NONE);
        let remote = DriveMask::all(self.len()).without(local);
        local.iter().chain(remote.iter()).collect()
    }

    /// Returns the drives that are known to be on other nodes.
    pub(crate) fn remote_drives(&self) -> DriveMask {
        let all = DriveMask::all(self.len());
        all.without(self.row().local.unwrap_or(all))
    }

    /// Returns whether a drive is known to be on this node.
    pub(crate) fn is_local(&self, drive_index: usize) -> bool {
        self.row()
            .local
            .is_some_and(|local| local.contains(drive_index))
    }

    /// Returns how many drives a lookup needs if they all respond like one that returned `records`.
    pub(crate) fn drives_needed(&self, records: &DriveRecords, frames: InlineFrames) -> usize {
        let quorum = self.standard.read_quorum();
        match records.first() {
            None => quorum,
            // Only its copies on a write quorum prove that a recent write has committed.
            Some(DriveRecord {
                committed: false, ..
            }) => self.len(),
            Some(DriveRecord { header, .. })
                if frames == InlineFrames::All
                    && header.kind == RecordKind::Object
                    && header.location == DataLocation::Inline =>
            {
                quorum.max(header.geometry.data())
            }
            Some(_) => quorum,
        }
    }
}
