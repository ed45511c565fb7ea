use proptest::collection::{btree_set, vec};
use proptest::prelude::*;
use types::Epoch;

use super::*;

fn credential(name: &str) -> Credential {
    Credential {
        access_key: name.to_owned(),
        secret_key: format!("secret of {name}"),
    }
}

fn set_user(name: &str) -> IdentityChange {
    IdentityChange::SetUser {
        credential: credential(name),
        enabled: true,
    }
}

fn set_policy(name: &str, text: &str) -> IdentityChange {
    IdentityChange::SetPolicy {
        name: name.to_owned(),
        text: PolicyText::Plain(text.to_owned()),
    }
}

fn assign(target: PolicyTarget, mode: AssignMode, policies: &[&str]) -> IdentityChange {
    let policies = policies.iter().map(|&name| name.to_owned()).collect();
    IdentityChange::AssignPolicies {
        target,
        mode,
        policies,
    }
}

fn user(name: &str) -> PolicyTarget {
    PolicyTarget::User(name.to_owned())
}

fn set_key(name: &str, owner: Option<&str>, replaces: Option<Epoch>) -> IdentityChange {
    let key = Box::new(ServiceAccount {
        credential: credential(name),
        owner: owner.map(str::to_owned),
        policy: None,
        enabled: true,
        expires_ms: None,
        name: String::new(),
        description: String::new(),
        federated: None,
        revision: Epoch::ZERO,
    });
    IdentityChange::SetServiceAccount { key, replaces }
}

/// Draws from few names, so that changes affect the same records.
fn name() -> impl Strategy<Value = String> {
    prop::sample::select(vec!["a", "b", "c", "readonly"]).prop_map(str::to_owned)
}

/// Draws a local name or an LDAP distinguished name.
fn local_or_ldap_name() -> impl Strategy<Value = String> {
    prop_oneof![name(), Just("uid=a,o=b".to_owned())]
}

fn sync_ldap_user(name: &str, groups: BTreeSet<String>) -> IdentityChange {
    let name = name.to_owned();
    let login = "a".to_owned();
    IdentityChange::SetLdapUser {
        id: None,
        spelling: None,
        name,
        login,
        groups,
    }
}

fn change() -> impl Strategy<Value = IdentityChange> {
    let names = || btree_set(name(), 0..3);
    let target = (any::<bool>(), local_or_ldap_name()).prop_map(|(group, name)| {
        if group {
            PolicyTarget::Group(name)
        } else {
            PolicyTarget::User(name)
        }
    });
    let mode = prop::sample::select(vec![
        AssignMode::Replace,
        AssignMode::Attach,
        AssignMode::Detach,
    ]);
    prop_oneof![
        name().prop_map(|name| set_user(&name)),
        local_or_ldap_name().prop_map(|name| IdentityChange::RemoveUser { name }),
        btree_set(local_or_ldap_name(), 0..3)
            .prop_map(|groups| sync_ldap_user("uid=a,o=b", groups)),
        (name(), local_or_ldap_name()).prop_map(|(name, owner)| set_key(&name, Some(&owner), None)),
        name().prop_map(|name| set_policy(&name, "{}")),
        name().prop_map(|name| IdentityChange::RemovePolicy { name }),
        (target, mode, names()).prop_map(|(target, mode, policies)| {
            IdentityChange::AssignPolicies {
                target,
                mode,
                policies,
            }
        }),
        (name(), names())
            .prop_map(|(group, users)| IdentityChange::AddGroupMembers { group, users }),
        (name(), names())
            .prop_map(|(group, users)| IdentityChange::RemoveGroupMembers { group, users }),
        name().prop_map(|name| IdentityChange::RemoveGroup { name }),
    ]
}

proptest! {
    #[test]
    fn references_never_dangle(history in vec(change(), 0..60)) {
        let mut identities = Identities::default();
        for (epoch, change) in (1..).zip(&history) {
            let before = identities.clone();
            if identities.apply(change, Epoch::from_u64(epoch), epoch).is_err() {
                prop_assert_eq!(&identities, &before, "a rejected change must have no effect");
            }
            let users = identities.users.values().flat_map(|user| &user.policies);
            let groups = identities.groups.values().flat_map(|group| &group.policies);
            for policy in users.chain(groups) {
                let stored = identities.policies.contains_key(policy);
                prop_assert!(stored || auth::built_in(policy).is_some(), "{}", policy);
            }
            let mut keys = identities.service_accounts.iter();
            let owned = keys.all(|(name, key)| {
                let owner = key.owner.as_ref().unwrap();
                identities.users.contains_key(owner) && !identities.users.contains_key(name)
            });
            prop_assert!(owned);
            let mut groups = identities.users.values().flat_map(|user| &user.groups);
            prop_assert!(groups.all(|group| identities.groups.contains_key(group)));
        }
        let image = serde_json::to_vec(&identities).unwrap();
        prop_assert_eq!(serde_json::from_slice::<Identities>(&image).unwrap(), identities);
    }
}

#[test]
fn user_inherits_policies_of_enabled_groups() {
    let mut identities = Identities::default();
    let mut apply = |change| identities.apply(&change, Epoch::from_u64(1), 1);
    let users = || BTreeSet::from(["eve".to_owned()]);
    let group = || "staff".to_owned();
    let join = |users| IdentityChange::AddGroupMembers {
        group: group(),
        users,
    };
    assert_eq!(apply(join(users())), Err(CommandError::NoSuchUser));
    apply(set_user("eve")).unwrap();
    apply(join(users())).unwrap();
    apply(assign(user("eve"), AssignMode::Attach, &["readonly"])).unwrap();
    let assign_to_group = assign(
        PolicyTarget::Group(group()),
        AssignMode::Attach,
        &["writeonly"],
    );
    apply(assign_to_group).unwrap();
    let remove = IdentityChange::RemoveGroup { name: group() };
    assert_eq!(apply(remove), Err(CommandError::GroupNotEmpty));
    let policies = |identities: &Identities| {
        let policies = identities.effective_policies(identities.users.get("eve").unwrap());
        policies.into_iter().map(str::to_owned).collect::<Vec<_>>()
    };
    assert_eq!(policies(&identities), ["readonly", "writeonly"]);
    let disable = IdentityChange::EnableGroup {
        name: group(),
        enabled: false,
    };
    identities.apply(&disable, Epoch::from_u64(2), 2).unwrap();
    assert_eq!(policies(&identities), ["readonly"]);
}

#[test]
fn ldap_user_inherits_policies_of_ldap_groups() {
    let mut identities = Identities::default();
    let ann = "uid=ann,o=a";
    let staff = "cn=staff,o=a";
    let both = BTreeSet::from([staff.to_owned(), "cn=others,o=a".to_owned()]);
    let assign_to_group = |mode| assign(PolicyTarget::Group(staff.to_owned()), mode, &["readonly"]);
    identities
        .apply(&assign_to_group(AssignMode::Attach), Epoch::from_u64(1), 1)
        .unwrap();
    assert_eq!(identities.ldap_policies(ann, &both), ["readonly"].into());
    assert!(!identities.is_ldap_user_current(ann, "a", &both));
    identities
        .apply(&sync_ldap_user(ann, both.clone()), Epoch::from_u64(2), 1)
        .unwrap();
    assert!(identities.is_ldap_user_current(ann, "a", &both));
    let user = identities.users.get(ann).unwrap();
    assert_eq!(identities.effective_policies(user), ["readonly"].into());
    assert_eq!(
        user.groups.len(),
        1,
        "groups without policies must not be stored"
    );
    identities
        .apply(&assign_to_group(AssignMode::Detach), Epoch::from_u64(3), 1)
        .unwrap();
    assert!(
        identities.groups.iter().count() == 0
            && identities.users.get(ann).unwrap().groups.is_empty()
    );
    let unknown = assign(self::user("uid=bob,o=a"), AssignMode::Detach, &["readonly"]);
    assert_eq!(
        identities.apply(&unknown, Epoch::from_u64(4), 1),
        Err(CommandError::NoSuchUser)
    );
}

#[test]
fn service_account_checks_revision_and_is_removed_with_owner() {
    let mut identities = Identities::default();
    let mut apply = |epoch, change: &IdentityChange| identities.apply(change, epoch, 1);
    let eve_key = set_key("key", Some("eve"), None);
    let root_key = set_key("other", None, None);
    assert_eq!(
        apply(Epoch::from_u64(1), &eve_key),
        Err(CommandError::NoSuchUser)
    );
    apply(Epoch::from_u64(2), &set_user("eve")).unwrap();
    apply(Epoch::from_u64(3), &eve_key).unwrap();
    apply(Epoch::from_u64(4), &root_key).unwrap();
    assert_eq!(
        apply(Epoch::from_u64(5), &eve_key),
        Err(CommandError::NameTaken)
    );
    assert_eq!(
        apply(Epoch::from_u64(6), &set_user("key")),
        Err(CommandError::NameTaken)
    );
    assert_eq!(
        apply(Epoch::from_u64(7), &set_key("eve", None, None)),
        Err(CommandError::NameTaken)
    );
    let again = set_key("key", Some("eve"), Some(Epoch::from_u64(3)));
    apply(Epoch::from_u64(8), &again).unwrap();
    assert_eq!(
        apply(Epoch::from_u64(9), &again),
        Err(CommandError::Conflict)
    );
    let name = || "eve".to_owned();
    apply(
        Epoch::from_u64(10),
        &IdentityChange::RemoveUser { name: name() },
    )
    .unwrap();
    assert_eq!(
        identities.service_accounts.keys().collect::<Vec<_>>(),
        ["other"]
    );
}

#[test]
fn updating_user_keeps_policies() {
    let mut identities = Identities::default();
    let mut apply = |change| identities.apply(&change, Epoch::from_u64(1), 1);
    apply(set_user("eve")).unwrap();
    let attach = || assign(user("eve"), AssignMode::Attach, &["readonly"]);
    apply(attach()).unwrap();
    assert_eq!(apply(attach()), Err(CommandError::NoChange));
    apply(set_user("eve")).unwrap();
    let unknown = assign(user("eve"), AssignMode::Replace, &["readonly", "none"]);
    assert_eq!(apply(unknown), Err(CommandError::NoSuchPolicy));
    assert_eq!(identities.users.get("eve").unwrap().policies.len(), 1);
}
