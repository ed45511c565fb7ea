//! Keeps callers from obtaining root's credentials, or credentials that exceed their own limits.
//!
//! These rules apply in addition to policies, on every route that creates, changes or reveals a
//! credential.

use auth::{Identity, Owner};
use cluster_state::{IdentityChange, ServiceAccount, State};
use s3_types::{ErrorCode, S3Error};

use crate::context::AdminContext;

/// What restricts the credential that signed a request, compared with its parent user.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct CredentialLimits {
    /// Whether it has a session policy or service account policy.
    pub(crate) has_policy: bool,
    expires_ms: Option<u64>,
}

impl CredentialLimits {
    pub(crate) fn of(identity: &Identity, state: &State) -> Self {
        if let Some(session) = identity.session() {
            return Self {
                has_policy: session.policy.is_some(),
                expires_ms: Some(session.expires_ms),
            };
        }
        let name = identity.access_key();
        let key = name.and_then(|name| state.identities.service_accounts.get(name.as_str()));
        key.map_or_else(Self::default, |key| Self {
            has_policy: key.policy.is_some(),
            expires_ms: key.expires_ms,
        })
    }

    /// Returns the limits on what the caller may delegate. The expiry of a console session is not
    /// one, because its credential never leaves the server (decision 0051).
    fn of_caller(ctx: &AdminContext) -> Self {
        let mut limits = Self::of(ctx.requester.identity(), &ctx.state);
        limits.expires_ms.take_if(|_| ctx.is_console_session());
        limits
    }

    pub(crate) fn is_limited(self) -> bool {
        self.has_policy || self.expires_ms.is_some()
    }
}

/// Fails if the service account is root's and the request comes from neither the root credential,
/// root's console session nor the primary site.
///
/// Otherwise a leaked session or service account of root could create a successor.
pub(crate) fn check_owner(key: &ServiceAccount, ctx: &AdminContext) -> Result<(), S3Error> {
    let is_root = matches!(ctx.requester.identity(), Identity::Root(_));
    let is_root = is_root && ctx.account_name() == ctx.root_access_key();
    if key.owner.is_some() || is_root || ctx.is_primary_site() {
        Ok(())
    } else {
        Err(denied(
            "Only root can manage root's service accounts. Sign with the root credential.",
        ))
    }
}

/// Checks that the caller may store the service account `new`, in place of `old` if there is one.
pub(crate) fn check_key(
    old: Option<&ServiceAccount>,
    new: &ServiceAccount,
    ctx: &AdminContext,
) -> Result<(), S3Error> {
    for key in old.into_iter().chain([new]) {
        check_owner(key, ctx)?;
    }
    if old.is_some_and(|old| !adds_access(old, new)) {
        return Ok(());
    }
    let limits = CredentialLimits::of_caller(ctx);
    // Whether one policy includes another cannot be decided in general.
    if limits.has_policy {
        return Err(denied(
            "A credential with its own policy cannot create or extend service accounts. Sign with \
             the credentials of a user.",
        ));
    }
    // An LDAP user has no credential other than a session to create its own service accounts with.
    let is_own_ldap_key = new.owner.as_deref() == Some(ctx.account_name());
    if expiry(new.expires_ms) > expiry(limits.expires_ms) && !is_own_ldap_key {
        return Err(denied(
            "The service account would outlive the credential that signed this request. Set an \
             earlier expiry, or sign with the credentials of a user.",
        ));
    }
    Ok(())
}

/// Checks that the caller may make a change of users, groups or policies.
pub(crate) fn check_change(change: &IdentityChange, ctx: &AdminContext) -> Result<(), S3Error> {
    match change {
        IdentityChange::SetUser { .. }
        | IdentityChange::SetSecret { .. }
        | IdentityChange::EnableUser { enabled: true, .. }
        | IdentityChange::EnableGroup { enabled: true, .. }
        | IdentityChange::SetPolicy { .. }
        | IdentityChange::AssignPolicies { .. }
        | IdentityChange::AddGroupMembers { .. }
        | IdentityChange::ConfirmIssuer { .. }
        // These can lift a Deny.
        | IdentityChange::RemovePolicy { .. }
        | IdentityChange::RemoveGroupMembers { .. }
        | IdentityChange::RemoveGroup { .. } => check_may_grant(ctx),
        IdentityChange::EnableUser { enabled: false, .. }
        | IdentityChange::EnableGroup { enabled: false, .. }
        | IdentityChange::RemoveUser { .. }
        | IdentityChange::SetLdapUser { .. }
        | IdentityChange::BindLdapGroup { .. }
        | IdentityChange::BindIssuer { .. }
        | IdentityChange::RecordLdapLookups { .. }
        | IdentityChange::RevokeSessions { .. }
        | IdentityChange::RevokeFederatedSessions { .. }
        | IdentityChange::RevokeSessionsOfKind { .. }
 | IdentityChange::RevokeSession { .. }
        // `check_key` and `check_owner` cover these.
        | IdentityChange::SetServiceAccount { .. }
        | IdentityChange::RemoveServiceAccount { .. } => Ok(()),
    }
}

/// Checks that the caller may give users access, which has neither its policy nor its expiry.
pub(crate) fn check_may_grant(ctx: &AdminContext) -> Result<(), S3Error> {
    let identity = ctx.requester.identity();
    let limits = CredentialLimits::of_caller(ctx);
    // Users of an identity provider have no credential other than a session.
    let is_external = identity
        .session()
        .is_some_and(|session| match &session.owner {
            Owner::Federated(..) => true,
            Owner::User(name) => {
                let user = ctx.state.identities.users.get(name);
                user.is_some_and(|user| user.login.is_some())
            }
            Owner::Root => false,
        });
    if limits.has_policy || limits.is_limited() && !is_external {
        return Err(denied(
            "A credential with its own policy or an expiry cannot change users, groups or \
             policies. Sign with the credentials of a user.",
        ));
    }
    Ok(())
}

/// Returns whether a change may give anyone access that they did not have through `old`.
pub(crate) fn adds_access(old: &ServiceAccount, new: &ServiceAccount) -> bool {
    new.credential != old.credential
        || new.owner != old.owner
        || new.enabled && !old.enabled
        || old.policy.is_some() && new.policy != old.policy
        || expiry(new.expires_ms) > expiry(old.expires_ms)
}

fn expiry(expires_ms: Option<u64>) -> u64 {
    expires_ms.unwrap_or(u64::MAX)
}

fn denied(message: &'static str) -> S3Error {
    S3Error::new(ErrorCode::AccessDenied, message)
}
