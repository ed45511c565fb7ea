//! Data ids.

use parking_lot::Mutex;
use types::DataId;

use crate::error::{Cause, Error};

/// So many files in a row share their directories.
const NEIGHBOURS: usize = 64;

/// Random ids. The first byte and the last one choose where a file is kept and where it is staged. Each of these directories
/// is written once for all files that are synced together, so those two bytes stay the same for a while.
#[derive(Default)]
pub(crate) struct DataIds(Mutex<Neighbours>);

#[derive(Default)]
struct Neighbours {
    ends: (u8, u8),
    left: usize,
}

impl DataIds {
    /// For bytes that get no file.
    pub(crate) fn inline() -> Result<DataId, Error> {
        let mut bytes = [0; 16];
        getrandom::fill(&mut bytes).map_err(|_| Error::Unavailable(Cause::RandomSourceFailed))?;
        Ok(DataId::from_bytes(bytes))
    }

    /// For bytes that do.
    pub(crate) fn in_file(&self) -> Result<DataId, Error> {
        let mut bytes = Self::inline()?.to_bytes();
        let [first, .., last] = &mut bytes;
        let mut neighbours = self.0.lock();
        if neighbours.left == 0 {
            (neighbours.ends, neighbours.left) = ((*first, *last), NEIGHBOURS);
        }
        neighbours.left -= 1;
        (*first, *last) = neighbours.ends;
        Ok(DataId::from_bytes(bytes))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn files_in_a_row_share_a_directory_and_all_directories_are_used() {
        let ids = DataIds::default();
        let made: Vec<_> = (0..NEIGHBOURS * 8192)
            .map(|_| ids.in_file().unwrap().to_bytes())
            .collect();
        let ends = |ids: &[[u8; 16]]| BTreeSet::from_iter(ids.iter().map(|id| (id[0], id[15])));
        assert!(made.chunks(NEIGHBOURS).all(|run| ends(run).len() == 1));
        assert_eq!(BTreeSet::from_iter(made.iter().map(|id| id[0])).len(), 256);
        assert_eq!(BTreeSet::from_iter(&made).len(), made.len());
    }
}
