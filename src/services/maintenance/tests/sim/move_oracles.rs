//! The invariants of moves: copies are exact, and drives keep nothing of the slots that they left.

use std::collections::{BTreeMap, BTreeSet};

use drive::{Drive, MemoryDrive, QueueEntryId, RecordKey, Status};
use layout::{ArrivalPhase, Layout};
use types::{DriveNumber, ObjectKey, SequenceNumber, Slot, VersionId};

use crate::drives::describe_key;
use crate::oracles::scan_drive;
use crate::width;
use crate::world::{World, deployment};

/// Checks the copies that the newest Raft entry reports as complete, and tells each drive which
/// slots it is receiving.
pub(crate) fn observe_layout(world: &World, layout: &Layout, index: u64) {
    for bay in world.bays.iter().flatten() {
        bay.incoming.lock().clear();
    }
    for slot in world.contended_slots() {
        let slot = slot.in_namespace(layout.namespace);
        let row = &layout.rows[slot.index()];
        if layout.revision.as_u64() == index {
            tracing::debug!(at = ?world.net.elapsed(), index, "{slot:?}: {row:?}");
        }
        if let Some(next) = row.transfer.and(row.moves.first()) {
            world.bay(next.target).incoming.lock().insert(slot);
        }
        for (position, arrival) in &row.arrivals {
            if (arrival.phase, arrival.since.as_u64()) == (ArrivalPhase::Joining, index) {
                let source = *arrival.sources.keys().next().unwrap();
                compare_copy(world, slot, [source, row.drive_at(*position).unwrap()]);
            }
        }
    }
}

/// Reports a target that differs from its source. Returns `None` if they cannot be compared.
fn compare_copy(world: &World, slot: Slot, ends: [DriveNumber; 2]) -> Option<()> {
    let [source, target] = ends.map(|drive| {
        let drive =
            Some(world.bay(drive).drive()).filter(|drive| drive.status() == Status::Online)?;
        Some((newest_records(&drive, slot)?, queue_entries(&drive, slot)))
    });
    let (source, target) = (source?, target?);
    // Delivered entries are removed without a fence, so also from a vacated source.
    if source.0 != target.0 || !source.1.is_subset(&target.1) {
        world.net.report_violation(format!("the copy of {slot:?} between drives {ends:?} is not exact:\n    {source:?}\n    {target:?}"));
    }
    Some(())
}

/// Returns the newest record of each version. Drives drop the older ones at different times.
fn newest_records(
    drive: &MemoryDrive,
    slot: Slot,
) -> Option<BTreeMap<(RecordKey, VersionId), SequenceNumber>> {
    let mut records = scan_drive(drive)?;
    records.retain(|(record_key, _)| slot_of(record_key) == slot);
    records.sort_by_key(|(_, header)| header.seq);
    Some(
        records
            .into_iter()
            .map(|(record_key, header)| ((record_key, header.version), header.seq))
            .collect(),
    )
}

fn queue_entries(drive: &MemoryDrive, slot: Slot) -> BTreeSet<QueueEntryId> {
    drive
        .queue_entries()
        .into_iter()
        .filter(|id| id.change.slot == slot)
        .collect()
}

fn slot_of(record_key: &RecordKey) -> Slot {
    let key = ObjectKey::parse(str::from_utf8(record_key.key()).unwrap()).unwrap();
    placement::locate(deployment(), record_key.bucket(), &key)
        .slot
        .in_namespace(record_key.namespace())
}

/// Checks that drives have records and queue entries only of their own slots. The files of other
/// slots would then be orphans.
pub(crate) fn check_released(world: &World) -> Result<(), String> {
    let layout = world.layout();
    for (number, _) in layout.present_drives() {
        let drive = world.bay(number).drive();
        let records = scan_drive(&drive).into_iter().flatten();
        let records =
            records.map(|(record_key, _)| (slot_of(&record_key), describe_key(&record_key)));
        let entries = drive
            .queue_entries()
            .into_iter()
            .map(|id| (id.change.slot, format!("{id:?}")));
        if let Some(left) = records
            .chain(entries)
            .find(|(slot, _)| !layout.rows[slot.index()].drives.contains(&number))
        {
            return Err(format!(
                "the layout has settled, but drive {number} still has {left:?}"
            ));
        }
    }
    Ok(())
}

/// Lists the rows that have not settled.
pub(crate) fn describe_moves(world: &World) -> String {
    let layout = world.layout();
    let rows = layout
        .slots()
        .filter(|(_, row)| row.moves.len() + row.arrivals.len() + row.released.len() > 0);
    let rows = String::from_iter(rows.map(|(slot, row)| format!("\n    {slot:?}: {row:?}")));
    format!("\n    {}{rows}", width::describe(&layout))
}
