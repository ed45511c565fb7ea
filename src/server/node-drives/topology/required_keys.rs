//! Tracks the master keys that stored objects depend on.
//!
//! A node without one of them would fail reads that its peers serve, and encrypt with other keys
//! than the operator expects. The cluster state cannot be opened without writing, so the list is
//! kept in `sarsen.keys` on each drive.
//!
//! The file also holds a copy of the random built-in key versions, so that they survive the loss of
//! the cluster state or the restore of an older backup.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use cluster_state::{KeyVersions, MasterKeyState, RewrapJob, RewrapJobState, StateCipher};
use drive::{BootstrapFile, CopyError, CopyFile, CopyResult, DriveFormat, LocalCopies};
use kms::{StaticKeys, UsedMasterKeys, newest_key_path};
use parking_lot::Mutex;
use server_config::KmsConfig;

use crate::directories::map_drives;
use crate::error::MissingKey;
use crate::topology::Topology;
use crate::topology::history_file::needs_unknown_secret;

const RECORD_NAME: &[u8] = b"sarsen.keys";

/// The master keys in use, as far as this node knows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RequiredKeys {
    /// The key generation of the last complete re-wrap. A key last used before it is required only
    /// if that re-wrap reported it.
    since: u64,
    used: UsedMasterKeys,
    /// Every random built-in key version that this node has seen.
    pub(super) versions: KeyVersions,
    /// A drive whose file could not be loaded, if none has an intact one.
    unreadable: Option<PathBuf>,
}

impl RequiredKeys {
    /// Reads and merges the files of `drives`, skipping unusable ones.
    pub(crate) fn load(drives: &[(&Path, &DriveFormat)], cipher: &StateCipher) -> Self {
        let cipher = cipher.clone();
        let read = move |path: &Path, _: &DriveFormat| (path.to_owned(), Self::read(path, &cipher));
        let copies = LocalCopies::from_iter(map_drives(drives, read));
        let mut required = Self {
            unreadable: copies.unknown_at().map(Path::to_owned),
            ..Self::default()
        };
        for file in copies.intact {
            required.versions.merge(&file.versions);
            required.add(file.since, file.used);
        }
        required
    }

    /// Reads a drive's file, and logs why it must not be overwritten, if so.
    fn read(path: &Path, cipher: &StateCipher) -> CopyResult<Self> {
        let read = CopyFile::OnDrive(BootstrapFile::MasterKeys, path).read(|record| {
            let (since, text) = cipher
                .decrypt(RECORD_NAME, record)
                .ok_or(CopyError::Damaged)?;
            let (used, versions) = serde_json::from_slice(&text)?;
            Ok(Self {
                since,
                used,
                versions,
                unreadable: None,
            })
        });
        let read = match read {
            // A drive whose directory has disappeared may return with the file.
            Ok(None) => path.metadata().map(|_| None).map_err(CopyError::from),
            read => read,
        };
        if let Err(error @ (CopyError::Unreadable(_) | CopyError::TooNew(_))) = &read {
            tracing::warn!(
                path = %path.display(),
                %error,
                "cannot read sarsen.keys; it is not overwritten, as it may hold the last copy of a master key"
            );
        }
        read
    }

    /// Replaces a drive's file with `record`, the encrypted form of `self`, unless that could lose
    /// a key version. Adds such versions to `found`. Returns whether the file is current.
    fn store(
        &self,
        path: &Path,
        cipher: &StateCipher,
        record: &[u8],
        found: &Mutex<KeyVersions>,
    ) -> bool {
        if needs_unknown_secret(path, &cipher.history()) {
            return false;
        }
        let stored = match Self::read(path, cipher) {
            Ok(stored) => stored.unwrap_or_default(),
            Err(CopyError::Damaged) => Self::default(),
            Err(CopyError::Unreadable(_) | CopyError::TooNew(_)) => return false,
        };
        let file = CopyFile::OnDrive(BootstrapFile::MasterKeys, path);
        let unknown = stored.versions.missing_from(&self.versions, usize::MAX);
        found.lock().merge(&unknown);
        unknown.is_empty() && (stored == *self || file.store(record))
    }

    fn add(&mut self, since: u64, used: impl IntoIterator<Item = (String, u64)>) {
        self.since = self.since.max(since);
        for (path, generation) in used {
            let last = self.used.entry(path).or_default();
            *last = generation.max(*last);
        }
        self.used.retain(|_, generation| *generation >= self.since);
    }

    /// Merges the keys that this process has used and the result of the last re-wrap.
    fn update(&mut self, keys: &MasterKeyState, used: &UsedMasterKeys) {
        self.versions.merge(&keys.versions);
        if let Some((generation, job)) =
            last_rewrap(keys).filter(|(generation, _)| *generation > self.since)
        {
            let masters = job.progress.in_use.keys();
            let paths = masters
                .filter_map(|master| newest_key_path(&job.key_config, master.split_once('/')?.1));
            self.add(generation, paths.map(|path| (path, generation)));
        }
        // Restoring the cluster state can move the generation backwards.
        let floor = if keys.key_generation < self.since {
            self.since
        } else {
            0
        };
        self.add(
            0,
            used.iter()
                .map(|(path, generation)| (path.clone(), floor.max(*generation))),
        );
    }

    /// Checks that each required key is configured or explicitly abandoned, and drops the abandoned
    /// ones. Key servers are not contacted, because they may be down.
    pub(crate) fn check_configured(mut self, keys: &KmsConfig) -> Result<Self, MissingKey> {
        if let Some(drive) = self.unreadable {
            return Err(MissingKey::ListUnreadable(drive));
        }
        let static_paths: Vec<String> = keys.static_source().paths().collect();
        let reason = |path: &String| match path.split('/').next()? {
            StaticKeys::KIND if static_paths.contains(path) => None,
            StaticKeys::KIND if static_paths.is_empty() => {
                Some("SARSEN_KMS_SECRET_KEY is not set".to_owned())
            }
            StaticKeys::KIND => Some(format!(
                "SARSEN_KMS_SECRET_KEY has only {}",
                static_paths.join(", ")
            )),
            kind if keys.servers.iter().any(|server| server.kind() == kind) => None,
            kind => Some(format!("no key server of the kind {kind} is configured")),
        };
        let unavailable = self.used.extract_if(.., |path, _| reason(path).is_some());
        let unavailable: Vec<String> = unavailable.map(|(path, _)| path).collect();
        let missing = unavailable
            .iter()
            .find(|path| !keys.lost_keys.contains(path));
        let missing = missing.and_then(|path| {
            let all = unavailable.join(",");
            let reason = reason(path)?;
            let path = path.clone();
            Some(MissingKey::Listed { path, reason, all })
        });
        missing.map_or(Ok(self), Err)
    }
}

/// Returns the last re-wrap job that covered every object, and its generation.
pub(super) fn last_rewrap(keys: &MasterKeyState) -> Option<(u64, &RewrapJob)> {
    let mut jobs = keys.jobs.iter().map(|(generation, job)| (*generation, job));
    jobs.rfind(|(_, job)| {
        job.batch.is_none()
            && job.progress.state == RewrapJobState::Done
            && job.progress.failed == 0
    })
}

impl Topology {
    /// Writes the required keys to all open local drives. Blocks. Returns whether all succeeded.
    pub(super) fn persist_required_keys(
        &self,
        keys: &MasterKeyState,
        used: &UsedMasterKeys,
    ) -> bool {
        let mut required = self.required_keys.lock();
        required.update(keys, used);
        let cipher = self.cipher.clone();
        loop {
            let text = serde_json::to_vec(&(&required.used, &required.versions));
            let text = text.expect("strings and numbers always serialize");
            let Ok(file) = cipher.encrypt(RECORD_NAME, required.since, &text) else {
                return false;
            };
            let found = Arc::new(Mutex::new(KeyVersions::default()));
            let done = self.on_open_drives(|_| {
                let required = required.clone();
                let cipher = cipher.clone();
                let file = file.clone();
                let found = Arc::clone(&found);
                move |path: &Path| required.store(path, &cipher, &file, &found)
            });
            // A drive that was offline or unreadable at startup may have further versions.
            let found = found.lock();
            if found.is_empty() {
                return done.is_complete();
            }
            required.versions.merge(&found);
        }
    }

    /// Returns whether this node's drives record the use of a static key or a key server.
    pub fn has_used_master_keys(&self) -> bool {
        !self.required_keys.lock().used.is_empty()
    }

    /// Returns every built-in key version that this node has read from its drives or written there.
    pub fn persisted_key_versions(&self) -> KeyVersions {
        self.required_keys.lock().versions.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use cluster_state::RewrapProgress;

    use super::*;
    use crate::fixture::{DRIVES, TestNode};

    fn used_keys(pairs: &[(&str, u64)]) -> UsedMasterKeys {
        let pair = |(path, generation): &(&str, u64)| ((*path).to_owned(), *generation);
        pairs.iter().map(pair).collect()
    }

    fn keys_after_rewrap(generation: u64, state: RewrapJobState, failed: u64) -> MasterKeyState {
        let job = RewrapJob {
            requested_by: String::new(),
            key_config: "static/a#02,a#01,b#03".to_owned(),
            batch: None,
            started_ms: 0,
            progress: RewrapProgress {
                state,
                failed,
                in_use: used_keys(&[("static/a", 100)]),
                ..RewrapProgress::default()
            },
        };
        let jobs = [(generation, job)].into();
        MasterKeyState {
            key_generation: generation,
            jobs,
            ..MasterKeyState::default()
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn keeps_key_version_from_file_unreadable_at_startup() {
        let dir = tempfile::tempdir().unwrap();
        let node = TestNode::start(dir.path()).await;
        let cipher = node.topology.cipher.clone();
        let version = serde_json::json!({ "name": "key", "entry": 1, "material": vec![7; 32] });
        let text = serde_json::json!([{}, { "5": version }]).to_string();
        let file = dir.path().join("0/sarsen.keys");
        let hidden = dir.path().join("hidden");
        fs::write(
            &hidden,
            cipher.encrypt(RECORD_NAME, 0, text.as_bytes()).unwrap(),
        )
        .unwrap();
        let update = || {
            node.topology
                .persist_required_keys(&MasterKeyState::default(), &used_keys(&[("kes/main", 0)]))
        };

        // A symbolic link fails to open, but can be replaced.
        std::os::unix::fs::symlink(&hidden, &file).unwrap();
        assert!(!update());
        assert!(file.is_symlink());

        fs::rename(&hidden, &file).unwrap();
        assert!(update());
        assert!(node.topology.persisted_key_versions().get(5).is_some());
        for drive in 0..DRIVES {
            let stored = RequiredKeys::read(&dir.path().join(drive.to_string()), &cipher)
                .unwrap()
                .unwrap();
            assert!(stored.versions.get(5).is_some(), "drive {drive}");
        }
        node.stop().await;
    }

    #[test]
    fn only_a_complete_rewrap_releases_keys() {
        let before = used_keys(&[("kes/old", 0), ("static/a#01", 3), ("static/b#03", 8)]);
        let mut required = RequiredKeys::default();
        for (state, failed) in [
            (RewrapJobState::Running, 0),
            (RewrapJobState::Cancelled, 0),
            (RewrapJobState::Done, 1),
        ] {
            required.update(&keys_after_rewrap(7, state, failed), &before);
            assert_eq!(required.used, before, "{state:?}");
        }
        let freed = used_keys(&[("static/a#02", 7), ("static/b#03", 8)]);
        for keys in [
            keys_after_rewrap(7, RewrapJobState::Done, 0),
            keys_after_rewrap(9, RewrapJobState::Running, 0),
        ] {
            required.update(&keys, &before);
            assert_eq!(required.used, freed);
        }
        // A drive that was offline during the re-wrap returns.
        required.add(0, before);
        assert_eq!(required.used, freed);
        required.update(
            &MasterKeyState::default(),
            &used_keys(&[("kes/after-a-restore", 0)]),
        );
        assert_eq!(required.used.len(), freed.len() + 1);
    }
}
