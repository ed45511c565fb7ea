//! Rate limits, tag quotas, and the recent load of users and buckets. MinIO has no such routes.

use s3_types::{TagSet, TagTarget};
use serde::{Deserialize, Serialize};
pub use stored_types::tenants::{RateLimit, RateLimits, Scope, TagQuota};

use crate::buckets::QuotaUsage;

/// The kind of caller, which decides what part of a node's resources it may use.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum CallerClass {
    /// A caller who could change the limits.
    Administrator,
    /// Any other user, with their access keys and sessions.
    User,
    /// The holder of a share link, a presigned URL or a signed form.
    Link,
    /// A caller without a verified credential.
    #[default]
    Anonymous,
}

impl CallerClass {
    /// All classes, in declaration order.
    pub const ALL: [Self; 4] = [Self::Administrator, Self::User, Self::Link, Self::Anonymous];

    /// Returns whether the caller has no credential of their own.
    pub fn is_public(self) -> bool {
        matches!(self, Self::Link | Self::Anonymous)
    }

    /// Returns the name used in documents, metrics and logs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Administrator => "administrator",
            Self::User => "user",
            Self::Link => "link",
            Self::Anonymous => "anonymous",
        }
    }
}

/// A user or bucket, as used by one class of callers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct Subject {
    /// Whether `name` is a user or a bucket.
    pub scope: Scope,
    /// The name. It is empty for root, and for anonymous callers who are charged to no user.
    pub name: String,
    /// For a bucket, `User` includes administrators, and `Link` includes anonymous callers.
    pub class: CallerClass,
}

impl Subject {
    /// Returns the limit in effect. Administrators are exempt from the default, and anonymous
    /// callers of their buckets are limited only by bucket.
    pub fn limit_in(&self, limits: &RateLimits) -> RateLimit {
        let entries = limits.entries(self.scope);
        let own = entries.get(&self.name);
        let limit = match self.class {
            CallerClass::Anonymous if self.name.is_empty() => None,
            CallerClass::Administrator => own,
            _ => own.or_else(|| entries.get(RateLimits::DEFAULT)),
        };
        limit.copied().unwrap_or_default()
    }
}

/// The S3 load of a subject. Rates are per second, averaged over about five seconds.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct Activity {
    /// The user or bucket.
    #[serde(flatten)]
    pub subject: Subject,
    /// The rate of requests within the limit.
    pub requests: f64,
    /// The rate of bytes uploaded and downloaded.
    pub bandwidth: f64,
    /// The rate of requests that failed with `SlowDown`.
    pub rejected: f64,
    /// The number of running and waiting requests, including admin requests and streams.
    pub active: u64,
    /// The limit in effect.
    pub limit: RateLimit,
}

/// The response of `GET top/users` and `GET top/buckets`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct ActivityReport {
    /// The sums over the nodes, busiest first.
    pub entries: Vec<Activity>,
    /// The addresses of the nodes that are not included.
    pub unreachable_nodes: Vec<String>,
}

/// The quota of a bucket tag, and its use.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct TagQuotaStatus {
    /// The tag, as `KEY=VALUE`.
    pub tag: String,
    /// The limits.
    pub quota: TagQuota,
    /// The number of buckets that have the tag.
    pub buckets: u64,
    /// What counts against the limits. Null until usage has been counted.
    pub used: Option<QuotaUsage>,
}

/// Splits `KEY=VALUE` at the first `=`.
///
/// # Errors
///
/// Returns the reason if no bucket can have that tag.
pub fn parse_tag(text: &str) -> Result<(&str, &str), String> {
    let is_valid = |(key, value): &(&str, &str)| {
        let pair = ((*key).to_owned(), (*value).to_owned());
        TagSet::new(vec![pair], TagTarget::Bucket).is_ok()
    };
    text.split_once('=').filter(is_valid).ok_or_else(|| {
        "expected a bucket tag as KEY=VALUE, with 1 to 128 and at most 256 printable characters"
            .to_owned()
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn own_entry_replaces_the_default_which_spares_administrators() {
        let users = json!({ "*": { "requests": 1 }, "": { "requests": 2 }, "free": {} });
        let limits = json!({ "users": users, "buckets": {} });
        let limits: RateLimits = serde_json::from_value(limits).unwrap();
        for (name, expected) in [("ann", [0, 1, 1, 1]), ("", [2, 2, 2, 0]), ("free", [0; 4])] {
            let found = CallerClass::ALL.map(|class| {
                let subject = Subject {
                    scope: Scope::User,
                    name: name.to_owned(),
                    class,
                };
                subject.limit_in(&limits).requests.map_or(0, u64::from)
            });
            assert_eq!(found, expected, "{name}");
        }
    }
}
