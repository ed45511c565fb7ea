//! The status line of a pool, and the checks before a lost pool is abandoned.

use std::time::Duration;

use cluster_state::{Pools, State};
use drive::Drive;
use server_node::bucket_usage::UsageSnapshot;
use server_node::cluster::is_pool_empty;
use server_node::drives::drive_handle::is_online;
use server_node::drives::pool_view::PoolView;
use server_node::local_node::{LocalNode, all_drives};
use server_node::rebalance::strengths;
use server_telemetry::router::MonitoredNode;
use types::Slot;

/// The effect of abandoning a lost pool.
pub(crate) struct AbandonPlan {
    /// The pools that take over its slots.
    pub(crate) successors: Vec<u16>,
    /// What is lost, as lines of text for the operator.
    pub(crate) loss: String,
}

/// Checks that a pool is lost, and chooses the pools that take over its slots.
pub(crate) async fn plan_abandon(node: &LocalNode, pool: u16) -> Result<AbandonPlan, String> {
    // Fetched first, so that a slow peer cannot outdate the checks.
    let usage = node.newest_usage().await;
    node.cluster_state.barrier().await.map_err(|error| {
        format!(
            "{error}: if these nodes are permanently lost, run `sarsen cluster-state recover` \
             first"
        )
    })?;
    let state = node.cluster_state.view();
    let unavailable = node.health().unavailable_pools();
    if !state.has_pool(pool) || state.pools.is_decommissioned(pool) {
        return Err(format!(
            "pool {pool} does not exist or holds no objects: see `sarsen admin decommission status`"
        ));
    }
    if !unavailable.contains(&pool) {
        return Err(format!(
            "pool {pool} is readable: remove it without data loss by \
             `sarsen admin decommission start`"
        ));
    }
    if is_reported_readable(node, pool) {
        return Err(format!(
            "pool {pool} is readable according to its nodes, but this node cannot reach it: \
             check the network, or retry in a minute if the pool has just failed"
        ));
    }
    let mut candidates = strengths(&node.pool_views());
    candidates.retain(|other, _| {
        state.has_pool(*other)
            && !state.pools.drained.contains(other)
            && !unavailable.contains(other)
    });
    if candidates.is_empty() {
        let remedy = "bring one back, add one, or run `sarsen admin decommission cancel`";
        return Err(format!("no other pool can take new objects: {remedy}"));
    }
    let mut strongest = candidates.clone();
    strongest.retain(|_, strength| {
        !candidates
            .values()
            .any(|other| strength.is_weaker_than(*other))
    });
    let successors = if strongest.is_empty() {
        candidates.into_keys().collect()
    } else {
        strongest.into_keys().collect()
    };
    Ok(AbandonPlan {
        successors,
        loss: describe_loss(node, pool, &usage),
    })
}

/// Whether gossip, which other nodes relay, shows a read quorum in every row of a pool.
fn is_reported_readable(node: &LocalNode, pool: u16) -> bool {
    let drives = all_drives(&node.topology, node.admin_client.as_ref());
    let views = node
        .pool_views()
        .into_iter()
        .filter(|view| view.number == pool);
    views
        .flat_map(|view| view.reported_health(&drives))
        .all(|row| row.is_readable())
}

/// States what abandoning a pool loses. Only the pool's drives know the names of its objects.
fn describe_loss(node: &LocalNode, pool: u16, snapshot: &UsageSnapshot) -> String {
    let state = node.cluster_state.view();
    let slots = (state.pools.slots_in(pool) + state.pools.slots_leaving(pool)) as u64;
    let share = |total: u64| total.saturating_mul(slots).div_ceil(Slot::COUNT.into());
    let mut lines = vec![
        summarize(node, pool),
        format!(
            "Abandoning pool {pool} permanently loses all objects, versions and uploads in it: \
             about {}% of the keys of every bucket.",
            share(100)
        ),
    ];
    let usage = snapshot
        .to_metrics(&state, node.cluster_state.now())
        .into_iter();
    for bucket in usage.flat_map(|usage| usage.buckets) {
        let name = bucket.name;
        let objects = bucket.usage.objects;
        let lost = share(objects);
        let bytes = types::format_size(share(bucket.usage.bytes));
        if objects > 0 {
            lines.push(format!(
                "  {name}: about {lost} of {objects} objects ({bytes}), by the last count"
            ));
        }
    }
    if !state.pools.relocations.is_empty() {
        let note = "A move is unfinished: objects that are in another pool now are kept.";
        lines.push(note.to_owned());
    }
    let sets = node.health().sets;
    if sets.iter().any(|set| set.id.0 == pool && set.is_readable()) {
        let advice = "Some of its erasure sets are still readable. To save their objects, \
                      decommission the pool first, and wait until no more objects move.";
        lines.push(advice.to_owned());
    }
    lines.push("This cannot be undone, even if the drives come back.".to_owned());
    lines.join("\n")
}

/// Returns the status line of a pool.
pub(crate) fn summarize(node: &LocalNode, pool: u16) -> String {
    let state = node.cluster_state.view();
    let mut views = node.pool_views();
    views.retain(|view| view.number == pool);
    let drives = views.iter().flat_map(PoolView::drives).count();
    let set = node.topology.sets().iter().find(|set| set.id.0 == pool);
    let pattern = set.map_or("", |set| &set.pattern);
    let slots = state.pools.slots_in(pool);
    let phase = describe_phase(node, &state, pool);
    let mut parts = vec![format!(
        "pool {pool} ({drives} drives, {pattern}): {slots} of 1024 slots, {phase}"
    )];
    let is_moving = state.pools.slots_leaving(pool) > 0;
    parts.extend(describe_transfer(node, &state.pools, pool).filter(|_| is_moving));
    let mut handles = views.iter().flat_map(PoolView::data_drives);
    let offline = handles.find(|handle| !is_online(handle));
    if node.health().unavailable_pools().contains(&pool) {
        let remedy = "bring its drives back, or run `sarsen admin decommission abandon`";
        parts.push(format!("UNAVAILABLE: {remedy}"));
    } else if let Some(handle) = offline.filter(|_| is_moving) {
        // Keys move without the drive, but a slot's move ends only when all drives confirm it.
        let endpoint = handle.endpoint();
        parts.push(format!(
            "waiting for offline drive {endpoint}: reattach or replace it"
        ));
    }
    parts.join("; ")
}

fn describe_phase(node: &LocalNode, state: &State, pool: u16) -> String {
    let pools = &state.pools;
    let slots = pools.slots_in(pool);
    let leaving = pools.slots_leaving(pool);
    if !state.has_pool(pool) {
        "pending: see the server log for the reason".to_owned()
    } else if state.is_abandoned(pool) {
        "abandoned".to_owned()
    } else if pools.drained.contains(&pool) {
        if is_pool_empty(node, pool) {
            "empty".to_owned()
        } else if pools.is_decommissioned(pool) {
            "being emptied, the cluster state is leaving it".to_owned()
        } else {
            format!("being emptied, {} slots are left", slots + leaving)
        }
    } else if leaving > 0 {
        format!("in use, {leaving} slots are leaving it")
    } else if slots == 0 && !pools.needs_rebalance {
        "unused until `sarsen admin rebalance start`".to_owned()
    } else {
        "in use".to_owned()
    }
}

fn describe_transfer(node: &LocalNode, pools: &Pools, pool: u16) -> Option<String> {
    let moved = pools.transfers.get(&pool)?.moved;
    let rate = moved
        .bytes
        .saturating_mul(1000)
        .checked_div(moved.elapsed_ms())?;
    let objects = moved.objects;
    let bytes = types::format_size(moved.bytes);
    let rate = types::format_size(rate);
    let left = estimate_time_left(node, pool).map_or_else(String::new, |left| {
        format!(", about {} min left", left.as_secs().div_ceil(60).max(1))
    });
    Some(format!(
        "moved {objects} objects ({bytes}) at {rate}/s{left}"
    ))
}

/// Extrapolates the rate of a running transfer out of a pool, assuming equally full slots.
pub(crate) fn estimate_time_left(node: &LocalNode, pool: u16) -> Option<Duration> {
    let state = node.cluster_state.view();
    let is_running = state.pools.slots_leaving(pool) > 0 && !state.pools.is_relocation_paused();
    let transfer = state.pools.transfers.get(&pool).filter(|_| is_running)?;
    let slot_bytes = node.usage.borrow().total_bytes() / u64::from(Slot::COUNT);
    let total = slot_bytes.saturating_mul(transfer.slots);
    let moved = transfer.moved;
    let left = u128::from(total.checked_sub(moved.bytes)?);
    let left_ms = (left * u128::from(moved.elapsed_ms())).checked_div(moved.bytes.into())?;
    u64::try_from(left_ms).ok().map(Duration::from_millis)
}
