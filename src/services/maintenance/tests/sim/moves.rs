//! Simulations in which the positions of the contended slots keep moving (commit rule 12, moves).
//!
//! This module has their plans and faults, and `move_oracles.rs` the additional invariants.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cluster_state::Command;
use drive::{Drive, Fault};
use layout::{DriveEntry, DriveRole, Layout, LayoutChange, Move, Row, Schedule};
use store::Versioning;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use types::{DriveNumber, Epoch, Geometry};

use crate::drives::DriveBay;
use crate::move_oracles::describe_moves;
use crate::mutants::Mutant;
use crate::nemesis::{FaultSet, fail_drives, propose};
use crate::partial::{DISTANT, SLOW_SYNCS};
use crate::rng::Rng;
use crate::transport::node_id;
use crate::width;
use crate::world::{SimulationPlan, World};

/// Nodes, drives per node, racks, and data and parity shards. A seed's remainder selects one.
const SHAPES: [(usize, usize, usize, u8, u8); 11] = [
    (3, 1, 1, 1, 0),
    (3, 1, 1, 1, 1),
    (4, 1, 1, 1, 2),
    (4, 1, 1, 2, 1),
    (5, 1, 1, 2, 2),
    (1, 3, 1, 2, 0),
    (1, 6, 1, 2, 2),
    (3, 2, 1, 2, 2),
    (4, 2, 1, 4, 2),
    (6, 1, 3, 2, 2),
    (5, 4, 1, 12, 4),
];
/// How long the positions of a destroyed node may take to move, once the other faults have ended.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(500);

/// What happens beside the moves. Two kinds of data loss in one run could exceed the parity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hazard {
    /// No faults, so every request must succeed.
    None,
    /// Faults that lose no data. The following hazards include them.
    Transient,
    /// Unreachable drives are declared lost, and return.
    Outages,
    /// The shards of one position are corrupted, whichever drive holds it.
    Corruption,
    /// One drive is replaced, or loses acknowledged writes.
    DriveLoss,
    /// The node of a source or target is destroyed during a move, or a node or drive during a change
    /// of width.
    NodeLoss,
}

/// The additional parameters of a simulation with moves.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MovePlan {
    pub(crate) drives: usize,
    pub(crate) racks: usize,
    pub(crate) hazard: Hazard,
}

impl SimulationPlan {
    /// Derives a simulation with moves from a seed.
    pub(crate) fn with_moves(seed: u64) -> Self {
        let mut rng = Rng::new(seed, 70);
        let (nodes, drives_per_node, racks, data, parity) =
            SHAPES[usize::try_from(seed % SHAPES.len() as u64).unwrap()];
        let mut hazards = vec![Hazard::None, Hazard::Transient];
        if parity > 0 {
            hazards.extend([
                Hazard::Outages,
                Hazard::Outages,
                Hazard::Corruption,
                Hazard::DriveLoss,
            ]);
        }
        // A row cannot be sealed without half of its drives, unless an operator removes them.
        if nodes > 2 && parity > 0 && 2 * drives_per_node < usize::from(data + parity) {
            hazards.extend([Hazard::NodeLoss; 2]);
        }
        let hazard = rng.pick(&hazards);
        let base = Self::new(seed);
        let mut plan = Self {
            moves: Some(MovePlan {
                drives: nodes * drives_per_node,
                racks,
                hazard,
            }),
            nodes,
            sets: 1,
            changes_width: false,
            geometry: Geometry::new(data, parity).unwrap(),
            victim: (0, rng.below(usize::from(data + parity))),
            keys: rng.pick(&[3, 5]),
            clients: 5,
            ops_per_client: 30,
            think_max_ms: rng.pick(&[300, 600]),
            delay_max_ms: rng.pick(&[2, 10, 20]),
            lag_max_ms: rng.pick(&[5, 50, 300]),
            versioning: rng.pick(&[Versioning::Off, Versioning::Enabled]),
            loses_writes: hazard == Hazard::DriveLoss && rng.one_in(2),
            enables_versioning: false,
            object_lock: rng.one_in(8),
            foreign_versions: rng.one_in(8),
            queue: rng.one_in(3),
            faults: FaultSet::for_moves(hazard, &mut rng),
            ..base
        };
        if hazard == Hazard::None {
            (plan.delay_max_ms, plan.lag_max_ms) = (2, 5);
            (plan.expires_staged, plan.buckets) = (false, false);
        }
        plan
    }

    pub(crate) fn has_hazard(&self, hazard: Hazard) -> bool {
        self.moves.is_some_and(|moves| moves.hazard == hazard)
    }
}

/// Starts the tasks that change the layout, and the faults that are aimed at moves.
pub(crate) fn start_nemesis(world: &Arc<World>, nemesis: &mut JoinSet<()>) {
    let Some(MovePlan { hazard, .. }) = world.plan.moves else {
        return;
    };
    let rng = |stream| Rng::new(world.plan.seed, stream);
    nemesis.spawn(change_plans(Arc::clone(world), rng(71)));
    if hazard != Hazard::None {
        nemesis.spawn(inject_partial_failures(Arc::clone(world), rng(72)));
    }
    match hazard {
        Hazard::Outages => drop(nemesis.spawn(inject_outages(Arc::clone(world), rng(73)))),
        Hazard::NodeLoss if world.plan.changes_width => {
            drop(nemesis.spawn(width::destroy_hardware(Arc::clone(world), rng(73))))
        }
        Hazard::NodeLoss => drop(nemesis.spawn(destroy_node(Arc::clone(world), rng(73)))),
        _ => {}
    }
}

/// Schedules, replaces and cancels moves, and declares drives lost or returned.
async fn change_plans(world: Arc<World>, mut rng: Rng) {
    loop {
        sleep(rng.millis(1, 1_000)).await;
        let layout = world.layout();
        if has_stale_losses(&world, &layout) || layout.pending_moves() == 0 || rng.one_in(5) {
            schedule(&world, 2, &mut rng).await;
        } else if rng.one_in(10) {
            change_layout(&world, LayoutChange::Cancel, &mut rng).await;
        }
    }
}

fn has_stale_losses(world: &World, layout: &Layout) -> bool {
    let lost = world.lost_drives.lock();
    layout
        .present_drives()
        .any(|(drive, entry)| entry.is_lost != lost.contains(&drive))
}

pub(crate) async fn change_layout(world: &World, change: LayoutChange, rng: &mut Rng) {
    propose(world, rng.below(world.plan.nodes), Command::Layout(change)).await;
}

/// Proposes to move the positions of lost drives, and up to `others_max` more in each row.
async fn schedule(world: &World, others_max: usize, rng: &mut Rng) {
    let layout = world.layout();
    let lost = world.lost_drives.lock().clone();
    let update = |(drive, entry): (DriveNumber, &DriveEntry)| {
        (
            drive,
            DriveEntry {
                is_lost: lost.contains(&drive),
                ..entry.clone()
            },
        )
    };
    let moves = world.contended_slots().map(|slot| {
        let others = others_max.min(1 + rng.below(others_max));
        (
            slot,
            plan_row(world, &layout.rows[slot.index()], &lost, others, rng),
        )
    });
    let schedule = Schedule {
        based_on: layout.plan_revision,
        drives: layout.present_drives().map(update).collect(),
        moves: moves.collect(),
        ..Schedule::default()
    };
    change_layout(world, LayoutChange::Schedule(schedule), rng).await;
}

/// Returns random moves after each of which the parity still covers a node, if it did before.
fn plan_row(
    world: &World,
    row: &Row,
    lost: &BTreeSet<DriveNumber>,
    others: usize,
    rng: &mut Rng,
) -> Vec<Move> {
    let mut drives = row.drives.clone();
    let layout = world.layout();
    let per_node_max = usize::from(layout.parity).max(drives.len().div_ceil(world.plan.nodes));
    let mut positions = Vec::from_iter((0..drives.len()).filter(|at| lost.contains(&drives[*at])));
    positions.extend((0..others).map(|_| rng.below(drives.len())));
    let mut moves = Vec::new();
    for position in positions {
        let source = drives[position];
        let is_eligible = |target: &DriveNumber| {
            let neighbors = drives.iter().filter(|drive| {
                **drive != source && world.bay(**drive).node == world.bay(*target).node
            });
            !drives.contains(target)
                && !lost.contains(target)
                && layout.drives[target.index()].role == DriveRole::Active
                && neighbors.count() < per_node_max
        };
        let all = DriveNumber::all().take(world.bays.iter().flatten().count());
        let targets = Vec::from_iter(all.filter(is_eligible));
        if !targets.is_empty() {
            drives[position] = rng.pick(&targets);
            moves.push(Move {
                position: position.try_into().unwrap(),
                source,
                target: drives[position],
            });
        }
    }
    moves
}

/// Makes one node at a time half work. Without Raft, it keeps serving clients from its old rows.
async fn inject_partial_failures(world: Arc<World>, mut rng: Rng) {
    let net = &world.net;
    loop {
        sleep(rng.millis(1, 5_000)).await;
        let (node, duration, kind) = (rng.below(net.nodes()), rng.millis(500, 6_000), rng.below(8));
        tracing::debug!(at = ?net.elapsed(), node, ?duration, kind, "partial failure");
        let others = (0..net.nodes()).filter(|other| *other != node);
        match kind {
            0 => others.for_each(|other| net.refuse(other, node)),
            1 => others.for_each(|other| net.refuse(node, other)),
            2 => net.impair(node, SLOW_SYNCS),
            3 => net.impair(node, DISTANT),
            _ => net.block_raft(node, duration),
        }
        sleep(duration).await;
        net.clear_impairments();
    }
}

/// Gives up a drive or a node that is only unreachable for a while.
async fn inject_outages(world: Arc<World>, mut rng: Rng) {
    let net = &world.net;
    if world.plan.mutant == Some(Mutant::NoSeal) {
        for node in (0..net.nodes()).map(node_id) {
            change_layout(
                &world,
                LayoutChange::Stored {
                    node,
                    revision: Epoch::MAX,
                },
                &mut rng,
            )
            .await;
        }
    }
    loop {
        sleep(rng.millis(1, 2_000)).await;
        let slot = world.slot(rng.below(world.plan.keys));
        let drive = rng.pick(&world.layout().rows[slot.index()].drives);
        let bay = world.bay(drive);
        let duration = rng.millis(1_000, 10_000);
        let kind = if net.nodes() == 1 { 0 } else { rng.below(5) };
        tracing::debug!(at = ?net.elapsed(), %drive, ?duration, kind, "outage");
        *world.lost_drives.lock() = if kind == 0 {
            [drive].into()
        } else {
            drives_of(&world, bay.node)
        };
        let set_fault = |is_on: bool| match kind {
            1 => net.pause(bay.node, is_on),
            2 => net.block_raft(bay.node, duration * u32::from(is_on)),
            _ => {
                for other in (0..net.nodes()).filter(|other| *other != bay.node) {
                    net.cut(bay.node, other, is_on);
                    net.cut(other, bay.node, is_on);
                }
            }
        };
        if kind == 0 {
            fail_drives(&[Arc::clone(bay)], Fault::Offline, duration).await;
        } else {
            set_fault(true);
            sleep(duration).await;
            set_fault(false);
        }
        world.lost_drives.lock().clear();
    }
}

fn drives_of(world: &World, node: usize) -> BTreeSet<DriveNumber> {
    let drives = DriveNumber::all().zip(world.bays.iter().flatten());
    drives
        .filter(|(_, bay)| bay.node == node)
        .map(|(drive, _)| drive)
        .collect()
}

/// Waits for a random stage of a move, and destroys the node of its source or its target.
async fn destroy_node(world: Arc<World>, mut rng: Rng) {
    sleep(rng.millis(1, 3_000)).await;
    let stage = rng.below(3);
    let ends = |row: &Row| {
        let next = match stage {
            0 => row.transfer.and(row.moves.first())?,
            1 => row.vacated()?,
            _ => {
                let (position, arrival) = row.arrivals.first_key_value()?;
                return Some([*arrival.sources.keys().next()?, row.drive_at(*position)?]);
            }
        };
        Some([next.source, next.target])
    };
    let slots = Vec::from_iter(world.contended_slots());
    let node = loop {
        let layout = world.layout();
        if let Some(ends) = slots
            .iter()
            .find_map(|slot| ends(&layout.rows[slot.index()]))
        {
            break world.bay(rng.pick(&ends)).node;
        }
        sleep(Duration::from_millis(5)).await;
    };
    world.destroy_node(node);
}

impl World {
    pub(crate) fn destroy_node(&self, node: usize) {
        self.kill(node);
        *self.destroyed_node.lock() = Some(node);
        self.destroy_drives(drives_of(self, node));
    }

    /// Takes drives offline for good. Empty ones take their places in [`end_losses`].
    pub(crate) fn destroy_drives(&self, drives: BTreeSet<DriveNumber>) {
        tracing::debug!(at = ?self.net.elapsed(), ?drives, "destroying drives");
        for bay in drives.iter().map(|drive| self.bay(*drive)) {
            let empty = self.new_drive(bay.set, bay.drive_index);
            empty.inject_fault(Fault::Rebuilding);
            bay.replace(empty);
            bay.retire_drive();
        }
        *self.lost_drives.lock() = drives;
    }

    pub(crate) fn is_destroyed(&self, bay: &DriveBay) -> bool {
        self.plan.has_hazard(Hazard::NodeLoss)
            && self
                .lost_drives
                .lock()
                .contains(&bay.drive().identity().number)
    }
}

/// Checks that the contended slots are rebuilt, and a change of width finishes, without the
/// destroyed drives. Then replaces those with empty ones, and declares all drives as returned.
pub(crate) async fn end_losses(world: &Arc<World>) -> Result<(), String> {
    if world.plan.moves.is_none() {
        return Ok(());
    }
    let mut rng = Rng::new(world.plan.seed, 74);
    if world.plan.has_hazard(Hazard::NodeLoss) {
        let lost = world.lost_drives.lock().clone();
        let is_repaired = || {
            let layout = world.layout();
            layout.previous.is_none()
                && world.contended_slots().all(|slot| {
                    !lost
                        .iter()
                        .any(|drive| layout.rows[slot.index()].depends_on(*drive))
                })
        };
        let repair = async {
            while !is_repaired() {
                schedule(world, 0, &mut rng).await;
                let _ = timeout(Duration::from_secs(5), world.wait_until(is_repaired)).await;
            }
        };
        timeout(REPAIR_TIMEOUT, repair).await.map_err(|_| {
            format!(
                "rows still depend on drives {lost:?}:{}",
                describe_moves(world)
            )
        })?;
        *world.destroyed_node.lock() = None;
        (0..world.plan.nodes).for_each(|node| world.start(node));
    }
    world.lost_drives.lock().clear();
    // One more schedule also invalidates those that are still in flight.
    let before = world.layout().plan_revision;
    while has_stale_losses(world, &world.layout())
        || world.layout().plan_revision == before && world.plan.has_hazard(Hazard::Outages)
    {
        schedule(world, 0, &mut rng).await;
        sleep(Duration::from_millis(500)).await;
    }
    Ok(())
}
