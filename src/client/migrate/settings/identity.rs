//! Reads and writes users, groups, policies and access keys, through the IAM export and import.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Cursor, Write};

use admin_types::iam::{SERVICE_ACCOUNT_LIFETIME_MS, UpdateGroupRequest};
use admin_types::iam_archive::IamImportReport;
use auth::{Policy, built_in};
use http::Method;
use s3_client::{AdminRequest, Error, S3Client, ServerKind, array_items, now, str_field};
use s3_types::{iso8601, parse_iso8601};
use serde_json::{Map, Value, json};
use zip::result::{ZipError, ZipResult};
use zip::write::SimpleFileOptions;
use zip::{ZipArchive, ZipWriter};

use super::{Change, Entry, Setting, Snapshot, normalize_policy};
use crate::context::Context;
use crate::report::FindingKind;

/// Stands for the root user, whose name may differ, as the parent of an access key.
pub(super) const ROOT: &str = "";

/// The kinds of entries in an IAM archive, in the order in which they can be removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum IdentityKind {
    AccessKey,
    UserMapping,
    GroupMapping,
    LdapMapping,
    /// The policies that MinIO noted for an OIDC user at the last sign-in.
    OidcMapping,
    Group,
    User,
    Policy,
}

impl IdentityKind {
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::AccessKey => "access key",
            Self::UserMapping => "policies of user",
            Self::GroupMapping => "policies of group",
            Self::LdapMapping => "policies of LDAP user",
            Self::OidcMapping => "policies of external user",
            Self::Group => "group",
            Self::User => "user",
            Self::Policy => "policy",
        }
    }

    fn file(self) -> String {
        let name = match self {
            Self::AccessKey => "svcaccts",
            Self::UserMapping => "user_mappings",
            Self::GroupMapping => "group_mappings",
            Self::LdapMapping | Self::OidcMapping => "stsuser_mappings",
            Self::Group => "groups",
            Self::User => "users",
            Self::Policy => "policies",
        };
        format!("iam-assets/{name}.json")
    }

    fn is_mapping(self) -> bool {
        matches!(
            self,
            Self::UserMapping | Self::GroupMapping | Self::LdapMapping
        )
    }
}

/// The entries of one file of an archive, by name.
type Entries = Map<String, Value>;

/// Returns the identities of a deployment.
pub(super) async fn read(client: &S3Client, root: &str) -> Result<BTreeMap<Setting, Entry>, Error> {
    let request = AdminRequest::new(client, Method::GET, "export-iam");
    let archive = request.read_bytes().await?;
    let invalid = |_| Error::InvalidResponse(format!("{}: export-iam", client.name()));
    parse_archive(&archive, root).map_err(invalid)
}

fn parse_archive(archive: &[u8], caller: &str) -> ZipResult<BTreeMap<Setting, Entry>> {
    let mut archive = ZipArchive::new(Cursor::new(archive))?;
    let mut file = |kind: IdentityKind| -> ZipResult<Entries> {
        let entries: Option<Entries> = match archive.by_name(&kind.file()) {
            Err(ZipError::FileNotFound) => None,
            file => serde_json::from_reader(std::io::BufReader::new(file?))
                .map_err(std::io::Error::from)?,
        };
        Ok(entries.unwrap_or_default())
    };
    let users = file(IdentityKind::User)?;
    let policies = file(IdentityKind::Policy)?;
    let mut entries = BTreeMap::new();
    let mut add = |kind, name: &str, entry: Option<Entry>| {
        entries.extend(entry.map(|entry| (Setting::Identity(kind, normalize(name)), entry)));
    };
    for (name, policy) in &policies {
        add(
            IdentityKind::Policy,
            name,
            policy_entry(name, policy.clone()),
        );
    }
    for (name, user) in &users {
        let user = json!({ "secretKey": user["secretKey"], "status": status(user) });
        add(IdentityKind::User, name, Some(Entry::new(user.to_string())));
    }
    for (name, group) in &file(IdentityKind::Group)? {
        let members = members(group)
            .into_iter()
            .filter(|name| users.contains_key(name));
        let group = json!({ "members": Vec::from_iter(members), "status": status(group) });
        add(
            IdentityKind::Group,
            name,
            Some(Entry::new(group.to_string())),
        );
    }
    for (name, key) in &file(IdentityKind::AccessKey)? {
        add(
            IdentityKind::AccessKey,
            name,
            access_key_entry(key, &users, caller),
        );
    }
    for (name, mapping) in &file(IdentityKind::GroupMapping)? {
        add(
            IdentityKind::GroupMapping,
            name,
            mapping_entry(mapping, &policies),
        );
    }
    let mappings = file(IdentityKind::UserMapping)?.into_iter();
    for (name, mapping) in mappings.chain(file(IdentityKind::LdapMapping)?) {
        let entry = mapping_entry(&mapping, &policies);
        if is_distinguished_name(&name) {
            add(IdentityKind::LdapMapping, &name, entry);
        } else if users.contains_key(&name) {
            add(IdentityKind::UserMapping, &name, entry);
        } else {
            let obstacle = "the identity provider assigns them again at the next sign-in";
            add(
                IdentityKind::OidcMapping,
                &name,
                entry.map(|_| Entry::unsupported(obstacle)),
            );
        }
    }
    Ok(entries)
}

/// Returns the users, groups and policies whose rights an entry passes on or extends.
pub(super) fn references(setting: &Setting, entry: &Entry) -> Vec<Setting> {
    let Setting::Identity(kind, name) = setting else {
        return Vec::new();
    };
    let value: Value = serde_json::from_str(&entry.document).unwrap_or_default();
    let identity = |kind, name: &str| Setting::Identity(kind, name.to_owned());
    let policies = str_field(&value, "policy").split_terminator(',');
    let mut references = Vec::from_iter(policies.map(|name| identity(IdentityKind::Policy, name)));
    references.extend(
        members(&value)
            .iter()
            .map(|name| identity(IdentityKind::User, name)),
    );
    references.extend(match kind {
        IdentityKind::AccessKey => Some(identity(IdentityKind::User, str_field(&value, "parent"))),
        IdentityKind::UserMapping => Some(identity(IdentityKind::User, name)),
        IdentityKind::GroupMapping => Some(identity(IdentityKind::Group, name)),
        _ => None,
    });
    references
}

fn is_distinguished_name(name: &str) -> bool {
    name.contains(',')
}

/// Spells a distinguished name as Sarsen stores it. Other names are case-sensitive.
fn normalize(name: &str) -> String {
    if !is_distinguished_name(name) {
        return name.to_owned();
    }
    let name = Vec::from_iter(name.split_whitespace())
        .join(" ")
        .to_lowercase();
    let ends_component = |text: &str| text.ends_with(',') && !text.ends_with("\\,");
    name.chars().fold(String::new(), |mut text, symbol| {
        if symbol != ' ' || !ends_component(&text) {
            text.push(symbol);
        }
        text
    })
}

fn status(entry: &Value) -> &'static str {
    match str_field(entry, "status") {
        "disabled" | "off" => "disabled",
        _ => "enabled",
    }
}

fn members(group: &Value) -> BTreeSet<String> {
    let members = array_items(&group["members"]).filter_map(Value::as_str);
    members.map(str::to_owned).collect()
}

/// Returns `None` for an unchanged built-in policy, which only MinIO exports.
fn policy_entry(name: &str, mut policy: Value) -> Option<Entry> {
    let mut default = built_in(name).and_then(|text| serde_json::from_str(text).ok());
    default
        .iter_mut()
        .chain([&mut policy])
        .for_each(normalize_policy);
    let text = policy.to_string();
    (default != Some(policy)).then(|| match Policy::validate_for_identity(&text) {
        Ok(()) => Entry::new(text),
        Err(error) => placeholder_entry(&text, &error.to_string()),
    })
}

/// Returns what is stored in place of a policy that Sarsen rejects, so that neither an earlier
/// version of it nor the other policies of its users grant more than on the source.
fn placeholder_entry(policy: &str, error: &str) -> Entry {
    let deny = |action: &str| json!({ "Effect": "Deny", "Action": [action] });
    let mut deny_s3 = deny("s3:*");
    let (mut statements, resource, effect) = if policy.contains("\"Deny\"") {
        (
            vec![deny("admin:*"), deny("kms:*")],
            "*",
            "denies everything",
        )
    } else {
        // No bucket can have this name.
        (Vec::new(), "migration_placeholder", "grants nothing")
    };
    deny_s3["Resource"] = json!([format!("arn:aws:s3:::{resource}")]);
    statements.push(deny_s3);
    let mut placeholder = json!({ "Version": "2012-10-17", "Statement": statements });
    normalize_policy(&mut placeholder);
    Entry {
        obstacle: Some(format!(
            "{}. Until it is corrected on either side, it {effect} on the target",
            error.trim_end_matches('.')
        )),
        ..Entry::new(placeholder.to_string())
    }
}

/// Omits the policies that no longer exist, and returns `None` if none is left.
fn mapping_entry(mapping: &Value, policies: &Entries) -> Option<Entry> {
    let names = str_field(mapping, "policy").split(',').map(str::trim);
    let exists = |name: &&str| policies.contains_key(*name) || built_in(name).is_some();
    let names = Vec::from_iter(names.filter(exists).collect::<BTreeSet<_>>());
    (!names.is_empty()).then(|| Entry::new(json!({ "policy": names.join(",") }).to_string()))
}

/// Returns `None` for an expired key. `caller` is the access key that made the export.
fn access_key_entry(key: &Value, users: &Entries, caller: &str) -> Option<Entry> {
    // The Unix epoch stands for no expiry.
    let expiration =
        parse_iso8601(str_field(key, "expiration")).filter(|time| time.as_millis() > 0);
    if let Some(expiration) = expiration {
        let lifetime = expiration.as_millis().checked_sub(now().as_millis())?;
        if !SERVICE_ACCOUNT_LIFETIME_MS.contains(&lifetime) {
            let obstacle = "it expires in less than 15 minutes or more than 365 days";
            return Some(Entry::unsupported(obstacle));
        }
    }
    let parent = match str_field(key, "parent") {
        parent if users.contains_key(parent) || is_distinguished_name(parent) => normalize(parent),
        parent if parent == caller => ROOT.to_owned(),
        parent => {
            return Some(Entry::unsupported(format_args!(
                "its parent {parent} is not a local or LDAP user. If that is root, migrate with \
                 root's own credentials; otherwise create the key again for a local user"
            )));
        }
    };
    let mut policy = key["sessionPolicy"].clone();
    // MinIO's own import turns the absence of a policy into this, and the key still inherits.
    if policy["Statement"].is_null() && str_field(&policy, "Version").is_empty() {
        policy = Value::Null;
    }
    normalize_policy(&mut policy);
    let rejected = Policy::validate_for_identity(&policy.to_string()).err();
    if let Some(error) = rejected.filter(|_| !policy.is_null()) {
        return Some(Entry::unsupported(error));
    }
    let key = json!({
        "parent": parent,
        "secretKey": key["secretKey"],
        "sessionPolicy": policy,
        "status": status(key),
        "name": str_field(key, "name"),
        "description": str_field(key, "description"),
        "expiration": expiration.map(iso8601),
    });
    Some(Entry::new(key.to_string()))
}

/// Applies the changes to identities, and reports those that the target rejects. `before` holds
/// the target's current settings.
pub(super) async fn apply(
    context: &Context,
    changes: &[Change<'_>],
    before: &Snapshot,
) -> Result<(), Error> {
    let client = &*context.target;
    let is_minio = context.copier.target_kind == ServerKind::Minio;
    let parse = |entry: &Entry| serde_json::from_str::<Value>(&entry.document).unwrap_or_default();
    let mut files = BTreeMap::<String, Entries>::new();
    let mut follow_ups = Vec::new();
    for (setting, entry) in changes {
        let Setting::Identity(kind, name) = setting else {
            continue;
        };
        let mut value = entry.map(parse);
        if *kind == IdentityKind::Group {
            // An import only adds members.
            let old = before.0.get(setting).map(parse).unwrap_or_default();
            let left = &members(&old) - &members(value.as_ref().unwrap_or(&Value::Null));
            follow_ups
                .extend((!left.is_empty()).then(|| (setting, leave_group(client, name, left))));
        }
        match &mut value {
            Some(key) if *kind == IdentityKind::AccessKey => {
                key["accessKey"] = name.as_str().into();
                if key["parent"] == ROOT {
                    key["parent"] = context.target_root.as_str().into();
                }
                // MinIO's import enables every key and group.
                if is_minio && status(key) == "disabled" {
                    let request = AdminRequest::new(client, Method::POST, "update-service-account")
                        .query("accessKey", name);
                    follow_ups.push((
                        setting,
                        request.encrypted_json(&json!({ "newStatus": "off" }))?,
                    ));
                }
            }
            Some(group) if *kind == IdentityKind::Group && is_minio => {
                let request =
                    AdminRequest::new(client, Method::PUT, "set-group-status").query("group", name);
                follow_ups.push((setting, request.query("status", status(group))));
            }
            Some(_) => {}
            None if kind.is_mapping() => value = Some(json!({ "policy": "" })),
            None => follow_ups.push((setting, remove(client, *kind, name))),
        }
        if let Some(value) = value {
            files
                .entry(kind.file())
                .or_default()
                .insert(name.clone(), value);
        }
    }
    // Keys come last: the target only notes those LDAP groups of their parents that have policies.
    let keys = BTreeMap::from_iter(files.remove_entry(&IdentityKind::AccessKey.file()));
    for files in [files, keys].iter().filter(|files| !files.is_empty()) {
        import(context, files).await?;
    }
    for (setting, request) in follow_ups {
        match request.send().await {
            Err(error) if error.is_not_found() => {}
            Err(error @ Error::Api(_)) => {
                context
                    .reporter
                    .report(FindingKind::Failure, setting, error)
            }
            result => result?,
        }
    }
    Ok(())
}

async fn import(context: &Context, files: &BTreeMap<String, Entries>) -> Result<(), Error> {
    let pack = || -> ZipResult<Vec<u8>> {
        let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
        for (name, entries) in files {
            archive.start_file(name, SimpleFileOptions::default())?;
            archive.write_all(json!(entries).to_string().as_bytes())?;
        }
        Ok(archive.finish()?.into_inner())
    };
    let archive = pack().map_err(|error| Error::Source(error.into()))?;
    let request = AdminRequest::new(&context.target, Method::PUT, "import-iam-v2");
    let response: Value = request.raw_body(archive).read_json().await?;
    // MinIO's report has another form. The verification finds what it has left out.
    let report: IamImportReport = serde_json::from_value(response).unwrap_or_default();
    for (kind, failures) in report.failed {
        for failure in failures {
            let subject = format!("{} ({kind})", failure.name);
            context
                .reporter
                .report(FindingKind::Failure, subject, failure.message);
        }
    }
    Ok(())
}

/// Builds the request that removes `members` from a group, or the empty group if there are none.
fn leave_group<'a>(
    client: &'a S3Client,
    group: &str,
    members: BTreeSet<String>,
) -> AdminRequest<'a> {
    AdminRequest::new(client, Method::PUT, "update-group-members").json(&UpdateGroupRequest {
        group: group.to_owned(),
        members: Some(members),
        is_remove: true,
        ..UpdateGroupRequest::default()
    })
}

fn remove<'a>(client: &'a S3Client, kind: IdentityKind, name: &str) -> AdminRequest<'a> {
    let (route, parameter) = match kind {
        IdentityKind::Group => return leave_group(client, name, BTreeSet::new()),
        IdentityKind::User => ("remove-user", "accessKey"),
        IdentityKind::Policy => ("remove-canned-policy", "name"),
        _ => ("delete-service-account", "accessKey"),
    };
    AdminRequest::new(client, Method::DELETE, route).query(parameter, name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_callers_keys_become_keys_of_root() {
        let users = Entries::from_iter([("alice".to_owned(), Value::Null)]);
        let parent_of = |parent: &str, caller: &str| {
            let entry = access_key_entry(&json!({ "parent": parent }), &users, caller)?;
            let key: Value = serde_json::from_str(&entry.canonical?).ok()?;
            Some(str_field(&key, "parent").to_owned())
        };
        assert_eq!(parent_of("admin", "admin").unwrap(), ROOT);
        assert_eq!(parent_of("alice", "alice").unwrap(), "alice");
        assert_eq!(
            parent_of("CN=A\\, B, dc=c", "admin").unwrap(),
            "cn=a\\, b,dc=c"
        );
        assert_eq!(parent_of("openid-user", "admin"), None);
        assert_eq!(parent_of("", "admin"), None);
    }
}
