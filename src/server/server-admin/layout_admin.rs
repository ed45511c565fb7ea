//! Resolves the targets of `admin layout`, and describes plans and progress. No I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};

use admin_types::layout::{
    DomainTolerance, LayoutDrive, LayoutEdits, LayoutPlan, LayoutSummary, PlannedDrive,
};
use layout::{DriveRole, Edits, Facts, Labels, Layout, Preview, PreviewError, Progress, Summary};
use placement::PlanError;

/// The longest name of a rack or zone, as for a Kubernetes label.
const LABEL_LEN_MAX: usize = 63;
/// The share of a drive from which its unusable space is reported.
const UNUSABLE_NOTICE_PERCENT: u64 = 5;

/// The drives of a pool that have not been removed, by number.
pub(crate) type Drives = BTreeMap<u16, LayoutDrive>;

/// Returns the drives that `targets` name. Fails if any of them names none.
pub(crate) fn resolve_targets<'a>(
    targets: impl IntoIterator<Item = &'a String>,
    drives: &Drives,
) -> Result<BTreeSet<u16>, String> {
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
                    "the pool has no node or drive `{target}`; `sarsen admin layout status` lists them"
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
) -> Result<BTreeSet<u16>, String> {
    if targets.is_empty() {
        return Err("specify a node or drive".to_owned());
    }
    let numbers = resolve_targets(targets, drives)?;
    for drive in numbers.iter().filter_map(|number| drives.get(number)) {
        let is_unneeded = drive.safe_to_unplug || matches!(&*drive.role, "spare" | "witness");
        let problem = match (force, drive.online) {
            (true, false) => continue,
            (true, true) => {
                "is online, and --force is only for destroyed hardware; drain it instead"
            }
            (false, _) if is_unneeded => continue,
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
        labels: BTreeMap::new(),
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

/// Returns the message of an error, preceded by the drive or node that it refers to.
pub(crate) fn describe_error(error: PreviewError, layout: &Layout, drives: &Drives) -> String {
    let subject = layout.present_drives().find_map(|(number, entry)| {
        let drive = drives.get(&number)?;
        match error {
            PreviewError::Offline(offline) if offline == number => Some(&drive.endpoint),
            PreviewError::Plan(PlanError::NoSpace(full)) if full == usize::from(number) => {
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
    pool: u16,
    preview: &Preview,
    facts: &Facts,
    drives: &Drives,
    reduced_parity: Option<usize>,
) -> LayoutPlan {
    let Preview {
        schedule,
        before,
        after,
    } = preview;
    let planned = drives.iter().filter_map(|(number, drive)| {
        let at = usize::from(*number);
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
    if preview.lowers_tolerance() {
        warnings.push("this plan lowers fault tolerance".to_owned());
    }
    if let Some(lowest) = reduced_parity {
        let parity = facts.geometry.parity();
        warnings.push(format!(
            "the tolerance shown is for EC:{parity}, but some objects are stored with EC:{lowest} \
             and tolerate fewer failures"
        ));
    }
    let offline = drives
        .values()
        .filter(|drive| !drive.online && drive.role == "spare");
    warnings.extend(offline.map(|drive| {
        format!(
            "the spare drive {} is offline, so this plan does not use it",
            drive.endpoint
        )
    }));
    LayoutPlan {
        pool,
        moves: schedule.progress.moves,
        bytes_to_move: schedule.progress.bytes,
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
    LayoutSummary {
        usable_bytes: summary.capacity.usable_bytes,
        nodes,
        racks,
        zones,
    }
}

/// Returns whether no move is pending or still to be planned, and drained drives may be unplugged.
pub(crate) fn is_settled(layout: &Layout, drives: &Drives) -> bool {
    let mut entries = (0..).zip(&layout.drives).zip(layout.position_counts());
    layout.pending_moves() == 0
        && entries.all(|((number, entry), positions)| match entry.role {
            DriveRole::Draining => drives
                .get(&number)
                .is_some_and(|drive| drive.safe_to_unplug),
            _ => !entry.is_lost || positions == 0,
        })
}

/// Returns the drives that pending moves need: the targets, and the other drives of their rows.
pub(crate) fn drives_needed_by_moves(layout: &Layout) -> BTreeSet<u16> {
    let mut needed = BTreeSet::new();
    for row in &layout.rows {
        if !row.moves.is_empty() || !row.arrivals.is_empty() {
            needed.extend(&row.drives);
            needed.extend(row.moves.iter().map(|planned| planned.target));
        }
    }
    needed.retain(|drive| layout.drive(*drive).is_some_and(|entry| !entry.is_lost));
    needed
}

/// Extrapolates the mean rate of a plan. Returns `None` before its first and after its last move.
pub(crate) fn estimate_seconds_left(progress: Progress, pending: u64, now_ms: u64) -> Option<u64> {
    let done = progress
        .moves
        .checked_sub(pending)
        .filter(|_| pending > 0)?;
    let elapsed_ms = now_ms.checked_sub(progress.started_ms)?;
    Some(elapsed_ms.saturating_mul(pending).checked_div(done)? / 1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns two nodes with two drives each.
    fn pool() -> (Layout, Drives) {
        let drives = [("a1", 1), ("a1", 2), ("a2", 1), ("a2", 2)].map(|(host, path)| LayoutDrive {
            endpoint: format!("https://{host}:9000/d{path}"),
            node: format!("{host}:9000"),
            ..LayoutDrive::default()
        });
        (Layout::new(2, [1, 1, 2, 2]), (0..).zip(drives).collect())
    }

    #[test]
    fn targets_name_nodes_or_drives_and_must_all_exist() {
        let resolve = |target: &str| resolve_targets([&target.to_owned()], &pool().1).ok();
        assert_eq!(resolve("a2:9000"), Some([2, 3].into()));
        assert_eq!(resolve("https://a{1...2}:9000/d2/"), Some([1, 3].into()));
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
        ] {
            let drive = LayoutDrive {
                endpoint: "/d".into(),
                role: role.into(),
                online,
                safe_to_unplug,
                ..LayoutDrive::default()
            };
            let drives = [(0, drive)].into();
            let is_allowed = |force| resolve_removal(&["/d".into()], force, &drives).is_ok();
            assert_eq!([false, true].map(is_allowed), expected, "{drives:?}");
        }
    }

    #[test]
    fn invalid_or_contradictory_labels_are_rejected() {
        let (layout, drives) = pool();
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
            [&labels[&1].zone, &labels[&1].rack, &labels[&2].rack],
            ["z", "r", "s"]
        );
        assert!(resolve([("a1:9000", "z/r/s"), ("a2:9000", "")]).is_err());
        assert!(resolve([("a1:9000", "r"), ("a{1...2}:9000", "s")]).is_err());
    }

    #[test]
    fn layout_is_not_settled_until_lost_and_draining_drives_are_unneeded() {
        let (mut layout, mut drives) = pool();
        assert!(is_settled(&layout, &drives));
        layout.drives[3].is_lost = true;
        assert!(!is_settled(&layout, &drives));
        layout
            .rows
            .iter_mut()
            .for_each(|row| row.drives = vec![0, 2]);
        layout.drives[1].role = DriveRole::Draining;
        assert!(!is_settled(&layout, &drives));
        drives.get_mut(&1).unwrap().safe_to_unplug = true;
        assert!(is_settled(&layout, &drives));
        layout.rows[0].moves.push((0, 0, 1).into());
        assert!(!is_settled(&layout, &drives));
        assert_eq!(drives_needed_by_moves(&layout), [0, 1, 2].into());
    }

    #[test]
    fn time_left_is_known_only_in_mid_plan() {
        let progress = Progress {
            moves: 4,
            ..Progress::default()
        };
        let estimates =
            [5, 4, 3, 0].map(|pending| estimate_seconds_left(progress, pending, 10_000));
        assert_eq!(estimates, [None, None, Some(30), None]);
    }
}
