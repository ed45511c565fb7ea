//! Run summaries, which let a heal scan skip the runs that hold only old records.
//!
//! A run's summary is the lowest heal watermark per slot that covers its records, and a few keys
//! of records with shard files. Summaries are a cache in the metadata KV: a run without one is
//! read, and the compactor computes it again.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use types::{DataLocation, SequenceNumber, Slot};

use super::bytes::{FieldReader, len32};
use super::compactor::run_job;
use super::index_value::decode_value;
use super::keys;
use super::manifest::Manifest;
use super::queue::Job;
use super::shared::EngineState;
use super::tree::Tree;
use crate::api::{Error, MetaWrite};
use crate::heal_watermarks::HealWatermarks;
use crate::index::{MergeIter, ReadMode, Run, RunMeta, filter_key};

/// The prefix of the metadata KV keys. The run ID follows in 16 hexadecimal digits.
const KEY_PREFIX: &str = "drive/run/";
/// Newer runs with fewer entries are cheap to read and get no summary. Storing a summary creates
/// such a run.
pub(super) const MIN_ENTRIES: u64 = 10_000;
/// Summarizing checks for shutdown after this many entries.
const ENTRIES_PER_CHECK: u64 = 1 << 14;
/// The maximum number of keys in a summary.
const MAX_FILE_KEYS: usize = 8;

/// The summaries of a drive's runs, by run ID. `None` if the run must always be read.
#[derive(Default)]
pub(super) struct RunSummaries(Mutex<HashMap<u64, Option<Arc<Summary>>>>);

#[derive(Default)]
struct Summary {
    marks: HealWatermarks,
    /// Index keys that are evenly spaced among the records with shard files.
    file_keys: Vec<Vec<u8>>,
}

impl EngineState {
    /// Deletes the stored summaries if a segment of the manifest is damaged or missing, because
    /// only reading the index shows which records it held. Must be called before the drive's
    /// threads start.
    ///
    /// The deletions need no log entry. The manifest lists the segment until the flush of this
    /// memtable, which makes them durable in the same step.
    pub(super) fn discard_summaries_if_log_lost(&self, manifest: &Manifest) {
        let mut listed = manifest.segments.iter();
        if listed.all(|segment| self.segments.is_healthy(segment.id)) {
            return;
        }
        let tree = self.tree();
        for run in &tree.runs {
            let key = keys::meta_key(&summary_key(run.meta()));
            if !matches!(tree.get(&self.run_keys, &key, ReadMode::Point), Ok(None)) {
                tree.active.write().insert(&key, None);
            }
        }
    }

    /// Returns the keys of a few records with shard files from each run, oldest run first. Omits
    /// large runs without a summary.
    pub(super) fn file_keys(&self, tree: &Tree) -> Result<Vec<Vec<u8>>, Error> {
        let mut file_keys = Vec::new();
        for run in tree.runs.iter().rev() {
            if let Some(summary) = self.summary(run.meta()).flatten() {
                file_keys.extend_from_slice(&summary.file_keys);
            } else if run.meta().entries < MIN_ENTRIES {
                let summary = self.compute_summary(run)?;
                file_keys.extend(summary.unwrap_or_default().file_keys);
            }
        }
        Ok(file_keys)
    }

    /// Returns the index without the oldest runs that have no record above `marks`.
    ///
    /// Newer runs always stay, because their deletions hide entries of the runs that are read.
    pub(super) fn tree_above(&self, marks: &HealWatermarks) -> Tree {
        let is_covered = |run: &Arc<Run>| {
            self.summary(run.meta()).flatten().is_some_and(|summary| {
                let mut newest = summary.marks.iter();
                newest.all(|(slot, newest)| marks.get(slot).is_none_or(|mark| newest <= mark))
            })
        };
        let mut tree = Tree::clone(&self.tree());
        while tree.runs.pop_if(|run| is_covered(run)).is_some() {}
        tree
    }

    /// Computes and stores the missing summaries, and removes those of obsolete runs. Blocks.
    pub(super) fn summarize_runs(&self) {
        if let Err(error) = self.try_summarize_runs() {
            tracing::debug!(%error, "failed to summarize index files");
        }
    }

    fn try_summarize_runs(&self) -> Result<(), Error> {
        let runs = self.tree().runs.clone();
        let is_live = |id: &u64| runs.iter().any(|run| run.meta().id.0 == *id);
        self.summaries.0.lock().retain(|id, _| is_live(id));
        let stored = self.read_meta(KEY_PREFIX.as_bytes())?.into_iter();
        let obsolete = stored
            .filter(|(key, _)| runs.iter().all(|run| summary_key(run.meta()) != key))
            .map(|(key, _)| MetaWrite { key, value: None });
        self.write_summaries(obsolete.collect())?;
        let is_small = |run: &&Arc<Run>| run.meta().entries < MIN_ENTRIES;
        for run in runs.iter().skip_while(is_small) {
            let meta = run.meta();
            if self.summary(meta).is_some() {
                continue;
            }
            // A damaged run is not read again here. Its replacement gets a summary.
            let summary = self.compute_summary(run).unwrap_or_else(|error| {
                self.track_error(error);
                None
            });
            let write = summary.as_ref().map(|summary| MetaWrite {
                key: summary_key(meta),
                value: Some(encode(meta, summary)),
            });
            let by_run = (meta.id.0, summary.map(Arc::new));
            self.summaries.0.lock().extend([by_run]);
            // The remaining space of a full drive is reserved for essential data.
            self.write_summaries(
                write
                    .filter(|_| !self.health.is_full())
                    .into_iter()
                    .collect(),
            )?;
        }
        Ok(())
    }

    fn write_summaries(&self, writes: Vec<MetaWrite>) -> Result<(), Error> {
        if writes.is_empty() {
            Ok(())
        } else {
            run_job(self, |reply_tx| Job::Meta(writes, reply_tx))
        }
    }

    /// Returns a run's entry in the cache, after loading it from the metadata KV if necessary.
    fn summary(&self, meta: &RunMeta) -> Option<Option<Arc<Summary>>> {
        if let Some(cached) = self.summaries.0.lock().get(&meta.id.0) {
            return Some(cached.clone());
        }
        let key = keys::meta_key(&summary_key(meta));
        let value = self.tree().get(&self.run_keys, &key, ReadMode::Point);
        let summary = Some(Arc::new(decode(meta, keys::parse_meta(&value.ok()??)?)?));
        let mut cache = self.summaries.0.lock();
        cache.insert(meta.id.0, summary.clone());
        Some(summary)
    }

    /// Reads a run. Returns `None` if it has an incomplete record, which no watermark covers.
    fn compute_summary(&self, run: &Arc<Run>) -> Result<Option<Summary>, Error> {
        let mut iter = MergeIter::new([], [run], &keys::RECORDS_START, ReadMode::Scan)?;
        let mut summary = Summary::default();
        let mut visited = 0_u64;
        let mut with_files = 0_u64;
        let mut stride = 1;
        while let Some((key, value)) = iter.next()? {
            if visited.is_multiple_of(ENTRIES_PER_CHECK)
                && self.tasks.with_state(|tasks| tasks.stop)
            {
                return Err(Error::Offline("the drive is closing".into()));
            }
            visited += 1;
            let value = decode_value(key, value).ok_or(Error::Corrupt("malformed index entry"))?;
            if self.is_incomplete(filter_key(key), &value)? {
                return Ok(None);
            }
            summary.marks.cover(value.slot, key, &value.header);
            if let DataLocation::File | DataLocation::Parts = value.header.location {
                if with_files.is_multiple_of(stride) {
                    summary.file_keys.push(key.to_vec());
                }
                if summary.file_keys.len() > MAX_FILE_KEYS {
                    summary.file_keys = summary.file_keys.into_iter().step_by(2).collect();
                    stride *= 2;
                }
                with_files += 1;
            }
        }
        Ok(Some(summary))
    }
}

fn summary_key(meta: &RunMeta) -> Bytes {
    format!("{KEY_PREFIX}{:016x}", meta.id.0).into()
}

/// Encodes a summary after its run's manifest entry. The ID alone does not identify the run,
/// because a drive that lost its newest manifest uses IDs again.
fn encode(meta: &RunMeta, summary: &Summary) -> Bytes {
    let mut bytes = Vec::new();
    meta.encode(&mut bytes);
    bytes.extend_from_slice(&len32(summary.file_keys.len()).to_le_bytes());
    for key in &summary.file_keys {
        bytes.extend_from_slice(&len32(key.len()).to_le_bytes());
        bytes.extend_from_slice(key);
    }
    for (slot, mark) in summary.marks.iter() {
        bytes.extend_from_slice(&slot.to_stored().to_le_bytes());
        bytes.extend_from_slice(&mark.to_bytes());
    }
    bytes.into()
}

/// Returns `None` if the summary is malformed or belongs to another run.
fn decode(meta: &RunMeta, bytes: &[u8]) -> Option<Summary> {
    let (_, rest) = RunMeta::decode(bytes).filter(|(stored, _)| stored == meta)?;
    let mut fields = FieldReader(rest);
    let mut file_keys = Vec::new();
    for _ in 0..fields.u32()? {
        let len = fields.len()?;
        file_keys.push(fields.bytes(len)?.to_vec());
    }
    let decode_mark = |bytes| {
        let mut fields = FieldReader(bytes);
        let slot = Slot::from_stored(fields.u16()?);
        Some((slot, SequenceNumber::from_bytes(fields.array()?)))
    };
    let marks = fields.0.chunks(2 + 16).map(decode_mark);
    let marks = marks.collect::<Option<_>>()?;
    Some(Summary { marks, file_keys })
}
