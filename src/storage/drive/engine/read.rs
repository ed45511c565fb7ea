//! The read path: record lookups, scans, shard reads and the metadata KV.

use std::sync::Arc;

use bytes::Bytes;
use types::{DataId, RecordHeader, RecordKind, SequenceNumber, Slot, VersionId};

use super::bytes::len32;
use super::index_value::{IndexValue, decode_seqs, decode_value};
use super::keys;
use super::search::Search;
use super::shared::{EngineState, RECORD_MISMATCH, ReadExtent};
use super::stats::Counters;
use super::tree::Tree;
use super::watermarks::Watermarks;
use crate::api::{
    DriveRecord, DriveRecords, Error, INLINE_BYTES_BUDGET, NO_SHARD, Record, RecordsRequest, Scan,
    ScanPage, ScanRecord, ShardRead, VersionSelector, likely_result,
};
use crate::heal_watermarks::HealWatermarks;
use crate::index::ReadMode;
use crate::os_error::UNREADABLE;
use crate::record_key::RecordKey;

/// How often a lookup is attempted if its records keep moving in the log.
const MAX_LOOKUP_ATTEMPTS: usize = 8;
/// Lookups that visit more records than this run on the read pool instead of the caller's thread.
const MAX_NON_BLOCKING_RECORDS: usize = 256;
/// A scan steps over this many noncurrent entries of a key before it seeks, which costs more.
const MAX_STEPS_BEFORE_SEEK: usize = 8;

/// Applies a [`VersionSelector`] to the records of one key, newest first.
struct RecordFilter {
    selector: VersionSelector,
    created_seq: Option<SequenceNumber>,
    decided: bool,
    /// The number of records that a window has taken.
    taken: usize,
}

/// The filter's decision about a record.
enum Choice {
    Take,
    Skip,
    Stop,
}

impl RecordFilter {
    fn new(selector: VersionSelector) -> Self {
        Self {
            selector,
            created_seq: None,
            decided: false,
            taken: 0,
        }
    }

    /// Returns whether the selector is a window that is full before a record with `created_seq`.
    fn is_filled_before(&self, created_seq: SequenceNumber) -> bool {
        let window = self.selector.window();
        window.is_some_and(|window| window.is_filled_by(self.taken))
            && self.created_seq != Some(created_seq)
    }

    /// Decides on the key's next record. `committed` is called only if the result depends on it.
    fn choose(&mut self, header: &RecordHeader, committed: impl FnOnce() -> bool) -> Choice {
        match self.selector {
            VersionSelector::Latest => {
                if self.created_seq != Some(header.created_seq) {
                    if self.decided {
                        return Choice::Stop;
                    }
                    self.created_seq = Some(header.created_seq);
                    self.decided =
                        header.kind != RecordKind::Tombstone && !header.is_late() && committed();
                }
                Choice::Take
            }
            VersionSelector::Window(window) | VersionSelector::Headers(window) => {
                if header.created_seq > window.newest {
                    return Choice::Skip;
                }
                if header.created_seq < window.oldest || self.is_filled_before(header.created_seq) {
                    return Choice::Stop;
                }
                self.created_seq = Some(header.created_seq);
                self.taken += 1;
                Choice::Take
            }
            VersionSelector::FirstLate if self.decided => Choice::Stop,
            VersionSelector::FirstLate if header.is_late() => {
                self.decided = true;
                Choice::Take
            }
            VersionSelector::CreatedAt(created_seq) if header.created_seq == created_seq => {
                Choice::Take
            }
            VersionSelector::CreatedAt(created_seq) | VersionSelector::Exact(created_seq, _)
                if header.created_seq < created_seq =>
            {
                Choice::Stop
            }
            VersionSelector::Null if header.version == VersionId::Null => Choice::Take,
            VersionSelector::Id(id) if header.version == VersionId::Versioned(id) => Choice::Take,
            VersionSelector::All => Choice::Take,
            VersionSelector::Exact(created_seq, seq)
                if (header.created_seq, header.seq) == (created_seq, seq) =>
            {
                Choice::Take
            }
            VersionSelector::CreatedAt(_)
            | VersionSelector::Id(_)
            | VersionSelector::Null
            | VersionSelector::FirstLate
            | VersionSelector::Exact(..) => Choice::Skip,
        }
    }
}

/// Why a read failed.
#[derive(Debug, Clone, PartialEq, Eq)]
enum ReadError {
    /// The record is no longer at the location that the index returned.
    Moved,
    /// A non-blocking read would have to wait for the disk.
    WouldBlock,
    /// An error that is returned to the caller.
    Failed(Error),
}

impl From<Error> for ReadError {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// A record read from the log, and its inline frame.
type RecordAndFrame = (Option<Arc<Record>>, Option<Bytes>);

impl EngineState {
    /// Reads records, blocking on the disk if necessary. The caller has already raised the fence.
    pub(super) fn read_records(&self, request: &RecordsRequest) -> Result<DriveRecords, Error> {
        // A record can be moved or dropped between the index lookup and the log read. A new lookup
        // sees the change.
        for _ in 0..MAX_LOOKUP_ATTEMPTS {
            match self.try_read_records(&self.tree(), request, ReadMode::Point) {
                Ok(records) => return Ok(records),
                Err(ReadError::Failed(error)) => return Err(self.track_error(error)),
                Err(ReadError::Moved | ReadError::WouldBlock) => {}
            }
        }
        Err(Error::Timeout)
    }

    /// Reads records without blocking. Returns `None` if the caller must use a blocking read.
    pub(super) fn read_records_cached(&self, request: &RecordsRequest) -> Option<DriveRecords> {
        // Only long histories are searched for late records.
        if request.selector == VersionSelector::FirstLate {
            return None;
        }
        self.try_read_records(&self.tree(), request, ReadMode::NonBlocking)
            .ok()
    }

    /// Reads from a shard file whose generation is above `newer_than`, blocking on the disk if
    /// necessary.
    pub(super) fn read_shard(
        &self,
        read: &ShardRead,
        newer_than: Option<u32>,
    ) -> Result<Bytes, Error> {
        let generation = self.generation_to_read(read.data, newer_than, ReadMode::Point)?;
        let ShardRead {
            data,
            offset,
            len,
            direct,
        } = *read;
        let bytes = if direct {
            self.shards.read_direct(data, generation, offset, len)
        } else {
            self.shards.read(data, generation, offset, len)
        };
        bytes.map_err(|error| self.track_error(error))
    }

    /// Like [`EngineState::read_shard`], but returns `None` instead of blocking.
    pub(super) fn read_shard_cached(
        &self,
        read: &ShardRead,
        newer_than: Option<u32>,
    ) -> Option<Bytes> {
        if read.direct {
            return None;
        }
        let generation = self.generation_to_read(read.data, newer_than, ReadMode::NonBlocking);
        let generation = generation.ok()?;
        self.shards
            .read_cached(read.data, generation, read.offset, read.len)
    }

    /// Returns a file's current generation, or its last one if its record was removed while it was
    /// pinned.
    fn generation_to_read(
        &self,
        data: DataId,
        newer_than: Option<u32>,
        mode: ReadMode,
    ) -> Result<u32, Error> {
        let generation = self.generation(data, mode)?;
        let obsolete_files = self.obsolete_files.lock();
        let last = obsolete_files
            .range((data, 0)..=(data, u32::MAX))
            .next_back();
        let last = last.map_or(generation, |(_, last)| generation.max(*last));
        match newer_than {
            Some(newer_than) if last <= newer_than => Err(Error::Missing),
            _ => Ok(last),
        }
    }

    /// Counts a corrupt read, schedules repair or a disk probe if needed, and returns `error`.
    pub(super) fn track_error(&self, error: Error) -> Error {
        if matches!(error, Error::Corrupt(_)) {
            Counters::add(&self.counters.corrupt_reads, 1);
            if self.tree().runs.iter().any(|run| run.is_damaged()) {
                self.tasks.update(|tasks| tasks.compaction_due = true);
            }
        }
        if error == UNREADABLE {
            self.tasks.update(|tasks| tasks.probe_due = true);
        }
        error
    }

    fn try_read_records(
        &self,
        tree: &Tree,
        request: &RecordsRequest,
        mode: ReadMode,
    ) -> Result<DriveRecords, ReadError> {
        let record_key = request.record_key.as_bytes();
        let mut filter = RecordFilter::new(request.selector);
        let mut found: Vec<IndexValue> = Vec::new();
        let is_too_long =
            |visited| mode == ReadMode::NonBlocking && visited > MAX_NON_BLOCKING_RECORDS;
        let mut visited = 0;
        let mut visit = |value: Option<IndexValue>| {
            if let Some(value) = value {
                let committed = || self.is_committed(value.slot, value.header.seq);
                match filter.choose(&value.header, committed) {
                    Choice::Take => found.push(value),
                    Choice::Skip => {}
                    Choice::Stop => return false,
                }
            }
            visited += 1;
            !is_too_long(visited)
        };
        if let Some(search) = Search::of_selector(request.selector) {
            search.visit(tree, &self.run_keys, record_key, mode, visit)?;
        } else {
            let from = match request.selector {
                VersionSelector::CreatedAt(created_seq)
                | VersionSelector::Exact(created_seq, _) => Some(created_seq),
                selector => selector.window().map(|window| window.newest),
            };
            let hash = self.run_keys.filter_hash(record_key);
            tree.visit_records(record_key, from, hash, mode, |_, value| visit(Some(value)))?;
        }
        if is_too_long(visited) {
            return Err(ReadError::WouldBlock);
        }
        if matches!(request.selector, VersionSelector::Exact(..)) && found.is_empty() {
            return Err(ReadError::Failed(Error::Missing));
        }
        let likely_result = likely_result(found.iter().map(|value| &value.header));
        let mut records = Vec::with_capacity(found.len());
        let mut frames_len = 0;
        for (index, value) in found.iter().enumerate() {
            let is_selected = request.frames.includes(value.location.inline_len.into());
            let part = if is_selected && frames_len < INLINE_BYTES_BUDGET {
                ReadExtent::WithFrame
            } else {
                ReadExtent::RecordOnly
            };
            let is_full = request.selector.reads_record(likely_result == Some(index));
            let (record, inline) = if is_full {
                self.read_record_or_skip(request, value, part, mode)?
            } else {
                (None, None)
            };
            frames_len += inline.as_ref().map_or(0, Bytes::len);
            let committed = self.is_committed(value.slot, value.header.seq);
            records.push(DriveRecord {
                header: value.header,
                committed,
                record,
                inline,
            });
        }
        Ok(records)
    }

    /// Reads a record. In a history, a damaged record yields `(None, None)`, because
    /// its index entry still proves that the drive received it.
    fn read_record_or_skip(
        &self,
        request: &RecordsRequest,
        value: &IndexValue,
        part: ReadExtent,
        mode: ReadMode,
    ) -> Result<RecordAndFrame, ReadError> {
        let record_key = request.record_key.as_bytes();
        let read = match self.read_record(record_key, value, part, mode) {
            Err(ReadError::Moved) if self.is_location_current(record_key, value)? => {
                Err(Error::Corrupt("the record's log segment is missing").into())
            }
            read => read,
        };
        match read {
            // A blocking read may reconstruct the record from parity.
            Err(ReadError::Failed(_)) if mode == ReadMode::NonBlocking => {
                Err(ReadError::WouldBlock)
            }
            Err(ReadError::Failed(error @ Error::Corrupt(_))) if request.selector.is_history() => {
                self.track_error(error);
                Ok((None, None))
            }
            read => read,
        }
    }

    /// Returns whether the index still points to the same log location.
    pub(super) fn is_location_current(
        &self,
        record_key: &[u8],
        value: &IndexValue,
    ) -> Result<bool, Error> {
        let hash = self.run_keys.filter_hash(record_key);
        let mut is_current = false;
        let created_seq = value.header.created_seq;
        self.tree().visit_records(
            record_key,
            Some(created_seq),
            hash,
            ReadMode::Point,
            |_, current| {
                is_current |= current.location == value.location;
                !is_current && current.header.created_seq == created_seq
            },
        )?;
        Ok(is_current)
    }

    fn read_record(
        &self,
        record_key: &[u8],
        value: &IndexValue,
        part: ReadExtent,
        mode: ReadMode,
    ) -> Result<RecordAndFrame, ReadError> {
        let read = match mode {
            ReadMode::NonBlocking => self.read_log_cached(value.location, part),
            ReadMode::Point | ReadMode::Scan => self.read_log(value.location, part).map(Some),
        };
        let bytes = match read {
            Ok(Some(bytes)) => bytes,
            Ok(None) => return Err(ReadError::WouldBlock),
            Err(Error::Missing) => return Err(ReadError::Moved),
            Err(error) => return Err(error.into()),
        };
        let entry = bytes.decrypt(&self.log_keys, value)?;
        if entry.record_key() != record_key {
            return Err(RECORD_MISMATCH.into());
        }
        let record = Record {
            header: value.header,
            files: entry.file_ids().collect(),
            metadata: Bytes::copy_from_slice(entry.metadata()),
        };
        let has_frame = part == ReadExtent::WithFrame && value.location.inline_len > 0;
        let inline = has_frame.then(|| bytes.into_frame());
        Ok((Some(Arc::new(record)), inline))
    }

    fn is_committed(&self, slot: Slot, seq: SequenceNumber) -> bool {
        self.watermarks.read().covers(slot, seq)
    }

    /// Reads one page of a scan. The page ends early after `max_deletions` deleted entries.
    pub(super) fn read_page(&self, scan: &Scan, max_deletions: usize) -> Result<ScanPage, Error> {
        self.try_read_page(scan, None, max_deletions)
            .map_err(|error| self.track_error(error))
    }

    /// Reads one page of the records above `marks`. The page ends early after `max_omitted` other
    /// entries.
    pub(super) fn read_page_above(
        &self,
        scan: &Scan,
        marks: &HealWatermarks,
        max_omitted: usize,
    ) -> Result<ScanPage, Error> {
        self.try_read_page(scan, Some(marks), max_omitted)
            .map_err(|error| self.track_error(error))
    }

    /// Returns whether a scan above `marks` omits an index entry.
    fn is_omitted(&self, marks: &HealWatermarks, key: &[u8], value: &[u8]) -> Result<bool, Error> {
        let value = decode_value(key, value).ok_or(Error::Corrupt("malformed index entry"))?;
        Ok(marks.get(value.slot).is_none()
            || !marks.is_above(value.slot, key, &value.header)
                && !self.is_incomplete(crate::index::filter_key(key), &value)?)
    }

    /// Returns whether a record was stored without its shard, or only its index entry remains.
    pub(super) fn is_incomplete(
        &self,
        record_key: &[u8],
        value: &IndexValue,
    ) -> Result<bool, Error> {
        let is_lost = self.is_lost_from_log(record_key, value)?;
        if is_lost {
            self.log_loss_reported.call_once(|| {
                let path = self.root.path().display();
                tracing::error!(%path, "part of the log is missing; its records will be rebuilt");
                self.root.set_lost_files();
            });
        }
        Ok(is_lost || value.location.inline_len == len32(NO_SHARD.len()))
    }

    /// Returns whether a record's log entry is lost. Reads it only if its segment is missing or
    /// suspect.
    fn is_lost_from_log(&self, record_key: &[u8], value: &IndexValue) -> Result<bool, Error> {
        if self.segments.is_healthy(value.location.segment) {
            return Ok(false);
        }
        match self.read_record(record_key, value, ReadExtent::WithFrame, ReadMode::Point) {
            Err(ReadError::Moved) => self.is_location_current(record_key, value),
            read => Ok(matches!(read, Err(ReadError::Failed(Error::Corrupt(_))))),
        }
    }

    fn try_read_page(
        &self,
        scan: &Scan,
        above: Option<&HealWatermarks>,
        max_deletions: usize,
    ) -> Result<ScanPage, Error> {
        let start = scan
            .start
            .as_slice()
            .max(&scan.prefix)
            .max(&keys::RECORDS_START);
        let mut iter = match above {
            Some(marks) => self.tree_above(marks).iter_records(start, &scan.prefix)?,
            None => self.tree().iter_records(start, &scan.prefix)?,
        };
        let mut builder = PageBuilder::new(scan);
        let mut deletions = 0;
        loop {
            let next = iter.next_entry()?;
            let Some((key, value)) = next.filter(|(key, _)| key.starts_with(&scan.prefix)) else {
                // End of the index or of the prefix.
                builder.end_key(&self.watermarks.read());
                return Ok(builder.page);
            };
            let Some((record_key, _)) = key.split_last_chunk::<{ RecordKey::SEQ_SUFFIX_LEN }>()
            else {
                continue;
            };
            if builder.is_noncurrent(record_key, key) {
                builder.noncurrent += 1;
                if builder.noncurrent > MAX_STEPS_BEFORE_SEEK
                    && let Some(next_key) = successor(record_key)
                {
                    iter.seek(&next_key)?;
                }
                continue;
            }
            let value = match above.zip(value) {
                Some((marks, value)) if self.is_omitted(marks, key, value)? => None,
                _ => value,
            };
            deletions += usize::from(value.is_none());
            let over_budget = deletions > max_deletions && record_key > start;
            if (value.is_some() || over_budget) && builder.is_new_key(record_key) {
                let skip = builder.end_key(&self.watermarks.read());
                if let Some(next_start) = skip.filter(|next_start| key < next_start.as_slice()) {
                    if builder.is_full() || over_budget {
                        builder.page.next = Some(next_start);
                        return Ok(builder.page);
                    }
                    iter.seek(&next_start)?;
                    continue;
                }
                if builder.is_full() || over_budget {
                    builder.page.next = Some(record_key.to_vec());
                    return Ok(builder.page);
                }
                builder.begin_key(record_key);
            }
            let Some(value) = value else { continue };
            let value = decode_value(key, value).ok_or(Error::Corrupt("malformed index entry"))?;
            if builder.filter.is_filled_before(value.header.created_seq) {
                builder.page.next = Some(key.to_vec());
                return Ok(builder.page);
            }
            let incomplete =
                scan.selector.is_history() && self.is_incomplete(record_key, &value)?;
            builder.push_record(&value, incomplete, &self.watermarks.read());
        }
    }

    /// Returns the metadata KV entries whose key starts with `prefix`.
    pub(super) fn read_meta(&self, prefix: &[u8]) -> Result<Vec<(Bytes, Bytes)>, Error> {
        self.try_read_meta(prefix)
            .map_err(|error| self.track_error(error))
    }

    fn try_read_meta(&self, prefix: &[u8]) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let start = keys::meta_key(prefix);
        let mut iter = self.tree().iter_from(&start)?;
        let mut found = Vec::new();
        while let Some((key, value)) = iter.next_with_prefix(&start)? {
            let Some(name) = keys::meta_name(key) else {
                break;
            };
            let value = keys::parse_meta(value).ok_or(Error::Corrupt("malformed index entry"))?;
            found.push((Bytes::copy_from_slice(name), Bytes::copy_from_slice(value)));
        }
        Ok(found)
    }
}

/// Builds a [`ScanPage`].
struct PageBuilder<'s> {
    scan: &'s Scan,
    page: ScanPage,
    /// The current key's offset in `page.key_bytes`, and the index of its first record.
    key_start: Option<(usize, usize)>,
    filter: RecordFilter,
    stopped: bool,
    /// How many noncurrent entries of the current key have been skipped.
    noncurrent: usize,
    slot: Slot,
}

impl<'s> PageBuilder<'s> {
    fn new(scan: &'s Scan) -> Self {
        Self {
            scan,
            page: ScanPage::default(),
            key_start: None,
            filter: RecordFilter::new(scan.selector),
            stopped: false,
            noncurrent: 0,
            slot: Slot::new(0),
        }
    }

    fn current_key(&self) -> Option<&[u8]> {
        let (from, _) = self.key_start?;
        self.page.key_bytes.get(from..)
    }

    fn is_new_key(&self, record_key: &[u8]) -> bool {
        self.current_key() != Some(record_key)
    }

    /// Returns whether the index entry `key`, which may be a deletion, follows the records that
    /// [`VersionSelector::Latest`] selects for the current key.
    fn is_noncurrent(&self, record_key: &[u8], key: &[u8]) -> bool {
        self.filter.decided
            && !self.is_new_key(record_key)
            && decode_seqs(key).is_some_and(|(created, _)| Some(created) != self.filter.created_seq)
    }

    fn is_full(&self) -> bool {
        self.page.records.len() >= self.scan.max_records.max(1)
    }

    fn begin_key(&mut self, record_key: &[u8]) {
        self.key_start = Some((self.page.key_bytes.len(), self.page.records.len()));
        self.page.key_bytes.extend_from_slice(record_key);
        self.filter = RecordFilter::new(self.scan.selector);
        self.stopped = false;
        self.noncurrent = 0;
    }

    fn push_record(&mut self, value: &IndexValue, incomplete: bool, watermarks: &Watermarks) {
        let is_committed = watermarks.covers(value.slot, value.header.seq);
        if self.stopped {
            return;
        }
        match self.filter.choose(&value.header, || is_committed) {
            Choice::Take => {
                let from = self.key_start.map_or(0, |(from, _)| from);
                let record_key = offset(from)..offset(self.page.key_bytes.len());
                self.slot = value.slot;
                self.page.records.push(ScanRecord {
                    record_key,
                    header: value.header,
                    committed: is_committed,
                    incomplete,
                    disk_position: value.location.segment << 32 | u64::from(value.location.offset),
                });
            }
            Choice::Skip => {}
            Choice::Stop => self.stopped = true,
        }
    }

    /// Finishes the current key. Returns the key to seek to if the rest of its common prefix can be
    /// skipped.
    fn end_key(&mut self, watermarks: &Watermarks) -> Option<Vec<u8>> {
        let (from, first_record) = self.key_start.take()?;
        let delimiter = self.scan.delimiter.as_deref()?;
        let newest = self.page.records.get(first_record)?;
        if !self.scan.selector.is_listed(&newest.header)
            || !watermarks.covers(self.slot, newest.header.seq)
        {
            return None;
        }
        let record_key = self.page.key_bytes.get(from..)?;
        successor(common_prefix(record_key, &self.scan.prefix, delimiter)?)
    }
}

fn offset(len: usize) -> u32 {
    u32::try_from(len).unwrap_or(u32::MAX)
}

/// Returns the record key up to and including the first delimiter that follows `prefix` within the
/// object key.
fn common_prefix<'r>(record_key: &'r [u8], prefix: &[u8], delimiter: &[u8]) -> Option<&'r [u8]> {
    let name = record_key.get(RecordKey::PREFIX_LEN..)?;
    let key = name.split(|byte| *byte == 0).next()?;
    let from = prefix.len().saturating_sub(RecordKey::PREFIX_LEN);
    let index = find_subslice(key.get(from..)?, delimiter)?;
    record_key.get(..RecordKey::PREFIX_LEN + from + index + delimiter.len())
}

fn find_subslice(bytes: &[u8], part: &[u8]) -> Option<usize> {
    bytes
        .windows(part.len().max(1))
        .position(|window| window == part)
}

/// Returns the smallest key that sorts after every key starting with `prefix`.
fn successor(prefix: &[u8]) -> Option<Vec<u8>> {
    let len = prefix.iter().rposition(|byte| *byte != 0xff)? + 1;
    let mut next = prefix.get(..len)?.to_vec();
    *next.last_mut()? += 1;
    Some(next)
}
