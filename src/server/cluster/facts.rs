//! What this node says of itself to the others.

use std::time::{SystemTime, UNIX_EPOCH};

use drive::{Drive, Stats, Status};
use members::DriveFact;

use crate::seat::Seat;
use crate::this_node::online;

/// Drives that vote say so by one of these words.
const VOTING: [&str; 3] = ["online", "full", "read-only"];
/// Characters of a reason that are told: gossip carries little.
const WHY_LEN_MAX: usize = 160;

/// Whether a drive votes, as its node says.
pub(crate) fn votes(drive: &DriveFact) -> bool {
    VOTING.contains(&drive.state.as_str())
}

/// This node's clock, in milliseconds since 1970.
pub(crate) fn clock_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    u64::try_from(now.unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}

/// How a drive of this node fares.
pub(crate) fn drive_fact(seat: &Seat) -> DriveFact {
    let (identity, status) = (seat.identity(), seat.status());
    let why = match &status {
        Status::Offline(why) => why.chars().take(WHY_LEN_MAX).collect(),
        _ => String::new(),
    };
    let state = match status {
        Status::Online => "online",
        Status::Joining => "joining",
        Status::ReadOnly => "read-only",
        Status::Full => "full",
        Status::Offline(_) => "offline",
    };
    let stats = seat.local().filter(|_| online(seat));
    let stats = stats.map_or_else(Stats::default, |drive| drive.stats());
    DriveFact {
        pool: identity.pool,
        set: identity.set,
        place: identity.place,
        drive: identity.drive.to_string(),
        state: state.to_owned(),
        why,
        total: stats.disk_total,
        free: stats.disk_free,
        used: stats.entries > 0,
        entries: stats.entries,
    }
}
