//! Helpers for the index tests.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{BlockCache, Run, RunId, RunKeys, RunMeta, RunWriter};
use crate::api::Error;

/// A temporary directory that is removed on drop.
pub(super) struct TestDir(PathBuf);

impl TestDir {
    pub(super) fn new(test: &str) -> Self {
        let path = std::env::temp_dir().join(format!("sarsen-index-{test}-{}", std::process::id()));
        let _ = std::fs::remove_dir_all(&path);
        std::fs::create_dir_all(&path).unwrap();
        Self(path)
    }

    pub(super) fn path(&self, run: RunId) -> PathBuf {
        self.0.join(format!("{}.run", run.0))
    }
}

impl Drop for TestDir {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

pub(super) fn test_run_keys() -> RunKeys {
    RunKeys::new(&crate::encryption::tests::keys(1, 2))
}

/// Writes a run of these entries.
pub(super) fn write_run<'e>(
    path: &Path,
    id: RunId,
    entries: impl Iterator<Item = (&'e [u8], Option<&'e [u8]>)>,
) -> RunMeta {
    let mut writer = RunWriter::create(path, id, &test_run_keys(), 1000).unwrap();
    for (key, value) in entries {
        writer.add(key, value).unwrap();
    }
    writer.finish().unwrap()
}

pub(super) fn open_run(path: &Path, meta: &RunMeta) -> Result<Arc<Run>, Error> {
    Run::open(
        path,
        meta,
        &test_run_keys(),
        Arc::new(BlockCache::new(1 << 20)),
    )
    .map(Arc::new)
}
