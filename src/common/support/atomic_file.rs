//! Atomic replacement of files outside the drives. All functions perform blocking I/O.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use tempfile::{Builder, NamedTempFile};

/// How many bytes of the destination's name start the temporary name, which must fit the file
/// system's limit too.
const TEMP_PREFIX_LEN_MAX: usize = 64;

/// A file that appears at its path only when it is committed. Dropping it discards the contents.
pub struct AtomicFile {
    temporary: NamedTempFile,
    path: PathBuf,
}

impl AtomicFile {
    /// The end of the name of an uncommitted file. A crash can leave such a file behind.
    pub const TEMP_SUFFIX: &str = ".part";

    /// Creates a temporary file next to `path`. It has `mode`, less the umask, from the start.
    pub fn create(path: &Path, mode: u32) -> io::Result<Self> {
        // Otherwise a name that is too long would fail only after all data has been written.
        if let Err(error) = path.symlink_metadata()
            && error.kind() == io::ErrorKind::InvalidFilename
        {
            return Err(error);
        }
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let prefix = format!(
            "{}.",
            &name[..name.floor_char_boundary(TEMP_PREFIX_LEN_MAX)]
        );
        let mut options = File::options();
        options.write(true).create_new(true).mode(mode);
        // Unlike `tempfile_in`, this keeps the random name out of error messages.
        let temporary = Builder::new()
            .prefix(&prefix)
            .suffix(Self::TEMP_SUFFIX)
            .make_in(parent(path), |path| options.open(path))?;
        Ok(Self {
            temporary,
            path: path.to_owned(),
        })
    }

    /// Returns the temporary file, which is open for writing.
    pub fn as_file(&self) -> &File {
        self.temporary.as_file()
    }

    /// Durably replaces the destination, if `check` accepts the closed temporary file.
    pub fn commit_if(self, check: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
        self.as_file().sync_all()?;
        let temporary = self.temporary.into_temp_path();
        check(&temporary)?;
        temporary.persist(&self.path)?;
        sync_parent(&self.path)
    }

    /// Durably creates the destination.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::AlreadyExists`] if it exists, even if another process has just created it.
    pub fn commit_new(self) -> io::Result<()> {
        self.as_file().sync_all()?;
        self.temporary.persist_noclobber(&self.path)?;
        sync_parent(&self.path)
    }

    /// Replaces the destination without syncing the file or its directory.
    pub fn commit_unsynced(self) -> io::Result<()> {
        self.temporary.persist(&self.path)?;
        Ok(())
    }
}

/// Replaces a file atomically and durably. The new file has `mode`, less the umask.
///
/// # Errors
///
/// Fails if the directory is missing, or on an I/O error. The file is then either old or new.
pub fn write_atomic(path: &Path, contents: &[u8], mode: u32) -> io::Result<()> {
    let file = AtomicFile::create(path, mode)?;
    file.as_file().write_all(contents)?;
    file.commit_if(|_| Ok(()))
}

/// Syncs the directory that contains `path`, which makes its creation or removal durable.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(parent(path))?.sync_all()
}

fn parent(path: &Path) -> &Path {
    let parent = path.parent().filter(|parent| *parent != Path::new(""));
    parent.unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn replacement_has_its_own_mode() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        write_atomic(&path, b"public", 0o644).unwrap();
        write_atomic(&path, b"key", 0o600).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"key");
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
    }

    #[test]
    fn failed_commit_leaves_only_the_old_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        fs::write(&path, b"old").unwrap();
        let create = || AtomicFile::create(&path, 0o600).unwrap();
        assert_eq!(create().as_file().metadata().unwrap().mode() & 0o777, 0o600);
        let error = create().commit_new().unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
        assert!(
            create()
                .commit_if(|_| Err(io::Error::other("rejected")))
                .is_err()
        );
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 1);
    }
}
