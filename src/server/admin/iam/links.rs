//! Share links: expiring service accounts whose policy covers one object or prefix
//! (`docs/internals/security.md`).

use std::time::Duration;

use admin_types::access::AccessCheck;
use admin_types::access_keys::ServiceAccountAttributes;
use admin_types::iam::SERVICE_ACCOUNT_LIFETIME_MS;
use admin_types::links::{
    CreatedLink, LINK_ACCOUNT_NAME, LinkInfo, LinkKind, LinkList, LinkState, LinkTarget,
    SharedResource,
};
use admin_types::routes;
use admin_types::routes::parameters::invalid_argument;
use auth::Action;
use cluster_state::{Credential, ServiceAccount, link_policy};
use futures_util::stream::{self, StreamExt};
use s3_types::{ErrorCode, S3Error};
use store::ListRequest;
use tokio::time::timeout;
use types::{ObjectKey, VersionId};

use crate::context::AdminContext;
use crate::handler::Handler;
use crate::handler::access::{Access, Caller};
use crate::iam::{access, federated_keys, service_accounts};
use crate::response::format_time;

/// Maximum number of unexpired links of one user.
const USER_LINKS_MAX: usize = 500;
/// Time limit for finding the states of the links in one response. The rest stay unknown.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(3);
/// The number of links whose states are looked up at once.
const CONCURRENT_LOOKUPS: usize = 8;

impl Handler for routes::RevokeLink {
    fn refine(&self, caller: &Caller<'_>, access: &mut Access) {
        access.is_self_service = caller.owns_key(&self.id);
    }

    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let key = ctx.state.identities.service_accounts.get(&self.id);
        if !key.is_some_and(|key| key.is_link()) {
            let message = "The share link does not exist.";
            return Err(S3Error::new(ErrorCode::XMinioAdminNoSuchAccessKey, message));
        }
        service_accounts::remove(self.id, ctx).await
    }
}

impl Handler for routes::DescribeOwnLink {
    async fn handle(self, ctx: &AdminContext) -> Result<SharedResource, S3Error> {
        signing_link(ctx).ok_or_else(|| ErrorCode::AccessDenied.into())
    }
}

/// Returns the link whose credential signed the request, if any.
pub(crate) fn signing_link(ctx: &AdminContext) -> Option<SharedResource> {
    shared_resource(
        ctx.state
            .identities
            .service_accounts
            .get(ctx.access_key())?,
    )
}

fn shared_resource(key: &ServiceAccount) -> Option<SharedResource> {
    Some(SharedResource {
        target: key.link_target()?,
        expiration: format_time(key.expires_ms?),
        description: key.description.clone(),
    })
}

/// Describes a service account if it is a link that has neither expired nor been revoked.
fn describe(key: &ServiceAccount, ctx: &AdminContext) -> Option<LinkInfo> {
    let resource = shared_resource(key).filter(|_| !service_accounts::has_ended(key, ctx))?;
    let owner = ctx.owner_of(key);
    let user = ctx.state.identities.users.get(owner);
    Some(LinkInfo {
        id: key.credential.access_key.clone(),
        owner: owner.to_owned(),
        enabled: key.enabled && user.is_none_or(|user| user.is_active()),
        state: LinkState::Unknown,
        resource,
    })
}

impl Handler for routes::ListLinks {
    fn refine(&self, caller: &Caller<'_>, access: &mut Access) {
        access.is_self_service = !self.all && caller.is_each_user(&self.users);
    }

    async fn handle(self, ctx: &AdminContext) -> Result<LinkList, S3Error> {
        let keys: Vec<&ServiceAccount> = match &self.users {
            _ if self.all => {
                ctx.authorize(Action::ListUsers)?;
                ctx.state.identities.service_accounts.values().collect()
            }
            names if names.is_empty() => service_accounts::owned_by(ctx.parent_user(), ctx),
            names => names
                .iter()
                .flat_map(|name| service_accounts::owned_by(name, ctx))
                .collect(),
        };
        let mut links = Vec::new();
        for key in keys {
            ctx.requester.yield_if_busy().await;
            links.extend(describe(key, ctx));
        }
        let lookups = stream::iter(0..links.len())
            .map(|at| {
                let link = links.get(at).cloned();
                async move { Some((at, find_state(&link?, ctx).await?)) }
            })
            .buffer_unordered(CONCURRENT_LOOKUPS)
            .take_until(tokio::time::sleep(LOOKUP_TIME_MAX));
        let states: Vec<_> = lookups.boxed().collect().await;
        for (at, state) in states.into_iter().flatten() {
            if let Some(link) = links.get_mut(at) {
                link.state = state;
            }
        }
        Ok(LinkList { links })
    }
}

/// Returns what the holder of a link finds, unless the caller could not find that out otherwise.
async fn find_state(link: &LinkInfo, ctx: &AdminContext) -> Option<LinkState> {
    ctx.requester.yield_if_busy().await;
    let may_explain = link.owner == ctx.parent_user() || access::authorize_other_users(ctx).is_ok();
    if !link.enabled || !may_explain {
        return None;
    }
    let target = &link.resource.target;
    for check in required_access(target) {
        if !access::is_key_allowed(&link.id, &check, ctx).ok()? {
            return Some(LinkState::Denied);
        }
    }
    check_access(target, ctx).ok()?;
    look_up(target, ctx).await
}

/// Returns whether the object or folder of a link exists, or `None` if the lookup fails.
async fn look_up(target: &LinkTarget, ctx: &AdminContext) -> Option<LinkState> {
    let bucket = ctx.state.buckets.get(&target.bucket)?.id();
    let store = &ctx.admin.node.store;
    match target.kind {
        LinkKind::Upload => Some(LinkState::Working),
        LinkKind::Folder => {
            let request = ListRequest {
                bucket,
                prefix: target.key.clone(),
                after: None,
                delimiter: None,
                max_entries: 1,
            };
            let page = store.list(&request).await.ok()?;
            Some(if page.entries.is_empty() && !page.truncated {
                LinkState::Empty
            } else {
                LinkState::Working
            })
        }
        LinkKind::Object => {
            let key = ObjectKey::parse(&target.key).ok()?;
            let version = target.version_id.as_deref().map(VersionId::parse);
            let version = version.transpose().ok()?;
            match store.find_metadata(bucket, &key, version).await {
                Ok(_) => Some(LinkState::Working),
                Err(
                    store::Error::NoSuchKey
                    | store::Error::NoSuchVersion
                    | store::Error::DeleteMarker { .. },
                ) => Some(LinkState::Missing),
                Err(_) => None,
            }
        }
    }
}

impl Handler for routes::CreateLink {
    fn refine(&self, caller: &Caller<'_>, access: &mut Access) {
        access.is_self_service = caller.has_self_service();
        access.has_lifetime = true;
    }

    async fn handle(self, ctx: &AdminContext) -> Result<CreatedLink, S3Error> {
        let mut request = Self::read_body(ctx).await?;
        normalize_target(&mut request.target)?;
        check_access(&request.target, ctx)?;
        let lifetime_ms = request.expires_secs.saturating_mul(1000);
        let max_ms = federated_keys::lifetime_max_ms(ctx);
        if !(*SERVICE_ACCOUNT_LIFETIME_MS.start()..=max_ms).contains(&lifetime_ms) {
            let days = max_ms / (24 * 3_600_000);
            return Err(invalid_argument(format!(
                "The link must expire in between 15 minutes and {days} days."
            )));
        }
        let owned = service_accounts::owned_by(ctx.parent_user(), ctx).into_iter();
        if owned.filter_map(|key| describe(key, ctx)).count() >= USER_LINKS_MAX {
            return Err(invalid_argument(format!(
                "A user can have at most {USER_LINKS_MAX} share links. Revoke some first."
            )));
        }
        let found = timeout(LOOKUP_TIME_MAX, look_up(&request.target, ctx)).await;
        let found = found.ok().flatten().unwrap_or_default();
        if request.must_exist && found == LinkState::Missing {
            let message = "The object does not exist, so a link to it would not work.";
            return Err(S3Error::new(ErrorCode::NoSuchKey, message));
        }
        let credential = Credential::random().map_err(|_| ErrorCode::InternalError)?;
        let token = format!("{}{}", credential.access_key, credential.secret_key);
        let mut key = service_accounts::new_account(credential, None);
        let attributes = ServiceAccountAttributes {
            policy: Some(link_policy(&request.target)),
            name: Some(LINK_ACCOUNT_NAME.to_owned()),
            description: request.description,
            ..ServiceAccountAttributes::default()
        };
        service_accounts::apply_attributes(attributes, &mut key, ctx.now.as_millis())?;
        key.expires_ms = Some(ctx.now.as_millis() + lifetime_ms);
        let key = service_accounts::create(key, ctx.parent_user().to_owned(), ctx).await?;
        let state = ctx.cluster_state.view();
        let stored = state
            .identities
            .service_accounts
            .get(&key.credential.access_key);
        let link = stored.and_then(|key| describe(key, ctx));
        let mut link = link.ok_or(ErrorCode::OperationAborted)?;
        link.state = found;
        Ok(CreatedLink { link, token })
    }
}

/// Validates the key, and gives the version ID the form that policy conditions compare.
fn normalize_target(target: &mut LinkTarget) -> Result<(), S3Error> {
    let is_object = target.kind == LinkKind::Object;
    if is_object && target.key.is_empty() {
        return Err(invalid_argument("A link to an object requires its key."));
    }
    if !is_object && !target.key.is_empty() && !target.key.ends_with('/') {
        return Err(invalid_argument(
            "The prefix of a link must end with a slash.",
        ));
    }
    if let Some(version) = &mut target.version_id {
        let parsed = VersionId::parse(version).ok().filter(|_| is_object);
        let message = "The version ID must be valid, and requires a link to an object.";
        *version = parsed.ok_or_else(|| invalid_argument(message))?.to_string();
    }
    Ok(())
}

/// Returns the requests that the holder of a link sends.
fn required_access(target: &LinkTarget) -> Vec<AccessCheck> {
    let key = &target.key;
    let any_key = &format!("{}*", target.key);
    let required = match (target.kind, &target.version_id) {
        (LinkKind::Object, None) => vec![(Action::GetObject, key)],
        (LinkKind::Object, Some(_)) => vec![(Action::GetObjectVersion, key)],
        (LinkKind::Folder, _) => vec![(Action::ListBucket, key), (Action::GetObject, any_key)],
        (LinkKind::Upload, _) => vec![(Action::PutObject, any_key)],
    };
    let version = (
        "s3:VersionId".to_owned(),
        Vec::from_iter(target.version_id.clone()),
    );
    let to_check = |(action, key): (Action, &String)| AccessCheck {
        action: action.as_str().to_owned(),
        bucket: Some(target.bucket.clone()),
        key: Some(key.clone()),
        context: [version.clone()].into(),
    };
    required.into_iter().map(to_check).collect()
}

/// Rejects a link that the caller's policies do not allow. Each use of a link is authorized again.
fn check_access(target: &LinkTarget, ctx: &AdminContext) -> Result<(), S3Error> {
    for check in required_access(target) {
        if !access::is_caller_allowed(&check, ctx)? {
            let message = format!(
                "The link needs {}, which you are not allowed there.",
                check.action
            );
            return Err(S3Error::new(ErrorCode::AccessDenied, message));
        }
    }
    if ctx.state.buckets.contains_key(&target.bucket) {
        Ok(())
    } else {
        Err(ErrorCode::NoSuchBucket.into())
    }
}
