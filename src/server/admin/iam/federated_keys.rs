//! Service accounts of federated users.
//!
//! The identity provider is not consulted again, so these keys freeze the policy names and claims
//! of the session that creates them, and must expire soon.

use admin_types::iam::SERVICE_ACCOUNT_LIFETIME_MS;
use admin_types::routes::parameters::invalid_argument;
use auth::Owner;
use cluster_state::{FederatedGrant, ServiceAccount};
use s3_types::{ErrorCode, S3Error};

use crate::context::AdminContext;

/// The default and longest lifetime, in milliseconds: 7 days.
const FEDERATED_LIFETIME_MAX_MS: u64 = 7 * 24 * 3_600_000;

/// Returns the current permissions of `owner`, if that is the federated user who is calling.
pub(crate) fn grant_for(owner: &str, ctx: &AdminContext) -> Option<FederatedGrant> {
    let session = ctx.requester.identity().session()?;
    match &session.owner {
        Owner::Federated(name, policies) if name == owner => Some(FederatedGrant {
            policies: policies.clone(),
            claims: session.claims.clone(),
            generation: ctx.state.identities.sessions_since(&session.owner, None)?,
        }),
        _ => None,
    }
}

/// Returns the longest expiry of the caller's own service accounts, in milliseconds.
pub(crate) fn lifetime_max_ms(ctx: &AdminContext) -> u64 {
    match grant_for(ctx.parent_user(), ctx) {
        Some(_) => FEDERATED_LIFETIME_MAX_MS,
        None => *SERVICE_ACCOUNT_LIFETIME_MS.end(),
    }
}

/// Gives a new or extended key the permissions of the calling session, and limits its lifetime.
///
/// # Errors
///
/// Fails if the caller is not a session of `owner`, or if the key expires too late.
pub(crate) fn apply_grant(
    key: &mut ServiceAccount,
    owner: &str,
    ctx: &AdminContext,
) -> Result<(), S3Error> {
    let Some(grant) = grant_for(owner, ctx) else {
        let message = "Only its owner can enable or extend the access key of a federated user.";
        return Err(S3Error::new(ErrorCode::AccessDenied, message));
    };
    let latest_ms = ctx.now.as_millis() + FEDERATED_LIFETIME_MAX_MS;
    if *key.expires_ms.get_or_insert(latest_ms) > latest_ms {
        return Err(invalid_argument(
            "The access key of a federated user must expire within 7 days.",
        ));
    }
    key.federated = Some(Box::new(grant));
    Ok(())
}
