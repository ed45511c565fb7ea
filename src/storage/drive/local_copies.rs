//! Reads, chooses and writes the copies of a value that a node keeps outside Raft.
//!
//! Each kind of value supplies its encoding, its order, and the number of copies that a write needs
//! (`docs/internals/cluster-state.md`).
//!
//! # Invariants
//!
//! - A copy that is unreadable, damaged or too new is never reported as missing.
//! - A write is atomic, and durable when it returns.

use std::path::{Path, PathBuf};
use std::{fs, io};

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use support::{sync_parent, write_atomic};

use crate::{BootstrapFile, Drive, DriveFuture, MetaWrite};

/// Why a copy cannot be used, although it may exist.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// Its checksum or authentication tag does not match.
    #[error("the record is damaged")]
    Damaged,
    /// It is intact, but this release cannot parse it.
    #[error("the record was written by a newer release: {0}")]
    TooNew(#[from] serde_json::Error),
    /// Reading failed or timed out.
    #[error(transparent)]
    Unreadable(#[from] io::Error),
}

/// One copy, or `None` if it is known to be missing.
pub type CopyResult<T> = Result<Option<T>, CopyError>;

/// A file that holds one copy. All methods block.
#[derive(Debug, Clone, Copy)]
pub enum CopyFile<'a> {
    /// A file of the drive at this path.
    OnDrive(BootstrapFile, &'a Path),
    /// A file in the state directory.
    OffDrives(&'a Path),
    /// A file in the state directory that only its owner may read.
    Private(&'a Path),
}

impl CopyFile<'_> {
    fn read_bytes(self) -> io::Result<Option<Vec<u8>>> {
        let read = match self {
            Self::OnDrive(file, drive) => match file.read(drive) {
                // That is also the result if the directory cannot be opened.
                Ok(None) => fs::read_dir(drive).and_then(|_| file.read(drive)),
                read => return read,
            },
            Self::OffDrives(path) | Self::Private(path) => fs::read(path).map(Some),
        };
        match read {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read,
        }
    }

    /// Reads and decodes the copy.
    pub fn read<T>(self, decode: impl FnOnce(&[u8]) -> Result<T, CopyError>) -> CopyResult<T> {
        self.read_bytes()?.map(|bytes| decode(&bytes)).transpose()
    }

    /// Reads JSON without a checksum, in which damage cannot be told from a newer format.
    pub fn read_json<T: DeserializeOwned>(self) -> CopyResult<T> {
        self.read(|bytes| Ok(serde_json::from_slice(bytes).map_err(io::Error::from)?))
    }

    /// Replaces the copy, or removes it if `bytes` is empty.
    ///
    /// # Errors
    ///
    /// Fails on I/O errors, and as [`BootstrapFile::write`] does.
    pub fn write(self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::OnDrive(file, drive) if bytes.is_empty() => file.remove(drive),
            Self::OnDrive(file, drive) => file.write(drive, bytes),
            Self::OffDrives(path) | Self::Private(path) if bytes.is_empty() => {
                if !path.exists() {
                    return Ok(());
                }
                fs::remove_file(path)?;
                sync_parent(path)
            }
            Self::OffDrives(path) => {
                fs::create_dir_all(path.parent().unwrap_or(path))?;
                write_atomic(path, bytes, 0o666)
            }
            Self::Private(path) => write_atomic(path, bytes, 0o600),
        }
    }

    /// Like [`Self::write`], in the form that [`Self::read_json`] reads.
    pub fn write_json(self, value: &impl Serialize) -> io::Result<()> {
        self.write(&serde_json::to_vec_pretty(value)?)
    }

    /// Like [`Self::write`], but logs an error. Returns whether it succeeded.
    pub fn store(self, bytes: &[u8]) -> bool {
        let Err(error) = self.write(bytes) else {
            return true;
        };
        let (path, file) = match self {
            Self::OnDrive(file, drive) => (drive, Some(tracing::field::debug(file))),
            Self::OffDrives(path) | Self::Private(path) => (path, None),
        };
        tracing::warn!(path = %path.display(), file, %error, "failed to write a bootstrap file");
        false
    }
}

/// The key of one copy in the metadata KV of an open drive. No other key may start with it.
///
/// The caller decides how long to wait for each drive.
#[derive(Debug, Clone, Copy)]
pub struct CopyRecord<'a>(pub &'a [u8]);

impl CopyRecord<'_> {
    /// Reads the copy, which is `None` if it is known to be missing.
    pub fn read(self, drive: &dyn Drive) -> DriveFuture<Option<Bytes>> {
        let scan = drive.meta_scan(Bytes::copy_from_slice(self.0));
        Box::pin(async move { Ok(scan.await?.into_iter().next().map(|(_, value)| value)) })
    }

    /// Replaces the copy.
    pub fn write(self, drive: &dyn Drive, bytes: Bytes) -> DriveFuture<()> {
        drive.meta_write(vec![MetaWrite {
            key: Bytes::copy_from_slice(self.0),
            value: Some(bytes),
        }])
    }
}

/// The copies of one value. Collect it from the path of each drive and the result of reading it.
#[derive(Debug)]
pub struct LocalCopies<T> {
    /// The decoded copies, in order. Some may be outdated.
    pub intact: Vec<T>,
    /// The number of drives without a copy.
    pub missing: usize,
    /// The drives whose copy is unknown, in order.
    pub unusable: Vec<(PathBuf, CopyError)>,
}

impl<T> FromIterator<(PathBuf, CopyResult<T>)> for LocalCopies<T> {
    fn from_iter<I: IntoIterator<Item = (PathBuf, CopyResult<T>)>>(reads: I) -> Self {
        let (mut intact, mut missing, mut unusable) = (Vec::new(), 0, Vec::new());
        for (path, read) in reads {
            match read {
                Ok(Some(copy)) => intact.push(copy),
                Ok(None) => missing += 1,
                Err(error) => unusable.push((path, error)),
            }
        }
        Self {
            intact,
            missing,
            unusable,
        }
    }
}

impl<T> LocalCopies<T> {
    /// Returns the intact copy with the highest `version`, or the last of several.
    pub fn newest<V: Ord>(&self, version: impl Fn(&T) -> V) -> Option<&T> {
        self.intact.iter().max_by_key(|copy| version(copy))
    }

    /// Returns a drive that may hold the value, if none has an intact copy.
    pub fn unknown_at(&self) -> Option<&Path> {
        let (path, _) = self.unusable.first()?;
        self.intact.is_empty().then_some(path.as_path())
    }
}

/// Whether each drive has stored its copy. `None` stands for a drive that is not open.
#[derive(Debug, PartialEq, Eq)]
pub struct CopyWrites(pub Vec<Option<bool>>);

impl CopyWrites {
    /// Returns the number of drives that have stored their copy.
    pub fn stored(&self) -> usize {
        self.0.iter().filter(|it| **it == Some(true)).count()
    }

    /// Returns whether all open drives have.
    pub fn is_complete(&self) -> bool {
        !self.0.contains(&Some(false))
    }

    /// Returns whether most open drives have.
    pub fn has_majority(&self) -> bool {
        2 * self.stored() > self.0.iter().flatten().count()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;
    use crate::{Fault, MemoryDrive};

    /// The only file that needs no formatted drive.
    fn copy_on(drive: &Path) -> CopyFile<'_> {
        CopyFile::OnDrive(BootstrapFile::AcceptorState, drive)
    }

    /// Writes one drive for each of `contents`, in which `ok` stands for a checksum.
    fn drives(dir: &Path, contents: &[&str]) -> Vec<PathBuf> {
        let create = |(index, text): (usize, &&str)| {
            let drive = dir.join(index.to_string());
            fs::create_dir(&drive).unwrap();
            copy_on(&drive).write(text.as_bytes()).unwrap();
            drive
        };
        contents.iter().enumerate().map(create).collect()
    }

    fn decode(bytes: &[u8]) -> Result<u64, CopyError> {
        let text = bytes.strip_prefix(b"ok ").ok_or(CopyError::Damaged)?;
        Ok(serde_json::from_slice(text)?)
    }

    fn read(drives: &[PathBuf]) -> LocalCopies<u64> {
        let read = |drive: &PathBuf| (drive.clone(), copy_on(drive).read(decode));
        drives.iter().map(read).collect()
    }

    #[test]
    fn newest_copy_wins_over_stale_missing_and_damaged_ones() {
        let dir = tempfile::tempdir().unwrap();
        let copies = read(&drives(dir.path(), &["ok 1", "", "ok 3", "xx 9", "ok 2"]));
        assert_eq!(copies.newest(|version| *version), Some(&3));
        assert_eq!((copies.missing, copies.unusable.len()), (1, 1));
        assert_eq!(copies.unknown_at(), None);
    }

    #[test]
    fn value_is_absent_only_if_every_copy_is_missing() {
        let dir = tempfile::tempdir().unwrap();
        let mut all = drives(dir.path(), &["", "xx 1", "ok {}", ""]);
        // Neither a linked file nor a directory that links to itself can be opened.
        symlink("elsewhere", all[3].join("sarsen.bootstrap")).unwrap();
        all.push(dir.path().join("loop"));
        symlink("loop", &all[4]).unwrap();
        let absent = read(&[all[0].clone(), dir.path().join("not created")]);
        assert_eq!((absent.missing, absent.unknown_at()), (2, None));
        for drive in &all[1..] {
            let copies = read(&[all[0].clone(), drive.clone()]);
            assert_eq!((copies.missing, copies.unknown_at()), (1, Some(&**drive)));
        }
        let errors = Vec::from_iter(read(&all).unusable.into_iter().map(|(_, error)| error));
        use CopyError::{Damaged, TooNew, Unreadable};
        assert!(matches!(
            errors[..],
            [Damaged, TooNew(_), Unreadable(_), Unreadable(_)]
        ));
    }

    #[test]
    fn failing_drive_keeps_its_copy_and_counts_against_the_write() {
        let dir = tempfile::tempdir().unwrap();
        let all = drives(dir.path(), &["ok 1"; 3]);
        let write_without = |failing: usize, text: &[u8]| {
            fs::create_dir(all[failing].join("sarsen.bootstrap.new")).unwrap();
            let stored = all.iter().map(|drive| Some(copy_on(drive).store(text)));
            CopyWrites(stored.chain([None, None]).collect())
        };
        let written = write_without(0, b"ok 2");
        assert!(written.has_majority() && !written.is_complete());
        assert!(!write_without(1, b"ok 3").has_majority());
        assert_eq!(read(&all).intact, [1, 2, 3]);
        assert!(CopyWrites(vec![Some(true), None]).is_complete());
    }

    #[tokio::test]
    async fn record_of_an_offline_drive_is_not_missing() {
        let (record, drive) = (CopyRecord(b"value"), MemoryDrive::at(0));
        assert_eq!(record.read(&drive).await.unwrap(), None);
        for bytes in [Bytes::from("1"), Bytes::from("2")] {
            record.write(&drive, bytes.clone()).await.unwrap();
            assert_eq!(record.read(&drive).await.unwrap(), Some(bytes));
        }
        drive.inject_fault(Fault::Offline);
        assert!(record.read(&drive).await.is_err());
    }

    #[test]
    fn file_off_the_drives_is_created_and_removed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state/value.json");
        let file = CopyFile::OffDrives(&path);
        file.write_json(&7).unwrap();
        assert_eq!(file.read_json().unwrap(), Some(7));
        CopyFile::Private(&path).write(b"{").unwrap();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o77, 0);
        assert!(file.read_json::<u64>().is_err());
        for _ in 0..2 {
            file.write(&[]).unwrap();
            assert_eq!(file.read_json::<u64>().unwrap(), None);
        }
    }
}
