//! A merging iterator over memtables and runs, in which the newest source wins for each key.

use std::cmp::Ordering;
use std::sync::Arc;

use parking_lot::RwLock;

use super::memtable::{MemIter, Memtable};
use super::run::{ReadMode, Run, RunIter};
use super::tags::BlockQuery;
use crate::api::Error;

enum Source {
    Memory(MemIter),
    Run(Box<RunIter>),
}

impl Source {
    #[inline]
    fn key(&self) -> Option<&[u8]> {
        match self {
            Self::Memory(iter) => iter.key(),
            Self::Run(iter) => iter.key(),
        }
    }

    #[inline]
    fn value(&self) -> Option<&[u8]> {
        match self {
            Self::Memory(iter) => iter.value(),
            Self::Run(iter) => iter.value(),
        }
    }

    #[inline]
    fn advance(&mut self) -> Result<bool, Error> {
        match self {
            Self::Memory(iter) => Ok(iter.advance()),
            Self::Run(iter) => iter.advance(),
        }
    }

    fn seek(&mut self, key: &[u8]) -> Result<bool, Error> {
        match self {
            Self::Memory(iter) => Ok(iter.seek(key)),
            Self::Run(iter) => iter.seek(key),
        }
    }
}

/// A key and its value.
type LiveEntry<'m> = (&'m [u8], &'m [u8]);
/// A key and its value, or `None` for a deletion.
type Entry<'m> = (&'m [u8], Option<&'m [u8]>);

/// Iterates over memtables and runs in key order. Once a source fails, every call returns that
/// error.
pub(crate) struct MergeIter {
    /// Newest first.
    sources: Vec<Source>,
    /// Indices of the sources that are not exhausted, sorted by current key and then newest first.
    order: Vec<usize>,
    /// Whether the current entry of `order[0]` has been returned.
    yielded: bool,
    failed: Option<Error>,
    /// Whether a search leaves out blocks of any run.
    skips_blocks: bool,
}

impl MergeIter {
    /// Creates an iterator that starts at or after `start`. `tables` and `runs` must be ordered
    /// newest first, and every table must be newer than every run.
    pub(crate) fn new<'r>(
        tables: impl IntoIterator<Item = Arc<RwLock<Memtable>>>,
        runs: impl IntoIterator<Item = &'r Arc<Run>>,
        start: &[u8],
        access: ReadMode,
    ) -> Result<Self, Error> {
        let runs = runs.into_iter().map(|run| run.iter_from(start, access));
        Self::from_sources(tables, runs, start)
    }

    /// Like [`Self::new`], but starts at the query's record key, and reads only the blocks that it
    /// selects. See [`Self::unconfirmed_key`]. The iterator cannot seek.
    pub(crate) fn search<'r>(
        tables: impl IntoIterator<Item = Arc<RwLock<Memtable>>>,
        runs: impl IntoIterator<Item = &'r Arc<Run>>,
        query: &BlockQuery<'_>,
        access: ReadMode,
    ) -> Result<Self, Error> {
        let mut skips_blocks = false;
        let runs = runs.into_iter().map(|run| {
            let (iter, skips) = run.search(query, access)?;
            skips_blocks |= skips;
            Ok(iter)
        });
        let merge = Self::from_sources(tables, runs, query.record_key)?;
        Ok(Self {
            skips_blocks,
            ..merge
        })
    }

    fn from_sources(
        tables: impl IntoIterator<Item = Arc<RwLock<Memtable>>>,
        runs: impl Iterator<Item = Result<RunIter, Error>>,
        start: &[u8],
    ) -> Result<Self, Error> {
        let memory = tables
            .into_iter()
            .map(|table| Source::Memory(MemIter::new(table, start)));
        let mut sources: Vec<Source> = memory.collect();
        for run in runs {
            sources.push(Source::Run(Box::new(run?)));
        }
        let mut merge = Self {
            sources,
            order: Vec::new(),
            yielded: false,
            failed: None,
            skips_blocks: false,
        };
        merge.sort();
        Ok(merge)
    }

    /// Returns the key of the last entry if a skipped block could hold a newer entry for it.
    pub(crate) fn unconfirmed_key(&self) -> Option<&[u8]> {
        match self.front()? {
            Source::Run(iter) if self.skips_blocks => iter.key(),
            Source::Run(_) | Source::Memory(_) => None,
        }
    }

    /// Returns the next key and its newest value, skipping deleted keys.
    pub(crate) fn next(&mut self) -> Result<Option<LiveEntry<'_>>, Error> {
        self.next_with_prefix(&[])
    }

    /// Like [`Self::next`], but stops at the first key outside `prefix`, even a deleted one. After
    /// a bulk delete, millions of deletions may precede the next live key.
    pub(crate) fn next_with_prefix(
        &mut self,
        prefix: &[u8],
    ) -> Result<Option<LiveEntry<'_>>, Error> {
        while self.step()? {
            let front = self.front();
            if !front
                .and_then(Source::key)
                .is_some_and(|key| key.starts_with(prefix))
            {
                return Ok(None);
            }
            if front.and_then(Source::value).is_some() {
                break;
            }
        }
        let front = self.front();
        Ok(front.and_then(|source| Some((source.key()?, source.value()?))))
    }

    /// Returns the next entry, including deletions.
    pub(crate) fn next_entry(&mut self) -> Result<Option<Entry<'_>>, Error> {
        self.step()?;
        Ok(self
            .front()
            .and_then(|source| Some((source.key()?, source.value()))))
    }

    /// Skips the entries before `key`. Never moves backward.
    pub(crate) fn seek(&mut self, key: &[u8]) -> Result<(), Error> {
        let result = self.try_seek(key);
        self.latch_error(result)
    }

    fn front(&self) -> Option<&Source> {
        self.order
            .first()
            .and_then(|first| self.sources.get(*first))
    }

    fn step(&mut self) -> Result<bool, Error> {
        let result = self.try_step();
        self.latch_error(result)?;
        Ok(self.yielded)
    }

    fn latch_error(&mut self, result: Result<(), Error>) -> Result<(), Error> {
        if let Err(error) = &result {
            self.failed = Some(error.clone());
            self.order.clear();
        }
        result
    }

    fn try_step(&mut self) -> Result<(), Error> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        if self.yielded {
            // Skip the same key in older sources.
            while self.compare(1, 0) == Some(Ordering::Equal) {
                self.advance(1)?;
            }
            self.advance(0)?;
        }
        self.yielded = !self.order.is_empty();
        Ok(())
    }

    fn try_seek(&mut self, key: &[u8]) -> Result<(), Error> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        if self
            .front()
            .and_then(Source::key)
            .is_none_or(|front| front >= key)
        {
            return Ok(());
        }
        for source in &mut self.sources {
            if source.key().is_some_and(|current| current < key) {
                source.seek(key)?;
            }
        }
        self.yielded = false;
        self.sort();
        Ok(())
    }

    fn sort(&mut self) {
        let sources = &self.sources;
        self.order.clear();
        self.order
            .extend((0..sources.len()).filter(|index| sources[*index].key().is_some()));
        self.order.sort_by(|left, right| {
            sources[*left]
                .key()
                .cmp(&sources[*right].key())
                .then(left.cmp(right))
        });
    }

    /// Compares the keys at two ranks of `order`. Returns `None` if a rank is out of range.
    #[inline]
    fn compare(&self, left: usize, right: usize) -> Option<Ordering> {
        let key = |rank: usize| self.sources[*self.order.get(rank)?].key();
        Some(key(left)?.cmp(key(right)?))
    }

    /// Advances the source at `rank` and restores the sort order. This usually takes one
    /// comparison, because adjacent keys tend to be in the same run.
    fn advance(&mut self, rank: usize) -> Result<(), Error> {
        let Some(source) = self.order.get(rank).copied() else {
            return Ok(());
        };
        if !self.sources[source].advance()? {
            self.order.remove(rank);
            return Ok(());
        }
        let mut rank = rank;
        while let Some(ordering) = self.compare(rank, rank + 1) {
            if ordering.then(self.order[rank].cmp(&self.order[rank + 1])) == Ordering::Less {
                break;
            }
            self.order.swap(rank, rank + 1);
            rank += 1;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_iteration_stops_at_first_deletion_outside_prefix() {
        let mut table = Memtable::default();
        for key in ["a1", "a2", "a3", "b1", "b2", "c"] {
            let is_live = matches!(key, "a2" | "c");
            table.insert(key.as_bytes(), is_live.then_some(b"x"));
        }
        let mut iter =
            MergeIter::new([Arc::new(RwLock::new(table))], [], b"a", ReadMode::Point).unwrap();
        assert_eq!(
            iter.next_with_prefix(b"a"),
            Ok(Some((&b"a2"[..], &b"x"[..])))
        );
        assert_eq!(iter.next_with_prefix(b"a"), Ok(None));
        assert_eq!(iter.next_entry(), Ok(Some((&b"b2"[..], None))));
    }
}
