//! The quotas of deleted buckets. A tenant could otherwise remove a quota by recreating its bucket.

use serde::{Deserialize, Serialize};

use crate::command::Command;
use crate::limits::Principal;
use crate::state::State;

/// How many quotas are kept. Only administrators set them, so a tenant cannot displace one.
const RETAINED_MAX: usize = 10_000;

/// The quota of a deleted bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetainedQuota {
    bucket: String,
    bytes: Option<u64>,
    objects: Option<u64>,
    /// The tags with reserved keys, which select tag quotas.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    tags: Vec<(String, String)>,
}

impl State {
    /// Keeps the quota of a bucket that is about to be removed.
    pub(crate) fn retain_quota(&mut self, name: &str) {
        let Some(bucket) = self.buckets.get(name) else {
            return;
        };
        let mut tags = bucket.tags.clone();
        tags.retain(|(key, _)| self.tag_quotas.is_reserved(key));
        if bucket.has_quota() || !tags.is_empty() {
            let retained = self.retained_quotas.make_mut();
            if retained.len() >= RETAINED_MAX {
                retained.remove(0);
            }
            retained.push(RetainedQuota {
                bucket: name.to_owned(),
                bytes: bucket.quota,
                objects: bucket.object_quota,
                tags,
            });
        }
    }

    /// If `applied` has created a bucket, gives it the quota of its predecessor. An administrator
    /// starts without one.
    pub(crate) fn inherit_quota(&mut self, applied: &Command, principal: &Principal) {
        if let Command::CreateBucket { name, .. } = applied.innermost()
            && let Some(index) = self
                .retained_quotas
                .iter()
                .position(|quota| quota.bucket == *name)
        {
            let quota = self.retained_quotas.make_mut().remove(index);
            if *principal != Principal::Administrator
                && let Some(mut bucket) = self.buckets.get_mut(name)
            {
                bucket.quota = quota.bytes;
                bucket.object_quota = quota.objects;
                bucket.tags = quota.tags;
            }
        }
    }
}
