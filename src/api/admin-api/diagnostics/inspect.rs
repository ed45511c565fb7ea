//! `mc support inspect`: each drive's records of an object.
//!
//! The archive is encrypted with a one-time key, because it may be passed on to third parties.

use auth::encrypt_with_one_time_key;
use http::HeaderValue;
use http::header::CONTENT_TYPE;
use s3_types::{ErrorCode, Query, S3Error};
use types::ObjectKey;
use zeroize::Zeroizing;

use crate::archive::{Files, pack};
use crate::context::AdminContext;
use crate::response::{AdminResponse, raw_json_response};

/// First byte of the response. It announces the key, followed by the ciphertext.
const FORMAT_INLINE_KEY: u8 = 1;
/// MinIO's per-object metadata file. Its documentation appends this to the object name.
const XL_META_SUFFIX: &str = "/xl.meta";

/// The object to inspect. MinIO's API calls the bucket `volume` and the key `file`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Target {
    bucket: String,
    key: ObjectKey,
}

impl Target {
    pub(crate) fn parse(form: &Query) -> Result<Self, S3Error> {
        let value = |name: &str| form.value(name).unwrap_or_default().trim_matches('/');
        let key = value("file");
        let key = ObjectKey::parse(key.strip_suffix(XL_META_SUFFIX).unwrap_or(key));
        Ok(Self {
            bucket: value("volume").to_owned(),
            key: key.map_err(|_| ErrorCode::XMinioAdminInvalidArgument)?,
        })
    }
}

/// Returns the encrypted archive. If `target` is `None`, the request body names the object.
///
/// Clients also send the public key of a discontinued support service there. It is ignored: they
/// accept a response that includes its own key.
pub(crate) async fn inspect(
    target: Option<Target>,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    let target = match target {
        Some(target) => target,
        None => {
            let form =
                str::from_utf8(&ctx.body).map_err(|_| ErrorCode::XMinioAdminInvalidArgument)?;
            Target::parse(&Query::parse(form)?)?
        }
    };
    let bucket = ctx.state.buckets.get(&target.bucket);
    let bucket = bucket.ok_or(ErrorCode::NoSuchBucket)?.id();
    let records = ctx.deployment.inspect(bucket, target.key.clone()).await;
    let records = records.map_err(|reason| S3Error::new(ErrorCode::ServiceUnavailable, reason))?;
    let is_absent = |records: &Result<Vec<String>, _>| records.as_ref().is_ok_and(Vec::is_empty);
    if records.values().all(is_absent) {
        return Err(ErrorCode::NoSuchKey.into());
    }
    let file = |(drive, records): (String, Result<Vec<String>, String>)| {
        let text = records.map_or_else(|reason| reason + "\n", |records| records.join("\n"));
        let (drive, key) = (drive.trim_start_matches('/'), target.key.as_str());
        let name = format!("{drive}/{}/{key}/rows.txt", target.bucket);
        (name, text.into_bytes())
    };
    let archive = pack(records.into_iter().map(file).collect::<Files>())?;
    let mut key = Zeroizing::new([0; 32]);
    getrandom::fill(&mut key[..]).map_err(|_| ErrorCode::InternalError)?;
    let ciphertext = encrypt_with_one_time_key(&key, &archive).ok_or(ErrorCode::InternalError)?;
    let mut response =
        raw_json_response([&[FORMAT_INLINE_KEY][..], &key[..], &ciphertext].concat());
    let content_type = HeaderValue::from_static("application/octet-stream");
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_target_with_or_without_xl_meta() {
        let target = |form: &str| Target::parse(&Query::parse(form).unwrap()).ok();
        let key = |key: &str| {
            let (bucket, key) = ("b".to_owned(), ObjectKey::parse(key).unwrap());
            Some(Target { bucket, key })
        };
        assert_eq!(target("volume=b&file=a%2Fc%2Fxl.meta"), key("a/c"));
        assert_eq!(target("volume=b&file=/a"), key("a"));
        assert_eq!(target("volume=b"), None);
    }
}
