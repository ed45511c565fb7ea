//! Server-wide CORS handling (Fetch Standard, "CORS protocol").
//!
//! A web page can do only what its signatures allow, or what policies allow anonymously from the
//! browser's address. Browsers are never permitted to send cookies or client certificates.

use bytes::Bytes;
use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS,
    ACCESS_CONTROL_REQUEST_METHOD, ORIGIN, VARY,
};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{Either, Empty};
use iam::IncomingBody;
use server_config::CorsOrigins;

use crate::listen::{Caller, Service};

/// How long a browser may cache a preflight response.
const PREFLIGHT_MAX_AGE_SECS: u16 = 600;

/// Handles preflight requests, and adds CORS headers to the responses of `inner`.
pub struct Cors<S> {
    /// The origins that may make cross-origin requests.
    pub origins: CorsOrigins,
    /// The wrapped service.
    pub inner: S,
}

impl<S> Cors<S> {
    /// Returns the `Access-Control-Allow-Origin` value, if the request's origin is allowed.
    fn allowed_origin(&self, headers: &HeaderMap) -> Option<HeaderValue> {
        let origin = headers.get(ORIGIN)?.to_str().ok()?;
        self.origins.allow(origin)?.parse().ok()
    }
}

/// Builds a preflight response. Preflights are unsigned, so it reveals nothing about buckets.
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
    // A wildcard would not cover `Authorization`.
    for names in request_headers.get_all(ACCESS_CONTROL_REQUEST_HEADERS) {
        headers.append(ACCESS_CONTROL_ALLOW_HEADERS, names.clone());
    }
    response
}

impl<S: Service> Service for Cors<S> {
    type Body = Either<Empty<Bytes>, S::Body>;

    async fn call(&self, request: Request<IncomingBody>, caller: Caller) -> Response<Self::Body> {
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
