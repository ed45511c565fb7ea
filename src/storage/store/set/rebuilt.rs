//! The positions that this process has rebuilt, and that wait to count toward quorum.

use std::sync::Arc;
use std::time::Duration;

use drive::{Drive, Status};
use layout::PositionState;
use tokio::time::Instant;
use types::{DriveId, Epoch, Slot};

use crate::set::member::Member;
use crate::set::namespace::Namespace;

/// How long an unreadable version may hold back a moved position before the rebuild is repeated. The
/// cause may have been another drive's outage, or the version may have been deleted since.
const UNREADABLE_RESULT_TTL: Duration = Duration::from_mins(5);

/// The state of a position to which the result of a rebuild applies.
#[derive(Clone)]
pub(crate) struct RebuiltPosition {
    pub(crate) slot: Slot,
    pub(crate) position: usize,
    pub(crate) member: Arc<Member>,
    pub(crate) membership: Epoch,
    /// Whether the slot has a version that could not be read.
    pub(crate) has_unreadable: bool,
    observed_at: Instant,
    id: DriveId,
    pub(crate) log_position: u64,
}

impl RebuiltPosition {
    pub(crate) fn key(&self) -> (Slot, usize) {
        (self.slot, self.position)
    }

    /// Returns whether the position is still in this state: its row has not changed, and its drive
    /// was neither replaced nor rolled back.
    pub(crate) fn applies_to(&self, current: &Self) -> bool {
        (self.membership, self.member.number, self.id)
            == (current.membership, current.member.number, current.id)
            && self.log_position <= current.log_position
    }
}

impl Namespace {
    /// Returns the current state of this node's positions that are rebuilding.
    pub(crate) fn rebuilding_positions(&self) -> Vec<RebuiltPosition> {
        let table = self.rows.table();
        let mut positions = Vec::new();
        for holder in table.holders().filter(|holder| holder.is_local) {
            let member = &holder.member;
            let slots = if member.status() == Status::Rebuilding {
                holder.slots
            } else {
                holder.arriving
            };
            if slots.is_empty() {
                continue;
            }
            let (id, log_position) = (member.identity().drive, member.log_positions().0);
            positions.extend(slots.iter().filter_map(|slot| {
                let row = table.row(slot);
                Some(RebuiltPosition {
                    slot,
                    position: row
                        .position_of(member.number)
                        .filter(|at| row.status(*at) == Status::Rebuilding)?,
                    member: Arc::clone(member),
                    membership: self.leaseholder.membership(slot),
                    has_unreadable: false,
                    observed_at: Instant::now(),
                    id,
                    log_position,
                })
            }));
        }
        positions
    }

    /// Splits [`Self::rebuilding_positions`] into the valid results of rebuilds, and the positions
    /// without one. Discards all other results.
    pub(crate) fn rebuild_status(&self) -> (Vec<RebuiltPosition>, Vec<RebuiltPosition>) {
        let mut rebuilt = self.rebuilt.lock();
        let mut known = std::mem::take(&mut *rebuilt);
        known.retain(|&(slot, position), result| {
            !result.has_unreadable
                || result.observed_at.elapsed() < UNREADABLE_RESULT_TTL
                || self.rows.row(slot).state(position) != PositionState::Rebuilding
        });
        let mut pending = Vec::new();
        for current in self.rebuilding_positions() {
            match known
                .remove(&current.key())
                .filter(|result| result.applies_to(&current))
            {
                Some(result) => drop(rebuilt.insert(result.key(), result)),
                None => pending.push(current),
            }
        }
        (rebuilt.values().cloned().collect(), pending)
    }
}
