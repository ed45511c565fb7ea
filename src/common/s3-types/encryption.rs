//! SSE-S3 and SSE-KMS settings, in request headers and as a bucket's default encryption.

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::HeaderMap;

use crate::error::{ErrorCode, S3Error};
use crate::header_value::non_empty_header;
use crate::op::Op;
use crate::sse_c::CustomerKeys;
use crate::xml::{Document, Element};

const SSE_HEADER: &str = "x-amz-server-side-encryption";
const KEY_ID_HEADER: &str = "x-amz-server-side-encryption-aws-kms-key-id";
const CONTEXT_HEADER: &str = "x-amz-server-side-encryption-context";
/// Prefix of KMS key ARNs. The rest is the key name, with no region or account as in AWS.
const KEY_ARN_PREFIX: &str = "arn:aws:kms:";
/// Maximum length of a key name, in bytes.
const KEY_LEN_MAX: usize = 255;
/// Maximum size of a `PutBucketEncryption` body.
const BODY_MAX: usize = 64 << 10;
/// The elements allowed in a `Rule`.
const DEFAULT: &str = "ApplyServerSideEncryptionByDefault";
const BUCKET_KEY: &str = "BucketKeyEnabled";
const BLOCKED_TYPES_ELEMENT: &str = "BlockedEncryptionTypes";

/// The requested server-side encryption with a server-managed key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Encryption {
    /// SSE-S3 (`AES256`): the server chooses the master key.
    SseS3,
    /// SSE-KMS (`aws:kms`): the client may choose the master key.
    SseKms {
        /// The master key's name; `None` for the default key.
        key: Option<String>,
        /// The encryption context, as it was sent; empty if there is none.
        context: String,
    },
}

/// A bucket's default encryption, as the client configured it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BucketEncryption {
    /// Applies to writes without encryption headers.
    pub default: Encryption,
    /// `BucketKeyEnabled`, which is only echoed: bucket keys are always used.
    pub bucket_key: Option<bool>,
}

impl BucketEncryption {
    /// Returns the equivalent per-request setting, with the ARN prefix removed from the key.
    pub fn into_encryption(self) -> Encryption {
        match self.default {
            Encryption::SseS3 => Encryption::SseS3,
            Encryption::SseKms { key, context } => Encryption::SseKms {
                key: key.map(|key| key_name(&key).to_owned()),
                context,
            },
        }
    }
}

impl Encryption {
    /// Parses the encryption headers (S3 API Reference, `PutObject`).
    pub(crate) fn from_headers(
        headers: &HeaderMap,
        op: &Op,
        keys: &CustomerKeys,
    ) -> Result<Option<Self>, S3Error> {
        let method = non_empty_header(headers, SSE_HEADER)?;
        let key = non_empty_header(headers, KEY_ID_HEADER)?;
        let context = non_empty_header(headers, CONTEXT_HEADER)?;
        let Some(method) = method else {
            let stray = [(KEY_ID_HEADER, key), (CONTEXT_HEADER, context)];
            let stray = stray
                .into_iter()
                .find_map(|(name, value)| Some((name, value?)));
            return stray.map_or(Ok(None), |(name, value)| {
                let text = format!("{name} needs {SSE_HEADER}: aws:kms.");
                Err(S3Error::invalid_argument(name, &value, text))
            });
        };
        // MinIO's SDKs repeat the headers during a multipart upload, but its encryption was fixed
        // at creation.
        if matches!(
            op,
            Op::UploadPart(_) | Op::UploadPartCopy(_) | Op::CompleteMultipartUpload(_)
        ) {
            return Ok(None);
        }
        let creates_object = matches!(
            op,
            Op::PutObject(_) | Op::CopyObject(_) | Op::CreateMultipartUpload(_)
        );
        if op.key().is_some() && !creates_object {
            let text = format!("{SSE_HEADER} header is not supported for this operation.");
            return Err(S3Error::invalid_argument(SSE_HEADER, &method, text));
        }
        if keys.object.is_some() {
            let text = "Server Side Encryption with Customer provided key is incompatible with the encryption method specified";
            return Err(S3Error::invalid_argument(SSE_HEADER, &method, text));
        }
        let requested = Self::from_algorithm(&method, key)?;
        match (requested, context) {
            (Self::SseKms { key, .. }, Some(context)) => {
                check_context(&context)?;
                Ok(Some(Self::SseKms { key, context }))
            }
            (Self::SseS3, Some(context)) => {
                let text = format!("{CONTEXT_HEADER} needs {SSE_HEADER}: aws:kms.");
                Err(S3Error::invalid_argument(CONTEXT_HEADER, &context, text))
            }
            (requested, None) => Ok(Some(requested)),
        }
    }

    fn from_algorithm(method: &str, key: Option<String>) -> Result<Self, S3Error> {
        match (method, key) {
            ("AES256", None) => Ok(Self::SseS3),
            ("aws:kms", key) => Ok(Self::SseKms {
                key: key.map(|key| parse_key_id(&key)).transpose()?,
                context: String::new(),
            }),
            ("aws:kms:dsse", _) => {
                Err(S3Error::not_implemented("Dual-layer encryption (DSSE-KMS)"))
            }
            ("AES256", Some(key)) => {
                let text = format!("{KEY_ID_HEADER} needs {SSE_HEADER}: aws:kms.");
                Err(S3Error::invalid_argument(KEY_ID_HEADER, &key, text))
            }
            (other, _) => {
                let text = "The encryption method specified is not supported";
                Err(S3Error::invalid_argument(SSE_HEADER, other, text))
            }
        }
    }
}

/// Returns a key's name without the ARN prefix.
pub fn key_name(key: &str) -> &str {
    key.strip_prefix(KEY_ARN_PREFIX).unwrap_or(key)
}

fn parse_key_id(key: &str) -> Result<String, S3Error> {
    let name = key_name(key);
    if (1..=KEY_LEN_MAX).contains(&name.len()) {
        Ok(name.to_owned())
    } else {
        Err(S3Error::invalid_argument(
            KEY_ID_HEADER,
            key,
            "Invalid keyId",
        ))
    }
}

/// Returns the ARN by which responses identify a key.
pub fn key_arn(name: &str) -> String {
    format!("{KEY_ARN_PREFIX}{name}")
}

/// Validates an SSE-KMS encryption context.
///
/// # Errors
///
/// `InvalidArgument` unless it is a Base64-encoded JSON object of strings.
pub fn check_context(context: &str) -> Result<(), S3Error> {
    let decoded = BASE64_STANDARD.decode(context).ok();
    let pairs = decoded.and_then(|json| serde_json::from_slice(&json).ok());
    let _: BTreeMap<String, String> = pairs.ok_or_else(|| {
        let text = format!(
            "The header '{CONTEXT_HEADER}' shall be Base64-encoded UTF-8 string holding JSON which represents a string-string map"
        );
        S3Error::invalid_argument(CONTEXT_HEADER, context, text)
    })?;
    Ok(())
}

/// Parses the body of `PutBucketEncryption`.
///
/// # Errors
///
/// `MalformedXML` unless it has exactly one valid rule, or `NotImplemented` for DSSE-KMS and
/// blocked encryption types.
pub fn parse_encryption(body: &[u8]) -> Result<BucketEncryption, S3Error> {
    let root = Element::parse(body, "ServerSideEncryptionConfiguration", BODY_MAX)?;
    root.allow_only(&["Rule"])?;
    let rule = root.required_child("Rule")?;
    rule.allow_only(&[DEFAULT, BUCKET_KEY, BLOCKED_TYPES_ELEMENT])?;
    if let Some(blocked) = rule.child(BLOCKED_TYPES_ELEMENT)?
        && let Some(kind) = blocked.child("EncryptionType")?
        && kind.trimmed_text()? != "NONE"
    {
        return Err(S3Error::not_implemented("Blocking an encryption type"));
    }
    let bucket_key = rule
        .child(BUCKET_KEY)?
        .map(Element::trimmed_text)
        .transpose()?;
    let bucket_key = bucket_key.map(str::parse).transpose();
    let default = rule.required_child(DEFAULT)?;
    default.allow_only(&["SSEAlgorithm", "KMSMasterKeyID"])?;
    let method = default.required_child("SSEAlgorithm")?.trimmed_text()?;
    let key_id = default.child("KMSMasterKeyID")?.map(Element::trimmed_text);
    let key_id = key_id.transpose()?.filter(|key| !key.is_empty());
    let key_id = key_id.map(str::to_owned);
    let default = Encryption::from_algorithm(method, key_id.clone());
    let mut default = default.map_err(|error| match error.code {
        ErrorCode::NotImplemented => error,
        _ => ErrorCode::MalformedXML.into(),
    })?;
    if let Encryption::SseKms { key, .. } = &mut default {
        *key = key_id;
    }
    Ok(BucketEncryption {
        default,
        bucket_key: bucket_key.map_err(|_| ErrorCode::MalformedXML)?,
    })
}

/// Serializes the `GetBucketEncryption` response.
pub fn encryption_configuration(encryption: &BucketEncryption) -> String {
    let mut document = Document::new("ServerSideEncryptionConfiguration");
    document.element("Rule", |xml| {
        xml.element(DEFAULT, |xml| match &encryption.default {
            Encryption::SseS3 => xml.text("SSEAlgorithm", "AES256"),
            Encryption::SseKms { key, .. } => {
                xml.text("SSEAlgorithm", "aws:kms");
                if let Some(key) = key {
                    xml.text("KMSMasterKeyID", key);
                }
            }
        });
        if let Some(enabled) = encryption.bucket_key {
            xml.text(BUCKET_KEY, &enabled.to_string());
        }
    });
    document.finish()
}

#[cfg(test)]
mod tests {
    use http::{HeaderName, Method};

    use super::*;
    use crate::{Domains, parse};

    fn read(
        method: &Method,
        target: &str,
        fields: &[(&str, &str)],
    ) -> Result<Option<Encryption>, ErrorCode> {
        let mut headers = HeaderMap::new();
        headers.insert("host", "localhost".parse().unwrap());
        for (name, value) in fields {
            let name = HeaderName::try_from(format!("{SSE_HEADER}{name}")).unwrap();
            headers.insert(name, value.parse().unwrap());
        }
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let request = parse(method, path, query, &headers, &Domains::default());
        request
            .map(|request| request.encryption)
            .map_err(|error| error.code)
    }

    #[test]
    fn parses_sse_headers() {
        let put = |fields: &[(&str, &str)]| read(&Method::PUT, "/abc/k", fields);
        let context = BASE64_STANDARD.encode(r#"{"a":"b"}"#);
        let sse_kms = |key: Option<&str>, context: &str| {
            let key = key.map(str::to_owned);
            let context = context.to_owned();
            Ok(Some(Encryption::SseKms { key, context }))
        };
        assert_eq!(put(&[]), Ok(None));
        assert_eq!(put(&[("", "AES256")]), Ok(Some(Encryption::SseS3)));
        assert_eq!(put(&[("", "aws:kms")]), sse_kms(None, ""));
        let all = [
            ("", "aws:kms"),
            ("-aws-kms-key-id", "arn:aws:kms:k"),
            ("-context", &context),
        ];
        assert_eq!(put(&all), sse_kms(Some("k"), &context));
        assert_eq!(put(&[("", "aws:kms:dsse")]), Err(ErrorCode::NotImplemented));
        for invalid in [
            &[("", "AES128")][..],
            &[("-aws-kms-key-id", "k")],
            &[("", "AES256"), ("-aws-kms-key-id", "k")],
            &[("", "AES256"), ("-context", &context)],
            &[("", "aws:kms"), ("-context", "e30")],
            &[("", "aws:kms"), ("-context", "W10=")],
        ] {
            assert_eq!(put(invalid), Err(ErrorCode::InvalidArgument), "{invalid:?}");
        }
        assert_eq!(read(&Method::POST, "/abc/k?uploadId=u", &all), Ok(None));
        let part = read(&Method::PUT, "/abc/k?partNumber=1&uploadId=u", &all);
        assert_eq!(part, Ok(None));
        for (method, target) in [(Method::GET, "/abc/k"), (Method::PUT, "/abc/k?tagging")] {
            let result = read(&method, target, &[("", "AES256")]);
            assert_eq!(result, Err(ErrorCode::InvalidArgument), "{method} {target}");
        }
    }

    #[test]
    fn bucket_encryption_round_trips() {
        let sse_kms = |key: Option<&str>| Encryption::SseKms {
            key: key.map(str::to_owned),
            context: String::new(),
        };
        for (default, bucket_key) in [
            (Encryption::SseS3, Some(false)),
            (sse_kms(None), None),
            (sse_kms(Some("k")), Some(true)),
            (sse_kms(Some("arn:aws:kms:k")), None),
        ] {
            let encryption = BucketEncryption {
                default,
                bucket_key,
            };
            let document = encryption_configuration(&encryption);
            assert_eq!(parse_encryption(document.as_bytes()), Ok(encryption));
        }
        let rule = |rule: &str| {
            let body = format!(
                "<ServerSideEncryptionConfiguration>{rule}</ServerSideEncryptionConfiguration>"
            );
            parse_encryption(body.as_bytes()).map_err(|error| error.code)
        };
        let blocking = |kind: &str| {
            let default = format!("<{DEFAULT}><SSEAlgorithm>AES256</SSEAlgorithm></{DEFAULT}>");
            let blocked = format!(
                "<{BLOCKED_TYPES_ELEMENT}><EncryptionType>{kind}</EncryptionType></{BLOCKED_TYPES_ELEMENT}>"
            );
            rule(&format!("<Rule>{default}{blocked}</Rule>")).map(BucketEncryption::into_encryption)
        };
        assert_eq!(blocking("NONE"), Ok(Encryption::SseS3));
        assert_eq!(blocking("SSE-C"), Err(ErrorCode::NotImplemented));
        for invalid in ["", "<Rule/>", "<Rule><X/></Rule>"] {
            assert_eq!(rule(invalid), Err(ErrorCode::MalformedXML), "{invalid}");
        }
    }
}
