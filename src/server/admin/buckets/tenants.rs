//! The rate limits of users and buckets.

use admin_types::tenants::{RateLimit, RateLimits, Scope};
use auth::{Action, normalize_name};
use cluster_state::{Command, ROOT_PRINCIPAL, Subject};
use http::Method;
use s3_types::{ErrorCode, Query, S3Error};

use crate::context::AdminContext;
use crate::request::invalid_argument;
use crate::response::{AdminResponse, empty_response, json_response, with_revision};

/// How many users, and how many buckets, can have a limit of their own.
const ENTRIES_MAX: usize = 10_000;
/// The maximum length of a federated user's name, in bytes.
const NAME_LEN_MAX: usize = 1024;
/// The lowest bandwidth limit in bytes per second. Below it, clients would time out.
const BANDWIDTH_MIN: u64 = 64 << 10;

/// An operation on rate limits.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum TenantOp {
    ListLimits,
    GetLimit(Scope, String),
    /// The body is a [`RateLimit`].
    SetLimit(Scope, String),
    RemoveLimit(Scope, String),
}

impl TenantOp {
    pub(crate) fn parse(
        method: &Method,
        path: &str,
        query: &Query,
    ) -> Result<Option<Self>, S3Error> {
        let with_subject =
            |op: fn(Scope, String) -> Self| match (query.value("user"), query.value("bucket")) {
                (Some(user), None) => Ok(op(Scope::User, user.to_owned())),
                (None, Some(bucket)) => Ok(op(Scope::Bucket, bucket.to_owned())),
                _ => Err(invalid_argument("Specify either a user or a bucket.")),
            };
        Ok(Some(match (method.as_str(), path) {
            ("GET", "rate-limits") => Self::ListLimits,
            ("GET", "rate-limit") => with_subject(Self::GetLimit)?,
            ("PUT", "rate-limits") => with_subject(Self::SetLimit)?,
            ("DELETE", "rate-limits") => with_subject(Self::RemoveLimit)?,
            _ => return Ok(None),
        }))
    }

    pub(crate) fn required_actions(&self) -> &'static [Action] {
        match self {
            Self::ListLimits => &[Action::ServerInfo, Action::ConfigUpdate],
            Self::GetLimit(..) | Self::SetLimit(..) | Self::RemoveLimit(..) => {
                &[Action::ConfigUpdate]
            }
        }
    }

    pub(crate) async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        let command = match self {
            Self::ListLimits => return json_response(&ctx.state.rate_limits),
            Self::GetLimit(scope, name) => {
                let name = resolve_name(scope, name, ctx)?;
                let limit = ctx.state.rate_limits.entries(scope).get(&name);
                let response = json_response(&limit.copied().unwrap_or_default())?;
                let revision = ctx.state.revision(Subject::RateLimit(scope, &name));
                return Ok(with_revision(response, Some(&revision)));
            }
            Self::SetLimit(scope, name) => {
                let name = resolve_name(scope, name, ctx)?;
                let limit = Some(parse_limit(ctx)?);
                let entries = ctx.state.rate_limits.entries(scope);
                if entries.len() >= ENTRIES_MAX && !entries.contains_key(&name) {
                    return Err(invalid_argument(format!(
                        "There are already {ENTRIES_MAX} rate limits. Replace some by a default."
                    )));
                }
                Command::SetRateLimit { scope, name, limit }
            }
            Self::RemoveLimit(scope, name) => {
                let name = resolve_name(scope, name, ctx)?;
                Command::SetRateLimit {
                    scope,
                    name,
                    limit: None,
                }
            }
        };
        ctx.propose(command).await?;
        Ok(empty_response())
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
