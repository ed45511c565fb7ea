//! The server implementation of the gRPC services.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;

use drive::Scan;
use futures_util::stream::{self, Stream};
use hyper::body::Incoming;
use proto::codec;
use proto::drive_server::{self, DriveServer};
use proto::gossip_server::{Gossip, GossipServer};
use proto::stage_request::Step;
use proto::{Call, ServiceMessage, admin, raft};
use support::IoOwner;
use tonic::body::Body;
use tonic::{Request, Response, Status as GrpcStatus, Streaming};
use tower::Service;
use tracing::{Instrument, Span};
use types::{NodeId, RequestId};

use crate::bulk::{self, MessageReader};
use crate::channel::MESSAGE_LEN_MAX;
use crate::drive_error::error_to_status;
use crate::mux_server::{ResponseStream, TargetDrive, malformed_request};
use crate::pages;
use crate::peers::CallError;
use crate::server::RpcServer;
use crate::stage::decode_begin;
use crate::{protocol, shard_copy, unary};

const GOSSIP_PATH: &str = "/sarsen.node.Gossip/Deliver";

type GrpcResult<T> = Result<Response<T>, GrpcStatus>;
type GrpcStream<T> = Pin<Box<dyn Stream<Item = Result<T, GrpcStatus>> + Send>>;

/// Serves the requests of one authenticated connection.
#[derive(Clone)]
pub(crate) struct NodeService {
    pub(crate) server: Arc<RpcServer>,
    pub(crate) from: NodeId,
}

impl NodeService {
    /// Passes a call to the handler of its service.
    pub(crate) async fn dispatch_call<R: Call>(
        &self,
        request: R,
        request_id: Option<RequestId>,
    ) -> Result<R::Response, GrpcStatus> {
        let handler = self.server.handler::<R>();
        let handler = handler.ok_or_else(|| GrpcStatus::failed_precondition("starting"))?;
        let span = request_id.map_or_else(Span::none, |request_id| handler.span(request_id));
        // Run the handler in its own task. A cancelled call resets the stream, which must not
        // interrupt an operation halfway.
        let call = handler.handle_call(self.from, request).instrument(span);
        let response = tokio::spawn(IoOwner::current().scope(call)).await;
        let response = response.map_err(|error| GrpcStatus::internal(error.to_string()))?;
        response.map_err(CallError::into_status)
    }

    /// Checks the protocol version of a request, and passes it to the service that its path names.
    pub(crate) async fn route(
        self,
        request: http::Request<Incoming>,
    ) -> Result<http::Response<Body>, Infallible> {
        if let Err(status) = protocol::check(request.headers()) {
            return Ok(status.into_http());
        }
        let owner = protocol::io_owner(request.headers());
        owner.scope(self.route_by_path(request)).await
    }

    async fn route_by_path(
        self,
        request: http::Request<Incoming>,
    ) -> Result<http::Response<Body>, Infallible> {
        match request.uri().path() {
            bulk::READ_PATH => Ok(bulk::streaming_response(
                self.server.frame_streams.open(self.from),
            )),
            bulk::STAGE_PATH => match self.stage(MessageReader::new(request.into_body())).await {
                Ok(staged) => Ok(bulk::streaming_response(stream::iter([staged]))),
                Err(status) => Ok(status.into_http()),
            },
            bulk::COPY_PATH => {
                let request = MessageReader::new(request.into_body());
                Ok(match shard_copy::serve(&self.server, request).await {
                    Ok(responses) => bulk::streaming_response(responses),
                    Err(status) => status.into_http(),
                })
            }
            GOSSIP_PATH => {
                let mut server = GossipServer::new(self).max_decoding_message_size(MESSAGE_LEN_MAX);
                server.call(request).await
            }
            path if path.starts_with(raft::Request::PATH_PREFIX) => {
                Ok(unary::serve::<raft::Request>(self, request).await)
            }
            path if path.starts_with(admin::Request::PATH_PREFIX) => {
                Ok(unary::serve::<admin::Request>(self, request).await)
            }
            _ => {
                let mut server = DriveServer::new(self)
                    .max_decoding_message_size(MESSAGE_LEN_MAX)
                    .max_encoding_message_size(MESSAGE_LEN_MAX);
                server.call(request).await
            }
        }
    }

    async fn stage(
        &self,
        mut steps: MessageReader<proto::StageRequest>,
    ) -> Result<proto::StageResponse, GrpcStatus> {
        let Some(Step::Begin(begin)) = steps.next().await?.and_then(|first| first.step) else {
            return Err(malformed_request());
        };
        let _staging = self.server.staging.subscribe();
        let (target, request) = decode_begin(&self.server, &begin)?;
        let stage = target.drive.stage(request);
        let mut stage = stage.await.map_err(|error| error_to_status(&error))?;
        while let Some(step) = steps.next().await? {
            match step.step {
                Some(Step::Frames(frames)) => {
                    let appended = stage.append(frames).await;
                    appended.map_err(|error| error_to_status(&error))?;
                }
                Some(Step::Finish(_)) => {
                    // The sender keeps its stream open for as long as it waits for the file.
                    let staged = tokio::select! {
                        biased;
                        staged = stage.finish() => staged,
                        _ = steps.next() => break,
                    };
                    let staged = staged.map_err(|error| error_to_status(&error))?;
                    target.check()?;
                    return Ok(proto::StageResponse {
                        data_id: Some(staged.data.to_bytes().into()),
                        len: staged.len,
                    });
                }
                Some(Step::Begin(_)) | None => return Err(malformed_request()),
            }
        }
        Err(GrpcStatus::cancelled("staging was aborted"))
    }
}

fn stream_response<T: Send + 'static>(messages: Vec<T>) -> GrpcResult<GrpcStream<T>> {
    let messages = stream::iter(messages.into_iter().map(Ok));
    Ok(Response::new(Box::pin(messages)))
}

#[tonic::async_trait]
impl Gossip for NodeService {
    async fn deliver(
        &self,
        request: Request<Streaming<proto::GossipMessage>>,
    ) -> GrpcResult<proto::Empty> {
        let mut messages = request.into_inner();
        while let Some(message) = messages.message().await? {
            // One-way messages get no response, even on errors.
            let _ = self.dispatch_call(message, None).await;
        }
        Ok(Response::new(proto::Empty {}))
    }
}

#[tonic::async_trait]
impl drive_server::Drive for NodeService {
    async fn list_drives(
        &self,
        request: Request<proto::ListDrivesRequest>,
    ) -> GrpcResult<proto::ListDrivesResponse> {
        let response = self.server.list_drives(request.into_inner()).await;
        Ok(Response::new(response))
    }

    type BatchStream = ResponseStream;

    async fn batch(
        &self,
        request: Request<Streaming<proto::RequestBatch>>,
    ) -> GrpcResult<ResponseStream> {
        let responses = ResponseStream::new(self.clone(), request.into_inner());
        Ok(Response::new(responses))
    }

    type ScanStream = GrpcStream<proto::ScanResponse>;

    async fn scan(&self, request: Request<proto::ScanRequest>) -> GrpcResult<Self::ScanStream> {
        let request = request.into_inner();
        let target = TargetDrive::find(&self.server, request.target)?;
        let scan = Scan {
            start: request.start.into(),
            prefix: request.prefix.into(),
            delimiter: request.delimiter.map(|bytes| bytes[..].into()),
            selector: codec::decode_selector(request.selector).ok_or_else(malformed_request)?,
            max_records: usize::try_from(request.records_max).map_err(|_| malformed_request())?,
            membership: types::Epoch::from_u64(request.membership),
        };
        let page = match request.above.map(codec::decode_heal_watermarks) {
            Some(marks) => target
                .drive
                .scan_above(scan, Arc::new(marks.ok_or_else(malformed_request)?)),
            None => target.drive.scan(scan),
        };
        let page = page.await.map_err(|error| error_to_status(&error))?;
        target.check()?;
        stream_response(pages::split_scan(page))
    }

    async fn get_heal_watermarks(
        &self,
        request: Request<proto::DriveTarget>,
    ) -> GrpcResult<proto::HealWatermarks> {
        let target = TargetDrive::find(&self.server, Some(request.into_inner()))?;
        let marks = target.drive.heal_watermarks().await;
        let marks = marks.map_err(|error| error_to_status(&error))?;
        target.check()?;
        Ok(Response::new((&marks).into()))
    }
}
