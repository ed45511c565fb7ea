//! Recovery of index runs with damaged blocks.
//!
//! Discarding a block loses its records and forces a rebuild. A block that fails its checksum has
//! nothing left to lose. One that the disk fails to read may have the only copy of its records, and
//! may become readable again. It is therefore kept and retried until the caller has found its
//! records on other drives. Until then, reads of its key range fail.

use std::collections::HashMap;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::checkpoint::Checkpointer;
use super::compactor::{replace_runs, run_job};
use super::entry::RebuildState;
use super::queue::Job;
use crate::api::Error;
use crate::index::{Run, copy_run, salvage};
use crate::os_error::UNREADABLE;

/// How long the permission to discard blocks is valid. The other drives may fail meanwhile.
const PERMIT_TTL: Duration = Duration::from_secs(30);
/// Each retry reads the whole run, so the next one waits this many times its duration above a
/// second, if that is longer than the usual delay.
const RETRY_COST_FACTOR: u32 = 10;

/// A range of index keys. See [`RecordKey`](crate::RecordKey) for their encoding.
pub type IndexRange = (Bound<Vec<u8>>, Bound<Vec<u8>>);

/// The blocks of one index file that the disk has repeatedly failed to read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnreadableBlocks {
    run: u64,
    /// Their key ranges, in order.
    pub ranges: Vec<IndexRange>,
}

/// The exchange between the compactor and the caller that decides about unreadable blocks.
#[derive(Default)]
pub(super) struct PendingDiscard {
    /// The result of the last retry.
    found: Mutex<Option<UnreadableBlocks>>,
    permit: Mutex<Option<(UnreadableBlocks, Instant)>>,
}

impl PendingDiscard {
    pub(super) fn blocks(&self) -> Option<UnreadableBlocks> {
        self.found.lock().clone()
    }

    /// Allows the discard of `blocks`, unless a later retry has had another result. Returns whether
    /// it does.
    pub(super) fn permit(&self, blocks: &UnreadableBlocks) -> bool {
        let found = self.found.lock().take_if(|found| found == blocks);
        let permit = found.map(|found| (found, Instant::now() + PERMIT_TTL));
        let is_permitted = permit.is_some();
        *self.permit.lock() = permit;
        is_permitted
    }

    /// Returns the ranges of a run that may be discarded now. A permit is used only once.
    fn take_permit(&self, run: u64) -> Option<Vec<IndexRange>> {
        let (blocks, until) = self.permit.lock().take()?;
        (blocks.run == run && Instant::now() < until).then_some(blocks.ranges)
    }
}

/// Rewrites damaged runs, and tracks the retry time of unreadable ones by run ID.
#[derive(Default)]
pub(super) struct Salvager {
    retry_delay: Duration,
    retry_at: HashMap<u64, Instant>,
    /// Whether a run has also failed its first retry.
    is_lasting: bool,
}

impl Salvager {
    pub(super) fn new(retry_delay: Duration) -> Self {
        Self {
            retry_delay,
            ..Self::default()
        }
    }

    /// Returns whether a run is waiting for its first retry.
    pub(super) fn is_waiting(&self) -> bool {
        !self.is_lasting && self.retry_at.values().any(|until| *until > Instant::now())
    }

    /// Returns the time until the next retry.
    pub(super) fn time_until_due(&self) -> Duration {
        let next = self.retry_at.values().min();
        next.map_or(Duration::MAX, |at| {
            at.saturating_duration_since(Instant::now())
        })
    }

    /// Rewrites the damaged runs, oldest first. Returns whether a lasting fault has ended.
    pub(super) fn salvage(&mut self, checkpointer: &Checkpointer) -> bool {
        let shared = &checkpointer.shared;
        // Salvaging reads older runs and may find damage in them, so a run can need two attempts.
        for _ in 0..=2 * shared.tree().runs.len() {
            let tree = shared.tree();
            let oldest = tree.runs.iter().rposition(|run| run.is_damaged());
            let Some([run, older_runs @ ..]) = oldest.and_then(|index| tree.runs.get(index..))
            else {
                self.retry_at.clear();
                *shared.pending_discard.found.lock() = None;
                return std::mem::take(&mut self.is_lasting);
            };
            let id = run.meta().id.0;
            self.retry_at.retain(|waiting, _| *waiting == id);
            let permitted = shared.pending_discard.take_permit(id);
            let until = self.retry_at.get(&id);
            if permitted.is_none() && until.is_some_and(|until| *until > Instant::now()) {
                break;
            }
            let permitted = permitted.unwrap_or_default();
            match self.rewrite_run(checkpointer, run, older_runs, &permitted) {
                Ok(()) | Err(Error::Corrupt(_)) => {}
                Err(error) => {
                    checkpointer.handle_error("salvage a damaged index file", &error);
                    break;
                }
            }
        }
        false
    }

    /// Reads a run again, and rewrites it unless it has unreadable blocks outside `permitted`.
    fn rewrite_run(
        &mut self,
        checkpointer: &Checkpointer,
        run: &Run,
        older_runs: &[Arc<Run>],
        permitted: &[IndexRange],
    ) -> Result<(), Error> {
        let id = run.meta().id.0;
        let pending = &checkpointer.shared.pending_discard;
        let has_waited = self.retry_at.remove(&id).is_some();
        let started = Instant::now();
        let gaps = run.gaps()?;
        *pending.found.lock() = None;
        let may_discard = |first_key: &[u8], error: &Error| {
            let is_permitted = |range: &IndexRange| range.contains(&first_key.to_vec());
            *error != UNREADABLE || permitted.iter().any(is_permitted)
        };
        let is_discardable = |((start, _), error): &(IndexRange, Error)| matches!(start, Bound::Included(first_key) if may_discard(first_key, error));
        if gaps.is_empty() {
            let metas = std::slice::from_ref(run.meta());
            match replace_runs(checkpointer, metas, |writer| copy_run(run, writer)) {
                Ok(()) => {
                    tracing::warn!(index_file = id, "recovered an index block on retry");
                    return Ok(());
                }
                Err(Error::Corrupt(_) | Error::Full) => {}
                Err(error) => return Err(error),
            }
        } else if gaps.iter().all(is_discardable) {
            return rewrite_without_damage(checkpointer, run, older_runs, &may_discard);
        } else if has_waited {
            let ranges = join_adjacent(gaps.into_iter().map(|(range, _)| range));
            *pending.found.lock() = Some(UnreadableBlocks { run: id, ranges });
        }
        tracing::warn!(
            index_file = id,
            "failed to recover an index block; will retry"
        );
        self.is_lasting |= has_waited;
        let cost = started.elapsed().saturating_sub(Duration::from_secs(1));
        let delay = self.retry_delay.max(cost * RETRY_COST_FACTOR);
        self.retry_at.insert(id, Instant::now() + delay);
        Ok(())
    }
}

/// Joins each of the sorted `ranges` that starts where the previous one ends.
fn join_adjacent(ranges: impl Iterator<Item = IndexRange>) -> Vec<IndexRange> {
    let mut joined: Vec<IndexRange> = Vec::new();
    for (start, end) in ranges {
        let is_adjacent = |(_, last): &&mut IndexRange| matches!((last, &start), (Bound::Excluded(last), Bound::Included(start)) if last == start);
        match joined.last_mut().filter(is_adjacent) {
            Some((_, last)) => *last = end,
            None => joined.push((start, end)),
        }
    }
    joined
}

/// Discards every index block that has no intact copy, oldest run first.
pub(super) fn discard_damaged_blocks(checkpointer: &Checkpointer) -> Result<(), Error> {
    for run in checkpointer.shared.tree().runs.iter().rev() {
        if !run.damaged_ranges()?.is_empty() {
            let tree = checkpointer.shared.tree();
            let older_runs = tree.runs.rsplit(|other| Arc::ptr_eq(other, run)).next();
            let older_runs = older_runs.unwrap_or_default();
            rewrite_without_damage(checkpointer, run, older_runs, &|_, _| true)?;
        }
    }
    Ok(())
}

/// Rewrites a run without its damaged blocks. The drive loses their records, so it is marked as
/// rebuilding first.
fn rewrite_without_damage(
    checkpointer: &Checkpointer,
    run: &Run,
    older_runs: &[Arc<Run>],
    may_discard: &dyn Fn(&[u8], &Error) -> bool,
) -> Result<(), Error> {
    let shared = &checkpointer.shared;
    tracing::error!(
        index_file = run.meta().id.0,
        "index block is damaged; drive is excluded from the read quorum until it is rebuilt"
    );
    let mark_rebuilding = || {
        run_job(shared, |reply_tx| {
            Job::SetRebuildState(RebuildState::Rebuilding, reply_tx)
        })
    };
    mark_rebuilding()?;
    replace_runs(checkpointer, std::slice::from_ref(run.meta()), |writer| {
        let written = salvage(run, older_runs, writer, may_discard)?;
        // A rebuild may have completed meanwhile, having found the lost records in the block cache.
        // Require a new one.
        shared.health.count_loss();
        mark_rebuilding().map(|()| written)
    })?;
    shared.usage.invalidate();
    Ok(())
}
