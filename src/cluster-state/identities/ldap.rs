//! LDAP users and groups, keyed by distinguished name. Their records hold no secrets, and are
//! created on first use.

use std::collections::BTreeSet;

use super::{CommandError, Credential, Group, Identities, IndexKey, User};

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
            is_same && user.groups == self.groups_with_policies(groups)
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

    pub(super) fn sync_ldap_user(
        &mut self,
        name: &str,
        login: &str,
        groups: &BTreeSet<String>,
        epoch: u64,
        now_ms: u64,
    ) -> Result<(), CommandError> {
        let groups = self.groups_with_policies(groups);
        self.ensure_ldap_user(name, epoch, now_ms);
        let mut user = self.user_mut(name)?;
        user.login = Some(login.to_owned());
        (user.groups, user.enabled, user.changed_ms) = (groups, true, now_ms);
        Ok(())
    }

    /// Creates an LDAP user unless it exists.
    pub(super) fn ensure_ldap_user(&mut self, name: &str, epoch: u64, now_ms: u64) {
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
            login: Some(String::new()),
        };
        self.users.ensure(name, new);
    }

    /// Creates a group unless it exists.
    pub(super) fn ensure_group(&mut self, name: &str, now_ms: u64) {
        let new = || Group {
            enabled: true,
            policies: BTreeSet::new(),
            changed_ms: now_ms,
        };
        self.groups.ensure(name, new);
    }

    /// Removes an LDAP group that has no policies, since its membership has no effect.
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

    /// Returns those of `groups` that are stored. Keeping every group of a large LDAP server could
    /// exceed the size limit.
    pub(crate) fn groups_with_policies(&self, groups: &BTreeSet<String>) -> BTreeSet<String> {
        let groups = groups
            .iter()
            .filter(|group| self.groups.contains_key(group));
        groups.cloned().collect()
    }
}
