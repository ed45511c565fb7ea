//! Where a register lives.

use std::sync::Arc;

use drive::RecordKey;
use placement::Location;
use types::{BucketId, DeploymentId, Geometry, ObjectKey, SequenceNumber, Slot};

/// The bucket and the key in a register's name, and where they live. `None` if it is damaged.
pub(crate) fn locate_record(
    deployment: DeploymentId,
    record_key: &RecordKey,
) -> Option<(BucketId, ObjectKey, Location)> {
    let bucket = record_key.bucket();
    let key = ObjectKey::parse(std::str::from_utf8(record_key.key()).ok()?).ok()?;
    let location = placement::locate(deployment, bucket, &key);
    Some((bucket, key, location))
}

/// Where an upload is, with its parts and the object that it is to become.
#[derive(Debug, Clone)]
pub(crate) struct UploadLocation {
    /// Its id: the order of its creation.
    pub(crate) id: SequenceNumber,
    pub(crate) upload: KeyLocation,
    pub(crate) object: KeyLocation,
    pub(crate) key: ObjectKey,
    bucket: BucketId,
    location: Location,
}

impl UploadLocation {
    /// The spot of an upload whose object is located there.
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

    /// The spot of the upload whose register this is.
    pub(crate) fn from_record_key(
        deployment: DeploymentId,
        record_key: &RecordKey,
    ) -> Option<Self> {
        let (bucket, key, location) = locate_record(deployment, record_key)?;
        let id = SequenceNumber::from_bytes(*record_key.as_bytes().last_chunk()?);
        Some(Self::new(bucket, &key, location, id))
    }

    /// The spot of another upload of the same object.
    pub(crate) fn with_id(&self, id: SequenceNumber) -> Self {
        Self::new(self.bucket, &self.key, self.location, id)
    }

    /// The spot of one of its parts.
    pub(crate) fn part(&self, number: u16) -> KeyLocation {
        let record_key = RecordKey::part(self.bucket, &self.key, self.id, number);
        KeyLocation::new(record_key, &self.location, number)
    }

    /// The prefix of the registers of its parts.
    pub(crate) fn parts_prefix(&self) -> Vec<u8> {
        RecordKey::upload_parts_prefix(self.bucket, &self.key, self.id)
    }
}

/// A register with its slot and rotation.
#[derive(Debug, Clone)]
pub(crate) struct KeyLocation {
    pub(crate) record_key: Arc<RecordKey>,
    pub(crate) slot: Slot,
    /// The part number, 0 for objects; part of every frame's identity.
    pub(crate) part: u16,
    rotation: u16,
}

impl KeyLocation {
    /// The spot of a register whose object is located there.
    pub(crate) fn new(record_key: RecordKey, location: &Location, part: u16) -> Self {
        Self {
            record_key: Arc::new(record_key),
            slot: location.slot,
            part,
            rotation: location.rotation,
        }
    }

    /// A spot whose rotation does not matter: for questions about rows alone.
    pub(crate) fn without_rotation(record_key: Arc<RecordKey>, slot: Slot) -> Self {
        Self {
            record_key,
            slot,
            part: 0,
            rotation: 0,
        }
    }

    /// The rotation of shards over the drives of a set.
    pub(crate) fn rotation(&self, geometry: Geometry) -> u8 {
        u8::try_from(usize::from(self.rotation) % geometry.drives()).unwrap_or(0)
    }

    /// The places of a set, those with data shards first.
    pub(crate) fn drives_in_shard_order(&self, geometry: Geometry) -> Vec<usize> {
        let rotation = u16::from(self.rotation(geometry));
        (0..geometry.drives())
            .map(|shard| placement::drive_of(rotation, shard, geometry.drives()))
            .collect()
    }
}
