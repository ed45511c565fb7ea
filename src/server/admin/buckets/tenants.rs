//! The load and the rate limits of users and buckets.

use std::time::Duration;

use admin_types::routes;
use admin_types::routes::parameters::invalid_argument;
use admin_types::tenants::{Activity, ActivityReport, RateLimit, RateLimits, Scope};
use auth::normalize_name;
use cluster_state::{Command, ROOT_PRINCIPAL, Subject};
use s3_types::{ErrorCode, S3Error};
use server_node::local_node::LocalNode;

use crate::cluster::calls::NodeHandler;
use crate::context::AdminContext;
use crate::handler::Handler;
use crate::response::{AdminResponse, json_response};

/// How many users, and how many buckets, can have a limit of their own.
const ENTRIES_MAX: usize = 10_000;
/// The maximum length of a federated user's name, in bytes.
const NAME_LEN_MAX: usize = 1024;
/// The lowest bandwidth limit in bytes per second. Below it, clients would time out.
const BANDWIDTH_MIN: u64 = 64 << 10;
/// How many users or buckets a report lists.
const REPORT_LEN_MAX: usize = 100;
/// How many users or buckets a node reports.
const NODE_REPORT_LEN_MAX: usize = 1000;
/// Timeout for the report of a peer. It is short so that one hung node does not block the console.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

impl Handler for routes::ListTopUsers {
    async fn handle(self, ctx: &AdminContext) -> Result<ActivityReport, S3Error> {
        Ok(rank(Scope::User, ctx).await)
    }
}

impl Handler for routes::ListTopBuckets {
    async fn handle(self, ctx: &AdminContext) -> Result<ActivityReport, S3Error> {
        Ok(rank(Scope::Bucket, ctx).await)
    }
}

/// Returns the busiest users of a node or, if the input is true, its busiest buckets.
impl NodeHandler for routes::ListTopUsers {
    type Input = bool;
    type Output = Vec<Activity>;

    async fn execute(buckets: bool, node: &LocalNode) -> Result<Self::Output, String> {
        let scope = if buckets { Scope::Bucket } else { Scope::User };
        let activity = node.sources.admission.meters().activity(scope);
        Ok(admission::busiest(activity, NODE_REPORT_LEN_MAX))
    }
}

async fn rank(scope: Scope, ctx: &AdminContext) -> ActivityReport {
    let mut report = ActivityReport::default();
    let nodes = ctx
        .admin
        .ask_all::<routes::ListTopUsers>(scope == Scope::Bucket, REPORT_TIMEOUT);
    for (address, entries) in nodes.await {
        match entries {
            Ok(entries) => report.entries.extend(entries),
            Err(_) => report.unreachable_nodes.push(address),
        }
    }
    report.entries = admission::busiest(report.entries, REPORT_LEN_MAX);
    report
}

impl Handler for routes::ListRateLimits {
    async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        json_response(&ctx.state.rate_limits)
    }
}

impl Handler for routes::GetRateLimit {
    fn validate(&self) -> Result<(), S3Error> {
        subject(self.user.as_deref(), self.bucket.as_deref()).map(drop)
    }

    async fn handle(self, ctx: &AdminContext) -> Result<RateLimit, S3Error> {
        let (scope, name) = subject(self.user.as_deref(), self.bucket.as_deref())?;
        let name = resolve_name(scope, name.to_owned(), ctx)?;
        ctx.report_revision(Subject::RateLimit(scope, &name));
        let limit = ctx.state.rate_limits.entries(scope).get(&name);
        Ok(limit.copied().unwrap_or_default())
    }
}

impl Handler for routes::SetRateLimit {
    fn validate(&self) -> Result<(), S3Error> {
        subject(self.user.as_deref(), self.bucket.as_deref()).map(drop)
    }

    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let (scope, name) = subject(self.user.as_deref(), self.bucket.as_deref())?;
        let name = resolve_name(scope, name.to_owned(), ctx)?;
        let limit = Some(parse_limit(ctx)?);
        let entries = ctx.state.rate_limits.entries(scope);
        if entries.len() >= ENTRIES_MAX && !entries.contains_key(&name) {
            return Err(invalid_argument(format!(
                "There are already {ENTRIES_MAX} rate limits. Replace some by a default."
            )));
        }
        ctx.propose(Command::SetRateLimit { scope, name, limit })
            .await
    }
}

impl Handler for routes::RemoveRateLimit {
    fn validate(&self) -> Result<(), S3Error> {
        subject(self.user.as_deref(), self.bucket.as_deref()).map(drop)
    }

    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let (scope, name) = subject(self.user.as_deref(), self.bucket.as_deref())?;
        let name = resolve_name(scope, name.to_owned(), ctx)?;
        let limit = None;
        ctx.propose(Command::SetRateLimit { scope, name, limit })
            .await
    }
}

fn subject<'a>(
    user: Option<&'a str>,
    bucket: Option<&'a str>,
) -> Result<(Scope, &'a str), S3Error> {
    match (user, bucket) {
        (Some(user), None) => Ok((Scope::User, user)),
        (None, Some(bucket)) => Ok((Scope::Bucket, bucket)),
        _ => Err(invalid_argument("Specify either a user or a bucket.")),
    }
}

fn parse_limit(ctx: &AdminContext) -> Result<RateLimit, S3Error> {
    let limit: RateLimit = ctx.json_body().map_err(|_| {
        invalid_argument("`requests` and `bandwidth` must be positive whole numbers, or absent.")
    })?;
    if limit
        .bandwidth
        .is_some_and(|bytes| bytes.get() < BANDWIDTH_MIN)
    {
        return Err(invalid_argument(
            "The bandwidth must be at least 64 KiB per second.",
        ));
    }
    Ok(limit)
}

/// Returns the name under which a limit takes effect, or fails if it would apply to no request.
fn resolve_name(scope: Scope, name: String, ctx: &AdminContext) -> Result<String, S3Error> {
    let state = &ctx.state;
    if name == RateLimits::DEFAULT || state.rate_limits.entries(scope).contains_key(&name) {
        return Ok(name);
    }
    if scope == Scope::Bucket {
        let exists = state.buckets.contains_key(&name);
        return exists.then_some(name).ok_or(ErrorCode::NoSuchBucket.into());
    }
    if [ctx.root_access_key(), ROOT_PRINCIPAL, RateLimits::ROOT].contains(&name.as_str())
        && !state.identities.users.contains_key(&name)
    {
        return Ok(ROOT_PRINCIPAL.to_owned());
    }
    if let Some(key) = state.identities.service_accounts.get(&name) {
        return Err(invalid_argument(format!(
            "This is an access key. Set the limit for its user, {}.",
            ctx.owner_of(key)
        )));
    }
    let normalized = normalize_name(&name);
    let user = ctx.resolve_user_name(&normalized);
    if state.identities.users.contains_key(user) {
        return Ok(user.to_owned());
    }
    // Federated users are not stored. Their names have the form `provider=subject`.
    let is_federated = name.contains('=') && name.len() <= NAME_LEN_MAX;
    is_federated
        .then_some(name)
        .ok_or(ErrorCode::XMinioAdminNoSuchUser.into())
}
