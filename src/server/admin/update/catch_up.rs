//! Decides whether this node has healed the writes that a restarted node missed.
//!
//! Under load, the heal queues of all nodes are rarely empty at the same moment. It is enough that
//! each slot was found healthy at some time after the node returned. Later writes that missed a
//! drive are covered by [`LocalNode::stop_blocker`].

use std::time::Duration;

use rollout::{Phase, Rollout, Status};
use server_node::local_node::LocalNode;
use server_telemetry::router::MonitoredNode;

/// A node whose cluster state is older than this has not caught up with Raft.
const STALENESS_MAX: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct CatchUpTracker {
    /// The running rollout, the number of its nodes that have returned, and the number of offline
    /// drives. A node may also restart outside its turn.
    progress: Option<(u64, usize, usize)>,
    /// The number of finished heal scans when `progress` last changed.
    scans_before: u64,
}

impl CatchUpTracker {
    /// Returns whether the node has caught up, and otherwise expedites the scan that is needed.
    pub(crate) fn check(&mut self, node: &LocalNode, is_healed: bool) -> bool {
        let state = node.cluster_state.view();
        let stats = &node.maintenance;
        let healer = node.store.healer();
        let rollout = state
            .rollouts
            .current
            .as_ref()
            .filter(|rollout| rollout.status == Status::Running);
        let count = |rollout: &Rollout, phase| {
            rollout
                .nodes
                .values()
                .filter(|node| node.phase == phase)
                .count()
        };
        let offline = node.store.offline_drive_count();
        let progress = rollout.map(|rollout| {
            (
                rollout.id,
                count(rollout, Phase::Verifying) + count(rollout, Phase::Done),
                offline,
            )
        });
        let has_progressed = std::mem::replace(&mut self.progress, progress) != progress;
        let Some(rollout) = rollout else { return false };
        if has_progressed {
            self.scans_before = stats.heal_scans();
            if !is_healed {
                healer.reverify_slots();
            }
        }
        // With a failed or full drive, or a lost object, slots are never verified. One whole scan is
        // then enough. The first of the two may have started before the node was back.
        let rejects_writes = node.health().cluster.has_unwritable_drives;
        let is_damaged = offline > 0 || rejects_writes || stats.lost() > 0;
        let is_caught_up = healer.all_slots_verified()
            || is_damaged && stats.heal_scans() >= self.scans_before + 2;
        if !is_caught_up && count(rollout, Phase::Restarting) == 0 {
            stats.expedite_heal_scan();
        }
        is_caught_up && node.cluster_state.staleness() <= STALENESS_MAX
    }
}
