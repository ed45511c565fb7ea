//! Whose sessions count though the ledger does not know them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::shared::Shared;

/// So many are known by name. Beyond, all have to sign in again.
const NAMES_MAX: usize = 1000;

/// Since when sessions of guests count.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct FederatedRevocations {
    /// The entry that ended the sessions of all, packed.
    since: u64,
    /// The entries that ended those of single ones later.
    names: Shared<BTreeMap<String, u64>>,
}

/// Guests are called `SERVICE=SUBJECT`: by which service they are known, and by what name there. The subject alone means them, too.
pub(super) fn matching_names(user: &str) -> impl Iterator<Item = &str> {
    let subject = user.split_once('=').map(|(_, subject)| subject);
    [Some(user), subject].into_iter().flatten()
}

impl FederatedRevocations {
    pub(super) fn sessions_since(&self, name: &str) -> u64 {
        let epochs = matching_names(name).filter_map(|name| self.names.get(name).copied());
        epochs.max().unwrap_or(self.since)
    }

    /// Ends the sessions of one, or of all. Without its service, a name is that of everybody who is called so anywhere.
    pub(super) fn revoke_sessions(&mut self, name: Option<&str>, epoch: u64) {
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

    /// Iterates over the guests whose sessions were revoked individually.
    pub(crate) fn names(&self) -> impl Iterator<Item = &String> {
        self.names.keys()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revoked_sessions_stay_revoked() {
        let mut revocations = FederatedRevocations::default();
        let (ann, bob) = ("openid=ann", "openid=bob");
        revocations.revoke_sessions(Some(ann), 1);
        assert_eq!(
            (
                revocations.sessions_since(ann),
                revocations.sessions_since(bob)
            ),
            (1, 0)
        );
        for epoch in 2..=NAMES_MAX as u64 + 1 {
            revocations.revoke_sessions(Some(&epoch.to_string()), epoch);
        }
        let all = NAMES_MAX as u64 + 1;
        assert_eq!(
            (revocations.sessions_since(ann), revocations.names().count()),
            (all, 0)
        );
        revocations.revoke_sessions(None, all + 1);
        assert_eq!(revocations.sessions_since(ann), all + 1);
    }

    #[test]
    fn bare_subject_matches_every_provider() {
        let mut revocations = FederatedRevocations::default();
        revocations.revoke_sessions(Some("a=b"), 1);
        revocations.revoke_sessions(Some("openid-staff=ann"), 2);
        revocations.revoke_sessions(Some("ann"), 3);
        revocations.revoke_sessions(Some("tls=ann"), 4);
        for (name, since) in [
            ("openid=a=b", 1),
            ("openid=ann", 3),
            ("openid-staff=ann", 3),
            ("tls=ann", 4),
            ("openid=ann2", 0),
        ] {
            assert_eq!(revocations.sessions_since(name), since, "{name}");
        }
    }
}
