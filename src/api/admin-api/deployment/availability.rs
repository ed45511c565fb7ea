//! How many failures a deployment tolerates.

use admin_types::info::FaultTolerance;

/// The current availability of a deployment, as one node observes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Availability {
    /// How many more failures it tolerates.
    pub tolerance: FaultTolerance,
    /// Conditions that need an operator's attention, one line each.
    pub warnings: Vec<String>,
}

impl Availability {
    /// Precedes the cause in the warning that some or all writes fail.
    pub const WRITE_WARNING_PREFIX: &str = "writes are unavailable: ";
}
