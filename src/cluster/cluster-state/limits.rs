//! Limits on the size of the cluster state, in total and per principal.
//!
//! A log entry carries its caller and the limits that the proposing node was configured with. All
//! nodes therefore reach the same result, whatever their own settings or release.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::buckets::BucketSetting;
use crate::command::Command;
use crate::command_error::CommandError;
use crate::identities::{Identities, IdentityChange};
use crate::indexed_map::Usage;
use crate::state::State;

const MIB: u64 = 1 << 20;
/// The size up to which administrators can restrict access, whatever [`Limits::state_bytes`] is.
/// Session revocations can add 16 MiB.
const STATE_BYTES_CEILING: u64 = 496 * MIB;
/// The part of [`Limits::state_bytes`] that other callers can fill, in percent.
const TENANT_PERCENT: u64 = 80;
/// The same for their changes that restrict access, if they use at most [`SMALL_TENANT_BYTES`].
const TENANT_RESTRICTING_PERCENT: u64 = 90;
/// The size of buckets and access keys up to which a tenant may use that shared headroom.
const SMALL_TENANT_BYTES: u64 = 256 << 10;
/// The factor by which such changes may exceed a per-user size limit.
const RESTRICTING_FACTOR: u64 = 2;

/// The principal name of root, including its service accounts and sessions.
pub const ROOT_PRINCIPAL: &str = "";
/// The principal name of all anonymous callers together. User names are longer.
pub const ANONYMOUS_PRINCIPAL: &str = "*";

/// The configurable limits. Sizes are in bytes of JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// The size of all buckets, users, groups, policies and access keys.
    pub state_bytes: u64,
    /// The number of access keys of one user.
    pub user_access_keys: u64,
    /// The size of the access keys of one user.
    pub user_access_key_bytes: u64,
    /// The number of buckets charged to one user.
    pub user_buckets: u64,
    /// The size of the buckets charged to one user, with their configuration.
    pub user_bucket_bytes: u64,
}

impl Limits {
    /// The default and greatest value of [`Limits::state_bytes`].
    pub const STATE_BYTES_MAX: u64 = 448 * MIB;

    /// Returns the value of a limit.
    pub fn get(&self, limit: Limit) -> u64 {
        match limit {
            Limit::StateSize => self.state_bytes,
            Limit::TenantStateSize => self.state_bytes / 100 * TENANT_PERCENT,
            Limit::UserAccessKeys => self.user_access_keys,
            Limit::UserAccessKeySize => self.user_access_key_bytes,
            Limit::UserBuckets => self.user_buckets,
            Limit::UserBucketSize => self.user_bucket_bytes,
        }
    }

    /// Returns the value of a limit for changes that may restrict access.
    fn get_with_headroom(&self, limit: Limit) -> u64 {
        match limit {
            Limit::StateSize => STATE_BYTES_CEILING,
            Limit::TenantStateSize => self.state_bytes / 100 * TENANT_RESTRICTING_PERCENT,
            Limit::UserAccessKeySize | Limit::UserBucketSize => {
                self.get(limit).saturating_mul(RESTRICTING_FACTOR)
            }
            Limit::UserAccessKeys | Limit::UserBuckets => u64::MAX,
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            state_bytes: Self::STATE_BYTES_MAX,
            user_access_keys: 1_000,
            user_access_key_bytes: 2 * MIB,
            user_buckets: 10_000,
            user_bucket_bytes: 8 * MIB,
        }
    }
}

/// One of the limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Limit {
    /// [`Limits::state_bytes`].
    StateSize,
    /// That size without the reserve for administrators.
    TenantStateSize,
    /// [`Limits::user_access_keys`].
    UserAccessKeys,
    /// [`Limits::user_access_key_bytes`].
    UserAccessKeySize,
    /// [`Limits::user_buckets`].
    UserBuckets,
    /// [`Limits::user_bucket_bytes`].
    UserBucketSize,
}

impl Limit {
    /// All limits.
    pub const ALL: [Self; 6] = [
        Self::StateSize,
        Self::TenantStateSize,
        Self::UserAccessKeys,
        Self::UserAccessKeySize,
        Self::UserBuckets,
        Self::UserBucketSize,
    ];

    /// Returns the name used in metrics and settings.
    pub fn name(self) -> &'static str {
        match self {
            Self::StateSize => "state_size",
            Self::TenantStateSize => "tenant_state_size",
            Self::UserAccessKeys => "user_access_keys",
            Self::UserAccessKeySize => "user_access_key_size",
            Self::UserBuckets => "user_buckets",
            Self::UserBucketSize => "user_bucket_size",
        }
    }
}

/// A limit that a change would exceed, and its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitExceeded {
    /// The limit.
    pub limit: Limit,
    /// Its value for this change.
    pub max: u64,
}

impl fmt::Display for LimitExceeded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let max = self.max;
        let setting = self.limit.name();
        let cause = match self.limit {
            Limit::StateSize | Limit::TenantStateSize => {
                let scope = match self.limit {
                    Limit::StateSize => "",
                    _ => "; the rest is reserved for administrators",
                };
                return write!(
                    f,
                    "The cluster state would exceed {max} bytes (setting `limits state_size`){scope}. \
                     Remove unused buckets, users, policies or access keys."
                );
            }
            Limit::UserAccessKeys => format!("The user would have more than {max} access keys"),
            Limit::UserAccessKeySize => format!("The user's access keys would exceed {max} bytes"),
            Limit::UserBuckets => format!("The user would have more than {max} buckets"),
            Limit::UserBucketSize => {
                format!("The user's buckets, with policies and tags, would exceed {max} bytes")
            }
        };
        write!(
            f,
            "{cause}. Remove some, or ask an administrator to raise `limits {setting}`."
        )
    }
}

/// On whose behalf a change is made.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Principal {
    /// An administrator or the server itself: may use the reserve, and has no per-user limits.
    Administrator,
    /// Any other caller, by user name. Service accounts and sessions count as their parent.
    Tenant(String),
}

impl State {
    /// Returns the size that [`Limits::state_bytes`] applies to.
    pub fn size(&self) -> u64 {
        self.usage_by_kind()
            .iter()
            .map(|(_, usage)| usage.bytes)
            .sum()
    }

    /// Returns the number and size of the records of each kind that counts toward the limits.
    pub fn usage_by_kind(&self) -> [(&'static str, Usage); 5] {
        let identities = &self.identities;
        [
            ("buckets", self.buckets.usage()),
            ("users", identities.users.usage()),
            ("groups", identities.groups.usage()),
            ("policies", identities.policies.usage()),
            ("access_keys", identities.service_accounts.usage()),
        ]
    }

    /// Returns how much of a limit is in use. For a per-user limit, that is the highest use of any
    /// principal, which takes time linear in the number of principals.
    ///
    /// Root's access keys are left out, because administrators create them without a limit. Buckets
    /// are charged to root only by its restricted service accounts and sessions, so they count.
    pub fn highest_use(&self, limit: Limit) -> u64 {
        let keys = self.identities.service_accounts.usage_by_principal();
        let keys = keys.filter(|(name, _)| *name != ROOT_PRINCIPAL);
        let buckets = self.buckets.usage_by_principal();
        let highest = match limit {
            Limit::StateSize | Limit::TenantStateSize => Some(self.size()),
            Limit::UserAccessKeys => keys.map(|(_, usage)| usage.count).max(),
            Limit::UserAccessKeySize => keys.map(|(_, usage)| usage.bytes).max(),
            Limit::UserBuckets => buckets.map(|(_, usage)| usage.count).max(),
            Limit::UserBucketSize => buckets.map(|(_, usage)| usage.bytes).max(),
        };
        highest.unwrap_or(0)
    }

    /// Applies a command, and undoes it if it enlarges the state beyond a limit.
    pub(crate) fn apply_within_limits(
        &mut self,
        index: u64,
        command: &Command,
        principal: &Principal,
        limits: &Limits,
    ) -> Result<(), CommandError> {
        self.check_reserved_tags(command, principal)?;
        if let Command::IdentityBatch { changes, now_ms } = command.innermost() {
            return self.apply_together(changes, *now_ms, &|state, part| {
                state.apply_within_limits(index, part, principal, limits)
            });
        }
        let size_before = self.size();
        let buckets = self.buckets.clone();
        let identities = self.identities.clone();
        self.apply(index, command)?;
        let command = command.innermost();
        // The versioning states differ in length by a few bytes, and `null` can count for more than
        // the value that it replaces. A quota adds at most one number to a bucket.
        let is_exempt = command.is_removal()
            || matches!(
                command,
                Command::SetVersioning { .. }
                    | Command::SetBucketSetting {
                        setting: BucketSetting::Quota { .. },
                        ..
                    }
            );
        if is_exempt || self.size() <= size_before {
            return Ok(());
        }
        let mut uses = Vec::new();
        let mut is_small_tenant = false;
        if let Principal::Tenant(tenant) = principal {
            if let Some(name) = command.configured_bucket() {
                self.charge_bucket(name, tenant);
                let before = buckets.usage_of(tenant);
                let after = self.buckets.usage_of(tenant);
                uses.extend(
                    (after.count > before.count).then_some((Limit::UserBuckets, after.count)),
                );
                uses.push((Limit::UserBucketSize, after.bytes));
            }
            if let Some(owner) = key_owner(command) {
                let before = identities.service_accounts.usage_of(owner);
                let after = self.identities.service_accounts.usage_of(owner);
                uses.extend(
                    (after.count > before.count).then_some((Limit::UserAccessKeys, after.count)),
                );
                uses.push((Limit::UserAccessKeySize, after.bytes));
            }
            uses.push((Limit::TenantStateSize, self.size()));
            let owner = key_owner(command).unwrap_or(tenant);
            let key_bytes = self.identities.service_accounts.usage_of(owner).bytes;
            is_small_tenant = self.buckets.usage_of(tenant).bytes + key_bytes <= SMALL_TENANT_BYTES;
        }
        uses.push((Limit::StateSize, self.size()));
        for (limit, used) in uses {
            let mut max = limits.get(limit);
            let has_headroom = limit != Limit::TenantStateSize || is_small_tenant;
            if used > max && has_headroom && may_restrict_access(command, &identities) {
                max = limits.get_with_headroom(limit);
            }
            if used > max {
                self.buckets = buckets;
                self.identities = identities;
                return Err(CommandError::Limit(LimitExceeded { limit, max }));
            }
        }
        Ok(())
    }
}

/// Returns the owner of the access key that a command creates or replaces.
fn key_owner(command: &Command) -> Option<&str> {
    match command {
        Command::Identity {
            change: IdentityChange::SetServiceAccount { key, .. },
            ..
        } => Some(key.owner.as_deref().unwrap_or(ROOT_PRINCIPAL)),
        _ => None,
    }
}

/// Whether a command could be a way to take access away. A false positive costs only headroom.
pub(crate) fn may_restrict_access(command: &Command, before: &Identities) -> bool {
    let denies = |policy: &str| policy.contains("\"Deny\"");
    let change = match command {
        Command::SetBucketPolicy { policy, .. } => return policy.as_deref().is_some_and(denies),
        Command::Identity { change, .. } => change,
        _ => return false,
    };
    match change {
        IdentityChange::SetPolicy { name, text } => {
            before.policies.contains_key(name) || denies(&text.decompress())
        }
        IdentityChange::SetUser { credential, .. } => {
            before.users.contains_key(&credential.access_key)
        }
        IdentityChange::SetServiceAccount { replaces, .. } => replaces.is_some(),
        // A first LDAP login restricts nothing, but other tenants must not be able to block it.
        IdentityChange::SetLdapUser { .. }
        | IdentityChange::BindLdapGroup { .. }
        | IdentityChange::SetSecret { .. }
        | IdentityChange::AssignPolicies { .. }
        | IdentityChange::AddGroupMembers { .. } => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests;
