//! Response constructors, and the security headers of every response.

use bytes::Bytes;
use http::header::{CONTENT_TYPE, LOCATION};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use server_http::listen::BodyError;

/// A response of the console or of its backend.
pub type ConsoleResponse = Response<ConsoleBody>;
pub(crate) type ConsoleBody = UnsyncBoxBody<Bytes, BodyError>;

/// The headers that a response gets unless its handler has set them.
///
/// Only pages have a `Cross-Origin-Opener-Policy`. The HTML Standard turns a navigation to a
/// sandboxed response with that header into a network error, which would break share links.
const DEFAULT_HEADERS: [(&str, &str); 6] = [
    ("cache-control", "no-store"),
    ("content-security-policy", "sandbox; frame-ancestors 'self'"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "no-referrer"),
    // Keeps nginx from delaying event streams and from spooling downloads to disk.
    ("x-accel-buffering", "no"),
    ("x-content-type-options", "nosniff"),
];

pub(crate) fn add_default_headers(headers: &mut HeaderMap) {
    for (name, value) in DEFAULT_HEADERS {
        headers
            .entry(name)
            .or_insert(HeaderValue::from_static(value));
    }
}

pub(crate) fn bytes_response(content_type: &'static str, bytes: Bytes) -> ConsoleResponse {
    let mut response = Response::new(Full::new(bytes).map_err(BodyError::from).boxed_unsync());
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

pub(crate) fn json_response(document: &serde_json::Value) -> ConsoleResponse {
    bytes_response("application/json", document.to_string().into())
}

pub(crate) fn empty_response(status: StatusCode) -> ConsoleResponse {
    let mut response = ConsoleResponse::default();
    *response.status_mut() = status;
    response
}

/// Redirects to a URL, or to the start page if that is not a valid header value.
pub(crate) fn redirect(location: &str) -> ConsoleResponse {
    let mut response = empty_response(StatusCode::SEE_OTHER);
    let location =
        HeaderValue::from_bytes(location.as_bytes()).unwrap_or(HeaderValue::from_static("./"));
    response.headers_mut().insert(LOCATION, location);
    response
}
