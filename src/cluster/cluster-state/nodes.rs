//! Nodes that join and leave while the cluster runs (`docs/internals/layout.md`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use layout::{DriveEntry, DriveRole, Labels, LayoutChange, LayoutError};
use serde::{Deserialize, Serialize};
use types::{DriveNumber, NodeId};

use crate::Command;
use crate::handle::{ClusterState, NodeConfig};
use crate::probe::probe_loop;
use crate::state::State;

/// A new value for [`State::registry`], which is rejected if that has changed meanwhile.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegistryUpdate {
    /// The hash of the previous value.
    replaces: String,
    text: String,
}

impl RegistryUpdate {
    /// Returns an update that replaces the registry of `state`.
    pub fn new(state: &State, text: String) -> Self {
        Self {
            replaces: hash_registry(state),
            text,
        }
    }

    /// Returns the new value, if the update applies to `state`.
    pub(crate) fn check(&self, state: &State) -> Result<String, LayoutError> {
        let is_current = self.replaces == hash_registry(state);
        is_current
            .then(|| self.text.clone())
            .ok_or(LayoutError::Conflict)
    }
}

fn hash_registry(state: &State) -> String {
    blake3::hash(state.registry.as_bytes()).to_string()
}

impl State {
    /// Whether this state was restored, and may predate drives that were added.
    pub fn may_lack_drives(&self) -> bool {
        !self.layout.is_confirmed(self.generation)
    }

    /// Whether a node has a drive that stores objects, or may do so later.
    pub fn may_hold_leases(&self, node: NodeId) -> bool {
        self.drives_of(node).any(|(number, drive)| {
            drive.role != DriveRole::Witness && !self.layout.is_drained(number)
        })
    }

    /// Whether all drives of a node are drained, or were registered but have never been online.
    pub fn is_node_unused(&self, node: NodeId) -> bool {
        self.has_only(node, |number, role| {
            self.layout.is_drained(number) || self.is_unadmitted(number, role)
        })
    }

    /// Whether the operator is about to remove a node, or has not started it yet.
    pub(crate) fn is_node_transient(&self, node: NodeId) -> bool {
        self.has_only(node, |number, role| {
            matches!(role, DriveRole::Draining | DriveRole::Removed)
                || self.is_unadmitted(number, role)
        })
    }

    /// Whether all drives that a node had in use were given up while they were offline.
    pub(crate) fn is_node_lost(&self, node: NodeId) -> bool {
        let drives = self.drives_of(node).map(|(_, drive)| drive);
        let mut used = drives
            .filter(|drive| matches!(drive.role, DriveRole::Active | DriveRole::Witness))
            .peekable();
        used.peek().is_some() && used.all(|drive| drive.is_lost)
    }

    /// Whether all drives of a node were removed.
    pub fn is_node_removed(&self, node: NodeId) -> bool {
        self.has_only(node, |_, role| role == DriveRole::Removed)
    }

    /// Whether `command` would remove all remaining drives of a node, and so the node.
    pub(crate) fn is_node_removed_by(&self, node: NodeId, command: &Command) -> bool {
        let Command::ChangeDrives {
            change: LayoutChange::Remove { drives, .. },
            ..
        } = command
        else {
            return false;
        };
        self.has_only(node, |number, role| {
            role == DriveRole::Removed || drives.contains(&number)
        })
    }

    /// Returns the failure domains of a node, if it has a drive.
    pub fn node_labels(&self, node: NodeId) -> Option<&Labels> {
        let present = self
            .drives_of(node)
            .filter(|(_, drive)| drive.role != DriveRole::Removed);
        // Empty labels sort first.
        present.map(|(_, drive)| &drive.labels).max()
    }

    fn is_unadmitted(&self, number: DriveNumber, role: DriveRole) -> bool {
        matches!(role, DriveRole::Spare | DriveRole::Witness)
            && !self.assignments.contains_key(&number)
    }

    fn has_only(&self, node: NodeId, test: impl Fn(DriveNumber, DriveRole) -> bool) -> bool {
        let mut drives = self.drives_of(node).peekable();
        drives.peek().is_some() && drives.all(|(number, drive)| test(number, drive.role))
    }

    fn drives_of(&self, node: NodeId) -> impl Iterator<Item = (DriveNumber, &DriveEntry)> {
        self.layout
            .numbered_drives()
            .filter(move |(_, drive)| drive.node == node)
    }
}

impl ClusterState {
    /// Replaces the nodes of the configuration. It must have had at least two when it was opened.
    pub fn set_nodes(
        self: &Arc<Self>,
        nodes: BTreeMap<NodeId, NodeConfig>,
        removed: BTreeSet<NodeId>,
    ) {
        let nodes = Arc::new(nodes);
        let previous = std::mem::replace(&mut *self.nodes.lock(), Arc::clone(&nodes));
        *self.removed_nodes.lock() = removed;
        for peer in nodes.keys().filter(|node| !previous.contains_key(node)) {
            self.tasks
                .lock()
                .spawn(probe_loop(Arc::downgrade(self), *peer));
        }
    }

    pub(crate) fn nodes(&self) -> Arc<BTreeMap<NodeId, NodeConfig>> {
        Arc::clone(&self.nodes.lock())
    }

    pub(crate) fn is_removed(&self, node: NodeId) -> bool {
        self.removed_nodes.lock().contains(&node)
    }

    /// Whether a node is [unused](State::is_node_unused) and offline. Nothing waits for it.
    pub fn is_absent(&self, node: NodeId) -> bool {
        node != self.node
            && self.view().is_node_unused(node)
            && !(self.live_nodes)().contains(&node)
    }

    /// Whether a node votes in the committed membership, or in one that is about to replace it.
    pub fn may_vote(&self, node: NodeId) -> bool {
        let committed = self.machine.membership();
        self.voters().contains(&node) || committed.voter_ids().any(|voter| voter.node() == node)
    }

    /// Updates the number of clocks of which cluster time needs a majority.
    pub(crate) fn count_clocks(&self) {
        let nodes = self.nodes();
        self.time
            .set_node_count(nodes.keys().filter(|node| !self.is_absent(**node)).count());
    }
}

#[cfg(test)]
mod tests {
    use layout::Layout;

    use super::*;

    #[test]
    fn node_is_removed_with_its_last_drive() {
        let mut layout = Layout::new(2, 1, [1, 1, 1, 2].map(NodeId::new));
        layout.drives[0].role = DriveRole::Removed;
        let state = State {
            layout: layout.into(),
            ..State::default()
        };
        let removes = |drives: &[u16]| {
            let command = Command::ChangeDrives {
                registry: RegistryUpdate::new(&state, String::new()),
                change: LayoutChange::Remove {
                    drives: drives.iter().copied().map(DriveNumber::new).collect(),
                    are_destroyed: false,
                },
            };
            state.is_node_removed_by(NodeId::new(1), &command)
        };
        assert!(removes(&[1, 2]) && !removes(&[1]) && !removes(&[3]));
    }

    #[test]
    fn registry_and_layout_change_together_or_not_at_all() {
        let mut state = State {
            layout: Layout::new(2, 1, [1, 2].map(NodeId::new)).into(),
            ..State::default()
        };
        let add = |state: &State, first| {
            let drives = vec![DriveEntry {
                node: NodeId::new(3),
                role: DriveRole::Witness,
                ..DriveEntry::default()
            }];
            Command::ChangeDrives {
                registry: RegistryUpdate::new(state, format!("{first}")),
                change: LayoutChange::AddDrives {
                    first: DriveNumber::new(first),
                    drives,
                },
            }
        };
        let outdated = add(&state, 3);
        state.apply(1, &add(&state, 2)).unwrap();
        let before = state.clone();
        for command in [outdated, add(&state, 7)] {
            assert_eq!(state.apply(2, &command), Err(LayoutError::Conflict.into()));
            assert!(state == before);
        }
        assert!(
            state.is_node_unused(NodeId::new(3))
                && state.is_node_transient(NodeId::new(3))
                && !state.may_hold_leases(NodeId::new(3))
        );
        assert!(
            !state.is_node_unused(NodeId::new(1))
                && !state.is_node_transient(NodeId::new(1))
                && state.may_hold_leases(NodeId::new(1))
        );
    }
}
