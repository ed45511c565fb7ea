//! Conversions between Raft messages and the protobuf messages of `proto/raft.proto`.
//!
//! Values that are also stored, such as log entries, keep their stored JSON. Encoders fail only if
//! that cannot be serialised, and decoders return `None` for an invalid message.

use bytes::Bytes;
use openraft::error::{InstallSnapshotError, SnapshotMismatch};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use openraft::{Entry, LeaderId, LogId, Vote};
use proto::raft::append_entries_response::Kind as AppendResult;
use proto::raft::install_snapshot_response::Kind as SnapshotResult;
use proto::raft::{self as pb, Request, Response};
use proto::{Convert, Empty, convert_enum};
use serde::Serialize;

use crate::dedup::ApplyResult;
use crate::degraded::ImageKind;
use crate::raft::TypeConfig;
use crate::transport::{RaftRequest, RaftResponse};

convert_enum!(ImageKind => pb::ImageKind { Snapshot, WholeLog });

impl RaftRequest {
    /// Encodes the request without its generation, which the transport sets.
    pub(crate) fn encode(&self) -> serde_json::Result<Request> {
        let generation = 0;
        let proxy = matches!(self, Self::ProxyPropose(_) | Self::ProxyBarrier);
        Ok(match self {
            Self::Append(request) => Request::AppendEntries(pb::AppendEntriesRequest {
                generation,
                vote: Some(encode_vote(request.vote)),
                prev_log_id: request.prev_log_id.map(encode_log_id),
                entries: encode_entries(&request.entries)?,
                leader_commit: request.leader_commit.map(encode_log_id),
            }),
            Self::Vote(request) => Request::RequestVote(pb::VoteRequest {
                generation,
                vote: Some(encode_vote(request.vote)),
                last_log_id: request.last_log_id.map(encode_log_id),
            }),
            Self::Snapshot(chunk) => Request::InstallSnapshot(pb::InstallSnapshotRequest {
                generation,
                vote: Some(encode_vote(chunk.vote)),
                meta: encode_json(&chunk.meta)?,
                offset: chunk.offset,
                data: Bytes::copy_from_slice(&chunk.data),
                done: chunk.done,
            }),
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
            Request::AppendEntries(request) => Self::Append(AppendEntriesRequest {
                vote: decode_vote(request.vote?),
                prev_log_id: request.prev_log_id.map(decode_log_id),
                entries: decode_entries(&request.entries)?,
                leader_commit: request.leader_commit.map(decode_log_id),
            }),
            Request::RequestVote(request) => Self::Vote(VoteRequest {
                vote: decode_vote(request.vote?),
                last_log_id: request.last_log_id.map(decode_log_id),
            }),
            Request::InstallSnapshot(chunk) => Self::Snapshot(InstallSnapshotRequest {
                vote: decode_vote(chunk.vote?),
                meta: serde_json::from_slice(&chunk.meta).ok()?,
                offset: chunk.offset,
                data: chunk.data.into(),
                done: chunk.done,
            }),
            Request::Propose(request) => {
                let command = serde_json::from_slice(&request.command).ok()?;
                match request.proxy {
                    true => Self::ProxyPropose(command),
                    false => Self::Propose(command),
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
                    AppendEntriesResponse::Success => AppendResult::Success(Empty {}),
                    AppendEntriesResponse::PartialSuccess(matched) => {
                        let matched = matched.map(encode_log_id);
                        AppendResult::PartialSuccess(pb::PartialSuccess { matched })
                    }
                    AppendEntriesResponse::Conflict => AppendResult::Conflict(Empty {}),
                    AppendEntriesResponse::HigherVote(vote) => {
                        AppendResult::HigherVote(encode_vote(vote))
                    }
                }),
            }),
            Self::Vote(response) => Response::RequestVote(pb::VoteResponse {
                vote: Some(encode_vote(response.vote)),
                granted: response.vote_granted,
                last_log_id: response.last_log_id.map(encode_log_id),
            }),
            Self::Snapshot(result) => Response::InstallSnapshot(pb::InstallSnapshotResponse {
                kind: Some(encode_snapshot_result(result)),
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
            Self::Status {
                bootstrapped,
                can_vote,
                has_log,
                generation,
                last,
                vote,
                voters,
            } => {
                let voters = voters.into_iter().map(Vec::from_iter);
                Response::GetStatus(pb::StatusResponse {
                    bootstrapped,
                    can_vote,
                    has_log,
                    generation: generation.into(),
                    last_log_id: last.map(encode_log_id),
                    vote: vote.map(encode_vote),
                    voters: voters.map(|nodes| pb::VoterSet { nodes }).collect(),
                })
            }
        })
    }

    pub(crate) fn decode(response: Response) -> Option<Self> {
        Some(match response {
            Response::AppendEntries(response) => Self::Append(match response.kind? {
                AppendResult::Success(_) => AppendEntriesResponse::Success,
                AppendResult::PartialSuccess(partial) => {
                    AppendEntriesResponse::PartialSuccess(partial.matched.map(decode_log_id))
                }
                AppendResult::Conflict(_) => AppendEntriesResponse::Conflict,
                AppendResult::HigherVote(vote) => {
                    AppendEntriesResponse::HigherVote(decode_vote(vote))
                }
            }),
            Response::RequestVote(response) => Self::Vote(VoteResponse {
                vote: decode_vote(response.vote?),
                vote_granted: response.granted,
                last_log_id: response.last_log_id.map(decode_log_id),
            }),
            Response::InstallSnapshot(response) => Self::Snapshot(match response.kind? {
                SnapshotResult::Vote(vote) => Ok(InstallSnapshotResponse {
                    vote: decode_vote(vote),
                }),
                SnapshotResult::Mismatch(mismatch) => {
                    let expect = (mismatch.expected_id, mismatch.expected_offset).into();
                    let got = (mismatch.received_id, mismatch.received_offset).into();
                    Err(SnapshotMismatch { expect, got }.into())
                }
            }),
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
                Self::Status {
                    bootstrapped: status.bootstrapped,
                    can_vote: status.can_vote,
                    has_log: status.has_log,
                    generation: status.generation.try_into().ok()?,
                    last: status.last_log_id.map(decode_log_id),
                    vote: status.vote.map(decode_vote),
                    voters: voters.map(|set| set.nodes.into_iter().collect()).collect(),
                }
            }
        })
    }
}

fn encode_snapshot_result(
    result: Result<InstallSnapshotResponse<u64>, InstallSnapshotError>,
) -> SnapshotResult {
    match result {
        Ok(response) => SnapshotResult::Vote(encode_vote(response.vote)),
        Err(InstallSnapshotError::SnapshotMismatch(SnapshotMismatch { expect, got })) => {
            SnapshotResult::Mismatch(pb::SnapshotMismatch {
                expected_id: expect.id,
                expected_offset: expect.offset,
                received_id: got.id,
                received_offset: got.offset,
            })
        }
    }
}

fn encode_json(value: &impl Serialize) -> serde_json::Result<Bytes> {
    serde_json::to_vec(value).map(Bytes::from)
}

fn encode_entries(entries: &[Entry<TypeConfig>]) -> serde_json::Result<Vec<Bytes>> {
    entries.iter().map(encode_json).collect()
}

/// Decodes the log entries of any message from another node.
fn decode_entries(entries: &[Bytes]) -> Option<Vec<Entry<TypeConfig>>> {
    let decode = |json: &Bytes| serde_json::from_slice(json).ok();
    entries.iter().map(decode).collect()
}

fn encode_vote(vote: Vote<u64>) -> pb::Vote {
    pb::Vote {
        term: vote.leader_id.term,
        node: vote.leader_id.node_id,
        committed: vote.committed,
    }
}

fn decode_vote(vote: pb::Vote) -> Vote<u64> {
    Vote {
        leader_id: LeaderId::new(vote.term, vote.node),
        committed: vote.committed,
    }
}

fn encode_log_id(id: LogId<u64>) -> pb::LogId {
    pb::LogId {
        term: id.leader_id.term,
        node: id.leader_id.node_id,
        index: id.index,
    }
}

fn decode_log_id(id: pb::LogId) -> LogId<u64> {
    LogId::new(LeaderId::new(id.term, id.node), id.index)
}
