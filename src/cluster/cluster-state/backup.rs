//! Backup files of the cluster state.
//!
//! The format is `MAGIC ‖ "2 " ‖ deployment ID ‖ newline ‖ record ‖ BLAKE3 of all preceding bytes`.
//!
//! The record holds credentials, so it is encrypted like those on drives (see `record_cipher.rs`).
//! Its name is the first line, its sequence number is the last applied index, and its content is
//! the state, encoded like a snapshot (see `snapshot.rs`).
//!
//! After a rotation of the cluster secret, the format is `"3 "`, and the record is preceded by
//! `length (4, little endian) ‖ encrypted history` (see `secret_history.rs`). The current secret
//! and a backup thus open even the drives of a node that missed the rotation.

use std::str;

use drive::{TooNew, TooOld};
use futures_util::future::BoxFuture;
use tokio::task::spawn_blocking;

use crate::error::Error;
use crate::handle::ClusterState;
use crate::record_cipher::StateCipher;
use crate::snapshot::{decode, encode};
use crate::state::State;

const MAGIC: &str = "sarsen state backup ";
/// The prefixes of backups below the baseline format level.
const TOO_OLD_PREFIXES: [&[u8]; 2] = [b"sarsen ledger backup ", b"sarsen state backup 1 "];
const FORMAT: &str = "2";
const FORMAT_WITH_HISTORY: &str = "3";
const HASH_LEN: usize = 32;

/// The reason why a backup cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    /// The file does not start with the backup header.
    #[error("not a cluster state backup")]
    NotABackup,
    /// The format version is unknown.
    #[error("backup format {0} is not supported by this release")]
    UnsupportedFormat(String),
    /// The state is above the format level that this release supports.
    #[error("the backup was {0}")]
    TooNew(TooNew),
    /// The state is below the baseline format level.
    #[error("the backup was {}", TooOld)]
    TooOld,
    /// The file is corrupt or truncated.
    #[error("the backup is corrupt or truncated")]
    Corrupt,
    /// The file is intact, but was encrypted with another secret.
    #[error(
        "the backup cannot be decrypted with this deployment's cluster secret; if this node missed \
         a rotation, give it the current secret"
    )]
    WrongSecret,
}

/// A backup whose checksum is verified, but which is not decrypted yet.
#[derive(Debug)]
pub struct Backup<'a> {
    /// The ID of the source deployment, in UUID form.
    pub deployment: &'a str,
    /// The encrypted [`SecretHistory`](crate::SecretHistory), if the secret was ever rotated.
    pub history: Option<&'a [u8]>,
    header: &'a [u8],
    record: &'a [u8],
}

impl<'a> Backup<'a> {
    /// Parses a backup file and verifies its checksum.
    ///
    /// # Errors
    ///
    /// Fails if the file is not an intact backup in a supported format.
    pub fn parse(file: &'a [u8]) -> Result<Self, BackupError> {
        if TOO_OLD_PREFIXES.iter().any(|old| file.starts_with(old)) {
            return Err(BackupError::TooOld);
        }
        let rest = file.strip_prefix(MAGIC.as_bytes());
        let rest = rest.ok_or(BackupError::NotABackup)?;
        let line = rest.split(|byte| *byte == b'\n').next();
        let line = line.and_then(|line| str::from_utf8(line).ok());
        let (format, deployment) = line
            .and_then(|line| line.split_once(' '))
            .ok_or(BackupError::Corrupt)?;
        if ![FORMAT, FORMAT_WITH_HISTORY].contains(&format) {
            return Err(BackupError::UnsupportedFormat(format.to_owned()));
        }
        let (body, hash) = file.split_last_chunk().ok_or(BackupError::Corrupt)?;
        if blake3::hash(body) != blake3::Hash::from_bytes(*hash) {
            return Err(BackupError::Corrupt);
        }
        let header_len = MAGIC.len() + format.len() + 1 + deployment.len() + 1;
        let (header, rest) = body
            .split_at_checked(header_len)
            .ok_or(BackupError::Corrupt)?;
        let (history, record) = if format == FORMAT {
            (None, rest)
        } else {
            let (len, rest) = rest.split_first_chunk().ok_or(BackupError::Corrupt)?;
            let split = rest.split_at_checked(u32::from_le_bytes(*len) as usize);
            let (history, record) = split.ok_or(BackupError::Corrupt)?;
            (Some(history), record)
        };
        Ok(Self {
            deployment,
            history,
            header,
            record,
        })
    }

    /// Returns the last applied index and the state at that index.
    ///
    /// # Errors
    ///
    /// [`BackupError::WrongSecret`] if decryption fails, and [`BackupError::TooNew`] or
    /// [`BackupError::Corrupt`] if decoding does.
    pub fn decrypt(&self, cipher: &StateCipher) -> Result<(u64, State), BackupError> {
        let decrypted = cipher.decrypt(self.header, self.record);
        let (index, state) = decrypted.ok_or(BackupError::WrongSecret)?;
        let state = decode(&state).map_err(|error| match error {
            Error::TooNew(error) => BackupError::TooNew(error),
            _ => BackupError::Corrupt,
        })?;
        Ok((index, state))
    }
}

pub(crate) fn encode_backup(
    cipher: &StateCipher,
    index: u64,
    state: &State,
) -> Result<Vec<u8>, Error> {
    // One secret must encrypt both parts, even if a rotation is running.
    let history = cipher.history();
    let cipher = StateCipher::new(&history.current());
    let format = if history.is_rotated() {
        FORMAT_WITH_HISTORY
    } else {
        FORMAT
    };
    let mut file = format!("{MAGIC}{format} {}\n", state.deployment).into_bytes();
    let record = cipher.encrypt(&file, index, &encode(state, state.format_level)?)?;
    if history.is_rotated() {
        let encrypted = history.encrypt()?;
        let len = u32::try_from(encrypted.len()).map_err(Error::snapshot)?;
        file.extend(len.to_le_bytes());
        file.extend(encrypted);
    }
    file.extend(record);
    let hash: [u8; HASH_LEN] = *blake3::hash(&file).as_bytes();
    file.extend(hash);
    Ok(file)
}

impl ClusterState {
    /// Creates a backup that includes every change acknowledged before the call.
    ///
    /// # Errors
    ///
    /// Fails without a Raft quorum, or if the state cannot be encoded.
    pub fn back_up(&self) -> BoxFuture<'_, Result<Vec<u8>, Error>> {
        Box::pin(async move {
            self.barrier().await?;
            let (index, mut state) = self.machine.state();
            // Leases must not survive a restore.
            state.leases.clear();
            let cipher = self.cipher.clone();
            let written = spawn_blocking(move || encode_backup(&cipher, index, &state)).await;
            written.map_err(Error::snapshot)?
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Command;
    use crate::secret::ClusterSecret;
    use crate::secret_history::SecretHistory;

    fn sample() -> (StateCipher, State, Vec<u8>) {
        let cipher = StateCipher::new(&ClusterSecret::generate().unwrap());
        let mut state = State {
            deployment: "00000000-0000-0000-0000-000000000007".to_owned(),
            ..State::default()
        };
        let create = Command::CreateBucket {
            name: "photos".to_owned(),
            id: 1,
            created_ms: 1,
            object_lock: false,
        };
        state.apply(5, &create).unwrap();
        let file = encode_backup(&cipher, 9, &state).unwrap();
        (cipher, state, file)
    }

    #[test]
    fn rejects_corrupt_and_unrelated_files() {
        let (cipher, _, file) = sample();
        let error_for = |file: &[u8]| match Backup::parse(file) {
            Ok(backup) => backup.decrypt(&cipher).unwrap_err(),
            Err(error) => error,
        };
        for offset in 0..file.len() {
            let mut flipped = file.clone();
            flipped[offset] ^= 0x20;
            error_for(&flipped);
            error_for(&file[..offset]);
        }
        error_for(&[&file[..], b"\n"].concat());
        assert_eq!(error_for(b"PK\x03\x04"), BackupError::NotABackup);
        assert_eq!(error_for(&file[..file.len() - 1]), BackupError::Corrupt);
        for old in ["sarsen ledger backup 1 d\n", "sarsen state backup 1 d\n"] {
            assert_eq!(error_for(old.as_bytes()), BackupError::TooOld);
        }
        let newer = [b"sarsen state backup 4", &file[21..]].concat();
        assert_eq!(
            error_for(&newer),
            BackupError::UnsupportedFormat("4".to_owned())
        );
        let other = StateCipher::new(&ClusterSecret::generate().unwrap());
        let decrypted = Backup::parse(&file).unwrap().decrypt(&other);
        assert_eq!(decrypted.unwrap_err(), BackupError::WrongSecret);
    }

    #[test]
    fn large_backup_is_compressed_and_round_trips() {
        let (cipher, mut state, _) = sample();
        state.registry = "x".repeat(2 << 20);
        let file = encode_backup(&cipher, 9, &state).unwrap();
        assert!(file.len() < 1 << 20);
        assert!(Backup::parse(&file).unwrap().decrypt(&cipher).unwrap() == (9, state));
    }

    #[test]
    fn backup_round_trips_and_is_encrypted() {
        let (cipher, state, file) = sample();
        let backup = Backup::parse(&file).unwrap();
        assert_eq!(backup.deployment, state.deployment);
        assert_eq!(backup.decrypt(&cipher).unwrap(), (9, state));
        let leaked = file.windows(6).any(|bytes| bytes == b"photos");
        assert!(!leaked, "bucket names must be encrypted");
    }

    #[test]
    fn backup_after_a_rotation_needs_the_new_secret_and_yields_the_first() {
        let (cipher, state, older) = sample();
        let (old, new) = (cipher.history().first(), ClusterSecret::generate().unwrap());
        let now = types::Timestamp::from_millis(1);
        cipher.switch_to(cipher.history().rotated_to(&new, now, Default::default()));
        let file = encode_backup(&cipher, 9, &state).unwrap();
        let backup = Backup::parse(&file).unwrap();
        let with_old = backup.decrypt(&StateCipher::new(&old));
        assert_eq!(with_old.unwrap_err(), BackupError::WrongSecret);
        assert_eq!(backup.decrypt(&StateCipher::new(&new)).unwrap().1, state);
        let history = SecretHistory::decrypt(backup.history.unwrap(), &new);
        assert_eq!(history, Some(cipher.history()));
        assert!(Backup::parse(&older).unwrap().decrypt(&cipher).is_ok());
    }

    #[test]
    fn too_new_backup_is_not_reported_as_corrupt() {
        let (cipher, mut state, _) = sample();
        state.format_level.0 = u8::MAX;
        let file = encode_backup(&cipher, 9, &state).unwrap();
        let decrypted = Backup::parse(&file).unwrap().decrypt(&cipher);
        assert!(matches!(decrypted, Err(BackupError::TooNew(_))));
    }
}
