//! Two nodes on the loopback interface.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use hyper::client::conn::http2::handshake;
use hyper_util::rt::{TokioExecutor, TokioIo};
use proto::forward::{
    ForwardCall, ForwardRequest, ForwardResponse, Output, forward_request, forward_response, output,
};
use proto::{GossipMessage, Message, admin, raft};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::task::JoinHandle;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tonic::body::Body;
use tonic::{Code, Status};
use types::NodeId;

use crate::credentials::server_name;
use crate::{
    CallError, CertificateAuthority, Credentials, Peers, RelayRequest, RpcFuture, RpcHandler,
    RpcServer,
};

pub(crate) const SEED: [u8; 32] = [7; 32];
const TIMEOUT: Duration = Duration::from_secs(20);
const CONNECTIONS_MAX: usize = 1000;

pub(crate) const NODE_1: NodeId = NodeId::new(1);
pub(crate) const NODE_2: NodeId = NodeId::new(2);

/// A node with a running RPC server.
pub(crate) struct TestNode {
    pub(crate) server: Arc<RpcServer>,
    pub(crate) address: String,
    /// A connection needs a permit for its handshake, and keeps it.
    pub(crate) connection_slots: Arc<Semaphore>,
    serving: JoinHandle<()>,
}

impl TestNode {
    pub(crate) fn open_connections(&self) -> usize {
        CONNECTIONS_MAX - self.connection_slots.available_permits()
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

pub(crate) async fn wait_until(mut condition: impl FnMut() -> bool) {
    let wait = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, wait).await.unwrap();
}

/// Starts node 2 with the CA derived from `seed`.
pub(crate) async fn start_node(seed: &[u8; 32]) -> TestNode {
    start_node_at(seed, "127.0.0.1:0").await
}

pub(crate) async fn start_node_at(seed: &[u8; 32], address: &str) -> TestNode {
    let credentials = CertificateAuthority::new(seed)
        .unwrap()
        .credentials(NODE_2)
        .unwrap();
    let listener = TcpListener::bind(address).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let server = RpcServer::new(NODE_2);
    let acceptor = TlsAcceptor::from(credentials.server());
    let connection_slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let slots = Arc::clone(&connection_slots);
    let serving = tokio::spawn(accept(listener, acceptor, Arc::clone(&server), slots));
    TestNode {
        server,
        address,
        connection_slots,
        serving,
    }
}

async fn accept(
    listener: TcpListener,
    acceptor: TlsAcceptor,
    server: Arc<RpcServer>,
    slots: Arc<Semaphore>,
) {
    // Dropping the set closes the connections.
    let mut connections = tokio::task::JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        stream.set_nodelay(true).unwrap();
        let acceptor = acceptor.clone();
        let server = Arc::clone(&server);
        let slot = Arc::clone(&slots).acquire_owned();
        connections.spawn(async move {
            let _slot = slot.await;
            if let Ok(stream) = acceptor.accept(crate::buffered_socket(stream)).await {
                server.serve(stream).await;
            }
        });
    }
}

/// Starts a TCP proxy to `to`. While the flag is set, it forwards nothing but keeps connections
/// open.
pub(crate) async fn stallable_proxy(to: &str) -> (String, watch::Sender<bool>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (stall, stalled) = watch::channel(false);
    let to = to.to_owned();
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let far = TcpStream::connect(&to).await.unwrap();
            let (near_out, near_in) = near.into_split();
            let (far_out, far_in) = far.into_split();
            tokio::spawn(forward(near_out, far_in, stalled.clone()));
            tokio::spawn(forward(far_out, near_in, stalled.clone()));
        }
    });
    (address, stall)
}

async fn forward(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    mut stalled: watch::Receiver<bool>,
) {
    let mut buffer = vec![0; 64 << 10];
    while let Ok(len @ 1..) = from.read(&mut buffer).await {
        if stalled.wait_for(|stalled| !stalled).await.is_err()
            || to.write_all(&buffer[..len]).await.is_err()
        {
            return;
        }
    }
}

/// Creates the client of node 1, with node 2 at `address`.
pub(crate) fn connect_peers(seed: &[u8; 32], address: &str) -> Arc<Peers> {
    let credentials = CertificateAuthority::new(seed)
        .unwrap()
        .credentials(NODE_1)
        .unwrap();
    let addresses = BTreeMap::from([
        (NODE_1, "127.0.0.1:1".to_owned()),
        (NODE_2, address.to_owned()),
    ]);
    Peers::new(NODE_1, credentials, addresses)
}

/// Opens a connection as node one, and returns the accepting side's revocation signal.
async fn connect_once(client: &Credentials, server: &Credentials) -> BoxFuture<'static, ()> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let accept = async {
        let (stream, _) = listener.accept().await.unwrap();
        let mut stream = TlsAcceptor::from(server.server())
            .accept(stream)
            .await
            .unwrap();
        let revoked = server.watch_peer(stream.get_ref().1).boxed();
        stream.write_u8(0).await.unwrap();
        stream.flush().await.unwrap();
        [revoked]
    };
    let (_, [revoked]) = tokio::join!(client.probe(NODE_2, &address, TIMEOUT), accept);
    revoked
}

#[tokio::test]
async fn retiring_a_ca_revokes_only_connections_whose_key_was_not_reissued() {
    let both = [[8; 32], SEED].map(|seed| CertificateAuthority::new(&seed).unwrap());
    let [new, old] = &both;
    let [node, impostor, server] = [NODE_1, NODE_1, NODE_2].map(|id| old.credentials(id).unwrap());
    let mut node_revoked = connect_once(&node, &server).await;
    for credentials in [&node, &server] {
        credentials.set_authorities(new, &both).unwrap();
    }
    drop(connect_once(&node, &server).await);
    impostor.set_authorities(old, &both).unwrap();
    let mut impostor_revoked = connect_once(&impostor, &server).await;
    assert!((&mut impostor_revoked).now_or_never().is_none());
    server.set_authorities(new, &both[..1]).unwrap();
    assert!(impostor_revoked.now_or_never().is_some());
    assert!((&mut node_revoked).now_or_never().is_none());
}

#[tokio::test]
async fn retiring_a_ca_closes_outgoing_connections_with_calls_in_flight() {
    let node = start_node(&SEED).await;
    node.server
        .register_service::<raft::Request>(Arc::new(Echo::default()));
    let credentials = CertificateAuthority::new(&SEED)
        .unwrap()
        .credentials(NODE_1)
        .unwrap();
    let addresses = BTreeMap::from([(NODE_2, node.address.clone())]);
    let peers = Peers::new(NODE_1, credentials.clone(), addresses);
    let call =
        |request: &'static str| peers.call_raft(NODE_2, propose(request.into()), TIMEOUT * 3);
    let retire = async {
        call("hello").await.unwrap();
        let new = [CertificateAuthority::new(&[8; 32]).unwrap()];
        credentials.set_authorities(&new[0], &new).unwrap();
    };
    let both = tokio::time::timeout(TIMEOUT, async { tokio::join!(call("never"), retire) });
    assert!(both.await.unwrap().0.is_err());
    let probe = credentials.probe(NODE_2, &node.address, TIMEOUT).await;
    assert_eq!(probe, crate::Probe::OtherCa);
}

/// Responds with the caller's node ID followed by the request.
#[derive(Default)]
struct Echo {
    /// Completes a waiting `late` request.
    release: Arc<Notify>,
}

impl Echo {
    fn respond(&self, from: NodeId, request: Bytes) -> RpcFuture<Bytes> {
        let release = Arc::clone(&self.release);
        Box::pin(async move {
            match &request[..] {
                b"late" => {
                    release.notified().await;
                    Ok(request)
                }
                b"no" => Err(CallError::Rejected("not today".into())),
                b"never" => std::future::pending().await,
                _ => Ok([from.to_string().as_bytes(), &request].concat().into()),
            }
        })
    }
}

impl RpcHandler<ForwardRequest> for Echo {
    fn handle_call(&self, from: NodeId, request: ForwardRequest) -> RpcFuture<ForwardResponse> {
        let Some(forward_request::Kind::ListUnhealedKeys(payload)) = request.kind else {
            panic!("unexpected request: {request:?}");
        };
        let response = self.respond(from, payload);
        Box::pin(async move {
            let kind = Some(output::Kind::DrainedSlots(response.await?));
            let kind = Some(forward_response::Kind::Output(Output { kind }));
            Ok(ForwardResponse { kind })
        })
    }
}

impl RpcHandler<raft::Request> for Echo {
    fn handle_call(&self, from: NodeId, request: raft::Request) -> RpcFuture<raft::Response> {
        let raft::Request::Propose(request) = request else {
            panic!("unexpected request: {request:?}");
        };
        let response = self.respond(from, request.command);
        Box::pin(async move {
            let outcome = response.await?;
            Ok(raft::Response::Propose(raft::ProposeResponse {
                index: 0,
                outcome,
            }))
        })
    }
}

fn propose(command: Bytes) -> raft::Request {
    raft::Request::Propose(raft::ProposeRequest {
        command,
        ..Default::default()
    })
}

fn echo_call(payload: Bytes) -> Box<ForwardCall> {
    let kind = Some(forward_request::Kind::ListUnhealedKeys(payload));
    Box::new(ForwardCall {
        request: Some(ForwardRequest { kind }),
        ..ForwardCall::default()
    })
}

/// Sends `payload` to an [`Echo`] in a forwarded request.
async fn call_echo(
    peers: &Peers,
    to: NodeId,
    payload: Bytes,
    time_limit: Duration,
) -> Result<Bytes, CallError> {
    match peers
        .forward(to, echo_call(payload), time_limit)
        .await?
        .kind
    {
        Some(forward_response::Kind::Output(Output {
            kind: Some(output::Kind::DrainedSlots(payload)),
        })) => Ok(payload),
        other => panic!("unexpected response: {other:?}"),
    }
}

async fn call_store(
    peers: &Peers,
    text: &'static str,
    time_limit: Duration,
) -> Result<Bytes, CallError> {
    let request = Bytes::from_static(text.as_bytes());
    call_echo(peers, NODE_2, request, time_limit).await
}

#[tokio::test]
async fn call_succeeds_is_rejected_or_times_out() {
    let node = start_node(&SEED).await;
    let peers = connect_peers(&SEED, &node.address);
    let early = call_store(&peers, "hello", TIMEOUT).await;
    assert_eq!(early, Err(CallError::Rejected("starting".into())));
    node.server
        .register_service::<ForwardRequest>(Arc::new(Echo::default()));
    assert_eq!(
        call_store(&peers, "hello", TIMEOUT).await.unwrap(),
        "1hello"
    );
    let rejected = call_store(&peers, "no", TIMEOUT).await;
    assert_eq!(rejected, Err(CallError::Rejected("not today".into())));
    let timed_out = call_store(&peers, "never", Duration::from_millis(100)).await;
    assert!(
        matches!(timed_out, Err(CallError::NoResponse(_))),
        "{timed_out:?}"
    );
    let elsewhere = call_echo(&peers, NODE_1, Bytes::new(), TIMEOUT).await;
    assert!(matches!(elsewhere, Err(CallError::Unreachable(_))));
}

/// Signals every message that it receives.
struct Notifier(Notify);

impl RpcHandler<GossipMessage> for Notifier {
    fn handle_call(&self, _: NodeId, _: GossipMessage) -> RpcFuture<()> {
        self.0.notify_one();
        Box::pin(async { Ok(()) })
    }
}

#[tokio::test]
async fn gossip_resumes_after_node_restart() {
    let mut node = start_node(&SEED).await;
    let peers = connect_peers(&SEED, &node.address);
    for _ in 0..2 {
        let notifier = Arc::new(Notifier(Notify::new()));
        node.server.register_service(Arc::clone(&notifier));
        let send = async {
            loop {
                peers.send_gossip(NODE_2, Bytes::new());
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::select! {
            () = notifier.0.notified() => {}
            _ = tokio::time::timeout(TIMEOUT, send) => panic!("no message was received"),
        }
        node.serving.abort();
        assert!((&mut node.serving).await.is_err());
        node = start_node_at(&SEED, &node.address).await;
    }
}

#[tokio::test]
async fn node_with_another_ca_cannot_connect() {
    let node = start_node(&SEED).await;
    node.server
        .register_service::<ForwardRequest>(Arc::new(Echo::default()));
    let foreign = connect_peers(&[8; 32], &node.address);
    let rejected = call_store(&foreign, "hello", TIMEOUT).await;
    assert!(
        matches!(rejected, Err(CallError::Unreachable(_))),
        "{rejected:?}"
    );
}

#[tokio::test]
async fn incompatible_protocol_version_is_reported() {
    let node = start_node(&SEED).await;
    // Build the request by hand, because a channel would send this build's versions.
    let credentials = CertificateAuthority::new(&SEED)
        .unwrap()
        .credentials(NODE_1)
        .unwrap();
    let tls = TlsConnector::from(credentials.client());
    let stream = TcpStream::connect(&node.address).await.unwrap();
    let stream = TokioIo::new(tls.connect(server_name(NODE_2), stream).await.unwrap());
    let (mut sender, connection) = handshake::<_, _, Body>(TokioExecutor::new(), stream)
        .await
        .unwrap();
    tokio::spawn(connection);
    let request = http::Request::post("https://node-2/anything")
        .header("x-sarsen-protocol-oldest", "12")
        .header("x-sarsen-protocol", "13")
        .body(Body::empty())
        .unwrap();
    let response = sender.send_request(request).await.unwrap();
    let error = Status::from_header_map(response.headers()).unwrap();
    assert_eq!(error.code(), Code::FailedPrecondition);
    let reason = "incompatible protocols: server supports 10 to 11, caller 12 to 13";
    assert_eq!(error.message(), reason);
}

#[tokio::test]
async fn call_to_stopped_node_is_reported_as_not_delivered() {
    let node = start_node(&SEED).await;
    node.server
        .register_service::<ForwardRequest>(Arc::new(Echo::default()));
    let peers = connect_peers(&SEED, &node.address);
    let pending = tokio::spawn({
        let peers = Arc::clone(&peers);
        async move { call_store(&peers, "never", TIMEOUT).await }
    });
    assert_eq!(
        call_store(&peers, "hello", TIMEOUT).await.unwrap(),
        "1hello"
    );
    drop(node);
    let broken = pending.await.unwrap();
    assert!(
        matches!(broken, Err(CallError::NoResponse(_))),
        "{broken:?}"
    );
    let after_stop = call_store(&peers, "hello", TIMEOUT).await;
    assert!(
        matches!(after_stop, Err(CallError::Unreachable(_))),
        "{after_stop:?}"
    );
}

#[tokio::test]
async fn connection_survives_many_cancelled_calls() {
    let node = start_node(&SEED).await;
    let echo = Echo::default();
    let release = Arc::clone(&echo.release);
    node.server
        .register_service::<ForwardRequest>(Arc::new(echo));
    let peers = connect_peers(&SEED, &node.address);
    assert_eq!(
        call_store(&peers, "hello", TIMEOUT).await.unwrap(),
        "1hello"
    );
    let slow_call = tokio::spawn({
        let peers = Arc::clone(&peers);
        async move { call_store(&peers, "late", TIMEOUT).await }
    });
    for _ in 0..30 {
        let cancelled = (0..100).map(|_| call_store(&peers, "hello", Duration::ZERO));
        join_all(cancelled).await;
        assert_eq!(
            call_store(&peers, "hello", TIMEOUT).await.unwrap(),
            "1hello"
        );
    }
    release.notify_one();
    assert_eq!(slow_call.await.unwrap().unwrap(), "late");
}

#[tokio::test]
async fn call_size_limit_is_enforced() {
    let node = start_node(&SEED).await;
    node.server
        .register_service::<ForwardRequest>(Arc::new(Echo::default()));
    let peers = connect_peers(&SEED, &node.address);
    // Request and response each wrap the payload in two fields with five bytes of overhead.
    let len_max = Peers::CALL_LEN_MAX - 10;
    assert_eq!(
        echo_call(vec![0; len_max].into()).encoded_len(),
        Peers::CALL_LEN_MAX
    );
    // The response is one byte longer, because it includes the caller's ID.
    let longest = Bytes::from(vec![b'x'; len_max - 1]);
    let response = call_echo(&peers, NODE_2, longest, TIMEOUT).await;
    assert_eq!(response.unwrap().len(), len_max);
    let longer = Bytes::from(vec![b'x'; len_max + 1]);
    let unsent = call_echo(&peers, NODE_2, longer, TIMEOUT).await;
    assert!(
        matches!(unsent, Err(CallError::Unreachable(_))),
        "{unsent:?}"
    );
}

#[tokio::test]
async fn unary_call_errors_tell_whether_the_request_was_sent() {
    let node = start_node(&SEED).await;
    node.server
        .register_service::<raft::Request>(Arc::new(Echo::default()));
    let peers = connect_peers(&SEED, &node.address);
    let call = |payload: Vec<u8>, limit| peers.call_raft(NODE_2, propose(payload.into()), limit);
    for len in [0, Peers::CALL_LEN_MAX - 6] {
        let Ok(raft::Response::Propose(response)) = call(vec![0; len], TIMEOUT).await else {
            panic!("call with {len} bytes failed");
        };
        assert_eq!(response.outcome.len(), len + 1);
    }
    let too_long = call(vec![0; Peers::CALL_LEN_MAX], TIMEOUT).await;
    assert!(matches!(too_long, Err(CallError::Unreachable(_))));
    let timed_out = call("never".into(), Duration::from_millis(100)).await;
    assert!(matches!(timed_out, Err(CallError::NoResponse(_))));
}

/// Fails every call with the same error.
struct FailingHandler(CallError);

impl<R: proto::Call> RpcHandler<R> for FailingHandler {
    fn handle_call(&self, _: NodeId, _: R) -> RpcFuture<R::Response> {
        Box::pin(std::future::ready(Err(self.0.clone())))
    }
}

#[tokio::test]
async fn unknown_outcome_is_never_relayed_as_rejection() {
    let node = start_node(&SEED).await;
    let peers = connect_peers(&SEED, &node.address);
    let reason = || "reason".to_owned();
    for (returned, received) in [
        (
            CallError::NoResponse(reason()),
            CallError::NoResponse(reason()),
        ),
        (CallError::Failed(reason()), CallError::Failed(reason())),
        (CallError::Rejected(reason()), CallError::Rejected(reason())),
        (
            CallError::Unreachable(reason()),
            CallError::Rejected(reason()),
        ),
    ] {
        let handler = Arc::new(FailingHandler(returned));
        node.server
            .register_service::<RelayRequest>(Arc::clone(&handler));
        node.server.register_service::<admin::Request>(handler);
        let mut call = echo_call(Bytes::new());
        call.relay_to = Some(3);
        assert_eq!(
            peers.forward(NODE_2, call, TIMEOUT).await.unwrap_err(),
            received
        );
        let unary = peers.call_admin(NODE_2, admin::KeyConfigRequest {}, TIMEOUT);
        assert_eq!(unary.await.unwrap_err(), received);
    }
}
