//! Request and traffic metrics of each bucket.

use std::sync::atomic::{AtomicU64, Ordering};

use admission::{BucketCounters, BucketStats, OperationCounters, TTFB_SECONDS};
use prometheus::proto::MetricType::{COUNTER, GAUGE};

use crate::metrics::page::{Page, sample};

type Value = fn(&OperationCounters) -> u64;

fn load(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

/// Writes the metrics of one bucket, or of all that have had requests.
pub(super) fn write(page: &mut Page, stats: &BucketStats, only: Option<&str>) {
    let buckets = stats.select(only);
    let mut operations = Vec::new();
    for (bucket, counters) in &buckets {
        for (operation, counters) in counters {
            operations.push((
                bucket.as_str(),
                page.operation_label(operation),
                &**counters,
            ));
        }
    }
    let mut by_operation = |suffix: &str, kind, help: &str, value: Value| {
        let samples = operations.iter().map(|(bucket, api, counters)| {
            sample(&[("api", api), ("bucket", bucket)], value(counters) as f64)
        });
        page.family(
            &format!("minio_bucket_requests_{suffix}"),
            kind,
            help,
            samples,
        );
    };
    let help = "S3 requests handled for a bucket.";
    by_operation("total", COUNTER, help, |counters| {
        counters.responses.iter().map(load).sum()
    });
    let help = "Requests for a bucket that returned 4xx.";
    by_operation("4xx_errors_total", COUNTER, help, |counters| {
        load(&counters.client_errors)
    });
    let help = "Requests for a bucket that returned 5xx or whose response was aborted.";
    by_operation("5xx_errors_total", COUNTER, help, |counters| {
        load(&counters.server_errors)
    });
    let help = "Requests for a bucket whose client disconnected before the response.";
    by_operation("canceled_total", COUNTER, help, |counters| {
        load(&counters.canceled)
    });
    let help = "Requests in flight for a bucket.";
    by_operation("inflight_total", GAUGE, help, |counters| {
        load(&counters.in_flight)
    });

    let bounds = TTFB_SECONDS.iter().map(|bound| format!("{bound:.3}"));
    let bounds: Vec<String> = bounds.chain(["+Inf".to_owned()]).collect();
    let samples = operations.iter().flat_map(|(bucket, api, counters)| {
        let mut within = 0;
        bounds
            .iter()
            .zip(&counters.responses)
            .map(move |(le, count)| {
                within += load(count);
                sample(
                    &[("api", api), ("bucket", bucket), ("le", le)],
                    within as f64,
                )
            })
    });
    let name = "minio_bucket_requests_ttfb_seconds_distribution";
    let help = "Cumulative distribution of the time to first byte for a bucket, in seconds.";
    page.family(name, COUNTER, help, samples);
    write_traffic(page, &buckets);
}

fn write_traffic(page: &mut Page, buckets: &[(String, BucketCounters)]) {
    let mut by_bucket = |name: &str, help: &str, value: Value| {
        let samples = buckets.iter().map(|(bucket, counters)| {
            let sum: u64 = counters.values().map(|counters| value(counters)).sum();
            sample(&[("bucket", bucket)], sum as f64)
        });
        page.family(name, COUNTER, help, samples);
    };
    let help = "Bytes of request bodies received for a bucket.";
    by_bucket("minio_bucket_traffic_received_bytes", help, |counters| {
        load(&counters.received_bytes)
    });
    let help = "Bytes of response bodies sent for a bucket.";
    by_bucket("minio_bucket_traffic_sent_bytes", help, |counters| {
        load(&counters.sent_bytes)
    });
}
