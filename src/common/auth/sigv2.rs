//! Signature Version 2 (S3 Developer Guide, "Signing and authenticating REST requests").
//!
//! boto3 and `aws s3 presign` default to it for presigned URLs on custom endpoints. git-annex,
//! libs3 and Perl's library use it in headers.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit, Mac};
use http::{HeaderMap, HeaderName, HeaderValue};
use s3_types::{Query, parse_request_date, signed_query_headers};
use sha1::Sha1;
use subtle::ConstantTimeEq;
use types::Timestamp;

use crate::error::Error;
use crate::key::{AccessKey, SecretKey};
use crate::sigv4::{
    CLOCK_SKEW_MAX_MS, RequestView, VerifiedSignature, parse_date, presigned_payload,
    session_token, single_header, url_decode,
};

/// The signed query parameters, sorted: subresources and response overrides.
const SIGNED_PARAMS: [&str; 42] = [
    "accelerate",
    "acl",
    "analytics",
    "attributes",
    "cors",
    "defaultObjectAcl",
    "delete",
    "encryption",
    "inventory",
    "legal-hold",
    "lifecycle",
    "location",
    "logging",
    "metrics",
    "notification",
    "object-lock",
    "ownershipControls",
    "partNumber",
    "policy",
    "policyStatus",
    "publicAccessBlock",
    "replication",
    "requestPayment",
    "response-cache-control",
    "response-content-disposition",
    "response-content-encoding",
    "response-content-language",
    "response-content-type",
    "response-expires",
    "restore",
    "retention",
    "select",
    "select-type",
    "storageClass",
    "tagging",
    "torrent",
    "uploadId",
    "uploads",
    "versionId",
    "versioning",
    "versions",
    "website",
];

/// Parameters that are accepted unsigned: those of the signature itself, and listing options.
const UNSIGNED_PARAMS: [&str; 21] = [
    "AWSAccessKeyId",
    "Expires",
    "Signature",
    "content-md5",
    "content-type",
    "continuation-token",
    "delimiter",
    "encoding-type",
    "fetch-owner",
    "key-marker",
    "list-type",
    "marker",
    "max-keys",
    "max-parts",
    "max-uploads",
    "part-number-marker",
    "prefix",
    "start-after",
    "upload-id-marker",
    "version-id-marker",
    "x-id",
];

const TOKEN: &str = "x-amz-security-token";
const DATE: &str = "x-amz-date";
/// Prefix of the headers that are signed, and that a presigned URL may carry in its query.
const AMZ_PREFIX: &str = "x-amz-";

/// An unverified SigV2 signature.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimV2 {
    access_key: AccessKey,
    /// In Base64.
    signature: String,
    validity: Validity,
    token: Option<String>,
}

/// The period in which a signature is valid.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Validity {
    /// A presigned URL's expiry in Unix seconds, kept verbatim because the text is signed.
    Expires(String),
    /// The time of a header signature, which must be within the allowed clock skew.
    SignedAt(Timestamp),
}

impl ClaimV2 {
    /// Parses `key:signature` from the `Authorization` header.
    pub(crate) fn from_header(view: &RequestView<'_>, text: &str) -> Result<Self, Error> {
        let malformed = || Error::HeaderMalformed("expected AWS <key>:<signature>");
        let (key, signature) = text.trim().rsplit_once(':').ok_or_else(malformed)?;
        // Only in presigned URLs do `x-amz-*` parameters act as headers. Here, an attacker could
        // disable a header by moving it to the query, and the signature would still match.
        let mut names = query_pairs(view.query)?.into_iter().map(|(name, _)| name);
        // `AWSAccessKeyId` would make the parser take further headers from the query.
        if let Some(moved) =
            names.find(|name| name.starts_with(AMZ_PREFIX) || name == "AWSAccessKeyId")
        {
            return Err(Error::HeadersNotSigned(moved));
        }
        let date = single_header(view.headers, DATE)?.or(single_header(view.headers, "date")?);
        Ok(Self {
            access_key: AccessKey::parse(key).ok_or_else(malformed)?,
            signature: signature.to_owned(),
            validity: Validity::SignedAt(
                date.and_then(|text| parse_date(text).or_else(|| parse_request_date(text)))
                    .ok_or(Error::MissingDate)?,
            ),
            token: session_token(view.headers, None)?,
        })
    }

    pub(crate) fn from_query(view: &RequestView<'_>) -> Result<Self, Error> {
        const INCOMPLETE: Error = Error::QueryMalformed(
            "query-string authentication requires the Signature, Expires and AWSAccessKeyId \
             parameters",
        );
        let mut access_key = None;
        let mut signature = None;
        let mut expires = None;
        let mut session = None;
        for (name, value) in query_pairs(view.query)? {
            let slot = match name.as_str() {
                "AWSAccessKeyId" => &mut access_key,
                "Signature" => &mut signature,
                "Expires" => &mut expires,
                TOKEN => &mut session,
                _ => continue,
            };
            if slot.replace(value.unwrap_or_default()).is_some() {
                return Err(Error::QueryMalformed("duplicate parameter"));
            }
        }
        Ok(Self {
            access_key: access_key
                .and_then(|key| AccessKey::parse(&key))
                .ok_or(INCOMPLETE)?,
            signature: signature.ok_or(INCOMPLETE)?,
            validity: Validity::Expires(expires.ok_or(INCOMPLETE)?),
            token: session_token(view.headers, session)?,
        })
    }

    pub(crate) fn credential(&self) -> (&AccessKey, Option<&str>) {
        (&self.access_key, self.token.as_deref())
    }

    /// Verifies the signature. `bucket` is the bucket of a virtual-hosted-style request.
    ///
    /// # Errors
    ///
    /// Fails if the signature is expired or does not match, or if the query has a parameter that
    /// SigV2 cannot protect.
    pub fn verify(
        &self,
        view: &RequestView<'_>,
        bucket: Option<&str>,
        secret: &SecretKey,
        now: Timestamp,
    ) -> Result<VerifiedSignature, Error> {
        match &self.validity {
            Validity::Expires(expires) => {
                let invalid =
                    Error::QueryMalformed("Expires must be a number of seconds since 1970");
                if now.as_secs() > expires.parse::<u64>().map_err(|_| invalid)? {
                    return Err(Error::Expired);
                }
            }
            Validity::SignedAt(at)
                if now.as_millis().abs_diff(at.as_millis()) > CLOCK_SKEW_MAX_MS =>
            {
                return Err(Error::Skewed);
            }
            Validity::SignedAt(_) => {}
        }
        let headers = self.merged_headers(view)?;
        let view = &RequestView {
            headers: &headers,
            ..*view
        };
        let text = self.string_to_sign(view, bucket)?;
        let queries = signed_queries(view)?;
        let is_signed = |suffix: &str| {
            queries.iter().any(|query| {
                let text = [&text, suffix.as_bytes(), query.as_bytes()].concat();
                signature_matches(secret, &text, &self.signature)
            })
        };
        // Some clients sign a bucket path with a trailing slash even if they send it without.
        let is_bucket = bucket.is_none() && view.path.rfind('/') == Some(0) && view.path != "/";
        if !(is_signed("") || is_bucket && is_signed("/")) {
            return Err(Error::SignatureMismatch);
        }
        let payload = presigned_payload(view.headers, None)?;
        let verified = VerifiedSignature::without_chunk_signer(self.access_key.clone(), payload);
        Ok(match self.validity {
            Validity::Expires(_) => verified,
            Validity::SignedAt(at) => verified.into_v2_header(at),
        })
    }

    /// Returns the request's headers together with those in its query.
    fn merged_headers<'a>(&self, view: &RequestView<'a>) -> Result<Cow<'a, HeaderMap>, Error> {
        let mut headers = Cow::Borrowed(view.headers);
        let query = query_pairs(view.query)?;
        // boto3 moves headers to the query after signing them. A real header takes precedence.
        for (name, value) in query
            .iter()
            .filter(|(name, _)| name.starts_with(AMZ_PREFIX))
        {
            let value = HeaderValue::from_bytes(value.as_deref().unwrap_or_default().as_bytes());
            let (Ok(header), Ok(value)) = (HeaderName::try_from(name), value) else {
                return Err(Error::HeadersNotSigned(name.clone()));
            };
            headers.to_mut().entry(header).or_insert(value);
        }
        if let (Validity::Expires(_), Ok(query)) = (&self.validity, Query::parse(view.query)) {
            let moved = signed_query_headers(&query, view.headers);
            if !moved.is_empty() {
                headers.to_mut().extend(moved);
            }
        }
        if let Some(token) = &self.token {
            // The token is signed as a header even if it is sent in the query.
            let token = HeaderValue::from_str(token).map_err(|_| Error::InvalidToken)?;
            headers.to_mut().insert(TOKEN, token);
        }
        Ok(headers)
    }

    /// Builds the string to sign, without its query: method, `Content-MD5`, `Content-Type`, date or
    /// `Expires`, all `x-amz-*` headers, and the path.
    fn string_to_sign(
        &self,
        view: &RequestView<'_>,
        bucket: Option<&str>,
    ) -> Result<Vec<u8>, Error> {
        let header = |name: &str| {
            view.headers
                .get(name)
                .map_or(&b""[..], |value| value.as_bytes())
        };
        let is_repeated = |name: &&str| view.headers.get_all(*name).iter().count() > 1;
        if let Some(name) = ["content-md5", "content-type"]
            .into_iter()
            .find(is_repeated)
        {
            return Err(Error::HeadersNotSigned(name.to_owned()));
        }
        let mut text = Vec::with_capacity(256);
        for line in [
            view.method.as_str().as_bytes(),
            header("content-md5"),
            header("content-type"),
            match &self.validity {
                Validity::Expires(expires) => expires.as_bytes(),
                // `x-amz-date` is signed with the other `x-amz-*` headers.
                Validity::SignedAt(_) if view.headers.contains_key(DATE) => b"",
                Validity::SignedAt(_) => header("date"),
            },
        ] {
            text.extend_from_slice(line.trim_ascii());
            text.push(b'\n');
        }
        let mut names: Vec<&str> = view.headers.keys().map(|name| name.as_str()).collect();
        names.retain(|name| name.starts_with(AMZ_PREFIX));
        names.sort_unstable();
        for name in names {
            text.extend_from_slice(name.as_bytes());
            let values = view.headers.get_all(name).iter();
            for (i, value) in values.enumerate() {
                text.push(if i == 0 { b':' } else { b',' });
                text.extend_from_slice(value.as_bytes().trim_ascii());
            }
            text.push(b'\n');
        }
        if let Some(bucket) = bucket {
            text.push(b'/');
            text.extend_from_slice(bucket.as_bytes());
        }
        text.extend_from_slice(view.path.as_bytes());
        Ok(text)
    }
}

/// Returns the signed part of the query: as sent, and with each of the equivalent spellings `name`
/// and `name=` for parameters without a value.
///
/// Rejects parameters that are neither signed nor harmless, which would let the holder of a
/// presigned URL change its operation.
fn signed_queries(view: &RequestView<'_>) -> Result<Vec<String>, Error> {
    let mut signed = query_pairs(view.query)?;
    for (name, _) in &signed {
        let known =
            SIGNED_PARAMS.contains(&name.as_str()) || UNSIGNED_PARAMS.contains(&name.as_str());
        if !known && !name.starts_with(AMZ_PREFIX) {
            return Err(Error::HeadersNotSigned(name.clone()));
        }
    }
    signed.retain(|(name, _)| SIGNED_PARAMS.contains(&name.as_str()));
    signed.sort();
    let respelled = |empty: Option<&str>| {
        let mut pairs = signed.clone();
        for (_, value) in &mut pairs {
            if value.as_ref().is_none_or(String::is_empty) {
                *value = empty.map(str::to_owned);
            }
        }
        format_query(&pairs)
    };
    let mut queries = vec![
        format_query(&signed)?,
        respelled(None)?,
        respelled(Some(""))?,
    ];
    queries.dedup();
    Ok(queries)
}

fn format_query(signed: &[(String, Option<String>)]) -> Result<String, Error> {
    let mut out = String::new();
    for (i, (name, value)) in signed.iter().enumerate() {
        out.push(if i == 0 { '?' } else { '&' });
        out.push_str(name);
        if let Some(value) = value {
            // Values are signed unescaped. Without this check, an attacker could drop a signed
            // parameter by embedding it in the previous value.
            let mut embedded = value
                .split('&')
                .skip(1)
                .filter_map(|pair| pair.split('=').next());
            if let Some(hidden) = embedded.find(|name| SIGNED_PARAMS.contains(name)) {
                return Err(Error::HeadersNotSigned(hidden.to_owned()));
            }
            out.push('=');
            out.push_str(value);
        }
    }
    Ok(out)
}

/// Returns the decoded names and values of a query.
fn query_pairs(query: &str) -> Result<Vec<(String, Option<String>)>, Error> {
    let text = |raw| url_decode(raw).ok_or(Error::QueryMalformed("invalid UTF-8"));
    let pairs = query.split('&').filter(|pair| !pair.is_empty());
    pairs
        .map(|pair| match pair.split_once('=') {
            Some((name, value)) => Ok((text(name)?, Some(text(value)?))),
            None => Ok((text(pair)?, None)),
        })
        .collect()
}

/// Compares a Base64 signature with the HMAC-SHA1 of `text`, in constant time.
pub(crate) fn signature_matches(secret: &SecretKey, text: &[u8], signature: &str) -> bool {
    let mut mac = Hmac::<Sha1>::new_from_slice(secret.reveal().as_bytes())
        .expect("HMAC takes keys of any length");
    mac.update(text);
    let expected = STANDARD.encode(mac.finalize().into_bytes());
    expected.as_bytes().ct_eq(signature.as_bytes()).into()
}

#[cfg(test)]
mod tests;
