//! The YAML of a `keyrotate` job (MinIO manual, "Batch Key Rotation").

use std::ops::Range;

use cluster_state::{Encryption, KeyRotateSpec};
use http::Uri;
use http_client::is_link_local_endpoint;
use s3_types::{ErrorCode, S3Error, parse_iso8601};
use serde::Deserialize;
use serde::de::IgnoredAny;
use settings::{REDACTED, may_hold_credentials};
use types::{Timestamp, parse_duration};

use super::yaml;
use crate::unsupported;

/// Maximum size of a definition in bytes. Definitions are stored in the cluster state.
const LEN_MAX: usize = 8 << 10;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Definition {
    keyrotate: Option<KeyRotate>,
    replicate: Option<IgnoredAny>,
    expire: Option<IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct KeyRotate {
    api_version: String,
    bucket: String,
    prefix: Option<String>,
    encryption: EncryptionSpec,
    flags: Option<Flags>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EncryptionSpec {
    r#type: String,
    key: Option<String>,
    context: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Flags {
    filter: Option<Filter>,
    notify: Option<Notify>,
    /// Ignored: a job is always retried until it completes or is cancelled.
    #[serde(rename = "retry")]
    _retry: Option<IgnoredAny>,
}

#[derive(Deserialize)]
struct Notify {
    endpoint: Option<String>,
    token: Option<String>,
}

impl Notify {
    /// Returns the endpoint if it is an HTTP(S) URL and not link-local.
    fn url(&self) -> Option<Uri> {
        let text = self
            .endpoint
            .as_ref()
            .filter(|text| !is_link_local_endpoint(text))?;
        let is_http = |url: &Uri| matches!(url.scheme_str(), Some("http" | "https"));
        text.parse().ok().filter(is_http)
    }
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Filter {
    newer_than: Option<String>,
    older_than: Option<String>,
    created_after: Option<String>,
    created_before: Option<String>,
    tags: Option<Vec<Pair>>,
    metadata: Option<Vec<Pair>>,
    #[serde(alias = "kmskeyid")]
    kmskey: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Pair {
    key: String,
    value: String,
}

/// Parses a job definition. Ages in filters are relative to `now`.
pub(super) fn parse(document: &[u8], now: Timestamp) -> Result<KeyRotateSpec, S3Error> {
    let text = str::from_utf8(document)
        .ok()
        .filter(|text| text.len() <= LEN_MAX);
    let text = text.ok_or_else(|| invalid_definition("it must be UTF-8 text of at most 8 KiB"))?;
    yaml::parse(text).map_err(|error| invalid_definition(&error.to_string()))?;
    let definition: Definition =
        serde_norway::from_str(text).map_err(|error| invalid_definition(&error.to_string()))?;
    if definition.replicate.or(definition.expire).is_some() {
        return Err(unsupported::feature_error(unsupported::BATCH_JOB_MESSAGE));
    }
    let job = definition.keyrotate.filter(|job| job.api_version == "v1");
    let job = job.ok_or_else(|| {
        invalid_definition("it must start with `keyrotate:` and `apiVersion: v1`")
    })?;
    let flags = job.flags.unwrap_or_default();
    let notify = flags
        .notify
        .filter(|notify| non_empty(notify.endpoint.clone()).is_some());
    if notify.is_some_and(|notify| notify.url().is_none()) {
        return Err(invalid_definition(
            "the notify endpoint must be a URL that is not link-local",
        ));
    }
    let encryption = match job.encryption.r#type.as_str() {
        "sse-s3" => Encryption::SseS3,
        "sse-kms" => Encryption::SseKms(master_key_name(job.encryption.key)),
        _ => {
            return Err(invalid_definition(
                "the encryption type must be sse-s3 or sse-kms",
            ));
        }
    };
    let context = non_empty(job.encryption.context);
    if context
        .as_deref()
        .is_some_and(|context| s3_types::check_context(context).is_err())
    {
        return Err(invalid_definition(
            "the context must be a base64-encoded JSON object of strings",
        ));
    }
    let filter = flags.filter.unwrap_or_default();
    let written_ms = parse_time_range(&filter, now)?;
    let header = |Pair { key, value }| {
        let key = key.to_ascii_lowercase();
        (
            key.strip_prefix("x-amz-meta-").unwrap_or(&key).to_owned(),
            value,
        )
    };
    let tags = filter.tags.into_iter().flatten();
    Ok(KeyRotateSpec {
        definition: text.to_owned(),
        bucket: job.bucket,
        prefix: job.prefix.unwrap_or_default(),
        encryption,
        context: context.unwrap_or_default(),
        written_ms,
        tags: tags.map(|Pair { key, value }| (key, value)).collect(),
        metadata: filter.metadata.into_iter().flatten().map(header).collect(),
        master: master_key_name(filter.kmskey),
    })
}

/// Returns the write times that `filter` selects, in Unix milliseconds.
fn parse_time_range(filter: &Filter, now: Timestamp) -> Result<Range<u64>, S3Error> {
    let ago = |text: &str| {
        let age_ms = u64::try_from(parse_duration(text)?.as_millis()).ok()?;
        Some(now.as_millis().saturating_sub(age_ms))
    };
    let date = |text: &str| {
        let at = parse_iso8601(text).or_else(|| parse_iso8601(&format!("{text}T00:00:00Z")));
        at.map(Timestamp::as_millis)
    };
    let newer_than = parse_time_bound(filter.newer_than.clone(), ago, 0)?;
    let after = parse_time_bound(filter.created_after.clone(), date, 0)?;
    let older_than = parse_time_bound(filter.older_than.clone(), ago, u64::MAX)?;
    let before = parse_time_bound(filter.created_before.clone(), date, u64::MAX)?;
    Ok(newer_than.max(after)..older_than.min(before))
}

fn parse_notify(text: &str) -> Option<Notify> {
    let definition: Definition = serde_norway::from_str(text).ok()?;
    definition.keyrotate?.flags?.notify
}

/// Returns the URL to notify when the job ends, and the `Authorization` value to send.
pub(super) fn notify_target(text: &str) -> Option<(Uri, Option<String>)> {
    let notify = parse_notify(text)?;
    Some((notify.url()?, non_empty(notify.token)))
}

/// Returns the definition with the credentials of its notification endpoint redacted.
pub(super) fn redact(text: &str) -> String {
    let mut secrets = Vec::new();
    if let Some(notify) = parse_notify(text) {
        if notify.token.is_some_and(|token| !token.is_empty()) {
            secrets.push("token");
        }
        if notify
            .endpoint
            .is_some_and(|endpoint| may_hold_credentials(&endpoint))
        {
            secrets.push("endpoint");
        }
    }
    if secrets.is_empty() {
        return text.to_owned();
    }
    // If a secret cannot be replaced, nothing is shown.
    hide_notify_fields(text, &secrets).unwrap_or_default()
}

fn hide_notify_fields(text: &str, fields: &[&str]) -> Option<String> {
    let mut definition = yaml::parse(text).ok()?;
    let notify = definition
        .get_mut("keyrotate")?
        .get_mut("flags")?
        .get_mut("notify")?;
    for field in fields {
        *notify.get_mut(*field)? = REDACTED.into();
    }
    serde_norway::to_string(&definition).ok()
}

fn parse_time_bound(
    text: Option<String>,
    read: impl Fn(&str) -> Option<u64>,
    default: u64,
) -> Result<u64, S3Error> {
    non_empty(text).map_or(Ok(default), |text| {
        read(&text).ok_or_else(|| {
            invalid_definition(&format!(
                "`{text}`: expected an age like 7d10h or a date like 2026-12-24"
            ))
        })
    })
}

fn master_key_name(name: Option<String>) -> Option<String> {
    non_empty(name).map(|name| s3_types::key_name(&name).to_owned())
}

fn non_empty(text: Option<String>) -> Option<String> {
    text.filter(|text| !text.is_empty())
}

fn invalid_definition(reason: &str) -> S3Error {
    let message = format!("Invalid job definition: {reason}.");
    S3Error::new(ErrorCode::XMinioAdminInvalidArgument, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 86_400_000;

    fn parse_with_flags(flags: &str) -> Result<KeyRotateSpec, ErrorCode> {
        let text = format!(
            "keyrotate: {{apiVersion: v1, bucket: b, encryption: {{type: sse-s3}}, flags: {{{flags}}}}}"
        );
        parse(text.as_bytes(), Timestamp::from_millis(10 * DAY_MS)).map_err(|error| error.code)
    }

    #[test]
    fn narrower_time_bound_applies() {
        let filter = "filter: {newerThan: 7d, createdAfter: 1970-01-02, olderThan: 24h, createdBefore: 1970-01-06}";
        assert_eq!(
            parse_with_flags(filter).unwrap().written_ms,
            3 * DAY_MS..5 * DAY_MS
        );
    }

    #[test]
    fn aliases_are_accepted_unless_they_expand_too_far() {
        let aliases = |count: usize| {
            let [a, b, c] = ["x,", "*a,", "*b,"].map(|item| item.repeat(count));
            parse_with_flags(&format!("retry: {{a: &a [{a}], b: &b [{b}], c: [{c}]}}")).err()
        };
        assert_eq!(aliases(5), None);
        assert_eq!(aliases(50), Some(ErrorCode::XMinioAdminInvalidArgument));
    }

    #[test]
    fn a_token_is_hidden_if_an_ignored_field_has_a_duplicate_key() {
        let text = "keyrotate: {apiVersion: v1, bucket: b, encryption: {type: sse-s3}, \
                    flags: {notify: {token: secret}, retry: {a: 1, a: 2}}}";
        assert!(!redact(text).contains("secret"));
        let with_query = "keyrotate: {apiVersion: v1, bucket: b, encryption: {type: sse-s3}, \
                          flags: {notify: {endpoint: 'http://h/?key=secret'}}}";
        assert!(!redact(with_query).contains("secret"));
    }

    #[test]
    fn rejects_unknown_or_invalid_flags() {
        for (flags, code) in [
            ("filter: {newer: 7d}", ErrorCode::XMinioAdminInvalidArgument),
            (
                "filter: {createdAfter: date}",
                ErrorCode::XMinioAdminInvalidArgument,
            ),
            (
                "notify: {endpoint: 'http://169.254.169.254'}",
                ErrorCode::XMinioAdminInvalidArgument,
            ),
        ] {
            assert_eq!(parse_with_flags(flags), Err(code), "{flags}");
        }
    }
}
