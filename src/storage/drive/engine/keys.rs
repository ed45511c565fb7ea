//! Index keys and values of the metadata KV, shard file generations, usage counters and queue
//! entries.

use types::{DataId, Slot};

use super::index_value::META_TAG;
use crate::queue_entry::QueueEntryId;
use crate::usage::UsageCounters;

/// The lower bound of record keys. Smaller keys use the reserved bucket ID 0.
pub(super) const RECORDS_START: [u8; 8] = [0, 0, 0, 0, 0, 0, 0, 1];
/// Bucket ID 0, followed by the key space of the metadata KV.
const META_PREFIX: [u8; 9] = [0, 0, 0, 0, 0, 0, 0, 0, 9];
/// Bucket ID 0, followed by the key space of shard file generations.
const FILE_PREFIX: [u8; 9] = [0, 0, 0, 0, 0, 0, 0, 0, 8];
const FILE_TAG: u8 = 0x11;
/// Bucket ID 0, followed by the key space of the usage counters of whole buckets.
const USAGE_PREFIX: [u8; 9] = [0, 0, 0, 0, 0, 0, 0, 0, 10];
/// Bucket ID 0, followed by the key space of the usage counters of single slots.
const SLOT_USAGE_PREFIX: [u8; 9] = [0, 0, 0, 0, 0, 0, 0, 0, 12];
const USAGE_TAG: u8 = 0x15;
/// First byte of the stamp that validates the usage counters.
pub(super) const STAMP_TAG: u8 = 0x13;
/// Bucket ID 0, followed by the key space of queue entries.
pub(super) const QUEUE_PREFIX: [u8; 9] = [0, 0, 0, 0, 0, 0, 0, 0, 11];
/// The number of leading bytes that the index keys of one change's queue entries share.
pub(super) const CHANGE_KEY_LEN: usize = QUEUE_PREFIX.len() + 26;
const QUEUE_TAG: u8 = 0x14;

/// Converts a metadata KV key or key prefix to its index form.
pub(super) fn meta_key(name: &[u8]) -> Vec<u8> {
    [&META_PREFIX[..], name].concat()
}

/// The inverse of [`meta_key`].
pub(super) fn meta_name(key: &[u8]) -> Option<&[u8]> {
    key.strip_prefix(&META_PREFIX)
}

/// Encodes a metadata KV value for the index.
pub(super) fn meta_value(value: &[u8]) -> Vec<u8> {
    [&[META_TAG], value].concat()
}

/// The inverse of [`meta_value`].
pub(super) fn parse_meta(value: &[u8]) -> Option<&[u8]> {
    value.strip_prefix(&[META_TAG])
}

/// Returns the index key of a shard file's generation. Generation 0 is not stored.
pub(super) fn file_key(data: DataId) -> Vec<u8> {
    [&FILE_PREFIX[..], &data.to_bytes()].concat()
}

/// Encodes a generation for the index.
pub(super) fn file_value(generation: u32) -> Vec<u8> {
    [&[FILE_TAG], &generation.to_le_bytes()[..]].concat()
}

/// The inverse of [`file_value`].
pub(super) fn parse_file(value: &[u8]) -> Option<u32> {
    let bytes = value.strip_prefix(&[FILE_TAG])?;
    bytes.try_into().ok().map(u32::from_le_bytes)
}

/// Identifies usage counters: a bucket ID with the namespace in its top byte, and a slot or `None`
/// for the sum over all slots.
pub(super) type UsageId = (u64, Option<Slot>);

/// Returns the index key of usage counters.
pub(super) fn usage_key((bucket, slot): UsageId) -> Vec<u8> {
    let bucket = &bucket.to_be_bytes()[..];
    match slot {
        Some(slot) => [&SLOT_USAGE_PREFIX, bucket, &slot.to_stored().to_be_bytes()].concat(),
        None => [&USAGE_PREFIX, bucket].concat(),
    }
}

/// The inverse of [`usage_key`].
pub(super) fn parse_usage_key(key: &[u8]) -> Option<UsageId> {
    let (prefix, id) = key.split_first_chunk()?;
    let (bucket, slot) = id.split_first_chunk()?;
    let slot = match (*prefix, slot) {
        (USAGE_PREFIX, []) => None,
        (SLOT_USAGE_PREFIX, &[high, low]) => {
            Some(Slot::from_stored(u16::from_be_bytes([high, low])))
        }
        _ => return None,
    };
    Some((u64::from_be_bytes(*bucket), slot))
}

/// Encodes usage counters for the index.
pub(super) fn usage_value(counters: UsageCounters) -> Vec<u8> {
    let mut value = vec![USAGE_TAG];
    counters.encode(&mut value);
    value
}

/// The inverse of [`usage_value`]. It ignores trailing bytes.
pub(super) fn parse_usage(value: &[u8]) -> UsageCounters {
    UsageCounters::decode(&mut value.strip_prefix(&[USAGE_TAG]).unwrap_or_default())
}

/// Returns the index key of a queue entry.
pub(super) fn queue_key(id: QueueEntryId) -> Vec<u8> {
    [&QUEUE_PREFIX[..], &id.to_bytes()].concat()
}

/// Encodes the body of a queue entry for the index.
pub(super) fn queue_value(body: &[u8]) -> Vec<u8> {
    [&[QUEUE_TAG], body].concat()
}

/// The inverse of [`queue_key`] and [`queue_value`].
pub(super) fn parse_queue<'v>(key: &[u8], value: &'v [u8]) -> Option<(QueueEntryId, &'v [u8])> {
    let id = QueueEntryId::from_bytes(key.strip_prefix(&QUEUE_PREFIX)?)?;
    Some((id, value.strip_prefix(&[QUEUE_TAG])?))
}
