//! The dry run of lifecycle rules.

use auth::{Action, ConditionValues, Resource};
use s3_types::{ErrorCode, S3Error, parse_lifecycle};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use types::{BucketName, ObjectKey};

use crate::context::AdminContext;
use crate::response::{AdminResponse, json_response};

/// Reports what the rules in the request body would change, from `marker` on.
///
/// The report names keys, so the caller must also be allowed to list what the rules cover. A
/// tag filter reveals tags, and so needs the permission to read them.
pub(crate) async fn lifecycle(
    name: BucketName,
    marker: Option<String>,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    // The scan can reach every key, as a listing with an empty prefix does.
    let mut keys = ConditionValues::default();
    keys.set("s3:prefix", "");
    let requester = ctx.requester.with_keys(&keys);
    let authorize = |action| {
        let resource = Resource::Bucket(name.clone());
        requester.authorize(&ctx.state, action, resource)
    };
    authorize(Action::ListBucketVersions)?;
    let bucket = ctx.state.buckets.get(name.as_str());
    let bucket = bucket.ok_or(ErrorCode::NoSuchBucket)?;
    let rules = parse_lifecycle(&ctx.body)?;
    if !rules.upload_prefixes().is_empty() {
        authorize(Action::ListBucketMultipartUploads)?;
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
        }
    }
    let report = ctx.deployment.dry_run_lifecycle(bucket, rules, marker);
    // The caller chooses the rules and the versions, so one key can take seconds to evaluate.
    let (_cancel_on_drop, cancelled) = oneshot::channel::<()>();
    let scan = async {
        tokio::select! {
            biased;
            _ = cancelled => None,
            report = report => Some(report),
        }
    };
    let report = ctx.run_blocking(|| Handle::current().block_on(scan)).await;
    json_response(&report.ok_or(ErrorCode::InternalError)??)
}
