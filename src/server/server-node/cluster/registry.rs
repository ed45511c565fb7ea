//! The registry: the permanent numbers and the endpoints of nodes, pools and drives.
//!
//! Certificates, Raft members and drives refer to these numbers, so they are assigned in order of
//! first appearance and never reused, even after a removal. The registry is part of the cluster
//! state. Each node also stores it on its drives, because it needs its own number to open the
//! cluster state.

mod edits;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use drive::BootstrapFile;
use serde::{Deserialize, Serialize};
use server_config::{Config, Endpoint, NodeAddress, Pool, Scheme};
use sha2::{Digest, Sha256};
use types::NodeId;

use crate::drives::discovery::{DiscoveryError, INSPECT_TIMEOUT, run_parallel};

/// The start of a registry file. The checksum follows, and then the other JSON members.
const FILE_PREFIX: &str = "{\"check\":\"";

/// The node of the placeholder that keeps the number of a removed drive in a configuration.
pub(crate) const NO_NODE: NodeId = NodeId::new(0);

/// The nodes, pools and drives of a deployment. The drive arguments only seed it (decision 0104).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Registry {
    /// The deployment ID.
    pub(crate) deployment: String,
    /// Incremented on each change.
    pub(crate) revision: u64,
    /// How often drives were added or removed online.
    pub(crate) edits: u64,
    /// The last known address of each node.
    nodes: BTreeMap<u64, String>,
    /// The nodes whose last drive was removed online.
    pub(crate) removed_nodes: BTreeSet<u64>,
    pools: BTreeMap<u16, PoolEntry>,
}

/// The last known configuration of a pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct PoolEntry {
    /// The number of drives per row.
    width: usize,
    /// See [`Pool::node_drives_max`].
    node_drives_max: usize,
    /// The node and path of each drive, by number.
    drives: Vec<(u64, PathBuf)>,
    removed_drives: BTreeSet<u16>,
    /// Whether drives were added or removed online, so that no argument describes the pool.
    is_edited: bool,
    /// Whether the pool was decommissioned and removed from the configuration.
    removed: bool,
}

impl PoolEntry {
    /// Returns the number, node and path of the drives that have not been removed.
    fn present(&self) -> impl Iterator<Item = (u16, u64, &Path)> {
        let drives = (0..)
            .zip(&self.drives)
            .filter(|(drive, _)| !self.removed_drives.contains(drive));
        drives.map(|(drive, (node, path))| (drive, *node, &**path))
    }

    fn nodes(&self) -> Vec<u64> {
        distinct(self.present().map(|(_, node, _)| node))
    }

    /// Returns all drives by number, with [`NO_NODE`] for removed ones.
    fn endpoints(&self) -> Vec<Endpoint> {
        let endpoint = |(drive, (node, path)): (u16, &(u64, PathBuf))| Endpoint {
            node: if self.removed_drives.contains(&drive) {
                NO_NODE
            } else {
                NodeId::new(*node)
            },
            path: path.clone(),
        };
        (0..).zip(&self.drives).map(endpoint).collect()
    }
}

/// How closely a configured pool resembles a recorded one.
struct Similarity {
    same_drives: bool,
    /// The number of nodes whose address is unchanged.
    same_nodes: usize,
    nodes: usize,
    removed: bool,
    /// Whether any endpoint is, or was, a drive of the recorded pool.
    shares_drives: bool,
    /// Whether another argument has been matched to the recorded pool.
    is_taken: bool,
}

/// Rules for recognizing a pool, strongest first: unchanged, some of its drives, or new directories
/// on the same nodes.
const MATCH_RULES: [fn(&Similarity) -> bool; 3] = [
    |candidate| candidate.same_drives,
    |candidate| candidate.shares_drives && !candidate.removed,
    |candidate| {
        candidate.same_nodes == candidate.nodes && !candidate.removed && !candidate.is_taken
    },
];

impl Registry {
    /// Reads the newest registry of the most common deployment on a node's drives, or returns an
    /// empty one. Blocks, and skips drives that time out.
    ///
    /// # Errors
    ///
    /// Fails if no registry is found and at least half of the drives time out. They might respond
    /// later, and the node would then start under a wrong number.
    pub(crate) fn load(config: &Config, node_id: NodeId) -> Result<Self, DiscoveryError> {
        let drives = config
            .pools
            .iter()
            .flat_map(|pool| pool.sets.iter().flatten());
        let local = drives.filter(|drive| drive.node == node_id);
        let reads = local.map(|drive| {
            let path = drive.path.clone();
            move || decode_registry_file(&BootstrapFile::Registry.read(&path).ok()??)
        });
        let results = run_parallel(reads.collect(), INSPECT_TIMEOUT);
        let drives = results.len();
        let hung = results.iter().filter(|result| result.is_none()).count();
        let registries: Vec<Self> = results.into_iter().flatten().flatten().collect();
        if registries.is_empty() && 2 * hung >= drives {
            let reason = format!("{hung} timed out reading the cluster registry");
            return Err(DiscoveryError::NoDrive { drives, reason });
        }
        let copies = |registry: &Self| {
            let same = |other: &&Self| other.deployment == registry.deployment;
            registries.iter().filter(same).count()
        };
        let newest = registries.iter();
        let newest = newest.max_by_key(|registry| (copies(registry), registry.version()));
        Ok(newest.cloned().unwrap_or_default())
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }

    pub(crate) fn to_json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// Orders registries from old to new. The edits come first, because a restored cluster state
    /// can reach the same revision without them.
    pub(crate) fn version(&self) -> (u64, u64) {
        (self.edits, self.revision)
    }

    /// Returns whether drives of a pool were added or removed online.
    pub(crate) fn is_edited(&self, pool: u16) -> bool {
        self.pools.get(&pool).is_some_and(|entry| entry.is_edited)
    }

    /// Returns the drives of a pool by number, with [`NO_NODE`] for removed ones.
    pub(crate) fn endpoints(&self, pool: u16) -> Vec<Endpoint> {
        self.pools
            .get(&pool)
            .map(PoolEntry::endpoints)
            .unwrap_or_default()
    }

    pub(crate) fn path_of(&self, pool: u16, drive: u16) -> Option<&Path> {
        Some(&self.pools.get(&pool)?.drives.get(usize::from(drive))?.1)
    }

    pub(crate) fn address(&self, node: NodeId, scheme: Scheme) -> Option<NodeAddress> {
        NodeAddress::parse(scheme, self.nodes.get(&node.as_u64())?)
    }

    /// Returns the node at an address, unless it was removed online.
    fn node_at(&self, address: &str) -> Option<u64> {
        let nodes = self.nodes.iter().filter(|(_, known)| *known == address);
        nodes
            .map(|(node, _)| *node)
            .find(|node| !self.removed_nodes.contains(node))
    }

    /// Returns the address and path of all drives that a pool has ever had.
    fn names<'a>(&'a self, entry: &'a PoolEntry) -> impl Iterator<Item = (String, &'a Path)> {
        let address = |node| self.nodes.get(node).cloned().unwrap_or_default();
        entry
            .drives
            .iter()
            .map(move |(node, path)| (address(node), &**path))
    }

    /// Returns whether all drives of `config` have been registered.
    pub(crate) fn knows_all(&self, config: &Config) -> bool {
        let known = BTreeSet::from_iter(self.pools.values().flat_map(|entry| self.names(entry)));
        config
            .pools
            .iter()
            .flat_map(|pool| names_of(pool, config))
            .all(|name| known.contains(&name))
    }

    /// Returns `config` with permanent node and pool numbers. New ones get the next free numbers.
    /// Arguments that do not describe a registered pool are replaced by its registered drives.
    ///
    /// # Errors
    ///
    /// Fails if the configured parity is too high for a registered pool.
    pub(crate) fn resolve(&self, config: &Config) -> Result<Config, server_config::Error> {
        let mut arguments: BTreeMap<u16, Vec<&Pool>> = BTreeMap::new();
        let mut next = self.pools.keys().last().map_or(0, |last| last + 1)..;
        for (pool, known) in config.pools.iter().zip(self.match_pools(config)) {
            let number = known.or_else(|| next.next()).unwrap_or(u16::MAX);
            arguments.entry(number).or_default().push(pool);
        }
        let numbers = self.number_nodes(&arguments, config);
        let mut pools = Vec::new();
        for (&number, arguments) in &arguments {
            let mut renumbered = Vec::from_iter(arguments.iter().map(|pool| Pool {
                number,
                ..Pool::clone(pool)
            }));
            for drive in renumbered
                .iter_mut()
                .flat_map(|pool| &mut pool.sets)
                .flatten()
            {
                drive.node = numbers
                    .get(&drive.node)
                    .map_or(NO_NODE, |node| NodeId::new(*node));
            }
            let Some(entry) = self.overriding_entry(number, arguments, config) else {
                pools.extend(renumbered);
                continue;
            };
            let drives = apply_changed_paths(entry, &renumbered);
            pools.push(Pool {
                number,
                args: Vec::from_iter(arguments.iter().map(|pool| &*pool.args)).join(" "),
                sets: drives
                    .chunks(entry.width.max(1))
                    .map(<[_]>::to_vec)
                    .collect(),
                classes: config.classes_for(entry.width, entry.node_drives_max)?,
                node_drives_max: entry.node_drives_max,
                problem: None,
            });
        }
        let address = |node: NodeId| {
            let mut configured = config.nodes.iter();
            let configured = configured.find(|(id, _)| numbers.get(id) == Some(&node.as_u64()));
            let registered = || self.address(node, config.nodes.values().next()?.scheme);
            Some((
                node,
                configured
                    .map(|(_, address)| address.clone())
                    .or_else(registered)?,
            ))
        };
        let nodes = pools
            .iter()
            .flat_map(nodes_of)
            .filter_map(address)
            .collect();
        Ok(Config {
            pools,
            nodes,
            ..config.clone()
        })
    }

    /// Returns the entry of a pool, unless its argument is to be taken literally.
    fn overriding_entry(
        &self,
        pool: u16,
        arguments: &[&Pool],
        config: &Config,
    ) -> Option<&PoolEntry> {
        let entry = self.pools.get(&pool)?;
        let is_literal = |pool: &Pool| {
            drives_of(pool).count() == entry.drives.len()
                && nodes_of(pool).len() == entry.nodes().len()
                || !self.compare(entry, pool, config).shares_drives
        };
        (entry.is_edited || !matches!(arguments, [only] if is_literal(only))).then_some(entry)
    }

    /// Returns the permanent number of each configured node, except for unregistered nodes in the
    /// arguments of a registered pool.
    fn number_nodes(
        &self,
        arguments: &BTreeMap<u16, Vec<&Pool>>,
        config: &Config,
    ) -> BTreeMap<NodeId, u64> {
        if config.nodes.len() < 2 {
            return [(NodeId::new(1), 1)].into();
        }
        let registered_as = |node: &NodeId| self.node_at(&address_of(*node, config));
        let was_removed = |node: &NodeId| {
            registered_as(node).is_none()
                && self
                    .nodes
                    .values()
                    .any(|known| *known == address_of(*node, config))
        };
        let mut numbers = BTreeMap::new();
        let mut literal = BTreeSet::new();
        for (pool, arguments) in arguments {
            let registered = self
                .pools
                .get(pool)
                .map(PoolEntry::nodes)
                .unwrap_or_default();
            let mut nodes = distinct(arguments.iter().flat_map(|pool| nodes_of(pool)));
            if self.overriding_entry(*pool, arguments, config).is_none() {
                literal.extend(nodes.clone());
            } else {
                nodes.retain(|node| !was_removed(node));
                if !is_renaming(nodes.iter().map(registered_as), &registered) {
                    continue;
                }
            }
            for (node, number) in nodes.into_iter().zip(registered) {
                numbers.entry(node).or_insert(number);
            }
        }
        let mut next = self.nodes.keys().last().map_or(1, |last| last + 1)..;
        for node in config.nodes.keys() {
            if numbers.contains_key(node) {
                continue;
            }
            let known =
                registered_as(node).filter(|known| !numbers.values().any(|taken| taken == known));
            let number = known.or_else(|| literal.get(node).and_then(|_| next.next()));
            numbers.extend(number.map(|number| (*node, number)));
        }
        numbers
    }

    /// Returns the pools of a renumbered `config` that are not active yet. Returns none if no
    /// registry was ever committed.
    pub(crate) fn pending_pools(&self, config: &Config) -> BTreeSet<u16> {
        let pools = config.pools.iter().map(|pool| pool.number);
        let is_new = |pool: &u16| self.pools.get(pool).is_none_or(|entry| entry.removed);
        pools
            .filter(|pool| self.revision > 0 && is_new(pool))
            .collect()
    }

    /// Returns the recorded number of each configured pool, or `None` for a new pool.
    fn match_pools(&self, config: &Config) -> Vec<Option<u16>> {
        let mut found: Vec<Option<u16>> = vec![None; config.pools.len()];
        for rule in MATCH_RULES {
            for (index, pool) in config.pools.iter().enumerate() {
                let candidate = self.pools.iter().find(|(number, entry)| {
                    rule(&Similarity {
                        is_taken: found.contains(&Some(**number)),
                        ..self.compare(entry, pool, config)
                    })
                });
                let candidate = candidate.map(|(number, _)| *number);
                if let Some(found) = found.get_mut(index).filter(|found| found.is_none()) {
                    *found = candidate;
                }
            }
        }
        let active = self.pools.iter().filter(|(_, entry)| !entry.removed);
        let is_found = |(number, _): (&u16, &PoolEntry)| found.contains(&Some(*number));
        if active.clone().any(is_found) {
            return found;
        }
        // All nodes have new addresses, possibly those of removed nodes.
        let active = Vec::from_iter(active.map(|(number, _)| Some(*number)));
        match active[..] {
            [Some(only)] if self.is_edited(only) => vec![Some(only); found.len()],
            _ if active.len() == found.len() => active,
            _ => found,
        }
    }

    fn compare(&self, entry: &PoolEntry, pool: &Pool, config: &Config) -> Similarity {
        let (configured, registered) = (nodes_of(pool), entry.nodes());
        let pairs = configured.iter().zip(&registered);
        let is_same = |(node, known): &(&NodeId, &u64)| {
            config.nodes.get(node).map(ToString::to_string).as_ref() == self.nodes.get(known)
        };
        let same_size = configured.len() == registered.len();
        let known = BTreeSet::from_iter(self.names(entry));
        Similarity {
            same_drives: names_of(pool, config).eq(self.names(entry)),
            shares_drives: names_of(pool, config).any(|name| known.contains(&name)),
            is_taken: false,
            same_nodes: if same_size {
                pairs.filter(is_same).count()
            } else {
                0
            },
            nodes: configured.len(),
            removed: entry.removed,
        }
    }

    /// Returns the registry for `config`, with unlisted pools marked as removed. Pending pools are
    /// not recorded, because their configuration may still change.
    pub(crate) fn with_config(&self, config: &Config, is_active: impl Fn(u16) -> bool) -> Self {
        let mut next = self.clone();
        next.pools
            .values_mut()
            .for_each(|entry| entry.removed = true);
        for pool in config.pools.iter().filter(|pool| is_active(pool.number)) {
            let nodes = nodes_of(pool);
            for node in &nodes {
                let address = config.nodes.get(node).map(ToString::to_string);
                next.nodes
                    .insert(node.as_u64(), address.unwrap_or_default());
            }
            let configured = drives_of(pool).map(|drive| (drive.node.as_u64(), drive.path.clone()));
            if let Some(entry) = next
                .pools
                .get_mut(&pool.number)
                .filter(|entry| entry.is_edited)
            {
                // The configuration lacks the edits since startup, but may have new paths.
                for (drive, (_, path)) in entry.drives.iter_mut().zip(configured) {
                    drive.1 = path;
                }
                entry.removed = false;
                continue;
            }
            let entry = PoolEntry {
                width: pool.classes.standard.drives(),
                node_drives_max: pool.node_drives_max,
                drives: configured.collect(),
                removed_drives: BTreeSet::new(),
                is_edited: false,
                removed: false,
            };
            next.pools.insert(pool.number, entry);
        }
        for entry in next.pools.values_mut().filter(|entry| entry.removed) {
            entry.is_edited = false;
            entry.removed_drives.clear();
        }
        next
    }

    /// Returns the nodes that are not among the `current` ones.
    pub(crate) fn former_nodes(&self, current: &BTreeSet<NodeId>) -> BTreeSet<u64> {
        let known = self.nodes.keys().copied();
        known
            .filter(|node| !current.contains(&NodeId::new(*node)))
            .collect()
    }
}

/// Returns the nodes of a pool, in order of first appearance among its drives.
fn nodes_of(pool: &Pool) -> Vec<NodeId> {
    distinct(
        drives_of(pool)
            .map(|drive| drive.node)
            .filter(|node| *node != NO_NODE),
    )
}

fn distinct<T: Ord + Copy>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut seen = BTreeSet::new();
    items.filter(|item| seen.insert(*item)).collect()
}

fn drives_of(pool: &Pool) -> impl Iterator<Item = &Endpoint> {
    pool.sets.iter().flatten()
}

/// Returns a node's address, which is empty if the drives are local directories.
fn address_of(node: NodeId, config: &Config) -> String {
    config
        .nodes
        .get(&node)
        .map(ToString::to_string)
        .unwrap_or_default()
}

/// Returns the address and path of each drive.
pub(crate) fn names_of<'a>(
    pool: &'a Pool,
    config: &'a Config,
) -> impl Iterator<Item = (String, &'a Path)> {
    drives_of(pool).map(|drive| (address_of(drive.node, config), &*drive.path))
}

/// Returns whether a list is the `registered` one, with unknown names (`None`) in some places.
fn is_renaming<T: PartialEq>(
    configured: impl ExactSizeIterator<Item = Option<T>>,
    registered: &[T],
) -> bool {
    configured.len() == registered.len()
        && configured
            .zip(registered)
            .all(|(found, known)| found.is_none_or(|found| found == *known))
}

/// Returns the drives of `entry`, with the configured paths on nodes whose drives are all listed.
fn apply_changed_paths(entry: &PoolEntry, arguments: &[Pool]) -> Vec<Endpoint> {
    let mut drives = entry.endpoints();
    for node in entry.nodes() {
        let registered = Vec::from_iter(
            entry
                .present()
                .filter(|drive| drive.1 == node)
                .map(|drive| drive.2),
        );
        let was_removed = |path: &Path| {
            !registered.contains(&path) && entry.drives.contains(&(node, path.to_owned()))
        };
        let configured = arguments
            .iter()
            .flat_map(drives_of)
            .filter(|drive| drive.node.as_u64() == node);
        let paths = Vec::from_iter(
            configured
                .map(|drive| &*drive.path)
                .filter(|path| !was_removed(path)),
        );
        // A new path beside registered ones may be a drive that has yet to be added.
        if paths.len() == registered.len() && !paths.iter().any(|path| registered.contains(path)) {
            let own = drives
                .iter_mut()
                .filter(|drive| drive.node.as_u64() == node);
            own.zip(paths)
                .for_each(|(drive, path)| path.clone_into(&mut drive.path));
        }
    }
    drives
}

/// Returns the first eight bytes of the hash in hexadecimal.
pub(crate) fn short_hex(hasher: Sha256) -> String {
    hex::encode(&hasher.finalize()[..8])
}

/// Writes a JSON registry to one directory, and returns whether that succeeded. Blocks.
pub(crate) fn write_registry(path: &Path, text: &str) -> bool {
    let written = BootstrapFile::Registry.write(path, &encode_registry_file(text));
    if let Err(error) = &written {
        tracing::warn!(path = %path.display(), %error, "failed to write the cluster registry");
    }
    written.is_ok()
}

/// Adds a checksum member to a JSON registry, for storage on a drive.
fn encode_registry_file(text: &str) -> Vec<u8> {
    let members = text.strip_prefix('{').unwrap_or(text);
    let check = short_hex(Sha256::new_with_prefix(members));
    format!("{FILE_PREFIX}{check}\",{members}").into_bytes()
}

/// Parses a registry file, or returns `None` if it is damaged.
fn decode_registry_file(file: &[u8]) -> Option<Registry> {
    let file = str::from_utf8(file).ok()?;
    let (_, members) = file.strip_prefix(FILE_PREFIX)?.split_once("\",")?;
    if encode_registry_file(members) != file.as_bytes() {
        return None;
    }
    Registry::parse(file)
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use server_config::load;

    use super::*;

    pub(super) fn config(drives: &str) -> Config {
        let command = ["sarsen", "server", "--address", ":1"].into_iter();
        let command = command.chain(drives.split_whitespace()).map(OsString::from);
        load(command, &BTreeMap::<String, String>::new()).unwrap()
    }

    /// The pools as `number:nodes`, and the nodes as `number=host`.
    pub(super) fn describe(config: &Config) -> String {
        let pool = |pool: &Pool| {
            let nodes: Vec<String> = nodes_of(pool).iter().map(ToString::to_string).collect();
            format!("{}:{}", pool.number, nodes.join(","))
        };
        let node = |(node, address): (&NodeId, &NodeAddress)| format!("{node}={}", address.host);
        let pools = config.pools.iter().map(pool);
        let all: Vec<String> = pools.chain(config.nodes.iter().map(node)).collect();
        all.join(" ")
    }

    #[test]
    fn numbers_are_stable_when_pools_are_added_and_removed() {
        // (drive arguments, expected numbers, whether the registry is committed)
        let table = [
            ("http://{a...b}/d", "0:1,2 1=a 2=b", true),
            (
                "http://{a...b}/d http://{c...d}/d",
                "0:1,2 1:3,4 1=a 2=b 3=c 4=d",
                false,
            ),
            (
                "http://{a...b}/d http://{e...f}/d",
                "0:1,2 1:3,4 1=a 2=b 3=e 4=f",
                true,
            ),
            (
                "http://{e...f}/d http://{a...b}/d",
                "0:1,2 1:3,4 1=a 2=b 3=e 4=f",
                true,
            ),
            ("http://{e...f}/d", "1:3,4 3=e 4=f", true),
            (
                "http://{e...f}/d http://{b...c}/d",
                "1:3,4 2:2,5 2=b 3=e 4=f 5=c",
                true,
            ),
            (
                "http://{e...f}/d http://{a...b}/d",
                "0:1,2 1:3,4 1=a 2=b 3=e 4=f",
                true,
            ),
        ];
        let mut registry = Registry::default();
        for (drives, expected, agreed) in table {
            let numbered = registry.resolve(&config(drives)).unwrap();
            assert_eq!(describe(&numbered), expected, "{drives}");
            if agreed {
                registry = registry.with_config(&numbered, |_| true);
            }
        }
    }

    /// One drive from another deployment must not renumber a node.
    #[test]
    fn loads_newest_registry_of_most_common_deployment() {
        let dir = tempfile::tempdir().unwrap();
        let files = [("own", 1), ("own", 2), ("foreign", 9)];
        for (drive, (deployment, revision)) in (1..).zip(files) {
            let file = Registry {
                deployment: deployment.to_owned(),
                revision,
                ..Registry::default()
            };
            let path = dir.path().join(format!("{drive}"));
            BootstrapFile::Registry
                .write(&path, &encode_registry_file(&file.to_json()))
                .unwrap();
        }
        let config = config(&format!("{}/{{1...4}}", dir.path().display()));
        let loaded = Registry::load(&config, NodeId::new(1)).unwrap();
        assert_eq!((loaded.deployment.as_str(), loaded.revision), ("own", 2));
    }

    #[test]
    fn bit_flip_never_yields_a_different_registry() {
        let registry = Registry::default();
        let registry = registry.with_config(
            &registry.resolve(&config("http://{a...d}/d")).unwrap(),
            |_| true,
        );
        let file = encode_registry_file(&registry.to_json());
        assert_eq!(decode_registry_file(&file).as_ref(), Some(&registry));
        assert_eq!(decode_registry_file(registry.to_json().as_bytes()), None);
        for bit in 0..8 * file.len() {
            let mut flipped = file.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(decode_registry_file(&flipped).is_none_or(|read| read == registry));
        }
    }

    #[test]
    fn nodes_can_reuse_addresses_of_removed_nodes() {
        let old = "http://{a...b}/d";
        let new = "http://{c...d}/d";
        let mut registry = Registry::default();
        for drives in [old, &format!("{old} {new}"), new] {
            registry = registry.with_config(&registry.resolve(&config(drives)).unwrap(), |_| true);
        }
        assert_eq!(
            describe(&registry.resolve(&config(old)).unwrap()),
            "1:3,4 3=a 4=b"
        );
    }

    #[test]
    fn recognizes_pool_after_address_or_path_change() {
        let registry = Registry::default();
        let registry = registry.with_config(
            &registry.resolve(&config("http://{a...d}/d")).unwrap(),
            |_| true,
        );
        let table = [
            (
                "http://a/d http://x/d http://c/d http://y/d",
                "0:1,2,3,4 1=a 2=x 3=c 4=y",
            ),
            (
                "http://w/d http://x/d http://y/d http://z/d",
                "0:1,2,3,4 1=w 2=x 3=y 4=z",
            ),
            ("http://{a...d}/other", "0:1,2,3,4 1=a 2=b 3=c 4=d"),
            ("http://w/o http://x/o", "0:1,2 1=w 2=x"),
        ];
        for (drives, expected) in table {
            assert_eq!(
                describe(&registry.resolve(&config(drives)).unwrap()),
                expected,
                "{drives}"
            );
        }
    }
}
