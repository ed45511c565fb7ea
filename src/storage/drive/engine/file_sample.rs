//! Reports the drive's heal watermarks, unless a sample shows that shard files are missing.
//!
//! A heal scan does not visit the records below the watermarks, so it would not notice that `rm`,
//! `fsck` or an incomplete copy removed their files.

use std::time::{Duration, Instant};

use types::{DataId, DataLocation};

use super::entry::RebuildState;
use super::index_value::{IndexValue, decode_value};
use super::keys;
use super::shared::{EngineState, ReadExtent};
use crate::api::Error;
use crate::heal_watermarks::HealWatermarks;
use crate::index::{ReadMode, filter_key};

/// The number of evenly spaced positions in the largest run at which files are checked.
const POSITIONS: usize = 16;
/// Files to check at each position.
const FILES_PER_POSITION: usize = 2;
/// Files to check at the start of the index, which are all files of a small drive.
const FILES_AT_START: usize = 127;
/// Files whose header is verified, which reveals the files of another drive. Each costs a seek,
/// whereas one read returns the inodes of many files.
const VERIFIED_FILES: usize = 2;
/// Index entries to search for files at each position.
const ENTRIES_PER_POSITION: usize = 1024;
/// A slow disk ends the sample after this long, well before the request times out.
const TIME_LIMIT: Duration = Duration::from_secs(1);

impl EngineState {
    /// Returns the heal watermarks, or none if the drive may lack something that they cover.
    pub(super) fn heal_watermarks(&self) -> Result<HealWatermarks, Error> {
        let marks = self.watermarks.read().heal_watermarks();
        let is_intact = self.health.rebuild_state() == RebuildState::InSync
            && self
                .has_sampled_files(&marks)
                .map_err(|error| self.track_error(error))?;
        Ok(if is_intact {
            marks
        } else {
            HealWatermarks::default()
        })
    }

    /// Returns whether a sample of the records that `marks` cover have their files. Returns
    /// `false` if the time runs out before the first file is found.
    fn has_sampled_files(&self, marks: &HealWatermarks) -> Result<bool, Error> {
        let tree = self.tree();
        let started = Instant::now();
        let largest = tree.runs.iter().max_by_key(|run| run.meta().entries);
        let spread = largest.iter().flat_map(|run| run.spread_keys(POSITIONS));
        let spread = spread.filter(|key| *key > keys::RECORDS_START.as_slice());
        let first = (keys::RECORDS_START.as_slice(), FILES_AT_START);
        let spread = spread.map(|key| (key, FILES_PER_POSITION));
        // The other positions may be far from any file if most objects are inline.
        let file_keys = self.file_keys(&tree)?;
        let at_files = file_keys.iter().map(|key| (key.as_slice(), 1));
        let mut checked = 0;
        for (start, mut files) in at_files.chain(spread).chain([first]) {
            let mut iter = tree.iter_from(start)?;
            for _ in 0..ENTRIES_PER_POSITION {
                if started.elapsed() > TIME_LIMIT {
                    return Ok(checked > 0);
                }
                let Some((key, value)) = iter.next_entry()?.filter(|_| files > 0) else {
                    break;
                };
                let is_covered = |value: &IndexValue| {
                    marks.get(value.slot).is_some()
                        && !marks.is_above(value.slot, key, &value.header)
                };
                let value = value.and_then(|value| decode_value(key, value));
                let Some(value) = value.filter(is_covered) else {
                    continue;
                };
                for data in self.files_of(&value).into_iter().take(files) {
                    files -= 1;
                    checked += 1;
                    let has_file = self.has_file(data, checked <= VERIFIED_FILES);
                    // The record may have been removed since the iterator read it.
                    if !has_file && self.is_location_current(filter_key(key), &value)? {
                        // A full scan alone may sample other files and find them all.
                        self.file_loss_reported
                            .call_once(|| self.root.set_lost_files());
                        return Ok(false);
                    }
                }
            }
        }
        Ok(true)
    }

    /// Returns the files of a record, or none if its list of parts is unreadable.
    pub(super) fn files_of(&self, value: &IndexValue) -> Vec<DataId> {
        match value.header.location {
            DataLocation::None | DataLocation::Inline => Vec::new(),
            DataLocation::File => vec![value.header.data_id],
            DataLocation::Parts => {
                let record = self.read_log(value.location, ReadExtent::RecordOnly);
                let record = record.and_then(|record| record.decrypt(&self.log_keys, value));
                record.map_or_else(|_| Vec::new(), |record| record.file_ids().collect())
            }
        }
    }

    fn has_file(&self, data: DataId, verify_header: bool) -> bool {
        match self.generation(data, ReadMode::Point) {
            Ok(generation) if verify_header => self.shards.len(data, generation).is_ok(),
            Ok(generation) => self.shards.exists(data, generation),
            Err(_) => false,
        }
    }
}
