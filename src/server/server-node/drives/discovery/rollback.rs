//! Detects drives that have lost acknowledged writes.

use drive::{Drive, Identity, LocalDrive, Options, RebuildState};
use futures_util::future::BoxFuture;

use crate::drives::discovery::{Topology, open_drive};

/// More batches than a drive writes in weeks.
const POSITION_JUMP: u64 = 1 << 32;

/// Reopens drives whose log is behind the position that other drives recorded for them.
///
/// Such a drive was restored from a copy, rolled back by the underlying storage, or replaced. It
/// does not count toward quorum until it is rebuilt, and its log resumes after the recorded
/// position.
pub fn reopen_rolled_back(topology: &Topology) {
    for handle in topology.local_handles() {
        let Some(drive) = handle.local() else {
            continue;
        };
        let identity = drive.identity();
        let expected = position_seen_by_peers(topology, &identity);
        if drive.log_positions().0 >= expected {
            continue;
        }
        drop(drive);
        // Blocking on the close is fine during startup.
        drop(handle.detach("drive is being reopened"));
        let options = Options {
            expected_position: expected,
            ..topology.options.clone()
        };
        match open_drive(handle.path(), &identity, &options) {
            Ok(drive) => handle.attach(drive.into()),
            Err(error) => handle.mark_offline(&error),
        }
    }
}

/// Returns the log position of each drive by its number, which a removal does not change.
pub fn log_positions(topology: &Topology) -> Vec<u64> {
    topology
        .all_handles()
        .iter()
        .map(|handle| handle.log_positions().0)
        .collect()
}

/// Like [`reopen_rolled_back`], for peers that became reachable after Raft started writing.
///
/// Those writes can mask a rollback, so this compares the earlier [`log_positions`]. The drives
/// must not have served requests since, or peers would have recorded newer positions.
pub(crate) fn demote_rolled_back<'a>(
    topology: &'a Topology,
    before: &'a [u64],
) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        for (handle, before) in topology.all_handles().iter().zip(before) {
            let expected = position_seen_by_peers(topology, &handle.identity());
            let drive = handle
                .local()
                .filter(|drive| drive.rebuild_state() == RebuildState::InSync);
            let Some(drive) = drive.filter(|_| *before < expected) else {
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

/// Makes a drive count toward quorum although it lost writes. Advances its log past any position
/// that a peer, reachable or not, may have recorded.
///
/// # Errors
///
/// Fails if the drive cannot be written.
pub(crate) fn accept_stale_drive(drive: &LocalDrive) -> BoxFuture<'_, Result<(), drive::Error>> {
    Box::pin(async move {
        let position = drive.log_positions().0.saturating_add(POSITION_JUMP);
        drive.advance_log_past(position).await?;
        drive.record_admission(drive.losses());
        drive.set_rebuild_state(RebuildState::InSync).await
    })
}

/// Returns the highest log position that the other drives recorded for a drive.
fn position_seen_by_peers(topology: &Topology, identity: &Identity) -> u64 {
    let number = identity.number;
    let peers = topology.handles().filter(|peer| peer.number() != number);
    let known = peers.flat_map(|peer| peer.log_positions().1);
    let known = known.filter(|(drive, _)| *drive == number);
    known.map(|(_, position)| position).max().unwrap_or(0)
}
