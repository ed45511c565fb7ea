//! Converts lifecycle rules between S3's XML and the JSON of `mc`, which has the same structure.
//!
//! The conversion does not interpret rules. Editing one therefore keeps the transitions and
//! extensions that other servers support.

use s3_types::{Document, Element};
use serde_json::{Map, Value};

use crate::error::Error;

pub(super) const ROOT: &str = "LifecycleConfiguration";

/// Returns the rules of a configuration.
pub(super) fn rules_from_xml(root: &Element) -> Vec<Value> {
    let rules = root.children.iter().filter(|child| child.name == "Rule");
    rules.filter_map(to_json).collect()
}

/// Converts an element. Returns `None` for an empty one, other than the value of a tag.
fn to_json(element: &Element) -> Option<Value> {
    let name = element.name.as_str();
    if let Ok(text) = element.raw_text() {
        return match name {
            "Value" => Some(text.into()),
            "ID" | "Prefix" | "Key" | "StorageClass" => (!text.is_empty()).then(|| text.into()),
            _ if text.trim().is_empty() => None,
            // Numbers and booleans are spelled as in JSON.
            _ => Some(serde_json::from_str(text).unwrap_or_else(|_| text.trim().into())),
        };
    }
    let mut fields = Map::new();
    for child in &element.children {
        let Some(value) = to_json(child) else {
            continue;
        };
        let field = match (name, child.name.as_str()) {
            ("And", "Tag") => fields.entry("Tags").or_insert(Value::Array(Vec::new())),
            (_, child) => fields.entry(child).or_insert(Value::Null),
        };
        match field {
            Value::Null => *field = value,
            Value::Array(items) => items.push(value),
            first => *first = Value::Array(vec![first.take(), value]),
        }
    }
    (!fields.is_empty()).then_some(Value::Object(fields))
}

/// Serializes a configuration.
pub(super) fn rules_to_xml(rules: &[Value]) -> Result<String, Error> {
    let mut document = Document::new(ROOT);
    for rule in rules {
        let Some(fields) = rule.as_object().filter(|_| has_valid_names(rule)) else {
            return Err(Error::Usage(format!("`{rule}` is not a lifecycle rule")));
        };
        document.element("Rule", |xml| {
            fields
                .iter()
                .for_each(|(name, value)| write_field(xml, name, value));
            // S3 requires one of the two.
            if is_empty(&rule["Filter"]) && is_empty(&rule["Prefix"]) {
                xml.text("Filter", "");
            }
        });
    }
    Ok(document.finish())
}

fn write_field(document: &mut Document, name: &str, value: &Value) {
    match value {
        // The AWS CLI uses plural names for repeated elements.
        Value::Array(items) => {
            let name = name.strip_suffix('s').unwrap_or(name);
            items
                .iter()
                .for_each(|item| write_field(document, name, item));
        }
        Value::String(text) if name == "Value" || !text.is_empty() => document.text(name, text),
        _ if is_empty(value) => {}
        Value::Object(fields) => document.element(name, |xml| {
            fields
                .iter()
                .for_each(|(name, value)| write_field(xml, name, value));
        }),
        scalar => document.unescaped_text(name, scalar),
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.iter().all(is_empty),
        Value::Object(fields) => fields.values().all(is_empty),
        Value::Bool(_) | Value::Number(_) => false,
    }
}

/// Returns whether all field names can be element names.
fn has_valid_names(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().all(has_valid_names),
        Value::Object(fields) => fields.iter().all(|(name, value)| {
            name.bytes().all(|byte| byte.is_ascii_alphabetic()) && has_valid_names(value)
        }),
        _ => true,
    }
}
