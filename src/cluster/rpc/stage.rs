//! Writes a shard file to another node.

use std::future::Future;
use std::io::ErrorKind;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drive::{DriveFuture, Error, ShardStager, StageRequest, StagedShard};
use futures_util::future::{Fuse, FusedFuture, FutureExt};
use proto::codec;
use proto::stage_request::Step;
use support::IoOwner;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status as GrpcStatus;

use crate::bulk;
use crate::channel::{Connection, NotSent};
use crate::mux_server::{TargetDrive, malformed_request, parse_record_key, parse_row_position};
use crate::pages::MALFORMED_RESPONSE;
use crate::remote_drive::DriveClient;
use crate::server::RpcServer;

/// How long to wait for queue space, or for the final response.
pub(crate) const STAGE_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum number of messages queued for the connection.
const QUEUE_LEN: usize = 2;
/// Maximum number of shard bytes per message. Longer appends are split.
const CHUNK_LEN_MAX: usize = 2 << 20;

/// Describes the shard file to create on a drive.
pub(crate) fn encode_begin(
    drive: &DriveClient,
    request: &StageRequest,
) -> Result<proto::BeginStage, Error> {
    Ok(proto::BeginStage {
        target: Some(proto::DriveTarget {
            for_quorum: false,
            ..drive.target()?
        }),
        data_id: Some(request.data.to_bytes().into()),
        record_key: codec::encode_record_key(&request.record_key),
        row_position: request.row_position.map(u32::from),
        batched_len: request.batched_len,
    })
}

/// The inverse of [`encode_begin`], on the drive's node.
pub(crate) fn decode_begin(
    server: &RpcServer,
    begin: &proto::BeginStage,
) -> Result<(TargetDrive, StageRequest), GrpcStatus> {
    let target = TargetDrive::find(server, begin.target)?;
    let request = StageRequest {
        data: begin.data_id.ok_or_else(malformed_request)?.into(),
        record_key: parse_record_key(&begin.record_key)?,
        row_position: parse_row_position(begin.row_position)?,
        batched_len: begin.batched_len,
    };
    Ok((target, request))
}

/// Returns the connection for a drive's next shard file.
pub(crate) async fn write_connection(drive: &DriveClient) -> Result<Connection, Error> {
    let connection = drive.node.write_connection().await;
    connection.map_err(|unsent: NotSent| Error::Offline(unsent.0))
}

/// A shard file being written on another node. A drive error is reported by a later append or by
/// `finish`.
pub(crate) struct RemoteStage {
    /// Must stay open until the response: the server discards the file when the stream ends.
    steps: mpsc::Sender<proto::StageRequest>,
    /// Fused, because a `JoinHandle` panics if it is polled after completion.
    task: Fuse<JoinHandle<Result<StagedShard, Error>>>,
}

impl RemoteStage {
    pub(crate) async fn begin(
        drive: Arc<DriveClient>,
        request: &StageRequest,
    ) -> Result<Self, Error> {
        let data = request.data;
        let begin = Step::Begin(encode_begin(&drive, request)?);
        let connection = write_connection(&drive).await?;
        let (steps, requests) = mpsc::channel(QUEUE_LEN);
        let task = tokio::spawn(IoOwner::current().scope(async move {
            let staged = async {
                let requests = ReceiverStream::new(requests);
                let mut response =
                    bulk::call::<_, proto::StageResponse>(connection, bulk::STAGE_PATH, requests)
                        .await?;
                response.next().await
            };
            match staged.await {
                Ok(Some(proto::StageResponse { len, .. })) => Ok(StagedShard { data, len }),
                Ok(None) => Err(MALFORMED_RESPONSE),
                Err(status) => Err(drive.map_status(&status)),
            }
        }));
        let mut stage = Self {
            steps,
            task: task.fuse(),
        };
        stage.send(begin).await?;
        Ok(stage)
    }

    /// Queues a message, or returns the error with which the server ended the stream.
    async fn send(&mut self, step: Step) -> Result<(), Error> {
        let step = proto::StageRequest { step: Some(step) };
        match timeout(STAGE_TIMEOUT, self.steps.send(step)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(self.wait_result().await.err().unwrap_or(Error::Timeout)),
            Err(_) => Err(Error::Timeout),
        }
    }

    async fn wait_result(&mut self) -> Result<StagedShard, Error> {
        if self.task.is_terminated() {
            return Err(Error::Io(ErrorKind::BrokenPipe));
        }
        match timeout(STAGE_TIMEOUT, &mut self.task).await {
            Ok(Ok(result)) => result,
            // The file may or may not have been staged.
            Ok(Err(_)) | Err(_) => Err(Error::Timeout),
        }
    }
}

impl ShardStager for RemoteStage {
    fn append(
        &mut self,
        mut frames: Bytes,
    ) -> Pin<Box<dyn Future<Output = Result<(), Error>> + Send + '_>> {
        Box::pin(async move {
            while frames.len() > CHUNK_LEN_MAX {
                let chunk = frames.split_to(CHUNK_LEN_MAX);
                self.send(Step::Frames(chunk)).await?;
            }
            self.send(Step::Frames(frames)).await
        })
    }

    fn finish(mut self: Box<Self>) -> DriveFuture<StagedShard> {
        Box::pin(async move {
            self.send(Step::Finish(true)).await?;
            self.wait_result().await
        })
    }
}
