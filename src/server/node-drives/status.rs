//! Builds and interprets the drive status that nodes gossip.

use drive::{Drive, Stats, Status};
use membership::NodeDriveStatus;

use crate::drive_handle::{DriveHandle, is_online};

/// Reported states in which a drive counts toward quorum.
const QUORUM_STATES: [&str; 3] = ["online", "full", "read-only"];
/// Maximum characters of an offline reason, to keep gossip messages small.
const REASON_LEN_MAX: usize = 160;

/// Returns whether a drive counts toward quorum, according to its node.
pub fn counts_toward_quorum(drive: &NodeDriveStatus) -> bool {
    QUORUM_STATES.contains(&drive.state.as_str())
}

/// Returns the status of a local drive for gossip.
pub fn drive_report(handle: &DriveHandle) -> NodeDriveStatus {
    let identity = handle.identity();
    let status = handle.status();
    let reason = match &status {
        Status::Offline(reason) => reason.chars().take(REASON_LEN_MAX).collect(),
        _ => String::new(),
    };
    let state = match status {
        Status::Online => "online",
        Status::Rebuilding => "joining",
        Status::ReadOnly => "read-only",
        Status::Full => "full",
        Status::Offline(_) => "offline",
    };
    let stats = handle.local().filter(|_| is_online(handle));
    let stats = stats.map_or_else(Stats::default, |drive| drive.stats());
    NodeDriveStatus {
        number: identity.number,
        drive: identity.drive.to_string(),
        state: state.to_owned(),
        offline_reason: reason,
        total: stats.disk_total,
        free: stats.disk_free,
        used: stats.entries > 0,
        entries: stats.entries,
        backing: handle.backing().filter(|_| is_online(handle)),
    }
}
