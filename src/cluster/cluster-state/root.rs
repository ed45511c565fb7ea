//! Rotation of the root credential.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use types::{Epoch, NodeId};

use crate::command::Command;
use crate::command_error::CommandError;
use crate::credential::Credential;
use crate::error::ProposeError;
use crate::handle::ClusterState;
use crate::identities::IdentityChange;
use crate::state::State;

/// The most revoked root credentials that the cluster state keeps, which bounds its size. At this
/// limit the environment can no longer change root, because it could reinstate a dropped one.
const REVOKED_ROOTS_MAX: usize = 4096;

/// The root credentials that the nodes were started with.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootVotes {
    /// What each node presented at its last start.
    presented: BTreeMap<NodeId, Credential>,
    /// The last credential that a majority presented.
    agreed: Option<Credential>,
    /// The credential that was in effect while `agreed` was a revoked one. Rolling the
    /// configuration back restores this credential instead of the revoked one.
    displaced: Option<Credential>,
    /// Whether the next node to start decides alone.
    recovered: bool,
}

impl RootVotes {
    /// Lets the recovered node decide: empty peers cannot join while root is outdated.
    pub(crate) fn reset_after_recovery(&mut self) {
        self.presented.clear();
        self.recovered = true;
    }
}

impl ClusterState {
    /// Records this node's configured root credential, which takes effect once a majority of the
    /// nodes has presented it.
    ///
    /// # Errors
    ///
    /// As for [`Self::propose`].
    pub fn present_root(
        &self,
        credential: Credential,
    ) -> BoxFuture<'_, Result<Epoch, ProposeError>> {
        let others = self.peers().into_iter().map(|(node, _)| node);
        self.propose(Command::PresentRoot {
            node: self.node,
            credential,
            electorate: others.chain([self.node]).collect(),
        })
    }
}

impl State {
    /// Whether a rotation may have revoked this root credential.
    pub fn is_root_revoked(&self, credential: &Credential) -> bool {
        self.revoked_roots.len() >= REVOKED_ROOTS_MAX || self.revoked_roots.contains(credential)
    }

    /// Whether this state holds `secret_key` as a current, revoked or configured one of root.
    pub fn knows_root_secret_key(&self, secret_key: &str) -> bool {
        let votes = &self.root_votes;
        let configured = votes.presented.values().chain(&votes.agreed);
        let all = configured
            .chain(&votes.displaced)
            .chain(&self.revoked_roots);
        all.chain(&self.root)
            .any(|root| root.secret_key == secret_key)
    }

    /// Whether `credential` is not revoked and differs from what `node` presented last.
    pub fn is_root_newly_configured(&self, node: NodeId, credential: &Credential) -> bool {
        !self.is_root_revoked(credential)
            && self.root_votes.presented.get(&node) != Some(credential)
    }

    /// Whether a user or service account has this access key.
    pub fn is_name_taken(&self, name: &str) -> bool {
        self.identities.users.contains_key(name)
            || self.identities.service_accounts.contains_key(name)
    }

    /// Returns the names of root's access keys, including disabled and expired ones.
    pub fn root_access_keys(&self) -> impl Iterator<Item = &str> {
        let keys = self.identities.service_accounts.values();
        keys.filter(|key| key.owner.is_none() && !self.is_link_orphaned(key))
            .map(|key| key.credential.access_key.as_str())
    }

    /// Replaces the root credential and returns the previous one. A change revokes root's sessions.
    fn replace_root(
        &mut self,
        epoch: Epoch,
        next: Option<Credential>,
    ) -> Result<Option<Credential>, CommandError> {
        if self.root.is_some() && self.root != next {
            let revoke = IdentityChange::RevokeSessions { owner: None };
            self.identities.make_mut().apply(&revoke, epoch, 0)?;
        }
        Ok(std::mem::replace(&mut self.root, next))
    }

    /// Applies [`Command::PresentRoot`]. The vote is recorded even if the name is refused.
    pub(crate) fn present_root(
        &mut self,
        epoch: Epoch,
        node: NodeId,
        credential: &Credential,
        electorate: &BTreeSet<NodeId>,
    ) -> Result<(), CommandError> {
        let votes = &mut self.root_votes;
        votes.presented.insert(node, credential.clone());
        let decides_alone = std::mem::take(&mut votes.recovered) || self.root.is_none();
        let agrees = |node: &&NodeId| votes.presented.get(node) == Some(credential);
        if !decides_alone && 2 * electorate.iter().filter(agrees).count() <= electorate.len() {
            return Ok(());
        }
        let next = if self.is_root_revoked(credential) {
            self.root_votes
                .displaced
                .clone()
                .or_else(|| self.root.clone())
        } else {
            Some(credential.clone())
        };
        if next
            .as_ref()
            .is_some_and(|next| self.is_name_taken(&next.access_key))
        {
            return Err(CommandError::NameTaken);
        }
        let replaced = self.replace_root(epoch, next)?;
        let previous = self.root_votes.agreed.replace(credential.clone());
        if previous.is_some_and(|previous| self.is_root_revoked(&previous)) {
            self.root_votes.displaced = replaced;
        }
        Ok(())
    }

    /// Replaces the root credential and revokes the previous one.
    ///
    /// `replaces`, if set, is the credential that authorized the change. It must still be current,
    /// so that an old credential cannot override a newer rotation.
    pub(crate) fn change_root(
        &mut self,
        epoch: Epoch,
        credential: &Credential,
        replaces: Option<&Credential>,
    ) -> Result<(), CommandError> {
        if replaces.is_some() && replaces != self.root.as_ref() {
            return Err(CommandError::Conflict);
        }
        if self.root.as_ref() == Some(credential) {
            return Ok(());
        }
        let is_full = self.revoked_roots.len() >= REVOKED_ROOTS_MAX;
        if self.is_name_taken(&credential.access_key) {
            return Err(CommandError::NameTaken);
        }
        self.root_votes.displaced = None;
        let old = self.replace_root(epoch, Some(credential.clone()))?;
        self.revoked_roots.retain(|old| old != credential);
        self.revoked_roots.extend(old.filter(|_| !is_full));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn credential(secret: &str) -> Credential {
        Credential {
            access_key: "root".into(),
            secret_key: secret.into(),
        }
    }

    fn set(secret: &str, replaces: Option<&str>) -> Command {
        Command::SetRoot {
            credential: credential(secret),
            replaces: replaces.map(credential),
        }
    }

    /// Starts `node` of a cluster of `nodes` with a password; returns the one in effect.
    fn start(state: &mut State, node: u64, nodes: u64, secret: &str) -> String {
        let electorate = (1..=nodes).map(NodeId::new).collect();
        state
            .present_root(
                Epoch::new(0, 1),
                NodeId::new(node),
                &credential(secret),
                &electorate,
            )
            .unwrap();
        state.root.clone().unwrap().secret_key
    }

    #[test]
    fn root_sessions_end_only_when_an_entry_replaces_the_credential() {
        let present = |node, secret| Command::PresentRoot {
            node,
            credential: credential(secret),
            electorate: [1, 2, 3].map(NodeId::new).into(),
        };
        let mut state = State::default();
        let steps = [
            (present(NodeId::new(1), "first"), 0),
            (present(NodeId::new(2), "first"), 0),
            (present(NodeId::new(1), "second"), 0),
            (present(NodeId::new(2), "second"), 4),
            (present(NodeId::new(3), "second"), 4),
            (set("third", Some("first")), 4),
            (set("third", Some("second")), 7),
        ];
        for (index, (command, ended_at)) in (1..).zip(steps) {
            let _ = state.apply(index, &command);
            assert_eq!(
                state.identities.sessions_since.as_u64(),
                ended_at,
                "entry {index}"
            );
        }
    }

    #[test]
    fn environment_changes_root_only_with_a_majority() {
        let mut state = State::default();
        for (node, configured, expected) in [
            (1, "old", "old"),
            (4, "old", "old"),
            (1, "new", "old"),
            (1, "new", "old"),
            (2, "new", "old"),
            (5, "new", "old"),
            (3, "new", "new"),
            (1, "old", "new"),
            (2, "old", "old"),
        ] {
            assert_eq!(start(&mut state, node, 4, configured), expected);
        }
    }

    #[test]
    fn rollback_to_a_revoked_password_restores_the_rotated_one() {
        let mut state = State::default();
        start(&mut state, 1, 1, "leaked");
        for rotated in ["first", "second"] {
            state.apply(1, &set(rotated, None)).unwrap();
            assert_eq!(start(&mut state, 1, 1, "leaked"), rotated);
            assert_eq!(start(&mut state, 1, 1, "typo"), "typo");
            assert_eq!(start(&mut state, 1, 1, "another"), "another");
            assert_eq!(start(&mut state, 1, 1, "leaked"), rotated);
        }
    }

    #[test]
    fn only_the_first_start_after_recovery_decides_alone() {
        let mut state = State::default();
        start(&mut state, 1, 4, "old");
        state.root_votes.reset_after_recovery();
        assert_eq!(start(&mut state, 1, 4, "new"), "new");
        assert_eq!(start(&mut state, 2, 4, "typo"), "new");
    }

    #[test]
    fn environment_cannot_reinstate_revoked_credential() {
        let mut state = State::default();
        state.apply(1, &set("one", None)).unwrap();
        state.apply(2, &set("two", None)).unwrap();
        assert_eq!(start(&mut state, 1, 1, "one"), "two");
        state.apply(4, &set("one", None)).unwrap();
        assert_eq!(
            state.root,
            Some(credential("one")),
            "an explicit rotation may reinstate a credential"
        );
    }

    #[test]
    fn old_credential_cannot_replace_current_one() {
        let mut state = State::default();
        state.apply(1, &set("one", None)).unwrap();
        state.apply(2, &set("two", Some("one"))).unwrap();
        for secret in ["three", "two"] {
            let late = state.apply(3, &set(secret, Some("one")));
            assert_eq!(late, Err(CommandError::Conflict), "{secret}");
        }
        assert_eq!(state.root, Some(credential("two")));
    }

    #[test]
    fn credentials_stay_revoked_when_revocation_list_is_full() {
        let mut state = State::default();
        for number in 0..REVOKED_ROOTS_MAX + 10 {
            let secret = number.to_string();
            state.apply(1, &set(&secret, None)).unwrap();
        }
        assert_eq!(state.revoked_roots.len(), REVOKED_ROOTS_MAX);
        for secret in ["7".to_owned(), (REVOKED_ROOTS_MAX + 1).to_string()] {
            let current = (REVOKED_ROOTS_MAX + 9).to_string();
            assert_eq!(start(&mut state, 1, 1, &secret), current, "{secret}");
        }
    }

    #[test]
    fn root_does_not_take_the_name_of_a_user() {
        let mut state = State::default();
        let mut user = credential("a");
        user.access_key = "eve".into();
        let change = IdentityChange::SetUser {
            credential: user.clone(),
            enabled: true,
        };
        let now_ms = 1;
        state
            .apply(1, &Command::Identity { change, now_ms })
            .unwrap();
        user.secret_key = "b".into();
        let taken = state.change_root(Epoch::new(0, 2), &user, None);
        assert_eq!(taken, Err(CommandError::NameTaken));
    }
}
