//! The messages between Raft nodes, and openraft's network layer on top of them.
//!
//! The caller provides delivery and peer authentication through [`RaftTransport`].

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use openraft::error::{
    Infallible, InstallSnapshotError, NetworkError, PayloadTooLarge, RPCError, RaftError,
    RemoteError, Unreachable,
};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use openraft::{BasicNode, Entry, LogId, Vote};
use proto::Message;
use proto::raft::{FetchImageResponse, Request, Response};

use crate::command::Command;
use crate::dedup::ApplyResult;
use crate::degraded::ImageKind;
use crate::raft::TypeConfig;

/// Message size in bytes above which a batch of entries is halved.
pub(crate) const MESSAGE_LEN_MAX: usize = 3 << 20;
/// How long Raft waits before it retries an unreachable node.
const UNREACHABLE_BACKOFF: Duration = Duration::from_millis(200);
/// How long a node may take to accept one chunk of a snapshot.
const SNAPSHOT_CHUNK_TIMEOUT: Duration = Duration::from_secs(10);
/// Additional time per MiB of the snapshot for the last chunk, which triggers the installation.
const INSTALL_TIMEOUT_PER_MIB: Duration = Duration::from_secs(4);

/// The pending response of a [`RaftTransport::call`].
pub type TransportFuture =
    Pin<Box<dyn Future<Output = Result<Response, RaftTransportError>> + Send>>;

/// Delivers requests to other nodes.
pub trait RaftTransport: Send + Sync + 'static {
    /// Sends a request to node `to`, which must pass it to
    /// [`ClusterState::handle_request`](crate::ClusterState::handle_request).
    fn call(&self, to: u64, request: Request, time_limit: Duration) -> TransportFuture;
}

/// The reason why a request got no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RaftTransportError {
    /// The request was certainly not delivered, or was rejected.
    #[error("node unreachable: {0}")]
    Unreachable(String),
    /// The request may have been delivered and executed.
    #[error("no response: {0}")]
    NoResponse(String),
}

/// The transport of a single-node deployment. Every call fails.
pub(crate) struct NoTransport;

impl RaftTransport for NoTransport {
    fn call(&self, _to: u64, _request: Request, _time_limit: Duration) -> TransportFuture {
        let error =
            RaftTransportError::Unreachable("a single-node deployment has no peers".to_owned());
        Box::pin(std::future::ready(Err(error)))
    }
}

/// Sets the sender's generation in each request.
pub(crate) struct GenerationTransport<G> {
    transport: Arc<dyn RaftTransport>,
    generation: G,
}

impl<G: Fn() -> u16> GenerationTransport<G> {
    pub(crate) fn new(transport: Arc<dyn RaftTransport>, generation: G) -> Self {
        Self {
            transport,
            generation,
        }
    }
}

impl<G: Fn() -> u16 + Send + Sync + 'static> RaftTransport for GenerationTransport<G> {
    fn call(&self, to: u64, mut request: Request, time_limit: Duration) -> TransportFuture {
        *request.generation_mut() = (self.generation)().into();
        self.transport.call(to, request, time_limit)
    }
}

/// A request between the nodes of the Raft group.
pub(crate) enum RaftRequest {
    /// Raft's `AppendEntries` RPC.
    Append(AppendEntriesRequest<TypeConfig>),
    /// Raft's `RequestVote` RPC.
    Vote(VoteRequest<u64>),
    /// Raft's `InstallSnapshot` RPC.
    Snapshot(InstallSnapshotRequest<TypeConfig>),
    /// Forwards a [`Command::Deduplicated`] to the leader.
    Propose(Command),
    /// Requests the leader's commit index.
    Barrier,
    /// Like `Propose`, but the receiver relays it to the leader.
    ProxyPropose(Command),
    /// Like `Barrier`, but the receiver relays it to the leader.
    ProxyBarrier,
    /// Requests committed entries after this index.
    FetchCommitted(u64),
    /// Returns once the receiver's view includes this index.
    WaitApplied(u64),
    /// Requests the receiver's Raft status.
    Status,
    /// A chunk of an image, starting at this byte offset.
    Image(ImageKind, usize),
}

/// The response to the [`RaftRequest`] variant of the same name.
pub(crate) enum RaftResponse {
    Append(AppendEntriesResponse<u64>),
    Vote(VoteResponse<u64>),
    Snapshot(Result<InstallSnapshotResponse<u64>, InstallSnapshotError>),
    Propose(ApplyResult),
    Barrier(u64),
    FetchCommitted(Vec<Entry<TypeConfig>>),
    WaitApplied,
    Image(FetchImageResponse),
    Status {
        /// Whether the node's Raft group has ever had a leader.
        bootstrapped: bool,
        /// Whether the node is allowed to vote.
        can_vote: bool,
        /// Whether the node can read every log entry that it has acknowledged.
        has_log: bool,
        generation: u16,
        last: Option<LogId<u64>>,
        /// The node's stored vote. `None` if it never had one, or lost it.
        vote: Option<Vote<u64>>,
        /// The voters known to the node: two sets during joint consensus.
        voters: Vec<BTreeSet<u64>>,
    },
}

/// A client for one peer.
#[derive(Clone)]
pub(crate) struct RaftClient {
    pub(crate) transport: Arc<dyn RaftTransport>,
    pub(crate) to: u64,
}

fn unexpected_response() -> RaftTransportError {
    RaftTransportError::NoResponse("malformed or unexpected response".to_owned())
}

impl RaftClient {
    /// Sends a request and waits for the response.
    pub(crate) async fn call(
        &self,
        request: &RaftRequest,
        time_limit: Duration,
    ) -> Result<RaftResponse, RaftTransportError> {
        let encode_error =
            |error: serde_json::Error| RaftTransportError::Unreachable(error.to_string());
        let request = request.encode().map_err(encode_error)?;
        self.send(request, time_limit).await
    }

    async fn send(
        &self,
        request: Request,
        time_limit: Duration,
    ) -> Result<RaftResponse, RaftTransportError> {
        let reply = self.transport.call(self.to, request, time_limit).await?;
        RaftResponse::decode(reply).ok_or_else(unexpected_response)
    }
}

/// Creates the clients that openraft uses.
pub(crate) struct RaftClientFactory(pub(crate) Arc<dyn RaftTransport>);

impl RaftNetworkFactory<TypeConfig> for RaftClientFactory {
    type Network = RaftClient;

    async fn new_client(&mut self, target: u64, _node: &BasicNode) -> RaftClient {
        RaftClient {
            transport: Arc::clone(&self.0),
            to: target,
        }
    }
}

type RaftRpcError<E> = RPCError<u64, BasicNode, RaftError<u64, E>>;

fn to_rpc_error<E: std::error::Error>(error: RaftTransportError) -> RaftRpcError<E> {
    match &error {
        RaftTransportError::Unreachable(_) => RPCError::Unreachable(Unreachable::new(&error)),
        RaftTransportError::NoResponse(_) => RPCError::Network(NetworkError::new(&error)),
    }
}

impl RaftNetwork<TypeConfig> for RaftClient {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, RaftRpcError<Infallible>> {
        let entries = request.entries.len() as u64;
        let message = RaftRequest::Append(request)
            .encode()
            .map_err(|error| RPCError::Network(NetworkError::new(&error)))?;
        if let Request::AppendEntries(append) = &message
            && append.encoded_len() > MESSAGE_LEN_MAX
            && entries > 1
        {
            return Err(PayloadTooLarge::new_entries_hint(entries / 2).into());
        }
        match self.send(message, option.hard_ttl()).await {
            Ok(RaftResponse::Append(response)) => Ok(response),
            Ok(_) => Err(to_rpc_error(unexpected_response())),
            Err(error) => Err(to_rpc_error(error)),
        }
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, RaftRpcError<InstallSnapshotError>> {
        let mut time_limit = SNAPSHOT_CHUNK_TIMEOUT;
        if request.done {
            let mebibytes = u32::try_from(request.offset >> 20).unwrap_or(u32::MAX);
            time_limit += INSTALL_TIMEOUT_PER_MIB * mebibytes;
        }
        let request = RaftRequest::Snapshot(request);
        match self.call(&request, time_limit.min(option.hard_ttl())).await {
            Ok(RaftResponse::Snapshot(Ok(response))) => Ok(response),
            Ok(RaftResponse::Snapshot(Err(error))) => Err(RPCError::RemoteError(RemoteError::new(
                self.to,
                RaftError::APIError(error),
            ))),
            Ok(_) => Err(to_rpc_error(unexpected_response())),
            Err(error) => Err(to_rpc_error(error)),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<u64>,
        option: RPCOption,
    ) -> Result<VoteResponse<u64>, RaftRpcError<Infallible>> {
        match self
            .call(&RaftRequest::Vote(request), option.hard_ttl())
            .await
        {
            Ok(RaftResponse::Vote(response)) => Ok(response),
            Ok(_) => Err(to_rpc_error(unexpected_response())),
            Err(error) => Err(to_rpc_error(error)),
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(UNREACHABLE_BACKOFF))
    }
}
