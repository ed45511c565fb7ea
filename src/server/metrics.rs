//! This node's counters and its Prometheus endpoints.
//!
//! Metrics use MinIO's version 2 names where the meaning is the same, so that existing dashboards
//! keep working.

mod page;
mod process;
mod render;
mod snapshot;
mod state_usage;
mod usage;
mod v3;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use crate::admission::AdmissionControl;
use crate::client_load::ClientLoad;

pub(crate) use render::render;
pub(crate) use snapshot::{DriveSnapshot, HealSnapshot, MetricsSnapshot, Section};
pub(crate) use state_usage::StateUsage;
pub(crate) use usage::{BucketMetrics, Usage};

/// Upper bounds of the time-to-first-byte histogram buckets, in seconds.
const TTFB_SECONDS: [f64; 8] = [0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// Request and traffic counters since the process started.
#[derive(Debug)]
pub(crate) struct Metrics {
    pub(crate) admission: Arc<AdmissionControl>,
    pub(crate) demand: Arc<ClientLoad>,
    started: Instant,
    started_at: SystemTime,
    by_api: Mutex<BTreeMap<&'static str, ApiStats>>,
    in_flight: AtomicU64,
    received: AtomicU64,
    sent: AtomicU64,
    panics: AtomicU64,
}

#[derive(Debug, Clone, Default)]
struct ApiStats {
    total: u64,
    client_errors: u64,
    server_errors: u64,
    ttfb: [u64; TTFB_SECONDS.len()],
}

impl Metrics {
    /// Creates the counters at zero.
    pub(crate) fn new() -> Self {
        Self {
            admission: Arc::new(AdmissionControl::new()),
            demand: Arc::default(),
            started: Instant::now(),
            started_at: SystemTime::now(),
            by_api: Mutex::default(),
            in_flight: AtomicU64::new(0),
            received: AtomicU64::new(0),
            sent: AtomicU64::new(0),
            panics: AtomicU64::new(0),
        }
    }

    /// Records the status and time to first byte of a request for an operation such as `PutObject`.
    pub(crate) fn record_request(&self, api: &'static str, status: u16, first_byte: Duration) {
        let seconds = first_byte.as_secs_f64();
        let mut stats = self.by_api.lock().unwrap_or_else(PoisonError::into_inner);
        let stats = stats.entry(api).or_default();
        stats.total += 1;
        stats.client_errors += u64::from((400..500).contains(&status));
        stats.server_errors += u64::from(status >= 500);
        for (count, bound) in stats.ttfb.iter_mut().zip(TTFB_SECONDS) {
            *count += u64::from(seconds <= bound);
        }
    }

    /// Records a server error that interrupted a response already counted as successful.
    pub(crate) fn record_aborted_response(&self, api: &'static str) {
        let mut stats = self.by_api.lock().unwrap_or_else(PoisonError::into_inner);
        stats.entry(api).or_default().server_errors += 1;
    }

    pub(crate) fn request_started(&self) {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn request_finished(&self) {
        self.in_flight.fetch_sub(1, Ordering::Relaxed);
    }

    pub(crate) fn add_received(&self, bytes: usize) {
        self.received.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn add_sent(&self, bytes: usize) {
        self.sent.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn record_panic(&self) {
        self.panics.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the bytes received from and sent to clients.
    pub(crate) fn traffic(&self) -> (u64, u64) {
        (
            self.received.load(Ordering::Relaxed),
            self.sent.load(Ordering::Relaxed),
        )
    }

    /// Returns the number of panics in request handlers and connection tasks.
    pub(crate) fn panics(&self) -> u64 {
        self.panics.load(Ordering::Relaxed)
    }
}
