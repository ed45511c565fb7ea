//! Verification of SigV4 signatures.

use std::borrow::Cow;

use http::HeaderMap;
use s3_types::{Query, signed_query_headers};
use subtle::ConstantTimeEq;
use types::Timestamp;

use crate::error::Error;
use crate::key::AccessKey;
use crate::policy::ConditionValues;
use crate::sigv4::ALGORITHM;
use crate::sigv4::canonical::{self, Parts, RequestView};
use crate::sigv4::chunk::ChunkSigner;
use crate::sigv4::claim::ClaimV4;
use crate::sigv4::payload::PayloadHash;
use crate::sigv4::proxied::original_headers;
use crate::sigv4::signing_key::{Scope, SigningKey};

/// Maximum clock skew between client and server: 15 minutes.
pub const CLOCK_SKEW_MAX_MS: u64 = 900_000;
/// Maximum size of a canonical request whose variants are tried, in bytes. Bounds the work that a
/// wrong signature causes.
const RETRIED_REQUEST_LEN_MAX: usize = 16 << 10;

/// MinIO's headers that make a request affect other objects than the one in its path.
const EXTENSION_HEADERS: [&str; 2] = ["x-minio-extract", "x-minio-force-delete"];
/// The prefixes of the headers that must be signed: those of AWS and of the replication protocol.
const SIGNED_PREFIXES: [&str; 3] = ["x-amz-", "x-minio-source-", "x-sarsen-source-"];

/// Proof that a request was signed with an access key's secret. Only verification creates it.
#[derive(Debug)]
pub struct VerifiedSignature {
    access_key: AccessKey,
    payload: PayloadHash,
    chunks: Option<ChunkSigner>,
    auth_type: AuthType,
}

/// How a request was signed.
#[derive(Debug, Clone, Copy)]
enum AuthType {
    /// A SigV4 header, with its signing time.
    HeaderV4(Timestamp),
    /// A SigV4 presigned URL, with its signing time.
    QueryV4(Timestamp),
    /// A SigV2 presigned URL, which has no signing time.
    QueryV2,
    /// A SigV2 header, with its signing time.
    HeaderV2(Timestamp),
    /// A POST form, with its signing time if it uses SigV4.
    Form(Option<Timestamp>),
}

impl VerifiedSignature {
    /// Creates a proof without chunk signatures, as for a SigV2 presigned URL.
    pub(crate) fn without_chunk_signer(access_key: AccessKey, payload: PayloadHash) -> Self {
        Self {
            access_key,
            payload,
            chunks: None,
            auth_type: AuthType::QueryV2,
        }
    }

    /// Marks the proof as that of a SigV2 header signed at `at`.
    pub(crate) fn into_v2_header(self, at: Timestamp) -> Self {
        let auth_type = AuthType::HeaderV2(at);
        Self { auth_type, ..self }
    }

    /// Returns whether the request used a SigV2 header or presigned URL.
    pub fn is_version_2(&self) -> bool {
        matches!(self.auth_type, AuthType::HeaderV2(_) | AuthType::QueryV2)
    }

    /// Returns whether the request used a presigned URL.
    pub fn is_presigned(&self) -> bool {
        matches!(self.auth_type, AuthType::QueryV4(_) | AuthType::QueryV2)
    }

    /// Returns whether the request is a form with a signed POST policy.
    pub fn is_form(&self) -> bool {
        matches!(self.auth_type, AuthType::Form(_))
    }

    /// Creates the proof for a signed POST policy.
    pub(super) fn for_form(access_key: AccessKey, at: Option<Timestamp>) -> Self {
        Self {
            auth_type: AuthType::Form(at),
            ..Self::without_chunk_signer(access_key, PayloadHash::Unsigned)
        }
    }

    /// Sets the condition keys that describe the signature (S3 API Reference, "Signature Version 4
    /// authentication specific policy keys").
    pub fn set_condition_keys(&self, context: &mut ConditionValues, now: Timestamp) {
        let (version, auth_type, at) = match self.auth_type {
            AuthType::HeaderV4(at) => (ALGORITHM, "REST-HEADER", Some(at)),
            AuthType::QueryV4(at) => (ALGORITHM, "REST-QUERY-STRING", Some(at)),
            AuthType::Form(at) => (at.map_or("AWS", |_| ALGORITHM), "POST", at),
            AuthType::HeaderV2(at) => ("AWS", "REST-HEADER", Some(at)),
            AuthType::QueryV2 => ("AWS", "REST-QUERY-STRING", None),
        };
        context.set("s3:signatureversion", version);
        context.set("s3:authType", auth_type);
        context.set("s3:x-amz-content-sha256", self.payload.to_text());
        if let Some(at) = at {
            let age = now.as_millis().saturating_sub(at.as_millis());
            context.set("s3:signatureAge", age.to_string());
        }
    }

    /// Returns the access key that signed the request.
    pub fn access_key(&self) -> &AccessKey {
        &self.access_key
    }

    /// Returns the signed payload hash. The caller must still check the body against it.
    pub fn payload(&self) -> PayloadHash {
        self.payload
    }

    /// Takes the verifier for signed chunks. Returns `None` if there is none, or it was taken.
    pub fn take_chunk_signer(&mut self) -> Option<ChunkSigner> {
        self.chunks.take()
    }
}

/// The service and region that a signature's scope must match.
#[derive(Debug, Clone, Copy)]
pub struct Endpoint<'a> {
    service: &'static str,
    region: Option<&'a str>,
}

impl<'a> Endpoint<'a> {
    /// The STS API, in any region.
    pub const STS: Self = Self {
        service: "sts",
        region: None,
    };

    /// The S3 and admin APIs. `None` accepts any region.
    pub fn s3(region: Option<&'a str>) -> Self {
        let service = "s3";
        Self { service, region }
    }

    pub(super) fn accepts(self, scope: &Scope) -> bool {
        scope.service == self.service && self.region.is_none_or(|region| region == scope.region)
    }
}

impl ClaimV4 {
    /// Runs the checks that need no secret. Calling this before caching a signing key limits the
    /// cache to valid scopes.
    ///
    /// # Errors
    ///
    /// Fails if the scope or time is wrong, or a required header is not signed.
    pub fn check(
        &self,
        view: &RequestView<'_>,
        endpoint: Endpoint<'_>,
        now: Timestamp,
    ) -> Result<(), Error> {
        if self.scope.service != endpoint.service {
            return Err(self.malformed(match endpoint.service {
                "s3" => "the service is wrong, this endpoint belongs to \"s3\"",
                _ => "the service is wrong, this endpoint belongs to \"sts\"",
            }));
        }
        let region = endpoint.region;
        if let Some(expected) = region.filter(|region| *region != self.scope.region) {
            return Err(Error::RegionMismatch {
                expected: expected.to_owned(),
                presigned: self.expires_secs.is_some(),
            });
        }
        if !self.date.starts_with(&self.scope.date) {
            return Err(self.malformed("the credential's date is not that of X-Amz-Date"));
        }
        self.check_time(now)?;
        self.check_headers(view)
    }

    fn check_time(&self, now: Timestamp) -> Result<(), Error> {
        let now = now.as_millis();
        let at = self.signed_at.as_millis();
        match self.expires_secs {
            None if now.abs_diff(at) > CLOCK_SKEW_MAX_MS => Err(Error::Skewed),
            None => Ok(()),
            Some(_) if at > now.saturating_add(CLOCK_SKEW_MAX_MS) => Err(Error::NotValidYet),
            Some(secs) if now > at.saturating_add(secs.saturating_mul(1000)) => Err(Error::Expired),
            Some(_) => Ok(()),
        }
    }

    /// Checks that `host`, [`EXTENSION_HEADERS`] and all headers with [`SIGNED_PREFIXES`] are
    /// signed, so that an intermediary cannot add one.
    ///
    /// Two are exempt: `x-amz-content-sha256` is always part of the canonical request, and
    /// CloudFront's `x-amz-cf-id` has no effect here.
    fn check_headers(&self, view: &RequestView<'_>) -> Result<(), Error> {
        let signed = |name: &str| self.signed_headers.iter().any(|signed| signed == name);
        let mut missing: Vec<&str> = view
            .headers
            .keys()
            .map(|name| name.as_str())
            .filter(|name| {
                SIGNED_PREFIXES
                    .iter()
                    .any(|prefix| name.starts_with(prefix))
                    || EXTENSION_HEADERS.contains(name)
            })
            .filter(|name| !matches!(*name, "x-amz-content-sha256" | "x-amz-cf-id"))
            .filter(|name| !signed(name))
            .collect();
        if !signed("host") {
            missing.push("host");
        }
        if missing.is_empty() {
            return Ok(());
        }
        missing.sort_unstable();
        Err(Error::HeadersNotSigned(missing.join(", ")))
    }

    /// Verifies the signature with a key derived for this claim's scope and access key.
    ///
    /// # Errors
    ///
    /// The errors of [`Self::check`], or [`Error::SignatureMismatch`].
    pub fn verify(
        &self,
        view: &RequestView<'_>,
        key: &SigningKey,
        endpoint: Endpoint<'_>,
        now: Timestamp,
    ) -> Result<VerifiedSignature, Error> {
        self.check(view, endpoint, now)?;
        if key.scope() != &self.scope {
            return Err(Error::SignatureMismatch);
        }
        if !self.is_signed_by(view, key) {
            return Err(Error::SignatureMismatch);
        }
        let chunks = self
            .payload
            .has_signed_chunks()
            .then(|| ChunkSigner::new(key.clone(), &self.date, self.signature));
        Ok(VerifiedSignature {
            access_key: self.access_key.clone(),
            payload: self.payload,
            chunks,
            auth_type: match self.expires_secs {
                None => AuthType::HeaderV4(self.signed_at),
                Some(_) => AuthType::QueryV4(self.signed_at),
            },
        })
    }

    /// Returns whether the signature matches the request, or an equivalent one.
    fn is_signed_by(&self, view: &RequestView<'_>, key: &SigningKey) -> bool {
        let without = self.expires_secs.map(|_| "X-Amz-Signature");
        let query = canonical::query(view.query, without);
        self.is_signed_with_query(view, key, &query) || {
            let by_name = canonical::query_sorted_by_name(view.query, without);
            by_name != query && self.is_signed_with_query(view, key, &by_name)
        }
    }

    /// Returns whether the signature matches the request with this canonical query.
    ///
    /// The canonical path is tried first, then the path as sent, then with unescaped slashes.
    /// Clients differ in what they escape, and all forms decode to the same bytes. Last come the
    /// headers as they may have been before a proxy.
    fn is_signed_with_query(&self, view: &RequestView<'_>, key: &SigningKey, query: &str) -> bool {
        let payload = self.payload.to_text();
        let path = canonical::path(view.path);
        let build = |headers: &HeaderMap, path: &str| {
            let parts = Parts {
                path,
                query,
                signed_headers: &self.signed_headers,
                payload: &payload,
            };
            canonical::request(&RequestView { headers, ..*view }, &parts)
        };
        let is_valid = |canonical: &[u8]| {
            let signature = key.sign_request(&self.date, canonical);
            bool::from(signature.ct_eq(&self.signature))
        };
        let is_valid_respelled = |headers: &HeaderMap| {
            path != view.path && is_valid(&build(headers, view.path))
                || path.contains("%2F") && is_valid(&build(headers, &path.replace("%2F", "/")))
        };
        let headers = self.with_query_headers(view);
        let canonical = build(&headers, &path);
        if is_valid(&canonical) || is_valid_respelled(&headers) {
            return true;
        }
        canonical.len() <= RETRIED_REQUEST_LEN_MAX
            && original_headers(&headers, &self.signed_headers)
                .iter()
                .any(|headers| is_valid(&build(headers, &path)) || is_valid_respelled(headers))
    }

    /// Returns the request's headers, with the signed ones that a presigned URL has in its query.
    fn with_query_headers<'a>(&self, view: &RequestView<'a>) -> Cow<'a, HeaderMap> {
        let mut headers = Cow::Borrowed(view.headers);
        let is_missing = |name: &String| !view.headers.contains_key(name);
        if self.expires_secs.is_some()
            && self.signed_headers.iter().any(is_missing)
            && let Ok(query) = Query::parse(view.query)
        {
            let moved = signed_query_headers(&query, view.headers);
            headers.to_mut().extend(moved);
        }
        headers
    }
}
