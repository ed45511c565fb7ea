//! Signs S3, admin and STS requests, and passes them to the backend.

use std::sync::Arc;

use admin_types::routes;
use auth::{AccessKey, PayloadHash, SecretKey, Signer, url_encode};
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HOST, USER_AGENT};
use http::request::Parts;
use http::{Extensions, HeaderMap, HeaderValue, Method, Request};
use http_body_util::BodyExt;
use iam::{ConsoleRequest, IncomingBody, RequestInfo};
use s3_types::{Element, ErrorCode, S3Error};
use serde::{Deserialize, Serialize};
use server_http::listen::Caller;
use sha2::{Digest, Sha256};
use sts::encode_form;
use types::BucketName;

use crate::backend::Backend;
use crate::error::Error;
use crate::response::ConsoleResponse;

/// The `Host` of all API calls. The browser's could be mistaken for a virtual-hosted bucket.
const API_HOST: &str = "localhost";
/// The first path segment of the admin API and the health probes.
const RESERVED_BUCKET: &str = "minio";

/// The credentials of a session, a share link or a user who has entered a password.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Credentials {
    pub(crate) access_key: String,
    pub(crate) secret_key: String,
    pub(crate) token: Option<String>,
}

impl Credentials {
    pub(crate) fn long_term(access_key: &str, secret_key: &str) -> Self {
        Self {
            access_key: access_key.to_owned(),
            secret_key: secret_key.to_owned(),
            token: None,
        }
    }
}

/// An unsigned API request. `path` and `query` are percent-encoded.
#[derive(Default)]
pub(crate) struct ApiRequest {
    pub(crate) method: Method,
    pub(crate) path: String,
    pub(crate) query: String,
    pub(crate) headers: HeaderMap,
    pub(crate) body: IncomingBody,
}

impl ApiRequest {
    /// Creates a GET request for an object, or for the bucket if `key` is empty.
    pub(crate) fn s3(bucket: &str, key: &str, query: &[(&str, &str)]) -> Result<Self, Error> {
        if bucket == RESERVED_BUCKET {
            let message = "This bucket name is reserved. Choose another one.";
            return Err(S3Error::new(ErrorCode::InvalidBucketName, message).into());
        }
        if BucketName::parse(bucket).is_err() {
            return Err(S3Error::from(ErrorCode::InvalidBucketName).into());
        }
        Ok(Self {
            path: format!("/{bucket}/{}", url_encode(key).replace("%2F", "/")),
            query: encode_form(query),
            ..Self::default()
        })
    }

    /// Creates an admin request without a body.
    pub(crate) fn admin<R: routes::Request>(request: &R) -> Result<Self, Error> {
        let routes::Target { path, query } = request.target();
        let query = Vec::from_iter(query.iter().map(|(name, value)| (&**name, &**value)));
        Ok(Self {
            method: R::ROUTE.method.parse().map_err(Error::internal)?,
            path: url_encode(&path).replace("%2F", "/"),
            query: encode_form(&query),
            ..Self::default()
        })
    }
}

/// Makes API calls on behalf of one browser request, with its address and admission state.
pub(crate) struct ApiClient {
    backend: Arc<dyn Backend>,
    caller: Caller,
    pub(crate) extensions: Extensions,
    user_agent: Option<HeaderValue>,
    credentials: Option<Credentials>,
}

impl ApiClient {
    pub(crate) fn new(
        backend: &Arc<dyn Backend>,
        head: &Parts,
        caller: Caller,
        credentials: Option<Credentials>,
    ) -> Self {
        Self {
            backend: Arc::clone(backend),
            caller,
            extensions: head.extensions.clone(),
            user_agent: head.headers.get(USER_AGENT).cloned(),
            credentials,
        }
    }

    /// Sends an S3 or admin request, and returns its response whatever the status.
    ///
    /// # Errors
    ///
    /// `SessionExpired` or `InvalidCredentials` if the credentials are rejected.
    pub(crate) async fn send(&self, request: ApiRequest) -> Result<ConsoleResponse, Error> {
        let response = self
            .sign_and_call(request, "s3", PayloadHash::Unsigned)
            .await?;
        let is_session = self
            .credentials
            .as_ref()
            .is_some_and(|credentials| credentials.token.is_some());
        if request_info(&response).is_none_or(|info| info.failed_login.is_none()) {
            Ok(response)
        } else if is_session {
            Err(Error::session_expired())
        } else {
            Err(Error::invalid_credentials())
        }
    }

    /// Sends an STS request, and returns its response whatever the status.
    pub(crate) async fn send_sts(&self, form: &[(&str, &str)]) -> Result<ConsoleResponse, Error> {
        let form = encode_form(form);
        let payload = PayloadHash::Sha256(Sha256::digest(&form).into());
        let content_type = HeaderValue::from_static("application/x-www-form-urlencoded");
        let request = ApiRequest {
            method: Method::POST,
            path: "/".to_owned(),
            query: String::new(),
            headers: HeaderMap::from_iter([(CONTENT_TYPE, content_type)]),
            body: IncomingBody::Buffered(form.into()),
        };
        self.sign_and_call(request, "sts", payload).await
    }

    async fn sign_and_call(
        &self,
        request: ApiRequest,
        service: &str,
        payload: PayloadHash,
    ) -> Result<ConsoleResponse, Error> {
        let ApiRequest {
            method,
            path,
            query,
            mut headers,
            body,
        } = request;
        headers.insert(HOST, HeaderValue::from_static(API_HOST));
        headers.extend(self.user_agent.clone().map(|value| (USER_AGENT, value)));
        if let Some(credentials) = &self.credentials {
            if let Some(token) = &credentials.token {
                headers.insert(
                    "x-amz-security-token",
                    token.parse().map_err(Error::internal)?,
                );
            }
            let access_key =
                AccessKey::parse(&credentials.access_key).ok_or_else(Error::invalid_credentials)?;
            let secret = SecretKey::new(&credentials.secret_key);
            let settings = self.backend.settings();
            let mut signer = Signer::for_service(access_key, secret, &settings.region, service);
            let now = self.backend.now();
            signer.sign(&method, &path, &query, &mut headers, payload, now);
        }
        let uri = if query.is_empty() {
            path
        } else {
            format!("{path}?{query}")
        };
        let mut request = Request::new(body);
        *request.uri_mut() = uri
            .parse()
            .map_err(|_| S3Error::from(ErrorCode::InvalidURI))?;
        *request.method_mut() = method;
        *request.headers_mut() = headers;
        *request.extensions_mut() = self.extensions.clone();
        request.extensions_mut().insert(ConsoleRequest);
        Ok(self.backend.call(request, self.caller).await)
    }
}

/// Returns what the API handler reported about a request.
pub(crate) fn request_info(response: &ConsoleResponse) -> Option<&RequestInfo> {
    response.extensions().get()
}

/// Converts an error response of any API into an [`Error`].
pub(crate) async fn check_status(response: ConsoleResponse) -> Result<ConsoleResponse, Error> {
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    let code = request_info(&response).and_then(|info| info.error_code);
    let body = response
        .into_body()
        .collect()
        .await
        .map_err(Error::internal)?;
    let message = error_message(&body.to_bytes()).unwrap_or_else(|| status.to_string());
    Err(Error::new(status, code.unwrap_or("InternalError"), message))
}

/// Reads the body of a successful response.
pub(crate) async fn read_document(response: ConsoleResponse) -> Result<Bytes, Error> {
    let body = check_status(response).await?.into_body().collect().await;
    Ok(body.map_err(Error::internal)?.to_bytes())
}

/// Returns the text of the first descendant with this name.
pub(crate) fn find_text<'a>(element: &'a Element, name: &str) -> Option<&'a str> {
    element.children.iter().find_map(|child| {
        if child.name == name {
            child.raw_text().ok()
        } else {
            find_text(child, name)
        }
    })
}

/// Extracts the message from an admin, S3 or STS error document.
fn error_message(body: &[u8]) -> Option<String> {
    if let Ok(document) = serde_json::from_slice::<serde_json::Value>(body) {
        return document.get("Message")?.as_str().map(str::to_owned);
    }
    let parse = |root| Element::parse(body, root, body.len()).ok();
    let document = parse("Error").or_else(|| parse("ErrorResponse"))?;
    find_text(&document, "Message").map(str::to_owned)
}
