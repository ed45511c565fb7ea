//! Scans the union of the drives of some slots, which also finds keys that only one drive has.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use drive::{Drive, HealWatermarks, Scan, ScanRecord, VersionSelector, Window};
use futures_util::future::join_all;
use quorum::DriveMask;
use types::{DataLocation, DriveNumber, RecordHeader, RecordKind, SequenceNumber, Slot, SlotMask};

use crate::list::scan::{Cursor, end_of_key};
use crate::record::location::slot_of_record;
use crate::set::ErasureSet;
use crate::set::namespace::{Namespace, Partition};
use crate::set::rows::{Row, Table};

/// The page size, in records, while a drive's index is intact.
const PAGE_LEN: usize = 1_000;
/// With many drives, pages shrink so that they have this many records together.
const RECORDS_IN_MEMORY_MAX: usize = 64 * PAGE_LEN;

/// Encodes a position in a scan of all namespaces: `namespace number (2, big endian) ‖ index key`.
pub(crate) fn join_position(namespace: usize, index_key: &[u8]) -> Vec<u8> {
    let namespace = u16::try_from(namespace).unwrap_or(u16::MAX);
    [&namespace.to_be_bytes(), index_key].concat()
}

/// Reverses [`join_position`]. An empty position is the start.
pub(crate) fn split_position(position: &[u8]) -> (usize, Vec<u8>) {
    let (namespace, index_key) = position.split_first_chunk().unwrap_or((&[0; 2], &[]));
    (u16::from_be_bytes(*namespace).into(), index_key.to_vec())
}

/// The state of one drive's scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CursorState {
    /// The drive is read in pages of this many records.
    Reading(usize),
    /// The next page is corrupt even at the minimum page size.
    Corrupt,
    /// The drive failed and is not queried again.
    Failed,
}

/// The scan of one drive.
struct DriveScan {
    cursor: Cursor,
    state: CursorState,
    /// Whether a corrupt range was skipped. Keys that only this drive has in it were missed.
    has_gap: bool,
    /// The slots that are scanned on it.
    slots: SlotMask,
    /// If set, the drive may omit other slots and the records that these watermarks cover.
    above: Option<Arc<HealWatermarks>>,
}

/// Iterates over all record keys of some slots in order, with the records of each position.
///
/// It uses the rows from when it started. A position that has moved since counts as offline.
pub(crate) struct UnionScan {
    namespace: Arc<Namespace>,
    table: Arc<Table>,
    drives: BTreeMap<DriveNumber, DriveScan>,
    /// All keys before this index key have been returned.
    position: Vec<u8>,
    /// Only record keys with this prefix are returned.
    prefix: Vec<u8>,
    /// The drive whose disk positions are reported, if it is in the key's row.
    position_source: DriveNumber,
}

/// One record key with each drive's records, or with a [`Sample`] of them if its history is long.
pub(crate) struct KeyReplicas {
    pub(crate) record_key: Vec<u8>,
    /// `None` if the record key is malformed.
    pub(crate) slot: Option<Slot>,
    pub(crate) by_drive: Vec<DriveContent>,
    /// The highest disk position of the key's records on the drive that
    /// [`UnionScan::with_positions_of`] selects, or `u64::MAX` if it has none. In a row without that
    /// drive, the first drive that has a record is used.
    pub(crate) disk_position: u64,
    /// Whether the records of some `created_seq` in a long history are not all deleted.
    has_live_version: bool,
    /// Whether they are not consistent. The sample may omit them.
    has_inconsistent_version: bool,
}

/// Selects the few versions of a long history that decide whether the key needs attention.
///
/// It has each drive's newest records, and the first version with each of these properties: it is
/// not a tombstone, has a shard file, has parts, or has the tombstone from the lowest epoch so far.
#[derive(Default)]
struct Sample {
    properties: [bool; 3],
    drives: DriveMask,
    oldest_tombstone: Option<types::Epoch>,
}

impl Sample {
    /// Returns whether to keep `version`, which has the records of one `created_seq`.
    fn selects(&mut self, version: &KeyReplicas) -> bool {
        let before = (self.properties, self.drives, self.oldest_tombstone);
        for header in version.headers() {
            self.properties[0] |= header.kind != RecordKind::Tombstone;
            self.properties[1] |= header.location == DataLocation::File;
            self.properties[2] |= header.location == DataLocation::Parts;
            if header.kind == RecordKind::Tombstone {
                let oldest = self.oldest_tombstone.get_or_insert(header.seq.epoch);
                *oldest = header.seq.epoch.min(*oldest);
            }
        }
        for (drive_index, content) in version.by_drive.iter().enumerate() {
            if matches!(content, DriveContent::Records(records) if !records.is_empty()) {
                self.drives.insert(drive_index);
            }
        }
        before != (self.properties, self.drives, self.oldest_tombstone)
    }
}

/// What one drive stores for a record key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum DriveContent {
    /// The headers of its records.
    Records(Vec<RecordHeader>),
    /// The records are corrupt or incomplete.
    Unreadable,
    /// The drive does not respond, so it cannot be healed now.
    Offline,
}

impl KeyReplicas {
    /// Returns the size of the largest version among the records, in bytes.
    pub(crate) fn largest_size(&self) -> u64 {
        let records = self.by_drive.iter().flat_map(|content| match content {
            DriveContent::Records(records) => &records[..],
            DriveContent::Offline | DriveContent::Unreadable => &[],
        });
        records.map(|header| header.size).max().unwrap_or(0)
    }

    /// Returns whether all responding drives have the same readable records.
    pub(crate) fn is_consistent(&self) -> bool {
        let mut content = self
            .by_drive
            .iter()
            .filter(|content| **content != DriveContent::Offline);
        let first = content.next();
        let readable = first.is_some_and(|first| *first != DriveContent::Unreadable);
        !self.has_inconsistent_version && readable && content.all(|content| Some(content) == first)
    }

    /// Returns whether every drive has either no record or a tombstone as its newest. Older records
    /// remain until the drive's next write.
    pub(crate) fn is_deleted(&self) -> bool {
        let is_tombstone = |header: &RecordHeader| header.kind == types::RecordKind::Tombstone;
        self.by_drive
            .iter()
            .all(|content| matches!(content, DriveContent::Records(records) if records.first().is_none_or(is_tombstone)))
    }

    /// Returns whether the newest record of each version is the same tombstone on all responding
    /// drives. Superseded records are ignored, because drives drop them independently. In a long
    /// history, only those with the same `created_seq` are.
    pub(crate) fn all_versions_deleted(&self) -> bool {
        let mut first = None;
        !self.has_live_version
            && self.by_drive.iter().all(|content| match content {
                DriveContent::Offline => true,
                DriveContent::Unreadable => false,
                DriveContent::Records(records) => {
                    let mut records: Vec<&RecordHeader> = records.iter().collect();
                    records.sort_by_key(|header| (header.version, Reverse(header.seq)));
                    records.dedup_by_key(|header| header.version);
                    records
                        .iter()
                        .all(|header| header.kind == types::RecordKind::Tombstone)
                        && *first.get_or_insert_with(|| records.clone()) == records
                }
            })
    }

    /// Returns the record headers from all drives.
    pub(crate) fn headers(&self) -> impl Iterator<Item = &RecordHeader> {
        fn headers_of(content: &DriveContent) -> &[RecordHeader] {
            match content {
                DriveContent::Records(records) => records.as_slice(),
                DriveContent::Unreadable | DriveContent::Offline => &[],
            }
        }
        self.by_drive.iter().flat_map(headers_of)
    }
}

impl UnionScan {
    /// Starts a scan at the index key `position`.
    pub(crate) fn new(part: &Partition, position: Vec<u8>) -> Self {
        Self::of_positions(part, position, Row::occupied)
    }

    /// Like [`Self::new`], but treats the positions that `select` does not return as offline.
    pub(crate) fn of_positions(
        part: &Partition,
        position: Vec<u8>,
        select: impl Fn(&Row) -> DriveMask,
    ) -> Self {
        let table = part.namespace.rows.table();
        let mut drives = BTreeMap::new();
        for (row, slots) in &table.rows {
            let slots = slots.and(part.slots);
            if slots.is_empty() {
                continue;
            }
            for member in select(row).iter().map(|at| &row.members[at]) {
                let drive = drives.entry(member.number).or_insert_with(|| DriveScan {
                    cursor: Cursor::new(member, &position),
                    state: CursorState::Reading(PAGE_LEN),
                    has_gap: false,
                    slots: SlotMask::default(),
                    above: None,
                });
                drive.slots = drive.slots.or(slots);
            }
        }
        for drive in drives.values_mut().filter(|drive| !drive.slots.is_all()) {
            drive.above = Some(Arc::new(HealWatermarks::covering_nothing(drive.slots)));
        }
        Self {
            namespace: Arc::clone(&part.namespace),
            table,
            drives,
            position,
            prefix: Vec::new(),
            position_source: DriveNumber::default(),
        }
    }

    /// Starts a scan of the record keys with a prefix, which all belong to one set.
    pub(crate) fn with_prefix(set: &ErasureSet, prefix: Vec<u8>) -> Self {
        Self {
            prefix: prefix.clone(),
            ..Self::new(&set.into(), prefix)
        }
    }

    /// Limits a scan that has not started to the records above `marks`.
    pub(crate) fn above(mut self, marks: &HealWatermarks) -> Self {
        for drive in self.drives.values_mut() {
            let own = marks.iter().filter(|(slot, _)| drive.slots.contains(*slot));
            drive.above = Some(Arc::new(own.collect()));
        }
        self
    }

    /// Selects the drive for [`KeyReplicas::disk_position`].
    pub(crate) fn with_positions_of(mut self, drive: DriveNumber) -> Self {
        self.position_source = drive;
        self
    }

    /// Returns whether the disk positions of a slot's keys are those of the selected drive.
    pub(crate) fn has_selected_positions(&self, slot: Slot) -> bool {
        self.table
            .row(slot)
            .position_of(self.position_source)
            .is_some()
    }

    /// Returns the index key at which to resume.
    pub(crate) fn position(&self) -> &[u8] {
        &self.position
    }

    /// Returns whether every position of a slot has been scanned without gaps so far.
    pub(crate) fn is_complete(&self, slot: Slot) -> bool {
        self.fully_scanned_drives(slot).len() == self.namespace.width()
    }

    /// Returns the positions of a slot that have not failed so far.
    pub(crate) fn responsive_drives(&self, slot: Slot) -> DriveMask {
        self.responsive(slot)
            .map(|(position, _)| position)
            .collect()
    }

    /// Returns the positions of a slot that have been scanned without gaps so far.
    pub(crate) fn fully_scanned_drives(&self, slot: Slot) -> DriveMask {
        self.responsive(slot)
            .filter(|(_, drive)| !drive.has_gap)
            .map(|(position, _)| position)
            .collect()
    }

    fn responsive(&self, slot: Slot) -> impl Iterator<Item = (usize, &DriveScan)> {
        let current = self.namespace.rows.row(slot);
        let members = self.table.row(slot).members.iter().enumerate();
        members.filter_map(move |(position, member)| {
            let drive = self.drives.get(&member.number)?;
            let is_responsive = drive.state != CursorState::Failed
                && drive.slots.contains(slot)
                && current.members[position].number == member.number;
            is_responsive.then_some((position, drive))
        })
    }

    /// Returns the next key, or `None` at the end.
    pub(crate) async fn next(&mut self) -> Option<KeyReplicas> {
        loop {
            // A drive with a corrupt range resumes after the last key that other drives returned.
            for drive in self
                .drives
                .values_mut()
                .filter(|drive| drive.state == CursorState::Corrupt)
            {
                drive.cursor.page.next = Some(self.position.clone());
                drive.state = CursorState::Reading(1);
            }
            self.refill().await;
            let record_key = self
                .cursors()
                .filter_map(Cursor::record_key)
                .min()?
                .to_vec();
            let position = end_of_key(&record_key);
            let slot = slot_of_record(self.namespace.deployment, &record_key);
            let mut owners = self
                .drives
                .values()
                .filter(|drive| slot.is_none_or(|slot| drive.slots.contains(slot)));
            let is_in_scope = owners.any(|drive| drive.cursor.record_key() == Some(&record_key));
            let replicas = if self.cursors().any(|cursor| cursor.ends_inside(&record_key)) {
                self.sample_key(record_key, slot).await
            } else {
                self.take_records(record_key, slot, None)
            };
            self.position = position;
            if is_in_scope {
                return Some(replicas);
            }
        }
    }

    fn cursors(&self) -> impl Iterator<Item = &Cursor> {
        self.drives.values().map(|drive| &drive.cursor)
    }

    /// Compares a key that spans several pages, one `created_seq` at a time. Such a key has no
    /// single disk position.
    async fn sample_key(&mut self, record_key: Vec<u8>, slot: Option<Slot>) -> KeyReplicas {
        let mut sample = Sample::default();
        let mut replicas = KeyReplicas {
            record_key,
            slot,
            by_drive: vec![DriveContent::Records(Vec::new()); self.namespace.width()],
            disk_position: u64::MAX,
            has_live_version: false,
            has_inconsistent_version: false,
        };
        loop {
            let created_seq = |cursor: &Cursor| {
                let record = cursor.page.records.get(cursor.offset)?;
                (cursor.record_key()? == replicas.record_key).then_some(record.header.created_seq)
            };
            let newest = self.cursors().filter_map(created_seq).max();
            // After the last records, this still finds the drives that have failed.
            let version = self.take_records(replicas.record_key.clone(), slot, newest);
            replicas.has_live_version |= !version.all_versions_deleted();
            replicas.has_inconsistent_version |= !version.is_consistent();
            let is_selected = sample.selects(&version);
            for (kept, content) in replicas.by_drive.iter_mut().zip(version.by_drive) {
                match (kept, content) {
                    (DriveContent::Records(kept), DriveContent::Records(records)) => {
                        kept.extend(records.into_iter().filter(|_| is_selected));
                    }
                    (_, DriveContent::Records(_)) => {}
                    (kept, failure) => *kept = failure,
                }
            }
            if newest.is_none() {
                return replicas;
            }
            self.refill().await;
        }
    }

    /// Consumes the records of a key in the current pages, or only those with one `created_seq`.
    fn take_records(
        &mut self,
        record_key: Vec<u8>,
        slot: Option<Slot>,
        only: Option<SequenceNumber>,
    ) -> KeyReplicas {
        let count = |records: &[ScanRecord]| {
            records
                .iter()
                .take_while(|record| only.is_none_or(|only| only == record.header.created_seq))
                .count()
        };
        let mut by_drive = vec![DriveContent::Offline; self.namespace.width()];
        let mut disk_position = None;
        for (position, drive) in slot.into_iter().flat_map(|slot| self.responsive(slot)) {
            let records = drive.cursor.records_of(&record_key);
            let records = &records[..count(records)];
            let highest = records.iter().map(|record| record.disk_position).max();
            if drive.cursor.member.number == self.position_source {
                disk_position = highest.or(Some(u64::MAX));
            } else {
                disk_position = disk_position.or(highest);
            }
            by_drive[position] = if drive.state == CursorState::Corrupt
                || records.iter().any(|record| record.incomplete)
            {
                DriveContent::Unreadable
            } else {
                DriveContent::Records(records.iter().map(|record| record.header).collect())
            };
        }
        for DriveScan { cursor, .. } in self.drives.values_mut() {
            cursor.offset += count(cursor.records_of(&record_key));
        }
        KeyReplicas {
            record_key,
            slot,
            by_drive,
            disk_position: disk_position.unwrap_or(u64::MAX),
            has_live_version: false,
            has_inconsistent_version: false,
        }
    }

    /// Fetches pages for all exhausted cursors.
    async fn refill(&mut self) {
        let page_len_max = (RECORDS_IN_MEMORY_MAX / self.drives.len().max(1)).min(PAGE_LEN);
        let due = self
            .drives
            .values_mut()
            .filter(|drive| drive.cursor.needs_page() && drive.state != CursorState::Failed);
        join_all(due.map(|drive| drive.refill(&self.namespace, &self.prefix, page_len_max))).await;
    }
}

impl DriveScan {
    /// Fetches pages until the cursor has a key, has ended or has failed.
    ///
    /// On corruption, the drive is retried with single-record pages. If that fails too, it becomes
    /// [`CursorState::Corrupt`].
    async fn refill(&mut self, namespace: &Namespace, prefix: &[u8], page_len_max: usize) {
        while let CursorState::Reading(page_len) = self.state
            && self.cursor.needs_page()
        {
            let membership = namespace.rows.table().membership;
            let scan = Scan {
                start: self.cursor.page.next.clone().unwrap_or_default(),
                prefix: prefix.to_vec(),
                delimiter: None,
                selector: VersionSelector::Headers(Window::first(
                    namespace.services.history_window_len,
                )),
                max_records: page_len.min(page_len_max),
                membership,
            };
            let member = &self.cursor.member;
            let page = match self.above.clone() {
                Some(marks) => member.scan_above(scan, marks),
                None => member.scan(scan),
            };
            self.state = match page.await {
                Ok(page) => {
                    self.cursor.append(page);
                    // Grow the page size again after corruption has reduced it.
                    CursorState::Reading((page_len * 2).min(PAGE_LEN))
                }
                Err(drive::Error::Fenced { stored })
                    if stored > membership && namespace.rows.wait_for_membership(stored).await =>
                {
                    continue;
                }
                Err(drive::Error::Corrupt(_)) if page_len > 1 => CursorState::Reading(1),
                Err(drive::Error::Corrupt(reason)) => {
                    tracing::warn!(
                        drive = member.endpoint(),
                        reason,
                        "heal scan skips a corrupt range of the drive's index"
                    );
                    self.has_gap = true;
                    CursorState::Corrupt
                }
                // The server logs offline drives and nodes once, by name.
                Err(drive::Error::Offline(_)) => CursorState::Failed,
                Err(error) => {
                    tracing::warn!(drive = member.endpoint(), %error, "drive failed during heal scan");
                    CursorState::Failed
                }
            };
        }
    }
}
