//! Where slots are at home, and how their keys get there (decision 0010).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ledger::{Command, Ledger, PoolChange, ProposeError, State};
use members::DriveFact;
use store::Store;
use tokio::time::{Instant, MissedTickBehavior, interval};
use types::Slot;
use upkeep::relocate;

use crate::cluster::clock_ms;
use crate::config::PoolOrder;
use crate::form::{Formed, Set};
use crate::seat::Seat;

/// How long after a pass that moved nothing, because a drive is away or an upload is open, for instance.
const LOOK_AGAIN_AFTER: Duration = Duration::from_secs(20);
/// How often it is looked whether something is to be moved.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The home of each slot in a deployment that begins. Empty where there is but one pool.
pub(crate) fn first_homes(formed: &Formed, drives: &[DriveFact]) -> Vec<u16> {
    match space(formed, drives, |_| true) {
        Some(space) if space.len() > 1 => placement::homes(&space),
        _ => Vec::new(),
    }
}

/// The bytes that each pool takes without parity, free or not: none where it takes no objects. `None` if a set is not
/// heard of: then it cannot be told.
fn space(formed: &Formed, drives: &[DriveFact], takes: impl Fn(u16) -> bool) -> Option<Vec<u64>> {
    let pools = formed.sets.iter().map(|set| usize::from(set.at.0) + 1);
    let mut space = vec![0; pools.max().unwrap_or(0)];
    for set in formed.sets.iter().filter(|set| takes(set.at.0)) {
        *space.get_mut(usize::from(set.at.0))? += space_of(set, drives)?;
    }
    Some(space)
}

fn space_of(set: &Set<Arc<Seat>>, drives: &[DriveFact]) -> Option<u64> {
    let members = drives
        .iter()
        .filter(|drive| (drive.pool, drive.set) == set.at);
    let known = members.map(|drive| drive.total).filter(|total| *total > 0);
    // The smallest counts for all: with it full, the set is.
    let smallest = known.min()?;
    Some(smallest * set.classes.standard.data() as u64)
}

/// Gives slots their homes, and moves the keys of those that this process holds, as long as it serves.
pub(crate) async fn keep(
    formed: Arc<Formed>,
    ledger: Arc<Ledger>,
    store: Arc<Store>,
    drives: impl Fn() -> Vec<DriveFact>,
) {
    let mut ticks = interval(LOOK_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut next = Instant::now();
    loop {
        ticks.tick().await;
        let state = ledger.view();
        if state.pools.rest() {
            next = Instant::now();
            continue;
        }
        if state.pools.uneven && ledger.leads() {
            report(give_homes(&formed, &ledger, &state, &drives()).await);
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
pub(crate) async fn look_after(
    formed: &Formed,
    ledger: &Ledger,
    order: PoolOrder,
) -> Result<String, ProposeError> {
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
        ledger.propose(Command::Pools(change)).await?;
    }
    Ok(describe(formed, &ledger.view()))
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
        let state = match pools.drained.contains(pool) {
            _ if !state.has_pool(*pool) => "not begun: the log says what it waits for".to_owned(),
            false if leaving == 0 => "in use".to_owned(),
            false => format!("in use, {leaving} slots are leaving it"),
            true if pools.is_out(*pool) => "empty".to_owned(),
            true => format!("being emptied, {} slots are left", slots + leaving),
        };
        format!("pool {pool} ({drives} drives, {path} ...): {slots} of 1024 slots, {state}\n")
    };
    sets.iter().map(line).collect()
}

fn report(done: Result<(), ProposeError>) {
    if let Err(error) = done {
        tracing::warn!(%error, "slots do not get their homes yet");
    }
}

async fn give_homes(
    formed: &Formed,
    ledger: &Ledger,
    state: &State,
    drives: &[DriveFact],
) -> Result<(), ProposeError> {
    let pools = &state.pools;
    let takes = |pool| state.has_pool(pool) && !pools.drained.contains(&pool);
    let Some(space) = space(formed, drives, takes) else {
        return Ok(());
    };
    let moving: Vec<Slot> = pools.moves.keys().copied().map(Slot::new).collect();
    let slots = placement::moves(&pools.homes, &moving, &space);
    let slots: Vec<(u16, u16)> = slots
        .iter()
        .map(|(slot, pool)| (slot.number(), *pool))
        .collect();
    let count = slots.len();
    // What is on the move now is looked at again when it has arrived.
    let balanced = moving.is_empty();
    if count > 0 || balanced {
        let change = PoolChange::Move { slots, balanced };
        ledger.propose(Command::Pools(change)).await?;
        tracing::info!(slots = count, "slots move to other pools");
    }
    Ok(())
}
