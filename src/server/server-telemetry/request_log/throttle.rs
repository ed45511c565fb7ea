//! Delays authentication attempts from addresses with many recent failures (decision 0042).
//!
//! Each failure adds time to the debt of its address, and the debt drains in real time (the generic
//! cell rate algorithm). Attempts wait until the debt is within the allowance.

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use admission::client_network;
use tokio::time::Instant;

/// The debt that causes no delay.
const ALLOWANCE: Duration = Duration::from_secs(30);
/// The longest delay. It is below the timeouts of S3 clients and of Prometheus.
const DELAY_MAX: Duration = Duration::from_secs(5);
/// Addresses share this many counters. A collision can delay a client, but never forgives a debt.
const COUNTERS: usize = 16_384;

/// The debts of all client addresses, in constant memory.
pub(super) struct Throttle {
    started: Instant,
    hasher: RandomState,
    /// When each debt will have drained, in milliseconds since `started`.
    drained_ms: Box<[AtomicU64]>,
}

impl Default for Throttle {
    fn default() -> Self {
        Self {
            started: Instant::now(),
            hasher: RandomState::new(),
            drained_ms: (0..COUNTERS).map(|_| AtomicU64::new(0)).collect(),
        }
    }
}

impl Throttle {
    /// Adds the cost of a failure to the debt of an address.
    pub(super) fn charge(&self, address: IpAddr, cost: Duration) {
        let now = millis(self.started.elapsed());
        let latest = now + millis(ALLOWANCE + DELAY_MAX);
        let add = |drained: u64| Some(latest.min(drained.max(now) + millis(cost)));
        // The closure never declines.
        let _ = self.counter(address).try_update(Relaxed, Relaxed, add);
    }

    /// Returns how long an attempt from an address must wait.
    pub(super) fn delay(&self, address: IpAddr) -> Duration {
        let drained = Duration::from_millis(self.counter(address).load(Relaxed));
        drained.saturating_sub(self.started.elapsed() + ALLOWANCE)
    }

    fn counter(&self, address: IpAddr) -> &AtomicU64 {
        let network = client_network(address);
        &self.drained_ms[self.hasher.hash_one(network) as usize % COUNTERS]
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    const COST: Duration = Duration::from_millis(100);

    fn address(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn guesses_are_limited_to_the_drain_rate_or_one_per_connection_and_delay() {
        for (connections, per_second) in [(1, 10), (20, 10), (1000, 200)] {
            let throttle = Throttle::default();
            let from = address("192.0.2.1");
            (0..1000).for_each(|_| throttle.charge(from, COST));
            let started = Instant::now();
            let mut guesses = 0;
            while started.elapsed() < Duration::from_secs(100) {
                sleep(throttle.delay(from)).await;
                (0..connections).for_each(|_| throttle.charge(from, COST));
                guesses += connections;
            }
            assert!(guesses <= 100 * per_second, "{connections}: {guesses}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_delay_starts_after_the_allowance_and_is_bounded() {
        let throttle = Throttle::default();
        let from = address("192.0.2.1");
        (0..300).for_each(|_| throttle.charge(from, COST));
        assert_eq!(throttle.delay(from), Duration::ZERO);
        throttle.charge(from, COST);
        assert_eq!(throttle.delay(from), COST);
        (0..100_000).for_each(|_| throttle.charge(from, COST));
        assert_eq!(throttle.delay(from), DELAY_MAX);
        sleep(DELAY_MAX).await;
        assert_eq!(throttle.delay(from), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn addresses_of_one_host_share_a_debt() {
        let throttle = Throttle::default();
        for (charged, same) in [
            ("2001:db8::1", "2001:db8::2"),
            ("::ffff:192.0.2.1", "192.0.2.1"),
        ] {
            throttle.charge(address(charged), ALLOWANCE + DELAY_MAX);
            assert_eq!(throttle.delay(address(same)), DELAY_MAX);
        }
        // A few may collide with those two.
        let others = (1..=100).map(|network| address(&format!("2001:db8:{network}::1")));
        assert!(
            others
                .filter(|other| throttle.delay(*other).is_zero())
                .count()
                > 90
        );
    }
}
