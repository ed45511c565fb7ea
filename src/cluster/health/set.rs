//! The health of one row, from the quorum rules.

use admin_types::info::Tolerance;
use quorum::{DriveMask, WritePolicy};

use crate::rows::{DistinctRow, drives_to_read};

/// The health of an erasure set. If its drives are in several rows, each field has the worst value.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SetHealth {
    /// The online drives.
    pub online: usize,
    /// How many of them are being rebuilt.
    pub healing: usize,
    /// The drives that it takes to read the object with the least parity.
    pub read_quorum: usize,
    /// The drives for which the write of a `STANDARD` object waits.
    pub write_quorum: usize,
    /// How many more failures reads tolerate. `None` if some object is unreadable.
    pub read: Option<Tolerance>,
    /// How many more failures writes tolerate, apart from Raft. `None` if they fail.
    pub write: Option<Tolerance>,
}

impl SetHealth {
    /// Returns the worse value of each field.
    #[must_use]
    pub fn intersect(self, other: Self) -> Self {
        Self {
            online: self.online.min(other.online),
            healing: self.healing.max(other.healing),
            read_quorum: self.read_quorum.max(other.read_quorum),
            write_quorum: self.write_quorum.max(other.write_quorum),
            read: self.read.zip(other.read).map(|(a, b)| a.intersect(b)),
            write: self.write.zip(other.write).map(|(a, b)| a.intersect(b)),
        }
    }
}

/// The positions of a row, by what their drives can do.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Positions {
    /// Those that respond.
    pub(crate) online: DriveMask,
    /// Those that count toward the read quorum.
    pub(crate) voting: DriveMask,
    /// Those that accept objects.
    pub(crate) writable: DriveMask,
    /// Those that accept objects, or would if they had space.
    pub(crate) writable_or_full: DriveMask,
}

/// The weakest object that a row may store.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WeakestObject {
    pub(crate) parity: Option<usize>,
    /// Relative to a complete object of the `STANDARD` class.
    pub(crate) missing_shards: usize,
}

impl DistinctRow {
    pub(crate) fn health(&self, positions: Positions, weakest: WeakestObject) -> SetHealth {
        let Positions {
            online,
            voting,
            writable,
            ..
        } = positions;
        let geometry = self.geometry;
        let parity = weakest.parity.unwrap_or(geometry.parity());
        let read_quorum = drives_to_read(geometry).max(geometry.drives().saturating_sub(parity));
        let needed = read_quorum.max(geometry.data() + weakest.missing_shards);
        let policy = self.write_policy(writable);
        SetHealth {
            online: online.len(),
            healing: online.without(voting).len(),
            read_quorum,
            write_quorum: policy.quorum(policy.geometry(writable), writable),
            read: (voting.len().checked_sub(needed)).map(|spare| self.tolerance(spare, voting)),
            write: (self.spare_writers(writable, voting))
                .map(|spare| self.tolerance(spare, online)),
        }
    }

    /// Returns whether at least the `STANDARD` objects that are new or rebuilt can be read.
    pub(crate) fn can_serve(&self, positions: Positions) -> bool {
        positions.online.len() >= drives_to_read(self.geometry)
            && positions.voting.len() >= self.geometry.read_quorum()
    }

    /// Returns how many more drives may fail before writes do, which also read the previous version.
    pub(crate) fn spare_writers(&self, writable: DriveMask, voting: DriveMask) -> Option<usize> {
        // Failure domains raise the parity of a write, but never prevent it.
        let policy = WritePolicy {
            class: self.geometry,
            nodes: &[],
        };
        let counts = (1..=writable.len()).rev();
        let sufficient = counts.take_while(|count| policy.can_write(DriveMask::all(*count)));
        let spare_voters = voting.len().checked_sub(self.geometry.read_quorum())?;
        Some(sufficient.count().checked_sub(1)?.min(spare_voters))
    }

    /// Returns the policy for the largest kind of domain whose loss a write can survive.
    fn write_policy(&self, writable: DriveMask) -> WritePolicy<'_> {
        let class = self.geometry;
        let wide = self.wide_domains.iter();
        let [nodes, ..] = &self.domains;
        wide.map(|nodes| WritePolicy { class, nodes })
            .find(|policy| policy.can_write_safely(writable))
            .unwrap_or(WritePolicy { class, nodes })
    }

    /// Converts spare drives among `members` to spare nodes, racks and zones.
    pub(crate) fn tolerance(&self, drives: usize, members: DriveMask) -> Tolerance {
        let [nodes, racks, zones] = self.domains.each_ref().map(|domains| {
            let sizes = domains.iter().map(|mask| mask.intersection(members).len());
            domains_within(drives, sizes)
        });
        Tolerance {
            drives,
            nodes,
            racks: Some(racks),
            zones: Some(zones),
        }
    }
}

/// Returns how many domains of these sizes may fail, largest first, if `spare` members may.
pub(crate) fn domains_within(spare: usize, sizes: impl Iterator<Item = usize>) -> usize {
    let mut sizes = Vec::from_iter(sizes.filter(|size| *size > 0));
    sizes.sort_unstable();
    let failures = sizes.iter().rev().scan(spare, |spare, size| {
        *spare = spare.checked_sub(*size)?;
        Some(())
    });
    failures.count()
}
