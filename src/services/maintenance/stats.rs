//! Maintenance counters for metrics and status reports.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use store::ScanStats;

/// Maintenance counters since the process started.
#[derive(Debug, Default)]
pub struct MaintenanceStats {
    hints: AtomicU64,
    repaired: AtomicU64,
    collected_tombstones: AtomicU64,
    discarded_records: AtomicU64,
    heal_scans: AtomicU64,
    scanned_keys: AtomicU64,
    scan_progress: AtomicU64,
    scan_elapsed_ms: AtomicU64,
    last_scan_keys: AtomicU64,
    finished_scan_progress: AtomicU64,
    is_scanning: AtomicBool,
    scrubs: AtomicU64,
    scrubbed_keys: AtomicU64,
    undecidable: AtomicU64,
    lost: AtomicU64,
    unhealed: AtomicU64,
    heal_complete: AtomicBool,
    is_scan_awaited: AtomicBool,
}

impl MaintenanceStats {
    /// Returns the number of record keys healed because a read or write reported them.
    pub fn hints(&self) -> u64 {
        self.hints.load(Ordering::Relaxed)
    }

    /// Returns the number of record or shard copies rewritten.
    pub fn repaired_copies(&self) -> u64 {
        self.repaired.load(Ordering::Relaxed)
    }

    /// Returns the number of tombstones garbage-collected.
    pub fn collected_tombstones(&self) -> u64 {
        self.collected_tombstones.load(Ordering::Relaxed)
    }

    /// Returns the number of void (provably uncommitted) and superseded records removed.
    pub fn discarded_records(&self) -> u64 {
        self.discarded_records.load(Ordering::Relaxed)
    }

    /// Returns the number of finished heal scans.
    pub fn heal_scans(&self) -> u64 {
        self.heal_scans.load(Ordering::Relaxed)
    }

    /// Returns the total number of record keys checked by heal scans and rebuilds.
    pub fn scanned_keys(&self) -> u64 {
        self.scanned_keys.load(Ordering::Relaxed)
    }

    /// Returns the number of record keys that the current or latest heal scan has visited.
    pub fn scan_progress(&self) -> u64 {
        self.scan_progress.load(Ordering::Relaxed)
    }

    /// Returns whether a heal scan is running.
    pub fn is_scanning(&self) -> bool {
        self.is_scanning.load(Ordering::Relaxed)
    }

    /// Returns the running time of the current or latest heal scan.
    pub fn scan_elapsed(&self) -> Duration {
        Duration::from_millis(self.scan_elapsed_ms.load(Ordering::Relaxed))
    }

    /// Returns the final progress of the last heal scan that visited any key. The scan that
    /// confirms a repair usually visits none.
    pub fn finished_scan_progress(&self) -> u64 {
        self.finished_scan_progress.load(Ordering::Relaxed)
    }

    /// Estimates the number of this node's record keys: those that the last full heal scan visited,
    /// or a later partial scan if it visited more.
    pub fn last_scan_keys(&self) -> u64 {
        self.last_scan_keys.load(Ordering::Relaxed)
    }

    /// Returns how often all erasure sets have been scrubbed, by any nodes.
    pub fn scrubs(&self) -> u64 {
        self.scrubs.load(Ordering::Relaxed)
    }

    /// Returns the total number of record keys verified by scrubs.
    pub fn scrubbed_keys(&self) -> u64 {
        self.scrubbed_keys.load(Ordering::Relaxed)
    }

    /// Returns the number of versions with too few valid shards in the last finished heal scan.
    /// Their remaining shards are never discarded.
    pub fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }

    /// Returns the number of interrupted writes that the last finished scan could not decide
    /// without offline drives.
    pub fn undecidable(&self) -> u64 {
        self.undecidable.load(Ordering::Relaxed)
    }

    /// Returns the number of record keys that the last finished heal scan could not heal,
    /// including lost ones.
    pub fn unhealed_keys(&self) -> u64 {
        self.unhealed.load(Ordering::Relaxed)
    }

    /// Returns whether the last heal scan reached all drives and found nothing to repair, and no
    /// damage has been reported since.
    pub fn is_heal_complete(&self) -> bool {
        self.heal_complete.load(Ordering::Relaxed)
    }

    /// Lets the next heal scan start without its backoff, because an operation is waiting for it.
    pub fn expedite_heal_scan(&self) {
        self.is_scan_awaited.store(true, Ordering::Relaxed);
    }

    pub(crate) fn take_scan_awaited(&self) -> bool {
        self.is_scan_awaited.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn record_hint(&self) {
        self.hints.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn set_heal_complete(&self, healed: bool) {
        self.heal_complete.store(healed, Ordering::Relaxed);
    }

    /// Adds the work done between two snapshots of the same scan.
    pub(crate) fn record_repairs(&self, before: &ScanStats, after: &ScanStats) {
        let add = |counter: &AtomicU64, before: u64, after: u64| {
            counter.fetch_add(after.saturating_sub(before), Ordering::Relaxed);
        };
        add(&self.repaired, before.repaired, after.repaired);
        add(
            &self.collected_tombstones,
            before.collected_tombstones,
            after.collected_tombstones,
        );
        add(
            &self.discarded_records,
            before.discarded_records,
            after.discarded_records,
        );
    }

    pub(crate) fn record_scan_step(&self, before: &ScanStats, after: &ScanStats) {
        self.record_repairs(before, after);
        let seen = after.keys.saturating_sub(before.keys);
        self.scanned_keys.fetch_add(seen, Ordering::Relaxed);
    }

    pub(crate) fn set_scan_progress(&self, visited: u64, elapsed: Duration) {
        let elapsed_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        self.scan_progress.store(visited, Ordering::Relaxed);
        self.is_scanning.store(true, Ordering::Relaxed);
        self.scan_elapsed_ms.store(elapsed_ms, Ordering::Relaxed);
    }

    pub(crate) fn record_scrub_step(&self, before: &ScanStats, after: &ScanStats) {
        self.record_repairs(before, after);
        let seen = after.keys.saturating_sub(before.keys);
        self.scrubbed_keys.fetch_add(seen, Ordering::Relaxed);
    }

    pub(crate) fn record_scan_end(&self, scan_stats: &ScanStats, is_partial: bool) {
        let visited = self.scan_progress();
        let at_least = if is_partial { self.last_scan_keys() } else { 0 };
        self.last_scan_keys
            .store(visited.max(at_least), Ordering::Relaxed);
        if visited > 0 {
            self.finished_scan_progress
                .store(visited, Ordering::Relaxed);
        }
        self.is_scanning.store(false, Ordering::Relaxed);
        self.heal_scans.fetch_add(1, Ordering::Relaxed);
        self.undecidable
            .store(scan_stats.undecidable, Ordering::Relaxed);
        self.lost.store(scan_stats.lost, Ordering::Relaxed);
        self.unhealed.store(scan_stats.unhealed, Ordering::Relaxed);
    }

    pub(crate) fn record_scrub_end(&self) {
        self.scrubs.fetch_add(1, Ordering::Relaxed);
    }
}
