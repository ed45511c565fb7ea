//! Changes the width of the rows on the same drives, again and again (decision 0106).

use std::collections::BTreeSet;
use std::sync::Arc;

use layout::{DriveEntry, DriveRole, Layout, LayoutChange, Progress, Row, WidthChange};
use tokio::time::sleep;
use types::{DriveNumber, NamespaceId, Slot};

use crate::drives::describe_key;
use crate::moves::{Hazard, change_layout};
use crate::oracles::scan_drive;
use crate::rng::Rng;
use crate::world::{SimulationPlan, World};

const WIDTH_MAX: usize = 16;

impl SimulationPlan {
    /// Derives a simulation in which positions move and the width changes.
    pub(crate) fn with_width_changes(seed: u64) -> Self {
        let mut plan = Self {
            changes_width: true,
            ..Self::with_moves(seed)
        };
        // Without another node, only the initial width could be repaired after the loss.
        if let Some(moves) = plan
            .moves
            .as_mut()
            .filter(|moves| moves.hazard == Hazard::NodeLoss && plan.nodes < 5)
        {
            moves.drives += moves.drives / plan.nodes;
            plan.nodes += 1;
        }
        plan
    }
}

/// Starts a change of width whenever none is running, and cancels some.
pub(crate) async fn change_widths(world: Arc<World>, mut rng: Rng) {
    let interval_ms = (world.plan.think_max_ms * world.plan.ops_per_client / 8).min(1_000);
    let cancel_odds = rng.pick(&[3, 10, 100]);
    loop {
        sleep(rng.millis(1, interval_ms)).await;
        let change = match world.layout().previous {
            None => plan_change(&world, &mut rng),
            Some(_) => rng.one_in(cancel_odds).then_some(LayoutChange::Cancel),
        };
        if let Some(change) = change {
            change_layout(&world, change, &mut rng).await;
        }
    }
}

/// Returns a random change of width, unless one is running.
pub(crate) fn plan_change(world: &World, rng: &mut Rng) -> Option<LayoutChange> {
    let layout = Some(world.layout()).filter(|layout| layout.previous.is_none())?;
    plan_rows(world, &layout, rng).map(LayoutChange::ChangeWidth)
}

/// Returns random rows that tolerate the run's data loss, or `None` if too many drives are lost.
fn plan_rows(world: &World, layout: &Layout, rng: &mut Rng) -> Option<WidthChange> {
    let total = layout.drives.len();
    let destroyed = if world.plan.has_hazard(Hazard::NodeLoss) {
        total / world.plan.nodes
    } else {
        0
    };
    let width = rng.pick(&Vec::from_iter(
        (2 * destroyed + 1).max(2)..=WIDTH_MAX.min(total - destroyed),
    ));
    let parity = rng.pick(&Vec::from_iter(destroyed.max(1)..=width / 2));
    let usable = layout.present_drives().filter(|(_, entry)| !entry.is_lost);
    let mut usable = Vec::from_iter(usable.map(|(drive, _)| drive));
    let mut distinct = Vec::new();
    for _ in 0..=rng.below(2) {
        let first = rng.below(usable.len());
        usable.rotate_left(first);
        distinct.push(usable.get(..width)?.to_vec());
    }
    // A drained node gives up its vote, and two voters do not survive the loss of a Raft log.
    let nodes = BTreeSet::from_iter(
        distinct
            .iter()
            .flatten()
            .map(|drive| world.bay(*drive).node),
    );
    let keeps_voters = nodes.len() >= world.plan.nodes.min(3) || !world.plan.faults.raft_wipe;
    let drains = destroyed == 0 && rng.one_in(2) && keeps_voters;
    let edit = |(drive, entry): (DriveNumber, &DriveEntry)| {
        let is_unused = !distinct.iter().any(|row| row.contains(&drive));
        let role = if drains && is_unused {
            DriveRole::Draining
        } else {
            DriveRole::Active
        };
        (
            drive,
            DriveEntry {
                role,
                ..entry.clone()
            },
        )
    };
    Some(WidthChange {
        based_on: layout.plan_revision,
        drives: layout.present_drives().map(edit).collect(),
        parity: parity.try_into().unwrap(),
        rows: distinct
            .into_iter()
            .cycle()
            .take(Slot::COUNT.into())
            .collect(),
        progress: Progress::default(),
    })
}

/// Waits for a change of width, and destroys a drive of a contended row, or its whole node.
pub(crate) async fn destroy_hardware(world: Arc<World>, mut rng: Rng) {
    sleep(rng.millis(1, 5_000)).await;
    world.wait_until(|| world.layout().previous.is_some()).await;
    let layout = world.layout();
    let rows = Vec::from_iter(rows_of(&layout, world.slot(0)));
    let (_, row) = rng.pick(&rows);
    let drive = rng.pick(&row.drives);
    if rng.one_in(2) {
        world.destroy_node(world.bay(drive).node);
    } else {
        world.destroy_drives([drive].into());
    }
}

/// Returns a slot's row and its previous one, with their namespaces.
pub(crate) fn rows_of(layout: &Layout, slot: Slot) -> impl Iterator<Item = (NamespaceId, &Row)> {
    let previous = layout
        .previous
        .iter()
        .map(|previous| (previous.namespace, &previous.rows));
    [(layout.namespace, &layout.rows)]
        .into_iter()
        .chain(previous)
        .map(move |(namespace, rows)| (namespace, &rows[slot.index()]))
}

/// Describes each record and queue entry in a retired namespace. Files would be orphans without them.
pub(crate) fn retired_data(world: &World) -> Vec<String> {
    let layout = world.layout();
    let mut found = Vec::new();
    for namespace in layout.retired_namespaces() {
        for (number, _) in layout.present_drives() {
            let drive = world.bay(number).drive();
            let records = scan_drive(&drive)
                .into_iter()
                .flatten()
                .filter(|(key, _)| key.namespace() == namespace);
            let entries = drive
                .queue_entries()
                .into_iter()
                .filter(|id| id.change.slot.namespace() == namespace);
            let names = records
                .map(|(key, _)| describe_key(&key))
                .chain(entries.map(|id| format!("{id:?}")));
            found.extend(names.map(|name| format!("\n    drive {number} has not purged {name}")));
        }
    }
    found
}

/// Describes the stage of the change of width.
pub(crate) fn describe(layout: &Layout) -> String {
    let current = format!("namespace {} of width {}", layout.namespace, layout.width);
    let Some(previous) = &layout.previous else {
        return current;
    };
    format!(
        "{current}, {} slots in namespace {} of width {}, started: {}, given up: {:?}",
        previous.remaining.len(),
        previous.namespace,
        previous.width,
        previous.is_started,
        previous.given_up
    )
}
