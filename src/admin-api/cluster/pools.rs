//! Handlers for pool decommissioning and rebalancing.

use cluster_state::{Command, MigrationStats, PoolChange};
use s3_types::{ErrorCode, S3Error};
use serde_json::{Value, json};

use crate::context::AdminContext;
use crate::deployment::Pool;
use crate::response::{AdminResponse, empty_response, format_time, json_response};

pub(crate) fn list(ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    let pools = ctx.deployment.pools();
    let pools = pools.iter().enumerate();
    let entries = pools.map(|(index, pool)| describe(index, pool, ctx));
    json_response(&entries.collect::<Vec<_>>())
}

pub(crate) fn status(name: &str, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    let pools = ctx.deployment.pools();
    let index = find(name, &pools)?;
    json_response(&pools.get(index).map(|pool| describe(index, pool, ctx)))
}

/// Starts or cancels the decommissioning of a comma-separated list of pools.
pub(crate) async fn decommission(
    name: &str,
    drain: bool,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    let pools = ctx.deployment.pools();
    let name = name.split(',').map(|name| find(name, &pools));
    for index in name.collect::<Result<Vec<_>, _>>()? {
        let Some(pool) = pools.get(index).map(|pool| pool.number) else {
            continue;
        };
        let checked = ctx.deployment.check_decommission(pool, drain).await;
        checked.map_err(|reason| S3Error::new(ErrorCode::XMinioAdminInvalidArgument, reason))?;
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

/// Starts redistributing objects over the pools according to their space.
pub(crate) async fn start_rebalance(ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    ctx.propose(Command::Pools(PoolChange::Rebalance)).await?;
    json_response(&json!({ "id": ctx.state.deployment }))
}

/// Pauses rebalancing. Until it resumes, keys in partly migrated slots are looked up in both pools.
pub(crate) async fn stop_rebalance(ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    ctx.propose(Command::Pools(PoolChange::Stop)).await?;
    Ok(empty_response())
}

/// Returns the progress of rebalancing.
pub(crate) fn rebalance_status(ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    let moves = &ctx.state.pools;
    let status = match moves.needs_rebalance || !moves.migrations.is_empty() {
        true if moves.is_migration_paused() => "Stopped",
        true => "Started",
        false => "Completed",
    };
    let pools = ctx.deployment.pools();
    let pools = pools.iter().enumerate().map(|(index, pool)| {
        let (total, free) = pool_capacity(index, ctx);
        let used = total.saturating_sub(free) as f64 / total.max(1) as f64;
        let moved = moved_from(pool, ctx);
        let left_ns = pool.time_left.unwrap_or_default().as_nanos();
        let progress = json!({
            "objects": moved.objects, "versions": moved.versions, "bytes": moved.bytes,
            "elapsed": moved.elapsed_ms().saturating_mul(1_000_000),
            "eta": i64::try_from(left_ns).unwrap_or(i64::MAX),
        });
        json!({ "id": pool.number, "status": status, "used": used, "progress": progress })
    });
    json_response(&json!({ "ID": ctx.state.deployment, "pools": pools.collect::<Vec<_>>() }))
}

fn moved_from(pool: &Pool, ctx: &AdminContext) -> MigrationStats {
    let transfer = ctx.state.pools.transfers.get(&pool.number);
    transfer.map(|transfer| transfer.moved).unwrap_or_default()
}

/// Returns the index of the pool with the given command-line arguments or number.
fn find(name: &str, pools: &[Pool]) -> Result<usize, S3Error> {
    let is_match = |pool: &Pool| pool.args == name || pool.number.to_string() == name;
    let index = pools.iter().position(is_match);
    index.ok_or_else(|| {
        S3Error::new(
            ErrorCode::XMinioAdminInvalidArgument,
            "There is no such pool.",
        )
    })
}

fn describe(index: usize, pool: &Pool, ctx: &AdminContext) -> Value {
    let state = &ctx.state.pools;
    let (total, free) = pool_capacity(index, ctx);
    let mut entry = json!({
        "id": pool.number,
        "cmdline": pool.args,
        "summary": pool.summary,
        "lastUpdate": format_time(ctx.now.as_millis()),
    });
    let mut info = json!({ "totalSize": total, "currentSize": free });
    if state.drained.contains(&pool.number) {
        let moved = moved_from(pool, ctx);
        // mc computes the rate from the growth of free space since `startSize`. Real free space
        // returns late and also depends on other files, so this is derived from the bytes moved.
        info["startSize"] = free.saturating_sub(moved.bytes).into();
        info["objectsDecommissioned"] = moved.objects.into();
        info["bytesDecommissioned"] = moved.bytes.into();
        info["complete"] = state.is_decommissioned(pool.number).into();
        if let Some(since_ms) = state.drained_since_ms.get(&pool.number) {
            info["startTime"] = format_time(*since_ms).into();
        }
    }
    entry["decommissionInfo"] = info;
    entry
}

/// Returns the total and free bytes of the pool's drives that report them.
fn pool_capacity(index: usize, ctx: &AdminContext) -> (u64, u64) {
    let nodes = ctx.deployment.nodes();
    let drives = nodes.iter().flat_map(|node| &node.drives);
    let drives = drives.filter(|drive| drive.position.0 == index);
    let spaces = drives.filter_map(|drive| drive.space);
    spaces.fold((0, 0), |sum, space| (sum.0 + space.0, sum.1 + space.1))
}
