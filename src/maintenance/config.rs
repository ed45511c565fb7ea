//! How fast upkeep works.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// How much of the time goes into upkeep, and when its rounds begin. Work slows down with the
/// drives: when clients keep them busy, each step takes longer, and so does the pause after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MaintenanceConfig {
    /// Parts in a hundred of the time that heal and recount work, 1 to 100. Without clients a
    /// recount takes all of it.
    pub heal_duty_percent: u32,
    /// Parts in a hundred of the time that the scrub works, 1 to 100.
    pub scrub_duty_percent: u32,
    /// From the end of a scrub to the begin of the next.
    pub scrub_interval: Duration,
    /// An upload that began longer ago is given up.
    pub upload_max_age: Duration,
    /// How often it looks for such uploads.
    pub expiry_interval: Duration,
    /// How often it looks whether a drive came back or a recount is due.
    pub poll_interval: Duration,
    /// The longest wait before what could not be healed is counted again.
    pub max_retry_delay: Duration,
}

impl Default for MaintenanceConfig {
    /// Half of the time for what is known or feared to be lacking, a twentieth for the scrub,
    /// which begins again a week after its end. A day for uploads.
    fn default() -> Self {
        Self {
            heal_duty_percent: 50,
            scrub_duty_percent: 5,
            scrub_interval: Duration::from_secs(7 * 24 * 3600),
            upload_max_age: Duration::from_secs(24 * 3600),
            expiry_interval: Duration::from_secs(6 * 3600),
            poll_interval: Duration::from_secs(1),
            max_retry_delay: Duration::from_secs(600),
        }
    }
}

/// The pace as it is at any moment: operators may change it.
#[derive(Debug, Clone)]
pub struct MaintenanceConfigWatch(watch::Receiver<MaintenanceConfig>);

impl From<watch::Receiver<MaintenanceConfig>> for MaintenanceConfigWatch {
    fn from(config_rx: watch::Receiver<MaintenanceConfig>) -> Self {
        Self(config_rx)
    }
}

impl From<MaintenanceConfig> for MaintenanceConfigWatch {
    /// One that stays as it is.
    fn from(config: MaintenanceConfig) -> Self {
        Self(watch::channel(config).1)
    }
}

impl MaintenanceConfigWatch {
    /// The pace now.
    pub fn current(&self) -> MaintenanceConfig {
        *self.0.borrow()
    }

    /// Waits for as long as the pace says, also if it says something else meanwhile.
    pub(crate) async fn sleep_for(&mut self, duration: impl Fn(&MaintenanceConfig) -> Duration) {
        let started = Instant::now();
        loop {
            let remaining = duration(&self.0.borrow_and_update()).saturating_sub(started.elapsed());
            match timeout(remaining, self.0.changed()).await {
                Ok(Ok(())) => {}
                // Nobody is left to change it.
                Ok(Err(_)) => return sleep(remaining).await,
                Err(_) => return,
            }
        }
    }
}

/// Pauses after some work, so that the work takes `duty` parts in a hundred of the time.
pub(crate) async fn throttle(started: Instant, duty_percent: u32) {
    let duty_percent = duty_percent.clamp(1, 100);
    let delay = started.elapsed() * (100 - duty_percent) / duty_percent;
    if delay.is_zero() {
        tokio::task::yield_now().await;
    } else {
        sleep(delay).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn sleep_adapts_to_config_changes() {
        let hours = |hours: u64| MaintenanceConfig {
            scrub_interval: Duration::from_secs(hours * 3600),
            ..MaintenanceConfig::default()
        };
        let started = Instant::now();
        MaintenanceConfigWatch::from(hours(3))
            .sleep_for(|config| config.scrub_interval)
            .await;
        assert_eq!(started.elapsed().as_secs(), 3 * 3600, "it never changes");
        for (new_hours, total_hours) in [(2, 2), (5, 5), (0, 1)] {
            let (tx, rx) = watch::channel(hours(3));
            let started = Instant::now();
            let mut config_rx = MaintenanceConfigWatch::from(rx);
            let change = async {
                sleep(Duration::from_secs(3600)).await;
                tx.send_replace(hours(new_hours));
            };
            tokio::join!(change, config_rx.sleep_for(|config| config.scrub_interval));
            assert_eq!(
                started.elapsed().as_secs(),
                total_hours * 3600,
                "{new_hours}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn throttle_enforces_duty_cycle() {
        for (duty_percent, pause_ms) in [(50, 100), (10, 900), (100, 0), (0, 9_900), (200, 0)] {
            let started = Instant::now();
            sleep(Duration::from_millis(100)).await;
            let worked = Instant::now();
            throttle(started, duty_percent).await;
            assert_eq!(
                worked.elapsed(),
                Duration::from_millis(pause_ms),
                "{duty_percent}"
            );
        }
    }
}
