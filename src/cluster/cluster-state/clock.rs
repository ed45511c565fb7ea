//! Cluster time: the median of the nodes' wall clocks (decision 0074).
//!
//! Every clock is held as its offset from the local monotonic clock. A jump of the local wall clock
//! therefore has no effect, even before the next comparison with the peers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use tokio::time::Instant;
use types::{NodeId, Timestamp};

/// A local clock this close to cluster time is used as it is, because the comparison over the
/// network is less precise than NTP.
const LOCAL_TOLERANCE_MS: u64 = 2_000;
/// Clocks agree if they differ by no more than the tolerance of a request signature.
pub const CLOCK_SKEW_MAX: Duration = Duration::from_millis(auth::CLOCK_SKEW_MAX_MS);
/// How long a peer's reading counts.
const READING_TTL: Duration = Duration::from_secs(10);
/// The offset before the first reading of a peer's clock.
const NO_OFFSET: i64 = i64::MIN;

/// Reads a node's own wall clock.
pub type WallClock = Arc<dyn Fn() -> Timestamp + Send + Sync>;

/// Returns the wall clock of the operating system.
pub fn system_clock() -> WallClock {
    Arc::new(|| SystemTime::now().into())
}

/// A peer's clocks, as offsets in milliseconds.
#[derive(Clone, Copy)]
struct Reading {
    wall: i64,
    /// Its cluster time, if that is confirmed.
    cluster: Option<i64>,
    taken_at: Instant,
}

#[derive(Default)]
struct Readings {
    by_node: BTreeMap<NodeId, Reading>,
    /// Whether cluster time has been backed by a majority of the compared clocks.
    is_confirmed: bool,
}

impl Readings {
    fn recent(&self) -> impl Iterator<Item = &Reading> {
        let readings = self.by_node.values();
        readings.filter(|reading| reading.taken_at.elapsed() < READING_TTL)
    }

    /// Returns `local` and the wall clocks of the peers, earliest first.
    fn sorted_with(&self, local: i64) -> Vec<i64> {
        let mut clocks = Vec::from_iter(self.recent().map(|reading| reading.wall).chain([local]));
        clocks.sort_unstable();
        clocks
    }
}

/// The source of every stored time, and of the time for expiry, retention and authentication.
pub struct ClusterTime {
    wall_clock: WallClock,
    origin: Instant,
    /// The number of nodes that should be running.
    nodes: AtomicUsize,
    /// Cluster time at `origin`, in Unix milliseconds.
    offset: AtomicI64,
    readings: Mutex<Readings>,
}

impl ClusterTime {
    pub(crate) fn new(wall_clock: WallClock, nodes: usize) -> Self {
        Self {
            offset: AtomicI64::new(NO_OFFSET),
            wall_clock,
            origin: Instant::now(),
            nodes: nodes.into(),
            readings: Mutex::default(),
        }
    }

    pub(crate) fn set_node_count(&self, nodes: usize) {
        self.nodes.store(nodes, Ordering::Relaxed);
    }

    /// Returns cluster time. It can step in either direction, so it must not order events.
    pub fn now(&self) -> Timestamp {
        self.correct(self.local_now())
    }

    /// Returns a time that the clocks of more than half of all nodes have reached, or `None` if too
    /// few respond. Irreversible actions, such as expiry, use this time.
    pub fn majority_time(&self) -> Option<Timestamp> {
        let local = self.offset_of(self.local_now(), Instant::now());
        let clocks = self.readings.lock().sorted_with(local);
        let reached = clocks
            .into_iter()
            .nth_back(self.nodes.load(Ordering::Relaxed) / 2)?;
        Some(self.time_at(reached).min(self.now()))
    }

    /// Returns how many milliseconds the local clock is ahead of cluster time; negative if behind.
    pub fn skew_ms(&self) -> i64 {
        let local = self.local_now();
        signed(local.as_millis()) - signed(self.correct(local).as_millis())
    }

    pub(crate) fn local_now(&self) -> Timestamp {
        (self.wall_clock)()
    }

    /// Returns cluster time if a starting peer may adopt it.
    pub(crate) fn confirmed_now(&self) -> Option<Timestamp> {
        self.readings.lock().is_confirmed.then(|| self.now())
    }

    /// Records the wall clock and confirmed cluster time that `node` had at `taken_at`.
    pub(crate) fn observe(
        &self,
        node: NodeId,
        wall: Timestamp,
        cluster: Option<Timestamp>,
        taken_at: Instant,
    ) {
        let reading = Reading {
            wall: self.offset_of(wall, taken_at),
            cluster: cluster.map(|time| self.offset_of(time, taken_at)),
            taken_at,
        };
        let mut readings = self.readings.lock();
        readings.by_node.insert(node, reading);
        let clocks = readings.sorted_with(self.offset_of(self.local_now(), Instant::now()));
        let previous = if readings.is_confirmed {
            if 2 * clocks.len() < self.nodes.load(Ordering::Relaxed) {
                return;
            }
            Some(self.offset.load(Ordering::Relaxed))
        } else {
            readings
                .recent()
                .filter_map(|reading| reading.cluster)
                .max()
        };
        // Without a history, the later time wins a tie: a date that is too early expires objects.
        let offset = median_nearest_to(&clocks, previous.unwrap_or(i64::MAX));
        let agrees = |clock: &&i64| Duration::from_millis(clock.abs_diff(offset)) <= CLOCK_SKEW_MAX;
        readings.is_confirmed =
            previous.is_some() || 2 * clocks.iter().filter(agrees).count() > clocks.len();
        self.offset.store(offset, Ordering::Relaxed);
    }

    fn correct(&self, local: Timestamp) -> Timestamp {
        let cluster = match self.offset.load(Ordering::Relaxed) {
            NO_OFFSET => return local,
            offset => self.time_at(offset),
        };
        if local.as_millis().abs_diff(cluster.as_millis()) <= LOCAL_TOLERANCE_MS {
            local
        } else {
            cluster
        }
    }

    fn offset_of(&self, time: Timestamp, at: Instant) -> i64 {
        signed(time.as_millis()) - signed(at.duration_since(self.origin).as_millis())
    }

    fn time_at(&self, offset: i64) -> Timestamp {
        let millis = offset.saturating_add(signed(self.origin.elapsed().as_millis()));
        Timestamp::from_millis(u64::try_from(millis).unwrap_or(0))
    }
}

fn signed(millis: impl TryInto<i64>) -> i64 {
    millis.try_into().unwrap_or(i64::MAX)
}

/// Returns the median of a sorted, non-empty list. If the length is even, any value between the two
/// middle ones is a median, so a clock that jumps loses against one that does not.
fn median_nearest_to(sorted: &[i64], preferred: i64) -> i64 {
    preferred.clamp(sorted[(sorted.len() - 1) / 2], sorted[sorted.len() / 2])
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;

    use super::*;

    fn day(number: u64) -> Timestamp {
        Timestamp::from_millis(number * 86_400_000)
    }

    /// Returns the clock of one of `nodes`, and the day that its wall clock shows.
    fn clock(nodes: usize, today: u64) -> (ClusterTime, Arc<AtomicU64>) {
        let local = Arc::new(AtomicU64::new(today));
        let wall = Arc::clone(&local);
        let wall_clock = Arc::new(move || day(wall.load(Ordering::Relaxed)));
        (ClusterTime::new(wall_clock, nodes), local)
    }

    fn observe(clock: &ClusterTime, days: &[u64]) {
        for (node, number) in (2..).map(NodeId::new).zip(days) {
            clock.observe(node, day(*number), None, Instant::now());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn jump_of_one_clock_never_moves_cluster_time() {
        for (nodes, wrong) in [(2, 1), (2, 900), (3, 1), (3, 900), (4, 1), (4, 900)] {
            let (clock, local) = clock(nodes, 100);
            let peers = vec![100; nodes - 1];
            observe(&clock, &peers);
            local.store(wrong, Ordering::Relaxed);
            assert_eq!(clock.now(), day(100), "before the next comparison");
            observe(&clock, &peers);
            assert_eq!(clock.now(), day(100));
            assert_eq!(clock.skew_ms(), (signed(wrong) - 100) * 86_400_000);
            local.store(100, Ordering::Relaxed);
            observe(&clock, &[wrong]);
            assert_eq!((clock.now(), clock.skew_ms()), (day(100), 0));
            assert!(clock.majority_time() <= Some(day(100)));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn node_without_contact_follows_a_correction_of_its_clock() {
        let (clock, local) = clock(2, 1);
        local.store(100, Ordering::Relaxed);
        assert_eq!(clock.now(), day(100));
    }

    #[tokio::test(start_paused = true)]
    async fn cluster_time_follows_a_majority_in_both_directions() {
        let (clock, _) = clock(3, 100);
        for today in [900, 1, 100] {
            observe(&clock, &[today, today]);
            assert_eq!(clock.now(), day(today));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn starting_node_breaks_a_tie_by_confirmed_time_or_else_by_the_later_clock() {
        for wrong in [1, 900] {
            let (clock, _) = clock(3, wrong);
            observe(&clock, &[100]);
            assert_eq!(clock.now(), day(wrong.max(100)));
            assert_eq!(clock.confirmed_now(), None);
            assert_eq!(clock.majority_time(), Some(day(wrong.min(100))));
            clock.observe(NodeId::new(2), day(100), Some(day(100)), Instant::now());
            assert_eq!(clock.confirmed_now(), Some(day(100)));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn majority_time_needs_more_than_half_of_all_nodes() {
        let (clock, _) = clock(4, 900);
        observe(&clock, &[900]);
        assert_eq!(clock.majority_time(), None);
        observe(&clock, &[900, 11, 12]);
        assert_eq!(clock.majority_time(), Some(day(12)));
        tokio::time::advance(READING_TTL).await;
        assert_eq!(clock.majority_time(), None);
    }
}
