//! Chooses the names of an archive's entries, so that all of them can be extracted.

use std::collections::{BTreeSet, HashSet};

use crate::objects::safe_file_name;

/// The longest file name that common file systems accept, in bytes.
const FILE_NAME_LEN_MAX: usize = 255;
/// What remains of a longer name, in bytes. It leaves room for a suffix.
const SHORTENED_LEN: usize = 240;

/// The names in an archive. Different keys can have the same safe name, and a key can have the name
/// of a folder.
#[derive(Default)]
pub(super) struct EntryNames {
    files: HashSet<String>,
    /// The folders that directly contain an entry, each with a final slash.
    folders: BTreeSet<String>,
}

impl EntryNames {
    /// Keeps files from taking the names of the folders in `path`. Call it for all paths before the
    /// first [`Self::allocate`]. Returns the length of the text that this has stored.
    pub(super) fn reserve_folders(&mut self, path: &str) -> usize {
        let Some((parent, _)) = path.rsplit_once('/') else {
            return 0;
        };
        let folder = folder_name(parent);
        let len = folder.len();
        if self.folders.insert(folder) { len } else { 0 }
    }

    /// Returns an unused file name that stays within the extraction directory.
    pub(super) fn allocate(&mut self, path: &str) -> String {
        let mut name = safe_path(path);
        while self.is_folder(&name) || !self.files.insert(name.clone()) {
            name = format!("{name}~{}", self.files.len());
        }
        name
    }

    fn is_folder(&self, name: &str) -> bool {
        let prefix = format!("{name}/");
        let next = self.folders.range(prefix.clone()..).next();
        next.is_some_and(|folder| folder.starts_with(&prefix))
    }
}

/// Returns the entry name of a folder whose `path` has no final slash.
pub(super) fn folder_name(path: &str) -> String {
    safe_path(path) + "/"
}

fn safe_path(path: &str) -> String {
    let segments = path.split('/').map(|segment| {
        let is_too_long = segment.len() > FILE_NAME_LEN_MAX;
        let len_max = if is_too_long {
            SHORTENED_LEN
        } else {
            segment.len()
        };
        safe_file_name(&segment[..segment.floor_char_boundary(len_max)])
    });
    segments.collect::<Vec<_>>().join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allocate_all(paths: &[&str]) -> Vec<String> {
        let mut names = EntryNames::default();
        for path in paths {
            names.reserve_folders(path);
        }
        paths.iter().map(|path| names.allocate(path)).collect()
    }

    #[test]
    fn file_yields_its_name_to_a_folder_at_any_depth() {
        assert_eq!(
            allocate_all(&["a", "a.txt", "a/b/c", "a~0/d", "x:y", "x_y/z"]),
            ["a~0~0", "a.txt", "a/b/c", "a~0/d", "x_y~4", "x_y/z"]
        );
    }

    #[test]
    fn long_names_are_shortened_and_stay_distinct() {
        let (fits, long) = ("n".repeat(255), "é".repeat(200));
        let names = allocate_all(&[&fits, &format!("{long}1"), &format!("{long}2")]);
        let short = "é".repeat(120);
        assert_eq!(names, [fits, short.clone(), short + "~2"]);
    }
}
