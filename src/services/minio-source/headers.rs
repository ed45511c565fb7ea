//! The fields of a version, as MinIO's responses have them.

use minio_drives::{Encryption, Version};
use s3_client::NULL_VERSION;
use types::{NanoTimestamp, Timestamp};

const ENCRYPTION: &str = "x-amz-server-side-encryption";

pub(crate) fn version_id(version: &Version) -> &str {
    version.id.as_deref().unwrap_or(NULL_VERSION)
}

pub(crate) fn modified(version: &Version) -> Timestamp {
    NanoTimestamp::from_nanos(version.modified_nanos.try_into().unwrap_or(0)).to_timestamp()
}

/// Returns the headers that both a listing with metadata and a GET report.
pub(crate) fn metadata<'a>(
    key: &str,
    version: &'a Version,
) -> impl Iterator<Item = (&'a str, Vec<u8>)> + use<'a> {
    let encryption = match &version.encryption {
        None => Vec::new(),
        Some(Encryption::S3) => vec![(ENCRYPTION, "AES256".into())],
        Some(Encryption::Kms { key_id, context }) => {
            let key = s3_types::key_arn(s3_types::key_name(key_id));
            let mut headers = vec![
                (ENCRYPTION, "aws:kms".into()),
                ("x-amz-server-side-encryption-aws-kms-key-id", key.into()),
            ];
            let context = context.clone().map(String::into_bytes);
            headers.extend(context.map(|json| ("x-amz-server-side-encryption-context", json)));
            headers
        }
        Some(Encryption::Customer) => {
            let name = "x-amz-server-side-encryption-customer-algorithm";
            vec![(name, "AES256".into())]
        }
    };
    // MinIO derived the type of a plain file without metadata from its name.
    let is_bare = version.etag.is_empty() && !version.headers.contains_key("content-type");
    let guess = is_bare.then(|| mime_guess::from_path(key).first_raw());
    let stored = version.headers.iter();
    stored
        .map(|(name, value)| (name.as_str(), to_header_value(value)))
        .chain(guess.flatten().map(|name| ("content-type", name.into())))
        .chain(encryption)
}

/// Replaces the control characters that a form upload can store, but HTTP cannot carry.
fn to_header_value(stored: &[u8]) -> Vec<u8> {
    let replace = |&byte: &u8| match byte {
        b'\t' => byte,
        _ if byte.is_ascii_control() => b' ',
        _ => byte,
    };
    let value = Vec::from_iter(stored.iter().map(replace));
    value.trim_ascii().to_vec()
}
