//! The messages between Raft nodes, and openraft's network layer on top of them.
//!
//! The caller provides delivery and peer authentication through [`RaftTransport`].

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::v2::RaftNetworkV2;
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{BasicNode, OptionalSend};
use parking_lot::Mutex;
use proto::Message;
use proto::raft::{FetchImageResponse, ProbeResponse, Request, Response};
use types::NodeId;

use crate::command::Command;
use crate::dedup::ApplyResult;
use crate::degraded::ImageKind;
use crate::links::Links;
use crate::member::{MemberId, VoterSets};
use crate::raft::{Entry, LogId, Snapshot, SnapshotMeta, StateMachine, TypeConfig, Vote};
use crate::snapshot::EncodedSnapshot;

/// Maximum size of the entries in one message, in bytes.
pub(crate) const MESSAGE_LEN_MAX: usize = 3 << 20;
/// How long Raft waits before it retries an unreachable node.
const UNREACHABLE_BACKOFF: Duration = Duration::from_millis(200);
/// Timeout of a heartbeat or a small append in a fast cluster.
const APPEND_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of a vote request. A late vote still counts, and delays no other request.
const VOTE_TIMEOUT: Duration = Duration::from_secs(10);
/// The slowest link, in bytes per second, over which large requests do not time out.
const BANDWIDTH_MIN: u64 = 128 << 10;
/// Maximum number of snapshot bytes per message.
const SNAPSHOT_CHUNK_LEN: usize = 512 << 10;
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
    fn call(&self, to: NodeId, request: Request, time_limit: Duration) -> TransportFuture;

    /// Returns a count that rises whenever a packet to the node is lost, if the transport has one.
    fn lost_packets(&self, _to: NodeId) -> u32 {
        0
    }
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
    fn call(&self, _to: NodeId, _request: Request, _time_limit: Duration) -> TransportFuture {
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
    fn call(&self, to: NodeId, mut request: Request, time_limit: Duration) -> TransportFuture {
        *request.generation_mut() = (self.generation)().into();
        self.transport.call(to, request, time_limit)
    }
}

/// A part of the leader's snapshot.
pub(crate) struct SnapshotChunk {
    pub(crate) vote: Vote,
    pub(crate) meta: SnapshotMeta,
    /// See [`EncodedSnapshot::checksum`].
    pub(crate) checksum: String,
    pub(crate) offset: usize,
    pub(crate) data: Bytes,
    pub(crate) is_last: bool,
}

/// The Raft status that a node reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerRaftStatus {
    pub(crate) member: MemberId,
    /// Whether it knows that the deployment has had a leader.
    pub(crate) bootstrapped: bool,
    /// Whether it is allowed to vote.
    pub(crate) can_vote: bool,
    /// Whether it can read every log entry that it has acknowledged.
    pub(crate) has_log: bool,
    pub(crate) generation: u16,
    pub(crate) last: Option<LogId>,
    pub(crate) vote: Option<Vote>,
    pub(crate) voters: VoterSets,
}

impl PeerRaftStatus {
    /// Whether the node won the last election that it knows of.
    pub(crate) fn is_leader(&self) -> bool {
        self.vote
            .is_some_and(|vote| vote.committed && vote.leader_id.node_id == self.member)
    }
}

/// A request between the nodes of the Raft group. A [`MemberId`] names the recipient.
pub(crate) enum RaftRequest {
    /// Raft's `AppendEntries` RPC.
    Append(MemberId, AppendEntriesRequest<TypeConfig>),
    /// Raft's `RequestVote` RPC.
    Vote(MemberId, VoteRequest<TypeConfig>),
    /// Asks whether the receiver would grant a vote.
    PreVote(MemberId, VoteRequest<TypeConfig>),
    /// Raft's `InstallSnapshot` RPC.
    Snapshot(MemberId, SnapshotChunk),
    /// Tests the link to the process with this ID.
    Probe(u64),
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
    Append(AppendResult<TypeConfig>),
    Vote(VoteResponse<TypeConfig>),
    Snapshot(Vote),
    Probe(ProbeResponse),
    Propose(ApplyResult),
    Barrier(u64),
    FetchCommitted(Vec<Entry>),
    WaitApplied,
    Image(FetchImageResponse),
    Status(PeerRaftStatus),
}

/// A client for one peer.
#[derive(Clone)]
pub(crate) struct RaftClient {
    pub(crate) transport: Arc<dyn RaftTransport>,
    pub(crate) to: NodeId,
}

fn unexpected_response() -> RaftTransportError {
    RaftTransportError::NoResponse("malformed or unexpected response".to_owned())
}

impl RaftClient {
    /// Sends a request and waits for the response. The time limit grows with the size of entries.
    pub(crate) async fn call(
        &self,
        request: &RaftRequest,
        time_limit: Duration,
    ) -> Result<RaftResponse, RaftTransportError> {
        let encode_error =
            |error: serde_json::Error| RaftTransportError::Unreachable(error.to_string());
        let request = request.encode().map_err(encode_error)?;
        let len = match &request {
            Request::AppendEntries(append) => append.encoded_len(),
            Request::Propose(propose) => propose.encoded_len(),
            _ => 0,
        };
        let time_limit = time_limit + transfer_time(len);
        let reply = self.transport.call(self.to, request, time_limit).await?;
        RaftResponse::decode(reply).ok_or_else(unexpected_response)
    }
}

/// Returns the time that a request may take for sending `len` bytes.
fn transfer_time(len: usize) -> Duration {
    Duration::from_millis(len as u64 * 1000 / BANDWIDTH_MIN)
}

/// Creates the clients that openraft uses.
#[derive(Clone)]
pub(crate) struct MemberNetwork {
    pub(crate) transport: Arc<dyn RaftTransport>,
    pub(crate) links: Arc<Mutex<Links>>,
    pub(crate) machine: StateMachine,
}

impl MemberNetwork {
    pub(crate) fn new(transport: Arc<dyn RaftTransport>, machine: StateMachine) -> Self {
        let view = Arc::clone(&machine.view);
        let transport = GenerationTransport::new(transport, move || view.state().generation);
        Self {
            transport: Arc::new(transport),
            links: Arc::default(),
            machine,
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for MemberNetwork {
    type Network = MemberClient;

    async fn new_client(&mut self, to: MemberId, _node: &BasicNode) -> MemberClient {
        let network = self.clone();
        MemberClient { network, to }
    }
}

/// Sends the requests of a leader or candidate to one member.
///
/// It ignores the deadlines that openraft suggests, which equal the heartbeat interval.
pub(crate) struct MemberClient {
    network: MemberNetwork,
    to: MemberId,
}

impl MemberClient {
    /// Sends a request, unless this node must not lead. Its followers then elect another leader.
    async fn call(
        &self,
        request: RaftRequest,
        time_limit: Duration,
    ) -> Result<RaftResponse, Unreachable<TypeConfig>> {
        let MemberNetwork {
            transport,
            links,
            machine,
        } = &self.network;
        if links.lock().is_isolated || machine.lacks_drives() {
            return Err(Unreachable::from_string(
                "this node is giving up the leadership",
            ));
        }
        let time_limit = links.lock().scale(time_limit);
        let client = RaftClient {
            transport: Arc::clone(transport),
            to: self.to.node(),
        };
        let response = client.call(&request, time_limit).await;
        response.map_err(|error| Unreachable::new(&error))
    }

    async fn request_vote(
        &self,
        request: RaftRequest,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        match self.call(request, VOTE_TIMEOUT).await? {
            RaftResponse::Vote(response) => Ok(response),
            _ => Err(Unreachable::new(&unexpected_response()).into()),
        }
    }

    /// Sends a snapshot in chunks, and returns the receiver's vote.
    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: EncodedSnapshot,
    ) -> Result<Vote, Unreachable<TypeConfig>> {
        let mut offset = 0;
        loop {
            let end = snapshot.image.len().min(offset + SNAPSHOT_CHUNK_LEN);
            let is_last = end == snapshot.image.len();
            let mut time_limit = SNAPSHOT_CHUNK_TIMEOUT;
            if is_last {
                time_limit +=
                    INSTALL_TIMEOUT_PER_MIB * u32::try_from(end >> 20).unwrap_or(u32::MAX);
            }
            let chunk = SnapshotChunk {
                vote,
                meta: snapshot.meta.clone(),
                checksum: snapshot.checksum.clone(),
                offset,
                data: snapshot.image.slice(offset..end),
                is_last,
            };
            match self
                .call(RaftRequest::Snapshot(self.to, chunk), time_limit)
                .await?
            {
                RaftResponse::Snapshot(current) if is_last || current > vote => return Ok(current),
                RaftResponse::Snapshot(_) => offset = end,
                _ => return Err(Unreachable::new(&unexpected_response())),
            }
        }
    }
}

impl RaftNetworkV2<TypeConfig> for MemberClient {
    type SnapshotData = EncodedSnapshot;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        match self
            .call(RaftRequest::Append(self.to, request), APPEND_TIMEOUT)
            .await?
        {
            RaftResponse::Append(response) => Ok(response),
            _ => Err(Unreachable::new(&unexpected_response()).into()),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            vote = self.send_snapshot(vote, snapshot.snapshot) => Ok(SnapshotResponse::new(vote?)),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.request_vote(RaftRequest::Vote(self.to, request)).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.request_vote(RaftRequest::PreVote(self.to, request))
            .await
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(UNREACHABLE_BACKOFF)))
    }
}
