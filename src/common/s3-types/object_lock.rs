//! The headers and XML documents of object lock.

use http::HeaderMap;
use types::{
    DefaultRetention, ObjectLock, ObjectLockConfig, Retention, RetentionMode, RetentionPeriod,
};

use crate::error::{ErrorCode, S3Error};
use crate::header_value::{header_text, non_empty_header};
use crate::time::{iso8601, parse_iso8601};
use crate::xml::{Document, Element};

pub(crate) const MODE: &str = "x-amz-object-lock-mode";
const RETAIN_UNTIL: &str = "x-amz-object-lock-retain-until-date";
pub(crate) const LEGAL_HOLD: &str = "x-amz-object-lock-legal-hold";
/// The headers that lock a new version.
pub(crate) const LOCK_HEADERS: [&str; 3] = [MODE, RETAIN_UNTIL, LEGAL_HOLD];
pub(crate) const BUCKET_LOCK_ENABLED: &str = "x-amz-bucket-object-lock-enabled";
pub(crate) const BYPASS_GOVERNANCE: &str = "x-amz-bypass-governance-retention";

/// Maximum size of a document, in bytes.
const BODY_MAX: usize = 64 << 10;

/// Returns the name of a legal hold status in headers and XML.
pub fn legal_hold_name(is_on: bool) -> &'static str {
    if is_on { "ON" } else { "OFF" }
}

fn parse_legal_hold_name(name: &str) -> Option<bool> {
    [true, false]
        .into_iter()
        .find(|is_on| legal_hold_name(*is_on) == name)
}

/// Parses the lock that a request specifies for a new version.
pub(crate) fn lock_from_headers(headers: &HeaderMap) -> Result<ObjectLock, S3Error> {
    let mode = parse_header(
        headers,
        MODE,
        "GOVERNANCE or COMPLIANCE",
        RetentionMode::parse,
    )?;
    let until = parse_header(headers, RETAIN_UNTIL, "an ISO 8601 date", parse_iso8601)?;
    if mode.is_some() != until.is_some() {
        let missing = if mode.is_some() { RETAIN_UNTIL } else { MODE };
        let message = format!("{RETAIN_UNTIL} and {MODE} must both be supplied");
        return Err(S3Error::invalid_argument(missing, "", message));
    }
    Ok(ObjectLock {
        retention: mode
            .zip(until)
            .map(|(mode, until)| Retention { mode, until }),
        legal_hold: parse_header(headers, LEGAL_HOLD, "ON or OFF", parse_legal_hold_name)?,
    })
}

/// Parses a header whose value is `true` or `false`. A missing one is `false`.
pub(crate) fn flag_header(headers: &HeaderMap, name: &str) -> Result<bool, S3Error> {
    if non_empty_header(headers, name)?.is_none() {
        return Ok(false);
    }
    let parse = |text: &str| text.to_ascii_lowercase().parse::<bool>().ok();
    Ok(parse_header(headers, name, "true or false", parse)? == Some(true))
}

/// Parses a header in any case. An empty value is invalid, because the client intended a lock.
pub(crate) fn parse_header<T>(
    headers: &HeaderMap,
    name: &str,
    expected: &str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>, S3Error> {
    let Some(text) = header_text(headers, name)? else {
        return Ok(None);
    };
    let invalid = || S3Error::invalid_argument(name, &text, format!("{name} must be {expected}"));
    parse(&text.to_ascii_uppercase())
        .map(Some)
        .ok_or_else(invalid)
}

/// Returns the response headers that report a retention.
pub fn retention_headers(retention: Retention) -> [(&'static str, String); 2] {
    [
        (MODE, retention.mode.as_str().to_owned()),
        (RETAIN_UNTIL, iso8601(retention.until)),
    ]
}

/// Returns the response header that reports a legal hold.
pub fn legal_hold_headers(is_on: bool) -> [(&'static str, String); 1] {
    [(LEGAL_HOLD, legal_hold_name(is_on).to_owned())]
}

/// Checks the names of an element's children. Event holds are valid in S3, but not implemented.
fn allow_only(element: &Element, names: &[&str]) -> Result<(), S3Error> {
    let mut children = element.children.iter();
    if children.any(|child| child.name.contains("EventHold")) {
        return Err(S3Error::not_implemented("An event hold"));
    }
    element.allow_only(names)
}

/// Parses the text of a required child.
fn parse_child<T>(
    element: &Element,
    name: &str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<T, S3Error> {
    let text = element.required_child(name)?.trimmed_text()?;
    parse(text).ok_or_else(|| ErrorCode::MalformedXML.into())
}

/// Parses the body of `PutObjectLockConfiguration`.
///
/// # Errors
///
/// - `MalformedXML` unless it enables object lock, and any rule has a mode and exactly one period.
/// - `InvalidArgument` if the period is not positive or exceeds 100 years.
pub fn parse_object_lock(body: &[u8]) -> Result<ObjectLockConfig, S3Error> {
    let root = Element::parse(body, "ObjectLockConfiguration", BODY_MAX)?;
    root.allow_only(&["ObjectLockEnabled", "Rule"])?;
    parse_child(&root, "ObjectLockEnabled", |text| {
        (text == "Enabled").then_some(())
    })?;
    let default_retention = root.child("Rule")?.map(parse_rule).transpose()?;
    Ok(ObjectLockConfig { default_retention })
}

fn parse_rule(rule: &Element) -> Result<DefaultRetention, S3Error> {
    rule.allow_only(&["DefaultRetention"])?;
    let default = rule.required_child("DefaultRetention")?;
    allow_only(default, &["Mode", "Days", "Years"])?;
    let mode = parse_child(default, "Mode", RetentionMode::parse)?;
    let (name, unit): (_, fn(u16) -> RetentionPeriod) =
        match (default.child("Days")?, default.child("Years")?) {
            (Some(_), None) => ("Days", RetentionPeriod::Days),
            (None, Some(_)) => ("Years", RetentionPeriod::Years),
            _ => return Err(ErrorCode::MalformedXML.into()),
        };
    let count = parse_child(default, name, |text| text.parse::<i64>().ok())?;
    let period = u16::try_from(count).ok().map(unit);
    let period = period.filter(|period| period.is_valid()).ok_or_else(|| {
        let message = "The default retention period must be between 1 day and 100 years.";
        S3Error::invalid_argument(name, &count.to_string(), message)
    })?;
    Ok(DefaultRetention { mode, period })
}

/// Serializes a bucket's object lock configuration.
pub fn object_lock_configuration(config: ObjectLockConfig) -> String {
    let mut document = Document::new("ObjectLockConfiguration");
    document.text("ObjectLockEnabled", "Enabled");
    if let Some(default) = config.default_retention {
        document.element("Rule", |xml| {
            xml.element("DefaultRetention", |xml| {
                xml.text("Mode", default.mode.as_str());
                match default.period {
                    RetentionPeriod::Days(days) => xml.unescaped_text("Days", days),
                    RetentionPeriod::Years(years) => xml.unescaped_text("Years", years),
                }
            });
        });
    }
    document.finish()
}

/// Parses the body of `PutObjectRetention`. An empty element removes the retention.
///
/// # Errors
///
/// `MalformedXML` unless the mode and the date are both valid or both missing.
pub fn parse_retention(body: &[u8]) -> Result<Option<Retention>, S3Error> {
    // Some SDKs name the root after the type in the S3 API Reference.
    let root = Element::parse_any(body, &["Retention", "ObjectLockRetention"], BODY_MAX)?;
    allow_only(&root, &["Mode", "RetainUntilDate"])?;
    if root.trimmed_text().is_ok_and(str::is_empty) {
        return Ok(None);
    }
    Ok(Some(Retention {
        mode: parse_child(&root, "Mode", RetentionMode::parse)?,
        until: parse_child(&root, "RetainUntilDate", parse_iso8601)?,
    }))
}

/// Serializes a version's retention, or the request that removes it.
pub fn retention(retention: Option<Retention>) -> String {
    let mut document = Document::new("Retention");
    if let Some(retention) = retention {
        document.text("Mode", retention.mode.as_str());
        document.time("RetainUntilDate", retention.until);
    }
    document.finish()
}

/// Parses the body of `PutObjectLegalHold`, and returns whether it places a hold.
///
/// # Errors
///
/// `MalformedXML` unless the status is `ON` or `OFF`.
pub fn parse_legal_hold(body: &[u8]) -> Result<bool, S3Error> {
    let root = Element::parse_any(body, &["LegalHold", "ObjectLockLegalHold"], BODY_MAX)?;
    root.allow_only(&["Status"])?;
    parse_child(&root, "Status", parse_legal_hold_name)
}

/// Serializes a version's legal hold.
pub fn legal_hold(is_on: bool) -> String {
    let mut document = Document::new("LegalHold");
    document.text("Status", legal_hold_name(is_on));
    document.finish()
}
