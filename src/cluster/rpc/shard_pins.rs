//! Serves shard reads to another node, and pins the files while it reads them.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use drive::{Error, ShardRead, ShardReader};
use futures_util::stream::{self, Stream, StreamExt};
use parking_lot::Mutex;
use proto::codec;
use proto::mux_response::Outcome;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status as GrpcStatus;
use types::NodeId;

use crate::drive_error::error_to_status;
use crate::mux_server::{TargetDrive, malformed_request};
use crate::reader::READ_LEN_MAX;
use crate::server::RpcServer;

/// Limit on the running reads of a stream, and separately on its queued ones.
const READS_MAX: usize = 1024;

/// A shard read with the ID of its request.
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

/// Frame streams that no session has claimed yet.
#[derive(Default)]
pub(crate) struct FrameStreams(Mutex<UnclaimedStreams>);

#[derive(Default)]
struct UnclaimedStreams {
    last_id: u64,
    reads: HashMap<u64, (NodeId, mpsc::Sender<QueuedRead>)>,
}

impl FrameStreams {
    /// Opens a stream for node `from`. Its first message carries the stream's ID.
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

/// The shard files pinned in one session, by the ID of the pin request.
#[derive(Default)]
pub(crate) struct ShardPins {
    readers: HashMap<u64, Result<Arc<dyn ShardReader>, GrpcStatus>>,
    /// The frame streams, which take turns.
    reads: VecDeque<mpsc::Sender<QueuedRead>>,
}

impl ShardPins {
    /// Adds a stream on which read responses are sent.
    pub(crate) fn attach_stream(&mut self, server: &RpcServer, from: NodeId, stream_id: u64) {
        self.reads
            .extend(server.frame_streams.claim(from, stream_id));
    }

    /// Pins shard files. A failure is stored and returned by later reads.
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

    /// Queues a read of a pinned file.
    pub(crate) fn read(&mut self, id: u64, read: proto::ReadRequest) -> Result<(), GrpcStatus> {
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
        self.reads.rotate_left(self.reads.len().min(1));
        let reads = self.reads.front().ok_or_else(malformed_request)?;
        let busy = |_| error_to_status(&Error::Offline("too many queued shard reads".into()));
        reads.try_send(read).map_err(busy)
    }
}
