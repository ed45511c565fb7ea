//! Parses and validates a setup file, and resolves its secrets.

mod field;
#[cfg(test)]
pub(crate) mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read};
use std::num::NonZeroU64;
use std::path::Path;

use admin_types::iam::{ACCESS_KEY_LEN_MIN, NAME_LEN_MAX, SECRET_KEY_LEN, is_valid_name};
use admin_types::tenants::{TagQuota, parse_tag};
use auth::{AccessKey, Policy, SecretKey};
use s3_client::AnonymousAccess;
use s3_types::{TagSet, TagTarget};
use serde_json::{Value, json};
use settings::{Key, REDACTED, Section};
use types::BucketName;

use self::field::{Field, parse_yaml};
use crate::Error;

/// Size limit of the setup file and of each file that it refers to, in bytes.
const FILE_LEN_MAX: u64 = 4 << 20;
const REFERENCE_EXPECTED: &str = "expected {file: PATH} or {env: NAME}";

pub(crate) type Names = BTreeSet<String>;
pub(crate) type SettingValues = BTreeMap<(Section, &'static Key), String>;

/// A setup file with its secrets. A field that is `None` is left alone.
#[derive(Default)]
pub struct Setup {
    pub(crate) buckets: BTreeMap<String, BucketSpec>,
    /// By `KEY=VALUE`. A quota without limits is removed.
    pub(crate) tag_quotas: BTreeMap<String, TagQuota>,
    pub(crate) policies: BTreeMap<String, Value>,
    pub(crate) users: BTreeMap<String, UserSpec>,
    pub(crate) groups: BTreeMap<String, GroupSpec>,
    pub(crate) settings: SettingValues,
    /// The values that came from files and variables, longest first.
    secrets: Vec<String>,
    /// The document with these values in place of their references.
    resolved: Value,
    /// The first problem of an invalid file, of which the other fields have only the valid parts.
    problem: Option<String>,
}

pub(crate) struct BucketSpec {
    pub(crate) versioning: Option<bool>,
    pub(crate) object_lock: Option<bool>,
    /// `Null` removes the policy.
    pub(crate) policy: Option<Value>,
    /// In bytes. Zero removes the quota.
    pub(crate) quota: Option<u64>,
    pub(crate) tags: Option<TagSet>,
}

pub(crate) struct UserSpec {
    pub(crate) secret_key: Option<SecretKey>,
    pub(crate) policies: Option<Names>,
    pub(crate) enabled: Option<bool>,
}

pub(crate) struct GroupSpec {
    pub(crate) members: Option<Names>,
    pub(crate) policies: Option<Names>,
}

impl Setup {
    /// Reads a setup file and its secrets. `variable` looks up environment variables. Blocks.
    ///
    /// An invalid field does not fail it, so that [`Self::revoke`] can apply the other fields.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] if the file is unreadable, or is not YAML.
    pub fn load(path: &Path, variable: &dyn Fn(&str) -> Option<String>) -> Result<Self, Error> {
        let directory = path.parent().unwrap_or(path);
        let resolver = Resolver {
            file: &|name| support::decode_text(&read_file(&directory.join(name))?),
            variable,
            secrets: Vec::new(),
        };
        let path_text = path.display();
        let document = read_file(path)
            .map_err(|error| error.to_string())
            .and_then(|bytes| parse_yaml(&support::decode_commented(&bytes)))
            .map_err(|problem| {
                Error::Invalid(format!(
                    "{path_text}: {problem}; nothing in it is applied, not even its revocations"
                ))
            })?;
        Ok(
            parse(document.clone(), resolver).unwrap_or_else(|problem| Self {
                problem: Some(format!("{path_text}: {problem}")),
                ..parse_valid_fields(&document)
            }),
        )
    }

    /// Checks that the whole file and its secrets are valid.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] with the location of the first problem.
    pub fn check(&self) -> Result<(), Error> {
        self.problem.clone().map(Error::Invalid).map_or(Ok(()), Err)
    }

    /// Returns a keyed digest of the content and its secrets, without comments and layout.
    ///
    /// The cluster state stores it. If its computation changed, nodes would apply their files again.
    pub fn digest(&self, root_key: &[u8; 32]) -> String {
        let key = blake3::derive_key("sarsen setup file digest", root_key);
        blake3::keyed_hash(&key, self.resolved.to_string().as_bytes()).to_string()
    }

    /// Removes secrets from an error of the server, which may quote the value of a setting.
    pub(crate) fn redact(&self, message: String) -> String {
        self.secrets.iter().fold(message, |message, secret| {
            let quoted = message.replace(&format!("{secret:?}"), REDACTED);
            quoted.replace(secret, REDACTED)
        })
    }
}

fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?
        .take(FILE_LEN_MAX + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_LEN_MAX {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    Ok(bytes)
}

/// Reads the values of `{file: PATH}` and `{env: NAME}`.
struct Resolver<'a> {
    file: &'a dyn Fn(&str) -> io::Result<String>,
    variable: &'a dyn Fn(&str) -> Option<String>,
    secrets: Vec<String>,
}

impl Resolver<'_> {
    /// Replaces a reference with its value, and returns the value.
    fn resolve(&mut self, field: &mut Field<'_>) -> Result<String, String> {
        let reference = field.value.as_object().filter(|map| map.len() == 1);
        let reference = reference.and_then(|map| map.iter().next());
        // Errors omit the path and the name: a template may have put the secret in their place.
        let text = match reference.map(|(kind, name)| (kind.as_str(), name.as_str())) {
            Some(("file", Some(path))) => (self.file)(path)
                .map_err(|error| field.error(format!("failed to read the file: {error}")))?,
            Some(("env", Some(name))) => {
                (self.variable)(name).ok_or_else(|| field.error("the variable is not set"))?
            }
            _ => return Err(field.error(REFERENCE_EXPECTED)),
        };
        let text = text.trim_end_matches(['\r', '\n']);
        if text.is_empty() {
            return Err(field.error("the file or variable is empty"));
        }
        *field.value = text.into();
        self.secrets.push(text.to_owned());
        Ok(text.to_owned())
    }
}

/// Returns the fields of an invalid document that are valid on their own.
///
/// Secrets are left out: the file may be unchanged but for a missing secret, and must then not
/// restore the old secret keys of other users.
fn parse_valid_fields(document: &Value) -> Setup {
    let parse_part = |part: Value| {
        let resolver = Resolver {
            file: &|_| Err(io::ErrorKind::NotFound.into()),
            variable: &|_| None,
            secrets: Vec::new(),
        };
        parse(part, resolver)
    };
    let mut valid = json!({});
    let block = json!({ "limits": {
        "block_public_access": document["settings"]["limits"]["block_public_access"],
    } });
    if parse_part(json!({ "settings": block })).is_ok() {
        valid["settings"] = block;
    }
    for (section, name_key) in [
        ("buckets", "name"),
        ("policies", "name"),
        ("users", "accessKey"),
        ("groups", "name"),
    ] {
        let mut entries = BTreeMap::new();
        for entry in document[section].as_array().into_iter().flatten() {
            let name = &entry[name_key];
            for (key, value) in entry.as_object().into_iter().flatten() {
                let kept = entries.get(&name.to_string()).cloned();
                let mut extended = kept.unwrap_or_else(|| json!({ name_key: name }));
                extended[key] = value.clone();
                if parse_part(json!({ section: [extended] })).is_ok() {
                    entries.insert(name.to_string(), extended);
                }
            }
        }
        valid[section] = entries.into_values().collect();
    }
    Setup {
        // The digest must differ from that of every valid file.
        resolved: json!({ "invalid": valid }),
        ..parse_part(valid).unwrap_or_default()
    }
}

fn parse(mut document: Value, mut resolver: Resolver<'_>) -> Result<Setup, String> {
    // A file or section with nothing but comments is null.
    match &mut document {
        Value::Null => return Ok(Setup::default()),
        Value::Object(sections) => sections.retain(|_, section| !section.is_null()),
        _ => {}
    }
    let mut root = Field::root(&mut document);
    root.allow_only(&[
        "buckets",
        "tagQuotas",
        "policies",
        "users",
        "groups",
        "settings",
    ])?;
    let mut setup = Setup {
        buckets: parse_section(&mut root, "buckets", parse_bucket)?,
        tag_quotas: parse_section(&mut root, "tagQuotas", parse_tag_quota)?,
        policies: parse_section(&mut root, "policies", parse_policy)?,
        users: parse_section(&mut root, "users", |user| parse_user(user, &mut resolver))?,
        groups: parse_section(&mut root, "groups", parse_group)?,
        settings: root
            .optional("settings", |field| parse_settings(field, &mut resolver))?
            .unwrap_or_default(),
        secrets: resolver.secrets,
        resolved: document,
        problem: None,
    };
    setup.secrets.sort_by_key(|secret| Reverse(secret.len()));
    Ok(setup)
}

fn parse_section<T>(
    root: &mut Field<'_>,
    key: &str,
    parse_entry: impl FnMut(&mut Field<'_>) -> Result<(String, T), String>,
) -> Result<BTreeMap<String, T>, String> {
    let entries = root.optional(key, |list| parse_unique(list, parse_entry))?;
    Ok(entries.unwrap_or_default())
}

/// Parses a list of entries with distinct names.
fn parse_unique<T>(
    list: Field<'_>,
    mut parse_entry: impl FnMut(&mut Field<'_>) -> Result<(String, T), String>,
) -> Result<BTreeMap<String, T>, String> {
    let mut entries = BTreeMap::new();
    for mut item in list.items()? {
        let (name, entry) = parse_entry(&mut item)?;
        if entries.insert(name.clone(), entry).is_some() {
            return Err(item.error(format!("duplicate entry `{name}`")));
        }
    }
    Ok(entries)
}

fn parse_name(field: &Field<'_>) -> Result<String, String> {
    let name = field.text()?;
    if name.is_empty() || !is_valid_name(&name) {
        return Err(field.error(format!(
            "expected 1 to {NAME_LEN_MAX} bytes without commas, control characters or outer spaces"
        )));
    }
    Ok(name)
}

fn parse_names(list: Field<'_>) -> Result<Names, String> {
    let names = parse_unique(list, |item| Ok((parse_name(item)?, ())))?;
    Ok(names.into_keys().collect())
}

fn parse_bucket(entry: &mut Field<'_>) -> Result<(String, BucketSpec), String> {
    entry.allow_only(&[
        "name",
        "versioning",
        "objectLock",
        "anonymous",
        "policy",
        "quota",
        "tags",
    ])?;
    let name = entry.required("name", |field| {
        BucketName::parse(&field.text()?).map_err(|error| field.error(error))
    })?;
    let versioning = entry.optional("versioning", |field| field.boolean())?;
    let object_lock = entry.optional("objectLock", |field| field.boolean())?;
    if (object_lock, versioning) == (Some(true), Some(false)) {
        return Err(entry.error("object lock needs versioning; remove `versioning: false`"));
    }
    let anonymous = entry.optional("anonymous", |field| parse_anonymous(&field, &name))?;
    let policy = entry.optional("policy", |field| parse_document(&field, Some(&name)))?;
    if anonymous.is_some() && policy.is_some() {
        return Err(entry.error("`anonymous` and `policy` both set the bucket policy; remove one"));
    }
    let bucket = BucketSpec {
        versioning: versioning.or(object_lock.filter(|is_locked| *is_locked)),
        object_lock,
        policy: policy.or(anonymous),
        quota: entry.optional("quota", parse_size)?,
        tags: entry.optional("tags", parse_tags)?,
    };
    Ok((name.to_string(), bucket))
}

fn parse_size(field: Field<'_>) -> Result<u64, String> {
    let size = types::parse_size(&field.text()?);
    size.ok_or_else(|| field.error("expected a size such as 10GiB"))
}

fn parse_tag_quota(entry: &mut Field<'_>) -> Result<(String, TagQuota), String> {
    entry.allow_only(&["tag", "size", "objects"])?;
    let tag = entry.required("tag", |field| {
        let tag = field.text()?;
        parse_tag(&tag).map_err(|reason| field.error(reason))?;
        Ok(tag)
    })?;
    let size = entry.optional("size", parse_size)?;
    let objects = entry.optional("objects", |field| {
        let count = field.text()?.parse();
        count.map_err(|_| field.error("expected a whole number"))
    })?;
    if size.is_none() && objects.is_none() {
        return Err(entry.error("expected `size` or `objects`; 0 removes the quota"));
    }
    let [size, objects] = [size, objects].map(|limit| limit.and_then(NonZeroU64::new));
    Ok((tag, TagQuota { size, objects }))
}

fn parse_anonymous(field: &Field<'_>, bucket: &BucketName) -> Result<Value, String> {
    let (read, write) = match field.value.as_str().map(str::to_ascii_lowercase).as_deref() {
        Some("none") => return Ok(Value::Null),
        Some("download") => (true, false),
        Some("upload") => (false, true),
        Some("public") => (true, true),
        _ => return Err(field.error("expected none, download, upload or public")),
    };
    let statements = AnonymousAccess { read, write }.statements(bucket.as_str(), "");
    Ok(json!({ "Version": "2012-10-17", "Statement": statements }))
}

fn parse_tags(mut map: Field<'_>) -> Result<TagSet, String> {
    let mut pairs = Vec::new();
    for key in map.keys()? {
        let value = map.required(&key, |field| field.text())?;
        pairs.push((key, value));
    }
    TagSet::new(pairs, TagTarget::Bucket).map_err(|error| map.error(&error.message))
}

/// Parses the policy of `bucket`, or an IAM policy.
fn parse_document(field: &Field<'_>, bucket: Option<&BucketName>) -> Result<Value, String> {
    let text = match &*field.value {
        Value::String(text) => text.clone(),
        document => document.to_string(),
    };
    if text.len() > Policy::LEN_MAX {
        return Err(field.error(format!("the policy exceeds {} bytes", Policy::LEN_MAX)));
    }
    let text = auth::standardize_policy(&text).map_err(|error| field.error(error))?;
    let checked = match bucket {
        Some(bucket) => Policy::validate_for_bucket(&text, bucket),
        None => Policy::validate_for_identity(&text),
    };
    checked.map_err(|error| field.error(error))?;
    serde_json::from_str(&text).map_err(|error| field.error(error))
}

fn parse_policy(entry: &mut Field<'_>) -> Result<(String, Value), String> {
    entry.allow_only(&["name", "document"])?;
    Ok((
        entry.required("name", |field| parse_name(&field))?,
        entry.required("document", |field| parse_document(&field, None))?,
    ))
}

fn parse_user(
    entry: &mut Field<'_>,
    resolver: &mut Resolver<'_>,
) -> Result<(String, UserSpec), String> {
    entry.allow_only(&["accessKey", "secretKey", "policies", "enabled"])?;
    let name = entry.required("accessKey", |field| {
        let name = field.text()?;
        if name.len() < ACCESS_KEY_LEN_MIN || AccessKey::parse(&name).is_none() {
            return Err(field.error(format!(
                "expected {ACCESS_KEY_LEN_MIN} to {} bytes without `,`, `=`, or spaces at either end",
                AccessKey::LEN_MAX
            )));
        }
        Ok(name)
    })?;
    let secret_key = entry.optional("secretKey", |mut field| {
        let secret = resolver
            .resolve(&mut field)
            .map_err(|error| format!("{error} (user `{name}`)"))?;
        if !SECRET_KEY_LEN.contains(&secret.len()) || secret.contains(char::is_control) {
            let (min, max) = SECRET_KEY_LEN.into_inner();
            return Err(field.error(format!(
                "expected {min} to {max} bytes without control characters"
            )));
        }
        Ok(SecretKey::new(secret))
    })?;
    let user = UserSpec {
        secret_key,
        policies: entry.optional("policies", parse_names)?,
        enabled: entry.optional("enabled", |field| field.boolean())?,
    };
    Ok((name, user))
}

fn parse_group(entry: &mut Field<'_>) -> Result<(String, GroupSpec), String> {
    entry.allow_only(&["name", "members", "policies"])?;
    let group = GroupSpec {
        members: entry.optional("members", parse_names)?,
        policies: entry.optional("policies", parse_names)?,
    };
    Ok((entry.required("name", |field| parse_name(&field))?, group))
}

fn parse_settings(
    mut map: Field<'_>,
    resolver: &mut Resolver<'_>,
) -> Result<SettingValues, String> {
    let mut values = SettingValues::new();
    let mut sections = BTreeSet::new();
    for name in map.keys()? {
        let section = Section::parse(&name).map_err(|error| map.error(error))?;
        if !sections.insert(section.clone()) {
            return Err(map.error(format!("duplicate entry `{section}`")));
        }
        map.required(&name, |mut entry| {
            let keys = section.subsystem.runtime_keys();
            entry.allow_only(&Vec::from_iter(keys.clone().map(|key| key.name)))?;
            for key in keys {
                let value =
                    entry.optional(key.name, |field| parse_setting(field, key, resolver))?;
                values.extend(value.map(|value| ((section.clone(), key), value)));
            }
            Ok(())
        })?;
    }
    Ok(values)
}

fn parse_setting(
    mut field: Field<'_>,
    key: &Key,
    resolver: &mut Resolver<'_>,
) -> Result<String, String> {
    let is_reference = field.value.is_object();
    let value = if is_reference {
        resolver.resolve(&mut field)?
    } else {
        field.text()?
    };
    if value.is_empty() {
        return Ok(key.default.to_owned());
    }
    if !is_reference && key.redact(&value) == REDACTED {
        return Err(field.error(format!("the value may be secret; {REFERENCE_EXPECTED}")));
    }
    // The text format of settings cannot represent these.
    if value.contains('"') || value.contains(char::is_control) {
        return Err(field.error("a setting cannot contain `\"` or control characters"));
    }
    key.check(&value)
        .map_err(|expected| field.error(format!("expected {expected}")))?;
    Ok(value)
}
