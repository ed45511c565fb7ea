//! Formats lifecycle rules as a table.

use s3_client::{array_items, str_field};
use serde_json::Value;

use super::flags::filter_conditions;
use crate::output::{format_size, format_table};

/// The parts of a rule that are shown as actions: element, field and text. `{}` is the value.
const ACTIONS: [(&str, &str, &str); 12] = [
    ("Expiration", "Days", "expire after {} days"),
    ("Expiration", "Date", "expire from {}"),
    (
        "Expiration",
        "ExpiredObjectDeleteMarker",
        "remove expired delete markers",
    ),
    (
        "Expiration",
        "ExpiredObjectAllVersions",
        "expire all versions",
    ),
    (
        "DelMarkerExpiration",
        "Days",
        "remove deleted objects after {} days",
    ),
    (
        "NoncurrentVersionExpiration",
        "NoncurrentDays",
        "remove noncurrent after {} days",
    ),
    (
        "NoncurrentVersionExpiration",
        "NewerNoncurrentVersions",
        "keep {} noncurrent",
    ),
    (
        "AbortIncompleteMultipartUpload",
        "DaysAfterInitiation",
        "abort uploads after {} days",
    ),
    ("Transition", "StorageClass", "move to {}"),
    ("Transition", "Days", "after {} days"),
    (
        "NoncurrentVersionTransition",
        "StorageClass",
        "move noncurrent to {}",
    ),
    (
        "NoncurrentVersionTransition",
        "NoncurrentDays",
        "after {} days",
    ),
];

/// Returns a heading and one line per rule.
pub(super) fn format_rules(rules: &[Value]) -> String {
    let row = |rule: &Value| {
        let field = |name| str_field(rule, name).to_owned();
        [
            field("ID"),
            field("Status"),
            describe_filter(rule),
            describe_actions(rule),
        ]
    };
    let heading = ["ID", "STATUS", "FILTER", "ACTIONS"];
    format_table(heading, rules.iter().map(row).collect())
}

fn describe_filter(rule: &Value) -> String {
    let conditions = Value::from(filter_conditions(rule));
    let prefix = conditions["Prefix"]
        .as_str()
        .map(|prefix| format!("{prefix}*"));
    let tags = array_items(&conditions["Tags"])
        .map(|tag| format!("{}={}", str_field(tag, "Key"), str_field(tag, "Value")));
    let bounds = [("ObjectSizeGreaterThan", '>'), ("ObjectSizeLessThan", '<')];
    let bounds = bounds.into_iter().filter_map(|(name, sign)| {
        Some(format!(
            "size {sign} {}",
            format_size(conditions[name].as_u64()?)
        ))
    });
    let parts: Vec<String> = prefix.into_iter().chain(tags).chain(bounds).collect();
    if parts.is_empty() {
        "all objects".to_owned()
    } else {
        parts.join(", ")
    }
}

fn describe_actions(rule: &Value) -> String {
    let describe = |(element, field, text): &(&str, &str, &str)| match &rule[element][field] {
        Value::Null | Value::Bool(false) => None,
        Value::String(value) => Some(text.replace("{}", value)),
        value if *value == 1 && text.ends_with("days") => Some(text.replace("{} days", "1 day")),
        value => Some(text.replace("{}", &value.to_string())),
    };
    let parts: Vec<String> = ACTIONS.iter().filter_map(describe).collect();
    parts.join(", ")
}
