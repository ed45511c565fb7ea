//! Checks the metadata directory before any drive is opened, and removes the subdirectories of
//! replaced drives (decision 0098).

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cluster_state::{ClusterState, State};
use drive::{DriveFormat, MetadataDir, MetadataState, inspect_metadata};
use futures_util::future::BoxFuture;
use server_config::Endpoint;
use server_host::fs_check::unsupported_fs;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use types::{DriveId, NodeId};

use crate::drives::discovery::{
    DiscoveryError, DriveDiscovery, DrivePosition, INSPECT_TIMEOUT, SetLayout, Topology,
    run_parallel,
};
use crate::drives::state_init::is_quorum_member;

/// Interval between searches for the subdirectories of replaced drives.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(60);

/// What a metadata directory holds.
struct Contents {
    /// The metadata of each of this node's drives, by the drive's path.
    drives: Vec<(PathBuf, MetadataState)>,
    /// Whether other drives have subdirectories.
    has_other_drives: bool,
}

impl Contents {
    /// Returns whether any drive's metadata is in `state`.
    fn has(&self, state: &MetadataState) -> bool {
        self.drives.iter().any(|(_, found)| found == state)
    }

    /// Fails if the node must not start with the directory at `path`. If it is the right one for
    /// some drives, the others are left to fail when they are opened.
    fn check(&self, path: &Path, may_rebuild: bool) -> Result<(), DiscoveryError> {
        if self.has(&MetadataState::Present) {
            return Ok(());
        }
        for (drive, state) in &self.drives {
            if let MetadataState::Unavailable(reason) = state {
                return Err(unusable(drive, reason));
            }
        }
        let problem = if !self.has(&MetadataState::Lost) {
            return Ok(());
        } else if self.has_other_drives {
            "the metadata directory belongs to other drives; mount this node's, or an empty one"
        } else if may_rebuild {
            return Ok(());
        } else {
            "the metadata directory is empty, and no other nodes can rebuild this node's drives; \
             mount the original one, or see docs/deploy/metadata-ssd.md"
        };
        Err(unusable(path, problem))
    }
}

fn unusable(path: &Path, found: impl Into<String>) -> DiscoveryError {
    DiscoveryError::Unusable {
        path: path.to_owned(),
        found: found.into(),
    }
}

fn inspect_contents(
    path: &Path,
    drives: Vec<(PathBuf, DriveFormat)>,
) -> io::Result<(MetadataDir, Contents)> {
    let dir = MetadataDir::open(path)?;
    let is_own = |id: &DriveId| drives.iter().any(|(_, drive)| drive.identity.drive == *id);
    let has_other_drives = !dir.list_drives()?.iter().all(is_own);
    let inspect = |(path, drive)| (path, inspect_metadata(&drive, Some(&dir)));
    let contents = Contents {
        drives: drives.into_iter().map(inspect).collect(),
        has_other_drives,
    };
    Ok((dir, contents))
}

/// An erasure set with too few intact drives to rebuild the others.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SourceShortage {
    /// The pool, and the number of the set within it.
    pub(crate) set: (u16, u16),
    pub(crate) intact: usize,
    pub(crate) needed: usize,
}

/// Returns the number of drives that it takes to read the objects of a set.
fn drives_to_read<S>(set: &SetLayout<S>) -> usize {
    let geometry = set.classes.standard;
    geometry.read_quorum().max(geometry.data())
}

/// Returns the first set that has a `lost` drive and cannot be read from the `intact` ones.
fn find_shortage<S>(
    sets: &[SetLayout<S>],
    lost: &BTreeSet<DrivePosition>,
    intact: &BTreeSet<DrivePosition>,
) -> Option<SourceShortage> {
    sets.iter().find_map(|set| {
        let is_member = |drive: &&DrivePosition| (drive.pool, drive.set) == set.id;
        lost.iter().find(is_member)?;
        let intact = intact.difference(lost).filter(is_member).count();
        let needed = drives_to_read(set);
        (intact < needed).then_some(SourceShortage {
            set: set.id,
            intact,
            needed,
        })
    })
}

/// Returns whether the drives of the other nodes suffice to read a set.
fn is_readable_without(set: &SetLayout<Endpoint>, node: NodeId) -> bool {
    let remote = set.drives.iter().filter(|drive| drive.node != node);
    remote.count() >= drives_to_read(set)
}

impl DriveDiscovery {
    /// Checks the configured metadata directory, or the absence of one, against the drives. Blocks
    /// with a timeout, and does not write.
    pub(super) fn check_metadata_dir(&mut self, path: Option<&Path>) -> Result<(), DiscoveryError> {
        let drives = self.deployment_drives().into_iter();
        let Some(path) = path else {
            for (path, drive) in drives {
                if let MetadataState::Unavailable(reason) = inspect_metadata(drive, None) {
                    return Err(unusable(path, reason));
                }
            }
            return Ok(());
        };
        let is_standalone = |set: &SetLayout<Endpoint>| match &set.drives[..] {
            [only] => only.node == self.node_id,
            _ => false,
        };
        if self.sets.iter().any(is_standalone) {
            return Err(unusable(
                path,
                "an erasure set of one drive cannot use --metadata-dir; start without it",
            ));
        }
        let drives = drives.map(|(path, drive)| (path.to_owned(), drive.clone()));
        let (owned_path, drives) = (path.to_owned(), drives.collect());
        let job = move || {
            inspect_contents(&owned_path, drives).map(|found| (found, unsupported_fs(&owned_path)))
        };
        let inspected = run_parallel(vec![job], INSPECT_TIMEOUT).pop().flatten();
        let inspected = inspected.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()));
        let ((mut dir, contents), fs_problem) = inspected.map_err(|error| {
            let problem = format!("cannot use the metadata directory: {error}; mount or create it");
            unusable(path, problem)
        })?;
        if let Some(reason) = fs_problem.filter(|reason| !self.fs_policy.allows(reason)) {
            let path = path.to_owned();
            return Err(DiscoveryError::FileSystem { path, reason });
        }
        if !contents.has(&MetadataState::Present)
            && let Some((mount, listed_in)) = self.record.find_missing_mount(&[path.to_owned()])
        {
            let problem = format!(
                "the metadata directory's mount is missing; mount {}, or remove it from {}",
                mount.display(),
                listed_in.display()
            );
            return Err(unusable(path, problem));
        }
        dir.may_rebuild = (self.sets.iter()).all(|set| is_readable_without(set, self.node_id));
        contents.check(path, dir.may_rebuild)?;
        let with_state = |states: &[MetadataState]| {
            let drives = self.deployment_drives().into_iter().zip(&contents.drives);
            let matching = drives.filter(|(_, (_, state))| states.contains(state));
            BTreeSet::from_iter(matching.map(|((_, drive), _)| (&drive.identity).into()))
        };
        let lost = with_state(&[MetadataState::Lost]);
        self.intact_metadata = with_state(&[MetadataState::Present, MetadataState::OnDrive]);
        if dir.may_rebuild {
            self.lost_metadata = lost;
        }
        // A subdirectory that disappears after this check has not been checked against the peers.
        dir.may_rebuild = self.has_lost_metadata();
        self.metadata_dir = Some(dir);
        Ok(())
    }

    /// Returns whether opening the drives would discard the index of any of them.
    pub(crate) fn has_lost_metadata(&self) -> bool {
        !self.lost_metadata.is_empty()
    }

    /// Returns a set whose lost indexes cannot be rebuilt from this node's other drives and the
    /// `remote` ones.
    pub(crate) fn find_source_shortage(
        &self,
        remote: &BTreeSet<DrivePosition>,
    ) -> Option<SourceShortage> {
        let intact = &self.intact_metadata | remote;
        find_shortage(&self.sets, &self.lost_metadata, &intact)
    }
}

/// Removes the subdirectories of replaced drives from the metadata directory. Runs forever if the
/// node has one.
pub fn remove_obsolete_metadata(
    topology: Arc<Topology>,
    cluster_state: Arc<ClusterState>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        while let Some(dir) = &topology.options.metadata_dir {
            if let Err(error) = remove_obsolete(dir, &topology, &cluster_state).await {
                tracing::debug!(%error, "failed to clean up the metadata directory");
            }
            sleep(CLEANUP_INTERVAL).await;
        }
    })
}

async fn remove_obsolete(
    dir: &MetadataDir,
    topology: &Topology,
    cluster_state: &ClusterState,
) -> io::Result<()> {
    let listed_dir = dir.clone();
    for drive in spawn_blocking(move || listed_dir.list_drives()).await?? {
        // Until its replacement is rebuilt, an old drive may still be needed.
        let is_obsolete = || {
            let state = cluster_state.view();
            is_unassigned(&state, drive)
                && topology.local_handles().all(|handle| {
                    (handle.local()).is_some_and(|local| is_quorum_member(&state, &local))
                })
        };
        if !(is_obsolete() && cluster_state.barrier().await.is_ok() && is_obsolete()) {
            continue;
        }
        let (dir, deployment) = (dir.clone(), topology.deployment);
        match spawn_blocking(move || dir.remove_obsolete(deployment, drive)).await? {
            Ok(true) => tracing::info!(%drive, "removed the metadata of a replaced drive"),
            Ok(false) => {}
            Err(error) => {
                tracing::warn!(%drive, %error, "failed to remove the metadata of a replaced drive");
            }
        }
    }
    Ok(())
}

/// Returns whether every position is known to hold another drive. A restore leaves positions
/// without a drive ID.
fn is_unassigned(state: &State, drive: DriveId) -> bool {
    let drive = drive.to_string();
    let mut assigned = state.assignments.values().map(|assigned| &assigned.drive);
    assigned.all(|assigned| !assigned.is_empty() && *assigned != drive)
}

#[cfg(test)]
mod tests {
    use drive::MetadataState::{Lost, OnDrive, Present, Unavailable};

    use placement::StorageClasses;

    use super::*;

    #[test]
    fn lost_index_is_discarded_only_if_its_set_can_be_read_without_it() {
        let set = |set| SetLayout {
            id: (0, set),
            pattern: String::new(),
            classes: StorageClasses::new(8, "EC:2".parse().ok(), None).unwrap(),
            drives: vec![(); 8],
        };
        let sets = [set(0), set(1)];
        let drives = |set, indexes: std::ops::Range<u8>| {
            let position = |index| DrivePosition {
                pool: 0,
                set,
                index,
            };
            indexes.map(position).collect::<BTreeSet<_>>()
        };
        let lost = drives(1, 0..2);
        let shortage = |intact| find_shortage(&sets, &lost, &intact).map(|found| found.intact);
        assert_eq!(shortage(drives(1, 2..8)), None);
        assert_eq!(shortage(drives(1, 3..8)), Some(5));
        assert_eq!(
            shortage(drives(1, 0..7)),
            Some(5),
            "lost drives do not count"
        );
        assert_eq!(
            shortage(drives(0, 0..8)),
            Some(0),
            "other sets do not count"
        );
    }

    #[test]
    fn node_starts_only_with_its_own_directory_or_an_empty_one_that_peers_can_refill() {
        let check = |states: &[MetadataState], has_other_drives, may_rebuild| {
            let drives = states.iter().map(|state| ("/d".into(), state.clone()));
            let contents = Contents {
                drives: drives.collect(),
                has_other_drives,
            };
            let result = contents.check(Path::new("/ssd"), may_rebuild);
            result
                .err()
                .map(|error| error.to_string())
                .unwrap_or_default()
        };
        let unmounted = || Unavailable("not mounted".into());
        assert_eq!(check(&[], true, false), "");
        assert_eq!(check(&[OnDrive, OnDrive], true, false), "");
        assert_eq!(check(&[Present, Lost, unmounted()], true, false), "");
        assert_eq!(check(&[Lost, OnDrive], false, true), "");
        assert_eq!(check(&[Lost, unmounted()], false, true), "/d: not mounted");
        assert!(check(&[Lost, OnDrive], false, false).contains("no other nodes can rebuild"));
        assert!(check(&[Lost, Lost], true, true).contains("belongs to other drives"));
    }
}
