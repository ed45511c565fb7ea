//! Shard files that another node reads, and the frames that it is sent of them.

use std::collections::HashMap;
use std::sync::Arc;

use drive::{Error, ShardRead, ShardReader};
use futures_util::stream::{self, Stream, StreamExt};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status as GrpcStatus;
use types::NodeId;

use crate::codec;
use crate::drive_error::error_to_status;
use crate::mux_server::{TargetDrive, malformed_request};
use crate::proto;
use crate::proto::mux_response::Outcome;
use crate::reader::READ_LEN_MAX;
use crate::server::RpcServer;

/// Reads of one node that the drives have at once, and that wait for their turn.
const READS_MAX: usize = 1024;

/// A read that is to be answered under that number.
struct QueuedRead {
    id: u64,
    reader: Arc<dyn ShardReader>,
    read: ShardRead,
}

impl QueuedRead {
    async fn execute(self) -> proto::MuxResponse {
        let response = match self.reader.read(self.read).await {
            Ok(frames) => Outcome::Frames(frames),
            Err(error) => Outcome::Error(error_to_status(&error).into()),
        };
        proto::MuxResponse {
            id: self.id,
            more: false,
            outcome: Some(response),
        }
    }
}

/// Streams of frames whose conversations have not begun yet.
#[derive(Default)]
pub(crate) struct FrameStreams(Mutex<UnclaimedStreams>);

#[derive(Default)]
struct UnclaimedStreams {
    last_id: u64,
    reads: HashMap<u64, (NodeId, mpsc::Sender<QueuedRead>)>,
}

impl FrameStreams {
    /// Begins one for that node.
    pub(crate) fn open(
        &self,
        from: NodeId,
    ) -> impl Stream<Item = proto::MuxResponse> + Send + use<> {
        let (reads, receiver) = mpsc::channel(READS_MAX);
        let mut unclaimed = self.0.lock();
        unclaimed.last_id += 1;
        let id = unclaimed.last_id;
        unclaimed.reads.retain(|_, (_, reads)| !reads.is_closed());
        unclaimed.reads.insert(id, (from, reads));
        drop(unclaimed);
        let first = proto::MuxResponse {
            id,
            ..proto::MuxResponse::default()
        };
        let responses = ReceiverStream::new(receiver).map(QueuedRead::execute);
        stream::iter([first]).chain(responses.buffer_unordered(READS_MAX))
    }

    fn claim(&self, from: NodeId, stream_id: u64) -> Option<mpsc::Sender<QueuedRead>> {
        let (owner, reads) = self.0.lock().reads.remove(&stream_id)?;
        (owner == from).then_some(reads)
    }
}

/// What a node holds in one conversation, by the numbers that it gave.
#[derive(Default)]
pub(crate) struct ShardPins {
    readers: HashMap<u64, Result<Arc<dyn ShardReader>, GrpcStatus>>,
    reads: Option<mpsc::Sender<QueuedRead>>,
}

impl ShardPins {
    /// Answers reads by that stream from now on.
    pub(crate) fn attach_stream(&mut self, server: &RpcServer, from: NodeId, stream_id: u64) {
        self.reads = server.frame_streams.claim(from, stream_id);
    }

    /// Keeps files from now on. Why it does not is told to who reads.
    pub(crate) fn pin(&mut self, server: &RpcServer, id: u64, request: proto::PinRequest) {
        let open = || {
            let target = TargetDrive::find(server, request.target)?;
            let files = codec::decode_files(&request.files).ok_or_else(malformed_request)?;
            let reader = target.drive.read_shards(files);
            target.check()?;
            Ok(reader.into())
        };
        self.readers.insert(id, open());
    }

    pub(crate) fn unpin(&mut self, id: u64) {
        self.readers.remove(&id);
    }

    /// Begins to read.
    pub(crate) fn read(&self, id: u64, read: proto::ReadRequest) -> Result<(), GrpcStatus> {
        let reader = self
            .readers
            .get(&read.pin_id)
            .ok_or_else(malformed_request)?;
        let len = usize::try_from(read.len).ok();
        let read = QueuedRead {
            id,
            reader: Arc::clone(reader.as_ref().map_err(Clone::clone)?),
            read: ShardRead {
                data: read.data_id.ok_or_else(malformed_request)?.into(),
                offset: read.offset,
                len: len
                    .filter(|len| *len <= READ_LEN_MAX)
                    .ok_or_else(malformed_request)?,
                direct: read.direct,
            },
        };
        let reads = self.reads.as_ref().ok_or_else(malformed_request)?;
        let busy = |_| error_to_status(&Error::Offline("it has too much to read".into()));
        reads.try_send(read).map_err(busy)
    }
}
