//! The dry run of lifecycle rules.

use std::sync::Arc;
use std::time::{Duration, Instant};

use admin_types::lifecycle::{DryRunReport, PlannedAction};
use admin_types::routes;
use admin_types::routes::parameters::parse_bucket;
use auth::{Action, Resource};
use maintenance::store_versioning;
use s3_types::{ErrorCode, S3Error, parse_lifecycle};
use store::{DueKey, ExpiryScan, ScanPosition, Store};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use types::ObjectKey;

use crate::context::AdminContext;
use crate::handler::Handler;
use crate::handler::access::{Access, Caller, listing_conditions};

/// A request starts no further page after this long, because it occupies one of the few slots for
/// admin requests.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(1);

impl Handler for routes::DryRunLifecycle {
    fn validate(&self) -> Result<(), S3Error> {
        parse_bucket(&self.bucket).map(drop)
    }

    fn refine(&self, _: &Caller<'_>, access: &mut Access) {
        access.set_bucket(&self.bucket);
    }

    /// The report names keys, so the caller must also be allowed to list what the rules cover. A
    /// tag filter reveals tags, and so needs the permission to read them.
    async fn handle(self, ctx: &AdminContext) -> Result<DryRunReport, S3Error> {
        let admin = &ctx.admin;
        let name = parse_bucket(&self.bucket)?;
        let bucket = ctx.state.buckets.get(name.as_str());
        let bucket = bucket.ok_or(ErrorCode::NoSuchBucket)?;
        let rules = parse_lifecycle(&ctx.body)?;
        for (action, prefixes) in [
            (Action::ListBucketVersions, rules.version_prefixes()),
            (Action::ListBucketMultipartUploads, rules.upload_prefixes()),
        ] {
            for prefix in prefixes {
                ctx.requester.yield_if_busy().await;
                let lister = ctx.requester.with_keys(&listing_conditions(prefix));
                lister.authorize(&ctx.state, action, Resource::Bucket(name.clone()))?;
            }
        }
        for rule in rules.iter().filter(|rule| !rule.filter.tags.is_empty()) {
            // Only a resource that covers the whole prefix matches this key.
            let key = ObjectKey::parse(&format!("{}*", rule.filter.key_prefix()));
            let objects = Resource::Object(
                name.clone(),
                key.or_else(|_| ObjectKey::parse("*"))
                    .map_err(|_| ErrorCode::InternalError)?,
            );
            let noncurrent = rule.noncurrent.map(|_| Action::GetObjectVersionTagging);
            for action in noncurrent.into_iter().chain([Action::GetObjectTagging]) {
                ctx.requester.yield_if_busy().await;
                ctx.requester
                    .authorize(&ctx.state, action, objects.clone())?;
                let set = ctx.requester.policy_set(&ctx.state, &objects)?;
                let user = ctx.requester.identity().user();
                let prefix = format!("{name}/{}", rule.filter.key_prefix());
                let mut policies = set.user.iter().chain(&set.bucket).chain(&set.inline);
                if policies.any(|policy| policy.may_deny_below(user, action, &prefix)) {
                    let message = format!(
                        "A policy may deny {} below {prefix}. Preview a rule with another prefix, or \
                         without tags.",
                        action.as_str()
                    );
                    return Err(S3Error::new(ErrorCode::AccessDenied, message));
                }
            }
        }
        let store = Arc::clone(&admin.node.store);
        let start = Some(ScanPosition::default());
        let position = self
            .marker
            .map_or(start, |marker| ScanPosition::parse(&marker));
        let scan = ExpiryScan {
            bucket: bucket.id(),
            versioning: store_versioning(bucket.versioning),
            rules,
            clock: store
                .expirer()
                .clock()
                .ok_or(ErrorCode::ServiceUnavailable)?
                .after_days(self.days_ahead.unwrap_or(0)),
            set: None,
            position: position.ok_or(ErrorCode::XMinioAdminInvalidArgument)?,
        };
        // The caller chooses the rules and the versions, so one key can take seconds to evaluate.
        let (_cancel_on_drop, cancelled) = oneshot::channel::<()>();
        let scan = async move {
            tokio::select! {
                biased;
                _ = cancelled => None,
                report = evaluate(&store, scan) => Some(report),
            }
        };
        let report = ctx.run_blocking(|| Handle::current().block_on(scan)).await;
        report.ok_or(ErrorCode::InternalError)?
    }
}

/// Evaluates the rules for the next part of a bucket.
async fn evaluate(store: &Store, mut scan: ExpiryScan) -> Result<DryRunReport, S3Error> {
    let started = Instant::now();
    let mut report = DryRunReport::default();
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
}

fn add(report: &mut DryRunReport, due: DueKey) {
    for action in due.actions {
        let name = action.kind.as_str();
        let header = action.header;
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
