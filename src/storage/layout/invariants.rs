//! Checks the invariants that the crate's documentation lists.

use types::{Epoch, NamespaceId, Slot};

use crate::table::{Arrival, ArrivalPhase, DriveEntry, DriveRole, Layout, Row};
use crate::width::Previous;

/// An invariant that a layout breaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Violation {
    /// Its number in the [list](crate#invariants).
    pub invariant: u8,
    /// The namespace and slot of the row, if it concerns one.
    pub row: Option<(NamespaceId, Slot)>,
}

/// Fails with the number of an invariant.
fn require(invariant: u8, holds: bool) -> Result<(), Violation> {
    holds.then_some(()).ok_or(Violation {
        invariant,
        row: None,
    })
}

impl Layout {
    /// Checks all [invariants](crate#invariants), given the epoch of the last Raft entry.
    ///
    /// # Errors
    ///
    /// The first violation that it finds.
    pub fn check_invariants(&self, epoch: Epoch) -> Result<(), Violation> {
        let is_lost_if_removed =
            |entry: &DriveEntry| entry.role != DriveRole::Removed || entry.is_lost;
        require(1, self.drives.iter().all(is_lost_if_removed))?;
        require(2, self.namespace <= self.last_namespace)?;
        require(2, self.last_namespace.is_valid())?;
        if self.rows.is_empty() && self.previous.is_none() {
            return Ok(());
        }
        let mut checker = RowChecker {
            epoch,
            has_part: vec![false; self.drives.len()],
        };
        checker.check_rows(self.namespace, &self.rows, self.width, self.partitions)?;
        let Some(previous) = &self.previous else {
            return Ok(());
        };
        let namespace = previous.namespace;
        require(
            2,
            namespace != self.namespace && namespace <= self.last_namespace,
        )?;
        checker.check_rows(
            namespace,
            &previous.rows,
            previous.width,
            previous.partitions,
        )?;
        self.check_relocation(previous)
    }

    fn check_relocation(&self, previous: &Previous) -> Result<(), Violation> {
        let is_frozen = |row: &Row| row.moves.is_empty() && row.arrivals.is_empty();
        require(9, previous.rows.iter().all(is_frozen))?;
        let (remaining, given_up) = (&previous.remaining, &previous.given_up);
        require(
            10,
            remaining
                .last()
                .is_none_or(|slot| slot.to_stored() < Slot::COUNT),
        )?;
        require(
            10,
            given_up.iter().all(|drive| self.drive(*drive).is_some()),
        )?;
        let is_untouched = remaining.len() == usize::from(Slot::COUNT)
            && given_up.is_empty()
            && !previous.is_cancelled;
        require(10, previous.is_started || is_untouched)
    }
}

struct RowChecker {
    epoch: Epoch,
    /// For each known drive, whether it has a part in the row that is being checked.
    has_part: Vec<bool>,
}

impl RowChecker {
    fn check_rows(
        &mut self,
        namespace: NamespaceId,
        rows: &[Row],
        width: u8,
        partitions: u16,
    ) -> Result<(), Violation> {
        require(3, rows.len() == usize::from(Slot::COUNT))?;
        require(3, (1..=Slot::COUNT).contains(&partitions))?;
        Slot::all().zip(rows).try_for_each(|(slot, row)| {
            self.check_row(row, width).map_err(|violation| Violation {
                row: Some((namespace, slot)),
                ..violation
            })
        })
    }

    fn check_row(&mut self, row: &Row, width: u8) -> Result<(), Violation> {
        require(3, row.drives.len() == usize::from(width))?;
        self.has_part.fill(false);
        let sources = (row.arrivals.values()).flat_map(|arrival| arrival.sources.keys());
        for drive in row.drives.iter().chain(sources).chain(row.released.keys()) {
            let has_part = self.has_part.get_mut(drive.index());
            require(
                4,
                has_part.is_some_and(|has_part| !std::mem::replace(has_part, true)),
            )?;
        }
        require(5, row.membership <= row.fence && row.fence <= self.epoch)?;
        require(6, row.moves.is_empty() || self.are_moves_possible(row))?;
        if row.transfer.is_some() {
            let is_valid = row.moves.first().is_some_and(|next| {
                !row.arrivals.contains_key(&next.position)
                    && self.has_part.get(next.target.index()) == Some(&false)
            });
            require(7, is_valid)?;
        }
        let mut arrivals = row.arrivals.iter();
        require(
            8,
            arrivals.all(|(position, arrival)| *position < width && has_valid_sources(arrival)),
        )
    }

    fn are_moves_possible(&self, row: &Row) -> bool {
        let mut drives = row.drives.clone();
        row.moves.iter().all(|next| {
            next.target.index() < self.has_part.len()
                && !drives.contains(&next.target)
                && (drives.get_mut(usize::from(next.position)))
                    .is_some_and(|drive| std::mem::replace(drive, next.target) == next.source)
        })
    }
}

fn has_valid_sources(arrival: &Arrival) -> bool {
    let sources = &arrival.sources;
    let is_any_merged = sources.values().any(|is_merged| *is_merged);
    match arrival.phase {
        ArrivalPhase::Joining => sources.len() == 1 && !is_any_merged,
        ArrivalPhase::Sealing => !sources.is_empty() && !is_any_merged,
        ArrivalPhase::Rebuilding => !sources.is_empty(),
        ArrivalPhase::Merging(source) => sources.get(&source) == Some(&false),
    }
}
