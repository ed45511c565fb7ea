//! Computes the changes that lead from the current state to a setup file. Pure.

mod order;
#[cfg(test)]
mod tests;

use auth::{Policy, Statements};
use serde_json::Value;
use settings::table::limits::BLOCK_PUBLIC_ACCESS;
use types::BucketName;

use crate::change::{BucketStep, Change, Step, UserStep};
use crate::current::{Bucket, Current, SecretKeyState, User};
use crate::file::{BucketSpec, Names, SettingValues, Setup, UserSpec};

/// Returns the changes in a safe order, or the description of a conflict.
pub(crate) fn plan(setup: &Setup, current: &Current) -> Result<Vec<Change>, String> {
    check_references(setup, current)?;
    let mut steps = Vec::new();
    for (name, spec) in &setup.buckets {
        let changes = bucket_steps(spec, current.buckets.get(name))
            .map_err(|conflict| format!("bucket `{name}` {conflict}"))?;
        steps.extend(changes.map(|step| Step::Bucket(name.clone(), step)));
    }
    for (tag, quota) in &setup.tag_quotas {
        if current.tag_quotas.get(tag).copied().unwrap_or_default() != *quota {
            steps.push(Step::SetTagQuota(tag.clone(), *quota));
        }
    }
    for (name, document) in &setup.policies {
        if current.policies.get(name) != Some(document) {
            steps.push(Step::SetPolicy(name.clone(), document.clone()));
        }
    }
    for (name, spec) in &setup.users {
        let changes = user_steps(spec, current.users.get(name), *name == current.caller)
            .map_err(|conflict| format!("user `{name}` {conflict}"))?;
        steps.extend(changes.map(|step| Step::User(name.clone(), step)));
    }
    add_group_steps(&mut steps, setup, current);
    steps.sort_by_key(|step| match step {
        // The old secret key may have leaked, so it must not receive new access.
        Step::User(_, UserStep::SetEnabled(false) | UserStep::SetSecretKey(_)) => 0,
        // A user who moves between groups keeps the access that both grant.
        Step::User(_, UserStep::Leave(_)) => 2,
        _ => 1,
    });
    order::add_placeholders(&mut steps, current);
    add_settings_steps(&mut steps, current.changed_settings.clone());
    order::order(steps, current)
}

/// Returns the changes, or parts of changes, that only take access away. Each is safe on its own.
pub(crate) fn revocations(setup: &Setup, current: &Current) -> Vec<Change> {
    let block = current.changed_settings.clone();
    let mut steps = Vec::from_iter((!block.is_empty()).then_some(Step::Settings(block)));
    for (name, spec) in &setup.users {
        let user = current.users.get(name);
        let changes = user.and_then(|_| user_steps(spec, user, *name == current.caller).ok());
        steps.extend(
            changes
                .into_iter()
                .flatten()
                .map(|step| Step::User(name.clone(), step)),
        );
    }
    add_group_steps(&mut steps, setup, current);
    let policies = setup.policies.iter();
    steps.extend(policies.map(|(name, document)| Step::SetPolicy(name.clone(), document.clone())));
    for (name, spec) in &setup.buckets {
        let policy = spec.policy.clone().map(BucketStep::SetPolicy);
        steps.extend(policy.map(|step| Step::Bucket(name.clone(), step)));
    }
    let statements = |document: &Value| Statements::of(&document.to_string());
    let narrows = |new: &Value, old: Option<&Value>| {
        old.is_some_and(|old| new != old && statements(new).is_within(&statements(old)))
    };
    let may_deny = |name: &String| {
        current
            .policies
            .get(name)
            .is_none_or(|it| statements(it).has_deny())
    };
    // Detaches the policies that the file omits, unless they deny. A misspelled name detaches none.
    let shrink = |wanted: &mut Names, old: Option<&Names>| {
        let is_known =
            |name| setup.policies.contains_key(name) || current.policies.contains_key(name);
        let Some(old) = old.filter(|_| wanted.iter().all(is_known)) else {
            return false;
        };
        let kept = old
            .iter()
            .filter(|name| wanted.contains(*name) || may_deny(name));
        *wanted = kept.cloned().collect();
        wanted != old
    };
    let is_valid = check_references(setup, current).is_ok();
    steps.retain_mut(|step| match step {
        Step::Settings(_) | Step::User(_, UserStep::SetEnabled(false)) => true,
        // A placeholder locks out a new user whose Deny statements may be missing.
        Step::User(name, UserStep::SetSecretKey(_)) => current
            .users
            .get(name)
            .is_some_and(|user| user.secret_key == SecretKeyState::Different),
        Step::User(name, UserStep::SetPolicies(wanted)) => {
            shrink(wanted, current.users.get(name).map(|user| &user.policies))
        }
        Step::SetGroupPolicies(name, wanted) => shrink(
            wanted,
            current.groups.get(name).map(|group| &group.policies),
        ),
        Step::User(_, UserStep::Leave(name)) => {
            let group = current.groups.get(name).filter(|_| is_valid);
            group.is_some_and(|group| !group.policies.iter().any(may_deny))
        }
        Step::SetPolicy(name, new) => narrows(new, current.policies.get(name)),
        Step::Bucket(name, BucketStep::SetPolicy(new)) => {
            narrows(new, current.buckets.get(name).map(|bucket| &bucket.policy))
        }
        Step::User(..) | Step::Bucket(..) | Step::SetTagQuota(..) | Step::CreateGroup(_) => false,
    });
    steps.into_iter().map(Change).collect()
}

fn check_references(setup: &Setup, current: &Current) -> Result<(), String> {
    let unknown = |kind, name| format!("{kind} `{name}` is neither in the file nor on the server");
    let of_users = setup.users.values().map(|user| &user.policies);
    let of_groups = setup.groups.values().map(|group| &group.policies);
    for name in of_users.chain(of_groups).flatten().flatten() {
        if !setup.policies.contains_key(name) && !current.policies.contains_key(name) {
            return Err(unknown("policy", name));
        }
    }
    for name in setup
        .groups
        .values()
        .flat_map(|group| &group.members)
        .flatten()
    {
        if !setup.users.contains_key(name) && !current.users.contains_key(name) {
            return Err(unknown("user", name));
        }
    }
    Ok(())
}

/// Returns the value in the file, if there is one and it differs from the current one.
fn changed<T: Clone + PartialEq>(wanted: &Option<T>, current: &T) -> Option<T> {
    wanted.clone().filter(|wanted| wanted != current)
}

fn bucket_steps(
    spec: &BucketSpec,
    existing: Option<&Bucket>,
) -> Result<impl Iterator<Item = BucketStep>, &'static str> {
    let new = Bucket::default();
    let bucket = existing.unwrap_or(&new);
    let versioning = changed(&spec.versioning, &bucket.versioning);
    let object_lock = changed(&spec.object_lock, &bucket.object_lock);
    if versioning == Some(false) {
        return Err("is versioned; remove `versioning: false`, or run `sarsen version suspend`");
    }
    if object_lock == Some(false) {
        return Err("has object lock, which is permanent; remove `objectLock: false`");
    }
    if object_lock.is_some() && bucket.has_versioning_exclusions {
        return Err(
            "excludes keys from versioning, which prevents object lock; run `sarsen version enable`",
        );
    }
    let ends_exclusions = spec.versioning == Some(true) && bucket.has_versioning_exclusions;
    let tags = spec.tags.clone().filter(|tags| tags.pairs() != bucket.tags);
    let steps = [
        existing.is_none().then_some(BucketStep::Create),
        (versioning.is_some() || ends_exclusions).then_some(BucketStep::EnableVersioning),
        object_lock.map(|_| BucketStep::EnableObjectLock),
        changed(&spec.quota, &bucket.quota).map(BucketStep::SetQuota),
        changed(&spec.policy, &bucket.policy).map(BucketStep::SetPolicy),
        tags.map(BucketStep::SetTags),
    ];
    Ok(steps.into_iter().flatten())
}

fn user_steps(
    spec: &UserSpec,
    existing: Option<&User>,
    is_caller: bool,
) -> Result<impl Iterator<Item = UserStep>, &'static str> {
    let new = User {
        enabled: spec.enabled.unwrap_or(true),
        ..User::default()
    };
    let user = existing.unwrap_or(&new);
    let credential = match (existing, spec.secret_key.clone()) {
        (None, None) => return Err("does not exist; add a `secretKey`"),
        (None, Some(secret_key)) => Some(UserStep::Create {
            secret_key,
            enabled: new.enabled,
            has_placeholder: false,
        }),
        _ if user.secret_key == SecretKeyState::InPlace => None,
        (Some(_), secret_key) => secret_key.map(UserStep::SetSecretKey),
    };
    let status = changed(&spec.enabled, &user.enabled).map(UserStep::SetEnabled);
    if is_caller && (credential.is_some() || status.is_some()) {
        return Err("signs these requests and would be locked out; use another administrator");
    }
    let policies = changed(&spec.policies, &user.policies).map(UserStep::SetPolicies);
    Ok([credential, policies, status].into_iter().flatten())
}

fn add_group_steps(steps: &mut Vec<Step>, setup: &Setup, current: &Current) {
    for (name, spec) in &setup.groups {
        let attached = current.groups.get(name).map(|group| group.policies.clone());
        if attached.is_none() {
            steps.push(Step::CreateGroup(name.clone()));
        }
        if let Some(policies) = changed(&spec.policies, &attached.unwrap_or_default()) {
            steps.push(Step::SetGroupPolicies(name.clone(), policies));
        }
        let Some(wanted) = &spec.members else {
            continue;
        };
        let members = current
            .users
            .iter()
            .filter(|(_, user)| user.groups.contains(name));
        let members = members.map(|(user, _)| user.clone()).collect();
        for user in wanted.symmetric_difference(&members) {
            let step = if wanted.contains(user) {
                UserStep::Join(name.clone())
            } else {
                UserStep::Leave(name.clone())
            };
            steps.push(Step::User(user.clone(), step));
        }
    }
}

/// Adds the settings last: they can disable root, and fail while an external service is down.
///
/// The exception is the public access block. It is set first, and lifted only for the public
/// policies of the file, once the old ones are gone.
fn add_settings_steps(steps: &mut Vec<Step>, values: SettingValues) {
    let (block, others): (SettingValues, SettingValues) = values
        .into_iter()
        .partition(|((_, key), _)| **key == BLOCK_PUBLIC_ACCESS.key);
    match block
        .values()
        .find_map(|value| BLOCK_PUBLIC_ACCESS.parse(value))
    {
        Some(true) => steps.insert(0, Step::Settings(block)),
        Some(false) => {
            steps.push(Step::Settings(block));
            steps.sort_by_cached_key(sets_public_policy);
        }
        None => {}
    }
    if !others.is_empty() {
        steps.push(Step::Settings(others));
    }
}

fn sets_public_policy(step: &Step) -> bool {
    let Step::Bucket(name, BucketStep::SetPolicy(policy)) = step else {
        return false;
    };
    BucketName::parse(name).is_ok_and(|name| {
        Policy::parse_for_bucket(&policy.to_string(), &name).is_ok_and(|policy| policy.is_public())
    })
}
