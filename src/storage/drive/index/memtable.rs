//! The memtable: index entries that are durable in the log but not yet flushed to a run.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::Arc;

use parking_lot::RwLock;

/// Estimated bytes per entry for the map node, two boxes and allocator overhead.
const ENTRY_OVERHEAD: usize = 96;

/// A sorted in-memory table. The engine keeps it behind a lock and starts a new one when it is
/// full. Readers keep the old one alive while they need it.
#[derive(Debug, Default)]
pub(crate) struct Memtable {
    entries: BTreeMap<Box<[u8]>, Option<Box<[u8]>>>,
    bytes: usize,
}

impl Memtable {
    /// Inserts or replaces an entry. `None` is a deletion, which also hides the key in the runs.
    pub(crate) fn insert(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.bytes += value.map_or(0, <[u8]>::len);
        match self.entries.get_mut(key) {
            Some(old) => {
                self.bytes -= old.as_ref().map_or(0, |old| old.len());
                *old = value.map(Into::into);
            }
            None => {
                self.bytes += key.len() + ENTRY_OVERHEAD;
                self.entries.insert(key.into(), value.map(Into::into));
            }
        }
    }

    /// Returns the approximate memory usage in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the number of entries, including deletions.
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns whether any key starts with `prefix`.
    pub(crate) fn has_prefix(&self, prefix: &[u8]) -> bool {
        let mut entries = self
            .entries
            .range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
        entries
            .next()
            .is_some_and(|(key, _)| key.starts_with(prefix))
    }

    /// Iterates over all entries in key order.
    #[cfg(test)]
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        self.entries
            .iter()
            .map(|(key, value)| (&**key, value.as_deref()))
    }

    fn copy_page(&self, from: Bound<&[u8]>, max_entries: usize, page: &mut Page) {
        page.bytes.clear();
        page.entries.clear();
        for (key, value) in self
            .entries
            .range::<[u8], _>((from, Bound::Unbounded))
            .take(max_entries)
        {
            let key = page.append(key);
            let value = value.as_ref().map(|value| page.append(value));
            page.entries.push((key, value));
        }
    }
}

/// A copy of some entries, in one buffer.
#[derive(Default)]
struct Page {
    bytes: Vec<u8>,
    entries: Vec<(Range<usize>, Option<Range<usize>>)>,
}

impl Page {
    fn append(&mut self, bytes: &[u8]) -> Range<usize> {
        let from = self.bytes.len();
        self.bytes.extend_from_slice(bytes);
        from..self.bytes.len()
    }
}

/// A cursor over a shared memtable. It copies one page at a time and holds the lock only while
/// copying, so that a scan does not block commits.
///
/// This is not a snapshot: concurrent inserts are visible only if they sort after the copied page.
/// A reader that combines entries with other state, such as commit watermarks, must read that state
/// *after* the entries.
pub(crate) struct MemIter {
    table: Arc<RwLock<Memtable>>,
    page: Page,
    pos: usize,
    max_entries: usize,
}

impl MemIter {
    /// The first page is small because most readers need one key.
    const FIRST_PAGE_ENTRIES: usize = 8;
    const PAGE_ENTRIES_MAX: usize = 512;

    /// Creates a cursor at the first entry at or after `key`.
    pub(crate) fn new(table: Arc<RwLock<Memtable>>, key: &[u8]) -> Self {
        let max_entries = Self::FIRST_PAGE_ENTRIES;
        let mut iter = Self {
            table,
            page: Page::default(),
            pos: 0,
            max_entries,
        };
        iter.fill(Bound::Included(key));
        iter
    }

    /// Returns the current key, or `None` at the end.
    pub(super) fn key(&self) -> Option<&[u8]> {
        let (key, _) = self.page.entries.get(self.pos)?;
        self.page.bytes.get(key.clone())
    }

    /// Returns the current value, or `None` for a deletion and at the end.
    pub(super) fn value(&self) -> Option<&[u8]> {
        let (_, value) = self.page.entries.get(self.pos)?;
        self.page.bytes.get(value.clone()?)
    }

    /// Moves to the next entry. Returns `false` at the end.
    pub(super) fn advance(&mut self) -> bool {
        self.pos += 1;
        if self.pos == self.page.entries.len() && self.pos == self.max_entries {
            let last = self
                .page
                .entries
                .last()
                .map_or(0..0, |(key, _)| key.clone());
            let last = self.page.bytes.get(last).unwrap_or_default().to_vec();
            self.max_entries = (self.max_entries * 4).min(Self::PAGE_ENTRIES_MAX);
            self.fill(Bound::Excluded(&last));
        }
        self.pos < self.page.entries.len()
    }

    /// Moves forward to the first entry at or after `key`. Returns `false` if there is none.
    pub(super) fn seek(&mut self, key: &[u8]) -> bool {
        let rest = self.page.entries.get(self.pos..).unwrap_or_default();
        let bytes = &self.page.bytes;
        let skip =
            rest.partition_point(|(range, _)| bytes.get(range.clone()).unwrap_or_default() < key);
        self.pos += skip;
        if self.pos == self.page.entries.len() && self.pos == self.max_entries {
            self.fill(Bound::Included(key));
        }
        self.pos < self.page.entries.len()
    }

    fn fill(&mut self, from: Bound<&[u8]>) {
        self.table
            .read()
            .copy_page(from, self.max_entries, &mut self.page);
        self.pos = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tracks_memory_usage() {
        let mut table = Memtable::default();
        table.insert(b"key", Some(&[1; 50]));
        assert_eq!(table.bytes(), 3 + 50 + ENTRY_OVERHEAD);
        table.insert(b"key", Some(&[1; 10]));
        table.insert(b"key", None);
        assert_eq!((table.bytes(), table.len()), (3 + ENTRY_OVERHEAD, 1));
        assert!(table.has_prefix(b"ke") && table.has_prefix(b"key"));
        assert!(!table.has_prefix(b"key2") && !table.has_prefix(b"a"));
    }

    #[test]
    fn iterator_crosses_pages_without_gaps() {
        let table = Arc::new(RwLock::new(Memtable::default()));
        for number in 0..2000u32 {
            table
                .write()
                .insert(&number.to_be_bytes(), Some(&number.to_le_bytes()));
        }
        let mut iter = MemIter::new(Arc::clone(&table), &5u32.to_be_bytes());
        for number in 5..2000u32 {
            assert_eq!(iter.key(), Some(&number.to_be_bytes()[..]));
            assert_eq!(iter.value(), Some(&number.to_le_bytes()[..]));
            assert_eq!(iter.advance(), number < 1999);
        }
        assert_eq!(iter.key(), None);
        let mut iter = MemIter::new(table, &[]);
        for number in (0..2000u32).step_by(7) {
            assert!(iter.seek(&number.to_be_bytes()));
            assert_eq!(iter.key(), Some(&number.to_be_bytes()[..]));
        }
        assert!(!iter.seek(&5000u32.to_be_bytes()));
    }
}
