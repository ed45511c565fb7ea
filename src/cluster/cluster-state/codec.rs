//! Conversions between Raft messages and the protobuf messages of `proto/raft.proto`.
//!
//! Values that are also stored, such as log entries, keep their stored JSON. Encoders fail only if
//! that cannot be serialised, and decoders return `None` for an invalid message.

use bytes::Bytes;
use openraft::raft::{AppendEntriesRequest, AppendError, ConflictHint, VoteRequest, VoteResponse};
use proto::raft::append_entries_response::Kind as AppendResult;
use proto::raft::{self as pb, Request, Response};
use proto::{Convert, Empty, convert_enum};
use serde::Serialize;

use crate::dedup::ApplyResult;
use crate::degraded::ImageKind;
use crate::member::MemberId;
use crate::raft::{Entry, LeaderId, LogId, Vote, log_id};
use crate::transport::{PeerRaftStatus, RaftRequest, RaftResponse, SnapshotChunk};

convert_enum!(ImageKind => pb::ImageKind { Snapshot, WholeLog });

impl RaftRequest {
    /// Encodes the request without its generation, which the transport sets.
    pub(crate) fn encode(&self) -> serde_json::Result<Request> {
        let generation = 0;
        let proxy = matches!(self, Self::ProxyPropose(_) | Self::ProxyBarrier);
        Ok(match self {
            Self::Append(to, request) => Request::AppendEntries(pb::AppendEntriesRequest {
                recipient: to.0,
                generation,
                vote: Some(encode_vote(request.vote)),
                prev_log_id: request.prev_log_id.map(encode_log_id),
                entries: encode_entries(&request.entries)?,
                leader_commit: request.leader_commit.map(encode_log_id),
            }),
            Self::Vote(to, request) | Self::PreVote(to, request) => {
                Request::RequestVote(pb::VoteRequest {
                    recipient: to.0,
                    pre_vote: matches!(self, Self::PreVote(..)),
                    generation,
                    vote: Some(encode_vote(request.vote)),
                    last_log_id: request.last_log_id.map(encode_log_id),
                })
            }
            Self::Snapshot(to, chunk) => Request::InstallSnapshot(pb::InstallSnapshotRequest {
                recipient: to.0,
                generation,
                vote: Some(encode_vote(chunk.vote)),
                meta: encode_json(&chunk.meta)?,
                checksum: chunk.checksum.clone(),
                offset: chunk.offset.to_proto(),
                data: chunk.data.clone(),
                done: chunk.is_last,
            }),
            &Self::Probe(process) => pb::ProbeRequest {
                generation,
                process,
            }
            .into(),
            Self::Propose(command) | Self::ProxyPropose(command) => {
                Request::Propose(pb::ProposeRequest {
                    generation,
                    command: encode_json(command)?,
                    proxy,
                })
            }
            Self::Barrier | Self::ProxyBarrier => pb::ReadIndexRequest { generation, proxy }.into(),
            &Self::FetchCommitted(after) => pb::FetchCommittedRequest { generation, after }.into(),
            &Self::WaitApplied(index) => pb::WaitAppliedRequest { generation, index }.into(),
            Self::Status => pb::StatusRequest { generation }.into(),
            Self::Image(kind, offset) => Request::FetchImage(pb::FetchImageRequest {
                generation,
                kind: kind.to_proto(),
                offset: offset.to_proto(),
            }),
        })
    }

    pub(crate) fn decode(request: Request) -> Option<Self> {
        Some(match request {
            Request::AppendEntries(request) => Self::Append(
                MemberId(request.recipient),
                AppendEntriesRequest {
                    vote: decode_vote(request.vote?),
                    prev_log_id: request.prev_log_id.map(decode_log_id),
                    entries: decode_entries(&request.entries)?,
                    leader_commit: request.leader_commit.map(decode_log_id),
                },
            ),
            Request::RequestVote(request) => {
                let variant = if request.pre_vote {
                    Self::PreVote
                } else {
                    Self::Vote
                };
                let last = request.last_log_id.map(decode_log_id);
                variant(
                    MemberId(request.recipient),
                    VoteRequest::new(decode_vote(request.vote?), last),
                )
            }
            Request::InstallSnapshot(chunk) => Self::Snapshot(
                MemberId(chunk.recipient),
                SnapshotChunk {
                    vote: decode_vote(chunk.vote?),
                    meta: serde_json::from_slice(&chunk.meta).ok()?,
                    checksum: chunk.checksum,
                    offset: chunk.offset.try_into().ok()?,
                    data: chunk.data,
                    is_last: chunk.done,
                },
            ),
            Request::Probe(request) => Self::Probe(request.process),
            Request::Propose(request) => {
                let command = serde_json::from_slice(&request.command).ok()?;
                if request.proxy {
                    Self::ProxyPropose(command)
                } else {
                    Self::Propose(command)
                }
            }
            Request::ReadIndex(request) if request.proxy => Self::ProxyBarrier,
            Request::ReadIndex(_) => Self::Barrier,
            Request::FetchCommitted(request) => Self::FetchCommitted(request.after),
            Request::WaitApplied(request) => Self::WaitApplied(request.index),
            Request::GetStatus(_) => Self::Status,
            Request::FetchImage(request) => Self::Image(
                ImageKind::from_proto(request.kind)?,
                request.offset.try_into().ok()?,
            ),
        })
    }
}

impl RaftResponse {
    pub(crate) fn encode(self) -> serde_json::Result<Response> {
        Ok(match self {
            Self::Append(response) => Response::AppendEntries(pb::AppendEntriesResponse {
                kind: Some(match response {
                    Ok(matched) => AppendResult::Accepted(pb::Accepted {
                        matched: matched.map(encode_log_id),
                    }),
                    Err(AppendError::Conflict { log_id, hint }) => {
                        let hint = hint.into_iter().flat_map(|hint| hint.log_ids);
                        AppendResult::Conflict(pb::Conflict {
                            missing: Some(encode_log_id(log_id)),
                            hint: hint.map(encode_log_id).collect(),
                        })
                    }
                    Err(AppendError::HigherVote(vote)) => {
                        AppendResult::HigherVote(encode_vote(vote))
                    }
                }),
            }),
            Self::Vote(response) => Response::RequestVote(pb::VoteResponse {
                vote: Some(encode_vote(response.vote)),
                granted: response.vote_granted,
                last_log_id: response.last_log_id.map(encode_log_id),
            }),
            Self::Probe(response) => Response::Probe(response),
            Self::Snapshot(vote) => Response::InstallSnapshot(pb::InstallSnapshotResponse {
                vote: Some(encode_vote(vote)),
            }),
            Self::Propose(applied) => Response::Propose(pb::ProposeResponse {
                index: applied.index,
                outcome: encode_json(&applied.outcome)?,
            }),
            Self::Barrier(index) => Response::ReadIndex(pb::ReadIndexResponse { index }),
            Self::FetchCommitted(entries) => Response::FetchCommitted(pb::FetchCommittedResponse {
                entries: encode_entries(&entries)?,
            }),
            Self::WaitApplied => Response::WaitApplied(Empty {}),
            Self::Image(chunk) => Response::FetchImage(chunk),
            Self::Status(status) => {
                let voters = status.voters.iter().map(|set| pb::VoterSet {
                    members: set.iter().map(|member| member.0).collect(),
                });
                Response::GetStatus(pb::StatusResponse {
                    member: status.member.0,
                    bootstrapped: status.bootstrapped,
                    can_vote: status.can_vote,
                    has_log: status.has_log,
                    generation: status.generation.into(),
                    last_log_id: status.last.map(encode_log_id),
                    vote: status.vote.map(encode_vote),
                    voters: voters.collect(),
                })
            }
        })
    }

    pub(crate) fn decode(response: Response) -> Option<Self> {
        Some(match response {
            Response::AppendEntries(response) => Self::Append(match response.kind? {
                AppendResult::Accepted(accepted) => Ok(accepted.matched.map(decode_log_id)),
                AppendResult::Conflict(conflict) => Err(AppendError::Conflict {
                    log_id: decode_log_id(conflict.missing?),
                    hint: Some(ConflictHint::new(
                        conflict.hint.into_iter().map(decode_log_id).collect(),
                    )),
                }),
                AppendResult::HigherVote(vote) => Err(AppendError::HigherVote(decode_vote(vote))),
            }),
            Response::RequestVote(response) => Self::Vote(VoteResponse {
                vote: decode_vote(response.vote?),
                vote_granted: response.granted,
                last_log_id: response.last_log_id.map(decode_log_id),
            }),
            Response::InstallSnapshot(response) => Self::Snapshot(decode_vote(response.vote?)),
            Response::Probe(response) => Self::Probe(response),
            Response::Propose(response) => Self::Propose(ApplyResult {
                index: response.index,
                outcome: serde_json::from_slice(&response.outcome).ok()?,
            }),
            Response::ReadIndex(response) => Self::Barrier(response.index),
            Response::FetchCommitted(response) => {
                Self::FetchCommitted(decode_entries(&response.entries)?)
            }
            Response::WaitApplied(_) => Self::WaitApplied,
            Response::FetchImage(chunk) => Self::Image(chunk),
            Response::GetStatus(status) => {
                let voters = status.voters.into_iter();
                Self::Status(PeerRaftStatus {
                    member: MemberId(status.member),
                    bootstrapped: status.bootstrapped,
                    can_vote: status.can_vote,
                    has_log: status.has_log,
                    generation: status.generation.try_into().ok()?,
                    last: status.last_log_id.map(decode_log_id),
                    vote: status.vote.map(decode_vote),
                    voters: voters
                        .map(|set| set.members.into_iter().map(MemberId).collect())
                        .collect(),
                })
            }
        })
    }
}

fn encode_json(value: &impl Serialize) -> serde_json::Result<Bytes> {
    serde_json::to_vec(value).map(Bytes::from)
}

fn encode_entries(entries: &[Entry]) -> serde_json::Result<Vec<Bytes>> {
    entries.iter().map(encode_json).collect()
}

/// Decodes the log entries of any message from another node.
fn decode_entries(entries: &[Bytes]) -> Option<Vec<Entry>> {
    let decode = |json: &Bytes| serde_json::from_slice(json).ok();
    entries.iter().map(decode).collect()
}

fn encode_vote(vote: Vote) -> pb::Vote {
    pb::Vote {
        term: vote.leader_id.term,
        member: vote.leader_id.node_id.0,
        committed: vote.committed,
    }
}

fn decode_vote(vote: pb::Vote) -> Vote {
    Vote {
        leader_id: LeaderId {
            term: vote.term,
            node_id: MemberId(vote.member),
        },
        committed: vote.committed,
    }
}

fn encode_log_id(id: LogId) -> pb::LogId {
    pb::LogId {
        term: id.leader_id.term,
        member: id.leader_id.node_id.0,
        index: id.index,
    }
}

fn decode_log_id(id: pb::LogId) -> LogId {
    log_id(id.term, id.member, id.index)
}
