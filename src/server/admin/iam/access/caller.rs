//! `whoami`: the caller's identity and permissions, from this node's copy of the cluster state.

use admin_types::access::CallerInfo;
use auth::{Action, Owner, Resource};
use iam::{LDAP_PROVIDER, PolicySource};
use s3_types::S3Error;

use super::{hides_owner, locations, simulate_caller};
use crate::context::AdminContext;
use crate::iam::federated_keys;
use crate::response::format_time;

pub(super) async fn describe(ctx: &AdminContext) -> Result<CallerInfo, S3Error> {
    let simulator = simulate_caller(ctx);
    let identities = &ctx.state.identities;
    let name = ctx.parent_user();
    let session = ctx.requester.identity().session();
    let user = identities.users.get(name);
    let login = user.and_then(|user| user.login.as_ref());
    let claimed = session.and_then(|session| iam::display_name(&session.claims));
    let display_name = login.map(String::as_str).or(claimed);
    let display_name = display_name.filter(|name| !name.is_empty());
    let provider = match &simulator.owner {
        Some(Owner::Root) => "root",
        Some(Owner::Federated(name, _)) => name.split(['-', '=']).next().unwrap_or_default(),
        _ if login.is_some() => LDAP_PROVIDER,
        _ => "builtin",
    };
    let (credential, expires_ms) =
        match (session, identities.service_accounts.get(ctx.access_key())) {
            (Some(session), _) => ("session", Some(session.expires_ms)),
            (None, Some(key)) => ("serviceAccount", key.expires_ms),
            (None, None) => ("primary", None),
        };
    let mut actions = Vec::new();
    for action in Action::ALL {
        ctx.requester.yield_if_busy().await;
        if simulator.is_allowed(*action, &Resource::Service, &simulator.context) {
            actions.push(action.as_str().to_owned());
        }
    }
    let (locations, locations_truncated) = locations::list_for_caller(ctx).await?;
    let policies = simulator.policies().iter();
    let attached = policies.filter(|policy| policy.source == PolicySource::Identity);
    let guardrails = ctx.requester.guardrails();
    let mut info = CallerInfo {
        user: name.to_owned(),
        display_name: display_name.unwrap_or(name).to_owned(),
        provider: provider.to_owned(),
        credential: credential.to_owned(),
        access_key: ctx.access_key().to_owned(),
        expiration: expires_ms.map(format_time),
        groups: user.iter().flat_map(|user| &user.groups).cloned().collect(),
        policies: attached.map(|policy| policy.name.clone()).collect(),
        actions,
        locations,
        locations_truncated,
        key_lifetime_max_secs: federated_keys::lifetime_max_ms(ctx) / 1000,
        max_retention: guardrails.max_retention.map(|period| period.to_string()),
        blocks_public_access: guardrails.blocks_public_access,
        state_age_secs: ctx.cluster_state.staleness().as_secs(),
        has_quorum: !ctx.cluster_state.is_stalled(),
        deployment_id: ctx.state.deployment.clone(),
        version: release::VERSION.to_owned(),
    };
    if hides_owner(ctx) {
        info.user.clone_from(&info.access_key);
        info.display_name.clone_from(&info.access_key);
        info.groups.clear();
        info.policies.clear();
    }
    Ok(info)
}
