//! Generates data IDs.

use parking_lot::Mutex;
use types::DataId;

use crate::error::{Cause, Error};

/// How many consecutive shard files share their directories.
const IDS_PER_BATCH: usize = 64;

/// Generates random data IDs.
///
/// The first and last byte of an ID select the file's final and staging directories. A directory is
/// written once for all files that are synced together, so these two bytes stay constant for a
/// batch of IDs.
#[derive(Default)]
pub(crate) struct DataIdGenerator(Mutex<Batch>);

#[derive(Default)]
struct Batch {
    directory_bytes: (u8, u8),
    remaining: usize,
}

impl DataIdGenerator {
    /// Returns an ID for data that has no shard file.
    pub(crate) fn next_inline() -> Result<DataId, Error> {
        let mut bytes = [0; 16];
        getrandom::fill(&mut bytes).map_err(|_| Error::Unavailable(Cause::RandomSourceFailed))?;
        Ok(DataId::from_bytes(bytes))
    }

    /// Returns an ID for data that is stored in shard files.
    pub(crate) fn next_file(&self) -> Result<DataId, Error> {
        let mut bytes = Self::next_inline()?.to_bytes();
        let [first, .., last] = &mut bytes;
        let mut batch = self.0.lock();
        if batch.remaining == 0 {
            batch.directory_bytes = (*first, *last);
            batch.remaining = IDS_PER_BATCH;
        }
        batch.remaining -= 1;
        (*first, *last) = batch.directory_bytes;
        Ok(DataId::from_bytes(bytes))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn consecutive_ids_share_a_directory_and_all_directories_are_used() {
        let ids = DataIdGenerator::default();
        let generated: Vec<_> = (0..IDS_PER_BATCH * 8192)
            .map(|_| ids.next_file().unwrap().to_bytes())
            .collect();
        let directories =
            |ids: &[[u8; 16]]| BTreeSet::from_iter(ids.iter().map(|id| (id[0], id[15])));
        assert!(
            generated
                .chunks(IDS_PER_BATCH)
                .all(|run| directories(run).len() == 1)
        );
        assert_eq!(
            BTreeSet::from_iter(generated.iter().map(|id| id[0])).len(),
            256
        );
        assert_eq!(BTreeSet::from_iter(&generated).len(), generated.len());
    }
}
