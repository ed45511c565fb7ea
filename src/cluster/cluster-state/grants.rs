//! Ends grants together with the identity that they were made for, so that none passes to the next
//! holder of its name (docs/internals/security.md, "Names and identities").

use std::collections::BTreeSet;
use std::num::NonZeroU64;

use auth::{Grantee, GranteeKind, end_grants, may_name_grantee};
use drive::FormatLevel;
use futures_util::future::BoxFuture;
use stored_types::tenants::{RateLimit, RateLimits, Scope};
use types::{BucketName, Epoch};

use crate::command::Command;
use crate::command_error::CommandError;
use crate::error::ProposeError;
use crate::handle::ClusterState;
use crate::identities::{IdentityChange, ServiceAccount, provider_of};
use crate::limits::Principal;
use crate::state::State;

/// Identities that no longer exist.
enum Departed<'a> {
    /// A user, with the login name of an LDAP user.
    User(&'a str, Option<String>),
    /// A local group.
    Group(&'a str),
    /// All users of an OIDC provider.
    Provider(&'a str),
    /// Every local user and group without a record. Format level 9 kept the grants of removed ones.
    Unrecorded,
}

impl Departed<'_> {
    fn may_be_named_in(&self, policy: &str) -> bool {
        match self {
            Self::User(name, _) | Self::Group(name) | Self::Provider(name) => {
                may_name_grantee(policy, name)
            }
            Self::Unrecorded => true,
        }
    }

    fn includes(&self, grantee: &Grantee, state: &State) -> bool {
        let identities = &state.identities;
        match self {
            Self::User(name, login) => {
                let is_login = |login: &String| grantee.is(GranteeKind::LdapLogin, login);
                grantee.is(GranteeKind::User, name) || login.as_ref().is_some_and(is_login)
            }
            Self::Group(name) => grantee.is(GranteeKind::Group, name),
            Self::Provider(provider) => {
                grantee.kind == GranteeKind::User
                    && grantee.exact_name().and_then(provider_of) == Some(*provider)
            }
            Self::Unrecorded => {
                let local = grantee.exact_name().filter(|name| !name.contains('='));
                let is_root = |name| state.root.iter().any(|root| root.access_key == name);
                local.is_some_and(|name| match grantee.kind {
                    GranteeKind::User => !identities.users.contains_key(name) && !is_root(name),
                    GranteeKind::Group => !identities.groups.contains_key(name),
                    GranteeKind::LdapLogin => false,
                })
            }
        }
    }
}

impl State {
    /// Whether a service account has ended with its federated owner, or a link with its bucket.
    pub fn is_key_revoked(&self, key: &ServiceAccount) -> bool {
        self.identities.is_owner_revoked(key) || self.is_link_orphaned(key)
    }

    /// Whether a service account is that of a link whose bucket was deleted.
    ///
    /// A link is only written under the ID of its bucket, so a bucket that was created after the
    /// last write is another one.
    pub fn is_link_orphaned(&self, key: &ServiceAccount) -> bool {
        key.link_bucket().is_some_and(|name: BucketName| {
            let bucket = self.buckets.get(name.as_str());
            bucket.is_none_or(|bucket| bucket.created_epoch() > key.revision)
        })
    }

    /// Whether [`IdentityChange::BindIssuer`] would end an access key, a grant or a bulk job of a
    /// provider's former issuer. Only an administrator may then change the issuer.
    pub fn has_rights_of_former_issuer(&self, provider: &str, issuer: &str, now_ms: u64) -> bool {
        let identities = &self.identities;
        let is_live = |name: &String| {
            identities.service_accounts.get(name).is_some_and(|key| {
                key.expires_ms.is_none_or(|end| end > now_ms) && !self.is_key_revoked(key)
            })
        };
        let has_grants = || {
            let mut jobs = self.bulk_jobs.values();
            jobs.any(|job| !job.is_orphaned && provider_of(&job.caller.user) == Some(provider))
                || !self
                    .policies_without(&Departed::Provider(provider))
                    .is_empty()
        };
        let previous = identities.issuers.get(provider);
        identities
            .keys_of_other_issuers(provider, issuer)
            .iter()
            .any(is_live)
            || previous.is_some_and(|previous| previous != issuer) && has_grants()
    }

    /// Applies a change of identities, and ends what the removed or replaced ones held.
    pub(crate) fn change_identities(
        &mut self,
        epoch: Epoch,
        change: &IdentityChange,
        now_ms: u64,
    ) -> Result<(), CommandError> {
        if let IdentityChange::SetLdapUser {
            name, id: Some(id), ..
        } = change
            && let Some(user) = self.identities.users.get(name)
            && user.ldap_id.as_ref().is_some_and(|stored| stored != id)
        {
            let name = name.clone();
            self.change_identities(epoch, &IdentityChange::RemoveUser { name }, now_ms)?;
        }
        let revocation = self.revocation_for(change);
        let new_user = self.identities.new_user(change);
        let departed = match change {
            IdentityChange::RemoveUser { name } => Some(self.departed_user(name)),
            IdentityChange::RemoveGroup { name } => Some(Departed::Group(name)),
            IdentityChange::BindIssuer { provider, issuer } => {
                let previous = self.identities.issuers.get(provider);
                let is_replaced = previous.is_some_and(|previous| previous != issuer);
                is_replaced.then_some(Departed::Provider(provider))
            }
            _ => None,
        };
        let identities = self.identities.make_mut();
        identities.apply(change, epoch, now_ms)?;
        match departed {
            Some(Departed::User(name, _)) => self.orphan_bulk_jobs(|user| user == name),
            Some(Departed::Provider(provider)) => {
                self.orphan_bulk_jobs(|user| provider_of(user) == Some(provider));
            }
            _ => {}
        }
        if self.format_level < FormatLevel::V10 {
            return Ok(());
        }
        if let Some(name) = new_user {
            self.identities.make_mut().assign_user_id(name, epoch);
        }
        if let Some(Departed::Provider(provider)) = departed {
            let epochs = &mut self.identities.make_mut().issuer_epochs;
            epochs.insert(provider.to_owned(), epoch.as_u64());
        }
        if let Some(departed) = &departed {
            self.end_policy_grants(departed);
        }
        if let Some(Departed::User(name, _)) = departed {
            self.end_rate_allowance(Scope::User, name);
        }
        revocation.map_or(Ok(()), |revocation| {
            let identities = self.identities.make_mut();
            identities.apply(&revocation, epoch, now_ms)
        })
    }

    /// Ends the grants that format level 9 kept for removed users and groups.
    pub(crate) fn end_unrecorded_grants(&mut self) {
        self.end_policy_grants(&Departed::Unrecorded);
    }

    /// Lowers the rate limit of a removed user or bucket to the default, where it is higher. A lower
    /// one stays, so that a tenant cannot shed it by creating the bucket again.
    pub(crate) fn end_rate_allowance(&mut self, scope: Scope, name: &str) {
        let entries = self.rate_limits.entries(scope);
        let (Some(own), Some(default)) = (entries.get(name), entries.get(RateLimits::DEFAULT))
        else {
            return;
        };
        let lower = |one: Option<NonZeroU64>, other| one.into_iter().chain(other).min();
        let limit = RateLimit {
            requests: lower(own.requests, default.requests),
            bandwidth: lower(own.bandwidth, default.bandwidth),
        };
        let limit = (limit != *default).then_some(limit);
        self.set_rate_limit(scope, name, limit);
    }

    fn departed_user<'a>(&self, name: &'a str) -> Departed<'a> {
        let user = self.identities.users.get(name);
        Departed::User(name, user.and_then(|user| user.login.clone()))
    }

    /// Returns the revocation of a user's sessions, if `change` gives the user another secret key.
    fn revocation_for(&self, change: &IdentityChange) -> Option<IdentityChange> {
        let (IdentityChange::SetUser { credential, .. } | IdentityChange::SetSecret { credential }) =
            change
        else {
            return None;
        };
        let user = self.identities.users.get(&credential.access_key)?;
        let owner = Some(credential.access_key.clone());
        (user.credential != *credential).then_some(IdentityChange::RevokeSessions { owner })
    }

    /// Returns each bucket whose policy grants something to `departed`, with the policy that does
    /// not.
    fn policies_without(&self, departed: &Departed<'_>) -> Vec<(String, String)> {
        let policies = self.buckets.iter().filter_map(|(name, bucket)| {
            let policy = bucket.policy.as_ref();
            let policy = policy.filter(|policy| departed.may_be_named_in(policy))?;
            let policy = end_grants(policy, |grantee| departed.includes(grantee, self))?;
            Some((name.clone(), policy))
        });
        policies.collect()
    }

    fn end_policy_grants(&mut self, departed: &Departed<'_>) {
        for (name, policy) in self.policies_without(departed) {
            if let Some(mut bucket) = self.buckets.get_mut(&name) {
                bucket.policy = Some(policy);
            }
        }
    }

    /// Returns the commands to propose before and after `command`, which do below format level 10
    /// what [`Self::change_identities`] does at it.
    ///
    /// A name may have been given up under an earlier release, so its grants also end when it is
    /// taken. Sessions are revoked twice, so that neither a failure nor a concurrent login keeps one.
    pub(crate) fn level_9_steps(&self, command: &Command) -> (Vec<Command>, Option<Command>) {
        let Command::Identity { change, now_ms } = command.innermost() else {
            return (Vec::new(), None);
        };
        if self.format_level >= FormatLevel::V10 {
            return (Vec::new(), None);
        }
        let identities = &self.identities;
        let departed = match change {
            IdentityChange::RemoveUser { name } if identities.users.contains_key(name) => {
                Some(self.departed_user(name))
            }
            IdentityChange::SetUser { credential, .. }
                if !identities.users.contains_key(&credential.access_key) =>
            {
                Some(self.departed_user(&credential.access_key))
            }
            IdentityChange::AddGroupMembers { group, .. }
                if !identities.groups.contains_key(group) =>
            {
                Some(Departed::Group(group))
            }
            _ => None,
        };
        let policies = departed.map(|departed| self.policies_without(&departed));
        let set_policy = |(name, policy): (String, String)| {
            let id = self.buckets.get(&name)?.id();
            let command = Command::SetBucketPolicy {
                name: name.clone(),
                policy: Some(policy),
            };
            Some(command.for_bucket(&name, id))
        };
        let revocation = self.revocation_for(change).map(|change| Command::Identity {
            change,
            now_ms: *now_ms,
        });
        let policies = policies.into_iter().flatten().filter_map(set_policy);
        (policies.chain(revocation.clone()).collect(), revocation)
    }
}

impl ClusterState {
    /// Commits a command like [`ClusterState::propose`], within the limits of a principal.
    pub fn propose_as(
        &self,
        principal: Principal,
        command: Command,
    ) -> BoxFuture<'_, Result<Epoch, ProposeError>> {
        let (before, after) = self.view().level_9_steps(&command);
        if before.is_empty() {
            return self.propose_one(principal, command);
        }
        Box::pin(async move {
            for step in before {
                match self.propose_one(Principal::Administrator, step).await {
                    Ok(_) | Err(ProposeError::Rejected(CommandError::NoSuchBucket)) => {}
                    // Nothing may keep a user from being removed.
                    Err(ProposeError::Rejected(_)) if command.innermost().is_removal() => {}
                    Err(error) => return Err(error),
                }
            }
            let epoch = self.propose_one(principal, command).await?;
            if let Some(step) = after {
                self.propose_one(Principal::Administrator, step).await?;
            }
            Ok(epoch)
        })
    }

    /// Sets the buckets that only administrators may create through this node, because a setting
    /// grants something to their names.
    pub fn set_reserved_buckets(&self, names: BTreeSet<String>) {
        *self.reserved_buckets.lock() = names;
    }
}

#[cfg(test)]
mod tests;
