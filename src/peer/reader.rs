//! Shard files that are read on another node.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use drive::{Error, Reply, ShardRead, ShardReader};
use parking_lot::Mutex;
use tokio::time::timeout;
use types::DataId;

use crate::codec;
use crate::pages::UNREADABLE;
use crate::remote::RemoteSeat;
use crate::talk::Conversation;
use crate::wire;
use crate::wire::answer::Answer;
use crate::wire::question::Question;

/// How long a read may take.
const READ_WITHIN: Duration = Duration::from_secs(10);
/// Longer reads are made in pieces.
pub(crate) const PIECE_LEN_MAX: usize = 2 << 20;

/// Shard files that stay on the other node as long as this lives. A long read outlives restarts of that node: then they are
/// held anew, if they are still there.
pub(crate) struct RemoteReader {
    seat: Arc<RemoteSeat>,
    files: Arc<[DataId]>,
    held: Mutex<Option<Arc<Held>>>,
}

struct Held {
    seat: Arc<RemoteSeat>,
    conversation: Arc<Conversation>,
    /// What the files are held by.
    number: u64,
}

impl Drop for Held {
    fn drop(&mut self) {
        self.conversation.release(self.number);
    }
}

impl RemoteReader {
    /// Begins at once, and waits for nothing. What is asked of the node afterwards finds the files held.
    pub(crate) fn begin(seat: &Arc<RemoteSeat>, files: Arc<[DataId]>) -> Self {
        Self {
            held: Mutex::new(Held::begin(seat, &files).ok()),
            seat: Arc::clone(seat),
            files,
        }
    }

    fn held(&self) -> Result<Arc<Held>, Error> {
        let mut held = self.held.lock();
        match held.as_ref().filter(|held| !held.conversation.has_ended()) {
            Some(held) => Ok(Arc::clone(held)),
            None => Ok(Arc::clone(
                held.insert(Held::begin(&self.seat, &self.files)?),
            )),
        }
    }
}

impl Held {
    fn begin(seat: &Arc<RemoteSeat>, files: &[DataId]) -> Result<Arc<Self>, Error> {
        let hold = wire::HoldRequest {
            to: Some(wire::Addressee {
                votes: false,
                ..seat.addressee()?
            }),
            files: codec::files(files),
        };
        let conversation = seat.node.conversation();
        let number = conversation.tell(Question::Hold(hold));
        Ok(Arc::new(Self {
            number: number.map_err(|refused| seat.error(&refused))?,
            seat: Arc::clone(seat),
            conversation,
        }))
    }

    async fn piece(&self, read: ShardRead) -> Result<Bytes, Error> {
        let answers = self.conversation.ask(Question::Read(wire::ReadRequest {
            held: self.number,
            data: Some(read.data.to_bytes().into()),
            offset: read.offset,
            len: u64::try_from(read.len).unwrap_or(u64::MAX),
            direct: read.direct,
        }));
        let answers = answers.await.map_err(|refused| self.seat.error(&refused))?;
        match answers.into_iter().next() {
            Some(Answer::Frames(frames)) => Ok(frames),
            _ => Err(UNREADABLE),
        }
    }

    async fn read(&self, mut read: ShardRead) -> Result<Bytes, Error> {
        if read.len <= PIECE_LEN_MAX {
            return self.piece(read).await;
        }
        let mut whole = BytesMut::with_capacity(read.len);
        while read.len > 0 {
            let len = read.len.min(PIECE_LEN_MAX);
            whole.extend_from_slice(&self.piece(ShardRead { len, ..read }).await?);
            read.offset = read.offset.saturating_add(len as u64);
            read.len -= len;
        }
        Ok(whole.freeze())
    }
}

impl ShardReader for RemoteReader {
    fn read(&self, read: ShardRead) -> Reply<Bytes> {
        let held = self.held();
        Box::pin(async move {
            let answer = timeout(READ_WITHIN, held?.read(read)).await;
            answer.unwrap_or(Err(Error::Timeout))
        })
    }
}
