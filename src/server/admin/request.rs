//! Parses the JSON bodies of requests.

use s3_types::{ErrorCode, S3Error};
use serde::de::DeserializeOwned;
use serde_json::Value;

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
