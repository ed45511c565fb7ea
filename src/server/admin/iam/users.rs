//! Handlers for IAM users.

use std::collections::BTreeMap;

use admin_types::iam::{
    ACCESS_KEY_LEN_MIN, AddUserScope, SECRET_KEY_LEN, SecretKeyCandidate, UserInfo,
};
use admin_types::routes;
use admin_types::routes::parameters::{AccountStatus, Realm, parse_bucket, split_names};
use auth::{AccessKey, Action, SecretKey};
use cluster_state::{Credential, IdentityChange, PolicyTarget, Subject, User};
use s3_types::{ErrorCode, S3Error};

use crate::context::{AdminContext, delegation};
use crate::handler::Handler;
use crate::handler::access::{Access, Caller};
use crate::iam::{policies, realm_of};
use crate::response::format_time;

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
pub(crate) fn check_credential(credential: &Credential) -> Result<(), S3Error> {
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

/// Like [`check_credential`], for root or a user, whose keys are a user name and a password.
pub(crate) fn check_user_credential(credential: &Credential) -> Result<(), S3Error> {
    check_credential(credential).map_err(|error| {
        let message = error.message.replace("access key", "user name");
        S3Error::new(error.code, message.replace("secret key", "password"))
    })
}

impl Handler for routes::AddUser {
    fn refine(&self, caller: &Caller<'_>, access: &mut Access) {
        access.is_self_service = caller.is_user(&self.access_key);
        // Changing one's own password requires the current one.
        access.is_denied |=
            caller.is_console && caller.is_session() && self.access_key == caller.account;
    }

    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let name = self.access_key;
        let new = Self::read_body(ctx).await?;
        let credential = Credential {
            access_key: name,
            secret_key: new.secret_key,
        };
        check_user_credential(&credential)?;
        let user = PolicyTarget::User(credential.access_key.clone());
        let requested = split_names(&new.policy);
        if !requested.is_empty() {
            // Every user may call this route to change their own secret, so attaching policies
            // needs a separate check.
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
            return Ok(());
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
            Ok(())
        } else {
            policies::set(user, requested, ctx).await
        }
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

impl Handler for routes::CheckSecretKeys {
    /// Reports whether users have the given secret keys.
    ///
    /// Fails for any credential that the caller could not set with `add-user`. Even that caller
    /// must not learn a password by sending a dictionary, so each user may appear only twice.
    async fn handle(self, ctx: &AdminContext) -> Result<Vec<bool>, S3Error> {
        let candidates = Self::read_body(ctx).await?;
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
        Ok(matches)
    }
}

impl Handler for routes::RemoveUser {
    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let name = self.access_key;
        check_not_self_or_root(&name, ctx)?;
        ctx.change_iam(IdentityChange::RemoveUser { name }).await
    }
}

impl Handler for routes::SetUserStatus {
    fn refine(&self, _: &Caller<'_>, access: &mut Access) {
        access.select(match self.status {
            AccountStatus::Enabled => Action::EnableUser,
            AccountStatus::Disabled => Action::DisableUser,
        });
    }

    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let name = self.access_key;
        check_not_self_or_root(&name, ctx)?;
        let enabled = self.status == AccountStatus::Enabled;
        let stored = ctx.state.identities.users.get(&name);
        if enabled && stored.is_some_and(User::is_replaced) {
            ctx.rebind_ldap_user(name).await?;
        } else if realm_of(&name) == Realm::Ldap {
            let message = "The status of an LDAP user is managed by the LDAP server.";
            return Err(S3Error::new(ErrorCode::XMinioIAMActionNotAllowed, message));
        } else {
            ctx.change_iam(IdentityChange::EnableUser { name, enabled })
                .await?;
        }
        Ok(())
    }
}

/// Prevents callers from locking out themselves or root.
pub(crate) fn check_not_self_or_root(name: &str, ctx: &AdminContext) -> Result<(), S3Error> {
    if name == ctx.parent_user() || name == ctx.root_access_key() {
        return Err(ErrorCode::XMinioIAMActionNotAllowed.into());
    }
    Ok(())
}

impl Handler for routes::ListUsers {
    async fn handle(self, ctx: &AdminContext) -> Result<BTreeMap<String, UserInfo>, S3Error> {
        let bucket = self.bucket.as_deref().map(parse_bucket).transpose()?;
        let identities = &ctx.state.identities;
        let relevant = policies::names(bucket.as_ref(), ctx);
        let users = identities.users.iter().filter(|(_, user)| {
            bucket.is_none() || !identities.effective_policies(user).is_disjoint(&relevant)
        });
        Ok(users
            .map(|(name, user)| (name.clone(), user_info(user)))
            .collect())
    }
}

impl Handler for routes::GetUser {
    fn refine(&self, caller: &Caller<'_>, access: &mut Access) {
        access.is_self_service = caller.is_user(&self.access_key);
    }

    async fn handle(self, ctx: &AdminContext) -> Result<UserInfo, S3Error> {
        ctx.report_revision(Subject::User(&self.access_key));
        let user = ctx.state.identities.users.get(&self.access_key);
        Ok(user_info(user.ok_or(ErrorCode::XMinioAdminNoSuchUser)?))
    }
}
