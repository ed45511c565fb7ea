//! Finds the buckets and prefixes that a user can access.
//!
//! The policies supply candidate prefixes, and simulated requests confirm each of them.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use admin_types::access::LocationAccess;
use admin_types::routes::parameters::parse_bucket;
use auth::Action;
use iam::{AccessSimulator, PolicySource};
use s3_types::S3Error;
use types::BucketName;

use super::{SimulatedRequest, simulate_caller, simulate_other};
use crate::context::AdminContext;

/// Maximum number of locations in a response.
pub(super) const LOCATIONS_MAX: usize = 1000;
/// Maximum number of prefixes that are tested for one user and bucket.
pub(super) const CANDIDATES_MAX: usize = 100;
/// How long the search for the caller's locations may take. It grows with buckets times prefixes.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(3);
pub(super) const ACTIONS: [Action; 4] = [
    Action::ListBucket,
    Action::GetObject,
    Action::PutObject,
    Action::DeleteObject,
];

/// Returns the caller's locations in all buckets, and whether there may be more.
///
/// Public prefixes are omitted, because an unguessable name may be their only protection.
pub(super) async fn list_for_caller(
    ctx: &AdminContext,
) -> Result<(Vec<LocationAccess>, bool), S3Error> {
    let mut simulator = simulate_caller(ctx);
    let mut all = Vec::new();
    let mut anonymous = simulate_other(None, ctx)?;
    let started = Instant::now();
    for (name, _) in &ctx.state.buckets {
        let bucket = parse_bucket(name)?;
        let public = find(&mut anonymous, &bucket, &[], ctx).await;
        all.extend(find(&mut simulator, &bucket, &public, ctx).await);
        if all.len() > LOCATIONS_MAX || started.elapsed() > SEARCH_TIME_MAX {
            all.truncate(LOCATIONS_MAX);
            return Ok((all, true));
        }
    }
    Ok((all, false))
}

/// Returns the accessible prefixes of a bucket, omitting those with the same permissions as the
/// prefix that encloses them, and those in `hidden` that only the bucket policy names.
async fn find(
    simulator: &mut AccessSimulator,
    bucket: &BucketName,
    hidden: &[LocationAccess],
    ctx: &AdminContext,
) -> Vec<LocationAccess> {
    simulator.select_bucket(&ctx.state, Some(bucket));
    let mut candidates = BTreeSet::from([String::new()]);
    for policy in simulator.policies() {
        let Some(parsed) = &policy.parsed else {
            continue;
        };
        let mut prefixes = parsed.named_prefixes(bucket, &simulator.context);
        if policy.source == PolicySource::Bucket {
            // The search for `hidden` has tested no more than these.
            prefixes = prefixes.into_iter().take(CANDIDATES_MAX - 1).collect();
            prefixes.retain(|prefix| hidden.iter().all(|location| location.prefix != *prefix));
        }
        candidates.extend(prefixes);
    }
    let mut found: Vec<LocationAccess> = Vec::new();
    for prefix in candidates.into_iter().take(CANDIDATES_MAX) {
        ctx.requester.yield_if_busy().await;
        let any_key = format!("{prefix}*");
        let allowed = ACTIONS.map(|action| {
            let key = if action.is_on_object() {
                &any_key
            } else {
                &prefix
            };
            SimulatedRequest::new(simulator, action, Some(bucket.clone()), key)
                .is_ok_and(|request| request.is_allowed(simulator))
        });
        let enclosing = found
            .iter()
            .rfind(|location| prefix.starts_with(&location.prefix));
        let inherited = enclosing.map(|location| {
            [
                location.list,
                location.read,
                location.write,
                location.delete,
            ]
        });
        if allowed.contains(&true) && inherited != Some(allowed) {
            let [list, read, write, delete] = allowed;
            found.push(LocationAccess {
                bucket: bucket.to_string(),
                prefix,
                list,
                read,
                write,
                delete,
            });
        }
    }
    found
}
