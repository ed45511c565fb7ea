//! How many failures a deployment tolerates.

use std::fmt;

use serde::Serialize;

/// How many drives, or else how many nodes, may fail in the worst combination.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Tolerance {
    /// Drive failures, with no node failure.
    pub drives: usize,
    /// Node failures, with no other drive failure.
    pub nodes: usize,
}

impl fmt::Display for Tolerance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { drives, nodes } = *self;
        let plural = |count| if count == 1 { "" } else { "s" };
        write!(
            f,
            "{drives} drive{} or {nodes} node{}",
            plural(drives),
            plural(nodes)
        )
    }
}

/// The tolerance of each kind of request. `None` if such requests already fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct FaultTolerance {
    /// Reads of objects with the current `STANDARD` parity. Drives count per erasure set.
    pub read: Option<Tolerance>,
    /// Writes of objects. Drives count per erasure set.
    pub write: Option<Tolerance>,
    /// Changes to buckets, users and settings. Drives count across the deployment.
    pub cluster_state: Option<Tolerance>,
}

/// The current availability of a deployment, as one node observes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Availability {
    /// How many more failures it tolerates.
    pub tolerance: FaultTolerance,
    /// Conditions that need an operator's attention, one line each.
    pub warnings: Vec<String>,
}
