//! Lifecycle configurations (S3 API Reference, `PutBucketLifecycleConfiguration`).
//!
//! Validation accepts what either AWS or MinIO accepts.

use std::collections::BTreeSet;
use std::str::FromStr;

use lifecycle::{Deadline, Expiration, Filter, NoncurrentExpiration, Rule, Rules, Tag};
use md5::{Digest, Md5};
use types::Timestamp;

use crate::error::{ErrorCode, S3Error};
use crate::percent::encode_into;
use crate::tags::{TagSet, TagTarget};
use crate::time::{http_date, parse_iso8601};
use crate::xml::read::Element;
use crate::xml::write::Document;

/// Maximum body size. Even with every character escaped, the rules fit into one Raft message.
const BODY_MAX: usize = 448 << 10;
const RULES_MAX: usize = 1000;
const ID_CHARS_MAX: usize = 255;
const PREFIX_LEN_MAX: usize = 1024;
const DAY_MS: u64 = 86_400_000;
const WHOLE_BUCKET_WARNING: &str = "deletes from the whole bucket, because an empty Tag and an \
                                    ObjectSizeLessThan of 0 count as absent";

const LARGER_THAN: &str = "ObjectSizeGreaterThan";
const SMALLER_THAN: &str = "ObjectSizeLessThan";
const ABORT_UPLOAD: &str = "AbortIncompleteMultipartUpload";
const NONCURRENT: &str = "NoncurrentVersionExpiration";
const DELETE_MARKER: &str = "ExpiredObjectDeleteMarker";
const NEWER_VERSIONS: &str = "NewerNoncurrentVersions";
// Extensions of MinIO.
const PURGE_DELETED: &str = "DelMarkerExpiration";
const NEWER_VERSIONS_ALIAS: &str = "MaxNoncurrentVersions";
const ALL_VERSIONS: &str = "ExpiredObjectAllVersions";

/// Parses and validates the body of `PutBucketLifecycleConfiguration`.
///
/// # Errors
///
/// - `MalformedXML` if the document violates the schema.
/// - `InvalidArgument`, `InvalidRequest` or `InvalidTag` for an invalid value or combination.
/// - `NotImplemented` for transitions.
pub fn parse_lifecycle(body: &[u8]) -> Result<Rules, S3Error> {
    parse_lifecycle_with_warning(body).map(|(rules, _)| rules)
}

/// Like [`parse_lifecycle`], but also describes a rule that may not do what its author intended.
///
/// # Errors
///
/// The same as [`parse_lifecycle`].
pub fn parse_lifecycle_with_warning(body: &[u8]) -> Result<(Rules, Option<String>), S3Error> {
    let roots = ["LifecycleConfiguration", "BucketLifecycleConfiguration"];
    let root = Element::parse_any(body, &roots, BODY_MAX)?;
    // MinIO's exports contain the time of the last change.
    root.allow_only(&["Rule", "ExpiryUpdatedAt"])?;
    let elements = || root.children.iter().filter(|child| child.name == "Rule");
    let mut rules = elements().map(parse_rule).collect::<Result<Vec<_>, _>>()?;
    if rules.is_empty() {
        return Err(root.invalid("needs a Rule"));
    }
    if rules.len() > RULES_MAX {
        let message = format!("A lifecycle configuration can have at most {RULES_MAX} rules.");
        return Err(S3Error::invalid_request(message));
    }
    let digest = hex::encode(Md5::digest(body));
    let mut ids = BTreeSet::new();
    for (number, rule) in (1..).zip(&mut rules) {
        if rule.id.is_empty() {
            rule.id = format!("{digest:.16}-{number}");
        }
        if !ids.insert(rule.id.clone()) {
            let message = "Rule ID must be unique. Found same ID for more than one rule";
            return Err(S3Error::invalid_argument("ID", &rule.id, message));
        }
    }
    // Clients append new rules, so the last warning is the most relevant. Data loss comes first.
    let mut newest_first = rules.iter().rev();
    let warning = newest_first
        .clone()
        .zip(elements().rev())
        .find(|(rule, element)| expires_whole_bucket(rule) && has_dropped_condition(element))
        .map(|(rule, _)| (rule, WHOLE_BUCKET_WARNING))
        .or_else(|| newest_first.find_map(|rule| Some((rule, rule.warning()?))))
        .map(|(rule, text)| format!("Lifecycle rule `{}` {text}.", rule_id_header(rule)));
    Ok((rules.into(), warning))
}

/// Returns whether a rule deletes versions, and its filter excludes none that has data.
fn expires_whole_bucket(rule: &Rule) -> bool {
    let filter = &rule.filter;
    rule.expires_versions()
        && filter.key_prefix().is_empty()
        && filter.tags.is_empty()
        && filter.smaller_than.is_none()
        && matches!(filter.larger_than, None | Some(0))
}

/// Returns whether an element contains a condition that the parser treats as absent.
fn has_dropped_condition(element: &Element) -> bool {
    match element.name.as_str() {
        "Tag" | SMALLER_THAN => is_unset(element),
        _ => element.children.iter().any(has_dropped_condition),
    }
}

fn parse_rule(element: &Element) -> Result<Rule, S3Error> {
    for child in &element.children {
        match child.name.as_str() {
            "Transition" | "NoncurrentVersionTransition" => {
                let message = "Lifecycle transitions are not implemented, because there are no \
                               storage tiers. Remove the transition from the rule.";
                return Err(S3Error::new(ErrorCode::NotImplemented, message));
            }
            "ID" | "Status" | "Filter" | "Prefix" | "Expiration" | NONCURRENT | ABORT_UPLOAD
            | PURGE_DELETED => {}
            other => return Err(element.invalid(&format!("cannot have {other:.64}"))),
        }
    }
    let legacy = parse_conditions(element)?;
    let filter = element.child("Filter")?.map(parse_filter).transpose()?;
    let has_legacy_prefix = filter.is_none();
    let filter = match filter {
        None => legacy,
        Some(filter) if legacy.key_prefix().is_empty() => filter,
        Some(filter) if filter.prefix.is_none() => Filter {
            prefix: legacy.prefix,
            ..filter
        },
        Some(_) => return Err(element.invalid("has a Prefix and a Filter with one; remove either")),
    };
    let id = element.child("ID")?.map(Element::raw_text).transpose()?;
    let expiration = element.child("Expiration")?;
    let expires_all_versions =
        expiration.map_or(Ok(false), |action| action.child_flag(ALL_VERSIONS))?;
    let noncurrent = element.child(NONCURRENT)?.map(parse_noncurrent);
    let purge = element.child(PURGE_DELETED)?;
    let mut rule = Rule {
        id: id.unwrap_or_default().to_owned(),
        enabled: match element.required_child("Status")?.trimmed_text()? {
            "Enabled" => true,
            "Disabled" => false,
            _ => return Err(element.invalid("needs a Status of Enabled or Disabled")),
        },
        filter,
        has_legacy_prefix,
        expiration: expiration.map(parse_expiration).transpose()?,
        noncurrent: noncurrent.transpose()?,
        expires_all_versions,
        purge_deleted_days: purge.map(|action| parse_days(action, "Days")).transpose()?,
        ..Rule::default()
    };
    // Beside another action, MinIO accepts this one without a number of days.
    let abort = element.child(ABORT_UPLOAD)?;
    if let Some(abort) = abort.filter(|abort| !(rule.expires_versions() && is_unset(abort))) {
        rule.abort_upload_days = Some(parse_days(abort, "DaysAfterInitiation")?);
    }
    validate_rule(&rule)?;
    Ok(rule)
}

/// Returns whether an element has only the zero values that Go clients send for an absent one.
fn is_unset(element: &Element) -> bool {
    match element.name.as_str() {
        LARGER_THAN
        | SMALLER_THAN
        | NEWER_VERSIONS
        | NEWER_VERSIONS_ALIAS
        | "DaysAfterInitiation" => {
            matches!(element.trimmed_text(), Ok("" | "0"))
        }
        "Key" | "Value" => element.raw_text() == Ok(""),
        "And" | "Tag" | ABORT_UPLOAD => {
            !element.has_text() && element.children.iter().all(is_unset)
        }
        _ => false,
    }
}

/// Checks that a bucket with object lock may have these rules.
///
/// # Errors
///
/// `InvalidArgument` if a rule removes all versions of a key, as in MinIO.
pub fn check_lifecycle_for_lock(rules: &Rules) -> Result<(), S3Error> {
    if rules
        .iter()
        .any(|rule| rule.expires_all_versions || rule.purge_deleted_days.is_some())
    {
        let message = format!(
            "{ALL_VERSIONS} and {PURGE_DELETED} cannot be used on a bucket with object lock. Use \
             {NONCURRENT} instead."
        );
        return Err(S3Error::new(ErrorCode::InvalidArgument, message));
    }
    Ok(())
}

fn validate_rule(rule: &Rule) -> Result<(), S3Error> {
    let invalid = |message: &str| Err(S3Error::invalid_request(message.to_owned()));
    let filter = &rule.filter;
    if rule.id.chars().count() > ID_CHARS_MAX {
        let message = "ID length should not exceed allowed limit of 255";
        return Err(S3Error::invalid_argument("ID", &rule.id, message));
    }
    if !rule.expires_versions() && rule.abort_upload_days.is_none() {
        return invalid("At least one action needs to be specified in a rule");
    }
    if filter.key_prefix().len() > PREFIX_LEN_MAX {
        return invalid("The maximum size of a prefix is 1024");
    }
    if !rule.expires_versions() && rule.effective_abort_days().is_none() {
        let condition = if filter.tags.is_empty() {
            "Object Size"
        } else {
            "Tags"
        };
        return invalid(&format!(
            "{ABORT_UPLOAD} cannot be specified with {condition}."
        ));
    }
    let has_days = matches!(rule.expiration, Some(Expiration::Days(_)));
    let problem = if rule.expires_all_versions && !has_days {
        format!("{ALL_VERSIONS} must be specified with Days.")
    } else if rule.purge_deleted_days.is_some() && !filter.tags.is_empty() {
        format!("{PURGE_DELETED} cannot be specified with Tags.")
    } else {
        return Ok(());
    };
    Err(S3Error::new(ErrorCode::InvalidArgument, problem))
}

fn parse_filter(filter: &Element) -> Result<Filter, S3Error> {
    let count_set = |parent: &Element| {
        parent
            .children
            .iter()
            .filter(|child| !is_unset(child))
            .count()
    };
    let names = ["And", "Prefix", "Tag", LARGER_THAN, SMALLER_THAN];
    filter.allow_only(&names)?;
    // A prefix without its element must not become a filter that matches everything.
    if count_set(filter) > 1 || filter.has_text() {
        return Err(filter.invalid("must have one condition, or several inside And"));
    }
    let and = filter.child("And")?;
    let Some(and) =
        and.filter(|and| !is_unset(and) || count_set(filter) == 0 && !and.children.is_empty())
    else {
        return parse_conditions(filter);
    };
    and.allow_only(&names[1..])?;
    // MinIO rejects these zero values too. Dropping them would widen the rule.
    let is_ambiguous = |child: &Element| {
        is_unset(child)
            && (child.name == "Tag" || child.name == SMALLER_THAN && count_set(and) == 1)
    };
    if and.has_text() || and.children.iter().any(is_ambiguous) {
        return Err(and.invalid("has text, an empty Tag or an ObjectSizeLessThan of 0; remove it"));
    }
    parse_conditions(and)
}

fn parse_conditions(parent: &Element) -> Result<Filter, S3Error> {
    let mut tags: Vec<Tag> = Vec::new();
    let mut keys = BTreeSet::new();
    for tag in parent
        .children
        .iter()
        .filter(|child| child.name == "Tag" && !is_unset(child))
    {
        tag.allow_only(&["Key", "Value"])?;
        let key = tag.required_child("Key")?.raw_text()?;
        if !keys.insert(key) {
            return Err(S3Error::invalid_request(
                "Duplicate Tag Keys are not allowed.",
            ));
        }
        let value = tag.child("Value")?.map(Element::raw_text).transpose()?;
        tags.push((key.to_owned(), value.unwrap_or_default().to_owned()));
    }
    let size = |name: &'static str| match parse_child::<i64>(parent, name)? {
        Some(..0) => {
            let message = format!("'{name}' must be at least 0.");
            Err(S3Error::new(ErrorCode::InvalidArgument, message))
        }
        size => Ok(size.map(i64::unsigned_abs)),
    };
    let prefix = parent.child("Prefix")?.map(Element::raw_text).transpose()?;
    Ok(Filter {
        prefix: prefix.map(str::to_owned),
        tags: TagSet::new(tags, TagTarget::Object)?.pairs().to_vec(),
        larger_than: size(LARGER_THAN)?,
        smaller_than: size(SMALLER_THAN)?.filter(|bound| *bound > 0),
    })
}

fn parse_expiration(element: &Element) -> Result<Expiration, S3Error> {
    element.allow_only(&["Days", "Date", DELETE_MARKER, ALL_VERSIONS])?;
    let date = element.child("Date")?.map(parse_date).transpose()?;
    match (
        parse_count(element, "Days")?,
        date,
        parse_child(element, DELETE_MARKER)?,
    ) {
        (Some(days), None, None | Some(false)) => Ok(Expiration::Days(days)),
        (None, Some(date), None | Some(false)) => Ok(Expiration::Date(date)),
        (None, None, Some(is_enabled)) => Ok(Expiration::DeleteMarker(is_enabled)),
        _ => Err(element.invalid("needs exactly one of Days, Date and ExpiredObjectDeleteMarker")),
    }
}

fn parse_date(element: &Element) -> Result<u64, S3Error> {
    let text = element.trimmed_text()?;
    let date = parse_iso8601(text)
        .ok_or_else(|| element.invalid("must be a time such as 2040-01-31T00:00:00Z"))?;
    if !date.as_millis().is_multiple_of(DAY_MS) {
        let message = "'Date' must be at midnight GMT";
        return Err(S3Error::invalid_argument("Date", text, message));
    }
    Ok(date.as_millis())
}

/// S3 requires `NoncurrentDays`, but `mc ilm rule add --noncurrent-expire-newer` omits it.
fn parse_noncurrent(element: &Element) -> Result<NoncurrentExpiration, S3Error> {
    element.allow_only(&["NoncurrentDays", NEWER_VERSIONS, NEWER_VERSIONS_ALIAS])?;
    let days = parse_count(element, "NoncurrentDays")?;
    let count = |name: &'static str| match element.child(name)? {
        Some(child) if is_unset(child) => Ok(None),
        _ => parse_count(element, name),
    };
    match count(NEWER_VERSIONS)?.max(count(NEWER_VERSIONS_ALIAS)?) {
        None if days.is_none() => {
            Err(element.invalid("needs NoncurrentDays or NewerNoncurrentVersions"))
        }
        keep => Ok(NoncurrentExpiration { days, keep }),
    }
}

/// Parses an action whose only child is a number of days.
fn parse_days(action: &Element, name: &'static str) -> Result<u32, S3Error> {
    action.allow_only(&[name])?;
    parse_count(action, name)?.ok_or_else(|| action.invalid(&format!("needs {name}")))
}

/// Parses an optional child that must be a positive 32-bit integer.
fn parse_count(action: &Element, name: &'static str) -> Result<Option<u32>, S3Error> {
    match parse_child::<i32>(action, name)? {
        Some(count @ ..=0) => Err(S3Error::invalid_argument(
            name,
            &count.to_string(),
            format!(
                "'{name}' for {} action must be a positive integer",
                action.name
            ),
        )),
        count => Ok(count.map(i32::unsigned_abs)),
    }
}

fn parse_child<T: FromStr>(parent: &Element, name: &str) -> Result<Option<T>, S3Error> {
    let Some(child) = parent.child(name)? else {
        return Ok(None);
    };
    let value = if is_unset(child) {
        "0"
    } else {
        child.trimmed_text()?
    };
    let value = value.to_ascii_lowercase().parse();
    value
        .map(Some)
        .map_err(|_| child.invalid("has the wrong type, or is out of range"))
}

/// Serializes the `GetBucketLifecycleConfiguration` response.
pub fn lifecycle_configuration(rules: &Rules) -> String {
    let mut document = Document::new("LifecycleConfiguration");
    for rule in rules.iter() {
        document.element("Rule", |xml| write_rule(xml, rule));
    }
    document.finish()
}

fn write_rule(document: &mut Document, rule: &Rule) {
    document.text("ID", &rule.id);
    if rule.has_legacy_prefix {
        write_conditions(document, &rule.filter);
    } else {
        document.element("Filter", |xml| write_filter(xml, &rule.filter));
    }
    document.text("Status", if rule.enabled { "Enabled" } else { "Disabled" });
    if let Some(expiration) = rule.expiration {
        document.element("Expiration", |xml| match expiration {
            Expiration::Days(days) => {
                xml.unescaped_text("Days", days);
                xml.optional(ALL_VERSIONS, rule.expires_all_versions.then_some("true"));
            }
            Expiration::Date(millis) => xml.time("Date", Timestamp::from_millis(millis)),
            Expiration::DeleteMarker(is_enabled) => xml.unescaped_text(DELETE_MARKER, is_enabled),
        });
    }
    if let Some(days) = rule.purge_deleted_days {
        document.element(PURGE_DELETED, |xml| xml.unescaped_text("Days", days));
    }
    if let Some(noncurrent) = rule.noncurrent {
        document.element(NONCURRENT, |xml| {
            write_number(xml, "NoncurrentDays", noncurrent.days);
            write_number(xml, NEWER_VERSIONS, noncurrent.keep);
        });
    }
    if let Some(days) = rule.abort_upload_days {
        document.element(ABORT_UPLOAD, |xml| {
            xml.unescaped_text("DaysAfterInitiation", days);
        });
    }
}

fn write_filter(document: &mut Document, filter: &Filter) {
    let bounds = filter.larger_than.iter().chain(&filter.smaller_than);
    match filter.prefix.iter().count() + filter.tags.len() + bounds.count() {
        0 | 1 => write_conditions(document, filter),
        _ => document.element("And", |xml| write_conditions(xml, filter)),
    }
}

fn write_conditions(document: &mut Document, filter: &Filter) {
    document.optional("Prefix", filter.prefix.as_deref());
    for (key, value) in &filter.tags {
        document.element("Tag", |xml| {
            xml.text("Key", key);
            xml.text("Value", value);
        });
    }
    write_number(document, LARGER_THAN, filter.larger_than);
    write_number(document, SMALLER_THAN, filter.smaller_than);
}

fn write_number(document: &mut Document, name: &str, number: Option<impl Into<u64>>) {
    if let Some(number) = number {
        document.unescaped_text(name, number.into());
    }
}

/// Returns the value of the `x-amz-expiration` header.
pub fn expiration_header(deadline: Deadline<'_>) -> String {
    let date = http_date(deadline.at);
    let id = rule_id_header(deadline.rule);
    format!("expiry-date=\"{date}\", rule-id=\"{id}\"")
}

/// Returns a rule's ID for a response header. Only quotes, and characters other than printable
/// ASCII, are percent-encoded.
pub fn rule_id_header(rule: &Rule) -> String {
    let mut encoded = String::new();
    for symbol in rule.id.chars() {
        if matches!(symbol, ' '..='~') && symbol != '"' {
            encoded.push(symbol);
        } else {
            encode_into(&mut encoded, &symbol.to_string());
        }
    }
    encoded
}
