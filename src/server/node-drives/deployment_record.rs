//! Distinguishes missing mounts from a first start.
//!
//! The evidence has to be off the drives: `/etc/fstab`, and a record in the state directory or, by
//! default, in the home directory.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use drive::{CopyFile, CopyResult, FormatLevel, PathState, TooOld};
use serde::{Deserialize, Serialize};
use server_config::Config;
use types::DeploymentId;

use crate::directories::{INSPECT_TIMEOUT, run_parallel};
use crate::error::DiscoveryError;
use crate::minio_drive::DATA_DIR;
use crate::registry::Registry;

const FILE_NAME: &str = "deployment.json";
/// The parent of the default state directories, in the home directory.
const NODES_DIR: &str = ".sarsen/nodes";
const FSTAB: &str = "/etc/fstab";
const MOUNT_TABLE: &str = "/proc/self/mounts";

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Contents {
    /// The format level of the state directory. `None` if it is below level 8.
    format_level: Option<FormatLevel>,
    deployment: String,
    /// The mount points that have held this node's drives.
    mounts: BTreeSet<PathBuf>,
    /// The directories of this node's drives.
    drives: BTreeSet<PathBuf>,
    /// Leads to the other drives if those in the arguments have failed.
    registry: Option<Registry>,
}

/// Returns the directory for the records of the node with these drives.
///
/// Several nodes and hosts can share a home directory. A node's record is the one that lists any of
/// its drives, so that it is still found after drives are added or removed.
pub(crate) fn find_directory(
    state_dir: Option<&Path>,
    home_dir: Option<&Path>,
    drives: &BTreeSet<PathBuf>,
) -> Option<PathBuf> {
    if let Some(directory) = state_dir {
        return Some(directory.to_owned());
    }
    let host = rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned();
    let parent = home_dir?.join(NODES_DIR).join(host);
    if drives
        .iter()
        .any(|drive| resolve(&parent).starts_with(resolve(drive)))
    {
        return None;
    }
    // Without its mount, nothing shows that an argument stands for the data directory inside it.
    let inner = drives.iter().map(|drive| drive.join(DATA_DIR));
    let names = BTreeSet::from_iter(inner.chain(drives.iter().cloned()));
    let lists_a_drive =
        |directory: &PathBuf| has_record(directory, |record| !record.drives.is_disjoint(&names));
    let existing = list(&parent).into_iter().filter(lists_a_drive).min();
    let hash = blake3::hash(drives.first()?.as_os_str().as_encoded_bytes());
    Some(existing.unwrap_or_else(|| parent.join(format!("{:.16}", hash.to_hex()))))
}

/// Returns the default directories, of any host name, that record `deployment` and either one of
/// `drives` or only drives that have since been moved away.
pub(crate) fn find_former_directories(
    home_dir: &Path,
    deployment: DeploymentId,
    drives: &BTreeSet<PathBuf>,
) -> Vec<PathBuf> {
    let is_former = |directory: &PathBuf| {
        has_record(directory, |record| {
            record.deployment == deployment.to_string()
                && (!record.drives.is_disjoint(drives)
                    || record.drives.iter().all(|drive| list(drive).is_empty()))
        })
    };
    let hosts = list(&home_dir.join(NODES_DIR));
    let directories = hosts.iter().flat_map(|host| list(host));
    directories.filter(is_former).collect()
}

/// Returns the entries of a directory, or none if it cannot be read.
fn list(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).collect()
}

/// Returns drive paths in the form in which they are recorded.
pub(crate) fn absolute_paths<'a>(drives: impl Iterator<Item = &'a Path>) -> BTreeSet<PathBuf> {
    let absolute = drives.filter_map(|drive| std::path::absolute(drive).ok());
    absolute.collect()
}

/// Returns whether a node has a state directory without a record, or only empty drives. Blocks.
pub fn is_new_machine(state_dir: Option<&Path>, drives: &[PathBuf]) -> bool {
    if state_dir.is_some_and(|directory| !directory.join(FILE_NAME).exists()) {
        return true;
    }
    let inspections = drives
        .iter()
        .cloned()
        .map(|path| move || drive::inspect(&path));
    let found = run_parallel(inspections.collect(), INSPECT_TIMEOUT);
    found
        .iter()
        .all(|state| matches!(state, Some(PathState::Empty { .. } | PathState::Missing)))
}

/// Returns the registry in the record of the node with these drives. Blocks.
pub(crate) fn recorded_registry<'a>(
    config: &Config,
    drives: impl Iterator<Item = &'a PathBuf>,
) -> Option<Registry> {
    let Contents {
        deployment,
        registry,
        ..
    } = DeploymentRecord::load(config, drives).contents;
    registry.filter(|registry| registry.deployment == deployment)
}

/// Adds a registry and the node's `drives` to the record in `directory`, if it has one. Blocks.
pub(crate) fn record_registry(directory: &Path, registry: &Registry, drives: &[&Path]) {
    let path = directory.join(FILE_NAME);
    if let Ok(Some(mut contents)) = read(&path)
        && contents.registry.as_ref() != Some(registry)
    {
        contents.registry = Some(registry.clone());
        contents.drives.extend(drives.iter().map(PathBuf::from));
        if let Err(error) = CopyFile::OffDrives(&path).write_json(&contents) {
            tracing::warn!(path = %path.display(), %error, "failed to record the cluster registry");
        }
    }
}

/// The state directory's record of the deployment that this node belongs to.
#[derive(Default)]
pub(crate) struct DeploymentRecord {
    /// `None` without a state or home directory.
    pub(crate) path: Option<PathBuf>,
    contents: Contents,
    /// The configured drive directories.
    drives: BTreeSet<PathBuf>,
    /// Why an existing file is unusable.
    damage: Option<String>,
}

impl DeploymentRecord {
    /// Reads the record of the node with these drives. It is empty if there is no file.
    pub(crate) fn load<'a>(config: &Config, drives: impl Iterator<Item = &'a PathBuf>) -> Self {
        let drives = absolute_paths(drives.map(PathBuf::as_path));
        let (state_dir, home_dir) = (config.state_dir.as_deref(), config.home_dir.as_deref());
        let directory = find_directory(state_dir, home_dir, &drives);
        let Some(path) = directory.map(|directory| directory.join(FILE_NAME)) else {
            return Self::default();
        };
        let (contents, damage) = match read(&path) {
            Ok(contents) => (contents.unwrap_or_default(), None),
            // The home directory may belong to another user. `save` logs a warning.
            Err(_) if config.state_dir.is_none() && !path.exists() => Default::default(),
            Err(error) => (Contents::default(), Some(error.to_string())),
        };
        Self {
            path: Some(path),
            drives,
            contents,
            damage,
        }
    }

    pub(crate) fn directory(&self) -> Option<PathBuf> {
        Some(self.path.as_ref()?.parent()?.to_owned())
    }

    pub(crate) fn deployment(&self) -> Option<DeploymentId> {
        DeploymentId::parse(&self.contents.deployment).ok()
    }

    /// Fails if the record is below the baseline format level.
    pub(crate) fn check_not_too_old(&self) -> Result<(), DiscoveryError> {
        if let Some(path) = &self.path
            && self.deployment().is_some()
            && self.contents.format_level < Some(FormatLevel::BASELINE)
        {
            return Err(DiscoveryError::Unusable {
                path: path.clone(),
                found: format!(
                    "the state directory was {TooOld}; set another SARSEN_STATE_DIR for the new one"
                ),
            });
        }
        Ok(())
    }

    /// Fails if another deployment than `found` is recorded. `None` stands for a new one.
    pub(crate) fn check_deployment(
        &self,
        found: Option<DeploymentId>,
    ) -> Result<(), DiscoveryError> {
        let Some((recorded, record)) = self.deployment().zip(self.path.clone()) else {
            return Ok(());
        };
        match found {
            Some(found) if found == recorded => Ok(()),
            Some(found) => Err(DiscoveryError::DeploymentMismatch {
                record,
                recorded,
                found,
            }),
            None => Err(DiscoveryError::DrivesMissing { record, recorded }),
        }
    }

    /// Checks that a node without any formatted drive may format `drives`.
    pub(crate) fn check_blank_node(&self, drives: &[PathBuf]) -> Result<(), DiscoveryError> {
        if let Some((record, reason)) = self.path.clone().zip(self.damage.clone()) {
            return Err(DiscoveryError::RecordUnreadable { record, reason });
        }
        match self.find_missing_mount(drives) {
            Some((mount, listed_in)) => Err(DiscoveryError::NotMounted { mount, listed_in }),
            None => Ok(()),
        }
    }

    /// Returns a mount point that should hold one of `drives` but is not mounted, and the file that
    /// lists it.
    pub(crate) fn find_missing_mount(&self, drives: &[PathBuf]) -> Option<(PathBuf, PathBuf)> {
        let mounted = read_mount_points(MOUNT_TABLE);
        let fstab = read_mount_points(FSTAB);
        let fstab = fstab.iter().map(|mount| (mount, Path::new(FSTAB)));
        let recorded = self.contents.mounts.iter();
        let recorded = recorded.filter_map(|mount| Some((mount, self.path.as_deref()?)));
        let expected: Vec<_> = fstab.chain(recorded).collect();
        for drive in drives.iter().map(|drive| resolve(drive)) {
            // Without a mount table there is nothing to compare with.
            let Some(actual) = mount_point_of(&drive, &mounted) else {
                continue;
            };
            let is_missing = |mount: &Path| drive.starts_with(mount) && !actual.starts_with(mount);
            if let Some((mount, listed_in)) = expected.iter().find(|(mount, _)| is_missing(mount)) {
                return Some((mount.to_path_buf(), listed_in.to_path_buf()));
            }
        }
        None
    }

    /// Records the deployment and the mount points of `drives`. A failure is only logged, because
    /// the state directory may be a read-only mount that supplies the cluster secret.
    pub(crate) fn save<'a>(
        &self,
        deployment: DeploymentId,
        drives: impl Iterator<Item = &'a Path>,
    ) {
        let Some(path) = &self.path else {
            return tracing::warn!(
                "there is no directory off the drives to record the deployment in, so missing \
                 mounts may go undetected; set SARSEN_STATE_DIR"
            );
        };
        let mounted = read_mount_points(MOUNT_TABLE);
        let mut contents = self.contents.clone();
        contents.format_level = Some(FormatLevel::BASELINE);
        contents.deployment = deployment.to_string();
        contents.drives.clone_from(&self.drives);
        let mounts = drives.filter_map(|drive| mount_point_of(&resolve(drive), &mounted));
        contents.mounts.extend(mounts.cloned());
        if contents != self.contents
            && let Err(error) = CopyFile::OffDrives(path).write_json(&contents)
        {
            tracing::warn!(
                path = %path.display(),
                %error,
                "failed to record the deployment; missing mounts may go undetected"
            );
        }
    }
}

fn read(path: &Path) -> CopyResult<Contents> {
    let contents: Option<Contents> = CopyFile::OffDrives(path).read_json()?;
    if let Some(contents) = &contents {
        DeploymentId::parse(&contents.deployment).map_err(io::Error::other)?;
    }
    Ok(contents)
}

/// Returns whether `directory` has an intact record that meets `condition`.
fn has_record(directory: &Path, condition: impl Fn(&Contents) -> bool) -> bool {
    matches!(read(&directory.join(FILE_NAME)), Ok(Some(record)) if condition(&record))
}

/// Makes a path absolute and resolves symbolic links in the part of it that exists.
pub(crate) fn resolve(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let resolved = path.ancestors().find_map(|existing| {
        let rest = path.strip_prefix(existing).ok()?;
        Some(existing.canonicalize().ok()?.join(rest))
    });
    resolved.unwrap_or(path)
}

fn mount_point_of<'a>(path: &Path, mounts: &'a BTreeSet<PathBuf>) -> Option<&'a PathBuf> {
    path.ancestors().find_map(|ancestor| mounts.get(ancestor))
}

fn read_mount_points(table: &str) -> BTreeSet<PathBuf> {
    parse_mount_points(&String::from_utf8_lossy(
        &fs::read(table).unwrap_or_default(),
    ))
}

/// Returns the mount points of a table in the format of fstab(5).
fn parse_mount_points(table: &str) -> BTreeSet<PathBuf> {
    let entries = table
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'));
    entries
        .filter_map(|line| line.split_whitespace().nth(1))
        .filter(|mount| mount.starts_with('/'))
        .map(|mount| mount.replace("\\040", " ").into())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_table_parser_skips_comments_and_swap() {
        let table = " #/dev/a /old xfs\n/dev/b none swap\n\nLABEL=c\t/mnt/my\\040disk/ xfs nofail";
        assert_eq!(
            parse_mount_points(table),
            [PathBuf::from("/mnt/my disk")].into()
        );
    }
}
