//! The numbers of nodes and pools.
//!
//! Certificates, the members of the ledger and drives go by them, so they are given once: in the order in which nodes and
//! pools are first named, and never to others. What is named no more keeps its numbers. The ledger has them, and each
//! node notes them on its drives, since it must know its own before it can open its ledger.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use drive::Note;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use types::NodeId;

use crate::config::{Config, NodeAddress, Pool};

/// How a note begins. Its check follows, and then the other members of the text.
const NOTE_HEAD: &str = "{\"check\":\"";

/// The numbers that were given.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Layout {
    /// Of which deployment.
    pub(crate) deployment: String,
    /// How often it was changed: the newest note counts.
    pub(crate) changes: u64,
    /// Where each node is, or was.
    nodes: BTreeMap<u64, String>,
    pools: BTreeMap<u16, Lot>,
}

/// A pool as it was named.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Lot {
    /// Its nodes, in the order in which its drives name them.
    nodes: Vec<u64>,
    /// A mark of its drives: which of these nodes has which directory, set by set.
    drives: String,
    /// Whether it was emptied, and is named no more.
    left: bool,
}

/// A pool as it is named now, beside one that was.
struct Likeness {
    same_drives: bool,
    /// Nodes that have the address that they had.
    same_nodes: usize,
    nodes: usize,
    left: bool,
}

/// By what a pool is recognized, the surest first: as it was, with some nodes at other addresses, or with other
/// directories on the same nodes.
const SIGNS: [fn(&Likeness) -> bool; 3] = [
    |like| like.same_drives && like.same_nodes == like.nodes,
    |like| like.same_drives && like.same_nodes > 0 && !like.left,
    |like| like.same_nodes == like.nodes && !like.left,
];

impl Layout {
    /// What the drives of node `me` say, if anything. A drive of another deployment may be among them. Blocks as long as a
    /// disk does.
    pub(crate) fn noted(config: &Config, me: NodeId) -> Self {
        let drives = config
            .pools
            .iter()
            .flat_map(|pool| pool.sets.iter().flatten());
        let own = drives.filter(|drive| drive.node == me);
        let notes = own.filter_map(|drive| Note::Layout.read(&drive.path).ok()?);
        let read: Vec<Self> = notes.filter_map(|note| from_note(&note)).collect();
        let alike = |layout: &Self| {
            let same = |other: &&Self| other.deployment == layout.deployment;
            read.iter().filter(same).count()
        };
        let newest = read.iter();
        let newest = newest.max_by_key(|layout| (alike(layout), layout.changes));
        newest.cloned().unwrap_or_default()
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }

    pub(crate) fn text(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// The same drives, with the numbers that their nodes and pools have. Those that have none yet get the next ones.
    pub(crate) fn number(&self, config: &Config) -> Config {
        let known = self.recognize(config);
        let mut numbers: BTreeMap<NodeId, u64> = BTreeMap::new();
        let mut pools = config.pools.clone();
        let mut next = self.pools.keys().last().map_or(0, |last| last + 1)..;
        for (pool, known) in pools.iter_mut().zip(known) {
            let lot = known.and_then(|known| self.pools.get(&known));
            let nodes = lot.into_iter().flat_map(|lot| &lot.nodes);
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
            let given: BTreeSet<u64> = numbers.values().copied().collect();
            let known = known.map(|(number, _)| *number);
            let known = known.filter(|known| !given.contains(known));
            if let Some(number) = known.or_else(|| next.next()) {
                numbers.insert(*node, number);
            }
        }
        let number = |node: &NodeId| numbers.get(node).map_or(*node, |it| NodeId::new(*it));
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

    /// The pools, by the numbers that this gave them, of which it says that they have not begun. Of none, if nothing was noted.
    pub(crate) fn unbegun(&self, config: &Config) -> BTreeSet<u16> {
        let pools = config.pools.iter().map(|pool| pool.number);
        let is_new = |pool: &u16| self.pools.get(pool).is_none_or(|lot| lot.left);
        pools
            .filter(|pool| self.changes > 0 && is_new(pool))
            .collect()
    }

    /// The number of each pool that is known.
    fn recognize(&self, config: &Config) -> Vec<Option<u16>> {
        let mut found: Vec<Option<u16>> = vec![None; config.pools.len()];
        for is_it in SIGNS {
            for (at, pool) in config.pools.iter().enumerate() {
                let taken = |number: &u16| found.contains(&Some(*number));
                let mut free = self.pools.iter().filter(|(number, _)| !taken(number));
                let like = free.find(|(_, lot)| is_it(&self.compare(lot, pool, &config.nodes)));
                let like = like.map(|(number, _)| *number);
                if let Some(found) = found.get_mut(at).filter(|found| found.is_none()) {
                    *found = like;
                }
            }
        }
        let stays = self.pools.iter().filter(|(_, lot)| !lot.left);
        let is_found = |(number, _): (&u16, &Lot)| found.contains(&Some(*number));
        if !stays.clone().any(is_found) && stays.clone().count() == found.len() {
            // All nodes moved to other addresses, be it to those of nodes that have left.
            found = stays.map(|(number, _)| Some(*number)).collect();
        }
        found
    }

    fn compare(&self, lot: &Lot, pool: &Pool, nodes: &BTreeMap<NodeId, NodeAddress>) -> Likeness {
        let named = nodes_of(pool);
        let pairs = named.iter().zip(&lot.nodes);
        let is_same = |(node, known): &(&NodeId, &u64)| {
            let (now, then) = (nodes.get(node), self.nodes.get(known));
            now.map(ToString::to_string).as_ref() == then
        };
        let alike = named.len() == lot.nodes.len();
        Likeness {
            same_drives: alike && mark(pool) == lot.drives,
            same_nodes: if alike {
                pairs.filter(is_same).count()
            } else {
                0
            },
            nodes: named.len(),
            left: lot.left,
        }
    }

    /// This, with what is named now. Only pools that have begun count: another list may name others yet. What is not
    /// named has left.
    pub(crate) fn with(&self, config: &Config, has_begun: impl Fn(u16) -> bool) -> Self {
        let mut next = self.clone();
        next.pools.values_mut().for_each(|lot| lot.left = true);
        for pool in config.pools.iter().filter(|pool| has_begun(pool.number)) {
            let nodes = nodes_of(pool);
            for node in &nodes {
                let address = config.nodes.get(node).map(ToString::to_string);
                next.nodes
                    .insert(node.as_u64(), address.unwrap_or_default());
            }
            let lot = Lot {
                nodes: nodes.iter().map(|node| node.as_u64()).collect(),
                drives: mark(pool),
                left: false,
            };
            next.pools.insert(pool.number, lot);
        }
        next
    }

    /// The nodes that are not named any more.
    pub(crate) fn left(&self, config: &Config) -> BTreeSet<u64> {
        let known = self.nodes.keys().copied();
        known
            .filter(|node| !config.nodes.contains_key(&NodeId::new(*node)))
            .collect()
    }
}

/// The nodes of a pool, in the order in which its drives name them.
fn nodes_of(pool: &Pool) -> Vec<NodeId> {
    let mut seen = BTreeSet::new();
    let drives = pool.sets.iter().flatten();
    let nodes = drives.map(|drive| drive.node);
    nodes.filter(|node| seen.insert(*node)).collect()
}

/// Tells the drives of a pool from others, wherever its nodes are.
fn mark(pool: &Pool) -> String {
    let nodes: BTreeMap<NodeId, usize> = nodes_of(pool).into_iter().zip(0..).collect();
    let mut hasher = Sha256::new();
    for set in &pool.sets {
        for drive in set {
            let node = nodes.get(&drive.node).copied().unwrap_or_default();
            hasher.update(format!("{node} {}\n", drive.path.display()));
        }
        hasher.update("\n");
    }
    short(hasher)
}

/// The head of a hash.
pub(crate) fn short(hasher: Sha256) -> String {
    let hash = hasher.finalize();
    hash.iter().take(8).fold(String::new(), |mut text, byte| {
        // A string takes whatever is written.
        let _ = write!(text, "{byte:02x}");
        text
    })
}

/// The text of a layout as a drive keeps it: with one more member, by which damage shows.
pub(crate) fn to_note(text: &str) -> Vec<u8> {
    let members = text.strip_prefix('{').unwrap_or(text);
    let check = short(Sha256::new_with_prefix(members));
    format!("{NOTE_HEAD}{check}\",{members}").into_bytes()
}

/// What a note says, unless it is damaged. Older ones have no check.
fn from_note(note: &[u8]) -> Option<Layout> {
    let note = str::from_utf8(note).ok()?;
    if let Some(checked) = note.strip_prefix(NOTE_HEAD) {
        let (_, members) = checked.split_once("\",")?;
        if to_note(members) != note.as_bytes() {
            return None;
        }
    }
    Layout::parse(note)
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::*;
    use crate::config::load;

    fn config(drives: &str) -> Config {
        let command = ["sarsen", "server", "--address", ":1"].into_iter();
        let command = command.chain(drives.split_whitespace()).map(OsString::from);
        load(command, &BTreeMap::<String, String>::new()).unwrap()
    }

    /// The pools as `number:nodes`, and the nodes as `number=host`.
    fn told(config: &Config) -> String {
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
    fn nodes_and_pools_keep_their_numbers_whatever_comes_and_goes() {
        // (drives, their numbers, whether all nodes were told so)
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
            let numbered = layout.number(&config(drives));
            assert_eq!(told(&numbered), expected, "{drives}");
            if agreed {
                layout = layout.with(&numbered, |_| true);
            }
        }
    }

    /// Fails if one foreign drive gives a node other numbers.
    #[test]
    fn the_newest_note_counts_of_the_deployment_that_most_drives_belong_to() {
        let home = tempfile::tempdir().unwrap();
        let notes = [("own", 1), ("own", 2), ("foreign", 9)];
        for (drive, (deployment, changes)) in (1..).zip(notes) {
            let note = Layout {
                deployment: deployment.to_owned(),
                changes,
                ..Layout::default()
            };
            let path = home.path().join(format!("{drive}"));
            Note::Layout.write(&path, &to_note(&note.text())).unwrap();
        }
        let config = config(&format!("{}/{{1...4}}", home.path().display()));
        let noted = Layout::noted(&config, NodeId::new(1));
        assert_eq!((noted.deployment.as_str(), noted.changes), ("own", 2));
    }

    #[test]
    fn a_note_with_a_flipped_bit_says_the_same_or_nothing() {
        let layout = Layout::default();
        let layout = layout.with(&layout.number(&config("http://{a...d}/d")), |_| true);
        let note = to_note(&layout.text());
        assert_eq!(from_note(&note).as_ref(), Some(&layout));
        assert_eq!(from_note(layout.text().as_bytes()).as_ref(), Some(&layout));
        for bit in 0..8 * note.len() {
            let mut flipped = note.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(from_note(&flipped).is_none_or(|read| read == layout));
        }
    }

    #[test]
    fn nodes_may_take_the_addresses_of_those_that_have_left() {
        let (old, new) = ("http://{a...b}/d", "http://{c...d}/d");
        let mut layout = Layout::default();
        for drives in [old, &format!("{old} {new}"), new] {
            layout = layout.with(&layout.number(&config(drives)), |_| true);
        }
        assert_eq!(told(&layout.number(&config(old))), "1:3,4 3=a 4=b");
    }

    #[test]
    fn nodes_and_drives_may_move() {
        let layout = Layout::default();
        let layout = layout.with(&layout.number(&config("http://{a...d}/d")), |_| true);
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
            assert_eq!(told(&layout.number(&config(drives))), expected, "{drives}");
        }
    }
}
