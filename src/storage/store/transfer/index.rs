//! Reads the index of one drive, regardless of the positions that it holds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use drive::{
    Drive, Error, Fence, HealWatermarks, QueueEntryId, QueueScan, QueueWrite, Scan, ScanPage,
    ScanRecord, VersionSelector, Window,
};
use types::{Epoch, SequenceNumber, SlotMask};

use crate::queue::drives::{self as queue, REMOVALS_PER_REQUEST};

/// The page size in records.
const PAGE_LEN: usize = 1_000;

/// The records of a key, by `(created_seq, seq)`.
pub(super) type KeyRecords = BTreeMap<(SequenceNumber, SequenceNumber), ScanRecord>;

/// Returns a membership index that no drive rejects. A transfer relies on its fences instead.
pub(super) fn any_membership() -> Epoch {
    Epoch::MAX
}

/// Iterates over the keys of a drive. It may also return keys of other slots.
pub(super) struct IndexReader {
    drive: Arc<dyn Drive>,
    slots: Arc<HealWatermarks>,
    prefix: Vec<u8>,
    page: ScanPage,
    offset: usize,
}

impl IndexReader {
    pub(super) fn new(drive: &Arc<dyn Drive>, slots: SlotMask, prefix: &[u8]) -> Self {
        Self {
            drive: Arc::clone(drive),
            slots: Arc::new(HealWatermarks::covering_nothing(slots)),
            prefix: prefix.to_vec(),
            page: ScanPage {
                next: Some(prefix.to_vec()),
                ..ScanPage::default()
            },
            offset: 0,
        }
    }

    /// Returns the next record key without consuming it, or `None` at the end.
    pub(super) async fn peek(&mut self) -> Result<Option<&[u8]>, Error> {
        while self.offset == self.page.records.len() {
            let Some(start) = self.page.next.clone() else {
                return Ok(None);
            };
            let scan = Scan {
                start,
                prefix: self.prefix.clone(),
                delimiter: None,
                selector: VersionSelector::Headers(Window::first(PAGE_LEN)),
                max_records: PAGE_LEN,
                membership: any_membership(),
            };
            self.page = self.drive.scan_above(scan, Arc::clone(&self.slots)).await?;
            self.offset = 0;
        }
        let range = &self.page.records[self.offset].record_key;
        let record_key = self
            .page
            .key_bytes
            .get(range.start as usize..range.end as usize);
        record_key
            .map(Some)
            .ok_or(Error::Corrupt("malformed scan page"))
    }

    /// Consumes the records of a key, if it is the next one.
    pub(super) async fn take(&mut self, record_key: &[u8]) -> Result<KeyRecords, Error> {
        let mut records = KeyRecords::new();
        while self.peek().await? == Some(record_key) {
            let record = self.page.records[self.offset].clone();
            records.insert((record.header.created_seq, record.header.seq), record);
            self.offset += 1;
        }
        Ok(records)
    }
}

/// Raises a fence, and returns the queue entries of its slot.
pub(super) async fn list_queue(
    drive: &dyn Drive,
    fence: Fence,
) -> Result<BTreeSet<QueueEntryId>, Error> {
    let mut ids = BTreeSet::new();
    let mut next = Some(QueueEntryId::first_of_key(fence.slot, 0));
    while let Some(start) = next {
        let page = drive
            .scan_queue(QueueScan {
                fences: [fence].into(),
                start,
                max_entries: queue::PAGE_LEN,
            })
            .await?;
        if !page.fenced.is_empty() {
            return Err(Error::Fenced {
                stored: fence.epoch,
            });
        }
        ids.extend(page.entries.into_iter().map(|(id, _)| id));
        next = page.next;
    }
    Ok(ids)
}

/// Removes queue entries of the fence's slot.
pub(super) async fn remove_from_queue(
    drive: &dyn Drive,
    fence: Fence,
    ids: BTreeSet<QueueEntryId>,
) -> Result<(), Error> {
    for ids in Vec::from_iter(ids).chunks(REMOVALS_PER_REQUEST) {
        drive
            .write_queue(QueueWrite {
                fence: Some(fence),
                insert: Vec::new(),
                remove: ids.to_vec(),
            })
            .await?;
    }
    Ok(())
}
