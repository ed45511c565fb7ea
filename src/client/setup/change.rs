//! The steps of a plan, and their descriptions.

use std::fmt;

use admin_types::tenants::TagQuota;
use auth::SecretKey;
use s3_types::TagSet;
use serde_json::Value;

use crate::file::{Names, SettingValues};

/// One atomic change of a deployment. Displays as an imperative phrase.
#[derive(PartialEq)]
pub struct Change(pub(crate) Step);

/// A change, with the name of its bucket, policy, group or user.
#[derive(PartialEq)]
pub(crate) enum Step {
    Bucket(String, BucketStep),
    SetTagQuota(String, TagQuota),
    SetPolicy(String, Value),
    CreateGroup(String),
    SetGroupPolicies(String, Names),
    User(String, UserStep),
    Settings(SettingValues),
}

#[derive(PartialEq)]
pub(crate) enum BucketStep {
    Create,
    EnableVersioning,
    EnableObjectLock,
    SetQuota(u64),
    SetTags(TagSet),
    /// `Null` removes the policy.
    SetPolicy(Value),
}

#[derive(PartialEq)]
pub(crate) enum UserStep {
    Create {
        secret_key: SecretKey,
        enabled: bool,
        /// Whether the user starts with the [placeholder](crate::current::placeholder) of the key.
        has_placeholder: bool,
    },
    SetSecretKey(SecretKey),
    SetEnabled(bool),
    SetPolicies(Names),
    Join(String),
    Leave(String),
}

impl Change {
    /// Returns the kind of entity that changes, such as `bucket`, and its name if it has one.
    pub fn subject(&self) -> (&'static str, Option<&str>) {
        match &self.0 {
            Step::Bucket(name, _) => ("bucket", Some(name)),
            Step::SetTagQuota(tag, _) => ("tag", Some(tag)),
            Step::SetPolicy(name, _) => ("policy", Some(name)),
            Step::CreateGroup(name) | Step::SetGroupPolicies(name, _) => ("group", Some(name)),
            Step::User(name, _) => ("user", Some(name)),
            Step::Settings(_) => ("settings", None),
        }
    }
}

/// Joins names with commas, as the admin API expects.
fn join(names: &Names) -> String {
    Vec::from_iter(names.iter().map(String::as_str)).join(",")
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, name) = self.subject();
        let subject = format!("{kind} `{}`", name.unwrap_or_default());
        match &self.0 {
            Step::Bucket(_, step) => match step {
                BucketStep::Create => write!(f, "create {subject}"),
                BucketStep::EnableVersioning => write!(f, "enable versioning of {subject}"),
                BucketStep::EnableObjectLock => write!(f, "enable object lock of {subject}"),
                BucketStep::SetQuota(0) => write!(f, "remove the quota of {subject}"),
                BucketStep::SetQuota(bytes) => {
                    write!(
                        f,
                        "set the quota of {subject} to {}",
                        types::format_size(*bytes)
                    )
                }
                BucketStep::SetTags(_) => write!(f, "set the tags of {subject}"),
                BucketStep::SetPolicy(Value::Null) => write!(f, "remove the policy of {subject}"),
                BucketStep::SetPolicy(_) => write!(f, "set the policy of {subject}"),
            },
            Step::SetTagQuota(_, quota) if quota.is_unlimited() => {
                write!(f, "remove the quota of {subject}")
            }
            Step::SetTagQuota(_, quota) => {
                let size = quota.size.map(|bytes| types::format_size(bytes.get()));
                let objects = quota.objects.map(|count| format!("{count} objects"));
                let limits = Vec::from_iter(size.into_iter().chain(objects)).join(" and ");
                write!(f, "set the quota of {subject} to {limits}")
            }
            Step::SetPolicy(..) => write!(f, "set {subject}"),
            Step::CreateGroup(_) | Step::User(_, UserStep::Create { .. }) => {
                write!(f, "create {subject}")
            }
            Step::SetGroupPolicies(_, names) | Step::User(_, UserStep::SetPolicies(names)) => {
                write!(f, "set the policies of {subject} to [{}]", join(names))
            }
            Step::User(_, UserStep::SetSecretKey(_)) => {
                write!(f, "set the secret key of {subject}")
            }
            Step::User(_, UserStep::SetEnabled(true)) => write!(f, "enable {subject}"),
            Step::User(_, UserStep::SetEnabled(false)) => write!(f, "disable {subject}"),
            Step::User(_, UserStep::Join(group)) => write!(f, "add {subject} to group `{group}`"),
            Step::User(_, UserStep::Leave(group)) => {
                write!(f, "remove {subject} from group `{group}`")
            }
            Step::Settings(values) => {
                let keys = values.keys();
                let keys = keys.map(|(section, key)| format!("`{section} {}`", key.name));
                write!(f, "set {}", Vec::from_iter(keys).join(", "))
            }
        }
    }
}
