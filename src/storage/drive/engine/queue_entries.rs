//! Stores the entries of the durable queue in the index.
//!
//! Like the metadata KV, an entry is held in the index itself. It keeps no log segment alive,
//! however long its target is down.

use std::ops::Range;

use bytes::Bytes;

use super::bytes::{FieldReader, len32};
use super::committer::{Change, Committer, LogSpace};
use super::entry;
use super::keys;
use super::shared::EngineState;
use crate::api::Error;
use crate::queue_entry::{QueueEntry, QueueEntryId, QueuePage, QueueRead, QueueScan, QueueWrite};

/// The body length that marks a removal in the log.
const REMOVED: u32 = u32::MAX;
/// Upper bound on the size of a log entry without its changes.
const LOG_ENTRY_OVERHEAD: usize = 48;

const MALFORMED: Error = Error::Corrupt("malformed index entry");

/// Returns an upper bound on the size of the log entry for these changes.
pub(super) fn max_encoded_len(insert: &[QueueEntry], removals: usize) -> usize {
    let bodies: usize = insert.iter().map(|entry| entry.body.len()).sum();
    LOG_ENTRY_OVERHEAD + bodies + (insert.len() + removals) * (QueueEntryId::LEN_MAX + 4)
}

/// Passes each change in the plaintext of a log entry to `apply`, as an index key and value.
/// Returns `None` if it is malformed.
pub(super) fn decode_changes(
    plaintext: &[u8],
    mut apply: impl FnMut(&[u8], Option<&[u8]>),
) -> Option<()> {
    let mut fields = FieldReader(plaintext);
    while !fields.0.is_empty() {
        let (id, rest) = QueueEntryId::parse_prefix(fields.0)?;
        fields.0 = rest;
        let body = match fields.u32()? {
            REMOVED => None,
            len => Some(fields.bytes(usize::try_from(len).ok()?)?),
        };
        apply(&keys::queue_key(id), body.map(keys::queue_value).as_deref());
    }
    Some(())
}

impl Committer {
    /// Validates a queue write and adds it to the batch.
    pub(super) fn prepare_queue_write(
        &mut self,
        write: &QueueWrite,
        space: LogSpace,
    ) -> Result<(), Error> {
        if let Some(fence) = write.fence {
            self.raise_fence(fence, space)?;
        }
        if space < LogSpace::Low || space == LogSpace::Low && !write.insert.is_empty() {
            return Err(Error::Full);
        }
        self.put_queue_changes(&write.insert, &write.remove);
        Ok(())
    }

    /// Adds insertions and removals to the batch, as one encrypted log entry.
    pub(super) fn put_queue_changes(&mut self, insert: &[QueueEntry], remove: &[QueueEntryId]) {
        if insert.is_empty() && remove.is_empty() {
            return;
        }
        let mut plaintext = Vec::with_capacity(max_encoded_len(insert, remove.len()));
        let insertions = insert.iter().map(|entry| (entry.id, Some(&entry.body[..])));
        for (id, body) in insertions.chain(remove.iter().map(|id| (*id, None))) {
            plaintext.extend_from_slice(&id.to_bytes());
            plaintext.extend(body.map_or(REMOVED, |body| len32(body.len())).to_le_bytes());
            plaintext.extend_from_slice(body.unwrap_or_default());
            let change = body.map_or(Change::Remove, |body| Change::Raw(keys::queue_value(body)));
            self.pending.push_update(&[&keys::queue_key(id)], change);
        }
        let encrypted = self.shared.log_keys.values.encrypt_with_mac(&plaintext);
        entry::put_queue(&mut self.pending.buffer, &encrypted);
    }
}

impl EngineState {
    /// Reads one page of a queue scan. The caller has already raised the fences. The page ends
    /// early after `max_deletions` deleted entries.
    pub(super) fn scan_queue(
        &self,
        scan: &QueueScan,
        max_deletions: usize,
    ) -> Result<QueuePage, Error> {
        let mut page = QueuePage::default();
        let limits = 0..max_deletions.max(1);
        self.read_queue_ids(scan, limits, &mut page)
            .map_err(|error| self.track_error(error))?;
        let watermarks = self.watermarks.read();
        for (id, is_committed) in &mut page.entries {
            *is_committed = watermarks.covers(id.change.slot, id.change.seq);
        }
        // A later leaseholder may have moved entries to another namespace during the read. Its
        // fence becomes visible with that batch, which the lock waits for.
        drop(watermarks);
        drop(self.batch_lock.lock());
        let fenced = scan.fences.iter();
        let fenced = fenced.filter(|fence| fence.epoch < self.fence(fence.slot));
        page.fenced = fenced.map(|fence| fence.slot).collect();
        Ok(page)
    }

    fn read_queue_ids(
        &self,
        scan: &QueueScan,
        mut deletions: Range<usize>,
        page: &mut QueuePage,
    ) -> Result<(), Error> {
        let mut iter = self.tree().iter_from(&keys::queue_key(scan.start))?;
        let mut slots = scan.fences.iter().map(|fence| fence.slot).peekable();
        while let Some((key, value)) = iter.next_entry()?
            && let Some(encoded) = key.strip_prefix(&keys::QUEUE_PREFIX)
        {
            let id = QueueEntryId::from_bytes(encoded).ok_or(MALFORMED)?;
            while slots.next_if(|slot| *slot < id.change.slot).is_some() {}
            let Some(&slot) = slots.peek() else { break };
            if slot > id.change.slot {
                iter.seek(&keys::queue_key(QueueEntryId::first_of_key(slot, 0)))?;
            } else if page.entries.len() >= scan.max_entries.max(1) || deletions.is_empty() {
                page.next = Some(id);
                break;
            } else if value.is_some() {
                page.entries.push((id, false));
            } else {
                deletions.next();
            }
        }
        Ok(())
    }

    /// Returns the entries of some changes, in ascending order.
    pub(super) fn read_queue(&self, read: QueueRead) -> Result<Vec<QueueEntry>, Error> {
        self.try_read_queue(read)
            .map_err(|error| self.track_error(error))
    }

    fn try_read_queue(&self, mut read: QueueRead) -> Result<Vec<QueueEntry>, Error> {
        read.changes.sort_unstable();
        read.changes.dedup();
        let tree = self.tree();
        let mut found = Vec::new();
        for change in &read.changes {
            let start = keys::queue_key(QueueEntryId::first_of(*change));
            let mut iter = tree.iter_from(&start)?;
            while let Some((key, value)) = iter.next_with_prefix(&start[..keys::CHANGE_KEY_LEN])? {
                let (id, body) = keys::parse_queue(key, value).ok_or(MALFORMED)?;
                if read.selects(&id) {
                    let body = Bytes::copy_from_slice(body);
                    found.push(QueueEntry { id, body });
                }
            }
        }
        Ok(found)
    }
}
