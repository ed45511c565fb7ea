//! Client-side SigV4 signing.

use http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use types::Timestamp;

use crate::key::{AccessKey, SecretKey};
use crate::sigv4::canonical::{self, Parts, RequestView};
use crate::sigv4::chunk::ChunkSigner;
use crate::sigv4::payload::PayloadHash;
use crate::sigv4::signing_key::{Scope, SigningKey};
use crate::sigv4::{ALGORITHM, date};

/// Headers that proxies and HTTP libraries change, so they stay unsigned.
const UNSIGNED_HEADERS: [HeaderName; 8] = [
    header::AUTHORIZATION,
    header::USER_AGENT,
    header::EXPECT,
    header::CONNECTION,
    header::ACCEPT_ENCODING,
    header::CONTENT_LENGTH,
    header::TRANSFER_ENCODING,
    header::TE,
];

/// Signs requests with one credential for one region. Caches the current day's signing key.
#[derive(Debug)]
pub struct Signer {
    access_key: AccessKey,
    secret: SecretKey,
    key: SigningKey,
}

impl Signer {
    /// Creates a signer for the service `s3`.
    pub fn new(access_key: AccessKey, secret: SecretKey, region: &str) -> Self {
        Self::for_service(access_key, secret, region, "s3")
    }

    /// Creates a signer for any AWS service, such as `kms`. Paths are encoded once, as for S3.
    pub fn for_service(
        access_key: AccessKey,
        secret: SecretKey,
        region: &str,
        service: &str,
    ) -> Self {
        let scope = Scope {
            date: String::new(),
            region: region.to_owned(),
            service: service.to_owned(),
        };
        Self {
            access_key,
            key: SigningKey::derive(&secret, scope),
            secret,
        }
    }

    /// Returns the signing key, deriving it again if the day has changed.
    fn key_for_date(&mut self, date: &str) -> &SigningKey {
        let day = date.get(..8).unwrap_or(date);
        if self.key.scope().date != day {
            let scope = Scope {
                date: day.to_owned(),
                ..self.key.scope().clone()
            };
            self.key = SigningKey::derive(&self.secret, scope);
        }
        &self.key
    }

    /// Signs a request by adding `x-amz-date`, `x-amz-content-sha256` and `authorization`.
    ///
    /// `headers` must already contain `host`, and `path` and `query` must be percent-encoded.
    /// Returns a chunk signer if the payload has signed chunks.
    pub fn sign(
        &mut self,
        method: &Method,
        path: &str,
        query: &str,
        headers: &mut HeaderMap,
        payload: PayloadHash,
        now: Timestamp,
    ) -> Option<ChunkSigner> {
        let date = date::format(now);
        let payload_text = payload.to_text();
        headers.insert("x-amz-date", header_value(&date));
        headers.insert("x-amz-content-sha256", header_value(&payload_text));
        headers.remove(header::AUTHORIZATION);
        let mut signed_headers: Vec<String> = headers
            .keys()
            .filter(|name| !UNSIGNED_HEADERS.contains(name))
            .map(|name| name.as_str().to_owned())
            .collect();
        signed_headers.sort();
        let parts = Parts {
            path: &canonical::path(path),
            query: &canonical::query(query, None),
            signed_headers: &signed_headers,
            payload: &payload_text,
        };
        let view = RequestView {
            method,
            path,
            query,
            headers,
        };
        let canonical = canonical::request(&view, &parts);
        let key = self.key_for_date(&date);
        let signature = key.sign_request(&date, &canonical);
        let chunks = payload
            .has_signed_chunks()
            .then(|| ChunkSigner::new(key.clone(), &date, signature));
        let text = format!(
            "{ALGORITHM} Credential={}/{},SignedHeaders={},Signature={}",
            self.access_key,
            self.key.scope(),
            signed_headers.join(";"),
            hex::encode(signature)
        );
        headers.insert(header::AUTHORIZATION, header_value(&text));
        chunks
    }

    /// Returns the signature fields of a POST form. `policy` receives the fields that the POST
    /// policy must allow, and returns that policy in Base64.
    pub fn sign_form(
        &mut self,
        now: Timestamp,
        policy: impl FnOnce(&[(&'static str, String)]) -> String,
    ) -> Vec<(&'static str, String)> {
        let date = date::format(now);
        let scope = self.key_for_date(&date).scope().to_string();
        let mut fields = vec![
            ("x-amz-algorithm", ALGORITHM.to_owned()),
            ("x-amz-credential", format!("{}/{scope}", self.access_key)),
            ("x-amz-date", date),
        ];
        let policy = policy(&fields);
        let signature = hex::encode(self.key.sign_lines(&[policy.as_bytes()]));
        fields.extend([("policy", policy), ("x-amz-signature", signature)]);
        fields
    }

    /// Returns the query of a presigned URL that is valid for `expires_secs` from `now`.
    ///
    /// Only the `host` header is signed, and the body is not. `query` holds additional
    /// percent-encoded parameters.
    pub fn presign(
        &mut self,
        method: &Method,
        path: &str,
        query: &str,
        host: &str,
        expires_secs: u64,
        now: Timestamp,
    ) -> String {
        let date = date::format(now);
        let scope = self.key_for_date(&date).scope().to_string();
        let credential = canonical::url_encode(&format!("{}/{scope}", self.access_key));
        let mut query = match query {
            "" => String::new(),
            query => format!("{query}&"),
        };
        query.push_str(&format!(
            "X-Amz-Algorithm={ALGORITHM}&X-Amz-Credential={credential}&X-Amz-Date={date}\
             &X-Amz-Expires={expires_secs}&X-Amz-SignedHeaders=host"
        ));
        let mut headers = HeaderMap::new();
        headers.insert(header::HOST, header_value(host));
        let parts = Parts {
            path: &canonical::path(path),
            query: &canonical::query(&query, None),
            signed_headers: &["host".to_owned()],
            payload: &PayloadHash::Unsigned.to_text(),
        };
        let view = RequestView {
            method,
            path,
            query: &query,
            headers: &headers,
        };
        let canonical = canonical::request(&view, &parts);
        let signature = self.key.sign_request(&date, &canonical);
        format!("{query}&X-Amz-Signature={}", hex::encode(signature))
    }
}

/// Converts text to a header value. Only a caller's host can be invalid; it becomes empty, and the
/// server then reports a signature mismatch.
fn header_value(text: &str) -> HeaderValue {
    HeaderValue::from_bytes(text.as_bytes()).unwrap_or(HeaderValue::from_static(""))
}
