//! Rate limits, and the quotas of bucket tags.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};

/// What a rate limit applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Scope {
    /// A parent user.
    User,
    /// A bucket name.
    Bucket,
}

/// Limits on S3 requests, for all nodes together. `None` is unlimited.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct RateLimit {
    /// Requests per second.
    pub requests: Option<NonZeroU64>,
    /// Bytes per second, uploads and downloads together.
    pub bandwidth: Option<NonZeroU64>,
}

/// The response of `GET rate-limits`. The cluster state stores it in this form.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct RateLimits {
    /// The limits by parent user. Root's name is empty.
    pub users: BTreeMap<String, RateLimit>,
    /// The limits by bucket name. They outlast a bucket, so recreating it does not remove them.
    pub buckets: BTreeMap<String, RateLimit>,
}

impl RateLimits {
    /// The name of the entry for all users or buckets that have none of their own.
    pub const DEFAULT: &str = "*";

    /// How clients show and accept the empty name of root.
    pub const ROOT: &str = "(root)";

    /// Returns whether there is no entry.
    pub fn is_empty(&self) -> bool {
        self.users.is_empty() && self.buckets.is_empty()
    }

    /// Returns the entries of a scope.
    pub fn entries(&self, scope: Scope) -> &BTreeMap<String, RateLimit> {
        match scope {
            Scope::User => &self.users,
            Scope::Bucket => &self.buckets,
        }
    }
}

/// The limits that all buckets with one tag share. `None` is unlimited.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct TagQuota {
    /// The size limit in bytes.
    pub size: Option<NonZeroU64>,
    /// The limit on versions, delete markers and open uploads.
    pub objects: Option<NonZeroU64>,
}

impl TagQuota {
    /// Returns whether there is neither limit.
    pub fn is_unlimited(self) -> bool {
        self == Self::default()
    }
}
