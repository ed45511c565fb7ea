//! Persists the IDs of incomplete multipart uploads so that they can be resumed.

use std::fs::{self, File, OpenOptions};
use std::io::{Read, Seek, Write};
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};

/// A file that stores one upload ID. Its lock keeps other processes from resuming the same upload.
pub(crate) struct ResumeFile {
    path: PathBuf,
    file: File,
}

impl ResumeFile {
    /// Opens and locks the file for the upload described by `identity`.
    ///
    /// Returns `None` if another process holds the lock or the file cannot be created. The upload
    /// still works in that case, but cannot be resumed.
    pub(crate) fn open(directory: &Path, identity: &[&str]) -> Option<Self> {
        let name = hex::encode(Sha256::digest(identity.join("\0")));
        let directory = directory.join("uploads");
        fs::create_dir_all(&directory).ok()?;
        let path = directory.join(name);
        let mut options = OpenOptions::new();
        let file = options
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(&path)
            .ok()?;
        file.try_lock().ok()?;
        Some(Self { path, file })
    }

    /// Returns the saved upload ID, if any.
    pub(crate) fn upload_id(&mut self) -> Option<String> {
        let mut id = String::new();
        self.file.rewind().ok()?;
        self.file.read_to_string(&mut id).ok()?;
        Some(id).filter(|id| !id.is_empty())
    }

    pub(crate) fn save(&mut self, id: &str) {
        // Errors are ignored: without a saved ID, the next attempt starts from the beginning.
        let _ = self.file.set_len(0);
        let _ = self.file.rewind();
        let _ = self.file.write_all(id.as_bytes());
    }

    /// Deletes the file once the upload has completed.
    pub(crate) fn remove(self) {
        let _ = fs::remove_file(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resume_file_is_exclusive_and_persists_until_removed() {
        let dir = tempfile::tempdir().unwrap();
        let open = |identity: &str| ResumeFile::open(dir.path(), &["http://h", identity]);
        let mut first = open("a").unwrap();
        assert_eq!(first.upload_id(), None);
        first.save("a longer id");
        first.save("id");
        assert!(open("a").is_none(), "the file must be locked");
        assert_eq!(open("b").unwrap().upload_id(), None);
        drop(first);
        let mut reopened = open("a").unwrap();
        assert_eq!(reopened.upload_id().as_deref(), Some("id"));
        reopened.remove();
        assert_eq!(open("a").unwrap().upload_id(), None);
    }
}
