//! Failovers between two sites. Times are in Unix milliseconds.

use serde::{Deserialize, Serialize};

/// Whether a site's place in a pair lets its clients read and write.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum SiteRole {
    /// A primary, or a deployment without a standby.
    #[default]
    Writable,
    /// A standby, or either site during a switch.
    Standby,
    /// A former primary whose standby was promoted, until it has that site's users and policies.
    Replaced,
}

impl SiteRole {
    /// Returns the message of the error for a write, unless the role allows writes.
    pub fn write_refusal(self) -> Option<&'static str> {
        match self {
            Self::Writable => None,
            Self::Standby => Some(
                "This site is a read-only standby. Write to the primary site, or run `sarsen \
                 standby promote`.",
            ),
            Self::Replaced => Some(
                "This site is read-only, because its standby was promoted and has replaced it. \
                 Write to the new primary, which `sarsen standby status` names.",
            ),
        }
    }
}

/// A failover, as one of the two sites reports it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct Promotion {
    /// The deployment ID of the other site.
    pub deployment: String,
    /// Its URL.
    pub url: String,
    /// When the standby was promoted.
    pub at_ms: u64,
    /// The time up to which the standby was complete then. `None` if that is unknown, or if its
    /// first copy had not finished.
    pub complete_ms: Option<u64>,
    /// What the standby lacked nevertheless. Only the promoted site reports this.
    pub exceptions: Vec<String>,
}
