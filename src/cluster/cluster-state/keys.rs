//! Master key rotations, the random versions of built-in master keys, and re-wrap jobs.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::buckets::Encryption;
use crate::built_in_keys::{KeyMaterial, KeyVersions};
use crate::command_error::CommandError;
use crate::shared::Shared;
use crate::state::State;

/// Maximum number of stored jobs, running or finished.
const JOBS_MAX: usize = 32;
/// Maximum number of keys in the built-in keyring.
const BUILT_IN_MAX: usize = 1_000;
/// Random versions of all built-in keys. They must fit into a drive's `sarsen.keys` file (4 MiB).
const BUILT_IN_VERSIONS_MAX: usize = 5_000;

/// The state of master keys and re-wrap jobs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MasterKeyState {
    /// The key generation: the epoch of the last entry that required new bucket keys on all nodes.
    pub key_generation: u64,
    /// The key generation of each master key's last rotation, by key name.
    pub rotated: BTreeMap<String, u64>,
    /// The names of the keys created in the built-in keyring.
    pub built_in: BTreeSet<String>,
    /// Re-wrap jobs by ID, which is the key generation that the job started.
    pub jobs: BTreeMap<u64, RewrapJob>,
    /// The random versions of built-in keys. A key without one derives from the cluster secret.
    #[serde(default, skip_serializing_if = "KeyVersions::is_empty")]
    pub versions: Shared<KeyVersions>,
}

/// A job that re-encrypts the envelopes of objects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RewrapJob {
    /// The access key that started the job.
    pub requested_by: String,
    /// The key configuration of the node that accepted the job. A node with a different one must
    /// not run it.
    pub key_config: String,
    /// Selects the objects and their new key. If `None`, every outdated envelope is re-wrapped with
    /// the newest version of its own key.
    pub batch: Option<KeyRotateSpec>,
    /// The start time in Unix milliseconds.
    pub started_ms: u64,
    /// The last checkpoint.
    pub progress: RewrapProgress,
}

/// A batch job of the type `keyrotate`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRotateSpec {
    /// The job definition, as submitted.
    pub definition: String,
    /// The bucket.
    pub bucket: String,
    /// The prefix of the object keys.
    pub prefix: String,
    /// The target encryption.
    pub encryption: Encryption,
    /// The new encryption context.
    pub context: String,
    /// Selects versions written in this range of Unix milliseconds.
    pub written_ms: std::ops::Range<u64>,
    /// If not empty, selects versions with one of these tags. Values are patterns.
    pub tags: Vec<(String, String)>,
    /// Like `tags`, for headers and user metadata.
    pub metadata: Vec<(String, String)>,
    /// Selects versions that use this master key.
    pub master: Option<String>,
}

/// A checkpoint from which any node can resume a job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RewrapProgress {
    /// The job's state.
    pub state: RewrapJobState,
    /// The last bucket and key whose versions were all processed.
    pub after: Option<(String, String)>,
    /// The number of processed versions.
    pub scanned: u64,
    /// The number of re-wrapped versions.
    pub rewrapped: u64,
    /// The number of versions and incomplete uploads that could not be re-wrapped.
    pub failed: u64,
    /// The most recent error.
    pub error: Option<String>,
    /// How many processed versions and uploads still depend on each master key, by `SOURCE/NAME`.
    pub in_use: BTreeMap<String, u64>,
    /// The time of the checkpoint in Unix milliseconds.
    pub updated_ms: u64,
}

/// The state of a re-wrap job.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RewrapJobState {
    /// Running, or queued behind older jobs.
    #[default]
    Running,
    /// All objects were processed.
    Done,
    /// Cancelled by an operator.
    Cancelled,
}

/// A change to [`MasterKeyState`]. Variants are only ever added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeysChange {
    /// Records that a master key has a new version.
    Rotated(String),
    /// Starts a job.
    Start(Box<RewrapJob>),
    /// Stores a job's checkpoint. Rejected once the job has ended.
    Advance(u64, RewrapProgress),
    /// Cancels a job.
    Cancel(u64),
    /// Creates a built-in key with a random first version.
    CreateBuiltIn(String, KeyMaterial),
    /// Adds a random version to a built-in key, and starts a new key generation.
    RotateBuiltIn(String, KeyMaterial),
    /// Adds versions that a restore or a recovery had dropped. Never refused.
    Reinstate(KeyVersions),
}

impl State {
    /// Adds built-in key versions to a state that is about to be restored or recovered.
    pub fn merge_key_versions(&mut self, versions: &KeyVersions) {
        self.keys.make_mut().merge_versions(versions);
    }
}

impl RewrapJob {
    /// Whether the job is running or queued.
    pub fn is_running(&self) -> bool {
        self.progress.state == RewrapJobState::Running
    }
}

impl MasterKeyState {
    /// Returns the key generation of a master key's last rotation, or 0 if there was none.
    pub fn version(&self, name: &str) -> u64 {
        self.rotated.get(name).copied().unwrap_or(0)
    }

    pub(crate) fn apply(&mut self, change: &KeysChange, epoch: u64) -> Result<(), CommandError> {
        match change {
            KeysChange::CreateBuiltIn(name, _) if self.built_in.contains(name) => {
                return Err(CommandError::NameTaken);
            }
            KeysChange::CreateBuiltIn(..) if self.built_in.len() >= BUILT_IN_MAX => {
                return Err(CommandError::Full);
            }
            KeysChange::Rotated(name) => {
                self.rotated.insert(name.clone(), epoch);
                self.key_generation = epoch;
            }
            KeysChange::CreateBuiltIn(..) | KeysChange::RotateBuiltIn(..)
                if self.versions.len() >= BUILT_IN_VERSIONS_MAX =>
            {
                return Err(CommandError::Full);
            }
            KeysChange::CreateBuiltIn(name, material) => {
                self.built_in.insert(name.clone());
                self.versions.make_mut().add(name, material, epoch);
            }
            KeysChange::RotateBuiltIn(name, material) => {
                self.versions.make_mut().add(name, material, epoch);
                self.key_generation = epoch;
            }
            KeysChange::Reinstate(versions) => {
                if self.merge_versions(versions) {
                    self.key_generation = epoch;
                }
            }
            KeysChange::Start(job) => {
                if self.jobs.len() >= JOBS_MAX {
                    let finished = self.jobs.iter().find(|(_, job)| !job.is_running());
                    let oldest = *finished.ok_or(CommandError::TooManyJobs)?.0;
                    self.jobs.remove(&oldest);
                }
                self.jobs.insert(epoch, RewrapJob::clone(job));
                self.key_generation = epoch;
            }
            KeysChange::Advance(id, progress) => {
                self.running_job_mut(*id)?.progress.clone_from(progress)
            }
            KeysChange::Cancel(id) => {
                self.running_job_mut(*id)?.progress.state = RewrapJobState::Cancelled
            }
        }
        Ok(())
    }

    /// Adds key versions from another copy of the cluster state. Returns whether any was missing.
    pub(crate) fn merge_versions(&mut self, versions: &KeyVersions) -> bool {
        let missing = versions.missing_from(&self.versions, usize::MAX);
        self.built_in.extend(missing.names().cloned());
        self.versions.make_mut().merge(&missing);
        !missing.is_empty()
    }

    fn running_job_mut(&mut self, id: u64) -> Result<&mut RewrapJob, CommandError> {
        let job = self.jobs.get_mut(&id).filter(|job| job.is_running());
        job.ok_or(CommandError::NoSuchJob)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reinstating_keeps_the_versions_of_both_diverged_states() {
        let material = || KeyMaterial::generate().unwrap();
        let create = |name: &str| KeysChange::CreateBuiltIn(name.to_owned(), material());
        let rotate = || KeysChange::RotateBuiltIn("shared".to_owned(), material());
        let mut kept = MasterKeyState::default();
        kept.apply(&create("shared"), 1).unwrap();
        assert_eq!(
            kept.apply(&create("shared"), 2),
            Err(CommandError::NameTaken)
        );
        let mut dropped = kept.clone();
        kept.apply(&rotate(), 3).unwrap();
        dropped.apply(&create("newer"), 3).unwrap();
        dropped.apply(&rotate(), 4).unwrap();

        let reinstate = KeysChange::Reinstate(KeyVersions::clone(&dropped.versions));
        kept.apply(&reinstate, 9).unwrap();
        kept.apply(&reinstate, 10).unwrap();
        assert_eq!((kept.versions.len(), kept.key_generation), (4, 9));
        assert!(kept.built_in.contains("newer"));
        let newest = |keys: &MasterKeyState| keys.versions.newest("shared");
        assert_eq!(newest(&kept), newest(&dropped));
    }

    #[test]
    fn cancellation_is_final_and_only_ended_jobs_are_evicted() {
        let start = KeysChange::Start(Box::new(RewrapJob {
            requested_by: "root".to_owned(),
            key_config: String::new(),
            batch: None,
            started_ms: 0,
            progress: RewrapProgress::default(),
        }));
        let mut keys = MasterKeyState::default();
        for epoch in (1..).take(JOBS_MAX) {
            keys.apply(&start, epoch).unwrap();
        }
        assert_eq!(keys.apply(&start, 100), Err(CommandError::TooManyJobs));
        keys.apply(&KeysChange::Cancel(2), 101).unwrap();
        let late = KeysChange::Advance(2, RewrapProgress::default());
        assert_eq!(keys.apply(&late, 102), Err(CommandError::NoSuchJob));
        keys.apply(&start, 103).unwrap();
        assert!(keys.jobs.values().all(RewrapJob::is_running));
        assert_eq!((keys.jobs.len(), keys.key_generation), (JOBS_MAX, 103));
    }
}
