//! A minimal HTTP client for identity providers and webhooks.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use auth::SecretKey;
use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST};
use http::uri::Scheme;
use http::{Method, Request, StatusCode, Uri};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_LEN_MAX: usize = 256 * 1024;

/// Fetches `url` with an optional bearer token. Any status other than 200 is an error.
pub(crate) async fn fetch(
    url: &Uri,
    token: Option<&SecretKey>,
    tls: &TlsConnector,
) -> io::Result<Bytes> {
    let authorization = token.map(|token| format!("Bearer {}", token.reveal()));
    match send_request(Method::GET, url, authorization, Bytes::new(), tls).await? {
        (StatusCode::OK, body) => Ok(body),
        (status, _) => Err(io::Error::other(format!("the server returned {status}"))),
    }
}

/// Sends a request with an optional `Authorization` header.
///
/// Redirects are not followed and link-local addresses are rejected, to limit server-side request
/// forgery.
pub(crate) async fn send_request(
    method: Method,
    url: &Uri,
    authorization: Option<String>,
    body: Bytes,
    tls: &TlsConnector,
) -> io::Result<(StatusCode, Bytes)> {
    let target = url.path_and_query().map_or("/", |target| target.as_str());
    let host = url.authority().map_or("", |authority| authority.as_str());
    let mut request = Request::builder()
        .method(method)
        .uri(target)
        .header(HOST, host)
        .header(ACCEPT, "application/json");
    if let Some(authorization) = authorization {
        request = request.header(AUTHORIZATION, authorization);
    }
    if !body.is_empty() {
        request = request.header(CONTENT_TYPE, "application/json");
    }
    let request = request.body(Full::new(body)).map_err(io::Error::other)?;
    timeout(REQUEST_TIMEOUT, connect_and_send(request, url, tls)).await?
}

async fn connect_and_send(
    request: Request<Full<Bytes>>,
    url: &Uri,
    tls: &TlsConnector,
) -> io::Result<(StatusCode, Bytes)> {
    let stream = connect_to(url).await?;
    if url.scheme() != Some(&Scheme::HTTPS) {
        return round_trip(stream, request).await;
    }
    let name = ServerName::try_from(host_of(url).to_owned()).map_err(io::Error::other)?;
    round_trip(tls.connect(name, stream).await?, request).await
}

fn is_link_local(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(ip) => ip.is_link_local(),
        // `fd00:ec2::254` is the EC2 instance metadata service.
        IpAddr::V6(ip) => {
            ip.is_unicast_link_local() || ip.segments() == [0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254]
        }
    }
}

/// Returns whether a URL or `HOST:PORT` has a literal address that [`connect`] would reject.
pub(crate) fn is_link_local_endpoint(url: &str) -> bool {
    let address = |uri: Uri| host_of(&uri).parse().ok();
    url.parse()
        .ok()
        .and_then(address)
        .is_some_and(is_link_local)
}

/// Opens a TCP connection to the host of `url`.
///
/// # Errors
///
/// Fails if the host cannot be resolved or reached, or has only link-local addresses.
pub async fn connect_to(url: &Uri) -> io::Result<TcpStream> {
    connect(host_of(url), port_of(url)).await
}

/// Returns the port of `url`, or the default port of its scheme.
pub fn port_of(url: &Uri) -> u16 {
    let is_secure = url.scheme() == Some(&Scheme::HTTPS);
    url.port_u16().unwrap_or(if is_secure { 443 } else { 80 })
}

fn host_of(url: &Uri) -> &str {
    url.host().unwrap_or_default().trim_matches(['[', ']'])
}

/// Connects to a configured server. Skips link-local addresses, where cloud metadata services
/// listen.
pub(crate) async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    let mut last_error = io::Error::other(
        "the host has no address that is allowed (link-local addresses are blocked)",
    );
    for address in lookup_host((host, port)).await? {
        if is_link_local(address.ip()) {
            continue;
        }
        match TcpStream::connect(address).await {
            Ok(stream) => return Ok(stream),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

async fn round_trip<S>(stream: S, request: Request<Full<Bytes>>) -> io::Result<(StatusCode, Bytes)>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let handshake = http1::handshake(TokioIo::new(stream)).await;
    let (mut sender, connection) = handshake.map_err(io::Error::other)?;
    // The task ends when `sender` is dropped.
    tokio::spawn(connection);
    let response = sender.send_request(request).await;
    let response = response.map_err(io::Error::other)?;
    let status = response.status();
    let body = Limited::new(response.into_body(), RESPONSE_LEN_MAX);
    let body = body.collect().await.map_err(io::Error::other)?;
    Ok((status, body.to_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn link_local_addresses_are_never_dialled() {
        for host in [
            "169.254.0.1",
            "::ffff:169.254.0.1",
            "fe80::1",
            "fd00:ec2::254",
        ] {
            let error = connect(host, 9).await.unwrap_err();
            assert!(error.to_string().contains("no address"), "{host}");
        }
    }
}
