//! Forms and ends a pair of a primary and a standby site.
//!
//! Only root can form one: a standby receives root's access keys, and a primary gets root's rights.

use std::collections::BTreeSet;

use admin_types::buckets::MIGRATION_BUCKET;
use admin_types::replication::TargetCredentials;
use admin_types::routes;
use admin_types::routes::parameters::{invalid_argument, parse_bucket};
use admin_types::standby::{
    AddStandbyRequest, FollowRequest, ProgressReceipt, SiteProgress, SiteRole, SiteStatus,
};
use auth::{RequestView, SignatureClaim};
use cluster_state::{
    ClusterState, Command, Credential, PrimarySite, SiteChange, StandbySite, State,
};
use http::HeaderValue;
use s3_types::{ErrorCode, S3Error};

use super::remote_targets::parse_server;
use crate::context::AdminContext;
use crate::handler::Handler;

const REPLACED_MESSAGE: &str = "This site was replaced when its standby was promoted. Make it the \
    standby of that site. To let both sites accept writes instead, run `standby promote --force`.";

impl Handler for routes::GetStandbyStatus {
    async fn handle(self, ctx: &AdminContext) -> Result<SiteStatus, S3Error> {
        Ok(ctx.replicator.site_status().await)
    }
}

impl Handler for routes::AddStandby {
    async fn handle(self, ctx: &AdminContext) -> Result<SiteStatus, S3Error> {
        propose(add_standby(Self::read_body(ctx).await?, ctx).await?, ctx).await
    }
}

impl Handler for routes::RemoveStandby {
    async fn handle(self, ctx: &AdminContext) -> Result<SiteStatus, S3Error> {
        propose(SiteChange::RemoveStandby, ctx).await
    }
}

impl Handler for routes::RetryStandby {
    async fn handle(self, ctx: &AdminContext) -> Result<SiteStatus, S3Error> {
        let now_ms = ctx.now.as_millis();
        propose(SiteChange::RetryFailed { now_ms }, ctx).await
    }
}

impl Handler for routes::PromoteStandby {
    async fn handle(self, ctx: &AdminContext) -> Result<SiteStatus, S3Error> {
        match (is_replaced(ctx), self.undo) {
            (true, true) => Err(invalid_argument(REPLACED_MESSAGE)),
            (true, false) => propose(reinstate(ctx, self.force).await?, ctx).await,
            (false, true) => propose(SiteChange::Promote, ctx).await,
            (false, false) => {
                fail_over(ctx).await?;
                Ok(ctx.replicator.site_status().await)
            }
        }
    }
}

/// Commits a change, and returns the resulting status.
async fn propose(change: SiteChange, ctx: &AdminContext) -> Result<SiteStatus, S3Error> {
    ctx.propose(Command::Sites(change)).await?;
    Ok(ctx.replicator.site_status().await)
}

/// Returns the value of the promotion header for a request whose access key was rejected.
///
/// The secret of a former primary is not kept, so its random access key alone entitles it to the
/// two times.
pub(crate) fn describe_promotion(
    cluster_state: &ClusterState,
    request: &RequestView<'_>,
) -> Option<HeaderValue> {
    let claim = SignatureClaim::parse(request).ok()?;
    let (access_key, _) = claim.credential()?;
    let now_ms = cluster_state.now().as_millis();
    let state = cluster_state.view();
    let promotion = state.promotion_revoking(access_key.as_str(), now_ms)?;
    HeaderValue::try_from(serde_json::to_string(&promotion).ok()?).ok()
}

fn is_replaced(ctx: &AdminContext) -> bool {
    ctx.cluster_state.site_role(&ctx.state) == SiteRole::Replaced
}

async fn fail_over(ctx: &AdminContext) -> Result<(), S3Error> {
    let change = ctx.state.failover(ctx.now.as_millis());
    ctx.propose(Command::Sites(change)).await?;
    if let Some(primary) = &ctx.state.sites.primary {
        let format = |ms| s3_types::iso8601(types::Timestamp::from_millis(ms));
        tracing::warn!(
            primary = primary.url,
            complete_up_to = primary.complete_ms.map(format),
            "promoted this standby site"
        );
    }
    Ok(())
}

/// Returns the change that lets a replaced primary accept writes again, as a separate deployment.
async fn reinstate(ctx: &AdminContext, force: bool) -> Result<SiteChange, S3Error> {
    if !force {
        return Err(invalid_argument(REPLACED_MESSAGE));
    }
    // Otherwise it would learn of the promotion again.
    ctx.propose(Command::Sites(SiteChange::RemoveStandby))
        .await?;
    Ok(SiteChange::Promote)
}

/// Returns the change that completes `standby/add`.
///
/// A standby accepts only its own primary, once that is read-only. It then takes over the role.
async fn add_standby(
    request: AddStandbyRequest,
    ctx: &AdminContext,
) -> Result<SiteChange, S3Error> {
    let config = parse_server(&request.target)?;
    let site = Box::new(StandbySite {
        id: getrandom::u64().map_err(|_| ErrorCode::InternalError)?,
        deployment: ctx.replicator.check_standby(&config).await?,
        config,
        since_ms: ctx.now.as_millis(),
        was_equal: request.is_equal,
        generation: ctx.state.generation,
        deleted_buckets: BTreeSet::new(),
        access: Default::default(),
    });
    match &ctx.state.sites.primary {
        _ if is_replaced(ctx) => Err(invalid_argument(REPLACED_MESSAGE)),
        None => Ok(SiteChange::SetStandby(site)),
        Some(primary) if primary.deployment == site.deployment => {
            // A separate change, so that every leaseholder has it before any node accepts a write.
            let excluded_bucket = MIGRATION_BUCKET.to_owned();
            ctx.propose(Command::Sites(SiteChange::LinkToPrimary {
                site,
                excluded_bucket,
            }))
            .await?;
            let synced = ctx.admin.sync_leaseholders().await;
            synced.map_err(|reason| {
                let message = format!("Not every node has confirmed the new standby: {reason}.");
                S3Error::new(ErrorCode::ServiceUnavailable, message)
            })?;
            Ok(SiteChange::Promote)
        }
        Some(_) => Err(invalid_argument(
            "A standby cannot have a standby. Promote it first.",
        )),
    }
}

impl Handler for routes::DiscardStandbyBucket {
    async fn handle(self, ctx: &AdminContext) -> Result<SiteStatus, S3Error> {
        let name = Self::read_body(ctx).await?;
        parse_bucket(&name)?;
        if !ctx.state.can_discard_on_standby(&name) {
            return Err(invalid_argument(
                "This site has no standby, or copies that bucket to it.",
            ));
        }
        propose(SiteChange::DiscardBucket(name), ctx).await
    }
}

/// Returns why a deployment must not become the standby of the one in `request`.
fn follow_obstacle(state: &State, request: &FollowRequest) -> Option<&'static str> {
    let identities = &state.identities;
    let is_empty = state.buckets.is_empty()
        && identities.users.is_empty()
        && identities.service_accounts.is_empty();
    match (&state.sites.primary, &state.sites.standby) {
        _ if request.deployment == state.deployment => {
            Some("A deployment cannot be its own standby.")
        }
        (Some(primary), _) if primary.deployment == request.deployment => {
            (state.replacement().is_some() && !request.force).then_some(
                "This site was replaced, and may have the only copy of its last writes. Copy them \
                 with `replicate restore`, then add --force.",
            )
        }
        (Some(_), _) => Some("This site is the standby of another deployment. Promote it first."),
        (_, Some(standby)) if standby.deployment != request.deployment => {
            Some("This site has a standby of its own. Check the order of the arguments.")
        }
        _ if is_empty || request.force => None,
        _ => Some(
            "This site has buckets or users. As a standby it becomes read-only, and its users and \
             bucket settings are replaced. Check the order of the arguments, then add --force.",
        ),
    }
}

impl Handler for routes::FollowPrimary {
    async fn handle(self, ctx: &AdminContext) -> Result<TargetCredentials, S3Error> {
        let request = Self::read_body(ctx).await?;
        if let Some(obstacle) = follow_obstacle(&ctx.state, &request) {
            return Err(invalid_argument(obstacle));
        }
        let Credential {
            access_key,
            secret_key,
        } = match &ctx.state.sites.primary {
            Some(primary) => primary.credential.clone(),
            None => {
                let random = || getrandom::u64().map_err(|_| ErrorCode::InternalError);
                let credential =
                    PrimarySite::new_credential([random()?, random()?, random()?, random()?]);
                let site = PrimarySite {
                    deployment: request.deployment,
                    url: request.url,
                    credential: credential.clone(),
                    since_ms: ctx.now.as_millis(),
                    complete_ms: None,
                    exceptions: Vec::new(),
                };
                ctx.propose(Command::Sites(SiteChange::SetPrimary(Box::new(site))))
                    .await?;
                credential
            }
        };
        Ok(TargetCredentials {
            access_key,
            secret_key,
            session_token: String::new(),
        })
    }
}

impl Handler for routes::ReportProgress {
    /// Stores the primary's report, unless the body is `null`.
    async fn handle(self, ctx: &AdminContext) -> Result<ProgressReceipt, S3Error> {
        let primary = ctx
            .state
            .sites
            .primary
            .as_ref()
            .filter(|_| ctx.is_primary_site());
        let mut stored = primary.ok_or(ErrorCode::AccessDenied)?.complete_ms;
        if let Some(SiteProgress {
            complete_ms,
            exceptions,
            ..
        }) = Self::read_body(ctx).await?
        {
            ctx.propose(Command::Sites(SiteChange::ReportProgress {
                complete_ms,
                exceptions,
            }))
            .await?;
            stored = stored.max(complete_ms);
        }
        Ok(ProgressReceipt {
            complete_ms: stored,
            root_user: ctx.root_access_key().to_owned(),
        })
    }
}
