//! Checks the metadata directory before any drive is opened, and removes the subdirectories of
//! replaced drives (`docs/internals/drive-engine.md`).

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cluster_state::{ClusterState, State};
use drive::{DriveFormat, MetadataDir, MetadataState, inspect_metadata};
use futures_util::future::BoxFuture;
use health::drives_to_read;
use layout::Layout;
use placement::ConfiguredParity;
use server_host::fs_check::unsupported_fs;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use types::{DriveId, DriveNumber, Geometry, NodeId};

use crate::directories::{INSPECT_TIMEOUT, run_parallel};
use crate::discovery::{DriveDiscovery, worst_case_intact};
use crate::error::DiscoveryError;
use crate::state_init::is_quorum_member;
use crate::topology::Topology;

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
             mount the original one, or see docs/deploy/sizing.md"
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

/// A row that has, or may have, too few intact drives to rebuild the others.
#[derive(Debug, PartialEq, Eq)]
pub struct SourceShortage {
    /// The intact drives of the row.
    pub intact: usize,
    /// The drives that a read needs.
    pub needed: usize,
}

impl SourceShortage {
    fn of_row(geometry: Geometry, intact: usize) -> Option<Self> {
        let needed = drives_to_read(geometry);
        (intact < needed).then_some(Self { intact, needed })
    }
}

/// Returns a row, of either width, that depends on a `lost` drive and cannot be read from the
/// `intact` ones.
fn find_shortage(
    layout: &Layout,
    parity: ConfiguredParity,
    lost: &BTreeSet<DriveNumber>,
    intact: &BTreeSet<DriveNumber>,
) -> Option<SourceShortage> {
    let intact = intact - lost;
    let previous = layout.previous_layout();
    [layout].into_iter().chain(&previous).find_map(|layout| {
        let rows = layout
            .rows
            .iter()
            .filter(|row| lost.iter().any(|drive| row.depends_on(*drive)));
        let fewest = rows
            .map(|row| row.voters(|drive| intact.contains(&drive)).len())
            .min()?;
        SourceShortage::of_row(layout.classes(parity).standard, fewest)
    })
}

/// Like [`find_shortage`], but assumes that any of the `drives` may form a row.
fn find_possible_shortage(
    geometry: Geometry,
    drives: impl Iterator<Item = DriveNumber>,
    lost: &BTreeSet<DriveNumber>,
    intact: &BTreeSet<DriveNumber>,
) -> Option<SourceShortage> {
    let missing = drives.filter(|drive| lost.contains(drive) || !intact.contains(drive));
    SourceShortage::of_row(geometry, worst_case_intact(geometry, missing.count()))
}

/// Returns whether a layout with drives on `nodes` has the hardware to be read without `node`. This
/// decides only whether it is worth waiting for [`find_shortage`].
fn may_be_readable_without(
    geometry: Geometry,
    nodes: impl Iterator<Item = NodeId> + Clone,
    node: NodeId,
) -> bool {
    let spare = geometry.drives() - drives_to_read(geometry);
    let counts = placement::drives_per_node(nodes.clone()).into_iter();
    nodes.filter(|owner| *owner == node).count() <= spare
        || counts.map(|count| count.min(spare)).sum::<usize>() >= geometry.drives()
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
        if self.registry.code.width == 1 {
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
        if let Err(reason) = self.fs_policy.admit(path, fs_problem) {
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
        let nodes = self
            .endpoints
            .iter()
            .map(|drive| drive.node)
            .filter(|node| *node != NodeId::NONE);
        dir.may_rebuild =
            self.has_peers && may_be_readable_without(self.geometry(), nodes, self.node_id);
        contents.check(path, dir.may_rebuild)?;
        let with_state = |states: &[MetadataState]| {
            let drives = self.deployment_drives().into_iter().zip(&contents.drives);
            let matching = drives.filter(|(_, (_, state))| states.contains(state));
            BTreeSet::from_iter(matching.map(|((_, drive), _)| drive.identity.number))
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
    pub fn has_lost_metadata(&self) -> bool {
        !self.lost_metadata.is_empty()
    }

    /// Returns a row whose lost indexes cannot be rebuilt from this node's other drives and the
    /// `remote` ones. `layout` must be current.
    pub fn find_source_shortage(
        &self,
        remote: &BTreeSet<DriveNumber>,
        layout: Option<&Layout>,
    ) -> Option<SourceShortage> {
        let intact = &self.intact_metadata | remote;
        let drives = self
            .registry
            .groups
            .iter()
            .flat_map(|group| &group.drives)
            .copied();
        match layout {
            Some(layout) => find_shortage(layout, self.parity, &self.lost_metadata, &intact),
            None => find_possible_shortage(self.geometry(), drives, &self.lost_metadata, &intact),
        }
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
    use types::Epoch;

    use super::*;

    #[test]
    fn lost_index_is_discarded_only_if_its_rows_can_be_read_without_it() {
        let drives = |row: u16, positions: std::ops::Range<u16>| {
            BTreeSet::from_iter(positions.map(|at| DriveNumber::new(8 * row + at)))
        };
        let lost = drives(1, 0..2);
        let check = |layout: Option<&Layout>, intact| {
            let found = match layout {
                Some(layout) => find_shortage(layout, <_>::default(), &lost, &intact),
                None => find_possible_shortage(
                    Geometry::new(6, 2).unwrap(),
                    DriveNumber::all().take(16),
                    &lost,
                    &intact,
                ),
            };
            found.map(|found| found.intact)
        };
        let mut layout = Layout::new(8, 2, (0..16).map(NodeId::new));
        let shortage = |intact| check(Some(&layout), intact);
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
            "other rows do not count"
        );

        let from = |first| &drives(0, first..8) | &drives(1, 2..8);
        assert_eq!(check(None, from(0)), None, "no possible row is short");
        assert_eq!(check(None, from(1)), Some(5), "the rows are unknown");
        assert_eq!(check(Some(&layout), from(1)), None);
        layout.rows[1].drives[7] = DriveNumber::new(0);
        assert_eq!(
            check(Some(&layout), from(1)),
            Some(5),
            "a position has moved"
        );
        assert_eq!(check(Some(&layout), from(0)), None);
        let arrival = layout::Arrival {
            since: Epoch::from_u64(1),
            phase: layout::ArrivalPhase::Rebuilding,
            sources: [].into(),
        };
        layout.rows[1].arrivals.insert(7, arrival);
        assert_eq!(check(Some(&layout), from(0)), Some(5), "it is rebuilding");
    }

    #[test]
    fn node_waits_for_peers_only_if_rows_can_tolerate_its_loss() {
        let waits = |nodes: u64, drives: u64| {
            let owners = (0..nodes * drives).map(|drive| NodeId::new(drive % nodes));
            may_be_readable_without(Geometry::new(12, 4).unwrap(), owners, NodeId::new(0))
        };
        assert!(waits(4, 4) && waits(4, 16) && waits(17, 1));
        assert!(!waits(1, 32) && !waits(2, 16));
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
