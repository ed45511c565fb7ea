//! Verifies that other drives have everything in a range of one drive's index, before that drive
//! discards the range as unreadable.
//!
//! All other positions must vote. The drive then leaves the read quorum, so a second drive of the
//! row cannot follow until the first has been rebuilt.

use std::ops::Bound;
use std::sync::Arc;

use drive::{IndexRange, RecordKey};
use quorum::DriveMask;
use types::{DriveNumber, RecordHeader, RecordKind, SlotMask};

use crate::heal::forward::heal_tracked;
use crate::list::union_scan::{KeyReplicas, UnionScan};
use crate::protocol::heal::HealDepth;
use crate::set::namespace::{Namespace, Partition};
use crate::set::rows::Row;

/// Returns whether the rows of a namespace can do without these ranges of a drive's index.
pub(crate) async fn is_redundant(
    namespace: &Arc<Namespace>,
    drive: DriveNumber,
    ranges: &[IndexRange],
) -> bool {
    let Some(slots) = slots_with_other_voters(namespace, drive) else {
        return false;
    };
    let part = namespace.part(slots);
    for range in ranges {
        if !is_range_redundant(&part, drive, range).await {
            return false;
        }
    }
    slots_with_other_voters(namespace, drive) == Some(slots)
}

fn other_positions(row: &Row, drive: DriveNumber) -> DriveMask {
    row.select(|_, member| member.number != drive)
}

/// Returns the slots that depend on a drive, if they have parity and all their other positions vote.
fn slots_with_other_voters(namespace: &Namespace, drive: DriveNumber) -> Option<SlotMask> {
    let has_parity = namespace.classes.read().standard.parity() > 0;
    let table = namespace.rows.table();
    let mut rows = table.rows.iter().filter(|(row, _)| row.depends_on(drive));
    rows.try_fold(SlotMask::default(), |all, (row, slots)| {
        let is_complete = other_positions(row, drive).without(row.voters()).is_empty();
        (has_parity && is_complete).then(|| all.or(*slots))
    })
}

async fn is_range_redundant(
    part: &Partition,
    drive: DriveNumber,
    (start, end): &IndexRange,
) -> bool {
    let [id, _] = part.namespace.id.as_u16().to_le_bytes();
    let key_of = |bound: &Bound<Vec<u8>>| match bound {
        Bound::Included(key) | Bound::Excluded(key) => Some(key.clone()),
        Bound::Unbounded => None,
    };
    // The first byte of an index key is its namespace, which scans take and return as zero.
    let position = match key_of(start).unwrap_or_default().split_first() {
        Some((first, _)) if *first > id => return true,
        Some((first, rest)) if *first == id => [&[0], rest].concat(),
        _ => Vec::new(),
    };
    let end = key_of(end);
    let mut union = UnionScan::of_positions(part, position, |row| other_positions(row, drive));
    while let Some(replicas) = union.next().await {
        let record_key = [&[id], replicas.record_key.get(1..).unwrap_or_default()].concat();
        if end.as_ref().is_some_and(|end| record_key > *end) {
            break;
        }
        if !is_key_redundant(&part.namespace, drive, &replicas).await {
            return false;
        }
    }
    part.slots.iter().all(|slot| {
        let others = other_positions(&part.namespace.rows.row(slot), drive);
        others.without(union.fully_scanned_drives(slot)).is_empty()
    })
}

async fn is_key_redundant(
    namespace: &Arc<Namespace>,
    drive: DriveNumber,
    replicas: &KeyReplicas,
) -> bool {
    let lacks_parity =
        |header: &RecordHeader| header.kind == RecordKind::Object && header.geometry.parity() == 0;
    let record_key = RecordKey::from_bytes(&replicas.record_key).map(Arc::new);
    let Some((record_key, slot)) = record_key.zip(replicas.slot) else {
        return false;
    };
    if replicas.headers().any(lacks_parity) {
        return false;
    }
    let set = namespace.set(slot);
    let report = heal_tracked(&set, &record_key, slot, HealDepth::Shards).await;
    let others = other_positions(&set.row(), drive);
    report.is_ok_and(|report| {
        !report.is_damaged() && report.stale_after.intersection(others).is_empty()
    })
}
