//! An HTTP/2 connection to another node that reconnects automatically.

use std::error::Error as StdError;
use std::future::Future;
use std::net::{Shutdown, SocketAddr};
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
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
use crate::packet_loss::lost_packets;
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
/// The silence after which a connection is pinged. It exceeds the interval of the probes, whose
/// responses therefore replace the pings of the control connection.
const PING_INTERVAL: Duration = Duration::from_millis(1050);

/// Maximum message size. It must fit a shard frame or a complete version record.
pub(crate) const MESSAGE_LEN_MAX: usize = 4 << 20;
/// Maximum HTTP/2 frame size. Any payload fits, because one that spans frames must be copied.
pub(crate) const FRAME_LEN_MAX: u32 = MESSAGE_LEN_MAX as u32;
/// HTTP/2 flow control windows, in bytes.
pub(crate) const STREAM_WINDOW: u32 = 4 << 20;
pub(crate) const CONNECTION_WINDOW: u32 = 16 << 20;
/// Both windows for the responses on a shard channel. The end of a window splits a payload. The
/// size costs no memory, because responses are passed to their callers as they arrive.
const SHARD_RESPONSE_WINDOW: u32 = 1 << 30;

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
    ///
    /// The control connection takes a silent peer's drives offline, which must happen within 3 s.
    pub(crate) fn ping_timeout(self) -> Duration {
        match self {
            Self::Control => Duration::from_millis(2750) - PING_INTERVAL,
            Self::Calls => Duration::from_secs(3) - PING_INTERVAL,
            Self::Shards => Duration::from_secs(5) - PING_INTERVAL,
        }
    }
}

/// The node that a channel connects to.
#[derive(Clone)]
pub(crate) struct Endpoint {
    /// Host and port.
    pub(crate) address: String,
    /// The name that its certificate must have.
    pub(crate) name: ServerName<'static>,
    /// This node's TLS credentials.
    pub(crate) tls: Credentials,
    /// The totals of all channels to that node.
    pub(crate) traffic: Arc<TrafficCounters>,
}

#[derive(Clone)]
enum State {
    Connecting,
    Up(SendRequest<Body>, Weak<std::net::TcpStream>),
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
        let resolver = Resolver::default();
        let is_unresolved = Arc::clone(&resolver.is_failing);
        let reconnect = reconnect_loop(endpoint, resolver, class, sender);
        let task = tokio::spawn(reconnect).abort_handle();
        Self {
            state,
            task,
            is_unresolved,
        }
    }

    /// Whether there is a connection now.
    pub(crate) fn is_up(&self) -> bool {
        matches!(&*self.state.borrow(), State::Up(sender, _) if !sender.is_closed())
    }

    /// Returns how many outgoing packets the current connection has lost.
    pub(crate) fn lost_packets(&self) -> u32 {
        let State::Up(_, socket) = &*self.state.borrow() else {
            return 0;
        };
        socket.upgrade().map_or(0, |socket| lost_packets(&socket))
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
        async move { Ok(connection.await?.into_client()) }
    }

    /// Like [`Self::client`], but returns the raw connection, for the other services.
    pub(crate) fn connection(
        &self,
    ) -> impl Future<Output = Result<Connection, NotSent>> + Send + use<> {
        let mut state = self.state.clone();
        async move {
            let resolved = state.wait_for(|state| !matches!(state, State::Connecting));
            match resolved.await.as_deref() {
                Ok(State::Up(sender, _)) => Ok(Connection {
                    sender: sender.clone(),
                    _channel: None,
                }),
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
) {
    let traffic = &endpoint.traffic;
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    let mismatches = MismatchLogger::default();
    loop {
        let attempt = async {
            let addresses = resolver.resolve(&endpoint.address).await?;
            connect(&endpoint, addresses, class).await
        };
        let reason = match timeout(CONNECT_TIMEOUT, attempt).await {
            Ok(Ok((up, connection))) => {
                tracing::debug!(address = endpoint.address, ?class, "connected");
                state.send_replace(up);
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

/// Returns the state of a new connection, and a future that completes when it ends.
async fn connect(
    endpoint: &Endpoint,
    addresses: &[SocketAddr],
    class: TrafficClass,
) -> Result<
    (
        State,
        impl Future<Output = hyper::Result<()>> + Send + use<>,
    ),
    Box<dyn StdError + Send + Sync>,
> {
    let stream = TcpStream::connect(addresses).await?;
    stream.set_nodelay(true)?;
    // Dropping hyper's connection would leave the socket open for as long as any stream is.
    let closer = Arc::new(std::net::TcpStream::from(
        stream.as_fd().try_clone_to_owned()?,
    ));
    let mut stream = TlsConnector::from(endpoint.tls.client())
        .connect(endpoint.name.clone(), buffered_socket(stream))
        .await?;
    enlarge_write_buffer(stream.get_mut().1);
    let revoked = endpoint.tls.watch_peer(stream.get_ref().1);
    let (stream_window, connection_window) = match class {
        TrafficClass::Control | TrafficClass::Calls => (STREAM_WINDOW, CONNECTION_WINDOW),
        TrafficClass::Shards => (SHARD_RESPONSE_WINDOW, SHARD_RESPONSE_WINDOW),
    };
    let (sender, connection) = Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .initial_stream_window_size(stream_window)
        .initial_connection_window_size(connection_window)
        .max_frame_size(FRAME_LEN_MAX)
        .max_send_buf_size(MESSAGE_LEN_MAX)
        .max_local_error_reset_streams(None)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(class.ping_timeout())
        // One connection shows whether the peer responds. The others are pinged only while in use.
        .keep_alive_while_idle(class == TrafficClass::Control)
        .handshake(TokioIo::new(endpoint.traffic.count(stream)))
        .await?;
    let up = State::Up(sender, Arc::downgrade(&closer));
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
    Ok((up, ended))
}

/// The generated gRPC client over one connection.
pub(crate) type Client = DriveClient<Connection>;

/// Adapts an HTTP/2 connection to the `tower` service that the generated client needs.
#[derive(Clone)]
pub(crate) struct Connection {
    sender: SendRequest<Body>,
    _channel: Option<Arc<Channel>>,
}

impl Connection {
    /// Keeps `channel` in use for as long as this connection or a clone of it exists.
    pub(crate) fn keep_open(self, channel: Arc<Channel>) -> Self {
        Self {
            _channel: Some(channel),
            ..self
        }
    }

    /// Returns a client of the `Drive` service.
    pub(crate) fn into_client(self) -> Client {
        DriveClient::with_origin(self, origin())
            .max_decoding_message_size(MESSAGE_LEN_MAX)
            .max_encoding_message_size(MESSAGE_LEN_MAX)
    }
}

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
        let response = self.sender.try_send_request(request);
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
    use bytes::Bytes;
    use futures_util::{StreamExt, stream};
    use http_body::Frame;
    use http_body_util::{BodyExt, StreamBody};
    use hyper::server::conn::http2;
    use hyper::service::service_fn;
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;
    use tower::Service;

    use super::*;
    use crate::credentials::{CertificateAuthority, server_name};
    use crate::reader::READ_LEN_MAX;
    use crate::tests::{NODE_1, NODE_2, SEED, stallable_proxy, start_node, wait_until};

    async fn listen() -> (TcpListener, TlsAcceptor, Endpoint) {
        let authority = CertificateAuthority::new(&SEED).unwrap();
        let acceptor = TlsAcceptor::from(authority.credentials(NODE_2).unwrap().server());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = Endpoint {
            address: listener.local_addr().unwrap().to_string(),
            name: server_name(NODE_2),
            tls: authority.credentials(NODE_1).unwrap(),
            traffic: Arc::default(),
        };
        (listener, acceptor, endpoint)
    }

    /// A payload that arrives in pieces must be copied into one buffer.
    #[tokio::test]
    async fn largest_shard_reads_arrive_in_one_piece_each() {
        const READS: usize = 12;
        // An odd length, so that no window ends between two payloads.
        const LEN: usize = READ_LEN_MAX - 1;
        let (listener, acceptor, endpoint) = listen().await;
        let channel = Channel::new(endpoint, TrafficClass::Shards);
        let (stream, _) = listener.accept().await.unwrap();
        let stream = TokioIo::new(acceptor.accept(stream).await.unwrap());
        let service = service_fn(|_| async {
            let payloads = stream::repeat(Bytes::from(vec![7; LEN])).take(READS);
            let frames = payloads.map(|payload| Ok::<_, Status>(Frame::data(payload)));
            Ok::<_, Status>(Response::new(Body::new(StreamBody::new(frames))))
        });
        tokio::spawn(http2::Builder::new(TokioExecutor::new()).serve_connection(stream, service));
        let request = Request::post(origin()).body(Body::empty()).unwrap();
        let mut connection = channel.connection().await.unwrap();
        let body = connection.call(request).await.unwrap().into_body();
        let lens = body.into_data_stream().map(|piece| piece.unwrap().len());
        let lens: Vec<_> = lens.take(READS).collect().await;
        assert_eq!(lens, [LEN; READS]);
    }

    #[tokio::test]
    async fn only_the_control_connection_is_pinged_while_unused() {
        let server = start_node(&SEED).await;
        let (address, stalled) = stallable_proxy(&server.address).await;
        let (.., endpoint) = listen().await;
        let classes = [
            TrafficClass::Control,
            TrafficClass::Calls,
            TrafficClass::Shards,
        ];
        let [control, calls, shards] = classes.map(|class| {
            let endpoint = Endpoint {
                address: address.clone(),
                traffic: Arc::default(),
                ..endpoint.clone()
            };
            (Arc::clone(&endpoint.traffic), Channel::new(endpoint, class))
        });
        let all = [&control, &calls, &shards];
        wait_until(|| all.iter().all(|(_, channel)| channel.is_up())).await;
        stalled.send_replace(true);
        wait_until(|| !control.1.is_up()).await;
        sleep(TrafficClass::Shards.ping_timeout()).await;
        let fails_when_used = async |(traffic, channel): &(Arc<TrafficCounters>, Channel)| {
            assert_eq!(traffic.read().disconnects, 0);
            let mut client = channel.client().await.unwrap();
            let response = client.list_drives(proto::ListDrivesRequest::default());
            assert!(
                timeout(Duration::from_secs(20), response)
                    .await
                    .unwrap()
                    .is_err()
            );
        };
        tokio::join!(fails_when_used(&calls), fails_when_used(&shards));
    }

    #[tokio::test]
    async fn reconnect_backs_off_when_peer_closes_immediately() {
        const RECONNECTS: u32 = 10;
        let (listener, acceptor, endpoint) = listen().await;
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
