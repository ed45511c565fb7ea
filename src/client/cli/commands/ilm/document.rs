//! Converts lifecycle rules between S3's XML and the JSON of `mc`, which has the same structure.
//!
//! The conversion does not interpret rules. Editing one therefore keeps the transitions and
//! extensions that other servers support.

use s3_types::{Document, Element};
use serde_json::{Map, Value, json};

use crate::error::Error;
use crate::import::Shape::{Date, Flag, List, Number, Object, Positive, Text};
use crate::import::{self, Fields, TAGS, is_empty};

pub(super) const ROOT: &str = "LifecycleConfiguration";
pub(super) const SMALLER_THAN: &str = "ObjectSizeLessThan";

const AND: Fields = &[
    ("Prefix", Text),
    ("Tag|Tags", TAGS),
    ("ObjectSizeGreaterThan", Number),
    (SMALLER_THAN, Number),
];
const FILTER: Fields = &[AND[0], AND[1], AND[2], AND[3], ("And", Object(AND))];
const EXPIRATION: Fields = &[
    ("Days", Positive),
    ("Date", Date),
    ("ExpiredObjectDeleteMarker|DeleteMarker", Flag),
    ("ExpiredObjectAllVersions", Flag),
];
const NEWER_VERSIONS: &str = "NewerNoncurrentVersions|MaxNoncurrentVersions";
const RULE: Fields = &[
    ("ID", Text),
    ("Status", Text),
    ("Prefix", Text),
    ("Filter|RuleFilter", Object(FILTER)),
    ("Expiration", Object(EXPIRATION)),
    (
        "NoncurrentVersionExpiration",
        Object(&[("NoncurrentDays", Positive), (NEWER_VERSIONS, Positive)]),
    ),
    (
        "AbortIncompleteMultipartUpload",
        Object(&[("DaysAfterInitiation", Positive)]),
    ),
    ("DelMarkerExpiration", Object(&[("Days", Positive)])),
    (
        "AllVersionsExpiration",
        Object(&[("Days", Positive), ("DeleteMarker", Flag)]),
    ),
    (
        "Transition|Transitions",
        List(&[("Days", Number), ("Date", Date), ("StorageClass", Text)]),
    ),
    (
        "NoncurrentVersionTransition|NoncurrentVersionTransitions",
        List(&[
            ("NoncurrentDays", Number),
            (NEWER_VERSIONS, Positive),
            ("StorageClass", Text),
        ]),
    ),
];

/// Returns the rules in a document of `mc` or the AWS CLI. The server validates the values.
pub(super) fn parse_rules(text: &str) -> Result<Vec<Value>, Error> {
    let config = import::parse(text, &[("Rules", List(RULE))])?;
    let mut rules = config["Rules"].as_array().cloned().ok_or_else(|| {
        let message = "the input has no `Rules`; to remove all, use `ilm rule rm --all --force`";
        Error::Usage(message.to_owned())
    })?;
    // Day 0 is valid for a transition, but without a storage class there is none.
    let unset = [json!([{ "Days": 0 }]), json!([{ "NoncurrentDays": 0 }])];
    for rule in rules.iter_mut().filter_map(Value::as_object_mut) {
        rule.retain(|_, action| !unset.contains(action));
        // A server can only warn that the rule has no filter left if it receives the zero.
        if let Some(filter) = rule.get_mut("Filter")
            && remove_zero_size_limit(filter)
            && is_empty(filter)
        {
            *filter = json!({ SMALLER_THAN: 0 });
        }
        if let Some(filter) = rule.get_mut("Filter")
            && filter["And"].is_null()
            && (filter.as_object().map_or(0, Map::len) > 1 || filter["Tag"][1].is_object())
        {
            *filter = json!({ "And": filter.take() });
        }
    }
    Ok(rules)
}

/// Removes an upper size bound of 0, which stands for none. Returns whether there was one.
fn remove_zero_size_limit(filter: &mut Value) -> bool {
    let Some(conditions) = filter.as_object_mut() else {
        return false;
    };
    let was_nested = conditions
        .get_mut("And")
        .is_some_and(remove_zero_size_limit);
    let is_zero = conditions.get(SMALLER_THAN) == Some(&json!(0));
    conditions.retain(|name, value| !(is_empty(value) || is_zero && name == SMALLER_THAN));
    is_zero || was_nested
}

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
            // S3 requires one of the two, and minio-java cannot parse a filter without children.
            if is_empty(&rule["Filter"]) && is_empty(&rule["Prefix"]) {
                xml.element("Filter", |filter| filter.text("Prefix", ""));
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
            if name == "Tag" && !fields.contains_key("Value") {
                xml.text("Value", "");
            }
        }),
        scalar => document.unescaped_text(name, scalar),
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
