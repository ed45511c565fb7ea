//! Schedules heal scans: at startup, when a drive returns, when hints were dropped, and repeatedly
//! until everything is healed.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use store::{ScanStats, Store, VerifiedDrive};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::config::{MaintenanceConfigWatch, throttle};
use crate::environment::ClusterEnvironment;
use crate::stats::MaintenanceStats;

/// Initial backoff after a scan that left something unhealed.
const MIN_RETRY_DELAY: Duration = Duration::from_secs(2);

/// Decides when the next heal scan runs.
#[derive(Debug)]
struct ScanSchedule {
    due: bool,
    not_before: Instant,
    retry_delay: Duration,
    offline_drives: usize,
    /// Whether the last scan found everything healthy.
    healed: bool,
}

impl ScanSchedule {
    fn new(now: Instant, offline_drives: usize) -> Self {
        Self {
            due: true,
            not_before: now,
            retry_delay: MIN_RETRY_DELAY,
            offline_drives,
            healed: false,
        }
    }

    /// Updates the schedule with the current conditions, and returns whether to scan now.
    fn should_scan(&mut self, now: Instant, offline_drives: usize, lost_hints: bool) -> bool {
        if offline_drives != self.offline_drives {
            self.healed = false;
            self.due = true;
        }
        if offline_drives < self.offline_drives {
            (self.not_before, self.retry_delay) = (now, MIN_RETRY_DELAY);
        }
        self.offline_drives = offline_drives;
        self.due |= lost_hints;
        self.due && now >= self.not_before
    }

    /// Schedules the next scan from the result of the last one. `all_slots_scanned` is true if
    /// every slot of this process has now been scanned.
    fn on_scan_finished(
        &mut self,
        now: Instant,
        scan_stats: &ScanStats,
        all_slots_scanned: bool,
        max_retry_delay: Duration,
    ) {
        self.healed = scan_stats.is_healed() && all_slots_scanned;
        self.due = !self.healed;
        let needs_confirmation =
            scan_stats.complete && scan_stats.unhealed == 0 && scan_stats.repaired > 0;
        if self.healed || needs_confirmation {
            (self.not_before, self.retry_delay) = (now, MIN_RETRY_DELAY);
        } else {
            self.not_before = now + self.retry_delay;
            self.retry_delay = (self.retry_delay * 2).min(max_retry_delay);
        }
    }

    fn is_heal_complete(&self, degraded: bool) -> bool {
        self.healed && !self.due && !degraded
    }
}

/// Runs heal scans when they are due, and publishes the up-to-date drives after each.
pub(crate) async fn run(
    store: Arc<Store>,
    config_rx: MaintenanceConfigWatch,
    stats: Arc<MaintenanceStats>,
    environment: Arc<dyn ClusterEnvironment>,
    up_to_date_tx: watch::Sender<Vec<VerifiedDrive>>,
) {
    let persisted = store.healer().load_unhealed().await;
    let scanning = scan_loop(&store, &config_rx, &stats, &*environment, &up_to_date_tx);
    join(scanning, persist_unhealed(&store, &config_rx, persisted)).await;
}

/// Persists the list of bad shards whenever it changes. This runs independently of the scan, which
/// can take hours.
async fn persist_unhealed(
    store: &Store,
    config_rx: &MaintenanceConfigWatch,
    mut persisted: Vec<u8>,
) {
    loop {
        sleep(config_rx.current().poll_interval).await;
        store.healer().save_unhealed(&mut persisted).await;
    }
}

async fn scan_loop(
    store: &Store,
    config_rx: &MaintenanceConfigWatch,
    stats: &MaintenanceStats,
    environment: &dyn ClusterEnvironment,
    up_to_date_tx: &watch::Sender<Vec<VerifiedDrive>>,
) {
    let mut schedule = ScanSchedule::new(Instant::now(), store.offline_drive_count());
    let mut damage_changes = 0;
    loop {
        let changes = store.counters().damage_changes();
        if std::mem::replace(&mut damage_changes, changes) != changes {
            // Update the gauges soon, but scan at most a tenth of the time for that.
            let soon = Instant::now() + stats.scan_elapsed() * 10;
            schedule.not_before = schedule.not_before.min(soon);
        }
        if stats.take_scan_awaited() {
            schedule.not_before = Instant::now();
        }
        let lost_hints = store.healer().take_scan_due();
        if schedule.should_scan(Instant::now(), store.offline_drive_count(), lost_hints) {
            stats.set_heal_complete(false);
            let (scan_stats, drives) = scan_once(store, config_rx, stats, environment).await;
            store.healer().queue_remote_unhealed();
            up_to_date_tx.send_replace(drives);
            schedule.on_scan_finished(
                Instant::now(),
                &scan_stats,
                store.healer().all_slots_verified(),
                config_rx.current().max_retry_delay,
            );
            if schedule.healed {
                // Other nodes may still be healing their keys.
                tracing::debug!(
                    record_keys = scan_stats.keys,
                    "heal scan of this node's keys found nothing to repair"
                );
            } else {
                let ScanStats {
                    keys: record_keys,
                    examined,
                    repaired,
                    lost,
                    unhealed,
                    complete,
                    ..
                } = scan_stats;
                tracing::info!(
                    record_keys,
                    examined,
                    repaired,
                    lost,
                    unhealed,
                    covered_all_drives = complete,
                    "heal scan finished; another scan is needed"
                );
            }
        }
        stats.set_heal_complete(schedule.is_heal_complete(store.healer().is_degraded()));
        if stats.is_heal_complete() {
            store.healer().clear_under_replicated();
        }
        sleep(config_rx.current().poll_interval).await;
    }
}

async fn scan_once(
    store: &Store,
    config_rx: &MaintenanceConfigWatch,
    stats: &MaintenanceStats,
    environment: &dyn ClusterEnvironment,
) -> (ScanStats, Vec<VerifiedDrive>) {
    let mut scan = store.healer().scan_changes();
    let mut before = ScanStats::default();
    let scan_started = Instant::now();
    stats.set_scan_progress(0, Duration::ZERO);
    loop {
        let step_started = Instant::now();
        let more = scan.step().await;
        let scan_stats = scan.stats();
        stats.record_scan_step(&before, &scan_stats);
        stats.set_scan_progress(scan.keys_visited(), scan_started.elapsed());
        before = scan_stats;
        if !more {
            stats.record_scan_end(&scan_stats, scan.is_partial());
            return (scan_stats, scan.verified_drives().to_vec());
        }
        yield_to_clients(step_started, config_rx, environment).await;
    }
}

/// Throttles the scan after a step, but only if clients are active.
async fn yield_to_clients(
    step_started: Instant,
    config_rx: &MaintenanceConfigWatch,
    environment: &dyn ClusterEnvironment,
) {
    if environment.has_active_clients() {
        throttle(step_started, config_rx.current().heal_duty_percent).await;
    } else {
        tokio::task::yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::MaintenanceConfig;

    const CLEAN_SCAN: ScanStats = ScanStats {
        keys: 9,
        examined: 0,
        repaired: 0,
        collected_tombstones: 0,
        discarded_records: 0,
        lost: 0,
        undecidable: 0,
        unhealed: 0,
        complete: true,
    };
    const MAX_DELAY: Duration = Duration::from_secs(60);

    #[tokio::test(start_paused = true)]
    async fn repairs_need_confirming_scan() {
        let now = Instant::now();
        let mut schedule = ScanSchedule::new(now, 0);
        assert!(schedule.should_scan(now, 0, false), "at the start");
        let repaired = ScanStats {
            repaired: 3,
            ..CLEAN_SCAN
        };
        schedule.on_scan_finished(now, &repaired, true, MAX_DELAY);
        assert!(!schedule.is_heal_complete(false) && schedule.should_scan(now, 0, false));
        schedule.on_scan_finished(now, &CLEAN_SCAN, true, MAX_DELAY);
        assert!(schedule.is_heal_complete(false) && !schedule.should_scan(now, 0, false));
        assert!(!schedule.is_heal_complete(true), "a hint is pending");
        assert!(schedule.should_scan(now, 0, true), "hints were lost");
        assert!(!schedule.is_heal_complete(false));
        schedule.on_scan_finished(now, &CLEAN_SCAN, false, MAX_DELAY);
        assert!(
            !schedule.is_heal_complete(false),
            "a newly granted slot is not scanned yet"
        );
        assert!(schedule.should_scan(now + MIN_RETRY_DELAY, 0, false));
    }

    #[tokio::test(start_paused = true)]
    async fn backs_off_until_drive_returns() {
        let now = Instant::now();
        let mut schedule = ScanSchedule::new(now, 1);
        let incomplete = ScanStats {
            complete: false,
            ..CLEAN_SCAN
        };
        let mut waits = Vec::new();
        let mut at = now;
        for _ in 0..8 {
            assert!(schedule.should_scan(at, 1, false));
            schedule.on_scan_finished(at, &incomplete, true, MAX_DELAY);
            assert!(!schedule.should_scan(at, 1, false) && !schedule.is_heal_complete(false));
            waits.push((schedule.not_before - at).as_secs());
            at = schedule.not_before;
        }
        assert_eq!(waits, [2, 4, 8, 16, 32, 60, 60, 60]);
        schedule.on_scan_finished(at, &incomplete, true, MAX_DELAY);
        assert!(schedule.should_scan(at, 0, false), "the drive is back");
        schedule.on_scan_finished(at, &CLEAN_SCAN, true, MAX_DELAY);
        assert!(schedule.is_heal_complete(false));
        schedule.should_scan(at, 1, false);
        assert!(!schedule.is_heal_complete(false), "a drive went offline");
    }

    struct Clients(bool);

    impl ClusterEnvironment for Clients {
        fn has_active_clients(&self) -> bool {
            self.0
        }
    }

    #[tokio::test(start_paused = true)]
    async fn throttles_only_while_clients_are_active() {
        for (environment, total_secs) in [(Clients(true), 2), (Clients(false), 1)] {
            let step_started = Instant::now();
            sleep(Duration::from_secs(1)).await;
            yield_to_clients(
                step_started,
                &MaintenanceConfigWatch::from(MaintenanceConfig::default()),
                &environment,
            )
            .await;
            assert_eq!(step_started.elapsed().as_secs(), total_secs);
        }
    }
}
