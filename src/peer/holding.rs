//! Shard files that another node reads, and the frames that it is sent of them.

use std::collections::HashMap;
use std::sync::Arc;

use drive::{Error, ShardRead, ShardReader};
use futures_util::stream::{self, Stream, StreamExt};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status as Refused;
use types::NodeId;

use crate::answering::{Seated, unreadable};
use crate::codec;
use crate::fault::refusal;
use crate::host::Host;
use crate::reader::PIECE_LEN_MAX;
use crate::wire;
use crate::wire::answer::Answer;

/// Reads of one node that the drives have at once, and that wait for their turn.
const READS_MAX: usize = 1024;

/// A read that is to be answered under that number.
struct Read {
    number: u64,
    reader: Arc<dyn ShardReader>,
    read: ShardRead,
}

impl Read {
    async fn answer(self) -> wire::Answer {
        let answer = match self.reader.read(self.read).await {
            Ok(frames) => Answer::Frames(frames),
            Err(error) => Answer::Refusal(refusal(&error).into()),
        };
        wire::Answer {
            number: self.number,
            more: false,
            answer: Some(answer),
        }
    }
}

/// Streams of frames whose conversations have not begun yet.
#[derive(Default)]
pub(crate) struct Streams(Mutex<Waiting>);

#[derive(Default)]
struct Waiting {
    last: u64,
    reads: HashMap<u64, (NodeId, mpsc::Sender<Read>)>,
}

impl Streams {
    /// Begins one for that node.
    pub(crate) fn begin(&self, from: NodeId) -> impl Stream<Item = wire::Answer> + Send + use<> {
        let (reads, asked) = mpsc::channel(READS_MAX);
        let mut waiting = self.0.lock();
        waiting.last += 1;
        let number = waiting.last;
        waiting.reads.retain(|_, (_, reads)| !reads.is_closed());
        waiting.reads.insert(number, (from, reads));
        drop(waiting);
        let first = wire::Answer {
            number,
            ..wire::Answer::default()
        };
        let answers = ReceiverStream::new(asked).map(Read::answer);
        stream::iter([first]).chain(answers.buffer_unordered(READS_MAX))
    }

    fn take(&self, from: NodeId, frames: u64) -> Option<mpsc::Sender<Read>> {
        let (of, reads) = self.0.lock().reads.remove(&frames)?;
        (of == from).then_some(reads)
    }
}

/// What a node holds in one conversation, by the numbers that it gave.
#[derive(Default)]
pub(crate) struct Holding {
    held: HashMap<u64, Result<Arc<dyn ShardReader>, Refused>>,
    reads: Option<mpsc::Sender<Read>>,
}

impl Holding {
    /// Answers reads by that stream from now on.
    pub(crate) fn answer_by(&mut self, host: &Host, from: NodeId, frames: u64) {
        self.reads = host.streams.take(from, frames);
    }

    /// Keeps files from now on. Why it does not is told to who reads.
    pub(crate) fn hold(&mut self, host: &Host, number: u64, hold: wire::HoldRequest) {
        let begin = || {
            let seated = Seated::find(host, hold.to)?;
            let files = codec::read_files(&hold.files).ok_or_else(unreadable)?;
            let reader = seated.drive.read_shards(files);
            seated.check()?;
            Ok(reader.into())
        };
        self.held.insert(number, begin());
    }

    pub(crate) fn release(&mut self, number: u64) {
        self.held.remove(&number);
    }

    /// Begins to read.
    pub(crate) fn read(&self, number: u64, read: wire::ReadRequest) -> Result<(), Refused> {
        let reader = self.held.get(&read.held).ok_or_else(unreadable)?;
        let len = usize::try_from(read.len).ok();
        let read = Read {
            number,
            reader: Arc::clone(reader.as_ref().map_err(Clone::clone)?),
            read: ShardRead {
                data: read.data.ok_or_else(unreadable)?.into(),
                offset: read.offset,
                len: len
                    .filter(|len| *len <= PIECE_LEN_MAX)
                    .ok_or_else(unreadable)?,
                direct: read.direct,
            },
        };
        let reads = self.reads.as_ref().ok_or_else(unreadable)?;
        let busy = |_| refusal(&Error::Offline("it has too much to read".into()));
        reads.try_send(read).map_err(busy)
    }
}
