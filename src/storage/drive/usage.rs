//! Bucket usage counters, and the rule by which the records of a key contribute to them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::AddAssign;
use std::time::Duration;

use types::{
    BucketId, DataLocation, Etag, QuotaCharge, RecordHeader, RecordKind, SequenceNumber, VersionId,
    sort_versions,
};

use crate::distribution::ObjectDistribution;
use crate::record_key::KeySpace;

/// The typical length of a record's index entry, in bytes.
const INDEX_ENTRY_LEN: u64 = 180;
/// The ETag in the headers of an upload that the server has created for a copy, and of its parts.
pub const INTERNAL_UPLOAD: Etag = Etag::Multipart([0; 16], 0);

/// The usage of one bucket in one or more slots.
///
/// Values are ordered by `bytes` first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct UsageCounters {
    /// Total size of all object versions.
    pub bytes: u64,
    /// Bytes charged for the parts of multipart uploads, including those that await removal.
    pub part_bytes: u64,
    /// Keys whose current version is an object.
    pub objects: u64,
    /// Object versions other than the null version.
    pub versions: u64,
    /// Delete markers.
    pub delete_markers: u64,
    /// Open multipart uploads.
    pub uploads: u64,
    /// Objects by size, and keys by number of versions.
    pub distribution: ObjectDistribution,
    /// Object versions by their number of parity shards. No setting exceeds a parity of 8, so
    /// versions with that much are not counted. Nor are empty ones.
    pub parities: [u64; 8],
    /// Bytes charged for versions, delete markers and open uploads in addition to `bytes`.
    pub overhead_bytes: u64,
    /// All versions, delete markers and open uploads.
    pub charged_objects: u64,
    /// The part of `bytes` that is in noncurrent versions.
    pub noncurrent_bytes: u64,
}

/// The usage of a range of buckets in a set of slots, according to the records on one drive.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DriveUsage {
    /// The counters of the buckets that are not empty.
    pub buckets: BTreeMap<BucketId, UsageCounters>,
    /// Changes made within this time may be missing. Zero if none are.
    pub lag: Duration,
}

impl UsageCounters {
    /// Returns all counters, in the order in which a drive stores them.
    pub(crate) fn fields_mut(&mut self) -> impl Iterator<Item = &mut u64> {
        let totals = [
            &mut self.bytes,
            &mut self.part_bytes,
            &mut self.objects,
            &mut self.versions,
            &mut self.delete_markers,
            &mut self.uploads,
        ];
        let ObjectDistribution { sizes, versions } = &mut self.distribution;
        totals
            .into_iter()
            .chain(sizes)
            .chain(versions)
            .chain(&mut self.parities)
            .chain([&mut self.overhead_bytes, &mut self.charged_objects])
            .chain([&mut self.noncurrent_bytes])
    }

    /// Replaces each counter with `op(counter, other counter)`. With wrapping operations, a value
    /// can hold a difference in two's complement.
    pub(crate) fn combine(&mut self, mut other: Self, op: fn(u64, u64) -> u64) {
        for (field, other) in self.fields_mut().zip(other.fields_mut()) {
            *field = op(*field, *other);
        }
    }

    /// Appends a bitmap of the nonzero counters, then their values.
    pub(crate) fn encode(mut self, bytes: &mut Vec<u8>) {
        let fields = self.fields_mut().enumerate();
        let bitmap = fields.map(|(bit, field)| u64::from(*field != 0) << bit);
        write_varint(bytes, bitmap.sum());
        for field in self.fields_mut().filter(|field| **field != 0) {
            write_varint(bytes, *field);
        }
    }

    /// Reverses [`Self::encode`], and advances `bytes`. Counters that they lack are zero.
    pub(crate) fn decode(bytes: &mut &[u8]) -> Self {
        let bitmap = read_varint(bytes);
        let mut counters = Self::default();
        for (bit, field) in counters.fields_mut().enumerate() {
            if bitmap & (1 << bit) != 0 {
                *field = read_varint(bytes);
            }
        }
        counters
    }

    /// Returns whether all counters are zero.
    pub(crate) fn is_zero(&self) -> bool {
        *self == Self::default()
    }
}

impl AddAssign for UsageCounters {
    fn add_assign(&mut self, other: Self) {
        self.combine(other, u64::saturating_add);
    }
}

/// Appends `number` in LEB128.
fn write_varint(bytes: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        bytes.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    bytes.push(number.to_le_bytes()[0]);
}

fn read_varint(bytes: &mut &[u8]) -> u64 {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = bytes.split_off_first().copied().unwrap_or(0);
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            break;
        }
    }
    number
}

/// Estimates the bytes that a record and its shards take on one drive.
fn estimate_stored_bytes(header: &RecordHeader, record_len: u32) -> u64 {
    let shard_len = match header.location {
        DataLocation::None => 0,
        _ => header.size.div_ceil(header.geometry.data() as u64),
    };
    shard_len.saturating_add(u64::from(record_len) + INDEX_ENTRY_LEN)
}

/// Computes the usage of one record key from its records, which are added in index order.
///
/// Only the newest record of each version counts, whether or not it is marked committed. Dropping
/// superseded records therefore does not change the result.
#[derive(Default)]
pub(crate) struct KeyUsage {
    counters: UsageCounters,
    stored_bytes: u64,
    /// The last version seen, other than the null version.
    last_version: Option<SequenceNumber>,
    /// The newest record of the null version, whose records are not adjacent, and its length.
    null: Option<(RecordHeader, u32)>,
    /// The last version to be created, among those that are not late.
    current: Option<RecordHeader>,
    late: Vec<RecordHeader>,
    /// Objects and delete markers, other than the null version.
    version_count: u64,
}

impl KeyUsage {
    /// Adds the next record, which takes `record_len` bytes without its inline data.
    pub(crate) fn add_record(&mut self, header: &RecordHeader, record_len: u32) {
        if header.version == VersionId::Null {
            if self.null.is_none_or(|(null, _)| null.seq < header.seq) {
                self.null = Some((*header, record_len));
            }
        } else if self.last_version.replace(header.created_seq) != Some(header.created_seq) {
            self.add_version(header, record_len);
        }
    }

    fn add_version(&mut self, header: &RecordHeader, record_len: u32) {
        let has_id = u64::from(header.version != VersionId::Null);
        match header.kind {
            RecordKind::Object => {
                self.counters.versions += has_id;
                self.counters.bytes = self.counters.bytes.wrapping_add(header.size);
                if let Some(count) = self.counters.parities.get_mut(header.geometry.parity()) {
                    *count += u64::from(header.size > 0);
                }
            }
            RecordKind::DeleteMarker => self.counters.delete_markers += 1,
            RecordKind::Tombstone => return,
        }
        let stored_bytes = estimate_stored_bytes(header, record_len);
        self.stored_bytes = self.stored_bytes.wrapping_add(stored_bytes);
        let charge = QuotaCharge::for_record(header.size, record_len.into());
        self.counters.overhead_bytes += charge.bytes - header.size;
        self.counters.charged_objects += charge.objects;
        self.version_count += has_id;
        let is_older = |current: RecordHeader| current.created_seq < header.created_seq;
        if header.is_late() {
            self.late.push(*header);
        } else if self.current.is_none_or(is_older) {
            self.current = Some(*header);
        }
    }

    /// Returns whether older versions can only add to the totals: they change neither the current
    /// version, nor the range of the version count, nor a null version that was already added.
    pub(crate) fn is_saturated(&self) -> bool {
        let [.., (last_range, _)] = ObjectDistribution::VERSION_RANGES;
        self.version_count >= last_range && self.current.is_some() && self.null.is_none()
    }

    /// Returns the usage of the key, which belongs to `space`, and the bytes that the drive stores.
    pub(crate) fn finish(mut self, space: KeySpace) -> (UsageCounters, u64) {
        if let Some((null, record_len)) = self.null {
            self.add_version(&null, record_len);
        }
        if !self.late.is_empty() {
            self.late.extend(self.current);
            self.late.sort_by_key(|header| Reverse(header.created_seq));
            sort_versions(&mut self.late, |header| header);
            self.current = self.late.first().copied();
        }
        let mut counters = UsageCounters::default();
        let Some(current) = self.current else {
            return (counters, 0);
        };
        // The copy has reserved its quota, and no client could free what a crash leaves of it.
        let is_internal = current.etag == INTERNAL_UPLOAD;
        match space {
            KeySpace::Uploads if is_internal => counters.uploads = 1,
            KeySpace::Parts if is_internal => {}
            KeySpace::Uploads => {
                counters.uploads = 1;
                counters.charged_objects = 1;
                counters.overhead_bytes = self.counters.overhead_bytes;
            }
            KeySpace::Parts => {
                counters.part_bytes = current.size.saturating_add(self.counters.overhead_bytes)
            }
            KeySpace::Objects => {
                counters = self.counters;
                counters.distribution.add_key(self.version_count);
                counters.noncurrent_bytes = counters.bytes;
                if current.kind == RecordKind::Object {
                    counters.noncurrent_bytes = counters.bytes.wrapping_sub(current.size);
                    counters.objects = 1;
                    counters.distribution.add_object(current.size);
                }
            }
        }
        (counters, self.stored_bytes)
    }
}
