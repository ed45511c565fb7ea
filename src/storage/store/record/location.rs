//! Maps record keys to their slot and shard rotation, and represents sets of slots.

use std::sync::Arc;

use drive::RecordKey;
use placement::Location;
use types::{BucketId, DeploymentId, Geometry, ObjectKey, SequenceNumber, Slot};

const WORDS: usize = 16;

/// Returns the bucket, object key and placement of a record key, or `None` if it is corrupt.
pub(crate) fn locate_record(
    deployment: DeploymentId,
    record_key: &RecordKey,
) -> Option<(BucketId, ObjectKey, Location)> {
    let bucket = record_key.bucket();
    let key = ObjectKey::parse(std::str::from_utf8(record_key.key()).ok()?).ok()?;
    let location = placement::locate(deployment, bucket, &key);
    Some((bucket, key, location))
}

/// The locations of a multipart upload, its parts and its target object.
#[derive(Debug, Clone)]
pub(crate) struct UploadLocation {
    /// The upload ID, which is the sequence number at which the upload was created.
    pub(crate) id: SequenceNumber,
    pub(crate) upload: KeyLocation,
    pub(crate) object: KeyLocation,
    pub(crate) key: ObjectKey,
    bucket: BucketId,
    location: Location,
}

impl UploadLocation {
    /// Returns the location of upload `id` for the object at `location`.
    pub(crate) fn new(
        bucket: BucketId,
        key: &ObjectKey,
        location: Location,
        id: SequenceNumber,
    ) -> Self {
        Self {
            id,
            upload: KeyLocation::new(RecordKey::upload(bucket, key, id), &location, 0),
            object: KeyLocation::new(RecordKey::object(bucket, key), &location, 0),
            bucket,
            key: key.clone(),
            location,
        }
    }

    /// Returns the location of the upload with this record key, or `None` if the key is corrupt.
    pub(crate) fn from_record_key(
        deployment: DeploymentId,
        record_key: &RecordKey,
    ) -> Option<Self> {
        let (bucket, key, location) = locate_record(deployment, record_key)?;
        let id = SequenceNumber::from_bytes(*record_key.as_bytes().last_chunk()?);
        Some(Self::new(bucket, &key, location, id))
    }

    /// Returns the location of another upload to the same object.
    pub(crate) fn with_id(&self, id: SequenceNumber) -> Self {
        Self::new(self.bucket, &self.key, self.location, id)
    }

    /// Returns the location of part `number`.
    pub(crate) fn part(&self, number: u16) -> KeyLocation {
        let record_key = RecordKey::part(self.bucket, &self.key, self.id, number);
        KeyLocation::new(record_key, &self.location, number)
    }

    /// Returns the prefix shared by the record keys of all parts.
    pub(crate) fn parts_prefix(&self) -> Vec<u8> {
        RecordKey::upload_parts_prefix(self.bucket, &self.key, self.id)
    }
}

/// A record key with its slot and shard rotation.
#[derive(Debug, Clone)]
pub(crate) struct KeyLocation {
    pub(crate) record_key: Arc<RecordKey>,
    pub(crate) slot: Slot,
    /// The part number, 0 for objects; part of every frame's identity.
    pub(crate) part: u16,
    rotation: u16,
}

impl KeyLocation {
    /// Returns the location of a record key that belongs to the object at `location`.
    pub(crate) fn new(record_key: RecordKey, location: &Location, part: u16) -> Self {
        Self {
            record_key: Arc::new(record_key),
            slot: location.slot,
            part,
            rotation: location.rotation,
        }
    }

    /// Returns a location with rotation 0, for operations that do not place shards.
    pub(crate) fn without_rotation(record_key: Arc<RecordKey>, slot: Slot) -> Self {
        Self {
            record_key,
            slot,
            part: 0,
            rotation: 0,
        }
    }

    /// Returns the rotation of shards over the drives of a set.
    pub(crate) fn rotation(&self, geometry: Geometry) -> u8 {
        u8::try_from(usize::from(self.rotation) % geometry.drives()).unwrap_or(0)
    }

    /// Returns the set's drive indices in shard order, so that data shards come first.
    pub(crate) fn drives_in_shard_order(&self, geometry: Geometry) -> Vec<usize> {
        let rotation = u16::from(self.rotation(geometry));
        (0..geometry.drives())
            .map(|shard| placement::drive_of(rotation, shard, geometry.drives()))
            .collect()
    }
}

/// A set of slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct SlotMask([u64; WORDS]);

impl SlotMask {
    /// The length of the encoding, in bytes.
    pub(crate) const LEN: usize = WORDS * 8;

    /// Returns the set of all slots.
    pub(crate) fn all() -> Self {
        (0..Slot::COUNT).map(Slot::new).collect()
    }

    /// Returns whether the set contains every slot.
    pub(crate) fn is_all(&self) -> bool {
        *self == Self::all()
    }

    /// Returns the union.
    pub(crate) fn or(mut self, other: Self) -> Self {
        for (word, other_word) in self.0.iter_mut().zip(other.0) {
            *word |= other_word;
        }
        self
    }

    /// Returns whether the set contains `slot`.
    pub(crate) fn contains(&self, slot: Slot) -> bool {
        let word = self.0.get(slot.index() / 64);
        word.is_some_and(|word| word & (1 << (slot.index() % 64)) != 0)
    }

    /// Returns the intersection.
    pub(crate) fn and(mut self, other: Self) -> Self {
        for (word, other_word) in self.0.iter_mut().zip(other.0) {
            *word &= other_word;
        }
        self
    }

    /// Returns the slots that are not in `other`.
    pub(crate) fn without(self, other: Self) -> Self {
        self.and(Self(other.0.map(|word| !word)))
    }

    pub(crate) fn to_bytes(self) -> [u8; Self::LEN] {
        let mut bytes = [0; Self::LEN];
        for (chunk, word) in bytes.chunks_exact_mut(8).zip(self.0) {
            chunk.copy_from_slice(&word.to_le_bytes());
        }
        bytes
    }

    pub(crate) fn from_bytes(bytes: [u8; Self::LEN]) -> Self {
        let mut slots = Self::default();
        for (word, chunk) in slots.0.iter_mut().zip(bytes.as_chunks().0) {
            *word = u64::from_le_bytes(*chunk);
        }
        slots
    }
}

impl FromIterator<Slot> for SlotMask {
    fn from_iter<I: IntoIterator<Item = Slot>>(slots: I) -> Self {
        let mut mask = Self::default();
        for slot in slots {
            if let Some(word) = mask.0.get_mut(slot.index() / 64) {
                *word |= 1 << (slot.index() % 64);
            }
        }
        mask
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_all_requires_every_slot() {
        let mask: SlotMask = (0..Slot::COUNT - 1).map(Slot::new).collect();
        let last: SlotMask = [Slot::new(Slot::COUNT - 1)].into_iter().collect();
        assert!(!mask.is_all() && mask.or(last).is_all());
        assert_eq!(mask.and(last), SlotMask::default());
        assert_eq!(SlotMask::from_bytes(mask.to_bytes()), mask);
    }
}
