//! Tracks the progress, rate and last error of a job.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use admin_types::jobs::{JobCounters, JobFailure, JobState, JobStatus};
use parking_lot::Mutex;
use store::PartitionId;
use tokio::time::Instant;
use types::BucketId;

/// The rate covers between one and two such periods.
const RATE_PERIOD: Duration = Duration::from_secs(30);
/// The checkpoint interval is the pass's running time divided by this, within the limits below.
const CHECKPOINT_DIVISOR: u32 = 20;
const CHECKPOINT_INTERVAL_MIN: Duration = Duration::from_secs(1);
const CHECKPOINT_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// What a pass visits. It is converted to a number only for a report.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Extent {
    /// No estimate is possible.
    #[default]
    Unknown,
    /// This many items, which were counted.
    Items(u64),
    /// The record keys of the slots that this node leases.
    LeasedKeys,
    /// All record keys in the partition with this ID.
    SetKeys(PartitionId),
    /// The record keys of this node's rebuilding positions.
    RebuildKeys,
    /// All record keys.
    AllKeys,
    /// The current objects in one bucket, or in all.
    Objects(Option<BucketId>),
    /// The versions in one bucket, or in all.
    Versions(Option<BucketId>),
    /// One erasure set's share of the versions of some buckets.
    SetVersions {
        /// The buckets, each once for every set in which it is scanned.
        buckets: Vec<BucketId>,
        /// The number of versions that the pass has removed from them.
        removed: u64,
    },
}

/// Receives the progress of one job.
#[derive(Default)]
pub struct Progress {
    pub(super) target: String,
    /// Shared by all jobs of the kind.
    counters: Arc<Mutex<JobCounters>>,
    state: Mutex<ProgressState>,
}

#[derive(Clone, Default)]
struct ProgressState {
    pass: Option<Pass>,
    done: u64,
    extent: Extent,
    waiting_for: Option<&'static str>,
    /// When the job got its work, or last visited an item. `None` while it is idle.
    last_advance: Option<Instant>,
    is_retrying: bool,
    has_deferred_retry: bool,
    is_finished: bool,
    last_error: Option<(Instant, String)>,
}

#[derive(Clone)]
struct Pass {
    started: Instant,
    last_checkpoint: Instant,
    /// The starts of the previous and current rate period, each with the items visited since.
    periods: [(Instant, u64); 2],
}

impl Progress {
    pub(super) fn new(target: &str, counters: &Arc<Mutex<JobCounters>>) -> Self {
        Self {
            target: target.to_owned(),
            counters: Arc::clone(counters),
            state: Mutex::default(),
        }
    }

    /// Describes the pass, of which `done` items were already visited.
    pub fn set(&self, done: u64, extent: Extent) {
        let mut state = self.state.lock();
        state.done = done;
        state.extent = extent;
    }

    /// Counts visited items, whether they succeeded or failed.
    pub fn advance(&self, items: u64) {
        self.counters.lock().items += items;
        let mut state = self.state.lock();
        state.done += items;
        if items > 0 && state.pass.is_some() {
            state.last_advance = Some(Instant::now());
        }
        if let Some(Pass {
            periods: [previous, current],
            ..
        }) = &mut state.pass
        {
            previous.1 += items;
            current.1 += items;
            if current.0.elapsed() >= RATE_PERIOD {
                *previous = std::mem::replace(current, (Instant::now(), 0));
            }
        }
    }

    /// Returns the number of items visited in the pass.
    pub fn done(&self) -> u64 {
        self.state.lock().done
    }

    /// Reports that the job has visited all of its items. Call it before [`Step::Exit`](super::Step).
    pub fn set_finished(&self) {
        self.state.lock().is_finished = true;
    }

    pub(super) fn is_finished(&self) -> bool {
        self.state.lock().is_finished
    }

    /// Returns whether the job has finished, or has an error to show.
    pub(super) fn has_outcome(&self) -> bool {
        let state = self.state.lock();
        state.is_finished || state.last_error.is_some()
    }

    /// Returns whether a pass has started and not finished.
    pub fn is_in_pass(&self) -> bool {
        self.state.lock().pass.is_some()
    }

    /// Reports what the job needs before its next step, as a noun phrase.
    pub fn set_waiting(&self, waiting_for: &'static str) {
        let mut state = self.state.lock();
        state.waiting_for = Some(waiting_for);
        state.last_advance.get_or_insert_with(Instant::now);
    }

    /// Reports whether a part of the work has failed, and was deferred so that the rest can proceed.
    pub(crate) fn set_deferred_retry(&self, has_deferred_retry: bool) {
        self.state.lock().has_deferred_retry = has_deferred_retry;
    }

    /// Counts failed items that do not interrupt the pass. Does nothing for a `count` of 0.
    pub fn record_errors(&self, count: u64, last: impl Display) {
        if count > 0 {
            self.counters.lock().errors += count;
            self.state.lock().last_error = Some((Instant::now(), last.to_string()));
        }
    }

    /// Shows the job as retrying. Returns whether the error is the first since a successful step.
    pub fn record_step_error(&self, error: impl Display) -> bool {
        self.record_errors(1, error);
        !std::mem::replace(&mut self.state.lock().is_retrying, true)
    }

    pub(super) fn record_step(&self, duration: Duration, is_ok: bool) {
        self.counters.lock().busy_seconds += duration.as_secs_f64();
        self.state.lock().is_retrying &= !is_ok;
    }

    /// Ends any waiting, and starts a pass unless one is running.
    pub(super) fn start_pass(&self) {
        let now = Instant::now();
        let mut state = self.state.lock();
        state.waiting_for = None;
        state.last_advance.get_or_insert(now);
        state.pass.get_or_insert(Pass {
            started: now,
            last_checkpoint: now,
            periods: [(now, 0); 2],
        });
    }

    /// Makes the job idle.
    pub(crate) fn finish_pass(&self) {
        let mut state = self.state.lock();
        state.pass = None;
        state.last_advance = None;
        state.extent = Extent::Unknown;
        state.waiting_for = None;
        state.is_retrying = false;
    }

    pub(super) fn reset_rate(&self) {
        let mut state = self.state.lock();
        state.last_advance = Some(Instant::now());
        if let Some(pass) = &mut state.pass {
            pass.periods = [(Instant::now(), 0); 2];
        }
    }

    /// Returns whether a checkpoint is due, and if so starts the next interval.
    pub(super) fn take_checkpoint_due(&self) -> bool {
        let mut state = self.state.lock();
        let Some(pass) = &mut state.pass else {
            return false;
        };
        let interval = (pass.started.elapsed() / CHECKPOINT_DIVISOR)
            .clamp(CHECKPOINT_INTERVAL_MIN, CHECKPOINT_INTERVAL_MAX);
        let is_due = pass.last_checkpoint.elapsed() >= interval;
        if is_due {
            pass.last_checkpoint = Instant::now();
        }
        is_due
    }

    pub(super) fn status(
        &self,
        is_paused: bool,
        estimate: &dyn Fn(&Extent) -> Option<u64>,
    ) -> JobStatus {
        let current = self.state.lock().clone();
        let is_retrying = current.is_retrying || current.has_deferred_retry;
        let (state, rate) = match current.pass {
            _ if is_paused => (JobState::Paused, 0.0),
            _ if is_retrying => (JobState::Retrying, 0.0),
            _ if current.waiting_for.is_some() => (JobState::Waiting, 0.0),
            Some(Pass {
                periods: [(since, items), _],
                ..
            }) => (
                JobState::Running,
                items as f64 / since.elapsed().as_secs_f64().max(1.0),
            ),
            None => (JobState::Idle, 0.0),
        };
        let has_work = current.pass.is_some() || current.waiting_for.is_some() || is_retrying;
        let is_finished = current.is_finished && !has_work;
        let total = match current.extent {
            _ if is_finished => Some(current.done),
            Extent::Items(items) => Some(items),
            _ => estimate(&current.extent),
        };
        // An estimate that the pass has exceeded would show it as finished.
        let total = total.filter(|total| *total >= current.done);
        let is_counted = is_finished || matches!(current.extent, Extent::Items(_));
        let remaining = total
            .filter(|_| rate > 0.0)
            .map(|total| total - current.done);
        JobStatus {
            target: self.target.clone(),
            state,
            has_work,
            waiting_for: current.waiting_for.map(str::to_owned),
            done: current.done,
            total,
            is_total_exact: is_counted && total.is_some(),
            is_finished,
            rate,
            eta_seconds: remaining.map(|items| (items as f64 / rate).ceil() as u64),
            stalled_seconds: current
                .last_advance
                .map_or(0, |time| time.elapsed().as_secs()),
            last_error: current.last_error.map(|(time, message)| JobFailure {
                message,
                age_seconds: time.elapsed().as_secs(),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stall_time_grows_only_while_there_is_work_and_no_progress() {
        let progress = Progress::default();
        let stalled_after_a_minute = async || {
            tokio::time::advance(Duration::from_secs(60)).await;
            progress.status(false, &|_| None).stalled_seconds
        };
        assert_eq!(stalled_after_a_minute().await, 0);
        progress.set_waiting("a drive");
        assert_eq!(stalled_after_a_minute().await, 60);
        progress.start_pass();
        progress.advance(0);
        assert_eq!(stalled_after_a_minute().await, 120);
        progress.advance(1);
        assert_eq!(stalled_after_a_minute().await, 60);
        progress.finish_pass();
        assert_eq!(stalled_after_a_minute().await, 0);
    }
}
