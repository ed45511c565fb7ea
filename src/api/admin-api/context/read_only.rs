//! Keeps the users and buckets of a standby site equal to those of its primary.

use cluster_state::{Command, IdentityChange};
use s3_types::{ErrorCode, S3Error};

use super::AdminContext;

/// Rejects a change to the users or buckets of a standby, unless its primary sends it. A switch would
/// spread the change to both sites. Signing in and out stays possible.
pub(crate) fn check_writable(command: &Command, ctx: &AdminContext) -> Result<(), S3Error> {
    let is_copied = match command {
        Command::Identity { change, .. } => !matches!(
            change,
            IdentityChange::SetLdapUser { .. }
                | IdentityChange::RevokeSessions { .. }
                | IdentityChange::RevokeFederatedSessions { .. }
                | IdentityChange::RevokeSessionsOfKind { .. }
        ),
        _ => command.innermost().configured_bucket().is_some(),
    };
    if is_copied {
        check_not_standby(ctx)?;
    }
    Ok(())
}

/// Fails on a standby, unless its primary sends the request.
pub(crate) fn check_not_standby(ctx: &AdminContext) -> Result<(), S3Error> {
    if ctx.state.is_standby() && !ctx.is_primary_site() {
        let message = "This site is a read-only standby. Make the change on the primary site, or run \
                       `sarsen standby promote`.";
        return Err(S3Error::new(ErrorCode::AccessDenied, message));
    }
    Ok(())
}
