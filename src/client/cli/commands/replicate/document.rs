//! The JSON form of replication rules, as `mc replicate export` prints it.

use s3_client::{array_items, str_field};
use s3_types::ReplicationRule;
use serde_json::{Value, json};

use crate::error::Error;
use crate::import::Shape::{List, Number, Object, Text};
use crate::import::{self, Fields, Shape, TAGS};

const SWITCH: Shape = Object(&[("Status", Text)]);
const AND: Fields = &[("Prefix", Text), ("Tag|Tags", TAGS)];
const RULE: Fields = &[
    ("ID", Text),
    ("Status", Text),
    ("Priority", Number),
    ("Prefix", Text),
    ("Filter", Object(&[AND[0], AND[1], ("And", Object(AND))])),
    (
        "Destination",
        Object(&[("Bucket", Text), ("StorageClass", Text)]),
    ),
    ("DeleteMarkerReplication", SWITCH),
    ("DeleteReplication", SWITCH),
    ("ExistingObjectReplication", SWITCH),
    (
        "SourceSelectionCriteria",
        Object(&[("ReplicaModifications", SWITCH)]),
    ),
];

pub(super) fn to_json(rule: &ReplicationRule) -> Value {
    let name = |is_on| if is_on { "Enabled" } else { "Disabled" };
    let status = |is_on| json!({ "Status": name(is_on) });
    let tags = rule
        .tags
        .iter()
        .map(|(key, value)| json!({ "Key": key, "Value": value }));
    let filter = match (rule.prefix.as_str(), &tags.collect::<Vec<_>>()[..]) {
        ("", []) => json!({ "And": {}, "Tag": {} }),
        (prefix, []) => json!({ "Prefix": prefix, "And": {}, "Tag": {} }),
        ("", [tag]) => json!({ "And": {}, "Tag": tag }),
        (prefix, tags) => json!({ "And": { "Prefix": prefix, "Tag": tags }, "Tag": {} }),
    };
    let mut destination = json!({ "Bucket": rule.target });
    if let Some(class) = &rule.storage_class {
        destination["StorageClass"] = json!(class);
    }
    json!({
        "ID": rule.id,
        "Status": name(rule.enabled),
        "Priority": rule.priority,
        "DeleteMarkerReplication": status(rule.delete_markers),
        "DeleteReplication": status(rule.deletes),
        "Destination": destination,
        "Filter": filter,
        "SourceSelectionCriteria": { "ReplicaModifications": status(rule.replica_modifications) },
        "ExistingObjectReplication": status(rule.existing_objects),
    })
}

/// Parses an exported configuration. The server validates the values.
pub(super) fn parse_rules(text: &str) -> Result<Vec<ReplicationRule>, Error> {
    let config = import::parse(text, &[("Rules", List(RULE)), ("Role", Text)])?;
    if config["Rules"].is_null() {
        let message = "the input has no valid `Rules`; use the format of `replicate export`";
        return Err(Error::Usage(message.to_owned()));
    }
    // Old MinIO releases name their only target in `Role`.
    let target = config["Role"]
        .as_str()
        .filter(|role| role.starts_with("arn:minio:"));
    let rules = array_items(&config["Rules"]).enumerate();
    rules
        .map(|(index, rule)| parse_rule(rule, index, target))
        .collect()
}

fn parse_rule(rule: &Value, index: usize, target: Option<&str>) -> Result<ReplicationRule, Error> {
    let invalid =
        |field: &str, problem: &str| Error::Usage(format!("`Rules[{index}].{field}` {problem}"));
    let is_on = |field: &str| match field
        .split('.')
        .fold(rule, |parent, name| &parent[name])
        .as_str()
    {
        Some("Enabled") => Ok(true),
        Some("Disabled") | None => Ok(false),
        _ => Err(invalid(field, "must be Enabled or Disabled")),
    };
    let filter = &rule["Filter"];
    let destination = &rule["Destination"];
    let tags = array_items(&filter["And"]["Tag"]).chain(array_items(&filter["Tag"]));
    let tags = tags.map(|tag| {
        (
            str_field(tag, "Key").to_owned(),
            str_field(tag, "Value").to_owned(),
        )
    });
    let tags: Vec<(String, String)> = tags.collect();
    if tags.iter().any(|(key, _)| key.is_empty()) {
        return Err(invalid("Filter", "has a tag without a Key"));
    }
    let mut prefixes = [filter, &filter["And"], rule]
        .into_iter()
        .filter_map(|parent| parent["Prefix"].as_str());
    let prefix = prefixes.next().unwrap_or_default();
    if prefixes.any(|other| other != prefix) {
        return Err(invalid("Prefix", "is given twice, with different values"));
    }
    let priority = rule["Priority"].as_u64().unwrap_or_default();
    Ok(ReplicationRule {
        id: str_field(rule, "ID").to_owned(),
        enabled: is_on("Status")?,
        priority: priority
            .try_into()
            .map_err(|_| invalid("Priority", "is too large"))?,
        prefix: prefix.to_owned(),
        tags,
        target: target
            .unwrap_or(str_field(destination, "Bucket"))
            .to_owned(),
        storage_class: destination["StorageClass"].as_str().map(str::to_owned),
        delete_markers: is_on("DeleteMarkerReplication.Status")?,
        deletes: is_on("DeleteReplication.Status")?,
        existing_objects: is_on("ExistingObjectReplication.Status")?,
        replica_modifications: is_on("SourceSelectionCriteria.ReplicaModifications.Status")?,
    })
}
