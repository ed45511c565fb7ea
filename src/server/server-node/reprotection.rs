//! Schedules the rebuild of drives that stay offline onto the free space of others
//! (`docs/internals/layout.md`).

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster_state::Command;
use futures_util::future::BoxFuture;
use layout::{DriveFacts, Edits, Facts, Layout, LayoutChange, RepairPolicy};
use maintenance::MaintenanceConfigWatch;
use rollout::RolloutState;
use support::{Backoff, tick};
use tokio::task::spawn_blocking;
use types::{DriveNumber, Epoch, NodeId};

use crate::layout_facts::{measure, observe};
use crate::local_node::{LayoutReport, LocalNode};

/// How often the leader checks which drives are offline.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The delays between attempts while neither the plan nor the offline drives change.
const RETRY_BACKOFF: Backoff = Backoff::new(POLL_INTERVAL, Duration::from_mins(5));
/// How long the delays do not run for the node that has its turn in a rolling update or restart.
const TURN_EXEMPTION: Duration = Duration::from_hours(1);
/// How often the leader checks whether a new plan would gain capacity.
const GAIN_CHECK_INTERVAL: Duration = Duration::from_hours(1);

/// Watches the drives while this node is the Raft leader. Never returns.
///
/// A new leader starts all delays from zero: as a follower, it may have been the one that was cut
/// off.
pub fn run(node: Arc<LocalNode>, config: MaintenanceConfigWatch) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut monitor = LayoutMonitor::default();
        loop {
            tick(POLL_INTERVAL).await;
            let state = node.cluster_state.view();
            if node.cluster_state.is_leader() && state.layout.is_confirmed(state.generation) {
                monitor
                    .poll(&node, &state.layout, config.current().repair)
                    .await;
            } else {
                monitor = LayoutMonitor::default();
            }
            let obstacles = node.store.relocator().obstacles();
            *node.layout_report.lock() = LayoutReport {
                space_shortages: obstacles.space_shortages,
                relocation_error: obstacles.error.map(|error| error.to_string()),
                ..monitor.report.clone()
            };
        }
    })
}

/// A reason for a node to be offline on purpose, so that its drives are not given up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exemption {
    /// It has its turn in a rolling update or restart. This lasts at most an hour.
    Turn,
    /// An operator has drained it for maintenance.
    Drained,
}

impl Exemption {
    /// Returns the exemption of a node.
    pub fn of(rollouts: &RolloutState, node: NodeId) -> Option<Self> {
        if rollouts.drained.contains(&node) {
            return Some(Self::Drained);
        }
        let (turn, _) = rollouts.unfinished()?.turn()?;
        (turn == node).then_some(Self::Turn)
    }
}

/// Measures how long a drive has been offline without interruption.
#[derive(Default)]
struct OutageTimer {
    offline_since: Option<Instant>,
    /// When its node was last seen offline.
    node_offline_at: Option<Instant>,
    /// When it was first seen offline during a turn of its node.
    turn_since: Option<Instant>,
}

impl OutageTimer {
    /// Records an observation, and sets the duration in it.
    fn update(&mut self, drive: &mut DriveFacts, exemption: Option<Exemption>, now: Instant) {
        if drive.offline_for.is_none() || exemption == Some(Exemption::Drained) {
            *self = Self::default();
            return;
        }
        if exemption.is_some() && now - *self.turn_since.get_or_insert(now) < TURN_EXEMPTION {
            (self.offline_since, self.node_offline_at) = (None, None);
            return;
        }
        let since = *self.offline_since.get_or_insert(now);
        if drive.is_node_offline {
            self.node_offline_at = Some(now);
        }
        // A node that returns needs time to open its drives, so the drive delay starts only then.
        let start = self.node_offline_at.filter(|_| !drive.is_node_offline);
        drive.offline_for = Some(now - start.unwrap_or(since));
    }
}

/// The leader's observations of the drives.
#[derive(Default)]
struct LayoutMonitor {
    timers: BTreeMap<DriveNumber, OutageTimer>,
    /// The plan revision, and which drives were online, at the last poll.
    situation: (Epoch, Vec<bool>),
    /// The number of attempts in that situation, and the time of the next.
    retry: Option<(u32, Instant)>,
    gain_checked_at: Option<Instant>,
    report: LayoutReport,
}

impl LayoutMonitor {
    async fn poll(&mut self, node: &LocalNode, layout: &Layout, policy: RepairPolicy) {
        let mut facts = observe(node, layout);
        let (state, now) = (node.cluster_state.view(), Instant::now());
        for ((number, entry), drive) in layout.numbered_drives().zip(&mut facts.drives) {
            self.timers.entry(number).or_default().update(
                drive,
                Exemption::of(&state.rollouts, entry.node),
                now,
            );
        }
        let online = facts.drives.iter().map(|drive| drive.offline_for.is_none());
        let situation = (layout.plan_revision, online.collect());
        if self.situation != situation {
            self.situation = situation;
            self.retry = None;
            self.report.gain_percent = 0;
        }
        if !layout.needs_repair(&facts, policy) {
            self.report.repair_blocker = None;
            self.retry = None;
            if now - *self.gain_checked_at.get_or_insert(now) >= GAIN_CHECK_INTERVAL {
                self.gain_checked_at = Some(now);
                self.report.gain_percent = estimate_gain(node, layout, facts).await.unwrap_or(0);
            }
            return;
        }
        let (attempts, due) = self.retry.unwrap_or((0, now));
        if now < due {
            return;
        }
        let result = schedule_repair(node, layout, facts, policy).await;
        let blocker = result.err().map(|error| error.to_string());
        if let Some(cause) = &blocker
            && blocker != self.report.repair_blocker
        {
            tracing::warn!(cause, "re-protection is blocked");
        }
        self.report.repair_blocker = blocker;
        self.retry = Some((
            attempts + 1,
            Instant::now() + RETRY_BACKOFF.delay_after(attempts),
        ));
    }
}

async fn schedule_repair(
    node: &LocalNode,
    layout: &Layout,
    facts: Facts,
    policy: RepairPolicy,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let facts = measure(node, layout, facts).await?;
    let layout = layout.clone();
    let Some(schedule) = spawn_blocking(move || layout.plan_repair(&facts, policy)).await?? else {
        return Ok(());
    };
    let lost = schedule.drives.iter().filter(|(_, entry)| entry.is_lost);
    let lost = lost.filter_map(|(drive, _)| node.topology.drive(*drive));
    let lost = Vec::from_iter(lost.map(|handle| node.topology.endpoint(handle)));
    let (moves, bytes) = (schedule.progress.moves, schedule.progress.bytes);
    let change = LayoutChange::Schedule(schedule);
    node.cluster_state.propose(Command::Layout(change)).await?;
    if lost.is_empty() {
        tracing::info!(moves, bytes, "updated the planned moves");
    } else {
        tracing::warn!(
            drives = lost.join(" "),
            moves,
            bytes,
            "started re-protection of offline drives"
        );
    }
    Ok(())
}

/// Returns the percentage of usable capacity that a plan without edits would add.
async fn estimate_gain(node: &LocalNode, layout: &Layout, facts: Facts) -> Option<u64> {
    if layout.previous.is_some()
        || layout.pending_moves() > 0
        || layout.present_drives().count() <= layout.width.into()
    {
        return None;
    }
    let facts = measure(node, layout, facts).await.ok()?;
    let layout = layout.clone();
    let preview = spawn_blocking(move || layout.preview(&Edits::default(), &facts));
    let preview = preview.await.ok()?.ok()?;
    let before = preview.before.capacity.usable_bytes;
    let gain = preview.after.capacity.usable_bytes.checked_sub(before)?;
    gain.checked_div(before / 100)
}

#[cfg(test)]
mod tests {
    use rollout::{Gates, Goal, Participant, Phase, Rollout, Status};

    use super::*;

    /// Returns the outage in minutes after one observation per minute: `.` online, `d` drive
    /// offline, `n` node offline, `m` node drained for maintenance, `t` node offline in its turn.
    fn outage_after(observations: &str) -> Option<u64> {
        let (mut timer, mut drive, mut now) = (
            OutageTimer::default(),
            DriveFacts::default(),
            Instant::now(),
        );
        for observation in observations.chars() {
            now += Duration::from_mins(1);
            drive.offline_for = (observation != '.').then_some(Duration::ZERO);
            drive.is_node_offline = "nmt".contains(observation);
            let exemption = match observation {
                'm' => Some(Exemption::Drained),
                't' => Some(Exemption::Turn),
                _ => None,
            };
            timer.update(&mut drive, exemption, now);
        }
        drive.offline_for.map(|outage| outage.as_secs() / 60)
    }

    #[test]
    fn outage_restarts_when_the_drive_responds() {
        assert_eq!(outage_after(".dddd"), Some(3));
        assert_eq!(outage_after("dddd."), None);
        assert_eq!(outage_after("dddd.dd"), Some(1));
    }

    #[test]
    fn maintenance_does_not_count_as_an_outage() {
        assert_eq!(outage_after("nnnmmm"), Some(0));
        assert_eq!(outage_after("nnnmmmnn"), Some(1));
    }

    #[test]
    fn turn_in_an_update_is_exempt_for_an_hour() {
        assert_eq!(outage_after(&"t".repeat(60)), Some(0));
        assert_eq!(outage_after(&"t".repeat(71)), Some(10));
        assert_eq!(outage_after(&format!("{}.tt", "t".repeat(71))), Some(0));
        assert_eq!(outage_after(&"m".repeat(71)), Some(0));
    }

    #[test]
    fn unfinished_update_exempts_only_the_node_that_has_its_turn() {
        let exemptions = |status, phase| {
            let participant = |phase| Participant {
                phase,
                task: 1,
                from_version: String::new(),
                incarnation: 1,
                drives: 1,
                error: None,
            };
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
                    (NodeId::new(1), participant(phase)),
                    (NodeId::new(2), participant(Phase::Staged)),
                ]
                .into(),
            };
            let rollouts = RolloutState {
                current: Some(rollout),
                ..RolloutState::default()
            };
            [1, 2].map(|node| Exemption::of(&rollouts, NodeId::new(node)))
        };
        assert_eq!(
            exemptions(Status::Running, Phase::Restarting),
            [Some(Exemption::Turn), None]
        );
        assert_eq!(exemptions(Status::Halted, Phase::Failed), [None; 2]);
        assert_eq!(exemptions(Status::Paused, Phase::Done), [None; 2]);
    }

    #[test]
    fn returning_node_restarts_the_drive_delay_but_not_the_node_delay() {
        assert_eq!(outage_after("nnnnnd"), Some(1));
        assert_eq!(outage_after("nnnnndn"), Some(6));
    }
}
