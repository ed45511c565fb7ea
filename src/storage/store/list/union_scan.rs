//! Scans the union of all drives of a set, which also finds keys that only one drive has.

use std::cmp::Reverse;
use std::sync::Arc;

use drive::{HealWatermarks, Scan, ScanPage, ScanRecord, VersionSelector, Window};
use futures_util::future::join_all;
use quorum::DriveMask;
use types::{DataLocation, RecordHeader, RecordKind, SequenceNumber};

use crate::list::scan::{Cursor, end_of_key};
use crate::set::ErasureSet;

/// The page size, in records, while a drive's index is intact.
const PAGE_LEN: usize = 1_000;

/// Encodes a position in a scan of all sets: `set number (2, big endian) ‖ index key`.
pub(crate) fn join_position(set: usize, index_key: &[u8]) -> Vec<u8> {
    let set = u16::try_from(set).unwrap_or(u16::MAX);
    [&set.to_be_bytes(), index_key].concat()
}

/// Reverses [`join_position`]. An empty position is the start.
pub(crate) fn split_position(position: &[u8]) -> (usize, Vec<u8>) {
    let (set, index_key) = position.split_first_chunk().unwrap_or((&[0; 2], &[]));
    (u16::from_be_bytes(*set).into(), index_key.to_vec())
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

/// Iterates over all record keys of a set in order, with each drive's records.
pub(crate) struct UnionScan {
    set: Arc<ErasureSet>,
    cursors: Vec<(Cursor, CursorState)>,
    /// All keys before this index key have been returned.
    position: Vec<u8>,
    /// The drives on which a corrupt range was skipped. Keys that only they have in that range were
    /// missed.
    with_gaps: DriveMask,
    /// Only record keys with this prefix are returned.
    prefix: Vec<u8>,
    /// If set, drives may omit other slots and the records that these watermarks cover.
    above: Option<Arc<HealWatermarks>>,
    /// The index of the drive whose disk positions are reported.
    position_source: usize,
}

/// One record key with each drive's records, or with a [`Sample`] of them if its history is long.
pub(crate) struct KeyReplicas {
    pub(crate) record_key: Vec<u8>,
    pub(crate) by_drive: Vec<DriveContent>,
    /// The highest disk position of the key's records on the drive that
    /// [`UnionScan::with_positions_of`] selects, or `u64::MAX` if it has none.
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
    pub(crate) fn new(set: &Arc<ErasureSet>, position: Vec<u8>) -> Self {
        let cursor = |drive_index| {
            let page = ScanPage {
                next: Some(position.clone()),
                ..ScanPage::default()
            };
            (
                Cursor {
                    drive_index,
                    page,
                    offset: 0,
                },
                CursorState::Reading(PAGE_LEN),
            )
        };
        Self {
            set: Arc::clone(set),
            cursors: (0..set.len()).map(cursor).collect(),
            position,
            with_gaps: DriveMask::NONE,
            prefix: Vec::new(),
            above: None,
            position_source: 0,
        }
    }

    /// Starts a scan of the record keys with a prefix.
    pub(crate) fn with_prefix(set: &Arc<ErasureSet>, prefix: Vec<u8>) -> Self {
        Self {
            prefix: prefix.clone(),
            ..Self::new(set, prefix)
        }
    }

    /// Treats some drives as offline.
    pub(crate) fn without(mut self, drives: DriveMask) -> Self {
        for (cursor, state) in &mut self.cursors {
            if drives.contains(cursor.drive_index) {
                *state = CursorState::Failed;
            }
        }
        self
    }

    /// Limits a scan that has not started to the records above `marks`.
    pub(crate) fn above(mut self, marks: Arc<HealWatermarks>) -> Self {
        self.above = Some(marks);
        self
    }

    /// Selects the drive for [`KeyReplicas::disk_position`].
    pub(crate) fn with_positions_of(mut self, drive_index: usize) -> Self {
        self.position_source = drive_index;
        self
    }

    /// Returns the index key at which to resume.
    pub(crate) fn position(&self) -> &[u8] {
        &self.position
    }

    /// Returns whether every drive has been scanned without gaps so far.
    pub(crate) fn is_complete(&self) -> bool {
        self.fully_scanned_drives().len() == self.cursors.len()
    }

    /// Returns the drives that have not failed so far.
    pub(crate) fn responsive_drives(&self) -> DriveMask {
        let is_responsive = |(_, state): &&(Cursor, CursorState)| *state != CursorState::Failed;
        let responsive = self.cursors.iter().filter(is_responsive);
        responsive.map(|(cursor, _)| cursor.drive_index).collect()
    }

    /// Returns the drives that have been scanned without gaps so far.
    pub(crate) fn fully_scanned_drives(&self) -> DriveMask {
        self.responsive_drives().without(self.with_gaps)
    }

    /// Returns the next key, or `None` at the end.
    pub(crate) async fn next(&mut self) -> Option<KeyReplicas> {
        // A drive with a corrupt range resumes after the last key that other drives returned.
        for (cursor, state) in &mut self.cursors {
            if *state == CursorState::Corrupt {
                cursor.page.next = Some(self.position.clone());
                *state = CursorState::Reading(1);
            }
        }
        self.refill().await;
        let next_keys = self
            .cursors
            .iter()
            .filter_map(|(cursor, _)| cursor.record_key());
        let record_key = next_keys.min()?.to_vec();
        let position = end_of_key(&record_key);
        let mut cursors = self.cursors.iter();
        let replicas = if cursors.any(|(cursor, _)| cursor.ends_inside(&record_key)) {
            self.sample_key(record_key).await
        } else {
            self.take_records(record_key, None)
        };
        self.position = position;
        Some(replicas)
    }

    /// Compares a key that spans several pages, one `created_seq` at a time. Such a key has no
    /// single disk position.
    async fn sample_key(&mut self, record_key: Vec<u8>) -> KeyReplicas {
        let mut sample = Sample::default();
        let mut replicas = KeyReplicas {
            record_key,
            by_drive: vec![DriveContent::Records(Vec::new()); self.set.len()],
            disk_position: u64::MAX,
            has_live_version: false,
            has_inconsistent_version: false,
        };
        loop {
            let created_seq = |(cursor, _): &(Cursor, CursorState)| {
                let record = cursor.page.records.get(cursor.offset)?;
                (cursor.record_key()? == replicas.record_key).then_some(record.header.created_seq)
            };
            let newest = self.cursors.iter().filter_map(created_seq).max();
            // After the last records, this still finds the drives that have failed.
            let version = self.take_records(replicas.record_key.clone(), newest);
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
    fn take_records(&mut self, record_key: Vec<u8>, only: Option<SequenceNumber>) -> KeyReplicas {
        let mut by_drive = vec![DriveContent::Offline; self.set.len()];
        let mut disk_position = None;
        for (cursor, state) in &mut self.cursors {
            let has_key = cursor.record_key() == Some(record_key.as_slice());
            let rest = cursor.page.records.get(cursor.offset..).unwrap_or_default();
            let is_taken = |record: &&ScanRecord| {
                has_key
                    && rest.first().map(|first| &first.record_key) == Some(&record.record_key)
                    && only.is_none_or(|only| only == record.header.created_seq)
            };
            let len = rest.iter().take_while(is_taken).count();
            let content = rest.get(..len).unwrap_or_default();
            if cursor.drive_index == self.position_source {
                disk_position = content.iter().map(|record| record.disk_position).max();
            }
            if let Some(slot) = by_drive.get_mut(cursor.drive_index) {
                *slot = match state {
                    CursorState::Reading(_) if content.iter().any(|record| record.incomplete) => {
                        DriveContent::Unreadable
                    }
                    CursorState::Reading(_) => {
                        DriveContent::Records(content.iter().map(|record| record.header).collect())
                    }
                    CursorState::Corrupt => DriveContent::Unreadable,
                    CursorState::Failed => DriveContent::Offline,
                };
            }
            cursor.offset += len;
        }
        KeyReplicas {
            record_key,
            by_drive,
            disk_position: disk_position.unwrap_or(u64::MAX),
            has_live_version: false,
            has_inconsistent_version: false,
        }
    }

    /// Fetches pages for all exhausted cursors.
    ///
    /// On corruption, a drive is retried with single-record pages. If that fails too, it becomes
    /// [`CursorState::Corrupt`].
    async fn refill(&mut self) {
        let window = Window::first(self.set.services.history_window_len);
        loop {
            let is_due = |(cursor, state): &&mut (Cursor, CursorState)| {
                let is_reading = matches!(state, CursorState::Reading(_));
                is_reading && cursor.is_exhausted() && cursor.page.next.is_some()
            };
            let due: Vec<_> = self.cursors.iter_mut().filter(is_due).collect();
            if due.is_empty() {
                return;
            }
            let fetch = |(cursor, state): &mut (Cursor, CursorState)| {
                let drive = self.set.drives.get(cursor.drive_index).cloned();
                let max_records = match state {
                    CursorState::Reading(page_len) => *page_len,
                    CursorState::Corrupt | CursorState::Failed => 1,
                };
                let scan = Scan {
                    start: cursor.page.next.clone().unwrap_or_default(),
                    prefix: self.prefix.clone(),
                    delimiter: None,
                    selector: VersionSelector::Headers(window),
                    max_records,
                };
                let above = self.above.clone();
                async move {
                    let drive = drive.ok_or(drive::Error::Missing)?;
                    let page = match above {
                        Some(marks) => drive.scan_above(scan, marks).await?,
                        None => drive.scan(scan).await?,
                    };
                    // Grow the page size again after corruption has reduced it.
                    Ok::<_, drive::Error>((page, (max_records * 2).min(PAGE_LEN)))
                }
            };
            let mut due = due;
            let pages = join_all(due.iter_mut().map(|cursor| fetch(cursor))).await;
            for ((cursor, state), page) in due.into_iter().zip(pages) {
                match page {
                    Ok((page, page_len)) => {
                        cursor.page = page;
                        cursor.offset = 0;
                        *state = CursorState::Reading(page_len);
                    }
                    Err(drive::Error::Corrupt(_)) if *state != CursorState::Reading(1) => {
                        *state = CursorState::Reading(1);
                    }
                    Err(drive::Error::Corrupt(reason)) => {
                        tracing::warn!(
                            drive = self.set.endpoint(cursor.drive_index),
                            reason,
                            "heal scan skips a corrupt range of the drive's index"
                        );
                        *state = CursorState::Corrupt;
                        self.with_gaps.insert(cursor.drive_index);
                    }
                    // The server logs offline drives and nodes once, by name.
                    Err(drive::Error::Offline(_)) => *state = CursorState::Failed,
                    Err(error) => {
                        let drive = self.set.endpoint(cursor.drive_index);
                        tracing::warn!(drive, %error, "drive failed during heal scan");
                        *state = CursorState::Failed;
                    }
                }
            }
        }
    }
}
