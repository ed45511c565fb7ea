//! Decides whether a caller may send a request.

use std::iter::repeat;

use admin_types::routes::Permission;
use auth::{Action, Identity, Permit};
use iam::{AuthenticatedRequest, RequestContext};
use kms::Keyring;
use s3_types::{ErrorCode, S3Error};

use super::table::Operation;
use crate::context::account_name;
use crate::handler::access::{Caller, listing_conditions};
use crate::iam::service_accounts::with_min_lifetime;

/// Checks that the caller may perform `operation`, and returns the proof.
pub(super) fn authorize(
    requester: &RequestContext,
    identified: &AuthenticatedRequest,
    operation: &dyn Operation,
    keyring: &Keyring,
    is_console: bool,
) -> Result<Permit, S3Error> {
    let (identity, state) = (requester.identity(), &identified.state);
    let access = operation.access(&Caller {
        identity,
        state,
        account: account_name(identity, state, is_console),
        is_root: matches!(identified.identity, Identity::Root(_)) && identified.uses_primary_key(),
        is_console,
        default_master_key: keyring.source().default_key(),
    });
    if access.is_denied {
        return Err(ErrorCode::AccessDenied.into());
    }
    let listing = access.listed_prefix.as_deref().map(listing_conditions);
    let lister = listing.map(|conditions| requester.with_keys(&conditions));
    let requester = lister.as_ref().unwrap_or(requester);
    match operation.route().permission {
        Permission::Anyone | Permission::Link => {
            let (no_policies, context) = Default::default();
            let permit =
                auth::authorize_self_service(identity, Action::GetUser, &no_policies, &context);
            return permit.map_err(|_| ErrorCode::AccessDenied.into());
        }
        Permission::AnyOfUnlessDenied => {
            for action in &access.any_of {
                requester.check_not_denied(state, *action, &access.resource)?;
            }
        }
        Permission::AnyOf | Permission::Selected | Permission::Root | Permission::Primary => {}
    }
    let shortest_lived = access.has_lifetime.then(|| with_min_lifetime(requester));
    let candidates = || [requester].into_iter().chain(&shortest_lived);
    let mut last_error = ErrorCode::AccessDenied.into();
    let actions = access.any_of.iter();
    for (action, requester) in actions.flat_map(|action| repeat(action).zip(candidates())) {
        let result = if access.is_self_service {
            requester.authorize_self_service(state, *action)
        } else {
            requester.authorize(state, *action, access.resource.clone())
        };
        match result {
            Ok(permit) => return Ok(permit),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}
