//! The HTTP server: accepts connections and passes requests to a service.
//!
//! This module enforces the connection limit, client timeouts and the header size limit, and
//! handles graceful shutdown.

mod handshake;
mod header_case;
mod large_head;
mod request;
mod socket;
mod timeouts;

use std::error::Error as StdError;
use std::future::Future;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use admission::Connection;
use bytes::Bytes;
use futures_util::FutureExt;
use handshake::ConnectionKind;
use http::{Extensions, Request, Response};
use http_body::Body;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use iam::{ClientCertificate, IncomingBody};
use large_head::LargeHeadStream;
use parking_lot::Mutex;
use request::{InFlightGuard, respond};
use rustix::io::Errno;
use s3_types::{ErrorCode, S3Error};
use server_config::{Address, Limits};
use server_host::panics::contain;
use server_host::{descriptors_max, memory_max};
use socket::ClientStream;
use timeouts::{Activity, TimeoutStream, Timeouts};
use tokio::io::{DuplexStream, duplex};
use tokio::net::{TcpListener, TcpSocket, TcpStream, lookup_host};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ProtocolVersion;

use crate::counters::Metrics;

pub use handshake::{AlpnHandler, ConnectionFuture};

/// Maximum number of open connections. It is also capped at half of the open file limit, to leave
/// descriptors for the drives. At the limit, a new connection evicts an existing one.
const CONNECTIONS_MAX: u32 = 16_384;
/// Connections that the kernel queues before they are accepted. When the queue overflows, clients
/// retry only after a second. `net.core.somaxconn` caps it.
const LISTEN_BACKLOG: u32 = 4096;
/// How long to wait for an evicted connection to release its file descriptor.
const EVICTION_PAUSE: Duration = Duration::from_millis(1);
/// The idle timeout of connections accepted while the server is near its connection limit.
const IDLE_TIMEOUT_UNDER_LOAD: Duration = Duration::from_secs(5);
/// Maximum size of the request line and headers. It is ample for presigned URLs with long keys and
/// full user metadata.
const HEADER_LEN_MAX: usize = 64 * 1024;
/// Maximum number of request headers. 2 KiB of user metadata can have over 1,000 fields.
const HEADERS_MAX: usize = 1200;
/// Maximum buffer size per connection. It bounds memory and the size of one body read.
const BUFFER_LEN_MAX: usize = 256 * 1024;
/// Delay after a failed `accept`, which usually means that file descriptors have run out. Also
/// limits each wait for an evicted connection to close.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long a client may go without reading any of a large response.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);

/// The error type of response bodies.
pub type BodyError = Box<dyn StdError + Send + Sync>;

/// Returns the S3 error that the response would have had if it had not started before `error`.
pub fn abort_code(error: &BodyError) -> ErrorCode {
    let error = error.downcast_ref::<S3Error>();
    error.map_or(ErrorCode::InternalError, |error| error.code)
}

/// The client of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Caller {
    /// The remote address.
    pub address: SocketAddr,
    /// Whether the client uses TLS.
    pub scheme: Scheme,
    /// Whether the client is known to use TLS 1.3.
    pub is_tls13: bool,
    /// The part of this process that sends the request for a user, such as `job`. Otherwise empty.
    pub via: &'static str,
}

impl Caller {
    /// A client in this process.
    pub const LOCAL: Self = Self {
        address: SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0),
        scheme: Scheme::Http,
        is_tls13: false,
        via: "",
    };
}

/// The scheme of a client connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scheme {
    /// Plain HTTP.
    Http,
    /// HTTP over TLS.
    Https,
}

/// An HTTP request handler.
pub trait Service: Send + Sync + 'static {
    /// The response body type.
    type Body: Body<Data = Bytes, Error: Into<BodyError>> + Send + 'static;

    /// Handles one request. A panic results in a 500 response to that request.
    fn call(
        &self,
        request: Request<IncomingBody>,
        caller: Caller,
    ) -> impl Future<Output = Response<Self::Body>> + Send;
}

impl<S: Service> Service for Arc<S> {
    type Body = S::Body;

    fn call(
        &self,
        request: Request<IncomingBody>,
        caller: Caller,
    ) -> impl Future<Output = Response<Self::Body>> + Send {
        S::call(self, request, caller)
    }
}

/// A failure to bind the listen address.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {host}:{port}: {reason}")]
pub struct BindError {
    host: String,
    port: u16,
    reason: io::Error,
}

/// Binds the port on the IP addresses that `address` resolves to. At least one must succeed.
///
/// # Errors
///
/// Fails if the address cannot be resolved or the port cannot be bound.
pub async fn bind(address: &Address) -> Result<Vec<TcpListener>, BindError> {
    let bind_error = |reason| BindError {
        host: address.host.clone(),
        port: address.port,
        reason,
    };
    if address.host.is_empty() {
        return bind_all_interfaces(address.port)
            .map(|listener| vec![listener])
            .map_err(bind_error);
    }
    let resolved_addresses = lookup_host((address.host.as_str(), address.port))
        .await
        .map_err(bind_error)?;
    let mut listeners = Vec::new();
    let mut last_error = io::Error::from(io::ErrorKind::AddrNotAvailable);
    for target in resolved_addresses {
        match listen_on(target) {
            Ok(listener) => listeners.push(listener),
            Err(error) => last_error = error,
        }
        // With port 0, each further address would get a different port.
        if address.port == 0 && !listeners.is_empty() {
            break;
        }
    }
    if listeners.is_empty() {
        Err(bind_error(last_error))
    } else {
        Ok(listeners)
    }
}

/// Binds a dual-stack socket, or an IPv4 socket if IPv6 is unavailable.
fn bind_all_interfaces(port: u16) -> io::Result<TcpListener> {
    match listen_on((Ipv6Addr::UNSPECIFIED, port).into()) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => Err(error),
        Err(_) => listen_on((Ipv4Addr::UNSPECIFIED, port).into()),
        bound => bound,
    }
}

fn listen_on(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(LISTEN_BACKLOG)
}

/// Serves a [`Service`] on a set of listeners.
pub struct HttpServer<S> {
    service: Arc<S>,
    tls: Option<TlsAcceptor>,
    alpn_handlers: Vec<Arc<dyn AlpnHandler>>,
    metrics: Arc<Metrics>,
    timeouts: Timeouts,
    shutdown_timeout: Duration,
    connections: Arc<Semaphore>,
    connections_max: u32,
    /// Added to every response; see [`header_case`].
    header_spellings: Arc<Extensions>,
}

impl<S> Clone for HttpServer<S> {
    fn clone(&self) -> Self {
        Self {
            service: Arc::clone(&self.service),
            tls: self.tls.clone(),
            alpn_handlers: self.alpn_handlers.clone(),
            metrics: Arc::clone(&self.metrics),
            connections: Arc::clone(&self.connections),
            header_spellings: Arc::clone(&self.header_spellings),
            ..*self
        }
    }
}

impl<S: Service> HttpServer<S> {
    /// Creates a server for `service`, which uses HTTPS if `tls` is set. Connections that negotiate
    /// another protocol go to `alpn_handlers`.
    pub fn new(
        service: S,
        tls: Option<TlsAcceptor>,
        alpn_handlers: Vec<Arc<dyn AlpnHandler>>,
        metrics: Arc<Metrics>,
        limits: &Limits,
    ) -> Self {
        let files = descriptors_max();
        let connections_max = u32::try_from(files / 2).unwrap_or(u32::MAX);
        let connections_max = connections_max.clamp(1, CONNECTIONS_MAX);
        metrics
            .admission
            .set_connection_limit(connections_max as usize);
        metrics.admission.set_memory_limit(memory_max());
        Self {
            service: Arc::new(service),
            tls,
            alpn_handlers,
            metrics,
            timeouts: Timeouts {
                header: limits.header_timeout,
                idle: limits.idle_timeout,
                stall: STALL_TIMEOUT,
            },
            shutdown_timeout: limits.shutdown_timeout,
            connections: Arc::new(Semaphore::new(connections_max as usize)),
            connections_max,
            header_spellings: Arc::new(header_case::spellings()),
        }
    }

    /// Creates a server for another port that serves only HTTP(S).
    ///
    /// Both servers share one connection limit, and at shutdown each waits for all connections.
    pub fn with_service<T>(&self, service: T) -> HttpServer<T> {
        HttpServer {
            service: Arc::new(service),
            tls: self.tls.clone(),
            alpn_handlers: Vec::new(),
            metrics: Arc::clone(&self.metrics),
            timeouts: self.timeouts,
            shutdown_timeout: self.shutdown_timeout,
            connections: Arc::clone(&self.connections),
            connections_max: self.connections_max,
            header_spellings: Arc::clone(&self.header_spellings),
        }
    }

    /// Serves until `stop` is true, then shuts down gracefully.
    ///
    /// It stops accepting, closes idle connections, and waits for requests in flight until the
    /// shutdown timeout. Returns the number of connections that were still open.
    pub async fn serve(self, listeners: Vec<TcpListener>, stop: watch::Receiver<bool>) -> usize {
        let mut accept_loops = JoinSet::new();
        for listener in listeners {
            accept_loops.spawn(self.clone().accept(listener, stop.clone()));
        }
        accept_loops.join_all().await;
        // Each connection holds a permit: all of them are back when the last one is closed.
        let drained = timeout(
            self.shutdown_timeout,
            self.connections.acquire_many(self.connections_max),
        )
        .await;
        let open = self.connections_max as usize - self.connections.available_permits();
        if drained.is_ok() { 0 } else { open }
    }

    /// Returns an HTTP connection that uses no socket, for a client in this process.
    pub fn connect_in_memory(self, caller: Caller) -> DuplexStream {
        let (client, stream) = duplex(BUFFER_LEN_MAX);
        tokio::spawn(async move {
            let (_never_stop, stop) = watch::channel(false);
            let admission_entry = Connection::open(&self.metrics.admission, caller.address.ip());
            self.serve_http(stream, caller, None, &admission_entry, stop)
                .await;
            admission_entry.close();
        });
        client
    }

    async fn accept(self, listener: TcpListener, mut stop: watch::Receiver<bool>) {
        let admission = &self.metrics.admission;
        loop {
            let next = async {
                let accepted = listener.accept().await?;
                loop {
                    admission.evict_until_below_limit().await;
                    // At the limit, this waits until an evicted connection has closed. It times
                    // out if another listener has taken that connection's place.
                    let permit = Arc::clone(&self.connections).acquire_owned();
                    if let Ok(Ok(permit)) = timeout(ACCEPT_RETRY_INTERVAL, permit).await {
                        return io::Result::Ok((accepted, permit));
                    }
                }
            };
            let accepted = tokio::select! {
                biased;
                () = wait_for_stop(&mut stop) => return,
                next = next => next,
            };
            match accepted {
                Ok(((stream, address), permit)) => {
                    let server = self.clone();
                    let stop = stop.clone();
                    let admission_entry = Connection::open(admission, address.ip());
                    tokio::spawn(async move {
                        let metrics = Arc::clone(&server.metrics);
                        let connection =
                            server.serve_connection(stream, address, &admission_entry, stop);
                        tokio::select! {
                            biased;
                            result = contain(AssertUnwindSafe(connection).catch_unwind()) => {
                                if result.is_err() {
                                    metrics.panics.inc();
                                    tracing::error!(%address, "connection task panicked");
                                }
                            }
                            () = admission_entry.wait_for_eviction() => {
                                tracing::debug!(%address, "connection evicted");
                            }
                        }
                        admission_entry.close();
                        drop(permit);
                    });
                }
                Err(error) if is_out_of_descriptors(&error) && admission.free_descriptor() => {
                    sleep(EVICTION_PAUSE).await;
                }
                // The client has already disconnected.
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection");
                    sleep(ACCEPT_RETRY_INTERVAL).await;
                }
            }
        }
    }

    async fn serve_connection(
        self,
        stream: TcpStream,
        address: SocketAddr,
        admission_entry: &Arc<Connection>,
        mut stop: watch::Receiver<bool>,
    ) {
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%address, %error, "failed to set TCP_NODELAY; closing the connection");
            return;
        }
        let negotiated = handshake::negotiate(
            stream,
            self.tls.as_ref(),
            &self.alpn_handlers,
            admission_entry,
        );
        let caller = |scheme, is_tls13| Caller {
            address,
            scheme,
            is_tls13,
            via: "",
        };
        match timeout(self.timeouts.header, negotiated).await {
            Ok(Ok(ConnectionKind::Http(stream))) => {
                self.serve_http(
                    stream,
                    caller(Scheme::Http, false),
                    None,
                    admission_entry,
                    stop,
                )
                .await;
            }
            Ok(Ok(ConnectionKind::Https(stream))) => {
                let is_tls13 =
                    stream.get_ref().1.protocol_version() == Some(ProtocolVersion::TLSv1_3);
                let client_cert = stream.get_ref().1.peer_certificates();
                let client_cert = client_cert.and_then(|chain| chain.first());
                let client_cert = client_cert.map(|leaf| ClientCertificate(leaf[..].into()));
                self.serve_http(
                    stream,
                    caller(Scheme::Https, is_tls13),
                    client_cert,
                    admission_entry,
                    stop,
                )
                .await;
            }
            // Node connections do not count toward the limit, so shutdown does not wait for them
            // and unauthenticated clients cannot evict them.
            Ok(Ok(ConnectionKind::Node(future))) => drop(tokio::spawn(future)),
            Ok(Ok(ConnectionKind::UnverifiedPeer(mut future))) => {
                tokio::select! {
                    () = &mut future => {}
                    // It may finish while the server drains, but does not delay the shutdown.
                    () = wait_for_stop(&mut stop) => drop(tokio::spawn(future)),
                }
            }
            Ok(Err(error)) => tracing::debug!(%address, %error, "TLS handshake failed"),
            Err(_) => {
                tracing::debug!(%address, "timed out waiting for the first bytes or the TLS handshake")
            }
        }
    }

    /// Returns the timeouts for a new connection. Near the connection limit the idle timeout is
    /// shorter, so that idle clients do not lock others out.
    fn current_timeouts(&self) -> Timeouts {
        let mut timeouts = self.timeouts;
        if self.connections.available_permits() < self.connections_max as usize / 4 {
            timeouts.idle = timeouts.idle.min(IDLE_TIMEOUT_UNDER_LOAD);
        }
        timeouts
    }

    async fn serve_http<T>(
        self,
        stream: T,
        caller: Caller,
        client_cert: Option<ClientCertificate>,
        admission_entry: &Arc<Connection>,
        mut stop: watch::Receiver<bool>,
    ) where
        T: ClientStream + Send + 'static,
    {
        let activity = Arc::new(Activity::new(Arc::clone(admission_entry)));
        let metrics = Arc::clone(&self.metrics);
        let stream = TimeoutStream::new(
            stream,
            Arc::clone(&activity),
            metrics,
            self.current_timeouts(),
        );
        let stream = LargeHeadStream::new(stream, Arc::clone(&activity));
        let verified = VerifiedClient::default();
        let service = service_fn(|request: Request<Incoming>| {
            let mut request = request.map(IncomingBody::Connection);
            request.extensions_mut().insert(verified.clone());
            if let Some(client_cert) = &client_cert {
                request.extensions_mut().insert(client_cert.clone());
            }
            let admission = Arc::clone(admission_entry);
            request.extensions_mut().insert(admission);
            let guard = InFlightGuard::new(Arc::clone(&activity), Arc::clone(&self.metrics));
            respond(
                &*self.service,
                request,
                caller,
                guard,
                &self.header_spellings,
            )
        });
        let connection = http1::Builder::new()
            .half_close(false)
            .max_header_size(HEADER_LEN_MAX)
            .max_headers(HEADERS_MAX)
            .max_buf_size(BUFFER_LEN_MAX)
            .header_read_timeout(None)
            .serve_connection(TokioIo::new(stream), service);
        let mut connection = pin!(connection);
        let result = tokio::select! {
            result = admission_entry.run(connection.as_mut()) => result,
            () = wait_for_stop(&mut stop) => {
                activity.begin_shutdown();
                connection.as_mut().graceful_shutdown();
                admission_entry.run(connection).await
            }
        };
        let address = caller.address;
        match result {
            Some(Ok(())) => {}
            Some(Err(error)) => tracing::debug!(%address, %error, "connection ended with an error"),
            None => {
                let user = admission_entry.account().user;
                tracing::info!(%address, user = &*user, "ended a request with a revoked credential");
            }
        }
    }
}

fn is_out_of_descriptors(error: &io::Error) -> bool {
    matches!(
        Errno::from_io_error(error),
        Some(Errno::MFILE | Errno::NFILE)
    )
}

/// Completes when `stop` is true or its sender is dropped.
async fn wait_for_stop(stop: &mut watch::Receiver<bool>) {
    // A dropped sender means that the server's owner is gone, which is also a shutdown.
    let _ = stop.wait_for(|stop| *stop).await;
}

/// The client whose signature a connection last carried, unless authentication has failed on it
/// since.
///
/// The authentication failure throttle does not delay that client on this connection. The address
/// is needed because a proxy's connection carries several clients.
#[derive(Clone, Default)]
pub struct VerifiedClient(pub Arc<Mutex<Option<IpAddr>>>);

/// Converts connection details to the form used for authorization.
pub fn to_client_connection(caller: Caller) -> iam::ClientConnection {
    iam::ClientConnection {
        address: caller.address.ip(),
        secure: caller.scheme == Scheme::Https,
        is_tls13: caller.is_tls13,
    }
}

#[cfg(test)]
mod tests;
