//! Handlers for policies and their attachment to users and groups.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use admin_types::iam::{
    GroupMapping, NAME_LEN_MAX, PolicyAttachmentRequest, PolicyAttachmentResponse, PolicyEntities,
    PolicyInfo, PolicyMapping, UserMapping, is_valid_name,
};
use admin_types::routes;
use admin_types::routes::parameters::{Realm, parse_bucket};
use auth::{BUILT_IN, DistinguishedName, Policy, built_in};
use cluster_state::{
    AssignMode, Identities, IdentityChange, IndexKey, PolicyTarget, PolicyText, Subject, User,
};
use iam::map_propose_error;
use s3_types::{ErrorCode, S3Error};
use serde_json::Value;
use sts::LdapGroup;
use types::BucketName;

use crate::context::AdminContext;
use crate::handler::Handler;
use crate::iam::realm_of;
use crate::response::{AdminResponse, format_time, json_response, raw_json_response};

/// Validates a policy or group name.
pub(crate) fn check_name(name: &str) -> Result<(), S3Error> {
    if is_valid_name(name) {
        Ok(())
    } else {
        Err(S3Error::new(
            ErrorCode::XMinioAdminInvalidArgument,
            format!(
                "The name is invalid. Use at most {NAME_LEN_MAX} bytes, without commas, control \
                 characters, or spaces at either end."
            ),
        ))
    }
}

impl Handler for routes::AddPolicy {
    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let text = support::decode_text(&ctx.body).map_err(|error| {
            S3Error::new(ErrorCode::XMinioMalformedIAMPolicy, error.to_string())
        })?;
        ctx.change_iam(prepare(self.name, &text)?).await
    }
}

/// Validates a policy, and returns the change that stores it.
pub(crate) fn prepare(name: String, text: &str) -> Result<IdentityChange, S3Error> {
    check_name(&name)?;
    if text.len() > Policy::LEN_MAX {
        return Err(S3Error::too_large(
            ErrorCode::PolicyTooLarge,
            Policy::LEN_MAX as u64,
        ));
    }
    let malformed = |error: auth::MalformedPolicy| {
        S3Error::new(ErrorCode::XMinioMalformedIAMPolicy, error.to_string())
    };
    let text = Policy::prepare_for_identity(text).map_err(malformed)?;
    let text = PolicyText::new(&text);
    Ok(IdentityChange::SetPolicy { name, text })
}

impl Handler for routes::RemovePolicy {
    /// Removes a policy, if it exists. Removing an overridden built-in policy restores the
    /// original.
    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let name = self.name;
        let replaced = ctx.state.identities.policies.contains_key(&name);
        if built_in(&name).is_some() && !replaced {
            let message = "A built-in policy cannot be removed.";
            return Err(S3Error::new(ErrorCode::XMinioIAMActionNotAllowed, message));
        }
        match ctx.change_iam(IdentityChange::RemovePolicy { name }).await {
            Err(error) if error.code != ErrorCode::XMinioAdminNoSuchPolicy => Err(error),
            _ => Ok(()),
        }
    }
}

impl Handler for routes::ListPolicies {
    async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        let bucket = self.bucket.as_deref().map(parse_bucket).transpose()?;
        let read = |name| {
            Some((
                name,
                policy_json(&policy_text(&ctx.state.identities, name)?),
            ))
        };
        json_response(
            &names(bucket.as_ref(), ctx)
                .into_iter()
                .filter_map(read)
                .collect::<BTreeMap<_, _>>(),
        )
    }
}

impl Handler for routes::ListBuiltInPolicies {
    async fn handle(self, ctx: &AdminContext) -> Result<BTreeMap<String, bool>, S3Error> {
        let stored = &ctx.state.identities.policies;
        let names = BUILT_IN.iter().map(|(name, _)| (*name).to_owned());
        let with_flag = |name: String| {
            let is_replaced = stored.contains_key(&name);
            (name, is_replaced)
        };
        Ok(names.map(with_flag).collect())
    }
}

/// Returns the names of all policies, or of those that refer to `bucket`.
pub(crate) fn names<'a>(bucket: Option<&BucketName>, ctx: &'a AdminContext) -> BTreeSet<&'a str> {
    let stored = ctx.state.identities.policies.keys().map(String::as_str);
    let all = BUILT_IN.iter().map(|(name, _)| *name).chain(stored);
    all.filter(|name| {
        bucket.is_none_or(|bucket| {
            ctx.requester
                .policy_mentions_bucket(&ctx.state, name, bucket)
        })
    })
    .collect()
}

impl Handler for routes::GetPolicy {
    async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        let name = self.name.as_str();
        ctx.report_revision(Subject::Policy(name));
        let policy = ctx.state.identities.policies.get(name);
        let text =
            policy_text(&ctx.state.identities, name).ok_or(ErrorCode::XMinioAdminNoSuchPolicy)?;
        if !self.with_dates {
            return Ok(raw_json_response(text.into_owned()));
        }
        json_response(&PolicyInfo {
            policy_name: name.to_owned(),
            policy: policy_json(&text),
            create_date: policy.map(|policy| format_time(policy.created_ms)),
            update_date: policy.map(|policy| format_time(policy.changed_ms)),
        })
    }
}

/// Returns the source text of a stored or built-in policy.
pub(crate) fn policy_text<'a>(identities: &'a Identities, name: &str) -> Option<Cow<'a, str>> {
    let policy = identities.policies.get(name);
    let text = policy.map(|policy| policy.text.decompress());
    text.or_else(|| built_in(name).map(Cow::from))
}

pub(crate) fn policy_json(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_default()
}

impl Handler for routes::SetPolicies {
    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let target = if self.is_group {
            PolicyTarget::Group(self.name)
        } else {
            PolicyTarget::User(self.name)
        };
        set(target, self.policies, ctx).await
    }
}

/// Replaces the policies of a user or group.
pub(crate) async fn set(
    target: PolicyTarget,
    policies: BTreeSet<String>,
    ctx: &AdminContext,
) -> Result<(), S3Error> {
    let assignment = AssignMode::Replace;
    let (target, group) = resolve_target(target, Realm::Builtin, assignment, ctx).await?;
    assign(target, assignment, policies, ctx).await?;
    bind_group(group, ctx).await
}

/// Resolves a user or group name. LDAP names are looked up on the server and returned as normalized
/// DNs, a group together with its entry.
async fn resolve_target(
    entity: PolicyTarget,
    realm: Realm,
    assignment: AssignMode,
    ctx: &AdminContext,
) -> Result<(PolicyTarget, Option<LdapGroup>), S3Error> {
    let (PolicyTarget::User(name) | PolicyTarget::Group(name)) = &entity;
    if realm == Realm::Builtin && realm_of(name) == realm {
        return Ok((entity, None));
    }
    let dn = DistinguishedName::parse(name).map(|name| name.to_string());
    // Detaching skips the lookup, so that it works for entries that were removed from LDAP.
    let unchecked_dn = dn.filter(|_| assignment == AssignMode::Detach);
    let target = match (&entity, unchecked_dn) {
        (PolicyTarget::User(_), Some(name)) => PolicyTarget::User(name),
        (PolicyTarget::Group(_), Some(name)) => PolicyTarget::Group(name),
        (PolicyTarget::User(name), None) => {
            let user = ctx.sync_ldap_user(name).await?;
            PolicyTarget::User(user.ok_or(ErrorCode::XMinioAdminNoSuchUser)?)
        }
        (PolicyTarget::Group(name), None) => {
            let group = ctx.ldap()?.find_group(name).await?;
            let group = group.ok_or(ErrorCode::XMinioAdminNoSuchGroup)?;
            let checked = group.disable_predecessor(&ctx.cluster_state).await;
            checked.map_err(|error| map_propose_error(&error))?;
            return Ok((PolicyTarget::Group(group.dn.clone()), Some(group)));
        }
    };
    Ok((target, None))
}

/// Binds the policies of an LDAP group, whose record the first attachment creates, to its entry.
async fn bind_group(group: Option<LdapGroup>, ctx: &AdminContext) -> Result<(), S3Error> {
    let Some(group) = group else {
        return Ok(());
    };
    let bound = group.bind(&ctx.cluster_state).await;
    bound.map_err(|error| map_propose_error(&error))
}

async fn assign(
    target: PolicyTarget,
    assignment: AssignMode,
    policies: BTreeSet<String>,
    ctx: &AdminContext,
) -> Result<(), S3Error> {
    // The LDAP group may be newer than the last sync.
    let is_new = matches!(&target, PolicyTarget::Group(name)
        if realm_of(name) == Realm::Ldap && !ctx.state.identities.groups.contains_key(name));
    ctx.change_iam(IdentityChange::AssignPolicies {
        target,
        mode: assignment,
        policies,
    })
    .await?;
    if let Some(ldap) = ctx.ldap.as_ref().filter(|_| is_new) {
        ldap.request_sync();
    }
    Ok(())
}

impl Handler for routes::AttachPolicies {
    async fn handle(self, ctx: &AdminContext) -> Result<PolicyAttachmentResponse, S3Error> {
        attach_or_detach(
            self.realm,
            AssignMode::Attach,
            Self::read_body(ctx).await?,
            ctx,
        )
        .await
    }
}

impl Handler for routes::DetachPolicies {
    async fn handle(self, ctx: &AdminContext) -> Result<PolicyAttachmentResponse, S3Error> {
        attach_or_detach(
            self.realm,
            AssignMode::Detach,
            Self::read_body(ctx).await?,
            ctx,
        )
        .await
    }
}

async fn attach_or_detach(
    realm: Realm,
    assignment: AssignMode,
    request: PolicyAttachmentRequest,
    ctx: &AdminContext,
) -> Result<PolicyAttachmentResponse, S3Error> {
    let entity = match (request.user, request.group) {
        (user, group) if group.is_empty() && !user.is_empty() => PolicyTarget::User(user),
        (user, group) if user.is_empty() && !group.is_empty() => PolicyTarget::Group(group),
        _ => return Err(ErrorCode::XMinioAdminInvalidArgument.into()),
    };
    let policies = request.policies;
    if policies.is_empty() {
        return Err(ErrorCode::XMinioAdminInvalidArgument.into());
    }
    let (target, group) = resolve_target(entity, realm, assignment, ctx).await?;
    let state = ctx.cluster_state.view();
    let identities = &state.identities;
    let attached = match &target {
        PolicyTarget::User(name) => identities.users.get(name).map(|user| &user.policies),
        PolicyTarget::Group(name) => identities.groups.get(name).map(|group| &group.policies),
    };
    let attach = assignment == AssignMode::Attach;
    let is_attached = |name: &&String| attached.is_some_and(|attached| attached.contains(*name));
    let changed = policies.iter().filter(|name| is_attached(name) != attach);
    let changed = Some(changed.cloned().collect());
    assign(target, assignment, policies, ctx).await?;
    bind_group(group, ctx).await?;
    let (policies_attached, policies_detached) = if attach {
        (changed, None)
    } else {
        (None, changed)
    };
    let updated_at = format_time(ctx.now.as_millis());
    Ok(PolicyAttachmentResponse {
        policies_attached,
        policies_detached,
        updated_at,
    })
}

impl Handler for routes::ListPolicyEntities {
    async fn handle(self, ctx: &AdminContext) -> Result<PolicyEntities, S3Error> {
        let realm = self.realm;
        let identities = &ctx.state.identities;
        let all = self.users.is_empty() && self.groups.is_empty() && self.policies.is_empty();
        let is_selected = |names: &BTreeSet<String>, name: &str| all || names.contains(name);
        let is_listed = |names: &BTreeSet<String>, name: &str| {
            realm_of(name) == realm && is_selected(names, name)
        };
        let groups = identities.groups.iter();
        let groups = groups
            .filter(|(name, group)| is_listed(&self.groups, name) && !group.policies.is_empty());
        let users = identities.users.iter();
        let users = users.filter(|(name, _)| is_listed(&self.users, name));
        let users = users.map(|(name, user)| user_mapping(identities, name, user));
        let has_any =
            |user: &UserMapping| !user.policies.is_empty() || !user.member_of_mappings.is_empty();
        let attached = identities.users.values().flat_map(|user| &user.policies);
        let via_groups = identities.groups.values().flat_map(|group| &group.policies);
        let policies: BTreeSet<&String> = attached.chain(via_groups).collect();
        let policies = policies
            .into_iter()
            .filter(|name| is_selected(&self.policies, name));
        let policies = policies.map(|name| policy_mapping(identities, realm, name));
        Ok(PolicyEntities {
            timestamp: format_time(ctx.now.as_millis()),
            user_mappings: users.filter(has_any).collect(),
            group_mappings: groups
                .map(|(name, group)| group_mapping(name, &group.policies))
                .collect(),
            policy_mappings: policies
                .filter(|entity| !entity.users.is_empty() || !entity.groups.is_empty())
                .collect(),
        })
    }
}

fn group_mapping(name: &str, policies: &BTreeSet<String>) -> GroupMapping {
    GroupMapping {
        group: name.to_owned(),
        policies: policies.iter().cloned().collect(),
    }
}

fn user_mapping(identities: &Identities, name: &str, user: &User) -> UserMapping {
    let groups = user.groups.iter();
    let groups = groups.filter_map(|group| {
        let policies = &identities.groups.get(group)?.policies;
        (!policies.is_empty()).then(|| group_mapping(group, policies))
    });
    UserMapping {
        user: name.to_owned(),
        policies: user.policies.iter().cloned().collect(),
        member_of_mappings: groups.collect(),
    }
}

fn policy_mapping(identities: &Identities, realm: Realm, policy: &str) -> PolicyMapping {
    let key = || IndexKey::Policy(policy.to_owned());
    let users = identities.users.find(key()).map(|(name, _)| name.clone());
    let groups = identities.groups.find(key()).map(|(name, _)| name.clone());
    PolicyMapping {
        policy: policy.to_owned(),
        users: users.filter(|name| realm_of(name) == realm).collect(),
        groups: groups.filter(|name| realm_of(name) == realm).collect(),
    }
}
