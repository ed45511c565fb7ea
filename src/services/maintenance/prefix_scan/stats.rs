//! The metrics of prefix scans.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use metrics_page::{Page, Scope, labels};
use tokio::time::Instant;

/// The prefix scans of this process.
#[derive(Debug, Default)]
pub struct PrefixScanStats {
    completed: AtomicU64,
    failed: AtomicU64,
    cancelled: AtomicU64,
    entries: AtomicU64,
    micros: AtomicU64,
}

impl PrefixScanStats {
    /// Starts to measure a scan.
    pub fn start(&self) -> PrefixScanMeter<'_> {
        PrefixScanMeter {
            stats: self,
            result: &self.cancelled,
            entries: 0,
            started: Instant::now(),
        }
    }

    /// Writes the metrics.
    pub fn write_metrics(&self, page: &mut Page) {
        if !page.covers(&[Scope::Node]) {
            return;
        }
        let results = [
            ("completed", &self.completed),
            ("failed", &self.failed),
            ("cancelled", &self.cancelled),
        ];
        let mut scans = page.rows(results, |(result, _)| labels(&[("result", result)]));
        let help = "Scans for a bucket's largest prefixes that have ended.";
        scans.counter("sarsen_prefix_scans_total", help, |(_, count)| {
            count.load(Relaxed)
        });
        let help = "Versions, delete markers and uploads that prefix scans have counted.";
        let entries = self.entries.load(Relaxed);
        page.counter("sarsen_prefix_scan_entries_total", help, entries);
        let help = "Duration of the prefix scans that have ended.";
        let seconds = self.micros.load(Relaxed) as f64 / 1e6;
        page.counter("sarsen_prefix_scan_seconds_total", help, seconds);
    }
}

/// Measures one scan. If it is dropped without [`Self::finish`], the scan counts as cancelled.
pub struct PrefixScanMeter<'a> {
    stats: &'a PrefixScanStats,
    result: &'a AtomicU64,
    entries: u64,
    started: Instant,
}

impl PrefixScanMeter<'_> {
    /// Records that the scan has counted this many entries in total.
    pub fn record(&mut self, entries: u64) {
        let added = entries.saturating_sub(self.entries);
        self.stats.entries.fetch_add(added, Relaxed);
        self.entries = entries;
    }

    /// Records the end of the scan.
    pub fn finish(mut self, is_complete: bool) {
        self.result = if is_complete {
            &self.stats.completed
        } else {
            &self.stats.failed
        };
    }
}

impl Drop for PrefixScanMeter<'_> {
    fn drop(&mut self) {
        self.result.fetch_add(1, Relaxed);
        let micros = u64::try_from(self.started.elapsed().as_micros()).unwrap_or(0);
        self.stats.micros.fetch_add(micros, Relaxed);
    }
}
