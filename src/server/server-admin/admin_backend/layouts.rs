//! `admin layout`: adds, drains and removes the drives of a pool.

use std::time::Duration;

use admin_api::response::{AdminResponse, empty_response, json_response};
use admin_api::{AdminContext, LayoutOp, invalid_argument, map_propose_error};
use admin_types::jobs::JobKind;
use admin_types::layout::{
    LayoutAddition, LayoutDrive, LayoutEdits, LayoutPlan, LayoutRemoval, LayoutStatus,
};
use cluster_state::{Command, State};
use drive::{Drive, Status};
use layout::{DriveRole, Facts, Layout, LayoutChange, LayoutError, Schedule};
use proto::admin::FactsRequest;
use s3_types::{ErrorCode, S3Error};
use server_node::cluster::{
    RegistryError, add_endpoints, is_safe_to_unplug, pinned_drives, remove_drives,
};
use server_node::fault_tolerance::reduced_parities;
use server_node::layout_facts::{measure, observe};
use server_node::node_facts::NodeFacts;
use server_node::reprotection::is_in_maintenance;
use tokio::task::spawn_blocking;
use types::NodeId;

use super::ClusterAdmin;
use crate::layout_admin::{
    Drives, describe_error, describe_plan, drives_needed_by_moves, estimate_seconds_left,
    is_settled, parse_labels, resolve_edits, resolve_removal, resolve_targets,
};
use crate::node_admin::from_document;

/// Time limit for the report of the Raft leader.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// A pool in use, at the time of a request.
struct PoolSnapshot<'a> {
    number: u16,
    layout: &'a Layout,
    /// Without sizes.
    facts: Facts,
    drives: Drives,
}

pub(super) async fn handle(
    op: LayoutOp,
    admin: &ClusterAdmin,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    let node = &admin.node;
    match op {
        LayoutOp::Status(number) => {
            let mut statuses = Vec::new();
            for pool in list_pools(number, admin, &ctx.state)? {
                statuses.push(describe_status(pool, admin, ctx).await);
            }
            json_response(&statuses)
        }
        LayoutOp::Add => {
            let request: LayoutAddition = ctx.json_body()?;
            let pool = select_pool(request.pool, None, admin, &ctx.state)?.number;
            let labels = parse_labels(&request.zone, &request.rack).map_err(invalid_argument)?;
            let role = if request.witness {
                DriveRole::Witness
            } else {
                DriveRole::Spare
            };
            add_endpoints(node, pool, &request.endpoints, labels, role)
                .await
                .map_err(map_registry_error)?;
            tracing::info!(pool, endpoints = ?request.endpoints, "registered drives");
            Ok(empty_response())
        }
        LayoutOp::Plan => json_response(&compute_plan(admin, ctx).await?.0),
        LayoutOp::Apply { force } => {
            let (plan, schedule) = compute_plan(admin, ctx).await?;
            if plan.lowers_tolerance && !force {
                return Err(invalid_argument(
                    "this plan lowers fault tolerance; review it with `sarsen admin layout plan`, \
                     and confirm it with --force",
                ));
            }
            let (pool, change) = (plan.pool, LayoutChange::Schedule(schedule));
            ctx.propose(Command::Layout { pool, change }).await?;
            tracing::info!(pool, moves = plan.moves, force, "applied a layout plan");
            json_response(&plan)
        }
        LayoutOp::Cancel(number) => {
            let pool = select_pool(number, None, admin, &ctx.state)?.number;
            let change = LayoutChange::Cancel;
            ctx.propose(Command::Layout { pool, change }).await?;
            tracing::info!(pool, "cancelled the layout plan");
            Ok(empty_response())
        }
        LayoutOp::Remove { force } => {
            let LayoutRemoval { pool, targets } = ctx.json_body()?;
            let pool = select_pool(pool, targets.first(), admin, &ctx.state)?;
            let drives =
                resolve_removal(&targets, force, &pool.drives).map_err(invalid_argument)?;
            remove_drives(node, pool.number, &drives, force)
                .await
                .map_err(map_registry_error)?;
            tracing::info!(pool = pool.number, ?targets, force, "removed drives");
            Ok(empty_response())
        }
    }
}

fn map_registry_error(error: RegistryError) -> S3Error {
    match error {
        RegistryError::Invalid(message) => invalid_argument(message),
        RegistryError::Busy(message) => S3Error::new(ErrorCode::ServiceUnavailable, message),
        RegistryError::Propose(error) => map_propose_error(&error),
    }
}

/// Returns the pool with the given number, or all pools in use.
fn list_pools<'a>(
    only: Option<u16>,
    admin: &ClusterAdmin,
    state: &'a State,
) -> Result<Vec<PoolSnapshot<'a>>, S3Error> {
    let is_selected = |pool| {
        only.map_or_else(
            || admin.node.store.is_pool_in_use(pool),
            |only| only == pool,
        )
    };
    let selected = state.layouts.iter().filter(|(pool, _)| is_selected(**pool));
    let pools = Vec::from_iter(selected.filter_map(|(&number, layout)| {
        let facts = observe(&admin.node, number, layout)?;
        let drives = describe_drives(number, layout, &facts, admin);
        Some(PoolSnapshot {
            number,
            layout,
            facts,
            drives,
        })
    }));
    if pools.is_empty() {
        return Err(invalid_argument("There is no such pool."));
    }
    Ok(pools)
}

/// Returns the pool with the given number, the only one in use, or the only one with `target`.
fn select_pool<'a>(
    number: Option<u16>,
    target: Option<&String>,
    admin: &ClusterAdmin,
    state: &'a State,
) -> Result<PoolSnapshot<'a>, S3Error> {
    let mut pools = list_pools(number, admin, state)?;
    if pools.len() > 1 {
        pools.retain(|pool| resolve_targets(target, &pool.drives).is_ok());
    }
    pools
        .pop()
        .filter(|_| pools.is_empty())
        .ok_or_else(|| invalid_argument("several pools are in use; choose one with --pool"))
}

fn describe_drives(pool: u16, layout: &Layout, facts: &Facts, admin: &ClusterAdmin) -> Drives {
    let topology = &admin.node.topology;
    let measured = facts.drives.iter().zip(layout.position_counts());
    let mut drives = Drives::new();
    for ((number, entry), (observed, positions)) in (0..).zip(&layout.drives).zip(measured) {
        let role = match entry.role {
            DriveRole::Active => "active",
            DriveRole::Spare => "spare",
            DriveRole::Witness => "witness",
            DriveRole::Draining if layout.is_drained(number) => "drained",
            DriveRole::Draining => "draining",
            DriveRole::Removed => continue,
        };
        let handle = topology.drive(pool, number);
        let drive = LayoutDrive {
            endpoint: handle.map_or_else(String::new, |handle| topology.endpoint(handle)),
            node: admin.address(NodeId::new(entry.node)),
            rack: entry.labels.rack.clone(),
            zone: entry.labels.zone.clone(),
            role: role.to_owned(),
            lost: entry.is_lost,
            online: observed.offline_for.is_none(),
            positions,
            released_slots: 0,
            safe_to_unplug: positions == 0 && is_safe_to_unplug(&admin.node, pool, number),
        };
        drives.insert(number, drive);
    }
    for number in layout.rows.iter().flat_map(|row| row.released.keys()) {
        drives
            .entry(*number)
            .and_modify(|drive| drive.released_slots += 1);
    }
    drives
}

/// Plans the edits in the request body. Changes nothing.
async fn compute_plan(
    admin: &ClusterAdmin,
    ctx: &AdminContext,
) -> Result<(LayoutPlan, Schedule), S3Error> {
    let request: LayoutEdits = ctx.json_body()?;
    let mut targets = request
        .drain
        .iter()
        .chain(&request.undrain)
        .chain(request.labels.keys());
    let PoolSnapshot {
        number,
        layout,
        facts,
        drives,
    } = select_pool(request.pool, targets.next(), admin, &ctx.state)?;
    if !layout.is_confirmed(ctx.state.generation) {
        return Err(invalid_argument(LayoutError::Unconfirmed.to_string()));
    }
    let edits = resolve_edits(&request, layout, &drives).map_err(invalid_argument)?;
    let facts = measure(&admin.node, number, layout, facts)
        .await
        .map_err(|error| S3Error::new(ErrorCode::ServiceUnavailable, error.to_string()))?;
    let reduced_parity = reduced_parities(&admin.node).remove(&number);
    let layout = layout.clone();
    let planning = spawn_blocking(move || match layout.preview(&edits, &facts) {
        Ok(preview) => Ok((
            describe_plan(number, &preview, &facts, &drives, reduced_parity),
            preview.schedule,
        )),
        Err(error) => Err(invalid_argument(describe_error(error, &layout, &drives))),
    });
    planning.await.map_err(|_| ErrorCode::InternalError)?
}

async fn describe_status(
    pool: PoolSnapshot<'_>,
    admin: &ClusterAdmin,
    ctx: &AdminContext,
) -> LayoutStatus {
    let (layout, state) = (pool.layout, &ctx.state);
    let pending_moves = layout.pending_moves() as u64;
    let waiting_for = list_delays(&pool, admin, state);
    let eta_seconds = estimate_seconds_left(layout.progress, pending_moves, ctx.now.as_millis());
    LayoutStatus {
        pool: pool.number,
        width: layout.width,
        settled: layout.is_confirmed(state.generation) && is_settled(layout, &pool.drives),
        pending_moves,
        planned_moves: layout.progress.moves,
        planned_bytes: layout.progress.bytes,
        eta_seconds: eta_seconds.filter(|_| waiting_for.is_empty()),
        waiting_for,
        repair_blocker: fetch_repair_blocker(pool.number, admin).await,
        unreported_nodes: admin.unreported_nodes(layout, state),
        drives: pool.drives.into_values().collect(),
    }
}

/// Returns the result of the Raft leader's last attempt at re-protection, if that failed.
async fn fetch_repair_blocker(pool: u16, admin: &ClusterAdmin) -> Option<String> {
    let node = &admin.node;
    let mut reports = match &node.admin_client {
        Some(client) if !node.cluster_state.is_leader() => {
            let leader = NodeId::new(node.cluster_state.leader()?);
            let response = client
                .call_with_timeout(leader, FactsRequest {}, REPORT_TIMEOUT)
                .await;
            let facts: NodeFacts = response.and_then(from_document).ok()?;
            facts.layouts
        }
        _ => node.layout_reports.lock().clone(),
    };
    reports.remove(&pool)?.repair_blocker
}

/// Lists what moves, drains and re-protection wait for.
fn list_delays(pool: &PoolSnapshot<'_>, admin: &ClusterAdmin, state: &State) -> Vec<String> {
    let mut delays = Vec::new();
    if admin.node.cluster_state.is_stalled() {
        delays.push("there is no Raft quorum; bring a majority of the nodes back".to_owned());
    }
    for node in admin.unreported_nodes(pool.layout, state) {
        delays.push(format!(
            "node {node} has not reported its layout since the restore; start it"
        ));
    }
    let pinned = pinned_drives(&admin.node, pool.number);
    let needed = drives_needed_by_moves(pool.layout);
    if !needed.is_empty() && state.jobs.controls.paused.contains(&JobKind::Rebalance) {
        delays.push("the rebalance job is paused; run `sarsen admin jobs resume`".to_owned());
    }
    for ((number, entry), drive) in pool.layout.present_drives().zip(pool.drives.values()) {
        let handle = admin.node.topology.drive(pool.number, number);
        let is_exposed = !drive.online && !drive.lost && drive.positions > 0;
        let condition = match handle.map(|handle| handle.status()) {
            _ if is_exposed && is_in_maintenance(state, entry.node) => {
                "is offline, and maintenance suspends re-protection; finish the update, restart or \
                 node drain"
            }
            _ if drive.role == "drained" && !drive.safe_to_unplug => &format!(
                "holds no objects, but {}",
                pinned.get(&number).map_or(
                    "the cluster state still needs it; keep it attached",
                    String::as_str
                )
            ),
            _ if !needed.contains(&number) => continue,
            None | Some(Status::Offline(_)) => "is offline; bring it back, replace it, or drain it",
            Some(Status::Rebuilding) => "is being rebuilt; moves continue afterwards",
            Some(Status::ReadOnly) => "is read-only; repair, replace or drain it",
            Some(Status::Full) => "is full; moves to it need free space",
            Some(Status::Online) => continue,
        };
        delays.push(format!("drive {} {condition}", drive.endpoint));
    }
    delays
}

impl ClusterAdmin {
    /// Returns the addresses of the nodes that a restored layout waits for.
    pub(super) fn unreported_nodes(&self, layout: &Layout, state: &State) -> Vec<String> {
        if layout.is_confirmed(state.generation) {
            return Vec::new();
        }
        let nodes = layout.unreported_nodes(state.generation).into_iter();
        nodes.map(|node| self.address(NodeId::new(node))).collect()
    }
}
