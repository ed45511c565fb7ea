//! Validates the committer's jobs and encodes them into the pending batch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use types::{DataId, DataLocation, RecordKind, SequenceNumber, Slot, VersionId};

use super::committer::{Change, Committer, LogSpace, MAX_DROP_BYTES, MAX_FILE_REMOVALS};
use super::entry::{self, RebuildState};
use super::index_value::{self, IndexValue, LogLocation, RECORD_HEADER_LEN};
use super::keys;
use super::log_record::{self, FreedSpace, RecordExtent};
use super::prefetch::visit_parts;
use super::queue::MovedRecord;
use super::scope::{Extent, RecordScope};
use super::stats::Counters;
use super::tree::{encode_descending, is_record_of};
use crate::api::{Commit, Discard, Error, Fence, MetaWrite, NO_SHARD, Record, WatermarkUpdate};
use crate::record_key::{KeySpace, RecordKey};

/// Upper bound on the size of a drop entry, excluding its record key.
const DROP_ENTRY_OVERHEAD: usize = 128;

/// A record from the index or from the pending batch.
pub(super) struct IndexedRecord {
    pub(super) key: Vec<u8>,
    pub(super) value: IndexValue,
    /// The full record, if it is not in the log yet.
    record: Option<Arc<Record>>,
}

impl Committer {
    /// Logs the watermarks received since the last batch, and prunes the records that they
    /// supersede.
    pub(super) fn prepare_watermarks(&mut self, update: WatermarkUpdate) {
        let mut slots = Vec::new();
        for mark in &update.watermarks {
            if self.watermarks.advance(mark) {
                entry::put_watermark(&mut self.pending.buffer, mark);
                slots.push(mark.slot);
            }
        }
        for (slot, epoch) in update.floors {
            if self.watermarks.raise_floor(slot, epoch) {
                entry::put_floor(&mut self.pending.buffer, slot, epoch);
                slots.push(slot);
            }
        }
        for (drive_index, position) in update.peer_positions {
            self.watermarks.record_peer(drive_index, position);
        }
        slots.sort_unstable();
        slots.dedup();
        for slot in slots {
            for scope in self.prune_queue.take_committed(slot, &self.watermarks) {
                self.prune_or_defer(&scope, 0);
            }
        }
    }

    /// Rejects a lower fence, and adds a higher one to the batch (commit rule 2, fencing).
    pub(super) fn raise_fence(&mut self, fence: Fence, space: LogSpace) -> Result<(), Error> {
        let stored = self.fences.entry(fence.slot).or_default();
        if fence.epoch < *stored {
            return Err(Error::Fenced { stored: *stored });
        }
        if fence.epoch > *stored {
            if space < LogSpace::Low {
                return Err(Error::Full);
            }
            *stored = fence.epoch;
            entry::put_fence(&mut self.pending.buffer, fence.slot, fence.epoch);
            self.pending.raised_fences.push((fence.slot, fence.epoch));
        }
        Ok(())
    }

    /// Validates a commit, publishes its shard files and adds its record to the batch.
    pub(super) fn prepare_commit(&mut self, commit: Commit, space: LogSpace) -> Result<(), Error> {
        self.raise_fence(commit.fence, space)?;
        let Commit {
            fence,
            record_key,
            record,
            inline,
            queued,
            row_position,
        } = commit;
        if space < LogSpace::Low
            || space == LogSpace::Low && record.header.kind == RecordKind::Object
        {
            return Err(Error::Full);
        }
        self.shared.root.raise_level(record.format_level())?;
        let seq = record.header.seq;
        let hash = self.shared.run_keys.filter_hash(record_key.as_bytes());
        let is_newest = self.is_newest(fence.slot, seq);
        let scope = RecordScope::of_record(&record_key, &record.header);
        let mut replaces = None;
        if !is_newest {
            replaces = self.check_duplicate(&scope, &record)?;
        }
        if inline != Some(NO_SHARD) {
            let earlier = self.pending.new_files.len();
            if let Err(error) = self.publish(&record, row_position) {
                let published = self.pending.new_files.iter().skip(earlier);
                self.pending.orphan_candidates.extend(published);
                return Err(error);
            }
        } else if replaces.is_some() {
            return Ok(());
        }
        let max_seq = self.max_seq.entry(fence.slot).or_default();
        *max_seq = seq.max(*max_seq);
        // The first record of a version supersedes nothing, however many versions the key has.
        let is_first = record.header.version == VersionId::Versioned(seq);
        let may_supersede =
            !is_newest || !is_first && self.tree.may_contain(record_key.as_bytes(), hash);
        let header = index_value::encode_header(&record.header, fence.slot);
        let key = &self.shared.log_keys.records;
        let written = log_record::put_record(
            &mut self.pending.buffer,
            key,
            &record_key,
            &record,
            &header,
            inline.as_ref(),
            replaces,
        );
        let location = self.location(written);
        self.index_record(
            &[record_key.as_bytes(), &seq_suffix(&record)],
            &header,
            location,
            Some(record),
        );
        self.pending.freed.extend(replaces);
        self.pending.commits += 1;
        self.put_queue_changes(&queued, &[]);
        if may_supersede && (!is_newest || self.watermarks.covers(fence.slot, seq)) {
            self.prune_superseded(&scope);
        }
        if may_supersede && !self.watermarks.covers(fence.slot, seq) {
            self.pending.prune_candidates.push((fence.slot, seq, scope));
        }
        Ok(())
    }

    /// Returns whether `seq` is higher than all that the slot has received.
    pub(super) fn is_newest(&self, slot: Slot, seq: SequenceNumber) -> bool {
        seq > self.max_seq.get(&slot).copied().unwrap_or_default()
    }

    fn location(&self, written: RecordExtent) -> LogLocation {
        let batch_start = self.log.end();
        LogLocation {
            segment: batch_start.segment,
            offset: batch_start.offset + super::bytes::len32(written.offset),
            record_len: written.record_len,
            inline_len: written.inline_len,
        }
    }

    fn index_record(
        &mut self,
        key: &[&[u8]],
        header: &[u8; RECORD_HEADER_LEN],
        location: LogLocation,
        record: Option<Arc<Record>>,
    ) {
        let bytes = index_value::encode_value(header, location);
        self.pending.added_bytes += location.bytes();
        self.pending.push_update(key, Change::Put(bytes, record));
    }

    /// Returns the log space of an existing copy of `record`, which the new copy frees. Fails if a
    /// different record has the same sequence number.
    fn check_duplicate(
        &self,
        scope: &RecordScope,
        record: &Record,
    ) -> Result<Option<FreedSpace>, Error> {
        // Skip the comparison if the index is unreadable, so that heal can rewrite the record.
        let (records, _) = self.load_scope(scope).unwrap_or_default();
        let Some(indexed) = records
            .iter()
            .find(|indexed| indexed.value.header.seq == record.header.seq)
        else {
            return Ok(None);
        };
        let conflict = Err(Error::SequenceConflict(record.header.seq));
        if indexed.value.header != record.header {
            return conflict;
        }
        // Empty metadata substitutes for metadata that was unreadable, and may be replaced by it.
        match &indexed.record {
            Some(existing) if **existing != *record && !existing.metadata.is_empty() => {
                return conflict;
            }
            Some(_) => {}
            None => {
                let bytes = self.read_log(indexed.value.location);
                if let Ok(bytes) = &bytes
                    && let Ok(existing) = bytes.decrypt(&self.shared.log_keys, &indexed.value)
                    && !existing.metadata().is_empty()
                    && (existing.metadata() != &record.metadata[..]
                        || !existing.file_ids().eq(record.files.iter().copied()))
                {
                    return conflict;
                }
            }
        }
        Ok(Some(FreedSpace::from_location(indexed.value.location)))
    }

    /// Renames the record's staged shard files to their final paths.
    fn publish(&mut self, record: &Record, row_position: Option<u8>) -> Result<(), Error> {
        if !matches!(
            record.header.location,
            DataLocation::File | DataLocation::Parts
        ) {
            return Ok(());
        }
        for data in record.files.iter().copied() {
            if self.shared.shards.staged_len(data, row_position).is_some() {
                self.publish_file(data, row_position)?;
            } else if record.header.location == DataLocation::File {
                if !self.has_file(data) {
                    return Err(Error::NotStaged(data));
                }
                // A previous process may have renamed the file and crashed before syncing the
                // directory.
                self.pending
                    .published
                    .push(self.shared.shards.sync_handle(data)?);
            }
        }
        Ok(())
    }

    fn has_file(&self, data: DataId) -> bool {
        let Ok(generation) = self.generation(data) else {
            return false;
        };
        let generation = generation.unwrap_or(0);
        let is_obsolete = self
            .shared
            .obsolete_files
            .lock()
            .contains(&(data, generation))
            || self.pending.obsolete_files.contains(&(data, generation));
        let was_open = self.shared.shards.is_open(data, generation);
        let exists = !is_obsolete && self.shared.shards.len(data, generation).is_ok();
        Counters::add(
            &self.shared.counters.committer_reads,
            u64::from(exists && !was_open),
        );
        exists
    }

    fn publish_file(&mut self, data: DataId, row_position: Option<u8>) -> Result<(), Error> {
        let shards = Arc::clone(&self.shared.shards);
        let current = self.generation(data)?;
        // Readers take the highest generation, including those that await removal.
        let obsolete = self.shared.obsolete_generations(&[data]);
        let obsolete = obsolete.iter().chain(&self.pending.obsolete_files);
        let last = obsolete
            .filter(|file| file.0 == data)
            .map(|file| file.1)
            .max()
            .max(current);
        // Never overwrite an existing file, even an orphan.
        let generation = shards.find_free_generation(data, last.map_or(0, |last| last + 1))?;
        self.pending.new_files.push((data, generation));
        shards.record_publication(self.log.end().next_batch, &self.pending.new_files);
        let published = shards.publish(data, row_position, generation)?;
        self.pending.published.push(published);
        if generation > 0 {
            entry::put_file(&mut self.pending.buffer, data, Some(generation));
            let value = keys::file_value(generation);
            self.pending
                .push_update(&[&keys::file_key(data)], Change::Raw(value));
            self.pending
                .obsolete_files
                .push((data, current.unwrap_or(0)));
        }
        Ok(())
    }

    /// Returns the current generation of a file, or `None` if the index has no entry, which means
    /// 0.
    pub(super) fn generation(&self, data: DataId) -> Result<Option<u32>, Error> {
        let key = keys::file_key(data);
        let malformed = Error::Corrupt("malformed index entry");
        let value = match self.pending_change(&key) {
            Some(Change::Raw(value)) => Some(value.clone()),
            Some(_) => None,
            None => self.read_index(|mode| self.tree.get(&self.shared.run_keys, &key, mode))?,
        };
        value
            .map(|value| keys::parse_file(&value).ok_or(malformed))
            .transpose()
    }

    /// Returns the pending batch's last change to `key`, if any.
    fn pending_change(&self, key: &[u8]) -> Option<&Change> {
        let updates = self.pending.updates.iter().rev();
        updates
            .into_iter()
            .find(|update| self.pending.key(update) == key)
            .map(|update| &update.change)
    }

    /// Returns at least the records in `scope`, newest first, with the pending batch applied.
    fn load_scope(&self, scope: &RecordScope) -> Result<(Vec<IndexedRecord>, Extent), Error> {
        let record_key = &scope.record_key;
        let updates = self.pending.updates.iter();
        let changes = updates.map(|update| (self.pending.key(update), &update.change));
        let mut last = BTreeMap::new();
        last.extend(changes.filter(|(key, _)| is_record_of(record_key.as_bytes(), key)));
        let mut records = Vec::new();
        for (key, change) in &last {
            if let Change::Put(value, record) = change
                && let Some(value) = index_value::decode_value(key, value)
            {
                let key = key.to_vec();
                let record = record.clone();
                records.push(IndexedRecord { key, value, record });
            }
        }
        let pending = Vec::from_iter(records.iter().map(|indexed| indexed.value.header));
        let run_keys = &self.shared.run_keys;
        let loaded = self.read_index(|mode| scope.load(&self.tree, run_keys, &pending, mode))?;
        records.retain(|indexed| loaded.extent.includes(&indexed.value.header));
        let stored = loaded.values.into_iter().map(|value| IndexedRecord {
            key: record_key.index_key(value.header.created_seq, value.header.seq),
            value,
            record: None,
        });
        records.extend(stored.filter(|indexed| !last.contains_key(indexed.key.as_slice())));
        records.sort_by(|left, right| left.key.cmp(&right.key));
        Ok((records, loaded.extent))
    }

    /// Adds metadata KV writes. They have reserved space, because the server cannot start without
    /// them.
    pub(super) fn prepare_meta(
        &mut self,
        writes: &[MetaWrite],
        space: LogSpace,
    ) -> Result<(), Error> {
        if space < LogSpace::MetaOnly {
            return Err(Error::Full);
        }
        for write in writes {
            let key = &self.shared.log_keys.values;
            let encrypted = write
                .value
                .as_ref()
                .map(|value| key.encrypt_with_mac(value));
            entry::put_meta(&mut self.pending.buffer, &write.key, encrypted.as_deref());
            let change = match &write.value {
                Some(value) => Change::Raw(keys::meta_value(value)),
                None => Change::Remove,
            };
            self.pending
                .push_update(&[&keys::meta_key(&write.key)], change);
        }
        Ok(())
    }

    /// Performs any deferred prune of a discard's versions, because discarding a record first would
    /// uncover those that it supersedes. Returns `false` if the discard must wait for the next batch.
    pub(super) fn prune_before_discard(&mut self, discard: &Discard) -> bool {
        let deferred = self.pending.deferred_prunes.len();
        self.prune_superseded(&RecordScope::of_discard(discard));
        self.pending.deferred_prunes.len() == deferred
    }

    /// Adds the removals that a discard requests.
    pub(super) fn prepare_discard(
        &mut self,
        discard: &Discard,
        space: LogSpace,
    ) -> Result<(), Error> {
        self.raise_fence(discard.fence, space)?;
        if space < LogSpace::Low {
            return Err(Error::Full);
        }
        let (records, _) = self.load_scope(&RecordScope::of_discard(discard))?;
        let targets: BTreeSet<_> = discard.records.iter().collect();
        let is_target = |indexed: &IndexedRecord| {
            targets.contains(&(indexed.value.header.created_seq, indexed.value.header.seq))
        };
        let (removed, remaining): (Vec<IndexedRecord>, Vec<IndexedRecord>) =
            records.into_iter().partition(is_target);
        self.remove_records(&discard.record_key, &removed, &remaining, &discard.keep);
        Ok(())
    }

    /// Drops the records that a newer committed record of the same version supersedes (commit rule
    /// 6). Drops that do not fit in this batch are deferred.
    pub(super) fn prune_superseded(&mut self, scope: &RecordScope) {
        let record_key = &scope.record_key;
        let budget = MAX_DROP_BYTES.saturating_sub(self.pending.drop_bytes);
        let max_drops = budget / (record_key.as_bytes().len() + DROP_ENTRY_OVERHEAD);
        if max_drops == 0 {
            return self.pending.deferred_prunes.push(scope.clone());
        }
        // If the key is unreadable now, compaction finds it again later.
        let Ok((records, extent)) = self.load_scope(scope) else {
            return;
        };
        if scope.is_native_version() && matches!(extent, Extent::Key) {
            self.pending.pruned_keys.insert(Arc::clone(record_key));
        }
        let is_committed = |indexed: &IndexedRecord| {
            self.watermarks
                .covers(indexed.value.slot, indexed.value.header.seq)
        };
        let mut newest: BTreeMap<VersionId, SequenceNumber> = BTreeMap::new();
        for IndexedRecord { value, .. } in records.iter().filter(|indexed| is_committed(indexed)) {
            let seq = newest
                .entry(value.header.version)
                .or_insert(SequenceNumber::ZERO);
            *seq = value.header.seq.max(*seq);
        }
        let is_superseded = |indexed: &IndexedRecord| {
            let header = &indexed.value.header;
            newest.get(&header.version) > Some(&header.seq) && extent.allows_removal(header)
        };
        if records.iter().any(is_superseded) {
            let (mut removed, mut remaining): (Vec<IndexedRecord>, Vec<IndexedRecord>) =
                records.into_iter().partition(is_superseded);
            if removed.len() > max_drops {
                // The oldest go first, so that no record outlasts its tombstone.
                remaining.extend(removed.drain(..removed.len() - max_drops));
                self.pending.deferred_prunes.push(scope.clone());
            }
            let before = self.pending.buffer.len();
            self.remove_records(record_key, &removed, &remaining, &[]);
            self.pending.drop_bytes += self.pending.buffer.len() - before;
        }
    }

    /// Removes records, and those of their files that neither `remaining` nor `keep` refers to.
    fn remove_records(
        &mut self,
        record_key: &RecordKey,
        removed: &[IndexedRecord],
        remaining: &[IndexedRecord],
        keep: &[DataId],
    ) {
        for indexed in removed {
            let freed = FreedSpace::from_location(indexed.value.location);
            let encrypted = self.shared.log_keys.drops.encrypt_with_mac(&indexed.key);
            entry::put_drop(&mut self.pending.buffer, &encrypted, freed);
            self.pending.push_update(&[&indexed.key], Change::Remove);
            self.pending.freed.push(freed);
        }
        let Some(files) = self.referenced_files(removed) else {
            return self.shared.shards.request_sweep();
        };
        let (kept, files): (Vec<DataId>, Vec<DataId>) =
            files.into_iter().partition(|data| keep.contains(data));
        // The record that they are kept for may have been dropped already.
        self.add_orphan_candidates(&kept);
        if files.is_empty() {
            return;
        }
        // An unreadable record could refer to any of the files, so check them again later.
        let Some(mut referenced) = self.referenced_files(remaining) else {
            return self.add_orphan_candidates(&files);
        };
        let is_multipart =
            |indexed: &IndexedRecord| indexed.value.header.location == DataLocation::Parts;
        if record_key.space() == KeySpace::Parts || removed.iter().any(is_multipart) {
            let Ok(part_files) = self.shared_part_files(record_key) else {
                return self.add_orphan_candidates(&files);
            };
            referenced.extend(part_files);
        }
        referenced.sort_unstable();
        for data in files
            .into_iter()
            .filter(|data| referenced.binary_search(data).is_err())
        {
            self.schedule_file_removal(data);
        }
    }

    /// Returns the files referenced by a part's object, or by an object's parts. Both share files,
    /// and a completed upload may still exist and be completed again.
    fn shared_part_files(&self, record_key: &RecordKey) -> Result<Vec<DataId>, Error> {
        if let Some(completions) = RecordScope::of_completions(record_key) {
            let (records, _) = self.load_scope(&completions)?;
            let unreadable = Error::Corrupt("a record that refers to shard files is unreadable");
            return self.referenced_files(&records).ok_or(unreadable);
        }
        let mut files = Vec::new();
        let prefix = record_key.object_parts_prefix().unwrap_or_default();
        let mut add_file = |key: &[u8], value: &[u8]| {
            let value = index_value::decode_value(key, value);
            files.extend(value.map(|value| value.header.data_id));
        };
        self.read_index(|mode| {
            visit_parts(&self.tree, &prefix, mode, |key, value| {
                if self.pending_change(key).is_none() {
                    add_file(key, value);
                }
            })
        })?;
        for update in &self.pending.updates {
            let key = self.pending.key(update);
            if let Some(Change::Put(value, _)) = self
                .pending_change(key)
                .filter(|_| key.starts_with(&prefix))
            {
                add_file(key, value);
            }
        }
        Ok(files)
    }

    fn add_orphan_candidates(&mut self, files: &[DataId]) {
        for data in files.iter().copied() {
            match self.generation(data) {
                Ok(generation) => self
                    .pending
                    .orphan_candidates
                    .push((data, generation.unwrap_or(0))),
                Err(_) => self.shared.shards.request_sweep(),
            }
        }
    }

    fn schedule_file_removal(&mut self, data: DataId) {
        let Ok(generation) = self.generation(data) else {
            return self.shared.shards.request_sweep();
        };
        // If the batch has no space for the entry, a few bytes leak in the index, which is
        // harmless.
        if generation.is_some() && self.pending.file_removals < MAX_FILE_REMOVALS {
            self.pending.file_removals += 1;
            entry::put_file(&mut self.pending.buffer, data, None);
            self.pending
                .push_update(&[&keys::file_key(data)], Change::Remove);
        }
        self.pending
            .obsolete_files
            .push((data, generation.unwrap_or(0)));
    }

    /// Returns the files that `records` refer to, or `None` if a record is unreadable.
    fn referenced_files(&self, records: &[IndexedRecord]) -> Option<Vec<DataId>> {
        let mut files = Vec::new();
        for indexed in records {
            match (indexed.value.header.location, &indexed.record) {
                (DataLocation::None | DataLocation::Inline, _) => {}
                (DataLocation::File, None) => files.push(indexed.value.header.data_id),
                (_, Some(record)) => files.extend(record.files.iter().copied()),
                (DataLocation::Parts, None) => {
                    let bytes = self.read_log(indexed.value.location).ok()?;
                    files.extend(
                        bytes
                            .decrypt(&self.shared.log_keys, &indexed.value)
                            .ok()?
                            .file_ids(),
                    );
                }
            }
        }
        Some(files)
    }

    /// Copies records for log garbage collection, skipping those that were moved or removed since
    /// they were read.
    pub(super) fn prepare_moves(
        &mut self,
        moves: &[MovedRecord],
        space: LogSpace,
    ) -> Result<(), Error> {
        if space < LogSpace::GcOnly {
            return Err(Error::Full);
        }
        // Moves do not affect each other. Searching them too would take quadratic time.
        let earlier = self.pending.updates.len();
        for moved in moves {
            let mut updates = self.pending.updates.iter().take(earlier);
            let update = updates.rfind(|update| self.pending.key(update) == &moved.key[..]);
            let current = match update.map(|update| &update.change) {
                Some(Change::Put(value, ..)) => Some(value.to_vec()),
                Some(_) => None,
                None => {
                    self.read_index(|mode| self.tree.get(&self.shared.run_keys, &moved.key, mode))?
                }
            };
            let Some(current) =
                current.filter(|value| index_value::decode_location(value) == Some(moved.location))
            else {
                continue;
            };
            let malformed = Error::Corrupt("malformed index entry");
            let bytes = current
                .first_chunk::<RECORD_HEADER_LEN>()
                .ok_or(malformed)?;
            let written =
                log_record::put_moved(&mut self.pending.buffer, &moved.bytes, moved.location);
            let location = self.location(written);
            self.index_record(&[&moved.key], bytes, location, None);
            self.pending
                .freed
                .push(FreedSpace::from_location(moved.location));
        }
        Ok(())
    }

    /// Adds a change of the rebuild state. A rebuild cannot complete while damage is outstanding.
    pub(super) fn prepare_rebuild_state(
        &mut self,
        rebuild_state: RebuildState,
        space: LogSpace,
    ) -> Result<(), Error> {
        if space < LogSpace::Low {
            return Err(Error::Full);
        }
        let damaged = self.shared.tasks.with_state(|tasks| tasks.damaged);
        if damaged && rebuild_state == RebuildState::InSync {
            return Err(Error::Corrupt(
                "cannot finish the rebuild until the damage found in the log is checkpointed",
            ));
        }
        if self.shared.health.has_lost_records() && rebuild_state == RebuildState::InSync {
            return Err(Error::Corrupt(
                "records were lost after the rebuild started",
            ));
        }
        // Every loss of records leads to a rebuild, and may have left their files behind.
        if self.shared.health.rebuild_state() == RebuildState::Rebuilding {
            self.shared.shards.request_sweep();
        }
        entry::put_rebuild_state(&mut self.pending.buffer, rebuild_state);
        self.pending.rebuild_state = Some(rebuild_state);
        Ok(())
    }
}

/// Returns the last 32 bytes of a record's index key.
fn seq_suffix(record: &Record) -> [u8; RecordKey::SEQ_SUFFIX_LEN] {
    let mut suffix = [0; RecordKey::SEQ_SUFFIX_LEN];
    suffix[..16].copy_from_slice(&encode_descending(record.header.created_seq));
    suffix[16..].copy_from_slice(&encode_descending(record.header.seq));
    suffix
}
