//! Where slots are at home, and how their keys get there (decision 0010).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ledger::{Command, Ledger, PoolChange, Pools, ProposeError, State};
use members::DriveFact;
use placement::Room;
use store::Store;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval};
use types::Slot;
use upkeep::relocate;

use crate::cluster::clock_ms;
use crate::config::PoolOrder;
use crate::form::{Formed, Set};
use crate::inventory::Inventory;
use crate::seat::Seat;
use crate::this_node::{ThisNode, all_drives, online};

/// How long after a pass that moved nothing, because a drive is away or an upload is open, for instance.
const LOOK_AGAIN_AFTER: Duration = Duration::from_secs(20);
/// How often it is looked whether something is to be moved.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// A pool is nearly full when less than one part in so many is free.
const NEARLY_FULL: u64 = 20;
/// Slots leave such a pool unasked if as many of them are better off elsewhere.
const RELIEF_SLOTS_MIN: usize = 32;

/// The home of each slot in a deployment that begins. Empty where there is but one pool.
pub(crate) fn first_homes(formed: &Formed, drives: &[DriveFact]) -> Vec<u16> {
    match rooms(formed, drives, |_| Some(0)) {
        Some(rooms) if rooms.len() > 1 => placement::homes(&placement::space(&rooms)),
        _ => Vec::new(),
    }
}

/// The room of each pool, by its number, with what `stored` says of it; no room where that says nothing. `None` if a set
/// is not heard of: then it cannot be told.
fn rooms(
    formed: &Formed,
    drives: &[DriveFact],
    stored: impl Fn(u16) -> Option<u64>,
) -> Option<Vec<Room>> {
    let pools = formed.sets.iter().map(|set| usize::from(set.at.0) + 1);
    let mut rooms = vec![Room::default(); pools.max().unwrap_or(0)];
    for set in &formed.sets {
        let Some(stored) = stored(set.at.0) else {
            continue;
        };
        let is_member = |drive: &&DriveFact| (drive.pool, drive.set) == set.at && drive.total > 0;
        let members = drives.iter().filter(is_member);
        let data = set.classes.standard.data() as u64;
        // The smallest counts for all: with it full, the set is.
        let room = rooms.get_mut(usize::from(set.at.0))?;
        room.total += members.clone().map(|drive| drive.total).min()? * data;
        room.free += members.map(|drive| drive.free).min()? * data;
        room.stored = stored;
    }
    Some(rooms)
}

/// The rooms of the pools that take objects.
fn rooms_in_use(
    formed: &Formed,
    drives: &[DriveFact],
    state: &State,
    inventory: &Inventory,
) -> Option<Vec<Room>> {
    let takes = |pool| state.has_pool(pool) && !state.pools.drained.contains(&pool);
    let stored = |pool| takes(pool).then(|| stored_in(pool, &state.pools, inventory));
    rooms(formed, drives, stored)
}

/// About how many bytes of objects a pool holds: each slot has as many. One on the move counts where it was.
fn stored_in(pool: u16, pools: &Pools, inventory: &Inventory) -> u64 {
    let home = |slot: u16| {
        pools
            .moves
            .get(&slot)
            .or(pools.homes.get(usize::from(slot)))
    };
    let slots = (0..Slot::COUNT).filter(|slot| *home(*slot).unwrap_or(&0) == pool);
    inventory.all_bytes() / u64::from(Slot::COUNT) * slots.count() as u64
}

/// Fails if the other pools are known to lack the room for what this one holds, and those that are being emptied.
pub(crate) async fn may_drain(node: &ThisNode, pool: u16) -> Result<(), String> {
    let (inventory, state) = (node.newest_inventory().await, node.ledger.view());
    let leaves = |other: &u16| *other == pool || state.pools.drained.contains(other);
    let stays = |other| (state.has_pool(other) && !leaves(&other)).then_some(0);
    let drives = all_drives(&node.formed, node.colleagues.as_ref());
    let rooms = rooms(&node.formed, &drives, stays).unwrap_or_default();
    let free: u64 = rooms.iter().map(|room| room.free).sum();
    let leaving = (0..).take(rooms.len()).filter(leaves);
    let stored = leaving.map(|pool| stored_in(pool, &state.pools, &inventory));
    let stored: u64 = stored.sum();
    if stored <= free || rooms.iter().all(|room| room.total == 0) {
        return Ok(());
    }
    Err(format!(
        "about {} MiB would have to move, and the other pools have room for {} MiB: add drives first",
        stored >> 20,
        free >> 20
    ))
}

/// Fails if a pool was emptied and some node may run without it: that one would miss what comes there. As when a pool
/// begins, every node must be heard to name it; afterwards a start without it is refused.
pub(crate) fn may_fill(node: &ThisNode, pool: u16) -> Result<(), String> {
    let is_out = node.ledger.view().pools.is_out(pool);
    let Some(colleagues) = node.colleagues.as_ref().filter(|_| is_out) else {
        return Ok(());
    };
    let mut others = node.formed.nodes();
    for member in colleagues.members().living() {
        match member.facts.pools.contains_key(&pool) {
            true => others.remove(&member.node),
            false => others.insert(member.node),
        };
    }
    others.first().map_or(Ok(()), |other| {
        Err(format!(
            "pool {pool} is empty, and node {other} is away or was started without it: start all nodes with it first"
        ))
    })
}

/// Gives slots their homes, and moves the keys of those that this process holds, as long as it serves.
pub(crate) async fn keep(
    formed: Arc<Formed>,
    ledger: Arc<Ledger>,
    store: Arc<Store>,
    drives: impl Fn() -> Vec<DriveFact>,
    inventory: watch::Receiver<Inventory>,
) {
    let mut ticks = interval(LOOK_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut next, mut turned) = (Instant::now(), BTreeSet::new());
    loop {
        ticks.tick().await;
        let state = ledger.view();
        if state.pools.rest() {
            next = Instant::now();
            continue;
        }
        if (state.pools.uneven || !state.pools.homes.is_empty()) && ledger.leads() {
            let rooms = rooms_in_use(&formed, &drives(), &state, &inventory.borrow());
            if let Some(rooms) = rooms {
                report(give_homes(&ledger, &state.pools, &rooms, &mut turned).await);
            }
        }
        if store.moves() && Instant::now() >= next {
            let moved = relocate(&ledger, &store).await;
            let pause = match moved {
                Ok(true) => Duration::ZERO,
                Ok(false) | Err(_) => LOOK_AGAIN_AFTER,
            };
            next = Instant::now() + pause;
            report(moved.map(drop));
        }
    }
}

/// Does what an operator wants with pools, and says how they are then.
pub(crate) async fn look_after(node: &ThisNode, order: PoolOrder) -> Result<String, String> {
    match order {
        PoolOrder::Decommission(pool) => may_drain(node, pool).await?,
        PoolOrder::Cancel(pool) => may_fill(node, pool)?,
        PoolOrder::Status | PoolOrder::Rebalance => {}
    }
    let drain = |pool, drain| PoolChange::Drain {
        pool,
        drain,
        now_ms: clock_ms(),
    };
    let change = match order {
        PoolOrder::Status => None,
        PoolOrder::Decommission(pool) => Some(drain(pool, true)),
        PoolOrder::Cancel(pool) => Some(drain(pool, false)),
        PoolOrder::Rebalance => Some(PoolChange::Balance),
    };
    if let Some(change) = change {
        let made = node.ledger.propose(Command::Pools(change)).await;
        made.map_err(|error| error.to_string())?;
    }
    Ok(describe(&node.formed, &node.ledger.view()))
}

/// One line for each pool.
fn describe(formed: &Formed, state: &State) -> String {
    let pools = &state.pools;
    let mut sets: BTreeMap<u16, Vec<&Set<Arc<Seat>>>> = BTreeMap::new();
    for set in &formed.sets {
        sets.entry(set.at.0).or_default().push(set);
    }
    let line = |(pool, sets): (&u16, &Vec<&Set<Arc<Seat>>>)| {
        let drives: usize = sets.iter().map(|set| set.seats.len()).sum();
        let homes = pools.homes.iter().filter(|home| *home == pool).count();
        let slots = match pools.homes.is_empty() && *pool == 0 {
            true => usize::from(Slot::COUNT),
            false => homes,
        };
        let leaving = pools.moves.values().filter(|from| *from == pool).count();
        let first = sets.first().and_then(|set| set.seats.first());
        let path = first.map_or_else(String::new, |seat| seat.path().display().to_string());
        // Keys move without it, but it must be heard before a slot has left.
        let mut seats = sets.iter().flat_map(|set| &set.seats);
        let away = seats.find(|seat| leaving > 0 && !online(seat));
        let waits = away.map_or_else(String::new, |seat| {
            let (path, node) = (seat.path().display(), seat.node());
            format!("; they wait for {path} of node {node}, which is offline: bring it back, or replace it")
        });
        let state = match pools.drained.contains(pool) {
            _ if !state.has_pool(*pool) => "not begun: the log says what it waits for".to_owned(),
            false if leaving == 0 => "in use".to_owned(),
            false => format!("in use, {leaving} slots are leaving it"),
            true if pools.is_out(*pool) => "empty".to_owned(),
            true => format!("being emptied, {} slots are left", slots + leaving),
        };
        format!(
            "pool {pool} ({drives} drives, {path} ...): {slots} of 1024 slots, {state}{waits}\n"
        )
    };
    sets.iter().map(line).collect()
}

fn report(done: Result<(), ProposeError>) {
    if let Err(error) = done {
        tracing::warn!(%error, "slots do not get their homes yet");
    }
}

/// The slots that are on their way to a pool which is nearly full or being emptied, and the pools that they come from, if those have
/// room to spare. Such a move might never end, and its slots take no new keys meanwhile. Those that have `turned`
/// do not again for room: where neither pool has enough, they would go to and fro.
fn stranded(pools: &Pools, rooms: &[Room], turned: &BTreeSet<u16>) -> Vec<(u16, u16)> {
    let room = |pool: u16| rooms.get(usize::from(pool));
    let is_roomy = |room: &Room| room.free > 2 * (room.total / NEARLY_FULL);
    let turns = |(slot, from): &(u16, u16)| {
        let is_closed = |pool: &u16| {
            pools.drained.contains(pool)
                || !turned.contains(slot) && room(*pool).is_some_and(is_full)
        };
        pools.homes.get(usize::from(*slot)).is_some_and(is_closed)
            && room(*from).is_some_and(is_roomy)
    };
    let moves = pools.moves.iter().map(|(slot, from)| (*slot, *from));
    moves.filter(turns).collect()
}

fn is_full(room: &Room) -> bool {
    room.free < room.total / NEARLY_FULL
}

/// Gives homes anew if that is asked for, or a pool is nearly full while others are not.
async fn give_homes(
    ledger: &Ledger,
    pools: &Pools,
    rooms: &[Room],
    turned: &mut BTreeSet<u16>,
) -> Result<(), ProposeError> {
    turned.retain(|slot| pools.moves.contains_key(slot));
    let (slots, balanced) = (stranded(pools, rooms, turned), false);
    if !slots.is_empty() {
        tracing::warn!(
            slots = slots.len(),
            "slots turn back: their new pool is full, or being emptied"
        );
        let mut now = slots.iter().map(|(slot, _)| *slot).collect();
        let change = PoolChange::Move { slots, balanced };
        ledger.propose(Command::Pools(change)).await?;
        turned.append(&mut now);
        return Ok(());
    }
    if !(pools.uneven || rooms.iter().any(is_full) && pools.moves.is_empty()) {
        return Ok(());
    }
    let moving: Vec<Slot> = pools.moves.keys().copied().map(Slot::new).collect();
    let slots = placement::moves(&pools.homes, &moving, &placement::space(rooms));
    if !pools.uneven && slots.len() < RELIEF_SLOTS_MIN {
        return Ok(());
    }
    let slots: Vec<(u16, u16)> = slots
        .iter()
        .map(|(slot, pool)| (slot.number(), *pool))
        .collect();
    let count = slots.len();
    // What is on the move now is looked at again when it has arrived.
    let balanced = moving.is_empty();
    if count > 0 || balanced && !pools.lingers() {
        let change = PoolChange::Move { slots, balanced };
        ledger.propose(Command::Pools(change)).await?;
        tracing::info!(slots = count, "slots move to other pools");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_turns_back_only_to_a_pool_with_room_to_spare() {
        let pools = Pools {
            homes: vec![1, 2, 1],
            moves: BTreeMap::from([(0, 0), (1, 0)]),
            drained: [2].into(),
            ..Pools::default()
        };
        let turning = |free: [u64; 2], turned: &[u16]| {
            let rooms = free.map(|free| Room {
                total: 100,
                free,
                stored: 0,
            });
            let rooms = [&rooms[..], &[Room::default()]].concat();
            stranded(&pools, &rooms, &turned.iter().copied().collect())
        };
        assert_eq!(turning([50, 5], &[]), [(1, 0)]);
        assert_eq!(turning([50, 4], &[]), [(0, 0), (1, 0)]);
        assert_eq!(turning([50, 4], &[0, 1]), [(1, 0)]);
        assert_eq!(turning([10, 4], &[]), []);
    }
}
