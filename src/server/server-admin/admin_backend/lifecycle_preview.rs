//! Connects the dry run of lifecycle rules to the store.

use std::sync::Arc;
use std::time::{Duration, Instant};

use admin_api::{AdminFuture, LifecyclePreview};
use admin_types::lifecycle::{DryRunReport, PlannedAction};
use cluster_state::Bucket;
use lifecycle::Rules;
use maintenance::store_versioning;
use s3_types::{ErrorCode, S3Error};
use store::{DueKey, ExpiryScan, ScanPosition};

use super::ClusterAdmin;

/// A request starts no further page after this long, because it occupies one of the few slots for
/// admin requests.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(1);

impl LifecyclePreview for ClusterAdmin {
    fn dry_run_lifecycle(
        &self,
        bucket: &Bucket,
        rules: Rules,
        marker: Option<String>,
    ) -> AdminFuture<Result<DryRunReport, S3Error>> {
        let store = Arc::clone(&self.node.store);
        let (bucket, versioning) = (bucket.id(), store_versioning(bucket.versioning));
        Box::pin(async move {
            let start = Some(ScanPosition::default());
            let position = marker.map_or(start, |marker| ScanPosition::parse(&marker));
            let mut scan = ExpiryScan {
                bucket,
                versioning,
                rules,
                clock: store
                    .expirer()
                    .clock()
                    .ok_or(ErrorCode::ServiceUnavailable)?,
                set: None,
                position: position.ok_or(ErrorCode::XMinioAdminInvalidArgument)?,
            };
            let (started, mut report) = (Instant::now(), DryRunReport::default());
            while report.next_marker.is_none() {
                let page = store.expirer().scan(&scan).await.map_err(|error| {
                    let message = format!("Failed to list the bucket: {error}.");
                    S3Error::new(ErrorCode::ServiceUnavailable, message)
                })?;
                report.scanned += page.scanned;
                page.due.into_iter().for_each(|due| add(&mut report, due));
                let Some(next) = page.next else { break };
                let is_late = started.elapsed() >= REQUEST_TIME_MAX;
                report.next_marker = is_late.then(|| next.to_string());
                scan.position = next;
            }
            Ok(report)
        })
    }
}

fn add(report: &mut DryRunReport, due: DueKey) {
    for action in due.actions {
        let (name, header) = (action.kind.as_str(), action.header);
        let total = report.totals.entry(name.to_owned()).or_default();
        total.count += 1;
        total.bytes += header.size;
        if report.examples.len() < DryRunReport::EXAMPLES_MAX {
            report.examples.push(PlannedAction {
                action: name.to_owned(),
                key: due.key.as_str().to_owned(),
                version_id: due.upload.is_none().then(|| header.version.to_string()),
                size: header.size,
                last_modified: s3_types::iso8601(header.modified),
                rule: action.rule,
            });
        }
    }
}
