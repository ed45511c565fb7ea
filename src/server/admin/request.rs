//! Reads and parses the bodies and parameters of admin and STS requests.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use iam::IncomingBody;
use s3_types::{ErrorCode, S3Error};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::timeout;
use types::BucketName;

/// Timeout for receiving a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// Reads a whole body of at most `len_max` bytes within `BODY_TIMEOUT`.
pub(crate) async fn read_body(incoming: IncomingBody, len_max: usize) -> Result<Bytes, S3Error> {
    let read = timeout(BODY_TIMEOUT, Limited::new(incoming, len_max).collect()).await;
    let read = read.map_err(|_| ErrorCode::RequestTimeout)?;
    let body = read.map_err(|error| {
        if error.is::<LengthLimitError>() {
            S3Error::too_large(ErrorCode::XMinioAdminConfigTooLarge, len_max as u64)
        } else {
            S3Error::from(ErrorCode::IncompleteBody)
        }
    })?;
    Ok(body.to_bytes())
}

/// Parses a JSON body. A field that is `null` counts as absent, and a repeated one is an error.
pub(crate) fn from_json<T: DeserializeOwned>(document: &[u8]) -> Result<T, S3Error> {
    let parsed = auth::parse_unambiguous_json(document).and_then(|mut value| {
        remove_null_fields(&mut value);
        serde_json::from_value(value)
    });
    // The parser's message is dropped because it may quote a secret.
    parsed.map_err(|_| ErrorCode::XMinioAdminConfigBadJSON.into())
}

/// Policy documents are left to their own parser: dropping a condition would widen them.
fn remove_null_fields(value: &mut Value) {
    let is_statement = |name: &String| name.eq_ignore_ascii_case("Statement");
    match value {
        Value::Array(items) => items.iter_mut().for_each(remove_null_fields),
        Value::Object(fields) if !fields.keys().any(is_statement) => {
            fields.retain(|_, field| !field.is_null());
            fields.values_mut().for_each(remove_null_fields);
        }
        _ => {}
    }
}

/// Splits a comma-separated list of names.
pub(crate) fn split_names(text: &str) -> BTreeSet<String> {
    let names = text.split(',').map(str::trim);
    let names = names.filter(|name| !name.is_empty());
    names.map(str::to_owned).collect()
}

pub(crate) fn parse_bucket(name: &str) -> Result<BucketName, S3Error> {
    BucketName::parse(name).map_err(|_| ErrorCode::InvalidBucketName.into())
}

/// Returns the error for an invalid parameter or field.
pub fn invalid_argument(message: impl Into<String>) -> S3Error {
    S3Error::new(ErrorCode::XMinioAdminInvalidArgument, message.into())
}
