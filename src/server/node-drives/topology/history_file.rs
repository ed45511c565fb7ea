//! Stores the earlier cluster secrets, and checks a secret against the drives.
//!
//! Drives stay encrypted under the deployment's first secret. After a rotation, `sarsen.history` on
//! each drive holds the [`SecretHistory`], encrypted with the current secret. The state directory
//! has a copy, for drives that were offline during the rotation.
//!
//! The file also names the oldest secret that may open the drive. With an older one, a node would
//! take its newest records for damaged ones, and fall back to outdated copies.

use std::path::Path;

use cluster_state::{ClusterSecret, SecretHistory, SecretVersion};
use drive::{BootstrapFile, CopyError, CopyFile, CopyWrites, DriveFormat};
use serde::{Deserialize, Serialize};

use crate::directories::map_drives;
use crate::topology::Topology;

/// The name of the copy in the state directory.
const COPY_NAME: &str = "cluster-secret-history";

/// The contents of `sarsen.history`, which is `BLAKE3 of the rest ‖ JSON`.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct HistoryFile {
    /// Records on this drive may be encrypted with this secret.
    required: SecretVersion,
    /// Encrypted histories in hexadecimal: one, or two while the stored secret is being replaced.
    records: Vec<String>,
}

impl HistoryFile {
    /// Returns a file that requires the secret of the first history, and opens with that of any.
    pub(super) fn new(histories: &[&SecretHistory]) -> Option<Self> {
        let encrypt = |history: &&SecretHistory| history.encrypt().ok().map(hex::encode);
        Some(Self {
            required: histories.first()?.version(),
            records: histories.iter().map(encrypt).collect::<Option<_>>()?,
        })
    }

    fn encode(&self) -> Vec<u8> {
        let text = serde_json::to_vec(self).expect("strings and numbers always serialize");
        [blake3::hash(&text).as_bytes().as_slice(), &text].concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (checksum, text) = bytes.split_first_chunk::<32>()?;
        let is_intact = blake3::hash(text) == *checksum;
        serde_json::from_slice(text).ok().filter(|_| is_intact)
    }

    /// Reads a file. A missing or damaged one requires no secret, and opens with none. Returns
    /// `None` on an I/O error.
    fn try_read(file: CopyFile<'_>) -> Option<Self> {
        match file.read(|bytes| Self::decode(bytes).ok_or(CopyError::Damaged)) {
            Err(CopyError::Unreadable(_)) => None,
            read => Some(read.ok().flatten().unwrap_or_default()),
        }
    }

    /// Like [`Self::try_read`], but treats an unreadable file as missing.
    fn read(file: CopyFile<'_>) -> Self {
        Self::try_read(file).unwrap_or_default()
    }

    fn decrypt<'a>(&'a self, secret: &'a ClusterSecret) -> impl Iterator<Item = SecretHistory> {
        let decrypt =
            move |record: &String| SecretHistory::decrypt(&hex::decode(record).ok()?, secret);
        self.records.iter().filter_map(decrypt)
    }

    fn is_current(&self, history: &SecretHistory) -> bool {
        self.required == history.version()
            && self.decrypt(&history.current()).any(|own| own == *history)
    }
}

fn file_on(drive: &Path) -> CopyFile<'_> {
    CopyFile::OnDrive(BootstrapFile::SecretHistory, drive)
}

/// Whether a drive may have records of a secret that `history` lacks. They must not be overwritten.
pub(super) fn needs_unknown_secret(drive: &Path, history: &SecretHistory) -> bool {
    HistoryFile::try_read(file_on(drive)).is_none_or(|file| !history.has_version(file.required))
}

/// Why a secret does not open the drives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// It is of another deployment, or of a rotation that the drives have missed.
    Unknown,
    /// A rotation has replaced the drives' secret, and this is not the new one.
    Outdated,
}

/// What a node's drives reveal about the secret that opens them.
pub struct SecretCheck {
    formats: Vec<DriveFormat>,
    files: Vec<HistoryFile>,
}

impl SecretCheck {
    /// Reads `drives`, which belong to one deployment, and the copy in the state directory. `received`
    /// is an encrypted history from elsewhere, in hexadecimal, or empty. Blocks.
    pub(crate) fn read(
        drives: &[(&Path, &DriveFormat)],
        state_dir: Option<&Path>,
        received: &str,
    ) -> Self {
        let mut files = map_drives(drives, |path, _| HistoryFile::read(file_on(path)));
        // The copy may be left from other drives, so it cannot tell what these require.
        let copy = state_dir.filter(|_| !drives.is_empty());
        files.extend(copy.map(|directory| HistoryFile {
            required: SecretVersion::default(),
            ..HistoryFile::read(CopyFile::Private(&directory.join(COPY_NAME)))
        }));
        files.push(HistoryFile {
            required: SecretVersion::default(),
            records: vec![received.to_owned()],
        });
        let formats = drives.iter().map(|(_, format)| DriveFormat::clone(format));
        Self {
            formats: formats.collect(),
            files,
        }
    }

    /// Returns the history whose current secret is `secret`, if it opens the drives.
    pub fn open(&self, secret: &ClusterSecret) -> Result<SecretHistory, Refusal> {
        let opens_drives = |history: &SecretHistory| {
            let key = history.first().drive_secret();
            self.formats.is_empty() || self.formats.iter().any(|it| it.is_encrypted_with(&key))
        };
        let histories = self.files.iter().flat_map(|file| file.decrypt(secret));
        let history = histories
            .filter(opens_drives)
            .reduce(|all, other| all.merged_with(&other).unwrap_or(all))
            .or_else(|| Some(SecretHistory::new(secret)).filter(opens_drives));
        let mut required = self.files.iter().map(|file| file.required);
        match history {
            Some(history) if required.all(|version| history.has_version(version)) => Ok(history),
            None if required.all(|version| version == SecretVersion::default()) => {
                Err(Refusal::Unknown)
            }
            Some(_) | None => Err(Refusal::Outdated),
        }
    }
}

impl Topology {
    /// Brings the file of each open drive up to date. Blocks. Returns whether all succeeded.
    pub fn persist_history(&self) -> bool {
        let _exclusive = self.pending_secret.lock();
        let history = self.cipher.history();
        let written = history.is_rotated().then(|| {
            // A file that also opens with the secret of a failed rotation stays as it is.
            self.write_history(&[&history], Some(&history))
        });
        written.is_none_or(|written| written.is_complete())
    }

    /// Writes a [`HistoryFile::new`] to the state directory and the open drives, except where the
    /// file is current for `unless_current`. Blocks. Returns the result of each local drive.
    pub(super) fn write_history(
        &self,
        histories: &[&SecretHistory],
        unless_current: Option<&SecretHistory>,
    ) -> CopyWrites {
        let (Some(file), Some(&newest)) = (HistoryFile::new(histories), histories.last()) else {
            return CopyWrites(vec![Some(false)]);
        };
        let bytes = file.encode();
        let is_kept = unless_current.cloned();
        let is_kept =
            move |file: HistoryFile| is_kept.as_ref().is_some_and(|it| file.is_current(it));
        if let Some(path) = self.record_dir.as_ref().map(|dir| dir.join(COPY_NAME))
            && !is_kept(HistoryFile::read(CopyFile::Private(&path)))
        {
            CopyFile::Private(&path).store(&bytes);
        }
        self.on_open_drives(|_| {
            let (bytes, newest, is_kept) = (bytes.clone(), newest.clone(), is_kept.clone());
            move |path: &Path| {
                is_kept(HistoryFile::read(file_on(path)))
                    || !needs_unknown_secret(path, &newest) && file_on(path).store(&bytes)
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use types::{DriveNumber, Timestamp};

    use super::*;

    fn secret(byte: u8) -> ClusterSecret {
        ClusterSecret::from_bytes([byte; 32])
    }

    /// Returns the histories of secrets 0, 1 and 2.
    fn histories() -> Vec<SecretHistory> {
        let mut all = vec![SecretHistory::new(&secret(0))];
        for byte in 1..=2 {
            let now = Timestamp::from_millis(byte.into());
            all.push(all[all.len() - 1].rotated_to(&secret(byte), now, SecretVersion::default()));
        }
        all
    }

    /// Returns the result of each secret, for a drive that was formatted with secret 0.
    fn open_with_each(file: &HistoryFile) -> Vec<Result<SecretHistory, Refusal>> {
        let dir = tempfile::tempdir().unwrap();
        let identity = drive::Identity {
            deployment: types::DeploymentId::from_bytes([1; 16]),
            drive: types::DriveId::from_bytes([2; 16]),
            number: DriveNumber::new(0),
        };
        let key = secret(0).drive_secret();
        let format = drive::format(dir.path(), &identity, false, &key, None).unwrap();
        let written = BootstrapFile::SecretHistory.write(dir.path(), &file.encode());
        written.unwrap();
        let check = SecretCheck::read(&[(dir.path(), &format)], None, "");
        (0..=2).map(|byte| check.open(&secret(byte))).collect()
    }

    #[test]
    fn both_secrets_open_a_drive_until_the_new_one_is_required() {
        let all = histories();
        let opens = |index: usize| Ok(all[index].clone());
        let (unknown, outdated) = (|| Err(Refusal::Unknown), || Err(Refusal::Outdated));
        for (stored, expected) in [
            (&[0][..], [opens(0), unknown(), unknown()]),
            (&[0, 1], [opens(0), opens(1), unknown()]),
            (&[1], [outdated(), opens(1), outdated()]),
            (&[1, 2], [outdated(), opens(1), opens(2)]),
            (&[2], [outdated(), outdated(), opens(2)]),
        ] {
            let histories = Vec::from_iter(stored.iter().map(|index: &usize| &all[*index]));
            let file = HistoryFile::new(&histories).unwrap();
            assert_eq!(open_with_each(&file), expected, "{stored:?}");
        }
    }

    #[test]
    fn unreadable_file_may_need_an_unknown_secret() {
        let (dir, history) = (tempfile::tempdir().unwrap(), &histories()[0]);
        let path = dir.path().join("sarsen.history");
        std::fs::write(&path, "damaged").unwrap();
        assert!(!needs_unknown_secret(dir.path(), history));
        std::fs::remove_file(&path).unwrap();
        std::os::unix::fs::symlink(&path, &path).unwrap();
        assert!(needs_unknown_secret(dir.path(), history));
    }

    #[test]
    fn damaged_file_is_not_decoded() {
        let bytes = HistoryFile::new(&[&histories()[1]]).unwrap().encode();
        assert!(HistoryFile::decode(&bytes).is_some());
        for offset in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[offset] ^= 1;
            assert!(HistoryFile::decode(&flipped).is_none(), "{offset}");
        }
    }
}
