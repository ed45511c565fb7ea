//! Turns each entry of an IAM archive into changes of the identities.
//!
//! Each entry requires the same permission as the equivalent single request. Otherwise
//! `admin:ImportIAM` would grant full control.

use std::collections::BTreeSet;

use admin_types::iam::{AddUserRequest, SERVICE_ACCOUNT_LIFETIME_MS};
use admin_types::iam_archive::{GroupEntry, ImportedServiceAccount, MappingEntry};
use admin_types::routes::parameters::{Realm, split_names};
use auth::{Action, Statements, normalize_name};
use cluster_state::{
    AssignMode, Credential, FormatLevel, Identities, IdentityChange, PolicyTarget, PolicyText,
    ServiceAccount,
};
use s3_types::{ErrorCode, S3Error, parse_iso8601};
use serde_json::Value;

use crate::context::{AdminContext, delegation};
use crate::iam::policies::{self, check_name, policy_json, policy_text};
use crate::iam::users::{self, check_credential};
use crate::iam::{realm_of, service_accounts};

type Names = BTreeSet<String>;
type Changes = Result<Vec<IdentityChange>, S3Error>;

/// What an entry sets.
pub(super) enum Subject {
    /// The sessions that have ended on the primary site.
    Revocations,
    Policy(String, Statements),
    User(String),
    /// A group, and the policies that the archive attaches to it.
    Group(String, Names),
    Mapping(PolicyTarget, Names),
    Key(String),
}

impl Subject {
    /// Returns the entry's kind in the report, and its name.
    pub(super) fn describe(&self) -> (&'static str, &str) {
        match self {
            Self::Revocations => ("revocations", "sessions"),
            Self::Policy(name, _) => ("policies", name),
            Self::User(name) => ("users", name),
            Self::Group(name, _) => ("groups", name),
            Self::Mapping(PolicyTarget::User(name), _) => ("userPolicies", name),
            Self::Mapping(PolicyTarget::Group(name), _) => ("groupPolicies", name),
            Self::Key(name) => ("serviceAccounts", name),
        }
    }
}

/// One entry of an archive.
pub(super) struct Entry {
    pub(super) subject: Subject,
    /// What differs from the stored state, or why the entry is rejected.
    pub(super) changes: Changes,
}

impl Entry {
    fn new(subject: Subject, changes: Changes, ctx: &AdminContext) -> Self {
        let changes = changes.and_then(|changes| {
            let mut all = changes.iter();
            all.try_for_each(|change| delegation::check_change(change, ctx))?;
            Ok(changes)
        });
        Self { subject, changes }
    }

    pub(super) fn revocations(mut changes: Vec<IdentityChange>, ctx: &AdminContext) -> Self {
        changes.retain(|change| ctx.state.identities.can_revoke(change));
        let is_allowed = ctx.is_primary_site().then_some(changes);
        let changes = is_allowed.ok_or(ErrorCode::AccessDenied.into());
        Self::new(Subject::Revocations, changes, ctx)
    }

    pub(super) fn policy(name: &str, document: &Value, ctx: &AdminContext) -> Self {
        let text = document.to_string();
        let subject = Subject::Policy(name.to_owned(), Statements::of(&text));
        let changes = ctx.authorize(Action::CreatePolicy).and_then(|_| {
            let change = policies::prepare(name.to_owned(), &text)?;
            let stored = ctx.state.identities.policies.get(name);
            let is_stored =
                stored.is_some_and(|old| policy_json(&old.text.decompress()) == *document);
            Ok(Vec::from_iter((!is_stored).then_some(change)))
        });
        Self::new(subject, changes, ctx)
    }

    pub(super) fn user(name: &str, user: &AddUserRequest, ctx: &AdminContext) -> Self {
        let credential = Credential {
            access_key: name.to_owned(),
            secret_key: user.secret_key.clone(),
        };
        let enabled = user.status != "disabled";
        let stored = ctx.state.identities.users.get(name);
        let is_stored =
            stored.is_some_and(|old| old.credential == credential && old.enabled == enabled);
        let changes = ctx.authorize(Action::CreateUser).and_then(|_| {
            check_credential(&credential)?;
            let changes = users::prepare(credential, enabled, ctx)?;
            Ok(if is_stored { Vec::new() } else { changes })
        });
        Self::new(Subject::User(name.to_owned()), changes, ctx)
    }

    pub(super) fn group(
        name: String,
        group: GroupEntry,
        attached: Names,
        ctx: &AdminContext,
    ) -> Self {
        let changes = group_changes(&name, group, ctx);
        Self::new(Subject::Group(name, attached), changes, ctx)
    }

    pub(super) async fn mapping(
        target: PolicyTarget,
        entry: MappingEntry,
        ctx: &AdminContext,
    ) -> Self {
        let names = split_names(&entry.policy);
        let changes = mapping_changes(&target, names.clone(), entry, ctx).await;
        Self::new(Subject::Mapping(target, names), changes, ctx)
    }

    pub(super) async fn key(name: String, key: ImportedServiceAccount, ctx: &AdminContext) -> Self {
        let changes = key_changes(&name, key, ctx).await;
        Self::new(Subject::Key(name), changes, ctx)
    }

    /// Returns whether anyone in `identities` may have more access because this entry is rejected.
    pub(super) fn may_restrict(
        &self,
        identities: &Identities,
        may_deny: &dyn Fn(&String) -> bool,
    ) -> bool {
        match &self.subject {
            Subject::Revocations => true,
            Subject::Policy(name, _) => identities.is_policy_attached(name),
            Subject::User(name) => identities.users.get(name).is_some_and(|user| user.enabled),
            Subject::Group(name, attached) => {
                identities.groups.contains_key(name) || attached.iter().any(may_deny)
            }
            Subject::Mapping(target, names) => {
                let (PolicyTarget::User(name) | PolicyTarget::Group(name)) = target;
                let attached = attached_policies(identities, target);
                attached.is_some_and(|attached| !attached.is_subset(names))
                    || (attached.is_some() || realm_of(name) == Realm::Ldap)
                        && names.iter().any(may_deny)
            }
            Subject::Key(name) => {
                let stored = identities.service_accounts.get(name);
                stored.is_some_and(|key| key.enabled)
            }
        }
    }

    /// Returns what to store if the entry is not: changes that only take access away.
    ///
    /// They end a rejected entry's predecessor, and are otherwise the entry's own restrictions.
    pub(super) fn restrictions(&self, ctx: &AdminContext) -> Vec<IdentityChange> {
        let mut restrictions = match &self.changes {
            Ok(changes) => Vec::from_iter(changes.iter().filter_map(|new| restriction(new, ctx))),
            Err(error) if error.code == ErrorCode::AccessDenied => Vec::new(),
            Err(_) => Vec::from_iter(self.end_predecessor(ctx)),
        };
        restrictions.retain(|change| check_restriction(change, ctx).is_ok());
        restrictions
    }

    fn end_predecessor(&self, ctx: &AdminContext) -> Option<IdentityChange> {
        let identities = &ctx.state.identities;
        match &self.subject {
            Subject::Policy(name, new) => {
                let old = Statements::of(&identities.policies.get(name)?.text.decompress());
                let denials = old.denials().to_document().filter(|_| !new.has_deny());
                let text = PolicyText::new(&denials.unwrap_or_else(|| new.to_placeholder()));
                let name = name.clone();
                Some(IdentityChange::SetPolicy { name, text })
            }
            Subject::User(name) => identities
                .users
                .contains_key(name)
                .then(|| disable_user(name)),
            Subject::Key(name) => identities.service_accounts.get(name).map(disable_key),
            Subject::Revocations | Subject::Group(..) | Subject::Mapping(..) => None,
        }
    }
}

fn attached_policies<'a>(identities: &'a Identities, target: &PolicyTarget) -> Option<&'a Names> {
    match target {
        PolicyTarget::User(name) => identities.users.get(name).map(|user| &user.policies),
        PolicyTarget::Group(name) => identities.groups.get(name).map(|group| &group.policies),
    }
}

fn disable_user(name: &str) -> IdentityChange {
    IdentityChange::EnableUser {
        name: name.to_owned(),
        enabled: false,
    }
}

fn disable_key(key: &ServiceAccount) -> IdentityChange {
    IdentityChange::SetServiceAccount {
        key: Box::new(ServiceAccount {
            enabled: false,
            ..key.clone()
        }),
        replaces: Some(key.revision),
    }
}

/// Returns the part of a change that takes access away, and grants none.
fn restriction(change: &IdentityChange, ctx: &AdminContext) -> Option<IdentityChange> {
    let identities = &ctx.state.identities;
    let statements = |name: &String| Some(Statements::of(&policy_text(identities, name)?));
    let has_deny = |name: &String| statements(name).is_none_or(|all| all.has_deny());
    let only_restricts = match change {
        IdentityChange::SetPolicy { name, text } => {
            Statements::of(&text.decompress()).is_within(&statements(name)?)
        }
        IdentityChange::SetUser {
            credential,
            enabled,
        } => {
            let old = identities.users.get(&credential.access_key)?;
            let credential = credential.clone();
            return match enabled {
                false => Some(disable_user(&credential.access_key)),
                true => (old.credential != credential)
                    .then_some(IdentityChange::SetSecret { credential }),
            };
        }
        IdentityChange::SetServiceAccount { key, .. } => {
            let old = identities
                .service_accounts
                .get(&key.credential.access_key)?;
            if delegation::adds_access(old, key) {
                return delegation::adds_access(key, old).then(|| disable_key(old));
            }
            true
        }
        IdentityChange::AssignPolicies {
            target, policies, ..
        } => {
            let old = attached_policies(identities, target)?;
            policies.is_subset(old) && !old.difference(policies).any(has_deny)
        }
        IdentityChange::RemoveGroupMembers { group, .. } => {
            !identities.groups.get(group)?.policies.iter().any(has_deny)
        }
        IdentityChange::EnableGroup { enabled, .. } => !enabled,
        _ => identities.can_revoke(change),
    };
    only_restricts.then(|| change.clone())
}

/// Checks the permissions that a restriction needs in addition to those of its entry.
fn check_restriction(change: &IdentityChange, ctx: &AdminContext) -> Result<(), S3Error> {
    match change {
        IdentityChange::EnableUser { name, .. } => {
            users::check_not_self_or_root(name, ctx)?;
            ctx.authorize(Action::DisableUser)?;
        }
        IdentityChange::SetServiceAccount { key, .. } => {
            delegation::check_owner(key, ctx)?;
            ctx.authorize(Action::UpdateServiceAccount)?;
        }
        _ => {}
    }
    delegation::check_change(change, ctx)
}

fn group_changes(name: &str, entry: GroupEntry, ctx: &AdminContext) -> Changes {
    let enabled = entry.status != "disabled";
    ctx.authorize(Action::AddUserToGroup)?;
    ctx.authorize(if enabled {
        Action::EnableGroup
    } else {
        Action::DisableGroup
    })?;
    check_name(name)?;
    let identities = &ctx.state.identities;
    let stored = identities.groups.get(name);
    let members = Names::from_iter(identities.members(name).map(str::to_owned));
    let (group, name) = (|| name.to_owned(), name.to_owned());
    let mut changes = Vec::new();
    let users = &entry.removed_members & &members;
    if !users.is_empty() {
        ctx.authorize(Action::RemoveUserFromGroup)?;
        changes.push(IdentityChange::RemoveGroupMembers {
            group: group(),
            users,
        });
    }
    let users = &entry.members.unwrap_or_default() - &members;
    if stored.is_none() || !users.is_empty() {
        changes.push(IdentityChange::AddGroupMembers {
            group: group(),
            users,
        });
    }
    if stored.is_none_or(|group| group.enabled) != enabled {
        changes.push(IdentityChange::EnableGroup { name, enabled });
    }
    Ok(changes)
}

async fn mapping_changes(
    target: &PolicyTarget,
    policies: Names,
    entry: MappingEntry,
    ctx: &AdminContext,
) -> Changes {
    ctx.authorize(Action::AttachUserOrGroupPolicy)?;
    delegation::check_may_grant(ctx)?;
    let identities = &ctx.state.identities;
    let has_policies = !policies.is_empty();
    let old = attached_policies(identities, target);
    let (PolicyTarget::User(name) | PolicyTarget::Group(name)) = target;
    let is_stored = old.map_or(!has_policies, |old| *old == policies);
    let mut changes = Vec::from_iter((!is_stored).then(|| IdentityChange::AssignPolicies {
        target: target.clone(),
        mode: AssignMode::Replace,
        policies,
    }));
    if !has_policies || realm_of(name) != Realm::Ldap {
        return Ok(changes);
    }
    let name = name.clone();
    match (target, entry.ldap_id) {
        (PolicyTarget::User(_), Some(id)) if !is_stored && ctx.ldap.is_some() => {
            ctx.check_ldap_entry(target, &id).await?;
            // This binds the policies to the entry.
            ctx.sync_ldap_user(&name).await?;
        }
        (PolicyTarget::Group(_), _) if entry.disabled => {
            ctx.authorize(Action::DisableGroup)?;
            changes.push(IdentityChange::EnableGroup {
                name,
                enabled: false,
            });
        }
        (PolicyTarget::Group(_), Some(id)) => {
            let group = identities.groups.get(&name);
            let is_disabled = group.is_some_and(|group| !group.enabled);
            if ctx.ldap.is_some() && (!is_stored || is_disabled) {
                ctx.check_ldap_entry(target, &id).await?;
            }
            if is_disabled {
                ctx.authorize(Action::EnableGroup)?;
                let name = name.clone();
                changes.push(IdentityChange::EnableGroup {
                    name,
                    enabled: true,
                });
            }
            if !changes.is_empty() && ctx.state.format_level >= FormatLevel::V10 {
                changes.push(IdentityChange::BindLdapGroup { name, id });
            }
        }
        _ => {}
    }
    Ok(changes)
}

async fn key_changes(name: &str, mut entry: ImportedServiceAccount, ctx: &AdminContext) -> Changes {
    let credential = Credential {
        access_key: name.to_owned(),
        secret_key: entry.secret_key,
    };
    // An unknown parent is an error. Falling back to root could widen the account's access.
    let owner = Some(normalize_name(&entry.parent)).filter(|owner| owner != ctx.root_access_key());
    let mut key = service_accounts::new_account(credential, owner);
    let existing = ctx.state.identities.service_accounts.get(name);
    // The minimum lifetime must not keep an expiry from a key that is in use.
    let now_ms = ctx.now.as_millis();
    let expires_ms = entry
        .attributes
        .expiration
        .as_deref()
        .and_then(parse_iso8601);
    let soon =
        if existing.is_some() { 1 } else { now_ms }..now_ms + SERVICE_ACCOUNT_LIFETIME_MS.start();
    key.expires_ms = expires_ms
        .map(|time| time.as_millis())
        .filter(|time| soon.contains(time));
    entry
        .attributes
        .expiration
        .take_if(|_| key.expires_ms.is_some());
    service_accounts::apply_attributes(entry.attributes, &mut key, now_ms)?;
    for action in [Action::CreateServiceAccount, Action::UpdateServiceAccount] {
        service_accounts::authorize_with_lifetime(action, &key, false, ctx)?;
    }
    check_credential(&key.credential)?;
    delegation::check_key(existing, &key, ctx)?;
    let replaces = existing.map(|existing| existing.revision);
    key.revision = replaces.unwrap_or_default();
    if existing == Some(&key) {
        return Ok(Vec::new());
    }
    if realm_of(&entry.parent) == Realm::Ldap
        && existing.is_none_or(|old| delegation::adds_access(old, &key))
    {
        if let Some(id) = &entry.ldap_id {
            let parent = PolicyTarget::User(entry.parent.clone());
            ctx.check_ldap_entry(&parent, id).await?;
        }
        let user = ctx.sync_ldap_user(&entry.parent).await?;
        key.owner = Some(user.ok_or(ErrorCode::XMinioAdminNoSuchUser)?);
    }
    let key = Box::new(key);
    Ok(vec![IdentityChange::SetServiceAccount { key, replaces }])
}
