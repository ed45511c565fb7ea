//! Documents of `admin jobs`: the status of background jobs, and the operator's controls.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
pub use stored_types::jobs::{ControlChange, JobControls, JobKind};

/// The [`JobStatus::target`] of a node's rebuild, which is a [`JobKind::Heal`].
pub const REBUILD_TARGET: &str = "rebuild";

/// The response to `GET jobs`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct JobList {
    /// The operators' settings.
    pub controls: JobControls,
    /// The budget in effect.
    pub budget_percent: u32,
    /// The jobs of each node, by its address. Only kinds with controls, which all clients know.
    pub nodes: BTreeMap<String, Vec<KindStatus>>,
    /// The nodes that did not respond, with the reason.
    pub unreachable: BTreeMap<String, String>,
    /// The running or last job of the other kinds, if the caller may read that kind's own status.
    #[serde(default)]
    pub operations: Vec<Operation>,
}

/// A job that has its own commands instead of controls.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct Operation {
    /// The kind.
    pub kind: JobKind,
    /// The address of its node, or empty for a job of the whole deployment.
    pub node: String,
    /// What its items are, in the plural. Empty for keys and versions.
    pub unit: String,
    /// What delays it, or how it has ended. May be empty.
    pub detail: String,
    /// Its state and progress. The rate is 0 if it is not measured.
    pub status: JobStatus,
}

/// The jobs of one kind on one node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct KindStatus {
    /// The kind.
    pub kind: JobKind,
    /// The percentage of time that these jobs may work now, after applying the budget.
    pub speed_percent: f64,
    /// Totals since the process started.
    pub counters: JobCounters,
    /// The jobs, failing ones first, and the last one that finished. Without any, the last one
    /// that ended, or an idle entry.
    pub jobs: Vec<JobStatus>,
    /// The number of further jobs, which are not listed.
    pub omitted: usize,
}

/// The work that the jobs of one kind have done on one node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct JobCounters {
    /// The keys, versions or uploads that were visited.
    pub items: u64,
    /// Failed steps and items.
    pub errors: u64,
    /// The time spent in steps.
    pub busy_seconds: f64,
}

/// The status of one job.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct JobStatus {
    /// What distinguishes the job from others of its kind, such as a bucket. May be empty.
    pub target: String,
    /// What the job is doing.
    pub state: JobState,
    /// Whether it has unfinished work, even if it is paused.
    pub has_work: bool,
    /// What a waiting job needs, as a noun phrase.
    pub waiting_for: Option<String>,
    /// The items visited in the current or last pass, including those before a restart.
    pub done: u64,
    /// The number of items in the current pass. An estimate, unless `isTotalExact` is set.
    pub total: Option<u64>,
    /// Whether the total was counted.
    #[serde(default)]
    pub is_total_exact: bool,
    /// Whether it has ended after visiting all of its items, of which some may have failed. Never
    /// set for a job that was stopped, or that recurs.
    #[serde(default)]
    pub is_finished: bool,
    /// Items per second, over the last minute at most.
    pub rate: f64,
    /// The estimated time until the pass ends.
    pub eta_seconds: Option<u64>,
    /// For how long it has had work without visiting an item.
    #[serde(default)]
    pub stalled_seconds: u64,
    /// The latest error since the process started.
    pub last_error: Option<JobFailure>,
}

/// What a job is doing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum JobState {
    /// Its last step failed.
    Retrying,
    /// It is in a pass.
    Running,
    /// It has work, but needs something else first.
    Waiting,
    /// An operator paused it.
    Paused,
    /// It has no work.
    #[default]
    Idle,
}

impl JobState {
    /// All states.
    pub const ALL: [Self; 5] = [
        Self::Retrying,
        Self::Running,
        Self::Waiting,
        Self::Paused,
        Self::Idle,
    ];

    /// Returns the name in documents and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Retrying => "retrying",
            Self::Running => "running",
            Self::Waiting => "waiting",
            Self::Paused => "paused",
            Self::Idle => "idle",
        }
    }
}

/// An error of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct JobFailure {
    /// The error message.
    pub message: String,
    /// The time since it occurred.
    pub age_seconds: u64,
}
