//! Copies a shard file between the drives of another node.

use std::sync::Arc;
use std::time::Duration;

use drive::{Error, FrameFormat, ShardCopy, StageRequest, StagedShard};
use futures_util::stream::{self, Stream};
use proto::copy_response::Outcome;
use proto::{CopyRequest, CopyResponse};
use support::IoOwner;
use tokio::time::timeout;
use tonic::Status as GrpcStatus;
use types::{DriveNumber, Geometry};

use crate::bulk::{self, MessageReader};
use crate::drive_error::{decode_error, encode_error, error_to_status};
use crate::mux_server::malformed_request;
use crate::pages::MALFORMED_RESPONSE;
use crate::remote_drive::DriveClient;
use crate::server::RpcServer;
use crate::stage::{STAGE_TIMEOUT, decode_begin, encode_begin, write_connection};

/// How often a node reports that a copy is still running. Each of its steps has the deadline of its
/// drive.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);

/// Requests a copy from a drive's node, and waits for its outcome.
pub(crate) async fn request(
    drive: Arc<DriveClient>,
    request: StageRequest,
    source: ShardCopy,
) -> Result<StagedShard, Error> {
    let count = |shards| u32::try_from(shards).unwrap_or(u32::MAX);
    let message = CopyRequest {
        begin: Some(encode_begin(&drive, &request)?),
        source_drive: source.drive.as_u16().into(),
        source_data_id: Some(source.data.to_bytes().into()),
        source_part: source.part.into(),
        target_part: source.target_part.into(),
        shard: source.shard.into(),
        data_shards: count(source.geometry.data()),
        parity_shards: count(source.geometry.parity()),
        size: source.size,
        has_crc_frames: source.format == FrameFormat::Crc64,
    };
    let call = async {
        let connection = write_connection(&drive).await?;
        let call = bulk::call(connection, bulk::COPY_PATH, stream::iter([message]));
        call.await.map_err(|status| drive.map_status(&status))
    };
    let call = timeout(STAGE_TIMEOUT, call).await;
    let mut responses: MessageReader<CopyResponse> = call.map_err(|_| Error::Timeout)??;
    loop {
        let response = timeout(STAGE_TIMEOUT, responses.next()).await;
        let response = response.map_err(|_| Error::Timeout)?;
        let response = response.map_err(|status| drive.map_status(&status))?;
        match response.ok_or(MALFORMED_RESPONSE)?.outcome {
            None => {}
            Some(Outcome::StagedLen(len)) => {
                let data = request.data;
                return Ok(StagedShard { data, len });
            }
            Some(Outcome::Error(error)) => return Err(decode_error(error, &drive.interner)),
        }
    }
}

/// Starts a requested copy. It runs while the returned stream is polled.
pub(crate) async fn serve(
    server: &RpcServer,
    mut messages: MessageReader<CopyRequest>,
) -> Result<impl Stream<Item = CopyResponse> + Send + use<>, GrpcStatus> {
    let message = messages.next().await?.ok_or_else(malformed_request)?;
    let source = decode_source(&message).ok_or_else(malformed_request)?;
    let (target, request) = decode_begin(server, &message.begin.ok_or_else(malformed_request)?)?;
    // The frame checksums prove that this is the intended drive.
    let source_drive = server.drive(source.drive).ok_or_else(|| {
        error_to_status(&Error::Offline(
            "the drive to copy from is not attached to this node".into(),
        ))
    })?;
    let staging = server.staging.subscribe();
    let copy = source.run(
        target.drive.identity().deployment,
        source_drive.read_shards([source.data].into()),
        request.data,
        target.drive.stage(request),
    );
    let copy = IoOwner::current().scope(copy);
    let outcome = Box::pin(async move {
        let _staging = staging;
        match (copy.await, target.check()) {
            (Ok(staged), Ok(())) => Outcome::StagedLen(staged.len),
            (Ok(staged), Err(_)) => Outcome::Error(encode_error(&Error::NotStaged(staged.data))),
            (Err(error), _) => Outcome::Error(encode_error(&error)),
        }
    });
    Ok(stream::unfold(Some(outcome), |pending| async move {
        let mut pending = pending?;
        let outcome = timeout(HEARTBEAT_INTERVAL, &mut pending).await.ok();
        let pending = outcome.is_none().then_some(pending);
        Some((CopyResponse { outcome }, pending))
    }))
}

fn decode_source(message: &CopyRequest) -> Option<ShardCopy> {
    let byte = |number: u32| u8::try_from(number).ok();
    Some(ShardCopy {
        drive: DriveNumber::new(u16::try_from(message.source_drive).ok()?),
        data: message.source_data_id?.into(),
        part: u16::try_from(message.source_part).ok()?,
        target_part: u16::try_from(message.target_part).ok()?,
        shard: byte(message.shard)?,
        geometry: Geometry::new(byte(message.data_shards)?, byte(message.parity_shards)?).ok()?,
        size: message.size,
        format: if message.has_crc_frames {
            FrameFormat::Crc64
        } else {
            FrameFormat::Blake3
        },
    })
}
