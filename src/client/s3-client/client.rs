//! HTTP client for one server: request signing, region discovery and retries.

use std::collections::BTreeMap;
use std::io::{self, Write, stderr};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use auth::{AccessKey, PayloadHash, SecretKey, Signer};
use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, TryStreamExt, stream};
use http::header::{AUTHORIZATION, CONTENT_LENGTH, HOST, USER_AGENT};
use http::response::Parts;
use http::uri::{Authority, Scheme};
use http::{HeaderMap, HeaderValue, Method, Request, Response, Uri};
use hyper::body::{Body, Incoming};
use hyper::client::conn::http1;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use rustls::ClientConfig;
use sha2::{Digest, Sha256};
use support::{Backoff, RateLimiter};
use tokio::io::DuplexStream;
use tokio::time::sleep;
use types::Timestamp;

use crate::body::{ByteStream, RequestBody, response_stream};
use crate::error::{ApiError, Error};
use crate::handler::Handler;
use crate::json_lines::JsonLines;
use crate::object::DigestedBody;
use crate::request::{ApiRequest, ApiResponse, MAX_XML_LEN};
use crate::resolver::{HostOverride, Resolver};
use crate::responder::Responder;
use crate::sse::SseRules;
use crate::tls::explain_error;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long sent data may remain unacknowledged before the connection is dropped.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of attempts for a request that fails with transient errors.
const MAX_ATTEMPTS: u32 = 6;
/// Maximum number of bytes allocated for a response body before it arrives.
const MAX_BODY_PREALLOC: usize = 64 << 20;
/// Maximum number of headers of a response. 2 KiB of user metadata can have over 1,000 fields.
const HEADERS_MAX: usize = 1200;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::MAX);
/// The signing region for servers without a configured region.
const DEFAULT_REGION: &str = "us-east-1";
const AWS_DOMAIN: &str = "amazonaws.com";

/// The address and credentials of a server.
#[derive(Clone, Default)]
pub struct Endpoint {
    /// The name in error messages, such as an alias.
    pub name: String,
    /// `http://HOST[:PORT]` or `https://HOST[:PORT]`.
    pub url: String,
    /// The access key, or `""` for anonymous requests.
    pub access_key: String,
    /// The secret key.
    pub secret_key: String,
    /// The token of temporary credentials, or `""`.
    pub session_token: String,
    /// The signing region. If it is `None` or wrong, the client learns it from an error response.
    pub region: Option<String>,
    /// Whether to address buckets as `BUCKET.HOST`. By default, only on AWS.
    pub virtual_hosted: Option<bool>,
}

/// Opens an HTTP connection to a server in this process.
pub type InMemoryConnector = Arc<dyn Fn() -> DuplexStream + Send + Sync>;

/// Options that apply to every request of a client.
#[derive(Clone, Default)]
pub struct TransportOptions {
    /// The encryption of objects. Callers add these headers to the requests that need them.
    pub sse: SseRules,
    /// Limits the rate of request bodies.
    pub upload_limit: Option<RateLimiter>,
    /// Limits the rate of response bodies.
    pub download_limit: Option<RateLimiter>,
    /// Addresses to use instead of DNS.
    pub host_overrides: Vec<HostOverride>,
    /// Sent with every request.
    pub headers: HeaderMap,
    /// Whether each request is logged to standard error.
    pub debug: bool,
    /// Whether link-local addresses, where cloud metadata services listen, are refused.
    pub block_link_local: bool,
    /// How long a request may go without sending or receiving a byte. Waits for the caller's
    /// stream and for a rate limit do not count.
    pub idle_timeout: Option<Duration>,
    /// The number of attempts after transient errors. The default is 6.
    pub max_attempts: Option<u32>,
    /// Can abort a request after it was signed. That fails it with [`Error::Source`].
    pub confirm: Option<crate::ConfirmRequest>,
    /// The server whose responses are accepted.
    pub responder: Responder,
    /// Replaces the network. Each request gets its own connection, without TLS.
    pub in_memory: Option<InMemoryConnector>,
    /// Replaces the system clock in the signatures of requests.
    pub clock: Option<Arc<dyn Fn() -> Timestamp + Send + Sync>>,
}

/// A response whose body has not been read yet.
pub struct Download {
    /// The response headers.
    pub headers: HeaderMap,
    /// The response body.
    pub body: ByteStream,
}

/// How the body of a successful response is read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Read {
    Buffered,
    Streamed,
}

/// A response, and its body if that is streamed.
type Reply = (ApiResponse, Option<ByteStream>);

type HttpClient = Client<HttpsConnector<HttpConnector<Resolver>>, RequestBody>;

/// A client for the endpoint and credentials of one alias.
pub struct S3Client {
    alias: String,
    client: HttpClient,
    /// Replaces `client`.
    pub(crate) handler: Option<Arc<dyn Handler>>,
    scheme: Scheme,
    authority: Authority,
    credential: Option<(AccessKey, SecretKey)>,
    token: Option<HeaderValue>,
    /// Whether to use virtual-hosted-style addressing (`BUCKET.HOST`).
    virtual_hosted: bool,
    /// Cached signers by region.
    signers: Mutex<BTreeMap<String, Signer>>,
    /// Discovered regions by bucket. The empty name holds the server's own region.
    regions: Mutex<BTreeMap<String, String>>,
    /// The options that the client was created with.
    pub transport: TransportOptions,
}

impl S3Client {
    /// Creates a client without connecting. `tls` is used if the URL starts with `https://`.
    ///
    /// # Errors
    ///
    /// [`Error::Config`] if the URL or the access key is malformed.
    pub fn new(
        endpoint: &Endpoint,
        tls: ClientConfig,
        transport: TransportOptions,
    ) -> Result<Self, Error> {
        let invalid = |reason: &str| Error::Config(reason.to_owned());
        let url: Uri = endpoint.url.parse().map_err(|_| invalid("malformed URL"))?;
        let is_http = url.scheme() == Some(&Scheme::HTTP);
        let (Some(authority), true) = (
            url.authority(),
            is_http || url.scheme() == Some(&Scheme::HTTPS),
        ) else {
            return Err(invalid("the URL must start with http:// or https://"));
        };
        let credential = match endpoint.access_key.as_str() {
            "" => None,
            key => {
                let key = AccessKey::parse(key).ok_or_else(|| invalid("malformed access key"))?;
                Some((key, SecretKey::new(endpoint.secret_key.as_str())))
            }
        };
        // Literal addresses bypass the resolver.
        if transport.block_link_local && http_client::is_link_local_endpoint(&endpoint.url) {
            return Err(invalid("link-local addresses are blocked"));
        }
        let resolver = Resolver {
            block_link_local: transport.block_link_local,
            overrides: transport.host_overrides.clone(),
            port: authority
                .port_u16()
                .unwrap_or(if is_http { 80 } else { 443 }),
        };
        let region = endpoint.region.clone();
        Ok(Self {
            alias: endpoint.name.clone(),
            client: connection_pool(tls, resolver),
            handler: None,
            scheme: url.scheme().cloned().unwrap_or(Scheme::HTTP),
            authority: authority.clone(),
            credential,
            token: HeaderValue::from_str(&endpoint.session_token)
                .ok()
                .filter(|token| !token.is_empty()),
            virtual_hosted: endpoint
                .virtual_hosted
                .unwrap_or_else(|| authority.host().ends_with(AWS_DOMAIN)),
            signers: Mutex::default(),
            regions: Mutex::new(
                region
                    .map(|region| (String::new(), region))
                    .into_iter()
                    .collect(),
            ),
            transport,
        })
    }

    /// Returns an equal client with the same connection pool, for a task that outlives this one.
    pub(crate) fn duplicate(&self) -> Self {
        let regions = Mutex::new(self.regions.lock().clone());
        Self {
            alias: self.alias.clone(),
            client: self.client.clone(),
            handler: self.handler.clone(),
            scheme: self.scheme.clone(),
            authority: self.authority.clone(),
            credential: self.credential.clone(),
            token: self.token.clone(),
            virtual_hosted: self.virtual_hosted,
            signers: Mutex::default(),
            regions,
            transport: self.transport.clone(),
        }
    }

    /// Uses the connection pool of another client, with its TLS and resolver settings.
    pub fn share_connections(&mut self, other: &Self) {
        self.client = other.client.clone();
    }

    /// Returns the name of the endpoint.
    pub fn name(&self) -> &str {
        &self.alias
    }

    /// Returns the access key, or `""` for an anonymous client.
    pub fn access_key(&self) -> &str {
        self.credential.as_ref().map_or("", |(key, _)| key.as_str())
    }

    /// Returns the secret key, which also encrypts admin API payloads. Fails for an anonymous
    /// alias.
    pub fn require_secret(&self) -> Result<&SecretKey, Error> {
        let secret = self.credential.as_ref().map(|(_, secret)| secret);
        secret.ok_or_else(|| {
            let name = &self.alias;
            Error::Config(format!(
                "this command requires credentials, but the alias `{name}` has none: run `alias \
                 set {name} URL KEY SECRET`"
            ))
        })
    }

    /// Returns whether requests use HTTPS.
    pub fn is_secure(&self) -> bool {
        self.scheme == Scheme::HTTPS
    }

    /// Returns the endpoint URL without a trailing slash.
    pub fn url(&self) -> String {
        format!("{}://{}", self.scheme, self.authority)
    }

    /// Returns the unsigned URL of a bucket or object.
    pub fn object_url(&self, bucket: &str, key: &str) -> String {
        let request = ApiRequest::new(Method::GET, bucket, key);
        let (authority, path) = self.host_and_path(&request, &self.region(bucket));
        format!("{}://{authority}{path}", self.scheme)
    }

    /// Chooses the region for a new bucket. With a regional AWS endpoint, later requests for the
    /// bucket go to the chosen region's endpoint.
    pub fn select_region(&self, bucket: &str, requested: Option<&str>) -> String {
        let endpoint_region = self.endpoint_region();
        let region = requested
            .or(endpoint_region)
            .unwrap_or(DEFAULT_REGION)
            .to_owned();
        if endpoint_region.is_some() {
            self.regions
                .lock()
                .insert(bucket.to_owned(), region.clone());
        }
        region
    }

    /// Looks up the region of an existing bucket.
    pub async fn find_region(&self, bucket: &str) -> Result<String, Error> {
        let reported = match self.send(&ApiRequest::new(Method::HEAD, bucket, "")).await {
            Err(error) if error.code() == "Forbidden" => String::new(),
            head => head?.header("x-amz-bucket-region").to_owned(),
        };
        Ok(if reported.is_empty() {
            self.region(bucket)
        } else {
            reported
        })
    }

    /// Returns a presigned URL for `request` that is valid for `lifetime`.
    pub async fn presign(&self, request: &ApiRequest, lifetime: Duration) -> Result<String, Error> {
        // Look up the region now. A wrong one would go unnoticed until the URL is used.
        let region = self.find_region(&request.bucket).await?;
        let (authority, path) = self.host_and_path(request, &region);
        let request = match self.token.as_ref().and_then(|token| token.to_str().ok()) {
            Some(token) => request.clone().query("X-Amz-Security-Token", token),
            None => request.clone(),
        };
        let query = self.sign_with(&region, |signer| {
            signer.presign(
                &request.method,
                path.as_str(),
                request.query.as_str(),
                &authority,
                lifetime.as_secs(),
                now(),
            )
        });
        let query = query.unwrap_or_default();
        Ok(format!("{}://{authority}{path}?{query}", self.scheme))
    }

    /// Sends a request, retrying transient failures with exponential backoff and switching region
    /// at most once. An error response becomes [`Error::Api`].
    pub async fn send(&self, request: &ApiRequest) -> Result<ApiResponse, Error> {
        let (response, _) = self
            .send_with_retries(request, None, Read::Buffered)
            .await?;
        Ok(response)
    }

    /// Like [`Self::send`], with `body` in place of the body of `request`.
    pub(crate) async fn send_digested(
        &self,
        request: &ApiRequest,
        body: &DigestedBody,
    ) -> Result<ApiResponse, Error> {
        let reply = self.send_with_retries(request, Some(body), Read::Buffered);
        Ok(reply.await?.0)
    }

    /// Sends a GET request and streams the response body. Retries until the headers arrive.
    ///
    /// # Errors
    ///
    /// As for [`Self::send`]. The stream fails if the body is cut short or stalls.
    pub async fn open(&self, request: &ApiRequest) -> Result<Download, Error> {
        let (response, body) = self
            .send_with_retries(request, None, Read::Streamed)
            .await?;
        Ok(Download {
            headers: response.headers,
            body: body.unwrap_or_else(|| stream::empty().boxed()),
        })
    }

    /// Makes one attempt to send `request` with a body of `len` bytes, which the signature does
    /// not cover.
    ///
    /// # Errors
    ///
    /// [`Error::Source`] if `body` fails or has another length. The server then receives an
    /// incomplete request.
    pub async fn send_stream(
        &self,
        request: &ApiRequest,
        len: u64,
        body: ByteStream,
    ) -> Result<ApiResponse, Error> {
        let mut request = request.clone();
        request.payload_hash = Some(PayloadHash::Unsigned);
        request.response_len_max = MAX_XML_LEN;
        let body = RequestBody::streamed(len, body, self.transport.upload_limit.clone());
        let region = self.region(&request.bucket);
        let exchange = self.exchange(&request, &region, body, Read::Buffered);
        let (response, _) = exchange.await.map_err(|(error, _)| error)?;
        let Some(failure) = response.to_error(&request.method, &self.resource_name(&request))
        else {
            return Ok(response);
        };
        match self.corrected_region(&failure, &region).await {
            Some(other) => {
                let reason = format!("the bucket is in the region {other}");
                self.regions.lock().insert(request.bucket, other);
                Err(self.unreachable(reason))
            }
            None => Err(Error::Api(Box::new(failure))),
        }
    }

    /// Calls `attempt` until it succeeds, fails permanently or has used up the attempts.
    ///
    /// # Errors
    ///
    /// The error of the last attempt.
    pub async fn retry<T, F>(&self, mut attempt: impl FnMut() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let mut backoff = BACKOFF;
        for _ in 1..self.max_attempts() {
            match attempt().await {
                Err(error) if error.is_retryable() => {}
                result => return result,
            }
            sleep(backoff.next_delay()).await;
        }
        attempt().await
    }

    fn max_attempts(&self) -> u32 {
        self.transport.max_attempts.unwrap_or(MAX_ATTEMPTS)
    }

    fn unreachable(&self, reason: String) -> Error {
        let url = self.url();
        Error::Unreachable { url, reason }
    }

    async fn send_with_retries(
        &self,
        request: &ApiRequest,
        digested: Option<&DigestedBody>,
        read: Read,
    ) -> Result<Reply, Error> {
        let mut attempts = 1;
        let mut backoff = BACKOFF;
        let mut redirected = false;
        loop {
            let region = self.region(&request.bucket);
            let failure = match self.round_trip(request, digested, &region, read).await {
                Ok((response, body)) => {
                    match response.to_error(&request.method, &self.resource_name(request)) {
                        None => return Ok((response, body)),
                        Some(api_error) => api_error,
                    }
                }
                Err((error @ Error::Source(_), _)) if digested.is_some() => return Err(error),
                Err(error) => {
                    // A failure to connect is unlikely to clear up soon, and POST is not
                    // idempotent.
                    let retryable = request.method != Method::POST && !error.1;
                    if !retryable || attempts >= self.max_attempts() {
                        return Err(error.0);
                    }
                    attempts += 1;
                    sleep(backoff.next_delay()).await;
                    continue;
                }
            };
            if !redirected && let Some(other) = self.corrected_region(&failure, &region).await {
                redirected = true;
                self.regions.lock().insert(request.bucket.clone(), other);
                continue;
            }
            let failure = Error::Api(Box::new(failure));
            if !failure.is_retryable() || attempts >= self.max_attempts() {
                return Err(failure);
            }
            attempts += 1;
            sleep(backoff.next_delay()).await;
        }
    }

    /// Sends a request without retries, for health checks.
    pub async fn send_once(&self, request: &ApiRequest) -> Result<ApiResponse, Error> {
        let (response, _) = self
            .round_trip(request, None, &self.region(""), Read::Buffered)
            .await
            .map_err(|(error, _)| error)?;
        match response.to_error(&request.method, &self.resource_name(request)) {
            None => Ok(response),
            Some(api_error) => Err(Error::Api(Box::new(api_error))),
        }
    }

    /// Returns the `Location` header of the response to `request`, if there is one.
    pub async fn find_redirect(&self, request: &ApiRequest) -> Option<String> {
        let (response, _) = self
            .round_trip(request, None, &self.region(""), Read::Buffered)
            .await
            .ok()?;
        Some(response.header("location").to_owned()).filter(|url| !url.is_empty())
    }

    /// Sends a request whose response is a stream of JSON lines.
    pub async fn send_streaming(&self, request: &ApiRequest) -> Result<JsonLines, Error> {
        let mut redirected = false;
        loop {
            let region = self.region(&request.bucket);
            let http_response = self.start(request, &region, self.body_of(request)).await;
            let (head, incoming) = http_response.map_err(|(error, _)| error)?.into_parts();
            if head.status.is_success() {
                return Ok(JsonLines::new(self.url(), incoming));
            }
            let response = self.read_response(head, incoming, request).await;
            let response = response.map_err(|(error, _)| error)?;
            let api_error = response.to_error(&request.method, &self.resource_name(request));
            let api_error = api_error.unwrap_or_default();
            match self.corrected_region(&api_error, &region).await {
                Some(other) if !redirected => {
                    redirected = true;
                    self.regions.lock().insert(request.bucket.clone(), other);
                }
                _ => return Err(Error::Api(Box::new(api_error))),
            }
        }
    }

    /// Returns the correct region if the request was signed for the wrong one.
    async fn corrected_region(&self, api_error: &ApiError, region: &str) -> Option<String> {
        let other = match (&api_error.region, api_error.code.as_str()) {
            (Some(other), _) => other.clone(),
            // Admin API and HEAD errors omit the region, so get it from a ListBuckets error.
            (None, "AuthorizationHeaderMalformed" | "BadRequest") => {
                let (response, _) = self
                    .round_trip(
                        &ApiRequest::service(Method::GET, ""),
                        None,
                        region,
                        Read::Buffered,
                    )
                    .await
                    .ok()?;
                response.to_error(&Method::GET, "")?.region?
            }
            _ => return None,
        };
        (other != region).then_some(other)
    }

    /// Makes one attempt. The flag in the error is true if the request could not be built or no
    /// connection could be established.
    async fn round_trip(
        &self,
        request: &ApiRequest,
        digested: Option<&DigestedBody>,
        region: &str,
        read: Read,
    ) -> Result<Reply, (Error, bool)> {
        let start_position = request
            .progress
            .as_ref()
            .map(indicatif::ProgressBar::position);
        let body = match digested {
            Some(DigestedBody { open, len, .. }) => {
                let limiter = self.transport.upload_limit.clone();
                let mut body = RequestBody::streamed(*len, open(), limiter);
                body.progress = request.progress.clone();
                body
            }
            None => self.body_of(request),
        };
        let len = body.size_hint().lower();
        let result = self.exchange(request, region, body, read).await;
        let failed = result
            .as_ref()
            .map_or(true, |(response, _)| !response.status.is_success());
        if let (true, Some(progress), Some(start_position)) =
            (failed, &request.progress, start_position)
        {
            // Roll back the progress, since a retry sends the body again. Concurrent requests make
            // this approximate, which is acceptable for a progress bar.
            progress.dec(progress.position().saturating_sub(start_position).min(len));
        }
        result
    }

    fn body_of(&self, request: &ApiRequest) -> RequestBody {
        RequestBody::buffered(request, self.transport.upload_limit.clone())
    }

    /// Sends `request` with `body`, and reads the response. An error response is always buffered.
    async fn exchange(
        &self,
        request: &ApiRequest,
        region: &str,
        body: RequestBody,
        read: Read,
    ) -> Result<Reply, (Error, bool)> {
        if let Some(handler) = &self.handler {
            let reply = call_handler(&**handler, request, read).await;
            return reply.map_err(|error| (Error::Source(error), false));
        }
        let exchange = async {
            let (head, incoming) = self.start(request, region, body).await?.into_parts();
            if read == Read::Buffered || !head.status.is_success() {
                return Ok((self.read_response(head, incoming, request).await?, None));
            }
            let response = ApiResponse {
                status: head.status,
                headers: head.headers,
                body: Bytes::new(),
            };
            Ok((response, Some(response_stream(incoming, &self.transport))))
        };
        let result: Result<Reply, (Error, bool)> = exchange.await;
        if self.transport.debug {
            let outcome = result.as_ref().map_or_else(
                |(error, _)| error.to_string(),
                |(response, _)| response.status.to_string(),
            );
            let method = &request.method;
            let path = request.path(true);
            let query = &request.query;
            // A failure to print cannot be reported.
            let _ = writeln!(stderr(), "{method} {path}?{query}: {outcome}");
        }
        match result {
            Ok((response, _)) if !self.transport.responder.accepts(request, &response) => Err((
                Error::OtherServer {
                    url: self.url(),
                    status: response.status.as_u16(),
                },
                false,
            )),
            result => result,
        }
    }

    /// Sends the request and waits for the headers of the response.
    async fn start(
        &self,
        request: &ApiRequest,
        region: &str,
        mut body: RequestBody,
    ) -> Result<Response<Incoming>, (Error, bool)> {
        let activity = body.activity();
        let mut confirmation =
            (self.transport.confirm.as_ref()).and_then(|confirm| confirm(request));
        body.confirmation = confirmation.take_if(|_| body.size_hint().lower() > 0);
        let http_request = self.build_request(request, region, body);
        if let Some(confirmation) = confirmation {
            (confirmation.await).map_err(|error| (Error::Source(error), true))?;
        }
        let response = self.transmit(http_request.map_err(|error| (error, true))?);
        let response = tokio::select! {
            biased;
            response = response => response,
            error = activity.stalled(self.transport.idle_timeout) => {
                return Err((self.unreachable(error.to_string()), false));
            }
        };
        response.map_err(|(reason, is_connect)| match activity.take_source_error() {
            Some(error) => (Error::Source(error), false),
            None => (self.unreachable(reason), is_connect),
        })
    }

    /// Passes a request to a connection. The flag in the error is true if connecting failed.
    async fn transmit(
        &self,
        request: Request<RequestBody>,
    ) -> Result<Response<Incoming>, (String, bool)> {
        let Some(connect) = &self.transport.in_memory else {
            let response = self.client.request(request).await;
            return response
                .map_err(|error| (explain_error(root_cause(&error)), error.is_connect()));
        };
        let failed = |error: hyper::Error| (root_cause(&error), false);
        let mut builder = http1::Builder::new();
        builder.max_headers(HEADERS_MAX);
        let handshake = builder.handshake(TokioIo::new(connect()));
        let (mut sender, connection) = handshake.await.map_err(failed)?;
        tokio::spawn(connection);
        sender.send_request(request).await.map_err(failed)
    }

    async fn read_response(
        &self,
        head: Parts,
        incoming: Incoming,
        request: &ApiRequest,
    ) -> Result<ApiResponse, (Error, bool)> {
        let is_success = head.status.is_success();
        let len_max = if is_success {
            request.response_len_max
        } else {
            MAX_XML_LEN
        };
        let expected = usize::try_from(incoming.size_hint().lower()).unwrap_or(0);
        let mut body = BytesMut::with_capacity(expected.min(MAX_BODY_PREALLOC).min(len_max));
        let progress = request.progress.as_ref();
        let progress = progress.filter(|_| request.method == Method::GET && is_success);
        let mut chunks = response_stream(incoming, &self.transport);
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.map_err(|error| (self.unreachable(error.to_string()), false))?;
            if body.len() + chunk.len() > len_max {
                return Err((Error::InvalidResponse(self.resource_name(request)), true));
            }
            if let Some(progress) = progress {
                progress.inc(chunk.len() as u64);
            }
            body.extend_from_slice(&chunk);
        }
        Ok(ApiResponse {
            status: head.status,
            headers: head.headers,
            body: Bytes::from(body),
        })
    }

    fn build_request(
        &self,
        request: &ApiRequest,
        region: &str,
        body: RequestBody,
    ) -> Result<Request<RequestBody>, Error> {
        let (authority, path) = self.host_and_path(request, region);
        let mut headers = self.transport.headers.clone();
        headers.extend(request.headers.clone());
        let host = HeaderValue::from_str(&authority);
        headers.insert(
            HOST,
            host.map_err(|_| Error::InvalidResponse(authority.clone()))?,
        );
        if let Some(token) = &self.token {
            headers.insert("x-amz-security-token", token.clone());
        }
        let payload = request
            .payload_hash
            .unwrap_or_else(|| PayloadHash::Sha256(Sha256::digest(&request.body).into()));
        self.sign_with(region, |signer| {
            signer.sign(
                &request.method,
                path.as_str(),
                request.query.as_str(),
                &mut headers,
                payload,
                self.transport
                    .clock
                    .as_ref()
                    .map_or_else(now, |clock| clock()),
            );
        });
        headers.insert(
            USER_AGENT,
            HeaderValue::from_static(concat!("sarsen/", env!("CARGO_PKG_VERSION"))),
        );
        if body.is_end_stream() && matches!(request.method, Method::PUT | Method::POST) {
            // hyper would omit the header, and AWS would respond with 411 Length Required.
            headers.insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
        }
        let mut target = format!("{}://{authority}{path}", self.scheme);
        if !request.query.is_empty() {
            target.push('?');
            target.push_str(&request.query);
        }
        let mut http_request = Request::new(body);
        *http_request.method_mut() = request.method.clone();
        *http_request.uri_mut() = target.parse().map_err(|_| {
            Error::Config(format!(
                "cannot build a valid URL for `{}`",
                self.resource_name(request)
            ))
        })?;
        *http_request.headers_mut() = headers;
        debug_assert!(
            self.credential.is_none() || http_request.headers().contains_key(AUTHORIZATION)
        );
        Ok(http_request)
    }

    /// Calls `sign` with the signer for `region`. Returns `None` for an anonymous alias.
    pub fn sign_with<T>(&self, region: &str, sign: impl FnOnce(&mut Signer) -> T) -> Option<T> {
        let (key, secret) = self.credential.as_ref()?;
        let mut signers = self.signers.lock();
        let signer = signers.entry(region.to_owned());
        Some(sign(signer.or_insert_with(|| {
            Signer::new(key.clone(), secret.clone(), region)
        })))
    }

    /// Returns the URL authority and encoded path of a request.
    fn host_and_path(&self, request: &ApiRequest, region: &str) -> (String, String) {
        let mut authority = self.authority.to_string();
        if authority == "s3.amazonaws.com" && region != DEFAULT_REGION {
            authority = format!("s3.{region}.{AWS_DOMAIN}");
        } else if let Some(endpoint_region) = self.endpoint_region() {
            authority = authority.replacen(endpoint_region, region, 1);
        }
        // Wildcard certificates do not match bucket names that contain dots.
        let virtual_hosted =
            self.virtual_hosted && !request.bucket.is_empty() && !request.bucket.contains('.');
        if virtual_hosted {
            authority = format!("{}.{authority}", request.bucket);
        }
        (authority, request.path(!virtual_hosted))
    }

    /// Returns the cached region of a bucket, falling back on the server's region.
    fn region(&self, bucket: &str) -> String {
        let regions = self.regions.lock();
        let region = regions.get(bucket).or_else(|| regions.get(""));
        let region = region
            .map(String::as_str)
            .or_else(|| self.endpoint_region());
        region.unwrap_or(DEFAULT_REGION).to_owned()
    }

    /// Returns the region in an AWS endpoint name. Such an endpoint serves only that region.
    fn endpoint_region(&self) -> Option<&str> {
        let host = self.authority.host().trim_end_matches(".cn");
        let name = host.strip_suffix(AWS_DOMAIN)?.strip_suffix('.')?;
        let name = name.strip_prefix("s3.")?.trim_start_matches("dualstack.");
        (!name.contains('.')).then_some(name)
    }

    /// Returns the target of a request as `alias/bucket/key`, for error messages.
    pub(crate) fn resource_name(&self, request: &ApiRequest) -> String {
        let key = if request.bucket.is_empty() {
            ""
        } else {
            &request.key
        };
        let parts = [self.alias.as_str(), &request.bucket, key];
        let parts: Vec<_> = parts.into_iter().filter(|part| !part.is_empty()).collect();
        parts.join("/")
    }
}

async fn call_handler(
    handler: &dyn Handler,
    request: &ApiRequest,
    read: Read,
) -> io::Result<Reply> {
    let (mut response, chunks) = handler.call(request).await;
    if read == Read::Streamed {
        let buffered = || stream::iter([Ok(response.body.clone())]).boxed();
        let chunks = chunks.unwrap_or_else(buffered);
        return Ok((response, Some(chunks)));
    }
    if let Some(chunks) = chunks {
        response.body = chunks.try_collect::<BytesMut>().await?.freeze();
    }
    Ok((response, None))
}

fn connection_pool(tls: ClientConfig, resolver: Resolver) -> HttpClient {
    let mut connector = HttpConnector::new_with_resolver(resolver);
    connector.enforce_http(false);
    connector.set_nodelay(true);
    connector.set_connect_timeout(Some(CONNECT_TIMEOUT));
    connector.set_keepalive(Some(TCP_USER_TIMEOUT / 4));
    connector.set_tcp_user_timeout(Some(TCP_USER_TIMEOUT));
    let connector = HttpsConnectorBuilder::new()
        .with_tls_config(tls)
        .https_or_http()
        .enable_http1()
        .wrap_connector(connector);
    let mut builder = Client::builder(TokioExecutor::new());
    builder.http1_max_headers(HEADERS_MAX);
    builder.pool_timer(TokioTimer::new()).build(connector)
}

/// Returns the message of the innermost error in a source chain.
pub(crate) fn root_cause(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}

/// Returns the current wall-clock time.
pub fn now() -> Timestamp {
    SystemTime::now().into()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::tls::{TlsVerification, tls_config};

    fn server(url: &str, path: &str) -> Result<S3Client, Error> {
        let endpoint = Endpoint {
            url: url.to_owned(),
            virtual_hosted: (path != "auto").then_some(path == "off"),
            ..Endpoint::default()
        };
        let tls = tls_config(TlsVerification::Disabled, Path::new("/nowhere"))?;
        S3Client::new(&endpoint, tls, TransportOptions::default())
    }

    #[test]
    fn rejects_invalid_urls() {
        for url in ["", "host:9000", "ftp://h", "http://"] {
            assert!(
                matches!(server(url, "auto"), Err(Error::Config(_))),
                "{url}"
            );
        }
    }

    #[test]
    fn aws_bucket_uses_regional_endpoint() {
        let aws = server("https://s3.eu-west-1.amazonaws.com", "auto")
            .ok()
            .unwrap();
        assert_eq!(aws.region("b"), "eu-west-1");
        assert_eq!(aws.select_region("b", None), "eu-west-1");
        aws.select_region("c", Some("us-west-2"));
        assert_eq!(
            aws.object_url("c", "k"),
            "https://c.s3.us-west-2.amazonaws.com/k"
        );
    }

    #[test]
    fn empty_put_sends_content_length() {
        let client = server("http://h:1", "auto").ok().unwrap();
        let request = ApiRequest::new(Method::PUT, "b", "k");
        let request = client.build_request(&request, DEFAULT_REGION, client.body_of(&request));
        assert_eq!(request.unwrap().headers()[CONTENT_LENGTH], "0");
    }

    #[test]
    fn selects_path_or_virtual_hosted_style() {
        let table = [
            ("http://h:1", "auto", "b", "http://h:1/b/k"),
            ("http://h:1", "off", "b", "http://b.h:1/k"),
            (
                "https://s3.amazonaws.com",
                "auto",
                "b",
                "https://b.s3.amazonaws.com/k",
            ),
            (
                "https://s3.amazonaws.com",
                "auto",
                "b.c",
                "https://s3.amazonaws.com/b.c/k",
            ),
            (
                "https://s3.amazonaws.com",
                "on",
                "b",
                "https://s3.amazonaws.com/b/k",
            ),
        ];
        for (url, path, bucket, expected) in table {
            assert_eq!(
                server(url, path).ok().unwrap().object_url(bucket, "k"),
                expected
            );
        }
        let aws = server("https://s3.amazonaws.com", "auto").ok().unwrap();
        let (authority, _) = aws.host_and_path(&ApiRequest::new(Method::GET, "b", ""), "eu-west-1");
        assert_eq!(authority, "b.s3.eu-west-1.amazonaws.com");
    }
}
