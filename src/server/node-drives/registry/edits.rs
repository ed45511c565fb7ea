//! Validates and records the drives that are added or removed. Performs no I/O.

use std::collections::BTreeSet;

use types::{DriveNumber, NodeId};

use crate::registry::arguments::{Argument, DriveName};
use crate::registry::{DriveGroup, Registry, SINGLE_NODE_ID};

/// The highest node number that fits into a Raft member ID.
const NODE_MAX: u64 = 0xffff;

impl Registry {
    /// Returns the registry with the drives of `arguments`, and the number and node of each. Those
    /// that are registered already keep their numbers.
    ///
    /// The new drives of an argument form a group, unless it widens an existing one.
    ///
    /// # Errors
    ///
    /// Returns a message for the operator if a drive conflicts with another one.
    pub fn with_added(
        &self,
        arguments: &[Argument],
    ) -> Result<(Self, Vec<(DriveNumber, NodeId)>), String> {
        let mut next = self.next_edit();
        let mut added = Vec::new();
        for argument in arguments {
            let mut named = BTreeSet::new();
            for name in &argument.drives {
                let invalid = |problem: &str| format!("{}{}: {problem}", name.0, name.1.display());
                let (drive, node) = next.add_drive(name).map_err(|problem| invalid(&problem))?;
                if added.contains(&(drive, node)) {
                    return Err(invalid("specified twice"));
                }
                added.push((drive, node));
                named.insert(drive);
            }
            let mut drives = named.clone();
            drives.retain(|drive| drive.index() >= self.drives.len());
            if drives.is_empty() {
                continue;
            }
            let (args, width) = (argument.text.clone(), argument.width);
            match next
                .groups
                .iter_mut()
                .find(|group| group.drives.is_subset(&named))
            {
                Some(widened) => {
                    widened.drives.extend(drives);
                    (widened.args, widened.width) = (args, width);
                }
                None => next.groups.push(DriveGroup {
                    args,
                    drives,
                    width,
                    ..DriveGroup::default()
                }),
            }
        }
        Ok((next, added))
    }

    /// Like [`Self::with_added`], for the server's own arguments. Skips removed drives, and marks the
    /// groups of the new ones for an automatic plan.
    pub fn with_appended(&self, arguments: &[Argument]) -> Result<Self, String> {
        let numbers = self.numbers();
        let mut arguments = arguments.to_vec();
        for argument in &mut arguments {
            argument.drives.retain(|name| {
                numbers
                    .get(name)
                    .is_none_or(|drive| !self.removed_drives.contains(drive))
            });
        }
        let (mut next, _) = self.with_added(&arguments)?;
        for group in next
            .groups
            .iter_mut()
            .filter(|group| !self.groups.contains(group))
        {
            group.is_argument = true;
            group.awaits_plan = true;
        }
        Ok(next)
    }

    /// Gives each group the text of the argument that names exactly its drives, if there is one.
    pub fn name_groups(&mut self, arguments: &[Argument]) {
        let numbers = self.numbers();
        for argument in arguments {
            let named: Option<BTreeSet<DriveNumber>> = argument
                .drives
                .iter()
                .map(|name| numbers.get(name).copied())
                .collect();
            if let Some(group) = self
                .groups
                .iter_mut()
                .find(|group| named.as_ref() == Some(&group.drives))
            {
                group.args.clone_from(&argument.text);
                group.is_argument = true;
            }
        }
    }

    fn add_drive(&mut self, (address, path): &DriveName) -> Result<(DriveNumber, NodeId), String> {
        let node = match self.node_at(address) {
            Some(node) => node,
            None if self.node_at("").is_some() => {
                return Err(
                    "this server has no address at which other nodes can reach it".to_owned(),
                );
            }
            None => NodeId::new(self.nodes.keys().last().map_or(1, |last| last.as_u64() + 1)),
        };
        for (drive, other) in self.drives_on(node) {
            if other == path {
                return Ok((drive, node));
            } else if other.starts_with(path) || path.starts_with(other) {
                return Err(format!(
                    "contains or is inside the drive {}",
                    other.display()
                ));
            }
        }
        let drive =
            DriveNumber::from_index(self.drives.len()).filter(|_| node.as_u64() <= NODE_MAX);
        self.drives.push((node, path.clone()));
        self.set_address(node, address);
        Ok((drive.ok_or("too many drives or nodes")?, node))
    }

    /// Returns the registry without these drives, and without the nodes that have no others.
    ///
    /// # Errors
    ///
    /// Returns a message for the operator if a cluster would be left with one node, other than its
    /// first: a single node always has that number.
    pub fn with_removed(&self, drives: &BTreeSet<DriveNumber>) -> Result<Self, String> {
        let mut next = self.next_edit();
        next.removed_drives.extend(drives);
        next.groups.retain_mut(|group| {
            group.drives = &group.drives - drives;
            !group.drives.is_empty()
        });
        next.removed_nodes = self
            .nodes
            .keys()
            .copied()
            .filter(|node| next.drives_on(*node).next().is_none())
            .collect();
        if !next.has_multiple_nodes() && next.removed_nodes.contains(&SINGLE_NODE_ID) {
            return Err(
                "a cluster must keep at least two nodes, or its first one; add another one first"
                    .to_owned(),
            );
        }
        Ok(next)
    }

    fn next_edit(&self) -> Self {
        Self {
            revision: self.revision + 1,
            edits: self.edits + 1,
            ..self.clone()
        }
    }
}
