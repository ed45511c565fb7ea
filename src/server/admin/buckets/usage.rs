//! The daily history of usage, and monthly reports.

use std::collections::BTreeSet;
use std::time::Duration;

use admin_types::routes;
use admin_types::routes::parameters::{UsageGrouping, invalid_argument};
use admin_types::usage::{UsageHistory, UsageReport};
use auth::{Action, Resource};
use cluster_state::ROOT_PRINCIPAL;
use s3_types::{ErrorCode, S3Error};
use server_node::local_node::LocalNode;
use types::{BucketName, ObjectKey};
use usage_history::{Day, NodeReport, Query, Selection, Viewer, principal_of, to_csv};

use crate::cluster::calls::NodeHandler;
use crate::context::AdminContext;
use crate::handler::Handler;
use crate::handler::access::{Access, Caller};
use crate::response::{AdminResponse, response_with_type};

/// Timeout for the unsaved counts of a peer. It is short so that one hung node blocks no report.
const PEER_TIMEOUT: Duration = Duration::from_secs(3);
/// The days of a history whose request has no start.
const DEFAULT_DAYS: u64 = 31;

impl Handler for routes::GetUsageHistory {
    fn refine(&self, _: &Caller<'_>, access: &mut Access) {
        access.is_self_service = true;
    }

    async fn handle(self, ctx: &AdminContext) -> Result<UsageHistory, S3Error> {
        let parse = |text: &str| {
            Day::parse(text).ok_or_else(|| invalid_argument("Write days as YYYY-MM-DD."))
        };
        let today = Day::of(ctx.now);
        let last = self.to.as_deref().map_or(Ok(today), parse)?;
        let default = Day(last.min(today).0.saturating_sub(DEFAULT_DAYS - 1));
        let first = self.from.as_deref().map_or(Ok(default), parse)?;
        if first > last {
            return Err(invalid_argument("The first day is after the last one."));
        }
        let selection = select(self, ctx)?;
        let history = query((first, last), ctx).await?.history(selection);
        history.await.map_err(|error| unavailable(&error))
    }
}

/// Returns what a node has not saved about the days between these two.
impl NodeHandler for routes::GetUsageHistory {
    type Input = (u64, u64);
    type Output = NodeReport;

    async fn execute((first, last): Self::Input, node: &LocalNode) -> Result<NodeReport, String> {
        let report = node.usage_history.report(Day(first), Day(last));
        report.map_err(|error| error.to_string())
    }
}

impl Handler for routes::GetUsageReport {
    fn refine(&self, _: &Caller<'_>, access: &mut Access) {
        access.is_self_service = true;
    }

    async fn handle(self, ctx: &AdminContext) -> Result<UsageReport, S3Error> {
        report(self.month, self.by, self.tag, ctx).await
    }
}

impl Handler for routes::GetUsageCsv {
    fn refine(&self, _: &Caller<'_>, access: &mut Access) {
        access.is_self_service = true;
    }

    async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        let csv = to_csv(&report(self.month, self.by, self.tag, ctx).await?);
        Ok(response_with_type("text/plain; charset=utf-8", csv.into()))
    }
}

async fn report(
    month: Option<String>,
    by: UsageGrouping,
    tag: Option<String>,
    ctx: &AdminContext,
) -> Result<UsageReport, S3Error> {
    if tag
        .as_ref()
        .is_some_and(|key| key.is_empty() || by != UsageGrouping::Tag)
    {
        return Err(invalid_argument(
            "`tag` needs the key of a tag, and `by=tag`.",
        ));
    }
    let day = match month {
        Some(month) => Day::parse(&format!("{month}-01")),
        None => Some(Day::of(ctx.now)),
    };
    let day = day.ok_or_else(|| invalid_argument("Write the month as YYYY-MM."))?;
    let report = query(day.month(), ctx).await?.report(by, tag, &ctx.state);
    report.await.map_err(|error| unavailable(&error))
}

/// Resolves a name to its current holder or, if there is none, to all earlier ones.
fn select(request: routes::GetUsageHistory, ctx: &AdminContext) -> Result<Selection, S3Error> {
    let routes::GetUsageHistory {
        by,
        name,
        value,
        id,
        ..
    } = request;
    let id = id.map(|id| u64::from_str_radix(&id, 16)).transpose();
    let id = id.map_err(|_| invalid_argument("Take the ID from a monthly report."))?;
    let (state, name) = (&ctx.state, name.as_deref());
    Ok(match (by, name, value, id) {
        (UsageGrouping::Bucket, None, None, None) => Selection::Total,
        (_, Some(""), ..) => return Err(invalid_argument("The name is empty.")),
        (UsageGrouping::Tag, Some(key), value, None) => Selection::Tag(key.to_owned(), value),
        (UsageGrouping::Bucket, Some(name), None, id) => {
            let current = state.buckets.get(name).map(|bucket| bucket.id().as_u64());
            Selection::Bucket(principal_of(name).to_owned(), id.or(current))
        }
        (UsageGrouping::User, Some(name), None, id) => {
            let is_admin = || ctx.authorize(Action::DataUsageInfo).is_ok();
            let name = match ctx.resolve_user_name(name) {
                name if state.identities.users.contains_key(name) => name,
                name if name == ctx.root_access_key() && is_admin() => ROOT_PRINCIPAL,
                name => principal_of(name),
            };
            Selection::User(name.to_owned(), id.or(state.identities.user_id(name)))
        }
        _ => {
            return Err(invalid_argument(
                "Give a bucket or user a `name` and at most an `id`, and a tag a `name` and at \
                 most a `value`.",
            ));
        }
    })
}

/// Starts a query about those of the days that are retained and have begun.
async fn query((first, last): (Day, Day), ctx: &AdminContext) -> Result<Query<'_>, S3Error> {
    let today = Day::of(ctx.now);
    let oldest = today.oldest_retained();
    let (first, last) = (first.max(oldest), last.min(today));
    if first > last {
        return Err(invalid_argument(format!(
            "The history covers only the days from {oldest} to {today}."
        )));
    }
    let viewer = viewer(ctx).await?;
    let nodes = (ctx.admin).ask_all::<routes::GetUsageHistory>((first.0, last.0), PEER_TIMEOUT);
    Ok(Query::new(
        &ctx.admin.node.internal,
        (first, last),
        viewer,
        nodes.await,
    ))
}

/// Determines whose usage the caller may see.
///
/// A bucket that an administrator has created has no owner, so it counts as the own bucket of each
/// user who may list and write all of it.
async fn viewer(ctx: &AdminContext) -> Result<Viewer, S3Error> {
    if ctx.authorize(Action::DataUsageInfo).is_ok() {
        return Ok(Viewer::All);
    }
    let (requester, state) = (&ctx.requester, &ctx.state);
    // A policy that covers all objects also matches an object named `*`.
    let wildcard = ObjectKey::parse("*").map_err(|_| ErrorCode::InternalError)?;
    let is_allowed = |action, resource| requester.authorize(state, action, resource).is_ok();
    let may_use = |name: BucketName| {
        is_allowed(Action::ListBucket, Resource::Bucket(name.clone()))
            && is_allowed(Action::PutObject, Resource::Object(name, wildcard.clone()))
    };
    let user = requester.principal_name();
    let id = state
        .identities
        .user_id(user)
        .ok_or(ErrorCode::AccessDenied)?;
    let mut assigned = BTreeSet::new();
    for (name, bucket) in &state.buckets {
        let is_assigned = || {
            bucket.owner().is_none_or(|owner| owner == (user, id))
                && BucketName::parse(name).is_ok_and(may_use)
        };
        if requester.decide_listed(bucket, is_assigned).await? {
            assigned.insert(bucket.id().as_u64());
        }
    }
    let name = user.to_owned();
    Ok(Viewer::User { name, id, assigned })
}

fn unavailable(error: &usage_history::Error) -> S3Error {
    let message = format!("Failed to read the usage history: {error}.");
    S3Error::new(ErrorCode::ServiceUnavailable, message)
}
