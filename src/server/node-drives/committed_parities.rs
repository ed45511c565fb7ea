//! Remembers the parities of the commits that the usage counters may not include yet.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use types::{RecordHeader, RecordKind};

/// The longest time from the submission of a commit until the drive's counters can include it.
const COMMIT_DURATION_MAX: Duration = Duration::from_secs(5);

/// When a drive last received an object or part with each parity.
pub struct CommittedParities {
    /// Earlier commits are unknown.
    pub since: Instant,
    /// By parity. No setting exceeds 8, so more never limits the tolerance.
    last: Mutex<[Option<Instant>; 8]>,
}

impl CommittedParities {
    pub(crate) fn new() -> Self {
        Self {
            since: Instant::now(),
            last: Mutex::default(),
        }
    }

    pub(crate) fn record(&self, header: &RecordHeader) {
        if let Some(parity) = parity_of(header)
            && let Some(last) = self.last.lock().get_mut(parity)
        {
            *last = Some(Instant::now());
        }
    }

    /// Returns the lowest parity that a count up to `counted_until` may have missed.
    pub fn lowest_after(&self, counted_until: Option<Instant>) -> Option<usize> {
        let is_uncounted = |at: Instant| Some(at + COMMIT_DURATION_MAX) >= counted_until;
        let last = *self.last.lock();
        last.iter().position(|at| at.is_some_and(is_uncounted))
    }
}

/// Returns the parity of a record that has data.
pub fn parity_of(header: &RecordHeader) -> Option<usize> {
    (header.kind == RecordKind::Object && header.size > 0).then(|| header.geometry.parity())
}
