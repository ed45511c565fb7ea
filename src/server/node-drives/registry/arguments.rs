//! Interprets a node's drive arguments against the registry. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use drive::Identity;
use server_config::{Config, Endpoint};
use types::{DriveNumber, NodeId};

use super::{Registry, configured_address};
use crate::minio_drive::DATA_DIR;

/// The address and path of a drive. The address is empty for a local path.
pub type DriveName = (String, PathBuf);

/// A pattern, or adjacent plain paths.
#[derive(Debug, Clone)]
pub struct Argument {
    /// The argument as it was given.
    pub text: String,
    /// The drives that it expands to.
    pub drives: Vec<DriveName>,
    /// The width of a layout over these drives alone.
    pub width: u8,
}

/// The drive arguments with which this node was started.
#[derive(Debug, Clone, Default)]
pub struct Arguments {
    /// The arguments, in order.
    pub groups: Vec<Argument>,
    /// This node's address in them.
    pub address: String,
    /// The addresses that differed from the registry at startup, by node.
    pub(crate) changed_addresses: BTreeMap<NodeId, String>,
    /// The paths that differed from the registry at startup, by drive.
    pub changed_paths: BTreeMap<DriveNumber, PathBuf>,
}

impl Arguments {
    /// `configured_id` is this node's number in `config`.
    pub(crate) fn new(config: &Config, configured_id: NodeId) -> Self {
        let name = |drive: &Endpoint| (configured_address(config, drive.node), drive.path.clone());
        let groups = config.drive_groups.iter().map(|group| Argument {
            text: group.args.clone(),
            drives: group.drives.iter().map(name).collect(),
            width: group.width,
        });
        Self {
            groups: groups.collect(),
            address: configured_address(config, configured_id),
            ..Self::default()
        }
    }

    fn names(&self) -> impl Iterator<Item = &DriveName> {
        self.groups.iter().flat_map(|group| &group.drives)
    }

    /// Returns the paths on this node.
    pub(crate) fn local_paths(&self) -> impl Iterator<Item = &PathBuf> {
        self.names()
            .filter_map(|(address, path)| (*address == self.address).then_some(path))
    }

    /// Returns whether `registry` has the data directories inside the local paths in their place.
    pub(crate) fn lacks_data_dirs(&self, registry: &Registry) -> bool {
        let numbers = registry.numbers();
        let is_known = |path: PathBuf| numbers.contains_key(&(self.address.clone(), path));
        self.local_paths()
            .any(|path| !is_known(path.clone()) && is_known(path.join(DATA_DIR)))
    }

    /// Determines which nodes and drives have new names. `found` has the drives at the local paths.
    pub(crate) fn detect_changes(
        &mut self,
        registry: &Registry,
        found: &BTreeMap<PathBuf, Identity>,
    ) {
        self.changed_addresses = self.find_changed_addresses(registry).unwrap_or_default();
        // A single node may get its first address together with an argument that adds other nodes.
        if let [(node, address)] = Vec::from_iter(registry.present_nodes())[..]
            && address != self.address
            && found.values().any(|drive| {
                drive.deployment.to_string() == registry.deployment
                    && registry.drives_on(node).any(|(own, _)| own == drive.number)
            })
        {
            self.changed_addresses = [(node, self.address.clone())].into();
        }
        self.changed_paths = self.find_moved_drives(&self.rename(registry), found);
        self.changed_paths
            .extend(self.find_changed_paths(&self.rename(registry)));
    }

    /// Returns `registry` with the changed addresses and paths.
    pub fn rename(&self, registry: &Registry) -> Registry {
        let mut renamed = registry.clone();
        renamed.nodes.extend(self.changed_addresses.clone());
        for (drive, path) in &self.changed_paths {
            renamed.set_path(*drive, path);
        }
        renamed
    }

    /// Returns the numbers of the named drives, including removed ones, and the unknown names.
    pub fn look_up(&self, registry: &Registry) -> (BTreeSet<DriveNumber>, BTreeSet<&DriveName>) {
        let numbers = self.rename(registry).numbers();
        (
            self.names()
                .filter_map(|name| numbers.get(name).copied())
                .collect(),
            self.names()
                .filter(|name| !numbers.contains_key(name))
                .collect(),
        )
    }

    /// Returns the names that may be new ones for registered drives, and those drives.
    ///
    /// Only arguments and groups that have a drive in common qualify, so that an appended argument
    /// never takes the place of an omitted one. If there are none, all names may have changed.
    fn comparable(&self, registry: &Registry) -> (Vec<&DriveName>, BTreeSet<DriveNumber>) {
        let numbers = registry.numbers();
        let (mut names, mut drives) = (Vec::new(), BTreeSet::new());
        for argument in &self.groups {
            let known = BTreeSet::from_iter(
                argument
                    .drives
                    .iter()
                    .filter_map(|name| numbers.get(name).copied()),
            );
            let groups = Vec::from_iter(
                registry
                    .groups
                    .iter()
                    .filter(|group| !group.drives.is_disjoint(&known)),
            );
            if !groups.is_empty() {
                let is_removed = |name| {
                    numbers
                        .get(name)
                        .is_some_and(|drive| registry.removed_drives.contains(drive))
                };
                names.extend(argument.drives.iter().filter(|name| !is_removed(*name)));
                drives.extend(groups.iter().flat_map(|group| &group.drives));
            }
        }
        if names.is_empty() {
            names.extend(self.names().filter(|name| !numbers.contains_key(name)));
            drives.extend(registry.present().map(|(drive, ..)| drive));
        }
        (names, drives)
    }

    fn find_changed_addresses(&self, registry: &Registry) -> Option<BTreeMap<NodeId, String>> {
        let (names, drives) = self.comparable(registry);
        let mut seen = BTreeSet::new();
        let listed = Vec::from_iter(
            names
                .iter()
                .map(|(address, _)| &**address)
                .filter(|address| seen.insert(*address)),
        );
        let all = BTreeMap::from_iter(registry.present_nodes());
        // Only a plain list of all drives can rename a whole group. A pattern may have been widened.
        let lists_all = names.len() == registry.present().count()
            && !self
                .groups
                .iter()
                .any(|argument| argument.text.contains("..."));
        let owners = registry
            .present()
            .filter_map(|(drive, node, _)| (lists_all || drives.contains(&drive)).then_some(node));
        let changed = match_in_order(&listed, &owners.collect(), &all)?;
        let is_still_named = |node| {
            self.names()
                .any(|(address, _)| all.get(node) == Some(&&**address))
        };
        (!changed.keys().any(is_still_named)).then(|| changed.clone())
    }

    /// Returns the local drives that are at an unregistered path instead of their registered one.
    fn find_moved_drives(
        &self,
        registry: &Registry,
        found: &BTreeMap<PathBuf, Identity>,
    ) -> BTreeMap<DriveNumber, PathBuf> {
        let (named, unknown) = self.look_up(registry);
        let node = registry.node_at(&self.address).unwrap_or_default();
        let moved = found.iter().filter(|(path, drive)| {
            drive.deployment.to_string() == registry.deployment
                && unknown.contains(&(self.address.clone(), PathBuf::clone(path)))
                && !named.contains(&drive.number)
                && registry.drives_on(node).any(|(own, _)| own == drive.number)
        });
        moved
            .map(|(path, drive)| (drive.number, path.clone()))
            .collect()
    }

    fn find_changed_paths(&self, registry: &Registry) -> BTreeMap<DriveNumber, PathBuf> {
        let (names, drives) = self.comparable(registry);
        let changes = registry.present_nodes().filter_map(|(node, address)| {
            let listed: Vec<&Path> = names
                .iter()
                .filter_map(|(own, path)| (own == address).then_some(&**path))
                .collect();
            let all = BTreeMap::from_iter(registry.drives_on(node));
            match_in_order(&listed, &(&all.keys().copied().collect() & &drives), &all)
        });
        changes.flatten().collect()
    }
}

/// Returns the new names, if `listed` has the names of `expected` in order, with some of them
/// replaced by names that are not `registered`.
fn match_in_order<K: Ord + Copy, N: PartialEq + ToOwned + ?Sized>(
    listed: &[&N],
    expected: &BTreeSet<K>,
    registered: &BTreeMap<K, &N>,
) -> Option<BTreeMap<K, N::Owned>> {
    if listed.len() != expected.len() {
        return None;
    }
    let changed = expected
        .iter()
        .zip(listed)
        .filter(|(key, name)| registered.get(key) != Some(name));
    changed
        .map(|(key, name)| {
            registered
                .values()
                .all(|known| known != name)
                .then(|| (*key, N::to_owned(name)))
        })
        .collect()
}

impl Registry {
    /// Returns the drive with each name. That is a removed drive only if no other has its name.
    pub(super) fn numbers(&self) -> BTreeMap<DriveName, DriveNumber> {
        let all = DriveNumber::all()
            .zip(&self.drives)
            .map(|(drive, (node, path))| (drive, *node, &**path));
        let mut numbers = BTreeMap::new();
        for (drive, node, path) in all.chain(self.present()) {
            let address = self.nodes.get(&node).cloned().unwrap_or_default();
            numbers.insert((address, path.to_owned()), drive);
        }
        numbers
    }
}
