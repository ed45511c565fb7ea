//! `prefix-usage`: the prefixes of a bucket that take the most space.
//!
//! The request is authorized like the recursive listings from which the caller could compute the
//! same report. The scan runs while the connection writes the response, so it uses the caller's
//! share of CPU and drive time, and ends with the connection.

use std::sync::Arc;
use std::time::Duration;

use admin_types::prefixes::{PrefixReport, PrefixScanError, PrefixScanUpdate};
use admin_types::routes;
use admin_types::routes::parameters::{invalid_argument, parse_bucket};
use admission::Connection;
use auth::{Action, Resource};
use bytes::Bytes;
use maintenance::{PrefixQuery, PrefixScan, PrefixScanMeter};
use s3_types::{ErrorCode, S3Error};
use server_node::local_node::LocalNode;
use tokio::sync::mpsc;
use tokio::time::Instant;
use types::{BucketId, ObjectKey};

use crate::context::AdminContext;
use crate::handler::Handler;
use crate::handler::access::{Access, Caller, listing_conditions};
use crate::response::streaming::stream_work;
use crate::response::{AdminResponse, to_json};

const DEFAULT_ROWS: usize = 50;
const ROWS_MAX: usize = 1_000;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

impl Handler for routes::GetPrefixUsage {
    fn validate(&self) -> Result<(), S3Error> {
        if self.limit.is_some_and(|rows| rows == 0 || rows > ROWS_MAX) {
            let message = format!("The limit must be between 1 and {ROWS_MAX} prefixes.");
            return Err(invalid_argument(message));
        }
        if !self.prefix.is_empty() && ObjectKey::parse(&self.prefix).is_err() {
            return Err(invalid_argument(
                "The prefix is too long, or has a character that no key can have.",
            ));
        }
        Ok(())
    }

    fn refine(&self, _: &Caller<'_>, access: &mut Access) {
        access.set_bucket(&self.bucket);
        access.listed_prefix = Some(self.prefix.clone());
    }

    async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        let name = parse_bucket(&self.bucket)?;
        let bucket = ctx.state.buckets.get(name.as_str());
        let bucket = bucket.ok_or(ErrorCode::NoSuchBucket)?;
        let requester = ctx.requester.with_keys(&listing_conditions(&self.prefix));
        let is_allowed = |action| {
            let resource = Resource::Bucket(name.clone());
            requester.authorize(&ctx.state, action, resource).is_ok()
        };
        ctx.connection.charge_user()?;
        ctx.connection
            .charge_bucket(name.as_str(), &ctx.state.rate_limits)?;
        let node = Arc::clone(&ctx.admin.node);
        let query = PrefixQuery {
            bucket: bucket.id(),
            prefix: self.prefix,
            order: self.sort,
            is_reversed: self.reverse,
            limit: self.limit.unwrap_or(DEFAULT_ROWS),
            includes_versions: is_allowed(Action::ListBucketVersions),
            includes_uploads: is_allowed(Action::ListBucketMultipartUploads),
            now: ctx.now,
            day: node.store.expirer().day().as_duration(),
        };
        let request = ScanRequest {
            node,
            connection: Arc::clone(&ctx.connection),
            bucket_name: self.bucket,
            bucket: query.bucket,
            scan: PrefixScan::new(query),
        };
        stream_work(&ctx.connection, |lines| Box::pin(request.respond(lines)))
    }
}

/// An authorized request whose response has begun.
struct ScanRequest {
    node: Arc<LocalNode>,
    connection: Arc<Connection>,
    bucket_name: String,
    bucket: BucketId,
    scan: PrefixScan,
}

impl ScanRequest {
    async fn respond(mut self, lines: mpsc::Sender<Bytes>) {
        let node = Arc::clone(&self.node);
        let mut draining = node.draining.clone();
        let mut meter = node.prefix_scans.start();
        let result = tokio::select! {
            result = self.run(&mut meter, &lines) => result,
            _ = draining.wait_for(|is_draining| *is_draining) => {
                Err(unavailable("The node is stopping. Repeat the request.".to_owned()))
            }
        };
        meter.finish(result.is_ok());
        let mut update = self.progress();
        match result {
            Ok(report) => update.report = Some(report),
            Err(error) => {
                update.error = Some(PrefixScanError {
                    code: error.code.as_str().to_owned(),
                    message: error.message.into_owned(),
                });
            }
        }
        send(&lines, update).await;
    }

    async fn run(
        &mut self,
        meter: &mut PrefixScanMeter<'_>,
        lines: &mpsc::Sender<Bytes>,
    ) -> Result<PrefixReport, S3Error> {
        // Waiting in the handler would occupy one of the few slots for admin requests.
        let permit = self.connection.acquire(admission::Resource::PrefixScans, 1);
        self.connection.hold(permit.await?);
        let mut reported = Instant::now();
        loop {
            let step = self.scan.step(&self.node.store).await;
            meter.record(self.scan.scanned());
            let report = step.map_err(|error| {
                unavailable(format!(
                    "Failed to list the bucket: {error}. Check the cluster's health."
                ))
            })?;
            self.check_bucket_exists()?;
            if let Some(report) = report {
                return Ok(report);
            }
            if reported.elapsed() >= PROGRESS_INTERVAL {
                send(lines, self.progress()).await;
                reported = Instant::now();
            }
        }
    }

    fn check_bucket_exists(&self) -> Result<(), S3Error> {
        let state = self.node.cluster_state.view();
        match state.buckets.get(self.bucket_name.as_str()) {
            Some(bucket) if bucket.id() == self.bucket => Ok(()),
            _ => Err(ErrorCode::NoSuchBucket.into()),
        }
    }

    fn progress(&self) -> PrefixScanUpdate {
        PrefixScanUpdate {
            scanned: self.scan.scanned(),
            ..PrefixScanUpdate::default()
        }
    }
}

fn unavailable(message: String) -> S3Error {
    S3Error::new(ErrorCode::ServiceUnavailable, message)
}

async fn send(lines: &mpsc::Sender<Bytes>, update: PrefixScanUpdate) {
    if let Ok(mut line) = to_json(&update) {
        line.push(b'\n');
        // The receiver is dropped together with this future.
        let _ = lines.send(line.into()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handler::parse_for_test;

    #[test]
    fn invalid_parameters_are_rejected() {
        let parse = |query: &str| {
            parse_for_test::<routes::GetPrefixUsage>(&format!("?bucket=photos&{query}"))
        };
        for query in ["", "prefix=//", "limit=1000&sort=oldest&reverse=true"] {
            assert!(parse(query).is_ok(), "{query}");
        }
        let long = format!("prefix={}", "x".repeat(1025));
        for query in ["limit=0", "limit=1001", "sort=big", "prefix=a%00", &long] {
            assert!(parse(query).is_err(), "{query}");
        }
    }
}
