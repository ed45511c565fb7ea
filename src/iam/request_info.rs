//! What doors tell of requests.

use std::sync::{Arc, OnceLock};

use http::header::AUTHORIZATION;
use http::request::Parts;
use http::{HeaderMap, Uri};
use parking_lot::Mutex;
use s3_types::{ErrorCode, S3Error};
use tracing::Instrument;

use crate::request_context::RequestContext;

/// Refusals of who somebody is, and not of what they want.
const CREDENTIAL_ERRORS: [ErrorCode; 7] = [
    ErrorCode::ExpiredToken,
    ErrorCode::ExpiredTokenException,
    ErrorCode::InvalidAccessKeyId,
    ErrorCode::InvalidClientTokenId,
    ErrorCode::InvalidIdentityToken,
    ErrorCode::InvalidTokenId,
    ErrorCode::SignatureDoesNotMatch,
];

/// What a door found out about a request: an extension of its answer, for metrics, traces and audits.
#[derive(Clone, Default)]
pub struct RequestInfo {
    /// The operation of S3, such as `PutObject`.
    pub operation: Option<&'static str>,
    /// Whoever asked, once that was proven.
    pub ctx: Option<Arc<RequestContext>>,
    /// The code of the error, if there was one.
    pub error_code: Option<&'static str>,
    /// What its document named.
    pub objects: Option<RequestObjects>,
    /// Who somebody claimed to be whose credential was refused; empty if they gave no name.
    pub failed_login: Option<String>,
}

impl RequestInfo {
    /// Records a failed sign-in under `name` if the error rejects a credential.
    pub fn record_auth_failure(&mut self, error: &S3Error, name: &str) {
        if CREDENTIAL_ERRORS.contains(&error.code) {
            self.failed_login.get_or_insert_with(|| name.to_owned());
        }
    }

    /// Notes why a request was refused, if it was.
    pub fn record_error(&mut self, failure: Option<&S3Error>, head: &Parts) {
        let Some(error) = failure else { return };
        self.error_code = Some(error.code.as_str());
        self.record_auth_failure(error, claimed_key(&head.headers, &head.uri));
    }
}

/// A request extension that records that LDAP or the identity plugin is checking a credential.
///
/// It lets the server count the attempt even if the client disconnects before the response.
#[derive(Clone, Default)]
pub struct ExternalLogin(Arc<OnceLock<String>>);

impl ExternalLogin {
    /// Records that the check begins. `name` is empty if the client gave none.
    pub fn begin(&self, name: &str) {
        self.0.get_or_init(|| name.to_owned());
    }

    /// Returns the claimed name, if a check has begun.
    pub fn name(&self) -> Option<String> {
        self.0.get().cloned()
    }
}

/// What a door knows of a request before it acts: an extension of those that somebody watches. A change may happen though its
/// client hangs up, and then there is no answer to tell of it.
#[derive(Clone, Default)]
pub struct RequestInfoSlot(Arc<Mutex<RequestInfo>>);

impl RequestInfoSlot {
    /// That of a request, if it is watched; it knows from now on what is served.
    pub fn publish(head: &Parts, info: &RequestInfo) -> Option<Self> {
        let slot: &Self = head.extensions.get()?;
        *slot.0.lock() = info.clone();
        Some(slot.clone())
    }

    /// Notes what the request's document names.
    pub fn set_objects(&self, objects: RequestObjects) {
        self.0.lock().objects = Some(objects);
    }

    /// What it knows.
    pub fn take(&self) -> RequestInfo {
        std::mem::take(&mut self.0.lock())
    }
}

/// Work of several steps that is not left half done when its client goes. Not for changes of objects or single ones of intent,
/// which must not come behind what that client has sent since.
pub async fn run_to_completion<T: Send + 'static>(
    work: impl Future<Output = Result<T, S3Error>> + Send + 'static,
) -> Result<T, S3Error> {
    let result = tokio::spawn(work.in_current_span()).await;
    result.map_err(|_| ErrorCode::InternalError)?
}

/// The access key that a request says it is signed with: up to the first slash of its credential. No secret is in that.
pub fn claimed_key<'a>(headers: &'a HeaderMap, uri: &'a Uri) -> &'a str {
    let signed = headers
        .get(AUTHORIZATION)
        .and_then(|value| value.to_str().ok());
    if let Some((key, _)) = signed.and_then(|value| value.strip_prefix("AWS ")?.split_once(':')) {
        return key;
    }
    let signed = signed.and_then(|value| value.split_once("Credential="));
    let query = uri.query().unwrap_or_default();
    let presigned = ["X-Amz-Credential=", "AWSAccessKeyId="];
    let presigned = presigned
        .into_iter()
        .find_map(|name| query.split_once(name));
    let claimed = signed
        .or(presigned)
        .map_or("", |(_, credential)| credential);
    claimed
        .split(['/', '%', ',', '&', ' '])
        .next()
        .unwrap_or_default()
}

/// Objects that a request names in its document, each perhaps with a version.
#[derive(Clone)]
pub struct RequestObjects(pub Arc<[(String, Option<String>)]>);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claimed_key_excludes_signature() {
        let mut headers = HeaderMap::new();
        let url: Uri = "/b?X-Amz-Credential=linked%2F2026&X-Amz-Signature=canary"
            .parse()
            .unwrap();
        assert_eq!(claimed_key(&headers, &url), "linked");
        let signed = "AWS4-HMAC-SHA256 Credential=signed/2026/r/s3/aws4_request, SignedHeaders=host, Signature=canary";
        headers.insert(AUTHORIZATION, signed.parse().unwrap());
        assert_eq!(claimed_key(&headers, &url), "signed");
        let plain: Uri = "/b".parse().unwrap();
        assert_eq!(claimed_key(&HeaderMap::new(), &plain), "");
    }
}
