//! The encoding of the entries in a log batch.

use types::{DataId, Epoch, Slot};

use super::bytes::{FieldReader, len32};
use super::log_record::{EncryptedRecord, FreedSpace};
use crate::api::CommitWatermark;

/// On-disk tag of a record entry. The tags of the other kinds follow.
pub(super) const RECORD: u8 = 1;
const FENCE: u8 = 2;
const WATERMARK: u8 = 3;
const FLOOR: u8 = 4;
const DROP: u8 = 5;
const META: u8 = 6;
const REBUILD_STATE: u8 = 7;
const FILE: u8 = 8;
const QUEUE: u8 = 9;

/// Maximum length of a metadata KV key in bytes.
pub(super) const MAX_META_KEY_LEN: usize = 64;

/// Appends an entry header whose length [`end_entry`] fills in.
pub(super) fn begin_entry(out: &mut Vec<u8>, kind: u8) {
    out.extend_from_slice(&[kind, 0, 0, 0, 0, 0, 0, 0]);
}

/// Pads the entry at `offset` to a multiple of eight bytes, and stores its length.
pub(super) fn end_entry(out: &mut Vec<u8>, offset: usize) {
    let len = (out.len() - offset).next_multiple_of(8);
    out.resize(offset + len, 0);
    if let Some(len_field) = out.get_mut(offset + 4..offset + 8) {
        len_field.copy_from_slice(&len32(len).to_le_bytes());
    }
}

/// Appends a raised fence.
pub(super) fn put_fence(out: &mut Vec<u8>, slot: Slot, epoch: Epoch) {
    put_slot_entry(out, FENCE, slot, &[epoch.as_u64()]);
}

/// Appends a commit watermark.
pub(super) fn put_watermark(out: &mut Vec<u8>, watermark: &CommitWatermark) {
    put_slot_entry(
        out,
        WATERMARK,
        watermark.slot,
        &[
            watermark.epoch.as_u64(),
            watermark.committed,
            watermark.complete,
        ],
    );
}

/// Appends a commit floor: the slot's records from earlier epochs are all committed.
pub(super) fn put_floor(out: &mut Vec<u8>, slot: Slot, epoch: Epoch) {
    put_slot_entry(out, FLOOR, slot, &[epoch.as_u64()]);
}

fn put_slot_entry(out: &mut Vec<u8>, kind: u8, slot: Slot, numbers: &[u64]) {
    let offset = out.len();
    begin_entry(out, kind);
    out.extend_from_slice(&slot.to_stored().to_le_bytes());
    out.extend_from_slice(&[0; 6]);
    for number in numbers {
        out.extend_from_slice(&number.to_le_bytes());
    }
    end_entry(out, offset);
}

/// Appends the removal of a record. `key` is its encrypted index key.
pub(super) fn put_drop(out: &mut Vec<u8>, key: &[u8], freed: FreedSpace) {
    let offset = out.len();
    begin_entry(out, DROP);
    out.extend_from_slice(&freed.segment.to_le_bytes());
    out.extend_from_slice(&freed.bytes.to_le_bytes());
    out.extend_from_slice(&len32(key.len()).to_le_bytes());
    out.extend_from_slice(key);
    end_entry(out, offset);
}

/// Appends a metadata KV write.
pub(super) fn put_meta(out: &mut Vec<u8>, key: &[u8], value: Option<&[u8]>) {
    let offset = out.len();
    begin_entry(out, META);
    out.extend_from_slice(&len32(key.len()).to_le_bytes());
    out.extend_from_slice(
        &value
            .map_or(u32::MAX, |value| len32(value.len()))
            .to_le_bytes(),
    );
    out.extend_from_slice(key);
    out.extend_from_slice(value.unwrap_or_default());
    end_entry(out, offset);
}

/// Appends encrypted insertions and removals of queue entries.
pub(super) fn put_queue(out: &mut Vec<u8>, changes: &[u8]) {
    let offset = out.len();
    begin_entry(out, QUEUE);
    out.extend_from_slice(&len32(changes.len()).to_le_bytes());
    out.extend_from_slice(changes);
    end_entry(out, offset);
}

/// Appends the current generation of a shard file, or its removal if `generation` is `None`.
pub(super) fn put_file(out: &mut Vec<u8>, data: DataId, generation: Option<u32>) {
    let offset = out.len();
    begin_entry(out, FILE);
    out.extend_from_slice(&data.to_bytes());
    out.extend_from_slice(&generation.unwrap_or(u32::MAX).to_le_bytes());
    end_entry(out, offset);
}

/// Appends a change of the drive's rebuild state.
pub(super) fn put_rebuild_state(out: &mut Vec<u8>, rebuild_state: RebuildState) {
    let offset = out.len();
    begin_entry(out, REBUILD_STATE);
    out.extend_from_slice(&[rebuild_state.code(), 0, 0, 0, 0, 0, 0, 0]);
    end_entry(out, offset);
}

/// Whether a drive counts toward the read quorum (commit rule 10, drive admission).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RebuildState {
    /// The drive counts toward the read quorum.
    InSync,
    /// The drive does not count toward the read quorum until its rebuild completes.
    Rebuilding,
}

impl RebuildState {
    /// Returns the on-disk code.
    pub(super) fn code(self) -> u8 {
        match self {
            Self::InSync => 0,
            Self::Rebuilding => 1,
        }
    }

    /// Parses an on-disk code.
    pub(super) fn from_code(code: u8) -> Option<Self> {
        match code {
            0 => Some(Self::InSync),
            1 => Some(Self::Rebuilding),
            _ => None,
        }
    }
}

/// A decoded log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Entry<'b> {
    /// A version record.
    Record(EncryptedRecord<'b>),
    /// A raised fence.
    Fence(Slot, Epoch),
    /// A commit watermark.
    Watermark(CommitWatermark),
    /// A commit floor: the epoch below which all records of a slot are committed.
    Floor(Slot, Epoch),
    /// The removal of a record.
    Drop {
        /// The encrypted index key.
        key: &'b [u8],
        /// The log space that the record occupied.
        freed: FreedSpace,
    },
    /// A metadata KV write.
    Meta {
        /// The key.
        key: &'b [u8],
        /// The encrypted value, or `None` for a deletion.
        value: Option<&'b [u8]>,
    },
    /// A change of the drive's rebuild state.
    RebuildState(RebuildState),
    /// The current generation of a shard file, or `None` if the file was removed.
    File(DataId, Option<u32>),
    /// Encrypted insertions and removals of queue entries.
    Queue(&'b [u8]),
}

/// Decodes the first entry and returns it with the remaining bytes, or `None` if it is malformed.
pub(super) fn decode(bytes: &[u8]) -> Option<(Entry<'_>, &[u8])> {
    let mut fields = FieldReader(bytes);
    let kind = fields.u8()?;
    fields.expect_zeros(3)?;
    let len = fields.len()?;
    let (entry, rest) = bytes.split_at_checked(len).filter(|_| len >= 8)?;
    let entry = match kind {
        RECORD => {
            let record = EncryptedRecord::decode(entry)?;
            let is_complete = record.location(0, 0).bytes() <= len as u64;
            is_complete.then_some(Entry::Record(record))?
        }
        FENCE | WATERMARK | FLOOR => decode_slot_entry(kind, entry)?,
        DROP => {
            let mut fields = FieldReader(entry.get(8..)?);
            let freed = FreedSpace {
                segment: fields.u64()?,
                bytes: fields.u32()?,
            };
            let len = fields.len()?;
            let key = fields.bytes(len)?;
            Entry::Drop { key, freed }
        }
        META => {
            let mut fields = FieldReader(entry.get(8..)?);
            let key = fields.len()?;
            let value = fields.u32()?;
            let key = fields.bytes(key)?;
            let value = match value {
                u32::MAX => None,
                len => Some(fields.bytes(usize::try_from(len).ok()?)?),
            };
            Entry::Meta { key, value }
        }
        REBUILD_STATE => Entry::RebuildState(RebuildState::from_code(*entry.get(8)?)?),
        FILE => {
            let mut fields = FieldReader(entry.get(8..)?);
            let data = DataId::from_bytes(fields.array()?);
            let generation = fields.u32()?;
            Entry::File(data, (generation != u32::MAX).then_some(generation))
        }
        QUEUE => {
            let mut fields = FieldReader(entry.get(8..)?);
            let len = fields.len()?;
            Entry::Queue(fields.bytes(len)?)
        }
        _ => return None,
    };
    Some((entry, rest))
}

fn decode_slot_entry(kind: u8, entry: &[u8]) -> Option<Entry<'_>> {
    let mut fields = FieldReader(entry.get(8..)?);
    let slot = Slot::from_stored(fields.u16()?);
    fields.expect_zeros(6)?;
    let epoch = Epoch::from_u64(fields.u64()?);
    match kind {
        FENCE => Some(Entry::Fence(slot, epoch)),
        FLOOR => Some(Entry::Floor(slot, epoch)),
        _ => Some(Entry::Watermark(CommitWatermark {
            slot,
            epoch,
            committed: fields.u64()?,
            complete: fields.u64()?,
        })),
    }
}

#[cfg(test)]
mod tests {
    use types::NamespaceId;

    use super::*;

    #[test]
    fn every_entry_kind_round_trips() {
        let slot = Slot::new(77).in_namespace(NamespaceId::new(5));
        let watermark = CommitWatermark {
            slot,
            epoch: Epoch::new(0, 3),
            committed: 9,
            complete: 8,
        };
        let freed = FreedSpace {
            segment: 4,
            bytes: 500,
        };
        let mut bytes = Vec::new();
        put_fence(&mut bytes, slot, Epoch::new(0, 4));
        put_watermark(&mut bytes, &watermark);
        put_floor(&mut bytes, slot, Epoch::new(0, 2));
        put_drop(&mut bytes, b"some key", freed);
        put_meta(&mut bytes, b"name", Some(b"value"));
        put_meta(&mut bytes, b"name", Some(b""));
        put_meta(&mut bytes, b"name", None);
        put_rebuild_state(&mut bytes, RebuildState::Rebuilding);
        let data = DataId::from_bytes([6; 16]);
        put_file(&mut bytes, data, Some(3));
        put_file(&mut bytes, data, None);
        put_queue(&mut bytes, b"changes");
        let mut rest = &bytes[..];
        let mut found = Vec::new();
        while let Some((entry, after)) = decode(rest) {
            found.push(entry);
            rest = after;
        }
        assert!(rest.is_empty());
        let expected = [
            Entry::Fence(slot, Epoch::new(0, 4)),
            Entry::Watermark(watermark),
            Entry::Floor(slot, Epoch::new(0, 2)),
            Entry::Drop {
                key: b"some key",
                freed,
            },
            Entry::Meta {
                key: b"name",
                value: Some(b"value"),
            },
            Entry::Meta {
                key: b"name",
                value: Some(b""),
            },
            Entry::Meta {
                key: b"name",
                value: None,
            },
            Entry::RebuildState(RebuildState::Rebuilding),
            Entry::File(data, Some(3)),
            Entry::File(data, None),
            Entry::Queue(b"changes"),
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn malformed_entries_do_not_panic() {
        for seed in 0..2000u32 {
            let mut bytes: Vec<u8> = (0..seed % 300)
                .map(|pos| ((pos * seed) >> 3) as u8)
                .collect();
            let kind = (seed % 8) as u8;
            if let [first, _, _, _, low, high, ..] = &mut bytes[..] {
                *first = kind;
                *low = (seed % 300) as u8;
                *high = 0;
            }
            decode(&bytes);
            if let Some(record) = EncryptedRecord::decode(&bytes) {
                record
                    .decrypt_unverified(&crate::encryption::tests::keys(1, 2).derive("rows"))
                    .index_key();
            }
        }
    }
}
