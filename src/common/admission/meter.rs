//! Measures the load of users and buckets, and applies their rate limits.

mod rate;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use admin_types::tenants::{Activity, CallerClass, RateLimit, RateLimits, Scope, Subject};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use self::rate::Rate;
use crate::turns::{TurnQueue, WINDOW_PER_TURN};

/// A limited transfer reserves this many seconds of bandwidth at a time.
const QUANTUM_SECS: f64 = 0.02;
/// New requests are rejected while running ones have reserved the bandwidth for this long.
const BACKLOG_MAX: Duration = Duration::from_secs(2);
/// How long a subject is reported after its last request.
const IDLE_METER_TTL: Duration = Duration::from_secs(30);
/// How long a node claims a part of a limit after the subject's last request.
const CLAIM_TTL: Duration = Duration::from_secs(3);
/// From this many requests per second, a user of another node competes for the drives.
const COMPETING_RATE_MIN: f64 = 1.0;
/// For ranking, this many bytes count as much as one request.
const BYTES_PER_REQUEST: f64 = 65_536.0;

/// The load and limit of one subject on this node. Each active request holds one reference.
#[derive(Debug)]
pub(crate) struct Meter {
    pub(crate) turns: TurnQueue,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    requests: Rate,
    bandwidth: Rate,
    rejected: Rate,
    last_used: Instant,
}

impl State {
    fn refill(&mut self) {
        let now = Instant::now();
        let elapsed = now - std::mem::replace(&mut self.last_used, now);
        self.requests.refill(elapsed);
        self.bandwidth.refill(elapsed);
    }

    fn set_limit(&mut self, limit: RateLimit) {
        self.requests.set_limit(limit.requests);
        self.bandwidth.set_limit(limit.bandwidth);
    }

    fn limit(&self) -> RateLimit {
        RateLimit {
            requests: self.requests.limit,
            bandwidth: self.bandwidth.limit,
        }
    }
}

impl Meter {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            turns: TurnQueue::default(),
            state: Mutex::new(State {
                requests: Rate::default(),
                bandwidth: Rate::default(),
                rejected: Rate::default(),
                last_used: Instant::now(),
            }),
        })
    }

    /// Counts a request if the limits allow it.
    pub(crate) fn try_admit(&self) -> bool {
        let mut state = self.state.lock();
        state.refill();
        let is_allowed =
            state.requests.delay(1.0).is_zero() && state.bandwidth.delay(0.0) <= BACKLOG_MAX;
        if is_allowed {
            state.requests.spend(1.0);
        }
        is_allowed
    }

    pub(crate) fn record_rejection(&self) {
        self.state.lock().rejected.spend(1.0);
    }

    /// Counts bytes, and waits as long as the limit requires. Concurrent transfers alternate.
    async fn transfer(&self, mut bytes: f64) {
        while bytes > 0.0 {
            let delay = {
                let mut state = self.state.lock();
                state.refill();
                let share = state.bandwidth.share();
                let quantum = share.map_or(bytes, |share| bytes.min(share * QUANTUM_SECS));
                bytes -= quantum;
                state.bandwidth.spend(quantum);
                state.bandwidth.delay(0.0)
            };
            if !delay.is_zero() {
                sleep(delay).await;
            }
        }
    }
}

/// The meters that one request is charged to.
#[derive(Debug)]
pub struct Traffic {
    pub(crate) user: Arc<Meter>,
    pub(crate) bucket: OnceLock<Arc<Meter>>,
    /// Set when the request starts or transfers data, unlike when it only wakes up for a timer.
    pub(crate) has_progressed: AtomicBool,
    /// Counts the request among those of all accounts.
    pub(crate) _node_count: Arc<()>,
}

impl Traffic {
    /// Returns how many requests of this account are running or waiting.
    pub(crate) fn active_requests(&self) -> usize {
        active_requests(&self.user)
    }

    fn meters(&self) -> impl Iterator<Item = &Arc<Meter>> {
        [&self.user].into_iter().chain(self.bucket.get())
    }

    /// Counts bytes if no bandwidth limit applies. Otherwise the caller must use
    /// [`Self::transfer`].
    pub fn try_transfer(&self, bytes: usize) -> bool {
        self.has_progressed.store(true, Ordering::Relaxed);
        if self
            .meters()
            .any(|meter| meter.state.lock().bandwidth.limit.is_some())
        {
            return false;
        }
        for meter in self.meters() {
            meter.state.lock().bandwidth.spend(bytes as f64);
        }
        true
    }

    /// Counts bytes, and waits until the bandwidth limits allow them.
    pub async fn transfer(&self, bytes: usize) {
        for meter in self.meters() {
            meter.transfer(bytes as f64).await;
        }
    }
}

fn active_requests(meter: &Arc<Meter>) -> usize {
    Arc::strong_count(meter) - 1
}

/// The meters of the users and buckets that this node has served recently.
#[derive(Debug, Default)]
pub struct Meters {
    by_subject: Mutex<BTreeMap<Subject, Arc<Meter>>>,
    has_remote_contention: AtomicBool,
}

impl Meters {
    pub(crate) fn get(&self, subject: Subject, limits: &RateLimits) -> Arc<Meter> {
        let limit = subject.limit_in(limits);
        let meter = Arc::clone(
            self.by_subject
                .lock()
                .entry(subject)
                .or_insert_with(Meter::new),
        );
        meter.state.lock().set_limit(limit);
        meter
    }

    /// Updates the rates, applies `limits` to running transfers, and removes idle meters. Call it
    /// about once a second, with the time since the last call.
    pub fn sample(&self, elapsed: Duration, limits: &RateLimits) {
        self.by_subject.lock().retain(|subject, meter| {
            let state = &mut *meter.state.lock();
            state.set_limit(subject.limit_in(limits));
            for rate in [
                &mut state.requests,
                &mut state.bandwidth,
                &mut state.rejected,
            ] {
                rate.sample(elapsed);
            }
            active_requests(meter) > 0 || state.last_used.elapsed() < IDLE_METER_TTL
        });
    }

    /// Returns the load of all users, or of all buckets.
    pub fn activity(&self, scope: Scope) -> Vec<Activity> {
        self.report(|subject, _| subject.scope == scope, |rate| rate.average)
    }

    /// Returns this node's use of rate limits, for [`Self::set_peer_claims`] on the other nodes.
    pub fn claims(&self) -> Vec<Activity> {
        let is_claimed = |_: &Subject, state: &State| {
            state.limit() != RateLimit::default() && state.last_used.elapsed() < CLAIM_TTL
        };
        self.report(is_claimed, Rate::recent)
    }

    /// Divides each limit between this node and the others that use it.
    pub fn set_peer_claims(&self, claims: &[Activity]) {
        let mut by_subject = BTreeMap::<&Subject, (Vec<f64>, Vec<f64>)>::new();
        for claim in claims {
            let (requests, bandwidth) = by_subject.entry(&claim.subject).or_default();
            requests.push(claim.requests.max(0.0));
            bandwidth.push(claim.bandwidth.max(0.0));
        }
        for (subject, meter) in self.by_subject.lock().iter() {
            let (requests, bandwidth) = by_subject.remove(subject).unwrap_or_default();
            let mut state = meter.state.lock();
            state.requests.peers = requests;
            state.bandwidth.peers = bandwidth;
        }
    }

    /// Returns the users with more active requests than their window holds.
    pub fn heavy_users(&self) -> Vec<Subject> {
        let meters = self.by_subject.lock();
        let heavy = meters.iter().filter(|(subject, meter)| {
            subject.scope == Scope::User
                && active_requests(meter) > meter.turns.capacity * WINDOW_PER_TURN
        });
        heavy.map(|(subject, _)| subject.clone()).collect()
    }

    /// Applies the windows while a heavy user of this node competes with a user of another node.
    pub fn set_peer_activity(&self, activity: &[Activity]) {
        let heavy = self.heavy_users();
        let competes = |other: &Activity| {
            // A trickle of denied anonymous requests must not restrict a user.
            let may_be_denied = other.subject.class == CallerClass::Anonymous
                && other.bandwidth < BYTES_PER_REQUEST;
            other.requests + other.bandwidth / BYTES_PER_REQUEST >= COMPETING_RATE_MIN
                && !may_be_denied
                && heavy.iter().any(|user| *user != other.subject)
        };
        self.has_remote_contention
            .store(activity.iter().any(competes), Ordering::Relaxed);
    }

    pub(crate) fn has_remote_contention(&self) -> bool {
        self.has_remote_contention.load(Ordering::Relaxed)
    }

    fn report(
        &self,
        is_selected: impl Fn(&Subject, &State) -> bool,
        value: fn(&Rate) -> f64,
    ) -> Vec<Activity> {
        let meters = self.by_subject.lock();
        let selected = meters.iter().filter_map(|(subject, meter)| {
            let state = meter.state.lock();
            is_selected(subject, &state).then(|| Activity {
                subject: subject.clone(),
                requests: value(&state.requests),
                bandwidth: value(&state.bandwidth),
                rejected: value(&state.rejected),
                active: active_requests(meter) as u64,
                limit: state.limit(),
            })
        });
        selected.collect()
    }
}

/// Sums the entries of each subject, and returns the `count` busiest, in descending order.
pub fn busiest(mut entries: Vec<Activity>, count: usize) -> Vec<Activity> {
    entries.sort_by(|left, right| left.subject.cmp(&right.subject));
    entries.dedup_by(|entry, sum| {
        let is_same = entry.subject == sum.subject;
        if is_same {
            sum.requests += entry.requests;
            sum.bandwidth += entry.bandwidth;
            sum.rejected += entry.rejected;
            sum.active = sum.active.saturating_add(entry.active);
        }
        is_same
    });
    let load = |entry: &Activity| {
        entry.requests + entry.rejected + entry.bandwidth / BYTES_PER_REQUEST + entry.active as f64
    };
    entries.sort_by(|left, right| load(right).total_cmp(&load(left)));
    entries.truncate(count);
    entries
}
