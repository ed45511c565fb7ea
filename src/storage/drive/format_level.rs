//! The format level, which versions everything that a cluster stores (decision 0048).

use std::fmt;

use serde::{Deserialize, Serialize};

/// A set of stored formats. Each level includes the formats of all lower ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FormatLevel(pub u8);

impl FormatLevel {
    /// The level of all data that names no level.
    pub const INITIAL: Self = Self(1);
    /// Adds rollouts to the cluster state.
    pub const ROLLOUTS: Self = Self(2);
    /// Adds object lock, lifecycle rules and the other bucket settings that came with them.
    pub const OBJECT_LOCK: Self = Self(3);
    /// Adds foreign versions, the durable queue, bucket notifications and bucket replication.
    pub const DATA_SERVICES: Self = Self(4);
    /// Adds random bucket IDs.
    pub const RANDOM_IDS: Self = Self(5);
    /// Adds standby sites, and the identity and missed changes of remote targets.
    pub const STANDBY: Self = Self(6);
    /// Adds rate limits, object quotas and the other state that isolates tenants.
    pub const TENANTS: Self = Self(7);
    /// The highest level that this release can read and write.
    pub const NEWEST: Self = Self(7);

    /// Whether this is [`Self::INITIAL`].
    pub fn is_initial(&self) -> bool {
        *self == Self::INITIAL
    }
}

impl Default for FormatLevel {
    fn default() -> Self {
        Self::INITIAL
    }
}

impl fmt::Display for FormatLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The highest level that a drive accepts. Unit tests get one more, so that they can raise it.
pub(crate) const SUPPORTED_LEVEL: FormatLevel =
    FormatLevel(FormatLevel::NEWEST.0 + cfg!(test) as u8);

/// Intact data that only a newer release can read. It must not be repaired, replaced or skipped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "written by a newer release of Sarsen ({field} {found}; this release supports up to \
     {supported}): upgrade this node"
)]
pub struct TooNew {
    /// The name of the version number.
    pub field: &'static str,
    /// Its value in the data.
    pub found: u32,
    /// The highest value that this release supports.
    pub supported: u32,
}

impl TooNew {
    /// Checks the level of some data.
    ///
    /// # Errors
    ///
    /// Fails if `found` is above `supported`.
    pub fn check(found: FormatLevel, supported: FormatLevel) -> Result<(), Self> {
        (found <= supported).then_some(()).ok_or(Self {
            field: "format level",
            found: found.0.into(),
            supported: supported.0.into(),
        })
    }
}
