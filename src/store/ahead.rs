//! Shard files that upkeep reads from their beginning to their end.
//!
//! It reads past the page cache: a scrub is to see what the disk has, and nobody wants these bytes again. Then nothing reads
//! ahead for it, and frames are too short for a disk that seeks: several are read at once.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use drive::{Error, Reply, ShardRead, ShardReader};
use futures_util::FutureExt;
use futures_util::future::Shared;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::shards::{Readers, Shards};

/// As many frames are read at once as it takes to have so many bytes.
const RUN_LEN: usize = 1 << 20;
/// Runs that a [`Room`] has in memory.
const RUNS_MAX: usize = 32;

/// Memory for runs, and the queue of who waits for it.
pub(crate) struct Room(Arc<Semaphore>);

impl Room {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Semaphore::new(RUNS_MAX)))
    }
}

impl Shards {
    /// The same, for who reads all stripes in their order, once there is room.
    pub(crate) async fn read_through(mut self, room: &Room) -> Self {
        let (file_len, drives) = (self.layout.file_len(), self.readers.len());
        let runs = (file_len.min(RUN_LEN as u64) * drives as u64).div_ceil(RUN_LEN as u64);
        let permit = Arc::clone(&room.0).acquire_many_owned(u32::try_from(runs).unwrap_or(1));
        let permit = permit.await.ok().map(Arc::new);
        let ahead = |place| -> Box<dyn ShardReader> {
            Box::new(Ahead {
                _room: permit.clone(),
                ..Ahead::new(&self.readers, place, file_len)
            })
        };
        self.readers = (0..drives).map(ahead).collect();
        self
    }
}

/// Reads the file of one place.
struct Ahead {
    readers: Readers,
    place: usize,
    file_len: u64,
    run: Mutex<Option<Run>>,
    _room: Option<Arc<OwnedSemaphorePermit>>,
}

/// Frames that were asked for last. A stripe that did without them leaves them on their way for the next one.
#[derive(Clone)]
struct Run {
    of_file: Range<u64>,
    bytes: Shared<Reply<Bytes>>,
}

impl Ahead {
    fn new(readers: &Readers, place: usize, file_len: u64) -> Self {
        Self {
            readers: Arc::clone(readers),
            place,
            file_len,
            run: Mutex::new(None),
            _room: None,
        }
    }

    /// The run that has a frame.
    fn run_with(&self, frame: ShardRead) -> Run {
        let (start, end) = (frame.offset, frame.offset + frame.len as u64);
        let has = |run: &&Run| run.of_file.start <= start && end <= run.of_file.end;
        let mut last = self.run.lock();
        if let Some(run) = last.as_ref().filter(has) {
            return run.clone();
        }
        let rest = usize::try_from(self.file_len.saturating_sub(start)).unwrap_or(usize::MAX);
        let len = RUN_LEN.next_multiple_of(frame.len.max(1));
        let len = len.min(rest).max(frame.len);
        let run = Run {
            of_file: start..start + len as u64,
            bytes: direct(&self.readers, self.place, ShardRead { len, ..frame }).shared(),
        };
        // It ends though nobody waits for it any more: until then its drive cannot be closed.
        tokio::spawn(run.bytes.clone());
        last.insert(run).clone()
    }
}

impl ShardReader for Ahead {
    fn read(&self, frame: ShardRead) -> Reply<Bytes> {
        let (readers, place) = (Arc::clone(&self.readers), self.place);
        let run = self.run_with(frame);
        Box::pin(async move {
            let at = usize::try_from(frame.offset - run.of_file.start).unwrap_or(0);
            let has_others = run.of_file.end - run.of_file.start > frame.len as u64;
            match run.bytes.await {
                Ok(bytes) if bytes.len() >= at + frame.len => Ok(bytes.slice(at..at + frame.len)),
                Ok(_) => Err(Error::Corrupt("a drive sent less than was asked for")),
                // A bad sector is to cost its own frame, and no other.
                Err(Error::Corrupt(_) | Error::Io(_)) if has_others => {
                    direct(&readers, place, frame).await
                }
                Err(error) => Err(error),
            }
        })
    }
}

fn direct(readers: &Readers, place: usize, mut read: ShardRead) -> Reply<Bytes> {
    read.direct = true;
    match readers.get(place) {
        Some(reader) => reader.read(read),
        None => Box::pin(std::future::ready(Err(Error::Missing))),
    }
}

#[cfg(test)]
mod tests {
    use types::DataId;

    use super::*;

    const FRAME_LEN: usize = 300 << 10;
    const FILE_LEN: u64 = 9 * FRAME_LEN as u64 + 5;

    /// A file whose bytes tell their frame, with a bad sector in the sixth. Notes how many frames each read had.
    struct File(Arc<Mutex<Vec<usize>>>);

    impl ShardReader for File {
        fn read(&self, read: ShardRead) -> Reply<Bytes> {
            assert!(read.direct && read.offset + read.len as u64 <= FILE_LEN);
            self.0.lock().push(read.len.div_ceil(FRAME_LEN));
            let all = (read.offset..).take(read.len);
            let bytes = all.map(|at| u8::try_from(at / FRAME_LEN as u64).unwrap());
            let bytes = Some(bytes.collect::<Bytes>()).filter(|bytes| !bytes.contains(&5));
            Box::pin(std::future::ready(bytes.ok_or(Error::Corrupt("bad"))))
        }
    }

    #[tokio::test]
    async fn frames_come_in_runs_and_a_bad_sector_costs_one() {
        let reads = Arc::new(Mutex::new(Vec::new()));
        let readers: Readers = Arc::new([Box::new(File(Arc::clone(&reads))) as _]);
        let ahead = Ahead::new(&readers, 0, FILE_LEN);
        for number in 0..10 {
            let len = if number == 9 { 5 } else { FRAME_LEN };
            let frame = ahead.read(ShardRead {
                data: DataId::from_bytes([1; 16]),
                offset: u64::from(number) * FRAME_LEN as u64,
                len,
                direct: false,
            });
            let expected = (number != 5).then(|| Bytes::from(vec![number; len]));
            assert!(frame.await.ok() == expected, "{number}");
        }
        assert_eq!(*reads.lock(), [4, 4, 1, 1, 1, 1, 2]);
    }
}
