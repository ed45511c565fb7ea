//! An HTTP/2 connection to another node that reconnects automatically.

use std::error::Error as StdError;
use std::future::Future;
use std::net::{Shutdown, SocketAddr};
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use proto::drive_client::DriveClient;
use rustls_pki_types::ServerName;
use support::Backoff;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_rustls::TlsConnector;
use tonic::Status;
use tonic::body::Body;

use crate::credentials::Credentials;
use crate::mismatch::MismatchLogger;
use crate::protocol;
use crate::resolver::Resolver;
use crate::socket::{buffered_socket, enlarge_write_buffer};
use crate::traffic::TrafficCounters;

/// Timeout of a connection attempt, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Initial delay after a failed attempt. It doubles with each further failure.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// Interval between lookups while a connection uses an address that did not resolve.
const LOOKUP_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between HTTP/2 keep-alive pings.
const PING_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum message size. It must fit a shard frame or a complete version record.
pub(crate) const MESSAGE_LEN_MAX: usize = 4 << 20;
/// Maximum HTTP/2 frame size. A shard frame should fit, because a payload that arrives in one
/// HTTP/2 frame is not copied.
pub(crate) const FRAME_LEN_MAX: u32 = (1 << 20) + 64;
/// HTTP/2 flow control windows, in bytes.
pub(crate) const STREAM_WINDOW: u32 = 4 << 20;
pub(crate) const CONNECTION_WINDOW: u32 = 16 << 20;

/// The traffic on a channel. Shard data can saturate a connection, so it is kept apart from
/// latency-sensitive requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TrafficClass {
    /// Raft and gossip, on which failure detection depends.
    Control,
    /// Small requests.
    Calls,
    /// Shard bytes.
    Shards,
}

impl TrafficClass {
    /// Returns the keep-alive timeout. A ping queues behind data, so shard channels get longer.
    pub(crate) fn ping_timeout(self) -> Duration {
        match self {
            Self::Control | Self::Calls => Duration::from_secs(2),
            Self::Shards => Duration::from_secs(4),
        }
    }
}

/// The node that a channel connects to.
pub(crate) struct Endpoint {
    /// Host and port.
    pub(crate) address: String,
    /// The name that its certificate must have.
    pub(crate) name: ServerName<'static>,
    /// This node's TLS credentials.
    pub(crate) tls: Credentials,
}

#[derive(Clone)]
enum State {
    Connecting,
    Up(SendRequest<Body>),
    Down(Arc<str>),
}

/// The error of a request that certainly did not reach the other node.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub(crate) struct NotSent(pub(crate) Arc<str>);

/// A connection that a background task re-establishes until the channel is dropped.
pub(crate) struct Channel {
    state: watch::Receiver<State>,
    task: AbortHandle,
    is_unresolved: Arc<AtomicBool>,
    pub(crate) traffic: Arc<TrafficCounters>,
}

impl Drop for Channel {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Channel {
    /// Starts connecting in the background.
    pub(crate) fn new(endpoint: Endpoint, class: TrafficClass) -> Self {
        let (sender, state) = watch::channel(State::Connecting);
        let traffic = Arc::default();
        let resolver = Resolver::default();
        let is_unresolved = Arc::clone(&resolver.is_failing);
        let reconnect = reconnect_loop(endpoint, resolver, class, sender, Arc::clone(&traffic));
        let task = tokio::spawn(reconnect).abort_handle();
        Self {
            state,
            task,
            is_unresolved,
            traffic,
        }
    }

    /// Whether there is a connection now.
    pub(crate) fn is_up(&self) -> bool {
        matches!(&*self.state.borrow(), State::Up(sender) if !sender.is_closed())
    }

    /// Whether the peer is connected although its name does not resolve.
    pub(crate) fn is_unresolved(&self) -> bool {
        self.is_up() && self.is_unresolved.load(Ordering::Relaxed)
    }

    /// Returns a future that completes at the next change of the connection state.
    pub(crate) fn state_changed(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut state = self.state.clone();
        state.mark_unchanged();
        async move {
            // An error means that the channel is being dropped.
            let _ = state.changed().await;
        }
    }

    /// Returns a client of the `Drive` service. Waits for an initial attempt or the first
    /// reconnect, but fails at once if the last attempt failed.
    pub(crate) fn client(&self) -> impl Future<Output = Result<Client, NotSent>> + Send + use<> {
        let connection = self.connection();
        async move {
            Ok(DriveClient::with_origin(connection.await?, origin())
                .max_decoding_message_size(MESSAGE_LEN_MAX)
                .max_encoding_message_size(MESSAGE_LEN_MAX))
        }
    }

    /// Like [`Self::client`], but returns the raw connection, for the other services.
    pub(crate) fn connection(
        &self,
    ) -> impl Future<Output = Result<Connection, NotSent>> + Send + use<> {
        let mut state = self.state.clone();
        async move {
            let resolved = state.wait_for(|state| !matches!(state, State::Connecting));
            match resolved.await.as_deref() {
                Ok(State::Up(sender)) => Ok(Connection(sender.clone())),
                Ok(State::Down(reason)) => Err(NotSent(Arc::clone(reason))),
                Ok(State::Connecting) | Err(_) => Err(NotSent("the channel is closed".into())),
            }
        }
    }
}

/// Returns the base URI of all requests. Only the connection determines their destination.
pub(crate) fn origin() -> http::Uri {
    http::Uri::from_static("https://node")
}

/// Returns the cause if `status` shows that the request was never sent.
pub(crate) fn as_not_sent(status: &Status) -> Option<&NotSent> {
    let mut source = StdError::source(status);
    while let Some(error) = source {
        if let Some(unsent) = error.downcast_ref() {
            return Some(unsent);
        }
        source = error.source();
    }
    None
}

async fn reconnect_loop(
    endpoint: Endpoint,
    mut resolver: Resolver,
    class: TrafficClass,
    state: watch::Sender<State>,
    traffic: Arc<TrafficCounters>,
) {
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    let mismatches = MismatchLogger::default();
    loop {
        let attempt = async {
            let addresses = resolver.resolve(&endpoint.address).await?;
            connect(&endpoint, addresses, class, &traffic).await
        };
        let reason = match timeout(CONNECT_TIMEOUT, attempt).await {
            Ok(Ok((sender, connection))) => {
                tracing::debug!(address = endpoint.address, ?class, "connected");
                state.send_replace(State::Up(sender));
                backoff.reset();
                let connected_at = Instant::now();
                let retry_lookup = async {
                    while resolver.is_failing.load(Ordering::Relaxed) {
                        sleep(LOOKUP_RETRY_INTERVAL).await;
                        let _ = resolver.resolve(&endpoint.address).await;
                    }
                    std::future::pending().await
                };
                let ended = tokio::select! {
                    ended = connection => ended,
                    never = retry_lookup => never,
                };
                tracing::debug!(address = endpoint.address, ?class, ?ended, "disconnected");
                traffic.record_disconnect();
                state.send_replace(State::Connecting);
                // Avoid a busy loop if the peer closes every connection immediately.
                sleep_until(connected_at + BACKOFF_MIN).await;
                continue;
            }
            Ok(Err(error)) => {
                // Log the mismatch for only one of the channels to a node.
                if let (TrafficClass::Calls, Some(error)) =
                    (class, error.downcast_ref::<std::io::Error>())
                {
                    mismatches.log_tls_failure(&endpoint.address, error);
                }
                error.to_string()
            }
            Err(_) => "connection attempt timed out".to_owned(),
        };
        tracing::debug!(
            address = endpoint.address,
            ?class,
            reason,
            "failed to connect"
        );
        traffic.record_connect_failure();
        state.send_replace(State::Down(reason.into()));
        sleep(backoff.next_delay()).await;
    }
}

/// Returns a sender, and a future that completes when the connection ends.
async fn connect(
    endpoint: &Endpoint,
    addresses: &[SocketAddr],
    class: TrafficClass,
    traffic: &Arc<TrafficCounters>,
) -> Result<
    (
        SendRequest<Body>,
        impl Future<Output = hyper::Result<()>> + Send + use<>,
    ),
    Box<dyn StdError + Send + Sync>,
> {
    let stream = TcpStream::connect(addresses).await?;
    stream.set_nodelay(true)?;
    // Dropping hyper's connection would leave the socket open for as long as any stream is.
    let closer = std::net::TcpStream::from(stream.as_fd().try_clone_to_owned()?);
    let mut stream = TlsConnector::from(endpoint.tls.client())
        .connect(endpoint.name.clone(), buffered_socket(stream))
        .await?;
    enlarge_write_buffer(stream.get_mut().1);
    let revoked = endpoint.tls.watch_peer(stream.get_ref().1);
    let (sender, connection) = Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(FRAME_LEN_MAX)
        .max_send_buf_size(MESSAGE_LEN_MAX)
        .max_local_error_reset_streams(None)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(class.ping_timeout())
        .keep_alive_while_idle(true)
        .handshake(TokioIo::new(traffic.count(stream)))
        .await?;
    let ended = async move {
        tokio::select! {
            ended = connection => ended,
            () = revoked => {
                // This fails only if the socket is closed already.
                let _ = closer.shutdown(Shutdown::Both);
                Ok(())
            }
        }
    };
    Ok((sender, ended))
}

/// The generated gRPC client over one connection.
pub(crate) type Client = DriveClient<Connection>;

/// Adapts an HTTP/2 connection to the `tower` service that the generated client needs.
#[derive(Clone)]
pub(crate) struct Connection(SendRequest<Body>);

impl tower::Service<Request<Body>> for Connection {
    type Response = Response<Incoming>;
    type Error = Box<dyn StdError + Send + Sync>;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        // A closed connection is detected in `call`, which gets the unsent request back.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        protocol::add_version_headers(request.headers_mut());
        protocol::add_io_owner(request.headers_mut());
        let response = self.0.try_send_request(request);
        Box::pin(async move {
            response.await.map_err(|mut failure| {
                let returned = failure.take_message().is_some();
                let error = failure.into_error();
                if returned {
                    NotSent(error.to_string().into()).into()
                } else {
                    error.into()
                }
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;
    use crate::credentials::{CertificateAuthority, server_name};
    use crate::tests::{NODE_1, NODE_2, SEED};

    #[tokio::test]
    async fn reconnect_backs_off_when_peer_closes_immediately() {
        const RECONNECTS: u32 = 10;
        let authority = CertificateAuthority::new(&SEED).unwrap();
        let acceptor = TlsAcceptor::from(authority.credentials(NODE_2).unwrap().server());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = Endpoint {
            address: listener.local_addr().unwrap().to_string(),
            name: server_name(NODE_2),
            tls: authority.credentials(NODE_1).unwrap(),
        };
        let started = Instant::now();
        let _channel = Channel::new(endpoint, TrafficClass::Calls);
        for _ in 0..=RECONNECTS {
            let (stream, _) = listener.accept().await.unwrap();
            stream.set_nodelay(true).unwrap();
            // The channel counts as connected once it has sent its first byte.
            let mut stream = acceptor.accept(stream).await.unwrap();
            stream.read_u8().await.unwrap();
        }
        let elapsed = started.elapsed();
        assert!(elapsed >= BACKOFF_MIN * RECONNECTS, "{elapsed:?}");
    }
}
