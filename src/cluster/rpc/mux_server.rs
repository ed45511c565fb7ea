//! The server side of a multiplexed session: runs a peer's requests concurrently and batches the
//! responses.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use drive::{
    Commit, Discard, Drive, Error, InlineFrames, QueueRead, QueueScan, QueueWrite, RecordKey,
    RecordsRequest, Status,
};
use futures_util::Stream;
use futures_util::stream::FuturesUnordered;
use proto::forward::ForwardCall;
use proto::mux_request::Op;
use proto::mux_response::Outcome;
use proto::{Convert, codec};
use support::IoOwner;
use tokio::time::{Sleep, sleep};
use tonic::{Status as GrpcStatus, Streaming};
use types::{DriveId, DriveNumber, NodeId, RequestId};

use crate::admissions::EXPIRED;
use crate::drive_error::error_to_status;
use crate::mux_client::take_batch;
use crate::pages;
use crate::server::{RelayRequest, RpcServer};
use crate::service::NodeService;
use crate::shard_pins::ShardPins;

/// Number of concurrent requests per session at which the server stops reading more.
const IN_FLIGHT_MAX: usize = 4096;
/// How long a commit response may wait to be batched with others.
const BATCH_DELAY: Duration = Duration::from_millis(1);

/// The drive that a request is for.
pub(crate) struct TargetDrive {
    pub(crate) drive: Arc<dyn Drive>,
    id: DriveId,
    for_quorum: bool,
}

impl TargetDrive {
    pub(crate) fn find(
        server: &RpcServer,
        to: Option<proto::DriveTarget>,
    ) -> Result<Self, GrpcStatus> {
        let read = |to: proto::DriveTarget| {
            Some((
                DriveNumber::new(u16::try_from(to.number).ok()?),
                to.drive?,
                to,
            ))
        };
        let (number, id, to) = to.and_then(read).ok_or_else(malformed_request)?;
        let for_quorum = to.for_quorum;
        if server.admissions().is_expired() {
            return Err(error_to_status(&Error::Offline(EXPIRED.into())));
        }
        // Epoch 0 skips the check, as queue scans require.
        if for_quorum
            && (1..server.admissions().get(number).membership_epoch.as_u64())
                .contains(&to.membership_epoch)
        {
            let reason = "the caller's membership epoch for the erasure set is outdated";
            return Err(error_to_status(&Error::Offline(reason.into())));
        }
        let drive = server.drive(number).ok_or_else(|| {
            let reason = format!("no drive is attached with the number {number}");
            error_to_status(&Error::Offline(reason.into()))
        })?;
        let id = id.into();
        let target = Self {
            drive,
            id,
            for_quorum,
        };
        target.check()?;
        Ok(target)
    }

    /// Fails if another drive is at the position, or if a rebuilding drive would be counted toward
    /// a quorum.
    ///
    /// Call this again after the operation, because the drive may have been replaced in between.
    pub(crate) fn check(&self) -> Result<(), GrpcStatus> {
        let offline = |reason: &str| Err(error_to_status(&Error::Offline(reason.into())));
        if self.drive.identity().drive != self.id {
            return offline("another drive is at this position");
        }
        if self.for_quorum && self.drive.status() == Status::Rebuilding {
            return offline("drive is rebuilding and does not count toward quorum");
        }
        Ok(())
    }
}

/// Returns the status for a request that cannot be decoded and was not executed.
pub(crate) fn malformed_request() -> GrpcStatus {
    GrpcStatus::failed_precondition("malformed request, possibly from an incompatible release")
}

pub(crate) fn parse_record_key(bytes: &bytes::Bytes) -> Result<Arc<RecordKey>, GrpcStatus> {
    codec::decode_record_key(bytes).ok_or_else(malformed_request)
}

pub(crate) fn parse_row_position(position: Option<u32>) -> Result<Option<u8>, GrpcStatus> {
    position
        .map(u8::try_from)
        .transpose()
        .map_err(|_| malformed_request())
}

fn parse<T: Convert<P>, P>(field: P) -> Result<T, GrpcStatus> {
    T::from_proto(field).ok_or_else(malformed_request)
}

type ResponseFuture = Pin<Box<dyn Future<Output = Vec<proto::MuxResponse>> + Send>>;

/// The responses of a session. Each message carries all that are ready.
pub(crate) struct ResponseStream {
    session: NodeService,
    requests: Streaming<proto::RequestBatch>,
    /// Whether the request stream has ended.
    ended: bool,
    in_flight: FuturesUnordered<ResponseFuture>,
    pins: ShardPins,
    /// Responses that have not been sent yet.
    ready: Vec<proto::MuxResponse>,
    batch_timer: Option<Pin<Box<Sleep>>>,
}

impl ResponseStream {
    pub(crate) fn new(session: NodeService, requests: Streaming<proto::RequestBatch>) -> Self {
        Self {
            session,
            requests,
            ended: false,
            in_flight: FuturesUnordered::new(),
            pins: ShardPins::default(),
            ready: Vec::new(),
            batch_timer: None,
        }
    }

    /// Starts the next batch of requests. Ready if there was one, or the stream has just ended.
    fn poll_requests(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.ended || self.in_flight.len() >= IN_FLIGHT_MAX {
            return Poll::Pending;
        }
        match ready!(Pin::new(&mut self.requests).poll_next(context)) {
            Some(Ok(message)) => {
                let NodeService { server, from } = &self.session;
                if message.frame_stream_id > 0 {
                    self.pins
                        .attach_stream(server, *from, message.frame_stream_id);
                }
                for request in message.requests {
                    self.start_request(request);
                }
            }
            // The caller has disconnected.
            Some(Err(_)) | None => self.ended = true,
        }
        Poll::Ready(())
    }

    /// Starts a request. Pins take effect synchronously, because the next request may delete the
    /// files.
    fn start_request(&mut self, request: proto::MuxRequest) {
        let (id, owner) = (request.id, IoOwner::from_u64(request.io_owner));
        match request.op {
            Some(Op::Pin(pin)) => owner.sync_scope(|| self.pins.pin(&self.session.server, id, pin)),
            Some(Op::Unpin(pin_id)) => self.pins.unpin(pin_id),
            Some(Op::Read(read)) => {
                let status = self.pins.read(id, read).err();
                self.ready.extend(status.map(|status| proto::MuxResponse {
                    id,
                    more: false,
                    outcome: Some(Outcome::Error(status.into())),
                }));
            }
            _ => {
                let response = handle_request(self.session.clone(), request);
                self.in_flight.push(Box::pin(owner.scope(response)));
            }
        }
    }

    /// Whether to wait for more commit responses. A node's drives finish a commit at about the same
    /// time, and the caller needs most of them anyway.
    fn should_delay_batch(&mut self, context: &mut Context<'_>) -> bool {
        let is_commit =
            |response: &proto::MuxResponse| matches!(response.outcome, Some(Outcome::Commit(_)));
        if self.in_flight.is_empty() || !self.ready.iter().all(is_commit) {
            return false;
        }
        let timer = self
            .batch_timer
            .get_or_insert_with(|| Box::pin(sleep(BATCH_DELAY)));
        timer.as_mut().poll(context).is_pending()
    }
}

impl Stream for ResponseStream {
    type Item = Result<proto::ResponseBatch, GrpcStatus>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        while self.poll_requests(context).is_ready() {}
        while let Poll::Ready(Some(responses)) = Pin::new(&mut self.in_flight).poll_next(context) {
            self.ready.extend(responses);
        }
        if self.ready.is_empty() {
            return if self.ended && self.in_flight.is_empty() {
                Poll::Ready(None)
            } else {
                Poll::Pending
            };
        }
        if self.should_delay_batch(context) {
            return Poll::Pending;
        }
        self.batch_timer = None;
        let responses = take_batch(&mut self.ready);
        Poll::Ready(Some(Ok(proto::ResponseBatch { responses })))
    }
}

async fn handle_request(
    session: NodeService,
    mux_request: proto::MuxRequest,
) -> Vec<proto::MuxResponse> {
    let server = &session.server;
    let id = mux_request.id;
    let responses = match mux_request.op {
        Some(Op::Commit(request)) => commit(server, request).await,
        Some(Op::Records(request)) => read_records(server, request).await,
        Some(Op::MarkCommitted(request)) => mark_committed(server, request),
        Some(Op::Discard(request)) => discard(server, request).await,
        Some(Op::Unstage(request)) => unstage(server, request).await,
        Some(Op::WriteQueue(request)) => Box::pin(write_queue(server, request)).await,
        Some(Op::ScanQueue(request)) => Box::pin(scan_queue(server, request)).await,
        Some(Op::ReadQueue(request)) => Box::pin(read_queue(server, request)).await,
        Some(Op::Forward(call)) => Box::pin(forward(&session, call)).await,
        Some(Op::Pin(_) | Op::Read(_) | Op::Unpin(_)) | None => Err(malformed_request()),
    };
    let responses = responses.unwrap_or_else(|status| vec![Outcome::Error(status.into())]);
    let last = responses.len().saturating_sub(1);
    let response = |(index, response)| proto::MuxResponse {
        id,
        more: index < last,
        outcome: Some(response),
    };
    responses.into_iter().enumerate().map(response).collect()
}

type OpResult = Result<Vec<Outcome>, GrpcStatus>;

async fn forward(session: &NodeService, call: Box<ForwardCall>) -> OpResult {
    let request = call.request.ok_or_else(malformed_request)?;
    let request_id = call.request_id.map(RequestId::new);
    let response = match call.relay_to.map(NodeId::new) {
        Some(to) => {
            session
                .dispatch_call(RelayRequest { to, request }, request_id)
                .await?
        }
        None => session.dispatch_call(request, request_id).await?,
    };
    // An oversized message would end the stream for all requests in flight.
    if prost::Message::encoded_len(&response) > crate::peers::Peers::CALL_LEN_MAX {
        return Err(GrpcStatus::aborted("the response is too long"));
    }
    Ok(vec![Outcome::Forward(Box::new(response))])
}

async fn commit(server: &RpcServer, request: Box<proto::CommitRequest>) -> OpResult {
    let target = TargetDrive::find(server, request.target)?;
    let decode_record = |record: proto::Record| {
        codec::decode_record(codec::decode_header(record.header.as_ref()?)?, record)
    };
    let commit = Commit {
        fence: request
            .fence
            .and_then(codec::decode_fence)
            .ok_or_else(malformed_request)?,
        record_key: parse_record_key(&request.record_key)?,
        record: request
            .record
            .and_then(decode_record)
            .ok_or_else(malformed_request)?,
        inline: request.inline,
        queued: parse(request.queued)?,
        row_position: parse_row_position(request.row_position)?,
    };
    let watermarks = request.watermarks.as_ref().map(codec::decode_watermarks);
    let watermarks = watermarks
        .map(|decoded| decoded.ok_or_else(malformed_request))
        .transpose()?;
    let has_watermarks = watermarks.is_some();
    if let Some(watermarks) = watermarks {
        target.drive.mark_committed(watermarks);
    }
    let committed = target.drive.commit(commit).await;
    let committed = committed.map_err(|error| error_to_status(&error))?;
    target.check()?;
    let peers = if has_watermarks {
        codec::encode_peers(&target.drive.log_positions().1)
    } else {
        Vec::new()
    };
    let log_position = committed.position;
    Ok(vec![Outcome::Commit(proto::CommitResponse {
        log_position,
        peers,
    })])
}

async fn read_records(server: &RpcServer, request: proto::RecordsRequest) -> OpResult {
    let raise = request.raise_fence.map(codec::decode_fence);
    // A leaseholder learns of an admission from the drive's fence, so it skips the epoch check.
    let skip_epoch_check = |to| proto::DriveTarget {
        membership_epoch: 0,
        ..to
    };
    let to = match raise {
        Some(_) => request.target.map(skip_epoch_check),
        None => request.target,
    };
    let target = TargetDrive::find(server, to)?;
    let records = target.drive.read_records(RecordsRequest {
        raise_fence: raise
            .map(|decoded| decoded.ok_or_else(malformed_request))
            .transpose()?,
        slot: codec::decode_slot(request.slot).ok_or_else(malformed_request)?,
        record_key: parse_record_key(&request.record_key)?,
        selector: codec::decode_selector(request.selector).ok_or_else(malformed_request)?,
        frames: if request.omit_large_frames {
            InlineFrames::Small
        } else {
            InlineFrames::All
        },
        membership: types::Epoch::from_u64(request.membership),
    });
    let records = records.await.map_err(|error| error_to_status(&error))?;
    target.check()?;
    Ok(pages::split_records(records)
        .into_iter()
        .map(Outcome::Records)
        .collect())
}

fn mark_committed(server: &RpcServer, request: proto::MarkCommittedRequest) -> OpResult {
    let target = TargetDrive::find(server, request.target)?;
    let watermarks = request
        .watermarks
        .as_ref()
        .and_then(codec::decode_watermarks);
    target
        .drive
        .mark_committed(watermarks.ok_or_else(malformed_request)?);
    Ok(vec![Outcome::Done(true)])
}

async fn unstage(server: &RpcServer, request: proto::UnstageRequest) -> OpResult {
    let target = TargetDrive::find(server, request.target)?;
    let data = request.data_id.ok_or_else(malformed_request)?.into();
    let unstaged = target.drive.unstage(data).await;
    unstaged.map_err(|error| error_to_status(&error))?;
    Ok(vec![Outcome::Done(true)])
}

async fn discard(server: &RpcServer, request: proto::DiscardRequest) -> OpResult {
    let target = TargetDrive::find(server, request.target)?;
    let records = request.records.into_iter().map(codec::decode_record_id);
    let discarded = target.drive.discard(Discard {
        fence: request
            .fence
            .and_then(codec::decode_fence)
            .ok_or_else(malformed_request)?,
        record_key: parse_record_key(&request.record_key)?,
        records: records
            .collect::<Option<_>>()
            .ok_or_else(malformed_request)?,
        keep: codec::decode_files(&request.files_to_keep).ok_or_else(malformed_request)?,
    });
    discarded.await.map_err(|error| error_to_status(&error))?;
    target.check()?;
    Ok(vec![Outcome::Done(true)])
}

async fn write_queue(server: &RpcServer, request: proto::WriteQueueRequest) -> OpResult {
    let target = TargetDrive::find(server, request.target)?;
    let written = target.drive.write_queue(QueueWrite {
        fence: parse(request.fence)?,
        insert: parse(request.insert)?,
        remove: parse(request.remove)?,
    });
    written.await.map_err(|error| error_to_status(&error))?;
    target.check()?;
    Ok(vec![Outcome::Done(true)])
}

async fn scan_queue(server: &RpcServer, request: proto::ScanQueueRequest) -> OpResult {
    let target = TargetDrive::find(server, request.target)?;
    let page = target.drive.scan_queue(QueueScan {
        fences: parse::<Vec<drive::Fence>, _>(request.fences)?.into(),
        start: parse(request.start)?,
        max_entries: parse(request.entries_max)?,
    });
    let page = page.await.map_err(|error| error_to_status(&error))?;
    target.check()?;
    Ok(vec![Outcome::QueuePage(page.to_proto())])
}

async fn read_queue(server: &RpcServer, request: proto::ReadQueueRequest) -> OpResult {
    let target = TargetDrive::find(server, request.target)?;
    let entries = target.drive.read_queue(QueueRead {
        changes: parse(request.changes)?,
        target: request.queue_target,
        membership: types::Epoch::from_u64(request.membership),
    });
    let entries = entries.await.map_err(|error| error_to_status(&error))?;
    target.check()?;
    let entries = entries.to_proto();
    Ok(vec![Outcome::QueueEntries(proto::QueueEntries { entries })])
}

#[cfg(test)]
mod tests;
