//! Drives that have forgotten what they acknowledged.

use drive::{Drive, Identity, LocalDrive, Options, RebuildState};

use crate::discovery::{Topology, find_position, open_drive};

/// More batches than a drive writes in weeks.
const POSITION_JUMP: u64 = 1 << 32;

/// Finds drives that know less than their peers remember of their seats: restored from a copy,
/// rolled back by what lies below them, or new. They are opened again as empty ones: they do not
/// vote, and their log goes on behind what was remembered.
pub(crate) fn reopen_rolled_back(topology: &Topology) {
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
        // Here nobody waits for anything but this.
        drop(handle.detach("being opened again"));
        let options = Options {
            expected_position: expected,
            ..topology.options.clone()
        };
        match open_drive(handle.path(), &identity, &options) {
            Ok(drive) => handle.attach(drive),
            Err(error) => handle.mark_offline(&error),
        }
    }
}

/// Where the logs of this node's drives end, seat by seat.
pub(crate) fn log_positions(topology: &Topology) -> Vec<u64> {
    topology
        .local_handles()
        .map(|handle| handle.log_positions().0)
        .collect()
}

/// As [`reopen_rolled_back`], for peers that were heard only after the ledger had begun to write: that hides what a drive forgot, so it is
/// judged by its [`positions`] of before. None may have served since, or its peers would remember that.
pub(crate) async fn demote_rolled_back(topology: &Topology, before: &[u64]) {
    for (handle, before) in topology.local_handles().zip(before) {
        let expected = position_seen_by_peers(topology, &handle.identity());
        let drive = handle
            .local()
            .filter(|drive| drive.rebuild_state() == RebuildState::InSync);
        let Some(drive) = drive.filter(|_| *before < expected) else {
            continue;
        };
        tracing::error!(path = %handle.path().display(), "a drive knows less than its peers remember of it: it does not vote until it is rebuilt");
        let demoted = match drive.set_rebuild_state(RebuildState::Rebuilding).await {
            Ok(()) => drive.advance_log_past(expected).await,
            failed => failed,
        };
        drop(drive);
        if let Err(error) = demoted {
            handle.mark_offline(&error.to_string());
        }
    }
}

/// Has a drive vote whatever it forgot. Its log goes on behind all that peers may remember, heard or not.
pub(crate) async fn accept_stale_drive(drive: &LocalDrive) -> Result<(), drive::Error> {
    let position = drive.log_positions().0.saturating_add(POSITION_JUMP);
    drive.advance_log_past(position).await?;
    drive.record_admission();
    drive.set_rebuild_state(RebuildState::InSync).await
}

/// The highest position of a seat that its peers know of.
fn position_seen_by_peers(topology: &Topology, identity: &Identity) -> u64 {
    let set = find_position(&topology.sets, identity).and_then(|(set, _)| topology.sets.get(set));
    let peers = set.into_iter().flat_map(|set| &set.drives);
    let peers = peers.filter(|peer| peer.identity().drive_index != identity.drive_index);
    let known = peers.flat_map(|peer| peer.log_positions().1);
    let known = known.filter(|(index, _)| *index == identity.drive_index);
    known.map(|(_, position)| position).max().unwrap_or(0)
}
