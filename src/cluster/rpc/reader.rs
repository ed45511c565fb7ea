//! Reads shard files from another node.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use drive::{DriveFuture, Error, ShardRead, ShardReader};
use parking_lot::Mutex;
use proto::codec;
use proto::mux_request::Op;
use proto::mux_response::Outcome;
use tokio::time::timeout;
use types::DataId;

use crate::mux_client::MuxSession;
use crate::pages::MALFORMED_RESPONSE;
use crate::remote_drive::DriveClient;

/// Timeout of a read, including all of its chunks.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of bytes per request. Longer reads are split.
pub(crate) const READ_LEN_MAX: usize = 2 << 20;

/// Reads shard files, and keeps them pinned on their node until it is dropped.
///
/// If that node restarts during a long read, the files are pinned again, provided that they still
/// exist.
pub(crate) struct RemoteReader {
    drive: Arc<DriveClient>,
    files: Arc<[DataId]>,
    pin: Mutex<Option<Arc<RemotePin>>>,
}

struct RemotePin {
    drive: Arc<DriveClient>,
    session: Arc<MuxSession>,
    /// The ID of the pin request.
    id: u64,
}

impl Drop for RemotePin {
    fn drop(&mut self) {
        self.session.unpin(self.id);
        self.drive.node.flush_due.notify_one();
    }
}

impl RemoteReader {
    /// Queues the pin request without waiting. Later requests of the session see the files pinned.
    pub(crate) fn new(drive: &Arc<DriveClient>, files: Arc<[DataId]>) -> Self {
        Self {
            pin: Mutex::new(RemotePin::acquire(drive, &files).ok()),
            drive: Arc::clone(drive),
            files,
        }
    }

    fn ensure_pinned(&self) -> Result<Arc<RemotePin>, Error> {
        let mut pin = self.pin.lock();
        match pin.as_ref().filter(|pin| !pin.session.has_ended()) {
            Some(pin) => Ok(Arc::clone(pin)),
            None => Ok(Arc::clone(
                pin.insert(RemotePin::acquire(&self.drive, &self.files)?),
            )),
        }
    }
}

impl RemotePin {
    fn acquire(drive: &Arc<DriveClient>, files: &[DataId]) -> Result<Arc<Self>, Error> {
        let request = proto::PinRequest {
            target: Some(proto::DriveTarget {
                for_quorum: false,
                ..drive.target()?
            }),
            files: codec::encode_files(files),
        };
        let session = drive.session();
        let id = session.send_one_way(Op::Pin(request));
        Ok(Arc::new(Self {
            id: id.map_err(|status| drive.map_status(&status))?,
            drive: Arc::clone(drive),
            session,
        }))
    }

    async fn read_chunk(&self, read: ShardRead) -> Result<Bytes, Error> {
        let responses = self.session.call(Op::Read(proto::ReadRequest {
            pin_id: self.id,
            data_id: Some(read.data.to_bytes().into()),
            offset: read.offset,
            len: u64::try_from(read.len).unwrap_or(u64::MAX),
            direct: read.direct,
        }));
        let responses = responses
            .await
            .map_err(|status| self.drive.map_status(&status))?;
        match responses.into_iter().next() {
            Some(Outcome::Frames(frames)) => Ok(frames),
            _ => Err(MALFORMED_RESPONSE),
        }
    }

    async fn read(&self, mut read: ShardRead) -> Result<Bytes, Error> {
        if read.len <= READ_LEN_MAX {
            return self.read_chunk(read).await;
        }
        let mut buffer = BytesMut::with_capacity(read.len);
        while read.len > 0 {
            let len = read.len.min(READ_LEN_MAX);
            buffer.extend_from_slice(&self.read_chunk(ShardRead { len, ..read }).await?);
            read.offset = read.offset.saturating_add(len as u64);
            read.len -= len;
        }
        Ok(buffer.freeze())
    }
}

impl ShardReader for RemoteReader {
    fn read(&self, read: ShardRead) -> DriveFuture<Bytes> {
        let pin = self.ensure_pinned();
        Box::pin(async move {
            let response = timeout(READ_TIMEOUT, pin?.read(read)).await;
            response.unwrap_or(Err(Error::Timeout))
        })
    }
}
