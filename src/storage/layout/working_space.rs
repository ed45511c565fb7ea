//! The space that a change of width needs while it runs.
//!
//! All versions of a key are written to the new row before the old row frees any. A drive therefore
//! needs room for its shards of the largest key, beside the data before and after the change.

use std::collections::BTreeMap;

use quorum::{DriveMask, WritePolicy};
use types::{DriveNumber, Geometry};

use crate::plan::{Facts, PreviewError};
use crate::table::{Layout, Row};

/// The typical bytes of a version's record and index entry on one drive.
pub const RECORD_BYTES: u64 = 512;
/// The most free space that relocation never uses.
///
/// At any drive size, this floor is above the level at which a drive is full, and below the one at
/// which it compacts its log eagerly. Relocation thus never waits for space that garbage occupies.
const FLOOR_MAX: u64 = 192 << 20;
/// The most space above the floor that is left to clients.
const CLIENT_SPACE_MAX: u64 = 4 << 30;

/// Returns how many of a drive's `free` bytes the copies of relocating keys may take. The rest is
/// left to clients.
pub fn working_space(total: u64, free: u64) -> u64 {
    let usable = free.saturating_sub((total / 32).min(FLOOR_MAX));
    usable - (usable / 4).min(CLIENT_SPACE_MAX)
}

/// The bytes on one drive in the course of a relocation.
#[derive(Clone, Copy, Default)]
struct Demand {
    /// The shards that are already in the target rows.
    resident: u64,
    leaving: u64,
    arriving: u64,
    /// The tombstones that stay in the source rows until those are retired.
    tombstones: u64,
    /// The largest slot that arrives. No key is larger.
    largest: u64,
}

impl Demand {
    fn fits(self, capacity: u64) -> bool {
        // Keys move in the order of their names, so the fill changes evenly apart from one key.
        let after = self.arriving.saturating_add(self.tombstones);
        let others = self.leaving.saturating_add(after - self.largest);
        let fill = self.leaving.max(after).min(others);
        let free = capacity.saturating_sub(self.resident.saturating_add(fill));
        self.largest <= working_space(capacity, free)
    }
}

impl Facts {
    /// Returns the measurements after all data has been rewritten with another erasure code.
    pub fn recoded(&self, geometry: Geometry) -> Self {
        let recode = |bytes: &u64| {
            let records = self.record_bytes.min(*bytes);
            let data = (bytes - records).saturating_mul(self.geometry.data() as u64);
            (data / geometry.data() as u64).saturating_add(records)
        };
        Self {
            geometry,
            shard_bytes: self.shard_bytes.iter().map(recode).collect(),
            ..self.clone()
        }
    }
}

/// Checks that the data in `facts` can move from the `source` to the `target` rows, which have the
/// erasure code `geometry` and already store `resident_bytes` per position.
///
/// A drive without working space is no obstacle if the change frees space on it, and its rows can
/// be written without it. A full drive can thus grow into a set. Drives of unknown size are assumed
/// to have space.
pub(crate) fn check_working_space(
    [source, target]: [&[Row]; 2],
    geometry: Geometry,
    resident_bytes: &[u64],
    facts: &Facts,
) -> Result<(), PreviewError> {
    let mut demands = BTreeMap::<DriveNumber, Demand>::new();
    let mut update = |rows: &[Row], sizes: &[u64], add: &dyn Fn(&mut Demand, u64)| {
        for (row, bytes) in rows.iter().zip(sizes) {
            for drive in &row.drives {
                add(demands.entry(*drive).or_default(), *bytes);
            }
        }
    };
    let arriving = facts.recoded(geometry).shard_bytes;
    update(source, &facts.shard_bytes, &|demand, bytes| {
        demand.leaving = demand.leaving.saturating_add(bytes);
        demand.tombstones += facts.record_bytes.min(bytes);
    });
    update(target, &arriving, &|demand, bytes| {
        demand.arriving = demand.arriving.saturating_add(bytes);
        demand.largest = demand.largest.max(bytes);
    });
    update(target, resident_bytes, &|demand, bytes| {
        demand.resident = demand.resident.saturating_add(bytes);
    });
    // Only the drives without working space remain.
    demands.retain(|drive, demand| {
        let capacity = facts.drive(*drive).capacity;
        capacity > 0 && !demand.fits(capacity)
    });
    let policy = WritePolicy {
        class: geometry,
        nodes: &[],
    };
    for (row, _) in target.iter().zip(arriving).filter(|(_, bytes)| *bytes > 0) {
        let positions = row.drives.iter().enumerate();
        let roomy =
            positions.filter_map(|(at, drive)| (!demands.contains_key(drive)).then_some(at));
        let is_writable = policy.can_write(DriveMask::from_iter(roomy));
        for drive in &row.drives {
            if let Some(demand) = demands.get(drive)
                && (!is_writable || demand.arriving > demand.leaving)
            {
                return Err(PreviewError::NoWorkingSpace {
                    drive: *drive,
                    bytes: demand.largest,
                });
            }
        }
    }
    Ok(())
}

impl Layout {
    /// Checks that the keys in the new rows can return to the previous ones.
    ///
    /// `facts` has the sizes of the new rows alone. The previous rows have the erasure code
    /// `geometry`, and still store `remaining_bytes` per position.
    ///
    /// # Errors
    ///
    /// [`PreviewError::NoWorkingSpace`] names a drive that is too full.
    pub fn check_space_to_cancel(
        &self,
        facts: &Facts,
        geometry: Geometry,
        remaining_bytes: &[u64],
    ) -> Result<(), PreviewError> {
        self.previous.as_ref().map_or(Ok(()), |previous| {
            check_working_space(
                [&self.rows, &previous.rows],
                geometry,
                remaining_bytes,
                facts,
            )
        })
    }
}
