//! The layout of a deployment: which drives store each slot, and how that changes
//! (`docs/internals/layout.md`).
//!
//! A [`Layout`] is part of the cluster state. It has one [`Row`] of drives per slot, which is that
//! slot's erasure set. [`Layout::apply`] is its deterministic state machine, and enforces commit
//! rule 12. [`Layout::preview`] and [`Layout::plan_repair`] decide which positions move.
//!
//! Drives are named by their index in [`Layout::drives`].
//!
//! # Invariants
//!
//! [`Layout::check_invariants`] checks these, and reports a violation by its number. With debug
//! assertions, [`Layout::apply`] asserts that each change preserves them. Before bootstrap there
//! are no rows, and only the first two apply.
//!
//! 1. A removed drive is lost.
//! 2. The namespaces of the rows and the previous rows differ, and neither exceeds
//!    `last_namespace`, which is less than `NamespaceId::COUNT`.
//! 3. Each namespace has one row per slot, each row `width` positions, and there are between one
//!    and `Slot::COUNT` partitions.
//! 4. A row names only known drives, and gives each at most one part: it holds one position, is a
//!    source of one arrival, or is released. A drive thus never has shards of two positions of a
//!    slot, and never deletes data on which the slot depends.
//! 5. A row's membership index does not exceed its fence, nor its fence the epoch of the last Raft
//!    entry.
//! 6. The moves of a row can be carried out in order: each source then holds its position, and each
//!    target is a known drive that holds none.
//! 7. A transfer belongs to the first move. That position has no arrival, and the target has no
//!    other part in the row, so the copy goes to a drive without data of the slot.
//! 8. An arrival is at a position of the row, and has a source. A joining drive has exactly one.
//!    No source is merged before the rebuild begins, nor while it is merging.
//! 9. Previous rows have no moves and no arrivals.
//! 10. A relocation names only known slots and drives. Until it starts, all slots remain, no drive
//!     is given up, and it is not cancelled.
//!
//! A rejected change leaves the layout unchanged.

mod change;
mod duties;
mod invariants;
mod plan;
mod table;
#[cfg(test)]
mod tests;
mod width;
mod working_space;

pub use change::{Admission, Context, LayoutChange, LayoutError, RowRef, Schedule, Step};
pub use duties::{DriveHealth, NodeView};
pub use invariants::Violation;
pub use plan::{
    DriveFacts, Edits, Facts, Preview, PreviewError, RepairBlocker, RepairPolicy, Summary,
};
pub use table::{
    Arrival, ArrivalPhase, DriveEntry, DriveRole, Labels, Layout, Move, PositionState, Progress,
    Row, Transfer,
};
pub use width::{Previous, RelocationStats, WidthChange};
pub use working_space::{RECORD_BYTES, working_space};
