//! Request and traffic counters, which the metrics endpoints report.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use crate::admission::AdmissionControl;
use crate::client_load::ClientLoad;

/// Upper bounds of the time-to-first-byte histogram buckets, in seconds.
pub const TTFB_SECONDS: [f64; 8] = [0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// Request and traffic counters since the process started.
#[derive(Debug)]
pub struct Metrics {
    /// The limits on connections and requests, and their usage.
    pub admission: Arc<AdmissionControl>,
    /// Whether S3 clients are active.
    pub demand: Arc<ClientLoad>,
    /// The start of the process, for the uptime.
    pub started: Instant,
    /// The start of the process by the wall clock.
    pub started_at: SystemTime,
    /// Request counters by operation, such as `PutObject`.
    pub by_api: Mutex<BTreeMap<&'static str, ApiStats>>,
    /// Requests whose response has not ended.
    pub in_flight: AtomicU64,
    received: AtomicU64,
    sent: AtomicU64,
    panics: AtomicU64,
}

/// The request counters of one operation.
#[derive(Debug, Clone, Default)]
pub struct ApiStats {
    /// Requests with any outcome.
    pub total: u64,
    /// Responses with a 4xx status.
    pub client_errors: u64,
    /// Responses with a 5xx status, and those aborted by a server error.
    pub server_errors: u64,
    /// Cumulative counts for the bounds in [`TTFB_SECONDS`].
    pub ttfb: [u64; TTFB_SECONDS.len()],
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

impl Metrics {
    /// Creates the counters at zero.
    pub fn new() -> Self {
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
    pub fn record_request(&self, api: &'static str, status: u16, first_byte: Duration) {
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
    pub fn record_aborted_response(&self, api: &'static str) {
        let mut stats = self.by_api.lock().unwrap_or_else(PoisonError::into_inner);
        stats.entry(api).or_default().server_errors += 1;
    }

    /// Counts a request as in flight.
    pub fn request_started(&self) {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn request_finished(&self) {
        self.in_flight.fetch_sub(1, Ordering::Relaxed);
    }

    pub(crate) fn add_received(&self, bytes: usize) {
        self.received.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Counts bytes sent to a client.
    pub fn add_sent(&self, bytes: usize) {
        self.sent.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn record_panic(&self) {
        self.panics.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the bytes received from and sent to clients.
    pub fn traffic(&self) -> (u64, u64) {
        (
            self.received.load(Ordering::Relaxed),
            self.sent.load(Ordering::Relaxed),
        )
    }

    /// Returns the number of panics in request handlers and connection tasks.
    pub fn panics(&self) -> u64 {
        self.panics.load(Ordering::Relaxed)
    }
}
