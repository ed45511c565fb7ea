//! Schedules and rate limits of the maintenance tasks.

use std::time::Duration;

use layout::RepairPolicy;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// The schedules of the maintenance jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MaintenanceConfig {
    /// Percentage of time spent on scrubbing, from 1 to 100, unless `admin jobs` overrides it.
    pub scrub_duty_percent: u32,
    /// Time from the end of one scrub to the start of the next.
    pub scrub_interval: Duration,
    /// Age at which an incomplete multipart upload is aborted.
    pub upload_max_age: Duration,
    /// How often to check for expired uploads.
    pub expiry_interval: Duration,
    /// How often to check whether a drive has returned or a heal scan is due.
    pub poll_interval: Duration,
    /// Maximum backoff between heal scans that leave something unhealed.
    pub max_retry_delay: Duration,
    /// When the data of offline hardware is rebuilt on other drives.
    pub repair: RepairPolicy,
    /// How long a namespace must be healthy before extra parity is reclaimed. `None` disables that.
    pub reclaim_delay: Option<Duration>,
}

impl Default for MaintenanceConfig {
    /// Scrubs 5% of the time with a week between scrubs, and expires uploads after a day.
    fn default() -> Self {
        Self {
            scrub_duty_percent: 5,
            scrub_interval: Duration::from_secs(7 * 24 * 3600),
            upload_max_age: Duration::from_secs(24 * 3600),
            expiry_interval: Duration::from_secs(6 * 3600),
            poll_interval: Duration::from_secs(1),
            max_retry_delay: Duration::from_secs(600),
            reclaim_delay: Some(Duration::from_mins(10)),
            repair: RepairPolicy {
                drive_delay: Some(Duration::from_mins(30)),
                node_delay: Some(Duration::from_hours(6)),
            },
        }
    }
}

/// A handle to the current [`MaintenanceConfig`], which operators can change at run time.
#[derive(Debug, Clone)]
pub struct MaintenanceConfigWatch(watch::Receiver<MaintenanceConfig>);

impl From<watch::Receiver<MaintenanceConfig>> for MaintenanceConfigWatch {
    fn from(config_rx: watch::Receiver<MaintenanceConfig>) -> Self {
        Self(config_rx)
    }
}

impl From<MaintenanceConfig> for MaintenanceConfigWatch {
    /// Creates a handle whose configuration never changes.
    fn from(config: MaintenanceConfig) -> Self {
        Self(watch::channel(config).1)
    }
}

impl MaintenanceConfigWatch {
    /// Returns the current configuration.
    pub fn current(&self) -> MaintenanceConfig {
        *self.0.borrow()
    }

    /// Sleeps for a configured duration, re-evaluating it whenever the configuration changes.
    pub(crate) async fn sleep_for(&mut self, duration: impl Fn(&MaintenanceConfig) -> Duration) {
        let started = Instant::now();
        loop {
            let remaining = duration(&self.0.borrow_and_update()).saturating_sub(started.elapsed());
            match timeout(remaining, self.0.changed()).await {
                Ok(Ok(())) => {}
                // The sender was dropped, so the configuration is final.
                Ok(Err(_)) => return sleep(remaining).await,
                Err(_) => return,
            }
        }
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
        assert_eq!(started.elapsed().as_secs(), 3 * 3600, "fixed configuration");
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
}
