//! The server's HTTP client for identity providers, webhooks, ACME and releases.
//!
//! These endpoints come from configuration or from another server's response, so the client limits
//! server-side request forgery:
//!
//! - It never connects to a link-local address, where cloud metadata services listen.
//! - It uses no proxy, and only [`download`] follows redirects.
//! - Every request has a timeout, and a buffered response has a size limit.
//! - Errors omit the URL, which may contain a token.
//!
//! URLs are normalized as in the WHATWG URL Standard, which removes `.` and `..` segments. The
//! client is therefore unsuitable for S3 requests.
//!
//! ```no_run
//! # async fn example(tls: rustls::ClientConfig) -> Result<(), Box<dyn std::error::Error>> {
//! let client = http_client::Client::new(tls, std::time::Duration::from_secs(5))?;
//! let request = http::Request::get("https://example.com/keys").body(bytes::Bytes::new())?;
//! let response = client.fetch(request, 64 * 1024).await?;
//! # Ok(())
//! # }
//! ```

mod link_local;
#[cfg(test)]
mod tests;
mod tls;
mod verifier;
mod webhook;

use std::error::Error;
use std::io;
use std::iter::successors;
use std::time::Duration;

use bytes::Bytes;
use http::header::LOCATION;
use http::{Request, Response, StatusCode};
use reqwest::redirect::Policy;
use rustls::ClientConfig;
use tokio::time::timeout;

pub use self::link_local::{connect, is_link_local_endpoint, resolve};
pub use self::tls::{SUPPORTED_KEYS, certified_key, set_client_certificate, tls_config};
pub use self::verifier::CertVerifier;
pub use self::webhook::WebhookClient;

const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(900);
/// How long a download may stall.
const DOWNLOAD_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const REDIRECTS_MAX: usize = 5;

/// An HTTP/1.1 client. Clones share one connection pool.
#[derive(Clone)]
pub struct Client(reqwest::Client);

impl Client {
    /// Creates a client. `timeout` covers a request from name resolution to the end of the body.
    ///
    /// # Errors
    ///
    /// Fails if `reqwest` was built with another version of `rustls`.
    pub fn new(tls: ClientConfig, timeout: Duration) -> io::Result<Self> {
        let builder = reqwest::Client::builder()
            .tls_backend_preconfigured(tls)
            .dns_resolver(link_local::Resolver)
            .redirect(Policy::none())
            .no_proxy()
            // The default of 30 seconds would override a longer `timeout`.
            .tcp_user_timeout(None)
            .timeout(timeout);
        builder.build().map(Self).map_err(root_cause)
    }

    /// Sends a request and returns the response, whatever its status.
    ///
    /// # Errors
    ///
    /// Fails if the host is link-local, the request fails or times out, or the response body
    /// exceeds `len_max` bytes.
    pub async fn fetch(
        &self,
        request: Request<Bytes>,
        len_max: usize,
    ) -> io::Result<Response<Bytes>> {
        let mut response = self.execute(request).await?;
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(root_cause)? {
            if body.len() + chunk.len() > len_max {
                let reason = format!("the response is longer than {len_max} bytes");
                return Err(io::Error::other(reason));
            }
            body.extend_from_slice(&chunk);
        }
        Ok(Response::from(response).map(|_| body.into()))
    }

    /// Sends a request and returns its status. Drains the body, so that the connection is reusable.
    ///
    /// # Errors
    ///
    /// Fails if the host is link-local, or the request fails or times out.
    pub async fn send(&self, request: Request<Bytes>) -> io::Result<StatusCode> {
        let mut response = self.execute(request).await?;
        while response.chunk().await.map_err(root_cause)?.is_some() {}
        Ok(response.status())
    }

    async fn execute(&self, request: Request<Bytes>) -> io::Result<reqwest::Response> {
        let request = reqwest::Request::try_from(request).map_err(root_cause)?;
        // Literal addresses bypass the resolver. Check the parsed URL, in which spellings such as
        // `0xa9fe0001` are already normalized.
        let host = request.url().host_str();
        if host.is_some_and(link_local::is_link_local_literal) {
            return Err(link_local::blocked_error());
        }
        self.0.execute(request).await.map_err(root_cause)
    }
}

/// Returns the first `len_max` bytes of a file. Follows redirects, as release hosts use them.
///
/// # Errors
///
/// Fails if a host is link-local, a request fails or times out, or the status is not 200.
pub async fn download(tls: ClientConfig, url: &str, len_max: usize) -> io::Result<Bytes> {
    let client = Client::new(tls, DOWNLOAD_TIMEOUT)?;
    let mut url = reqwest::Url::parse(url)
        .ok()
        .filter(|url| matches!(url.scheme(), "http" | "https"))
        .ok_or_else(|| io::Error::other("not an http or https URL"))?;
    for _ in 0..=REDIRECTS_MAX {
        let request = Request::get(url.as_str())
            .body(Bytes::new())
            .map_err(io::Error::other)?;
        let mut response = timeout(DOWNLOAD_IDLE_TIMEOUT, client.execute(request)).await??;
        let status = response.status();
        let location = response.headers().get(LOCATION);
        if let Some(location) = location
            .and_then(|value| value.to_str().ok())
            .filter(|_| status.is_redirection())
        {
            url = url.join(location).map_err(io::Error::other)?;
            continue;
        }
        if status != StatusCode::OK {
            return Err(io::Error::other(format!("the server returned {status}")));
        }
        let declared = response
            .content_length()
            .and_then(|len| usize::try_from(len).ok());
        let mut body = Vec::with_capacity(declared.unwrap_or(0).min(len_max));
        while body.len() < len_max
            && let Some(chunk) = timeout(DOWNLOAD_IDLE_TIMEOUT, response.chunk())
                .await?
                .map_err(root_cause)?
        {
            body.extend_from_slice(&chunk[..chunk.len().min(len_max - body.len())]);
        }
        return Ok(body.into());
    }
    Err(io::Error::other("too many redirects"))
}

/// Returns the innermost cause, such as "Connection refused". The outer errors are generic.
fn root_cause(error: reqwest::Error) -> io::Error {
    let error = error.without_url();
    let cause = successors(error.source(), |&cause| cause.source()).last();
    io::Error::other(cause.unwrap_or(&error).to_string())
}
