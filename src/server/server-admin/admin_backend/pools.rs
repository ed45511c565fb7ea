//! Handlers for decommissioning, abandoning and rebalancing pools.

use admin_api::response::{AdminResponse, empty_response, format_time, json_response};
use admin_api::{AdminContext, invalid_argument};
use admin_types::pools::{
    AbandonPreview, DecommissionInfo, DecommissionProgress, PoolRebalance, PoolStatus,
    RebalanceProgress, RebalanceStarted, RebalanceStatus,
};
use cluster_state::{Command, PoolChange, RelocationStats};
use s3_types::S3Error;
use server_node::cluster::is_pool_empty;
use server_node::local_node::LocalNode;
use server_node::rebalance;

use super::ClusterAdmin;
use super::status::Pool;
use crate::pool_admin;

pub(super) fn list(admin: &ClusterAdmin, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    let pools = admin.pools();
    let pools = pools.iter().enumerate();
    let entries = pools.map(|(index, pool)| describe(index, pool, admin, ctx));
    json_response(&entries.collect::<Vec<_>>())
}

pub(super) fn status(
    name: &str,
    admin: &ClusterAdmin,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    let pools = admin.pools();
    let (index, pool) = find(name, &pools)?;
    json_response(&describe(index, pool, admin, ctx))
}

/// Starts or cancels the decommissioning of a comma-separated list of pools.
pub(super) async fn decommission(
    name: &str,
    drain: bool,
    admin: &ClusterAdmin,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    let pools = admin.pools();
    let name = name.split(',').map(|name| find(name, &pools));
    let selected = name.map(|found| found.map(|(_, pool)| pool.number));
    let selected = selected.collect::<Result<Vec<_>, _>>()?;
    // Each pool is a separate change, so a list that must fail is rejected before the first one.
    let remains = |pool: &Pool| {
        ctx.state.has_pool(pool.number)
            && !ctx.state.pools.drained.contains(&pool.number)
            && !selected.contains(&pool.number)
    };
    if drain && !pools.iter().any(remains) {
        let reason = "There is no other pool to take the objects. Add a pool first.";
        return Err(invalid_argument(reason));
    }
    for &pool in selected.iter().skip(1) {
        check_decommission(&admin.node, pool, drain).await?;
    }
    for pool in selected {
        check_decommission(&admin.node, pool, drain).await?;
        let now_ms = ctx.now.as_millis();
        let change = PoolChange::Drain {
            pool,
            drain,
            now_ms,
        };
        ctx.propose(Command::Pools(change)).await?;
    }
    Ok(empty_response())
}

/// Checks that decommissioning can start (`drain`) or be cancelled.
async fn check_decommission(node: &LocalNode, pool: u16, drain: bool) -> Result<(), S3Error> {
    let checked = if drain {
        rebalance::check_can_drain(node, pool).await
    } else {
        rebalance::check_can_fill(node, pool)
    };
    checked.map_err(invalid_argument)
}

/// States what [`abandon`] would lose.
pub(super) async fn preview_abandon(
    name: &str,
    admin: &ClusterAdmin,
    _: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    let pool = find(name, &admin.pools())?.1.number;
    let plan = pool_admin::plan_abandon(&admin.node, pool).await;
    let loss = plan.map_err(invalid_argument)?.loss;
    json_response(&AbandonPreview { loss })
}

/// Gives the slots of a lost pool to other pools. Its objects are lost permanently.
///
/// Succeeds if the pool is already abandoned, because clients retry after a timeout.
pub(super) async fn abandon(
    name: &str,
    admin: &ClusterAdmin,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    let pool = find(name, &admin.pools())?.1.number;
    if ctx.state.is_abandoned(pool) {
        return Ok(empty_response());
    }
    let plan = pool_admin::plan_abandon(&admin.node, pool).await;
    let successors = plan.map_err(invalid_argument)?.successors;
    ctx.propose(Command::Pools(PoolChange::Abandon { pool, successors }))
        .await?;
    tracing::warn!(pool, "pool abandoned by an operator; its objects are lost");
    Ok(empty_response())
}

/// Starts redistributing objects over the pools according to their space.
pub(super) async fn start_rebalance(ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    ctx.propose(Command::Pools(PoolChange::Rebalance)).await?;
    let id = ctx.state.deployment.clone();
    json_response(&RebalanceStarted { id })
}

/// Pauses rebalancing. Until it resumes, keys in partly relocated slots are looked up in both pools.
pub(super) async fn stop_rebalance(ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    ctx.propose(Command::Pools(PoolChange::Stop)).await?;
    Ok(empty_response())
}

/// Returns the progress of rebalancing.
pub(super) fn rebalance_status(
    admin: &ClusterAdmin,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    let moves = &ctx.state.pools;
    let status = if moves.needs_rebalance || !moves.relocations.is_empty() {
        if moves.is_relocation_paused() {
            "Stopped"
        } else {
            "Started"
        }
    } else {
        "Completed"
    };
    let pools = admin.pools();
    let pools = pools.iter().enumerate().map(|(index, pool)| {
        let (total, free) = pool_capacity(index, admin);
        let used = total.saturating_sub(free) as f64 / total.max(1) as f64;
        let moved = moved_from(pool, ctx);
        let left_ns = pool_admin::estimate_time_left(&admin.node, pool.number)
            .unwrap_or_default()
            .as_nanos();
        let progress = RebalanceProgress {
            objects: moved.objects,
            versions: moved.versions,
            bytes: moved.bytes,
            elapsed: moved.elapsed_ms().saturating_mul(1_000_000),
            eta: i64::try_from(left_ns).unwrap_or(i64::MAX).unsigned_abs(),
        };
        PoolRebalance {
            id: pool.number,
            status: status.to_owned(),
            used,
            progress,
        }
    });
    json_response(&RebalanceStatus {
        id: ctx.state.deployment.clone(),
        pools: pools.collect(),
    })
}

fn moved_from(pool: &Pool, ctx: &AdminContext) -> RelocationStats {
    let transfer = ctx.state.pools.transfers.get(&pool.number);
    transfer.map(|transfer| transfer.moved).unwrap_or_default()
}

/// Returns the pool with the given command-line arguments or number, and its index.
fn find<'a>(name: &str, pools: &'a [Pool]) -> Result<(usize, &'a Pool), S3Error> {
    let is_match = |pool: &Pool| pool.args == name || pool.number.to_string() == name;
    let found = pools.iter().enumerate().find(|(_, pool)| is_match(pool));
    found.ok_or_else(|| invalid_argument("There is no such pool."))
}

fn describe(index: usize, pool: &Pool, admin: &ClusterAdmin, ctx: &AdminContext) -> PoolStatus {
    let state = &ctx.state.pools;
    let moved = moved_from(pool, ctx);
    let (total, free) = pool_capacity(index, admin);
    let since_ms = state.drained_since_ms.get(&pool.number).copied();
    let progress = DecommissionProgress {
        start_time: since_ms.map(format_time),
        // mc computes the rate from the growth of free space since `startSize`. Real free space
        // returns late and also depends on other files, so this is derived from the bytes moved.
        start_size: free.saturating_sub(moved.bytes),
        objects_decommissioned: moved.objects,
        bytes_decommissioned: moved.bytes,
        complete: state.abandoned.contains(&pool.number) || is_pool_empty(&admin.node, pool.number),
        ..DecommissionProgress::default()
    };
    PoolStatus {
        id: pool.number,
        cmdline: pool.args.clone(),
        summary: Some(pool_admin::summarize(&admin.node, pool.number)),
        last_update: format_time(ctx.now.as_millis()),
        decommission_info: DecommissionInfo {
            total_size: total,
            current_size: free,
            progress: state.drained.contains(&pool.number).then_some(progress),
        },
    }
}

/// Returns the total and free bytes of the pool's drives that report them.
fn pool_capacity(index: usize, admin: &ClusterAdmin) -> (u64, u64) {
    let nodes = admin.nodes();
    let drives = nodes.iter().flat_map(|node| &node.drives);
    let drives = drives.filter(|drive| drive.position.0 == index);
    let spaces = drives.filter_map(|drive| drive.space);
    spaces.fold((0, 0), |sum, space| (sum.0 + space.0, sum.1 + space.1))
}
