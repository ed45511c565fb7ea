//! Detects drives that have lost acknowledged writes.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use drive::{CopyFile, Drive, LocalDrive, Options, RebuildState};
use futures_util::future::{BoxFuture, join_all};
use types::DriveNumber;

use crate::drive_handle::{DriveHandle, close, open_drive};
use crate::topology::Topology;

/// More batches than a drive writes in weeks.
const POSITION_JUMP: u64 = 1 << 32;

/// Log positions by drive ID.
pub(crate) type DrivePositions = BTreeMap<String, u64>;

/// Reopens drives whose log lacks a position that other drives or this node recorded for them.
///
/// Such a drive was restored from a copy, rolled back by the underlying storage, or replaced. It
/// does not count toward quorum until it is rebuilt, and its log resumes after the recorded
/// position.
pub fn reopen_rolled_back(topology: &Topology) {
    let recorded = topology.load_drive_positions();
    for handle in topology.local_handles() {
        let Some(drive) = handle.local() else {
            continue;
        };
        let identity = drive.identity();
        let mut seen = positions_seen_by_peers(topology, identity.number);
        seen.extend(recorded.get(&identity.drive.to_string()));
        let Some(expected_position) = position_to_pass(&drive, &seen) else {
            continue;
        };
        drop(drive);
        // Blocking on the close is fine during startup.
        let detached = handle.detach("drive is being reopened");
        let closed_at = detached.map_or(0, close);
        let options = Options {
            expected_position: expected_position.max(closed_at + 1),
            ..topology.options.clone()
        };
        match open_drive(handle.path(), &identity, &options) {
            Ok(drive) => handle.attach(drive.into()),
            Err(error) => handle.mark_offline(&error),
        }
    }
}

/// Starts a run on each local drive, so that peers which respond later can still expose a rollback.
pub fn start_runs(topology: &Topology) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        let drives = topology.open_drives();
        join_all(drives.iter().map(|drive| start_run(drive))).await;
    })
}

/// Like [`start_runs`], for one drive. A drive that is full or read-only serves without that.
pub(crate) fn start_run(drive: &LocalDrive) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        if let Err(error) = drive.start_run(cluster_state::system_clock()()).await {
            tracing::debug!(path = %drive.path().display(), %error, "failed to record the start of a run");
        }
    })
}

/// Like [`reopen_rolled_back`], for peers that became reachable after Raft started writing. The
/// drives must not have served requests since [`start_runs`].
pub fn demote_rolled_back(topology: &Topology) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        for handle in topology.local_handles() {
            let seen = positions_seen_by_peers(topology, handle.number());
            let drive = handle
                .local()
                .filter(|drive| drive.rebuild_state() == RebuildState::InSync);
            let Some(drive) = drive else { continue };
            let Some(expected) = position_to_pass(&drive, &seen) else {
                continue;
            };
            tracing::error!(path = %handle.path().display(), "drive has lost acknowledged writes; it does not count toward quorum until it is \
             rebuilt");
            let demoted = match drive.set_rebuild_state(RebuildState::Rebuilding).await {
                Ok(()) => drive.advance_log_past(expected).await,
                failed => failed,
            };
            drop(drive);
            if let Err(error) = demoted {
                handle.mark_offline(&error.to_string());
            }
        }
    })
}

/// Returns whether another drive knows a position from a run that `drive` has lost.
pub(crate) fn has_lost_run(topology: &Topology, drive: &LocalDrive) -> bool {
    let seen = positions_seen_by_peers(topology, drive.identity().number);
    seen.into_iter().any(|position| drive.has_skipped(position))
}

/// Makes a drive count toward quorum although it lost writes. Advances its log past any position
/// that a peer, reachable or not, may have recorded.
///
/// # Errors
///
/// Fails if the drive cannot be written.
pub fn accept_stale_drive(drive: &LocalDrive) -> BoxFuture<'_, Result<(), drive::Error>> {
    Box::pin(async move {
        let position = drive.log_positions().0.saturating_add(POSITION_JUMP);
        drive.advance_log_past(position).await?;
        drive.record_admission(drive.losses());
        drive.set_rebuild_state(RebuildState::InSync).await
    })
}

/// Returns the highest of the `seen` positions, if the drive's log lacks any of them.
fn position_to_pass(drive: &LocalDrive, seen: &[u64]) -> Option<u64> {
    let end = drive.log_positions().0;
    let is_lost = |position: &u64| *position > end || drive.has_skipped(*position);
    let highest = seen.iter().copied().max();
    highest.filter(|_| seen.iter().any(is_lost))
}

/// Returns the log positions that the other drives recorded for a drive.
fn positions_seen_by_peers(topology: &Topology, number: DriveNumber) -> Vec<u64> {
    let peers = topology.handles().filter(|peer| peer.number() != number);
    let known = peers.flat_map(|peer| peer.log_positions().1);
    let known = known.filter(|(drive, _)| *drive == number);
    known.map(|(_, position)| position).collect()
}

impl Topology {
    /// Returns `None` for a deployment of one drive, which nothing could rebuild.
    fn drive_positions_path(&self) -> Option<PathBuf> {
        let path = self.record_path("drive-positions");
        path.filter(|_| self.handles().nth(1).is_some())
    }

    fn load_drive_positions(&self) -> DrivePositions {
        let read = |path: PathBuf| CopyFile::OffDrives(&path).read_json().ok()?;
        self.drive_positions_path()
            .and_then(read)
            .unwrap_or_default()
    }

    /// Records the log positions of the local drives off those drives, unless they are `stored`
    /// already. An offline drive keeps its entry. Blocks.
    pub(crate) fn store_drive_positions(&self, stored: Option<DrivePositions>) -> DrivePositions {
        let stored = stored.unwrap_or_else(|| self.load_drive_positions());
        let entry = |handle: &Arc<DriveHandle>| {
            let id = handle.identity().drive.to_string();
            let position = handle.local().map(|drive| drive.log_positions().0);
            let position = position.or(stored.get(&id).copied())?;
            Some((id, position))
        };
        let positions: DrivePositions = self.local_handles().filter_map(entry).collect();
        if let Some(path) = self.drive_positions_path().filter(|_| positions != stored)
            && let Err(error) = CopyFile::OffDrives(&path).write_json(&positions)
        {
            // The Raft position is in the same directory, and its writer logs a warning.
            tracing::debug!(path = %path.display(), %error, "failed to record the drives' log positions");
        }
        positions
    }
}
