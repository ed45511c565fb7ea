//! The response headers that announce when a lifecycle rule takes effect.

use cluster_state::Bucket;
use lifecycle::Tag;
use types::{ObjectKey, Timestamp};

use crate::handler::S3Handler;
use crate::response::S3Response;

/// Returns the value of `x-amz-expiration` for a current version, if a rule applies to it.
pub(crate) fn expiration_of(
    handler: &S3Handler,
    bucket: &Bucket,
    key: &ObjectKey,
    size: u64,
    tags: &[Tag],
    modified: Timestamp,
) -> Option<String> {
    let rules = bucket.lifecycle.as_ref()?;
    let day = handler.store.expirer().day();
    let deadline = rules.expiry(key.as_str(), size, tags, modified, day)?;
    Some(s3_types::expiration_header(deadline))
}

/// Adds the result of [`expiration_of`].
pub(crate) fn with_expiration(response: S3Response, expiration: Option<String>) -> S3Response {
    match expiration {
        Some(value) => response.with_header_str("x-amz-expiration", &value),
        None => response,
    }
}

/// Adds `x-amz-abort-date` and `x-amz-abort-rule-id`, if a rule applies to a multipart upload.
pub(crate) fn with_abort_date(
    response: S3Response,
    handler: &S3Handler,
    bucket: &Bucket,
    key: &ObjectKey,
    initiated: Timestamp,
) -> S3Response {
    let rules = bucket.lifecycle.as_ref();
    let day = handler.store.expirer().day();
    let Some(deadline) =
        rules.and_then(|rules| rules.upload_deadline(key.as_str(), initiated, day))
    else {
        return response;
    };
    let id = s3_types::rule_id_header(deadline.rule);
    response
        .with_header_str("x-amz-abort-date", &s3_types::http_date(deadline.at))
        .with_header_str("x-amz-abort-rule-id", &id)
}
