//! Plans the moves that fill drives in proportion to their size (decision 0102).
//!
//! Unlike the rest of this crate, the result may differ between releases, because it is stored.

use std::collections::BTreeSet;

use types::Geometry;

use crate::rows::{DomainLimits, DriveSpec, Row};

#[cfg(test)]
mod tests;

/// A position moves only if its source stays fuller than its target by this share of their space.
const MIN_GAIN: f64 = 0.002;

/// The current layout, and the hardware that it should use.
#[derive(Debug, Clone, Copy)]
pub struct PlanRequest<'a> {
    /// The erasure code. Its width is that of each row.
    pub geometry: Geometry,
    /// The limits for the new rows. The current rows may exceed them.
    pub limits: DomainLimits,
    /// All drives that the rows refer to, and any new ones.
    pub drives: &'a [DriveSpec],
    /// The current row of each slot. All positions are vacant in a new deployment.
    pub rows: &'a [Row],
    /// The bytes that each position of a slot stores.
    pub shard_bytes: &'a [u64],
    /// Whether positions also move only to even out the fill of the drives.
    pub balances: bool,
}

/// The change of one position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Move {
    /// The index of the row.
    pub slot: usize,
    /// The index within the row.
    pub position: usize,
    /// The drive that holds it now, or `None` if it is vacant.
    pub source: Option<usize>,
    /// The drive that receives it.
    pub target: usize,
}

/// The result of [`plan_layout`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// The rows after all moves.
    pub rows: Vec<Row>,
    /// The moves, starting with the rows that have the most vacant or inactive positions. A row that
    /// is within the limits stays so after each of its moves, if they are made in this order.
    pub moves: Vec<Move>,
    /// The bytes that the targets receive.
    pub moved_bytes: u64,
    /// The space that the new rows provide.
    pub capacity: Capacity,
}

/// The space of a layout when its first drive is full, if new objects spread evenly over the slots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Capacity {
    /// The bytes of objects, without parity.
    pub usable_bytes: u64,
    /// The bytes that are still free then, by drive. Zero for an inactive one.
    pub unusable_bytes: Vec<u64>,
}

/// The reason why no layout fits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    /// The request is inconsistent.
    #[error("the rows do not match the erasure code, the drives or the slot sizes")]
    Malformed,
    /// No row satisfies the limits.
    #[error("too few drives or failure domains remain; add hardware, or use a narrower code")]
    TooFewDrives,
    /// The drive with this index would receive more than it can hold.
    #[error("the stored data does not fit on the remaining drives; add drives, or delete objects")]
    NoSpace(usize),
}

/// Assigns the vacant positions, and those of inactive drives or beyond the limits. Then moves
/// positions from the fullest drives to the emptiest.
///
/// # Errors
///
/// See [`PlanError`].
pub fn plan_layout(request: &PlanRequest<'_>) -> Result<Plan, PlanError> {
    let is_malformed = |row: &Row| {
        let mut members = row.iter().flatten();
        row.len() != request.geometry.drives() || members.any(|at| *at >= request.drives.len())
    };
    if request.rows.len() != request.shard_bytes.len() || request.rows.iter().any(is_malformed) {
        return Err(PlanError::Malformed);
    }
    let mut planner = Planner::new(request);
    let mut slots = Vec::from_iter(0..request.rows.len());
    slots.sort_by_key(|slot| planner.members[*slot].len());
    for slot in &slots {
        planner.fill(*slot)?;
    }
    while request.balances && planner.balance() {}

    let mut rows = request.rows.to_vec();
    let mut moves = Vec::new();
    for slot in slots {
        let members = &planner.members[slot];
        while let Some(next) = next_move(request, slot, &rows[slot], members) {
            rows[slot][next.position] = Some(next.target);
            moves.push(next);
        }
    }
    let stored = stored_bytes(request, &rows);
    let overflows = |drive: &usize| stored[*drive].0 > request.drives[*drive].capacity;
    if let Some(drive) = moves.iter().map(|next| next.target).find(overflows) {
        return Err(PlanError::NoSpace(drive));
    }
    Ok(Plan {
        moved_bytes: moves
            .iter()
            .map(|next| request.shard_bytes[next.slot])
            .sum(),
        capacity: Capacity::of(&PlanRequest {
            rows: &rows,
            ..*request
        }),
        rows,
        moves,
    })
}

/// Returns the next move that brings `row` closer to having the `planned` drives.
fn next_move(request: &PlanRequest<'_>, slot: usize, row: &Row, planned: &[usize]) -> Option<Move> {
    let stays = |position: usize| {
        row[position].is_some_and(|drive| planned.contains(&drive))
            && !row[..position].contains(&row[position])
    };
    let mut leaving = Vec::from_iter((0..row.len()).filter(|position| !stays(*position)));
    leaving.sort_by_key(|at| row[*at].map(|drive| request.drives[drive].is_active));
    let position = *leaving.first()?;
    let others = || {
        let others = row.iter().enumerate().filter(|(at, _)| *at != position);
        others.filter_map(|(_, drive)| *drive)
    };
    let mut joining = planned.iter().filter(|drive| !row.contains(&Some(**drive)));
    let first = joining.clone().next()?;
    // One is allowed if the row is within the limits, because its domains are nested.
    let allowed = joining.find(|drive| request.limits.allows(request.drives, others(), **drive));
    Some(Move {
        slot,
        position,
        source: row[position],
        target: *allowed.unwrap_or(first),
    })
}

/// Returns the bytes and the number of positions on each drive.
fn stored_bytes(request: &PlanRequest<'_>, rows: &[Row]) -> Vec<(u64, u64)> {
    let mut stored = vec![(0u64, 0); request.drives.len()];
    for (row, bytes) in rows.iter().zip(request.shard_bytes) {
        for drive in row.iter().flatten() {
            stored[*drive] = (
                stored[*drive].0.saturating_add(*bytes),
                stored[*drive].1 + 1,
            );
        }
    }
    stored
}

impl Capacity {
    /// Returns the capacity of the request's current rows.
    ///
    /// # Panics
    ///
    /// If a row refers to a drive that is not in the request.
    pub fn of(request: &PlanRequest<'_>) -> Self {
        let stored = stored_bytes(request, request.rows);
        let free = (request.drives.iter().zip(&stored))
            .map(|(drive, (bytes, positions))| (drive.capacity.saturating_sub(*bytes), *positions));
        let growth = (free
            .clone()
            .filter_map(|(bytes, positions)| bytes.checked_div(positions)))
        .min()
        .unwrap_or(0);
        let shards = request.shard_bytes.iter();
        let shards = shards.fold(0u64, |sum, bytes| {
            sum.saturating_add(bytes.saturating_add(growth))
        });
        let unusable = free.zip(request.drives).map(|((bytes, positions), drive)| {
            u64::from(drive.is_active) * (bytes - positions * growth)
        });
        Self {
            usable_bytes: shards.saturating_mul(request.geometry.data() as u64),
            unusable_bytes: unusable.collect(),
        }
    }
}

/// The drives of each row, without their positions, while they are being chosen.
struct Planner<'a> {
    request: &'a PlanRequest<'a>,
    members: Vec<Vec<usize>>,
    /// The bytes of each position of a slot once all drives are full.
    weights: Vec<f64>,
    mean_weight: f64,
    /// The slots of each drive, and the sum of their weights.
    slots: Vec<BTreeSet<usize>>,
    loads: Vec<f64>,
    /// The usable drives, from the best target to the worst.
    targets: BTreeSet<(u64, u64, usize)>,
}

impl<'a> Planner<'a> {
    /// Starts with the positions that can stay.
    fn new(request: &'a PlanRequest<'a>) -> Self {
        let PlanRequest { drives, rows, .. } = *request;
        let usable = || (0..drives.len()).filter(|drive| drives[*drive].is_usable());
        let raw: f64 = usable().map(|drive| drives[drive].capacity as f64).sum();
        let slot_count = rows.len().max(1) as f64;
        let full = raw / slot_count / request.geometry.drives() as f64;
        let sizes = || request.shard_bytes.iter().map(|bytes| *bytes as f64);
        let mean_size = sizes().sum::<f64>() / slot_count;
        let growth = (full - mean_size).max(1.0);
        let mut planner = Self {
            request,
            members: vec![Vec::new(); rows.len()],
            weights: sizes().map(|size| size + growth).collect(),
            mean_weight: mean_size + growth,
            slots: vec![BTreeSet::new(); drives.len()],
            loads: vec![0.0; drives.len()],
            targets: BTreeSet::new(),
        };
        planner.targets = usable().map(|drive| planner.rank(drive)).collect();
        for (slot, row) in rows.iter().enumerate() {
            for drive in row.iter().flatten().copied() {
                if drives[drive].is_usable() && planner.allows(slot, None, drive) {
                    planner.set_member(slot, drive, true);
                }
            }
        }
        planner
    }

    /// Returns the fraction of a drive's capacity in use after `added` more bytes.
    fn fill_with(&self, drive: usize, added: f64) -> f64 {
        (self.loads[drive] + added).max(0.0) / self.request.drives[drive].capacity as f64
    }

    /// Orders drives by their fill with one more position. Ties are broken pseudo-randomly, so that
    /// each drive shares rows with many others, which all take part in its rebuild.
    fn rank(&self, drive: usize) -> (u64, u64, usize) {
        let fill = self.fill_with(drive, self.mean_weight).to_bits();
        (fill, scramble(drive, self.slots[drive].len()), drive)
    }

    fn allows(&self, slot: usize, leaving: Option<usize>, drive: usize) -> bool {
        let members = self.members[slot].iter().copied();
        let members = members.filter(|member| Some(*member) != leaving);
        (self.request.limits).allows(self.request.drives, members, drive)
    }

    fn set_member(&mut self, slot: usize, drive: usize, is_member: bool) {
        self.targets.remove(&self.rank(drive));
        if is_member {
            self.members[slot].push(drive);
            self.slots[drive].insert(slot);
            self.loads[drive] += self.weights[slot];
        } else {
            self.members[slot].retain(|member| *member != drive);
            self.slots[drive].remove(&slot);
            self.loads[drive] -= self.weights[slot];
        }
        self.targets.insert(self.rank(drive));
    }

    fn fill(&mut self, slot: usize) -> Result<(), PlanError> {
        while self.members[slot].len() < self.request.geometry.drives() {
            let mut targets = self.targets.iter().map(|(.., drive)| *drive);
            let target = targets.find(|drive| self.allows(slot, None, *drive));
            self.set_member(slot, target.ok_or(PlanError::TooFewDrives)?, true);
        }
        Ok(())
    }

    /// Relieves the fullest drive until none of its positions can move, then the next. Returns
    /// whether any position moved.
    fn balance(&mut self) -> bool {
        let key = |planner: &Self, drive| (planner.fill_with(drive, 0.0).to_bits(), drive);
        let drives = self.targets.iter().map(|(.., drive)| key(self, *drive));
        let mut sources = BTreeSet::from_iter(drives);
        let mut has_moved = false;
        while let Some((_, source)) = sources.pop_last() {
            let Some((slot, target)) = self.find_move(source) else {
                continue;
            };
            sources.remove(&key(self, target));
            self.set_member(slot, source, false);
            self.set_member(slot, target, true);
            sources.extend([key(self, source), key(self, target)]);
            has_moved = true;
        }
        has_moved
    }

    /// Returns a slot of `source`, and the emptiest drive that would hold it with less fill.
    fn find_move(&self, source: usize) -> Option<(usize, usize)> {
        let ceiling = self.fill_with(source, 0.0) - MIN_GAIN;
        let targets = self.targets.iter().map(|(.., drive)| *drive);
        let mut targets = targets.filter(|target| self.fill_with(*target, 0.0) < ceiling);
        let slots = &self.slots[source];
        let is_new = |slot: &usize| !self.request.rows[*slot].contains(&Some(source));
        targets.find_map(|target| {
            let is_possible = |slot: &usize| {
                self.fill_with(target, self.weights[*slot]) < ceiling
                    && self.allows(*slot, Some(source), target)
            };
            // A position that moves anyway costs nothing. Otherwise start at a pseudo-random slot.
            let start = scramble(source, slots.len()) as usize % self.members.len();
            let rotated = || slots.range(start..).chain(slots.range(..start)).copied();
            let mut candidates = rotated().filter(is_new).chain(rotated());
            Some((candidates.find(is_possible)?, target))
        })
    }
}

/// Mixes two numbers with the finalizer of SplitMix64.
fn scramble(high: usize, low: usize) -> u64 {
    let word = ((high as u64) << 32 ^ low as u64).wrapping_add(0x9e37_79b9_7f4a_7c15);
    let word = (word ^ word >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let word = (word ^ word >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ word >> 31
}
