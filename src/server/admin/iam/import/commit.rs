//! Commits the changes of an IAM import, so that nobody can use a part of them.
//!
//! They are normally one Raft entry. If they are too large for that, or the cluster is below format
//! level 10, a policy that denies everything is attached to the affected users meanwhile.

use std::collections::BTreeSet;

use admin_types::iam_archive::HOLD_POLICY_PREFIX;
use admin_types::routes::parameters::Realm;
use cluster_state::{
    AssignMode, Command, FormatLevel, Identities, IdentityChange, IndexKey, PolicyTarget,
    PolicyText,
};
use s3_types::S3Error;

use super::entry::{Entry, Subject};
use crate::context::AdminContext;
use crate::iam::realm_of;

/// Commits the changes that lead from `before` to `after`, and releases those holders of an
/// interrupted import that `entries` cover.
pub(super) async fn commit(
    mut changes: Vec<IdentityChange>,
    entries: &[Entry],
    before: &Identities,
    after: &Identities,
    ctx: &AdminContext,
) -> Result<(), S3Error> {
    // The name differs between deployments, so that a copy of a held user stays held.
    let hold = format!("{HOLD_POLICY_PREFIX}{}", ctx.state.deployment);
    let mut all = changes.clone();
    let (mut covered, others) = split_holders(&hold, entries, after);
    let is_unused = others.is_empty() && after.policies.contains_key(&hold);
    all.extend(release(&hold, covered.clone(), is_unused));
    if changes.len() > 1 && !is_atomic(&all, ctx) {
        let mut held = affected(before, after);
        if !held.is_empty() {
            changes = with_hold(changes, &hold, &held, before);
            covered.retain(|target| !held.contains(target));
            held.retain(|target| !others.contains(target));
            changes.extend(release(&hold, [held, covered].concat(), others.is_empty()));
            all = changes;
        }
    }
    let mut parts = vec![all];
    while let Some(mut part) = parts.pop() {
        if is_atomic(&part, ctx) {
            let (changes, now_ms) = (part, ctx.now.as_millis());
            ctx.propose(Command::IdentityBatch { changes, now_ms })
                .await?;
        } else if part.len() > 1 {
            parts.push(part.split_off(part.len() / 2));
            parts.push(part);
        } else if let Some(change) = part.pop() {
            let now_ms = ctx.now.as_millis();
            ctx.propose(Command::Identity { change, now_ms }).await?;
        }
    }
    // A new LDAP group may be newer than the last sync.
    let is_new = |name: &String| realm_of(name) == Realm::Ldap && !before.groups.contains_key(name);
    if let Some(ldap) = ctx
        .ldap
        .as_ref()
        .filter(|_| after.groups.keys().any(is_new))
    {
        ldap.request_sync();
    }
    Ok(())
}

/// Returns whether several changes can be one Raft entry.
fn is_atomic(changes: &[IdentityChange], ctx: &AdminContext) -> bool {
    let batch = || Command::IdentityBatch {
        changes: changes.to_vec(),
        now_ms: 0,
    };
    changes.len() > 1 && ctx.state.format_level >= FormatLevel::V10 && batch().fits_in_entry()
}

/// Returns the users and LDAP groups whose credential or rights differ.
fn affected(before: &Identities, after: &Identities) -> Vec<PolicyTarget> {
    let have_changed = |names: &BTreeSet<String>| {
        let text = |side: &Identities, name: &String| Some(side.policies.get(name)?.text.clone());
        names
            .iter()
            .any(|name| text(before, name) != text(after, name))
    };
    let groups = after.groups.iter().filter(|(name, new)| {
        let old = before.groups.get(name);
        old.is_none_or(|old| (old.enabled, &old.policies) != (new.enabled, &new.policies))
            || have_changed(&new.policies)
    });
    let groups = BTreeSet::from_iter(groups.map(|(name, _)| name));
    let users = after.users.iter().filter(|(name, new)| {
        before.users.get(name).is_none_or(|old| {
            (&old.credential, old.enabled) != (&new.credential, new.enabled)
                || (&old.policies, &old.groups) != (&new.policies, &new.groups)
        }) || have_changed(&new.policies)
            || new.groups.iter().any(|group| groups.contains(group))
    });
    let mut all = Vec::from_iter(users.map(|(name, _)| PolicyTarget::User(name.clone())));
    // Their members may sign in for the first time.
    let ldap_groups = groups.iter().filter(|name| realm_of(name) == Realm::Ldap);
    all.extend(ldap_groups.map(|name| PolicyTarget::Group((*name).clone())));
    all
}

/// Returns who is held, as after an import that was interrupted.
fn holders(hold: &str, identities: &Identities) -> Vec<PolicyTarget> {
    let key = || IndexKey::Policy(hold.to_owned());
    let users = identities.users.find(key());
    let users = users.map(|(name, _)| PolicyTarget::User(name.clone()));
    let groups = identities.groups.find(key());
    users
        .chain(groups.map(|(name, _)| PolicyTarget::Group(name.clone())))
        .collect()
}

/// Splits the holders into those whose rights the accepted `entries` set, and the others.
fn split_holders(
    hold: &str,
    entries: &[Entry],
    identities: &Identities,
) -> (Vec<PolicyTarget>, Vec<PolicyTarget>) {
    let (mut users, mut groups, mut policies) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    for entry in entries.iter().filter(|entry| entry.changes.is_ok()) {
        match &entry.subject {
            Subject::User(name) | Subject::Mapping(PolicyTarget::User(name), _) => {
                users.insert(name)
            }
            Subject::Group(name, _) | Subject::Mapping(PolicyTarget::Group(name), _) => {
                groups.insert(name)
            }
            Subject::Policy(name, _) => name != hold && policies.insert(name),
            Subject::Revocations | Subject::Key(_) => false,
        };
    }
    let covers_policy = |names: &BTreeSet<String>| names.iter().any(|name| policies.contains(name));
    let covers_group = |name: &String| {
        let group = identities.groups.get(name);
        groups.contains(name) || group.is_some_and(|group| covers_policy(&group.policies))
    };
    let covers_user = |name: &String| {
        users.contains(name)
            || identities.users.get(name).is_some_and(|user| {
                covers_policy(&user.policies) || user.groups.iter().any(&covers_group)
            })
    };
    holders(hold, identities)
        .into_iter()
        .partition(|target| match target {
            PolicyTarget::User(name) => covers_user(name),
            PolicyTarget::Group(name) => covers_group(name),
        })
}

fn assign(hold: &str, target: PolicyTarget, mode: AssignMode) -> IdentityChange {
    let policies = [hold.to_owned()].into();
    IdentityChange::AssignPolicies {
        target,
        mode,
        policies,
    }
}

/// Returns `changes`, after others that deny everything to `held`.
fn with_hold(
    changes: Vec<IdentityChange>,
    hold: &str,
    held: &[PolicyTarget],
    before: &Identities,
) -> Vec<IdentityChange> {
    let key = |target: &PolicyTarget| match target {
        PolicyTarget::User(name) => (true, name.clone()),
        PolicyTarget::Group(name) => (false, name.clone()),
    };
    let already_held = BTreeSet::from_iter(holders(hold, before).iter().map(key));
    let is_held = BTreeSet::from_iter(held.iter().map(key));
    let mut all = vec![IdentityChange::SetPolicy {
        name: hold.to_owned(),
        text: PolicyText::new(&auth::deny_all_policy()),
    }];
    for change in &changes {
        if let IdentityChange::SetUser { credential, .. } = change
            && !before.users.contains_key(&credential.access_key)
        {
            let credential = credential.clone();
            all.push(IdentityChange::SetUser {
                credential,
                enabled: false,
            });
        }
    }
    let free = held
        .iter()
        .filter(|target| !already_held.contains(&key(target)));
    all.extend(free.map(|target| assign(hold, target.clone(), AssignMode::Attach)));
    all.extend(changes.into_iter().map(|mut change| {
        if let IdentityChange::AssignPolicies {
            target, policies, ..
        } = &mut change
            && is_held.contains(&key(target))
        {
            policies.insert(hold.to_owned());
        }
        change
    }));
    all
}

fn release(hold: &str, held: Vec<PolicyTarget>, removes_policy: bool) -> Vec<IdentityChange> {
    let detached = held
        .into_iter()
        .map(|target| assign(hold, target, AssignMode::Detach));
    let name = hold.to_owned();
    detached
        .chain(removes_policy.then_some(IdentityChange::RemovePolicy { name }))
        .collect()
}
