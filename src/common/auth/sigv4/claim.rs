//! Parses the unverified credential and signature of a request.

use std::borrow::Cow;
use std::collections::BTreeSet;

use http::{HeaderMap, header};
use s3_types::parse_request_date;
use sha2::{Digest, Sha256};
use types::Timestamp;

use crate::error::Error;
use crate::key::AccessKey;
use crate::sigv2::ClaimV2;
use crate::sigv4::canonical::{RequestView, url_decode};
use crate::sigv4::payload::PayloadHash;
use crate::sigv4::signing_key::Scope;
use crate::sigv4::{ALGORITHM, date, digest};

/// Maximum lifetime of a presigned URL: one week.
const EXPIRES_SECS_MAX: u64 = 604_800;

/// The unverified authentication data of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SignatureClaim {
    /// The request has no credential.
    Anonymous,
    /// The request is signed with AWS Signature Version 4.
    V4(Box<ClaimV4>),
    /// The request is signed with AWS Signature Version 2.
    V2(Box<ClaimV2>),
}

/// An unverified SigV4 signature and its parameters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimV4 {
    pub(super) access_key: AccessKey,
    pub(super) scope: Scope,
    pub(super) signed_headers: Vec<String>,
    pub(super) signature: [u8; 32],
    /// The timestamp as it appears in the string to sign.
    pub(super) date: String,
    pub(super) signed_at: Timestamp,
    /// The lifetime of a presigned URL; `None` for header authentication.
    pub(super) expires_secs: Option<u64>,
    pub(super) payload: PayloadHash,
    pub(super) token: Option<String>,
}

impl SignatureClaim {
    /// Parses the `Authorization` header or the presigned query.
    ///
    /// # Errors
    ///
    /// Fails if the request has several credentials, a malformed one, or a scheme other than SigV4
    /// or SigV2.
    pub fn parse(view: &RequestView<'_>) -> Result<Self, Error> {
        let mut headers = view.headers.get_all(header::AUTHORIZATION).iter();
        let authorization = headers.next();
        if headers.next().is_some() {
            return Err(Error::MultipleCredentials);
        }
        let query = PresignParams::parse(view.query)?;
        match (authorization, query.has_credential()) {
            (Some(_), true) => Err(Error::MultipleCredentials),
            (None, true) if query.is_v2 => {
                if query.is_v4() {
                    Err(Error::MultipleCredentials)
                } else {
                    ClaimV2::from_query(view).map(|c| Self::V2(Box::new(c)))
                }
            }
            (None, true) => parse_presigned(view, &query).map(|c| Self::V4(Box::new(c))),
            (None, false) => Ok(Self::Anonymous),
            (Some(value), false) => {
                let text = &*decode_header(value.as_bytes());
                match text.strip_prefix("AWS ") {
                    Some(text) => ClaimV2::from_header(view, text).map(|c| Self::V2(Box::new(c))),
                    None => parse_authorization(view, text).map(|c| Self::V4(Box::new(c))),
                }
            }
        }
    }

    /// Returns the access key and optional session token; `None` for an anonymous request.
    pub fn credential(&self) -> Option<(&AccessKey, Option<&str>)> {
        match self {
            Self::Anonymous => None,
            Self::V4(claim) => Some((&claim.access_key, claim.token.as_deref())),
            Self::V2(claim) => Some(claim.credential()),
        }
    }
}

impl ClaimV4 {
    /// Returns the scope for which the signing key must be derived.
    pub fn scope(&self) -> &Scope {
        &self.scope
    }

    pub(super) fn malformed(&self, reason: &'static str) -> Error {
        match self.expires_secs {
            Some(_) => Error::QueryMalformed(reason),
            None => Error::HeaderMalformed(reason),
        }
    }
}

/// Decodes a header as UTF-8, or else as ISO 8859-1, in which Python and browsers send access keys.
fn decode_header(value: &[u8]) -> Cow<'_, str> {
    match str::from_utf8(value) {
        Ok(text) => Cow::Borrowed(text),
        Err(_) => value.iter().copied().map(char::from).collect(),
    }
}

/// Parses `AWS4-HMAC-SHA256 Credential=…, SignedHeaders=…, Signature=…`.
fn parse_authorization(view: &RequestView<'_>, text: &str) -> Result<ClaimV4, Error> {
    let malformed = Error::HeaderMalformed;
    let (mechanism, rest) = text.trim().split_once(' ').unwrap_or((text, ""));
    if mechanism != ALGORITHM {
        return Err(Error::UnsupportedMechanism);
    }
    let mut credential = None;
    let mut names = None;
    let mut signature = None;
    for field in rest.split(',') {
        let (name, value) = field.trim().split_once('=').ok_or(malformed(
            "expected Credential, SignedHeaders and Signature",
        ))?;
        let slot = match name {
            "Credential" => &mut credential,
            "SignedHeaders" => &mut names,
            "Signature" => &mut signature,
            _ => return Err(malformed("unknown field")),
        };
        if slot.replace(value).is_some() {
            return Err(malformed("duplicate field"));
        }
    }
    let (access_key, scope) = credential
        .and_then(parse_credential)
        .ok_or(malformed("the credential is missing or mal-formed, expecting \"<key>/YYYYMMDD/REGION/SERVICE/aws4_request\""))?;
    let signed_headers = names
        .and_then(parse_signed_headers)
        .ok_or(malformed("the signed headers are missing or malformed"))?;
    let signature = signature
        .and_then(digest::parse)
        .ok_or(malformed("the signature is missing or malformed"))?;
    let (date, signed_at) = header_date(view.headers)?;
    let payload = match single_header(view.headers, "x-amz-content-sha256")? {
        Some(text) => PayloadHash::parse(text)?,
        None if signed_headers
            .iter()
            .any(|name| name == "x-amz-content-sha256") =>
        {
            return Err(Error::MissingContentSha256);
        }
        // curl before 8.0 omits the header. Like MinIO, assume an empty body.
        None => PayloadHash::Sha256(Sha256::digest([]).into()),
    };
    Ok(ClaimV4 {
        access_key,
        scope,
        signed_headers,
        signature,
        date,
        signed_at,
        expires_secs: None,
        payload,
        token: session_token(view.headers, None)?,
    })
}

/// Returns the session token from the header or from a presigned query. Both are signed.
pub(crate) fn session_token(
    headers: &HeaderMap,
    query: Option<String>,
) -> Result<Option<String>, Error> {
    // Some SDKs send an empty token if their environment variable is set but empty.
    let header = single_header(headers, "x-amz-security-token")?.filter(|token| !token.is_empty());
    match (header, query.filter(|token| !token.is_empty())) {
        (Some(header), Some(query)) if header != query => Err(Error::MultipleCredentials),
        (Some(header), _) => Ok(Some(header.to_owned())),
        (None, query) => Ok(query),
    }
}

/// Parses `x-amz-date`, or else `date`. Also returns the time in the format of the string to sign.
fn header_date(headers: &HeaderMap) -> Result<(String, Timestamp), Error> {
    let text = match single_header(headers, "x-amz-date")? {
        Some(text) => Some(text),
        None => single_header(headers, "date")?,
    };
    let text = text.ok_or(Error::MissingDate)?;
    match date::parse(text) {
        Some(at) => Ok((text.to_owned(), at)),
        None => parse_request_date(text)
            .map(|at| (date::format(at), at))
            .ok_or(Error::MissingDate),
    }
}

/// Returns the value of a header that must not be repeated.
pub(crate) fn single_header<'a>(
    headers: &'a HeaderMap,
    name: &str,
) -> Result<Option<&'a str>, Error> {
    let mut values = headers.get_all(name).iter();
    let value = values.next().map(|value| value.to_str());
    if values.next().is_some() {
        return Err(Error::HeaderMalformed("duplicate signed header"));
    }
    value
        .transpose()
        .map_err(|_| Error::HeaderMalformed("a signed header is not ASCII"))
}

fn parse_presigned(view: &RequestView<'_>, query: &PresignParams) -> Result<ClaimV4, Error> {
    const INCOMPLETE: Error = Error::QueryMalformed(
        "query-string authentication version 4 requires the X-Amz-Algorithm, X-Amz-Credential, \
         X-Amz-Signature, X-Amz-Date, X-Amz-SignedHeaders, and X-Amz-Expires parameters",
    );
    let required = |value: &Option<String>| value.clone().ok_or(INCOMPLETE);
    if required(&query.algorithm)? != ALGORITHM {
        return Err(Error::UnsupportedMechanism);
    }
    let (access_key, scope) = parse_credential(&required(&query.credential)?).ok_or(
        Error::QueryMalformed("error parsing the X-Amz-Credential parameter"),
    )?;
    let date = required(&query.date)?;
    let signed_at = date::parse(&date).ok_or(Error::QueryMalformed(
        "X-Amz-Date must be in the ISO8601 Long Format \"yyyyMMdd'T'HHmmss'Z'\"",
    ))?;
    let expires_secs = required(&query.expires)?
        .parse::<i128>()
        .map_err(|_| Error::QueryMalformed("X-Amz-Expires should be a number"))?;
    let expires_secs = u64::try_from(expires_secs)
        .map_err(|_| Error::QueryMalformed("X-Amz-Expires must be non-negative"))?;
    match expires_secs {
        0 => {
            return Err(Error::QueryMalformed(
                "X-Amz-Expires must be at least one second",
            ));
        }
        1..=EXPIRES_SECS_MAX => {}
        _ => {
            return Err(Error::QueryMalformed(
                "X-Amz-Expires must be less than a week (in seconds); that is, the given \
                 X-Amz-Expires must be less than 604800 seconds",
            ));
        }
    }
    let names = required(&query.signed_headers)?;
    let signature = required(&query.signature)?;
    Ok(ClaimV4 {
        access_key,
        scope,
        signed_headers: parse_signed_headers(&names)
            .ok_or(Error::QueryMalformed("error parsing X-Amz-SignedHeaders"))?,
        signature: digest::parse(&signature)
            .ok_or(Error::QueryMalformed("error parsing X-Amz-Signature"))?,
        date,
        signed_at,
        expires_secs: Some(expires_secs),
        payload: presigned_payload(view.headers, query.content_sha256.as_deref())?,
        token: session_token(view.headers, query.token.clone())?,
    })
}

/// Returns the payload hash from the query or the header, which must agree; unsigned by default.
/// Signed chunks are rejected, because they can be chained only to a header signature.
pub(crate) fn presigned_payload(
    headers: &HeaderMap,
    query: Option<&str>,
) -> Result<PayloadHash, Error> {
    let header = single_header(headers, "x-amz-content-sha256")?;
    let payload = match (query, header) {
        (Some(a), Some(b)) if a != b => return Err(Error::InvalidContentSha256),
        (Some(text), _) | (None, Some(text)) => PayloadHash::parse(text)?,
        (None, None) => PayloadHash::Unsigned,
    };
    if payload.has_signed_chunks() {
        return Err(Error::InvalidContentSha256);
    }
    Ok(payload)
}

/// Parses `key/20130524/region/service/aws4_request`. The key may contain slashes.
pub(super) fn parse_credential(text: &str) -> Option<(AccessKey, Scope)> {
    let mut fields = text.rsplitn(5, '/');
    let end = fields.next()?;
    let service = fields.next()?;
    let region = fields.next()?;
    let date = fields.next()?;
    let access_key = AccessKey::parse(fields.next()?)?;
    let is_date = date.len() == 8 && date.bytes().all(|b| b.is_ascii_digit());
    if end != "aws4_request" || !is_date || service.is_empty() {
        return None;
    }
    let scope = Scope {
        date: date.to_owned(),
        region: region.to_owned(),
        service: service.to_owned(),
    };
    Some((access_key, scope))
}

/// Parses a list of lower-case header names, such as `host;x-amz-date`.
///
/// Duplicates are rejected: with them, a short unauthenticated request could expand to a canonical
/// request of hundreds of megabytes.
fn parse_signed_headers(text: &str) -> Option<Vec<String>> {
    let legal =
        |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b"!#$%&'*+-.^_`|~".contains(&b);
    let names: Vec<String> = text.split(';').map(str::to_owned).collect();
    let mut seen = BTreeSet::new();
    names
        .iter()
        .all(|name| !name.is_empty() && name.bytes().all(legal) && seen.insert(name))
        .then_some(names)
}

/// The parameters of a presigned request.
#[derive(Default)]
struct PresignParams {
    algorithm: Option<String>,
    credential: Option<String>,
    date: Option<String>,
    expires: Option<String>,
    signed_headers: Option<String>,
    signature: Option<String>,
    content_sha256: Option<String>,
    token: Option<String>,
    is_v2: bool,
}

impl PresignParams {
    fn parse(query: &str) -> Result<Self, Error> {
        let mut params = Self::default();
        // Fast path. No client percent-encodes these parameter names.
        if !query.contains("X-Amz-") && !query.contains("AWSAccessKeyId") {
            return Ok(params);
        }
        for pair in query.split('&') {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let slot = match name {
                "X-Amz-Algorithm" => &mut params.algorithm,
                "X-Amz-Credential" => &mut params.credential,
                "X-Amz-Date" => &mut params.date,
                "X-Amz-Expires" => &mut params.expires,
                "X-Amz-SignedHeaders" => &mut params.signed_headers,
                "X-Amz-Signature" => &mut params.signature,
                "X-Amz-Content-Sha256" => &mut params.content_sha256,
                "X-Amz-Security-Token" => &mut params.token,
                "AWSAccessKeyId" => {
                    params.is_v2 = true;
                    continue;
                }
                _ => continue,
            };
            let value = url_decode(value).ok_or(Error::QueryMalformed("invalid UTF-8"))?;
            if slot.replace(value).is_some() {
                return Err(Error::QueryMalformed("duplicate parameter"));
            }
        }
        Ok(params)
    }

    /// Returns whether the query carries a credential.
    fn has_credential(&self) -> bool {
        self.is_v4() || self.is_v2
    }

    fn is_v4(&self) -> bool {
        self.algorithm.is_some() || self.credential.is_some() || self.signature.is_some()
    }
}
