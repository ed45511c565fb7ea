//! Recovery of index runs with damaged blocks.
//!
//! Discarding a block loses its records and forces a rebuild. If no other drive has them, they are
//! lost permanently. Read errors can be transient, so discarding is the last resort. Until then,
//! reads of the block fail.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::checkpoint::Checkpointer;
use super::compactor::{replace_runs, run_job};
use super::entry::RebuildState;
use super::queue::Job;
use crate::api::Error;
use crate::index::{Run, copy_run, salvage};
use crate::os_error::UNREADABLE;

/// How long to wait before the last attempt to read an unreadable block.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// Rewrites damaged runs, and tracks the retry time of unreadable ones by run ID.
#[derive(Default)]
pub(super) struct Salvager {
    retry_at: HashMap<u64, Instant>,
}

impl Salvager {
    /// Returns whether a run is waiting for its retry.
    pub(super) fn is_waiting(&self) -> bool {
        self.retry_at.values().any(|until| *until > Instant::now())
    }

    /// Returns whether a retry is due.
    pub(super) fn is_due(&self) -> bool {
        self.retry_at.values().any(|until| *until <= Instant::now())
    }

    /// Rewrites the damaged runs, oldest first.
    pub(super) fn salvage(&mut self, checkpointer: &Checkpointer) {
        // Salvaging reads older runs and may find damage in them, so a run can need two attempts.
        for _ in 0..2 * checkpointer.shared.tree().runs.len() {
            let tree = checkpointer.shared.tree();
            let oldest = tree.runs.iter().rposition(|run| run.is_damaged());
            let Some([run, older_runs @ ..]) = oldest.and_then(|index| tree.runs.get(index..))
            else {
                return self.retry_at.clear();
            };
            let until = self.retry_at.get(&run.meta().id.0);
            if until.is_some_and(|until| *until > Instant::now()) {
                return;
            }
            match self.rewrite_run(checkpointer, run, older_runs) {
                Ok(()) | Err(Error::Corrupt(_)) => {}
                Err(error) => {
                    return checkpointer.handle_error("salvage a damaged index file", &error);
                }
            }
        }
    }

    fn rewrite_run(
        &mut self,
        checkpointer: &Checkpointer,
        run: &Run,
        older_runs: &[Arc<Run>],
    ) -> Result<(), Error> {
        let id = run.meta().id.0;
        let metas = std::slice::from_ref(run.meta());
        let has_waited = self.retry_at.remove(&id).is_some();
        match replace_runs(checkpointer, metas, |writer| copy_run(run, writer)) {
            Ok(()) => {
                tracing::warn!(index_file = id, "recovered an index block on retry");
                Ok(())
            }
            Err(error) if !has_waited && (error == UNREADABLE || error == Error::Full) => {
                tracing::warn!(
                    index_file = id,
                    "failed to recover an index block; will retry"
                );
                self.retry_at.insert(id, Instant::now() + RETRY_DELAY);
                Ok(())
            }
            Err(Error::Corrupt(_) | Error::Full) => {
                rewrite_without_damage(checkpointer, run, older_runs)
            }
            Err(error) => Err(error),
        }
    }
}

/// Discards every index block that has no intact copy, oldest run first.
pub(super) fn discard_damaged_blocks(checkpointer: &Checkpointer) -> Result<(), Error> {
    for run in checkpointer.shared.tree().runs.iter().rev() {
        if !run.damaged_ranges()?.is_empty() {
            let tree = checkpointer.shared.tree();
            let older_runs = tree.runs.rsplit(|other| Arc::ptr_eq(other, run)).next();
            rewrite_without_damage(checkpointer, run, older_runs.unwrap_or_default())?;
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
        let written = salvage(run, older_runs, writer)?;
        // A rebuild may have completed meanwhile, having found the lost records in the block cache.
        // Require a new one.
        shared.health.set_lost_records(true);
        mark_rebuilding().map(|()| written)
    })?;
    shared.usage.invalidate();
    Ok(())
}
