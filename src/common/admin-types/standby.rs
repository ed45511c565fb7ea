//! The `standby/` routes, an extension of MinIO's API. Times are in Unix milliseconds.

use serde::{Deserialize, Serialize};
pub use stored_types::standby::{Promotion, SiteRole};

use crate::replication::BucketTarget;

/// The header in which a promoted standby sends a [`Promotion`], as JSON. It accompanies the error
/// for a `standby/status` request with the revoked credential of its former primary.
pub const PROMOTION_HEADER: &str = "x-sarsen-promotion";

/// The message of the error with which a replaced primary rejects every caller but root.
pub const REPLACED_SITE_REFUSAL: &str = "This site serves only root, because its standby was \
    promoted and its users and policies may be outdated. Use the new primary.";

/// The response of `standby/status`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct SiteStatus {
    /// The ID of the responding deployment.
    pub deployment: String,
    /// Its current time.
    pub now_ms: u64,
    /// Its standby site, if it has one.
    pub standby: Option<PeerSite>,
    /// Its primary site, if it is a standby.
    pub primary: Option<PeerSite>,
    /// The latest failover in which it replaced a primary.
    pub promoted: Option<Promotion>,
    /// The failover in which its standby replaced it, until that site has updated it as a standby.
    pub replaced: Option<Promotion>,
}

/// The other site of a pair.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct PeerSite {
    /// Its deployment ID.
    pub deployment: String,
    /// Its URL.
    pub url: String,
    /// When the pair was formed.
    pub since_ms: u64,
    /// How current the standby is.
    #[serde(flatten)]
    pub progress: SiteProgress,
}

impl PeerSite {
    /// Returns the age in seconds of the oldest change that the standby may lack, counted from the
    /// start of the pair at most.
    pub fn lag_seconds(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.progress.complete_ms.unwrap_or(self.since_ms)) / 1000
    }
}

/// How current a standby is. The primary sends it to `standby/progress`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct SiteProgress {
    /// The standby has every change that the primary acknowledged before this time, apart from the
    /// exceptions. `None` until the first copy has finished.
    pub complete_ms: Option<u64>,
    /// What the standby lacks, or may have in excess.
    pub exceptions: Vec<String>,
    /// The number of queued changes. Only the primary reports this and the following fields.
    pub queued: u64,
    /// The number of buckets whose existing versions are being copied.
    pub scanning_buckets: u64,
    /// The number of versions that those scans have examined.
    pub scanned: u64,
    /// Why the standby is not being updated. Empty if it is.
    pub error: String,
}

impl SiteProgress {
    /// Returns whether the primary has finished its first round of updates to the standby.
    ///
    /// That round enables replication for each bucket, except those named in `exceptions`.
    pub fn has_finished_round(&self) -> bool {
        self.complete_ms.is_some() || self.scanning_buckets > 0 || !self.exceptions.is_empty()
    }
}

/// The response of `standby/progress`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct ProgressReceipt {
    /// The latest completeness time that the standby has stored.
    pub complete_ms: Option<u64>,
    /// The name of the standby's root user, which becomes the parent of root's access keys.
    pub root_user: String,
}

/// The body of `standby/follow`, which makes a deployment a standby. The response is the encrypted
/// credential for the primary.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct FollowRequest {
    /// The primary's deployment ID.
    pub deployment: String,
    /// The primary's URL.
    pub url: String,
    /// Whether the deployment may have buckets and users already.
    pub force: bool,
}

/// The encrypted body of `standby/add`.
#[derive(Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", default)]
pub struct AddStandbyRequest {
    /// The standby's address, credential and bandwidth limit. The health check duration is the time
    /// between progress reports.
    pub target: BucketTarget,
    /// Whether the standby is known to have no other versions than the primary.
    pub is_equal: bool,
}
