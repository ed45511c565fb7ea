//! Reads and verifies run files.

use std::fs::File;
use std::io;
use std::ops::{Bound, ControlFlow};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use rustix::fs::{Advice, fadvise};

use super::block::BlockCursor;
use super::cache::BlockCache;
use super::encryption::{FilterHash, HASH_LEN, RunCipher, RunId, RunKeys, Section};
use super::filter::BloomFilter;
use super::meta::RunMeta;
use super::tags::BlockQuery;
use super::{metadata_space, varint};
use crate::api::Error;
use crate::cached_read::read_cached;
use crate::os_error::{UNREADABLE, from_errno, from_io, from_io_read, is_unreadable};
use crate::record_key::RecordKey;

const MAGIC: [u8; 8] = *b"sarsenr1";
/// How many failed block reads one pass over a run repeats.
const MAX_READ_RETRIES: usize = 4;
/// Delay between attempts to read a block.
const READ_RETRY_DELAY: Duration = Duration::from_millis(200);

/// The fixed-size trailer of a run file, which locates the other sections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Footer {
    pub(super) id: RunId,
    pub(super) entries: u64,
    pub(super) deletions: u64,
    pub(super) blocks: u64,
    pub(super) filter_offset: u64,
    pub(super) filter_len: u64,
    pub(super) index_len: u64,
}

impl Footer {
    /// Length in bytes without the hash.
    const LEN: usize = 64;
    /// Length in bytes with the hash.
    const STORED_LEN: u64 = (Self::LEN + HASH_LEN) as u64;

    pub(super) fn to_bytes(self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        let offsets = [
            self.blocks,
            self.filter_offset,
            self.filter_len,
            self.index_len,
        ];
        for number in [self.id.0, self.entries, self.deletions]
            .into_iter()
            .chain(offsets)
        {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        bytes
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (magic, numbers) = bytes.split_first_chunk()?;
        let (numbers, rest) = numbers.as_chunks();
        if *magic != MAGIC || !rest.is_empty() {
            return None;
        }
        let [
            id,
            entries,
            deletions,
            blocks,
            filter_offset,
            filter_len,
            index_len,
        ] = numbers
        else {
            return None;
        };
        let number = |bytes: &[u8; 8]| u64::from_le_bytes(*bytes);
        Some(Self {
            id: RunId(number(id)),
            entries: number(entries),
            deletions: number(deletions),
            blocks: number(blocks),
            filter_offset: number(filter_offset),
            filter_len: number(filter_len),
            index_len: number(index_len),
        })
    }

    /// Returns whether the sections add up to exactly `len` bytes.
    fn matches_file_len(&self, len: u64) -> bool {
        self.filter_offset
            .checked_add(self.filter_len)
            .and_then(|end| end.checked_add(self.index_len))
            .and_then(|end| end.checked_add(Self::STORED_LEN))
            == Some(len)
    }
}

/// Locates blocks by separator key. A block's separator is greater than all earlier keys, and not
/// greater than its first key.
struct BlockIndex {
    /// The concatenated separators.
    starts: Box<[u8]>,
    /// The end offset of each separator in `starts`.
    ends: Box<[usize]>,
    /// Where each block begins in the file, and where the last one ends.
    offsets: Box<[u64]>,
    first: Box<[u8]>,
    last: Box<[u8]>,
}

impl BlockIndex {
    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (first, pos) = varint::decode_bytes(bytes, 0)?;
        let (last, mut pos) = varint::decode_bytes(bytes, pos)?;
        let mut starts = Vec::new();
        let mut ends = Vec::new();
        let mut offsets = vec![0u64];
        let mut offset = 0u64;
        while pos < bytes.len() {
            let (start, next) = varint::decode_bytes(bytes, pos)?;
            let (len, next) = varint::decode(bytes, next)?;
            starts.extend_from_slice(start);
            ends.push(starts.len());
            offset = offset.checked_add(u64::from(len))?;
            offsets.push(offset);
            pos = next;
        }
        Some(Self {
            starts: starts.into(),
            ends: ends.into(),
            offsets: offsets.into(),
            first: first.into(),
            last: last.into(),
        })
    }

    fn blocks(&self) -> usize {
        self.ends.len()
    }

    fn start(&self, block: usize) -> &[u8] {
        let from = block.checked_sub(1).map_or(0, |before| self.ends[before]);
        &self.starts[from..self.ends[block]]
    }

    /// Returns the inclusive start and the end of the keys that a block can contain.
    fn key_range(&self, block: usize) -> (&[u8], Bound<Vec<u8>>) {
        let start = self.start(block).max(&self.first);
        let (end_key, mut end) = if block + 1 < self.blocks() {
            (self.start(block + 1), Bound::Excluded(()))
        } else {
            (&*self.last, Bound::Included(()))
        };
        let mut end_key = end_key.to_vec();
        if let Some(space) = metadata_space(start)
            && metadata_space(&end_key) != Some(space)
            && let Some(next_space) = space.checked_add(1)
        {
            end_key = [&[0; 8][..], &[next_space]].concat();
            end = Bound::Excluded(());
        }
        (start, end.map(|()| end_key))
    }

    /// Returns the first block that can contain keys at or after `key`.
    fn find_block(&self, key: &[u8]) -> usize {
        let mut low = 0;
        let mut high = self.blocks();
        while low < high {
            let middle = low + (high - low) / 2;
            if self.start(middle) <= key {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low.saturating_sub(1)
    }
}

/// An entry or a lost key range of a damaged run.
pub(super) enum SalvageItem<'p> {
    /// A key and its value, or `None` for a deletion.
    Entry(&'p [u8], Option<&'p [u8]>),
    /// The inclusive start and the end of an unreadable key range, and the error.
    Gap(&'p [u8], Bound<&'p [u8]>, Error),
}

/// A range of index keys.
pub(crate) type KeyRange = (Bound<Vec<u8>>, Bound<Vec<u8>>);

/// The path of a run's second copy, which only standalone drives keep.
pub(crate) fn copy_path(run: &Path) -> PathBuf {
    run.with_extension("copy")
}

/// The identical files of a run: one or two.
struct Copies {
    files: Vec<File>,
    /// Whether one of them was found damaged or missing.
    degraded: AtomicBool,
}

impl Copies {
    fn open(path: &Path, len: u64) -> Result<Self, Error> {
        let open = |path: &Path| {
            let file = File::open(path)?;
            Ok::<_, io::Error>((file.metadata()?.len() == len).then_some(file))
        };
        let is_missing = |error: &io::Error| error.kind() == io::ErrorKind::NotFound;
        let (files, degraded) = match (open(path), open(&copy_path(path))) {
            (Ok(Some(file)), Ok(Some(copy))) => (vec![file, copy], false),
            (Ok(Some(file)), Err(error)) if is_missing(&error) => (vec![file], false),
            (Err(error), _) | (_, Err(error)) if !is_missing(&error) && !is_unreadable(&error) => {
                return Err(from_io(&error));
            }
            (Ok(Some(file)), _) | (_, Ok(Some(file))) => (vec![file], true),
            (Ok(None), _) => return Err(Error::Corrupt("index file has the wrong length")),
            (Err(error), _) => return Err(from_io(&error)),
        };
        Ok(Self {
            files,
            degraded: AtomicBool::new(degraded),
        })
    }

    /// Returns the result of the first file that `read` succeeds on, or the last error.
    fn read<T>(&self, mut read: impl FnMut(&File) -> Result<T, Error>) -> Result<T, Error> {
        let mut result = Err(Error::Missing);
        for file in &self.files {
            result = read(file);
            if matches!(result, Ok(_) | Err(Error::Timeout)) {
                break;
            }
            self.degraded.store(true, Ordering::Relaxed);
        }
        result
    }
}

/// An open run: its block index and filter are in memory, blocks are read when needed.
pub(crate) struct Run {
    copies: Copies,
    footer: Footer,
    key: RunCipher,
    meta: RunMeta,
    index: BlockIndex,
    filter: BloomFilter,
    cache: Arc<BlockCache>,
    /// Whether a damaged block has been found since the run was opened.
    damaged: AtomicBool,
    #[cfg(test)]
    failing_blocks: AtomicU64,
    blocks_visited: AtomicU64,
}

/// How index blocks are read and cached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadMode {
    /// A point lookup, which uses and fills the block cache.
    Point,
    /// Like `Point`, but fails with [`Error::Timeout`] instead of waiting for the disk.
    NonBlocking,
    /// A range scan, which bypasses the block cache.
    Scan,
}

impl Run {
    /// Returns whether at least one of the run's files has not been unlinked.
    pub(crate) fn is_linked(&self) -> Result<bool, Error> {
        let mut is_linked = false;
        for file in &self.copies.files {
            match rustix::fs::fstat(file).map_err(from_errno)?.st_nlink {
                0 => self.copies.degraded.store(true, Ordering::Relaxed),
                _ => is_linked = true,
            }
        }
        Ok(is_linked)
    }

    /// Opens the run described by `meta` and verifies its footer, filter and block index. Blocks
    /// are verified when they are read.
    ///
    /// # Errors
    ///
    /// [`Error::Corrupt`] if the file is damaged or does not match `meta`.
    pub(crate) fn open(
        path: &Path,
        meta: &RunMeta,
        run_keys: &RunKeys,
        cache: Arc<BlockCache>,
    ) -> Result<Self, Error> {
        let len = meta.bytes;
        let copies = Copies::open(path, len)?;
        let Some(footer_offset) = len.checked_sub(Footer::STORED_LEN) else {
            return Err(Error::Corrupt("index file has the wrong length"));
        };
        let key = run_keys.cipher(meta.id);
        let read = |section, offset, len| {
            copies.read(|file| read_section(file, &key, section, offset, len))
        };
        let footer = Footer::from_bytes(&read(Section::Footer, footer_offset, Footer::STORED_LEN)?)
            .filter(|footer| footer.matches_file_len(len))
            .ok_or(Error::Corrupt("index file has a malformed footer"))?;
        let filter = read(Section::Filter, footer.filter_offset, footer.filter_len)?;
        let filter = BloomFilter::from_bytes(&filter)
            .ok_or(Error::Corrupt("index file has a malformed filter"))?;
        let index_offset = footer.filter_offset.saturating_add(footer.filter_len);
        let index = BlockIndex::from_bytes(&read(Section::Index, index_offset, footer.index_len)?)
            .filter(|index| index.blocks() as u64 == footer.blocks)
            .filter(|index| index.offsets.last() == Some(&footer.filter_offset))
            .ok_or(Error::Corrupt("index file has a malformed block table"))?;
        let matches_meta = (footer.id, footer.entries, footer.deletions)
            == (meta.id, meta.entries, meta.deletions)
            && (&index.first, &index.last) == (&meta.first, &meta.last);
        if !matches_meta {
            return Err(Error::Corrupt("index file does not match the manifest"));
        }
        let run = Self {
            copies,
            footer,
            key,
            meta: meta.clone(),
            index,
            filter,
            cache,
            damaged: AtomicBool::new(false),
            #[cfg(test)]
            failing_blocks: AtomicU64::new(0),
            blocks_visited: AtomicU64::new(0),
        };
        run.cache.add_run(run.memory_usage());
        Ok(run)
    }

    /// Returns whether a block was found to have no intact copy.
    pub(crate) fn is_damaged(&self) -> bool {
        self.damaged.load(Ordering::Relaxed)
    }

    /// Returns how many blocks cursors have loaded, from the disk or from the cache.
    pub(crate) fn blocks_visited(&self) -> u64 {
        self.blocks_visited.load(Ordering::Relaxed)
    }

    /// Returns whether the run has a second file.
    pub(crate) fn has_copy(&self) -> bool {
        self.copies.files.len() > 1
    }

    /// Returns whether one of the run's files was found damaged or missing.
    pub(crate) fn is_degraded(&self) -> bool {
        self.copies.degraded.load(Ordering::Relaxed)
    }

    /// Returns whether the run is readable but lacks two intact files.
    pub(crate) fn needs_second_copy(&self) -> bool {
        !self.is_damaged() && (self.is_degraded() || !self.has_copy())
    }

    /// Reads every section of every file from disk, and updates [`Run::is_degraded`] and
    /// [`Run::is_damaged`]. `throttle` is called before each section and can end the check.
    pub(crate) fn verify(&self, mut throttle: impl FnMut() -> ControlFlow<()>) -> ControlFlow<()> {
        let files = &self.copies.files;
        let footer = self.footer;
        let offsets = &self.index.offsets;
        for file in files {
            // Without it the page cache is verified instead of the disk.
            let _ = fadvise(file, 0, None, Advice::DontNeed);
        }
        let bounds = offsets.iter().zip(offsets.iter().skip(1));
        let blocks = (0..)
            .zip(bounds)
            .map(|(number, (from, to))| (Section::Block(number), to - from));
        let trailer = [
            (Section::Filter, footer.filter_len),
            (Section::Index, footer.index_len),
            (Section::Footer, Footer::STORED_LEN),
        ];
        let mut offset = 0;
        let mut damaged = false;
        for (section, len) in blocks.chain(trailer) {
            throttle()?;
            let is_intact =
                |file: &&File| read_section(file, &self.key, section, offset, len).is_ok();
            let intact = files.iter().filter(is_intact).count();
            self.copies
                .degraded
                .fetch_or(intact < files.len(), Ordering::Relaxed);
            // The other sections are in memory, and a rewrite regenerates them.
            damaged |= intact == 0 && matches!(section, Section::Block(_));
            offset += len;
        }
        self.damaged.store(damaged, Ordering::Relaxed);
        ControlFlow::Continue(())
    }

    /// Returns the key ranges of the blocks that have no intact copy.
    pub(crate) fn damaged_ranges(&self) -> Result<Vec<KeyRange>, Error> {
        Ok(self.gaps()?.into_iter().map(|(range, _)| range).collect())
    }

    /// Returns the key range and the error of each block that has no intact copy.
    pub(crate) fn gaps(&self) -> Result<Vec<(KeyRange, Error)>, Error> {
        let mut gaps = Vec::new();
        self.for_each_salvageable(|item| {
            if let SalvageItem::Gap(from, end, error) = item {
                let range = (Bound::Included(from.to_vec()), end.map(<[u8]>::to_vec));
                gaps.push((range, error));
            }
            Ok(())
        })?;
        Ok(gaps)
    }

    /// Returns whether an intact block has a value or a deletion for `key`.
    pub(crate) fn has_readable_entry(self: &Arc<Self>, key: &[u8]) -> bool {
        self.iter_from(key, ReadMode::Point)
            .is_ok_and(|iter| iter.key() == Some(key))
    }

    /// Makes all further block reads fail.
    #[cfg(test)]
    pub(super) fn make_unreadable(&mut self) {
        self.copies.files = vec![crate::os_error::tests::unreadable_file()];
    }

    /// Makes reads of the first `blocks` blocks fail like a bad sector.
    #[cfg(test)]
    pub(crate) fn fail_reads(&self, blocks: usize) {
        self.failing_blocks.store(blocks as u64, Ordering::Relaxed);
    }

    /// Visits the entries of each readable block and the key range of each damaged one. The first
    /// read errors are retried, because the caller may discard the range.
    pub(super) fn for_each_salvageable(
        &self,
        mut visit: impl FnMut(SalvageItem<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut bytes = Vec::new();
        let mut retries = 0..MAX_READ_RETRIES;
        for block in 0..self.index.blocks() {
            let mut read = self.read_block(block, &mut bytes, ReadMode::Scan);
            while read == Err(UNREADABLE) && retries.next().is_some() {
                thread::sleep(READ_RETRY_DELAY);
                read = self.read_block(block, &mut bytes, ReadMode::Scan);
            }
            match read {
                Err(error @ Error::Corrupt(_)) => {
                    let (start, end) = self.index.key_range(block);
                    let end = end.as_ref().map(Vec::as_slice);
                    visit(SalvageItem::Gap(start, end, error))?;
                    continue;
                }
                read => read?,
            }
            let mut cursor = BlockCursor::default();
            cursor.reset(&bytes)?;
            while cursor.advance(&bytes)? {
                let value = cursor.value().and_then(|value| bytes.get(value));
                visit(SalvageItem::Entry(cursor.key(), value))?;
            }
        }
        Ok(())
    }

    /// Returns the lower bounds of up to `count` evenly spaced blocks, starting with the last.
    pub(crate) fn spread_keys(&self, count: usize) -> impl Iterator<Item = &[u8]> {
        let blocks = self.index.blocks();
        let spread = (0..blocks).rev().step_by(blocks.div_ceil(count).max(1));
        spread.map(|block| self.index.start(block))
    }

    /// Returns the run's manifest entry.
    pub(crate) fn meta(&self) -> &RunMeta {
        &self.meta
    }

    /// Returns the size in bytes of the in-memory block index and filter.
    pub(crate) fn memory_usage(&self) -> usize {
        self.filter.memory_usage() + self.index.starts.len() + 16 * self.index.blocks()
    }

    /// Returns `false` if the run definitely has no entry for the record key.
    #[inline]
    pub(crate) fn may_contain(&self, key_hash: FilterHash) -> bool {
        self.filter.may_contain(key_hash)
    }

    /// Returns `false` if all of the run's records sort after the keys that start with `prefix`.
    ///
    /// The run's first key does not show this, because every flush writes metadata, which sorts
    /// before the records. The records start a block of their own.
    pub(crate) fn may_have_records_up_to(&self, prefix: &[u8]) -> bool {
        let index = &self.index;
        // A shortened first separator is no proof that metadata and records are in separate blocks.
        if index.blocks() == 0 || metadata_space(index.start(0)).is_none() {
            return true;
        }
        let last_metadata = index.find_block(&1_u64.to_be_bytes());
        let mut starts = (last_metadata..index.blocks()).map(|block| index.start(block));
        let first = starts.find(|start| metadata_space(start).is_none());
        first.is_none_or(|first| first < prefix || first.starts_with(prefix))
    }

    /// Returns a cursor at the first entry at or after `key`.
    pub(crate) fn iter_from(
        self: &Arc<Self>,
        key: &[u8],
        mode: ReadMode,
    ) -> Result<RunIter, Error> {
        let mut iter = RunIter::new(self, mode);
        iter.seek(key)?;
        Ok(iter)
    }

    /// Returns a cursor at the first entry of the query's record key. After that key's first block,
    /// it reads only those that the query selects. Also returns whether it skips any.
    pub(super) fn search(
        self: &Arc<Self>,
        query: &BlockQuery<'_>,
        mode: ReadMode,
    ) -> Result<(RunIter, bool), Error> {
        let find = |key: &[u8]| self.index.find_block(key);
        let last_key = [query.record_key, &[u8::MAX; RecordKey::SEQ_SUFFIX_LEN]].concat();
        let later_blocks = find(query.record_key) + 1..find(&last_key) + 1;
        let mut selected = Vec::new();
        if !later_blocks.is_empty() {
            let by_key = (query.keys.as_ref()).map(|keys| find(keys.start())..=find(keys.end()));
            let has_tag = query.probe(&self.filter);
            selected.extend(later_blocks.clone().filter(|block| {
                by_key.as_ref().is_some_and(|blocks| blocks.contains(block)) || has_tag(*block)
            }));
        }
        let skips_blocks = selected.len() < later_blocks.len();
        let mut iter = RunIter::new(self, mode);
        iter.selected = Some(selected.into_iter());
        iter.seek(query.record_key)?;
        Ok((iter, skips_blocks))
    }

    /// Reads and verifies a block into `buffer`, which then holds its bytes without the hash.
    fn read_block(&self, block: usize, buffer: &mut Vec<u8>, mode: ReadMode) -> Result<(), Error> {
        let (Some(from), Some(to)) = (
            self.index.offsets.get(block),
            self.index.offsets.get(block + 1),
        ) else {
            return Err(Error::Corrupt("index file has no such block"));
        };
        let read = self.copies.read(|file| {
            #[cfg(test)]
            if (block as u64) < self.failing_blocks.load(Ordering::Relaxed) {
                return Err(UNREADABLE);
            }
            buffer.resize(usize::try_from(to - from).unwrap_or(usize::MAX), 0);
            match mode {
                ReadMode::NonBlocking => read_cached(file, buffer, *from).ok_or(Error::Timeout)?,
                ReadMode::Point | ReadMode::Scan => {
                    let read = file.read_exact_at(buffer, *from);
                    read.map_err(|error| from_io_read(&error))?;
                }
            }
            let is_valid = self.key.decrypt(Section::Block(block as u64), buffer);
            is_valid
                .then_some(())
                .ok_or(Error::Corrupt("index block checksum mismatch"))
        });
        if matches!(read, Err(Error::Corrupt(_))) {
            self.damaged.store(true, Ordering::Relaxed);
        }
        read
    }

    fn cached_block(&self, block: usize, mode: ReadMode) -> Result<Arc<[u8]>, Error> {
        if let Some(bytes) = self.cache.get(self.meta.id, block as u64) {
            return Ok(bytes);
        }
        let mut buffer = Vec::new();
        self.read_block(block, &mut buffer, mode)?;
        let bytes: Arc<[u8]> = buffer.into();
        self.cache.insert(self.meta.id, block as u64, &bytes);
        Ok(bytes)
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        self.cache.remove_run(self.meta.id, self.memory_usage());
    }
}

fn read_section(
    file: &File,
    key: &RunCipher,
    section: Section,
    offset: u64,
    len: u64,
) -> Result<Vec<u8>, Error> {
    let mut bytes = vec![0; usize::try_from(len).unwrap_or(usize::MAX)];
    file.read_exact_at(&mut bytes, offset)
        .map_err(|error| from_io(&error))?;
    let mismatch =
        Error::Corrupt("checksum mismatch in the block table, filter or footer of an index file");
    key.decrypt(section, &mut bytes)
        .then_some(bytes)
        .ok_or(mismatch)
}

enum BlockBytes {
    Owned(Vec<u8>),
    Shared(Arc<[u8]>),
}

impl BlockBytes {
    fn as_slice(&self) -> &[u8] {
        match self {
            Self::Owned(bytes) => bytes,
            Self::Shared(bytes) => bytes,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum IterState {
    Entry,
    End,
}

/// A cursor over a run. Errors are sticky, so that a damaged block is never skipped.
pub(crate) struct RunIter {
    run: Arc<Run>,
    mode: ReadMode,
    /// The block that `bytes` holds.
    block: Option<usize>,
    bytes: BlockBytes,
    cursor: BlockCursor,
    state: Result<IterState, Error>,
    /// The remaining blocks of a search, or `None` to read all.
    selected: Option<std::vec::IntoIter<usize>>,
}

impl RunIter {
    fn new(run: &Arc<Run>, mode: ReadMode) -> Self {
        Self {
            run: Arc::clone(run),
            mode,
            block: None,
            bytes: BlockBytes::Owned(Vec::new()),
            cursor: BlockCursor::default(),
            state: Ok(IterState::End),
            selected: None,
        }
    }

    /// Returns the current key, or `None` at the end and after an error.
    pub(super) fn key(&self) -> Option<&[u8]> {
        (self.state == Ok(IterState::Entry)).then(|| self.cursor.key())
    }

    /// Returns the current value, or `None` for a deletion.
    pub(super) fn value(&self) -> Option<&[u8]> {
        self.bytes.as_slice().get(self.cursor.value()?)
    }

    /// Moves to the next entry. Returns `false` at the end.
    #[inline]
    pub(super) fn advance(&mut self) -> Result<bool, Error> {
        if self.state == Ok(IterState::Entry)
            && self.cursor.advance(self.bytes.as_slice()) == Ok(true)
        {
            return Ok(true);
        }
        self.apply_step(|iter| iter.advance_slow())
    }

    /// Moves in either direction to the first entry at or after `key`. Returns `false` if there is
    /// none.
    pub(super) fn seek(&mut self, key: &[u8]) -> Result<bool, Error> {
        self.apply_step(|iter| {
            if iter.run.index.blocks() == 0 || key > &*iter.run.index.last {
                return Ok(IterState::End);
            }
            let block = iter.run.index.find_block(key);
            if iter.block != Some(block) {
                iter.load(block)?;
            }
            if iter.cursor.seek(iter.bytes.as_slice(), key)? {
                return Ok(IterState::Entry);
            }
            iter.next_block()
        })
    }

    fn apply_step(
        &mut self,
        step: impl FnOnce(&mut Self) -> Result<IterState, Error>,
    ) -> Result<bool, Error> {
        if self.state.is_ok() {
            self.state = step(self);
        }
        self.state.clone().map(|pos| pos == IterState::Entry)
    }

    fn advance_slow(&mut self) -> Result<IterState, Error> {
        if self.state == Ok(IterState::End) {
            return Ok(IterState::End);
        }
        // If the fast path failed, this call returns the same error.
        if self.cursor.advance(self.bytes.as_slice())? {
            return Ok(IterState::Entry);
        }
        self.next_block()
    }

    /// Moves to the first entry of the next block.
    fn next_block(&mut self) -> Result<IterState, Error> {
        let next = match &mut self.selected {
            Some(selected) => selected.next().unwrap_or(usize::MAX),
            None => self.block.map_or(0, |block| block + 1),
        };
        if next >= self.run.index.blocks() {
            return Ok(IterState::End);
        }
        self.load(next)?;
        if self.cursor.advance(self.bytes.as_slice())? {
            Ok(IterState::Entry)
        } else {
            Err(Error::Corrupt("index block is empty"))
        }
    }

    fn load(&mut self, block: usize) -> Result<(), Error> {
        self.block = None;
        self.run.blocks_visited.fetch_add(1, Ordering::Relaxed);
        match self.mode {
            ReadMode::Point | ReadMode::NonBlocking => {
                self.bytes = BlockBytes::Shared(self.run.cached_block(block, self.mode)?);
            }
            ReadMode::Scan => {
                let mut buffer = match &mut self.bytes {
                    BlockBytes::Owned(buffer) => std::mem::take(buffer),
                    BlockBytes::Shared(_) => Vec::new(),
                };
                self.run.read_block(block, &mut buffer, self.mode)?;
                self.bytes = BlockBytes::Owned(buffer);
            }
        }
        self.block = Some(block);
        self.cursor.reset(self.bytes.as_slice())
    }
}
