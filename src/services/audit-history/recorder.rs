//! Collects records in bounded memory. This is all that a request does for the history.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use admin_types::audit::AuditNode;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::block::{BLOCK_LEN_TARGET, BLOCK_RECORDS_MAX};
use crate::manifest::{Cause, Gap};
use crate::record::Record;
use crate::search::Position;

/// The most bytes of rows that wait for a batch.
pub(crate) const PENDING_LEN_MAX: usize = 24 << 20;
/// The bytes of rows at which a batch is full.
const BATCH_LEN: usize = 4 << 20;
/// What a chunk is charged beyond its rows and the name of its share.
const CHUNK_OVERHEAD: usize = 256;
/// The length at which the owner of a share is cut off.
const OWNER_LEN_MAX: usize = 256;
/// How long a drop counts as recent.
const RECENT_MS: u64 = 300_000;

/// The settings of the history.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Settings {
    /// Whether new records are made, and old ones removed.
    pub is_enabled: bool,
    /// The age at which records expire.
    pub retention: Duration,
    /// The most bytes of all nodes' records. `None` derives it from the capacity.
    pub size: Option<u64>,
}

/// Rows of one share, which fit into one block. Readers share them until the next row is added.
#[derive(Clone, Default)]
pub(crate) struct Chunk {
    pub(crate) rows: Arc<Vec<u8>>,
    count: u64,
    oldest_ms: u64,
    newest_ms: u64,
    /// The bytes that it is charged.
    len: usize,
}

#[derive(Default)]
struct Queue {
    chunks: VecDeque<Chunk>,
    len: usize,
}

/// The records of one future segment.
pub(crate) struct Batch {
    /// Unique, with overwhelming probability.
    pub(crate) id: u64,
    /// By share. Those of one share are in order.
    pub(crate) chunks: Vec<(String, Chunk)>,
    /// What was dropped or not recorded since the previous batch.
    pub(crate) gaps: Vec<Gap>,
}

#[derive(Default)]
struct State {
    queues: BTreeMap<String, Queue>,
    /// The sum of their lengths.
    len: usize,
    /// The batch that is being stored. It stays until that has succeeded.
    batch: Option<Arc<Batch>>,
    /// A buffer for the name of a share.
    name: String,
    next_serial: u64,
    recorded: u64,
    stored: u64,
    dropped: u64,
    dropped_at_ms: Option<u64>,
    /// At most one for each cause.
    gaps: Vec<Gap>,
    /// When recording was turned off, if it still is.
    off_since_ms: Option<u64>,
}

impl State {
    fn add_gap(&mut self, gap: Gap) {
        match self.gaps.iter_mut().find(|it| it.cause == gap.cause) {
            Some(earlier) => earlier.extend(&gap),
            None => self.gaps.push(gap),
        }
    }

    fn take_serial(&mut self) -> u64 {
        self.next_serial = self.next_serial.wrapping_add(1);
        self.next_serial
    }

    fn pop_oldest(&mut self, share: &str) -> Option<Chunk> {
        let queue = self.queues.get_mut(share)?;
        let chunk = queue.chunks.pop_front()?;
        queue.len -= chunk.len;
        self.len -= chunk.len;
        if queue.chunks.is_empty() {
            self.queues.remove(share);
        }
        Some(chunk)
    }

    /// Drops the oldest chunk of the largest share.
    fn drop_chunk(&mut self, now_ms: u64) -> Option<()> {
        let (share, _) = self.queues.iter().max_by_key(|(_, queue)| queue.len)?;
        let chunk = self.pop_oldest(&share.clone())?;
        self.dropped += chunk.count;
        self.dropped_at_ms = Some(now_ms);
        let gap = Gap::new(
            Cause::Overflow,
            chunk.oldest_ms,
            chunk.newest_ms,
            chunk.count,
        );
        self.add_gap(gap);
        Some(())
    }

    /// Takes one chunk of each share in turn, smallest first, so that no share waits for another.
    fn take_batch(&mut self) -> Batch {
        let (mut chunks, mut len) = (Vec::new(), 0);
        while len < BATCH_LEN && !self.queues.is_empty() {
            let sizes = self.queues.iter();
            let mut shares = Vec::from_iter(sizes.map(|(name, queue)| (queue.len, name.clone())));
            shares.sort_unstable();
            for (_, share) in shares {
                if len < BATCH_LEN
                    && let Some(chunk) = self.pop_oldest(&share)
                {
                    len += chunk.len;
                    chunks.push((share, chunk));
                }
            }
        }
        Batch {
            id: self.take_serial(),
            chunks,
            gaps: std::mem::take(&mut self.gaps),
        }
    }
}

/// The records of this node that are not stored yet.
pub struct Recorder {
    clock: Box<dyn Fn() -> u64 + Send + Sync>,
    pub(crate) started_ms: u64,
    is_enabled: AtomicBool,
    settings: Mutex<Settings>,
    state: Mutex<State>,
    batch_full: Notify,
}

impl Recorder {
    /// Creates a recorder that is not enabled. `clock` returns Unix milliseconds.
    pub fn new(clock: Box<dyn Fn() -> u64 + Send + Sync>) -> Self {
        let started_ms = clock();
        let state = State {
            // The serial numbers of different processes must not meet.
            next_serial: getrandom::u64().unwrap_or(started_ms << 20) >> 1,
            ..State::default()
        };
        Self {
            clock,
            started_ms,
            is_enabled: AtomicBool::new(false),
            settings: Mutex::default(),
            state: Mutex::new(state),
            batch_full: Notify::new(),
        }
    }

    /// Replaces the settings.
    pub fn configure(&self, settings: Settings) {
        *self.settings.lock() = settings;
        self.is_enabled
            .store(settings.is_enabled, Ordering::Relaxed);
        let now_ms = self.now_ms();
        let mut state = self.state.lock();
        if !settings.is_enabled {
            state.off_since_ms.get_or_insert(now_ms);
        } else if let Some(from_ms) = state.off_since_ms.take() {
            state.add_gap(Gap::new(Cause::Off, from_ms, now_ms, 0));
        }
    }

    /// Returns whether to record. Callers ask when an operation starts, so that the request that
    /// turns the history off is still recorded.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Relaxed)
    }

    /// Adds the record of an operation that ends now. It never waits for I/O.
    pub fn record(&self, mut record: Record<'_>) {
        let time_ms = self.now_ms();
        let (class, owner) = record.share();
        let state = &mut *self.state.lock();
        let serial = state.take_serial();
        record.position = Position { time_ms, serial };
        state.name.clear();
        let owner = &owner[..owner.floor_char_boundary(OWNER_LEN_MAX)];
        state.name.extend([class, ":", owner]);
        let queue = match state.queues.get_mut(&state.name) {
            Some(queue) => queue,
            None => state.queues.entry(state.name.clone()).or_default(),
        };
        let is_full = |chunk: &Chunk| {
            chunk.count == BLOCK_RECORDS_MAX || chunk.len as u64 >= BLOCK_LEN_TARGET
        };
        if queue.chunks.back().is_none_or(is_full) {
            queue.chunks.push_back(Chunk {
                oldest_ms: time_ms,
                ..Chunk::default()
            });
        }
        let Some(chunk) = queue.chunks.back_mut() else {
            return;
        };
        record.write_row(Arc::make_mut(&mut chunk.rows));
        let added = chunk.rows.len() + state.name.len() + CHUNK_OVERHEAD - chunk.len;
        chunk.count += 1;
        chunk.newest_ms = time_ms;
        chunk.len += added;
        queue.len += added;
        state.len += added;
        state.recorded += 1;
        if (BATCH_LEN..BATCH_LEN + added).contains(&state.len) {
            self.batch_full.notify_one();
        }
        while state.len > PENDING_LEN_MAX && state.drop_chunk(time_ms).is_some() {}
    }

    pub(crate) fn now_ms(&self) -> u64 {
        (self.clock)()
    }

    pub(crate) fn settings(&self) -> Settings {
        *self.settings.lock()
    }

    pub(crate) async fn wait_for_full_batch(&self) {
        if self.state.lock().len < BATCH_LEN {
            self.batch_full.notified().await;
        }
    }

    /// Returns the batch to store: the same one until [`Self::finish_batch`].
    pub(crate) fn next_batch(&self) -> Option<Arc<Batch>> {
        let mut state = self.state.lock();
        if state.batch.is_none() && !state.queues.is_empty() {
            state.batch = Some(Arc::new(state.take_batch()));
        }
        state.batch.clone()
    }

    /// Releases the current batch, which is stored.
    pub(crate) fn finish_batch(&self) {
        let mut state = self.state.lock();
        if let Some(batch) = state.batch.take() {
            let counts = batch.chunks.iter().map(|(_, chunk)| chunk.count);
            state.stored += counts.sum::<u64>();
        }
    }

    /// Returns all rows that may not be stored yet, and the time of the oldest.
    pub(crate) fn pending_rows(&self) -> (Vec<Arc<Vec<u8>>>, Option<u64>) {
        let state = self.state.lock();
        let chunks = || {
            let batch = state.batch.iter().flat_map(|batch| &batch.chunks);
            let queued = state.queues.values().flat_map(|queue| &queue.chunks);
            batch.map(|(_, chunk)| chunk).chain(queued)
        };
        let rows = chunks().map(|chunk| Arc::clone(&chunk.rows)).collect();
        (rows, chunks().map(|chunk| chunk.oldest_ms).min())
    }

    /// Returns the gaps that no manifest shows yet.
    pub(crate) fn pending_gaps(&self) -> Vec<Gap> {
        let state = self.state.lock();
        let of_batch = state.batch.iter().flat_map(|batch| &batch.gaps);
        of_batch.chain(&state.gaps).cloned().collect()
    }

    pub(crate) fn counters(&self) -> AuditNode {
        let recent_ms = self.now_ms().saturating_sub(RECENT_MS);
        let state = self.state.lock();
        AuditNode {
            is_enabled: self.is_enabled(),
            recorded: state.recorded,
            pending: state.recorded - state.stored - state.dropped,
            dropped: state.dropped,
            is_dropping: state.dropped_at_ms.is_some_and(|at| at >= recent_ms),
            ..AuditNode::default()
        }
    }
}
