//! Master key rotations, the random versions of built-in master keys, and re-wrap jobs.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::buckets::Encryption;
use crate::built_in_keys::{KeyMaterial, KeyVersions};
use crate::command_error::CommandError;
use crate::shared::Shared;
use crate::state::State;

/// Jobs that are remembered, running or not.
const JOBS_MAX: usize = 32;
/// Keys of the built-in keyring.
const BUILT_IN_MAX: usize = 1_000;
/// Random versions of all built-in keys. They must fit into a drive's `sarsen.keys` file (4 MiB).
const BUILT_IN_VERSIONS_MAX: usize = 5_000;

/// Rotations and re-wraps.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MasterKeyState {
    /// The last entry that asked all nodes for new bucket keys, packed.
    #[serde(rename = "era")]
    pub key_generation: u64,
    /// The era that began when a master key got its newest version, by the key's name.
    pub rotated: BTreeMap<String, u64>,
    /// The names of keys that were made in the built-in keyring.
    pub built_in: BTreeSet<String>,
    /// By the era that each began.
    pub jobs: BTreeMap<u64, RewrapJob>,
    /// The random versions of built-in keys. A key without one derives from the cluster secret.
    #[serde(default, skip_serializing_if = "KeyVersions::is_empty")]
    pub versions: Shared<KeyVersions>,
}

/// A re-wrap.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RewrapJob {
    /// The access key of whoever asked for it.
    #[serde(rename = "by")]
    pub requested_by: String,
    /// The keys of the node that was asked. One with others must not go on with it.
    #[serde(rename = "setup")]
    pub key_config: String,
    /// Which objects get which key. Without it, each that is behind gets the newest version of its own.
    pub batch: Option<KeyRotateSpec>,
    /// When it was asked for, in milliseconds.
    pub started_ms: u64,
    /// How far it is.
    pub progress: RewrapProgress,
}

/// A batch job of the type `keyrotate`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRotateSpec {
    /// As it was written.
    pub definition: String,
    /// The bucket.
    pub bucket: String,
    /// What keys of objects begin with.
    pub prefix: String,
    /// The key that they get.
    pub encryption: Encryption,
    /// Their new encryption context.
    pub context: String,
    /// Only versions that were written within this time, in milliseconds.
    pub written_ms: std::ops::Range<u64>,
    /// Only those with one of these tags, if any are named. Values are patterns.
    pub tags: Vec<(String, String)>,
    /// Likewise, headers and metadata.
    pub metadata: Vec<(String, String)>,
    /// Only those under this master key.
    pub master: Option<String>,
}

/// How far a job is. Another node goes on from here.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RewrapProgress {
    /// Whether it goes on.
    pub state: RewrapJobState,
    /// The bucket and the key up to which all versions were seen.
    pub after: Option<(String, String)>,
    /// Versions that got another key.
    pub rewrapped: u64,
    /// Versions and open uploads that should have and did not.
    pub failed: u64,
    /// Why the last of them did not.
    pub error: Option<String>,
    /// How many of the versions and uploads that were seen need each master key afterwards, by `SOURCE/NAME`.
    pub in_use: BTreeMap<String, u64>,
    /// When this was so, in milliseconds.
    pub updated_ms: u64,
}

/// Whether a job goes on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RewrapJobState {
    /// It does, or waits for older ones.
    #[default]
    Running,
    /// It has seen everything.
    Done,
    /// Somebody ended it.
    Cancelled,
}

/// A change of these. Variants are only ever added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeysChange {
    /// The built-in keyring gets a key that derives from the cluster secret. Only in old entries.
    Create(String),
    /// A master key has a new version.
    Rotated(String),
    /// A job begins.
    Start(Box<RewrapJob>),
    /// It got further. Refused once it is over.
    Advance(u64, RewrapProgress),
    /// It ends where it is.
    Cancel(u64),
    /// Creates a built-in key with a random first version.
    CreateBuiltIn(String, KeyMaterial),
    /// Adds a random version to a built-in key, and begins an era.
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
    /// Whether there is more to do.
    pub fn is_running(&self) -> bool {
        self.progress.state == RewrapJobState::Running
    }
}

impl MasterKeyState {
    /// The era in which a master key got its newest version.
    pub fn version(&self, name: &str) -> u64 {
        self.rotated.get(name).copied().unwrap_or(0)
    }

    pub(crate) fn apply(&mut self, change: &KeysChange, epoch: u64) -> Result<(), CommandError> {
        match change {
            KeysChange::Create(name) if self.built_in.contains(name) => {
                return Err(CommandError::NameTaken);
            }
            KeysChange::Create(_) if self.built_in.len() >= BUILT_IN_MAX => {
                return Err(CommandError::Full);
            }
            KeysChange::Create(name) => drop(self.built_in.insert(name.clone())),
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
                self.apply(&KeysChange::Create(name.clone()), epoch)?;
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
