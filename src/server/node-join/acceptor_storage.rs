//! Persists the Paxos acceptor state in the unformatted drive directories during bootstrap.
//!
//! The state is encrypted, because it contains the proposed cluster secret.

use std::io;
use std::path::{Path, PathBuf};

use cluster_state::{ClusterSecret, StateCipher};
use drive::{BootstrapFile, CopyError, CopyFile, LocalCopies};
use quorum::bootstrap::Acceptor;
use rpc::JoinKey;
use serde::{Deserialize, Serialize};

use crate::messages::{BootstrapDecision, WireBallot};

/// The record name that is bound to the ciphertext.
const RECORD_NAME: &[u8] = b"sarsen.bootstrap";
const ENCRYPTION_LABEL: &str = "sarsen 2026-12-17 pledges v1";
const KEY_ID_LABEL: &str = "sarsen 2026-12-17 mark of pledges v1";

/// The plaintext of `sarsen.bootstrap`.
#[derive(Clone, Default, Serialize, Deserialize)]
struct StoredState {
    promised: Option<WireBallot>,
    accepted: Option<(WireBallot, BootstrapDecision)>,
    decision: Option<BootstrapDecision>,
}

impl StoredState {
    /// Takes the newest of each field. A write may have reached only some of the directories.
    fn merge(self, other: Self) -> Self {
        let accepted = self.accepted.into_iter().chain(other.accepted);
        Self {
            promised: self.promised.max(other.promised),
            accepted: accepted.max_by_key(|(ballot, _)| *ballot),
            decision: self.decision.or(other.decision),
        }
    }
}

fn file_in(directory: &Path) -> CopyFile<'_> {
    CopyFile::OnDrive(BootstrapFile::AcceptorState, directory)
}

/// A node's durable bootstrap state.
pub(crate) struct AcceptorStorage {
    /// The blank drive directories.
    directories: Vec<PathBuf>,
    /// A majority of all the node's directories, so that any later quorum includes the last
    /// promise.
    quorum: usize,
    cipher: StateCipher,
    /// File prefix that identifies the root credential.
    key_id: [u8; 32],
    state: StoredState,
}

impl AcceptorStorage {
    /// Reads the state from the blank `directories`, out of `total`. State written under another
    /// root credential belongs to another bootstrap and is ignored.
    pub(crate) fn open(directories: Vec<PathBuf>, total: usize, key: &JoinKey) -> io::Result<Self> {
        let cipher = StateCipher::new(&ClusterSecret::from_bytes(*key.subkey(ENCRYPTION_LABEL)));
        let key_id = *key.subkey(KEY_ID_LABEL);
        let decode = |file: &[u8]| -> Result<StoredState, CopyError> {
            let Some(encrypted) = file.strip_prefix(&key_id) else {
                return Ok(StoredState::default());
            };
            let (_, plain) = cipher
                .decrypt(RECORD_NAME, encrypted)
                .ok_or(CopyError::Damaged)?;
            Ok(serde_json::from_slice(&plain)?)
        };
        let read = |directory: &PathBuf| (directory.clone(), file_in(directory).read(decode));
        let copies = LocalCopies::from_iter(directories.iter().map(read));
        let quorum = total / 2 + 1;
        let mut usable = directories.len();
        for (directory, error) in copies.unusable {
            usable -= 1;
            match error {
                CopyError::Unreadable(error) => return Err(error),
                // Skip a damaged file if the rest still intersect every write quorum.
                _ if usable + quorum > total => {}
                _ => {
                    let path = directory.display();
                    return Err(io::Error::other(format!(
                        "{path} holds a damaged sarsen.bootstrap file"
                    )));
                }
            }
        }
        let state = copies
            .intact
            .into_iter()
            .fold(StoredState::default(), StoredState::merge);
        Ok(Self {
            directories,
            quorum,
            cipher,
            key_id,
            state,
        })
    }

    /// Restores the acceptor.
    pub(crate) fn acceptor(&self) -> Acceptor<BootstrapDecision> {
        let accepted = self.state.accepted.clone();
        let accepted = accepted.map(|(ballot, value)| (ballot.into(), value));
        Acceptor::restore(self.state.promised.map(Into::into), accepted)
    }

    /// Returns the stored decision, if any.
    pub(crate) fn decision(&self) -> Option<BootstrapDecision> {
        self.state.decision.clone()
    }

    /// Durably writes the acceptor to a majority of the directories.
    pub(crate) fn save_acceptor(
        &mut self,
        acceptor: &Acceptor<BootstrapDecision>,
    ) -> io::Result<()> {
        let accepted = acceptor.accepted().cloned();
        self.write(StoredState {
            promised: acceptor.promised().map(Into::into),
            accepted: accepted.map(|(ballot, value)| (ballot.into(), value)),
            decision: None,
        })
    }

    /// Stores the decision on a best-effort basis. It is not a promise, and peers can send it
    /// again.
    ///
    /// A node that has not voted stores nothing: it is joining a running deployment, and the file
    /// would let a thief of one drive guess the root password.
    pub(crate) fn save_decision(&mut self, decision: &BootstrapDecision) {
        if self.state.promised.is_none() {
            return;
        }
        let _ = self.write(StoredState {
            decision: Some(decision.clone()),
            ..self.state.clone()
        });
    }

    /// Overwrites and deletes the state once the drives are formatted.
    pub(crate) fn remove_files(&mut self) {
        for directory in &self.directories {
            if let Err(error) = file_in(directory).write(&[]) {
                let directory = directory.display();
                tracing::warn!(%directory, %error, "failed to remove the bootstrap state");
            }
        }
    }

    fn write(&mut self, state: StoredState) -> io::Result<()> {
        let plain = serde_json::to_vec(&state)?;
        let encrypted = self.cipher.encrypt(RECORD_NAME, 0, &plain);
        let encrypted = [&self.key_id[..], &encrypted.map_err(io::Error::other)?].concat();
        let write = |directory: &PathBuf| {
            let error = file_in(directory).write(&encrypted).err()?;
            Some(format!("{}: {error}", directory.display()))
        };
        let failed: Vec<String> = self.directories.iter().filter_map(write).collect();
        if self.directories.len() - failed.len() < self.quorum {
            let reason = failed.into_iter().next();
            let reason =
                reason.unwrap_or_else(|| "too few drive directories are readable".to_owned());
            return Err(io::Error::other(reason));
        }
        self.state = state;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use types::NodeId;

    use super::*;

    #[test]
    fn node_that_has_not_voted_does_not_store_the_decision() {
        let dir = tempfile::tempdir().unwrap();
        let key = JoinKey::from_cluster_secret(&[1; 32]);
        let mut storage = AcceptorStorage::open(vec![dir.path().to_owned()], 1, &key).unwrap();
        let deployment = types::DeploymentId::from_bytes([2; 16]);
        storage.save_decision(&BootstrapDecision::new(deployment, [3; 32]));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn promise_requires_and_survives_any_majority_of_directories() {
        let dir = tempfile::tempdir().unwrap();
        let key = JoinKey::derive("a", "b");
        let paths: Vec<PathBuf> = (0..3)
            .map(|index| dir.path().join(index.to_string()))
            .collect();
        let open = |blank: &[PathBuf]| AcceptorStorage::open(blank.to_vec(), 3, &key).unwrap();
        let node = NodeId::new(1);
        let promise =
            |round| Acceptor::restore(Some(quorum::bootstrap::ProposalId { round, node }), None);
        let obstacle = |index: usize| paths[index].join("sarsen.bootstrap.new");

        fs::create_dir_all(obstacle(1)).unwrap();
        open(&paths).save_acceptor(&promise(1)).unwrap();
        fs::create_dir_all(obstacle(2)).unwrap();
        let reason = open(&paths)
            .save_acceptor(&promise(2))
            .unwrap_err()
            .to_string();
        assert!(reason.starts_with(&format!("{}: ", paths[1].display())));
        assert!(open(&paths[..1]).save_acceptor(&promise(2)).is_err());

        // The first directory, which has the most writes, is temporarily offline.
        (1..3).for_each(|index| fs::remove_dir(obstacle(index)).unwrap());
        open(&paths[1..]).save_acceptor(&promise(3)).unwrap();
        assert!(open(&paths).acceptor() == promise(3));

        let damage = |index: usize| {
            let file = BootstrapFile::AcceptorState
                .read(&paths[index])
                .unwrap()
                .unwrap();
            let truncated = &file[..file.len() - 1];
            BootstrapFile::AcceptorState
                .write(&paths[index], truncated)
                .unwrap();
        };
        damage(1);
        assert!(open(&paths).acceptor() == promise(3));
        damage(2);
        assert!(AcceptorStorage::open(paths.clone(), 3, &key).is_err());
    }
}
