//! Request and traffic counters, which the metrics endpoints report.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use admission::{AdmissionControl, BucketStats, TTFB_SECONDS};
use metrics_page::{Page, Scope, labels};
use prometheus::core::Collector;
use prometheus::{HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, Opts};
use types::Timestamp;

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
    started: Instant,
    /// The start of the process by the wall clock.
    started_at: SystemTime,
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

    /// Writes all counters, and the uptime.
    pub fn write_metrics(&self, page: &mut Page) {
        self.admission.write_metrics(page);
        self.buckets.write_metrics(page);
        self.console.write_metrics(page);
        if !page.covers(&[Scope::Cluster, Scope::Node]) {
            return;
        }
        let started_s = Timestamp::from(self.started_at).as_secs();
        let help = "When the server started.";
        page.gauge("minio_node_process_starttime_seconds", help, started_s);
        let (help, uptime) = (
            "Uptime of the server.",
            self.started.elapsed().as_secs_f64(),
        );
        page.gauge("minio_node_process_uptime_seconds", help, uptime);
        page.collect(&self.received);
        page.collect(&self.sent);
        page.collect(&self.panics);
        page.collect(&self.skewed);
        page.collect(&self.extensions);
        page.collect(&self.preflights);
        page.collect(&self.website_requests);
        page.collect(&self.in_flight);
        self.write_operations(page);
    }

    /// Writes the request counts of each operation that has been called, including zero error
    /// counts.
    ///
    /// Except in version 1, the time-to-first-byte histogram is written as a counter, because
    /// MinIO's dashboards query it without the `_bucket` suffix.
    fn write_operations(&self, page: &mut Page) {
        if page.is_v1() {
            page.collect_as("s3_ttfb_seconds", "Time to first byte.", &self.ttfb);
        }
        let mut ttfb = self.ttfb.collect().remove(0).take_metric();
        ttfb.sort_by(|a, b| a.get_label()[0].value().cmp(b.get_label()[0].value()));
        let (mut operations, mut cumulative) = (Vec::new(), Vec::new());
        for metric in &ttfb {
            let (operation, histogram) = (metric.get_label()[0].value(), metric.get_histogram());
            let (api, total) = (
                page.operation_label(operation),
                histogram.get_sample_count(),
            );
            for bucket in histogram.get_bucket() {
                let bound = format!("{:.3}", bucket.upper_bound());
                cumulative.push((api.clone(), bound, bucket.cumulative_count()));
            }
            cumulative.push((api.clone(), "+Inf".to_owned(), total));
            let count = |errors: &IntCounterVec| errors.with_label_values(&[operation]).get();
            operations.push((
                api,
                total,
                count(&self.client_errors),
                count(&self.server_errors),
            ));
        }
        let mut rows = page.rows(operations, |(api, ..)| labels(&[("api", api)]));
        let help = "S3 requests handled.";
        rows.counter("minio_s3_requests_total", help, |(_, total, ..)| *total);
        let name = "minio_s3_requests_errors_total";
        let help = "S3 requests that returned an error.";
        rows.counter(name, help, |(.., client, server)| client + server);
        let family = self.client_errors.desc()[0];
        rows.counter(&family.fq_name, &family.help, |(.., client, _)| *client);
        let family = self.server_errors.desc()[0];
        rows.counter(&family.fq_name, &family.help, |(.., server)| *server);
        let mut rows = page.rows(cumulative, |(api, le, _)| {
            labels(&[("api", api), ("le", le)])
        });
        let family = self.ttfb.desc()[0];
        rows.counter(&family.fq_name, &family.help, |(.., count)| *count);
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

#[cfg(test)]
mod tests {
    use metrics_page::Endpoint;

    use super::*;

    #[test]
    fn requests_are_counted_by_operation_and_outcome() {
        let metrics = Metrics::new();
        metrics.record_request("PutObject", 200, Duration::from_millis(60));
        metrics.record_request("PutObject", 404, Duration::from_millis(1));
        metrics.record_request("PutObject", 503, Duration::from_secs(60));
        metrics.in_flight.inc();
        metrics.sent.inc_by(7);
        let mut page = Page::new(Endpoint::V2(Scope::Node), "a:1");
        metrics.write_metrics(&mut page);
        let api = ("api", "putobject");
        for (name, expected) in [
            ("minio_s3_requests_total", 3.0),
            ("minio_s3_requests_errors_total", 2.0),
            ("minio_s3_requests_4xx_errors_total", 1.0),
        ] {
            assert_eq!(page.value(name, &[api]), Some(expected), "{name}");
        }
        let ttfb = "minio_s3_requests_ttfb_seconds_distribution";
        let bound = |le| page.value(ttfb, &[api, ("le", le)]).unwrap();
        let counts = ["0.050", "0.100", "10.000", "+Inf"].map(bound);
        assert_eq!(counts, [1.0, 2.0, 2.0, 3.0]);
        assert_eq!(
            page.value("minio_s3_requests_inflight_total", &[]),
            Some(1.0)
        );
        assert_eq!(page.value("minio_s3_traffic_sent_bytes", &[]), Some(7.0));

        let mut v1 = Page::new(Endpoint::V1, "a:1");
        metrics.write_metrics(&mut v1);
        let count = v1.value("s3_ttfb_seconds_count", &[("api", "PutObject")]);
        assert_eq!(count, Some(3.0));
    }
}
