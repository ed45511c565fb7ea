//! Rate limits, and the recent load of users and buckets. MinIO has no such routes.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};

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

    /// Returns the limit in effect. Administrators are exempt from the default, and anonymous
    /// callers of their buckets are limited only by bucket.
    pub fn effective(&self, subject: &Subject) -> RateLimit {
        let entries = self.entries(subject.scope);
        let own = entries.get(&subject.name);
        let limit = match subject.class {
            CallerClass::Anonymous if subject.name.is_empty() => None,
            CallerClass::Administrator => own,
            _ => own.or_else(|| entries.get(Self::DEFAULT)),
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
                limits.effective(&subject).requests.map_or(0, u64::from)
            });
            assert_eq!(found, expected, "{name}");
        }
    }
}
