//! Copies the positions of a local drive to their targets, and deletes them afterwards.

use std::collections::BTreeMap;
use std::time::Duration;

use admin_types::jobs::JobKind;
use cluster_state::State;
use drive::Status;
use layout::{LayoutChange, RowRef, Step};
use store::{MOVE_CONCURRENCY_MAX, Mover, Purge, Route, Transfer, TransferKind};
use support::Backoff;
use tokio::time::{Instant, sleep};
use types::{DriveNumber, Epoch, NamespaceId, Slot, SlotMask};

use super::{Agent, awaits_purge};
use crate::runner::move_share::KEYS_MIN;
use crate::runner::{self, Job, JobError, Progress};

/// The most slots that a drive copies with one pass over its index, and vacates at once.
const SLOTS_PER_TRANSFER: usize = 128;
/// The source is vacated after a round that took less than this, or after [`ROUNDS_MAX`]. The last
/// round then has only the changes of that time to copy.
const SHORT_ROUND: Duration = Duration::from_secs(1);
const ROUNDS_MAX: usize = 8;
const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// How often a purged drive is checked for having gone offline, or for another retired namespace.
const RETIRED_POLL_INTERVAL: Duration = Duration::from_secs(3);

/// Every attempt to merge restarts the target's rebuild, so the delay must outgrow its duration.
const MERGE_RETRY_DELAY_MAX: Duration = Duration::from_hours(30 * 24);

impl Agent {
    /// Runs transfers from a drive until it has none that can start.
    pub(super) async fn run_transfers(&self, source: DriveNumber) {
        let mut backoff = Backoff::new(RETRY_DELAY_MIN, RETRY_DELAY_MAX);
        let mut merge_backoff = Backoff::new(RETRY_DELAY_MIN, MERGE_RETRY_DELAY_MAX);
        let mut next_merge = Instant::now();
        let mut last_slot = None;
        self.clean_up(source).await;
        while let Some((mover, kind, routes)) = self.next_routes(source, last_slot, next_merge) {
            if kind == TransferKind::Merge && (routes.is_empty() || Instant::now() < next_merge) {
                sleep(RETRY_DELAY_MIN).await;
                continue;
            }
            last_slot = routes.keys().next_back().copied();
            let mut transfer = mover.transfer(kind, source, routes);
            let finished = match kind {
                TransferKind::Mirror => self.mirror(source, &mut transfer).await,
                TransferKind::Merge => self.merge(source, &mut transfer).await,
            };
            if let Some(error) = transfer.take_error() {
                self.log_failure(source, &error);
            }
            drop(transfer);
            self.clean_up(source).await;
            match finished {
                Some(_) if kind == TransferKind::Merge => merge_backoff.reset(),
                Some(_) => backoff.reset(),
                None if kind == TransferKind::Merge => {
                    next_merge = Instant::now() + merge_backoff.next_delay()
                }
                None => sleep(backoff.next_delay()).await,
            }
        }
    }

    fn log_failure(&self, drive: DriveNumber, error: &str) {
        tracing::warn!(
            drive = self.store.mover().endpoint(drive),
            error,
            "failed to move some data off a drive; will retry"
        );
    }

    /// Puts the positions back into service that no transfer is working on.
    async fn clean_up(&self, source: DriveNumber) {
        let steps = self
            .view(&self.cluster_state.view())
            .map(|(view, _)| view.cleanup_steps(source));
        for (step, rows) in steps.into_iter().flatten() {
            self.propose_step(step, rows).await;
        }
    }

    /// Selects the next slots. They follow `last_slot`, so that failing ones hold up no others.
    /// Merges come first, except before `next_merge`. The routes are empty if all of them wait for
    /// merges from other drives.
    fn next_routes(
        &self,
        source: DriveNumber,
        last_slot: Option<Slot>,
        next_merge: Instant,
    ) -> Option<(Mover, TransferKind, BTreeMap<Slot, Route>)> {
        let state = self.cluster_state.view();
        let (view, mover) = self.view(&state)?;
        let mut candidates = [
            (TransferKind::Merge, Vec::from_iter(view.merges(source))),
            (TransferKind::Mirror, view.copies(source).collect()),
        ];
        if Instant::now() < next_merge {
            candidates.reverse();
        }
        let (kind, mut due) = candidates.into_iter().find(|(_, due)| !due.is_empty())?;
        due.retain(|(at, _)| !view.is_merging(at.slot));
        if due.iter().any(|(at, _)| Some(at.slot) > last_slot) {
            due.retain(|(at, _)| Some(at.slot) > last_slot);
        }
        let route = |(at, target): (RowRef, DriveNumber)| {
            (
                at.slot,
                Route {
                    position: at.position,
                    target,
                    fence: at.fence,
                },
            )
        };
        Some((
            mover,
            kind,
            due.into_iter()
                .take(SLOTS_PER_TRANSFER)
                .map(route)
                .collect(),
        ))
    }

    async fn mirror(&self, source: DriveNumber, transfer: &mut Transfer) -> Option<Epoch> {
        for round in 0..ROUNDS_MAX {
            self.start_round(Step::Copy, row_refs(transfer), transfer)
                .await?;
            let started = Instant::now();
            // The rounds must catch up with the clients' writes.
            let work = Work::Round(transfer, KEYS_MIN << round);
            self.run_job(JobKind::Relocation, source, work).await;
            if started.elapsed() < SHORT_ROUND {
                break;
            }
        }
        // A drive of the row may have failed since the copy began.
        let ready = Vec::from_iter(
            self.view(&self.cluster_state.view())?
                .0
                .copies(source)
                .map(|(at, _)| at),
        );
        let mut rows = row_refs(transfer);
        rows.retain(|at| ready.contains(at));
        let vacated = self.start_round(Step::Vacate, rows, transfer).await?;
        // Requests are waiting, so this round is neither throttled nor paused.
        transfer.set_concurrency(MOVE_CONCURRENCY_MAX);
        while transfer.step().await {}
        self.save(vacated).await?;
        transfer.finish().await;
        self.propose_step(Step::FinishCopy, row_refs(transfer))
            .await
    }

    async fn merge(&self, source: DriveNumber, transfer: &mut Transfer) -> Option<Epoch> {
        self.start_round(Step::StartMerge(source), row_refs(transfer), transfer)
            .await?;
        let work = Work::Round(transfer, MOVE_CONCURRENCY_MAX);
        self.run_job(JobKind::Heal, source, work).await;
        self.propose_step(Step::FinishMerge, row_refs(transfer))
            .await
    }

    /// Commits a step, and starts a round for the slots in which it has taken effect.
    async fn start_round(
        &self,
        step: Step,
        rows: Vec<RowRef>,
        transfer: &mut Transfer,
    ) -> Option<Epoch> {
        let epoch = self.propose_step(step, rows).await?;
        self.wait_until_enforced(epoch).await?;
        let state = self.cluster_state.view();

        let started = transfer.routes().iter().filter(|(slot, route)| {
            let row = &state.layout.rows[slot.index()];
            let target = match step {
                Step::StartMerge(_) => row.drive_at(route.position),
                _ => row.transfer.and(row.moves.first()).map(|next| next.target),
            };
            row.fence == epoch && target == Some(route.target)
        });
        let slots = started.map(|(slot, _)| *slot).collect();
        transfer.start_round(slots, epoch).await;
        Some(epoch)
    }

    /// Deletes the slots from which a drive has been released.
    pub(super) async fn purge_released(&self, drive: DriveNumber) -> Option<Epoch> {
        let state = self.cluster_state.view();
        let (view, _) = self.view(&state)?;
        let slots = Some(Vec::from_iter(view.releases(drive))).filter(|slots| !slots.is_empty())?;
        let mask = slots.iter().map(|(slot, _)| *slot).collect();
        let namespace = state.layout.namespace;
        self.purge(JobKind::Relocation, &state, drive, namespace, mask)
            .await?;
        self.propose(LayoutChange::Cleaned { drive, slots }).await
    }

    /// Deletes what a drive still has in retired namespaces. The drive itself records that it has done
    /// so, because it may be offline for longer than any change takes.
    pub(super) async fn purge_retired(&self, drive: DriveNumber) -> Option<()> {
        let (state, mover) = (self.cluster_state.view(), self.store.mover());
        if !state.layout.is_confirmed(state.generation)
            || mover.drive_status(drive) == Status::ReadOnly
        {
            return None;
        }
        let mut purged = mover.purged_namespaces(drive).await?;
        for namespace in state.layout.retired_namespaces() {
            if purged.insert(namespace) {
                self.purge(
                    JobKind::Relocation,
                    &state,
                    drive,
                    namespace,
                    SlotMask::all(),
                )
                .await?;
                mover.save_purged_namespaces(drive, &purged).await?;
            }
        }
        drop(state);
        loop {
            sleep(RETIRED_POLL_INTERVAL).await;
            let layout = &self.cluster_state.view().layout;
            if matches!(mover.drive_status(drive), Status::Offline(_))
                || layout
                    .retired_namespaces()
                    .any(|namespace| !purged.contains(&namespace))
            {
                return Some(());
            }
        }
    }

    /// Deletes the slots that an admitted drive does not hold. See [`awaits_purge`].
    pub(super) async fn purge_unassigned(&self, drive: DriveNumber) -> Option<()> {
        let (state, mover) = (self.cluster_state.view(), self.store.mover());
        let is_writable = !matches!(
            mover.drive_status(drive),
            Status::Offline(_) | Status::ReadOnly
        );
        if !is_writable || !awaits_purge(&state, &self.store, drive) {
            return None;
        }
        for (namespace, slots) in state.layout.unassigned_slots(drive, state.generation) {
            self.purge(JobKind::Heal, &state, drive, namespace, slots)
                .await?;
        }
        mover.set_purged_admission(drive, state.admission_epoch(drive));
        Some(())
    }

    /// Deletes slots of a namespace from a drive. The confirmed layout in `state` must not need them.
    async fn purge(
        &self,
        kind: JobKind,
        state: &State,
        drive: DriveNumber,
        namespace: NamespaceId,
        slots: SlotMask,
    ) -> Option<()> {
        let revision = state.layout.revision;
        // The drive must reject requests for these slots from now on, even after a restore.
        self.wait_until_enforced(revision).await?;
        self.save(revision).await?;
        let grants = state.leases.iter().map(|lease| lease.grant_epoch);
        let fence = grants
            .fold(revision, Epoch::max)
            .max(state.membership_epoch());
        let mover = self.store.mover();
        let mut purge = mover.purge(drive, namespace, slots, fence)?;
        let Some(error) = self.run_job(kind, drive, Work::Purge(&mut purge)).await else {
            return Some(());
        };
        tracing::warn!(
            drive = mover.endpoint(drive),
            error,
            "failed to delete data that has moved to other drives; will retry"
        );
        sleep(RETRY_DELAY_MAX).await;
        None
    }

    /// Runs `work` within the budget of background jobs. Returns the error that ended a purge.
    async fn run_job(&self, kind: JobKind, drive: DriveNumber, work: Work<'_>) -> Option<String> {
        let mut error = None;
        let job = DriveJob {
            agent: self,
            drive,
            work,
            error: &mut error,
        };
        self.runner
            .run_alone(kind, &self.store.mover().endpoint(drive), job)
            .await;
        error
    }
}

fn row_refs(transfer: &Transfer) -> Vec<RowRef> {
    let refer = |(slot, route): (&Slot, &Route)| RowRef {
        slot: *slot,
        position: route.position,
        fence: route.fence,
    };
    transfer.routes().iter().map(refer).collect()
}

enum Work<'a> {
    /// A round, and the keys that it may have in flight even on a busy node.
    Round(&'a mut Transfer, u32),
    Purge(&'a mut Purge),
}

struct DriveJob<'a> {
    agent: &'a Agent,
    drive: DriveNumber,
    work: Work<'a>,
    error: &'a mut Option<String>,
}

impl Job for DriveJob<'_> {
    async fn wait_for_work(&mut self, _: &Progress) -> Result<(), JobError> {
        Ok(())
    }

    async fn step(&mut self, progress: &Progress) -> Result<runner::Step, JobError> {
        let has_more = match &mut self.work {
            Work::Round(transfer, keys_min) => {
                transfer.set_concurrency(self.agent.runner.move_concurrency().max(*keys_min));
                let before = transfer.keys();
                let has_more = transfer.step().await;
                progress.advance(transfer.keys() - before);
                if let Some(error) = transfer.take_error() {
                    self.agent.log_failure(self.drive, &error);
                    progress.record_errors(1, error);
                }
                has_more
            }
            Work::Purge(purge) => {
                let before = purge.keys();
                let result = purge.step().await;
                progress.advance(purge.keys() - before);
                result.unwrap_or_else(|error| {
                    progress.record_errors(1, &error);
                    *self.error = Some(error.to_string());
                    false
                })
            }
        };
        Ok(if has_more {
            runner::Step::Continue
        } else {
            runner::Step::Exit
        })
    }

    /// What the targets have received is the checkpoint.
    async fn checkpoint(&mut self, _: &Progress) -> Result<(), JobError> {
        Ok(())
    }
}
