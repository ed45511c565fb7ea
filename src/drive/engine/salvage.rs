//! What becomes of a run of the index in which a block does not read well.
//!
//! To give the block up costs the drive its rows and its vote, and where no other drive has them, the store. So it is the last
//! thing that is tried: a disk may fail to read for a while and have lost nothing. Until then reads that meet the block fail.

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

/// How long a disk has to read a block after all.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// Runs that the disk could not read, by their numbers, and until when they are left alone.
#[derive(Default)]
pub(super) struct Salvager {
    retry_at: HashMap<u64, Instant>,
}

impl Salvager {
    /// Whether a run is left alone for now.
    pub(super) fn is_waiting(&self) -> bool {
        self.retry_at.values().any(|until| *until > Instant::now())
    }

    /// Whether patience with a run has ended.
    pub(super) fn is_due(&self) -> bool {
        self.retry_at.values().any(|until| *until <= Instant::now())
    }

    /// Writes damaged runs again, the oldest first.
    pub(super) fn salvage(&mut self, checkpointer: &Checkpointer) {
        // What lies below a damaged block is read, and may turn out damaged then.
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
                Err(error) => return checkpointer.handle_error("salvaging a damaged run", &error),
            }
        }
    }

    fn rewrite_run(
        &mut self,
        checkpointer: &Checkpointer,
        run: &Run,
        older_runs: &[Arc<Run>],
    ) -> Result<(), Error> {
        let (id, metas) = (run.meta().id.0, std::slice::from_ref(run.meta()));
        let has_waited = self.retry_at.remove(&id).is_some();
        match replace_runs(checkpointer, metas, |writer| copy_run(run, writer)) {
            Ok(()) => {
                tracing::warn!(run = id, "a block of the index was read at another try");
                Ok(())
            }
            Err(error) if !has_waited && (error == UNREADABLE || error == Error::Full) => {
                tracing::warn!(run = id, "a block of the index cannot be read for now");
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

/// Writes a run that lies above these again, without its damaged blocks. What they held is lost to this drive: it does not
/// vote until it is rebuilt.
fn rewrite_without_damage(
    checkpointer: &Checkpointer,
    run: &Run,
    older_runs: &[Arc<Run>],
) -> Result<(), Error> {
    let shared = &checkpointer.shared;
    tracing::error!(
        run = run.meta().id.0,
        "a block of the index is damaged: the drive does not vote until it is rebuilt"
    );
    let mark_rebuilding = || {
        run_job(shared, |reply_tx| {
            Job::SetRebuildState(RebuildState::Rebuilding, reply_tx)
        })
    };
    mark_rebuilding()?;
    replace_runs(checkpointer, std::slice::from_ref(run.meta()), |writer| {
        let written = salvage(run, older_runs, writer)?;
        // That may have taken as long as a rebuild, which found the rows in the cache.
        shared.health.set_lost_records(true);
        mark_rebuilding().map(|()| written)
    })
}
