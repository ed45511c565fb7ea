//! LDAP users and groups, keyed by distinguished name. Their records hold no secrets, and are
//! created on first use.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use types::Epoch;

use super::{CommandError, Credential, Group, Identities, IndexKey, User};
use crate::shared::Shared;

/// The outcome of a periodic lookup of an LDAP user.
///
/// It carries the thresholds, so that all nodes reach the same result whatever their settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LookupOutcome {
    /// The user's record matches the LDAP server.
    Succeeded,
    /// The lookup failed although the server responds to other searches.
    Failed {
        /// The number of such failures that suspends the user.
        failures_max: u8,
    },
    /// The server is unreachable, or fails all searches.
    Unavailable {
        /// How long after the first failure the user is suspended, in milliseconds.
        grace_ms: u64,
    },
}

/// The failed lookups of an LDAP user since the last successful one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LookupFailure {
    /// The time of the first failure, in Unix milliseconds.
    since_ms: u64,
    /// The number of [`LookupOutcome::Failed`] outcomes.
    count: u8,
    suspension: Option<Suspension>,
}

/// Why the credentials of an LDAP user are rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Suspension {
    /// The user's own lookup keeps failing.
    LookupFailed,
    /// An outage of the LDAP server has outlasted the grace period.
    Outage,
    /// Another entry has the user's DN. It is stored as [`LookupOutcome::REPLACED`] leaves it.
    #[serde(skip)]
    Replaced,
}

impl Suspension {
    /// Returns the cause and the remedy, for the user and for administrators.
    pub fn message(self) -> &'static str {
        match self {
            Self::LookupFailed => {
                "The account is suspended because its LDAP lookup keeps failing. Access returns \
                 after the next successful lookup; the server log has the cause."
            }
            Self::Outage => {
                "The account is suspended because the LDAP server has been unavailable for too \
                 long. Access returns when the LDAP server does."
            }
            Self::Replaced => {
                "The account is suspended because another LDAP entry has its DN. If that is the \
                 same person, as after a reload of the directory, an administrator can run `sarsen \
                 admin user enable`; otherwise `sarsen admin user rm`."
            }
        }
    }
}

impl LookupOutcome {
    /// The lookup found another entry under the user's DN.
    ///
    /// It suspends the user with a count of zero, which no other outcome does, and which nodes of
    /// format level 9 store alike. Recording a further outcome would erase that distinction.
    pub const REPLACED: Self = Self::Failed { failures_max: 0 };

    /// Returns a user's failure record after this outcome. Only a success ends a suspension.
    pub fn apply_to(self, before: Option<LookupFailure>, now_ms: u64) -> Option<LookupFailure> {
        let mut failure = before.unwrap_or(LookupFailure {
            since_ms: now_ms,
            count: 0,
            suspension: None,
        });
        match self {
            Self::Succeeded => return None,
            Self::Failed { failures_max } => {
                failure.count = failure.count.saturating_add(1).min(failures_max);
                if failure.count == failures_max {
                    failure.suspension = Some(Suspension::LookupFailed);
                }
            }
            Self::Unavailable { grace_ms } => {
                if now_ms.saturating_sub(failure.since_ms) >= grace_ms {
                    failure.suspension.get_or_insert(Suspension::Outage);
                }
            }
        }
        Some(failure)
    }
}

impl User {
    /// Returns why this LDAP user is suspended, or `None` if the user is not.
    pub fn suspension(&self) -> Option<Suspension> {
        let failure = self.lookup_failure?;
        match (failure.suspension?, failure.count) {
            (Suspension::LookupFailed, 0) => Some(Suspension::Replaced),
            (suspension, _) => Some(suspension),
        }
    }

    /// Whether this LDAP user is suspended because another entry has their DN.
    pub fn is_replaced(&self) -> bool {
        self.suspension() == Some(Suspension::Replaced)
    }

    /// Whether the user is enabled and not suspended.
    pub fn is_active(&self) -> bool {
        self.enabled && self.suspension().is_none()
    }

    /// Returns the groups for policy conditions, which include LDAP groups without policies.
    pub fn all_groups(&self) -> Shared<BTreeSet<String>> {
        self.ldap_groups
            .clone()
            .unwrap_or_else(|| self.groups.clone().into())
    }
}

/// Whether `name` is an LDAP distinguished name. Local names cannot contain a comma, because commas
/// separate lists of names.
pub fn is_distinguished_name(name: &str) -> bool {
    name.contains(',')
}

impl Identities {
    /// Whether the stored user is enabled and matches this login name and these groups.
    pub fn is_ldap_user_current(&self, name: &str, login: &str, groups: &BTreeSet<String>) -> bool {
        self.users.get(name).is_some_and(|user| {
            let is_same = user.login.as_deref() == Some(login) && user.enabled;
            is_same
                && user.ldap_groups.as_deref() == Some(groups)
                && user.groups == self.groups_with_policies(groups)
        })
    }

    /// Returns the policies of an LDAP user in `groups`. The user need not be stored yet.
    pub fn ldap_policies(&self, name: &str, groups: &BTreeSet<String>) -> BTreeSet<&str> {
        let direct = self.users.get(name).map(|user| &user.policies);
        let inherited = groups.iter().filter_map(|group| self.groups.get(group));
        let inherited = inherited.filter(|group| group.enabled);
        let inherited = inherited.map(|group| &group.policies);
        direct
            .into_iter()
            .chain(inherited)
            .flatten()
            .map(String::as_str)
            .collect()
    }

    pub(super) fn set_ldap_user(
        &mut self,
        name: &str,
        login: &str,
        groups: &BTreeSet<String>,
        epoch: Epoch,
        now_ms: u64,
    ) -> Result<(), CommandError> {
        let groups_with_policies = self.groups_with_policies(groups);
        self.ensure_ldap_user(name, epoch, now_ms);
        let mut user = self.user_mut(name)?;
        user.login = Some(login.to_owned());
        user.enabled = true;
        user.changed_ms = now_ms;
        user.groups = groups_with_policies;
        user.ldap_groups = Some(groups.clone().into());
        user.lookup_failure = None;
        Ok(())
    }

    pub(super) fn record_ldap_lookups(
        &mut self,
        users: &[String],
        outcome: LookupOutcome,
        now_ms: u64,
    ) {
        for name in users {
            if let Some(mut user) = self.users.get_mut(name) {
                user.lookup_failure = outcome.apply_to(user.lookup_failure, now_ms);
            }
        }
    }

    /// Creates an LDAP group unless it exists. Its known members join at once, so that a Deny does
    /// not wait for the LDAP server.
    pub(super) fn ensure_ldap_group(&mut self, name: &str, now_ms: u64) {
        if self.groups.contains_key(name) {
            return;
        }
        self.ensure_group(name, now_ms);
        let is_member = |user: &User| {
            user.ldap_groups
                .as_ref()
                .is_some_and(|all| all.contains(name))
        };
        let members = self.users.iter().filter(|(_, user)| is_member(user));
        let members: Vec<String> = members.map(|(member, _)| member.clone()).collect();
        for member in members {
            if let Some(mut member) = self.users.get_mut(&member) {
                member.groups.insert(name.to_owned());
            }
        }
    }

    /// Creates an LDAP user unless it exists.
    pub(super) fn ensure_ldap_user(&mut self, name: &str, epoch: Epoch, now_ms: u64) {
        let new = || User {
            credential: Credential {
                access_key: name.to_owned(),
                secret_key: String::new(),
            },
            enabled: true,
            policies: BTreeSet::new(),
            groups: BTreeSet::new(),
            changed_ms: now_ms,
            sessions_since: epoch,
            created_epoch: 0,
            login: Some(String::new()),
            ldap_groups: None,
            lookup_failure: None,
            ldap_id: None,
            ldap_spelling: None,
        };
        self.users.ensure(name, new);
    }

    /// Creates a group unless it exists.
    pub(super) fn ensure_group(&mut self, name: &str, now_ms: u64) {
        let new = || Group {
            enabled: true,
            policies: BTreeSet::new(),
            changed_ms: now_ms,
            ldap_id: None,
        };
        self.groups.ensure(name, new);
    }

    /// Removes an LDAP group that has no policies. It stays in [`User::ldap_groups`].
    pub(super) fn prune_ldap_group(&mut self, name: &str) {
        let policies = self.groups.get(name).map(|group| group.policies.len());
        if !is_distinguished_name(name) || policies != Some(0) {
            return;
        }
        self.groups.remove(name);
        for member in self.users.find_names(IndexKey::Group(name.to_owned())) {
            if let Some(mut member) = self.users.get_mut(&member) {
                member.groups.remove(name);
            }
        }
    }

    /// Returns those of `groups` that have a record.
    fn groups_with_policies(&self, groups: &BTreeSet<String>) -> BTreeSet<String> {
        let groups = groups
            .iter()
            .filter(|group| self.groups.contains_key(group));
        groups.cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAILED: LookupOutcome = LookupOutcome::Failed { failures_max: 3 };
    const UNAVAILABLE: LookupOutcome = LookupOutcome::Unavailable { grace_ms: 4 };
    const SUCCEEDED: LookupOutcome = LookupOutcome::Succeeded;

    /// Applies one outcome per millisecond.
    fn suspension_after(outcomes: &[LookupOutcome]) -> Option<Suspension> {
        let mut failure = None;
        for (now_ms, outcome) in (100..).zip(outcomes) {
            failure = outcome.apply_to(failure, now_ms);
        }
        failure?.suspension
    }

    #[test]
    fn third_failure_without_a_success_suspends() {
        let suspended = Some(Suspension::LookupFailed);
        assert_eq!(suspension_after(&[FAILED, UNAVAILABLE, FAILED]), None);
        assert_eq!(suspension_after(&[FAILED, FAILED, SUCCEEDED, FAILED]), None);
        assert_eq!(
            suspension_after(&[FAILED, UNAVAILABLE, FAILED, FAILED]),
            suspended
        );
        assert_eq!(
            suspension_after(&[FAILED, FAILED, FAILED, UNAVAILABLE]),
            suspended
        );
        assert_eq!(suspension_after(&[FAILED; 300]), suspended);
    }

    #[test]
    fn outage_suspends_after_the_grace_period_until_a_success() {
        assert_eq!(suspension_after(&[UNAVAILABLE; 4]), None);
        let mut outcomes = vec![UNAVAILABLE; 5];
        outcomes.push(FAILED);
        assert_eq!(suspension_after(&outcomes), Some(Suspension::Outage));
        outcomes.extend([SUCCEEDED, UNAVAILABLE]);
        assert_eq!(suspension_after(&outcomes), None);
    }
}
