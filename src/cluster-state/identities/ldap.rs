//! Users whom a directory knows, and their groups, by distinguished names. They have no secrets here, and are made when they are
//! named first.

use std::collections::BTreeSet;

use super::{CommandError, Credential, Group, Identities, IndexKey, User};

/// Whether a user or group of this name is a directory's. No other one has a comma in it, since lists of names do.
pub fn is_distinguished_name(name: &str) -> bool {
    name.contains(',')
}

impl Identities {
    /// Whether a directory says nothing new of a user.
    pub fn is_ldap_user_current(&self, name: &str, login: &str, groups: &BTreeSet<String>) -> bool {
        self.users.get(name).is_some_and(|user| {
            let is_same = user.login.as_deref() == Some(login) && user.enabled;
            is_same && user.groups == self.groups_with_policies(groups)
        })
    }

    /// The policies that a user has, or would have, whom a directory knows as a member of these groups.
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

    /// Makes a user of a directory, if there is none of that name.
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

    /// Makes a group, if there is none of that name.
    pub(super) fn ensure_group(&mut self, name: &str, now_ms: u64) {
        let new = || Group {
            enabled: true,
            policies: BTreeSet::new(),
            changed_ms: now_ms,
        };
        self.groups.ensure(name, new);
    }

    /// Forgets a group of a directory that has no policies: nobody needs to know who is in it.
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

    /// Those of a user's groups that are kept: a directory may have more of them than there is room for.
    pub(crate) fn groups_with_policies(&self, groups: &BTreeSet<String>) -> BTreeSet<String> {
        let groups = groups
            .iter()
            .filter(|group| self.groups.contains_key(group));
        groups.cloned().collect()
    }
}
