//! IAM export in MinIO's archive format. The archive includes secret keys.

use std::collections::{BTreeMap, BTreeSet};

use admin_types::iam::AddUserRequest;
use admin_types::iam_archive::{ExportedServiceAccount, GroupEntry, MappingEntry};
use cluster_state::Identities;
use s3_types::S3Error;
use serde_json::{Value, json};

use crate::archive::{Files, pack};
use crate::context::AdminContext;
use crate::context::delegation::may_export;
use crate::iam::Realm;
use crate::iam::links::is_link;
use crate::iam::policies::policy_json;
use crate::iam::service_accounts::has_ended;
use crate::iam::users::status_label;
use crate::response::{AdminResponse, format_time, zip_response};

/// The archive folder that contains the files.
pub(crate) const FOLDER: &str = "iam-assets/";

pub(crate) fn export_iam(ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    let identities: &Identities = &ctx.state.identities;
    let files = [
        ("policies", policies(identities)),
        ("users", users(identities)),
        ("groups", groups(identities)),
        ("svcaccts", service_accounts(ctx)),
        ("user_mappings", {
            let users = identities.users.iter();
            let users = users.filter(|(name, _)| Realm::Builtin.contains(name));
            mappings(users.map(|(name, user)| (name, &user.policies, user.changed_ms)))
        }),
        ("group_mappings", {
            let groups = identities.groups.iter();
            mappings(groups.map(|(name, group)| (name, &group.policies, group.changed_ms)))
        }),
        ("stsuser_mappings", {
            let users = identities.users.iter();
            let users = users.filter(|(name, _)| Realm::Ldap.contains(name));
            mappings(users.map(|(name, user)| (name, &user.policies, user.changed_ms)))
        }),
    ];
    let file = |(name, document): (&str, Value)| {
        (
            format!("{FOLDER}{name}.json"),
            document.to_string().into_bytes(),
        )
    };
    Ok(zip_response(pack(
        files.map(file).into_iter().collect::<Files>(),
    )?))
}

fn policies(identities: &Identities) -> Value {
    let policies = identities.policies.iter();
    let policies = policies.map(|(name, policy)| (name, policy_json(&policy.text.decompress())));
    json!(policies.collect::<BTreeMap<_, _>>())
}

fn users(identities: &Identities) -> Value {
    let user = |(name, user): (_, &cluster_state::User)| {
        let entry = AddUserRequest {
            secret_key: user.credential.secret_key.clone(),
            policy: String::new(),
            status: status_label(user.enabled),
            only: None,
        };
        (name, entry)
    };
    let users = identities.users.iter();
    let users = users
        .filter(|(name, _)| Realm::Builtin.contains(name))
        .map(user);
    json!(users.collect::<BTreeMap<&String, _>>())
}

fn groups(identities: &Identities) -> Value {
    let groups = identities.groups.iter();
    let groups = groups
        .filter(|(name, _)| Realm::Builtin.contains(name))
        .map(|(name, group)| {
            let group = GroupEntry {
                status: status_label(group.enabled),
                members: Some(identities.members(name).map(str::to_owned).collect()),
                version: 1,
                updated_at: format_time(group.changed_ms),
            };
            (name, group)
        });
    json!(groups.collect::<BTreeMap<_, _>>())
}

/// Returns the service accounts. Root's are included only if the caller is root, or a service
/// account or session that acts as root (see [`may_export`]).
fn service_accounts(ctx: &AdminContext) -> Value {
    let keys = ctx.state.identities.service_accounts.iter();
    let keys = keys
        // The archive cannot express the permissions of a federated user's key.
        .filter(|(_, key)| may_export(key, ctx) && key.federated.is_none())
        .filter(|(_, key)| !(has_ended(key, ctx) && is_link(key)))
        .map(|(name, key)| {
            let document = ExportedServiceAccount {
                parent: ctx.owner_of(key).to_owned(),
                access_key: name.clone(),
                secret_key: key.credential.secret_key.clone(),
                groups: (),
                claims: (),
                session_policy: key.policy.as_deref().map(policy_json),
                status: if key.enabled { "on" } else { "off" },
                name: key.name.clone(),
                description: key.description.clone(),
                expiration: key.expires_ms.map(format_time),
            };
            (name, document)
        });
    json!(keys.collect::<BTreeMap<_, _>>())
}

/// Returns the policy mappings of the users or groups that have policies.
fn mappings<'a>(entities: impl Iterator<Item = (&'a String, &'a BTreeSet<String>, u64)>) -> Value {
    let entries = entities.filter(|(_, policies, _)| !policies.is_empty());
    let entries = entries.map(|(name, policies, changed_ms)| {
        let policies: Vec<&str> = policies.iter().map(String::as_str).collect();
        let mapping = MappingEntry {
            policy: policies.join(","),
            version: 1,
            updated_at: format_time(changed_ms),
        };
        (name, mapping)
    });
    json!(entries.collect::<BTreeMap<_, _>>())
}
