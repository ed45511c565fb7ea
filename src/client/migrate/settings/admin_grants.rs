//! Finds the identities through which the source's administrators would control the target. This
//! module is pure.

use auth::built_in;
use s3_client::{array_items, str_field};
use serde_json::Value;

use super::identity::{IdentityKind, ROOT, references};
use super::{Entry, Setting, Snapshot};

fn policy_document<'a>(policy: &Setting, site: &'a Snapshot) -> Option<&'a str> {
    let Setting::Identity(IdentityKind::Policy, name) = policy else {
        return None;
    };
    site.value(policy).or_else(|| built_in(name))
}

/// Returns whether a policy allows anything but S3 and STS actions.
fn allows_administration(document: &str) -> bool {
    fn one_or_many(value: &Value) -> impl Iterator<Item = &Value> {
        array_items(value).chain(Some(value).filter(|value| !value.is_array()))
    }
    let policy: Value = serde_json::from_str(document).unwrap_or_default();
    let allowing =
        one_or_many(&policy["Statement"]).filter(|statement| statement["Effect"] != "Deny");
    // A statement with `NotAction` yields `null` here.
    let mut actions = allowing.flat_map(|statement| one_or_many(&statement["Action"]));
    actions.any(|action| {
        !action
            .as_str()
            .is_some_and(|name| name.starts_with("s3:") || name.starts_with("sts:"))
    })
}

/// Returns whether applying the source's `entry` could grant more than access to objects, or change
/// what the target's own users may do.
pub(super) fn is_admin_grant(
    setting: &Setting,
    entry: &Entry,
    [source, target]: [&Snapshot; 2],
) -> bool {
    let Setting::Identity(kind, name) = setting else {
        return false;
    };
    let is_sensitive = |policy: &Setting| {
        let documents = [source, target].map(|site| policy_document(policy, site));
        let is_built_in = matches!(policy, Setting::Identity(_, name) if built_in(name).is_some());
        is_built_in && documents[0] != documents[1]
            || documents.into_iter().flatten().any(allows_administration)
    };
    let has_sensitive_policy = |mapping: Setting| {
        target
            .0
            .get(&mapping)
            .is_some_and(|entry| references(&mapping, entry).iter().any(is_sensitive))
    };
    match kind {
        IdentityKind::Policy => is_sensitive(setting),
        IdentityKind::Group => {
            has_sensitive_policy(Setting::Identity(IdentityKind::GroupMapping, name.clone()))
        }
        IdentityKind::User => {
            has_sensitive_policy(Setting::Identity(IdentityKind::UserMapping, name.clone()))
        }
        IdentityKind::AccessKey => {
            let key: Value = serde_json::from_str(&entry.document).unwrap_or_default();
            let parent = str_field(&key, "parent");
            // The groups of an LDAP user are unknown, and may have any policy on the target.
            parent == ROOT
                || parent.contains(',')
                || has_sensitive_policy(Setting::Identity(
                    IdentityKind::UserMapping,
                    parent.to_owned(),
                ))
        }
        _ => references(setting, entry).iter().any(is_sensitive),
    }
}

/// Returns whether an entry is or attaches a policy with a Deny, so that leaving it out grants more.
pub(super) fn restricts(setting: &Setting, entry: &Entry, source: &Snapshot) -> bool {
    let references = references(setting, entry);
    let mut documents = references
        .iter()
        .chain([setting])
        .filter_map(|setting| policy_document(setting, source));
    documents.any(|document| document.contains("\"Deny\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_access_to_objects_carries_over_without_trust() {
        use IdentityKind::{AccessKey, Group, GroupMapping, Policy, UserMapping};
        let entry = |kind, name: &str, text: &str| {
            (
                Setting::Identity(kind, name.to_owned()),
                Entry::new(text.to_owned()),
            )
        };
        let all_s3 = r#"{"Statement":[{"Effect":"Allow","Action":["s3:*"]}]}"#;
        let cases = [
            (entry(Policy, "data", all_s3), false),
            (entry(Policy, "readonly", all_s3), true),
            (
                entry(
                    Policy,
                    "a",
                    r#"{"Statement":{"Effect":"Allow","Action":"*"}}"#,
                ),
                true,
            ),
            (
                entry(
                    Policy,
                    "b",
                    r#"{"Statement":[{"Effect":"Allow","NotAction":"s3:*"}]}"#,
                ),
                true,
            ),
            (
                entry(UserMapping, "ann", r#"{"policy":"data,readwrite"}"#),
                false,
            ),
            (
                entry(UserMapping, "bob", r#"{"policy":"data,consoleAdmin"}"#),
                true,
            ),
            (entry(UserMapping, "cy", r#"{"policy":"readonly"}"#), true),
            (entry(AccessKey, "k", r#"{"parent":"ann"}"#), false),
            (entry(AccessKey, "r", r#"{"parent":""}"#), true),
            (entry(Group, "admins", r#"{"members":["ann"]}"#), true),
        ];
        let source = Snapshot(cases.iter().map(|(entry, _)| entry.clone()).collect());
        let target = Snapshot(
            [entry(
                GroupMapping,
                "admins",
                r#"{"policy":"consoleAdmin"}"#,
            )]
            .into(),
        );
        for ((setting, entry), expected) in &cases {
            assert_eq!(
                is_admin_grant(setting, entry, [&source, &target]),
                *expected,
                "{setting}"
            );
        }
    }
}
