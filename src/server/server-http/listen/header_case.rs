//! Spells the names of HTTP/1 response headers as AWS does, for clients that compare them exactly.
//!
//! Other names, including `x-amz-*`, stay in lower case. That is AWS's spelling too, and boto3
//! takes the keys of user metadata from it.

use std::convert::Infallible;
use std::future::pending;

use bytes::Bytes;
use futures_util::FutureExt;
use http::{Extensions, Request, Response};
use http_body_util::Empty;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::{join, sink};

/// The names that are not in lower case. An entry applies to one line of a response, so a header
/// that can be repeated is listed several times.
const NAMES: &str = "Accept-Ranges Access-Control-Allow-Credentials Access-Control-Allow-Headers \
    Access-Control-Allow-Methods Access-Control-Allow-Origin Access-Control-Expose-Headers \
    Access-Control-Max-Age Allow Cache-Control Connection Content-Disposition Content-Encoding \
    Content-Language Content-Length Content-Range Content-Type Date ETag Expires Last-Modified \
    Location Retry-After Server Transfer-Encoding Vary Vary Vary X-Content-Type-Options \
    x-amz-server-side-encryption-customer-key-MD5";

/// Returns the response extensions that make hyper write [`NAMES`].
///
/// hyper has no public constructor for its table of spellings. It creates one when it parses a
/// request with `preserve_header_case`, and uses any that it finds in a response, as proxies need.
/// This function therefore parses a request that has all the names.
pub(super) fn spellings() -> Extensions {
    let line = |name| match name {
        "Transfer-Encoding" => format!("{name}: chunked\r\n"),
        _ => format!("{name}: 0\r\n"),
    };
    let lines: String = NAMES.split_whitespace().map(line).collect();
    let head = format!("GET / HTTP/1.1\r\n{lines}\r\n");
    let found = Mutex::new(Extensions::new());
    let service = service_fn(|request: Request<Incoming>| {
        *found.lock() = request.into_parts().0.extensions;
        pending::<Result<Response<Empty<Bytes>>, Infallible>>()
    });
    // The whole request is in memory, so the first poll reaches the service.
    let _ = http1::Builder::new()
        .preserve_header_case(true)
        .header_read_timeout(None)
        .serve_connection(TokioIo::new(join(head.as_bytes(), sink())), service)
        .now_or_never();
    found.into_inner()
}
