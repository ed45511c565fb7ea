//! The scrub, which periodically reads and verifies every shard at a low duty cycle.

use std::sync::Arc;
use std::time::Duration;

use store::{HealDepth, ScanStats, Store};
use tokio::time::{Instant, sleep};
use types::Slot;

use crate::config::{MaintenanceConfig, MaintenanceConfigWatch, throttle};
use crate::environment::ClusterEnvironment;
use crate::stats::MaintenanceStats;

/// The metadata key under which the drives store the scrub's progress.
const PROGRESS_KEY: &str = "upkeep/scrub";
/// How often the progress is saved.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(60);

/// Minimum time between two scrubs.
const SCRUB_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// How long to wait for leases, or for an offline drive whose shards would otherwise be skipped.
/// Longer than a node restart.
const AVAILABILITY_TIMEOUT: Duration = Duration::from_secs(3600);

/// The scrub's checkpoint: `end of the last scrub in Unix seconds (8, little endian) ‖ position`.
#[derive(Debug, Default, PartialEq, Eq)]
struct Progress {
    finished_secs: u64,
    /// The position to resume from. Empty between scrubs.
    position: Vec<u8>,
}

impl Progress {
    fn encode(&self) -> Vec<u8> {
        [self.finished_secs.to_le_bytes().as_slice(), &self.position].concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (finished_secs, position) = bytes.split_first_chunk()?;
        Some(Self {
            finished_secs: u64::from_le_bytes(*finished_secs),
            position: position.to_vec(),
        })
    }
}

/// Runs scrubs forever, resuming from the last checkpoint after a restart.
pub(crate) async fn run(
    store: Arc<Store>,
    mut config_rx: MaintenanceConfigWatch,
    stats: Arc<MaintenanceStats>,
    environment: Arc<dyn ClusterEnvironment>,
) {
    let now = || environment.now().as_secs();
    let saved = store.load_checkpoint(PROGRESS_KEY).await;
    let saved = saved.and_then(|saved| Progress::decode(&saved));
    // A new deployment waits one full interval before its first scrub.
    let mut progress = saved.unwrap_or_else(|| Progress {
        finished_secs: now(),
        position: Vec::new(),
    });
    store.save_checkpoint(PROGRESS_KEY, progress.encode()).await;
    loop {
        if progress.position.is_empty() {
            let started = now();
            let delay = |config: &MaintenanceConfig| {
                time_until_next_scrub(progress.finished_secs, started, config.scrub_interval)
                    .max(SCRUB_INTERVAL_MIN)
            };
            config_rx.sleep_for(delay).await;
        }
        scrub(&store, &config_rx, &stats, &mut progress).await;
        progress = Progress {
            finished_secs: now(),
            position: Vec::new(),
        };
        store.save_checkpoint(PROGRESS_KEY, progress.encode()).await;
    }
}

async fn scrub(
    store: &Store,
    config_rx: &MaintenanceConfigWatch,
    stats: &MaintenanceStats,
    progress: &mut Progress,
) {
    wait_for_slots(store, config_rx.current()).await;
    let mut scan = store
        .healer()
        .scan(HealDepth::Shards, Some(&progress.position));
    let mut before = ScanStats::default();
    let mut last_checkpoint = Instant::now();
    let mut known_offline = 0;
    loop {
        known_offline = wait_for_drives(store, config_rx.current(), known_offline).await;
        let started = Instant::now();
        let more = scan.step().await;
        let scan_stats = scan.stats();
        stats.record_scrub_step(&before, &scan_stats);
        before = scan_stats;
        if !more {
            break;
        }
        if last_checkpoint.elapsed() >= CHECKPOINT_INTERVAL {
            last_checkpoint = Instant::now();
            progress.position = scan.position();
            store.save_checkpoint(PROGRESS_KEY, progress.encode()).await;
        }
        throttle(started, config_rx.current().scrub_duty_percent).await;
    }
    stats.record_scrub_end(&before);
    tracing::info!(
        record_keys = before.keys,
        repaired = before.repaired,
        lost_versions = before.lost,
        undecidable = before.undecidable,
        unhealed = before.unhealed,
        complete = before.complete,
        "scrub finished"
    );
}

/// Waits until this process holds a lease. A restarted node has none for a few seconds, during
/// which the scrub would skip every key.
async fn wait_for_slots(store: &Store, config: MaintenanceConfig) {
    let deadline = Instant::now() + AVAILABILITY_TIMEOUT;
    let holds_any = || (0..Slot::COUNT).any(|slot| store.holds_lease(Slot::new(slot)));
    while !holds_any() && Instant::now() < deadline {
        sleep(config.poll_interval).await;
    }
}

/// Waits while more than `known_offline` drives are offline, and returns the resulting number.
///
/// The wait is bounded, because verifying the remaining shards matters most while a drive is dead.
async fn wait_for_drives(store: &Store, config: MaintenanceConfig, known_offline: usize) -> usize {
    let deadline = Instant::now() + AVAILABILITY_TIMEOUT.min(config.scrub_interval);
    while store.offline_drive_count() > known_offline && Instant::now() < deadline {
        sleep(config.poll_interval).await;
    }
    store.offline_drive_count()
}

/// Returns the delay until the next scrub. It never exceeds `interval`, even if the clock was set
/// back.
fn time_until_next_scrub(finished_secs: u64, now: u64, interval: Duration) -> Duration {
    interval.saturating_sub(Duration::from_secs(now.saturating_sub(finished_secs)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_round_trips_and_rejects_short_input() {
        for position in [vec![], vec![0, 1, 2, 255]] {
            let progress = Progress {
                finished_secs: 1_800_000_000,
                position,
            };
            assert_eq!(Progress::decode(&progress.encode()), Some(progress));
        }
        assert_eq!(Progress::decode(&[1, 2, 3]), None);
    }

    #[test]
    fn restart_does_not_postpone_scrub() {
        let week = Duration::from_secs(604_800);
        assert_eq!(time_until_next_scrub(1_000, 1_000, week), week);
        assert_eq!(
            time_until_next_scrub(1_000, 605_000, week),
            Duration::from_secs(800)
        );
        assert_eq!(time_until_next_scrub(1_000, 700_000, week), Duration::ZERO);
        assert_eq!(
            time_until_next_scrub(1_000, 5, week),
            week,
            "the clock was set back"
        );
    }
}
