//! Decides whose job a drive runs next. This module has no threads and no clock.
//!
//! Each moment is divided among the jobs that are running, by the mean *cost* of their owners' jobs:
//! the time from the previous completion on the drive to their own. That is the service time on a
//! disk that serves one request at a time, and the same for all on one that serves them in parallel.
//! An owner that is charged more than its share accumulates *debt*, and a free thread serves the
//! owner with the least.
//!
//! That is not enough on a hard disk, where a job also waits for all that are already running. While
//! a user's jobs are slow, owners with more debt therefore get fewer threads, and background work
//! in debt gets none.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use support::IoOwner;

/// The part of the time that background work gets while users need the drive.
const BACKGROUND_SHARE: f64 = 0.2;
/// Background work that has waited this long is served first. It may hold a key's lock, and must
/// not time out.
pub const BACKGROUND_WAIT_MAX: Duration = Duration::from_secs(1);
/// The most debt of one owner, in seconds. It exceeds the time of the longest ordinary job.
const DEBT_MAX: f64 = 0.25;
/// The mean duration from which a user's jobs are slow. An SSD reaches it only when saturated.
const SLOW_JOB: Duration = Duration::from_millis(5);
/// The weight of the latest job in a mean is one in this many.
const MEAN_JOBS: u32 = 8;
/// How long a user with slow jobs counts as active after the last one.
const ACTIVE_TTL: Duration = Duration::from_millis(250);
/// An owner that yields may use the threads of a lane divided by this, and at least one.
const YIELDING_THREADS_DIVISOR: usize = 4;
/// The most owners that are told apart. Further ones share an entry with another user.
const OWNERS_MAX: usize = 64;
/// The index of the entry for background work.
const BACKGROUND: usize = 0;
/// The capacity that an empty queue keeps.
const IDLE_CAPACITY: usize = 16;

/// Selects one of a drive's thread pools: the readers, or the writers of staged shard files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lane {
    Read,
    Stage,
}

/// The time that one class of work has spent on a drive since it was opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct IoTime {
    /// Time in which it used the drive. Concurrent jobs divide that time.
    pub busy: Duration,
    /// The sum of the times for which its jobs waited for a thread.
    pub waiting: Duration,
}

/// Work that is being charged until it is passed to [`FairQueue::finish`].
pub(super) struct Running {
    owner: usize,
    /// `None` for a batch of the log.
    lane: Option<Lane>,
    started: Instant,
}

struct Owner<J> {
    id: IoOwner,
    /// The seconds that it has used beyond its share.
    debt: f64,
    /// By lane, its jobs and when they were queued.
    waiting: [VecDeque<(J, Instant)>; 2],
    /// By lane, the threads that it occupies.
    threads: [usize; 2],
    /// Its running jobs, and its batch of the log.
    running: u32,
    /// The number of the job that it last started.
    last_turn: u64,
    mean_duration: Duration,
    /// `None` until a job has ended.
    mean_cost: Option<Duration>,
    last_end: Instant,
}

impl<J> Owner<J> {
    fn new(id: IoOwner, now: Instant) -> Self {
        Self {
            id,
            debt: 0.0,
            waiting: Default::default(),
            threads: [0; 2],
            running: 0,
            last_turn: 0,
            mean_duration: Duration::ZERO,
            mean_cost: None,
            last_end: now,
        }
    }

    /// Returns the weight by which its running jobs are charged.
    fn weight(&self) -> f64 {
        let cost = self.mean_cost.unwrap_or_default();
        cost.max(Duration::from_nanos(1)).as_secs_f64() * f64::from(self.running)
    }

    fn has_jobs(&self) -> bool {
        self.running > 0 || self.waiting.iter().any(|jobs| !jobs.is_empty())
    }

    /// Returns whether this is a user whose jobs are slow, and that has had one within `period`.
    fn is_delayed(&self, now: Instant, period: Duration) -> bool {
        !self.id.is_background()
            && self.mean_duration >= SLOW_JOB
            && (self.has_jobs() || now < self.last_end + period)
    }

    fn is_active(&self, now: Instant) -> bool {
        self.has_jobs() || self.is_delayed(now, ACTIVE_TTL)
    }
}

/// The waiting and running jobs of one drive. Those of one owner and lane start in order.
pub(super) struct FairQueue<J> {
    /// An inactive user's entry is reused for the next new one.
    owners: Vec<Owner<J>>,
    /// By lane, the number of waiting jobs.
    waiting: [usize; 2],
    turns: u64,
    charged_until: Instant,
    last_end: Instant,
    /// Of users, and of background work.
    times: [IoTime; 2],
}

impl<J> FairQueue<J> {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            owners: vec![Owner::new(IoOwner::BACKGROUND, now)],
            waiting: [0; 2],
            turns: 0,
            charged_until: now,
            last_end: now,
            times: Default::default(),
        }
    }

    /// Returns the number of jobs that wait in `lane`.
    pub(super) fn waiting(&self, lane: Lane) -> usize {
        self.waiting[lane as usize]
    }

    /// Returns the times of users and of background work.
    pub(super) fn times(&mut self, now: Instant) -> [IoTime; 2] {
        self.charge(now);
        self.times
    }

    pub(super) fn push(&mut self, id: IoOwner, lane: Lane, job: J, now: Instant) {
        self.charge(now);
        let owner = self.entry(id, now);
        self.owners[owner].waiting[lane as usize].push_back((job, now));
        self.waiting[lane as usize] += 1;
    }

    /// Starts the next job of a lane that has `threads` threads.
    ///
    /// If it returns `None` although jobs are waiting, the passing of time can release them.
    pub(super) fn pop(&mut self, lane: Lane, threads: usize, now: Instant) -> Option<(J, Running)> {
        let at = lane as usize;
        if self.waiting[at] == 0 {
            return None;
        }
        self.charge(now);
        let oldest = self.owners[BACKGROUND].waiting[at].front();
        let index = if oldest.is_some_and(|(_, since)| now - *since >= BACKGROUND_WAIT_MAX) {
            BACKGROUND
        } else {
            self.select(at, threads, now)?
        };
        let owner = &mut self.owners[index];
        let (job, since) = owner.waiting[at].pop_front()?;
        if owner.waiting[at].is_empty() {
            owner.waiting[at].shrink_to(IDLE_CAPACITY);
        }
        self.waiting[at] -= 1;
        self.turns += 1;
        owner.last_turn = self.turns;
        owner.threads[at] += 1;
        self.times[usize::from(index == BACKGROUND)].waiting += now - since;
        Some((job, self.start(index, Some(lane), now)))
    }

    /// Records that a batch of the log has started, which contains writes of `id`.
    pub(super) fn start_batch(&mut self, id: IoOwner, now: Instant) -> Running {
        self.charge(now);
        let owner = self.entry(id, now);
        self.start(owner, None, now)
    }

    pub(super) fn finish(&mut self, running: Running, now: Instant) {
        self.charge(now);
        let owner = &mut self.owners[running.owner];
        owner.running -= 1;
        if let Some(lane) = running.lane {
            owner.threads[lane as usize] -= 1;
        }
        let update = |mean: Duration, latest| (mean * (MEAN_JOBS - 1) + latest) / MEAN_JOBS;
        let duration = (now - running.started).min(ACTIVE_TTL);
        let cost = duration.min(now - self.last_end);
        owner.mean_duration = update(owner.mean_duration, duration);
        owner.mean_cost = Some(owner.mean_cost.map_or(cost, |mean| update(mean, cost)));
        (owner.last_end, self.last_end) = (now, now);
    }

    fn start(&mut self, owner: usize, lane: Option<Lane>, started: Instant) -> Running {
        self.owners[owner].running += 1;
        Running {
            owner,
            lane,
            started,
        }
    }

    /// Returns the owner with the least debt among those that may start a job in the lane.
    fn select(&self, lane: usize, threads: usize, now: Instant) -> Option<usize> {
        let delayed = || (self.owners.iter()).filter(|user| user.is_delayed(now, ACTIVE_TTL));
        // The node's own work must not restrict the only user of a drive.
        let accounts = delayed().filter(|user| user.id != IoOwner::NODE);
        let least_debt = accounts.fold(f64::INFINITY, |least, user| least.min(user.debt));
        let may_start = |owner: &Owner<J>| {
            let has_few_threads = owner.threads[lane] < (threads / YIELDING_THREADS_DIVISOR).max(1);
            if !owner.id.is_background() {
                return has_few_threads || owner.debt <= least_debt;
            }
            // A sequential client's next request probably follows within the time that one takes.
            let is_waiting = |user: &Owner<J>| user.is_delayed(now, user.mean_duration);
            delayed().next().is_none()
                || has_few_threads && (owner.debt == 0.0 || !delayed().any(is_waiting))
        };
        let candidates = (self.owners.iter().enumerate())
            .filter(|(_, owner)| !owner.waiting[lane].is_empty() && may_start(owner));
        let tie_breaker = |owner: &Owner<J>| (owner.threads[lane], owner.last_turn);
        let next = candidates.min_by(|(_, one), (_, other)| {
            (one.debt.total_cmp(&other.debt)).then(tie_breaker(one).cmp(&tie_breaker(other)))
        });
        next.map(|(index, _)| index)
    }

    /// Returns the index of the entry for `id`.
    fn entry(&mut self, id: IoOwner, now: Instant) -> usize {
        if let Some(index) = self.owners.iter().position(|owner| owner.id == id) {
            return index;
        }
        let mut users = BACKGROUND + 1..self.owners.len();
        if let Some(index) = users.find(|index| !self.owners[*index].is_active(now)) {
            self.owners[index] = Owner::new(id, now);
            index
        } else if self.owners.len() < OWNERS_MAX {
            self.owners.push(Owner::new(id, now));
            self.owners.len() - 1
        } else {
            BACKGROUND + 1 + (id.as_u64() % (OWNERS_MAX as u64 - 1)) as usize
        }
    }

    /// Charges the time since the last call, and credits each owner with its share of it.
    fn charge(&mut self, now: Instant) {
        let elapsed = now - std::mem::replace(&mut self.charged_until, now);
        let weights: f64 = self.owners.iter().map(Owner::weight).sum();
        let users = self.owners[BACKGROUND + 1..].iter();
        let users = users.filter(|user| user.is_active(now)).count();
        let has_background = self.owners[BACKGROUND].has_jobs();
        let is_contended = users + usize::from(has_background) > 1;
        let user_share = (1.0 - BACKGROUND_SHARE * f64::from(has_background)) / users.max(1) as f64;
        for (index, owner) in self.owners.iter_mut().enumerate() {
            let used = match owner.running {
                0 => Duration::ZERO,
                _ => elapsed.mul_f64(owner.weight() / weights),
            };
            self.times[usize::from(index == BACKGROUND)].busy += used;
            // Background work keeps its debt between two of its jobs.
            let (share, keeps_debt) = match index {
                BACKGROUND => (BACKGROUND_SHARE, users > 0),
                _ => (user_share, is_contended),
            };
            let debt = owner.debt + used.as_secs_f64() - share * elapsed.as_secs_f64();
            owner.debt = debt.clamp(0.0, if keeps_debt { DEBT_MAX } else { 0.0 });
        }
    }
}
