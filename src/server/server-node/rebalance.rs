//! Assigns slots to pools (decision 0010). A job in `maintenance` then moves their keys.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cluster_state::{ClusterState, Command, CommandError, PoolChange, Pools, ProposeError, State};
use futures_util::future::BoxFuture;
use membership::NodeDriveStatus;
use placement::{PoolCapacity, PoolStrength};
use store::Store;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};
use types::Slot;

use crate::bucket_usage::UsageSnapshot;
use crate::drives::discovery::Topology;
use crate::drives::pool_capacity::pool_capacities;
use crate::drives::pool_view::PoolView;
use crate::local_node::{LocalNode, all_drives};

/// Interval for checking whether slots need to move.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A pool is nearly full when its free space is below its total divided by this.
const NEARLY_FULL_DIVISOR: u64 = 20;
/// A nearly full pool triggers a rebalance only if at least this many slots would move.
const AUTO_REBALANCE_SLOTS_MIN: usize = 32;

/// Returns the capacities of the pools that accept new objects.
fn active_capacities(
    pools: &[PoolView],
    drives: &[NodeDriveStatus],
    state: &State,
    usage: &UsageSnapshot,
) -> Option<Vec<PoolCapacity>> {
    let is_active = |pool| state.has_pool(pool) && !state.pools.drained.contains(&pool);
    let stored = |pool| is_active(pool).then(|| estimate_stored_bytes(pool, &state.pools, usage));
    pool_capacities(pools, drives, stored)
}

/// Estimates the object bytes in a pool, assuming equally large slots. A relocating slot counts
/// toward its source.
fn estimate_stored_bytes(pool: u16, pools: &Pools, usage: &UsageSnapshot) -> u64 {
    let owner = |slot: u16| {
        pools
            .relocations
            .get(&slot)
            .or(pools.slot_owners.get(usize::from(slot)))
    };
    let slots = (0..Slot::COUNT).filter(|slot| *owner(*slot).unwrap_or(&0) == pool);
    usage.total_bytes() / u64::from(Slot::COUNT) * slots.count() as u64
}

/// Checks that `pool` can be decommissioned.
///
/// # Errors
///
/// Fails if the remaining pools are known to lack space for it and all other draining pools.
pub fn check_can_drain(node: &LocalNode, pool: u16) -> BoxFuture<'_, Result<(), String>> {
    Box::pin(async move {
        let usage = node.newest_usage().await;
        let state = node.cluster_state.view();
        if state.is_abandoned(pool) {
            return Err(CommandError::PoolAbandoned.to_string());
        }
        let is_draining = |other: &u16| *other == pool || state.pools.drained.contains(other);
        let mut planned = state.pools.clone();
        planned.drained.insert(pool);
        let pools = node.pool_views();
        let policy = MovePolicy::new(&pools, &state, &planned);
        let as_target = |other| policy.allows(pool, other).then_some(0);
        let drives = all_drives(&node.topology, node.admin_client.as_ref());
        let capacities = pool_capacities(&pools, &drives, as_target).unwrap_or_default();
        let free: u64 = capacities.iter().map(|capacity| capacity.free).sum();
        let draining = (0..).take(capacities.len()).filter(is_draining);
        let stored = draining.map(|pool| estimate_stored_bytes(pool, &state.pools, &usage));
        let stored: u64 = stored.sum();
        if stored <= free || capacities.iter().all(|capacity| capacity.total == 0) {
            return Ok(());
        }
        Err(format!(
            "about {} MiB would have to move, but the other pools have only {} MiB free: add \
             drives first",
            stored >> 20,
            free >> 20
        ))
    })
}

/// Checks that `pool` may receive objects again.
///
/// # Errors
///
/// Fails if `pool` is abandoned, or is decommissioned and any node may be running without it. Such
/// a node would miss objects written there. As for activation, every node must report the pool.
/// After that, a node cannot start without it.
pub fn check_can_fill(node: &LocalNode, pool: u16) -> Result<(), String> {
    if node.cluster_state.view().is_abandoned(pool) {
        return Err(CommandError::PoolAbandoned.to_string());
    }
    let is_decommissioned = node.cluster_state.view().pools.is_decommissioned(pool);
    let Some(admin_client) = node.admin_client.as_ref().filter(|_| is_decommissioned) else {
        return Ok(());
    };
    let mut missing = node.topology.nodes();
    missing.retain(|peer| !node.cluster_state.is_absent(peer.as_u64()));
    for member in admin_client.members().live_members() {
        if member.status.pools.contains_key(&pool) {
            missing.remove(&member.node);
        } else {
            missing.insert(member.node);
        };
    }
    missing.first().map_or(Ok(()), |other| {
        Err(format!(
            "pool {pool} is empty, and node {other} is offline or was started without it: start \
             all nodes with the pool first"
        ))
    })
}

/// Assigns slots to pools while this node leads. Never returns.
pub fn run(
    topology: Arc<Topology>,
    cluster_state: Arc<ClusterState>,
    store: Arc<Store>,
    drives: Box<dyn Fn() -> Vec<NodeDriveStatus> + Send + Sync>,
    usage: watch::Receiver<UsageSnapshot>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut ticks = interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut reversed = BTreeSet::new();
        loop {
            ticks.tick().await;
            if let Err(error) = cluster_state.refresh_pools().await {
                tracing::debug!(%error, "failed to record which pools hold the cluster state");
            }
            let state = cluster_state.view();
            if state.pools.is_relocation_paused() {
                continue;
            }
            if (state.pools.needs_rebalance || !state.pools.slot_owners.is_empty())
                && cluster_state.is_leader()
            {
                let drives = drives();
                let pools = topology.current_pool_views(&state, &store);
                let capacities = active_capacities(&pools, &drives, &state, &usage.borrow());
                if let Some(capacities) = capacities {
                    let policy = MovePolicy::new(&pools, &state, &state.pools);
                    let blocked = pools_without_quorum(&pools, &drives);
                    log_failure(
                        reassign_slots(
                            &cluster_state,
                            &policy,
                            &capacities,
                            &blocked,
                            &mut reversed,
                        )
                        .await,
                    );
                }
            }
        }
    })
}

/// Returns the strength of each pool.
pub fn strengths(pools: &[PoolView]) -> BTreeMap<u16, PoolStrength> {
    let strength =
        |pool: &PoolView| Some((pool.number, pool.rows.strength(pool.classes.standard)?));
    pools.iter().filter_map(strength).collect()
}

/// Returns the pools that have a row without read or write quorum.
fn pools_without_quorum(pools: &[PoolView], drives: &[NodeDriveStatus]) -> BTreeSet<u16> {
    let rows = pools.iter().flat_map(|pool| pool.reported_health(drives));
    rows.filter(|row| !(row.is_readable() && row.is_writable()))
        .map(|row| row.id.0)
        .collect()
}

/// Keeps slots from moving to a weaker pool unless an operator asked for it (decision 0036).
struct MovePolicy<'a> {
    pools: &'a Pools,
    /// Active pools only.
    strengths: BTreeMap<u16, PoolStrength>,
}

impl<'a> MovePolicy<'a> {
    fn new(views: &[PoolView], state: &State, pools: &'a Pools) -> Self {
        let mut strengths = strengths(views);
        strengths.retain(|pool, _| state.has_pool(*pool));
        Self { pools, strengths }
    }

    fn allows(&self, from: u16, to: u16) -> bool {
        let drained = &self.pools.drained;
        let Some(source) = self.strengths.get(&from) else {
            return false;
        };
        let open = |pool: &u16| self.strengths.get(pool).filter(|_| !drained.contains(pool));
        let is_safe =
            |pool: &u16| open(pool).is_some_and(|strength| !strength.is_weaker_than(*source));
        let has_no_choice = drained.contains(&from) && !self.strengths.keys().any(is_safe);
        is_safe(&to) || open(&to).is_some() && (has_no_choice || self.pools.requested.contains(&to))
    }

    /// Chooses the allowed moves that bring each pool closer to its share of `space`.
    fn plan(&self, space: &[u64]) -> Vec<(u16, u16)> {
        let pools = self.pools;
        let space_for = |sources: &[u16]| -> Vec<u64> {
            let is_open = |to| sources.iter().any(|from| self.allows(*from, to));
            let usable = |(to, space): (u16, &u64)| if is_open(to) { *space.max(&1) } else { 0 };
            (0..).zip(space).map(usable).collect()
        };
        let mut owners: Vec<u16> = self.strengths.keys().copied().collect();
        owners.retain(|pool| pools.slots_in(*pool) > 0);
        // A pool that is being emptied must place its other slots elsewhere.
        let fallback = |from: &u16| {
            (
                *from,
                placement::assign_pools(&space_for(&[*from])).into_iter(),
            )
        };
        let mut fallbacks: BTreeMap<u16, _> = pools.drained.iter().map(fallback).collect();
        let moving: Vec<Slot> = pools.relocations.keys().copied().map(Slot::new).collect();
        let ideal = placement::plan_slot_moves(&pools.slot_owners, &moving, &space_for(&owners));
        let allowed = |(slot, to): (Slot, u16)| {
            let from = pools.slot_owners.get(slot.index()).copied().unwrap_or(0);
            if self.allows(from, to) {
                Some((slot.number(), to))
            } else {
                Some((slot.number(), fallbacks.get_mut(&from)?.next()?))
            }
        };
        ideal.into_iter().filter_map(allowed).collect()
    }
}

fn log_failure(result: Result<(), ProposeError>) {
    if let Err(error) = result {
        tracing::warn!(%error, "failed to reassign slots to pools; will retry");
    }
}

/// Returns the slot and source pool of each relocation whose target is nearly full or draining, and
/// whose source has space.
///
/// Such a relocation might never finish, and its slot accepts no new keys meanwhile. Slots in
/// `reversed` are not reversed again for lack of space, so that they cannot oscillate between two
/// full pools.
fn moves_to_reverse(
    pools: &Pools,
    capacities: &[PoolCapacity],
    reversed: &BTreeSet<u16>,
) -> Vec<(u16, u16)> {
    let capacity = |pool: u16| capacities.get(usize::from(pool));
    let has_headroom =
        |capacity: &PoolCapacity| capacity.free > 2 * (capacity.total / NEARLY_FULL_DIVISOR);
    let should_reverse = |(slot, from): &(u16, u16)| {
        let is_closed = |pool: &u16| {
            pools.drained.contains(pool)
                || !reversed.contains(slot) && capacity(*pool).is_some_and(is_nearly_full)
        };
        pools
            .slot_owners
            .get(usize::from(*slot))
            .is_some_and(is_closed)
            && capacity(*from).is_some_and(has_headroom)
    };
    let moves = pools.relocations.iter().map(|(slot, from)| (*slot, *from));
    moves.filter(should_reverse).collect()
}

fn is_nearly_full(capacity: &PoolCapacity) -> bool {
    capacity.free < capacity.total / NEARLY_FULL_DIVISOR
}

/// Reassigns slots if a rebalance is pending, or if a pool is nearly full while others are not.
///
/// Moves into `blocked` pools are deferred, not redirected: an outage must neither send objects to
/// a weaker pool nor end a rebalance early.
async fn reassign_slots(
    cluster_state: &ClusterState,
    policy: &MovePolicy<'_>,
    capacities: &[PoolCapacity],
    blocked: &BTreeSet<u16>,
    reversed: &mut BTreeSet<u16>,
) -> Result<(), ProposeError> {
    let pools = policy.pools;
    reversed.retain(|slot| pools.relocations.contains_key(slot));
    let mut slots = moves_to_reverse(pools, capacities, reversed);
    let balanced = false;
    slots.retain(|(slot, source)| {
        let owner = pools.slot_owners.get(usize::from(*slot));
        !blocked.contains(source) && owner.is_some_and(|owner| policy.allows(*owner, *source))
    });
    if !slots.is_empty() {
        tracing::warn!(
            slots = slots.len(),
            "reversing slot relocations: the target pool is full or being decommissioned"
        );
        let mut newly_reversed = slots.iter().map(|(slot, _)| *slot).collect();
        let change = PoolChange::StartRelocation { slots, balanced };
        cluster_state.propose(Command::Pools(change)).await?;
        reversed.append(&mut newly_reversed);
        return Ok(());
    }
    if !(pools.needs_rebalance
        || capacities.iter().any(is_nearly_full) && pools.relocations.is_empty())
    {
        return Ok(());
    }
    let planned = policy
        .plan(&placement::pool_weights(capacities))
        .into_iter();
    let (deferred, slots): (Vec<_>, Vec<_>) = planned.partition(|(_, to)| blocked.contains(to));
    if !pools.needs_rebalance && slots.len() < AUTO_REBALANCE_SLOTS_MIN {
        return Ok(());
    }
    let count = slots.len();
    // Slots that are relocating now are planned again once they arrive.
    let balanced = pools.relocations.is_empty() && deferred.is_empty();
    if count > 0 || balanced && !pools.has_slots_in_draining_pool() {
        let change = PoolChange::StartRelocation { slots, balanced };
        cluster_state.propose(Command::Pools(change)).await?;
        tracing::info!(slots = count, "relocating slots to other pools");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_move_to_a_weaker_pool_only_on_request_or_without_an_alternative() {
        let strength = |parity| {
            let geometry = types::Geometry::new(2, parity).unwrap();
            PoolStrength::of_set(geometry, std::iter::empty())
        };
        let received = |owners: &[u16], drained: &[u16], requested: &[u16]| {
            let pools = &Pools {
                slot_owners: owners.iter().copied().cycle().take(1024).collect(),
                drained: drained.iter().copied().collect(),
                requested: requested.iter().copied().collect(),
                ..Pools::default()
            };
            let strengths = (0..).zip([2, 1, 2].map(strength)).collect();
            let moves = MovePolicy { pools, strengths }.plan(&[10, 20, 10]);
            [1, 2].map(|pool| moves.iter().filter(|(_, to)| *to == pool).count())
        };
        assert_eq!(received(&[0], &[], &[]), [0, 512]);
        assert_eq!(received(&[0], &[], &[1]), [512, 256]);
        assert_eq!(received(&[0, 0, 1, 2], &[0], &[]), [0, 512]);
        assert_eq!(received(&[0], &[0, 2], &[]), [1024, 0]);
    }

    #[test]
    fn reverses_move_only_if_source_has_headroom() {
        let pools = Pools {
            slot_owners: vec![1, 2, 1],
            relocations: BTreeMap::from([(0, 0), (1, 0)]),
            drained: [2].into(),
            ..Pools::default()
        };
        let reversals = |free: [u64; 2], reversed: &[u16]| {
            let capacities = free.map(|free| PoolCapacity {
                total: 100,
                free,
                stored: 0,
            });
            let capacities = [&capacities[..], &[PoolCapacity::default()]].concat();
            moves_to_reverse(&pools, &capacities, &reversed.iter().copied().collect())
        };
        assert_eq!(reversals([50, 5], &[]), [(1, 0)]);
        assert_eq!(reversals([50, 4], &[]), [(0, 0), (1, 0)]);
        assert_eq!(reversals([50, 4], &[0, 1]), [(1, 0)]);
        assert_eq!(reversals([10, 4], &[]), []);
    }
}
