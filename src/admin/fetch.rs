//! What other servers answer.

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

const WAIT: Duration = Duration::from_secs(5);
const DOCUMENT_MAX: usize = 256 * 1024;

/// Fetches a document, with the token of whoever may have it.
pub(crate) async fn fetch(
    place: &Uri,
    access: Option<&SecretKey>,
    tls: &TlsConnector,
) -> io::Result<Bytes> {
    let shown = access.map(|access| format!("Bearer {}", access.reveal()));
    match ask(Method::GET, place, shown, Bytes::new(), tls).await? {
        (StatusCode::OK, document) => Ok(document),
        (status, _) => Err(io::Error::other(format!("it answers {status}"))),
    }
}

/// Asks, and shows why there should be an answer. Nobody is led elsewhere, nor to what only this machine reaches.
pub(crate) async fn ask(
    method: Method,
    place: &Uri,
    shown: Option<String>,
    document: Bytes,
    tls: &TlsConnector,
) -> io::Result<(StatusCode, Bytes)> {
    let target = place.path_and_query().map_or("/", |target| target.as_str());
    let host = place.authority().map_or("", |authority| authority.as_str());
    let mut request = Request::builder()
        .method(method)
        .uri(target)
        .header(HOST, host)
        .header(ACCEPT, "application/json");
    if let Some(shown) = shown {
        request = request.header(AUTHORIZATION, shown);
    }
    if !document.is_empty() {
        request = request.header(CONTENT_TYPE, "application/json");
    }
    let request = request
        .body(Full::new(document))
        .map_err(io::Error::other)?;
    timeout(WAIT, send(request, place, tls)).await?
}

async fn send(
    request: Request<Full<Bytes>>,
    place: &Uri,
    tls: &TlsConnector,
) -> io::Result<(StatusCode, Bytes)> {
    let stream = connect_to(place).await?;
    if place.scheme() != Some(&Scheme::HTTPS) {
        return say(stream, request).await;
    }
    let name = ServerName::try_from(host_of(place).to_owned()).map_err(io::Error::other)?;
    say(tls.connect(name, stream).await?, request).await
}

fn is_link_local(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(ip) => ip.is_link_local(),
        // The second is where EC2 has its metadata.
        IpAddr::V6(ip) => {
            ip.is_unicast_link_local() || ip.segments() == [0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254]
        }
    }
}

/// Whether it is plain from a URL, or from `HOST:PORT`, that [`connect`] would refuse it.
pub(crate) fn names_link_local(place: &str) -> bool {
    let address = |uri: Uri| host_of(&uri).parse().ok();
    place
        .parse()
        .ok()
        .and_then(address)
        .is_some_and(is_link_local)
}

/// Connects to the server of a URL, unless its address is link-local.
pub async fn connect_to(place: &Uri) -> io::Result<TcpStream> {
    connect(host_of(place), port_of(place)).await
}

/// The port of a URL, named or not.
pub fn port_of(place: &Uri) -> u16 {
    let is_secure = place.scheme() == Some(&Scheme::HTTPS);
    place.port_u16().unwrap_or(if is_secure { 443 } else { 80 })
}

fn host_of(place: &Uri) -> &str {
    place.host().unwrap_or_default().trim_matches(['[', ']'])
}

/// Connects to a server that operators name, unless it is this machine's cloud that answers there.
pub(crate) async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    let mut failed = io::Error::other("it has no address that may be asked");
    for address in lookup_host((host, port)).await? {
        if is_link_local(address.ip()) {
            continue;
        }
        match TcpStream::connect(address).await {
            Ok(stream) => return Ok(stream),
            Err(error) => failed = error,
        }
    }
    Err(failed)
}

async fn say<S>(stream: S, request: Request<Full<Bytes>>) -> io::Result<(StatusCode, Bytes)>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let shaken = http1::handshake(TokioIo::new(stream)).await;
    let (mut sender, connection) = shaken.map_err(io::Error::other)?;
    // It ends with the sender.
    tokio::spawn(connection);
    let answer = sender.send_request(request).await;
    let answer = answer.map_err(io::Error::other)?;
    let status = answer.status();
    let body = Limited::new(answer.into_body(), DOCUMENT_MAX);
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
            let refused = connect(host, 9).await.unwrap_err();
            assert!(refused.to_string().contains("no address"), "{host}");
        }
    }
}
