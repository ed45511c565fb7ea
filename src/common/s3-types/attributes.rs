//! Object metadata in request headers.

use http::HeaderMap;
use types::{ObjectLock, StorageClass};

use crate::checksum::{ChecksumAlgorithm, ChecksumType};
use crate::encoded_word::decode_metadata_value;
use crate::error::{ErrorCode, S3Error};
use crate::header_value::{lenient_header_text, non_empty_header};
use crate::object_lock::lock_from_headers;
use crate::tags::TagSet;
use crate::website::WEBSITE_REDIRECT_HEADER;

/// The largest object or part that one request uploads or copies, in bytes. It is MinIO's limit.
pub const WRITE_LEN_MAX: u64 = 5 << 40;

/// Returns the name of a storage class in `x-amz-storage-class` and in XML.
pub fn storage_class_name(class: StorageClass) -> &'static str {
    match class {
        StorageClass::Standard => "STANDARD",
        StorageClass::Reduced => "REDUCED_REDUNDANCY",
    }
}

fn storage_class(headers: &HeaderMap) -> Result<StorageClass, S3Error> {
    match non_empty_header(headers, "x-amz-storage-class")?.as_deref() {
        None | Some("STANDARD") => Ok(StorageClass::Standard),
        Some("REDUCED_REDUNDANCY") => Ok(StorageClass::Reduced),
        Some(other) => Err(S3Error::from(ErrorCode::InvalidStorageClass)
            .with_detail("StorageClassRequested", other)),
    }
}

/// Headers that are stored with an object and returned when it is read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ObjectHeaders {
    /// `Content-Type`.
    pub content_type: Option<String>,
    /// `Content-Encoding`, without `aws-chunked`.
    pub content_encoding: Option<String>,
    /// `Content-Disposition`.
    pub content_disposition: Option<String>,
    /// `Content-Language`.
    pub content_language: Option<String>,
    /// `Cache-Control`.
    pub cache_control: Option<String>,
    /// `Expires`, as it was sent.
    pub expires: Option<String>,
    /// `x-amz-website-redirect-location`.
    pub website_redirect: Option<String>,
    /// `x-amz-meta-*`: lower-case names without the prefix, sorted, and values.
    pub user_metadata: Vec<(String, String)>,
}

impl ObjectHeaders {
    /// Maximum total size of user metadata names and values, in bytes (S3 User Guide, "Working with
    /// object metadata").
    pub const USER_METADATA_MAX: usize = 2048;
    /// Maximum total size of the other values, in bytes. This is S3's limit for all request
    /// headers, and clients may be unable to read a larger response head.
    const SYSTEM_METADATA_MAX: usize = 8192;

    /// Selects the headers to store.
    ///
    /// # Errors
    ///
    /// `MetadataTooLarge`, `InvalidRedirectLocation`, or `InvalidArgument` for a value that is not
    /// valid text.
    pub fn from_headers(headers: &HeaderMap) -> Result<Self, S3Error> {
        let parsed = Self {
            content_type: non_empty_header(headers, "content-type")?,
            content_encoding: non_empty_header(headers, "content-encoding")?
                .and_then(|text| without_aws_chunked(&text)),
            content_disposition: lenient_header_text(headers, "content-disposition")
                .filter(|text| !text.is_empty()),
            content_language: non_empty_header(headers, "content-language")?,
            cache_control: non_empty_header(headers, "cache-control")?,
            expires: non_empty_header(headers, "expires")?,
            website_redirect: website_redirect(headers)?,
            user_metadata: user_metadata(headers)?,
        };
        let system = [
            &parsed.content_type,
            &parsed.content_encoding,
            &parsed.content_disposition,
            &parsed.content_language,
            &parsed.cache_control,
            &parsed.expires,
            &parsed.website_redirect,
        ];
        let size = system.into_iter().flatten().map(String::len).sum();
        check_size(size, Self::SYSTEM_METADATA_MAX)?;
        Ok(parsed)
    }
}

fn website_redirect(headers: &HeaderMap) -> Result<Option<String>, S3Error> {
    /// As in AWS.
    const LEN_MAX: usize = 2048;
    let location = non_empty_header(headers, WEBSITE_REDIRECT_HEADER)?;
    if let Some(location) = &location {
        check_size(location.len(), LEN_MAX)?;
        let prefixes = ["/", "http://", "https://"];
        if !prefixes.iter().any(|prefix| location.starts_with(*prefix)) {
            return Err(ErrorCode::InvalidRedirectLocation.into());
        }
    }
    Ok(location)
}

/// Removes `aws-chunked`, which describes the transfer rather than the object.
fn without_aws_chunked(text: &str) -> Option<String> {
    let codings: Vec<&str> = text
        .split(',')
        .filter(|coding| !coding.trim().is_empty())
        .filter(|coding| !coding.trim().eq_ignore_ascii_case("aws-chunked"))
        .collect();
    (!codings.is_empty()).then(|| codings.join(",").trim().to_owned())
}

fn user_metadata(headers: &HeaderMap) -> Result<Vec<(String, String)>, S3Error> {
    let mut metadata = Vec::new();
    let mut size = 0;
    for name in headers.keys() {
        let Some(suffix) = name.as_str().strip_prefix("x-amz-meta-") else {
            continue;
        };
        let value = lenient_header_text(headers, name.as_str()).unwrap_or_default();
        // Copying tools send back the encoded value, which could exceed the size limit.
        let value = decode_metadata_value(&value).unwrap_or(value);
        size += suffix.len() + value.len();
        metadata.push((suffix.to_owned(), value));
    }
    check_size(size, ObjectHeaders::USER_METADATA_MAX)?;
    metadata.sort();
    Ok(metadata)
}

fn check_size(size: usize, max: usize) -> Result<(), S3Error> {
    if size <= max {
        return Ok(());
    }
    Err(S3Error::too_large(ErrorCode::MetadataTooLarge, max as u64)
        .with_detail("Size", size.to_string()))
}

/// The attributes of a new object, from `PutObject`, `CopyObject` or `CreateMultipartUpload`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewObject {
    /// Headers to store.
    pub headers: ObjectHeaders,
    /// `x-amz-tagging`.
    pub tags: TagSet,
    /// `x-amz-storage-class`.
    pub storage_class: StorageClass,
    /// `x-amz-object-lock-*`.
    pub lock: ObjectLock,
}

impl NewObject {
    pub(crate) fn from_headers(headers: &HeaderMap) -> Result<Self, S3Error> {
        Ok(Self {
            headers: ObjectHeaders::from_headers(headers)?,
            tags: match non_empty_header(headers, "x-amz-tagging")? {
                Some(text) => TagSet::from_header(&text)?,
                None => TagSet::default(),
            },
            storage_class: storage_class(headers)?,
            lock: lock_from_headers(headers)?,
        })
    }
}

/// The checksum that a copy or multipart upload requests with `x-amz-checksum-algorithm` and
/// `x-amz-checksum-type`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChecksumSpec {
    /// The algorithm.
    pub algorithm: ChecksumAlgorithm,
    /// Full-object or composite. Always valid for the algorithm.
    pub kind: ChecksumType,
}

impl ChecksumSpec {
    pub(crate) fn from_headers(headers: &HeaderMap) -> Result<Option<Self>, S3Error> {
        let kind = checksum_type(headers)?;
        let Some(name) = non_empty_header(headers, "x-amz-checksum-algorithm")? else {
            if kind.is_some() {
                return Err(S3Error::invalid_request(
                    "The x-amz-checksum-type header can only be used with the \
                     x-amz-checksum-algorithm header.",
                ));
            }
            return Ok(None);
        };
        let algorithm = parse_algorithm(&name)?;
        let kind = kind.unwrap_or(ChecksumType::default_for(algorithm));
        kind.check(algorithm)?;
        Ok(Some(Self { algorithm, kind }))
    }
}

pub(crate) fn checksum_type(headers: &HeaderMap) -> Result<Option<ChecksumType>, S3Error> {
    non_empty_header(headers, "x-amz-checksum-type")?
        .map(|text| {
            ChecksumType::parse(&text).ok_or_else(|| {
                S3Error::invalid_request("Value for x-amz-checksum-type header is invalid.")
            })
        })
        .transpose()
}

pub(crate) fn parse_algorithm(name: &str) -> Result<ChecksumAlgorithm, S3Error> {
    ChecksumAlgorithm::parse(name).ok_or_else(|| {
        S3Error::invalid_request(
            "Checksum algorithm provided is unsupported. Please try again with any of the valid \
             types: [CRC32, CRC32C, CRC64NVME, MD5, SHA1, SHA256, SHA512, XXHASH128, XXHASH3, \
             XXHASH64]",
        )
    })
}

#[cfg(test)]
mod tests {
    use http::{HeaderName, HeaderValue};

    use super::*;

    fn headers(pairs: &[(&str, &str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(name, value)| {
                let name = HeaderName::from_bytes(name.as_bytes()).unwrap();
                (name, HeaderValue::from_bytes(value.as_bytes()).unwrap())
            })
            .collect()
    }

    #[test]
    fn rejects_oversized_metadata_and_unknown_storage_class() {
        let code = |pairs: &[(&str, &str)]| {
            NewObject::from_headers(&headers(pairs))
                .map(|_| ())
                .map_err(|error| error.code)
        };
        let value = "v".repeat(2045);
        assert_eq!(code(&[("x-amz-meta-abc", &value)]), Ok(()));
        assert_eq!(
            code(&[("x-amz-meta-abcd", &value)]),
            Err(ErrorCode::MetadataTooLarge)
        );
        let class = [("x-amz-storage-class", "GLACIER")];
        assert_eq!(code(&class), Err(ErrorCode::InvalidStorageClass));
    }

    #[test]
    fn decodes_non_utf8_metadata_as_latin1() {
        let mut latin = HeaderMap::new();
        latin.insert("x-amz-meta-a", HeaderValue::from_bytes(b"\xe9").unwrap());
        let parsed = ObjectHeaders::from_headers(&latin).unwrap().user_metadata;
        assert_eq!(parsed, [("a".to_owned(), "é".to_owned())]);
    }

    #[test]
    fn preserves_headers_except_aws_chunked() {
        let sent = headers(&[
            ("Content-Type", "text/plain"),
            ("Content-Encoding", "aws-chunked, gzip"),
            ("X-Amz-Meta-B", "ü"),
            ("x-amz-meta-a", "1"),
            ("x-amz-storage-class", "REDUCED_REDUNDANCY"),
            ("x-amz-tagging", "k=v"),
        ]);
        let new = NewObject::from_headers(&sent).unwrap();
        assert_eq!(new.headers.content_type.as_deref(), Some("text/plain"));
        assert_eq!(new.headers.content_encoding.as_deref(), Some("gzip"));
        let metadata = [("a", "1"), ("b", "ü")].map(|(n, value)| (n.to_owned(), value.to_owned()));
        assert_eq!(new.headers.user_metadata, metadata);
        assert_eq!(new.storage_class, StorageClass::Reduced);
        assert_eq!(new.tags.len(), 1);
        assert_eq!(without_aws_chunked("aws-chunked"), None);
    }

    #[test]
    fn validates_checksum_algorithm_and_type() {
        let parse = |pairs: &[(&str, &str)]| {
            ChecksumSpec::from_headers(&headers(pairs)).map_err(|error| error.code)
        };
        let bad = [
            &[("x-amz-checksum-algorithm", "MD4")][..],
            &[("x-amz-checksum-type", "COMPOSITE")],
            &[
                ("x-amz-checksum-algorithm", "SHA1"),
                ("x-amz-checksum-type", "FULL_OBJECT"),
            ],
            &[
                ("x-amz-checksum-algorithm", "CRC32"),
                ("x-amz-checksum-type", "HALF"),
            ],
        ];
        for pairs in bad {
            assert_eq!(parse(pairs), Err(ErrorCode::InvalidRequest), "{pairs:?}");
        }
        let crc = ChecksumSpec {
            algorithm: ChecksumAlgorithm::Crc32,
            kind: ChecksumType::Composite,
        };
        assert_eq!(
            parse(&[("x-amz-checksum-algorithm", "crc32")]),
            Ok(Some(crc))
        );
        assert_eq!(parse(&[]), Ok(None));
    }
}
