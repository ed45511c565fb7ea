//! Assigns permanent numbers to nodes and pools.
//!
//! Certificates, Raft members and drives refer to these numbers, so they are assigned in order of
//! first appearance and never reused, even after a removal. The layout is part of the cluster
//! state. Each node also stores it on its drives, because it needs its own number to open the
//! cluster state.

use std::collections::{BTreeMap, BTreeSet};

use drive::BootstrapFile;
use serde::{Deserialize, Serialize};
use server_config::{Config, NodeAddress, Pool};
use sha2::{Digest, Sha256};
use types::NodeId;

use crate::drives::discovery::{DiscoveryError, INSPECT_TIMEOUT, run_parallel};

/// The start of a layout file. The checksum follows, and then the other JSON members.
const FILE_PREFIX: &str = "{\"check\":\"";

/// The assigned node and pool numbers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Layout {
    /// The deployment ID.
    pub(crate) deployment: String,
    /// Incremented on each change. The highest revision wins.
    pub(crate) revision: u64,
    /// The last known address of each node.
    nodes: BTreeMap<u64, String>,
    pools: BTreeMap<u16, PoolEntry>,
}

/// The last known configuration of a pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct PoolEntry {
    /// The pool's nodes, in order of first appearance among its drives.
    nodes: Vec<u64>,
    /// A fingerprint of which node has which directory in each set.
    drives: String,
    /// Whether the pool was decommissioned and removed from the configuration.
    removed: bool,
}

/// How closely a configured pool resembles a recorded one.
struct Similarity {
    same_drives: bool,
    /// The number of nodes whose address is unchanged.
    same_nodes: usize,
    nodes: usize,
    removed: bool,
}

/// Rules for recognizing a pool, strongest first: unchanged, some nodes at new addresses, or new
/// directories on the same nodes.
const MATCH_RULES: [fn(&Similarity) -> bool; 3] = [
    |candidate| candidate.same_drives && candidate.same_nodes == candidate.nodes,
    |candidate| candidate.same_drives && candidate.same_nodes > 0 && !candidate.removed,
    |candidate| candidate.same_nodes == candidate.nodes && !candidate.removed,
];

impl Layout {
    /// Reads the newest layout of the most common deployment on a node's drives, or returns an
    /// empty one. Blocks, and skips drives that time out.
    ///
    /// # Errors
    ///
    /// Fails if no layout is found and at least half of the drives time out. They might respond
    /// later, and the node would then start under a wrong number.
    pub(crate) fn load(config: &Config, node_id: NodeId) -> Result<Self, DiscoveryError> {
        let drives = config
            .pools
            .iter()
            .flat_map(|pool| pool.sets.iter().flatten());
        let local = drives.filter(|drive| drive.node == node_id);
        let reads = local.map(|drive| {
            let path = drive.path.clone();
            move || decode_layout_file(&BootstrapFile::Layout.read(&path).ok()??)
        });
        let results = run_parallel(reads.collect(), INSPECT_TIMEOUT);
        let drives = results.len();
        let hung = results.iter().filter(|result| result.is_none()).count();
        let layouts: Vec<Self> = results.into_iter().flatten().flatten().collect();
        if layouts.is_empty() && 2 * hung >= drives {
            let reason = format!("{hung} timed out reading the cluster layout");
            return Err(DiscoveryError::NoDrive { drives, reason });
        }
        let copies = |layout: &Self| {
            let same = |other: &&Self| other.deployment == layout.deployment;
            layouts.iter().filter(same).count()
        };
        let newest = layouts.iter();
        let newest = newest.max_by_key(|layout| (copies(layout), layout.revision));
        Ok(newest.cloned().unwrap_or_default())
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }

    pub(crate) fn to_json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// Returns `config` with permanent node and pool numbers. New ones get the next free numbers.
    pub(crate) fn renumber(&self, config: &Config) -> Config {
        let known = self.match_pools(config);
        let mut numbers: BTreeMap<NodeId, u64> = BTreeMap::new();
        let mut pools = config.pools.clone();
        let mut next = self.pools.keys().last().map_or(0, |last| last + 1)..;
        for (pool, known) in pools.iter_mut().zip(known) {
            let entry = known.and_then(|known| self.pools.get(&known));
            let nodes = entry.into_iter().flat_map(|entry| &entry.nodes);
            for (node, number) in nodes_of(pool).into_iter().zip(nodes) {
                numbers.entry(node).or_insert(*number);
            }
            pool.number = known.or_else(|| next.next()).unwrap_or(u16::MAX);
        }
        let mut next = self.nodes.keys().last().map_or(1, |last| last + 1)..;
        for (node, address) in &config.nodes {
            if numbers.contains_key(node) {
                continue;
            }
            let mut known = self.nodes.iter();
            let known = known.find(|(_, known)| **known == address.to_string());
            let assigned: BTreeSet<u64> = numbers.values().copied().collect();
            let known = known.map(|(number, _)| *number);
            let known = known.filter(|known| !assigned.contains(known));
            if let Some(number) = known.or_else(|| next.next()) {
                numbers.insert(*node, number);
            }
        }
        let number = |node: &NodeId| {
            numbers
                .get(node)
                .map_or(*node, |number| NodeId::new(*number))
        };
        for drive in pools
            .iter_mut()
            .flat_map(|pool| pool.sets.iter_mut().flatten())
        {
            drive.node = number(&drive.node);
        }
        pools.sort_by_key(|pool| pool.number);
        let nodes = config.nodes.iter();
        let nodes = nodes.map(|(node, address)| (number(node), address.clone()));
        Config {
            pools,
            nodes: nodes.collect(),
            ..config.clone()
        }
    }

    /// Returns the pools of a renumbered `config` that are not active yet. Returns none if no
    /// layout was ever committed.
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
                let taken = |number: &u16| found.contains(&Some(*number));
                let mut free = self.pools.iter().filter(|(number, _)| !taken(number));
                let candidate =
                    free.find(|(_, entry)| rule(&self.compare(entry, pool, &config.nodes)));
                let candidate = candidate.map(|(number, _)| *number);
                if let Some(found) = found.get_mut(index).filter(|found| found.is_none()) {
                    *found = candidate;
                }
            }
        }
        let active = self.pools.iter().filter(|(_, entry)| !entry.removed);
        let is_found = |(number, _): (&u16, &PoolEntry)| found.contains(&Some(*number));
        if !active.clone().any(is_found) && active.clone().count() == found.len() {
            // All nodes have new addresses, possibly those of removed nodes.
            found = active.map(|(number, _)| Some(*number)).collect();
        }
        found
    }

    fn compare(
        &self,
        entry: &PoolEntry,
        pool: &Pool,
        nodes: &BTreeMap<NodeId, NodeAddress>,
    ) -> Similarity {
        let configured = nodes_of(pool);
        let pairs = configured.iter().zip(&entry.nodes);
        let is_same = |(node, known): &(&NodeId, &u64)| {
            let current = nodes.get(node);
            let previous = self.nodes.get(known);
            current.map(ToString::to_string).as_ref() == previous
        };
        let same_size = configured.len() == entry.nodes.len();
        Similarity {
            same_drives: same_size && fingerprint(pool) == entry.drives,
            same_nodes: if same_size {
                pairs.filter(is_same).count()
            } else {
                0
            },
            nodes: configured.len(),
            removed: entry.removed,
        }
    }

    /// Returns the layout for `config`, with unlisted pools marked as removed. Pending pools are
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
            let entry = PoolEntry {
                nodes: nodes.iter().map(|node| node.as_u64()).collect(),
                drives: fingerprint(pool),
                removed: false,
            };
            next.pools.insert(pool.number, entry);
        }
        next
    }

    /// Returns the nodes that are no longer configured.
    pub(crate) fn removed_nodes(&self, config: &Config) -> BTreeSet<u64> {
        let known = self.nodes.keys().copied();
        known
            .filter(|node| !config.nodes.contains_key(&NodeId::new(*node)))
            .collect()
    }
}

/// Returns the nodes of a pool, in order of first appearance among its drives.
fn nodes_of(pool: &Pool) -> Vec<NodeId> {
    let mut seen = BTreeSet::new();
    let drives = pool.sets.iter().flatten();
    let nodes = drives.map(|drive| drive.node);
    nodes.filter(|node| seen.insert(*node)).collect()
}

/// Hashes a pool's drive paths, independently of node addresses.
fn fingerprint(pool: &Pool) -> String {
    let nodes: BTreeMap<NodeId, usize> = nodes_of(pool).into_iter().zip(0..).collect();
    let mut hasher = Sha256::new();
    for set in &pool.sets {
        for drive in set {
            let node = nodes.get(&drive.node).copied().unwrap_or_default();
            hasher.update(format!("{node} {}\n", drive.path.display()));
        }
        hasher.update("\n");
    }
    short_hex(hasher)
}

/// Returns the first eight bytes of the hash in hexadecimal.
pub(crate) fn short_hex(hasher: Sha256) -> String {
    hex::encode(&hasher.finalize()[..8])
}

/// Adds a checksum member to a JSON layout, for storage on a drive.
pub(crate) fn encode_layout_file(text: &str) -> Vec<u8> {
    let members = text.strip_prefix('{').unwrap_or(text);
    let check = short_hex(Sha256::new_with_prefix(members));
    format!("{FILE_PREFIX}{check}\",{members}").into_bytes()
}

/// Parses a layout file, or returns `None` if it is damaged.
fn decode_layout_file(file: &[u8]) -> Option<Layout> {
    let file = str::from_utf8(file).ok()?;
    let (_, members) = file.strip_prefix(FILE_PREFIX)?.split_once("\",")?;
    if encode_layout_file(members) != file.as_bytes() {
        return None;
    }
    Layout::parse(file)
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use server_config::load;

    use super::*;

    fn config(drives: &str) -> Config {
        let command = ["sarsen", "server", "--address", ":1"].into_iter();
        let command = command.chain(drives.split_whitespace()).map(OsString::from);
        load(command, &BTreeMap::<String, String>::new()).unwrap()
    }

    /// The pools as `number:nodes`, and the nodes as `number=host`.
    fn describe(config: &Config) -> String {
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
        // (drive arguments, expected numbers, whether the layout is committed)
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
        let mut layout = Layout::default();
        for (drives, expected, agreed) in table {
            let numbered = layout.renumber(&config(drives));
            assert_eq!(describe(&numbered), expected, "{drives}");
            if agreed {
                layout = layout.with_config(&numbered, |_| true);
            }
        }
    }

    /// One drive from another deployment must not renumber a node.
    #[test]
    fn loads_newest_layout_of_most_common_deployment() {
        let dir = tempfile::tempdir().unwrap();
        let files = [("own", 1), ("own", 2), ("foreign", 9)];
        for (drive, (deployment, revision)) in (1..).zip(files) {
            let file = Layout {
                deployment: deployment.to_owned(),
                revision,
                ..Layout::default()
            };
            let path = dir.path().join(format!("{drive}"));
            BootstrapFile::Layout
                .write(&path, &encode_layout_file(&file.to_json()))
                .unwrap();
        }
        let config = config(&format!("{}/{{1...4}}", dir.path().display()));
        let loaded = Layout::load(&config, NodeId::new(1)).unwrap();
        assert_eq!((loaded.deployment.as_str(), loaded.revision), ("own", 2));
    }

    #[test]
    fn bit_flip_never_yields_a_different_layout() {
        let layout = Layout::default();
        let layout = layout.with_config(&layout.renumber(&config("http://{a...d}/d")), |_| true);
        let file = encode_layout_file(&layout.to_json());
        assert_eq!(decode_layout_file(&file).as_ref(), Some(&layout));
        assert_eq!(decode_layout_file(layout.to_json().as_bytes()), None);
        for bit in 0..8 * file.len() {
            let mut flipped = file.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(decode_layout_file(&flipped).is_none_or(|read| read == layout));
        }
    }

    #[test]
    fn nodes_can_reuse_addresses_of_removed_nodes() {
        let old = "http://{a...b}/d";
        let new = "http://{c...d}/d";
        let mut layout = Layout::default();
        for drives in [old, &format!("{old} {new}"), new] {
            layout = layout.with_config(&layout.renumber(&config(drives)), |_| true);
        }
        assert_eq!(describe(&layout.renumber(&config(old))), "1:3,4 3=a 4=b");
    }

    #[test]
    fn recognizes_pool_after_address_or_path_change() {
        let layout = Layout::default();
        let layout = layout.with_config(&layout.renumber(&config("http://{a...d}/d")), |_| true);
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
                describe(&layout.renumber(&config(drives))),
                expected,
                "{drives}"
            );
        }
    }
}
