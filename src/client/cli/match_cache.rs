//! Records which files and objects have equal content, where their ETags do not show it.
//!
//! A record is the hash of two [`ContentId`]s, so it stops matching when either side changes. The
//! file is a sequence of records. Losing it only causes the data to be compared again.

use std::fs;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use crate::error::Error;
use crate::location::Location;
use crate::session::{Resource, Session};
use crate::source_file::change_times;

pub(crate) type Record = [u8; 16];

/// A value that changes whenever the content of a file or object does.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ContentId(String);

impl ContentId {
    pub(crate) fn of(resource: &Resource) -> Option<Self> {
        match resource {
            Resource::File(path, _) => Self::of_file(path),
            Resource::Object(object) => Self::of_etag(&object.entry.etag),
            Resource::Folder => None,
        }
    }

    pub(crate) fn of_etag(etag: &str) -> Option<Self> {
        (!etag.is_empty()).then(|| Self(etag.to_owned()))
    }

    pub(crate) fn of_file(path: &Path) -> Option<Self> {
        let file = fs::metadata(path).ok()?;
        let times = change_times(&file);
        let path = std::path::absolute(path).ok()?;
        Some(Self(format!("{} {} {times:?}", path.display(), file.len())))
    }
}

/// The known matches between two folders.
pub(crate) struct MatchCache {
    path: PathBuf,
    records: Mutex<Records>,
}

struct Records {
    /// The records of the previous pass, sorted.
    saved: Vec<Record>,
    /// The records that this pass has used or added.
    current: Vec<Record>,
}

impl MatchCache {
    /// Loads the matches between two folders, in either order.
    pub(crate) fn open(
        session: &Session,
        first: &Location,
        second: &Location,
    ) -> Result<Self, Error> {
        let url = |folder: &Location| session.url(&folder.as_folder());
        let name = hex::encode(hash_pair(&url(first)?, &url(second)?));
        Ok(Self::load(
            session.config.directory().join("matches").join(name),
        ))
    }

    fn load(path: PathBuf) -> Self {
        let saved = fs::read(&path).unwrap_or_default().as_chunks().0.to_vec();
        let current = Vec::new();
        let records = Mutex::new(Records { saved, current });
        Self { path, records }
    }

    /// Returns whether the contents are known to be equal, and if so keeps their record.
    pub(crate) fn confirm(&self, first: &ContentId, second: &ContentId) -> bool {
        let record = hash_pair(&first.0, &second.0);
        let mut records = self.records.lock();
        let is_saved = records.saved.binary_search(&record).is_ok();
        records.current.extend(is_saved.then_some(record));
        is_saved || first == second
    }

    pub(crate) fn insert(&self, first: &ContentId, second: &ContentId) {
        self.records
            .lock()
            .current
            .push(hash_pair(&first.0, &second.0));
    }

    /// Ends a pass. If it has visited every entry, the unused records are dropped.
    pub(crate) fn save(&self, is_complete: bool) {
        let mut records = self.records.lock();
        let mut kept = std::mem::take(&mut records.current);
        if !is_complete {
            kept.extend(&records.saved);
        }
        kept.sort_unstable();
        kept.dedup();
        if kept != records.saved {
            // The directory may be read-only. A torn file yields no false match.
            let _ = self.path.parent().map(fs::create_dir_all);
            let _ = fs::write(&self.path, kept.as_flattened());
            records.saved = kept;
        }
    }
}

fn hash_pair(first: &str, second: &str) -> Record {
    hash(&format!("{}\0{}", first.min(second), first.max(second)))
}

pub(crate) fn hash(text: &str) -> Record {
    let hash = Sha256::digest(text);
    std::array::from_fn(|index| hash[index])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn match_is_kept_until_a_complete_pass_does_not_use_it() {
        let dir = tempfile::tempdir().unwrap();
        let load = || MatchCache::load(dir.path().join("matches/x"));
        let [a, b, c] = ["a", "b", "c"].map(|etag| ContentId::of_etag(etag).unwrap());
        let cache = load();
        cache.insert(&a, &b);
        cache.save(true);
        cache.save(false);
        assert!(cache.confirm(&b, &a) && !cache.confirm(&a, &c));
        cache.save(true);
        assert!(load().confirm(&a, &b));
        cache.save(true);
        assert!(!load().confirm(&a, &b));
    }
}
