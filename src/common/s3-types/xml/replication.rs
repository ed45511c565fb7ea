//! Replication configurations (S3 API Reference, `PutBucketReplication`), with MinIO's extensions.

use std::collections::BTreeSet;

use lifecycle::Tag;
use md5::{Digest, Md5};
use serde::{Deserialize, Serialize};

use crate::error::{ErrorCode, S3Error};
use crate::tags::{TagSet, TagTarget};
use crate::xml::read::Element;
use crate::xml::write::Document;

/// Maximum body size. Even with every character escaped, the rules fit into one Raft message.
const BODY_MAX: usize = 448 << 10;
const RULES_MAX: usize = 1000;
const ID_CHARS_MAX: usize = 255;
const PREFIX_LEN_MAX: usize = 1024;
const STORAGE_CLASS_LEN_MAX: usize = 32;
const TARGET_ARN_PREFIX: &str = "arn:minio:replication:";

const DELETE_MARKERS: &str = "DeleteMarkerReplication";
/// An extension of MinIO.
const DELETES: &str = "DeleteReplication";
const EXISTING_OBJECTS: &str = "ExistingObjectReplication";
const CRITERIA: &str = "SourceSelectionCriteria";
const REPLICA_MODIFICATIONS: &str = "ReplicaModifications";

/// A rule that selects the changes to send to one remote target.
///
/// The cluster state stores it as JSON, so the names of its fields are permanent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationRule {
    /// The unique name.
    pub id: String,
    /// Whether the rule is in effect.
    pub enabled: bool,
    /// Of the rules that match a version and have the same target, the highest priority applies.
    pub priority: u32,
    /// The prefix of the matching keys.
    pub prefix: String,
    /// The tags that a matching version has.
    pub tags: Vec<Tag>,
    /// The ARN of the remote target.
    pub target: String,
    /// The storage class of the replicas, if it differs from that of their source.
    pub storage_class: Option<String>,
    /// Whether delete markers are replicated.
    pub delete_markers: bool,
    /// Whether deleting a version also deletes its replica.
    pub deletes: bool,
    /// Whether versions that predate the rule are replicated.
    pub existing_objects: bool,
    /// Whether local changes to the tags and lock of a replica are sent to the target.
    pub replica_modifications: bool,
}

/// Parses and validates the body of `PutBucketReplication`.
///
/// # Errors
///
/// - `MalformedXML` if the document violates the schema.
/// - `InvalidArgument`, `InvalidRequest` or `InvalidTag` for an invalid value or combination.
/// - `NotImplemented` for the options that only AWS has.
pub fn parse_replication(body: &[u8]) -> Result<Vec<ReplicationRule>, S3Error> {
    let root = Element::parse(body, "ReplicationConfiguration", BODY_MAX)?;
    root.allow_only(&["Rule", "Role"])?;
    let role = text_of(&root, "Role")?.trim();
    let elements = root.children.iter().filter(|child| child.name == "Rule");
    let rules = elements.map(|element| parse_rule(element, role));
    let mut rules = rules.collect::<Result<Vec<_>, _>>()?;
    if !(1..=RULES_MAX).contains(&rules.len()) {
        let message = format!("A replication configuration must have 1 to {RULES_MAX} rules.");
        return Err(S3Error::invalid_request(message));
    }
    let digest = hex::encode(Md5::digest(body));
    let mut ids = BTreeSet::new();
    let mut priorities = BTreeSet::new();
    for (number, rule) in (1..).zip(&mut rules) {
        if rule.id.is_empty() {
            rule.id = format!("{digest:.16}-{number}");
        }
        if !ids.insert(rule.id.clone()) {
            let message = "Two replication rules have the same ID.";
            return Err(S3Error::invalid_argument("ID", &rule.id, message));
        }
        if !priorities.insert(rule.priority) {
            return Err(S3Error::invalid_request(format!(
                "Two replication rules have priority {}. Give each rule its own.",
                rule.priority
            )));
        }
    }
    Ok(rules)
}

fn parse_rule(element: &Element, role: &str) -> Result<ReplicationRule, S3Error> {
    let basic = [
        "ID",
        "Status",
        "Priority",
        "Filter",
        "Prefix",
        "Destination",
    ];
    let options = [DELETE_MARKERS, DELETES, EXISTING_OBJECTS, CRITERIA];
    element.allow_only(&[basic.as_slice(), &options].concat())?;
    let mut rule = ReplicationRule {
        id: text_of(element, "ID")?.to_owned(),
        enabled: parse_status(element)?.ok_or_else(|| element.invalid("needs Status"))?,
        priority: match text_of(element, "Priority")?.trim() {
            "" => 0,
            text => text.parse().map_err(|_| {
                let message = "The priority must be a number that is not negative.";
                S3Error::invalid_argument("Priority", text, message)
            })?,
        },
        prefix: text_of(element, "Prefix")?.to_owned(),
        // As in AWS, a rule of the first schema, which had no filter, replicates delete markers.
        delete_markers: parse_option(element, DELETE_MARKERS)?
            .unwrap_or(element.child("Prefix")?.is_some()),
        deletes: parse_option(element, DELETES)?.unwrap_or(false),
        existing_objects: parse_option(element, EXISTING_OBJECTS)?.unwrap_or(false),
        replica_modifications: true,
        ..ReplicationRule::default()
    };
    if let Some(criteria) = element.child(CRITERIA)? {
        reject_unsupported(criteria, &["SseKmsEncryptedObjects"])?;
        criteria.allow_only(&[REPLICA_MODIFICATIONS])?;
        rule.replica_modifications = parse_option(criteria, REPLICA_MODIFICATIONS)?.unwrap_or(true);
    }
    if let Some(filter) = element.child("Filter")? {
        add_conditions(filter, &mut rule)?;
    }
    parse_destination(element.required_child("Destination")?, role, &mut rule)?;
    validate_rule(&rule)?;
    Ok(rule)
}

fn validate_rule(rule: &ReplicationRule) -> Result<(), S3Error> {
    TagSet::new(rule.tags.clone(), TagTarget::Object)?;
    let problem = if rule.id.chars().count() > ID_CHARS_MAX {
        "The ID of a replication rule can have at most 255 characters."
    } else if rule.prefix.len() > PREFIX_LEN_MAX {
        "The prefix of a replication rule can have at most 1024 bytes."
    } else if rule.delete_markers && !rule.tags.is_empty() {
        "A rule with a tag filter cannot replicate delete markers, which have no tags. Disable \
         DeleteMarkerReplication, or remove the tags."
    } else {
        return Ok(());
    };
    Err(S3Error::invalid_request(problem))
}

/// Adds the prefix and tags of a `Filter` or `And` element to `rule`. MinIO's clients send empty
/// elements for the conditions that a rule lacks.
fn add_conditions(parent: &Element, rule: &mut ReplicationRule) -> Result<(), S3Error> {
    // A prefix without its element must not become a filter that matches everything.
    if parent.has_text() {
        return Err(ErrorCode::MalformedXML.into());
    }
    for child in &parent.children {
        match child.name.as_str() {
            "And" if parent.name == "Filter" => add_conditions(child, rule)?,
            "Prefix" if child.raw_text()?.is_empty() => {}
            "Prefix" if rule.prefix.is_empty() => child.raw_text()?.clone_into(&mut rule.prefix),
            "Tag" if !child.has_text() => {
                child.allow_only(&["Key", "Value"])?;
                let key = text_of(child, "Key")?;
                let value = text_of(child, "Value")?;
                if !key.is_empty() || !value.is_empty() {
                    rule.tags.push((key.to_owned(), value.to_owned()));
                }
            }
            _ => return Err(ErrorCode::MalformedXML.into()),
        }
    }
    Ok(())
}

fn parse_destination(
    element: &Element,
    role: &str,
    rule: &mut ReplicationRule,
) -> Result<(), S3Error> {
    let aws_only = [
        "AccessControlTranslation",
        "Account",
        "EncryptionConfiguration",
        "Metrics",
        "ReplicationTime",
    ];
    reject_unsupported(element, &aws_only)?;
    element.allow_only(&["Bucket", "StorageClass"])?;
    let bucket = element.required_child("Bucket")?.trimmed_text()?;
    // Older releases of MinIO have a single target, and keep its ARN in `Role`.
    let mut arns = [bucket, role].into_iter();
    let target = arns.find(|arn| arn.starts_with(TARGET_ARN_PREFIX));
    rule.target = target.map(str::to_owned).ok_or_else(|| {
        let message = "The destination must be the ARN of a remote target. `sarsen replicate add` \
                       creates the target together with the rule.";
        S3Error::invalid_argument("Bucket", bucket, message)
    })?;
    let class = text_of(element, "StorageClass")?.trim();
    let is_name = |byte: u8| byte.is_ascii_uppercase() || byte == b'_';
    if class.len() > STORAGE_CLASS_LEN_MAX || !class.bytes().all(is_name) {
        return Err(ErrorCode::InvalidStorageClass.into());
    }
    rule.storage_class = (!class.is_empty()).then(|| class.to_owned());
    Ok(())
}

fn reject_unsupported(parent: &Element, names: &[&str]) -> Result<(), S3Error> {
    let mut children = parent.children.iter().map(|child| child.name.as_str());
    children
        .find(|name| names.contains(name))
        .map_or(Ok(()), |name| {
            let feature = format!("{name} in a replication rule");
            Err(S3Error::not_implemented(&feature))
        })
}

/// Returns the text of a child, or `""` if there is none.
fn text_of<'a>(parent: &'a Element, name: &str) -> Result<&'a str, S3Error> {
    parent.child(name)?.map_or(Ok(""), Element::raw_text)
}

fn parse_option(parent: &Element, name: &str) -> Result<Option<bool>, S3Error> {
    match parent.child(name)? {
        None => Ok(None),
        Some(option) if option.has_text() => Err(ErrorCode::MalformedXML.into()),
        Some(option) => option.allow_only(&["Status"]).and(parse_status(option)),
    }
}

fn parse_status(parent: &Element) -> Result<Option<bool>, S3Error> {
    match text_of(parent, "Status")?.trim() {
        "" => Ok(None),
        "Enabled" => Ok(Some(true)),
        "Disabled" => Ok(Some(false)),
        _ => Err(parent.invalid("needs a Status of Enabled or Disabled")),
    }
}

/// Serializes the `GetBucketReplication` response.
pub fn replication_configuration<'a>(
    rules: impl IntoIterator<Item = &'a ReplicationRule>,
) -> String {
    let mut document = Document::new("ReplicationConfiguration");
    for rule in rules {
        document.element("Rule", |xml| write_rule(xml, rule));
    }
    document.text("Role", "");
    document.finish()
}

fn write_rule(document: &mut Document, rule: &ReplicationRule) {
    let status = |xml: &mut Document, is_on| {
        xml.text("Status", if is_on { "Enabled" } else { "Disabled" });
    };
    document.text("ID", &rule.id);
    status(document, rule.enabled);
    document.unescaped_text("Priority", rule.priority);
    document.element(DELETE_MARKERS, |xml| status(xml, rule.delete_markers));
    document.element(DELETES, |xml| status(xml, rule.deletes));
    document.element("Destination", |xml| {
        xml.text("Bucket", &rule.target);
        xml.optional("StorageClass", rule.storage_class.as_deref());
    });
    let conditions = |xml: &mut Document| {
        let has_prefix = !rule.prefix.is_empty() || rule.tags.is_empty();
        xml.optional("Prefix", has_prefix.then_some(&rule.prefix));
        for (key, value) in &rule.tags {
            xml.element("Tag", |xml| {
                xml.text("Key", key);
                xml.text("Value", value);
            });
        }
    };
    match rule.tags.len() + usize::from(!rule.prefix.is_empty()) {
        ..2 => document.element("Filter", conditions),
        _ => document.element("Filter", |xml| xml.element("And", conditions)),
    }
    document.element(CRITERIA, |xml| {
        xml.element(REPLICA_MODIFICATIONS, |xml| {
            status(xml, rule.replica_modifications);
        });
    });
    document.element(EXISTING_OBJECTS, |xml| status(xml, rule.existing_objects));
}

#[cfg(test)]
mod tests {
    use super::*;

    const ARN: &str = "arn:minio:replication::1:copy";

    fn rule(content: &str) -> String {
        let destination = format!("<Destination><Bucket>{ARN}</Bucket></Destination>");
        format!("<Rule><Status>Enabled</Status>{destination}{content}</Rule>")
    }

    fn parse(rules: &str) -> Result<Vec<ReplicationRule>, ErrorCode> {
        let body = format!("<ReplicationConfiguration>{rules}</ReplicationConfiguration>");
        parse_replication(body.as_bytes()).map_err(|error| error.code)
    }

    #[test]
    fn filters_survive_a_round_trip() {
        let tag = "<Tag><Key>a</Key><Value>b</Value></Tag>";
        for (filter, prefix, tags) in [
            ("<Prefix></Prefix><And></And><Tag></Tag>", "", 0),
            ("<Prefix>p</Prefix>", "p", 0),
            (tag, "", 1),
            (
                &format!("<Prefix/><And><Prefix>p</Prefix>{tag}</And>"),
                "p",
                1,
            ),
        ] {
            let rules = parse(&rule(&format!("<Filter>{filter}</Filter>"))).unwrap();
            assert_eq!((&*rules[0].prefix, rules[0].tags.len()), (prefix, tags));
            let written = replication_configuration(&rules);
            assert_eq!(parse_replication(written.as_bytes()), Ok(rules));
        }
    }

    #[test]
    fn invalid_and_unsupported_rules_are_rejected() {
        let tagged_markers = "<Filter><Tag><Key>a</Key></Tag></Filter>\
            <DeleteMarkerReplication><Status>Enabled</Status></DeleteMarkerReplication>";
        let kms = "<SourceSelectionCriteria><SseKmsEncryptedObjects/></SourceSelectionCriteria>";
        let foreign_arn = rule("").replace(ARN, "arn:aws:s3:::copy");
        for (rules, code) in [
            (String::new(), ErrorCode::InvalidRequest),
            (rule("").repeat(2), ErrorCode::InvalidRequest),
            (rule("<ID>a</ID>").repeat(2), ErrorCode::InvalidArgument),
            (rule("<Priority>-1</Priority>"), ErrorCode::InvalidArgument),
            (rule("<Filter>logs/</Filter>"), ErrorCode::MalformedXML),
            (rule("<Unknown/>"), ErrorCode::MalformedXML),
            (rule(tagged_markers), ErrorCode::InvalidRequest),
            (rule(kms), ErrorCode::NotImplemented),
            (foreign_arn, ErrorCode::InvalidArgument),
        ] {
            assert_eq!(parse(&rules), Err(code), "{rules}");
        }
    }
}
