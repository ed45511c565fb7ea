//! Share links: expiring service accounts whose policy covers one object or prefix
//! (`docs/internals/security.md`).

use admin_types::access::AccessCheck;
use admin_types::access_keys::ServiceAccountAttributes;
use admin_types::iam::SERVICE_ACCOUNT_LIFETIME_MS;
use admin_types::links::{
    CreatedLink, LINK_ACCOUNT_NAME, LinkInfo, LinkKind, LinkList, LinkTarget, SharedResource,
};
use admin_types::routes;
use admin_types::routes::parameters::invalid_argument;
use auth::Action;
use cluster_state::{Credential, ServiceAccount, link_policy};
use s3_types::{ErrorCode, S3Error};
use types::VersionId;

use crate::context::AdminContext;
use crate::handler::Handler;
use crate::handler::access::{Access, Caller};
use crate::iam::{access, federated_keys, service_accounts};
use crate::response::format_time;

/// Maximum number of unexpired links of one user.
const USER_LINKS_MAX: usize = 500;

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
        Ok(LinkList { links })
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
        if routes::ListLinks::default().handle(ctx).await?.links.len() >= USER_LINKS_MAX {
            return Err(invalid_argument(format!(
                "A user can have at most {USER_LINKS_MAX} share links. Revoke some first."
            )));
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
        let link = link.ok_or(ErrorCode::OperationAborted)?;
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

/// Rejects a link that would not work. Each use of a link is authorized again.
fn check_access(target: &LinkTarget, ctx: &AdminContext) -> Result<(), S3Error> {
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
    for (action, key) in required {
        let check = AccessCheck {
            action: action.as_str().to_owned(),
            bucket: Some(target.bucket.clone()),
            key: Some(key.clone()),
            context: [version.clone()].into(),
        };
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
