//! Marks in a run's filter that show which blocks of a record key hold values with a tag.
//!
//! The engine defines the tags. A search always reads the block in which a key begins, so only the
//! later blocks are marked, and short keys add almost nothing to the filter.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use super::encryption::{FilterHash, RunKeys};
use super::filter::BloomFilter;

/// A search for more tags reads all blocks. Each tag selects 1% of them by false positives.
const PROBED_TAGS_MAX: usize = 16;

/// A property of a value that does not follow from its position in the index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Tag {
    /// The kind of property.
    pub(crate) class: u8,
    /// Distinguishes the tags of a class.
    pub(crate) id: [u8; 16],
}

/// Returns the tags of an entry, given its key and value.
pub(super) type Tagger = fn(&[u8], &[u8]) -> [Option<Tag>; 3];

/// Returns the mark for a class that occurs in any marked block of a key.
fn class_mark(run_keys: &RunKeys, record_key: &[u8], class: u8) -> FilterHash {
    run_keys.filter_hash(&[record_key, &[class]].concat())
}

fn tag_hash(run_keys: &RunKeys, record_key: &[u8], tag: Tag) -> FilterHash {
    run_keys.filter_hash(&[record_key, &[tag.class], &tag.id].concat())
}

/// Returns the mark for a tag in one block. Mixes with the finalizer of SplitMix64, because a search
/// computes this for every block of a key.
fn block_mark(tag: FilterHash, block: usize) -> FilterHash {
    let mix = |word: u64| {
        let word = word.wrapping_add((block as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let word = (word ^ word >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let word = (word ^ word >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        word ^ word >> 31
    };
    FilterHash {
        line: mix(tag.line),
        bits: mix(tag.bits),
    }
}

/// Returns the marks that show that a filter has block marks at all. One would not suffice, because
/// of false positives.
fn signature(run_keys: &RunKeys) -> impl Iterator<Item = FilterHash> {
    (0..8).map(|number| run_keys.filter_hash(&[0, number]))
}

/// Selects the blocks of a record key that a search must read.
pub(crate) struct BlockQuery<'a> {
    pub(crate) run_keys: &'a RunKeys,
    pub(crate) record_key: &'a [u8],
    /// Selects the blocks that may have a value with one of these tags.
    pub(crate) tags: &'a BTreeSet<Tag>,
    /// Selects the blocks that can have one of these index keys.
    pub(crate) keys: Option<RangeInclusive<Vec<u8>>>,
}

impl BlockQuery<'_> {
    /// Returns a function that is `false` for the marked blocks without any of the tags.
    pub(super) fn probe<'f>(&self, filter: &'f BloomFilter) -> impl Fn(usize) -> bool + use<'f> {
        let Self {
            run_keys,
            record_key,
            ..
        } = *self;
        let mut classes = BTreeMap::new();
        let present = self.tags.iter().filter(|tag| {
            let has_class = || filter.may_contain(class_mark(run_keys, record_key, tag.class));
            *classes.entry(tag.class).or_insert_with(has_class)
        });
        let hashes: Vec<_> = (present.take(PROBED_TAGS_MAX + 1))
            .map(|tag| tag_hash(run_keys, record_key, *tag))
            .collect();
        let selects_all = hashes.len() > PROBED_TAGS_MAX
            || !signature(run_keys).all(|hash| filter.may_contain(hash));
        move |block| {
            selects_all || (hashes.iter()).any(|tag| filter.may_contain(block_mark(*tag, block)))
        }
    }
}

/// Adds marks to the filter of a run that is being written.
pub(super) struct TagMarker {
    tagger: Tagger,
    is_signed: bool,
    /// The classes that are marked for the current key.
    classes: Vec<u8>,
    /// The last marked block, and its tags. A block continues at most one key.
    block: usize,
    tags: Vec<Tag>,
}

impl TagMarker {
    pub(super) fn new(tagger: Tagger) -> Self {
        Self {
            tagger,
            is_signed: false,
            classes: Vec::new(),
            block: 0,
            tags: Vec::new(),
        }
    }

    /// Starts the next record key.
    pub(super) fn begin_key(&mut self) {
        self.classes.clear();
    }

    /// Marks an entry of the current key in a `block` whose separator is greater than that key.
    pub(super) fn add(
        &mut self,
        filter: &mut BloomFilter,
        run_keys: &RunKeys,
        block: usize,
        (key, value): (&[u8], Option<&[u8]>),
    ) {
        if !std::mem::replace(&mut self.is_signed, true) {
            signature(run_keys).for_each(|hash| filter.insert(hash));
        }
        if std::mem::replace(&mut self.block, block) != block {
            self.tags.clear();
        }
        let Some(value) = value else { return };
        let record_key = super::filter_key(key);
        for tag in (self.tagger)(key, value).into_iter().flatten() {
            if !self.classes.contains(&tag.class) {
                self.classes.push(tag.class);
                filter.insert(class_mark(run_keys, record_key, tag.class));
            }
            if !self.tags.contains(&tag) {
                self.tags.push(tag);
                filter.insert(block_mark(tag_hash(run_keys, record_key, tag), block));
            }
        }
    }
}
