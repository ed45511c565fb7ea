//! Describes what a change of width waits for, each cause with its remedy. No I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};

use layout::Layout;
use server_node::local_node::LayoutReport;
use types::DriveNumber;

use super::plans::Drives;

/// Returns the state and remedy of each offline drive without which the previous rows cannot be
/// written. Draining such a drive does not help.
pub(crate) fn describe_missing_drives(
    layout: &Layout,
    drives: &Drives,
) -> BTreeMap<DriveNumber, &'static str> {
    let is_online = |drive: DriveNumber| drives.get(&drive).is_some_and(|drive| drive.online);
    let rows = layout.previous.iter().flat_map(|previous| &previous.rows);
    let gone = rows.filter(|row| row.voters(is_online).is_empty());
    let gone = BTreeSet::from_iter(gone.flat_map(|row| &row.drives));
    let describe = |drive: DriveNumber| {
        let condition = if gone.contains(&drive) {
            "is offline, and no other drive has the objects of the previous width; bring it back or, \
             if it is destroyed, give them up with `sarsen admin layout remove --force`"
        } else {
            "is offline, and writes and the change of width cannot continue without it; bring it \
             back, or replace it with an empty drive"
        };
        (drive, condition)
    };
    let needed = layout.drives_needed_by_previous_rows(is_online);
    needed.into_iter().map(describe).collect()
}

/// Returns the state and remedies of a full drive. It may hold no object yet, so that deleting objects
/// frees nothing.
pub(crate) fn describe_full_drive(layout: &Layout) -> &'static str {
    let previous = layout.previous.as_ref();
    if previous.is_some_and(|previous| previous.is_cancelled) {
        "is full; if the return to the previous width makes no progress, remove other files from its \
         file system, or delete objects or versions"
    } else {
        "is full; if the change of width makes no progress or writes fail, remove other files from \
         its file system, delete objects or versions, or return to the previous width with `sarsen \
         admin layout cancel`"
    }
}

/// Describes why the nodes could not rewrite some keys in their last pass.
pub(crate) fn describe_unmoved_keys(reports: &[LayoutReport], drives: &Drives) -> Vec<String> {
    let mut shortages = BTreeMap::<DriveNumber, u64>::new();
    for (drive, bytes) in reports.iter().flat_map(|report| &report.space_shortages) {
        let most = shortages.entry(*drive).or_default();
        *most = (*most).max(*bytes);
    }
    let shortages = shortages.into_iter().filter_map(|(drive, bytes)| {
        Some(format!(
            "drive {} has too little free space to rewrite a key whose versions need {} MiB on it, \
             and to leave room for clients; remove other files from its file system, delete objects \
             or versions, add drives and run `sarsen admin layout apply`, or cancel the change",
            drives.get(&drive)?.endpoint,
            bytes.div_ceil(1 << 20)
        ))
    });
    let errors = reports.iter().flat_map(|report| &report.relocation_error);
    let errors = BTreeSet::from_iter(errors).into_iter().map(|error| {
        format!(
            "some keys failed to be rewritten and are retried ({error}); the log names them under \
             `failed to relocate key`"
        )
    });
    shortages.chain(errors).collect()
}

#[cfg(test)]
mod tests {
    use admin_types::layout::LayoutDrive;
    use layout::Previous;
    use types::{NodeId, Slot};

    use super::*;

    /// Returns four drives, of which the first is offline.
    fn drives() -> Drives {
        let drive = |number| LayoutDrive {
            endpoint: format!("/d{number}"),
            online: number > 0,
            ..LayoutDrive::default()
        };
        (0..4)
            .map(|number| (DriveNumber::new(number), drive(number)))
            .collect()
    }

    #[test]
    fn remedy_for_an_offline_drive_depends_on_what_remains_of_the_previous_rows() {
        let remedy = |width: u8| {
            let mut layout = Layout::new(4, 2, [1; 4].map(NodeId::new));
            layout.drives[0].is_lost = true;
            layout.previous = Some(Previous {
                rows: Layout::new(width, width / 2, vec![NodeId::new(1); width.into()]).rows,
                remaining: [Slot::new(7)].into(),
                ..Previous::default()
            });
            describe_missing_drives(&layout, &drives()).remove(&DriveNumber::new(0))
        };
        assert!(remedy(1).unwrap().contains("remove --force"));
        assert!(remedy(2).unwrap().contains("replace it"));
        assert_eq!(remedy(3), None);
    }

    #[test]
    fn each_drive_is_named_once_with_its_largest_shortage() {
        let reports = [3, 5].map(|mib: u64| LayoutReport {
            space_shortages: [(DriveNumber::new(2), mib << 20)].into(),
            ..LayoutReport::default()
        });
        let lines = describe_unmoved_keys(&reports, &drives());
        assert_eq!(lines.len(), 1);
        assert!(lines[0].starts_with("drive /d2 ") && lines[0].contains("5 MiB"));
    }
}
