//! Finds the buckets that anonymous users can access.

use std::collections::BTreeMap;

use admin_types::iam::PublicAccess;
use auth::Policy;
use cluster_state::{Bucket, ChangeToken, State};
use iam::Guardrails;
use types::{BucketId, BucketName};

/// The result for each bucket policy, so that a scan parses only those of changed buckets.
///
/// The policy cache of requests is not used, because a scan would evict its entries.
#[derive(Default)]
pub(crate) struct PublicBucketCache(
    BTreeMap<BucketId, (ChangeToken<Bucket>, Option<PublicAccess>)>,
);

impl PublicBucketCache {
    /// Returns the public buckets. The first call parses all policies, which can take seconds.
    pub(crate) fn scan(
        &mut self,
        state: &State,
        guardrails: Guardrails,
    ) -> Vec<(String, PublicAccess)> {
        let previous = std::mem::take(&mut self.0);
        let public = state.buckets.iter().filter_map(|(name, bucket)| {
            let text = bucket.policy.as_ref()?;
            let token = state.buckets.change_token(name)?;
            let name = BucketName::parse(name).ok()?;
            if guardrails.restricts_public_policy(state, &name) {
                return None;
            }
            let access = match previous.get(&bucket.id()) {
                Some((known, access)) if *known == token => *access,
                _ => public_access(&Policy::parse_for_bucket(text, &name).ok()?),
            };
            self.0.insert(bucket.id(), (token, access));
            Some((name.as_str().to_owned(), access?))
        });
        let by_acl = state.buckets.iter().filter_map(|(name, bucket)| {
            Some((
                name.to_owned(),
                acl_access(guardrails.effective_acls(bucket)?),
            ))
        });
        public.chain(by_acl).collect()
    }
}

/// Returns what a bucket policy allows anonymous users, or `None` if it is not public.
pub(crate) fn public_access(policy: &Policy) -> Option<PublicAccess> {
    if policy.is_publicly_writable() {
        Some(PublicAccess::Write)
    } else {
        policy.is_public().then_some(PublicAccess::Read)
    }
}

/// Returns what the effective ACLs of a bucket allow anonymous users.
pub(crate) fn acl_access(acls: auth::PublicAcls) -> PublicAccess {
    if acls.bucket {
        PublicAccess::List
    } else {
        PublicAccess::Objects
    }
}
