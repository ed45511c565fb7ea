//! A prefix index that finds the statements that may apply to a resource.

use std::iter::successors;

use super::Effect;
use super::statement::Statement;
use crate::action::ActionSet;

/// The statements of a policy, sorted by the literal prefixes of their resource patterns.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Index {
    nodes: Vec<PrefixNode>,
    /// The upper half of each node's sort key. With many policies most are not in the CPU cache,
    /// and this array spans few cache lines.
    short_keys: Vec<u64>,
    /// The longest prefix shared by all non-empty prefixes.
    common_prefix: Vec<u8>,
}

/// The statements that have the same resource prefix.
#[derive(Debug, Clone, PartialEq)]
struct PrefixNode {
    prefix: String,
    /// The first 16 bytes after the common prefix. Most comparisons need only these, and avoid
    /// following the string's pointer.
    sort_key: u128,
    /// The node with the longest proper prefix of this one.
    parent: Option<usize>,
    statements: Vec<Entry>,
}

/// The position of a statement, with enough of its data to skip most without loading them.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Entry {
    pub(super) actions: ActionSet,
    pub(super) effect: Effect,
    pub(super) position: usize,
    /// Whether the statement matches every ARN with this prefix, for any caller and without
    /// conditions, so that it need not be evaluated.
    pub(super) always_applies: bool,
}

/// Packs the first 16 bytes into an integer. Strings with different keys sort like their keys.
fn sort_key(text: &[u8]) -> u128 {
    if let Some(key) = text.first_chunk() {
        return u128::from_be_bytes(*key);
    }
    let mut bytes = text.iter().copied();
    u128::from_be_bytes(std::array::from_fn(|_| bytes.next().unwrap_or(0)))
}

/// Returns the upper half of a sort key, which preserves order in the same way.
fn short_key(key: u128) -> u64 {
    u64::try_from(key >> 64).unwrap_or(u64::MAX)
}

impl Index {
    pub(super) fn new(statements: &[Statement]) -> Self {
        let all = statements.iter().enumerate();
        let prefixes = all.flat_map(|(position, statement)| {
            let prefixes = statement.resource_prefixes().into_iter();
            prefixes.map(move |prefix| (prefix, position))
        });
        let mut prefixes: Vec<(&str, usize)> = prefixes.collect();
        prefixes.sort_unstable();
        prefixes.dedup();
        let mut non_empty = prefixes
            .iter()
            .map(|(prefix, _)| *prefix)
            .filter(|prefix| !prefix.is_empty());
        let first = non_empty.next().unwrap_or_default();
        let pairs = first
            .bytes()
            .zip(non_empty.next_back().unwrap_or(first).bytes());
        let mut index = Self {
            nodes: Vec::new(),
            short_keys: Vec::new(),
            common_prefix: pairs
                .map_while(|(one, other)| (one == other).then_some(one))
                .collect(),
        };
        for (prefix, position) in prefixes {
            let Some(statement) = statements.get(position) else {
                continue;
            };
            let entry = Entry {
                actions: statement.actions,
                effect: statement.effect,
                position,
                always_applies: statement.always_applies_to(prefix),
            };
            match index.nodes.last_mut().filter(|last| last.prefix == prefix) {
                Some(last) => last.statements.push(entry),
                None => {
                    let last = index.nodes.len().checked_sub(1);
                    let parent = index
                        .ancestors(last)
                        .find(|(_, node)| prefix.starts_with(&node.prefix));
                    let node = PrefixNode {
                        prefix: prefix.to_owned(),
                        sort_key: sort_key(
                            prefix
                                .as_bytes()
                                .get(index.common_prefix.len()..)
                                .unwrap_or_default(),
                        ),
                        parent: parent.map(|(position, _)| position),
                        statements: vec![entry],
                    };
                    index.short_keys.push(short_key(node.sort_key));
                    index.nodes.push(node);
                }
            }
        }
        index
    }

    /// Iterates over a node and its ancestors.
    fn ancestors(&self, from: Option<usize>) -> impl Iterator<Item = (usize, &PrefixNode)> {
        let node = |position: usize| Some((position, self.nodes.get(position)?));
        successors(from.and_then(node), move |(_, inner)| {
            inner.parent.and_then(node)
        })
    }

    /// Returns the statements that may apply to an ARN.
    ///
    /// Nodes are sorted, so every indexed prefix of the ARN is either the last node not greater
    /// than the ARN, or an ancestor of that node.
    pub(super) fn candidates(&self, arn: &str) -> impl Iterator<Item = Entry> {
        let after = match arn.as_bytes().strip_prefix(self.common_prefix.as_slice()) {
            Some(rest) => {
                let target = (sort_key(rest), arn);
                let from = self
                    .short_keys
                    .partition_point(|key| *key < short_key(target.0));
                let to = self
                    .short_keys
                    .partition_point(|key| *key <= short_key(target.0));
                let ties = self.nodes.get(from..to).unwrap_or_default();
                from + ties.partition_point(|node| (node.sort_key, node.prefix.as_str()) <= target)
            }
            None => usize::from(
                self.nodes
                    .first()
                    .is_some_and(|first| first.prefix.is_empty()),
            ),
        };
        let nodes = self.ancestors(after.checked_sub(1));
        let nodes = nodes.filter(move |(_, node)| arn.starts_with(&node.prefix));
        nodes.flat_map(|(_, node)| node.statements.iter().copied())
    }
}
