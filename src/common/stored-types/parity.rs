//! The parity of stored objects.

use serde::{Deserialize, Serialize};

/// A number of parity shards for each storage class. Stored in the cluster state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct ClassParity {
    /// `STANDARD`.
    pub standard: u8,
    /// `REDUCED_REDUNDANCY`.
    pub reduced: u8,
}

impl ClassParity {
    /// Returns the higher parity of each class.
    #[must_use]
    pub fn max(self, other: Self) -> Self {
        Self {
            standard: self.standard.max(other.standard),
            reduced: self.reduced.max(other.reduced),
        }
    }
}
