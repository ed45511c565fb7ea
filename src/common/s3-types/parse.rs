//! Routes a request's method, path, query and headers to an operation.

mod bucket;
mod extension;
mod feature;
mod foreign;
mod object;

use std::borrow::Cow;

use http::{HeaderMap, HeaderName, HeaderValue, Method};

use crate::access::ObjectOwnership;
use crate::body::{BodyHeaders, ChecksumTarget};
use crate::checksum::{ChecksumAlgorithm, Checksummer};
use crate::encryption::Encryption;
use crate::error::{ErrorCode, S3Error};
use crate::header_value::non_empty_header;
use crate::notification::Listen;
use crate::object_lock::{BYPASS_GOVERNANCE, flag_header};
use crate::op::{ListBuckets, NotImplemented, Op};
use crate::parse::bucket::bucket_op;
pub use crate::parse::extension::{Extension, SnowballOptions};
pub use crate::parse::feature::Feature;
pub use crate::parse::foreign::ForeignRequest;
use crate::parse::object::object_op;
use crate::presigned::signed_query_headers;
use crate::query::Query;
use crate::sse_c::CustomerKeys;
use crate::target::{Domains, Target};
use crate::token::token_position;
use crate::xml::Owner;

/// Query parameters that signers add and that never stand for a header.
const SIGNER_PARAMETERS: [&str; 8] = [
    "x-amz-algorithm",
    "x-amz-credential",
    "x-amz-date",
    "x-amz-expires",
    "x-amz-signedheaders",
    "x-amz-signature",
    "x-amz-security-token",
    "x-amz-sdk-checksum-algorithm",
];

/// Optional headers, by prefix, that clients send with an empty value when their setting is unset.
const IGNORED_IF_EMPTY: [&str; 4] = [
    "x-amz-grant-",
    "x-amz-max-parts",
    "x-amz-part-number-marker",
    "x-amz-website-redirect-location",
];

/// A parsed request.
pub struct Request {
    /// The operation and its parameters.
    pub op: Op,
    /// The declared length and digests of the body.
    pub body: BodyHeaders,
    /// The SSE-C keys.
    pub keys: CustomerKeys,
    /// The requested SSE-S3 or SSE-KMS encryption.
    pub encryption: Option<Encryption>,
    /// `x-amz-bypass-governance-retention`. It takes effect only if the caller is authorized.
    pub bypass_governance: bool,
    /// The MinIO extension that replaces the usual effect of `op`.
    pub extension: Option<Extension>,
    /// Set if the write copies a change from another deployment.
    pub foreign: Option<ForeignRequest>,
    /// An unsupported feature that the request needs. Such a request fails with `NotImplemented`
    /// rather than being partly executed.
    pub unsupported: Option<Feature>,
    /// Optional fields that policies can test, and that `op` does not record.
    pub explicit: ExplicitFields,
    /// The owners that the bucket and a copy's source bucket are required to have.
    expected_owners: [Option<String>; 2],
}

/// Optional request fields that are ignored, or that [`Op`] replaces with a default.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExplicitFields {
    /// The value of `x-amz-acl`.
    pub canned_acl: Option<String>,
    /// The value of `x-amz-grant-read`, if it names only the group of all users.
    pub public_grant: Option<String>,
    /// The value of `x-amz-object-ownership`.
    pub ownership: Option<ObjectOwnership>,
    /// Whether `x-amz-storage-class` has a value.
    pub storage_class: bool,
    /// Whether `x-amz-metadata-directive` has a value.
    pub metadata_directive: bool,
}

impl Request {
    /// Returns the name, for metrics, of the MinIO extension that the request uses.
    pub fn extension_name(&self) -> Option<&'static str> {
        let foreign = self.foreign.as_ref().map(ForeignRequest::name);
        self.extension.as_ref().map(Extension::name).or(foreign)
    }

    /// Checks that the server can do exactly what the request specifies.
    ///
    /// # Errors
    ///
    /// - `NotImplemented` if the request needs an unsupported [`Feature`].
    /// - `AccessDenied` if it expects a bucket owner other than `owner`.
    pub fn check_requirements(&self, owner: &Owner) -> Result<(), S3Error> {
        if let Some(feature) = &self.unsupported {
            return Err(feature.clone().into_error());
        }
        if self
            .expected_owners
            .iter()
            .flatten()
            .any(|id| *id != owner.id)
        {
            let message = "The expected bucket owner does not match. Omit it, or use the owner \
                           ID that ListBuckets returns.";
            return Err(S3Error::new(ErrorCode::AccessDenied, message));
        }
        Ok(())
    }
}

/// Parses a request without its body. Nothing is authorized or looked up.
///
/// `path` and `query` are still percent-encoded, and the host is read from `headers`. Call
/// [`Request::check_requirements`] to reject unsupported fields.
///
/// # Errors
///
/// The error that S3 returns for an invalid method, name, parameter or header.
pub fn parse(
    method: &Method,
    path: &str,
    query: &str,
    headers: &HeaderMap,
    domains: &Domains,
) -> Result<Request, S3Error> {
    let query = Query::parse(query)?;
    let headers = without_empty_options(merge_query_headers(headers, &query));
    let headers = foreign::without_empty_lock(headers);
    // Its path would otherwise be rejected as an invalid bucket name.
    if method == Method::POST && path == "/WriteGetObjectResponse" {
        return Err(S3Error::not_implemented("WriteGetObjectResponse"));
    }
    let target = Target::parse(path, &headers, domains)?;
    let head = RequestHead {
        method,
        query: &query,
        headers: &headers,
    };
    let mut op = match target {
        Target::Service => service_op(&head)?,
        Target::Bucket(bucket) => bucket_op(&head, bucket)?,
        Target::Object(bucket, key) => object_op(&head, bucket, key)?,
    };
    let checksum_target = match op {
        Op::CompleteMultipartUpload(_) => ChecksumTarget::Object,
        _ => ChecksumTarget::Body,
    };
    let keys = CustomerKeys::from_headers(&headers)?;
    let extension = Extension::parse(&headers, &mut op)?;
    if extension == Some(Extension::ForceDelete) && query.value("prefix").is_some() {
        return Err(S3Error::invalid_request(
            "A forced delete has no prefix parameter. Put the prefix in the path.",
        ));
    }
    // Only validated: SSE-KMS always uses a bucket key.
    extension::flag(&headers, "x-amz-server-side-encryption-bucket-key-enabled")?;
    let foreign = ForeignRequest::parse(&head, &op)?.filter(|_| extension.is_none());
    Ok(Request {
        body: BodyHeaders::from_headers(&headers, checksum_target)?,
        encryption: Encryption::from_headers(&headers, &op, &keys)?,
        keys,
        bypass_governance: flag_header(&headers, BYPASS_GOVERNANCE)?,
        unsupported: Feature::detect(&head, &op, extension.as_ref(), foreign.is_some())?,
        foreign,
        extension,
        explicit: ExplicitFields {
            canned_acl: non_empty_header(&headers, "x-amz-acl")?,
            public_grant: feature::public_grant(&headers)?,
            ownership: object_ownership(&headers)?,
            storage_class: non_empty_header(&headers, "x-amz-storage-class")?.is_some(),
            metadata_directive: non_empty_header(&headers, "x-amz-metadata-directive")?.is_some(),
        },
        expected_owners: [
            non_empty_header(&headers, "x-amz-expected-bucket-owner")?,
            non_empty_header(&headers, "x-amz-source-expected-bucket-owner")?,
        ],
        op,
    })
}

fn object_ownership(headers: &HeaderMap) -> Result<Option<ObjectOwnership>, S3Error> {
    let name = "x-amz-object-ownership";
    let parse = |text: String| {
        let message = "Invalid x-amz-object-ownership header";
        ObjectOwnership::parse(&text).ok_or_else(|| S3Error::invalid_argument(name, &text, message))
    };
    non_empty_header(headers, name)?.map(parse).transpose()
}

/// The parts of a request that decide its operation.
struct RequestHead<'a> {
    method: &'a Method,
    query: &'a Query,
    headers: &'a HeaderMap,
}

impl RequestHead<'_> {
    fn method_not_allowed(&self) -> S3Error {
        S3Error::from(ErrorCode::MethodNotAllowed).with_detail("Method", self.method.as_str())
    }

    /// Returns the subresource among `names` that the query selects. Two are rejected, because the
    /// operation to authorize would be ambiguous.
    fn selector(&self, names: &[&'static str]) -> Result<Option<&'static str>, S3Error> {
        let mut found: Option<&'static str> = None;
        for name in names {
            if !self.query.has(name) {
                continue;
            }
            if let Some(other) = found {
                return Err(S3Error::invalid_argument(
                    "ResourceType",
                    name,
                    format!("Conflicting query string parameters: {other}, {name}"),
                ));
            }
            found = Some(name);
        }
        Ok(found)
    }
}

/// Adds the signed headers and `x-amz-*` parameters in a presigned URL to the headers (S3 API
/// Reference, "Authenticating requests: using query parameters"). A real header takes precedence.
///
/// Skips `x-amz-sdk-checksum-algorithm`, which signers add without knowing the body, and the
/// checksum of an empty body, which the JavaScript SDK adds by default.
fn merge_query_headers<'a>(headers: &'a HeaderMap, query: &Query) -> Cow<'a, HeaderMap> {
    let mut headers = Cow::Borrowed(headers);
    if !is_presigned(query) {
        return headers;
    }
    let signed = signed_query_headers(query, &headers);
    if !signed.is_empty() {
        headers.to_mut().extend(signed);
    }
    let is_v4 = query.has("X-Amz-Signature") && !query.has("AWSAccessKeyId");
    for (name, value) in query.pairs() {
        let lower = name.to_ascii_lowercase();
        let is_header = lower.starts_with("x-amz-")
            || is_v4 && crate::METADATA_HEADERS.contains(&lower.as_str());
        if !is_header || SIGNER_PARAMETERS.contains(&lower.as_str()) {
            continue;
        }
        let empty_checksum = |algorithm| Checksummer::new(algorithm).finish().to_base64();
        if ChecksumAlgorithm::from_header(&lower).is_some_and(|kind| empty_checksum(kind) == *value)
        {
            continue;
        }
        let (Ok(name), Ok(value)) = (
            HeaderName::from_bytes(lower.as_bytes()),
            // SigV2 does not sign surrounding whitespace.
            HeaderValue::from_bytes(value.as_bytes().trim_ascii()),
        ) else {
            continue;
        };
        if !headers.contains_key(&name) {
            headers.to_mut().insert(name, value);
        }
    }
    headers
}

fn without_empty_options(mut headers: Cow<'_, HeaderMap>) -> Cow<'_, HeaderMap> {
    let is_unset = |name: &&HeaderName| {
        let mut prefixes = IGNORED_IF_EMPTY.iter();
        prefixes.any(|prefix| name.as_str().starts_with(prefix))
            && headers.get_all(*name).iter().all(HeaderValue::is_empty)
    };
    let unset: Vec<HeaderName> = headers.keys().filter(is_unset).cloned().collect();
    for name in unset {
        headers.to_mut().remove(name);
    }
    headers
}

fn is_presigned(query: &Query) -> bool {
    query.has("X-Amz-Signature") || query.has("Signature")
}

fn service_op(head: &RequestHead<'_>) -> Result<Op, S3Error> {
    let not_implemented = |name| {
        Ok(Op::NotImplemented(NotImplemented {
            name,
            bucket: None,
            key: None,
        }))
    };
    match *head.method {
        Method::GET if head.query.has("events") => {
            Listen::parse(head.query).map(Op::ListenNotification)
        }
        Method::GET => list_buckets(head.query).map(Op::ListBuckets),
        Method::POST => not_implemented("AssumeRole"),
        Method::OPTIONS => not_implemented("Preflight"),
        _ => Err(head.method_not_allowed()),
    }
}

fn list_buckets(query: &Query) -> Result<ListBuckets, S3Error> {
    const PAGE_MAX: u32 = 10_000;
    let buckets_max = query
        .non_empty("max-buckets")
        .map(|text| match text.parse::<u32>() {
            Ok(count @ 1..=PAGE_MAX) => Ok(count),
            _ => {
                let message = "Argument max-buckets must be an integer between 1 and 10000";
                Err(S3Error::invalid_argument("max-buckets", &text, message))
            }
        })
        .transpose()?;
    Ok(ListBuckets {
        prefix: query.value_or_empty("prefix"),
        after: query
            .non_empty("continuation-token")
            .map(|token| token_position(&token))
            .transpose()?,
        buckets_max,
        region: query.non_empty("bucket-region"),
    })
}

#[cfg(test)]
mod tests;
