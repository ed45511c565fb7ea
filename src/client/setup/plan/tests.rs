//! Tests of the planned changes, their order, and conflicts.

use serde_json::{Value, json};

use super::*;
use crate::current::Group;
use crate::file::tests::parse_text;

/// Builds a policy from words such as `Allow:a`, each of which covers one bucket.
fn policy(words: &str) -> Value {
    let statements = words.split(' ').map(|word| {
        let (effect, bucket) = word.split_once(':').unwrap();
        let resource = format!("arn:aws:s3:::{bucket}/*");
        json!({ "Effect": effect, "Action": "s3:GetObject", "Resource": resource })
    });
    json!({ "Version": "2012-10-17", "Statement": Vec::from_iter(statements) })
}

/// Returns a deployment in which each policy has a group of the same name, and `ann` is in `groups`.
fn deployment(groups: &str) -> Current {
    let mut current = Current::default();
    for (name, words) in [
        ("all", "Allow:*"),
        ("one", "Allow:a"),
        ("deny", "Deny:a"),
        ("left", "Allow:a* Deny:bb"),
        ("right", "Allow:b* Deny:aa"),
    ] {
        current.policies.insert(name.to_owned(), policy(words));
        let policies = [name.to_owned()].into();
        current.groups.insert(
            name.to_owned(),
            Group {
                enabled: true,
                policies,
            },
        );
    }
    let ann = User {
        enabled: true,
        groups: settings::parse_names(groups),
        ..User::default()
    };
    current.users.insert("ann".to_owned(), ann);
    current
}

fn describe(text: &str, current: &Current) -> Result<Vec<String>, String> {
    let changes = plan(&parse_text(text).unwrap(), current)?;
    Ok(changes.iter().map(Change::to_string).collect())
}

#[test]
fn omitted_fields_are_left_alone() {
    let mut current = deployment("all");
    current.users.get_mut("ann").unwrap().enabled = false;
    let text = "{users: [{accessKey: ann, secretKey: {env: SECRET}}], groups: [{name: all}]}";
    assert!(describe(text, &current).unwrap().is_empty());
}

#[test]
fn tag_quota_is_set_only_if_it_differs() {
    let text = "tagQuotas: [{tag: team=web, size: 1KiB, objects: 2}, {tag: team=old, size: 0}]";
    let expected = ["set the quota of tag `team=web` to 1KiB and 2 objects"];
    assert_eq!(describe(text, &Current::default()).unwrap(), expected);
}

#[test]
fn deny_is_attached_first_and_detached_last() {
    let text = "groups: [{name: all, members: [ann]}, {name: deny, members: [ann]}]";
    let expected = [
        "add user `ann` to group `deny`",
        "add user `ann` to group `all`",
    ];
    assert_eq!(describe(text, &deployment("")).unwrap(), expected);
    let text = "groups: [{name: deny, members: []}, {name: one, members: []}]";
    let expected = [
        "remove user `ann` from group `one`",
        "remove user `ann` from group `deny`",
    ];
    let mut current = deployment("deny,one");
    assert_eq!(describe(text, &current).unwrap(), expected);
    current.groups.get_mut("deny").unwrap().enabled = false;
    assert_eq!(describe(text, &current).unwrap(), expected);
}

#[test]
fn leaving_member_never_gets_the_widened_policy() {
    let text = json!({
        "policies": [{ "name": "one", "document": policy("Allow:*") }],
        "groups": [{ "name": "one", "members": [] }],
    });
    let expected = ["remove user `ann` from group `one`", "set policy `one`"];
    assert_eq!(
        describe(&text.to_string(), &deployment("one")).unwrap(),
        expected
    );
}

#[test]
fn moving_member_joins_before_leaving() {
    let text = "groups: [{name: left, members: []}, {name: right, members: [ann]}]";
    let expected = [
        "add user `ann` to group `right`",
        "remove user `ann` from group `left`",
    ];
    assert_eq!(describe(text, &deployment("left")).unwrap(), expected);
}

#[test]
fn deny_of_a_bucket_outlasts_the_grant_that_it_restricts() {
    let mut current = deployment("all");
    current.buckets.entry("abc".to_owned()).or_default().policy = policy("Deny:abc");
    let text = "{buckets: [{name: abc, anonymous: none}], groups: [{name: all, members: []}]}";
    let expected = [
        "remove user `ann` from group `all`",
        "remove the policy of bucket `abc`",
    ];
    assert_eq!(describe(text, &current).unwrap(), expected);
}

#[test]
fn new_user_gets_the_secret_key_after_all_denies_also_when_resumed() {
    let text = "{users: [{accessKey: ann, secretKey: {env: SECRET}}],
        groups: [{name: left, members: [ann]}, {name: right, members: [ann]}]}";
    let expected = [
        "create user `ann`",
        "add user `ann` to group `left`",
        "add user `ann` to group `right`",
        "set the secret key of user `ann`",
    ];
    let mut current = deployment("");
    current.users.get_mut("ann").unwrap().secret_key = SecretKeyState::Placeholder;
    assert_eq!(describe(text, &current).unwrap(), expected[1..]);
    current.users.clear();
    assert_eq!(describe(text, &current).unwrap(), expected);
}

#[test]
fn public_access_block_is_lifted_between_old_and_new_public_policies() {
    let text = "{buckets: [{name: new, anonymous: public}, {name: old, anonymous: none}],
        settings: {limits: {block_public_access: off}}}";
    let mut current = deployment("");
    current.buckets.entry("old".to_owned()).or_default().policy = policy("Allow:old");
    current.changed_settings = parse_text(text).unwrap().settings;
    let expected = [
        "create bucket `new`",
        "remove the policy of bucket `old`",
        "set `limits block_public_access`",
        "set the policy of bucket `new`",
    ];
    assert_eq!(describe(text, &current).unwrap(), expected);
}

#[test]
fn conflicts_yield_no_plan() {
    let mut current = deployment("");
    current.caller = "ann".to_owned();
    let bucket = current.buckets.entry("abc".to_owned()).or_default();
    bucket.versioning = true;
    bucket.object_lock = true;
    let cases = "
        buckets: [{name: abc, versioning: false}] => is versioned
        buckets: [{name: abc, objectLock: false}] => has object lock
        users: [{accessKey: bob}] => add a `secretKey`
        users: [{accessKey: ann, enabled: false}] => locked out
        users: [{accessKey: ann, policies: [typo]}] => policy `typo`
        groups: [{name: all, members: [bob]}] => user `bob`
        groups: [{name: left, members: [ann]}, {name: right, members: [ann]}] => separate runs";
    for (text, expected) in cases.lines().filter_map(|line| line.split_once(" => ")) {
        let conflict = describe(text, &current).unwrap_err();
        assert!(conflict.contains(expected), "{text}: {conflict}");
    }
}

#[test]
fn revocations_take_access_away_and_keep_every_deny() {
    let mut current = deployment("all,deny");
    let ann = current.users.get_mut("ann").unwrap();
    ann.policies = settings::parse_names("left,one");
    current.buckets.entry("abc".to_owned()).or_default().policy = policy("Allow:abc");
    current.buckets.entry("def".to_owned()).or_default().policy = policy("Deny:def");
    let revocations = |text: &str| {
        let changes = revocations(&parse_text(text).unwrap(), &current);
        Vec::from_iter(changes.iter().map(Change::to_string))
    };
    let text = "{users: [{accessKey: ann, enabled: false, policies: [all]}, {accessKey: new}],
        groups: [{name: all, members: []}, {name: deny, members: []}, {name: one, members: [ann]}],
        buckets: [{name: abc, anonymous: none}, {name: def, anonymous: none}]}";
    let expected = [
        "set the policies of user `ann` to [left]",
        "disable user `ann`",
        "remove user `ann` from group `all`",
        "remove the policy of bucket `abc`",
    ];
    assert_eq!(revocations(text), expected);
    assert!(revocations("users: [{accessKey: ann, policies: [typo]}]").is_empty());
}

#[test]
fn versioning_ends_the_exclusions_of_a_bucket() {
    let mut current = Current::default();
    let bucket = Bucket {
        versioning: true,
        has_versioning_exclusions: true,
        ..Bucket::default()
    };
    current.buckets.insert("docs".to_owned(), bucket);
    assert!(
        describe("buckets: [{name: docs}]", &current)
            .unwrap()
            .is_empty()
    );
    let changes = describe("buckets: [{name: docs, versioning: true}]", &current).unwrap();
    assert!(
        changes.concat().starts_with("enable versioning"),
        "{changes:?}"
    );
}
