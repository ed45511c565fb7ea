//! Rewrites the further spellings that MinIO accepts: element names in any case, and dates with a
//! UTC offset or a fraction.
//!
//! Submitted policies are rewritten before they are validated and stored. The parser, the code that
//! compares or edits stored documents, and older releases therefore see only one spelling.

use std::{mem, slice};

use s3_types::parse_iso8601;
use serde_json::Value;

use super::MalformedPolicy;
use crate::json::parse_unambiguous_json;

const DOCUMENT: &[&str] = &["Version", "Id", "ID", "Statement"];
const STATEMENT: &[&str] = &[
    "Sid",
    "Effect",
    "Principal",
    "NotPrincipal",
    "Action",
    "NotAction",
    "Resource",
    "NotResource",
    "Condition",
];
const PRINCIPAL: &[&str] = &["AWS", "CanonicalUser", "Federated", "Service"];

/// Returns a policy in the standard spelling. Text that has it already, or is not JSON, is returned
/// unchanged.
///
/// # Errors
///
/// Fails if an element is given twice, in any case. MinIO would use the last, and so drop a Deny.
pub fn standardize_policy(text: &str) -> Result<String, MalformedPolicy> {
    let policy = match parse_unambiguous_json(text.as_bytes()) {
        Ok(policy) => policy,
        Err(error) if error.is_data() => return Err(MalformedPolicy(error.to_string())),
        Err(_) => return Ok(text.to_owned()),
    };
    let standard = standardize_policy_json(&policy)?;
    Ok(if standard == policy {
        text.to_owned()
    } else {
        standard.to_string()
    })
}

/// Like [`standardize_policy`], for a parsed document.
///
/// # Errors
///
/// Fails if an element is given in two spellings.
pub fn standardize_policy_json(policy: &Value) -> Result<Value, MalformedPolicy> {
    let mut policy = policy.clone();
    rename_keys(&mut policy, DOCUMENT)?;
    for statement in policy.get_mut("Statement").into_iter().flat_map(items) {
        rename_keys(statement, STATEMENT)?;
        for name in ["Principal", "NotPrincipal"] {
            if let Some(principal) = statement.get_mut(name) {
                rename_keys(principal, PRINCIPAL)?;
            }
        }
        let condition = statement
            .get_mut("Condition")
            .and_then(Value::as_object_mut);
        for (operator, keys) in condition.into_iter().flatten() {
            let is_date = operator.split(':').any(|part| part.starts_with("Date"));
            if is_date && let Some(keys) = keys.as_object_mut() {
                keys.values_mut().flat_map(items).for_each(convert_to_utc);
            }
        }
    }
    Ok(policy)
}

/// Returns the items of a list, or a single value as the only item.
fn items(value: &mut Value) -> &mut [Value] {
    match value {
        Value::Array(items) => items,
        single => slice::from_mut(single),
    }
}

/// Gives the keys of an object the case that they have in `names`.
fn rename_keys(object: &mut Value, names: &[&str]) -> Result<(), MalformedPolicy> {
    let Some(fields) = object.as_object_mut() else {
        return Ok(());
    };
    for (key, value) in mem::take(fields) {
        let name = match names.iter().find(|name| name.eq_ignore_ascii_case(&key)) {
            Some(name) if !names.contains(&key.as_str()) => (*name).to_owned(),
            _ => key,
        };
        if fields.insert(name.clone(), value).is_some() {
            let reason =
                format!("duplicate field `{name}`: it is given in two spellings; remove one");
            return Err(MalformedPolicy(reason));
        }
    }
    Ok(())
}

/// Converts a date to UTC. A fraction of a second is dropped, as MinIO does.
fn convert_to_utc(date: &mut Value) {
    if let Some(time) = date.as_str().and_then(parse_iso8601) {
        *date = time
            .to_utc()
            .strftime("%Y-%m-%dT%H:%M:%SZ")
            .to_string()
            .into();
    }
}
