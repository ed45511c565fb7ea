//! Handles requests from the other nodes of the Raft group.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use proto::raft::{Request, Response};
use tokio::time::timeout;
use types::NodeId;

use crate::error::Error;
use crate::handle::ClusterState;
use crate::raft::{Entry, TypeConfig, Vote};
use crate::snapshot::{EncodedSnapshot, json_len, offload, required_secret};
use crate::transport::{PeerRaftStatus, RaftRequest, RaftResponse, SnapshotChunk};

/// How long a handler waits for Raft before it fails the request.
const HANDLER_TIMEOUT: Duration = Duration::from_secs(3);
const INSTALLING: &str = "this node is installing a snapshot";
const TOO_FEW_DRIVES: &str = "too few drives to store the cluster state";
const NOT_LEADER: &str = "this node is not the Raft leader";

/// The chunks of the leader's snapshot that have arrived.
#[derive(Default)]
pub(crate) struct IncomingSnapshot {
    checksum: String,
    image: Vec<u8>,
}

impl IncomingSnapshot {
    /// Adds a chunk. Returns the image after the last one.
    fn push(&mut self, chunk: &SnapshotChunk) -> Result<Option<Vec<u8>>, Error> {
        if chunk.offset == 0 {
            self.checksum.clone_from(&chunk.checksum);
            self.image.clear();
        }
        if chunk.checksum != self.checksum || chunk.offset != self.image.len() {
            return Err(Error::Rejected("chunk does not continue the snapshot"));
        }
        self.image.extend_from_slice(&chunk.data);
        Ok(chunk.is_last.then(|| std::mem::take(self).image))
    }
}

impl ClusterState {
    /// Handles a request from node `from`, which the caller must have authenticated.
    ///
    /// # Errors
    ///
    /// An error means that the request had no effect, except for a proposal. That may still be
    /// committed, and is safe to resend.
    pub fn handle_request(
        &self,
        from: NodeId,
        request: Request,
    ) -> BoxFuture<'_, Result<Response, Error>> {
        Box::pin(self.handle_request_inner(from, request))
    }

    async fn handle_request_inner(
        &self,
        from: NodeId,
        mut request: Request,
    ) -> Result<Response, Error> {
        let malformed = || Error::Rejected("malformed request");
        let generation = u16::try_from(*request.generation_mut()).map_err(|_| malformed())?;
        let request = RaftRequest::decode(request).ok_or_else(malformed)?;
        self.check_raft_rpc(from, &request)?;
        self.check_generation(generation, &request).await?;
        let reply = self.dispatch(from, request).await?;
        reply
            .encode()
            .map_err(|error| Error::Raft(error.to_string()))
    }

    /// Checks the sender and recipient of a request from a leader or candidate, and that Raft can
    /// process it.
    fn check_raft_rpc(&self, from: NodeId, request: &RaftRequest) -> Result<(), Error> {
        let (recipient, vote) = match request {
            RaftRequest::Append(to, append) => (to, append.vote),
            RaftRequest::Snapshot(to, chunk) => (to, chunk.vote),
            RaftRequest::Vote(..) | RaftRequest::PreVote(..) if !self.can_vote() => {
                return Err(Error::Rejected(
                    "this node cannot vote until it has caught up",
                ));
            }
            RaftRequest::Vote(to, request) | RaftRequest::PreVote(to, request) => {
                (to, request.vote)
            }
            _ => return Ok(()),
        };
        // In the first two cases Raft is blocked, so requests would pile up in its queue.
        let reason = if self.machine.lacks_drives() {
            TOO_FEW_DRIVES
        } else if self.is_installing.load(Ordering::SeqCst) {
            INSTALLING
        } else if *recipient != self.member {
            "the request is for another installation of this node"
        } else if vote.leader_id.node_id.node() != from {
            "vote does not belong to the sender"
        } else {
            return Ok(());
        };
        Err(Error::Rejected(reason))
    }

    /// Rejects requests from another generation, which is a separate Raft group.
    ///
    /// The exception is replication from the leader of a newer generation: this node then leaves
    /// its old group and joins the new one.
    async fn check_generation(&self, generation: u16, request: &RaftRequest) -> Result<(), Error> {
        let local = self.view().generation;
        match request {
            RaftRequest::Status | RaftRequest::Probe(_) | RaftRequest::Image(..) => Ok(()),
            _ if self.is_detached() && !matches!(request, RaftRequest::WaitApplied(_)) => {
                Err(Error::Rejected(TOO_FEW_DRIVES))
            }
            _ if generation == local => Ok(()),
            _ if generation < local => Err(Error::Rejected(
                "sender's generation was superseded by a recovery",
            )),
            RaftRequest::Append(..) | RaftRequest::Snapshot(..) => {
                self.rejoin_after_recovery().await
            }
            _ => Err(Error::Rejected(
                "this node has not joined the sender's generation yet",
            )),
        }
    }

    async fn dispatch(&self, from: NodeId, request: RaftRequest) -> Result<RaftResponse, Error> {
        let time_limit = self.scaled(HANDLER_TIMEOUT);
        Ok(match request {
            RaftRequest::Propose(_) | RaftRequest::Barrier if self.machine.lacks_drives() => {
                return Err(Error::Rejected(TOO_FEW_DRIVES));
            }
            RaftRequest::Append(_, request) => RaftResponse::Append(self.append(request).await?),
            RaftRequest::Vote(_, request) => {
                let voted = self.raft.vote(request).await;
                RaftResponse::Vote(voted.map_err(Error::raft)?)
            }
            RaftRequest::PreVote(_, request) => {
                let voted = self.raft.pre_vote(request).await;
                RaftResponse::Vote(voted.map_err(Error::raft)?)
            }
            RaftRequest::Snapshot(_, chunk) => {
                RaftResponse::Snapshot(self.receive_snapshot(chunk).await?)
            }
            RaftRequest::Probe(process) => RaftResponse::Probe(self.probe_response(from, process)),
            RaftRequest::Propose(command) => {
                let written = timeout(time_limit, self.write_local(command)).await;
                let written = written.map_err(Error::raft)?;
                let applied = written.map_err(Error::raft)?;
                RaftResponse::Propose(applied.ok_or(Error::Rejected(NOT_LEADER))?)
            }
            RaftRequest::Barrier => {
                let committed = self.local_read_index().await;
                RaftResponse::Barrier(committed.ok_or(Error::Rejected(NOT_LEADER))?)
            }
            RaftRequest::ProxyPropose(command) => {
                let written = timeout(time_limit, self.write_at_leader(&command)).await;
                let written = written.map_err(Error::raft)?;
                let applied = written.map_err(Error::raft)?;
                RaftResponse::Propose(applied.ok_or(Error::NoMajority)?)
            }
            RaftRequest::ProxyBarrier => {
                let committed = timeout(time_limit, self.read_index_from_leader()).await;
                RaftResponse::Barrier(committed.ok().flatten().ok_or(Error::NoMajority)?)
            }
            RaftRequest::FetchCommitted(after) => {
                RaftResponse::FetchCommitted(self.committed_entries_after(after)?)
            }
            RaftRequest::WaitApplied(index) => {
                let result = timeout(time_limit, self.wait_applied(index)).await;
                result.map_err(Error::raft)?;
                RaftResponse::WaitApplied
            }
            RaftRequest::Status => RaftResponse::Status(self.status()),
            RaftRequest::Image(kind, offset) => {
                RaftResponse::Image(self.image_chunk(kind, offset).await?)
            }
        })
    }

    async fn append(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendResult<TypeConfig>, Error> {
        self.machine.view.check_secret_for(&request.entries)?;
        let result = self
            .raft
            .append_entries(request)
            .await
            .map_err(Error::raft)?;
        if !matches!(result, Err(AppendError::HigherVote(_))) {
            self.election_timer.lock().record_leader();
        }
        Ok(result)
    }

    /// Collects a chunk of the leader's snapshot, and installs the snapshot after the last one.
    /// Returns this node's vote.
    async fn receive_snapshot(&self, chunk: SnapshotChunk) -> Result<Vote, Error> {
        if let Some(newer) = self.log.vote().filter(|vote| *vote > chunk.vote) {
            return Ok(newer);
        }
        self.election_timer.lock().record_leader();
        let Some(image) = self.incoming_snapshot.lock().push(&chunk)? else {
            return Ok(chunk.vote);
        };
        let len = json_len(&image);
        let encode = move || {
            let snapshot = EncodedSnapshot::new(chunk.meta, &image)?;
            Ok((snapshot, required_secret(&image)))
        };
        let (snapshot, secret) = offload(len, encode).await?;
        if snapshot.checksum != chunk.checksum {
            return Err(Error::Rejected("snapshot does not match its checksum"));
        }
        self.machine.view.check_secret(secret)?;
        if self.is_installing.swap(true, Ordering::SeqCst) {
            return Err(Error::Rejected(INSTALLING));
        }
        let raft = self.raft.clone();
        let is_installing = Arc::clone(&self.is_installing);
        // A task, so that the flag is cleared even if the request is cancelled.
        let install = tokio::spawn(async move {
            let installed = raft
                .install_full_snapshot(chunk.vote, snapshot.into_snapshot())
                .await;
            is_installing.store(false, Ordering::SeqCst);
            installed.map_err(Error::raft)
        });
        Ok(install.await.map_err(Error::snapshot)??.vote)
    }

    pub(crate) fn status(&self) -> PeerRaftStatus {
        if let Some(detached) = &self.detached {
            let image = detached.image.as_ref();
            let voters = image.map(|image| image.membership.membership().get_joint_config());
            return PeerRaftStatus {
                member: self.member,
                // The offline drives may hold a log, so the peers must not start a new one.
                bootstrapped: true,
                can_vote: false,
                has_log: image.is_some(),
                generation: image.map_or(0, |image| image.state.generation),
                last: image.and_then(|image| image.last),
                vote: None,
                voters: voters.cloned().unwrap_or_default(),
            };
        }
        let can_vote = self.can_vote();
        // Entry 0 lists the initial voters. Any later entry was written by a leader.
        let last = self.log.last();
        PeerRaftStatus {
            member: self.member,
            bootstrapped: last.is_some_and(|last| last.index > 0)
                || self.has_seen_cluster.load(Ordering::SeqCst),
            can_vote,
            has_log: can_vote,
            generation: self.view().generation,
            last,
            vote: self.log.vote(),
            voters: self.voter_sets(),
        }
    }

    fn committed_entries_after(&self, after: u64) -> Result<Vec<Entry>, Error> {
        let (applied, _) = self.machine.last_applied();
        let entries = applied.map(|applied| self.log.committed_after(after, applied));
        let entries = entries.filter(|entries| !entries.is_empty());
        entries.ok_or(Error::Rejected("this node does not have the next entry"))
    }
}
