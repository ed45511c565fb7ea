//! `admin layout`: adds, drains and removes drives, and changes the width.

mod drive_groups;
pub(crate) mod parity;
mod plans;
mod width;
mod width_obstacles;

use std::collections::BTreeMap;
use std::time::Duration;

use admin_types::jobs::JobKind;
use admin_types::layout::{
    LayoutDrive, LayoutEdits, LayoutPlan, LayoutRemoval, LayoutStatus, WidthChange,
};
use admin_types::routes;
use admin_types::routes::parameters::invalid_argument;
use cluster_state::{Command, State, Subject};
use drive::{Drive, Status};
use iam::map_propose_error;
use layout::{DriveRole, LayoutChange, PreviewError};
use placement::PlanError;
use s3_types::{ErrorCode, S3Error};
use server_node::layout_facts::{check_space_to_cancel, observe};
use server_node::layout_planning::{PlanningError, run_planner};
use server_node::local_node::LayoutReport;
use server_node::registry_admin::{
    RegistryError, add_endpoints, is_safe_to_unplug, pinned_drives, remove_drives,
};
use server_node::reprotection::Exemption;
use tokio::time::{Instant, sleep};
use types::NodeId;

use self::plans::{
    Drives, describe_error, describe_plan, drives_needed_by_moves, estimate_seconds_left,
    is_settled, nodes_needed_to_seal, offline_spares, parse_labels, resolve_edits, resolve_removal,
    unmerged_sources,
};
use self::width::WidthPlanner;
use self::width_obstacles::{describe_full_drive, describe_missing_drives, describe_unmoved_keys};
use crate::cluster::ClusterAdmin;
use crate::context::AdminContext;
use crate::handler::Handler;
use crate::handler::access::{Access, Caller};
use crate::heal::count_damaged;

/// Time limit for the report of a node.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// For how long a plan that lacks space is measured again, and how often.
const SPACE_LAG: Duration = Duration::from_secs(4);
const SPACE_POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Handler for routes::AddDrives {
    /// Only for root: an added drive is formatted and receives the cluster state, at a path and
    /// address of the caller's choice.
    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let (admin, node) = (&ctx.admin, &ctx.admin.node);
        let request = Self::read_body(ctx).await?;
        let labels = parse_labels(&request.zone, &request.rack).map_err(invalid_argument)?;
        let role = if request.witness {
            DriveRole::Witness
        } else {
            DriveRole::Spare
        };
        // A single node restarts when it gains peers.
        if node.topology.is_single_node()
            && request.endpoints.iter().any(|drive| drive.contains("://"))
        {
            let checked = admin.updater.check_installed().await;
            checked.map_err(|reason| S3Error::new(ErrorCode::OperationAborted, reason))?;
        }
        add_endpoints(
            node,
            &request.endpoints,
            labels,
            role,
            request.address.as_deref(),
        )
        .await
        .map_err(map_registry_error)?;
        tracing::info!(endpoints = ?request.endpoints, "registered drives");
        Ok(())
    }
}

impl Handler for routes::PlanLayout {
    async fn handle(self, ctx: &AdminContext) -> Result<LayoutPlan, S3Error> {
        ctx.report_revision(Subject::Layout);
        Ok(compute_plan(&ctx.admin, ctx).await?.0)
    }
}

impl Handler for routes::ApplyLayout {
    async fn handle(self, ctx: &AdminContext) -> Result<LayoutPlan, S3Error> {
        let force = self.force;
        let (plan, change) = compute_plan(&ctx.admin, ctx).await?;
        if plan.lowers_tolerance && !force {
            return Err(map_planning_error(PlanningError::LowersTolerance));
        }
        ctx.propose(Command::Layout(change)).await?;
        tracing::info!(
            moves = plan.moves,
            width = plan.after.width,
            force,
            "applied a layout plan"
        );
        Ok(plan)
    }
}

impl Handler for routes::CancelLayout {
    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        cancel_plan(&ctx.admin, ctx).await?;
        tracing::info!("cancelled the layout plan");
        Ok(())
    }
}

impl Handler for routes::RemoveDrives {
    fn refine(&self, caller: &Caller<'_>, access: &mut Access) {
        // A forced removal can lose data.
        access.is_denied |= self.force && !caller.is_root;
    }

    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let (admin, node) = (&ctx.admin, &ctx.admin.node);
        let force = self.force;
        let LayoutRemoval { targets } = Self::read_body(ctx).await?;
        let drives = resolve_removal(&targets, force, &describe_drives(admin, &ctx.state))
            .map_err(invalid_argument)?;
        remove_drives(node, &drives, force)
            .await
            .map_err(map_registry_error)?;
        tracing::info!(?targets, force, "removed drives");
        Ok(())
    }
}

/// Cancels the running plan, unless it is a change of width whose reversal could not finish.
pub(crate) async fn cancel_plan(admin: &ClusterAdmin, ctx: &AdminContext) -> Result<(), S3Error> {
    let layout = &ctx.state.layout;
    let would_relocate = layout
        .previous
        .as_ref()
        .is_some_and(|previous| previous.is_started && !previous.is_cancelled);
    if !layout.drives_needed_to_cancel().is_empty() {
        return Err(invalid_argument(
            "too many drives of the new width are lost to move the objects back; wait until their \
             data is rebuilt, or let the change finish",
        ));
    }
    if would_relocate
        && let Err(PreviewError::NoWorkingSpace { drive, .. }) =
            check_space_to_cancel(&admin.node, layout).await
    {
        let drive = describe_drives(admin, &ctx.state).remove(&drive);
        return Err(invalid_argument(format!(
            "{}: the rewritten objects no longer fit at the previous width; let the change finish, \
             or delete objects",
            drive.unwrap_or_default().endpoint
        )));
    }
    ctx.propose(Command::Layout(LayoutChange::Cancel)).await?;
    Ok(())
}

fn map_registry_error(error: RegistryError) -> S3Error {
    match error {
        RegistryError::Invalid(message) => invalid_argument(message),
        RegistryError::Busy(message) => S3Error::new(ErrorCode::ServiceUnavailable, message),
        RegistryError::Propose(error) => map_propose_error(&error),
    }
}

pub(crate) fn map_planning_error(error: PlanningError) -> S3Error {
    match error {
        PlanningError::Preview(_) | PlanningError::LowersTolerance => {
            invalid_argument(error.to_string())
        }
        PlanningError::Usage(_) => S3Error::new(ErrorCode::ServiceUnavailable, error.to_string()),
        PlanningError::Propose(error) => map_propose_error(&error),
        PlanningError::Interrupted(_) => ErrorCode::InternalError.into(),
    }
}

pub(crate) fn describe_drives(admin: &ClusterAdmin, state: &State) -> Drives {
    let (topology, layout) = (&admin.node.topology, &state.layout);
    let mut counts = layout.position_counts();
    if let Some(previous) = layout.previous_layout() {
        for (count, more) in counts.iter_mut().zip(previous.position_counts()) {
            *count += more;
        }
    }
    let measured = observe(&admin.node, layout).drives.into_iter().zip(counts);
    let mut drives = Drives::new();
    for ((number, entry), (observed, positions)) in layout.numbered_drives().zip(measured) {
        let role = match entry.role {
            DriveRole::Active => "active",
            DriveRole::Spare => "spare",
            DriveRole::Witness => "witness",
            DriveRole::Draining if layout.is_drained(number) => "drained",
            DriveRole::Draining => "draining",
            DriveRole::Removed => continue,
        };
        let handle = topology.drive(number);
        let drive = LayoutDrive {
            endpoint: handle.map_or_else(String::new, |handle| topology.endpoint(handle)),
            node: admin.address(entry.node),
            rack: entry.labels.rack.clone(),
            zone: entry.labels.zone.clone(),
            role: role.to_owned(),
            lost: entry.is_lost,
            online: observed.offline_for.is_none(),
            positions,
            released_slots: 0,
            safe_to_unplug: positions == 0 && is_safe_to_unplug(&admin.node, number),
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
///
/// A plan that lacks space is measured again, because the counters and the free space of the drives lag
/// behind moves and deletions.
async fn compute_plan(
    admin: &ClusterAdmin,
    ctx: &AdminContext,
) -> Result<(LayoutPlan, LayoutChange), S3Error> {
    let deadline = Instant::now() + SPACE_LAG;
    loop {
        match try_plan(admin, ctx).await? {
            Ok(planned) => return Ok(planned),
            Err(Refusal::Space(_)) if Instant::now() < deadline => sleep(SPACE_POLL_INTERVAL).await,
            Err(Refusal::Space(message)) => {
                let mut rows = ctx.state.layout.rows.iter();
                let hint = if rows.any(|row| !row.released.is_empty()) {
                    ", or wait until `sarsen admin layout status` shows no moved slots to delete"
                } else {
                    ""
                };
                return Err(invalid_argument(message + hint));
            }
            Err(Refusal::Other(message)) => return Err(invalid_argument(message)),
        }
    }
}

/// Why there is no plan.
enum Refusal {
    Space(String),
    Other(String),
}

async fn try_plan(
    admin: &ClusterAdmin,
    ctx: &AdminContext,
) -> Result<Result<(LayoutPlan, LayoutChange), Refusal>, S3Error> {
    let request: LayoutEdits = ctx.json_body()?;
    let drives = describe_drives(admin, &ctx.state);
    let edits = resolve_edits(&request, &ctx.state.layout, &drives).map_err(invalid_argument)?;
    let reduced_parity = admin.node.observe_cluster().reduced_parity();
    let configured = admin.node.store.parity();
    let planning = run_planner(&admin.node, &ctx.state, move |layout, facts| {
        let planner = WidthPlanner {
            layout,
            facts,
            edits,
            configured,
        };
        let geometry = planner
            .resolve(request.width, request.parity)
            .map_err(Refusal::Other)?;
        let preview = planner.preview(geometry).map_err(|error| {
            let is_too_wide = geometry.is_none()
                && error == PreviewError::Plan(PlanError::TooFewDrives)
                && offline_spares(&drives).next().is_none();
            let lacks_space = matches!(
                error,
                PreviewError::Plan(PlanError::NoSpace(_)) | PreviewError::NoWorkingSpace { .. }
            );
            match is_too_wide.then(|| planner.suggest_narrower()).flatten() {
                Some(width) => Refusal::Other(format!("{error} with --width {width}")),
                None if lacks_space => Refusal::Space(describe_error(error, layout, &drives)),
                None => Refusal::Other(describe_error(error, layout, &drives)),
            }
        })?;
        let mut plan = describe_plan(&preview, facts, &drives, reduced_parity);
        if geometry.is_none() {
            plan.warnings.extend(planner.suggest_width(&preview.after));
        }
        Ok((plan, preview.change))
    });
    planning.await.map_err(map_planning_error)
}

impl Handler for routes::GetLayoutStatus {
    async fn handle(self, ctx: &AdminContext) -> Result<LayoutStatus, S3Error> {
        let admin = &ctx.admin;
        ctx.report_revision(Subject::Layout);
        let leader = admin.node.cluster_state.leader();
        let is_relocating = ctx.state.layout.previous.is_some();
        let reports = fetch_reports(admin, |node| is_relocating || Some(node) == leader).await;
        let mut status = local_status(admin, ctx);
        let leaders_report = leader.and_then(|leader| reports.get(&leader));
        status.repair_blocker = leaders_report.and_then(|report| report.repair_blocker.clone());
        if is_relocating {
            let reports = Vec::from_iter(reports.into_values());
            let unmoved = describe_unmoved_keys(&reports, &describe_drives(admin, &ctx.state));
            status.eta_seconds = status.eta_seconds.filter(|_| unmoved.is_empty());
            status.waiting_for.extend(unmoved);
        }
        Ok(status)
    }
}

/// Returns the status without the parts that need requests to other nodes.
pub(crate) fn local_status(admin: &ClusterAdmin, ctx: &AdminContext) -> LayoutStatus {
    let (layout, state) = (&ctx.state.layout, &ctx.state);
    let drives = describe_drives(admin, state);
    let total_bytes = admin.node.usage.borrow().total_bytes();
    let mut waiting_for = list_delays(&drives, admin, state);
    let eta_seconds = estimate_seconds_left(layout, total_bytes, ctx.now.as_millis())
        .filter(|_| waiting_for.is_empty());
    if layout
        .previous
        .as_ref()
        .is_some_and(|previous| !previous.remaining.is_empty())
    {
        waiting_for.extend(list_unmovable_keys(admin));
    }
    let parity = layout.classes(admin.node.store.parity()).standard.parity();
    LayoutStatus {
        width: layout.width,
        parity: u8::try_from(parity).unwrap_or(u8::MAX),
        width_change: layout.previous.as_ref().map(|previous| WidthChange {
            previous_width: previous.width,
            pending_slots: previous.remaining.len() as u64,
            moved_objects: previous.moved.objects,
            moved_bytes: previous.moved.bytes,
            total_bytes,
            cancelled: previous.is_cancelled,
        }),
        settled: layout.is_confirmed(state.generation) && is_settled(layout, &drives),
        pending_moves: layout.pending_moves() as u64,
        planned_moves: layout.progress.moves,
        planned_bytes: layout.progress.bytes,
        eta_seconds,
        waiting_for,
        repair_blocker: None,
        unreported_nodes: admin.unreported_nodes(state),
        responding_node: admin.address(admin.node.topology.node_id),
        drives: drives.into_values().collect(),
    }
}

/// Lists what can keep single slots at the previous width.
fn list_unmovable_keys(admin: &ClusterAdmin) -> Vec<String> {
    let mut delays = Vec::new();
    if let damaged @ 1.. = count_damaged(admin) {
        delays.push(format!(
            "unreadable object versions ({damaged}) cannot be rewritten; see `sarsen admin damage \
             list`"
        ));
    }
    delays
}

/// Returns the reports of this node, and of the selected peers that respond.
async fn fetch_reports(
    admin: &ClusterAdmin,
    is_selected: impl Fn(NodeId) -> bool,
) -> BTreeMap<NodeId, LayoutReport> {
    let node = &admin.node;
    let mut peers = admin.live_peers();
    peers.retain(|peer| is_selected(*peer));
    let facts = admin
        .ask_each::<routes::GetAdvice>(peers, (), REPORT_TIMEOUT)
        .await;
    let facts = facts
        .into_iter()
        .filter_map(|(peer, facts)| Some((peer, facts.ok()?.layout)));
    let mut reports = BTreeMap::from_iter(facts);
    reports.insert(node.topology.node_id, node.layout_report.lock().clone());
    reports
}

/// Lists what moves, drains and re-protection wait for.
fn list_delays(drives: &Drives, admin: &ClusterAdmin, state: &State) -> Vec<String> {
    let layout = &state.layout;
    let mut delays = Vec::new();
    if admin.node.cluster_state.is_stalled() {
        delays.push("there is no Raft quorum; bring a majority of the nodes back".to_owned());
    }
    for node in admin.unreported_nodes(state) {
        delays.push(format!(
            "node {node} has not reported its layout since the restore; start it"
        ));
    }
    let live = admin.live_nodes();
    for (nodes, work) in [
        (layout.unprepared_nodes(), "the change of width"),
        (nodes_needed_to_seal(layout), "the rebuild of lost drives"),
    ] {
        for node in nodes {
            let remedy = if live.contains_key(&node) {
                ""
            } else {
                "; start it or, if it is destroyed, remove it with --force"
            };
            let node = admin.address(node);
            delays.push(format!(
                "{work} needs node {node} to store the layout{remedy}"
            ));
        }
    }
    let counts = layout.drives.iter().zip(layout.position_counts());
    let removed = counts.filter(|(entry, _)| entry.role == DriveRole::Removed);
    if let vacant @ 1.. = removed.map(|(_, count)| count).sum::<usize>()
        && layout.pending_moves() == 0
    {
        delays.push(format!(
            "{vacant} positions of removed drives have no drive; add drives, or rebuild them on the \
             remaining ones with `sarsen admin layout apply`"
        ));
    }
    delays.extend(list_drive_delays(drives, admin, state));
    delays
}

/// Lists the paused job and the drives that moves, drains and re-protection wait for.
fn list_drive_delays(drives: &Drives, admin: &ClusterAdmin, state: &State) -> Vec<String> {
    let layout = &state.layout;
    let mut delays = Vec::new();
    let pinned = pinned_drives(&admin.node);
    let mut without_log = admin.node.observe_cluster().reports;
    without_log.retain(|_, report| report.lacks_raft_log);
    let needed = drives_needed_by_moves(layout);
    let (sources, has_damage) = (unmerged_sources(layout), count_damaged(admin) > 0);
    if !needed.is_empty() && state.jobs.controls.paused.contains(&JobKind::Relocation) {
        delays.push(
            "the relocation job is paused; run `sarsen admin jobs resume ALIAS relocation`"
                .to_owned(),
        );
    }
    let missing = describe_missing_drives(layout, drives);
    for ((number, entry), drive) in layout.present_drives().zip(drives.values()) {
        let handle = admin.node.topology.drive(number);
        let is_exposed = !drive.online && !drive.lost && drive.positions > 0;
        let exemption = Exemption::of(&state.rollouts, entry.node);
        let condition = match handle.map(|handle| handle.status()) {
            _ if let Some(&condition) = missing.get(&number) => condition,
            _ if is_exposed && exemption == Some(Exemption::Drained) => {
                "is offline, and maintenance of its node suspends re-protection; start the node, \
                 or run `sarsen admin node undrain`"
            }
            _ if is_exposed && exemption == Some(Exemption::Turn) => {
                "is offline, and its node has its turn in an update or restart, which suspends \
                 re-protection for up to an hour"
            }
            _ if has_damage && !drive.online && sources.contains(&number) => {
                "may have the missing shards of unreadable object versions; bring it back, or see \
                 `sarsen admin damage list`"
            }
            _ if drive.lost && !drive.online && without_log.contains_key(&entry.node) => {
                "held its node's copy of the cluster state, so that node cannot vote until its data \
                 has moved and the node has restarted on its other drives"
            }
            _ if drive.role == "drained" && !drive.safe_to_unplug => &format!(
                "holds no objects, but {}",
                pinned.get(&number).map_or(
                    "the cluster state still needs it; keep it attached",
                    String::as_str
                )
            ),
            _ if !needed.contains(&number) => continue,
            None | Some(Status::Offline(_)) if entry.role == DriveRole::Draining => {
                "is offline; bring it back, or repeat `apply --drain` to rebuild its data"
            }
            None | Some(Status::Offline(_)) => "is offline; bring it back, replace it, or drain it",
            Some(Status::Rebuilding) => "is being rebuilt; moves continue afterwards",
            Some(Status::ReadOnly) => "is read-only; repair, replace or drain it",
            Some(Status::Full)
                if layout.previous.is_some() && entry.role != DriveRole::Draining =>
            {
                describe_full_drive(layout)
            }
            Some(Status::Full) if entry.role != DriveRole::Draining => {
                "is full; moves to it need free space"
            }
            Some(Status::Full | Status::Online) => continue,
        };
        delays.push(format!("drive {} {condition}", drive.endpoint));
    }
    delays
}

impl ClusterAdmin {
    /// Returns the addresses of the nodes that a restored layout waits for.
    pub(crate) fn unreported_nodes(&self, state: &State) -> Vec<String> {
        let layout = &state.layout;
        if layout.is_confirmed(state.generation) {
            return Vec::new();
        }
        let nodes = layout.unreported_nodes(state.generation).into_iter();
        nodes.map(|node| self.address(node)).collect()
    }
}
