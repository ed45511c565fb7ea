//! Protocol detection: the first bytes and the ALPN protocol separate clients from other nodes.

use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use admission::Connection;
use rustls::ServerConfig;
use rustls::server::Acceptor;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, copy, sink};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;
use tokio_rustls::{LazyConfigAcceptor, StartHandshake, TlsAcceptor};

use super::HEADER_LEN_MAX;
use super::socket::BufferedSocket;

/// The response to plain HTTP on a TLS port.
pub(super) const WRONG_SCHEME: &[u8] = b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\n\
    Content-Length: 43\r\nConnection: close\r\n\r\nThis port speaks HTTPS, and not plain HTTP.";
/// The response to HTTPS on a plain HTTP port. It is not valid TLS, so the client reports a
/// protocol mismatch.
const NO_TLS: &[u8] = b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\n\
    Content-Length: 43\r\nConnection: close\r\n\r\nThis port speaks plain HTTP, and not HTTPS.";
/// Timeout for a ClientHello on a plain HTTP port, where only nodes are expected to send one.
const CLIENT_HELLO_TIMEOUT: Duration = Duration::from_secs(2);
/// The first byte of a TLS handshake (RFC 8446, section 5.1).
const HANDSHAKE: u8 = 22;

/// A future that serves one connection of an [`AlpnHandler`].
pub type ConnectionFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Handles a protocol that shares the S3 port: node RPC, operator commands or ACME challenges.
pub trait AlpnHandler: Send + Sync + 'static {
    /// Returns the TLS configuration for an ALPN protocol, or `None` if this handler does not serve
    /// it.
    fn tls_config(&self, protocol: &[u8]) -> Option<Arc<ServerConfig>>;

    /// Serves a connection established with the configuration from [`AlpnHandler::tls_config`].
    ///
    /// A connection without a node certificate can be evicted until it is marked as authenticated.
    fn serve(
        &self,
        stream: TlsStream<rpc::Socket>,
        connection: Arc<Connection>,
    ) -> ConnectionFuture;

    /// Called when a handshake for this handler fails.
    fn on_handshake_error(&self, _from: IpAddr, _error: &io::Error) {}

    /// Returns the body for a plain HTTP GET on the TLS port, if this handler serves the path.
    fn plain_http_response(&self, _path: &str) -> Option<String> {
        None
    }
}

/// The result of protocol detection.
pub(super) enum ConnectionKind {
    /// A plain HTTP client.
    Http(TcpStream),
    /// An HTTPS client.
    Https(Box<TlsStream<BufferedSocket>>),
    /// Another node, authenticated by its certificate.
    Node(ConnectionFuture),
    /// A peer without a certificate, such as a joining node or an operator command, that has yet to
    /// authenticate.
    UnverifiedPeer(ConnectionFuture),
}

/// Detects the protocol of a new connection, and performs the TLS handshake if there is one.
pub(super) async fn negotiate(
    stream: TcpStream,
    tls: Option<&TlsAcceptor>,
    alpn_handlers: &[Arc<dyn AlpnHandler>],
    connection: &Arc<Connection>,
) -> io::Result<ConnectionKind> {
    if tls.is_none() && alpn_handlers.is_empty() {
        return Ok(ConnectionKind::Http(stream));
    }
    let mut first = [0];
    stream.peek(&mut first).await?;
    match tls {
        None if first != [HANDSHAKE] => return Ok(ConnectionKind::Http(stream)),
        Some(_) if first.iter().all(u8::is_ascii_uppercase) => {
            return respond_to_plain_http(stream, alpn_handlers).await;
        }
        _ => {}
    }
    let mut acceptor = LazyConfigAcceptor::new(Acceptor::default(), stream);
    let hello = match tls {
        Some(_) => acceptor.await?,
        None => match (
            timeout(CLIENT_HELLO_TIMEOUT, &mut acceptor).await,
            acceptor.take_io(),
        ) {
            (Ok(Ok(hello)), _) => hello,
            (_, Some(stream)) => return close_with(stream, NO_TLS).await,
            (_, None) => return Err(io::ErrorKind::TimedOut.into()),
        },
    };
    let selected = alpn_handlers.iter().find_map(|handler| {
        let hello = hello.client_hello();
        let config = hello
            .alpn()?
            .find_map(|protocol| handler.tls_config(protocol));
        Some((handler, config?))
    });
    match selected {
        Some((handler, config)) => {
            let from = hello.io.peer_addr()?.ip().to_canonical();
            let hello = StartHandshake::from_parts(hello.accepted, rpc::buffered_socket(hello.io));
            let stream = hello.into_stream(config).await;
            let stream = stream.inspect_err(|error| handler.on_handshake_error(from, error))?;
            let has_certificate = stream.get_ref().1.peer_certificates().is_some();
            let future = handler.serve(stream, Arc::clone(connection));
            Ok(if has_certificate {
                ConnectionKind::Node(future)
            } else {
                ConnectionKind::UnverifiedPeer(future)
            })
        }
        None => {
            let Some(tls) = tls else {
                return close_with(hello.io, NO_TLS).await;
            };
            let socket = BufferedSocket::new(hello.io);
            let hello = StartHandshake::from_parts(hello.accepted, socket);
            let stream = hello.into_stream(Arc::clone(tls.config())).await?;
            Ok(ConnectionKind::Https(Box::new(stream)))
        }
    }
}

/// Responds to plain HTTP on a TLS port and closes the connection. Such requests never reach the
/// service.
async fn respond_to_plain_http(
    mut stream: TcpStream,
    alpn_handlers: &[Arc<dyn AlpnHandler>],
) -> io::Result<ConnectionKind> {
    let mut line = String::new();
    let mut reader = BufReader::new(&mut stream).take(HEADER_LEN_MAX as u64);
    reader.read_line(&mut line).await?;
    let get = line
        .strip_prefix("GET ")
        .and_then(|rest| rest.split_once(' '));
    let body = get.and_then(|(path, _)| {
        alpn_handlers
            .iter()
            .find_map(|handler| handler.plain_http_response(path))
    });
    let Some(body) = body else {
        return close_with(stream, WRONG_SCHEME).await;
    };
    let len = body.len();
    let response =
        format!("HTTP/1.1 200 OK\r\nContent-Length: {len}\r\nConnection: close\r\n\r\n{body}");
    close_with(stream, response.as_bytes()).await
}

async fn close_with(mut stream: TcpStream, response: &[u8]) -> io::Result<ConnectionKind> {
    stream.write_all(response).await?;
    stream.shutdown().await?;
    // Closing with unread bytes would reset the connection before the client reads the response.
    copy(&mut stream.take(HEADER_LEN_MAX as u64), &mut sink()).await?;
    Err(io::Error::other(
        "the client used the wrong scheme for this port",
    ))
}
