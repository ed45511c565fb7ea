//! Inspects this node's drive directories and decides which of them are usable.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use drive::{BootstrapFile, PathState, inspect, inspect_unused};
use health::drives_to_read;
use rustix::io::Errno;
use server_config::Endpoint;
use server_host::fs_check::{FsPolicy, unsupported_fs};
use types::{DeploymentId, DriveNumber, Geometry, NodeId};

use crate::directories::{INSPECT_TIMEOUT, drive_format, run_parallel};
use crate::drive_handle::REMOVED_REASON;
use crate::error::DiscoveryError;
use crate::minio_drive::check_outside_minio;
use crate::registry::Arguments;

/// A configured drive directory and its contents.
pub(super) struct DriveDir {
    pub(super) path: PathBuf,
    /// The number of the drive that is registered at this path.
    pub(super) number: DriveNumber,
    pub(super) found: PathState,
    /// For a drive that was formatted but never opened, what `found` would be after unformatting.
    unused: Option<PathState>,
    /// Whether the drive is left over from an interrupted format and is treated as blank.
    pub(super) partly_formatted: bool,
    /// Why the file system is unsupported, if it is.
    fs_problem: Option<&'static str>,
    /// Whether a marker file records that other drives of this node are mount points.
    has_mount_marker: bool,
    /// Whether the node's arguments name it, as opposed to only the registry.
    is_argument: bool,
    /// Why the directory is not used, if it was rejected.
    pub(super) rejection: Option<String>,
}

impl DriveDir {
    pub(super) fn reject(&mut self, reason: impl Into<String>) {
        self.rejection.get_or_insert(reason.into());
    }

    /// Fails the start if the arguments name the directory, and otherwise leaves it unused.
    pub(super) fn refuse(&mut self, error: DiscoveryError) -> Result<(), DiscoveryError> {
        if self.is_argument {
            return Err(error);
        }
        self.found = PathState::Unreadable(Errno::PERM);
        self.reject(error.to_string());
        Ok(())
    }

    /// Returns the path and the reason why it is unusable.
    fn describe_problem(&self) -> String {
        let found = || self.found.to_string();
        let reason = self.rejection.clone().unwrap_or_else(found);
        format!("{}: {reason}", self.path.display())
    }
}

/// Inspects all directories of a node in parallel. Fails if one is inside a drive of MinIO.
pub(super) fn inspect_dirs(
    endpoints: &[Endpoint],
    node_id: NodeId,
    arguments: &Arguments,
) -> Result<Vec<DriveDir>, DiscoveryError> {
    let configured: Vec<(DriveNumber, &Endpoint)> = DriveNumber::all()
        .zip(endpoints)
        .filter(|(_, endpoint)| endpoint.node == node_id)
        .collect();
    let inspect_job = |(_, endpoint): &(DriveNumber, &Endpoint)| {
        let path = endpoint.path.clone();
        move || {
            if let Err(found) = check_outside_minio(&path) {
                return Err(DiscoveryError::Unusable { path, found });
            }
            let has_mount_marker = matches!(BootstrapFile::Mounts.read(&path), Ok(Some(_)));
            Ok((
                inspect(&path),
                inspect_unused(&path),
                unsupported_fs(&path),
                has_mount_marker,
            ))
        }
    };
    let inspected = run_parallel(
        configured.iter().map(inspect_job).collect(),
        INSPECT_TIMEOUT,
    );
    let dir =
        |((number, endpoint), inspected): ((DriveNumber, &Endpoint), Option<Result<_, _>>)| {
            let timed_out = (PathState::Unreadable(Errno::TIMEDOUT), None, None, false);
            let ((found, unused, fs_problem, has_mount_marker), error) = match inspected.transpose()
            {
                Ok(state) => (state.unwrap_or(timed_out), None),
                Err(error) => (timed_out, Some(error)),
            };
            let mut dir = DriveDir {
                is_argument: arguments.local_paths().any(|path| *path == endpoint.path),
                path: endpoint.path.clone(),
                number,
                found,
                unused,
                partly_formatted: false,
                fs_problem,
                has_mount_marker,
                rejection: None,
            };
            error.map_or(Ok(()), |error| dir.refuse(error))?;
            Ok(dir)
        };
    configured.into_iter().zip(inspected).map(dir).collect()
}

/// Fails if a newer release has used a drive of this node's deployment. Starting without that drive
/// could serve outdated data, or lead to its replacement.
///
/// The deployment is the `recorded` one if any drive has it, or else any of the most common ones.
pub(super) fn check_not_too_new(
    dirs: &[DriveDir],
    recorded: Option<DeploymentId>,
) -> Result<(), DiscoveryError> {
    let mut counts = count_deployments(dirs);
    for dir in dirs {
        if let PathState::TooNew(_, deployment) = dir.found {
            *counts.entry(deployment).or_default() += 1;
        }
    }
    let is_own = |id: DeploymentId| match recorded {
        Some(recorded) if counts.contains_key(&recorded) => id == recorded,
        _ => counts.get(&id) == counts.values().max(),
    };
    match dirs
        .iter()
        .find(|dir| matches!(dir.found, PathState::TooNew(_, id) if is_own(id)))
    {
        Some(dir) => Err(DiscoveryError::Unusable {
            path: dir.path.clone(),
            found: dir.found.to_string(),
        }),
        None => Ok(()),
    }
}

/// Treats all drives as blank if their formatting was interrupted: some directories are blank and no
/// drive was ever opened.
pub(super) fn reset_interrupted_formats(dirs: &mut [DriveDir]) {
    let holds_nothing = |dir: &DriveDir| is_blank(dir) || dir.unused.is_some();
    if !(dirs.iter().any(is_blank) && dirs.iter().all(holds_nothing)) {
        return;
    }
    for dir in dirs {
        if let Some(empty) = dir.unused.take() {
            dir.found = empty;
            dir.partly_formatted = true;
        }
    }
}

/// Rejects file systems that do not make synced data durable, unless `fs_policy` allows them.
pub(super) fn check_file_systems(
    dirs: &mut [DriveDir],
    fs_policy: FsPolicy,
) -> Result<(), DiscoveryError> {
    for dir in dirs {
        if let Err(reason) = fs_policy.admit(&dir.path, dir.fs_problem) {
            let path = dir.path.clone();
            dir.refuse(DiscoveryError::FileSystem { path, reason })?;
        }
    }
    Ok(())
}

/// Returns whether any drive of this node, present or missing, is a mount point.
pub(super) fn has_mounts(dirs: &[DriveDir]) -> bool {
    let implies_mounts = |dir: &DriveDir| {
        drive_format(&dir.found).map(|format| format.mounted || dir.has_mount_marker)
    };
    let mut used = dirs.iter().filter(|dir| dir.rejection.is_none());
    used.any(|dir| implies_mounts(dir) == Some(true))
}

/// Records on plain directories that other drives are mount points, so that this is known even when
/// all mounts are missing.
pub(super) fn write_mount_markers(dirs: &[DriveDir]) {
    let needs_marker = |dir: &&DriveDir| {
        let is_plain = matches!(&dir.found, PathState::Formatted(drive) if !drive.mounted);
        is_plain && !dir.has_mount_marker && dir.rejection.is_none()
    };
    let write_marker = |dir: &DriveDir| {
        let path = dir.path.clone();
        move || {
            if let Err(error) = BootstrapFile::Mounts.write(&path, &[]) {
                tracing::warn!(path = %path.display(), %error, "failed to write the mount marker");
            }
        }
    };
    if has_mounts(dirs) {
        run_parallel(
            dirs.iter().filter(needs_marker).map(write_marker).collect(),
            INSPECT_TIMEOUT,
        );
    }
}

/// Returns whether the directory is empty or missing.
pub(super) fn is_blank(dir: &DriveDir) -> bool {
    matches!(dir.found, PathState::Empty { .. } | PathState::Missing)
}

/// Checks that all directories of a node without formatted drives are blank.
///
/// A node with peers may be a replacement, so it skips unreadable directories if most are empty
/// mount points. Plain directories do not count: they may be the bare mount points of a failed
/// controller.
pub(super) fn reject_unusable(
    dirs: &mut [DriveDir],
    has_peers: bool,
) -> Result<(), DiscoveryError> {
    let is_new = |dir: &&DriveDir| dir.found == PathState::Empty { mounted: true };
    let can_continue = has_peers && 2 * dirs.iter().filter(is_new).count() > dirs.len();
    for dir in dirs.iter_mut().filter(|dir| !is_blank(dir)) {
        if can_continue && matches!(dir.found, PathState::Unreadable(_)) {
            dir.reject(dir.found.to_string());
        } else {
            dir.refuse(DiscoveryError::Unusable {
                path: dir.path.clone(),
                found: dir.found.to_string(),
            })?;
        }
    }
    Ok(())
}

/// Counts the formatted drives of each deployment.
pub(super) fn count_deployments(dirs: &[DriveDir]) -> BTreeMap<DeploymentId, usize> {
    let mut counts = BTreeMap::new();
    for drive in dirs.iter().filter_map(|dir| drive_format(&dir.found)) {
        *counts.entry(drive.identity.deployment).or_default() += 1;
    }
    counts
}

/// Returns the deployment with the most drives, or `None` if no drive is formatted.
pub(super) fn most_common_deployment(dirs: &[DriveDir]) -> Option<DeploymentId> {
    let counts = count_deployments(dirs).into_iter();
    counts.max_by_key(|(_, count)| *count).map(|(id, _)| id)
}

/// Fails if two deployments have half of the drives each: either could start read-only.
pub(super) fn check_unambiguous(dirs: &[DriveDir]) -> Result<(), DiscoveryError> {
    let counts = count_deployments(dirs).into_iter();
    let mut halves = counts.filter(|(_, count)| 2 * count == dirs.len());
    match (halves.next(), halves.next()) {
        (Some((one, _)), Some((other, _))) => Err(DiscoveryError::Ambiguous(one, other)),
        _ => Ok(()),
    }
}

/// Offline reason for an empty directory that has not been formatted yet.
pub(crate) const EMPTY_DIR: &str = "the directory is empty";
/// Offline reason for an empty directory that should be a mount point.
pub(crate) const MOUNT_MISSING: &str =
    "mount is missing: the directory is empty, and other drives of this node are mount points";

/// Matches directories to the drive positions of an existing deployment, and rejects the rest.
///
/// A drive is accepted at any path on its own node, but only once. An empty directory is accepted
/// as a replacement if its position is free.
pub(super) fn assign_positions(
    dirs: &mut [DriveDir],
    deployment: DeploymentId,
    endpoints: &[Endpoint],
    node_id: NodeId,
) {
    let mounts = has_mounts(dirs);
    // Of two copies of a drive, prefer the one at the configured path.
    let mut order: Vec<&mut DriveDir> = dirs.iter_mut().collect();
    let is_in_place = |dir: &DriveDir| {
        drive_format(&dir.found).map(|drive| drive.identity.number) == Some(dir.number)
    };
    order.sort_by_key(|dir| !is_in_place(dir));
    let mut taken: BTreeMap<DriveNumber, PathBuf> = BTreeMap::new();
    for dir in &mut order {
        let Some(drive) = drive_format(&dir.found) else {
            continue;
        };
        if drive.identity.deployment != deployment {
            dir.reject("drive belongs to another deployment");
            continue;
        }
        let number = drive.identity.number;
        let Some(&Endpoint { node, .. }) = endpoints.get(number.index()) else {
            dir.reject("drive is not in this node's registry");
            continue;
        };
        if let Some(other) = taken.get(&number) {
            dir.reject(occupied_reason(other));
        } else if node == NodeId::NONE {
            dir.reject(REMOVED_REASON);
        } else if node != node_id {
            dir.reject(format!("drive belongs to node {node}"));
        } else {
            taken.insert(number, dir.path.clone());
        }
    }
    for dir in order {
        match (&dir.found, taken.get(&dir.number)) {
            (PathState::Formatted(_) | PathState::ReadOnly(_), _) => {}
            (PathState::Empty { .. }, Some(other)) => dir.reject(occupied_reason(other)),
            (PathState::Empty { mounted: false }, _) if mounts => dir.reject(MOUNT_MISSING),
            (PathState::Empty { .. }, None) => {}
            (PathState::TooNew(_, id), _) if *id != deployment => {
                dir.reject("drive belongs to another deployment");
            }
            (other, _) => dir.reject(other.to_string()),
        }
    }
}

/// Returns the offline reason for a directory whose position is occupied by `other`.
fn occupied_reason(other: &Path) -> String {
    format!("{} already occupies this drive position", other.display())
}

/// Returns whether the directory holds a drive that has not been rejected.
pub(super) fn is_usable(dir: &DriveDir) -> bool {
    dir.rejection.is_none() && drive_format(&dir.found).is_some()
}

/// Checks that a single node has enough usable drives to read at least one row.
pub(super) fn check_read_quorum(
    dirs: &[DriveDir],
    geometry: Geometry,
) -> Result<(), DiscoveryError> {
    let needed = drives_to_read(geometry);
    let usable = dirs.iter().filter(|dir| is_usable(dir)).count();
    match dirs.iter().find(|dir| !is_usable(dir)) {
        Some(first) if usable < needed => Err(DiscoveryError::TooFewDrives {
            usable,
            drives: dirs.len(),
            needed,
            reason: first.describe_problem(),
        }),
        _ => Ok(()),
    }
}

/// Checks that a cluster node has at least one usable drive. It cannot check quorums by itself.
pub(super) fn check_any_usable(dirs: &[DriveDir]) -> Result<(), DiscoveryError> {
    match dirs.first() {
        Some(first) if dirs.iter().all(|dir| dir.rejection.is_some()) => {
            Err(DiscoveryError::NoDrive {
                drives: dirs.len(),
                reason: first.describe_problem(),
            })
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use drive::{FormatLevel, TooNew};

    use super::*;

    #[test]
    fn too_new_check_skips_drives_of_other_deployments() {
        let id = |byte: u8| DeploymentId::from_bytes([byte; 16]);
        let error = TooNew::check(FormatLevel(2), FormatLevel(1)).unwrap_err();
        let dirs = [1u8, 2, 2, 3].map(|byte| DriveDir {
            path: byte.to_string().into(),
            number: DriveNumber::new(0),
            found: PathState::TooNew(error, id(byte)),
            unused: None,
            partly_formatted: false,
            fs_problem: None,
            has_mount_marker: false,
            is_argument: true,
            rejection: None,
        });
        for (recorded, own) in [(None, "2"), (Some(id(3)), "3")] {
            let Err(DiscoveryError::Unusable { path, .. }) = check_not_too_new(&dirs, recorded)
            else {
                panic!("a too-new drive was accepted");
            };
            assert_eq!(path, Path::new(own));
        }
    }
}
