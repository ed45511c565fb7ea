//! Session revocation, for all sessions of an owner, those of one kind, or one session.

use std::collections::BTreeMap;

use auth::{Owner, Session};
use serde::{Deserialize, Serialize};
use types::Epoch;

use super::federated::matching_names;
use super::{CommandError, Identities, IdentityChange};
use crate::indexed_map::{IndexedMap, IndexedRecord, Usage};

/// Maximum number of revoked kinds per owner. Beyond it, all of the owner's sessions that have a
/// kind are revoked.
const KINDS_MAX: usize = 256;
/// The size of all revocations by kind, in bytes. Beyond it, a revocation ends all sessions of its
/// owner.
const REVOCATION_BYTES_MAX: u64 = 16 << 20;
/// Wildcard for all kinds. A real kind is never empty.
const ANY_KIND: &str = "";
/// Starts the entry of a single session. A real kind has no control characters.
const SESSION_MARK: char = '\n';
/// Maximum number of sessions per owner that are revoked one by one.
const SESSIONS_MAX: usize = 256;
/// How long the entry of a session outlasts its expiry, in milliseconds. A clock that is wrong by
/// less cannot revive the session.
const SESSION_ENTRY_MARGIN_MS: u64 = 24 * 3600 * 1000;

/// Returns the name under which a single session is revoked, as if it were a kind of its own.
pub(super) fn session_entry(access_key: &str, expires_ms: u64) -> String {
    format!("{SESSION_MARK}{expires_ms} {access_key}")
}

/// Returns the expiry time in a result of [`session_entry`], or `None` for a real kind.
fn session_expiry(entry: &str) -> Option<u64> {
    let (expires_ms, _) = entry.strip_prefix(SESSION_MARK)?.split_once(' ')?;
    expires_ms.parse().ok()
}

/// The owner of the sessions to revoke.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RevocationTarget {
    /// The root user.
    Root,
    /// A local or LDAP user.
    User(String),
    /// A federated user, with or without the `PROVIDER=` prefix.
    Federated(String),
}

impl RevocationTarget {
    /// Returns the change that revokes all sessions of this owner.
    pub(crate) fn revoke_all_change(&self) -> IdentityChange {
        match self.clone() {
            Self::Root => IdentityChange::RevokeSessions { owner: None },
            Self::User(name) => IdentityChange::RevokeSessions { owner: Some(name) },
            Self::Federated(name) => IdentityChange::RevokeFederatedSessions { name: Some(name) },
        }
    }

    /// Returns the target's key in the stored revocation table. The prefixes must never change.
    pub(crate) fn key(&self) -> String {
        match self {
            Self::Root => "root".to_owned(),
            Self::User(name) => format!("user {name}"),
            Self::Federated(name) => format!("guest {name}"),
        }
    }
}

/// Revocation epochs, by owner and session kind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub(crate) struct KindRevocations(pub(crate) IndexedMap<BTreeMap<String, Epoch>>);

impl IndexedRecord for BTreeMap<String, Epoch> {}

impl Identities {
    /// Returns the epoch that a valid session of this owner and kind must carry, or `None` if the
    /// user does not exist.
    pub fn sessions_since(&self, owner: &Owner, kind: Option<&str>) -> Option<Epoch> {
        let owner_epoch = match owner {
            Owner::Root => self.sessions_since,
            Owner::User(name) => self.users.get(name)?.sessions_since,
            Owner::Federated(name, _) => self.federated.sessions_since(name),
        };
        Some(
            owner_epoch.max(
                kind.and_then(|kind| self.kind_revocations.revoked_at(owner, kind))
                    .unwrap_or_default(),
            ),
        )
    }

    /// Whether a session has not been revoked. Sessions of a deleted user stay invalid if the name
    /// is reused.
    pub fn is_session_valid(&self, session: &Session) -> bool {
        let since = self.sessions_since(&session.owner, session.revoke_type.as_deref());
        since == Some(Epoch::from_u64(session.generation))
            && !self.kind_revocations.has_session(session)
            && !matches!(&session.owner, Owner::Federated(user, _)
                if self.has_former_issuer(user, &session.claims))
    }

    /// Returns the revocations of users' sessions after `epoch`, and the epoch of the latest. The
    /// creation of a user counts as one, because it ends the sessions of a namesake.
    pub fn revocations_after(&self, epoch: Epoch) -> (Vec<IdentityChange>, Epoch) {
        let mut all = Vec::new();
        for (name, user) in self
            .users
            .iter()
            .filter(|(_, user)| user.sessions_since > epoch)
        {
            let owner = Some(name.clone());
            all.push((
                IdentityChange::RevokeSessions { owner },
                user.sessions_since,
            ));
        }
        for (name, since) in self.federated.revocations() {
            all.push((IdentityChange::RevokeFederatedSessions { name }, since));
        }
        for (key, kinds) in self.kind_revocations.0.iter() {
            let owner = match key.split_once(' ') {
                Some(("user", name)) => RevocationTarget::User(name.to_owned()),
                Some((_, name)) => RevocationTarget::Federated(name.to_owned()),
                None => continue,
            };
            for (kind, since) in kinds {
                let (owner, kind) = (owner.clone(), kind.clone());
                all.push((IdentityChange::RevokeSessionsOfKind { owner, kind }, *since));
            }
        }
        all.retain(|(_, since)| *since > epoch);
        let latest = all.iter().map(|(_, since)| *since).max().unwrap_or(epoch);
        (all.into_iter().map(|(change, _)| change).collect(), latest)
    }

    /// Returns whether `change` revokes sessions, and a user whom it names exists.
    pub fn can_revoke(&self, change: &IdentityChange) -> bool {
        match change {
            IdentityChange::RevokeSessions { owner: Some(name) }
            | IdentityChange::RevokeSessionsOfKind {
                owner: RevocationTarget::User(name),
                ..
            } => self.users.contains_key(name),
            IdentityChange::RevokeFederatedSessions { .. }
            | IdentityChange::RevokeSessionsOfKind { .. } => true,
            _ => false,
        }
    }

    pub(super) fn revoke_kind(
        &mut self,
        target: &RevocationTarget,
        kind: &str,
        epoch: Epoch,
    ) -> Result<(), CommandError> {
        if matches!(target, RevocationTarget::User(name) if !self.users.contains_key(name)) {
            return Err(CommandError::NoSuchUser);
        }
        if self.revocation_usage().bytes > REVOCATION_BYTES_MAX {
            // This change records no time.
            return self.apply(&target.revoke_all_change(), epoch, 0);
        }
        let key = target.key();
        let mut kinds = self
            .kind_revocations
            .0
            .get(&key)
            .cloned()
            .unwrap_or_default();
        kinds.insert(kind.to_owned(), epoch);
        let real_kinds = kinds.keys().filter(|kind| session_expiry(kind).is_none());
        if real_kinds.count() > KINDS_MAX {
            kinds = BTreeMap::from([(ANY_KIND.to_owned(), epoch)]);
        }
        self.kind_revocations.0.insert(key, kinds.into());
        Ok(())
    }

    /// Returns the number of owners with revocations by kind, and the size of those revocations.
    pub fn revocation_usage(&self) -> Usage {
        self.kind_revocations.0.usage()
    }

    pub(super) fn revoke_sessions(
        &mut self,
        user: Option<&str>,
        epoch: Epoch,
    ) -> Result<(), CommandError> {
        match user {
            Some(name) => self.user_mut(name)?.sessions_since = epoch,
            None => self.sessions_since = epoch,
        }
        self.kind_revocations
            .remove(&user.map_or(RevocationTarget::Root, |name| {
                RevocationTarget::User(name.to_owned())
            }));
        Ok(())
    }

    pub(super) fn revoke_federated_sessions(&mut self, name: Option<&str>, epoch: Epoch) {
        self.federated.revoke_sessions(name, epoch);
        let prefix = RevocationTarget::Federated(name.unwrap_or_default().to_owned()).key();
        let keys = self
            .kind_revocations
            .0
            .iter_from(&prefix)
            .map(|(key, _)| key.clone());
        let matches = |key: &String| *key == prefix || (name.is_none() && key.starts_with(&prefix));
        for key in keys.take_while(matches).collect::<Vec<_>>() {
            self.kind_revocations.0.remove(&key);
        }
    }
}

impl KindRevocations {
    fn revoked_at(&self, owner: &Owner, kind: &str) -> Option<Epoch> {
        let names = match owner {
            Owner::Root => vec![RevocationTarget::Root],
            Owner::User(name) => vec![RevocationTarget::User(name.clone())],
            Owner::Federated(name, _) => matching_names(name)
                .map(|name| RevocationTarget::Federated(name.to_owned()))
                .collect(),
        };
        let kinds = names.iter().filter_map(|target| self.0.get(&target.key()));
        kinds
            .flat_map(|kinds| [kinds.get(kind), kinds.get(ANY_KIND)])
            .flatten()
            .copied()
            .max()
    }

    /// Returns whether a session was revoked on its own. Only one with a kind can be.
    fn has_session(&self, session: &Session) -> bool {
        // A revocation of all kinds matches too, but only counts if it is newer than the session.
        session.revoke_type.is_some() && {
            let entry = session_entry(&session.access_key, session.expires_ms);
            self.revoked_at(&session.owner, &entry) > Some(Epoch::from_u64(session.generation))
        }
    }

    /// Drops the entries of an owner's expired sessions. Returns whether another one fits.
    pub(super) fn prune_sessions(&mut self, target: &RevocationTarget, now_ms: u64) -> bool {
        let Some(mut kinds) = self.0.get(&target.key()).cloned() else {
            return true;
        };
        let horizon_ms = now_ms.saturating_sub(SESSION_ENTRY_MARGIN_MS);
        kinds.retain(|kind, _| session_expiry(kind).is_none_or(|expiry| expiry > horizon_ms));
        let sessions = kinds.keys().filter_map(|kind| session_expiry(kind)).count();
        self.0.insert(target.key(), kinds.into());
        sessions < SESSIONS_MAX
    }

    /// Drops an owner's entries, which are redundant once all of their sessions are revoked.
    pub(super) fn remove(&mut self, target: &RevocationTarget) {
        self.0.remove(&target.key());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_sessions_are_revoked_until_they_expire_or_exceed_their_limit() {
        let mut identities = Identities::default();
        let session = |number: usize| Session {
            access_key: format!("key-{number}"),
            owner: Owner::Root,
            generation: 0,
            expires_ms: 1000,
            policy: None,
            revoke_type: Some("shared".to_owned()),
            claims: BTreeMap::new(),
        };
        let sign_out = |identities: &mut Identities, number, now_ms| {
            let change = IdentityChange::RevokeSession {
                owner: RevocationTarget::Root,
                kind: "shared".to_owned(),
                access_key: session(number).access_key,
                expires_ms: 1000,
            };
            identities
                .apply(&change, Epoch::from_u64(7), now_ms)
                .unwrap();
            assert!(!identities.is_session_valid(&session(number)));
        };
        for number in 0..SESSIONS_MAX {
            sign_out(&mut identities, number, 0);
        }
        let other = session(usize::MAX);
        assert!(identities.is_session_valid(&other));

        let mut later = identities.clone();
        sign_out(&mut later, SESSIONS_MAX, 1000 + SESSION_ENTRY_MARGIN_MS);
        assert!(later.is_session_valid(&other));
        assert_eq!(later.kind_revocations.0["root"].len(), 1);

        sign_out(&mut identities, SESSIONS_MAX, 0);
        assert!(!identities.is_session_valid(&other));
    }

    #[test]
    fn revocations_are_bounded_in_size() {
        let mut identities = Identities::default();
        let kind = "k".repeat(REVOCATION_BYTES_MAX as usize / 10);
        for epoch in 1..20 {
            let (name, epoch) = (epoch.to_string(), Epoch::from_u64(epoch));
            identities
                .revoke_kind(&RevocationTarget::Federated(name.clone()), &kind, epoch)
                .unwrap();
            let owner = Owner::Federated(name, [].into());
            assert_eq!(identities.sessions_since(&owner, Some(&kind)), Some(epoch));
        }
        assert!(identities.revocation_usage().bytes < REVOCATION_BYTES_MAX + kind.len() as u64);
    }

    #[test]
    fn revoked_kind_stays_revoked_and_other_kinds_stay_valid() {
        let ann = Owner::Federated("openid=ann".to_owned(), [].into());
        let since = |identities: &Identities| {
            [None, Some("a"), Some("b")]
                .map(|kind| identities.sessions_since(&ann, kind).unwrap().as_u64())
        };
        let mut identities = Identities::default();
        let target = RevocationTarget::Federated("ann".to_owned());
        assert_eq!(
            identities.revoke_kind(
                &RevocationTarget::User("ann".to_owned()),
                "a",
                Epoch::from_u64(1)
            ),
            Err(CommandError::NoSuchUser)
        );
        identities
            .revoke_kind(&RevocationTarget::Root, "b", Epoch::from_u64(1))
            .unwrap();
        identities
            .revoke_kind(&target, "a", Epoch::from_u64(2))
            .unwrap();
        assert_eq!(since(&identities), [0, 2, 0]);
        (0..KINDS_MAX).for_each(|number| {
            identities
                .revoke_kind(&target, &number.to_string(), Epoch::from_u64(3))
                .unwrap()
        });
        assert_eq!(
            since(&identities),
            [0, 3, 3],
            "exceeding the limit must revoke all kinds"
        );
        identities.revoke_federated_sessions(None, Epoch::from_u64(4));
        assert_eq!(
            (since(&identities), identities.kind_revocations.0.len()),
            ([4; 3], 1)
        );
    }
}
