//! What goes wrong in a world. Each one has some kinds of trouble, and not the others.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use drive::{Fault, Register};
use ledger::{Command, Grant, PoolChange};
use tokio::time::{sleep, timeout};

use crate::chance::Chance;
use crate::clients::key;
use crate::far::Bay;
use crate::mutants::Mutant;
use crate::node::holder;
use crate::world::{MIRRORS, World};

/// The kinds of trouble that a world has.
#[derive(Debug, Clone, Default)]
pub(crate) struct Troubles {
    /// Processes are killed and start again.
    kills: bool,
    /// All nodes lose their power at once.
    outages: bool,
    /// Links are cut, one way or both.
    cuts: bool,
    /// Processes stand still.
    pauses: bool,
    /// Drives hang, fail or are full for a while.
    drives: bool,
    /// What one drive holds is damaged.
    pub(crate) damage: bool,
    /// The same drive is replaced by an empty one.
    replaces: bool,
    /// Drives that hold the ledger hang or fail for a while.
    pub(crate) mirrors: bool,
    /// One node loses them all.
    pub(crate) forgets: bool,
    /// The ledger's leader moves slots of the living.
    doubts: bool,
}

impl Troubles {
    pub(crate) fn new(chance: &mut Chance) -> Self {
        Self {
            kills: chance.one_in(2),
            outages: chance.one_in(4),
            cuts: chance.one_in(2),
            pauses: chance.one_in(4),
            drives: chance.one_in(2),
            damage: chance.one_in(4),
            replaces: chance.one_in(5),
            mirrors: chance.one_in(3),
            forgets: chance.one_in(8),
            doubts: chance.one_in(2),
        }
    }

    /// Nothing that holds the ledger up.
    pub(crate) fn of_a_duel(chance: &mut Chance) -> Self {
        Self {
            drives: chance.one_in(2),
            replaces: chance.one_in(5),
            doubts: true,
            ..Self::default()
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum Kind {
    Kill,
    Outage,
    Cut,
    Pause,
    Drive,
    Damage,
    Replace,
    Mirror,
    Forget,
    Move,
}

/// Faults that pass.
const PASSING: [Fault; 6] = [
    Fault::Offline,
    Fault::Full,
    Fault::ReadOnly,
    Fault::ReadError,
    Fault::Stall,
    Fault::LateCommits,
];

/// Makes trouble for ever.
pub(crate) async fn trouble(world: Arc<World>, mut chance: Chance) {
    let has = &world.plan.troubles;
    let kinds = [
        (has.kills, Kind::Kill),
        (has.outages, Kind::Outage),
        (has.cuts, Kind::Cut),
        (has.pauses, Kind::Pause),
        (has.drives, Kind::Drive),
        (has.damage, Kind::Damage),
        (has.replaces || world.plan.lies, Kind::Replace),
        (has.mirrors, Kind::Mirror),
        (has.forgets && world.plan.nodes > 2, Kind::Forget),
        (world.plan.pools, Kind::Move),
    ];
    let kinds = kinds.iter().filter(|(has, _)| *has);
    let kinds: Vec<Kind> = kinds.map(|(_, kind)| *kind).collect();
    // As long as there is something to disturb.
    let rest = world.plan.rest_max * world.plan.acts / 8;
    while !kinds.is_empty() {
        sleep(chance.millis(1, rest)).await;
        let kind = chance.pick(&kinds);
        world.net.note(&[3, kind as u64]);
        // Some outlast an election, and the patience of who waits for all.
        let most = chance.pick(&[rest, rest, rest, 5_000]);
        let lasting = chance.millis(1, most);
        happen(&world, kind, lasting, &mut chance).await;
    }
}

async fn happen(world: &Arc<World>, kind: Kind, lasting: Duration, chance: &mut Chance) {
    let (nodes, node) = (world.plan.nodes, chance.below(world.plan.nodes));
    tracing::debug!(at = ?world.net.age(), node, ?lasting, "{kind:?}");
    match kind {
        Kind::Kill => {
            world.kill(node);
            sleep(lasting).await;
            world.start(node);
        }
        Kind::Outage => {
            (0..nodes).for_each(|node| world.kill(node));
            for node in 0..nodes {
                sleep(chance.millis(0, 1_000)).await;
                world.start(node);
            }
        }
        Kind::Cut => {
            cut(world, node, chance);
            sleep(lasting).await;
            world.mend_links();
        }
        Kind::Pause => {
            world.net.pause(node, true);
            sleep(lasting).await;
            world.net.pause(node, false);
        }
        Kind::Drive => {
            let set = chance.pick(&world.bays);
            fail(&[chance.pick(&set)], chance.pick(&PASSING), lasting).await;
        }
        Kind::Mirror => {
            let mut bays = world.mirrors[node].clone();
            bays.rotate_left(chance.below(MIRRORS));
            fail(
                &bays[..=chance.below(MIRRORS)],
                chance.pick(&PASSING),
                lasting,
            )
            .await;
        }
        Kind::Damage => damage(world, chance),
        // What a second one takes with it may be the last copy.
        Kind::Replace if !world.replaced.swap(true, Ordering::Relaxed) => {
            lose_victim(world, lasting).await;
        }
        Kind::Forget if !world.forgot.swap(true, Ordering::Relaxed) => {
            world.kill(node);
            world.mirrors[node].iter().for_each(|bay| bay.twin().wipe());
            world.start(node);
        }
        Kind::Replace | Kind::Forget => {}
        Kind::Move => {
            let slot = world.slot(chance.below(world.plan.keys)).number();
            let slots = vec![(slot, chance.pick(&[0, 1]))];
            propose(
                world,
                node,
                Command::Pools(PoolChange::Move {
                    slots,
                    balanced: true,
                }),
            )
            .await;
        }
    }
}

/// The victim loses what it acknowledges for a while, or all.
async fn lose_victim(world: &World, lasting: Duration) {
    let (set, place) = world.plan.victim;
    let bay = &world.bays[set][place];
    if world.plan.lies {
        bay.twin().fail(Fault::Lie);
        sleep(lasting).await;
        return bay.expose();
    }
    let guest = world.drive(set, place);
    if world.plan.mutant != Some(Mutant::EmptyVotes) {
        guest.fail(Fault::Joining);
    }
    bay.replace(guest);
}

/// Cuts a node off from some of the others.
fn cut(world: &World, node: usize, chance: &mut Chance) {
    let way = chance.below(3);
    for other in (0..world.plan.nodes).filter(|other| *other != node) {
        if chance.one_in(3) {
            continue;
        }
        if way != 0 {
            world.net.cut(node, other, true);
        }
        if way != 1 {
            world.net.cut(other, node, true);
        }
    }
}

async fn fail(bays: &[Arc<Bay>], fault: Fault, lasting: Duration) {
    let twins: Vec<_> = bays.iter().map(|bay| bay.twin()).collect();
    twins.iter().for_each(|twin| twin.fail(fault));
    sleep(lasting).await;
    let seated = bays.iter().zip(&twins);
    seated.for_each(|(bay, twin)| bay.mend(twin, fault));
}

/// Asks for a change, and does not wait long for what becomes of it.
async fn propose(world: &World, node: usize, command: Command) {
    if let Some(rooms) = world.rooms(node) {
        let _ = timeout(Duration::from_millis(500), rooms.ledger.propose(command)).await;
    }
}

/// Has slots granted to whoever lives, as by a leader that takes their holders for dead.
pub(crate) async fn doubt(world: Arc<World>, mut chance: Chance) {
    let plan = &world.plan;
    if !plan.troubles.doubts {
        return;
    }
    let rest = plan.rest_max + if plan.duel { 0 } else { 300 };
    loop {
        sleep(chance.millis(1, rest)).await;
        let Some(rooms) = world.rooms(chance.below(plan.nodes)) else {
            continue;
        };
        let (node, start) = holder(&world, rooms.process);
        let one = chance.below(plan.keys);
        let keys = (0..plan.keys).filter(|key| *key == one || plan.duel);
        let grants = vec![Grant {
            node: node.as_u64(),
            start: start.as_u64(),
            slots: keys.map(|key| world.slot(key).number()).collect(),
        }];
        propose(&world, rooms.process.node, Command::Lease { grants }).await;
    }
}

/// Has drives give up what is staged, as if its commit had taken an hour. Often: a file waits for
/// no longer than a few messages take.
pub(crate) async fn tidy(world: Arc<World>, mut chance: Chance) {
    loop {
        sleep(chance.millis(1, 20 + 4 * world.plan.delay_max)).await;
        let set = chance.pick(&world.bays);
        let bay = chance.pick(&set);
        let files = bay.twin().discard_staged();
        if files > 0 {
            tracing::debug!(at = ?world.net.age(), set = bay.set, place = bay.place, files, "Tidy");
        }
    }
}

/// Damages what the victim holds of some key.
fn damage(world: &World, chance: &mut Chance) {
    let (set, place) = world.plan.victim;
    let twin = world.bays[set][place].twin();
    let number = chance.below(world.plan.keys);
    let register = Register::object(world.bucket(), &key(number));
    let rows = world.rows(&twin, number).unwrap_or_default();
    // Damage in an index is another thing: a drive that finds it joins.
    for head in rows.iter().map(|row| row.head) {
        let (born, order) = (head.born, head.order);
        match chance.below(3) {
            0 => drop(twin.flip_shard(head.data, chance.below(2_000))),
            1 => drop(twin.flip_inline(&register, born, order, chance.below(40))),
            _ => drop(twin.flip_row(&register, born, order)),
        }
    }
}

impl World {
    fn mend_links(&self) {
        for from in 0..self.plan.nodes {
            (0..self.plan.nodes).for_each(|to| self.net.cut(from, to, false));
        }
    }

    /// Everything works again, and every node has a process.
    pub(crate) fn end_troubles(self: &Arc<Self>) {
        self.mend_links();
        for node in 0..self.plan.nodes {
            self.net.pause(node, false);
            self.start(node);
        }
        for bay in self.all_bays() {
            // One that is being replaced stays away.
            let passed = PASSING
                .iter()
                .filter(|fault| **fault != Fault::Offline || bay.guest().is_none());
            passed.for_each(|fault| bay.twin().mend(*fault));
        }
    }
}
