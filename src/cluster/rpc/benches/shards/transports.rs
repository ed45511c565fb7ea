//! The transports that the benchmark compares.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drive::{Drive, Identity, RecordKey, ShardRead, StageRequest, Status};
use futures_util::stream::{self, BoxStream, StreamExt};
use http::header::CONTENT_LENGTH;
use http::{Method, Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Incoming;
use hyper::client::conn::{http1 as client1, http2 as client2};
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rpc::{Peers, RemoteDrive, RpcServer};
use tokio::net::TcpListener;
use tokio::sync::{Mutex, mpsc};
use tokio::time::sleep;
use tokio_rustls::TlsAcceptor;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::body::Body;
use tonic_prost::ProstCodec;
use types::{BucketId, DataId, DeploymentId, DriveId, DriveNumber, NodeId, ObjectKey};

use crate::memory::StubDrive;
use crate::plain::{Frames, connection, credentials};

/// Bytes per transfer.
const TRANSFER_LEN: usize = 64 << 20;
/// Number of reads in flight.
const CONCURRENT_READS: usize = 8;
const WINDOW: u32 = 4 << 20;
/// Number of frames queued for the connection, as in a PUT.
const QUEUE_LEN: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    /// From server to client.
    Read,
    /// From client to server.
    Stage,
}

type TransferFuture<'a> = Pin<Box<dyn Future<Output = usize> + Send + 'a>>;

pub(crate) trait Transport {
    /// Transfers about 64 MiB, and returns the exact number of bytes.
    fn transfer(&self, direction: Direction) -> TransferFuture<'_>;
}

async fn drain_body(mut body: impl http_body::Body<Data = Bytes> + Unpin) -> usize {
    let mut len = 0;
    while let Some(Ok(frame)) = body.frame().await {
        len += frame.into_data().map_or(0, |data| data.len());
    }
    len
}

/// Produces frames one at a time through a bounded queue, as a PUT does.
fn frame_stream(frame: &Bytes, count: usize) -> ReceiverStream<Bytes> {
    let (queue, frames) = mpsc::channel(QUEUE_LEN);
    let frame = frame.clone();
    tokio::spawn(async move {
        for _ in 0..count {
            queue
                .send(frame.clone())
                .await
                .expect("receiver was dropped");
        }
    });
    ReceiverStream::new(frames)
}

fn frame(len: usize) -> (Bytes, usize) {
    (vec![7; len].into(), TRANSFER_LEN / len)
}

/// Transfers frames as HTTP/1.1 bodies.
pub(crate) struct Http {
    frame: Bytes,
    count: usize,
    client: Mutex<client1::SendRequest<Body>>,
}

impl Http {
    pub(crate) async fn new(len: usize) -> Self {
        let (frame, count) = frame(len);
        let (client_io, server_io) = connection().await;
        let sent = frame.clone();
        let service = service_fn(move |request: Request<Incoming>| {
            let count = if request.method() == Method::GET {
                count
            } else {
                0
            };
            let body = Frames::new(&sent, count);
            async move {
                drain_body(request.into_body()).await;
                Ok::<_, hyper::Error>(Response::new(body))
            }
        });
        tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(server_io), service));
        let (client, connection) = client1::handshake(TokioIo::new(client_io))
            .await
            .expect("HTTP");
        tokio::spawn(connection);
        let client = Mutex::new(client);
        Self {
            frame,
            count,
            client,
        }
    }
}

impl Transport for Http {
    fn transfer(&self, direction: Direction) -> TransferFuture<'_> {
        Box::pin(async move {
            let (method, count) = match direction {
                Direction::Read => (Method::GET, 0),
                Direction::Stage => (Method::PUT, self.count),
            };
            let body = frame_stream(&self.frame, count)
                .map(|frame| Ok::<_, Infallible>(Frame::data(frame)));
            let sent = count * self.frame.len();
            let request = Request::builder().method(method).uri("/");
            let request = request
                .header(CONTENT_LENGTH, sent)
                .body(Body::new(StreamBody::new(body)));
            let mut client = self.client.lock().await;
            client.ready().await.expect("connection closed");
            let response = client.send_request(request.expect("invalid request")).await;
            sent + drain_body(response.expect("request failed").into_body()).await
        })
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct Message {
    #[prost(bytes = "bytes", tag = "1")]
    frames: Bytes,
}

type Codec = ProstCodec<Message, Message>;

/// Transfers frames as a tonic stream with the default codec.
pub(crate) struct Tonic {
    message: Message,
    count: usize,
    client: tonic::client::Grpc<Sender>,
}

/// Adapts an HTTP/2 connection for tonic.
#[derive(Clone)]
struct Sender(client2::SendRequest<Body>);

impl tower::Service<Request<Body>> for Sender {
    type Response = Response<Incoming>;
    type Error = hyper::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Incoming>, hyper::Error>> + Send>>;

    fn poll_ready(
        &mut self,
        context: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Result<(), hyper::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(self.0.send_request(request))
    }
}

/// Drains the request stream. If that was empty, responds with the given number of messages.
struct BenchService(Message, usize);

impl tonic::server::StreamingService<Message> for BenchService {
    type Response = Message;
    type ResponseStream = BoxStream<'static, Result<Message, tonic::Status>>;
    type Future = Pin<
        Box<
            dyn Future<Output = Result<tonic::Response<Self::ResponseStream>, tonic::Status>>
                + Send,
        >,
    >;

    fn call(&mut self, request: tonic::Request<Streaming<Message>>) -> Self::Future {
        let message = self.0.clone();
        let count = self.1;
        Box::pin(async move {
            let received = request
                .into_inner()
                .fold(0, |sum, _| async move { sum + 1 })
                .await;
            let count = if received == 0 { count } else { 0 };
            let messages = stream::iter(std::iter::repeat_n(Ok(message), count));
            Ok(tonic::Response::new(messages.boxed()))
        })
    }
}

impl Tonic {
    pub(crate) async fn new(len: usize) -> Self {
        let (frame, count) = frame(len);
        let message = Message { frames: frame };
        let (client_io, server_io) = connection().await;
        let sent = message.clone();
        let service = service_fn(move |request: Request<Incoming>| {
            let handler = BenchService(sent.clone(), count);
            async move {
                let mut server = tonic::server::Grpc::new(Codec::default());
                Ok::<_, hyper::Error>(server.streaming(handler, request).await)
            }
        });
        let mut server = http2::Builder::new(TokioExecutor::new());
        server
            .initial_stream_window_size(WINDOW)
            .initial_connection_window_size(WINDOW);
        tokio::spawn(server.serve_connection(TokioIo::new(server_io), service));
        let mut builder = client2::Builder::new(TokioExecutor::new());
        builder
            .initial_stream_window_size(WINDOW)
            .initial_connection_window_size(WINDOW);
        let (client, connection) = builder
            .handshake(TokioIo::new(client_io))
            .await
            .expect("HTTP/2");
        tokio::spawn(connection);
        let origin = http::Uri::from_static("https://node");
        let client = tonic::client::Grpc::with_origin(Sender(client), origin);
        Self {
            message,
            count,
            client,
        }
    }
}

impl Transport for Tonic {
    fn transfer(&self, direction: Direction) -> TransferFuture<'_> {
        Box::pin(async move {
            let count = if direction == Direction::Stage {
                self.count
            } else {
                0
            };
            let messages =
                frame_stream(&self.message.frames, count).map(|frames| Message { frames });
            let path = http::uri::PathAndQuery::from_static("/carry");
            let mut client = self.client.clone();
            let request = tonic::Request::new(messages);
            let response = client.streaming(request, path, Codec::default()).await;
            let mut responses = response.expect("request failed").into_inner();
            let mut received = 0;
            while let Some(message) = responses.message().await.expect("stream failed") {
                received += message.frames.len();
            }
            received + count * self.message.frames.len()
        })
    }
}

/// Transfers frames through a `RemoteDrive`.
pub(crate) struct SarsenRpc {
    frame: Bytes,
    count: usize,
    drive: Arc<RemoteDrive>,
    _peers: Arc<Peers>,
}

impl SarsenRpc {
    pub(crate) async fn new(len: usize) -> Self {
        let (frame, count) = frame(len);
        let identity = Identity {
            deployment: DeploymentId::from_bytes([1; 16]),
            drive: DriveId::from_bytes([2; 16]),
            number: DriveNumber::new(0),
        };
        let server = RpcServer::new(NodeId::new(2));
        let memory = StubDrive {
            identity: identity.clone(),
            frame: frame.clone(),
            request_time: Duration::ZERO,
        };
        server.attach_drive(DriveNumber::new(0), Arc::new(memory));
        let listener = TcpListener::bind("127.0.0.1:0")
            .await
            .expect("failed to bind");
        let address = listener.local_addr().expect("no local address").to_string();
        let acceptor = TlsAcceptor::from(credentials(2).server());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                stream.set_nodelay(true).expect("failed to set TCP_NODELAY");
                let stream = acceptor
                    .accept(rpc::buffered_socket(stream))
                    .await
                    .expect("handshake failed");
                tokio::spawn(Arc::clone(&server).serve(stream));
            }
        });
        let peers = Peers::new(
            NodeId::new(1),
            credentials(1),
            BTreeMap::from([(NodeId::new(2), address)]),
        );
        let drive = peers.drive(NodeId::new(2), identity);
        while drive.status() != Status::Online {
            sleep(Duration::from_millis(5)).await;
        }
        Self {
            frame,
            count,
            drive,
            _peers: peers,
        }
    }

    async fn read(&self) -> usize {
        let data = DataId::from_bytes([5; 16]);
        let reader = self.drive.read_shards([data].into());
        let read = |offset| {
            reader.read(ShardRead {
                data,
                offset,
                len: self.frame.len(),
                direct: false,
            })
        };
        let reads = stream::iter(0..self.count as u64)
            .map(read)
            .buffered(CONCURRENT_READS);
        reads
            .fold(0, |sum, frame| async move {
                sum + frame.expect("read failed").len()
            })
            .await
    }

    async fn stage(&self) -> usize {
        let key = ObjectKey::parse("key").expect("invalid key");
        let record_key = Arc::new(RecordKey::object(BucketId::from_u64(1), &key));
        let stage = self
            .drive
            .stage(StageRequest::new(DataId::from_bytes([5; 16]), record_key));
        let mut stage = stage.await.expect("failed to start staging");
        for _ in 0..self.count {
            stage
                .append(self.frame.clone())
                .await
                .expect("append failed");
        }
        let staged = stage.finish().await.expect("finish failed");
        usize::try_from(staged.len).expect("64 MiB")
    }
}

impl Transport for SarsenRpc {
    fn transfer(&self, direction: Direction) -> TransferFuture<'_> {
        match direction {
            Direction::Read => Box::pin(self.read()),
            Direction::Stage => Box::pin(self.stage()),
        }
    }
}
