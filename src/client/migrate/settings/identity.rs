//! Reads users, groups, policies and access keys from an IAM export.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};

use admin_types::iam::SERVICE_ACCOUNT_LIFETIME_MS;
use admin_types::iam_archive::{SHARE_LINKS, archive_path};
use admin_types::links::LINK_ACCOUNT_NAME;
use admin_types::routes::{ExportIam, GetServiceAccount};
use auth::{Policy, Statements, built_in, normalize_policy};
use s3_client::{Error, S3Client, array_items, now, str_field};
use s3_types::{iso8601, parse_iso8601};
use serde_json::{Map, Value, json};
use zip::ZipArchive;

use super::{Entry, Setting};

/// The value of a share link on the target.
pub(super) const LINK: &str = "share link";
pub(super) const LINK_OBSTACLE: &str = "it is a share link. Create the link again on the target";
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

    pub(super) fn file(self) -> String {
        let name = match self {
            Self::AccessKey => "svcaccts",
            Self::UserMapping => "user_mappings",
            Self::GroupMapping => "group_mappings",
            Self::LdapMapping | Self::OidcMapping => "stsuser_mappings",
            Self::Group => "groups",
            Self::User => "users",
            Self::Policy => "policies",
        };
        archive_path(name)
    }

    pub(super) fn is_mapping(self) -> bool {
        matches!(
            self,
            Self::UserMapping | Self::GroupMapping | Self::LdapMapping
        )
    }
}

/// The entries of one file of an archive, by name.
type Entries = Map<String, Value>;

/// The contents of an archive, by path.
pub(super) type Files = BTreeMap<String, Vec<u8>>;

pub(super) fn unpack(archive: &[u8]) -> io::Result<Files> {
    let mut archive = ZipArchive::new(io::Cursor::new(archive))?;
    let mut files = Files::new();
    for index in 0..archive.len() {
        let mut file = archive.by_index(index)?;
        let name = file.name()?.into_owned();
        file.read_to_end(files.entry(name).or_default())?;
    }
    Ok(files)
}

/// Returns the identities of a deployment. On the source, it notes what cannot be copied.
pub(super) async fn read(
    client: &S3Client,
    root: &str,
    is_source: bool,
) -> Result<BTreeMap<Setting, Entry>, Error> {
    let archive = client.call(ExportIam).await?;
    let invalid = |_| Error::InvalidResponse(format!("{}: export-iam", client.name()));
    let mut files = unpack(&archive).map_err(invalid)?;
    if let Some(file) = files.get_mut(&IdentityKind::AccessKey.file()) {
        add_expirations(client, file).await?;
    }
    parse_files(&files, root, is_source).map_err(invalid)
}

/// Adds the times that MinIO's exports of early 2024 and before omit. Without them, the copy of an
/// expiring access key would be permanent.
async fn add_expirations(client: &S3Client, file: &mut Vec<u8>) -> Result<(), Error> {
    let Ok(mut keys) = serde_json::from_slice::<Entries>(file) else {
        return Ok(());
    };
    for (name, key) in &mut keys {
        if let Some(fields) = key.as_object_mut()
            && !fields.contains_key("expiration")
        {
            let access_key = name.clone();
            let info = client.call(GetServiceAccount { access_key }).json().await?;
            fields.insert("expiration".to_owned(), info["expiration"].clone());
        }
    }
    *file = Value::Object(keys).to_string().into_bytes();
    Ok(())
}

/// Parses an export. `caller` is the access key that made it.
pub(super) fn parse_files(
    files: &Files,
    caller: &str,
    is_source: bool,
) -> io::Result<BTreeMap<Setting, Entry>> {
    let parse = |path: String| -> io::Result<Entries> {
        let file = files.get(&path).map_or(&b"null"[..], Vec::as_slice);
        Ok(serde_json::from_slice::<Option<_>>(file)?.unwrap_or_default())
    };
    let file = |kind: IdentityKind| parse(kind.file());
    let users = file(IdentityKind::User)?;
    let policies = file(IdentityKind::Policy)?;
    let mut entries = BTreeMap::new();
    let mut add = |kind, name: &str, entry: Option<Entry>| {
        entries.extend(entry.map(|entry| (Setting::Identity(kind, normalize(name)), entry)));
    };
    for (name, policy) in &policies {
        let standard = auth::standardize_policy_json(policy);
        add(
            IdentityKind::Policy,
            name,
            policy_entry(name, standard.unwrap_or_else(|_| policy.clone())),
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
    let mut keys = file(IdentityKind::AccessKey)?;
    for (name, link) in parse(archive_path(SHARE_LINKS))? {
        let key = json!({ "name": LINK_ACCOUNT_NAME, "expiration": link["expiration"] });
        keys.insert(name, key);
    }
    for (name, key) in &keys {
        add(
            IdentityKind::AccessKey,
            name,
            access_key_entry(key, &users, caller, is_source),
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
                entry.map(|entry| Entry {
                    document: entry.document,
                    ..Entry::unsupported(obstacle)
                }),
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

pub(super) fn is_distinguished_name(name: &str) -> bool {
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

pub(super) fn status(entry: &Value) -> &'static str {
    match str_field(entry, "status") {
        "disabled" | "off" => "disabled",
        _ => "enabled",
    }
}

pub(super) fn members(group: &Value) -> BTreeSet<String> {
    let members = array_items(&group["members"]).filter_map(Value::as_str);
    members.map(str::to_owned).collect()
}

/// Returns the entry of a user with the status `disabled`.
pub(super) fn disabled_user(user: &Entry) -> Entry {
    let user: Value = serde_json::from_str(&user.document).unwrap_or_default();
    Entry::new(json!({ "secretKey": user["secretKey"], "status": "disabled" }).to_string())
}

/// Returns the entry of a user or access key with another value in one field.
pub(super) fn with_field(entry: &Entry, name: &str, value: &Value) -> Entry {
    let set = |document: &str, value: Value| {
        let mut document: Value = serde_json::from_str(document).unwrap_or_default();
        document[name] = value;
        document.to_string()
    };
    let mut normal = value.clone();
    normalize_policy(&mut normal);
    Entry {
        document: set(&entry.document, value.clone()),
        canonical: entry.canonical.as_deref().map(|text| set(text, normal)),
        obstacle: entry.obstacle.clone(),
    }
}

/// Returns `None` for an unchanged built-in policy, which only MinIO exports.
pub(super) fn policy_entry(name: &str, mut policy: Value) -> Option<Entry> {
    let document = policy.to_string();
    let mut default = built_in(name).and_then(|text| serde_json::from_str(text).ok());
    default
        .iter_mut()
        .chain([&mut policy])
        .for_each(normalize_policy);
    if default.as_ref() == Some(&policy) {
        return None;
    }
    let error = match Policy::validate_for_identity(&document) {
        Ok(()) if document.len() <= Policy::LEN_MAX => {
            return Some(Entry {
                document,
                ..Entry::new(policy.to_string())
            });
        }
        Ok(()) => format!("it exceeds {} bytes", Policy::LEN_MAX),
        Err(error) => error.to_string(),
    };
    // Neither an earlier version nor the other policies of its users may grant more than it does.
    let statements = Statements::of(&document);
    let effect = if statements.has_deny() {
        "denies everything"
    } else {
        "grants nothing"
    };
    Some(Entry {
        obstacle: Some(format!(
            "{}. Until it is corrected on either side, it {effect} on the target",
            error.trim_end_matches('.')
        )),
        ..Entry::new(statements.to_placeholder())
    })
}

/// Omits the policies that no longer exist, and returns `None` if none is left.
fn mapping_entry(mapping: &Value, policies: &Entries) -> Option<Entry> {
    let names = str_field(mapping, "policy").split(',').map(str::trim);
    let exists = |name: &&str| policies.contains_key(*name) || built_in(name).is_some();
    let names = Vec::from_iter(names.filter(exists).collect::<BTreeSet<_>>());
    let mut value = json!({ "policy": names.join(",") });
    if mapping["disabled"] == true {
        value["disabled"] = true.into();
    }
    (!names.is_empty()).then(|| with_ldap_id(value.to_string(), value, mapping))
}

/// Returns an entry whose document has the ID of the LDAP entry in `original`. IDs are not compared,
/// because a target may not know them yet.
fn with_ldap_id(canonical: String, mut document: Value, original: &Value) -> Entry {
    if let Some(id) = original.get("ldapId") {
        document["ldapId"] = id.clone();
    }
    Entry {
        document: document.to_string(),
        ..Entry::new(canonical)
    }
}

/// Returns `None` for an expired key.
///
/// A key of the target always has a value, so that a pass notices when the source lacks it.
fn access_key_entry(key: &Value, users: &Entries, caller: &str, is_source: bool) -> Option<Entry> {
    let mut obstacle = None;
    // The Unix epoch stands for no expiry.
    let expiration =
        parse_iso8601(str_field(key, "expiration")).filter(|time| time.as_millis() > 0);
    if let Some(expiration) = expiration
        && expiration.as_millis().checked_sub(now().as_millis())?
            > *SERVICE_ACCOUNT_LIFETIME_MS.end()
    {
        obstacle = Some("it expires in more than 365 days".to_owned());
    }
    if str_field(key, "name") == LINK_ACCOUNT_NAME {
        return Some(if is_source {
            Entry::unsupported(LINK_OBSTACLE)
        } else {
            Entry::new(LINK.to_owned())
        });
    }
    let parent = match str_field(key, "parent") {
        parent if users.contains_key(parent) || is_distinguished_name(parent) => normalize(parent),
        parent if parent == caller => ROOT.to_owned(),
        parent => {
            obstacle = Some(format!(
                "its parent {parent} is not a local or LDAP user. If that is root, migrate with \
                 root's own credentials; otherwise create the key again for a local user"
            ));
            format!("unknown user {parent}")
        }
    };
    let policy = key["sessionPolicy"].clone();
    let mut policy = auth::standardize_policy_json(&policy).unwrap_or(policy);
    // MinIO's own import turns the absence of a policy into this, and the key still inherits.
    if policy["Statement"].is_null() && str_field(&policy, "Version").is_empty() {
        policy = Value::Null;
    } else if let Err(error) = Policy::validate_for_identity(&policy.to_string()) {
        obstacle = Some(error.to_string());
    }
    if let Some(obstacle) = obstacle.filter(|_| is_source) {
        return Some(Entry::unsupported(obstacle));
    }
    let document = json!({
        "parent": parent,
        "secretKey": key["secretKey"],
        "sessionPolicy": policy,
        "status": status(key),
        "name": str_field(key, "name"),
        "description": str_field(key, "description"),
        "expiration": expiration.map(iso8601),
    });
    let mut canonical = document.clone();
    normalize_policy(&mut canonical["sessionPolicy"]);
    Some(with_ldap_id(canonical.to_string(), document, key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_callers_keys_become_keys_of_root() {
        let users = Entries::from_iter([("alice".to_owned(), Value::Null)]);
        let parent_of = |parent: &str, caller: &str| {
            let entry = access_key_entry(&json!({ "parent": parent }), &users, caller, true)?;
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
