//! Keeps private what the source does, where the target keeps weaker access settings of its own.

use auth::{Policy, Statements};
use bucket_settings::{SettingKind, deny_all_bucket_policy};
use s3_types::{PublicAccessBlock, parse_acl, parse_public_access_block};
use types::BucketName;

use super::bucket::to_entry;
use super::{Action, Entry, Setting, Settings};
use crate::context::OwnData;
use crate::state::State;

/// The obstacle of a narrowed entry.
pub(super) const KEPT_OBSTACLE: &str = "it would grant more than on the source, because the target \
    keeps another public access block or bucket policy. Make those equal, and migrate again";

impl Settings {
    /// Removes the grants of each public policy and ACL whose restriction the target will lack.
    ///
    /// A pass then also takes back such a grant that an earlier pass has copied.
    pub(crate) fn narrow_unrestricted_grants(&mut self, state: &State, own: OwnData) {
        for name in self.buckets.clone() {
            let setting = |kind| Setting::Bucket(name.clone(), kind);
            let kept = |kind| self.kept_documents(&setting(kind), state, own);
            let [wanted, block] = kept(SettingKind::PublicAccessBlock)
                .map(|documents| documents.map(parse_block))
                .unwrap_or_default();
            let lacks_denial = kept(SettingKind::Policy).is_some_and(|[source, target]| {
                let denials = |document: &str| Statements::of(document).denials();
                !denials(target).is_within(&denials(source))
                    || is_public(&name, source) && !is_public(&name, target)
            });
            let policy = self.source.document(&setting(SettingKind::Policy));
            // `RestrictPublicBuckets` voids a public policy, and the ACLs along with it.
            let is_exposed = wanted.restrict_public_buckets
                && !block.restrict_public_buckets
                && is_public(&name, policy);
            if is_exposed {
                let entry = keep_denials(&name, policy);
                self.source.0.insert(setting(SettingKind::Policy), entry);
            }
            let acl = self.source.document(&setting(SettingKind::Acl));
            let lacks_block = wanted.ignore_public_acls && !block.ignore_public_acls;
            if (is_exposed || lacks_denial || lacks_block) && parse_acl(acl.as_bytes()) == Ok(true)
            {
                let entry = Entry::unsupported(KEPT_OBSTACLE);
                self.source.0.insert(setting(SettingKind::Acl), entry);
            }
        }
    }

    /// Returns the setting that the target keeps, and that gives the public more access to a bucket
    /// than the source does.
    pub(crate) fn find_exposing_setting(
        &self,
        name: &str,
        state: &State,
        own: OwnData,
    ) -> Option<SettingKind> {
        let setting = |kind| Setting::Bucket(name.to_owned(), kind);
        let documents = |kind| {
            let kept = self.kept_documents(&setting(kind), state, own);
            kept.unwrap_or([self.source.document(&setting(kind)); 2])
        };
        let [wanted, block] = documents(SettingKind::PublicAccessBlock).map(parse_block);
        let policies = documents(SettingKind::Policy);
        let [source, target] = policies.map(Statements::of);
        let is_void = wanted.restrict_public_buckets && is_public(name, policies[0]);
        let granted = if is_void { source.denials() } else { source };
        // The operator's replacement of a policy that Sarsen rejects cannot be compared with it.
        let entry = self.source.0.get(&setting(SettingKind::Policy));
        let is_substitute = self.has_substitute(&setting(SettingKind::Policy), state, own)
            && entry.is_some_and(|entry| entry.obstacle.as_deref() != Some(KEPT_OBSTACLE));
        let excess = target.excess_over(&granted).to_document();
        if excess.is_some_and(|excess| may_be_public(name, &excess))
            && !block.restrict_public_buckets
            && !is_substitute
        {
            return Some(SettingKind::Policy);
        }
        let acls = documents(SettingKind::Acl);
        let [wants_acl, has_acl] = acls.map(|acl| parse_acl(acl.as_bytes()) == Ok(true));
        let is_wanted = wants_acl && !wanted.ignore_public_acls;
        (has_acl && !block.ignore_public_acls && !is_wanted).then_some(SettingKind::Acl)
    }

    /// Returns the source's and the target's document, unless a pass changes the target's.
    fn kept_documents(&self, setting: &Setting, state: &State, own: OwnData) -> Option<[&str; 2]> {
        let entry = self.source.0.get(setting);
        let to = entry.filter(|entry| entry.canonical.is_some());
        let is_kept = self.decide(setting, to, state, own) != Action::Change;
        is_kept.then(|| [self.source.document(setting), self.target.document(setting)])
    }
}

fn parse_block(document: &str) -> PublicAccessBlock {
    parse_public_access_block(document.as_bytes()).unwrap_or_default()
}

fn is_public(bucket: &str, policy: &str) -> bool {
    BucketName::parse(bucket).is_ok_and(|bucket| {
        Policy::parse_for_bucket(policy, &bucket).is_ok_and(|policy| policy.is_public())
    })
}

/// Like [`is_public`], but also true for a policy that only another server can read.
fn may_be_public(bucket: &str, policy: &str) -> bool {
    let name = BucketName::parse(bucket).ok();
    let policy = name.and_then(|name| Policy::parse_for_bucket(policy, &name).ok());
    policy.is_none_or(|policy| policy.is_public())
}

/// Returns an entry with only the Deny statements of `policy`.
fn keep_denials(bucket: &str, policy: &str) -> Entry {
    let parse = |document: &str| to_entry(SettingKind::Policy, bucket, document, &[]);
    let entry = Statements::of(policy)
        .denials()
        .to_document()
        .and_then(|denials| {
            parse(&denials)
                .filter(|entry| entry.obstacle.is_none())
                .or_else(|| parse(&deny_all_bucket_policy(bucket)))
        });
    Entry {
        obstacle: Some(KEPT_OBSTACLE.to_owned()),
        ..entry.unwrap_or_default()
    }
}
