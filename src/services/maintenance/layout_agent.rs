//! Carries out this node's part of a layout change (commit rule 12).
//!
//! The agent derives its work from the cluster state and reports each step there, so it needs no
//! other checkpoint and no coordinator.

mod copies;
mod transfers;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use cluster_state::{ClusterState, Command, DriveAssignment, ProposeError, State};
use drive::Status;
use futures_util::StreamExt;
use futures_util::future::{BoxFuture, join4};
use futures_util::stream::FuturesUnordered;
use layout::{DriveHealth, Layout, LayoutChange, NodeView, RowRef, Step};
use store::{Mover, Store};
use support::{next_tick, tick};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use types::{DriveNumber, Epoch, NamespaceId, NodeId};

use crate::runner::JobRunner;

pub use self::copies::load_layout;

/// How often the drives are checked while the layout does not change.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How often the store is checked while it applies a change.
const SYNC_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How long a complete copy may take to enter service before its source takes the position back.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the previous rows stay open after their last key has left, for requests in flight.
const RETIRE_DELAY: Duration = Duration::from_secs(2);

/// Runs the agent. Never returns.
pub fn run_layout_agent(
    node: NodeId,
    cluster_state: Arc<ClusterState>,
    store: Arc<Store>,
    runner: Arc<JobRunner>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let agent = Agent {
            node,
            cluster_state,
            store,
            runner,
            saved_revision: Mutex::new(None),
        };
        join4(
            agent.maintain_copies(),
            agent.take_control_steps(),
            agent.retire_previous_rows(),
            agent.run_drive_tasks(),
        )
        .await;
    })
}

/// Returns whether a local drive must purge its unassigned slots before it is activated.
///
/// Lost writes or a restore from a snapshot can undo an earlier purge. A later move to the drive
/// would reuse the stale records, whose shards may belong to a different position.
pub fn awaits_purge(state: &State, store: &Store, drive: DriveNumber) -> bool {
    let is_due = |assigned: &DriveAssignment| {
        !assigned.in_quorum && store.mover().purged_admission(drive) != assigned.admitted_epoch
    };
    state.assignments.get(&drive).is_some_and(is_due)
        && !state
            .layout
            .unassigned_slots(drive, state.generation)
            .is_empty()
}

struct Agent {
    node: NodeId,
    cluster_state: Arc<ClusterState>,
    store: Arc<Store>,
    runner: Arc<JobRunner>,
    /// The newest revision on this node's drives, once they have been read. Held during a write.
    saved_revision: Mutex<Option<Epoch>>,
}

/// Work on one local drive. Each runs at most once at a time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum DriveTask {
    Transfer(DriveNumber),
    Purge(DriveNumber),
    PurgeRetired(DriveNumber),
    PurgeUnassigned(DriveNumber),
}

impl Agent {
    /// Returns the layout, with the mover of its rows, if it is confirmed and has moves or releases.
    ///
    /// The store lags behind the cluster state. Steps must never be based on the data of another
    /// namespace, so this returns `None` until the store has caught up with a change of width.
    fn view<'a>(&self, state: &'a State) -> Option<(NodeView<'a>, Mover)> {
        let (layout, mover): (&Layout, _) = (&state.layout, self.store.mover());
        if !layout.is_confirmed(state.generation)
            || layout.is_settled()
            || mover.namespace() != layout.namespace
        {
            return None;
        }
        let health = |drive| match mover.drive_status(drive) {
            Status::Offline(_) | Status::ReadOnly => DriveHealth::Offline,
            Status::Rebuilding => DriveHealth::Rebuilding,
            Status::Full => DriveHealth::Readable,
            Status::Online => DriveHealth::Writable,
        };
        let view = NodeView {
            layout,
            node: self.node,
            admissions: state.admissions(),
            health: DriveNumber::all()
                .take(layout.drives.len())
                .map(health)
                .collect(),
        };
        Some((view, mover))
    }

    /// Waits until the layout differs from that in `state`, or for [`POLL_INTERVAL`].
    async fn wait_for_change(&self, state: &State) {
        let token = |state: &State| state.layout.change_token();
        let mut applied = self.cluster_state.watch_applied();
        let changed = async {
            while token(&self.cluster_state.view()) == token(state) {
                if applied.changed().await.is_err() {
                    sleep(POLL_INTERVAL).await;
                }
            }
        };
        let _ = timeout_at(next_tick(POLL_INTERVAL), changed).await;
    }

    /// Waits until the store has applied a revision.
    async fn wait_until_enforced(&self, revision: Epoch) -> Option<()> {
        let enforced = async {
            while self.store.mover().enforced_revision() < revision {
                sleep(SYNC_POLL_INTERVAL).await;
            }
        };
        timeout(JOIN_TIMEOUT, enforced).await.ok()
    }

    /// Commits a change. After `None`, it may still take effect.
    async fn propose(&self, change: LayoutChange) -> Option<Epoch> {
        let result = self.cluster_state.propose(Command::Layout(change)).await;
        result
            .inspect_err(|error| match error {
                ProposeError::Rejected(_) => {
                    tracing::debug!(%error, "layout step is outdated")
                }
                _ => tracing::warn!(%error, "failed to update the layout; will retry"),
            })
            .ok()
    }

    async fn propose_step(&self, step: Step, rows: Vec<RowRef>) -> Option<Epoch> {
        if rows.is_empty() {
            return None;
        }
        let positions = rows.len();
        let epoch = self.propose(LayoutChange::Step(step, rows)).await?;
        tracing::debug!(?step, positions, "committed layout step");
        Some(epoch)
    }

    async fn take_control_steps(&self) {
        // When each recent revision was first seen.
        let mut revisions = VecDeque::<(Instant, Epoch)>::new();
        let mut overdue = Epoch::ZERO;
        loop {
            let state = self.cluster_state.view();
            if let Some((view, mover)) = self.view(&state) {
                revisions.push_back((Instant::now(), view.layout.revision));
                while let Some((_, revision)) =
                    revisions.pop_front_if(|(seen, _)| seen.elapsed() >= JOIN_TIMEOUT)
                {
                    overdue = revision;
                }
                let rebuilt = mover.rebuilt_positions();
                for (step, rows) in view.control_steps(mover.rebuild_quorum(), &rebuilt, overdue) {
                    self.propose_step(step, rows).await;
                }
            }
            tick(POLL_INTERVAL).await;
        }
    }

    /// Drops the previous rows once no slot has a key left in them.
    async fn retire_previous_rows(&self) {
        loop {
            let state = self.cluster_state.view();
            match state.layout.retirable_namespace() {
                Some(namespace) => {
                    sleep(RETIRE_DELAY).await;
                    if self
                        .propose(LayoutChange::Retire(namespace))
                        .await
                        .is_some()
                    {
                        tracing::info!(width = state.layout.width, "finished the change of width");
                    }
                }
                None => tick(POLL_INTERVAL).await,
            }
        }
    }

    async fn run_drive_tasks(&self) {
        let mut running = FuturesUnordered::new();
        let mut busy = BTreeSet::new();
        let mut ticks = tokio::time::interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                Some(task) = running.next() => drop(busy.remove(&task)),
                _ = ticks.tick() => for task in self.drive_tasks().into_iter().filter(|task| busy.insert(*task)) {
                    running.push(self.run_drive_task(task));
                },
            }
        }
    }

    /// Returns the tasks that may have work.
    fn drive_tasks(&self) -> Vec<DriveTask> {
        let state = self.cluster_state.view();
        let layout = &state.layout;
        let mut tasks = Vec::new();
        for (drive, _) in layout
            .present_drives()
            .filter(|(_, entry)| entry.node == self.node)
        {
            if !layout.is_settled() {
                tasks.extend([DriveTask::Transfer(drive), DriveTask::Purge(drive)]);
            }
            if layout.last_namespace > NamespaceId::ZERO {
                tasks.push(DriveTask::PurgeRetired(drive));
            }
            if awaits_purge(&state, &self.store, drive) {
                tasks.push(DriveTask::PurgeUnassigned(drive));
            }
        }
        tasks
    }

    async fn run_drive_task(&self, task: DriveTask) -> DriveTask {
        match task {
            DriveTask::Transfer(drive) => self.run_transfers(drive).await,
            DriveTask::Purge(drive) => drop(self.purge_released(drive).await),
            DriveTask::PurgeRetired(drive) => drop(self.purge_retired(drive).await),
            DriveTask::PurgeUnassigned(drive) => drop(self.purge_unassigned(drive).await),
        }
        task
    }
}
