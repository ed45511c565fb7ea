//! Compares the rights of each credential on MinIO with those that it gets on Sarsen. This module
//! is pure.

use std::collections::{BTreeMap, BTreeSet};

use auth::{Caller, Grants, MinioPolicy, RightsChange, built_in, wildcard_match};
use s3_client::{S3Client, str_field};
use serde_json::Value;

use super::identity::{IdentityKind, ROOT, is_distinguished_name, members, status};
use super::translation::read_policy;
use super::{Setting, Snapshot};

/// How many resources a finding names for one right.
const RESOURCES_NAMED_MAX: usize = 3;

/// The differences by holder: a user, an access key, the mapping of an external user or group, a
/// policy that is not attached, or a bucket policy for its anonymous callers.
pub(super) type Changes = BTreeMap<Setting, RightsChange>;

/// Everything that decides a holder's rights. Holders with equal profiles are compared once.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Profile {
    caller: Caller,
    /// The user's name, if a bucket policy has it.
    user: Option<String>,
    policies: BTreeSet<Setting>,
    /// The access key whose policy narrows them.
    inline: Option<Setting>,
    /// The policies of disabled groups, whose Denies only Sarsen applies.
    suspended: BTreeSet<Setting>,
}

impl Profile {
    fn new(caller: Caller, policies: BTreeSet<Setting>) -> Self {
        Self {
            caller,
            user: None,
            policies,
            inline: None,
            suspended: BTreeSet::new(),
        }
    }
}

/// Returns the holders whose rights differ between MinIO's settings and their translation.
pub(super) fn compare(minio: &Snapshot, sarsen: &Snapshot, source: &S3Client) -> Changes {
    let profiles = find_profiles(minio, source.access_key());
    let mut used = BTreeSet::from_iter(minio.0.keys());
    for profile in profiles.values() {
        used.extend(profile.policies.iter().chain(&profile.suspended));
    }
    let [before, after] = [minio, sarsen].map(|site| {
        let policies = used
            .iter()
            .filter_map(|&setting| Some((setting, read_policy(site, setting)?)));
        BTreeMap::from_iter(policies)
    });
    let bucket_denials = after
        .iter()
        .filter(|(setting, policy)| setting.is_bucket_policy() && policy.has_deny());
    let bucket_denials = Vec::from_iter(bucket_denials.map(|(_, policy)| policy));
    let mut known = BTreeMap::new();
    let mut changes = Changes::new();
    for (holder, profile) in &profiles {
        let change = known.entry(profile).or_insert_with(|| {
            let mut on_sarsen = grants(&after, profile);
            on_sarsen.denials = select(&after, &profile.suspended);
            if !matches!(profile.caller, Caller::Anonymous | Caller::RootKey(_)) {
                on_sarsen.denials.extend(bucket_denials.iter().copied());
            }
            grants(&before, profile).compare(&on_sarsen, &profile.caller)
        });
        if !change.lost.is_empty() || !change.gained.is_empty() {
            changes.insert(holder.clone(), change.clone());
        }
    }
    changes
}

type Policies<'a> = BTreeMap<&'a Setting, MinioPolicy>;

fn select<'a>(all: &'a Policies<'_>, names: &'a BTreeSet<Setting>) -> Vec<&'a MinioPolicy> {
    names.iter().filter_map(|name| all.get(name)).collect()
}

fn grants<'a>(all: &'a Policies<'_>, profile: &'a Profile) -> Grants<'a> {
    Grants {
        user: profile.user.as_deref(),
        policies: select(all, &profile.policies),
        inline: profile.inline.as_ref().and_then(|key| all.get(key)),
        denials: Vec::new(),
    }
}

/// Returns the policies that a mapping attaches.
fn attached(minio: &Snapshot, kind: IdentityKind, name: &str) -> BTreeSet<Setting> {
    let document = minio.document(&Setting::Identity(kind, name.to_owned()));
    let mapping: Value = serde_json::from_str(document).unwrap_or_default();
    let names = str_field(&mapping, "policy").split_terminator(',');
    let policy = |name: &str| Setting::Identity(IdentityKind::Policy, name.to_owned());
    names.map(policy).collect()
}

/// Returns the profiles of the local users who are enabled.
fn find_users(minio: &Snapshot) -> BTreeMap<String, Profile> {
    let bucket_policies = minio.0.iter().filter(|(it, _)| it.is_bucket_policy());
    let bucket_policies = String::from_iter(bucket_policies.map(|(_, it)| it.document.as_str()));
    let mut users = BTreeMap::new();
    for setting in minio.0.keys() {
        if let Setting::Identity(IdentityKind::User, name) = setting
            && status(&minio.json(setting)) == "enabled"
        {
            let policies = attached(minio, IdentityKind::UserMapping, name);
            let is_named = bucket_policies.contains(&format!(":user/{name}"));
            let profile = Profile {
                user: is_named.then(|| name.clone()),
                ..Profile::new(Caller::User(Vec::new()), policies)
            };
            users.insert(name.clone(), profile);
        }
    }
    for setting in minio.0.keys() {
        let Setting::Identity(IdentityKind::Group, name) = setting else {
            continue;
        };
        let group = minio.json(setting);
        let policies = attached(minio, IdentityKind::GroupMapping, name);
        for member in members(&group) {
            let Some(profile) = users.get_mut(&member) else {
                continue;
            };
            if let Caller::User(groups) = &mut profile.caller {
                groups.push(name.clone());
            }
            match status(&group) {
                "enabled" => profile.policies.extend(policies.clone()),
                _ => profile.suspended.extend(policies.clone()),
            }
        }
    }
    users
}

/// Returns the profile of an access key that is enabled, unless it has all rights of root or of an
/// LDAP user.
fn key_profile(
    minio: &Snapshot,
    setting: &Setting,
    users: &BTreeMap<String, Profile>,
    root: &str,
) -> Option<Profile> {
    let key = minio.json(setting);
    let inline = (!key["sessionPolicy"].is_null()).then(|| setting.clone());
    let parent = key["parent"]
        .as_str()
        .filter(|_| status(&key) == "enabled")?;
    if parent == ROOT {
        let caller = Caller::RootKey(root.to_owned());
        return Some(Profile::new(caller, [inline?].into()));
    }
    if is_distinguished_name(parent) {
        // The user's groups are unknown, and may allow anything.
        return Some(Profile::new(Caller::External, [inline?].into()));
    }
    let mut profile = users.get(parent)?.clone();
    if let Caller::User(groups) = &profile.caller {
        profile.caller = Caller::Key(groups.clone());
    }
    Some(Profile { inline, ..profile })
}

fn find_profiles(minio: &Snapshot, root: &str) -> BTreeMap<Setting, Profile> {
    let users = find_users(minio);
    let mut profiles = BTreeMap::new();
    let mut in_use = BTreeSet::<Setting>::new();
    for setting in minio.0.keys() {
        let alone = |caller| Some(Profile::new(caller, [setting.clone()].into()));
        // Policies come last.
        let profile = match setting {
            Setting::Bucket(..) if setting.is_bucket_policy() => alone(Caller::Anonymous),
            Setting::Bucket(..) | Setting::Identity(IdentityKind::Group, _) => None,
            Setting::Identity(IdentityKind::User, name) => users.get(name).cloned(),
            Setting::Identity(IdentityKind::AccessKey, _) => {
                key_profile(minio, setting, &users, root)
            }
            Setting::Identity(IdentityKind::Policy, name) => alone(Caller::External)
                .filter(|_| !in_use.contains(setting) && built_in(name).is_none()),
            Setting::Identity(kind, name) => {
                let policies = attached(minio, *kind, name);
                in_use.extend(policies.clone());
                let is_external = *kind == IdentityKind::OidcMapping || is_distinguished_name(name);
                is_external.then(|| Profile::new(Caller::External, policies))
            }
        };
        profiles.extend(profile.map(|profile| (setting.clone(), profile)));
    }
    profiles
}

/// Names the holder of rights for the report.
pub(super) fn describe_holder(holder: &Setting) -> String {
    match holder {
        Setting::Bucket(name, _) => format!("anonymous access to bucket {name}"),
        Setting::Identity(IdentityKind::LdapMapping, name) => format!("LDAP user {name}"),
        Setting::Identity(IdentityKind::GroupMapping, name) => format!("LDAP group {name}"),
        Setting::Identity(IdentityKind::OidcMapping, name) => format!("external user {name}"),
        Setting::Identity(IdentityKind::Policy, name) => format!("unattached policy {name}"),
        Setting::Identity(..) => holder.to_string(),
    }
}

/// Describes rights, and groups those with the same resources.
pub(super) fn describe(rights: &BTreeMap<&str, BTreeSet<String>>) -> String {
    let mut by_resources = BTreeMap::<Vec<&str>, Vec<&str>>::new();
    for (label, resources) in rights {
        let is_widest = |inner: &&String| {
            let mut others = resources.iter().filter(|outer| outer != inner);
            !others.any(|outer| wildcard_match(outer, inner) && !wildcard_match(inner, outer))
        };
        let widest = Vec::from_iter(resources.iter().filter(is_widest).map(String::as_str));
        by_resources.entry(widest).or_default().push(*label);
    }
    let phrases = by_resources.into_iter().map(|(resources, labels)| {
        let mut named = Vec::from_iter(resources.iter().copied().take(RESOURCES_NAMED_MAX));
        named.extend((resources.len() > RESOURCES_NAMED_MAX).then_some("others"));
        format!("{} on {}", labels.join(", "), named.join(", "))
    });
    Vec::from_iter(phrases).join("; ")
}
