//! The flags that describe a lifecycle rule.

use clap::Args;
use s3_types::{TagTarget, iso8601};
use serde_json::{Map, Value, json};
use types::Timestamp;

use super::document::SMALLER_THAN;
use crate::commands::admin::keys::parse_date;
use crate::commands::find::parse_size;
use crate::error::Error;
use crate::tags;

const LARGER_THAN: &str = "ObjectSizeGreaterThan";
const NONCURRENT: &str = "NoncurrentVersionExpiration";
const NONCURRENT_TRANSITION: &str = "NoncurrentVersionTransition";

/// The filter and actions of a rule. An omitted flag leaves its part unchanged.
#[derive(Args)]
pub(crate) struct RuleFlags {
    /// Only match keys that start with this.
    #[arg(long)]
    prefix: Option<String>,
    /// Only match versions with all these tags, such as `kind=log&keep=no`.
    #[arg(long)]
    tags: Option<String>,
    /// Only match versions smaller than SIZE, such as 1MiB.
    #[arg(long, value_name = "SIZE", value_parser = parse_size_limit)]
    size_lt: Option<u64>,
    /// Only match versions larger than SIZE.
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    size_gt: Option<u64>,
    /// Expire current versions after this many days.
    #[arg(long, alias = "expiry-days", value_name = "DAYS", group = "expiration")]
    expire_days: Option<u32>,
    /// Expire all current versions from this date on, such as 2030-01-01.
    #[arg(long, value_name = "DATE", value_parser = parse_date, group = "expiration")]
    expiry_date: Option<Timestamp>,
    /// Remove delete markers that hide no version.
    #[arg(long, alias = "expired-object-delete-marker", group = "expiration")]
    expire_delete_marker: bool,
    /// Remove versions this many days after they became noncurrent.
    #[arg(long, alias = "noncurrentversion-expiration-days", value_name = "DAYS")]
    noncurrent_expire_days: Option<u32>,
    /// Keep this many of the newest noncurrent versions.
    #[arg(
        long,
        alias = "newer-noncurrentversions-expiration",
        value_name = "COUNT"
    )]
    noncurrent_expire_newer: Option<u32>,
    /// Abort incomplete multipart uploads after this many days.
    #[arg(long, value_name = "DAYS")]
    abort_upload_days: Option<u32>,
    /// With --expire-days, permanently remove an expired object and all its older versions.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    expire_all_object_versions: Option<bool>,
    /// Permanently remove all versions of an object this many days after it was deleted.
    #[arg(long, value_name = "DAYS")]
    purge_deleted_days: Option<u32>,
    // Only other servers support the remaining flags.
    #[arg(long, hide = true, requires = "transition_tier")]
    transition_days: Option<u32>,
    #[arg(long, hide = true)]
    transition_tier: Option<String>,
    #[arg(long, hide = true, requires = "noncurrent_transition_tier")]
    noncurrent_transition_days: Option<u32>,
    #[arg(long, hide = true)]
    noncurrent_transition_tier: Option<String>,
}

impl RuleFlags {
    /// Applies the flags to a rule. `path_prefix` is the key in the command's path, if any.
    pub(super) fn apply(&self, rule: &mut Value, path_prefix: &str) -> Result<(), Error> {
        let path_prefix = Some(path_prefix).filter(|prefix| !prefix.is_empty());
        let prefix = self.prefix.as_deref().or(path_prefix);
        if path_prefix.is_some() && prefix != path_prefix {
            let message = "the path and `--prefix` name different prefixes; use only one of them";
            return Err(Error::Usage(message.to_owned()));
        }
        let mut conditions = filter_conditions(rule);
        if let Some(text) = &self.tags {
            let tags = tags::parse(text, TagTarget::Object)?;
            let tag = |(key, value): &(String, String)| json!({ "Key": key, "Value": value });
            conditions.insert("Tags".to_owned(), tags.pairs().iter().map(tag).collect());
        }
        for (name, value) in [
            ("Prefix", json!(prefix)),
            (SMALLER_THAN, json!(self.size_lt)),
            (LARGER_THAN, json!(self.size_gt)),
        ] {
            conditions.extend((!value.is_null()).then(|| (name.to_owned(), value)));
        }
        rule["Filter"] = to_filter(conditions);
        rule["Prefix"] = Value::Null;
        self.apply_actions(rule);
        Ok(())
    }

    fn apply_actions(&self, rule: &mut Value) {
        let if_set = |is_set: bool| json!(is_set.then_some(true));
        let exclusive = [
            ("Days", json!(self.expire_days)),
            ("Date", json!(self.expiry_date.map(iso8601))),
            (
                "ExpiredObjectDeleteMarker",
                if_set(self.expire_delete_marker),
            ),
        ];
        let is_replaced = exclusive.iter().any(|(_, value)| !value.is_null());
        for (name, value) in exclusive.into_iter().filter(|_| is_replaced) {
            rule["Expiration"][name] = value;
        }
        let all_versions = json!(self.expire_all_object_versions);
        let days = self.noncurrent_expire_days;
        let keep = self.noncurrent_expire_newer;
        let abort_days = json!(self.abort_upload_days);
        let later_days = json!(self.noncurrent_transition_days);
        let later_tier = json!(self.noncurrent_transition_tier);
        for (action, name, value) in [
            ("Expiration", "ExpiredObjectAllVersions", all_versions),
            (
                "DelMarkerExpiration",
                "Days",
                json!(self.purge_deleted_days),
            ),
            (NONCURRENT, "NoncurrentDays", json!(days)),
            (NONCURRENT, "NewerNoncurrentVersions", json!(keep)),
            (
                "AbortIncompleteMultipartUpload",
                "DaysAfterInitiation",
                abort_days,
            ),
            ("Transition", "Days", json!(self.transition_days)),
            ("Transition", "StorageClass", json!(self.transition_tier)),
            (NONCURRENT_TRANSITION, "NoncurrentDays", later_days),
            (NONCURRENT_TRANSITION, "StorageClass", later_tier),
        ] {
            if value.is_null() {
                continue;
            }
            match &mut rule[action] {
                Value::Object(fields) => drop(fields.insert(name.to_owned(), value)),
                other => *other = json!({ name: value }),
            }
        }
    }
}

/// Parses an upper bound. Servers treat 0 as no bound, so the rule would match every size.
fn parse_size_limit(text: &str) -> Result<u64, String> {
    match parse_size(text)? {
        0 => Err("no object is smaller than 0 bytes; use 1 to match empty objects".to_owned()),
        size => Ok(size),
    }
}

/// Returns the conditions of a rule's filter in the form of an `And` element.
pub(super) fn filter_conditions(rule: &Value) -> Map<String, Value> {
    let filter = rule["Filter"].get("And").unwrap_or(&rule["Filter"]);
    let mut conditions = filter.as_object().cloned().unwrap_or_default();
    if let Some(tag) = conditions.remove("Tag") {
        conditions.insert("Tags".to_owned(), json!([tag]));
    }
    if let Some(prefix) = rule.get("Prefix") {
        conditions.insert("Prefix".to_owned(), prefix.clone());
    }
    conditions
}

/// Builds a filter. S3 requires `And` for several conditions, and forbids it for one.
fn to_filter(mut conditions: Map<String, Value>) -> Value {
    conditions.retain(|_, value| *value != "");
    let count = |value: &Value| value.as_array().map_or(1, Vec::len);
    match conditions.values().map(count).sum::<usize>() {
        0 | 1 => conditions.into(),
        _ => json!({ "And": conditions }),
    }
}
