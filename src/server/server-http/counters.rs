//! Request and traffic counters, which the metrics endpoints report.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use admission::{AdmissionControl, BucketStats, TTFB_SECONDS};
use prometheus::{HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, Opts};

use crate::client_load::ClientLoad;
use crate::console_counters::ConsoleCounters;

/// Request and traffic counters since the process started.
///
/// The `api` label of the vectors is an operation such as `PutObject`.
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
    /// Time to first byte by `api`, for requests with any outcome.
    pub ttfb: HistogramVec,
    /// Responses with a 4xx status, by `api`.
    pub client_errors: IntCounterVec,
    /// Responses with a 5xx status, and those aborted by a server error, by `api`.
    pub server_errors: IntCounterVec,
    /// Those of them that returned 501, which indicates no fault.
    pub not_implemented: AtomicU64,
    /// Requests whose response has not ended.
    pub in_flight: IntGauge,
    /// Bytes received from clients.
    pub received: IntCounter,
    /// Bytes sent to clients.
    pub sent: IntCounter,
    /// Panics in request handlers and connection tasks.
    pub panics: IntCounter,
    /// Signed requests whose date is too far from this node's clock.
    pub skewed: IntCounter,
    /// Requests that use one of MinIO's extensions, by `extension`.
    pub extensions: IntCounterVec,
    /// CORS preflight requests, by `result`.
    pub preflights: IntCounterVec,
    /// Requests on the website port, by `status` class.
    pub website_requests: IntCounterVec,
    /// Requests and traffic by bucket.
    pub buckets: Arc<BucketStats>,
    /// The web console's activity.
    pub console: ConsoleCounters,
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

impl Metrics {
    /// Creates the counters at zero.
    pub fn new() -> Self {
        Self::try_new().expect("the metric names and buckets are valid constants")
    }

    fn try_new() -> prometheus::Result<Self> {
        let by_api = |name, help| IntCounterVec::new(Opts::new(name, help), &["api"]);
        let ttfb = HistogramOpts::new(
            "minio_s3_requests_ttfb_seconds_distribution",
            "Cumulative distribution of the time to first byte, in seconds.",
        );
        Ok(Self {
            admission: Arc::default(),
            demand: Arc::default(),
            started: Instant::now(),
            started_at: SystemTime::now(),
            ttfb: HistogramVec::new(ttfb.buckets(TTFB_SECONDS.into()), &["api"])?,
            client_errors: by_api(
                "minio_s3_requests_4xx_errors_total",
                "S3 requests that returned 4xx.",
            )?,
            server_errors: by_api(
                "minio_s3_requests_5xx_errors_total",
                "S3 requests that returned 5xx or whose response was aborted.",
            )?,
            not_implemented: AtomicU64::default(),
            in_flight: IntGauge::new("minio_s3_requests_inflight_total", "Requests in flight.")?,
            received: IntCounter::new(
                "minio_s3_traffic_received_bytes",
                "Bytes that clients sent.",
            )?,
            sent: IntCounter::new("minio_s3_traffic_sent_bytes", "Bytes sent to clients.")?,
            panics: IntCounter::new(
                "sarsen_request_panics_total",
                "Requests that ended in a panic.",
            )?,
            skewed: IntCounter::new(
                "minio_s3_requests_rejected_timestamp_total",
                "S3 requests rejected because their date is too far from this node's clock.",
            )?,
            extensions: labeled_counter(
                "sarsen_s3_extension_requests_total",
                "S3 requests that use one of MinIO's extensions.",
                "extension",
                &["force-delete", "import", "replica", "snowball", "zip"],
            )?,
            preflights: labeled_counter(
                "sarsen_cors_preflights_total",
                "CORS preflight requests.",
                "result",
                &["allowed", "denied"],
            )?,
            website_requests: labeled_counter(
                "sarsen_website_requests_total",
                "Requests on the website port.",
                "status",
                &["2xx", "3xx", "4xx", "5xx"],
            )?,
            buckets: Arc::default(),
            console: ConsoleCounters::new()?,
        })
    }

    /// Records the status and time to first byte of a request for an operation such as `PutObject`.
    pub fn record_request(&self, api: &'static str, status: u16, first_byte: Duration) {
        let ttfb = self.ttfb.with_label_values(&[api]);
        ttfb.observe(first_byte.as_secs_f64());
        if status == 501 {
            self.not_implemented.fetch_add(1, Ordering::Relaxed);
        }
        self.record_status(api, status);
    }

    /// Counts an error status, which may also be that of a response that started as successful.
    pub fn record_status(&self, api: &'static str, status: u16) {
        match status {
            400..500 => self.client_errors.with_label_values(&[api]).inc(),
            500.. => self.server_errors.with_label_values(&[api]).inc(),
            _ => {}
        }
    }
}

/// Creates a counter with one label, whose series are reported from zero.
fn labeled_counter(
    name: &str,
    help: &str,
    label: &str,
    values: &[&str],
) -> prometheus::Result<IntCounterVec> {
    let counter = IntCounterVec::new(Opts::new(name, help), &[label])?;
    for value in values {
        counter.get_metric_with_label_values(&[value])?;
    }
    Ok(counter)
}
