//! Users, their groups, and policies.
//!
//! A policy that somebody has cannot go: without it, what it denies would be allowed. Who is in which group is
//! written with the user, and nowhere else.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::command_error::CommandError;
use crate::credential::Credential;
use crate::indexed_map::{IndexKey, IndexedMap, IndexedRecord, RecordGuard};
use crate::limits::ROOT_PRINCIPAL;
use crate::policy_text::PolicyText;
pub use federated::FederatedRevocations;
pub use ldap::is_distinguished_name;
use sessions::KindRevocations;
pub use sessions::RevocationTarget;

mod federated;
mod ldap;
mod sessions;

/// Everybody but root, and what they may do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct Identities {
    /// Users by their access keys.
    pub users: IndexedMap<User>,
    /// Groups by their names.
    pub groups: IndexedMap<Group>,
    /// Policies by their names, without those that are built in.
    pub policies: IndexedMap<NamedPolicy>,
    /// Keys that were made for programs.
    #[serde(default)]
    #[serde(rename = "keys")]
    pub service_accounts: IndexedMap<ServiceAccount>,
    /// The entry that ended the sessions of root which began before, packed.
    #[serde(default)]
    pub sessions_since: u64,
    /// The same of guests, whom another service knows.
    #[serde(default)]
    #[serde(rename = "guests")]
    pub federated: FederatedRevocations,
    #[serde(default)]
    #[serde(rename = "kinds")]
    pub(crate) kind_revocations: KindRevocations,
    /// Used only to replay the size checks of earlier builds.
    #[serde(default)]
    pub(crate) spare: usize,
}

/// A user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// How they sign.
    pub credential: Credential,
    /// Whether they may do anything at all.
    pub enabled: bool,
    /// Their own policies.
    pub policies: BTreeSet<String>,
    /// Their groups.
    pub groups: BTreeSet<String>,
    /// When anything of this changed last, in milliseconds; for people.
    pub changed_ms: u64,
    /// The entry that made them, or ended the sessions that began before, packed.
    #[serde(default)]
    pub sessions_since: u64,
    /// What they call themselves, if it is a directory that knows them. Then they have no secret here.
    #[serde(default)]
    pub login: Option<String>,
}

/// A group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// Whether its policies count.
    pub enabled: bool,
    /// What its members have from it.
    pub policies: BTreeSet<String>,
    /// When anything of this changed last, in milliseconds; for people.
    pub changed_ms: u64,
}

/// A policy with a name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedPolicy {
    /// What it says.
    pub text: PolicyText,
    /// The entry that wrote it, packed: another text has another number.
    #[serde(rename = "entry")]
    pub revision: u64,
    /// When there was one of this name first, in milliseconds; for people.
    pub created_ms: u64,
    /// When it was written, in milliseconds; for people.
    pub changed_ms: u64,
}

/// An access key that somebody made for a program. It goes when its owner does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceAccount {
    /// How the program signs.
    pub credential: Credential,
    /// The user whose it is. Without one it is root's, whatever root is called.
    pub owner: Option<String>,
    /// What it may do of that which its owner may. Without one: all of it.
    pub policy: Option<String>,
    /// Whether it may do anything.
    pub enabled: bool,
    /// When it ends, in milliseconds.
    pub expires_ms: Option<u64>,
    /// For people.
    pub name: String,
    /// For people.
    pub description: String,
    /// The entry that wrote this, packed: whatever it was proposed with.
    #[serde(rename = "entry")]
    pub revision: u64,
}

/// Who can have policies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PolicyTarget {
    /// A user, by access key.
    User(String),
    /// A group, by name.
    Group(String),
}

/// How the policies of somebody change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AssignMode {
    /// They have these, and no others.
    Replace,
    /// They have these, too.
    Attach,
    /// They have these no more.
    Detach,
}

/// A change of identities. Variants are only ever added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum IdentityChange {
    /// There is such a user from now on. One who was there keeps policies and groups.
    SetUser {
        /// How they sign.
        credential: Credential,
        /// Whether they may do anything at all.
        enabled: bool,
    },
    /// A user has another secret, if they are still there: it makes and enables nobody.
    SetSecret {
        /// How they sign.
        credential: Credential,
    },
    /// A directory knows this user, who was here before or not.
    #[serde(rename = "KnowUser")]
    SyncLdapUser {
        /// Their distinguished name.
        name: String,
        /// What they call themselves.
        login: String,
        /// The distinguished names of their groups. Those without policies are not kept.
        groups: BTreeSet<String>,
    },
    /// A user is let do things, or not.
    EnableUser {
        /// The access key.
        name: String,
        /// Whether they may.
        enabled: bool,
    },
    /// A user is gone.
    RemoveUser {
        /// The access key.
        name: String,
    },
    /// Sessions that somebody has begun are over.
    #[serde(rename = "EndSessions")]
    RevokeSessions {
        /// The user's access key, or root's if nobody is named.
        owner: Option<String>,
    },
    /// The same of a guest.
    #[serde(rename = "EndSessionsOfGuest")]
    RevokeFederatedSessions {
        /// Their name, or nobody's to mean all of them.
        name: Option<String>,
    },
    /// Those of one kind are.
    #[serde(rename = "EndSessionsOfKind")]
    RevokeSessionsOfKind {
        /// Whose.
        #[serde(rename = "whose")]
        owner: RevocationTarget,
        /// Which.
        kind: String,
    },
    /// There is such a key from now on.
    #[serde(rename = "SetKey")]
    SetServiceAccount {
        /// The key.
        key: Box<ServiceAccount>,
        /// The entry of the one that it takes the place of: if that is another one by now, nothing changes.
        replaces: Option<u64>,
    },
    /// A key is gone.
    #[serde(rename = "RemoveKey")]
    RemoveServiceAccount {
        /// The access key.
        name: String,
    },
    /// There is such a policy from now on, for all who have the one of that name.
    SetPolicy {
        /// Its name.
        name: String,
        /// What it says.
        text: PolicyText,
    },
    /// A policy that nobody has is gone.
    RemovePolicy {
        /// Its name.
        name: String,
    },
    /// Somebody gets other policies.
    #[serde(rename = "Assign")]
    AssignPolicies {
        /// Who.
        #[serde(rename = "to")]
        target: PolicyTarget,
        /// How.
        #[serde(rename = "how")]
        mode: AssignMode,
        /// Which.
        policies: BTreeSet<String>,
    },
    /// Users are members of a group from now on, which is made if it is not there.
    #[serde(rename = "Join")]
    AddGroupMembers {
        /// The group.
        group: String,
        /// Their access keys.
        users: BTreeSet<String>,
    },
    /// Users are members no more.
    #[serde(rename = "Leave")]
    RemoveGroupMembers {
        /// The group.
        group: String,
        /// Their access keys.
        users: BTreeSet<String>,
    },
    /// The policies of a group count, or not.
    EnableGroup {
        /// The group.
        name: String,
        /// Whether they do.
        enabled: bool,
    },
    /// A group without members is gone.
    RemoveGroup {
        /// The group.
        name: String,
    },
}

impl Identities {
    /// The policies that count for a user: their own, and those of their groups.
    pub fn effective_policies<'a>(&'a self, user: &'a User) -> BTreeSet<&'a str> {
        let groups = user.groups.iter().filter_map(|name| self.groups.get(name));
        let inherited = groups.filter(|group| group.enabled);
        let inherited = inherited.flat_map(|group| &group.policies);
        user.policies
            .iter()
            .chain(inherited)
            .map(String::as_str)
            .collect()
    }

    /// The members of a group.
    pub fn members<'a>(&'a self, group: &'a str) -> impl Iterator<Item = &'a str> {
        let members = self.users.find(IndexKey::Group(group.to_owned()));
        members.map(|(name, _)| name.as_str())
    }

    /// Whether somebody has the policy.
    pub fn is_policy_attached(&self, policy: &str) -> bool {
        let key = || IndexKey::Policy(policy.to_owned());
        self.users.find(key()).next().is_some() || self.groups.find(key()).next().is_some()
    }

    /// Changes all or nothing. `entry` is that of the change, packed, and `now_ms` when it was made.
    pub(crate) fn apply(
        &mut self,
        change: &IdentityChange,
        epoch: u64,
        now_ms: u64,
    ) -> Result<(), CommandError> {
        match change {
            IdentityChange::SetUser {
                credential,
                enabled,
            } => self.set_user(credential, *enabled, epoch, now_ms),
            IdentityChange::SetSecret { credential } => {
                let enabled = self.user_mut(&credential.access_key)?.enabled;
                self.set_user(credential, enabled, epoch, now_ms)
            }
            IdentityChange::SyncLdapUser {
                name,
                login,
                groups,
            } => self.sync_ldap_user(name, login, groups, epoch, now_ms),
            IdentityChange::EnableUser { name, enabled } => {
                let mut user = self.user_mut(name)?;
                user.enabled = *enabled;
                user.changed_ms = now_ms;
                Ok(())
            }
            IdentityChange::RemoveUser { name } => {
                let removed = self.users.remove(name);
                self.kind_revocations
                    .remove(&RevocationTarget::User(name.clone()));
                for key in self
                    .service_accounts
                    .find_names(IndexKey::Owner(Some(name.clone())))
                {
                    self.service_accounts.remove(&key);
                }
                removed.map(drop).ok_or(CommandError::NoSuchUser)
            }
            IdentityChange::RevokeSessions { owner } => {
                self.revoke_sessions(owner.as_deref(), epoch)
            }
            IdentityChange::RevokeFederatedSessions { name } => {
                self.revoke_federated_sessions(name.as_deref(), epoch);
                Ok(())
            }
            IdentityChange::RevokeSessionsOfKind {
                owner: session_owner,
                kind,
            } => self.revoke_kind(session_owner, kind, epoch),
            IdentityChange::SetServiceAccount { key, replaces } => {
                self.set_service_account(key, *replaces, epoch)
            }
            IdentityChange::RemoveServiceAccount { name } => {
                let removed = self.service_accounts.remove(name);
                removed.map(drop).ok_or(CommandError::NoSuchKey)
            }
            IdentityChange::SetPolicy { name, text } => self.set_policy(name, text, epoch, now_ms),
            IdentityChange::RemovePolicy { name } if self.is_policy_attached(name) => {
                Err(CommandError::PolicyInUse)
            }
            IdentityChange::RemovePolicy { name } => {
                let removed = self.policies.remove(name);
                removed.map(drop).ok_or(CommandError::NoSuchPolicy)
            }
            IdentityChange::AssignPolicies {
                target,
                mode,
                policies,
            } => self.assign_policies(target, *mode, policies, epoch, now_ms),
            IdentityChange::AddGroupMembers { group, users } => {
                self.add_group_members(group, users, now_ms)
            }
            IdentityChange::RemoveGroupMembers { group, users } => {
                self.remove_group_members(group, users, now_ms)
            }
            IdentityChange::EnableGroup { name, enabled } => {
                let mut group = self.group_mut(name)?;
                group.enabled = *enabled;
                group.changed_ms = now_ms;
                Ok(())
            }
            IdentityChange::RemoveGroup { name } => {
                self.group_mut(name)?;
                if self.members(name).next().is_some() {
                    return Err(CommandError::GroupNotEmpty);
                }
                self.groups.remove(name);
                Ok(())
            }
        }
    }

    /// Ends all sessions there are, as of this entry, packed.
    pub(crate) fn revoke_all_sessions(&mut self, epoch: u64) {
        self.sessions_since = epoch;
        self.federated.revoke_sessions(None, epoch);
        self.users.update_all(|user| user.sessions_since = epoch);
    }

    fn user_mut(&mut self, name: &str) -> Result<RecordGuard<'_, User>, CommandError> {
        self.users.get_mut(name).ok_or(CommandError::NoSuchUser)
    }

    fn group_mut(&mut self, name: &str) -> Result<RecordGuard<'_, Group>, CommandError> {
        self.groups.get_mut(name).ok_or(CommandError::NoSuchGroup)
    }

    fn check_users_exist(&self, names: &BTreeSet<String>) -> Result<(), CommandError> {
        let all_exist = names.iter().all(|name| self.users.contains_key(name));
        all_exist.then_some(()).ok_or(CommandError::NoSuchUser)
    }

    fn set_user(
        &mut self,
        credential: &Credential,
        enabled: bool,
        epoch: u64,
        now_ms: u64,
    ) -> Result<(), CommandError> {
        let name = &credential.access_key;
        if let Ok(mut user) = self.user_mut(name) {
            user.credential.clone_from(credential);
            user.enabled = enabled;
            user.changed_ms = now_ms;
            return Ok(());
        }
        if self.service_accounts.contains_key(name) {
            return Err(CommandError::NameTaken);
        }
        let user = User {
            credential: credential.clone(),
            enabled,
            policies: BTreeSet::new(),
            groups: BTreeSet::new(),
            changed_ms: now_ms,
            sessions_since: epoch,
            login: None,
        };
        self.users.insert(name.clone(), user.into());
        Ok(())
    }

    fn set_service_account(
        &mut self,
        key: &ServiceAccount,
        replaces: Option<u64>,
        epoch: u64,
    ) -> Result<(), CommandError> {
        let name = &key.credential.access_key;
        let existing = self
            .service_accounts
            .get(name)
            .map(|existing| existing.revision);
        match (existing, replaces) {
            (None, Some(_)) => return Err(CommandError::NoSuchKey),
            (Some(existing), Some(replaces)) if existing != replaces => {
                return Err(CommandError::Conflict);
            }
            (Some(_), None) => return Err(CommandError::NameTaken),
            (None, None) if self.users.contains_key(name) => return Err(CommandError::NameTaken),
            _ => {}
        }
        if key
            .owner
            .as_ref()
            .is_some_and(|owner| !self.users.contains_key(owner))
        {
            return Err(CommandError::NoSuchUser);
        }
        let key = ServiceAccount {
            revision: epoch,
            ..key.clone()
        };
        self.service_accounts.insert(name.clone(), key.into());
        Ok(())
    }

    fn set_policy(
        &mut self,
        name: &str,
        text: &PolicyText,
        epoch: u64,
        now_ms: u64,
    ) -> Result<(), CommandError> {
        let existing = self.policies.get(name);
        let policy = NamedPolicy {
            text: text.clone(),
            revision: epoch,
            created_ms: existing.map_or(now_ms, |existing| existing.created_ms),
            changed_ms: now_ms,
        };
        self.policies.insert(name.to_owned(), policy.into());
        Ok(())
    }

    fn assign_policies(
        &mut self,
        target: &PolicyTarget,
        mode: AssignMode,
        policies: &BTreeSet<String>,
        epoch: u64,
        now_ms: u64,
    ) -> Result<(), CommandError> {
        // What is gone can still be taken away.
        let exists =
            |name: &String| self.policies.contains_key(name) || auth::built_in(name).is_some();
        if mode != AssignMode::Detach && !policies.iter().all(exists) {
            return Err(CommandError::NoSuchPolicy);
        }
        let (PolicyTarget::User(target_name) | PolicyTarget::Group(target_name)) = target;
        if is_distinguished_name(target_name) && mode != AssignMode::Detach && !policies.is_empty()
        {
            match target {
                PolicyTarget::User(name) => self.ensure_ldap_user(name, epoch, now_ms),
                PolicyTarget::Group(name) => self.ensure_group(name, now_ms),
            }
        }
        let assigned = |attached: &BTreeSet<String>| {
            let updated = match mode {
                AssignMode::Replace => return Ok(policies.clone()),
                AssignMode::Attach => attached | policies,
                AssignMode::Detach => attached - policies,
            };
            (updated != *attached)
                .then_some(updated)
                .ok_or(CommandError::NoChange)
        };
        match target {
            PolicyTarget::User(name) => {
                let mut user = self.user_mut(name)?;
                user.policies = assigned(&user.policies)?;
                user.changed_ms = now_ms;
            }
            PolicyTarget::Group(name) => {
                let mut group = self.group_mut(name)?;
                group.policies = assigned(&group.policies)?;
                group.changed_ms = now_ms;
            }
        }
        self.prune_ldap_group(target_name);
        Ok(())
    }

    fn add_group_members(
        &mut self,
        name: &str,
        users: &BTreeSet<String>,
        now_ms: u64,
    ) -> Result<(), CommandError> {
        self.check_users_exist(users)?;
        self.ensure_group(name, now_ms);
        self.group_mut(name)?.changed_ms = now_ms;
        for user in users {
            self.user_mut(user)?.groups.insert(name.to_owned());
        }
        Ok(())
    }

    fn remove_group_members(
        &mut self,
        name: &str,
        users: &BTreeSet<String>,
        now_ms: u64,
    ) -> Result<(), CommandError> {
        self.check_users_exist(users)?;
        self.group_mut(name)?.changed_ms = now_ms;
        for user in users {
            self.user_mut(user)?.groups.remove(name);
        }
        Ok(())
    }
}

impl IndexedRecord for User {
    fn index_keys(&self) -> BTreeSet<IndexKey> {
        let policies = self.policies.iter().cloned().map(IndexKey::Policy);
        let groups = self.groups.iter().cloned().map(IndexKey::Group);
        let login = self.login.clone().map(IndexKey::Login);
        policies.chain(groups).chain(login).collect()
    }
}

impl IndexedRecord for Group {
    fn index_keys(&self) -> BTreeSet<IndexKey> {
        self.policies
            .iter()
            .cloned()
            .map(IndexKey::Policy)
            .collect()
    }
}

impl IndexedRecord for NamedPolicy {}

impl IndexedRecord for ServiceAccount {
    fn index_keys(&self) -> BTreeSet<IndexKey> {
        [IndexKey::Owner(self.owner.clone())].into()
    }

    fn charged_to(&self) -> Option<&str> {
        Some(self.owner.as_deref().unwrap_or(ROOT_PRINCIPAL))
    }
}

#[cfg(test)]
mod tests;
