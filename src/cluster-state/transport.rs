//! What the nodes of a ledger say to each other, as JSON, and Raft's use of it. How it travels, and
//! who is at the other end, is the caller's affair: see [`Wire`].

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
use openraft::{BasicNode, Entry, LogId, SnapshotMeta, Vote};
use serde::{Deserialize, Serialize};

use crate::command::Command;
use crate::dedup::ApplyResult;
use crate::degraded::{ImageChunk, ImageKind};
use crate::raft::TypeConfig;

/// Entries in one message are halved as long as it is longer.
pub(crate) const MESSAGE_LEN_MAX: usize = 3 << 20;
/// How long Raft leaves a node alone that cannot be reached.
const UNREACHABLE_BACKOFF: Duration = Duration::from_millis(200);
/// How long a node may take to accept one chunk of a snapshot.
const SNAPSHOT_CHUNK_TIMEOUT: Duration = Duration::from_secs(10);
/// Additional time per MiB of the snapshot for the last chunk, which triggers the installation.
const INSTALL_TIMEOUT_PER_MIB: Duration = Duration::from_secs(4);

/// An answer that is on its way.
pub type TransportFuture =
    Pin<Box<dyn Future<Output = Result<Vec<u8>, RaftTransportError>> + Send>>;

/// The way to the other nodes.
pub trait RaftTransport: Send + Sync + 'static {
    /// Has the node `to` answer a request by its [`Ledger::answer`](crate::Ledger::answer).
    fn call(&self, to: u64, request: Vec<u8>, time_limit: Duration) -> TransportFuture;
}

/// Why there is no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RaftTransportError {
    /// The request was surely not heard, or refused.
    #[error("not reached: {0}")]
    Unreachable(String),
    /// Perhaps it was heard, and done.
    #[error("no answer: {0}")]
    NoResponse(String),
}

/// The wire of a ledger with one node: there is nobody to call.
pub(crate) struct NoTransport;

impl RaftTransport for NoTransport {
    fn call(&self, _to: u64, _request: Vec<u8>, _time_limit: Duration) -> TransportFuture {
        let error = RaftTransportError::Unreachable("this ledger has one node".to_owned());
        Box::pin(std::future::ready(Err(error)))
    }
}

/// The way to nodes that know the same ledger: each request ends with the generation of the sender's, in two bytes.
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
    fn call(&self, to: u64, mut request: Vec<u8>, time_limit: Duration) -> TransportFuture {
        request.extend((self.generation)().to_be_bytes());
        self.transport.call(to, request, time_limit)
    }
}

/// Serialises bytes as Base64. The default, a list of numbers, is three times as long.
pub(crate) mod base64_bytes {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use serde::{Deserialize, Deserializer, Serializer, de};

    pub(crate) fn serialize<S: Serializer>(bytes: &[u8], to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&STANDARD.encode(bytes))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
        let text = String::deserialize(from)?;
        STANDARD.decode(text).map_err(de::Error::custom)
    }
}

/// The encoding of an [`InstallSnapshotRequest`].
#[derive(Serialize, Deserialize)]
#[serde(remote = "InstallSnapshotRequest<TypeConfig>")]
struct SnapshotChunk {
    vote: Vote<u64>,
    meta: SnapshotMeta<u64, BasicNode>,
    offset: u64,
    #[serde(with = "base64_bytes")]
    data: Vec<u8>,
    done: bool,
}

/// What one node asks of another.
#[derive(Serialize, Deserialize)]
pub(crate) enum RaftRequest {
    /// Raft's.
    Append(AppendEntriesRequest<TypeConfig>),
    /// Raft's.
    Vote(VoteRequest<u64>),
    /// Raft's.
    Snapshot(#[serde(with = "SnapshotChunk")] InstallSnapshotRequest<TypeConfig>),
    /// The leader is to make this change: a [`Command::Once`].
    Propose(Command),
    /// The leader is to say which entry is committed by now.
    Barrier,
    /// Any node is to have the leader make this change, and answer as that one does.
    #[serde(rename = "ProposeThrough")]
    ProxyPropose(Command),
    /// Any node is to ask the leader for a barrier, and answer as that one does.
    #[serde(rename = "BarrierThrough")]
    ProxyBarrier,
    /// Entries behind this one that are committed.
    #[serde(rename = "Lend")]
    FetchCommitted(u64),
    /// To be answered as soon as the node's view holds this entry.
    #[serde(rename = "Reach")]
    WaitApplied(u64),
    /// What the node knows of a ledger.
    #[serde(rename = "Meet")]
    Status,
    /// A chunk of an image, starting at this byte offset.
    Image(ImageKind, usize),
}

/// The answer to the request of the same name.
#[derive(Serialize, Deserialize)]
pub(crate) enum RaftResponse {
    Append(AppendEntriesResponse<u64>),
    Vote(VoteResponse<u64>),
    Snapshot(Result<InstallSnapshotResponse<u64>, InstallSnapshotError>),
    Propose(ApplyResult),
    Barrier(u64),
    #[serde(rename = "Lend")]
    FetchCommitted(Vec<Entry<TypeConfig>>),
    #[serde(rename = "Reach")]
    WaitApplied,
    Image(ImageChunk),
    #[serde(rename = "Meet")]
    Status {
        /// Whether it ever had a leader.
        #[serde(rename = "founded")]
        bootstrapped: bool,
        /// Whether the node may vote there.
        #[serde(rename = "votes")]
        can_vote: bool,
        /// Whether the node can read every log entry that it has acknowledged.
        #[serde(default)]
        has_log: bool,
        generation: u16,
        last: Option<LogId<u64>>,
        /// Whom it follows, or wants for a leader; none if it has not taken part yet, or has forgotten.
        vote: Option<Vote<u64>>,
        /// The voters as it knows them: two sets while they change.
        #[serde(default)]
        voters: Vec<BTreeSet<u64>>,
    },
}

/// The way to one node.
#[derive(Clone)]
pub(crate) struct RaftClient {
    pub(crate) transport: Arc<dyn RaftTransport>,
    pub(crate) to: u64,
}

fn unexpected_response() -> RaftTransportError {
    RaftTransportError::NoResponse("an answer to something else".to_owned())
}

impl RaftClient {
    /// Asks, and waits for the answer.
    pub(crate) async fn call(
        &self,
        request: &RaftRequest,
        time_limit: Duration,
    ) -> Result<RaftResponse, RaftTransportError> {
        let encode_error =
            |error: serde_json::Error| RaftTransportError::Unreachable(error.to_string());
        let request = serde_json::to_vec(request).map_err(encode_error)?;
        self.send(request, time_limit).await
    }

    async fn send(
        &self,
        request: Vec<u8>,
        time_limit: Duration,
    ) -> Result<RaftResponse, RaftTransportError> {
        let reply = self.transport.call(self.to, request, time_limit).await?;
        serde_json::from_slice(&reply)
            .map_err(|error| RaftTransportError::NoResponse(error.to_string()))
    }
}

/// Raft's ways to the nodes.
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
        let message = serde_json::to_vec(&RaftRequest::Append(request))
            .map_err(|error| RPCError::Network(NetworkError::new(&error)))?;
        if message.len() > MESSAGE_LEN_MAX && entries > 1 {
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
