//! The full sweep, which finds orphan candidates by comparing file names with the index.

use std::collections::BTreeSet;

use types::DataLocation;

use super::compactor::run_job;
use super::index_value::decode_value;
use super::keys;
use super::queue::Job;
use super::shared::EngineState;
use crate::api::Error;
use crate::files::ShardFileId;
use crate::index::ReadMode;

/// Memory for one file name in a B-tree whose nodes are half full, in bytes.
const BYTES_PER_NAME: usize = 48;
/// Index entries to read in one step.
const ENTRIES_PER_STEP: usize = 1 << 15;
/// The number of index entries that cost as much as reading one list of parts from the log.
const ENTRIES_PER_LOG_READ: usize = 1 << 10;
/// Candidates per committer job. They fit in a batch's headroom.
const CANDIDATES_PER_JOB: usize = 1024;

/// A sweep in progress. It lists as many directories as fit in memory, removes the names that one
/// pass over the index refers to, and continues with the next directories. It opens no shard file.
pub(super) struct Sweep {
    /// The sweep requests that preceded it.
    requests: u64,
    max_names: usize,
    fan_outs: std::ops::RangeInclusive<u8>,
    unreferenced: BTreeSet<ShardFileId>,
    /// Where the index pass continues. `None` while directories are listed.
    next_key: Option<Vec<u8>>,
}

impl Sweep {
    /// Starts a sweep that uses `memory` bytes, plus the names of one directory.
    pub(super) fn new(shared: &EngineState, memory: usize) -> Self {
        Self {
            requests: shared.shards.sweep_requests(),
            max_names: (memory / BYTES_PER_NAME).max(1),
            fan_outs: 0..=u8::MAX,
            unreferenced: BTreeSet::new(),
            next_key: None,
        }
    }

    /// Lists one directory or reads part of the index. Returns whether more work remains.
    pub(super) fn step(&mut self, shared: &EngineState) -> Result<bool, Error> {
        if let Some(start) = self.next_key.take() {
            self.next_key = self.remove_referenced(shared, &start)?;
            if self.next_key.is_none() {
                let candidates = Vec::from_iter(std::mem::take(&mut self.unreferenced));
                for files in candidates.chunks(CANDIDATES_PER_JOB) {
                    run_job(shared, |reply_tx| {
                        Job::AddOrphanCandidates(files.to_vec(), reply_tx)
                    })?;
                }
            }
        } else if self.unreferenced.len() < self.max_names
            && let Some(fan_out) = self.fan_outs.next()
        {
            self.unreferenced
                .extend(shared.shards.list_fan_out(fan_out)?);
        } else if self.unreferenced.is_empty() {
            shared.shards.finish_sweep(self.requests);
            return Ok(false);
        } else {
            self.next_key = Some(keys::RECORDS_START.to_vec());
        }
        Ok(true)
    }

    /// Removes the names that records from `start` on refer to, and returns where to continue.
    fn remove_referenced(
        &mut self,
        shared: &EngineState,
        start: &[u8],
    ) -> Result<Option<Vec<u8>>, Error> {
        let mut iter = shared.tree().iter_from(start)?;
        let mut cost = 0;
        while let Some((key, value)) = iter.next_entry()? {
            if cost >= ENTRIES_PER_STEP {
                return Ok(Some(key.to_vec()));
            }
            cost += 1;
            let Some(value) = value.and_then(|value| decode_value(key, value)) else {
                continue;
            };
            if value.header.location == DataLocation::Parts {
                cost += ENTRIES_PER_LOG_READ;
            }
            for data in shared.files_of(&value) {
                if self
                    .unreferenced
                    .range((data, 0)..=(data, u32::MAX))
                    .next()
                    .is_some()
                {
                    let generation = shared.generation(data, ReadMode::Point)?;
                    self.unreferenced.remove(&(data, generation));
                }
            }
        }
        Ok(None)
    }
}
