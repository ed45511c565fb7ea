//! Keeps the users and buckets of a standby site equal to those of its primary.

use cluster_state::{Command, IdentityChange, User};
use s3_types::{ErrorCode, S3Error};

use super::AdminContext;

/// Rejects a change to the users or buckets of a standby, unless its primary sends it. A switch would
/// spread the change to both sites. Signing in and out stays possible.
pub(crate) fn check_writable(command: &Command, ctx: &AdminContext) -> Result<(), S3Error> {
    let is_copied = match command.innermost() {
        Command::IdentityBatch { .. } | Command::SetTagQuota { .. } => true,
        // Each site looks up its LDAP users itself, so each must be told who a new entry is.
        Command::Identity {
            change: IdentityChange::EnableUser { name, .. } | IdentityChange::RemoveUser { name },
            ..
        } => {
            let user = ctx.state.identities.users.get(name);
            !user.is_some_and(User::is_replaced)
        }
        Command::Identity { change, .. } => !matches!(
            change,
            IdentityChange::RevokeSessions { .. }
                | IdentityChange::RevokeFederatedSessions { .. }
                | IdentityChange::RevokeSessionsOfKind { .. }
                | IdentityChange::RevokeSession { .. }
                // Each site records the issuers of its own OIDC providers.
                | IdentityChange::BindIssuer { .. }
                | IdentityChange::ConfirmIssuer { .. }
        ),
        command => command.configured_bucket().is_some(),
    };
    if is_copied {
        check_not_standby(ctx)?;
    }
    Ok(())
}

/// Fails on a standby or a replaced primary, unless the primary site sends the request.
pub(crate) fn check_not_standby(ctx: &AdminContext) -> Result<(), S3Error> {
    let refusal = ctx.cluster_state.site_role(&ctx.state).write_refusal();
    match refusal.filter(|_| !ctx.is_primary_site()) {
        Some(message) => Err(S3Error::new(ErrorCode::AccessDenied, message)),
        None => Ok(()),
    }
}
