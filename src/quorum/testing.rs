//! Rows and ballots for the tests of this room.

use types::{
    DataId, DataLocation, Epoch, Etag, Geometry, RecordHeader, RecordKind, SequenceNumber,
    StorageClass, Timestamp, VersionId,
};

use crate::responses::{QuorumResponses, ReplicaRecord};

/// The order with this number in epoch 1.
pub(crate) fn seq_at(sequence: u64) -> SequenceNumber {
    SequenceNumber::new(Epoch::new(0, 1), sequence)
}

/// An object of the null version, coded k + m.
pub(crate) fn null(data: u8, parity: u8) -> HeaderBuilder {
    HeaderBuilder {
        versioned: false,
        geometry: Geometry::new(data, parity).unwrap(),
    }
}

/// An object of a version of its own, coded k + m.
pub(crate) fn versioned(data: u8, parity: u8) -> HeaderBuilder {
    HeaderBuilder {
        versioned: true,
        ..null(data, parity)
    }
}

/// Makes heads of one kind of version.
#[derive(Clone, Copy)]
pub(crate) struct HeaderBuilder {
    versioned: bool,
    geometry: Geometry,
}

impl HeaderBuilder {
    /// The row that creates a version at this order, and looked at nothing.
    pub(crate) fn at(self, sequence: u64) -> RecordHeader {
        self.after(sequence, 0)
    }

    /// The row that creates a version at this order, after the one at `prev`.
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
        }
    }
}

/// The same version changed at a later order.
pub(crate) fn updated(header: RecordHeader, sequence: u64) -> RecordHeader {
    RecordHeader {
        seq: seq_at(sequence),
        ..header
    }
}

/// The version deleted at a later order.
pub(crate) fn deleted(header: RecordHeader, sequence: u64) -> RecordHeader {
    RecordHeader {
        kind: RecordKind::Tombstone,
        location: DataLocation::None,
        ..updated(header, sequence)
    }
}

/// A delete marker in the place of this version.
pub(crate) fn marker(header: RecordHeader) -> RecordHeader {
    RecordHeader {
        kind: RecordKind::DeleteMarker,
        location: DataLocation::None,
        ..header
    }
}

/// A row not known to be settled.
pub(crate) fn unmarked(header: RecordHeader) -> ReplicaRecord {
    ReplicaRecord {
        header,
        committed: false,
    }
}

/// A row known to be settled.
pub(crate) fn marked(header: RecordHeader) -> ReplicaRecord {
    ReplicaRecord {
        header,
        committed: true,
    }
}

/// A ballot from what each place says; `None` has not answered.
pub(crate) fn votes(per_drive: &[Option<&[ReplicaRecord]>]) -> QuorumResponses {
    let mut responses = QuorumResponses::new(per_drive.len());
    for (drive_index, records) in per_drive.iter().enumerate() {
        if let Some(records) = records {
            responses.add_vote(drive_index, records.to_vec());
        }
    }
    responses
}
