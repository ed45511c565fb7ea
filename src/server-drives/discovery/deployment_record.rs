//! Distinguishes missing mounts from a first start (decision 0035).
//!
//! The evidence has to be off the drives: a record in the state directory, and `/etc/fstab`.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use types::DeploymentId;

use crate::discovery::DiscoveryError;

const FILE_NAME: &str = "deployment.json";
const FSTAB: &str = "/etc/fstab";
const MOUNT_TABLE: &str = "/proc/self/mounts";

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Contents {
    deployment: String,
    /// The mount points that have held this node's drives.
    #[serde(default)]
    mounts: BTreeSet<PathBuf>,
}

/// The state directory's record of the deployment that this node belongs to.
#[derive(Default)]
pub(super) struct DeploymentRecord {
    /// `None` without a state directory.
    path: Option<PathBuf>,
    contents: Contents,
    /// Why an existing file is unusable.
    damage: Option<String>,
}

impl DeploymentRecord {
    /// Reads the record. It is empty if there is no state directory or no file.
    pub(super) fn load(state_dir: Option<&Path>) -> Self {
        let Some(path) = state_dir.map(|directory| directory.join(FILE_NAME)) else {
            return Self::default();
        };
        let (contents, damage) = match read(&path) {
            Ok(contents) => (contents, None),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Default::default(),
            Err(error) => (Contents::default(), Some(error.to_string())),
        };
        Self {
            path: Some(path),
            contents,
            damage,
        }
    }

    pub(super) fn deployment(&self) -> Option<DeploymentId> {
        DeploymentId::parse(&self.contents.deployment).ok()
    }

    /// Fails if another deployment than `found` is recorded. `None` stands for a new one.
    pub(super) fn check_deployment(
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
    pub(super) fn check_blank_node(&self, drives: &[PathBuf]) -> Result<(), DiscoveryError> {
        if let Some((record, reason)) = self.path.clone().zip(self.damage.clone()) {
            return Err(DiscoveryError::RecordUnreadable { record, reason });
        }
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
            if let Some((mount, listed_in)) = expected.iter().find(|(it, _)| is_missing(it)) {
                return Err(DiscoveryError::NotMounted {
                    mount: mount.to_path_buf(),
                    listed_in: listed_in.to_path_buf(),
                });
            }
        }
        Ok(())
    }

    /// Records the deployment and the mount points of `drives`. A failure is only logged, because
    /// the state directory may be a read-only mount that supplies the cluster secret.
    pub(super) fn save<'a>(
        &self,
        deployment: DeploymentId,
        drives: impl Iterator<Item = &'a Path>,
    ) {
        let Some(path) = &self.path else { return };
        let mounted = read_mount_points(MOUNT_TABLE);
        let mut contents = self.contents.clone();
        contents.deployment = deployment.to_string();
        let mounts = drives.filter_map(|drive| mount_point_of(&resolve(drive), &mounted));
        contents.mounts.extend(mounts.cloned());
        if contents != self.contents
            && let Err(error) = write(path, &contents)
        {
            tracing::warn!(
                path = %path.display(),
                %error,
                "failed to record the deployment; missing mounts may go undetected"
            );
        }
    }
}

fn read(path: &Path) -> io::Result<Contents> {
    let contents: Contents = serde_json::from_slice(&fs::read(path)?)?;
    DeploymentId::parse(&contents.deployment).map_err(io::Error::other)?;
    Ok(contents)
}

/// Replaces the file atomically and durably.
fn write(path: &Path, contents: &Contents) -> io::Result<()> {
    let directory = path.parent().unwrap_or(path);
    fs::create_dir_all(directory)?;
    let temporary = path.with_extension(format!("{}.new", std::process::id()));
    let mut file = File::create(&temporary)?;
    file.write_all(&serde_json::to_vec_pretty(contents)?)?;
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    File::open(directory)?.sync_all()
}

/// Makes a path absolute and resolves symbolic links in the part of it that exists.
fn resolve(path: &Path) -> PathBuf {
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
