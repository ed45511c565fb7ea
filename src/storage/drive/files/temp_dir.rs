//! A temporary directory for tests, removed on drop.

use std::path::{Path, PathBuf};

pub(crate) struct TempDir(PathBuf);

impl TempDir {
    pub(crate) fn new() -> Self {
        let suffix = super::fs_util::random_suffix().unwrap();
        let path = std::env::temp_dir().join(format!("sarsen-drive-{suffix}"));
        std::fs::create_dir(&path).unwrap();
        Self(path)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    /// Counts the files below `tmp/`.
    pub(crate) fn staged_file_count(&self) -> usize {
        let staged = |path: &&String| path.starts_with("tmp/") && self.0.join(path).is_file();
        self.listing().iter().filter(staged).count()
    }

    /// Returns the sorted relative paths of all descendants.
    pub(crate) fn listing(&self) -> Vec<String> {
        let mut paths = Vec::new();
        let mut pending = vec![self.0.clone()];
        while let Some(directory) = pending.pop() {
            for entry in std::fs::read_dir(directory).unwrap() {
                let path = entry.unwrap().path();
                paths.push(
                    path.strip_prefix(&self.0)
                        .unwrap()
                        .to_str()
                        .unwrap()
                        .to_owned(),
                );
                if path.is_dir() && !path.is_symlink() {
                    pending.push(path);
                }
            }
        }
        paths.sort_unstable();
        paths
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}
