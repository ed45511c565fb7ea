//! The replicated part of a rotation of the cluster secret, and the nodes that make one due.
//!
//! The new secret is never in the Raft log, where the old one would encrypt it. The nodes store it
//! first, and the log entry only names its version. That entry holds the new credentials, so a node
//! without the secret accepts neither it nor a later state.

use std::collections::BTreeSet;

use drive::FormatLevel;
use serde::{Deserialize, Serialize};
use types::{Epoch, NodeId};

use crate::built_in_keys::KeyMaterial;
use crate::command::Command;
use crate::command_error::CommandError;
use crate::credential::Credential;
use crate::keys::KeysChange;
use crate::member::MemberId;
use crate::raft::Membership;
use crate::secret_history::SecretVersion;
use crate::session_keys::SessionKeys;
use crate::state::State;

/// Replaces every credential that the server can replace on its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretRotation {
    /// The new cluster secret.
    pub version: SecretVersion,
    /// The new root credential.
    pub root: Credential,
    /// The root credential that authorized the rotation. It must still be current.
    pub replaces: Credential,
    /// The seed of the new node CA.
    pub ca_seed: KeyMaterial,
    /// The new version of each built-in master key derives from this.
    pub key_seed: KeyMaterial,
    /// The name of the built-in key that exists without having been created.
    pub default_key: String,
}

/// How a node that held the cluster secret has left the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Departure {
    /// It was removed from the layout.
    Removed,
    /// Its drives were given up while it was offline.
    Lost,
    /// An empty node took its place.
    Replaced,
}

/// What the cluster state records about the cluster secret.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretState {
    /// The number of rotations.
    pub generation: u64,
    /// The secret that a node needs in order to receive this state.
    pub version: SecretVersion,
    /// Whether a restore or recovery has brought back credentials from before that secret.
    pub has_older_credentials: bool,
    /// The nodes that were removed or lost before the last rotation.
    excluded: BTreeSet<(NodeId, Departure)>,
    /// The nodes that were replaced since the last rotation.
    replaced: BTreeSet<NodeId>,
    /// The latest installations of each node. Unlike the Raft membership, they outlast a recovery.
    installations: BTreeSet<MemberId>,
}

impl SecretState {
    pub(crate) fn is_initial(&self) -> bool {
        *self == Self::default()
    }
}

impl Command {
    /// Returns the secret that a node needs before it may store this command.
    pub(crate) fn required_secret(&self) -> SecretVersion {
        match self.innermost() {
            Self::RotateSecret(rotation) => rotation.version,
            _ => SecretVersion::default(),
        }
    }
}

impl State {
    /// Applies [`Command::RotateSecret`], completely or not at all.
    pub(crate) fn rotate_secret(
        &mut self,
        epoch: Epoch,
        rotation: &SecretRotation,
    ) -> Result<(), CommandError> {
        let node_ca = self.node_ca.start_rotation(rotation.ca_seed.clone());
        let node_ca = node_ca
            .filter(|_| rotation.version > self.secret.version)
            .ok_or(CommandError::Conflict)?;
        let mut keys = self.keys.clone();
        let names = self.keys.built_in.iter().chain([&rotation.default_key]);
        for name in BTreeSet::from_iter(names) {
            let material = blake3::keyed_hash(rotation.key_seed.expose(), name.as_bytes());
            let change = KeysChange::RotateBuiltIn(name.clone(), KeyMaterial(material.into()));
            keys.make_mut().apply(&change, epoch.as_u64())?;
        }
        self.change_root(epoch, &rotation.root, Some(&rotation.replaces))?;
        self.node_ca = node_ca;
        self.keys = keys;
        self.session_keys = SessionKeys::default().into();
        let excluded = self.absent_nodes();
        let secret = self.secret.make_mut();
        secret.generation += 1;
        secret.version = rotation.version;
        secret.has_older_credentials = false;
        secret.excluded = excluded;
        secret.replaced.clear();
        Ok(())
    }

    /// Returns the nodes that have left the cluster with the current secret.
    pub fn departed_nodes(&self) -> BTreeSet<(NodeId, Departure)> {
        let mut departed = &self.absent_nodes() - &self.secret.excluded;
        let replaced = self.secret.replaced.iter();
        departed.extend(replaced.map(|node| (*node, Departure::Replaced)));
        departed
    }

    fn absent_nodes(&self) -> BTreeSet<(NodeId, Departure)> {
        let nodes = BTreeSet::from_iter(self.layout.drives.iter().map(|drive| drive.node));
        let departure = |node| {
            let lost = self.is_node_lost(node).then_some(Departure::Lost);
            let removed = self.is_node_removed(node).then_some(Departure::Removed);
            Some((node, removed.or(lost)?))
        };
        nodes.into_iter().filter_map(departure).collect()
    }

    /// Records replaced nodes, and lost ones that have returned. Runs after each log entry.
    pub(crate) fn track_secret_holders(&mut self, membership: &Membership) {
        if self.format_level < FormatLevel::V10 {
            return;
        }
        let members = membership.nodes().map(|(member, _)| *member);
        for member in members.filter(|member| *member != MemberId::placeholder(member.node())) {
            if self.secret.installations.contains(&member) {
                continue;
            }
            let secret = self.secret.make_mut();
            let is_predecessor = |known: &MemberId| known.node() == member.node();
            // A single node becomes a new installation when it restores a backup.
            if secret.installations.len() > 1 && secret.installations.iter().any(is_predecessor) {
                secret.replaced.insert(member.node());
            }
            let is_obsolete =
                |known: &MemberId| is_predecessor(known) && membership.get_node(known).is_none();
            secret.installations.retain(|known| !is_obsolete(known));
            secret.installations.insert(member);
        }
        let has_returned = |(node, departure): &&(NodeId, Departure)| {
            *departure == Departure::Lost && !self.is_node_lost(*node)
        };
        let returned = self.secret.excluded.iter().filter(has_returned);
        for entry in Vec::from_iter(returned.copied()) {
            self.secret.make_mut().excluded.remove(&entry);
        }
    }

    /// Keeps the effects of a rotation in a restored or recovered state that predates it, as far as
    /// the node's `local` state has them. `held` is the node's current secret.
    pub(crate) fn keep_secret_rotation(&mut self, local: &Self, held: SecretVersion) {
        if self.secret.version >= held {
            return;
        }
        if local.secret.version > self.secret.version {
            let is_usable = |root: &Credential| !self.is_name_taken(&root.access_key);
            if local.root.as_ref().is_some_and(is_usable) {
                self.root.clone_from(&local.root);
                self.revoked_roots.clone_from(&local.revoked_roots);
                self.root_votes.clone_from(&local.root_votes);
            }
            self.secret.clone_from(&local.secret);
        }
        self.session_keys = SessionKeys::default().into();
        let secret = self.secret.make_mut();
        secret.version = held;
        secret.has_older_credentials = true;
    }
}

#[cfg(test)]
mod tests {
    use layout::{DriveRole, Layout};

    use super::*;

    fn root(secret_key: &str) -> Credential {
        Credential {
            access_key: "root".to_owned(),
            secret_key: secret_key.to_owned(),
        }
    }

    fn three_nodes() -> State {
        State {
            root: Some(root("old")),
            format_level: FormatLevel::V10,
            layout: Layout::new(3, 1, [1, 2, 3].map(NodeId::new)).into(),
            ..State::default()
        }
    }

    fn rotation(version: u8, from: &str, to: &str) -> Command {
        Command::RotateSecret(Box::new(SecretRotation {
            version: SecretVersion(version.into()),
            root: root(to),
            replaces: root(from),
            ca_seed: KeyMaterial([version; 32]),
            key_seed: KeyMaterial([!version; 32]),
            default_key: "default".to_owned(),
        }))
    }

    fn track(state: &mut State, members: &[u64]) {
        let members = members.iter().copied().map(MemberId).collect();
        state.track_secret_holders(&Membership::new_with_defaults(vec![members], []));
    }

    #[test]
    fn rotation_replaces_root_the_ca_and_each_built_in_key() {
        let mut state = three_nodes();
        let create = KeysChange::CreateBuiltIn("own".to_owned(), KeyMaterial([0; 32]));
        state.apply(1, &Command::Keys(create)).unwrap();
        let before = state.keys.versions.newest("own");
        state.apply(2, &rotation(5, "old", "new")).unwrap();
        assert_eq!(state.root, Some(root("new")));
        assert!(state.is_root_revoked(&root("old")) && !state.node_ca.is_initial());
        let newest = ["own", "default"].map(|name| state.keys.versions.newest(name));
        assert!(newest[0] != before && newest[1].is_some() && newest[0] != newest[1]);
        assert_eq!((state.secret.generation, state.secret.version.0), (1, 5));
    }

    #[test]
    fn refused_rotation_changes_nothing() {
        let mut rotating = three_nodes();
        rotating.apply(1, &rotation(5, "old", "new")).unwrap();
        let mut unfinalized = three_nodes();
        unfinalized.format_level = FormatLevel::BASELINE;
        let too_low = CommandError::FormatLevelTooLow;
        for (mut state, command, error) in [
            (three_nodes(), rotation(5, "x", "y"), CommandError::Conflict),
            (
                three_nodes(),
                rotation(0, "old", "y"),
                CommandError::Conflict,
            ),
            (rotating, rotation(6, "new", "y"), CommandError::Conflict),
            (unfinalized, rotation(5, "old", "y"), too_low),
        ] {
            let before = state.clone();
            assert_eq!(state.apply(2, &command), Err(error));
            assert!(state == before);
        }
    }

    #[test]
    fn departed_nodes_are_reported_until_the_next_rotation() {
        let mut state = three_nodes();
        track(&mut state, &[1, 2, MemberId::placeholder(NodeId::new(3)).0]);
        track(&mut state, &[1, 2, 3]);
        assert_eq!(state.departed_nodes(), BTreeSet::new());
        // A recovery on node 2 comes between the two installations of node 1.
        track(&mut state, &[2]);
        track(&mut state, &[1 << 16 | 1, 2, 3]);
        state.layout.make_mut().drives[1].is_lost = true;
        state.layout.make_mut().drives[2].role = DriveRole::Removed;
        let departures = [Departure::Replaced, Departure::Lost, Departure::Removed];
        assert_eq!(
            state.departed_nodes(),
            (1..).map(NodeId::new).zip(departures).collect()
        );

        state.apply(1, &rotation(5, "old", "new")).unwrap();
        track(&mut state, &[1 << 16 | 1, 2]);
        assert_eq!(state.departed_nodes(), BTreeSet::new());

        // Node 2 returns, receives the new secret, and is lost again.
        for is_lost in [false, true] {
            state.layout.make_mut().drives[1].is_lost = is_lost;
            track(&mut state, &[1 << 16 | 1, 2]);
        }
        assert_eq!(
            state.departed_nodes(),
            [(NodeId::new(2), Departure::Lost)].into()
        );
    }

    #[test]
    fn older_backup_does_not_bring_back_the_old_root() {
        let mut local = three_nodes();
        local.apply(1, &rotation(5, "old", "new")).unwrap();
        let mut same = local.clone();
        same.keep_secret_rotation(&local, SecretVersion(5));
        assert!(same == local);
        let mut older = three_nodes();
        older.keep_secret_rotation(&local, SecretVersion(5));
        assert_eq!(older.root, Some(root("new")));
        assert!(older.is_root_revoked(&root("old")) && older.secret.has_older_credentials);
        assert_eq!(older.secret.version, SecretVersion(5));
    }
}
