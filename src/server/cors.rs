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

use crate::config::Origins;
use crate::listen::{Caller, Service};

/// How many seconds a browser may go by the answer to a preflight.
const KEPT_S: u16 = 600;

/// A service that answers preflights itself, and lets pages see the answers of `inner`.
pub(crate) struct Cors<S> {
    pub(crate) origins: Origins,
    pub(crate) inner: S,
}

impl<S> Cors<S> {
    /// What the page that asks is told of its origin, if that is allowed.
    fn allowed(&self, headers: &HeaderMap) -> Option<HeaderValue> {
        let origin = headers.get(ORIGIN)?.to_str().ok()?;
        self.origins.allow(origin)?.parse().ok()
    }
}

/// Preflights are not signed, and their answers tell nothing of buckets.
fn preflight(asked: &HeaderMap, is_allowed: bool) -> Response<Empty<Bytes>> {
    let mut response = Response::new(Empty::new());
    if !is_allowed {
        *response.status_mut() = StatusCode::FORBIDDEN;
        return response;
    }
    *response.status_mut() = StatusCode::NO_CONTENT;
    let headers = response.headers_mut();
    let methods = HeaderValue::from_static("GET, HEAD, PUT, POST, DELETE");
    headers.insert(ACCESS_CONTROL_ALLOW_METHODS, methods);
    headers.insert(ACCESS_CONTROL_MAX_AGE, KEPT_S.into());
    // A star would not cover `Authorization`.
    for names in asked.get_all(ACCESS_CONTROL_REQUEST_HEADERS) {
        headers.append(ACCESS_CONTROL_ALLOW_HEADERS, names.clone());
    }
    response
}

impl<S: Service> Service for Cors<S> {
    type Body = Either<Empty<Bytes>, S::Body>;

    async fn call(&self, request: Request<Incoming>, caller: Caller) -> Response<Self::Body> {
        let asked = request.headers();
        let allowed = self.allowed(asked);
        let is_preflight = request.method() == Method::OPTIONS
            && asked.contains_key(ACCESS_CONTROL_REQUEST_METHOD);
        let mut response = match is_preflight {
            true => preflight(asked, allowed.is_some()).map(Either::Left),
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
