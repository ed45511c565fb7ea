//! The findings and the progress of a pass.

use std::fmt::Display;
use std::time::Duration;

use parking_lot::Mutex;

/// The time to copy an empty version, expressed in bytes of data. Only used for estimates.
const VERSION_COST: u64 = 256 << 10;

/// How a finding affects the result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FindingKind {
    /// The operator should know, but the migration can be complete.
    Warning,
    /// A version or setting was removed from the target.
    Removal,
    /// A comparison has copied or updated a version.
    Repair,
    /// An operation failed. Another pass retries it.
    Failure,
    /// The target differs from the source, or would still differ after a pass.
    Difference,
}

/// One line of the report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// How it affects the result.
    pub kind: FindingKind,
    /// What it is about: `BUCKET/KEY`, or a description such as `user alice`.
    pub subject: String,
    /// The version ID, if it is about a version.
    pub version_id: Option<String>,
    /// The cause and, where one is known, the remedy. It contains no secrets.
    pub message: String,
}

/// The steps of a pass, in order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Phase {
    /// Comparing both deployments to find the work.
    #[default]
    Scan,
    /// Copying.
    Copy,
    /// Comparing again.
    Verify,
}

/// The counters of a pass.
#[derive(Debug, Clone, Copy, Default)]
pub struct Progress {
    /// The current step.
    pub phase: Phase,
    /// The source's versions and delete markers that this step has listed.
    pub listed: u64,
    /// The versions and delete markers that the scan found to be missing on the target.
    pub versions_total: u64,
    /// Their size in bytes.
    pub bytes_total: u64,
    /// The versions and delete markers copied so far.
    pub versions_copied: u64,
    /// The bytes copied so far, including those of unfinished and repeated transfers.
    pub bytes_copied: u64,
    /// The versions whose tags or lock were updated, or would be in a check.
    pub versions_updated: u64,
    /// The versions that were removed from the target, or would be in a check.
    pub versions_removed: u64,
    /// The versions that the target lacks because no replication rule selects them.
    pub versions_skipped: u64,
    /// The versions that a move has deleted from the source.
    pub versions_freed: u64,
    /// Their size in bytes.
    pub bytes_freed: u64,
    /// The number of tasks that wait for free space on the target.
    pub waiting_for_space: u64,
    /// The identities and bucket settings that were changed, or would be in a check.
    pub settings_changed: u64,
    /// The number of [`FindingKind::Warning`] findings about rights that credentials lose.
    pub rights_warnings: u64,
    /// The number of [`FindingKind::Failure`] findings.
    pub failures: u64,
    /// The number of [`FindingKind::Difference`] findings.
    pub differences: u64,
}

impl Progress {
    /// Estimates how long the rest of the copy takes, after it has run for `elapsed`.
    pub fn remaining_time(&self, elapsed: Duration) -> Option<Duration> {
        let cost = |versions: u64, bytes: u64| versions as f64 * VERSION_COST as f64 + bytes as f64;
        let left = cost(
            self.versions_total.saturating_sub(self.versions_copied),
            self.bytes_total.saturating_sub(self.bytes_copied),
        );
        let done = cost(self.versions_copied, self.bytes_copied);
        Duration::try_from_secs_f64(elapsed.as_secs_f64() * left / done).ok()
    }
}

/// Passes findings on as they occur, and keeps the counters.
pub struct Reporter {
    on_finding: Box<dyn Fn(&Finding) + Send + Sync>,
    progress: Mutex<Progress>,
}

impl Reporter {
    /// Creates a reporter. `on_finding` is called from several tasks.
    pub fn new(on_finding: impl Fn(&Finding) + Send + Sync + 'static) -> Self {
        Self {
            on_finding: Box::new(on_finding),
            progress: Mutex::default(),
        }
    }

    /// Returns the current counters.
    pub fn progress(&self) -> Progress {
        *self.progress.lock()
    }

    pub(crate) fn count(&self, update: impl FnOnce(&mut Progress)) {
        update(&mut self.progress.lock());
    }

    pub(crate) fn begin(&self, phase: Phase) {
        self.count(|progress| {
            progress.phase = phase;
            progress.listed = 0;
        });
    }

    /// Reports a finding that is not about an object.
    pub fn report(&self, kind: FindingKind, subject: impl Display, message: impl Display) {
        self.report_finding(&Finding {
            kind,
            subject: subject.to_string(),
            version_id: None,
            message: message.to_string(),
        });
    }

    /// Reports a key, or one of its versions.
    pub(crate) fn report_version(
        &self,
        kind: FindingKind,
        bucket: &str,
        key: &str,
        id: Option<&str>,
        message: impl Display,
    ) {
        self.report_finding(&Finding {
            kind,
            subject: format!("{bucket}/{key}"),
            version_id: id.map(str::to_owned),
            message: message.to_string(),
        });
    }

    fn report_finding(&self, finding: &Finding) {
        self.count(|progress| match finding.kind {
            FindingKind::Warning | FindingKind::Removal | FindingKind::Repair => {}
            FindingKind::Failure => progress.failures += 1,
            FindingKind::Difference => progress.differences += 1,
        });
        (self.on_finding)(finding);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remaining_time_is_unknown_until_something_is_copied() {
        let mut progress = Progress::default();
        let minute = Duration::from_secs(60);
        progress.versions_total = 40;
        progress.bytes_total = 4000;
        assert_eq!(progress.remaining_time(minute), None);
        progress.versions_copied = 10;
        progress.bytes_copied = 1000;
        assert_eq!(progress.remaining_time(minute), Some(3 * minute));
    }
}
