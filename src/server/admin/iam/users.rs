//! Handlers for IAM users.

use std::collections::BTreeMap;

use admin_types::iam::{
    ACCESS_KEY_LEN_MIN, AddUserRequest, AddUserScope, SECRET_KEY_LEN, SecretKeyCandidate, UserInfo,
};
use auth::{AccessKey, Action, SecretKey};
use cluster_state::{Credential, IdentityChange, PolicyTarget, User};
use s3_types::{ErrorCode, S3Error};
use types::BucketName;

use crate::context::{AdminContext, delegation};
use crate::iam::{AccountStatus, Realm, policies};
use crate::request::split_names;
use crate::response::{AdminResponse, empty_response, format_time, json_response};

fn user_info(user: &User) -> UserInfo {
    let policies = user.policies.iter().map(String::as_str);
    UserInfo {
        policy_name: policies.collect::<Vec<_>>().join(","),
        status: status_label(user.is_active()),
        suspension: user.suspension().map(|cause| cause.message().to_owned()),
        member_of: user.groups.iter().cloned().collect(),
        updated_at: format_time(user.changed_ms),
    }
}

/// Returns the API value for an account status.
pub(crate) fn status_label(enabled: bool) -> String {
    if enabled { "enabled" } else { "disabled" }.to_owned()
}

/// Checks that a credential can sign requests and meets the length limits.
pub fn check_credential(credential: &Credential) -> Result<(), S3Error> {
    let name = &credential.access_key;
    let secret = &credential.secret_key;
    if name.len() < ACCESS_KEY_LEN_MIN || AccessKey::parse(name).is_none() {
        return Err(ErrorCode::XMinioAdminInvalidAccessKey.into());
    }
    if secret.contains(char::is_control) {
        let message = "A secret key must not contain control characters.";
        return Err(S3Error::new(
            ErrorCode::XMinioAdminInvalidSecretKey,
            message,
        ));
    }
    if SECRET_KEY_LEN.contains(&secret.len()) {
        Ok(())
    } else {
        Err(ErrorCode::XMinioAdminInvalidSecretKey.into())
    }
}

/// Creates a user, or changes the secret key of an existing one.
pub(crate) async fn add(name: String, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    let new: AddUserRequest = ctx.decrypt_json_body().await?;
    let credential = Credential {
        access_key: name,
        secret_key: new.secret_key,
    };
    check_credential(&credential)?;
    let user = PolicyTarget::User(credential.access_key.clone());
    let requested = split_names(&new.policy);
    if !requested.is_empty() {
        // Every user may call this route to change their own secret, so attaching policies needs a
        // separate check.
        ctx.authorize(Action::AttachUserOrGroupPolicy)?;
        let known = policies::names(None, ctx);
        if !requested.iter().all(|name| known.contains(name.as_str())) {
            return Err(ErrorCode::XMinioAdminNoSuchPolicy.into());
        }
    }
    let enabled = match new.status.as_str() {
        "" | "enabled" => true,
        "disabled" => false,
        _ => return Err(ErrorCode::XMinioAdminInvalidArgument.into()),
    };
    let name = credential.access_key.clone();
    // Decrypting the body takes long enough for `ctx.state` to miss a concurrent creation.
    let exists = ctx
        .cluster_state
        .view()
        .identities
        .users
        .contains_key(&name);
    if exists && new.only == Some(AddUserScope::Create) {
        return Ok(empty_response());
    }
    let is_own = ctx.requester.identity().user() == Some(&name);
    if enabled && is_own || new.only == Some(AddUserScope::SecretKey) {
        ctx.change_iam(IdentityChange::SetSecret { credential })
            .await?;
    } else {
        for change in prepare(credential, enabled, ctx)? {
            ctx.change_iam(change).await?;
        }
    }
    if requested.is_empty() {
        Ok(empty_response())
    } else {
        policies::set(user, requested, ctx).await
    }
}

/// Returns the changes that create a user, or replace the secret key and status of an existing one.
///
/// Clients always request the status `enabled`. For a disabled user that requires
/// `admin:EnableUser`, and revokes the sessions obtained with the previous secret key.
pub(crate) fn prepare(
    credential: Credential,
    enabled: bool,
    ctx: &AdminContext,
) -> Result<Vec<IdentityChange>, S3Error> {
    // A rejected request must not revoke any sessions.
    delegation::check_may_grant(ctx)?;
    let name = &credential.access_key;
    check_not_service_account(name, ctx)?;
    let existing = ctx.state.identities.users.get(name);
    if !enabled && existing.is_some_and(|user| user.enabled) {
        ctx.authorize(Action::DisableUser)?;
    }
    let mut changes = Vec::new();
    if enabled && existing.is_some_and(|user| !user.enabled) {
        ctx.authorize(Action::EnableUser)?;
        let owner = Some(credential.access_key.clone());
        changes.push(IdentityChange::RevokeSessions { owner });
    }
    changes.push(IdentityChange::SetUser {
        credential,
        enabled,
    });
    Ok(changes)
}

fn check_not_service_account(name: &str, ctx: &AdminContext) -> Result<(), S3Error> {
    if let Some(key) = ctx.state.identities.service_accounts.get(name) {
        let message = format!(
            "{name} is the access key of a service account of {}. Remove that service account, or \
             choose another name.",
            ctx.owner_of(key)
        );
        return Err(S3Error::new(
            ErrorCode::XMinioInvalidIAMCredentials,
            message,
        ));
    }
    Ok(())
}

/// Reports whether users have the given secret keys.
///
/// Fails for any credential that the caller could not set with `add-user`. Even that caller must
/// not learn a password by sending a dictionary, so each user may appear only twice.
pub(crate) async fn check_secret_keys(ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    let candidates: Vec<SecretKeyCandidate> = ctx.decrypt_json_body().await?;
    delegation::check_may_grant(ctx)?;
    let mut names = Vec::from_iter(candidates.iter().map(|entry| &entry.access_key));
    names.sort_unstable();
    if names.chunk_by(PartialEq::eq).any(|same| same.len() > 2) {
        let message = "At most two secret keys can be checked for each user.";
        return Err(S3Error::new(ErrorCode::XMinioAdminInvalidArgument, message));
    }
    let mut matches = Vec::new();
    for SecretKeyCandidate {
        access_key,
        secret_key,
    } in candidates
    {
        let credential = Credential {
            access_key,
            secret_key,
        };
        check_credential(&credential)?;
        let name = &credential.access_key;
        check_not_service_account(name, ctx)?;
        if name == ctx.root_access_key() {
            let message = format!("{name} is the root access key. Choose another name.");
            return Err(S3Error::new(
                ErrorCode::XMinioInvalidIAMCredentials,
                message,
            ));
        }
        // In the console, changing one's own password requires the current one.
        if ctx.is_console_session() && name == ctx.account_name() {
            return Err(ErrorCode::AccessDenied.into());
        }
        let user = ctx.state.identities.users.get(name);
        let stored = user.map(|user| SecretKey::new(&user.credential.secret_key));
        matches.push(stored == Some(SecretKey::new(&credential.secret_key)));
    }
    json_response(&matches)
}

pub(crate) async fn remove(name: String, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    check_not_self_or_root(&name, ctx)?;
    ctx.change_iam(IdentityChange::RemoveUser { name }).await?;
    Ok(empty_response())
}

pub(crate) async fn set_status(
    name: String,
    status: AccountStatus,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    check_not_self_or_root(&name, ctx)?;
    let enabled = status == AccountStatus::Enabled;
    let stored = ctx.state.identities.users.get(&name);
    if enabled && stored.is_some_and(User::is_replaced) {
        ctx.rebind_ldap_user(name).await?;
    } else if Realm::Ldap.contains(&name) {
        let message = "The status of an LDAP user is managed by the LDAP server.";
        return Err(S3Error::new(ErrorCode::XMinioIAMActionNotAllowed, message));
    } else {
        ctx.change_iam(IdentityChange::EnableUser { name, enabled })
            .await?;
    }
    Ok(empty_response())
}

/// Prevents callers from locking out themselves or root.
pub(crate) fn check_not_self_or_root(name: &str, ctx: &AdminContext) -> Result<(), S3Error> {
    if name == ctx.parent_user() || name == ctx.root_access_key() {
        return Err(ErrorCode::XMinioIAMActionNotAllowed.into());
    }
    Ok(())
}

pub(crate) async fn list(
    bucket: Option<&BucketName>,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    let identities = &ctx.state.identities;
    let relevant = policies::names(bucket, ctx);
    let users = identities.users.iter().filter(|(_, user)| {
        bucket.is_none() || !identities.effective_policies(user).is_disjoint(&relevant)
    });
    let users: BTreeMap<&String, UserInfo> =
        users.map(|(name, user)| (name, user_info(user))).collect();
    ctx.encrypted_json_response(&users).await
}

pub(crate) fn info(name: &str, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    let user = ctx.state.identities.users.get(name);
    json_response(&user_info(user.ok_or(ErrorCode::XMinioAdminNoSuchUser)?))
}
