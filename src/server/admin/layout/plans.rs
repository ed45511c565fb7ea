//! Resolves the targets of `admin layout`, and describes plans and progress. No I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};

use admin_types::layout::{
    DomainTolerance, LayoutDrive, LayoutEdits, LayoutPlan, LayoutSummary, PlannedDrive,
};
use layout::{
    ArrivalPhase, DriveRole, Edits, Facts, Labels, Layout, Preview, PreviewError, Progress, Summary,
};
use placement::PlanError;
use types::{DriveNumber, NodeId};

/// The longest name of a rack or zone, as for a Kubernetes label.
const LABEL_LEN_MAX: usize = 63;
/// The share of a drive from which its unusable space is reported.
const UNUSABLE_NOTICE_PERCENT: u64 = 5;

/// The drives that have not been removed, by number.
pub(crate) type Drives = BTreeMap<DriveNumber, LayoutDrive>;

/// Returns the drives that `targets` name. Fails if any of them names none.
pub(crate) fn resolve_targets<'a>(
    targets: impl IntoIterator<Item = &'a String>,
    drives: &Drives,
) -> Result<BTreeSet<DriveNumber>, String> {
    fn normalize(name: &str) -> &str {
        let name = name.split_once("://").map_or(name, |(_, rest)| rest);
        name.trim_end_matches('/')
    }
    let mut found = BTreeSet::new();
    for pattern in targets {
        for target in placement::expand(pattern).map_err(|error| error.to_string())? {
            let name = normalize(&target);
            let matches = drives
                .iter()
                .filter(|(_, drive)| name == drive.node || name == normalize(&drive.endpoint));
            if name.is_empty() || matches.clone().next().is_none() {
                return Err(format!(
                    "there is no node or drive `{target}`; `sarsen admin layout status` lists them"
                ));
            }
            found.extend(matches.map(|(number, _)| number));
        }
    }
    Ok(found)
}

/// Returns the drives to remove. Each must be unneeded or, with `force`, offline.
pub(crate) fn resolve_removal(
    targets: &[String],
    force: bool,
    drives: &Drives,
) -> Result<BTreeSet<DriveNumber>, String> {
    if targets.is_empty() {
        return Err("specify a node or drive".to_owned());
    }
    let numbers = resolve_targets(targets, drives)?;
    for drive in numbers.iter().filter_map(|number| drives.get(number)) {
        let is_unneeded = drive.safe_to_unplug
            || drive.role == "spare"
            || drive.role == "witness" && !drive.online;
        let problem = match (force, drive.online) {
            (true, false) => continue,
            (true, true) => {
                "is online, and --force is only for destroyed hardware; drain it instead"
            }
            (false, _) if is_unneeded => continue,
            (false, _) if drive.role == "draining" => {
                "is still being drained; `sarsen admin layout status` shows what that waits for"
            }
            (false, true) => "is in use; drain it, and wait until it is safe to unplug",
            (false, false) => {
                "may still be needed; drain it, or pass --force if it is destroyed, which \
                 permanently loses objects that have too few shards on other drives"
            }
        };
        return Err(format!("drive {} {problem}", drive.endpoint));
    }
    Ok(numbers)
}

/// Validates the names of a zone and a rack. Either may be empty.
pub(crate) fn parse_labels(zone: &str, rack: &str) -> Result<Labels, String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if [zone, rack]
        .iter()
        .any(|name| name.len() > LABEL_LEN_MAX || !name.bytes().all(is_allowed))
    {
        return Err(format!(
            "invalid rack or zone; use up to {LABEL_LEN_MAX} letters, digits, '-', '_' and '.'"
        ));
    }
    Ok(Labels {
        zone: zone.to_owned(),
        rack: rack.to_owned(),
    })
}

/// Converts the names in a request to drive and node numbers.
pub(crate) fn resolve_edits(
    request: &LayoutEdits,
    layout: &Layout,
    drives: &Drives,
) -> Result<Edits, String> {
    let mut edits = Edits {
        drain: resolve_targets(&request.drain, drives)?,
        undrain: resolve_targets(&request.undrain, drives)?,
        ..Edits::default()
    };
    if !edits.drain.is_disjoint(&edits.undrain) {
        return Err("a drive is named by both --drain and --undrain; choose one".to_owned());
    }
    for (target, text) in &request.labels {
        let (zone, rack) = text.split_once('/').unwrap_or(("", text));
        let labels = parse_labels(zone, rack)?;
        let named = resolve_targets([target], drives)?.into_iter();
        for entry in named.filter_map(|drive| layout.drive(drive)) {
            if *edits.labels.entry(entry.node).or_insert(labels.clone()) != labels {
                return Err(format!(
                    "`{target}` gives a node a second label; choose one"
                ));
            }
        }
    }
    Ok(edits)
}

/// Returns the spare drives that are offline, and therefore unavailable to the planner.
pub(crate) fn offline_spares(drives: &Drives) -> impl Iterator<Item = &LayoutDrive> {
    drives
        .values()
        .filter(|drive| drive.role == "spare" && !drive.online)
}

/// Returns the message of an error, preceded by the drive or node that it refers to.
pub(crate) fn describe_error(error: PreviewError, layout: &Layout, drives: &Drives) -> String {
    let spare = offline_spares(drives).next();
    if let (PreviewError::Plan(PlanError::TooFewDrives), Some(spare)) = (error, spare) {
        return format!(
            "too few drives are online; wait for the spare drive {}",
            spare.endpoint
        );
    }
    let subject = layout.present_drives().find_map(|(number, entry)| {
        let drive = drives.get(&number)?;
        match error {
            PreviewError::Offline(named)
            | PreviewError::NeededByPreviousRows(named)
            | PreviewError::NoWorkingSpace { drive: named, .. }
                if named == number =>
            {
                Some(&drive.endpoint)
            }
            PreviewError::Plan(PlanError::NoSpace(full)) if full == number.index() => {
                Some(&drive.endpoint)
            }
            PreviewError::Unlabeled(node) if node == entry.node => Some(&drive.node),
            _ => None,
        }
    });
    subject.map_or_else(
        || error.to_string(),
        |subject| format!("{subject}: {error}"),
    )
}

/// Describes a plan. `reduced_parity` is the lowest stored parity, if it is below that of the class.
pub(crate) fn describe_plan(
    preview: &Preview,
    facts: &Facts,
    drives: &Drives,
    reduced_parity: Option<usize>,
) -> LayoutPlan {
    let Preview {
        progress,
        before,
        after,
        ..
    } = preview;
    let planned = drives.iter().filter_map(|(number, drive)| {
        let at = number.index();
        let unusable = *after.capacity.unusable_bytes.get(at)?;
        let is_notable = unusable > facts.drives.get(at)?.capacity / 100 * UNUSABLE_NOTICE_PERCENT;
        let planned = PlannedDrive {
            endpoint: drive.endpoint.clone(),
            positions_before: *before.positions.get(at)?,
            positions_after: *after.positions.get(at)?,
            unusable_bytes: if is_notable { unusable } else { 0 },
        };
        (is_notable || planned.positions_before != planned.positions_after).then_some(planned)
    });
    let mut warnings = Vec::new();
    let (old, new) = (before.geometry.parity(), after.geometry.parity());
    if new < old {
        warnings.push(format!(
            "this plan lowers fault tolerance: {new} instead of {old} drives may fail"
        ));
    } else if preview.lowers_row_tolerance() {
        warnings.push("this plan lowers fault tolerance".to_owned());
    }
    if preview.drains_witness() {
        warnings.push(
            "this plan ends the vote of a witness, so the Raft majority may survive fewer failures"
                .to_owned(),
        );
    }
    let is_gone = |at: &DriveNumber| drives.get(at).is_none_or(|drive| drive.lost);
    if DriveNumber::all()
        .zip(&before.positions)
        .any(|(at, positions)| *positions > 0 && is_gone(&at))
    {
        warnings.push(
            "some data lacks the shards of lost or removed drives, so the present tolerance is \
             lower than shown; this plan rebuilds them"
                .to_owned(),
        );
    }
    if let Some(lowest) = reduced_parity
        && before.geometry == after.geometry
    {
        let parity = facts.geometry.parity();
        warnings.push(format!(
            "the tolerance shown is for EC:{parity}, but some objects are stored with EC:{lowest} \
             and tolerate fewer failures"
        ));
    }
    let offline = offline_spares(drives);
    warnings.extend(offline.map(|drive| {
        format!(
            "the spare drive {} is offline, so this plan does not use it",
            drive.endpoint
        )
    }));
    LayoutPlan {
        moves: progress.moves,
        bytes_to_move: progress.bytes,
        stored_bytes: facts.shard_bytes.iter().sum::<u64>() * facts.geometry.drives() as u64,
        before: describe_summary(before),
        after: describe_summary(after),
        lowers_tolerance: preview.lowers_tolerance(),
        drives: planned.collect(),
        warnings,
    }
}

fn describe_summary(summary: &Summary) -> LayoutSummary {
    let [nodes, racks, zones] = summary.tolerance.map(|level| DomainTolerance {
        reads: level.reads,
        writes: level.writes,
    });
    let narrow = |shards| u8::try_from(shards).unwrap_or(u8::MAX);
    LayoutSummary {
        width: narrow(summary.geometry.drives()),
        parity: narrow(summary.geometry.parity()),
        usable_bytes: summary.capacity.usable_bytes,
        nodes,
        racks,
        zones,
    }
}

/// Returns whether no data has yet to move, and drained drives may be unplugged.
pub(crate) fn is_settled(layout: &Layout, drives: &Drives) -> bool {
    let mut entries = layout.numbered_drives().zip(layout.position_counts());
    layout.previous.is_none()
        && layout.pending_moves() == 0
        && entries.all(|((number, entry), positions)| match entry.role {
            DriveRole::Draining => drives
                .get(&number)
                .is_some_and(|drive| drive.safe_to_unplug),
            _ => !entry.is_lost || positions == 0,
        })
}

/// Returns the drives that pending moves need: the targets, and the other drives of their rows.
/// A change of width needs all drives.
pub(crate) fn drives_needed_by_moves(layout: &Layout) -> BTreeSet<DriveNumber> {
    let mut needed = BTreeSet::new();
    for row in &layout.rows {
        if !row.moves.is_empty() || !row.arrivals.is_empty() {
            needed.extend(&row.drives);
            needed.extend(row.moves.iter().map(|planned| planned.target));
        }
    }
    if layout.previous.is_some() {
        needed.extend(layout.holders());
    }
    needed.retain(|drive| layout.drive(*drive).is_some_and(|entry| !entry.is_lost));
    needed
}

/// Returns the nodes that must store the layout before a lost position can be rebuilt.
pub(crate) fn nodes_needed_to_seal(layout: &Layout) -> BTreeSet<NodeId> {
    let mut nodes = BTreeSet::new();
    for row in &layout.rows {
        let arrivals = row.arrivals.values();
        for arrival in arrivals.filter(|arrival| arrival.phase == ArrivalPhase::Sealing) {
            let drives = row.drives.iter().chain(arrival.sources.keys());
            let behind = drives
                .filter_map(|drive| layout.drive(*drive))
                .filter(|entry| {
                    let stored = layout.stored.get(&entry.node);
                    entry.role != DriveRole::Removed
                        && stored.is_none_or(|(_, revision)| *revision < arrival.since)
                });
            nodes.extend(behind.map(|entry| entry.node));
        }
    }
    nodes
}

/// Returns the former drives of rebuilding positions whose shards have not been merged yet.
///
/// A rebuild that finds an unreadable version waits until these drives return or are removed.
pub(crate) fn unmerged_sources(layout: &Layout) -> BTreeSet<DriveNumber> {
    let arrivals = layout.rows.iter().flat_map(|row| row.arrivals.values());
    arrivals
        .filter(|arrival| arrival.phase == ArrivalPhase::Rebuilding)
        .flat_map(|arrival| &arrival.sources)
        .filter_map(|(drive, is_merged)| (!is_merged).then_some(*drive))
        .collect()
}

/// Returns the draining drives that a slot still needs.
pub(crate) fn unfinished_drains(layout: &Layout) -> BTreeSet<DriveNumber> {
    layout
        .present_drives()
        .filter(|(drive, entry)| entry.role == DriveRole::Draining && layout.needs_drive(*drive))
        .map(|(drive, _)| drive)
        .collect()
}

/// Returns whether the running plan empties some of `drives`, and can be cancelled without ending an
/// unrelated drain or change of width.
pub(crate) fn is_plan_for_drain(layout: &Layout, drives: &BTreeSet<DriveNumber>) -> bool {
    let unfinished = unfinished_drains(layout);
    let is_omitted = || {
        layout
            .rows
            .iter()
            .flat_map(|row| &row.drives)
            .all(|drive| !drives.contains(drive))
    };
    !unfinished.is_empty()
        && unfinished.is_subset(drives)
        && layout
            .previous
            .as_ref()
            .is_none_or(|previous| !previous.is_cancelled && is_omitted())
}

/// Extrapolates the mean rate of the running plan, given the size of all objects. Returns `None`
/// before its first and after its last move.
pub(crate) fn estimate_seconds_left(
    layout: &Layout,
    object_bytes: u64,
    now_ms: u64,
) -> Option<u64> {
    let Progress {
        started_ms,
        moves,
        bytes,
        ..
    } = layout.progress;
    let pending = layout.pending_moves() as u64;
    let (done, left) = match &layout.previous {
        None => (moves.checked_sub(pending)?, pending),
        // A cancellation or a later plan has replaced the start time.
        Some(_) if moves > 0 || bytes == 0 => return None,
        Some(previous) => (
            previous.moved.bytes,
            object_bytes.checked_sub(previous.moved.bytes)?,
        ),
    };
    let elapsed_ms = now_ms.checked_sub(started_ms).filter(|_| left > 0)?;
    let left_ms = (u128::from(elapsed_ms) * u128::from(left)).checked_div(done.into())?;
    u64::try_from(left_ms / 1000).ok()
}

#[cfg(test)]
mod tests {
    use types::Epoch;

    use super::*;

    /// Returns two nodes with two drives each.
    fn deployment() -> (Layout, Drives) {
        let drives = [("a1", 1), ("a1", 2), ("a2", 1), ("a2", 2)].map(|(host, path)| LayoutDrive {
            endpoint: format!("https://{host}:9000/d{path}"),
            node: format!("{host}:9000"),
            ..LayoutDrive::default()
        });
        (
            Layout::new(2, 1, [1, 1, 2, 2].map(NodeId::new)),
            DriveNumber::all().zip(drives).collect(),
        )
    }

    #[test]
    fn targets_name_nodes_or_drives_and_must_all_exist() {
        let resolve = |target: &str| resolve_targets([&target.to_owned()], &deployment().1).ok();
        assert_eq!(
            resolve("a2:9000"),
            Some([2, 3].map(DriveNumber::new).into())
        );
        assert_eq!(
            resolve("https://a{1...2}:9000/d2/"),
            Some([1, 3].map(DriveNumber::new).into())
        );
        for unknown in ["", "/d1", "a1:900", "a{1...3}:9000"] {
            assert_eq!(resolve(unknown), None, "{unknown}");
        }
    }

    #[test]
    fn removal_needs_unneeded_drives_or_force_and_offline_ones() {
        for (role, online, safe_to_unplug, expected) in [
            ("active", true, false, [false, false]),
            ("active", false, false, [false, true]),
            ("drained", true, false, [false, false]),
            ("drained", true, true, [true, false]),
            ("spare", true, false, [true, false]),
            ("draining", false, false, [false, true]),
            ("witness", true, false, [false, false]),
            ("witness", false, false, [true, true]),
        ] {
            let drive = LayoutDrive {
                endpoint: "/d".into(),
                role: role.into(),
                online,
                safe_to_unplug,
                ..LayoutDrive::default()
            };
            let drives = [(DriveNumber::new(0), drive)].into();
            let is_allowed = |force| resolve_removal(&["/d".into()], force, &drives).is_ok();
            assert_eq!([false, true].map(is_allowed), expected, "{drives:?}");
        }
    }

    #[test]
    fn invalid_or_contradictory_labels_are_rejected() {
        let (layout, drives) = deployment();
        let resolve = |labels: [(&str, &str); 2]| {
            let labels = labels.map(|(node, text)| (node.into(), text.into())).into();
            let request = LayoutEdits {
                labels,
                ..LayoutEdits::default()
            };
            resolve_edits(&request, &layout, &drives)
        };
        let labels = resolve([("a1:9000", "z/r"), ("a2:9000", "s")])
            .unwrap()
            .labels;
        assert_eq!(
            [
                &labels[&NodeId::new(1)].zone,
                &labels[&NodeId::new(1)].rack,
                &labels[&NodeId::new(2)].rack
            ],
            ["z", "r", "s"]
        );
        assert!(resolve([("a1:9000", "z/r/s"), ("a2:9000", "")]).is_err());
        assert!(resolve([("a1:9000", "r"), ("a{1...2}:9000", "s")]).is_err());
    }

    #[test]
    fn layout_is_not_settled_until_lost_and_draining_drives_are_unneeded() {
        let (mut layout, mut drives) = deployment();
        assert!(is_settled(&layout, &drives));
        layout.drives[3].is_lost = true;
        assert!(!is_settled(&layout, &drives));
        layout
            .rows
            .iter_mut()
            .for_each(|row| row.drives = vec![DriveNumber::new(0), DriveNumber::new(2)]);
        layout.drives[1].role = DriveRole::Draining;
        assert!(!is_settled(&layout, &drives));
        drives.get_mut(&DriveNumber::new(1)).unwrap().safe_to_unplug = true;
        assert!(is_settled(&layout, &drives));
        layout.rows[0]
            .moves
            .push((0, DriveNumber::new(0), DriveNumber::new(1)).into());
        assert!(!is_settled(&layout, &drives));
        assert_eq!(
            drives_needed_by_moves(&layout),
            [0, 1, 2].map(DriveNumber::new).into()
        );
    }

    #[test]
    fn time_left_is_known_only_in_mid_plan() {
        let (mut layout, _) = deployment();
        layout.progress.moves = 4;
        let estimates = [5, 4, 3, 0].map(|pending| {
            layout.rows[0].moves =
                vec![(0, DriveNumber::new(0), DriveNumber::new(2)).into(); pending];
            estimate_seconds_left(&layout, 0, 10_000)
        });
        assert_eq!(estimates, [None, None, Some(30), None]);
        (layout.progress.moves, layout.progress.bytes) = (0, 1);
        layout
            .previous
            .insert(layout::Previous::default())
            .moved
            .bytes = 100;
        assert_eq!(estimate_seconds_left(&layout, 300, 10_000), Some(20));
    }

    #[test]
    fn cancelling_a_drain_spares_other_drains_and_unrelated_changes_of_width() {
        let (mut layout, drives) = deployment();
        assert!(!is_plan_for_drain(
            &layout,
            &[2, 3].map(DriveNumber::new).into()
        ));
        layout.previous = Some(layout::Previous {
            rows: layout.rows.clone(),
            ..layout::Previous::default()
        });
        assert!(!is_settled(&layout, &drives));
        layout.drives[2].role = DriveRole::Draining;
        layout.drives[3].role = DriveRole::Draining;
        assert!(!is_plan_for_drain(
            &layout,
            &[2, 3].map(DriveNumber::new).into()
        ));
        layout.rows = Layout::new(2, 1, [1, 1].map(NodeId::new)).rows;
        assert!(is_plan_for_drain(
            &layout,
            &[2, 3].map(DriveNumber::new).into()
        ));
        assert!(!is_plan_for_drain(
            &layout,
            &[3].map(DriveNumber::new).into()
        ));
    }

    #[test]
    fn sealing_waits_for_nodes_that_have_not_stored_the_arrival() {
        let (mut layout, _) = deployment();
        let arrival = layout::Arrival {
            since: Epoch::from_u64(5),
            phase: ArrivalPhase::Sealing,
            sources: [(DriveNumber::new(2), false)].into(),
        };
        layout.rows[0].arrivals.insert(0, arrival);
        layout.stored = [(1, 5), (2, 4)]
            .map(|(node, index)| (NodeId::new(node), (0, Epoch::new(0, index))))
            .into();
        assert_eq!(nodes_needed_to_seal(&layout), [NodeId::new(2)].into());
    }
}
