//! How a node's arguments differ from the registry, in the form that it gossips.

use std::collections::BTreeSet;
use std::path::Path;

use layout::{DriveRole, Layout};
use serde::{Deserialize, Serialize};
use types::DriveNumber;

use crate::registry::Registry;
use crate::registry::arguments::Arguments;
use crate::registry::file::short_hash;

/// How a node's arguments differ from the registry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// The version of that registry.
    pub version: (u64, u64),
    /// A hash of the addresses and paths that the node uses for the registered drives.
    pub endpoints: String,
    /// A hash of the unregistered drives to add, if there are any.
    pub additions: Option<String>,
    /// The drained and removed drives that the arguments no longer name.
    pub omitted: BTreeSet<DriveNumber>,
}

impl Summary {
    /// Compares `arguments` with `registry`.
    pub fn new(arguments: &Arguments, registry: &Registry, layout: &Layout) -> Self {
        let (named, unknown) = arguments.look_up(registry);
        let groups = registry.groups.iter().filter(|group| group.is_argument);
        let unnamed = &groups.flat_map(|group| &group.drives).copied().collect() - &named;
        // Unknown names beside missing ones are more likely a mistake than new hardware.
        let is_complete = !unnamed
            .iter()
            .any(|drive| has_role(layout, *drive, DriveRole::Active));
        let additions = serde_json::to_string(&unknown)
            .ok()
            .filter(|_| is_complete && !unknown.is_empty());
        let drained = unnamed
            .into_iter()
            .filter(|drive| layout.is_drained(*drive));
        let removed = registry
            .removed_drives
            .difference(&named)
            .copied()
            .filter(|drive| registry.path_of(*drive) != Some(Path::new("")));
        Self {
            version: registry.version(),
            endpoints: short_hash(&arguments.rename(registry).to_json()),
            additions: additions.as_deref().map(short_hash),
            omitted: drained.chain(removed).collect(),
        }
    }

    /// Returns what this summary has in common with those of all live `peers`. Returns `None` if
    /// they differ on the registered drives, or are no majority of the `nodes`.
    pub fn agreed<'a>(
        mut self,
        peers: impl ExactSizeIterator<Item = &'a Self>,
        nodes: usize,
    ) -> Option<Self> {
        if 2 * (peers.len() + 1) <= nodes {
            return None;
        }
        for peer in peers {
            if peer.endpoints != self.endpoints {
                return None;
            }
            self.additions
                .take_if(|own| peer.additions.as_ref() != Some(own));
            self.omitted = &self.omitted & &peer.omitted;
        }
        Some(self)
    }
}

/// Returns whether a drive has this role and is not lost.
pub fn has_role(layout: &Layout, drive: DriveNumber, role: DriveRole) -> bool {
    layout
        .drive(drive)
        .is_some_and(|entry| entry.role == role && !entry.is_lost)
}

#[cfg(test)]
mod tests {
    use layout::DriveEntry;
    use types::NodeId;

    use super::*;
    use crate::registry::tests::{interpret, seeded};

    const USED: &str = "http://{a...c}/d";
    const DRAINED: &str = "http://{d...e}/d";
    const NEW: &str = "http://n{1...2}/d";

    fn agree(nodes: &[&[&str]]) -> Option<Summary> {
        let registry = seeded(&format!("{USED} {DRAINED}"));
        let mut layout = Layout::new(3, 1, (1..=3).map(NodeId::new));
        layout.drives.resize(
            5,
            DriveEntry {
                role: DriveRole::Draining,
                ..DriveEntry::default()
            },
        );
        let all =
            Vec::from_iter(nodes.iter().map(|line| {
                Summary::new(&interpret(&registry, &line.join(" ")), &registry, &layout)
            }));
        all[0].clone().agreed(all[1..].iter(), 3)
    }

    #[test]
    fn drives_are_added_only_if_all_live_nodes_name_them_beside_the_used_ones() {
        let adds =
            |nodes: &[&[&str]]| agree(nodes).is_some_and(|agreed| agreed.additions.is_some());
        assert!(adds(&[&[USED, NEW], &[NEW, USED, DRAINED]]));
        assert!(!adds(&[&[USED, NEW]]), "no majority");
        assert!(!adds(&[&[USED, NEW], &[USED, NEW], &[USED]]));
        assert!(!adds(&[&[USED, NEW], &[USED, "http://n{1...2}/typo"]]));
        assert!(!adds(&[&[DRAINED, NEW], &[DRAINED, NEW]]));
    }

    #[test]
    fn only_drained_drives_that_no_live_node_names_count_as_omitted() {
        let omitted = |nodes: &[&[&str]]| agree(nodes).unwrap().omitted;
        assert_eq!(
            omitted(&[&[USED], &[USED]]),
            [3, 4].map(DriveNumber::new).into()
        );
        assert!(omitted(&[&[USED], &[USED, DRAINED]]).is_empty());
        assert!(omitted(&[&[DRAINED], &[DRAINED]]).is_empty());
    }

    #[test]
    fn nothing_is_agreed_during_a_change_of_address() {
        assert_eq!(
            agree(&[&[USED], &["http://a/d http://x/d http://c/d"]]),
            None
        );
    }
}
