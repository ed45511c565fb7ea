//! Serves static websites (`docs/internals/requests.md`).
//!
//! The service has no credential and no access to the store. It reads each object with a new
//! anonymous S3 request, so it cannot serve anything that the S3 port would refuse.

use std::sync::Arc;

use admission::Connection;
use bytes::Bytes;
use cluster_state::Shared;
use futures_util::future::BoxFuture;
use http::header::{ACCESS_CONTROL_REQUEST_METHOD, ALLOW, CONTENT_TYPE, HOST, LOCATION};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use iam::{IncomingBody, RequestInfo, WebsiteRequest};
use prometheus::IntCounterVec;
use s3_types::{
    ErrorCode, PageRequest, S3Error, WEBSITE_REDIRECT_HEADER, Website, WebsiteHosts,
    WebsiteRedirect, decode_path, website_error_page, website_object_path,
};
use server_config::TrustedProxies;
use types::{BucketName, ObjectKey};

use crate::listen::{BodyError, Caller, Scheme, Service};
use crate::proxies::resolve_caller;

type HeaderNames = &'static [&'static str];

/// The request headers that every S3 request gets. Policies and CORS rules depend on them.
const VISITOR_HEADERS: HeaderNames = &["origin", "referer", "user-agent"];
/// The request headers that apply only to the requested object.
const READ_HEADERS: HeaderNames = &[
    "if-match",
    "if-modified-since",
    "if-none-match",
    "if-range",
    "if-unmodified-since",
    "range",
];
const PREFLIGHT_HEADERS: HeaderNames = &[
    "access-control-request-headers",
    "access-control-request-method",
];
/// The response headers that pass even if the body is replaced.
const COMMON_HEADERS: HeaderNames = &[
    "access-control-allow-credentials",
    "access-control-allow-headers",
    "access-control-allow-methods",
    "access-control-allow-origin",
    "access-control-expose-headers",
    "access-control-max-age",
    "connection",
    "retry-after",
    "vary",
    "x-amz-request-id",
    "x-content-type-options",
];
/// The response headers that pass with the body of any object.
const CONTENT_HEADERS: HeaderNames = &[
    "content-encoding",
    "content-language",
    "content-length",
    "content-type",
];
/// The response headers that pass for the requested object, but not for an error document.
const OBJECT_HEADERS: HeaderNames = &[
    "accept-ranges",
    "cache-control",
    "content-disposition",
    "content-range",
    "etag",
    "expires",
    "last-modified",
];

/// A response of a website, or of the S3 service behind it.
pub type PageResponse = Response<UnsyncBoxBody<Bytes, BodyError>>;

/// What the website service needs from its node.
pub trait WebsiteBackend: Send + Sync {
    /// Returns the configuration of a bucket, if it exists and has one.
    ///
    /// # Errors
    ///
    /// Fails if the site serves no websites at present.
    fn configuration(&self, bucket: &BucketName) -> Result<Option<Shared<Website>>, S3Error>;

    /// Handles a request as if `caller` had sent it to the S3 port.
    fn send(&self, request: Request<IncomingBody>, caller: Caller) -> BoxFuture<'_, PageResponse>;
}

/// The service on the website port.
pub struct WebsiteService {
    /// Selects the bucket.
    pub hosts: WebsiteHosts,
    /// The proxies whose forwarding headers are accepted.
    pub proxies: TrustedProxies,
    /// Provides configurations and objects.
    pub backend: Arc<dyn WebsiteBackend>,
    /// Counts responses by `status` class.
    pub requests: IntCounterVec,
}

impl Service for WebsiteService {
    type Body = UnsyncBoxBody<Bytes, BodyError>;

    async fn call(&self, request: Request<IncomingBody>, caller: Caller) -> PageResponse {
        let (head, _) = request.into_parts();
        let response = self.serve(&head, caller).await.unwrap_or_else(|error| {
            let details = [("Code", error.code.as_str()), ("Message", &*error.message)];
            error_page(error.code.status(), &details)
        });
        let class = format!("{}xx", response.status().as_u16() / 100);
        self.requests.with_label_values(&[class.as_str()]).inc();
        response
    }
}

impl WebsiteService {
    async fn serve(&self, head: &Parts, caller: Caller) -> Result<PageResponse, S3Error> {
        let is_preflight = head.method == Method::OPTIONS
            && head.headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD);
        if !is_preflight && !matches!(head.method, Method::GET | Method::HEAD) {
            return Err(ErrorCode::MethodNotAllowed.into());
        }
        let host = head.headers.get(HOST).and_then(|host| host.to_str().ok());
        let host = host.unwrap_or_default();
        // The same for every cause, so that it does not reveal which buckets exist.
        let no_site = || {
            S3Error::new(
                ErrorCode::NoSuchWebsiteConfiguration,
                "No website is configured for this host name.",
            )
        };
        let bucket = self.hosts.resolve(host).ok_or_else(no_site)?;
        let website = self.backend.configuration(&bucket)?.ok_or_else(no_site)?;
        let path = head.uri.path().strip_prefix('/');
        let path = decode_path(path.ok_or(ErrorCode::InvalidURI)?)?;
        let caller = resolve_caller(&self.proxies, caller, &head.headers);
        let protocol = match caller.scheme {
            Scheme::Http => "http",
            Scheme::Https => "https",
        };
        let visit = Visit {
            backend: &*self.backend,
            head,
            caller,
            bucket,
            website: &website,
            page: PageRequest {
                protocol,
                host,
                path: &path,
                query: head.uri.query(),
            },
        };
        if is_preflight {
            visit.serve_preflight().await
        } else {
            visit.serve_page().await
        }
    }
}

/// One request to the website of one bucket.
struct Visit<'a> {
    backend: &'a dyn WebsiteBackend,
    head: &'a Parts,
    caller: Caller,
    bucket: BucketName,
    website: &'a Website,
    page: PageRequest<'a>,
}

impl Visit<'_> {
    /// Sends an anonymous S3 request for one key, with the visitor's `extra` headers.
    async fn fetch(
        &self,
        method: Method,
        key: &ObjectKey,
        extra: HeaderNames,
    ) -> Result<PageResponse, S3Error> {
        let mut request = Request::builder()
            .method(method)
            .uri(website_object_path(&self.bucket, key))
            // A host without a dot cannot be mistaken for a virtual-hosted bucket.
            .header(HOST, "localhost")
            .extension(Arc::clone(Connection::of(self.head)?))
            .extension(WebsiteRequest)
            .body(IncomingBody::default())
            .map_err(|_| ErrorCode::InvalidURI)?;
        let headers = select_headers(&self.head.headers, &[VISITOR_HEADERS, extra]);
        request.headers_mut().extend(headers);
        Ok(self.backend.send(request, self.caller).await)
    }

    async fn serve_preflight(&self) -> Result<PageResponse, S3Error> {
        let key = self.website.page_key(&self.page)?;
        let response = self.fetch(Method::OPTIONS, &key, PREFLIGHT_HEADERS).await?;
        Ok(keep_headers(response, &[COMMON_HEADERS, CONTENT_HEADERS]))
    }

    async fn serve_page(&self) -> Result<PageResponse, S3Error> {
        if let Some(found) = self.website.find_redirect(&self.page, None) {
            return redirect(&found, &HeaderMap::new());
        }
        let key = self.website.page_key(&self.page)?;
        let response = self
            .fetch(self.head.method.clone(), &key, READ_HEADERS)
            .await?;
        if response.status().is_server_error() {
            return Ok(self.describe_failure(&response));
        }
        if response.status().is_client_error() {
            let failure = self.describe_failure(&response);
            drop(response);
            return self.serve_client_error(failure).await;
        }
        if let Some(location) = response.headers().get(WEBSITE_REDIRECT_HEADER) {
            let found = WebsiteRedirect {
                status: StatusCode::MOVED_PERMANENTLY,
                location: String::from_utf8_lossy(location.as_bytes()).into_owned(),
            };
            return redirect(&found, response.headers());
        }
        Ok(keep_headers(
            response,
            &[COMMON_HEADERS, CONTENT_HEADERS, OBJECT_HEADERS],
        ))
    }

    /// Replaces a 4xx page with a redirect or the error document, if one applies.
    async fn serve_client_error(&self, failure: PageResponse) -> Result<PageResponse, S3Error> {
        let status = failure.status();
        let is_unavailable = matches!(status, StatusCode::FORBIDDEN | StatusCode::NOT_FOUND);
        if is_unavailable && let Some(key) = self.website.folder_index_key(&self.page) {
            let index = self.fetch(Method::HEAD, &key, &[]).await?;
            if index.status().is_success() {
                return redirect(&self.page.redirect_to_folder(), index.headers());
            } else if index.status().is_server_error() {
                return Ok(self.describe_failure(&index));
            }
        }
        if let Some(found) = self.website.find_redirect(&self.page, Some(status)) {
            return redirect(&found, failure.headers());
        }
        let error_key = self.website.error_key.as_deref().unwrap_or_default();
        if is_unavailable && let Ok(key) = ObjectKey::parse(error_key) {
            let mut document = self.fetch(self.head.method.clone(), &key, &[]).await?;
            if document.status().is_success() {
                *document.status_mut() = status;
                return Ok(keep_headers(document, &[COMMON_HEADERS, CONTENT_HEADERS]));
            } else if document.status().is_server_error() {
                return Ok(self.describe_failure(&document));
            }
        }
        Ok(failure)
    }

    /// Converts an S3 error response to a page with the same status.
    fn describe_failure(&self, response: &PageResponse) -> PageResponse {
        let info = response.extensions().get::<RequestInfo>();
        let code = info.and_then(|info| info.error_code).unwrap_or_default();
        let mut page = error_page(
            response.status(),
            &[("Code", code), ("Key", self.page.path)],
        );
        let headers = select_headers(response.headers(), &[COMMON_HEADERS, &["content-range"]]);
        page.headers_mut().extend(headers);
        page
    }
}

fn select_headers(headers: &HeaderMap, lists: &[HeaderNames]) -> HeaderMap {
    let mut selected = HeaderMap::new();
    for name in lists.iter().copied().flatten() {
        for value in headers.get_all(*name) {
            selected.append(*name, value.clone());
        }
    }
    selected
}

fn keep_headers(mut response: PageResponse, lists: &[HeaderNames]) -> PageResponse {
    *response.headers_mut() = select_headers(response.headers(), lists);
    response
}

/// Builds a redirect, with the common headers of the S3 response that caused it.
fn redirect(target: &WebsiteRedirect, cause: &HeaderMap) -> Result<PageResponse, S3Error> {
    let location =
        HeaderValue::from_bytes(target.location.as_bytes()).map_err(|_| ErrorCode::InvalidURI)?;
    let mut response = PageResponse::default();
    *response.status_mut() = target.status;
    *response.headers_mut() = select_headers(cause, &[COMMON_HEADERS]);
    response.headers_mut().insert(LOCATION, location);
    Ok(response)
}

fn error_page(status: StatusCode, details: &[(&str, &str)]) -> PageResponse {
    let body = Full::new(Bytes::from(website_error_page(status, details)));
    let mut response = Response::new(body.map_err(BodyError::from).boxed_unsync());
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(
        CONTENT_TYPE,
        HeaderValue::from_static("text/html; charset=utf-8"),
    );
    if status == StatusCode::METHOD_NOT_ALLOWED {
        headers.insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
    }
    response
}
