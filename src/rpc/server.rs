//! The serving side: what this node does for others.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use drive::{Drive, Status};
use futures_util::future::BoxFuture;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::RwLock;
use tokio::sync::watch;
use tokio_rustls::server::TlsStream;
use tower::Service as _;
use tracing::Span;
use types::{NodeId, RequestId};

use crate::admissions::AdmittedDrives;
use crate::channel::{
    CONNECTION_WINDOW, FRAME_LEN_MAX, MESSAGE_LEN_MAX, PING_INTERVAL, STREAM_WINDOW, TrafficClass,
};
use crate::credentials::certificate_node_id;
use crate::proto::node_server::NodeServer;
use crate::protocol;
use crate::service::NodeService;
use crate::shard_pins::FrameStreams;
use crate::socket::{Socket, enlarge_write_buffer};

/// Requests at once on one connection; more wait at the caller.
const STREAMS_MAX: u32 = 4096;
/// Requests that were given up before they were begun.
const PENDING_RESETS_MAX: usize = STREAMS_MAX as usize;

/// What a call is for. The number is on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Service {
    /// The ledger's.
    ClusterState = 1,
    /// The object store's.
    Store = 2,
    /// Gossip.
    Membership = 3,
    /// Of the node itself.
    Node = 4,
    /// For the object store of a third node, which the caller does not reach.
    Relay = 5,
}

impl Service {
    pub(crate) fn from_number(number: u32) -> Option<Self> {
        let all = [
            Self::ClusterState,
            Self::Store,
            Self::Membership,
            Self::Node,
            Self::Relay,
        ];
        all.into_iter().find(|service| service.number() == number)
    }

    pub(crate) fn number(self) -> u32 {
        self as u32
    }
}

/// A request was heard and surely not done.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct RpcRejection(pub String);

/// An answer in the making.
pub type RpcFuture = Pin<Box<dyn Future<Output = Result<Bytes, RpcRejection>> + Send>>;

/// What answers the calls of one service.
pub trait RpcHandler: Send + Sync + 'static {
    /// Answers one call. It is carried through even if the caller gives up.
    fn handle_call(&self, from: NodeId, request: Bytes) -> RpcFuture;

    /// The span in which it answers what is asked for the request of a client.
    fn span(&self, _request_id: RequestId) -> Span {
        Span::none()
    }
}

/// A pool, a set of it, and a place in that.
pub(crate) type DrivePosition = (u16, u16, u8);

/// The serving side. Services and drives are added as they come up; before, calls for them are
/// refused.
pub struct RpcServer {
    local_node: NodeId,
    services: RwLock<BTreeMap<Service, Arc<dyn RpcHandler>>>,
    drives: RwLock<BTreeMap<DrivePosition, Arc<dyn Drive>>>,
    admissions: AdmittedDrives,
    pub(crate) frame_streams: FrameStreams,
    /// Each shard file that another node writes here has a receiver.
    pub(crate) staging: watch::Sender<()>,
    reports_read_only: AtomicBool,
    hides_drives: AtomicBool,
}

impl RpcServer {
    /// A node that offers nothing yet.
    pub fn new(local_node: NodeId) -> Arc<Self> {
        Arc::new(Self {
            local_node,
            services: RwLock::default(),
            drives: RwLock::default(),
            admissions: AdmittedDrives::default(),
            frame_streams: FrameStreams::default(),
            staging: watch::Sender::default(),
            reports_read_only: AtomicBool::new(false),
            hides_drives: AtomicBool::new(false),
        })
    }

    /// Answers calls for a service from now on.
    pub fn register_service(&self, service: Service, handler: Arc<dyn RpcHandler>) {
        self.services.write().insert(service, handler);
    }

    /// Lets others use a local drive from now on.
    pub fn attach_drive(&self, pos: (u16, u16, u8), drive: Arc<dyn Drive>) {
        self.drives.write().insert(pos, drive);
    }

    /// By what it knows who asks with an old membership index.
    pub fn admissions(&self) -> &AdmittedDrives {
        &self.admissions
    }

    /// This node is to stop soon: others hear that its drives are read-only, and code what is new for the rest. What they
    /// write all the same is taken.
    pub fn advertise_read_only(&self) {
        self.reports_read_only.store(true, Ordering::Relaxed);
    }

    /// This node is about to stop: others hear that it has no drives, and begin nothing new with them.
    /// What they began goes on.
    pub fn withdraw_drives(&self) {
        self.hides_drives.store(true, Ordering::Relaxed);
    }

    /// Returns when no other node writes a shard file here.
    pub async fn wait_staging_finished(&self) {
        self.staging.closed().await;
    }

    pub(crate) fn service(&self, service: Service) -> Option<Arc<dyn RpcHandler>> {
        self.services.read().get(&service).cloned()
    }

    pub(crate) fn drive(&self, pos: DrivePosition) -> Option<Arc<dyn Drive>> {
        self.drives.read().get(&pos).cloned()
    }

    /// The drives that others may begin something with.
    pub(crate) fn advertised_drives(&self) -> Vec<(DrivePosition, Arc<dyn Drive>)> {
        if self.hides_drives.load(Ordering::Relaxed) {
            return Vec::new();
        }
        let drives = self.drives.read();
        let entry = |(entry, drive): (&DrivePosition, &Arc<dyn Drive>)| (*entry, Arc::clone(drive));
        drives.iter().map(entry).collect()
    }

    /// How others are told that a drive fares.
    pub(crate) fn advertised_status(&self, drive: &dyn Drive) -> Status {
        match drive.status() {
            Status::Online if self.reports_read_only.load(Ordering::Relaxed) => Status::ReadOnly,
            status => status,
        }
    }

    /// Serves one connection whose handshake is done under [`crate::Credentials::server`], until it
    /// closes or this is dropped.
    pub fn serve(self: Arc<Self>, stream: TlsStream<Socket>) -> BoxFuture<'static, ()> {
        // Boxed so that the HTTP/2 server is compiled in this crate, at its optimisation level.
        Box::pin(self.serve_connection(stream))
    }

    async fn serve_connection(self: Arc<Self>, mut stream: TlsStream<Socket>) {
        enlarge_write_buffer(stream.get_mut().1);
        let certificates = stream.get_ref().1.peer_certificates();
        let Some(from) = certificates.and_then(|chain| certificate_node_id(chain.first()?)) else {
            tracing::warn!(node = %self.local_node, "a connection whose certificate names no node");
            return;
        };
        let session = NodeService { server: self, from };
        let node = NodeServer::new(session.clone())
            .max_decoding_message_size(MESSAGE_LEN_MAX)
            .max_encoding_message_size(MESSAGE_LEN_MAX);
        let service = service_fn(move |request| {
            let (session, mut node) = (session.clone(), node.clone());
            async move {
                if let Err(status) = protocol::check(http::Request::headers(&request)) {
                    return Ok(status.into_http());
                }
                match session.try_bulk(request).await {
                    Ok(response) => Ok(response),
                    Err(request) => node.call(request).await,
                }
            }
        });
        let result = http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_frame_size(FRAME_LEN_MAX)
            .max_send_buf_size(MESSAGE_LEN_MAX)
            .max_concurrent_streams(STREAMS_MAX)
            // Callers that give up are no attack here, however many a long life brings.
            .max_pending_accept_reset_streams(PENDING_RESETS_MAX)
            .max_local_error_reset_streams(None)
            .keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(TrafficClass::Shards.ping_timeout())
            .serve_connection(TokioIo::new(stream), service)
            .await;
        if let Err(error) = result {
            tracing::debug!(%from, %error, "a connection broke");
        }
    }
}
