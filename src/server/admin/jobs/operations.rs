//! Describes the jobs that have their own commands, from the state that those commands report.

use std::collections::BTreeMap;

use admin_types::jobs::{JobKind, JobState, JobStatus, KindStatus, Operation};
use admin_types::layout::LayoutStatus;
use admin_types::routes::{self, Request, Route};
use admin_types::secret::{SecretPhase, SecretStatus};
use admin_types::standby::SiteProgress;
use cluster_state::{CaPhase, CaVersion};
use futures_util::future::{BoxFuture, join3};
use rollout::{Goal, Phase, Rollout, Status};
use tokio::time::timeout;
use types::{Epoch, NamespaceId, Slot};

use super::PEER_TIMEOUT;
use crate::context::AdminContext;
use crate::handler::access::parse_actions;
use crate::layout::local_status;
use crate::secret::secret_status;

/// Returns the running or last job of each kind that the caller may see, except the import.
pub(super) fn list(ctx: &AdminContext) -> BoxFuture<'_, Vec<Operation>> {
    Box::pin(async move {
        let (rollout, secret, standby) = join3(
            find_rollout(ctx),
            find_secret_rotation(ctx),
            find_standby_copy(ctx),
        )
        .await;
        let found = [
            find_plan(ctx),
            rollout,
            secret,
            find_ca_rotation(ctx),
            standby,
        ];
        found.into_iter().flatten().collect()
    })
}

/// Removes the import from the nodes' reports, in which clients of format level 9 would reject it.
/// Returns its jobs, if the caller may see them.
pub(super) fn take_imports(
    nodes: &mut BTreeMap<String, Vec<KindStatus>>,
    ctx: &AdminContext,
) -> Vec<Operation> {
    let mut imports = Vec::new();
    for (node, kinds) in nodes {
        let groups = kinds.extract_if(.., |group| group.kind == JobKind::Import);
        imports.extend(groups.flat_map(|group| group.jobs).map(|status| Operation {
            kind: JobKind::Import,
            node: node.clone(),
            unit: String::new(),
            detail: String::new(),
            status,
        }));
    }
    imports.retain(|_| may_call(routes::GetImportStatus::ROUTE, ctx));
    imports
}

/// Returns whether the caller is allowed one of the actions of a route.
fn may_call(route: &Route, ctx: &AdminContext) -> bool {
    let mut actions = parse_actions(route.actions).into_iter();
    actions.any(|action| ctx.authorize(action).is_ok())
}

fn find_plan(ctx: &AdminContext) -> Option<Operation> {
    let layout = &ctx.state.layout;
    // A cancellation resets the start time.
    let has_new_width = layout.namespace > NamespaceId::ZERO && layout.progress.started_ms > 0;
    (layout.plan_revision > Epoch::ZERO && may_call(routes::GetLayoutStatus::ROUTE, ctx))
        .then(|| describe_plan(&local_status(&ctx.admin, ctx), has_new_width))
        .flatten()
}

async fn find_rollout(ctx: &AdminContext) -> Option<Operation> {
    let rollouts = &ctx.state.rollouts;
    let rollout = rollouts.current.as_ref();
    let rollout = rollout.filter(|_| may_call(routes::GetUpdateStatus::ROUTE, ctx))?;
    let is_unfinished = rollouts.unfinished().is_some();
    let mut operation = describe_rollout(rollout, is_unfinished);
    if let Goal::Drain(node) = rollout.goal {
        operation.node = ctx.admin.address(node);
    }
    if is_unfinished {
        operation.detail = ctx.admin.updater.explain(rollouts).await;
    }
    Some(operation)
}

async fn find_secret_rotation(ctx: &AdminContext) -> Option<Operation> {
    // A node switches to the new secret before the cluster state records the rotation.
    let has_started = ctx.admin.node.topology.cipher.history().is_rotated();
    if !has_started || !may_call(routes::GetSecretStatus::ROUTE, ctx) {
        return None;
    }
    let status = secret_status(&ctx.admin, PEER_TIMEOUT).await;
    Some(describe_secret_rotation(&status))
}

fn find_ca_rotation(ctx: &AdminContext) -> Option<Operation> {
    let ca = &ctx.state.node_ca;
    (!ca.is_initial() && may_call(routes::GetNodeCaStatus::ROUTE, ctx)).then(|| {
        let nodes = ctx.admin.live_nodes().into_values();
        let applied = nodes.map(|status| status.node_ca).min();
        describe_ca_rotation(ca.version(), CaVersion(applied.unwrap_or(0)))
    })
}

async fn find_standby_copy(ctx: &AdminContext) -> Option<Operation> {
    let is_primary = ctx.state.sites.standby.is_some() && !ctx.state.is_standby();
    if !is_primary || !may_call(routes::GetStandbyStatus::ROUTE, ctx) {
        return None;
    }
    let (target, progress) = match timeout(PEER_TIMEOUT, ctx.replicator.site_status()).await {
        Ok(status) => status.standby.map(|site| (site.url, site.progress))?,
        Err(_) => {
            let progress = SiteProgress {
                error: "its progress is unknown, because a node does not respond".to_owned(),
                ..SiteProgress::default()
            };
            (String::new(), progress)
        }
    };
    let mut operation = describe_standby_copy(&progress, ctx.state.buckets.len() as u64);
    operation.status.target = target;
    Some(operation)
}

/// Returns a job that has done `done` of exactly `total` items. It is finished if it is idle.
fn counted(kind: JobKind, state: JobState, done: u64, total: u64, unit: &str) -> Operation {
    Operation {
        kind,
        node: String::new(),
        unit: unit.to_owned(),
        detail: String::new(),
        status: JobStatus {
            state,
            has_work: state != JobState::Idle,
            is_finished: state == JobState::Idle,
            done,
            total: Some(total),
            is_total_exact: true,
            ..JobStatus::default()
        },
    }
}

/// With `has_new_width`, a plan without moves stands for the change of width that has ended.
fn describe_plan(layout: &LayoutStatus, has_new_width: bool) -> Option<Operation> {
    let state = match (layout.settled, layout.waiting_for.is_empty()) {
        (true, _) => JobState::Idle,
        (false, true) => JobState::Running,
        (false, false) => JobState::Waiting,
    };
    let moves = layout.planned_moves.max(layout.pending_moves);
    let slots = u64::from(Slot::COUNT);
    let (target, left, total, unit) = match &layout.width_change {
        Some(change) => {
            let target = format!("width {} to {}", change.previous_width, layout.width);
            (target, change.pending_slots, slots, "slots")
        }
        None if moves > 0 => (String::new(), layout.pending_moves, moves, "moves"),
        None if has_new_width => (format!("width {}", layout.width), 0, slots, "slots"),
        None => return None,
    };
    let mut operation = counted(JobKind::Layout, state, total - left, total, unit);
    operation.status.target = target;
    if !layout.settled {
        operation.status.eta_seconds = layout.eta_seconds;
        operation.detail = layout.waiting_for.join("; ");
    }
    Some(operation)
}

fn describe_rollout(rollout: &Rollout, is_unfinished: bool) -> Operation {
    let (kind, mut target) = match &rollout.goal {
        Goal::Update(release) => (JobKind::Update, format!("to {}", release.version)),
        Goal::Rollback(release) => (JobKind::Update, format!("back to {}", release.version)),
        Goal::Restart => (JobKind::Restart, String::new()),
        Goal::Drain(_) => (JobKind::NodeDrain, String::new()),
    };
    if rollout.dry_run {
        target = format!("dry run {target}");
    }
    let turn = rollout.turn().map(|(_, node)| node.phase);
    let state = match (rollout.status, turn) {
        _ if !is_unfinished => JobState::Idle,
        (Status::Paused, None) => JobState::Paused,
        (Status::Halted, None) | (_, Some(Phase::WaitingForImage)) => JobState::Waiting,
        _ => JobState::Running,
    };
    let total = rollout.nodes.len() as u64;
    let done = if rollout.dry_run && rollout.status == Status::Done {
        total
    } else {
        let nodes = rollout.nodes.values();
        nodes.filter(|node| node.phase == Phase::Done).count() as u64
    };
    let mut operation = counted(kind, state, done, total, "nodes");
    operation.status.target = target.trim_end().to_owned();
    match rollout.status {
        Status::Halted if is_unfinished => {
            let remedy = "`sarsen admin update resume` or `cancel`";
            operation.status.waiting_for = Some(remedy.to_owned());
        }
        Status::Halted | Status::Paused | Status::Cancelled => {
            operation.status.is_finished = false;
            operation.detail = rollout.status_name().to_owned();
        }
        Status::Staging | Status::Running | Status::Done => {}
    }
    operation
}

fn describe_secret_rotation(secret: &SecretStatus) -> Operation {
    let state = match secret.phase {
        SecretPhase::Rotating => JobState::Running,
        SecretPhase::Complete => JobState::Idle,
        SecretPhase::Unfinished => JobState::Waiting,
    };
    let phases = Vec::from_iter(secret.nodes.iter().filter_map(|node| node.phase));
    let done = phases
        .iter()
        .filter(|phase| **phase == SecretPhase::Complete);
    let (done, online) = (done.count() as u64, phases.len() as u64);
    let mut operation = counted(JobKind::SecretRotation, state, done, online, "nodes");
    if secret.phase == SecretPhase::Unfinished {
        operation.status.waiting_for = Some("another `sarsen admin secret rotate`".to_owned());
    }
    if let offline @ 1.. = secret.nodes.len() - phases.len() {
        operation.detail = format!("offline nodes, which are not counted: {offline}");
    }
    operation
}

/// `applied` is the lowest version of any online node.
fn describe_ca_rotation(current: CaVersion, applied: CaVersion) -> Operation {
    let total = 3;
    let started: u64 = match current.phase() {
        CaPhase::Trusting => 1,
        CaPhase::Reissuing => 2,
        CaPhase::Complete => total,
    };
    let done = started.saturating_sub(current.0.saturating_sub(applied.0));
    let state = if done == total {
        JobState::Idle
    } else {
        JobState::Running
    };
    let mut operation = counted(JobKind::CaRotation, state, done, total, "phases");
    operation.status.target = format!("generation {}", current.generation());
    operation
}

fn describe_standby_copy(progress: &SiteProgress, buckets: u64) -> Operation {
    let state = if progress.complete_ms.is_some() && progress.scanning_buckets == 0 {
        JobState::Idle
    } else if progress.error.is_empty() {
        JobState::Running
    } else {
        JobState::Retrying
    };
    let done = if progress.has_finished_round() {
        buckets.saturating_sub(progress.scanning_buckets)
    } else {
        0
    };
    let mut operation = counted(JobKind::StandbyCopy, state, done, buckets, "buckets");
    let exceptions = progress.exceptions.len();
    let exceptions =
        (exceptions > 0).then(|| format!("exceptions: {exceptions}; see `sarsen standby status`"));
    let error = Some(progress.error.clone()).filter(|error| !error.is_empty());
    operation.detail = Vec::from_iter(error.into_iter().chain(exceptions)).join("; ");
    operation
}

#[cfg(test)]
mod tests {
    use admin_types::layout::WidthChange;
    use admin_types::secret::NodeSecret;
    use rollout::{Gates, Participant};
    use types::NodeId;

    use super::*;

    /// Returns `STATE DONE/TOTAL`, with `finished` in place of the state of a finished job.
    fn summary(Operation { status, .. }: Operation) -> String {
        let state = if status.is_finished {
            "finished"
        } else {
            status.state.name()
        };
        format!("{state} {}/{}", status.done, status.total.unwrap())
    }

    #[test]
    fn plan_is_finished_only_once_the_layout_is_settled() {
        let plan = |planned_moves, pending_moves, settled| LayoutStatus {
            planned_moves,
            pending_moves,
            settled,
            ..LayoutStatus::default()
        };
        let show = |layout: &LayoutStatus| describe_plan(layout, false).map(summary);
        assert_eq!(show(&plan(0, 0, true)), None);
        assert_eq!(show(&plan(10, 4, false)).unwrap(), "running 6/10");
        assert_eq!(show(&plan(10, 12, false)).unwrap(), "running 0/12");
        assert_eq!(show(&plan(10, 0, false)).unwrap(), "running 10/10");
        assert_eq!(show(&plan(10, 0, true)).unwrap(), "finished 10/10");
        let mut width = plan(0, 0, false);
        width.waiting_for.push("a drive is offline".to_owned());
        width.width_change = Some(WidthChange {
            pending_slots: 24,
            ..WidthChange::default()
        });
        assert_eq!(show(&width).unwrap(), "waiting 1000/1024");
    }

    #[test]
    fn halted_or_cancelled_rollout_is_not_finished() {
        let participant = |phase| Participant {
            phase,
            task: 0,
            from_version: String::new(),
            incarnation: 0,
            drives: 0,
            error: None,
        };
        for (status, phase, is_unfinished, expected) in [
            (Status::Running, Phase::Restarting, true, "running 1/2"),
            (Status::Running, Phase::WaitingForImage, true, "waiting 1/2"),
            (Status::Paused, Phase::Staged, true, "paused 1/2"),
            (Status::Halted, Phase::Failed, true, "waiting 1/2"),
            (Status::Halted, Phase::Failed, false, "idle 1/2"),
            (Status::Cancelled, Phase::Staged, false, "idle 1/2"),
            (Status::Done, Phase::Done, false, "finished 2/2"),
        ] {
            let rollout = Rollout {
                id: 1,
                goal: Goal::Restart,
                gates: Gates::All,
                dry_run: false,
                caller_node: None,
                started_ms: 0,
                status,
                is_staged: true,
                halt_reason: None,
                nodes: [
                    (NodeId::new(1), participant(Phase::Done)),
                    (NodeId::new(2), participant(phase)),
                ]
                .into(),
            };
            assert_eq!(summary(describe_rollout(&rollout, is_unfinished)), expected);
        }
    }

    #[test]
    fn rotations_run_until_every_online_node_has_applied_them() {
        let ca = |current, applied| {
            summary(describe_ca_rotation(CaVersion(current), CaVersion(applied)))
        };
        assert_eq!([ca(4, 0), ca(5, 5)], ["running 0/3", "running 2/3"]);
        assert_eq!([ca(6, 5), ca(6, 6)], ["running 2/3", "finished 3/3"]);

        let node = |phase| NodeSecret {
            phase,
            ..NodeSecret::default()
        };
        let phases = [
            Some(SecretPhase::Complete),
            Some(SecretPhase::Rotating),
            None,
        ];
        let secret = describe_secret_rotation(&SecretStatus {
            generation: 1,
            phase: SecretPhase::Rotating,
            nodes: phases.map(node).into(),
            departed_nodes: Vec::new(),
        });
        assert!(secret.detail.contains("offline"));
        assert_eq!(summary(secret), "running 1/2");
    }

    #[test]
    fn standby_copy_is_finished_once_the_standby_is_complete() {
        let show = |complete_ms, scanning_buckets| {
            let progress = SiteProgress {
                complete_ms,
                scanning_buckets,
                ..SiteProgress::default()
            };
            summary(describe_standby_copy(&progress, 5))
        };
        assert_eq!(
            [show(None, 0), show(None, 2)],
            ["running 0/5", "running 3/5"]
        );
        assert_eq!(
            [show(Some(1), 1), show(Some(1), 0)],
            ["running 4/5", "finished 5/5"]
        );
    }
}
