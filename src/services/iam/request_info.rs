//! Request details that API handlers report for metrics, traces and the audit log.

use std::borrow::Cow;
use std::sync::{Arc, OnceLock};

use http::header::AUTHORIZATION;
use http::request::Parts;
use http::{HeaderMap, Uri};
use parking_lot::Mutex;
use s3_types::{ErrorCode, S3Error};
use tracing::Instrument;

use crate::redact::redact_unknown_key;
use crate::request_context::RequestContext;

/// Error codes that indicate failed authentication, as opposed to failed authorization.
const CREDENTIAL_ERRORS: [ErrorCode; 7] = [
    ErrorCode::ExpiredToken,
    ErrorCode::ExpiredTokenException,
    ErrorCode::InvalidAccessKeyId,
    ErrorCode::InvalidClientTokenId,
    ErrorCode::InvalidIdentityToken,
    ErrorCode::InvalidTokenId,
    ErrorCode::SignatureDoesNotMatch,
];

/// A response extension that describes the request, for metrics, traces and the audit log.
#[derive(Clone, Default)]
pub struct RequestInfo {
    /// The ID of the request.
    pub request_id: Option<types::RequestId>,
    /// The S3 operation, such as `PutObject`.
    pub operation: Option<&'static str>,
    /// The MinIO extension that the request uses, such as `snowball`.
    pub extension: Option<&'static str>,
    /// The caller, if authentication succeeded.
    pub ctx: Option<Arc<RequestContext>>,
    /// The S3 error code, if the request failed.
    pub error_code: Option<&'static str>,
    /// The objects listed in the request body.
    pub objects: Option<RequestObjects>,
    /// The changes that an admin request has proposed.
    pub changes: Option<RequestedChanges>,
    /// The claimed name if authentication failed; empty if the client gave none. It is safe to log.
    pub failed_login: Option<String>,
    /// The policy action of an S3 operation.
    pub action: Option<&'static str>,
    /// Whether it copies a change from another deployment.
    pub is_foreign: bool,
    /// Whether it is an admin operation that can change something.
    pub is_admin_change: bool,
    /// Whether it has passed keys to [`RequestInfoCell::report_key`].
    pub has_reported_keys: bool,
    /// The temporary credentials that an STS request has issued.
    pub issued: Option<Box<IssuedSession>>,
}

/// Temporary credentials, without their secrets.
#[derive(Clone)]
pub struct IssuedSession {
    /// The user who owns them.
    pub user: String,
    /// The user's name at an identity provider, or empty.
    pub login: String,
    /// Their access key.
    pub access_key: String,
}

/// The change of a key that the path of its request does not name.
#[derive(Default)]
pub struct ObjectChange<'a> {
    /// The policy action that it needs.
    pub action: &'static str,
    /// The bucket.
    pub bucket: &'a str,
    /// The key.
    pub key: &'a str,
    /// The version that it added or removed.
    pub version: Option<types::VersionId>,
    /// The size of a new object.
    pub size: u64,
    /// Whether it is a deletion.
    pub is_deletion: bool,
    /// Whether the deletion names a version.
    pub is_permanent: bool,
    /// Whether the version is a delete marker.
    pub is_marker: bool,
    /// `None` if it was interrupted, and may have taken effect.
    pub result: Option<Result<(), ErrorCode>>,
}

/// Receives each [`ObjectChange`] at once, because a request can make any number of them.
pub type ObjectSink = Box<dyn Fn(&RequestInfo, &ObjectChange<'_>) + Send + Sync>;

/// Marks a response whose operation is still running. It has succeeded only if the body is complete,
/// and otherwise failed with the [`S3Error`] that ends the body.
#[derive(Debug, Clone, Copy)]
pub struct OutcomeInBody;

impl RequestInfo {
    /// Records a failed login under `name` if the error rejects a credential.
    pub fn record_auth_failure(&mut self, error: &S3Error, name: &str) {
        if CREDENTIAL_ERRORS.contains(&error.code) {
            let name = if names_existing_key(error) {
                Cow::Borrowed(name)
            } else {
                redact_unknown_key(name)
            };
            self.failed_login.get_or_insert_with(|| name.into_owned());
        }
    }

    /// Records the error of a failed request. Does nothing for `None`.
    pub fn record_error(&mut self, failure: Option<&S3Error>, head: &Parts) {
        let Some(error) = failure else { return };
        self.error_code = Some(error.code.as_str());
        self.record_auth_failure(error, claimed_key(&head.headers, &head.uri));
    }
}

/// Returns whether the rejection of a credential shows that its access key exists.
fn names_existing_key(error: &S3Error) -> bool {
    match error.code {
        ErrorCode::SignatureDoesNotMatch | ErrorCode::ExpiredToken => true,
        // Only a key that exists has a reason of its own, such as being disabled.
        ErrorCode::InvalidAccessKeyId => error.message != error.code.message(),
        _ => false,
    }
}

/// Descriptions of the changes that one request proposes. Clones share them.
#[derive(Clone, Default)]
pub struct RequestedChanges(Arc<Mutex<String>>);

impl RequestedChanges {
    /// The length in bytes at which the summary is cut off. An import makes thousands of changes.
    const LEN_MAX: usize = 4096;

    /// Adds a description, which must not contain a secret.
    pub fn record(&self, change: &str) {
        let mut text = self.0.lock();
        let separator = if text.is_empty() { "" } else { "; " };
        for character in separator.chars().chain(change.chars()) {
            if text.len() >= Self::LEN_MAX {
                break;
            }
            text.push(character);
        }
    }

    /// Returns the descriptions, if there are any. A summary that was cut off ends with `...`.
    pub fn summary(&self) -> Option<String> {
        let text = self.0.lock();
        let end = if text.len() < Self::LEN_MAX {
            ""
        } else {
            "..."
        };
        (!text.is_empty()).then(|| format!("{}{end}", *text))
    }
}

/// The DER client certificate of a TLS connection, already verified against a trusted client CA.
///
/// The listener adds it to the extensions of each request.
#[derive(Debug, Clone)]
pub struct ClientCertificate(pub Arc<[u8]>);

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

    /// Returns the claimed name, if a check has started.
    pub fn name(&self) -> Option<String> {
        self.0.get().cloned()
    }
}

/// An extension of audited or traced requests, which the handler fills in before it acts.
///
/// A change can take effect after the client has disconnected. There is then no response to carry
/// the [`RequestInfo`].
#[derive(Clone, Default)]
pub struct RequestInfoCell(Arc<CellState>);

#[derive(Default)]
struct CellState {
    info: Mutex<RequestInfo>,
    sink: Option<ObjectSink>,
}

impl RequestInfoCell {
    /// Creates an empty cell that passes reported keys to `sink`.
    pub fn new(sink: Option<ObjectSink>) -> Self {
        let info = Mutex::default();
        Self(Arc::new(CellState { info, sink }))
    }

    /// Stores `info` in the request's cell and returns the cell, if the request has one.
    pub fn publish(head: &Parts, info: &RequestInfo) -> Option<Self> {
        let cell: &Self = head.extensions.get()?;
        *cell.0.info.lock() = info.clone();
        Some(cell.clone())
    }

    /// Records the objects listed in the request body.
    pub fn set_objects(&self, objects: RequestObjects) {
        self.0.info.lock().objects = Some(objects);
    }

    /// Reports the change of one key.
    pub fn report_key(&self, change: &ObjectChange<'_>) {
        if let Some(sink) = &self.0.sink {
            let mut info = self.0.info.lock();
            info.has_reported_keys = true;
            sink(&info, change);
        }
    }

    /// Returns the recorded information. It stays, for keys that are changed after a disconnect.
    pub fn get(&self) -> RequestInfo {
        self.0.info.lock().clone()
    }
}

/// Runs a multi-step operation in its own task, so that a client disconnect cannot interrupt it.
///
/// Do not use this for object writes or single cluster state commands: they must not take effect
/// after requests that the client has sent since.
///
/// # Errors
///
/// The error of `work`, or `InternalError` if its task panics or is cancelled.
pub async fn run_to_completion<T: Send + 'static>(
    work: impl Future<Output = Result<T, S3Error>> + Send + 'static,
) -> Result<T, S3Error> {
    let result = tokio::spawn(work.in_current_span()).await;
    result.map_err(|_| ErrorCode::InternalError)?
}

/// Returns the unverified access key of a request: its credential without the scope. Pass
/// it through [`redact_unknown_key`] before it is logged.
pub fn claimed_key<'a>(headers: &'a HeaderMap, uri: &'a Uri) -> &'a str {
    let signed = headers
        .get(AUTHORIZATION)
        .and_then(|value| str::from_utf8(value.as_bytes()).ok());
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
    key_of_credential(claimed.split([',', '&', ' ']).next().unwrap_or_default())
}

/// Removes the scope from a credential, which may be percent-encoded. The key keeps its own
/// slashes, so that a part of a secret key is not taken for a short name.
pub fn key_of_credential(credential: &str) -> &str {
    let before_scope = |slash: &str| {
        let rest = credential.strip_suffix("aws4_request")?;
        rest.rsplitn(5, slash).nth(4)
    };
    let key = ["/", "%2F", "%2f"].into_iter().find_map(before_scope);
    key.or(credential.split(['/', '%']).next())
        .unwrap_or_default()
}

/// The object keys, with optional version IDs, listed in a request body.
#[derive(Clone)]
pub struct RequestObjects(pub Arc<[(String, Option<String>)]>);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_name_of_a_failed_login_is_kept_only_if_the_key_exists() {
        let logged = |error: S3Error, name: &str| {
            let mut info = RequestInfo::default();
            info.record_auth_failure(&error, name);
            info.failed_login.unwrap()
        };
        let (short, long) = ("é".repeat(20), "é".repeat(21));
        let unknown = ErrorCode::InvalidAccessKeyId;
        assert_eq!(logged(unknown.into(), &short), short);
        assert_eq!(logged(unknown.into(), &long), "éééé…");
        assert_eq!(logged(S3Error::new(unknown, "disabled"), &long), long);
        assert_eq!(logged(ErrorCode::SignatureDoesNotMatch.into(), &long), long);
    }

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
        assert_eq!(key_of_credential("a/b/2026/r/s3/aws4_request"), "a/b");
        assert_eq!(key_of_credential("a%2F2026%2Fr%2Fs3%2Faws4_request"), "a");
        let plain: Uri = "/b".parse().unwrap();
        assert_eq!(claimed_key(&HeaderMap::new(), &plain), "");
    }
}
