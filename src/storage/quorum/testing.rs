//! Builders of records and drive responses for unit tests.

use types::{
    DataId, DataLocation, Epoch, Etag, Geometry, RecordHeader, RecordKind, SequenceNumber,
    StorageClass, Timestamp, VersionId,
};

use crate::responses::{QuorumResponses, ReplicaRecord};

/// Returns the given sequence number in epoch 1.
pub(crate) fn seq_at(sequence: u64) -> SequenceNumber {
    SequenceNumber::new(Epoch::new(0, 1), sequence)
}

/// Returns a builder for null versions with the given geometry.
pub(crate) fn null(data: u8, parity: u8) -> HeaderBuilder {
    HeaderBuilder {
        versioned: false,
        geometry: Geometry::new(data, parity).unwrap(),
    }
}

/// Returns a builder for non-null versions with the given geometry.
pub(crate) fn versioned(data: u8, parity: u8) -> HeaderBuilder {
    HeaderBuilder {
        versioned: true,
        ..null(data, parity)
    }
}

/// Builds object record headers.
#[derive(Clone, Copy)]
pub(crate) struct HeaderBuilder {
    versioned: bool,
    geometry: Geometry,
}

impl HeaderBuilder {
    /// Returns a record that creates a version at `sequence`, without a predecessor.
    pub(crate) fn at(self, sequence: u64) -> RecordHeader {
        self.after(sequence, 0)
    }

    /// Returns a record that creates a version at `sequence`, with the predecessor `prev`.
    pub(crate) fn after(self, sequence: u64, prev: u64) -> RecordHeader {
        let seq = seq_at(sequence);
        RecordHeader {
            kind: RecordKind::Object,
            version: if self.versioned {
                VersionId::Versioned(seq)
            } else {
                VersionId::Null
            },
            created_seq: seq,
            seq,
            prev: if prev == 0 {
                SequenceNumber::ZERO
            } else {
                seq_at(prev)
            },
            size: 1,
            modified: Timestamp::from_millis(0),
            etag: Etag::Md5([0; 16]),
            geometry: self.geometry,
            rotation: 0,
            write_set: types::WriteSet::Any,
            class: StorageClass::Standard,
            location: DataLocation::Inline,
            data_id: DataId::from_bytes(seq.to_bytes()),
            foreign: None,
        }
    }
}

/// Returns a later record of the same version.
pub(crate) fn updated(header: RecordHeader, sequence: u64) -> RecordHeader {
    RecordHeader {
        seq: seq_at(sequence),
        ..header
    }
}

/// Returns a tombstone for the version.
pub(crate) fn deleted(header: RecordHeader, sequence: u64) -> RecordHeader {
    RecordHeader {
        kind: RecordKind::Tombstone,
        location: DataLocation::None,
        ..updated(header, sequence)
    }
}

/// Turns the record into a delete marker.
pub(crate) fn marker(header: RecordHeader) -> RecordHeader {
    RecordHeader {
        kind: RecordKind::DeleteMarker,
        location: DataLocation::None,
        ..header
    }
}

/// Returns a replica that is not marked as committed.
pub(crate) fn unmarked(header: RecordHeader) -> ReplicaRecord {
    ReplicaRecord {
        header,
        committed: false,
    }
}

/// Returns a replica that is marked as committed.
pub(crate) fn marked(header: RecordHeader) -> ReplicaRecord {
    ReplicaRecord {
        header,
        committed: true,
    }
}

/// Builds responses from each drive's records. `None` leaves the drive pending.
pub(crate) fn votes(per_drive: &[Option<&[ReplicaRecord]>]) -> QuorumResponses {
    let mut responses = QuorumResponses::new(per_drive.len());
    for (drive_index, records) in per_drive.iter().enumerate() {
        if let Some(records) = records {
            responses.add_vote(drive_index, records.to_vec());
        }
    }
    responses
}
