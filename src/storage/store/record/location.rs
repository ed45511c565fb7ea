//! Maps record keys to their slot and shard rotation.

use std::sync::Arc;

use drive::RecordKey;
use placement::Location;
use types::{BucketId, DeploymentId, Geometry, ObjectKey, SequenceNumber, Slot};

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

/// Returns the slot of an encoded record key, or `None` if it is corrupt.
pub(crate) fn slot_of_record(deployment: DeploymentId, record_key: &[u8]) -> Option<Slot> {
    let (_, _, location) = locate_record(deployment, &RecordKey::from_bytes(record_key)?)?;
    Some(location.slot)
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
