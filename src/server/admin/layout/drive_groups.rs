//! MinIO's `decommission` and `rebalance` as changes of the layout. Clients see each drive group as
//! a pool.

use std::collections::BTreeSet;
use std::time::Duration;

use admin_types::layout::LayoutStatus;
use admin_types::pools::{
    DecommissionInfo, DecommissionProgress, PoolRebalance, PoolStatus, RebalanceProgress,
    RebalanceStarted, RebalanceStatus,
};
use admin_types::routes;
use admin_types::routes::parameters::invalid_argument;
use cluster_state::Command;
use layout::{DriveRole, Edits, Layout, LayoutChange, Progress, RelocationStats};
use node_drives::registry::DriveGroup;
use node_drives::sharing::space_shares;
use s3_types::S3Error;
use server_node::layout_planning::{apply_edits, run_planner};
use server_node::registry_admin::is_group_drained;
use types::{DriveNumber, Epoch};

use super::plans::{describe_error, is_plan_for_drain, unfinished_drains};
use super::width::WidthPlanner;
use super::{cancel_plan, describe_drives, local_status, map_planning_error};
use crate::cluster::ClusterAdmin;
use crate::context::AdminContext;
use crate::handler::Handler;
use crate::response::format_time;

impl Handler for routes::ListPools {
    async fn handle(self, ctx: &AdminContext) -> Result<Vec<PoolStatus>, S3Error> {
        let admin = &ctx.admin;
        let status = local_status(admin, ctx);
        let groups = (0..).zip(admin.node.topology.drive_groups());
        Ok(Vec::from_iter(groups.map(|(id, group)| {
            describe(id, group, &status, admin, ctx)
        })))
    }
}

impl Handler for routes::GetPool {
    async fn handle(self, ctx: &AdminContext) -> Result<PoolStatus, S3Error> {
        let admin = &ctx.admin;
        let (id, group) = find(&self.pool, admin)?;
        Ok(describe(id, group, &local_status(admin, ctx), admin, ctx))
    }
}

impl Handler for routes::Decommission {
    /// Drains a comma-separated list of groups. MinIO's clients cannot pass `force`, so the request
    /// itself confirms a lower fault tolerance, but not the loss of all of it.
    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let admin = &ctx.admin;
        let names = self.pool.as_str();
        let drain = find_drives(names, admin)?;
        if with_role(&drain, DriveRole::Draining, &ctx.state.layout) == drain {
            return Ok(());
        }
        let edits = Edits {
            drain,
            ..Edits::default()
        };
        let groups = admin.node.topology.drive_groups().iter();
        let groups = Vec::from_iter(groups.map(|group| (group.drives.clone(), group.width)));
        let (drives, configured) = (
            describe_drives(admin, &ctx.state),
            admin.node.store.parity(),
        );
        let planning = run_planner(&admin.node, &ctx.state, move |layout, facts| {
            let planner = WidthPlanner {
                layout,
                facts,
                edits,
                configured,
            };
            planner.plan_decommission(&groups, |error| describe_error(error, layout, &drives))
        });
        let preview = planning
            .await
            .map_err(map_planning_error)?
            .map_err(invalid_argument)?;
        let width = preview.after.geometry.drives();
        if preview.lowers_tolerance() {
            let is_same = width == preview.before.geometry.drives();
            let option = if is_same {
                String::new()
            } else {
                format!(" --width {width}")
            };
            return Err(invalid_argument(format!(
                "without these drives, fewer failures would be tolerated; add drives or nodes, or \
                 confirm with `sarsen admin layout apply ALIAS --force{option} --drain DRIVES`"
            )));
        }
        ctx.propose(Command::Layout(preview.change)).await?;
        tracing::info!(groups = names, width, "started to decommission drives");
        Ok(())
    }
}

impl Handler for routes::CancelDecommission {
    /// Returns a comma-separated list of groups to service.
    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let admin = &ctx.admin;
        let names = self.pool.as_str();
        let drives = find_drives(names, admin)?;
        if is_plan_for_drain(&ctx.state.layout, &drives) {
            cancel_plan(admin, ctx).await?;
        }
        let undrain = with_role(
            &drives,
            DriveRole::Draining,
            &admin.node.cluster_state.view().layout,
        );
        if !undrain.is_empty() {
            apply_edits(
                &admin.node,
                Edits {
                    undrain,
                    ..Edits::default()
                },
            )
            .await
            .map_err(map_planning_error)?;
        }
        tracing::info!(groups = names, "cancelled the decommission");
        Ok(())
    }
}

impl Handler for routes::StartRebalance {
    async fn handle(self, ctx: &AdminContext) -> Result<RebalanceStarted, S3Error> {
        let admin = &ctx.admin;
        apply_edits(&admin.node, Edits::default())
            .await
            .map_err(map_planning_error)?;
        let id = ctx.state.deployment.clone();
        Ok(RebalanceStarted { id })
    }
}

impl Handler for routes::StopRebalance {
    /// Drops the remaining moves, unless that would undo more than a rebalance.
    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let layout = &ctx.state.layout;
        if layout.previous.is_some() || !unfinished_drains(layout).is_empty() {
            return Err(invalid_argument(
                "a drain or a change of width is in progress; pause the relocation job with `sarsen \
                 admin jobs pause`, or run `sarsen admin layout cancel`",
            ));
        }
        if layout.pending_moves() > 0 && layout.progress.balances {
            ctx.propose(Command::Layout(LayoutChange::Cancel)).await?;
        }
        Ok(())
    }
}

impl Handler for routes::GetRebalanceStatus {
    async fn handle(self, ctx: &AdminContext) -> Result<RebalanceStatus, S3Error> {
        let admin = &ctx.admin;
        let (layout, groups) = (&ctx.state.layout, admin.node.topology.drive_groups());
        let has_no_plan = layout.progress == Progress::default();
        let is_unfilled = |group: &DriveGroup| {
            group.awaits_plan && !with_role(&group.drives, DriveRole::Spare, layout).is_empty()
        };
        let is_running = layout.previous.is_some() || layout.pending_moves() > 0 && !has_no_plan;
        let status = if is_running {
            "Started"
        } else if has_no_plan && layout.plan_revision > Epoch::ZERO
            || groups.iter().any(is_unfilled)
        {
            "Stopped"
        } else {
            "Completed"
        };
        let nanos = |time: Duration| {
            i64::try_from(time.as_nanos())
                .unwrap_or(i64::MAX)
                .unsigned_abs()
        };
        let elapsed_ms = ctx
            .now
            .as_millis()
            .checked_sub(layout.progress.started_ms)
            .filter(|_| is_running && !has_no_plan);
        let elapsed = nanos(Duration::from_millis(elapsed_ms.unwrap_or(0)));
        let eta = nanos(Duration::from_secs(
            local_status(admin, ctx).eta_seconds.unwrap_or(0),
        ));
        let RelocationStats {
            objects,
            versions,
            bytes,
        } = moved_data(layout);
        let pools = (0..).zip(groups).map(|(id, group)| {
            let (total, free) = space_of(group, admin);
            PoolRebalance {
                id,
                status: status.to_owned(),
                used: total.saturating_sub(free) as f64 / total.max(1) as f64,
                progress: RebalanceProgress {
                    objects,
                    versions,
                    bytes,
                    elapsed,
                    eta,
                },
            }
        });
        Ok(RebalanceStatus {
            id: ctx.state.deployment.clone(),
            pools: pools.collect(),
        })
    }
}

/// Returns what the running or last plan has moved. For positions, only the bytes can be estimated.
fn moved_data(layout: &Layout) -> RelocationStats {
    if let Some(previous) = &layout.previous {
        return previous.moved;
    }
    let Progress { moves, bytes, .. } = layout.progress;
    let left = bytes
        .div_ceil(moves.max(1))
        .saturating_mul(layout.pending_moves() as u64);
    RelocationStats {
        bytes: bytes.saturating_sub(left),
        ..RelocationStats::default()
    }
}

/// Returns the group with the given pattern or number, and that number.
fn find<'a>(name: &str, admin: &'a ClusterAdmin) -> Result<(u16, &'a DriveGroup), S3Error> {
    let mut groups = (0..).zip(admin.node.topology.drive_groups());
    let found = groups.find(|(id, group)| group.args == name || name.parse() == Ok(*id));
    found.ok_or_else(|| invalid_argument("There is no such pool."))
}

fn find_drives(names: &str, admin: &ClusterAdmin) -> Result<BTreeSet<DriveNumber>, S3Error> {
    let mut drives = BTreeSet::new();
    for name in names.split(',') {
        drives.extend(&find(name, admin)?.1.drives);
    }
    Ok(drives)
}

fn with_role(
    drives: &BTreeSet<DriveNumber>,
    role: DriveRole,
    layout: &Layout,
) -> BTreeSet<DriveNumber> {
    let has_role =
        |drive: &DriveNumber| layout.drive(*drive).is_some_and(|entry| entry.role == role);
    drives.iter().copied().filter(has_role).collect()
}

fn describe(
    id: u16,
    group: &DriveGroup,
    status: &LayoutStatus,
    admin: &ClusterAdmin,
    ctx: &AdminContext,
) -> PoolStatus {
    let layout = &ctx.state.layout;
    let are_all = |role| with_role(&group.drives, role, layout) == group.drives;
    let is_draining = are_all(DriveRole::Draining);
    let complete = is_draining && is_group_drained(&admin.node, group);
    let phase = if complete {
        "empty, safe to unplug".to_owned()
    } else if is_draining {
        describe_drain(status)
    } else if are_all(DriveRole::Witness) {
        "stores only the cluster state".to_owned()
    } else if layout.holders().is_disjoint(&group.drives) && status.pending_moves == 0
        || are_all(DriveRole::Spare)
    {
        "unused until `sarsen admin layout apply`".to_owned()
    } else {
        "in use".to_owned()
    };
    let (moved, (total, free)) = (moved_data(layout), space_of(group, admin));
    let progress = DecommissionProgress {
        start_time: Some(format_time(layout.progress.started_ms)),
        // mc computes the rate from the growth of free space since `startSize`. Real free space
        // returns late and also depends on other files, so this is derived from the bytes moved.
        start_size: free.saturating_sub(moved.bytes),
        objects_decommissioned: moved.objects,
        bytes_decommissioned: moved.bytes,
        complete,
        ..DecommissionProgress::default()
    };
    let (count, pattern) = (group.drives.len(), &group.args);
    PoolStatus {
        id,
        cmdline: pattern.clone(),
        summary: Some(format!("pool {id} ({count} drives, {pattern}): {phase}")),
        last_update: format_time(ctx.now.as_millis()),
        decommission_info: DecommissionInfo {
            total_size: total,
            current_size: free,
            progress: is_draining.then_some(progress),
        },
    }
}

fn describe_drain(status: &LayoutStatus) -> String {
    let mut parts = vec![match &status.width_change {
        Some(change) => format!(
            "being emptied, {} slots are left to change from width {} to {}",
            change.pending_slots, change.previous_width, status.width
        ),
        None => format!("being emptied, {} positions are left", status.pending_moves),
    }];
    parts.extend(
        status
            .waiting_for
            .first()
            .map(|cause| format!("waiting: {cause}")),
    );
    parts.join("; ")
}

/// Returns the total and free bytes of the drives that report them.
fn space_of(group: &DriveGroup, admin: &ClusterAdmin) -> (u64, u64) {
    let shares = space_shares(&admin.node.drive_reports());
    let shares = group.drives.iter().filter_map(|drive| shares.get(drive));
    shares.fold((0, 0), |(total, free), share| {
        (total + share.total, free + share.free)
    })
}
