//! Quotas that span the buckets with one tag.
//!
//! Once a value of a tag key has a quota, the key is *reserved*: only administrators can add, change
//! or remove it on any bucket. A tenant could otherwise leave a quota, or use that of another team.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

use serde::{Deserialize, Serialize};
use stored_types::tenants::TagQuota;

use crate::command::Command;
use crate::command_error::CommandError;
use crate::limits::Principal;
use crate::state::State;

/// The quotas by tag, written as `KEY=VALUE`. No key contains `=`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TagQuotas(BTreeMap<String, TagQuota>);

impl TagQuotas {
    /// Returns whether no tag has a quota.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the quotas by `KEY=VALUE`.
    pub fn all(&self) -> &BTreeMap<String, TagQuota> {
        &self.0
    }

    /// Returns the quotas that apply to a bucket with these tags.
    pub fn matching<'a>(
        &'a self,
        tags: &'a [(String, String)],
    ) -> impl Iterator<Item = (&'a String, &'a TagQuota)> {
        tags.iter()
            .filter(|(key, _)| !self.is_empty() && !key.contains('='))
            .filter_map(|(key, value)| self.0.get_key_value(&format!("{key}={value}")))
    }

    /// Returns whether only administrators can change the tags with this key.
    pub(crate) fn is_reserved(&self, key: &str) -> bool {
        let start = format!("{key}=");
        let mut later = self.0.range::<str, _>((Included(&*start), Unbounded));
        !key.contains('=') && later.next().is_some_and(|(tag, _)| tag.starts_with(&start))
    }

    pub(crate) fn set(&mut self, tag: &str, quota: TagQuota) {
        if quota.is_unlimited() {
            self.0.remove(tag);
        } else {
            self.0.insert(tag.to_owned(), quota);
        }
    }
}

impl State {
    /// Fails if a tenant's command would add, change or remove a tag with a reserved key.
    pub(crate) fn check_reserved_tags(
        &self,
        command: &Command,
        principal: &Principal,
    ) -> Result<(), CommandError> {
        let (Principal::Tenant(_), Command::SetBucketTags { name, tags: new }) =
            (principal, command.innermost())
        else {
            return Ok(());
        };
        let Some(old) = self.buckets.get(name).map(|bucket| &bucket.tags) else {
            return Ok(());
        };
        let mut changed =
            (old.iter().chain(new)).filter(|tag| old.contains(tag) != new.contains(tag));
        match changed.find(|(key, _)| self.tag_quotas.is_reserved(key)) {
            Some((key, _)) => Err(CommandError::TagReserved(key.clone())),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use drive::FormatLevel;

    use super::*;
    use crate::limits::Limits;

    fn pairs(text: &str) -> Vec<(String, String)> {
        let pairs = text.split_whitespace().filter_map(|it| it.rsplit_once('='));
        pairs
            .map(|(key, value)| (key.into(), value.into()))
            .collect()
    }

    fn set_tags(text: &str) -> Command {
        Command::SetBucketTags {
            name: "abc".into(),
            tags: pairs(text),
        }
    }

    fn create(id: u64) -> Command {
        Command::CreateBucket {
            name: "abc".into(),
            id,
            created_ms: 1,
            object_lock: false,
        }
    }

    fn set_quota(size: u64) -> Command {
        Command::SetTagQuota {
            tag: "team=web".into(),
            quota: TagQuota {
                size: NonZeroU64::new(size),
                objects: None,
            },
        }
    }

    fn apply_as(state: &mut State, tenant: &str, command: Command) -> Result<(), CommandError> {
        let principal = match tenant {
            "" => Principal::Administrator,
            name => Principal::Tenant(name.into()),
        };
        let command = Command::Limited {
            principal,
            limits: Limits::default(),
            command: Box::new(command),
        };
        state.apply(9, &command)
    }

    fn state_with_quota() -> State {
        let mut state = State::default();
        let too_low = Err(CommandError::FormatLevelTooLow);
        assert_eq!(state.apply(1, &set_quota(5)), too_low);
        state.raise_level(FormatLevel::V10);
        for command in [create(1), set_tags("team=web env=test"), set_quota(5)] {
            apply_as(&mut state, "", command).unwrap();
        }
        state
    }

    #[test]
    fn tenant_cannot_leave_or_join_a_quota() {
        let mut state = state_with_quota();
        let reserved = Err(CommandError::TagReserved("team".into()));
        for tags in ["", "env=test", "team=other env=test"] {
            assert_eq!(apply_as(&mut state, "ann", set_tags(tags)), reserved);
        }
        apply_as(&mut state, "ann", set_tags("tea=1 teams=2 team=web")).unwrap();
        apply_as(&mut state, "", set_tags("")).unwrap();
        assert_eq!(apply_as(&mut state, "ann", set_tags("team=web")), reserved);
        apply_as(&mut state, "", set_quota(0)).unwrap();
        apply_as(&mut state, "ann", set_tags("team=web")).unwrap();
    }

    #[test]
    fn reserved_tags_return_if_a_tenant_creates_the_bucket_again() {
        let mut state = state_with_quota();
        for (id, creator, expected) in [(1, "ann", "team=web"), (2, "", "")] {
            let epoch = types::Epoch::new(0, 10);
            state.close_bucket(epoch, "abc", id).unwrap();
            state
                .finish_bucket_deletion("abc", id, true, epoch)
                .unwrap();
            apply_as(&mut state, creator, create(id + 1)).unwrap();
            assert_eq!(state.buckets["abc"].tags, pairs(expected));
        }
    }

    #[test]
    fn key_with_an_equals_sign_cannot_pose_as_another_tag() {
        let mut quotas = TagQuotas::default();
        let quota = TagQuota {
            size: None,
            objects: NonZeroU64::new(1),
        };
        quotas.set("team=a=b", quota);
        assert_eq!(quotas.matching(&pairs("team=a=b")).count(), 0);
        let genuine = [("team".to_owned(), "a=b".to_owned())];
        assert_eq!(quotas.matching(&genuine).count(), 1);
    }
}
