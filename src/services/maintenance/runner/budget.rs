//! Divides a node's I/O budget among its jobs.
//!
//! The unit is time spent in steps, which adapts to the hardware and to load: when clients keep the
//! drives busy, each step takes longer, and so does the delay after it.

use std::time::Duration;

use admin_types::jobs::{JobControls, JobKind};

/// The inputs of the division.
pub(super) struct Budget {
    pub(super) controls: JobControls,
    /// The scrub's default speed, which is a setting.
    pub(super) scrub_percent: u32,
    /// The default speed of moves beside clients.
    pub(super) move_percent: u32,
    pub(super) has_clients: bool,
}

impl Budget {
    /// Returns the percentage of time that `kind` may work. If the working kinds request more than
    /// the budget, all are slowed by the same factor.
    pub(super) fn speed_percent(&self, kind: JobKind, is_working: impl Fn(JobKind) -> bool) -> f64 {
        let working = JobKind::ALL
            .into_iter()
            .filter(|other| *other == kind || is_working(*other));
        let demand: u32 = working.map(|other| self.requested_percent(other)).sum();
        let granted = self.controls.budget_percent().clamp(1, demand);
        f64::from(self.requested_percent(kind) * granted) / f64::from(demand)
    }

    fn requested_percent(&self, kind: JobKind) -> u32 {
        let default = match kind {
            JobKind::Heal | JobKind::ManualHeal | JobKind::Relocation if !self.has_clients => 100,
            JobKind::Relocation => self.move_percent,
            JobKind::Lifecycle | JobKind::UploadExpiry | JobKind::Parity if self.has_clients => 20,
            // A user is waiting, and admission control already limits the requests.
            JobKind::Bulk => 100,
            JobKind::Scrub => self.scrub_percent,
            _ => 50,
        };
        self.controls
            .speeds
            .get(&kind)
            .copied()
            .unwrap_or(default)
            .clamp(1, 100)
    }
}

/// Returns the delay with which a step takes up `speed_percent` of the time.
pub(super) fn delay_after(step: Duration, speed_percent: f64) -> Duration {
    step.mul_f64((100.0 - speed_percent) / speed_percent)
}
