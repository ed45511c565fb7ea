//! Request and traffic counters for each bucket and operation.
//!
//! Only buckets that exist get counters, and the number of counters is limited, so that clients
//! cannot inflate the metrics.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use metrics_page::{Page, labels};
use parking_lot::RwLock;
use types::Timestamp;

use crate::usage_counters::{ChargedRequest, UsageCharge, UsageCounters};

/// Upper bounds of the time-to-first-byte histogram buckets, in seconds.
pub const TTFB_SECONDS: [f64; 8] = [0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// Maximum number of pairs of bucket and operation that are counted separately.
const PAIRS_MAX: usize = 4096;
/// Stands for all buckets beyond [`PAIRS_MAX`]. It is not a valid bucket name.
const OVERFLOW_BUCKET: &str = "_other";
/// Time without requests after which a bucket is evicted from a full table.
const IDLE_SECS_MAX: u64 = 3600;

/// The counters of one operation on one bucket.
#[derive(Debug, Default)]
struct OperationCounters {
    /// Responses by the first bound in [`TTFB_SECONDS`] that they met, then all slower ones.
    responses: [AtomicU64; TTFB_SECONDS.len() + 1],
    /// Responses with a 4xx status.
    client_errors: AtomicU64,
    /// Responses with a 5xx status, and those aborted by a server error.
    server_errors: AtomicU64,
    /// Requests whose client disconnected before the response began.
    canceled: AtomicU64,
    /// Requests that have not ended.
    in_flight: AtomicU64,
    /// Bytes of request bodies.
    received_bytes: AtomicU64,
    /// Bytes of response bodies.
    sent_bytes: AtomicU64,
    last_request_secs: AtomicU64,
}

/// The counters of one bucket, by operation.
type BucketCounters = BTreeMap<&'static str, Arc<OperationCounters>>;

/// The request counters of all buckets on this node.
#[derive(Debug, Default)]
pub struct BucketStats {
    table: RwLock<Table>,
    /// The counters of the usage history.
    pub usage: Arc<UsageCounters>,
}

#[derive(Debug, Default)]
struct Table {
    buckets: BTreeMap<String, BucketCounters>,
    /// The number of counters in `buckets`.
    pairs: usize,
}

impl Table {
    /// Returns the name under which requests are counted, and the counters if they exist.
    fn find<'a>(
        &self,
        bucket: &'a str,
        operation: &str,
    ) -> (&'a str, Option<Arc<OperationCounters>>) {
        let get = |bucket: &str| self.buckets.get(bucket)?.get(operation).cloned();
        match get(bucket) {
            None if self.pairs >= PAIRS_MAX => (OVERFLOW_BUCKET, get(OVERFLOW_BUCKET)),
            found => (bucket, found),
        }
    }
}

impl BucketStats {
    /// Returns a tracker for one request, to be added to its extensions.
    pub fn track_request(self: &Arc<Self>) -> BucketRequest {
        BucketRequest(Arc::new(RequestState {
            stats: Arc::clone(self),
            counters: OnceLock::new(),
            charged: OnceLock::new(),
            uncharged_bytes: AtomicU64::new(0),
            has_response: AtomicBool::new(false),
        }))
    }

    /// Returns the counters of one bucket, or of all.
    fn select(&self, bucket: Option<&str>) -> Vec<(String, BucketCounters)> {
        let table = self.table.read();
        let all = table.buckets.iter();
        all.filter(|(name, _)| bucket.is_none_or(|bucket| bucket == *name))
            .map(|(name, counters)| (name.clone(), counters.clone()))
            .collect()
    }

    /// Writes the counters, which only the pages about buckets have.
    pub fn write_metrics(&self, page: &mut Page) {
        if !page.is_per_bucket() {
            return;
        }
        let buckets = self.select(page.bucket());
        let mut rows = page.rows(&buckets, |(bucket, _)| labels(&[("bucket", bucket)]));
        let help = "Bytes of request bodies received for a bucket.";
        rows.counter("minio_bucket_traffic_received_bytes", help, |(_, all)| {
            sum(all.values().map(|counters| &counters.received_bytes))
        });
        let help = "Bytes of response bodies sent for a bucket.";
        rows.counter("minio_bucket_traffic_sent_bytes", help, |(_, all)| {
            sum(all.values().map(|counters| &counters.sent_bytes))
        });

        let mut operations = Vec::new();
        for (bucket, all) in &buckets {
            for (operation, counters) in all {
                operations.push((page.operation_label(operation), bucket, counters));
            }
        }
        let mut rows = page.rows(&operations, |(api, bucket, _)| {
            labels(&[("api", api), ("bucket", bucket)])
        });
        let name = "minio_bucket_requests_total";
        let help = "S3 requests handled for a bucket.";
        rows.counter(name, help, |(.., counters)| sum(&counters.responses));
        let name = "minio_bucket_requests_4xx_errors_total";
        let help = "Requests for a bucket that returned 4xx.";
        rows.counter(name, help, |(.., of)| of.client_errors.load(Relaxed));
        let name = "minio_bucket_requests_5xx_errors_total";
        let help = "Requests for a bucket that returned 5xx or whose response was aborted.";
        rows.counter(name, help, |(.., of)| of.server_errors.load(Relaxed));
        let name = "minio_bucket_requests_canceled_total";
        let help = "Requests for a bucket whose client disconnected before the response.";
        rows.counter(name, help, |(.., of)| of.canceled.load(Relaxed));
        let name = "minio_bucket_requests_inflight_total";
        let help = "Requests in flight for a bucket.";
        rows.gauge(name, help, |(.., of)| of.in_flight.load(Relaxed));

        let bounds = TTFB_SECONDS.iter().map(|bound| format!("{bound:.3}"));
        let bounds = Vec::from_iter(bounds.chain(["+Inf".to_owned()]));
        let mut cumulative = Vec::new();
        for (api, bucket, counters) in &operations {
            let mut within = 0;
            for (le, count) in bounds.iter().zip(&counters.responses) {
                within += count.load(Relaxed);
                cumulative.push((api, bucket, le, within));
            }
        }
        let mut rows = page.rows(cumulative, |(api, bucket, le, _)| {
            labels(&[("api", api), ("bucket", bucket), ("le", le)])
        });
        let name = "minio_bucket_requests_ttfb_seconds_distribution";
        let help = "Cumulative distribution of the time to first byte for a bucket, in seconds.";
        rows.counter(name, help, |(.., within)| *within);
    }

    /// Removes the counters of deleted buckets, and of idle ones if the table is full.
    ///
    /// Buckets are removed as a whole, because their traffic is the sum over their operations.
    pub fn prune(&self, now: Timestamp, exists: impl Fn(&str) -> bool) {
        let is_idle = |counters: &Arc<OperationCounters>| {
            let idle_secs = now
                .as_secs()
                .saturating_sub(counters.last_request_secs.load(Relaxed));
            counters.in_flight.load(Relaxed) == 0 && idle_secs > IDLE_SECS_MAX
        };
        // Search under the read lock, which does not block requests.
        let table = self.table.read();
        let obsolete = table.buckets.iter().filter(|(name, counters)| {
            let is_evicted = table.pairs >= PAIRS_MAX && counters.values().all(is_idle);
            *name != OVERFLOW_BUCKET && (is_evicted || !exists(name))
        });
        let obsolete: Vec<String> = obsolete.map(|(name, _)| name.clone()).collect();
        drop(table);
        for name in obsolete {
            let mut table = self.table.write();
            let removed = table.buckets.remove(&name);
            table.pairs -= removed.map_or(0, |counters| counters.len());
        }
    }

    fn get_or_create(&self, bucket: &str, operation: &'static str) -> Arc<OperationCounters> {
        if let (_, Some(counters)) = self.table.read().find(bucket, operation) {
            return counters;
        }
        let mut table = self.table.write();
        let (bucket, found) = table.find(bucket, operation);
        found.unwrap_or_else(|| {
            table.pairs += 1;
            let counters = table.buckets.entry(bucket.to_owned()).or_default();
            Arc::clone(counters.entry(operation).or_default())
        })
    }
}

fn sum<'a>(counters: impl IntoIterator<Item = &'a AtomicU64>) -> u64 {
    counters.into_iter().map(|count| count.load(Relaxed)).sum()
}

/// Counts one request towards its bucket. The request is in flight until all clones are dropped.
///
/// Nothing is counted unless the S3 handler finds that the bucket exists.
#[derive(Clone)]
pub struct BucketRequest(Arc<RequestState>);

struct RequestState {
    stats: Arc<BucketStats>,
    counters: OnceLock<Arc<OperationCounters>>,
    charged: OnceLock<ChargedRequest>,
    /// The bytes that were received before the request was authorized.
    uncharged_bytes: AtomicU64,
    has_response: AtomicBool,
}

impl BucketRequest {
    /// Selects the counters. The caller must have checked that the bucket exists.
    pub fn begin(&self, bucket: &str, operation: &'static str, now: Timestamp) {
        self.0.counters.get_or_init(|| {
            let counters = self.0.stats.get_or_create(bucket, operation);
            counters.in_flight.fetch_add(1, Relaxed);
            counters.last_request_secs.store(now.as_secs(), Relaxed);
            counters
        });
    }

    /// Returns whether [`Self::charge_usage`] would count the request.
    pub fn needs_charge(&self) -> bool {
        self.0.stats.usage.is_enabled() && self.0.charged.get().is_none()
    }

    /// Counts an authorized request in the usage history, unless it has been counted.
    pub fn charge_usage(&self, charge: &UsageCharge<'_>) {
        self.0.charged.get_or_init(|| {
            let charged = self.0.stats.usage.charge(charge);
            if let bytes @ 1.. = self.0.uncharged_bytes.load(Relaxed) {
                charged.record_received(bytes);
            }
            charged
        });
    }

    fn add(&self, counter: impl Fn(&OperationCounters) -> &AtomicU64, amount: usize) {
        if let Some(counters) = self.0.counters.get() {
            counter(counters).fetch_add(amount as u64, Relaxed);
        }
    }

    /// Records bytes of the request body.
    pub fn record_received(&self, len: usize) {
        self.add(|counters| &counters.received_bytes, len);
        if let Some(charged) = self.0.charged.get() {
            charged.record_received(len as u64);
        } else {
            self.0.uncharged_bytes.fetch_add(len as u64, Relaxed);
        }
    }

    /// Records bytes of the response body.
    pub fn record_sent(&self, len: usize) {
        self.add(|counters| &counters.sent_bytes, len);
        if let Some(charged) = self.0.charged.get() {
            charged.record_sent(len as u64);
        }
    }

    /// Records the status and the time to first byte.
    pub fn record_response(&self, status: u16, first_byte: Duration) {
        self.0.has_response.store(true, Relaxed);
        let index = TTFB_SECONDS.partition_point(|bound| *bound < first_byte.as_secs_f64());
        self.add(|counters| &counters.responses[index], 1);
        self.record_status(status);
    }

    /// Counts an error status, which may also be that of a response that started as successful.
    pub fn record_status(&self, status: u16) {
        match status {
            400..500 => self.add(|counters| &counters.client_errors, 1),
            500.. => self.add(|counters| &counters.server_errors, 1),
            _ => {}
        }
    }

    /// Sets whether the request counts as canceled if it ends now, although its response has begun.
    pub fn set_running(&self, is_running: bool) {
        self.0.has_response.store(!is_running, Relaxed);
    }
}

impl Drop for RequestState {
    fn drop(&mut self) {
        if let Some(counters) = self.counters.get() {
            counters.in_flight.fetch_sub(1, Relaxed);
            if !*self.has_response.get_mut() {
                counters.canceled.fetch_add(1, Relaxed);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use metrics_page::Endpoint;

    use super::*;

    #[test]
    fn only_the_selected_bucket_is_reported_with_cumulative_latencies() {
        let stats = Arc::new(BucketStats::default());
        for (bucket, millis) in [("photos", 1), ("photos", 60), ("other", 1)] {
            let request = stats.track_request();
            request.begin(bucket, "GetObject", Timestamp::from_millis(0));
            request.record_response(200, Duration::from_millis(millis));
        }
        let page = |path| {
            let mut page = Page::new(Endpoint::parse(path).unwrap(), "a:1");
            stats.write_metrics(&mut page);
            page
        };
        let v2 = page("/minio/v2/metrics/bucket");
        let within = |le| {
            let labels = [("api", "getobject"), ("bucket", "photos"), ("le", le)];
            v2.value("minio_bucket_requests_ttfb_seconds_distribution", &labels)
        };
        assert_eq!(["0.050", "+Inf"].map(within), [Some(1.0), Some(2.0)]);
        let (_, text) = page("/minio/metrics/v3/bucket/api/photos").finish();
        assert!(text.contains("\"photos\"") && !text.contains("\"other\""));
        assert_eq!(page("/minio/metrics/v3").finish().1, "");
    }

    #[test]
    fn full_table_overflows_until_idle_buckets_are_evicted() {
        let stats = Arc::new(BucketStats::default());
        let at = |secs: u64| Timestamp::from_millis(secs * 1000);
        let begin = |bucket: &str, secs| {
            let request = stats.track_request();
            request.begin(bucket, "GetObject", at(secs));
            request
        };
        let names = || -> Vec<String> {
            stats
                .select(None)
                .into_iter()
                .map(|entry| entry.0)
                .collect()
        };
        let _running = begin("running", 0);
        for number in 0..2 * PAIRS_MAX {
            begin(&format!("b{number}"), 0);
        }
        stats.prune(at(IDLE_SECS_MAX), |_| true);
        assert_eq!(names().len(), PAIRS_MAX + 1);
        let overflow = &stats.select(Some(OVERFLOW_BUCKET))[0].1["GetObject"];
        assert_eq!(overflow.canceled.load(Relaxed), PAIRS_MAX as u64 + 1);

        begin("b0", 10);
        stats.prune(at(IDLE_SECS_MAX + 1), |_| true);
        begin("new", 0);
        assert_eq!(names(), [OVERFLOW_BUCKET, "b0", "new", "running"]);
        stats.prune(at(10 * IDLE_SECS_MAX), |name| name == "new");
        assert_eq!(names(), [OVERFLOW_BUCKET, "new"]);
    }
}
