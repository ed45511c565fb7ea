//! The RPC server, which exposes this node's services and drives.

use std::any::{Any, TypeId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use drive::{Drive, Status};
use futures_util::future::BoxFuture;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::RwLock;
use proto::Call;
use proto::forward::{ForwardRequest, ForwardResponse};
use tokio::sync::watch;
use tokio_rustls::server::TlsStream;
use tracing::Span;
use types::{DriveNumber, NodeId, RequestId};

use crate::admissions::AdmittedDrives;
use crate::channel::{
    CONNECTION_WINDOW, FRAME_LEN_MAX, MESSAGE_LEN_MAX, STREAM_WINDOW, TrafficClass,
};
use crate::credentials::certificate_node_id;
use crate::peers::CallError;
use crate::service::NodeService;
use crate::shard_pins::FrameStreams;
use crate::socket::{Socket, enlarge_write_buffer};
use crate::traffic::{Traffic, TrafficCounters};

/// Interval between the server's keep-alive pings. They only free the resources of a dead peer:
/// failure detection relies on the client's pings.
const SERVER_PING_INTERVAL: std::time::Duration = std::time::Duration::from_secs(5);
/// Maximum number of concurrent streams per connection. Further requests wait at the caller.
const STREAMS_MAX: u32 = 4096;
/// Maximum number of streams that were reset before the server accepted them.
const PENDING_RESETS_MAX: usize = STREAMS_MAX as usize;

/// A forwarded request to pass on to a third node, which the caller cannot reach.
pub struct RelayRequest {
    /// The node that is to execute the request.
    pub to: NodeId,
    /// The request.
    pub request: ForwardRequest,
}

impl Call for RelayRequest {
    type Response = ForwardResponse;
}

/// The pending result of an [`RpcHandler`].
pub type RpcFuture<T> = BoxFuture<'static, Result<T, CallError>>;

/// Handles the service whose requests have the type `R`.
pub trait RpcHandler<R: Call>: Send + Sync + 'static {
    /// Handles one call. The future runs to completion even if the caller cancels.
    ///
    /// The caller receives an error unchanged, except that [`CallError::Unreachable`] becomes
    /// [`CallError::Rejected`]. Return those two only if it is safe to resend the request.
    fn handle_call(&self, from: NodeId, request: R) -> RpcFuture<R::Response>;

    /// Returns the tracing span for a call made on behalf of a client request.
    fn span(&self, _request_id: RequestId) -> Span {
        Span::none()
    }
}

/// Serves RPCs from other nodes. Services and drives are registered as they start; calls to them
/// are rejected until then.
pub struct RpcServer {
    local_node: NodeId,
    /// An `Arc<dyn RpcHandler<R>>` for each request type `R`.
    services: RwLock<BTreeMap<TypeId, Box<dyn Any + Send + Sync>>>,
    drives: RwLock<BTreeMap<DriveNumber, Arc<dyn Drive>>>,
    admissions: AdmittedDrives,
    pub(crate) frame_streams: FrameStreams,
    /// Has one receiver for each shard file that another node is staging here.
    pub(crate) staging: watch::Sender<()>,
    reports_read_only: AtomicBool,
    hides_drives: AtomicBool,
    removed_nodes: watch::Sender<BTreeSet<NodeId>>,
    traffic: Arc<TrafficCounters>,
}

impl RpcServer {
    /// Creates a server without services or drives.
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
            removed_nodes: watch::Sender::default(),
            traffic: Arc::default(),
        })
    }

    /// Registers the handler of a service.
    pub fn register_service<R: Call>(&self, handler: Arc<impl RpcHandler<R>>) {
        let handler: Arc<dyn RpcHandler<R>> = handler;
        self.services
            .write()
            .insert(TypeId::of::<R>(), Box::new(handler));
    }

    /// Exposes a local drive under its number.
    pub fn attach_drive(&self, number: DriveNumber, drive: Arc<dyn Drive>) {
        self.drives.write().insert(number, drive);
    }

    /// Closes and rejects the connections of nodes that were removed from the deployment.
    pub fn reject_nodes(&self, removed: BTreeSet<NodeId>) {
        self.removed_nodes.send_replace(removed);
    }

    /// Returns the table against which the callers' membership epochs are checked.
    pub fn admissions(&self) -> &AdmittedDrives {
        &self.admissions
    }

    /// Reports online drives as read-only in preparation for a shutdown, so that peers encode new
    /// objects for the remaining drives. Writes that still arrive are accepted.
    pub fn advertise_read_only(&self) {
        self.reports_read_only.store(true, Ordering::Relaxed);
    }

    /// Stops reporting drives just before a shutdown, so that peers start no new operations on
    /// them. Running operations continue.
    pub fn withdraw_drives(&self) {
        self.hides_drives.store(true, Ordering::Relaxed);
    }

    /// Waits until no other node is staging a shard file here.
    pub async fn wait_staging_finished(&self) {
        self.staging.closed().await;
    }

    /// Returns the totals of the connections that other nodes have opened.
    pub fn traffic(&self) -> Traffic {
        self.traffic.read()
    }

    pub(crate) fn handler<R: Call>(&self) -> Option<Arc<dyn RpcHandler<R>>> {
        let services = self.services.read();
        services.get(&TypeId::of::<R>())?.downcast_ref().cloned()
    }

    pub(crate) fn drive(&self, number: DriveNumber) -> Option<Arc<dyn Drive>> {
        self.drives.read().get(&number).cloned()
    }

    /// Returns the drives that are reported to peers.
    pub(crate) fn advertised_drives(&self) -> Vec<(DriveNumber, Arc<dyn Drive>)> {
        if self.hides_drives.load(Ordering::Relaxed) {
            return Vec::new();
        }
        let drives = self.drives.read();
        let entry = |(entry, drive): (&DriveNumber, &Arc<dyn Drive>)| (*entry, Arc::clone(drive));
        drives.iter().map(entry).collect()
    }

    /// Returns a drive's status as it is reported to peers.
    pub(crate) fn advertised_status(&self, drive: &dyn Drive) -> Status {
        match drive.status() {
            _ if self.admissions().is_expired() => {
                Status::Offline(crate::admissions::EXPIRED.into())
            }
            Status::Online if self.reports_read_only.load(Ordering::Relaxed) => Status::ReadOnly,
            status => status,
        }
    }

    /// Serves a connection that was accepted with [`crate::Credentials::server`], until it closes
    /// or the future is dropped.
    pub fn serve(self: Arc<Self>, stream: TlsStream<Socket>) -> BoxFuture<'static, ()> {
        // Boxed so that the HTTP/2 server is compiled in this crate, at its optimisation level.
        Box::pin(self.serve_connection(stream))
    }

    async fn serve_connection(self: Arc<Self>, mut stream: TlsStream<Socket>) {
        enlarge_write_buffer(stream.get_mut().1);
        let certificates = stream.get_ref().1.peer_certificates();
        let Some(from) = certificates.and_then(|chain| certificate_node_id(chain.first()?)) else {
            tracing::warn!(node = %self.local_node, "rejected connection: certificate has no node ID");
            return;
        };
        let stream = self.traffic.count(stream);
        let mut removed = self.removed_nodes.subscribe();
        let session = NodeService { server: self, from };
        let service = service_fn(move |request| session.clone().route(request));
        let connection = http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_frame_size(FRAME_LEN_MAX)
            .max_send_buf_size(MESSAGE_LEN_MAX)
            .max_concurrent_streams(STREAMS_MAX)
            // Peers are authenticated, so cancelled requests are not an attack, however many
            // accumulate.
            .max_pending_accept_reset_streams(PENDING_RESETS_MAX)
            .max_local_error_reset_streams(None)
            .keep_alive_interval(SERVER_PING_INTERVAL)
            .keep_alive_timeout(TrafficClass::Shards.ping_timeout())
            .serve_connection(TokioIo::new(stream), service);
        let result = tokio::select! {
            biased;
            _ = removed.wait_for(|removed| removed.contains(&from)) => return,
            result = connection => result,
        };
        if let Err(error) = result {
            tracing::debug!(%from, %error, "RPC connection failed");
        }
    }
}
