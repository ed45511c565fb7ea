//! The JSON form of replication rules, as `mc replicate export` prints it.

use s3_client::{array_items, str_field};
use s3_types::ReplicationRule;
use serde_json::{Value, json};

use crate::error::Error;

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
    let config: Value = serde_json::from_str(text)
        .map_err(|error| Error::Usage(format!("the input is not valid JSON: {error}")))?;
    let rules = array_items(&config["Rules"])
        .map(parse_rule)
        .collect::<Option<Vec<_>>>();
    rules.filter(|rules| !rules.is_empty()).ok_or_else(|| {
        let message = "the input has no valid `Rules`; use the format of `replicate export`";
        Error::Usage(message.to_owned())
    })
}

fn parse_rule(rule: &Value) -> Option<ReplicationRule> {
    let is_on = |option: &Value| match str_field(option, "Status") {
        "Enabled" => Some(true),
        "Disabled" | "" => Some(false),
        _ => None,
    };
    let filter = &rule["Filter"];
    let destination = &rule["Destination"];
    let tags = array_items(&filter["And"]["Tag"]).chain([&filter["Tag"]]);
    let tags = tags.map(|tag| {
        (
            str_field(tag, "Key").to_owned(),
            str_field(tag, "Value").to_owned(),
        )
    });
    let prefixes = [filter, &filter["And"], rule].map(|parent| str_field(parent, "Prefix"));
    Some(ReplicationRule {
        id: str_field(rule, "ID").to_owned(),
        enabled: is_on(rule)?,
        priority: rule
            .get("Priority")
            .map_or(Some(0), |priority| priority.as_u64()?.try_into().ok())?,
        prefix: prefixes
            .into_iter()
            .find(|prefix| !prefix.is_empty())
            .unwrap_or_default()
            .to_owned(),
        tags: tags.filter(|(key, _)| !key.is_empty()).collect(),
        target: str_field(destination, "Bucket").to_owned(),
        storage_class: destination["StorageClass"].as_str().map(str::to_owned),
        delete_markers: is_on(&rule["DeleteMarkerReplication"])?,
        deletes: is_on(&rule["DeleteReplication"])?,
        existing_objects: is_on(&rule["ExistingObjectReplication"])?,
        replica_modifications: is_on(&rule["SourceSelectionCriteria"]["ReplicaModifications"])?,
    })
}
