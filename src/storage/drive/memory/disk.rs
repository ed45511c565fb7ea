//! The contents of an in-memory drive, and the effect of each request on them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use types::{
    DataId, DataLocation, DriveNumber, Epoch, RecordKind, SequenceNumber, Slot, VersionId,
};

use crate::api::{
    Commit, CommitAck, Discard, DriveRecord, DriveRecords, Error, Fence, INLINE_BYTES_BUDGET,
    MetaWrite, NO_SHARD, Record, RecordsRequest, Scan, ScanPage, ScanRecord, ShardRead,
    VersionSelector, WatermarkUpdate, likely_result, positions_match,
};
use crate::heal_watermarks::HealWatermarks;
use crate::queue_entry::{QueueEntry, QueueEntryId, QueuePage, QueueRead, QueueScan, QueueWrite};
use crate::record_key::RecordKey;
use crate::window::Window;

/// Sorts a key's records by descending `created_seq`, then descending `seq`.
type SortKey = (Reverse<SequenceNumber>, Reverse<SequenceNumber>);

#[derive(Debug, Clone)]
struct StoredRecord {
    record: Arc<Record>,
    inline: Option<Bytes>,
    slot: Slot,
    /// Simulates a damaged index entry.
    index_corrupt: bool,
    /// Simulates a damaged log entry.
    log_corrupt: bool,
}

/// The records of one key. Never empty.
#[derive(Debug, Clone)]
struct KeyHistory {
    record_key: Arc<RecordKey>,
    records: BTreeMap<SortKey, StoredRecord>,
}

/// Commit watermarks and floors.
#[derive(Debug, Clone, Default)]
struct Watermarks {
    epochs: BTreeMap<(Slot, Epoch), u64>,
    complete: BTreeMap<(Slot, Epoch), u64>,
    floors: BTreeMap<Slot, Epoch>,
}

impl Watermarks {
    fn covers(&self, slot: Slot, seq: SequenceNumber) -> bool {
        let mark = self.epochs.get(&(slot, seq.epoch)).copied().unwrap_or(0);
        let floor = self.floors.get(&slot).copied().unwrap_or_default();
        seq.sequence <= mark || seq.epoch < floor
    }
}

/// The contents of a drive.
#[derive(Debug, Clone, Default)]
pub(super) struct Disk {
    /// Keyed by the encoded record key.
    histories: BTreeMap<Vec<u8>, KeyHistory>,
    fences: BTreeMap<Slot, Epoch>,
    files: BTreeMap<DataId, Vec<u8>>,
    /// How many readers each file has.
    pins: BTreeMap<DataId, u32>,
    /// Unreferenced files that a reader still pins.
    obsolete_files: BTreeMap<DataId, Vec<u8>>,
    /// The row position and the content of each staged file.
    staged: BTreeMap<DataId, (Option<u8>, Vec<u8>)>,
    /// Files that were listed in [`Discard::keep`].
    kept_files: BTreeSet<DataId>,
    meta: BTreeMap<Bytes, Bytes>,
    pub(super) queue: BTreeMap<QueueEntryId, Bytes>,
    /// The watermarks as of the last batch.
    watermarks: Watermarks,
    peers: BTreeMap<DriveNumber, u64>,
    position: u64,
    /// The watermarks including updates since the last batch, which a crash may lose.
    unsynced_watermarks: Option<Watermarks>,
    unsynced_peers: BTreeMap<DriveNumber, u64>,
}

impl Disk {
    pub(super) fn commit(&mut self, commit: Commit) -> Result<CommitAck, Error> {
        self.raise_fence(commit.fence)?;
        let header = commit.record.header;
        let records = self
            .histories
            .get(commit.record_key.as_bytes())
            .map(|history| &history.records);
        let mut same_seq = records.iter().flat_map(|records| records.values());
        let same_seq = same_seq.find(|stored| stored.record.header.seq == header.seq);
        let is_substitute = |record: &Record| record.header == header && record.metadata.is_empty();
        if same_seq
            .is_some_and(|stored| stored.record != commit.record && !is_substitute(&stored.record))
        {
            return Err(Error::SequenceConflict(header.seq));
        }
        let files: &[DataId] = match (commit.inline == Some(NO_SHARD), same_seq) {
            (false, _) => &commit.record.files,
            (true, None) => &[],
            (true, Some(_)) => {
                return Ok(CommitAck {
                    position: self.position,
                });
            }
        };
        let matches = |(staged, _): &(_, _)| positions_match(*staged, commit.row_position);
        let exists =
            |data| self.staged.get(data).is_some_and(matches) || self.files.contains_key(data);
        let missing = files.iter().find(|data| !exists(data));
        if let (DataLocation::File, Some(data)) = (header.location, missing) {
            return Err(Error::NotStaged(*data));
        }
        for data in files {
            if self.staged.get(data).is_some_and(matches)
                && let Some((_, bytes)) = self.staged.remove(data)
            {
                self.files.insert(*data, bytes);
            }
        }
        let Commit {
            fence,
            record_key,
            record,
            inline,
            queued,
            ..
        } = commit;
        self.insert_queue_entries(queued);
        let stored = StoredRecord {
            record,
            // Like a real drive, release the sender's buffer.
            inline: inline.as_deref().map(Bytes::copy_from_slice),
            slot: fence.slot,
            index_corrupt: false,
            log_corrupt: false,
        };
        let history = self.histories.entry(record_key.as_bytes().to_vec());
        let history = history.or_insert_with(|| KeyHistory {
            record_key: Arc::clone(&record_key),
            records: BTreeMap::new(),
        });
        history
            .records
            .insert(sort_key(header.created_seq, header.seq), stored);
        self.finish_batch();
        self.drop_superseded(&record_key);
        Ok(CommitAck {
            position: self.position,
        })
    }

    pub(super) fn read_records(&mut self, request: &RecordsRequest) -> Result<DriveRecords, Error> {
        if let Some(fence) = request.raise_fence {
            self.raise_fence(fence)?;
        }
        let empty = BTreeMap::new();
        let history = self.histories.get(request.record_key.as_bytes());
        let records = history.map_or(&empty, |history| &history.records);
        let selected = self.select(records, request.selector, request.slot)?;
        if matches!(request.selector, VersionSelector::Exact(..)) && selected.is_empty() {
            return Err(Error::Missing);
        }
        let likely_result = likely_result(selected.iter().map(|stored| &stored.record.header));
        let mut frames_len = 0;
        let to_response = |(pos, stored): (usize, &&StoredRecord)| {
            let mut is_full = request.selector.reads_record(likely_result == Some(pos));
            if is_full && stored.log_corrupt {
                if !request.selector.is_history() {
                    return Err(Error::Corrupt("record checksum mismatch"));
                }
                is_full = false;
            }
            let inline = stored.inline.clone();
            let inline = inline.filter(|frame| request.frames.includes(frame.len() as u64));
            let inline = inline.filter(|_| is_full && frames_len < INLINE_BYTES_BUDGET);
            frames_len += inline.as_ref().map_or(0, Bytes::len);
            Ok(DriveRecord {
                header: stored.record.header,
                committed: self.is_committed(request.slot, stored),
                record: is_full.then(|| Arc::clone(&stored.record)),
                inline,
            })
        };
        selected.iter().enumerate().map(to_response).collect()
    }

    /// Returns the heal watermarks, or none if a record that they cover lacks a file.
    pub(super) fn heal_watermarks(&self) -> HealWatermarks {
        let stored = self
            .unsynced_watermarks
            .as_ref()
            .unwrap_or(&self.watermarks);
        let mark = |(&slot, &floor): (&Slot, &Epoch)| {
            let complete = stored.complete.get(&(slot, floor)).copied().unwrap_or(0);
            (slot, SequenceNumber::new(floor, complete))
        };
        let marks: HealWatermarks = stored.floors.iter().map(mark).collect();
        let has_files = |name: &[u8], record: &StoredRecord| {
            marks.get(record.slot).is_none()
                || marks.is_above(record.slot, name, &record.record.header)
                || record
                    .record
                    .files
                    .iter()
                    .all(|data| self.files.contains_key(data))
        };
        let mut histories = self.histories.iter();
        if histories.all(|(name, history)| {
            history
                .records
                .values()
                .all(|record| has_files(name, record))
        }) {
            marks
        } else {
            HealWatermarks::default()
        }
    }

    pub(super) fn scan(
        &self,
        scan: &Scan,
        above: Option<&HealWatermarks>,
    ) -> Result<ScanPage, Error> {
        let mut page = ScanPage::default();
        let mut start = scan.start.as_slice().max(&scan.prefix).to_vec();
        while let Some(KeyHistory {
            record_key,
            records,
        }) = self.first_history(&start, &scan.prefix)
        {
            if page.records.len() >= scan.max_records.max(1) {
                page.next = Some(start);
                break;
            }
            let from = offset(page.key_bytes.len());
            page.key_bytes.extend_from_slice(record_key.as_bytes());
            let name = from..offset(page.key_bytes.len());
            let slot = records
                .values()
                .next()
                .map_or(Slot::new(0), |stored| stored.slot);
            let window = scan.selector.window();
            let selector = window.map_or(scan.selector, |_| VersionSelector::All);
            let mut selected = self.select(records, selector, slot)?;
            let index_key = |stored: &StoredRecord| {
                record_key.index_key(stored.record.header.created_seq, stored.record.header.seq)
            };
            selected.retain(|stored| index_key(stored) >= start);
            if let Some(marks) = above {
                selected.retain(|stored| {
                    marks.is_above(slot, record_key.as_bytes(), &stored.record.header)
                        || marks.get(slot).is_some() && stored.inline == Some(NO_SHARD)
                });
            }
            let rest = window.and_then(|window| split_at_limit(&mut selected, window));
            page.records
                .extend(selected.iter().map(|stored| ScanRecord {
                    record_key: name.clone(),
                    header: stored.record.header,
                    committed: self.is_committed(stored.slot, stored),
                    incomplete: scan.selector.is_history() && stored.inline == Some(NO_SHARD),
                    // Records have no location, and arrive in about the order of their times.
                    disk_position: stored.record.header.modified.as_millis(),
                }));
            if let Some(rest) = rest {
                page.next = Some(index_key(rest));
                break;
            }
            let group = scan
                .delimiter
                .as_ref()
                .filter(|_| self.is_listed(&selected, scan.selector));
            let group =
                group.and_then(|delimiter| common_prefix(record_key, &scan.prefix, delimiter));
            start = match group {
                Some(group) => match successor(group) {
                    Some(next) => next,
                    None => break,
                },
                // Sorts after all index keys of this record key, and before the next record key.
                None => [
                    record_key.as_bytes(),
                    &[0xff; RecordKey::SEQ_SUFFIX_LEN + 1],
                ]
                .concat(),
            };
        }
        Ok(page)
    }

    pub(super) fn mark_committed(&mut self, update: WatermarkUpdate) {
        let marks = self
            .unsynced_watermarks
            .get_or_insert_with(|| self.watermarks.clone());
        for mark in update.watermarks {
            let current = marks.epochs.entry((mark.slot, mark.epoch)).or_default();
            *current = mark.committed.max(*current);
            let current = marks.complete.entry((mark.slot, mark.epoch)).or_default();
            *current = mark.complete.max(*current);
        }
        for (slot, floor) in update.floors {
            let current = marks.floors.entry(slot).or_default();
            *current = floor.max(*current);
        }
        for (drive_index, position) in update.peer_positions {
            let current = self.unsynced_peers.entry(drive_index).or_default();
            *current = position.max(*current);
        }
    }

    pub(super) fn discard(&mut self, discard: &Discard) -> Result<(), Error> {
        self.raise_fence(discard.fence)?;
        let keys: Vec<_> = discard
            .records
            .iter()
            .map(|(created_seq, seq)| sort_key(*created_seq, *seq))
            .collect();
        self.remove_records(&discard.record_key, &keys, &discard.keep);
        self.kept_files.extend(discard.keep.iter().copied());
        self.finish_batch();
        Ok(())
    }

    pub(super) fn write_queue(&mut self, write: QueueWrite) -> Result<(), Error> {
        if let Some(fence) = write.fence {
            self.raise_fence(fence)?;
        }
        self.insert_queue_entries(write.insert);
        for id in &write.remove {
            self.queue.remove(id);
        }
        self.finish_batch();
        Ok(())
    }

    fn insert_queue_entries(&mut self, entries: Vec<QueueEntry>) {
        let entries = entries.into_iter().map(|entry| (entry.id, entry.body));
        self.queue.extend(entries);
    }

    pub(super) fn scan_queue(&mut self, scan: &QueueScan) -> QueuePage {
        let fences = scan.fences.iter();
        let fenced = fences.filter(|fence| self.raise_fence(**fence).is_err());
        let fenced = fenced.map(|fence| fence.slot).collect();
        let marks = self.unsynced_watermarks.as_ref();
        let marks = marks.unwrap_or(&self.watermarks);
        let ids = self.queue.range(scan.start..).map(|(id, _)| *id);
        let mut ids = ids.filter(|id| scan.fences.iter().any(|fence| fence.slot == id.change.slot));
        let entries = ids.by_ref().take(scan.max_entries.max(1));
        let entries = entries.map(|id| (id, marks.covers(id.change.slot, id.change.seq)));
        QueuePage {
            entries: entries.collect(),
            fenced,
            next: ids.next(),
        }
    }

    pub(super) fn read_queue(&self, read: &QueueRead) -> Vec<QueueEntry> {
        let changes: BTreeSet<_> = read.changes.iter().copied().collect();
        let entries = changes.into_iter().flat_map(|change| {
            let from = self.queue.range(QueueEntryId::first_of(change)..);
            from.take_while(move |(id, _)| id.change == change)
        });
        let entries = entries.filter(|(id, _)| read.selects(id));
        let entries = entries.map(|(&id, body)| (id, body.clone()));
        entries.map(|(id, body)| QueueEntry { id, body }).collect()
    }

    pub(super) fn insert_staged(&mut self, data: DataId, row_position: Option<u8>, bytes: Vec<u8>) {
        self.staged.insert(data, (row_position, bytes));
    }

    pub(super) fn remove_staged(&mut self, data: DataId) {
        self.staged.remove(&data);
    }

    pub(super) fn staged_files(&self) -> Vec<DataId> {
        self.staged.keys().copied().collect()
    }

    /// Returns the bytes of all files, inline frames and record metadata.
    pub(super) fn used_bytes(&self) -> u64 {
        let staged = self.staged.values().map(|(_, bytes)| bytes);
        let files = self.files.values().chain(self.obsolete_files.values());
        let histories = self.histories.values();
        let records = histories.flat_map(|history| history.records.values());
        let record_len = |stored: &StoredRecord| {
            stored.record.metadata.len() + stored.inline.as_ref().map_or(0, Bytes::len)
        };
        let lens = files.chain(staged).map(Vec::len);
        lens.chain(records.map(record_len)).sum::<usize>() as u64
    }

    /// Discards all staged files and returns their number.
    pub(super) fn discard_staged(&mut self) -> usize {
        std::mem::take(&mut self.staged).len()
    }

    /// Pins files for a reader, and returns those that are already missing or unreferenced.
    pub(super) fn pin(&mut self, files: &[DataId]) -> Vec<DataId> {
        for data in files {
            *self.pins.entry(*data).or_default() += 1;
        }
        let is_missing = |data: &&DataId| !self.files.contains_key(data);
        files.iter().filter(is_missing).copied().collect()
    }

    /// Releases a reader's pins.
    pub(super) fn unpin(&mut self, files: &[DataId]) {
        for data in files {
            let readers = self.pins.entry(*data).or_default();
            *readers = readers.saturating_sub(1);
            if *readers == 0 {
                self.pins.remove(data);
                self.obsolete_files.remove(data);
            }
        }
    }

    /// Releases all pins, as a crash does.
    pub(super) fn unpin_all(&mut self) {
        self.pins.clear();
        self.obsolete_files.clear();
    }

    /// Reads from a file. An unreferenced but pinned file is readable unless it is in `missing`.
    pub(super) fn read_shard(&self, read: ShardRead, missing: &[DataId]) -> Result<Bytes, Error> {
        let pinned = || self.obsolete_files.get(&read.data);
        let file = self.files.get(&read.data);
        let file = file.or_else(|| pinned().filter(|_| !missing.contains(&read.data)));
        let file = file.ok_or(Error::Missing)?;
        let short = Error::Corrupt("shard file is truncated");
        let from = usize::try_from(read.offset).map_err(|_| short.clone())?;
        let bytes = from.checked_add(read.len).and_then(|to| file.get(from..to));
        bytes.map(Bytes::copy_from_slice).ok_or(short)
    }

    pub(super) fn meta_write(&mut self, writes: Vec<MetaWrite>) {
        for write in writes {
            match write.value {
                Some(value) => self.meta.insert(write.key, value),
                None => self.meta.remove(&write.key),
            };
        }
        self.finish_batch();
    }

    pub(super) fn meta_scan(&self, prefix: &Bytes) -> Vec<(Bytes, Bytes)> {
        let from = self.meta.range(prefix.clone()..);
        let pairs = from.take_while(|(key, _)| key.starts_with(prefix));
        pairs
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect()
    }

    pub(super) fn log_positions(&self) -> (u64, Vec<(DriveNumber, u64)>) {
        (
            self.position,
            self.peers
                .iter()
                .map(|(drive_index, position)| (*drive_index, *position))
                .collect(),
        )
    }

    /// Drops the watermarks and peer positions received since the last batch.
    pub(super) fn drop_unsynced(&mut self) {
        self.unsynced_watermarks = None;
        self.unsynced_peers.clear();
    }

    /// Writes a batch if there are unsynced watermarks or peer positions.
    pub(super) fn persist_unsynced(&mut self) {
        if self.unsynced_watermarks.is_some() || !self.unsynced_peers.is_empty() {
            self.finish_batch();
        }
    }

    /// Advances the log position and makes unsynced updates durable.
    pub(super) fn finish_batch(&mut self) {
        self.position += 1;
        for (drive_index, position) in std::mem::take(&mut self.unsynced_peers) {
            self.peers.insert(
                drive_index,
                position.max(self.peers.get(&drive_index).copied().unwrap_or(0)),
            );
        }
        if let Some(marks) = self.unsynced_watermarks.take() {
            self.watermarks = marks;
            let candidates = self
                .histories
                .values()
                .filter(|history| history.records.len() > 1);
            let candidates: Vec<_> = candidates
                .map(|history| Arc::clone(&history.record_key))
                .collect();
            candidates
                .iter()
                .for_each(|record_key| self.drop_superseded(record_key));
        }
    }

    /// Returns the IDs of the committed shard files.
    pub(super) fn files(&self) -> Vec<DataId> {
        self.files.keys().copied().collect()
    }

    /// Returns the files that no record refers to and no discard asked to keep.
    pub(super) fn orphans(&self) -> Vec<DataId> {
        let records = self
            .histories
            .values()
            .flat_map(|history| history.records.values());
        let referenced = records.flat_map(|stored| stored.record.files.iter().copied());
        let referenced: BTreeSet<DataId> = referenced.collect();
        let mut files = self.files();
        files.retain(|data| !referenced.contains(data) && !self.kept_files.contains(data));
        files
    }

    /// Marks a record's index entry as corrupt. Returns `false` if there is no such record.
    pub(super) fn corrupt_index_entry(
        &mut self,
        record_key: &RecordKey,
        created_seq: SequenceNumber,
        seq: SequenceNumber,
    ) -> bool {
        let stored = self.record_mut(record_key, created_seq, seq);
        stored.map(|stored| stored.index_corrupt = true).is_some()
    }

    /// Marks a record's log entry as corrupt. Returns `false` if there is no such record.
    pub(super) fn corrupt_log_record(
        &mut self,
        record_key: &RecordKey,
        created_seq: SequenceNumber,
        seq: SequenceNumber,
    ) -> bool {
        let stored = self.record_mut(record_key, created_seq, seq);
        stored.map(|stored| stored.log_corrupt = true).is_some()
    }

    /// Flips a bit of an inline frame. Returns `false` if there is no such byte.
    pub(super) fn corrupt_inline(
        &mut self,
        record_key: &RecordKey,
        created_seq: SequenceNumber,
        seq: SequenceNumber,
        pos: usize,
    ) -> bool {
        let stored = self.record_mut(record_key, created_seq, seq);
        let Some(inline) = stored.and_then(|stored| stored.inline.as_mut()) else {
            return false;
        };
        let mut bytes = inline.to_vec();
        let flipped = flip_bit(&mut bytes, pos);
        *inline = bytes.into();
        flipped
    }

    /// Flips a bit of a shard file. Returns `false` if there is no such byte.
    pub(super) fn corrupt_shard(&mut self, data: DataId, pos: usize) -> bool {
        self.files
            .get_mut(&data)
            .is_some_and(|bytes| flip_bit(bytes, pos))
    }

    /// Removes a shard file. Returns `false` if there is no such file.
    pub(super) fn remove_shard(&mut self, data: DataId) -> bool {
        self.files.remove(&data).is_some()
    }

    fn raise_fence(&mut self, fence: Fence) -> Result<(), Error> {
        let stored = self.fences.entry(fence.slot).or_default();
        if fence.epoch < *stored {
            return Err(Error::Fenced { stored: *stored });
        }
        if fence.epoch > *stored {
            *stored = fence.epoch;
            self.finish_batch();
        }
        Ok(())
    }

    fn is_committed(&self, slot: Slot, stored: &StoredRecord) -> bool {
        self.unsynced_watermarks
            .as_ref()
            .unwrap_or(&self.watermarks)
            .covers(slot, stored.record.header.seq)
    }

    fn select<'r>(
        &self,
        records: &'r BTreeMap<SortKey, StoredRecord>,
        selector: VersionSelector,
        slot: Slot,
    ) -> Result<Vec<&'r StoredRecord>, Error> {
        let mut selected = Vec::new();
        let mut last: Option<SequenceNumber> = None;
        for stored in records.values() {
            let header = &stored.record.header;
            let first_of_version = last.replace(header.created_seq) != Some(header.created_seq);
            let matches = match selector {
                VersionSelector::Latest => !(first_of_version && self.is_decided(&selected, slot)),
                VersionSelector::CreatedAt(created_seq) => header.created_seq == created_seq,
                VersionSelector::Id(id) => header.version == VersionId::Versioned(id),
                VersionSelector::Null => header.version == VersionId::Null,
                VersionSelector::All => true,
                VersionSelector::Window(window) | VersionSelector::Headers(window) => {
                    if first_of_version && window.is_filled_by(selected.len()) {
                        break;
                    }
                    window.range().contains(&header.created_seq)
                }
                VersionSelector::FirstLate => header.is_late() && selected.is_empty(),
                VersionSelector::Exact(created_seq, seq) => {
                    (header.created_seq, header.seq) == (created_seq, seq)
                }
            };
            if matches {
                if stored.index_corrupt {
                    return Err(Error::Corrupt("record checksum mismatch"));
                } else {
                    selected.push(stored);
                }
            } else if selector == VersionSelector::Latest {
                break;
            }
        }
        Ok(selected)
    }

    /// Returns whether the newest record of the last selected version is committed, and neither
    /// late nor a tombstone.
    fn is_decided(&self, selected: &[&StoredRecord], slot: Slot) -> bool {
        let Some(created_seq) = selected
            .last()
            .map(|stored| stored.record.header.created_seq)
        else {
            return false;
        };
        let newest = selected
            .iter()
            .find(|stored| stored.record.header.created_seq == created_seq);
        newest.is_some_and(|stored| {
            stored.record.header.kind != RecordKind::Tombstone
                && !stored.record.header.is_late()
                && self.is_committed(slot, stored)
        })
    }

    /// Returns whether the key is certain to appear in a listing. See "Delimiters" in `suite`.
    fn is_listed(&self, records: &[&StoredRecord], selector: VersionSelector) -> bool {
        records.first().is_some_and(|stored| {
            selector.is_listed(&stored.record.header) && self.is_committed(stored.slot, stored)
        })
    }

    fn first_history(&self, start: &[u8], prefix: &[u8]) -> Option<&KeyHistory> {
        // `start` may be the index key of a record.
        let split_key = start.split_last_chunk::<{ RecordKey::SEQ_SUFFIX_LEN }>();
        let split_key = split_key.and_then(|(name, _)| self.histories.get_key_value(name));
        let (name, history) =
            split_key.or_else(|| self.histories.range(start.to_vec()..).next())?;
        name.starts_with(prefix).then_some(history)
    }

    fn record_mut(
        &mut self,
        record_key: &RecordKey,
        created_seq: SequenceNumber,
        seq: SequenceNumber,
    ) -> Option<&mut StoredRecord> {
        self.histories
            .get_mut(record_key.as_bytes())?
            .records
            .get_mut(&sort_key(created_seq, seq))
    }

    /// Drops records that a newer committed record of the same version supersedes.
    fn drop_superseded(&mut self, record_key: &RecordKey) {
        let Some(KeyHistory { records, .. }) = self.histories.get(record_key.as_bytes()) else {
            return;
        };
        let mut newest = BTreeMap::new();
        for new in records.values() {
            let header = &new.record.header;
            let is_first = header.seq == header.created_seq && header.has_native_id();
            if !is_first && self.watermarks.covers(new.slot, header.seq) {
                let seq = newest.entry(header.version).or_insert(header.seq);
                *seq = header.seq.max(*seq);
            }
        }
        let is_superseded = |old: &StoredRecord| {
            newest.get(&old.record.header.version) > Some(&old.record.header.seq)
        };
        let removed = records.iter().filter(|(_, stored)| is_superseded(stored));
        let removed: Vec<SortKey> = removed.map(|(key, _)| *key).collect();
        self.remove_records(record_key, &removed, &[]);
    }

    fn remove_records(&mut self, record_key: &RecordKey, keys: &[SortKey], keep: &[DataId]) {
        let Some(KeyHistory { records, .. }) = self.histories.get_mut(record_key.as_bytes()) else {
            return;
        };
        let removed: Vec<StoredRecord> =
            keys.iter().filter_map(|key| records.remove(key)).collect();
        if records.is_empty() {
            self.histories.remove(record_key.as_bytes());
        }
        for data in removed.iter().flat_map(|stored| stored.record.files.iter()) {
            if !self.is_referenced(record_key, data)
                && !keep.contains(data)
                && let Some(bytes) = self.files.remove(data)
                && self.pins.contains_key(data)
            {
                self.obsolete_files.insert(*data, bytes);
            }
        }
    }

    /// Returns whether a record of this key refers to the file. For an object this includes its
    /// parts, and for a part its object.
    fn is_referenced(&self, record_key: &RecordKey, data: &DataId) -> bool {
        let prefix = match (
            record_key.object_of_upload(),
            record_key.object_parts_prefix(),
        ) {
            (Some(object), _) => object.as_bytes().to_vec(),
            (None, parts) => parts.unwrap_or_default(),
        };
        let own = self.histories.get(record_key.as_bytes());
        let others = self.histories.range(prefix.clone()..);
        let others = others.take_while(|(name, _)| name.starts_with(&prefix));
        let records = own.into_iter().chain(others.map(|(_, history)| history));
        records
            .flat_map(|history| history.records.values())
            .any(|stored| stored.record.files.contains(data))
    }
}

/// Truncates a key's records at the window's limit, and returns the first that was removed.
fn split_at_limit<'r>(
    records: &mut Vec<&'r StoredRecord>,
    window: Window,
) -> Option<&'r StoredRecord> {
    let created_seq = |index: usize| records[index].record.header.created_seq;
    let is_end =
        |len: &usize| window.is_filled_by(*len) && created_seq(len - 1) != created_seq(*len);
    let len = (1..records.len()).find(is_end)?;
    records.drain(len..).next()
}

fn sort_key(created_seq: SequenceNumber, seq: SequenceNumber) -> SortKey {
    (Reverse(created_seq), Reverse(seq))
}

fn offset(len: usize) -> u32 {
    u32::try_from(len).unwrap_or(u32::MAX)
}

fn flip_bit(bytes: &mut [u8], pos: usize) -> bool {
    bytes.get_mut(pos).map(|byte| *byte ^= 1).is_some()
}

/// Returns the record key up to and including the first delimiter that follows `prefix` within the
/// object key.
fn common_prefix<'r>(
    record_key: &'r RecordKey,
    prefix: &[u8],
    delimiter: &[u8],
) -> Option<&'r [u8]> {
    let name = record_key
        .as_bytes()
        .get(..RecordKey::PREFIX_LEN + record_key.key().len())?;
    let from = prefix.len().max(RecordKey::PREFIX_LEN);
    let pos = name
        .get(from..)?
        .windows(delimiter.len().max(1))
        .position(|part| part == delimiter)?;
    name.get(..from + pos + delimiter.len())
}

/// Returns the smallest key that sorts after every key starting with `prefix`.
fn successor(prefix: &[u8]) -> Option<Vec<u8>> {
    let len = prefix.iter().rposition(|byte| *byte != 0xff)? + 1;
    let mut next = prefix.get(..len)?.to_vec();
    *next.last_mut()? += 1;
    Some(next)
}
