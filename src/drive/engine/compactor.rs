//! The compactor thread: compacts runs, garbage-collects log segments and removes obsolete files.

use std::collections::HashSet;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::oneshot;
use types::{SequenceNumber, Slot, VersionId};

use super::checkpoint::Checkpointer;
use super::committer::BATCH_HEADROOM;
use super::entry::{self, Entry};
use super::index_value::{self, LogLocation};
use super::keys;
use super::orphans::OrphanSweeper;
use super::queue::{Job, MovedRecord, ReplySender};
use super::replay::SegmentReader;
use super::salvage::Salvager;
use super::segment::{Contents, FIRST_BATCH_OFFSET, Segment, TARGET_SPARES, WritePurpose};
use super::shared::{EngineState, ReadExtent};
use super::verifier::read_batches;
use crate::api::Error;
use crate::index::{Depth, FilterDecision, ReadMode, RunMeta, RunWriter, compact, pick_compaction};
use crate::os_error::{from_io, from_io_read};
use crate::record_key::RecordKey;

/// A segment is collected once less than one part in this many of it is live.
const GC_LIVE_DIVISOR: u64 = 2;
/// When space is low, a segment is collected once one part in this many is garbage.
const LOW_SPACE_DEAD_DIVISOR: u64 = 8;
/// Space is low when fewer segments than this would fit on the disk. This starts aggressive
/// collection before writes are rejected.
const LOW_SPACE_SEGMENTS: u64 = 4;
/// Bytes of live records to move per committer job.
const MOVE_BATCH_BYTES: usize = 1 << 20;
/// Freed segments are deleted instead of recycled once there are this many spares.
const MAX_SPARES: usize = TARGET_SPARES + 1;
/// Maximum number of keys that one compaction sends to the committer for pruning.
const MAX_PRUNE_KEYS: usize = 10_000;
/// A compaction can take minutes, so it checks for shutdown and removes obsolete files after this
/// many entries.
const ENTRIES_PER_CHECK: u64 = 1 << 14;
/// How often the thread wakes up without being signalled.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
/// How long a staged file waits for its commit before it is discarded. Heal and pool migration can
/// stage files hours before they commit.
const STAGED_FILE_TTL: Duration = Duration::from_secs(24 * 3600);
/// Replaces `STAGED_FILE_TTL` on a full drive.
const STAGED_FILE_TTL_WHEN_FULL: Duration = Duration::from_secs(3600);
/// How often to check whether a retired segment still has readers.
const RETIRED_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The state of the compactor thread.
#[derive(Default)]
struct Compactor {
    salvager: Salvager,
    /// Segments with damaged records, which are kept until those are healed.
    damaged: HashSet<u64>,
    /// Sets of runs whose compaction failed and is not retried.
    unmergeable: HashSet<Vec<u64>>,
    /// Runs whose unrepairable damage has been logged.
    reported: HashSet<u64>,
    /// Collected segments that may still have readers.
    retired: Vec<Arc<Segment>>,
}

/// Runs until the drive closes. `crashed` is true if the last shutdown was unclean.
pub(super) fn run(checkpointer: &Arc<Checkpointer>, crashed: bool) {
    let shared = &checkpointer.shared;
    let mut orphans = OrphanSweeper::new(shared, crashed);
    let mut compactor = Compactor::default();
    loop {
        let tick = if compactor.retired.is_empty() {
            IDLE_INTERVAL
        } else {
            RETIRED_POLL_INTERVAL
        };
        let tick = Some(tick.min(orphans.time_until_due()));
        shared.tasks.wait(tick, |tasks| {
            tasks.stop || tasks.compaction_due || !tasks.obsolete_files.is_empty()
        });
        if shared.tasks.with_state(|tasks| tasks.stop) {
            return;
        }
        remove_obsolete_files(shared);
        let compaction_due = shared.tasks.with_state(|tasks| {
            tasks.compaction_due |= compactor.salvager.is_due();
            tasks.compacting = tasks.compaction_due;
            std::mem::take(&mut tasks.compaction_due)
        });
        if compaction_due {
            compactor.run_pass(checkpointer);
        }
        compactor.recycle(checkpointer);
        if compaction_due {
            shared.tasks.update(|tasks| tasks.compacting = false);
        }
        shared.shards.discard_stale(match shared.health.is_full() {
            true => STAGED_FILE_TTL_WHEN_FULL,
            false => STAGED_FILE_TTL,
        });
        if orphans.step() {
            // Retry these segments with each sweep: heal may have rewritten their damaged records.
            compactor.damaged.clear();
        }
    }
}

/// Removes the shard files that are unreferenced and not pinned.
pub(super) fn remove_obsolete_files(shared: &EngineState) {
    let obsolete_files = shared
        .tasks
        .with_state(|tasks| std::mem::take(&mut tasks.obsolete_files));
    for (data, generation) in obsolete_files {
        // The last reader schedules a pinned file again, and may already have done so.
        if shared.pins.is_pinned(data)
            || !shared.obsolete_files.lock().contains(&(data, generation))
        {
            continue;
        }
        shared.failpoints.hit("drop.before-unlink");
        if let Err(error) = shared.shards.remove(data, generation) {
            // The file stays hidden from readers until the orphan sweep removes it.
            tracing::warn!(%data, generation, %error, "failed to remove a shard file");
            continue;
        }
        shared.obsolete_files.lock().remove(&(data, generation));
    }
}

fn is_nearly_full(shared: &EngineState) -> bool {
    let threshold = LOW_SPACE_SEGMENTS * shared.segments.segment_len();
    shared
        .measure_space()
        .is_ok_and(|space| space.free < threshold)
}

/// Runs one pass on the calling thread. The compactor thread must be idle.
#[cfg(test)]
pub(super) fn compact_once(checkpointer: &Checkpointer) {
    let mut compactor = Compactor::default();
    compactor.run_pass(checkpointer);
    while !compactor.retired.is_empty() {
        compactor.recycle(checkpointer);
    }
}

impl Compactor {
    fn run_pass(&mut self, checkpointer: &Checkpointer) {
        match checkpointer.shared.is_standalone() {
            true => self.repair_runs(checkpointer),
            false => self.salvager.salvage(checkpointer),
        }
        // While a block awaits its retry, these would fail on it and mark their inputs as damaged.
        if !self.salvager.is_waiting() {
            self.compact_index(checkpointer);
            self.collect_segments(checkpointer);
        }
    }

    /// Rewrites the runs of a standalone drive that lack a second intact copy. Blocks without any
    /// intact copy stay: only an operator may discard them.
    fn repair_runs(&mut self, checkpointer: &Checkpointer) {
        let shared = &checkpointer.shared;
        let open_runs = shared.tree().runs.clone();
        for run in open_runs {
            let id = run.meta().id;
            let file = format!("index/runs/{:016x}.run", id.0);
            let runs = checkpointer.runs();
            if run.needs_second_copy()
                && has_space(shared, std::slice::from_ref(run.meta()))
                && let Some(index) = runs.iter().position(|listed| listed.id == id)
            {
                // The second update releases the old files.
                match merge_runs(checkpointer, &runs, &(index..index + 1))
                    .and_then(|()| checkpointer.update(|_| {}))
                {
                    Ok(()) if run.is_degraded() => shared.root.record_repair(&file),
                    Ok(()) => tracing::info!(file, "added a second copy of an index file"),
                    Err(Error::Offline(_)) => return,
                    Err(error) => tracing::warn!(file, %error, "failed to rewrite an index file"),
                }
            }
            if run.is_damaged() && self.reported.insert(id.0) {
                tracing::error!(
                    file,
                    "a block of the index is damaged and has no intact copy; stop the server and \
                     run `sarsen cluster-state recover --accept-stale-drives`, which lists the \
                     affected objects and asks for confirmation before it drops them"
                );
            }
        }
    }

    /// Compacts runs until no compaction is due.
    fn compact_index(&mut self, checkpointer: &Checkpointer) {
        loop {
            let runs = checkpointer.runs();
            let Some(range) = pick_compaction(&runs) else {
                return;
            };
            let run_ids = |range: &Range<usize>| -> Vec<u64> {
                runs.get(range.clone())
                    .unwrap_or_default()
                    .iter()
                    .map(|run| run.id.0)
                    .collect()
            };
            if self.unmergeable.contains(&run_ids(&range)) {
                return;
            }
            let merged = runs.get(range.clone()).unwrap_or_default();
            if !has_space(&checkpointer.shared, merged) {
                return;
            }
            match merge_runs(checkpointer, &runs, &range) {
                Ok(()) => {}
                Err(Error::Offline(_)) => return,
                // Retry later, when there may be space.
                Err(error @ Error::Full) => {
                    return checkpointer.handle_error("compact index files", &error);
                }
                Err(error) => {
                    checkpointer.handle_error("compact index files", &error);
                    self.unmergeable.insert(run_ids(&range));
                    return;
                }
            }
        }
    }

    /// Moves the live records out of sparse segments, and retires those segments.
    fn collect_segments(&mut self, checkpointer: &Checkpointer) {
        let shared = &checkpointer.shared;
        let replay_start = checkpointer.oldest_replay_position();
        // Never collect the active segment.
        let mut segments = shared.segments.all();
        segments.pop();
        segments.retain(|segment| {
            // Startup opens the segment of the replay position, even if that is at its very end.
            let old = segment.last_batch.load(Ordering::Relaxed) < replay_start.next_batch
                && segment.id < replay_start.segment;
            old && !self.damaged.contains(&segment.id)
        });
        let is_sparse = |candidate: &&Arc<Segment>| {
            live_bytes(candidate).saturating_mul(GC_LIVE_DIVISOR) < used_bytes(candidate)
        };
        let sparse = segments
            .iter()
            .filter(is_sparse)
            .map(|candidate| candidate.id);
        let mut candidates: Vec<u64> = sparse.collect();
        if shared.is_low_on_space() || candidates.is_empty() && is_nearly_full(shared) {
            candidates = self.pick_emptiest(shared, &segments).into_iter().collect();
        }
        for id in candidates {
            if shared.tasks.with_state(|tasks| tasks.stop) {
                return;
            }
            match evacuate_segment(shared, id) {
                Ok(()) => self.retired.extend(shared.segments.retire(id)),
                Err(error @ (Error::Offline(_) | Error::Full)) => {
                    tracing::warn!(%error, "postponed log garbage collection");
                    return;
                }
                Err(error) => {
                    tracing::error!(segment = id, %error, "failed to garbage-collect a log segment");
                    // An error such as running out of descriptors does not mean that the segment is
                    // damaged.
                    if !matches!(error, Error::Io(_)) {
                        self.damaged.insert(id);
                    }
                }
            }
        }
    }

    /// Chooses a segment to collect when space is low. Even a little garbage is then worth
    /// reclaiming, but the live records must fit in the remaining log space.
    fn pick_emptiest(&self, shared: &EngineState, segments: &[Arc<Segment>]) -> Option<u64> {
        // Collect one at a time: a retired segment is about to free space.
        if !self.retired.is_empty() {
            return None;
        }
        let available = shared.segments.available_bytes(WritePurpose::Gc);
        let budget = available.saturating_sub(BATCH_HEADROOM as u64);
        let is_worthwhile = |candidate: &&Arc<Segment>| {
            live_bytes(candidate) <= budget
                && live_bytes(candidate)
                    <= used_bytes(candidate) / LOW_SPACE_DEAD_DIVISOR * (LOW_SPACE_DEAD_DIVISOR - 1)
        };
        let candidate = segments
            .iter()
            .filter(is_worthwhile)
            .min_by_key(|candidate| live_bytes(candidate));
        candidate.map(|candidate| candidate.id)
    }

    /// Recycles or deletes the retired segments that have no readers.
    fn recycle(&mut self, checkpointer: &Checkpointer) {
        let shared = &checkpointer.shared;
        let retired = std::mem::take(&mut self.retired);
        for segment in retired {
            let (id, len) = (segment.id, segment.len);
            // A retired segment cannot gain new readers.
            if let Err(segment) = Arc::try_unwrap(segment) {
                self.retired.push(segment);
                continue;
            }
            shared.failpoints.hit("collect.before-recycle");
            let reuse =
                shared.segments.spare_count() < MAX_SPARES && len == shared.segments.segment_len();
            let result = match reuse {
                true => shared.segments.recycle(id, len),
                false => shared.segments.remove(id),
            };
            shared.failpoints.hit("collect.after-recycle");
            if let Err(error) = result {
                checkpointer.handle_error("recycle a log segment", &from_io(&error));
            }
            let nearly_full = is_nearly_full(shared);
            shared.tasks.update(|tasks| {
                tasks.segments_changed = true;
                tasks.compaction_due |= shared.is_low_on_space() || nearly_full;
            });
        }
    }
}

fn live_bytes(segment: &Segment) -> u64 {
    segment.live.load(Ordering::Relaxed)
}

fn used_bytes(segment: &Segment) -> u64 {
    segment.used.load(Ordering::Relaxed)
}

/// Returns whether a compaction's output fits beside its inputs. One that is bound to fail would
/// only take space from other writers.
fn has_space(shared: &EngineState, merged: &[RunMeta]) -> bool {
    let bytes: u64 = merged.iter().map(|run| run.bytes).sum();
    let copies = 1 + u64::from(shared.is_standalone());
    shared
        .root
        .space()
        .is_ok_and(|space| copies * bytes < space.free)
}

/// Merges the adjacent runs in `range` into one.
fn merge_runs(
    checkpointer: &Checkpointer,
    runs: &[RunMeta],
    range: &Range<usize>,
) -> Result<(), Error> {
    let shared = &checkpointer.shared;
    let metas = runs.get(range.clone()).unwrap_or_default();
    let first = metas.first().map(|run| run.id);
    let tree = shared.tree();
    let index = tree
        .runs
        .iter()
        .position(|run| Some(run.meta().id) == first);
    let inputs = index
        .and_then(|index| tree.runs.get(index..index + metas.len()))
        .unwrap_or_default();
    let depth = if range.end == runs.len() {
        Depth::Bottom
    } else {
        Depth::Above
    };
    let (mut finder, mut visited) = (SupersededFinder::new(shared), 0_u64);
    replace_runs(checkpointer, metas, |writer| {
        compact(inputs, depth, writer, |key, value| {
            visited += 1;
            if visited.is_multiple_of(ENTRIES_PER_CHECK) {
                if shared.tasks.with_state(|tasks| tasks.stop) {
                    return Err(Error::Offline("the drive is closing".into()));
                }
                remove_obsolete_files(shared);
            }
            finder.visit(key, value)
        })
    })?;
    if !finder.found.is_empty() {
        shared.queue.push(Job::Prune(finder.found));
    }
    Ok(())
}

/// Replaces the adjacent runs `metas` with the run that `write` produces.
pub(super) fn replace_runs(
    checkpointer: &Checkpointer,
    metas: &[RunMeta],
    write: impl FnOnce(RunWriter) -> Result<RunMeta, Error>,
) -> Result<(), Error> {
    let entries = metas.iter().map(|run| run.entries).sum();
    let (id, path) = checkpointer.allocate_run();
    let written = checkpointer.create_run(id, entries).and_then(write);
    let opened = written.and_then(|meta| Ok((checkpointer.open_run(&path, &meta)?, meta)));
    if opened.is_err() {
        // If this fails, the next startup removes the partial file.
        checkpointer.remove_run(id);
    }
    let (run, meta) = opened?;
    let old: HashSet<u64> = metas.iter().map(|run| run.id.0).collect();
    checkpointer.update(|update| {
        let runs = &mut update.manifest().runs;
        let index = runs
            .iter()
            .position(|run| old.contains(&run.id.0))
            .unwrap_or(0);
        runs.retain(|run| !old.contains(&run.id.0));
        runs.insert(index, meta);
        let runs = &mut update.tree().runs;
        runs.retain(|run| !old.contains(&run.meta().id.0));
        runs.insert(index, run);
    })
}

/// Finds keys that still have superseded records, because the committer's prune queue overflowed or
/// was lost in a restart.
struct SupersededFinder<'s> {
    shared: &'s EngineState,
    record_key: Vec<u8>,
    committed: Vec<(VersionId, SequenceNumber)>,
    found: Vec<RecordKey>,
}

impl<'s> SupersededFinder<'s> {
    fn new(shared: &'s EngineState) -> Self {
        Self {
            shared,
            record_key: Vec::new(),
            committed: Vec::new(),
            found: Vec::new(),
        }
    }

    fn visit(&mut self, key: &[u8], value: &[u8]) -> Result<FilterDecision, Error> {
        let record = key
            .split_last_chunk::<{ RecordKey::SEQ_SUFFIX_LEN }>()
            .map(|(record_key, _)| record_key);
        let Some((record_key, record)) = record.zip(index_value::decode_value(key, value)) else {
            return Ok(FilterDecision::Keep);
        };
        if record_key != self.record_key.as_slice() {
            self.record_key.clear();
            self.record_key.extend_from_slice(record_key);
            self.committed.clear();
        }
        let header = record.header;
        let supersedes = |(version, seq): &(VersionId, SequenceNumber)| {
            *version == header.version && *seq > header.seq
        };
        if self.committed.iter().any(supersedes) {
            let known = self
                .found
                .last()
                .is_some_and(|last| last.as_bytes() == record_key);
            if !known && self.found.len() < MAX_PRUNE_KEYS {
                self.found.extend(RecordKey::from_bytes(record_key));
            }
        } else if self.is_committed(record.slot, header.seq) {
            self.committed.push((header.version, header.seq));
        }
        Ok(FilterDecision::Keep)
    }

    fn is_committed(&self, slot: Slot, seq: SequenceNumber) -> bool {
        self.shared.watermarks.read().covers(slot, seq)
    }
}

/// Moves all live records of a segment to the end of the log.
fn evacuate_segment(shared: &EngineState, id: u64) -> Result<(), Error> {
    match evacuate_sequentially(shared, id) {
        Err(Error::Corrupt(reason)) => {
            tracing::warn!(
                segment = id,
                reason,
                "log segment is damaged; moving its records individually"
            );
            evacuate_by_index(shared, id)
        }
        result => result,
    }
}

/// Finds and moves the live records by scanning the index. Fails if one is damaged, so that the
/// segment is kept until it is healed.
fn evacuate_by_index(shared: &EngineState, id: u64) -> Result<(), Error> {
    let tree = shared.tree();
    let mut iter = tree.iter_from(&keys::RECORDS_START)?;
    if let Some(segment) = shared.segments.get(id).filter(|_| shared.is_standalone()) {
        // Inline data is copied unverified, so repair it while its parity still exists.
        let repaired = read_batches(shared, &segment, 0..u64::MAX, |_| ControlFlow::Continue(()));
        repaired.map_err(|error| from_io(&error))?;
    }
    let (mut moves, mut damaged) = (Vec::new(), Ok(()));
    let mut bytes = 0;
    while let Some((key, value)) = iter.next()? {
        let Some(value) =
            index_value::decode_value(key, value).filter(|it| it.location.segment == id)
        else {
            continue;
        };
        let location = value.location;
        let record = match shared.read_log(location, ReadExtent::WithFrame) {
            Ok(record) => record
                .decrypt(&shared.log_keys, &value)
                .map(drop)
                .map(|()| record),
            Err(error) => Err(error),
        };
        let record = match record {
            Ok(record) => record.into_bytes(),
            Err(error @ Error::Corrupt(_)) => {
                damaged = Err(error);
                continue;
            }
            Err(error) => return Err(error),
        };
        bytes += record.len();
        moves.push(MovedRecord {
            key: key.to_vec(),
            location,
            bytes: record,
        });
        if bytes >= MOVE_BATCH_BYTES {
            move_records(shared, std::mem::take(&mut moves))?;
            bytes = 0;
        }
    }
    move_records(shared, moves)?;
    damaged
}

/// Finds and moves the live records by reading the segment's batches.
fn evacuate_sequentially(shared: &EngineState, id: u64) -> Result<(), Error> {
    let opened = shared
        .segments
        .open_segment(id, false, Contents::Batches)
        .map_err(|error| from_io_read(&error))?;
    let segment = opened.ok_or(Error::Corrupt("a log segment header is damaged"))?;
    let end = shared
        .segments
        .get(id)
        .map_or(0, |segment| segment.used.load(Ordering::Relaxed));
    let mut reader = SegmentReader::new(&segment, shared.drive);
    reader.enable_repair(&shared.segments, 1);
    let (mut pos, mut moves) = (u64::from(FIRST_BATCH_OFFSET), Vec::new());
    let mut bytes = 0;
    while pos < end {
        let batch = reader.load(pos).map_err(|error| from_io_read(&error))?;
        let batch = batch.ok_or(Error::Corrupt("a log batch is damaged"))?;
        let (next, batch) = (batch.end, batch.as_batch());
        let mut rest = batch.body;
        while !rest.is_empty() {
            let offset =
                pos + super::batch::HEADER_LEN as u64 + (batch.body.len() - rest.len()) as u64;
            let (entry, after) =
                entry::decode(rest).ok_or(Error::Corrupt("malformed log entry"))?;
            if let Entry::Record(record) = entry {
                let location = record.location(id, u32::try_from(offset).unwrap_or(u32::MAX));
                let key = record
                    .decrypt_unverified(&shared.log_keys.records)
                    .index_key();
                if is_current(shared, &key, location)? {
                    let len = usize::try_from(location.bytes()).unwrap_or(usize::MAX);
                    bytes += len;
                    moves.push(MovedRecord {
                        key,
                        location,
                        bytes: rest.get(..len).unwrap_or_default().to_vec(),
                    });
                }
            }
            rest = after;
        }
        pos = next;
        if bytes >= MOVE_BATCH_BYTES {
            move_records(shared, std::mem::take(&mut moves))?;
            bytes = 0;
        }
    }
    move_records(shared, moves)
}

fn is_current(shared: &EngineState, key: &[u8], location: LogLocation) -> Result<bool, Error> {
    let value = shared.tree().get(&shared.run_keys, key, ReadMode::Point)?;
    Ok(value.is_some_and(|value| index_value::decode_location(&value) == Some(location)))
}

fn move_records(shared: &EngineState, moves: Vec<MovedRecord>) -> Result<(), Error> {
    if moves.is_empty() {
        return Ok(());
    }
    run_job(shared, |reply_tx| Job::Move(moves, reply_tx))
}

/// Submits a job to the committer and blocks until it completes.
pub(super) fn run_job(
    shared: &EngineState,
    job: impl FnOnce(ReplySender<()>) -> Job,
) -> Result<(), Error> {
    let (reply_tx, reply_rx) = oneshot::channel();
    shared.queue.push(job(reply_tx));
    reply_rx
        .blocking_recv()
        .unwrap_or_else(|_| Err(Error::Offline("the committer stopped".into())))
}
