//! Health tracking for a local drive.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, Ordering};

use parking_lot::RwLock;
use tracing::Span;

use super::entry::RebuildState;
use super::stats::{NEARLY_FULL_PERCENT, used_percent};
use crate::api::{Error, Status};
use crate::files::DiskSpace;

/// Percentage points by which usage must drop before the warning is logged again.
const NEARLY_FULL_HYSTERESIS: u64 = 2;

/// The offline reason of a drive that neither counts toward quorum nor can be rebuilt.
const CANNOT_REBUILD: &str = "the drive needs a rebuild but is read-only";

/// A drive's health, as observed by its threads and callers.
pub(super) struct Health {
    /// Identifies the drive in log messages.
    span: Span,
    /// The reason why the drive failed. Only reopening the drive clears it.
    failure: RwLock<Option<Arc<str>>>,
    read_only: AtomicBool,
    full: AtomicBool,
    logged_full: AtomicBool,
    logged_nearly_full: AtomicBool,
    rebuild_state: AtomicU8,
    /// How often records were discarded as damaged, and how many of those times precede an
    /// admission.
    losses: AtomicU32,
    admitted_losses: AtomicU32,
    hung: AtomicBool,
    timeouts: AtomicU32,
    max_timeouts: u32,
}

impl Health {
    /// Creates the state for a newly opened drive, which logs in the current span. The drive is
    /// considered hung after `max_timeouts` consecutive timeouts.
    pub(super) fn new(rebuild_state: RebuildState, read_only: bool, max_timeouts: u32) -> Self {
        let health = Self {
            span: Span::current(),
            failure: RwLock::new(None),
            read_only: AtomicBool::new(read_only),
            full: AtomicBool::new(false),
            logged_full: AtomicBool::new(false),
            logged_nearly_full: AtomicBool::new(false),
            rebuild_state: AtomicU8::new(rebuild_state.code()),
            losses: AtomicU32::new(0),
            admitted_losses: AtomicU32::new(0),
            hung: AtomicBool::new(false),
            timeouts: AtomicU32::new(0),
            max_timeouts,
        };
        if read_only && rebuild_state == RebuildState::Rebuilding {
            health.mark_failed(CANNOT_REBUILD);
        }
        health
    }

    /// Takes the drive offline until it is reopened. After a failed sync, for example, the state of
    /// the disk is unknown.
    pub(super) fn mark_failed(&self, reason: &str) {
        let mut failure = self.failure.write();
        if failure.is_none() {
            tracing::error!(parent: &self.span, reason, "drive taken out of service");
            *failure = Some(Arc::from(reason));
        }
    }

    /// Returns whether the drive is offline until it is reopened.
    pub(super) fn is_failed(&self) -> bool {
        self.failure.read().is_some()
    }

    /// Returns [`Error::Offline`] if the drive has failed or is hung.
    pub(super) fn check(&self) -> Result<(), Error> {
        if let Some(reason) = &*self.failure.read() {
            return Err(Error::Offline(Arc::clone(reason)));
        }
        if self.hung.load(Ordering::Relaxed) {
            return Err(Error::Offline(Arc::from("hung")));
        }
        Ok(())
    }

    /// Returns an error if the drive is offline or read-only.
    pub(super) fn check_write(&self) -> Result<(), Error> {
        self.check()?;
        if self.is_read_only() {
            Err(Error::ReadOnly)
        } else {
            Ok(())
        }
    }

    /// Returns an error if the drive is offline, read-only or full.
    pub(super) fn check_data_write(&self) -> Result<(), Error> {
        self.check_write()?;
        if self.is_full() {
            Err(Error::Full)
        } else {
            Ok(())
        }
    }

    /// Returns whether the drive is read-only.
    pub(super) fn is_read_only(&self) -> bool {
        self.read_only.load(Ordering::Relaxed)
    }

    /// Marks the drive read-only until it is reopened. A rebuilding drive fails instead.
    pub(super) fn set_read_only(&self) {
        if self.rebuild_state() == RebuildState::Rebuilding {
            self.mark_failed(CANNOT_REBUILD);
        } else if !self.read_only.swap(true, Ordering::Relaxed) {
            tracing::error!(parent: &self.span, "drive became read-only");
        }
    }

    /// Returns whether the drive has no space for new object data.
    pub(super) fn is_full(&self) -> bool {
        self.full.load(Ordering::Relaxed)
    }

    /// Sets whether the drive is full.
    pub(super) fn set_full(&self, full: bool) {
        self.full.store(full, Ordering::Relaxed);
    }

    /// Logs when the drive becomes full or nearly full, and when it recovers.
    pub(super) fn log_space(&self, space: &DiskSpace) {
        let free_bytes = space.free;
        let free_inodes = space.inodes_free;
        let used_percent = used_percent(space.capacity(), free_bytes);
        let full = self.is_full();
        match (self.logged_full.swap(full, Ordering::Relaxed), full) {
            (false, true) => {
                tracing::error!(parent: &self.span, free_bytes, free_inodes, "drive is full; delete objects or add capacity");
            }
            (true, false) => {
                tracing::info!(parent: &self.span, free_bytes, "drive accepts writes again");
            }
            _ => {}
        }
        if used_percent < NEARLY_FULL_PERCENT - NEARLY_FULL_HYSTERESIS {
            self.logged_nearly_full.store(false, Ordering::Relaxed);
        } else if used_percent >= NEARLY_FULL_PERCENT
            && !full
            && !self.logged_nearly_full.swap(true, Ordering::Relaxed)
        {
            tracing::warn!(parent: &self.span, used_percent, free_bytes, "drive is nearly full");
        }
    }

    /// Returns the rebuild state.
    pub(super) fn rebuild_state(&self) -> RebuildState {
        RebuildState::from_code(self.rebuild_state.load(Ordering::Relaxed))
            .unwrap_or(RebuildState::Rebuilding)
    }

    /// Sets the in-memory rebuild state.
    pub(super) fn set_rebuild_state(&self, rebuild_state: RebuildState) {
        self.rebuild_state
            .store(rebuild_state.code(), Ordering::Relaxed);
    }

    /// Returns whether records were discarded as damaged since the last rebuild started.
    pub(super) fn has_lost_records(&self) -> bool {
        self.losses() > self.admitted_losses.load(Ordering::SeqCst)
    }

    /// Returns how often records were discarded as damaged.
    pub(super) fn losses(&self) -> u32 {
        self.losses.load(Ordering::SeqCst)
    }

    /// Records that records are about to be discarded.
    pub(super) fn count_loss(&self) {
        self.losses.fetch_add(1, Ordering::SeqCst);
    }

    /// Records an admission that began after this many [`Self::losses`].
    pub(super) fn record_admission(&self, losses: u32) {
        self.admitted_losses.fetch_max(losses, Ordering::SeqCst);
    }

    /// Resets the count of consecutive timeouts.
    pub(super) fn record_response(&self) {
        if self.timeouts.load(Ordering::Relaxed) > 0 {
            self.timeouts.store(0, Ordering::Relaxed);
        }
    }

    /// Counts a timeout. The drive is hung if its log has `stalled` or there were too many
    /// consecutive timeouts. Returns `true` if it has just become hung.
    pub(super) fn record_timeout(&self, stalled: bool) -> bool {
        let timeouts = self.timeouts.fetch_add(1, Ordering::Relaxed) + 1;
        let is_hung = stalled || timeouts >= self.max_timeouts;
        let became_hung = is_hung && !self.hung.swap(true, Ordering::Relaxed);
        if became_hung {
            tracing::error!(parent: &self.span, timeouts, "drive is not responding");
        }
        became_hung
    }

    /// Returns whether the drive is considered hung.
    pub(super) fn is_hung(&self) -> bool {
        self.hung.load(Ordering::Relaxed)
    }

    /// Returns a hung drive to service after a successful probe.
    pub(super) fn clear_hung(&self) {
        self.timeouts.store(0, Ordering::Relaxed);
        if self.hung.swap(false, Ordering::Relaxed) {
            tracing::warn!(parent: &self.span, "drive is responding again");
        }
    }

    /// Returns the drive's status. Rebuilding takes precedence over full, because it affects the
    /// read quorum.
    pub(super) fn status(&self) -> Status {
        match self.check() {
            Err(Error::Offline(reason)) => Status::Offline(reason),
            _ if self.rebuild_state() == RebuildState::Rebuilding => Status::Rebuilding,
            _ if self.is_read_only() => Status::ReadOnly,
            _ if self.is_full() => Status::Full,
            _ => Status::Online,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_timeouts_mark_drive_hung_until_cleared() {
        let health = Health::new(RebuildState::InSync, false, 3);
        assert!(!health.record_timeout(false) && !health.record_timeout(false));
        health.record_response();
        assert!(!health.record_timeout(false) && !health.record_timeout(false));
        assert_eq!(health.status(), Status::Online);
        assert!(health.record_timeout(false));
        assert!(!health.record_timeout(true), "reported only once");
        assert_eq!(health.status(), Status::Offline("hung".into()));
        health.clear_hung();
        assert_eq!(health.check(), Ok(()));
    }

    #[test]
    fn failure_is_permanent_and_keeps_first_reason() {
        let health = Health::new(RebuildState::Rebuilding, false, 3);
        assert_eq!(health.status(), Status::Rebuilding);
        health.set_full(true);
        assert_eq!(
            (health.status(), health.check_data_write()),
            (Status::Rebuilding, Err(Error::Full)),
            "rebuilding takes precedence over full"
        );
        health.mark_failed("a sync failed");
        health.mark_failed("other");
        health.clear_hung();
        assert_eq!(health.status(), Status::Offline("a sync failed".into()));
        let health = Health::new(RebuildState::InSync, true, 3);
        assert_eq!(
            (health.status(), health.check_write()),
            (Status::ReadOnly, Err(Error::ReadOnly))
        );
        let health = Health::new(RebuildState::Rebuilding, true, 3);
        assert!(health.is_failed(), "a read-only drive cannot be rebuilt");
    }
}
