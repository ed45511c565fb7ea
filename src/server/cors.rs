//! Which pages of other origins a browser may let talk to this server (Fetch Standard, "CORS protocol"). The same for all buckets.
//!
//! A page can do what its signatures allow, and what policies allow to anybody from its browser's address. Browsers are never
//! told to send cookies or certificates.

use bytes::Bytes;
use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS,
    ACCESS_CONTROL_REQUEST_METHOD, ORIGIN, VARY,
};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{Either, Empty};
use hyper::body::Incoming;

use crate::config::CorsOrigins;
use crate::listen::{Caller, Service};

/// How many seconds a browser may go by the answer to a preflight.
const PREFLIGHT_MAX_AGE_SECS: u16 = 600;

/// A service that answers preflights itself, and lets pages see the answers of `inner`.
pub(crate) struct Cors<S> {
    pub(crate) origins: CorsOrigins,
    pub(crate) inner: S,
}

impl<S> Cors<S> {
    /// What the page that asks is told of its origin, if that is allowed.
    fn allowed_origin(&self, headers: &HeaderMap) -> Option<HeaderValue> {
        let origin = headers.get(ORIGIN)?.to_str().ok()?;
        self.origins.allow(origin)?.parse().ok()
    }
}

/// Preflights are not signed, and their answers tell nothing of buckets.
fn preflight(request_headers: &HeaderMap, is_allowed: bool) -> Response<Empty<Bytes>> {
    let mut response = Response::new(Empty::new());
    if !is_allowed {
        *response.status_mut() = StatusCode::FORBIDDEN;
        return response;
    }
    *response.status_mut() = StatusCode::NO_CONTENT;
    let headers = response.headers_mut();
    let methods = HeaderValue::from_static("GET, HEAD, PUT, POST, DELETE");
    headers.insert(ACCESS_CONTROL_ALLOW_METHODS, methods);
    headers.insert(ACCESS_CONTROL_MAX_AGE, PREFLIGHT_MAX_AGE_SECS.into());
    // A star would not cover `Authorization`.
    for names in request_headers.get_all(ACCESS_CONTROL_REQUEST_HEADERS) {
        headers.append(ACCESS_CONTROL_ALLOW_HEADERS, names.clone());
    }
    response
}

impl<S: Service> Service for Cors<S> {
    type Body = Either<Empty<Bytes>, S::Body>;

    async fn call(&self, request: Request<Incoming>, caller: Caller) -> Response<Self::Body> {
        let request_headers = request.headers();
        let allowed = self.allowed_origin(request_headers);
        let is_preflight = request.method() == Method::OPTIONS
            && request_headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD);
        let mut response = match is_preflight {
            true => preflight(request_headers, allowed.is_some()).map(Either::Left),
            false => self.inner.call(request, caller).await.map(Either::Right),
        };
        let headers = response.headers_mut();
        headers.append(VARY, HeaderValue::from_static("Origin"));
        if let Some(origin) = allowed {
            headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
            headers.insert(
                ACCESS_CONTROL_EXPOSE_HEADERS,
                HeaderValue::from_static("ETag, *"),
            );
        }
        response
    }
}
