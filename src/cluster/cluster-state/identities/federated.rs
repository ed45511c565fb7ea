//! Service accounts and session revocation of federated users, who have no user record.

use std::collections::{BTreeMap, BTreeSet};

use auth::{ISSUER_KEY, Owner};
use serde::{Deserialize, Serialize};
use types::Epoch;

use super::{Identities, ServiceAccount};
use crate::shared::Shared;

/// Maximum number of individual revocations. Beyond it, all federated sessions are revoked.
const NAMES_MAX: usize = 1000;

/// The permissions of a federated user, copied from the session that created a service account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FederatedGrant {
    /// The names of the user's policies.
    pub policies: BTreeSet<String>,
    /// The identity provider's claims by condition key.
    pub claims: BTreeMap<String, Vec<String>>,
    /// The user's revocation epoch. Revoking all of the user's sessions also ends the grant.
    pub generation: Epoch,
}

impl ServiceAccount {
    /// Returns the account whose permissions the service account has.
    pub fn to_owner(&self) -> Owner {
        match (self.owner.clone(), &self.federated) {
            (None, _) => Owner::Root,
            (Some(name), None) => Owner::User(name),
            (Some(name), Some(grant)) => Owner::Federated(name, grant.policies.clone()),
        }
    }
}

impl Identities {
    /// Whether a service account belongs to a federated user who was revoked after its creation.
    pub(crate) fn is_owner_revoked(&self, key: &ServiceAccount) -> bool {
        let grant = key.owner.as_ref().zip(key.federated.as_ref());
        grant.is_some_and(|(name, grant)| {
            self.federated.sessions_since(name) != grant.generation
                || self.has_former_issuer(name, &grant.claims)
        })
    }

    /// Whether the claims of a federated user are not from the issuer that their provider has now.
    pub(super) fn has_former_issuer(
        &self,
        user: &str,
        claims: &BTreeMap<String, Vec<String>>,
    ) -> bool {
        let current = provider_of(user).and_then(|provider| self.issuers.get(provider));
        let claimed = claims.get(ISSUER_KEY).and_then(|values| values.first());
        current.is_some() && current != claimed
    }

    pub(super) fn bind_issuer(&mut self, provider: &str, issuer: &str) {
        self.issuers.insert(provider.to_owned(), issuer.to_owned());
        for name in self.keys_of_other_issuers(provider, issuer) {
            self.service_accounts.remove(&name);
        }
    }

    pub(super) fn confirm_issuer(&mut self, provider: &str, issuer: &str) {
        self.issuers.insert(provider.to_owned(), issuer.to_owned());
        for name in self.keys_of_other_issuers(provider, issuer) {
            if let Some(mut key) = self.service_accounts.get_mut(&name)
                && let Some(grant) = key.federated.as_mut()
            {
                grant
                    .claims
                    .insert(ISSUER_KEY.to_owned(), vec![issuer.to_owned()]);
            }
        }
    }

    /// Returns the names of the service accounts that a provider's users have created under
    /// another issuer.
    pub(crate) fn keys_of_other_issuers(&self, provider: &str, issuer: &str) -> Vec<String> {
        let keys = self.service_accounts.iter().filter(|(_, key)| {
            let grant = key.owner.as_ref().zip(key.federated.as_ref());
            grant.is_some_and(|(user, grant)| {
                let claimed = grant
                    .claims
                    .get(ISSUER_KEY)
                    .and_then(|values| values.first());
                provider_of(user) == Some(provider) && claimed.map(String::as_str) != Some(issuer)
            })
        });
        keys.map(|(name, _)| name.clone()).collect()
    }
}

/// The epochs at which sessions of federated users were revoked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct FederatedRevocations {
    /// The epoch of the last revocation for all federated users.
    since: Epoch,
    /// The epochs of later revocations for individual users.
    names: Shared<BTreeMap<String, Epoch>>,
}

/// Returns the provider in the name of a federated user.
pub(crate) fn provider_of(user: &str) -> Option<&str> {
    Some(user.split_once('=')?.0)
}

/// Returns the names that match a federated user: the full `PROVIDER=SUBJECT`, and the bare
/// subject.
pub(super) fn matching_names(user: &str) -> impl Iterator<Item = &str> {
    let subject = user.split_once('=').map(|(_, subject)| subject);
    [Some(user), subject].into_iter().flatten()
}

impl FederatedRevocations {
    /// Iterates over the revoked users and their epochs. `None` stands for all.
    pub(super) fn revocations(&self) -> impl Iterator<Item = (Option<String>, Epoch)> {
        let names = self
            .names
            .iter()
            .map(|(name, since)| (Some(name.clone()), *since));
        [(None, self.since)].into_iter().chain(names)
    }

    pub(super) fn sessions_since(&self, name: &str) -> Epoch {
        let epochs = matching_names(name).filter_map(|name| self.names.get(name).copied());
        epochs.max().unwrap_or(self.since)
    }

    /// Revokes the sessions of one user, or of all if `name` is `None`. A bare subject matches at
    /// every provider.
    pub(super) fn revoke_sessions(&mut self, name: Option<&str>, epoch: Epoch) {
        match name {
            Some(name) if self.names.len() < NAMES_MAX || self.names.contains_key(name) => {
                self.names.make_mut().insert(name.to_owned(), epoch);
            }
            _ => {
                self.since = epoch;
                self.names = Shared::default();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revoked_sessions_stay_revoked() {
        let mut revocations = FederatedRevocations::default();
        let ann = "openid=ann";
        let bob = "openid=bob";
        revocations.revoke_sessions(Some(ann), Epoch::from_u64(1));
        assert_eq!(
            (
                revocations.sessions_since(ann),
                revocations.sessions_since(bob)
            ),
            (Epoch::from_u64(1), Epoch::ZERO)
        );
        for epoch in 2..=NAMES_MAX as u64 + 1 {
            revocations.revoke_sessions(Some(&epoch.to_string()), Epoch::from_u64(epoch));
        }
        let all = NAMES_MAX as u64 + 1;
        assert_eq!(
            (revocations.sessions_since(ann), revocations.names.len()),
            (Epoch::from_u64(all), 0)
        );
        revocations.revoke_sessions(None, Epoch::from_u64(all + 1));
        assert_eq!(revocations.sessions_since(ann), Epoch::from_u64(all + 1));
    }

    #[test]
    fn bare_subject_matches_every_provider() {
        let mut revocations = FederatedRevocations::default();
        revocations.revoke_sessions(Some("a=b"), Epoch::from_u64(1));
        revocations.revoke_sessions(Some("openid-staff=ann"), Epoch::from_u64(2));
        revocations.revoke_sessions(Some("ann"), Epoch::from_u64(3));
        revocations.revoke_sessions(Some("tls=ann"), Epoch::from_u64(4));
        for (name, since) in [
            ("openid=a=b", 1),
            ("openid=ann", 3),
            ("openid-staff=ann", 3),
            ("tls=ann", 4),
            ("openid=ann2", 0),
        ] {
            assert_eq!(revocations.sessions_since(name).as_u64(), since, "{name}");
        }
    }
}
