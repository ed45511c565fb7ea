//! Common instants for periodic tasks.
//!
//! Waking a sleeping thread costs far more than most periodic checks. Tasks that wait for a
//! multiple of their period on one clock share their wake-ups, if one period divides the others.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use tokio::time::{Instant, Sleep, sleep_until};

/// Returns the next multiple of `period` on the clock of this process, at most one period away.
///
/// A runtime whose time is paused does not follow that clock. It gets a whole period, which keeps
/// simulations reproducible.
pub fn next_tick(period: Duration) -> Instant {
    let before = std::time::Instant::now();
    let now = Instant::now();
    let clock = Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default();
    if !(before..=std::time::Instant::now()).contains(&now.into_std()) {
        return now + period;
    }
    // Without an offset, the nodes on one host would compete for its cores.
    let offset = Duration::from_micros(618_034) * (std::process::id() % 1024);
    now + time_to_multiple(clock + offset, period)
}

/// Waits until [`next_tick`].
///
/// The wait may be arbitrarily short, so it suits a poll, but not a backoff or a minimum delay.
pub fn tick(period: Duration) -> Sleep {
    sleep_until(next_tick(period))
}

fn time_to_multiple(clock: Duration, period: Duration) -> Duration {
    let phase = clock.as_nanos().checked_rem(period.as_nanos()).unwrap_or(0);
    period - Duration::from_nanos_u128(phase)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn tick_is_the_next_multiple_of_the_period() {
        assert_eq!(time_to_multiple(1930 * MS, 100 * MS), 70 * MS);
        assert_eq!(time_to_multiple(1930 * MS, 1000 * MS), 70 * MS);
        assert_eq!(time_to_multiple(2000 * MS, 1000 * MS), 1000 * MS);
        assert_eq!(time_to_multiple(2000 * MS, Duration::ZERO), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn paused_runtime_waits_a_whole_period() {
        let started = Instant::now();
        tick(300 * MS).await;
        tick(1000 * MS).await;
        assert_eq!(started.elapsed(), 1300 * MS);
    }
}
