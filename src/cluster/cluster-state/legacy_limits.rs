//! The size checks of log entries that carry no limits, as earlier builds wrote them.
//!
//! Do not change these rules. An entry that was refused must be refused again when it is replayed,
//! or nodes with different snapshots would diverge. The checks scan the state, which they keep
//! small.

use std::collections::BTreeSet;

use crate::buckets::{Bucket, Encryption};
use crate::command::Command;
use crate::command_error::CommandError;
use crate::identities::{Identities, IdentityChange, PolicyTarget, ServiceAccount};
use crate::indexed_map::IndexedMap;
use crate::policy_text::PolicyText;
use crate::state::State;

const BUCKETS_LEN_MAX: usize = 5 << 20;
const BUCKET_OVERHEAD: usize = 200;
const IDENTITIES_LEN_MAX: usize = 6 << 20;
const IDENTITY_OVERHEAD: usize = 160;
/// Identities were counted again after this many bytes.
const SPARE_MAX: usize = 64 << 10;
const REVOCATIONS_LEN_MAX: usize = 256 << 10;
const REVOCATION_OVERHEAD: usize = 30;

impl State {
    /// Applies a log entry, with the old checks unless it is a [`Command::Limited`].
    pub(crate) fn apply_entry(
        &mut self,
        index: u64,
        command: &Command,
    ) -> Result<(), CommandError> {
        if let Command::Identity { change, now_ms } = command {
            return self.apply_legacy_identity(index, change, *now_ms);
        }
        let Some(name) = command.configured_bucket() else {
            return self.apply(index, command);
        };
        let before = self.buckets.clone();
        self.apply(index, command)?;
        let len_in = |all: &IndexedMap<Bucket>| all.get(name).map_or(0, |it| bucket_len(name, it));
        let lens = self.buckets.iter().map(|(name, it)| bucket_len(name, it));
        if len_in(&self.buckets) > len_in(&before) && lens.sum::<usize>() > BUCKETS_LEN_MAX {
            self.buckets = before;
            return Err(CommandError::BucketsFull);
        }
        Ok(())
    }

    fn apply_legacy_identity(
        &mut self,
        index: u64,
        change: &IdentityChange,
        now_ms: u64,
    ) -> Result<(), CommandError> {
        let before = self.identities.clone();
        let change = match change {
            IdentityChange::RevokeSessionsOfKind { owner, .. }
                if revocations_len(&before) > REVOCATIONS_LEN_MAX =>
            {
                owner.revoke_all_change()
            }
            change => change.clone(),
        };
        let charge = change_len(&change, &before);
        self.apply(index, &Command::Identity { change, now_ms })?;
        let Some(len) = charge.map(|len| len + IDENTITY_OVERHEAD) else {
            return Ok(());
        };
        let recompute_spare = || IDENTITIES_LEN_MAX.checked_sub(identities_len(&before) + len);
        let spare = before.spare.checked_sub(len);
        let Some(spare) = spare.or_else(|| Some(recompute_spare()?.min(SPARE_MAX))) else {
            self.identities = before;
            return Err(CommandError::Full);
        };
        self.identities.make_mut().spare = spare;
        Ok(())
    }
}

fn bucket_len(name: &str, bucket: &Bucket) -> usize {
    let key = match &bucket.encryption {
        Some(Encryption::SseKms(key)) => key.as_ref(),
        _ => None,
    };
    let tags = bucket.tags.iter().flat_map(|(name, value)| [name, value]);
    let quoted = |text| serde_json::to_vec(text).map_or(0, |text| text.len() + 2);
    let texts = tags.chain(&bucket.policy).chain(key);
    BUCKET_OVERHEAD + name.len() + texts.map(quoted).sum::<usize>()
}

/// Returns the space that a change required, or `None` if it was not checked.
fn change_len(change: &IdentityChange, before: &Identities) -> Option<usize> {
    Some(match change {
        IdentityChange::SetUser { credential, .. }
            if !before.users.contains_key(&credential.access_key) =>
        {
            2 * credential.access_key.len() + credential.secret_key.len()
        }
        IdentityChange::SyncLdapUser {
            name,
            login,
            groups,
        } => 2 * name.len() + login.len() + names_len(&before.groups_with_policies(groups)),
        IdentityChange::SetServiceAccount { key, .. } => key_len(key),
        IdentityChange::SetPolicy { name, text } => name.len() + policy_len(text),
        IdentityChange::AssignPolicies {
            target, policies, ..
        } => {
            let (PolicyTarget::User(target_name) | PolicyTarget::Group(target_name)) = target;
            2 * target_name.len() + names_len(policies)
        }
        IdentityChange::AddGroupMembers { group, users } => {
            group.len() * (users.len() + 1) + 4 * users.len()
        }
        IdentityChange::RevokeSessionsOfKind { owner, kind } => {
            text_len(&owner.key()) + text_len(kind)
        }
        _ => return None,
    })
}

fn identities_len(all: &Identities) -> usize {
    let users = all.users.iter().map(|(name, user)| {
        let texts = user.credential.secret_key.len() + user.login.as_ref().map_or(0, String::len);
        2 * name.len() + texts + names_len(&user.policies) + names_len(&user.groups)
    });
    let groups = all.groups.iter();
    let groups = groups.map(|(name, group)| name.len() + names_len(&group.policies));
    let policies = all.policies.iter();
    let policies = policies.map(|(name, policy)| name.len() + policy_len(&policy.text));
    let keys = all.service_accounts.values().map(key_len);
    let records = users.chain(groups).chain(policies).chain(keys);
    let records = records.map(|len| len + IDENTITY_OVERHEAD);
    let federated = all.federated.names();
    let federated = federated.map(|name| name.len() + REVOCATION_OVERHEAD);
    records.chain(federated).sum::<usize>() + revocations_len(all)
}

fn revocations_len(all: &Identities) -> usize {
    let owners = all.kind_revocations.0.iter();
    let texts = owners.flat_map(|(owner, kinds)| kinds.keys().chain([owner]));
    texts.map(|text| text_len(text) + REVOCATION_OVERHEAD).sum()
}

fn key_len(key: &ServiceAccount) -> usize {
    let texts = [&key.name, &key.description, &key.credential.secret_key];
    let texts = texts.into_iter().chain(&key.owner).chain(&key.policy);
    let texts: usize = texts.map(|text| text_len(text)).sum();
    2 * key.credential.access_key.len() + IDENTITY_OVERHEAD + texts
}

fn policy_len(policy: &PolicyText) -> usize {
    match policy {
        PolicyText::Plain(text) => text_len(text),
        PolicyText::Compressed { deflate } => deflate.len(),
    }
}

fn names_len(names: &BTreeSet<String>) -> usize {
    names.iter().map(|name| name.len() + 4).sum()
}

/// Undercounts the control characters that JSON writes as six bytes.
fn text_len(text: &str) -> usize {
    let is_escaped = |byte: &u8| matches!(byte, b'"' | b'\\' | b'\n' | b'\r' | b'\t');
    text.len() + text.bytes().filter(is_escaped).count()
}

#[cfg(test)]
mod tests {
    use auth::Owner;

    use super::*;
    use crate::identities::RevocationTarget;

    fn apply(state: &mut State, index: u64, change: IdentityChange) -> Result<(), CommandError> {
        state.apply_entry(index, &Command::Identity { change, now_ms: 1 })
    }

    #[test]
    fn old_bucket_entries_are_refused_at_the_old_limit() {
        let mut state = State::default();
        let mut grow = |number: u64| {
            let (name, created_ms) = (number.to_string(), 1);
            state.apply_entry(number, &Command::CreateBucket { name, created_ms })?;
            let (name, policy) = (number.to_string(), Some("\"".repeat(100_000)));
            state.apply_entry(number, &Command::SetBucketPolicy { name, policy })
        };
        assert_eq!(
            (0..100).try_for_each(&mut grow),
            Err(CommandError::BucketsFull)
        );
        let with_policy = state.buckets.values().filter(|it| it.policy.is_some());
        assert_eq!((state.buckets.len(), with_policy.count()), (27, 26));
        let (name, policy) = ("0".to_owned(), None);
        let remove = Command::SetBucketPolicy { name, policy };
        assert_eq!(state.apply_entry(100, &remove), Ok(()));
    }

    #[test]
    fn old_identity_entries_are_refused_at_the_old_limit() {
        let set_policy = |number: u8| IdentityChange::SetPolicy {
            name: number.to_string(),
            text: PolicyText::Plain("\"".repeat(IDENTITIES_LEN_MAX / 10)),
        };
        let mut state = State::default();
        let mut results = (0..9).map(|number| apply(&mut state, 1, set_policy(number)));
        assert_eq!(
            results.position(|it| it == Err(CommandError::Full)),
            Some(4)
        );
        assert_eq!(state.identities.policies.len(), 4);
        let name = "0".to_owned();
        apply(&mut state, 1, IdentityChange::RemovePolicy { name }).unwrap();
        assert_eq!(apply(&mut state, 1, set_policy(9)), Ok(()));
    }

    #[test]
    fn old_revocations_are_widened_at_the_old_limit() {
        let (mut state, kind) = (State::default(), "k".repeat(REVOCATIONS_LEN_MAX / 10));
        for index in 1..20 {
            let (owner, kind) = (RevocationTarget::Federated(index.to_string()), kind.clone());
            let revoke = IdentityChange::RevokeSessionsOfKind { owner, kind };
            apply(&mut state, index, revoke).unwrap();
            let federated_user = Owner::Federated(index.to_string(), [].into());
            let untyped = state.identities.sessions_since(&federated_user, None);
            assert_eq!(untyped, Some(if index > 10 { index } else { 0 }));
        }
    }
}
