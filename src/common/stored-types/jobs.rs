//! The kinds of background jobs, and the operator's controls.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The budget that lets a node run one step at a time, on average.
const DEFAULT_BUDGET_PERCENT: u32 = 100;
/// The number of kinds that have controls. They are declared first.
const CONTROLLED_KINDS: u32 = JobKind::Import as u32;
/// The budget that lets all of them run continuously.
const BUDGET_PERCENT_MAX: u32 = 100 * CONTROLLED_KINDS;

/// A type of background work. Controls apply to all jobs of a kind. The kinds from `import` on have
/// none, and are never stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum JobKind {
    /// The heal scan, which also rebuilds drives.
    Heal,
    /// Repairs the keys that reads and writes found damaged.
    HealQueue,
    /// Started with `admin heal`.
    ManualHeal,
    /// Verifies every shard.
    Scrub,
    /// Applies lifecycle rules.
    Lifecycle,
    /// Aborts abandoned multipart uploads.
    UploadExpiry,
    /// Re-encrypts data keys after a key rotation.
    Rewrap,
    /// Finds the versions that a replication target lacks.
    ReplicationScan,
    /// Moves data between drives after a change of the layout.
    Relocation,
    /// Users' restores, and their deletions, copies and moves of many objects.
    Bulk,
    /// Changes the parity of stored versions.
    Parity,
    /// Imports and frees MinIO's drives. It is listed only while it has work.
    Import,
    /// A layout plan or change of width as a whole.
    Layout,
    /// A rolling update or rollback.
    Update,
    /// A rolling restart.
    Restart,
    /// Takes a node out of service.
    NodeDrain,
    /// Replaces the cluster secret.
    SecretRotation,
    /// Replaces the node CA.
    CaRotation,
    /// Copies the existing versions of all buckets to the standby.
    StandbyCopy,
}

impl JobKind {
    /// All kinds, in the order of their declaration.
    pub const ALL: [Self; 19] = [
        Self::Heal,
        Self::HealQueue,
        Self::ManualHeal,
        Self::Scrub,
        Self::Lifecycle,
        Self::UploadExpiry,
        Self::Rewrap,
        Self::ReplicationScan,
        Self::Relocation,
        Self::Bulk,
        Self::Parity,
        Self::Import,
        Self::Layout,
        Self::Update,
        Self::Restart,
        Self::NodeDrain,
        Self::SecretRotation,
        Self::CaRotation,
        Self::StandbyCopy,
    ];

    /// Returns whether the kind can be paused or slowed, and shares the budget.
    pub fn has_controls(self) -> bool {
        (self as u32) < CONTROLLED_KINDS
    }

    /// Returns the commands that control jobs of this kind, as advice for one that does not.
    pub fn control_advice(self) -> &'static str {
        match self {
            Self::Heal
            | Self::Scrub
            | Self::Lifecycle
            | Self::UploadExpiry
            | Self::ReplicationScan
            | Self::Parity => "Hold it with `sarsen admin jobs pause`.",
            Self::HealQueue => "Slow it with `sarsen admin jobs speed`.",
            Self::ManualHeal => "Stop a heal with `sarsen admin heal --force-stop`.",
            Self::Rewrap => "Cancel a job with `sarsen batch cancel`.",
            Self::Relocation => "Cancel the plan with `sarsen admin layout cancel`.",
            Self::Bulk => "Cancel a job with `sarsen job cancel`.",
            Self::Import => "Follow it with `sarsen admin import status`.",
            Self::Layout => {
                "Pause or slow the job relocation, or cancel the plan with `sarsen admin layout \
                 cancel`."
            }
            Self::Update | Self::Restart => {
                "Use `sarsen admin update pause`, `resume` or `cancel`."
            }
            Self::NodeDrain => "Return the node to service with `sarsen admin node undrain`.",
            Self::SecretRotation => "Follow it with `sarsen admin secret status`.",
            Self::CaRotation => "Follow it with `sarsen admin node-ca status`.",
            Self::StandbyCopy => {
                "Pause or slow the job replication-scan, or end the copy with `sarsen standby \
                 remove`."
            }
        }
    }

    /// Returns the name in documents, commands, logs and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Heal => "heal",
            Self::HealQueue => "heal-queue",
            Self::ManualHeal => "manual-heal",
            Self::Scrub => "scrub",
            Self::Lifecycle => "lifecycle",
            Self::UploadExpiry => "upload-expiry",
            Self::Rewrap => "rewrap",
            Self::ReplicationScan => "replication-scan",
            Self::Relocation => "relocation",
            Self::Bulk => "bulk",
            Self::Parity => "parity",
            Self::Import => "import",
            Self::Layout => "layout",
            Self::Update => "update",
            Self::Restart => "restart",
            Self::NodeDrain => "node-drain",
            Self::SecretRotation => "secret-rotation",
            Self::CaRotation => "ca-rotation",
            Self::StandbyCopy => "standby-copy",
        }
    }
}

impl fmt::Display for JobKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for JobKind {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let kind = Self::ALL.into_iter().find(|kind| kind.name() == name);
        kind.ok_or_else(|| format!("expected one of {}", Self::ALL.map(Self::name).join(", ")))
    }
}

/// What operators have set for the whole cluster. Stored in the cluster state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct JobControls {
    /// See [`Self::budget_percent`].
    pub budget: Option<u32>,
    /// The kinds that take no steps.
    pub paused: BTreeSet<JobKind>,
    /// The percentage of time that a kind may work, in place of its default.
    pub speeds: BTreeMap<JobKind, u32>,
}

impl JobControls {
    /// Returns the limit for the sum of the speeds of a node's working jobs.
    pub fn budget_percent(&self) -> u32 {
        self.budget.unwrap_or(DEFAULT_BUDGET_PERCENT)
    }

    /// Applies a change that passed [`ControlChange::validate`].
    pub fn apply(&mut self, change: ControlChange) {
        match change {
            ControlChange::Pause { job } => {
                self.paused.insert(job);
            }
            ControlChange::Resume { job } => {
                self.paused.remove(&job);
            }
            ControlChange::Speed { job, percent } => {
                match percent {
                    Some(percent) => self.speeds.insert(job, percent),
                    None => self.speeds.remove(&job),
                };
            }
            ControlChange::Budget { percent } => self.budget = percent,
        }
    }
}

/// The body of `POST jobs`. Stored in the Raft log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(tag = "action", rename_all = "lowercase", deny_unknown_fields)]
pub enum ControlChange {
    /// Stops jobs after their current step.
    Pause {
        /// The affected jobs.
        job: JobKind,
    },
    /// Ends a pause.
    Resume {
        /// The affected jobs.
        job: JobKind,
    },
    /// Sets an entry of [`JobControls::speeds`].
    Speed {
        /// The affected jobs.
        job: JobKind,
        /// From 1 to 100, or `None` for the default.
        percent: Option<u32>,
    },
    /// Sets [`JobControls::budget`].
    Budget {
        /// From 1 to 1,000, or `None` for the default.
        percent: Option<u32>,
    },
}

impl ControlChange {
    /// Checks that the change is allowed.
    ///
    /// # Errors
    ///
    /// Fails if a percentage is out of range, or the job lacks that control.
    pub fn validate(self) -> Result<(), String> {
        let check_range = |name, percent: Option<u32>, max| {
            if percent.is_some_and(|percent| !(1..=max).contains(&percent)) {
                return Err(format!("The {name} must be from 1 to {max} percent."));
            }
            Ok(())
        };
        match self {
            Self::Pause {
                job: JobKind::HealQueue,
            } => Err(
                "heal-queue cannot be paused, because it completes recent writes that missed a \
                 drive. Slow it with `sarsen admin jobs speed`."
                    .to_owned(),
            ),
            // This also keeps the kind out of the Raft log.
            Self::Pause { job } | Self::Resume { job } | Self::Speed { job, .. }
                if !job.has_controls() =>
            {
                let advice = job.control_advice();
                Err(format!("`admin jobs` does not control {job}. {advice}"))
            }
            Self::Pause { .. } | Self::Resume { .. } => Ok(()),
            Self::Speed { percent, .. } => check_range("speed", percent, 100),
            Self::Budget { percent } => check_range("budget", percent, BUDGET_PERCENT_MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_have_one_name_and_their_index() {
        for (index, kind) in JobKind::ALL.into_iter().enumerate() {
            assert_eq!(kind as usize, index);
            assert_eq!(serde_json::json!(kind), kind.name());
            assert_eq!(kind.name().parse(), Ok(kind));
        }
    }

    #[test]
    fn kinds_that_level_9_lacks_reject_every_control_and_name_a_command() {
        let (older, newer) = JobKind::ALL.split_at(11);
        assert!(older.iter().all(|kind| kind.has_controls()));
        for &job in newer {
            for change in [
                ControlChange::Pause { job },
                ControlChange::Resume { job },
                ControlChange::Speed { job, percent: None },
            ] {
                assert!(change.validate().unwrap_err().contains("`sarsen "), "{job}");
            }
        }
    }
}
