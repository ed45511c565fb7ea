//! JSON requests to identity providers.

use std::io;
use std::time::Duration;

use auth::SecretKey;
use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use http::request::Builder;
use http::{Request, Response, Uri};
use http_client::Client;
use rustls::ClientConfig;

/// Time limit for a request to an external service.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_LEN_MAX: usize = 256 * 1024;

/// Fetches `url` with an optional bearer token, on a new connection.
pub(crate) async fn fetch(
    url: &Uri,
    token: Option<&SecretKey>,
    tls: &ClientConfig,
) -> io::Result<Response<Bytes>> {
    let authorization = token.map(|token| format!("Bearer {}", token.reveal()));
    send(Request::get(url), authorization, Bytes::new(), tls).await
}

/// Posts a URL-encoded form with an optional `Authorization` header, on a new connection.
pub(crate) async fn post_form(
    url: &Uri,
    authorization: Option<String>,
    form: String,
    tls: &ClientConfig,
) -> io::Result<Response<Bytes>> {
    let request = Request::post(url).header(CONTENT_TYPE, "application/x-www-form-urlencoded");
    send(request, authorization, form.into(), tls).await
}

/// Sends a request with an optional `Authorization` header, on a new connection.
pub(crate) async fn send(
    request: Builder,
    authorization: Option<String>,
    body: Bytes,
    tls: &ClientConfig,
) -> io::Result<Response<Bytes>> {
    let mut request = request.header(ACCEPT, "application/json");
    if let Some(authorization) = authorization {
        request = request.header(AUTHORIZATION, authorization.into_bytes());
    }
    let request = request.body(body).map_err(io::Error::other)?;
    let client = Client::new(tls.clone(), REQUEST_TIMEOUT)?;
    client.fetch(request, RESPONSE_LEN_MAX).await
}
