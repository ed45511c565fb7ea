//! IAM records: users, groups, policies and service accounts.
//!
//! An attached policy cannot be removed, because that would lift its `Deny` statements. Group
//! membership is stored only in the user's record.

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use federated::provider_of;
pub use federated::{FederatedGrant, FederatedRevocations};
pub use ldap::{LookupFailure, LookupOutcome, Suspension, is_distinguished_name};
pub use link_policy::link_policy;
use serde::{Deserialize, Serialize};
use sessions::KindRevocations;
pub use sessions::RevocationTarget;
use stored_types::links::{LINK_ACCOUNT_NAME, LinkTarget};
use types::{BucketName, Epoch};

use crate::command_error::CommandError;
use crate::credential::Credential;
use crate::indexed_map::{IndexKey, IndexedMap, IndexedRecord, RecordGuard};
use crate::limits::ROOT_PRINCIPAL;
use crate::policy_text::PolicyText;
use crate::shared::Shared;

mod federated;
mod ldap;
mod link_policy;
mod sessions;

/// All IAM records except the root credential.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct Identities {
    /// Users by their access keys.
    pub users: IndexedMap<User>,
    /// Groups by their names.
    pub groups: IndexedMap<Group>,
    /// Policies by their names, without those that are built in.
    pub policies: IndexedMap<NamedPolicy>,
    /// Service accounts by their access keys.
    pub service_accounts: IndexedMap<ServiceAccount>,
    /// The epoch at which root's sessions were last revoked.
    pub sessions_since: Epoch,
    /// Session revocations of federated users.
    pub federated: FederatedRevocations,
    pub(crate) kind_revocations: KindRevocations,
    /// By OIDC provider, the issuer whose subjects its users' names refer to.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub issuers: BTreeMap<String, String>,
    /// By OIDC provider, the epoch at which its issuer was last replaced together with its users.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) issuer_epochs: BTreeMap<String, u64>,
}

/// A local or LDAP user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The user's access key and secret key.
    pub credential: Credential,
    /// Whether the user is enabled.
    pub enabled: bool,
    /// The directly attached policies.
    pub policies: BTreeSet<String>,
    /// The groups that the user belongs to; of LDAP groups, only those that have policies.
    pub groups: BTreeSet<String>,
    /// The modification time in Unix milliseconds.
    pub changed_ms: u64,
    /// The epoch at which the user was created or their sessions were last revoked.
    pub sessions_since: Epoch,
    /// The user's ID: the packed epoch of their creation, or 0 if that was below format level 10.
    #[serde(default, skip_serializing_if = "crate::user_ids::is_unassigned")]
    pub created_epoch: u64,
    /// The login name of an LDAP user, who has no secret key. `None` for a local user.
    pub login: Option<String>,
    /// All groups of an LDAP user, for policy conditions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ldap_groups: Option<Shared<BTreeSet<String>>>,
    /// Set while the lookups of an LDAP user fail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lookup_failure: Option<LookupFailure>,
    /// The unique ID of an LDAP user's entry, such as its `entryUUID`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ldap_id: Option<String>,
    /// The DN of an LDAP user as the LDAP server spells it, if it is not ASCII.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ldap_spelling: Option<String>,
}

/// A group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// Whether the group's policies apply to its members.
    pub enabled: bool,
    /// The attached policies.
    pub policies: BTreeSet<String>,
    /// The modification time in Unix milliseconds.
    pub changed_ms: u64,
    /// The unique ID of an LDAP group's entry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ldap_id: Option<String>,
}

/// A stored IAM policy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedPolicy {
    /// The policy document.
    pub text: PolicyText,
    /// The epoch of the last write, which changes whenever the text does.
    pub revision: Epoch,
    /// The creation time in Unix milliseconds, which distinguishes policies of the same name.
    pub created_ms: u64,
    /// The modification time in Unix milliseconds. Informational only.
    pub changed_ms: u64,
}

/// An access key that belongs to a user, and is removed together with that user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceAccount {
    /// The access key and secret key.
    pub credential: Credential,
    /// The parent user. `None` means root, even after root is renamed.
    pub owner: Option<String>,
    /// An inline policy that restricts the owner's permissions. `None` inherits all of them.
    pub policy: Option<String>,
    /// Whether the service account is enabled.
    pub enabled: bool,
    /// The expiry time in Unix milliseconds.
    pub expires_ms: Option<u64>,
    /// A display name.
    pub name: String,
    /// A free-form description.
    pub description: String,
    /// Set if the owner is a federated user, who has no record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub federated: Option<Box<FederatedGrant>>,
    /// The epoch of the last write. The value in a proposed command is ignored.
    pub revision: Epoch,
}

impl ServiceAccount {
    /// Returns whether the account is named as a share link, and so has a link's restrictions.
    ///
    /// Any user can choose this name, so it must never grant anything.
    pub fn has_link_name(&self) -> bool {
        self.name == LINK_ACCOUNT_NAME
    }

    /// Returns whether the account has the name, the policy and the expiry of a share link.
    pub fn is_link(&self) -> bool {
        self.expires_ms.is_some() && self.link_target().is_some()
    }

    /// Returns what the account shares, if it is that of a share link.
    pub fn link_target(&self) -> Option<LinkTarget> {
        link_policy::parse(self.policy.as_ref().filter(|_| self.has_link_name())?)
    }

    /// Returns the bucket with which the account ends, if it is named as a share link.
    pub fn link_bucket(&self) -> Option<BucketName> {
        link_policy::parse_bucket(self.policy.as_ref().filter(|_| self.has_link_name())?)
    }
}

/// A user or group to which policies can be attached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PolicyTarget {
    /// A user, by access key.
    User(String),
    /// A group, by name.
    Group(String),
}

/// How a list of policies changes those attached to a [`PolicyTarget`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AssignMode {
    /// Replaces all attached policies.
    Replace,
    /// Attaches the policies in addition.
    Attach,
    /// Detaches the policies.
    Detach,
}

/// A change of identities. Variants are only ever added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum IdentityChange {
    /// Creates or updates a user. An existing user keeps their policies and groups.
    SetUser {
        /// The user's access key and secret key.
        credential: Credential,
        /// Whether the user is enabled.
        enabled: bool,
    },
    /// Changes the secret key of an existing user. Never creates or enables a user.
    SetSecret {
        /// The user's access key and new secret key.
        credential: Credential,
    },
    /// Creates or updates an LDAP user from the LDAP server's data, and ends any suspension.
    SetLdapUser {
        /// Their distinguished name.
        name: String,
        /// Their login name.
        login: String,
        /// The distinguished names of all their groups.
        groups: BTreeSet<String>,
        /// [`User::ldap_id`]. A stored user with another ID is removed first.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        id: Option<String>,
        /// [`User::ldap_spelling`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        spelling: Option<String>,
    },
    /// Sets [`Group::ldap_id`], if the group has a record.
    BindLdapGroup {
        /// Its distinguished name.
        name: String,
        /// The unique ID of its entry.
        id: String,
    },
    /// Records the issuer of an OIDC provider, and ends what the subjects of other issuers hold
    /// under that provider's name.
    BindIssuer {
        /// The prefix of the names of its users, such as `openid-staff`.
        provider: String,
        /// The value of the `iss` claim.
        issuer: String,
    },
    /// Records the issuer of an OIDC provider, whose subjects are those of its former issuer and
    /// keep their access keys and grants.
    ConfirmIssuer {
        /// The prefix of the names of its users.
        provider: String,
        /// The value of the `iss` claim.
        issuer: String,
    },
    /// Records the outcome of looking up LDAP users, which may start or end their suspension.
    RecordLdapLookups {
        /// Their distinguished names. Unknown ones are ignored.
        users: Vec<String>,
        /// The outcome for each of them.
        outcome: LookupOutcome,
    },
    /// Enables or disables a user. Enabling a replaced LDAP user clears [`User::ldap_id`], so that
    /// [`Self::SetLdapUser`] can bind the record to the new entry.
    EnableUser {
        /// The access key.
        name: String,
        /// The new status.
        enabled: bool,
    },
    /// Removes a user and their service accounts.
    RemoveUser {
        /// The access key.
        name: String,
    },
    /// Revokes all sessions of a user.
    RevokeSessions {
        /// The user's access key, or `None` for root.
        owner: Option<String>,
    },
    /// Revokes all sessions of a federated user.
    RevokeFederatedSessions {
        /// The user's name, or `None` for all federated users.
        name: Option<String>,
    },
    /// Revokes one owner's sessions of one kind.
    RevokeSessionsOfKind {
        /// The owner of the sessions.
        owner: RevocationTarget,
        /// The kind with which the sessions were issued.
        kind: String,
    },
    /// Revokes one session, until it has expired anyway.
    RevokeSession {
        /// The owner of the session.
        owner: RevocationTarget,
        /// Its kind, which is revoked instead if the owner has too many revoked sessions.
        kind: String,
        /// Its access key.
        access_key: String,
        /// Its expiry time in Unix milliseconds.
        expires_ms: u64,
    },
    /// Creates or updates a service account.
    SetServiceAccount {
        /// The service account.
        key: Box<ServiceAccount>,
        /// The expected current revision for an update, or `None` to create the account.
        replaces: Option<Epoch>,
    },
    /// Removes a service account.
    RemoveServiceAccount {
        /// The access key.
        name: String,
    },
    /// Creates or replaces a policy. Existing attachments use the new text.
    SetPolicy {
        /// Its name.
        name: String,
        /// The policy document.
        text: PolicyText,
    },
    /// Removes a policy, unless it is attached.
    RemovePolicy {
        /// Its name.
        name: String,
    },
    /// Changes the policies attached to a user or group.
    AssignPolicies {
        /// The user or group.
        target: PolicyTarget,
        /// Whether to replace, attach or detach.
        mode: AssignMode,
        /// The policy names.
        policies: BTreeSet<String>,
    },
    /// Adds users to a group, creating it if necessary.
    AddGroupMembers {
        /// The group.
        group: String,
        /// The users' access keys.
        users: BTreeSet<String>,
    },
    /// Removes users from a group.
    RemoveGroupMembers {
        /// The group.
        group: String,
        /// The users' access keys.
        users: BTreeSet<String>,
    },
    /// Enables or disables a group.
    EnableGroup {
        /// The group.
        name: String,
        /// The new status.
        enabled: bool,
    },
    /// Removes a group, unless it has members.
    RemoveGroup {
        /// The group.
        name: String,
    },
}

impl Identities {
    /// Returns the policies attached to a user directly or through an enabled group.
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

    /// Iterates over the members of a group.
    pub fn members<'a>(&'a self, group: &'a str) -> impl Iterator<Item = &'a str> {
        let members = self.users.find(IndexKey::Group(group.to_owned()));
        members.map(|(name, _)| name.as_str())
    }

    /// Whether a policy is attached to any user or group.
    pub fn is_policy_attached(&self, policy: &str) -> bool {
        let key = || IndexKey::Policy(policy.to_owned());
        self.users.find(key()).next().is_some() || self.groups.find(key()).next().is_some()
    }

    /// Applies a change atomically. `epoch` identifies its log entry, and `now_ms` is the
    /// proposer's time.
    pub(crate) fn apply(
        &mut self,
        change: &IdentityChange,
        epoch: Epoch,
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
            IdentityChange::SetLdapUser {
                name,
                login,
                groups,
                id,
                spelling,
            } => {
                self.set_ldap_user(name, login, groups, epoch, now_ms)?;
                let mut user = self.user_mut(name)?;
                user.ldap_id = id.clone().or(user.ldap_id.take());
                user.ldap_spelling.clone_from(spelling);
                Ok(())
            }
            IdentityChange::BindLdapGroup { name, id } => {
                if let Ok(mut group) = self.group_mut(name) {
                    group.ldap_id = Some(id.clone());
                }
                Ok(())
            }
            IdentityChange::BindIssuer { provider, issuer } => {
                self.bind_issuer(provider, issuer);
                Ok(())
            }
            IdentityChange::ConfirmIssuer { provider, issuer } => {
                self.confirm_issuer(provider, issuer);
                Ok(())
            }
            IdentityChange::RecordLdapLookups { users, outcome } => {
                self.record_ldap_lookups(users, *outcome, now_ms);
                Ok(())
            }
            IdentityChange::EnableUser { name, enabled } => {
                self.enable_user(name, *enabled, now_ms)
            }
            IdentityChange::RemoveUser { name } => self.remove_user(name),
            IdentityChange::RevokeSessions { owner } => {
                self.revoke_sessions(owner.as_deref(), epoch)
            }
            IdentityChange::RevokeFederatedSessions { name } => {
                self.revoke_federated_sessions(name.as_deref(), epoch);
                Ok(())
            }
            IdentityChange::RevokeSessionsOfKind { owner, kind } => {
                self.revoke_kind(owner, kind, epoch)
            }
            IdentityChange::RevokeSession {
                owner,
                kind,
                access_key,
                expires_ms,
            } => {
                let has_room = self.kind_revocations.prune_sessions(owner, now_ms);
                let entry = has_room.then(|| sessions::session_entry(access_key, *expires_ms));
                self.revoke_kind(owner, entry.as_ref().unwrap_or(kind), epoch)
            }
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
                self.enable_group(name, *enabled, now_ms)
            }
            IdentityChange::RemoveGroup { name } => self.remove_group(name),
        }
    }

    fn enable_user(&mut self, name: &str, enabled: bool, now_ms: u64) -> Result<(), CommandError> {
        let mut user = self.user_mut(name)?;
        if enabled && user.is_replaced() {
            user.ldap_id = None;
        }
        user.enabled = enabled;
        user.changed_ms = now_ms;
        Ok(())
    }

    fn enable_group(&mut self, name: &str, enabled: bool, now_ms: u64) -> Result<(), CommandError> {
        let mut group = self.group_mut(name)?;
        group.enabled = enabled;
        group.changed_ms = now_ms;
        Ok(())
    }

    fn remove_user(&mut self, name: &str) -> Result<(), CommandError> {
        let removed = self.users.remove(name);
        self.kind_revocations
            .remove(&RevocationTarget::User(name.to_owned()));
        for key in self
            .service_accounts
            .find_names(IndexKey::Owner(Some(name.to_owned())))
        {
            self.service_accounts.remove(&key);
        }
        removed.map(drop).ok_or(CommandError::NoSuchUser)
    }

    fn remove_group(&mut self, name: &str) -> Result<(), CommandError> {
        self.group_mut(name)?;
        if self.members(name).next().is_some() {
            return Err(CommandError::GroupNotEmpty);
        }
        self.groups.remove(name);
        Ok(())
    }

    /// Revokes the sessions of all users at `epoch`.
    pub(crate) fn revoke_all_sessions(&mut self, epoch: Epoch) {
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
        epoch: Epoch,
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
            created_epoch: 0,
            login: None,
            ldap_groups: None,
            lookup_failure: None,
            ldap_id: None,
            ldap_spelling: None,
        };
        self.users.insert(name.clone(), user.into());
        Ok(())
    }

    fn set_service_account(
        &mut self,
        key: &ServiceAccount,
        replaces: Option<Epoch>,
        epoch: Epoch,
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
            .is_some_and(|owner| key.federated.is_none() && !self.users.contains_key(owner))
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
        epoch: Epoch,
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
        epoch: Epoch,
        now_ms: u64,
    ) -> Result<(), CommandError> {
        // A policy that no longer exists can still be detached.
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
                PolicyTarget::Group(name) => self.ensure_ldap_group(name, now_ms),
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
        let failure = self.lookup_failure.map(|_| IndexKey::LookupFailing);
        policies.chain(groups).chain(login).chain(failure).collect()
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
