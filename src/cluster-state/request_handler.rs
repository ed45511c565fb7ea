//! Handles requests from the other nodes of the Raft group.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::error::RaftError;
use openraft::raft::{AppendEntriesRequest, InstallSnapshotRequest};
use openraft::{Entry, Raft, Vote};
use proto::raft::{Request, Response};
use tokio::time::timeout;

use crate::error::Error;
use crate::handle::ClusterState;
use crate::raft::TypeConfig;
use crate::transport::{RaftRequest, RaftResponse};

/// How long a handler waits for Raft before it fails the request.
const HANDLER_TIMEOUT: Duration = Duration::from_secs(3);
const INSTALLING: &str = "this node is installing a snapshot";
const NOT_LEADER: &str = "this node is not the Raft leader";

impl ClusterState {
    /// Handles a request from node `from`, which the caller must have authenticated.
    ///
    /// # Errors
    ///
    /// An error means that the request had no effect, except for a proposal. That may still be
    /// committed, and is safe to resend.
    pub fn handle_request(
        &self,
        from: u64,
        request: Request,
    ) -> BoxFuture<'_, Result<Response, Error>> {
        Box::pin(self.handle_request_inner(from, request))
    }

    async fn handle_request_inner(
        &self,
        from: u64,
        mut request: Request,
    ) -> Result<Response, Error> {
        let malformed = || Error::Rejected("malformed request");
        let generation = u16::try_from(*request.generation_mut()).map_err(|_| malformed())?;
        let request = RaftRequest::decode(request).ok_or_else(malformed)?;
        self.check_generation(generation, &request).await?;
        match &request {
            RaftRequest::Append(append) => {
                self.confirm_leader(from, append.vote, generation).await?
            }
            RaftRequest::Snapshot(chunk) => {
                self.confirm_leader(from, chunk.vote, generation).await?
            }
            _ => {}
        }
        let reply = self.dispatch(from, request).await?;
        reply
            .encode()
            .map_err(|error| Error::Raft(error.to_string()))
    }

    /// Rejects requests from another generation, which is a separate Raft group.
    ///
    /// The exception is replication from the leader of a newer generation: this node then leaves
    /// its old group and joins the new one.
    async fn check_generation(&self, generation: u16, request: &RaftRequest) -> Result<(), Error> {
        let local = self.view().generation;
        match request {
            RaftRequest::Status | RaftRequest::Image(..) => Ok(()),
            _ if self.is_detached() && !matches!(request, RaftRequest::WaitApplied(_)) => {
                Err(Error::Rejected("too few drives to store the cluster state"))
            }
            _ if generation == local => Ok(()),
            _ if generation < local => Err(Error::Rejected(
                "sender's generation was superseded by a recovery",
            )),
            RaftRequest::Append(_) | RaftRequest::Snapshot(_) => self.rejoin_after_recovery().await,
            _ => Err(Error::Rejected(
                "this node has not joined the sender's generation yet",
            )),
        }
    }

    async fn dispatch(&self, from: u64, request: RaftRequest) -> Result<RaftResponse, Error> {
        let failed = |error: &dyn std::fmt::Display| Error::Raft(error.to_string());
        Ok(match request {
            // Raft is blocked, so these requests would pile up in its queue.
            RaftRequest::Append(_)
            | RaftRequest::Vote(_)
            | RaftRequest::Snapshot(_)
            | RaftRequest::Propose(_)
            | RaftRequest::Barrier
                if self.machine.lacks_drives() =>
            {
                return Err(Error::Rejected("too few drives to store the cluster state"));
            }
            RaftRequest::Append(_) | RaftRequest::Vote(_) | RaftRequest::Snapshot(_)
                if self.is_installing.load(Ordering::SeqCst) =>
            {
                return Err(Error::Rejected(INSTALLING));
            }
            RaftRequest::Append(request) => {
                check_vote_sender(&request.vote, from)?;
                let appended = self.raft.append_entries(request).await;
                RaftResponse::Append(appended.map_err(|error| failed(&error))?)
            }
            RaftRequest::Vote(request) => {
                check_vote_sender(&request.vote, from)?;
                if self.is_joining.load(Ordering::SeqCst) {
                    return Err(Error::Rejected(
                        "this node cannot vote until it has caught up",
                    ));
                }
                let voted = self.raft.vote(request).await;
                RaftResponse::Vote(voted.map_err(|error| failed(&error))?)
            }
            RaftRequest::Snapshot(request) => {
                check_vote_sender(&request.vote, from)?;
                self.receive_snapshot(request).await?
            }
            RaftRequest::Propose(command) => {
                let written = timeout(HANDLER_TIMEOUT, self.write_local(command)).await;
                let written = written.map_err(|error| failed(&error))?;
                let applied = written.map_err(|error| failed(&error))?;
                RaftResponse::Propose(applied.ok_or(Error::Rejected(NOT_LEADER))?)
            }
            RaftRequest::Barrier => {
                let committed = self.local_read_index().await;
                RaftResponse::Barrier(committed.ok_or(Error::Rejected(NOT_LEADER))?)
            }
            RaftRequest::ProxyPropose(command) => {
                let written = timeout(HANDLER_TIMEOUT, self.write_at_leader(&command)).await;
                let written = written.map_err(|error| failed(&error))?;
                let applied = written.map_err(|error| failed(&error))?;
                RaftResponse::Propose(applied.ok_or(Error::NoMajority)?)
            }
            RaftRequest::ProxyBarrier => {
                let committed = timeout(HANDLER_TIMEOUT, self.read_index_from_leader()).await;
                RaftResponse::Barrier(committed.ok().flatten().ok_or(Error::NoMajority)?)
            }
            RaftRequest::FetchCommitted(after) => {
                RaftResponse::FetchCommitted(self.committed_entries_after(after)?)
            }
            RaftRequest::WaitApplied(index) => {
                let result = timeout(HANDLER_TIMEOUT, self.wait_applied(index)).await;
                result.map_err(|error| failed(&error))?;
                RaftResponse::WaitApplied
            }
            RaftRequest::Status => self.status_response(),
            RaftRequest::Image(kind, offset) => {
                RaftResponse::Image(self.image_chunk(kind, offset).await?)
            }
        })
    }

    /// Passes a chunk of the leader's snapshot to Raft.
    ///
    /// openraft sends no heartbeats during a transfer. If this node started an election, it would
    /// depose the leader and restart the transfer, so the election timer is held back.
    async fn receive_snapshot(
        &self,
        chunk: InstallSnapshotRequest<TypeConfig>,
    ) -> Result<RaftResponse, Error> {
        let vote = chunk.vote;
        reset_election_timer(&self.raft, vote).await;
        let received = if !chunk.done {
            self.raft.install_snapshot(chunk).await
        } else if self.is_installing.swap(true, Ordering::SeqCst) {
            return Err(Error::Rejected(INSTALLING));
        } else {
            let (raft, is_installing) = (self.raft.clone(), Arc::clone(&self.is_installing));
            // A task, so that the timer is enabled again even if the request is cancelled.
            let install = tokio::spawn(async move {
                raft.runtime_config().tick(false);
                let installed = raft.install_snapshot(chunk).await;
                reset_election_timer(&raft, vote).await;
                raft.runtime_config().tick(true);
                is_installing.store(false, Ordering::SeqCst);
                installed
            });
            install.await.map_err(Error::snapshot)?
        };
        match received {
            Ok(response) => Ok(RaftResponse::Snapshot(Ok(response))),
            Err(RaftError::APIError(error)) => Ok(RaftResponse::Snapshot(Err(error))),
            Err(error) => Err(Error::Raft(error.to_string())),
        }
    }

    pub(crate) fn status_response(&self) -> RaftResponse {
        if let Some(detached) = &self.detached {
            let image = detached.image.as_ref();
            let voters = image.map(|it| it.membership.membership().get_joint_config());
            return RaftResponse::Status {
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
        let can_vote = !self.is_joining.load(Ordering::SeqCst);
        // Entry 0 lists the initial voters. Any later entry was written by a leader.
        let last = self.log.last();
        let members = Arc::clone(&self.raft.metrics().borrow().membership_config);
        RaftResponse::Status {
            bootstrapped: last.is_some_and(|last| last.index > 0),
            can_vote,
            has_log: can_vote,
            generation: self.view().generation,
            last,
            vote: self.log.vote(),
            voters: members.membership().get_joint_config().clone(),
        }
    }

    fn committed_entries_after(&self, after: u64) -> Result<Vec<Entry<TypeConfig>>, Error> {
        let (applied, _) = self.machine.last_applied();
        let entries = applied.map(|applied| self.log.committed_after(after, applied));
        let entries = entries.filter(|entries| !entries.is_empty());
        entries.ok_or(Error::Rejected("this node does not have the next entry"))
    }
}

/// Delivers an empty heartbeat in the name of the leader that holds `vote`.
async fn reset_election_timer(raft: &Raft<TypeConfig>, vote: Vote<u64>) {
    let heartbeat = AppendEntriesRequest {
        vote,
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    };
    // The response to the chunk reports an outdated vote or a stopped Raft.
    let _ = raft.append_entries(heartbeat).await;
}

/// Checks that the sender campaigns or leads under its own node ID.
fn check_vote_sender(vote: &Vote<u64>, from: u64) -> Result<(), Error> {
    if vote.leader_id().voted_for() == Some(from) {
        Ok(())
    } else {
        Err(Error::Rejected("vote does not belong to the sender"))
    }
}
