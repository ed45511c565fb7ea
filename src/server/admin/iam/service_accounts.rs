//! Handlers for service accounts: access keys that users create for applications.

use std::collections::{BTreeMap, BTreeSet};

use admin_types::access_keys::{
    AccessKeyInfo, AddServiceAccountRequest, AddServiceAccountResponse, Credentials,
    ServiceAccountAttributes, ServiceAccountList, UserKeys,
};
use admin_types::iam::SERVICE_ACCOUNT_LIFETIME_MS;
use admin_types::routes;
use admin_types::routes::parameters::{KeyTypes, Realm, invalid_argument};
use auth::{Action, Policy, Resource};
use cluster_state::{Command, Credential, IdentityChange, IndexKey, ServiceAccount, Subject};
use iam::RequestContext;
use s3_types::{ErrorCode, S3Error, parse_iso8601};
use serde_json::{Value, json};
use types::Epoch;

use crate::context::{AdminContext, delegation};
use crate::handler::Handler;
use crate::handler::access::{Access, Caller};
use crate::iam::account::merged_policy;
use crate::iam::users::check_credential;
use crate::iam::{federated_keys, realm_of, sessions};
use crate::response::{AdminResponse, confidential_response, format_time, to_json};

const POLICY_MAX: usize = 4096;
const NAME_LEN_MAX: usize = 256;
/// Maximum number of ended keys that the creation of a key removes.
const PURGED_KEYS_MAX: usize = 8;
/// What Go clients send for a time that is not set.
const UNSET_TIME: &str = "0001-01-01T00:00:00Z";
/// The policy condition key for that lifetime, in seconds.
const LIFETIME_CONDITION_KEY: &str = "svc:DurationSeconds";

/// Validates and applies the attributes that are present, and leaves the others unchanged.
pub(crate) fn apply_attributes(
    attributes: ServiceAccountAttributes,
    key: &mut ServiceAccount,
    now_ms: u64,
) -> Result<(), S3Error> {
    let invalid =
        |reason: &str| S3Error::new(ErrorCode::XMinioAdminInvalidArgument, reason.to_owned());
    if let Some(policy) = attributes.policy {
        let text = policy.to_string();
        if text.len() > POLICY_MAX {
            return Err(S3Error::too_large(
                ErrorCode::PolicyTooLarge,
                POLICY_MAX as u64,
            ));
        }
        let malformed = |error: auth::MalformedPolicy| {
            S3Error::new(ErrorCode::XMinioMalformedIAMPolicy, error.to_string())
        };
        key.policy = Some(Policy::prepare_for_identity(&text).map_err(malformed)?);
    }
    for (new, text) in [
        (attributes.name, &mut key.name),
        (attributes.description, &mut key.description),
    ] {
        if new.as_ref().is_some_and(|new| new.len() > NAME_LEN_MAX) {
            return Err(invalid(
                "A name or a description must not exceed 256 bytes.",
            ));
        }
        if new
            .as_ref()
            .is_some_and(|new| new.contains(char::is_control))
        {
            return Err(invalid(
                "A name or a description must not contain control characters.",
            ));
        }
        *text = new.unwrap_or_else(|| std::mem::take(text));
    }
    if let Some(expiry) = attributes.expiration.filter(|time| time != UNSET_TIME) {
        let expiry = parse_iso8601(&expiry)
            .ok_or_else(|| invalid("The expiration must be an ISO 8601 timestamp."))?
            .as_millis();
        // The Unix epoch means no expiry.
        key.expires_ms = Some(expiry).filter(|expiry| *expiry > 0);
        if expiry > 0 && !SERVICE_ACCOUNT_LIFETIME_MS.contains(&expiry.saturating_sub(now_ms)) {
            return Err(invalid(
                "The expiration must be between 15 minutes and 365 days from now, or unset.",
            ));
        }
    }
    key.enabled = match attributes.status.as_deref() {
        None | Some("") => key.enabled,
        Some("on" | "enabled") => true,
        Some("off" | "disabled") => false,
        Some(_) => return Err(invalid("The status must be on or off.")),
    };
    Ok(())
}

/// Returns a service account with all permissions of its owner and no expiry.
pub(crate) fn new_account(credential: Credential, owner: Option<String>) -> ServiceAccount {
    ServiceAccount {
        credential,
        owner,
        policy: None,
        enabled: true,
        expires_ms: None,
        name: String::new(),
        description: String::new(),
        federated: None,
        revision: Epoch::ZERO,
    }
}

impl Handler for routes::AddServiceAccount {
    fn refine(&self, caller: &Caller<'_>, access: &mut Access) {
        access.is_self_service = caller.has_self_service();
        access.has_lifetime = true;
    }

    async fn handle(self, ctx: &AdminContext) -> Result<AddServiceAccountResponse, S3Error> {
        add(Self::read_body(ctx).await?, ctx).await
    }
}

impl Handler for routes::AddLdapServiceAccount {
    fn refine(&self, caller: &Caller<'_>, access: &mut Access) {
        routes::AddServiceAccount.refine(caller, access);
    }

    async fn handle(self, ctx: &AdminContext) -> Result<AddServiceAccountResponse, S3Error> {
        routes::AddServiceAccount.handle(ctx).await
    }
}

/// Creates a service account for the caller or, with permission, for another user.
async fn add(
    new: AddServiceAccountRequest,
    ctx: &AdminContext,
) -> Result<AddServiceAccountResponse, S3Error> {
    let non_empty = |key: Option<String>| key.filter(|key| !key.is_empty());
    let generated = Credential::random().map_err(|_| ErrorCode::InternalError)?;
    let credential = Credential {
        access_key: non_empty(new.access_key).unwrap_or(generated.access_key),
        secret_key: non_empty(new.secret_key).unwrap_or(generated.secret_key),
    };
    let mut key = new_account(credential, None);
    apply_attributes(new.attributes, &mut key, ctx.now.as_millis())?;
    let owner = non_empty(new.target_user).unwrap_or_else(|| ctx.parent_user().to_owned());
    let key = create(key, owner, ctx).await?;
    let credentials = Credentials {
        access_key: key.credential.access_key.clone(),
        secret_key: key.credential.secret_key.clone(),
        expiration: key.expires_ms.map(format_time),
    };
    Ok(AddServiceAccountResponse { credentials })
}

/// Authorizes and stores a new service account of `owner`, and returns it as stored.
pub(crate) async fn create(
    mut key: ServiceAccount,
    owner: String,
    ctx: &AdminContext,
) -> Result<ServiceAccount, S3Error> {
    let is_federated = federated_keys::grant_for(&owner, ctx).is_some();
    if is_federated {
        federated_keys::apply_grant(&mut key, &owner, ctx)?;
    }
    authorize_with_lifetime(
        Action::CreateServiceAccount,
        &key,
        owner == ctx.account_name(),
        ctx,
    )?;
    let is_known = is_federated
        || owner == ctx.root_access_key()
        || ctx.state.identities.users.contains_key(&owner);
    // An IAM import creates LDAP users without looking up their groups.
    let stored = ctx.state.identities.users.get(&owner);
    let lacks_groups = stored.is_some_and(|user| user.login.as_deref() == Some(""));
    let missing = format!("Specified target user {owner} does not exist");
    let owner = match ctx.ldap {
        Some(_) if !is_known || lacks_groups => ctx.sync_ldap_user(&owner).await?,
        _ => is_known.then_some(owner),
    };
    let owner = owner.ok_or_else(|| S3Error::new(ErrorCode::XMinioAdminNoSuchUser, missing))?;
    check_credential(&key.credential)?;
    key.owner = Some(owner).filter(|owner| owner != ctx.root_access_key());
    delegation::check_key(None, &key, ctx)?;
    purge_ended(ctx.owner_of(&key), ctx).await?;
    let name = &key.credential.access_key;
    match set(key.clone(), None, ctx).await {
        Err(error)
            if error.code == ErrorCode::XMinioInvalidIAMCredentials
                && name != ctx.root_access_key() =>
        {
            let other = ctx.state.identities.service_accounts.get(name);
            let is_own = other.is_some_and(|other| other.owner == key.owner);
            let cause = if is_own {
                "already taken"
            } else {
                "is taken by another user"
            };
            let code = ErrorCode::XMinioIAMServiceAccountNotAllowed;
            let message = format!("{}: the service account access key {cause}", code.message());
            Err(S3Error::new(code, message))
        }
        result => result.map(|()| key),
    }
}

/// Returns whether a service account has expired, or has ended with its federated owner or the
/// bucket of its link.
pub(crate) fn has_ended(key: &ServiceAccount, ctx: &AdminContext) -> bool {
    key.expires_ms.is_some_and(|end| end <= ctx.now.as_millis()) || ctx.state.is_key_revoked(key)
}

/// Removes some of a user's ended links and federated keys, so that they do not accumulate. Other
/// expired service accounts are kept, because their owner may extend them.
async fn purge_ended(user: &str, ctx: &AdminContext) -> Result<(), S3Error> {
    let mut keys = owned_by(user, ctx);
    keys.retain(|key| has_ended(key, ctx) && (key.federated.is_some() || key.is_link()));
    keys.truncate(PURGED_KEYS_MAX);
    for key in keys {
        let name = key.credential.access_key.clone();
        match ctx
            .change_iam(IdentityChange::RemoveServiceAccount { name })
            .await
        {
            // A concurrent request removed it.
            Err(error) if error.code == ErrorCode::XMinioAdminNoSuchServiceAccount => {}
            result => result?,
        }
    }
    Ok(())
}

/// Authorizes an action on a service account, with its lifetime as a condition key.
///
/// A self-service request needs no Allow.
pub(crate) fn authorize_with_lifetime(
    action: Action,
    key: &ServiceAccount,
    is_self_service: bool,
    ctx: &AdminContext,
) -> Result<(), S3Error> {
    let requester = with_lifetime(key, ctx);
    let permit = if is_self_service {
        requester.authorize_self_service(&ctx.state, action)
    } else {
        requester.authorize(&ctx.state, action, Resource::Service)
    };
    permit.map(drop)
}

/// Adds the lifetime of `key` to the request context, so that policies can limit it. A key without
/// expiry exceeds every limit.
fn with_lifetime(key: &ServiceAccount, ctx: &AdminContext) -> RequestContext {
    let expires_ms = key.expires_ms.unwrap_or(u64::MAX);
    let seconds = expires_ms.saturating_sub(ctx.now.as_millis()) / 1000;
    ctx.requester
        .with_key(LIFETIME_CONDITION_KEY, &seconds.to_string())
}

/// Adds the shortest allowed lifetime to a request context.
pub(crate) fn with_min_lifetime(requester: &RequestContext) -> RequestContext {
    requester.with_key(
        LIFETIME_CONDITION_KEY,
        &(SERVICE_ACCOUNT_LIFETIME_MS.start() / 1000).to_string(),
    )
}

impl Handler for routes::UpdateServiceAccount {
    fn refine(&self, caller: &Caller<'_>, access: &mut Access) {
        access.is_self_service = caller.owns_key(&self.access_key);
        access.has_lifetime = true;
    }

    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let mut changes = Self::read_body(ctx).await?;
        let existing = find(&self.access_key, ctx)?;
        let mut key = existing.clone();
        let replaces = Some(existing.revision);
        if let Some(secret_key) = changes.secret_key.filter(|secret| !secret.is_empty()) {
            key.credential.secret_key = secret_key;
            check_credential(&key.credential)?;
        }
        // As in MinIO, a blank document removes the policy. A document with only a version allows
        // nothing.
        let is_blank = |policy: &mut Value| {
            let blanks = [json!(null), json!(""), json!([])];
            let fields = policy.as_object();
            fields.is_some_and(|fields| fields.values().all(|value| blanks.contains(value)))
        };
        if changes.attributes.policy.take_if(is_blank).is_some() {
            key.policy = None;
        }
        apply_attributes(changes.attributes, &mut key, ctx.now.as_millis())?;
        let adds_access = delegation::adds_access(existing, &key);
        // Any write of a link would bind it to the bucket that has the name now.
        if (adds_access || existing.has_link_name()) && ctx.state.is_key_revoked(existing) {
            return Err(invalid_argument(
                "The access key was revoked. Create a new one.",
            ));
        }
        if key.federated.is_some() && adds_access {
            federated_keys::apply_grant(&mut key, ctx.owner_of(existing), ctx)?;
        }
        if key.expires_ms != existing.expires_ms {
            let requester = with_lifetime(&key, ctx);
            let action = Action::CreateServiceAccount;
            requester.check_not_denied(&ctx.state, action, &Resource::Service)?;
        }
        let is_self_service = ctx.owner_of(existing) == ctx.account_name();
        authorize_with_lifetime(Action::UpdateServiceAccount, &key, is_self_service, ctx)?;
        delegation::check_key(Some(existing), &key, ctx)?;
        set(key, replaces, ctx).await
    }
}

async fn set(
    key: ServiceAccount,
    replaces: Option<Epoch>,
    ctx: &AdminContext,
) -> Result<(), S3Error> {
    let link_bucket = key.link_bucket();
    let key = Box::new(key);
    let change = IdentityChange::SetServiceAccount { key, replaces };
    let Some(name) = link_bucket else {
        return ctx.change_iam(change).await;
    };
    let bucket = ctx.state.buckets.get(name.as_str());
    let id = bucket.ok_or(ErrorCode::NoSuchBucket)?.id();
    let now_ms = ctx.now.as_millis();
    let command = Command::Identity { change, now_ms };
    ctx.propose(command.for_bucket(name.as_str(), id)).await
}

impl Handler for routes::RemoveServiceAccount {
    fn refine(&self, caller: &Caller<'_>, access: &mut Access) {
        access.is_self_service = caller.owns_key(&self.access_key);
    }

    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        remove(self.access_key, ctx).await
    }
}

pub(crate) async fn remove(name: String, ctx: &AdminContext) -> Result<(), S3Error> {
    let missing =
        |error: S3Error| S3Error::new(error.code, "The specified service account is not found");
    delegation::check_owner(find(&name, ctx).map_err(missing)?, ctx)?;
    ctx.change_iam(IdentityChange::RemoveServiceAccount { name })
        .await
}

fn key_info(key: &ServiceAccount, ctx: &AdminContext) -> AccessKeyInfo {
    let is_enabled = key.enabled && !ctx.state.is_key_revoked(key);
    AccessKeyInfo {
        access_key: key.credential.access_key.clone(),
        parent_user: ctx.owner_of(key).to_owned(),
        account_status: if is_enabled { "on" } else { "off" }.to_owned(),
        implied_policy: key.policy.is_none(),
        policy: key.policy.clone(),
        name: key.name.clone(),
        description: key.description.clone(),
        expiration: key.expires_ms.map(format_time),
        ..AccessKeyInfo::default()
    }
}

impl Handler for routes::GetServiceAccount {
    fn refine(&self, caller: &Caller<'_>, access: &mut Access) {
        access.is_self_service = caller.owns_key(&self.access_key);
    }

    async fn handle(self, ctx: &AdminContext) -> Result<AccessKeyInfo, S3Error> {
        ctx.report_revision(Subject::ServiceAccount(&self.access_key));
        Ok(describe(find(&self.access_key, ctx)?, ctx))
    }
}

impl Handler for routes::GetAccessKey {
    fn refine(&self, caller: &Caller<'_>, access: &mut Access) {
        access.is_self_service = caller.owns_key(&self.access_key);
    }

    async fn handle(self, ctx: &AdminContext) -> Result<AccessKeyInfo, S3Error> {
        match find(&self.access_key, ctx) {
            Ok(key) => Ok(describe(key, ctx)),
            Err(_) => sessions::info(&self.access_key, ctx).await,
        }
    }
}

/// Describes a service account with its effective policy.
fn describe(key: &ServiceAccount, ctx: &AdminContext) -> AccessKeyInfo {
    let mut info = key_info(key, ctx);
    if key.policy.is_none() {
        let owner = key.to_owner();
        info.policy = Some(merged_policy(&owner, &ctx.state.identities).to_string());
    }
    info.user_type = Some("Service Account".to_owned());
    info.user_provider = Some(if key.federated.is_some() {
        ctx.owner_of(key).split(['-', '=']).take(1).collect()
    } else if realm_of(ctx.owner_of(key)) == Realm::Ldap {
        "ldap".to_owned()
    } else {
        "builtin".to_owned()
    });
    info
}

impl Handler for routes::ListServiceAccounts {
    fn refine(&self, caller: &Caller<'_>, access: &mut Access) {
        access.is_self_service = caller.is_user(self.user.as_deref().unwrap_or(caller.account));
    }

    async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        let accounts = accounts_of_user(self.user.as_deref().unwrap_or(ctx.parent_user()), ctx);
        let document = if ctx.has_strict_parser {
            let brief = |key: &AccessKeyInfo| json!({ "accessKey": key.access_key, "expiration": key.expiration });
            to_json(&json!({ "accounts": Vec::from_iter(accounts.iter().map(brief)) }))
        } else {
            to_json(&ServiceAccountList { accounts })
        };
        document.map(confidential_response)
    }
}

impl Handler for routes::ListLdapUserKeys {
    fn refine(&self, caller: &Caller<'_>, access: &mut Access) {
        access.is_self_service = caller.is_user(&self.user);
    }

    async fn handle(self, ctx: &AdminContext) -> Result<UserKeys, S3Error> {
        let user = ctx.resolve_user_name(&self.user);
        let mut keys = keys_by_user(vec![user], self.types, ctx).await;
        Ok(keys.remove(user).unwrap_or_default())
    }
}

impl Handler for routes::ListAccessKeys {
    fn refine(&self, caller: &Caller<'_>, access: &mut Access) {
        access.select(listing_action(self.all));
        access.is_self_service = !self.all && caller.is_each_user(&self.users);
    }

    async fn handle(self, ctx: &AdminContext) -> Result<BTreeMap<String, UserKeys>, S3Error> {
        list_bulk(Realm::Builtin, self.all, &self.users, self.types, ctx).await
    }
}

impl Handler for routes::ListLdapKeys {
    fn refine(&self, caller: &Caller<'_>, access: &mut Access) {
        access.select(listing_action(self.all));
        access.is_self_service = !self.all && caller.is_each_user(&self.users);
    }

    async fn handle(self, ctx: &AdminContext) -> Result<BTreeMap<String, UserKeys>, S3Error> {
        list_bulk(Realm::Ldap, self.all, &self.users, self.types, ctx).await
    }
}

/// Returns the action that the router checks for a listing of the keys of all or some users.
pub(crate) fn listing_action(all: bool) -> Action {
    if all {
        Action::ListUsers
    } else {
        Action::ListServiceAccounts
    }
}

/// Lists the service accounts and sessions of all users of a realm, of `users`, or else of the
/// caller.
async fn list_bulk(
    realm: Realm,
    all: bool,
    users: &BTreeSet<String>,
    key_types: KeyTypes,
    ctx: &AdminContext,
) -> Result<BTreeMap<String, UserKeys>, S3Error> {
    let users: Vec<&str> = if all {
        ctx.authorize(Action::ListServiceAccounts)?;
        let users = ctx.state.identities.users.keys().map(String::as_str);
        let all = users.chain([ctx.root_access_key()]);
        all.filter(|name| realm_of(name) == realm).collect()
    } else if users.is_empty() {
        vec![ctx.parent_user()]
    } else if realm == Realm::Ldap {
        users
            .iter()
            .map(|name| ctx.resolve_user_name(name))
            .collect()
    } else {
        users.iter().map(String::as_str).collect()
    };
    Ok(keys_by_user(users, key_types, ctx).await)
}

async fn keys_by_user(
    users: Vec<&str>,
    key_types: KeyTypes,
    ctx: &AdminContext,
) -> BTreeMap<String, UserKeys> {
    let only = match users[..] {
        [user] if user != ctx.root_access_key() => Some(user),
        _ => None,
    };
    let sessions = sessions::list_by_owner(key_types, only, ctx).await;
    let user_entry = |user: &str| {
        let service_accounts = if key_types.has_service_accounts() {
            accounts_of_user(user, ctx)
        } else {
            Vec::new()
        };
        let sts_keys = sessions.get(user).cloned().unwrap_or_default();
        (
            user.to_owned(),
            UserKeys {
                service_accounts,
                sts_keys,
            },
        )
    };
    users.into_iter().map(user_entry).collect()
}

/// Returns the service accounts of a user, including those of share links.
pub(crate) fn owned_by<'a>(user: &str, ctx: &'a AdminContext) -> Vec<&'a ServiceAccount> {
    let owner = (user != ctx.root_access_key()).then(|| user.to_owned());
    let keys = ctx
        .state
        .identities
        .service_accounts
        .find(IndexKey::Owner(owner));
    keys.map(|(_, key)| key).collect()
}

/// Describes the service accounts of a user.
///
/// The console lists share links separately. For other clients they are included, so that a review
/// with `mc` finds every credential.
pub(crate) fn accounts_of_user(user: &str, ctx: &AdminContext) -> Vec<AccessKeyInfo> {
    let keys = owned_by(user, ctx).into_iter();
    // `mc` crashes if a listed key has no expiration, so the Unix epoch stands for none.
    let to_info = |key: &ServiceAccount| AccessKeyInfo {
        expiration: Some(format_time(key.expires_ms.unwrap_or(0))),
        ..key_info(key, ctx)
    };
    keys.filter(|key| !(ctx.is_console && key.is_link()))
        .filter(|key| !ctx.state.is_link_orphaned(key))
        .map(to_info)
        .collect()
}

fn find<'a>(name: &str, ctx: &'a AdminContext) -> Result<&'a ServiceAccount, S3Error> {
    let key = ctx.state.identities.service_accounts.get(name);
    key.ok_or_else(|| ErrorCode::XMinioAdminNoSuchServiceAccount.into())
}
