//! Conversions between the types of the `drive` crate and protobuf messages.
//!
//! Input comes from another node, possibly of another release. Decoders return `None` if it is
//! invalid.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use drive::{
    CommitWatermark, DriveRecord, Fence, Record, RecordKey, ScanRecord, Status, VersionSelector,
    WatermarkUpdate,
};
use types::{
    DataId, DeploymentId, DriveId, DriveNumber, Epoch, Etag, Geometry, RecordHeader,
    SequenceNumber, Slot, Timestamp, VersionId, WriteSet,
};

use crate::{self as proto, Convert};

const ID_LEN: usize = 16;

impl From<[u8; ID_LEN]> for proto::Id {
    fn from(bytes: [u8; ID_LEN]) -> Self {
        let seq = SequenceNumber::from_bytes(bytes);
        Self {
            high: seq.epoch.as_u64(),
            low: seq.sequence,
        }
    }
}

impl From<proto::Id> for [u8; ID_LEN] {
    fn from(id: proto::Id) -> Self {
        SequenceNumber::new(Epoch::from_u64(id.high), id.low).to_bytes()
    }
}

macro_rules! ids {
    ($($id:ident),*) => {
        $(impl From<proto::Id> for $id {
            fn from(id: proto::Id) -> Self {
                Self::from_bytes(id.into())
            }
        })*
    };
}

ids!(DataId, DriveId, DeploymentId);

impl From<SequenceNumber> for proto::SequenceNumber {
    fn from(seq: SequenceNumber) -> Self {
        Self {
            epoch: seq.epoch.as_u64(),
            sequence: seq.sequence,
        }
    }
}

impl From<proto::SequenceNumber> for SequenceNumber {
    fn from(seq: proto::SequenceNumber) -> Self {
        Self::new(Epoch::from_u64(seq.epoch), seq.sequence)
    }
}

/// Decodes a slot of a drive request, which includes its namespace.
pub fn decode_slot(stored: u32) -> Option<Slot> {
    u16::try_from(stored).ok().map(Slot::from_stored)
}

impl From<&drive::HealWatermarks> for proto::HealWatermarks {
    fn from(marks: &drive::HealWatermarks) -> Self {
        let encode = |(slot, mark): (Slot, SequenceNumber)| (slot.to_stored().into(), mark.into());
        Self {
            by_slot: marks.iter().map(encode).collect(),
        }
    }
}

/// Decodes heal watermarks. Returns `None` if a slot is out of range.
pub fn decode_heal_watermarks(marks: proto::HealWatermarks) -> Option<drive::HealWatermarks> {
    let marks = marks.by_slot.into_iter();
    marks
        .map(|(slot, mark)| Some((decode_slot(slot)?, mark.into())))
        .collect()
}

impl From<Fence> for proto::Fence {
    fn from(fence: Fence) -> Self {
        Self {
            slot: fence.slot.to_stored().into(),
            epoch: fence.epoch.as_u64(),
        }
    }
}

/// Decodes a fence, whose slot must exist.
pub fn decode_fence(fence: proto::Fence) -> Option<Fence> {
    Some(Fence {
        slot: decode_slot(fence.slot)?,
        epoch: Epoch::from_u64(fence.epoch),
    })
}

/// Encodes a record key as it is stored in the index.
pub fn encode_record_key(record_key: &RecordKey) -> Bytes {
    Bytes::copy_from_slice(record_key.as_bytes())
}

/// Decodes and validates a record key.
pub fn decode_record_key(bytes: &Bytes) -> Option<Arc<RecordKey>> {
    RecordKey::from_bytes(bytes).map(Arc::new)
}

/// Concatenates data IDs.
pub fn encode_files(files: &[DataId]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(files.len() * ID_LEN);
    for file in files {
        bytes.extend_from_slice(&file.to_bytes());
    }
    bytes.freeze()
}

/// Splits concatenated data IDs.
pub fn decode_files(bytes: &Bytes) -> Option<Arc<[DataId]>> {
    let (files, rest) = bytes.as_chunks::<ID_LEN>();
    let files = files.iter().map(|id| DataId::from_bytes(*id));
    rest.is_empty().then(|| files.collect())
}

impl From<&RecordHeader> for proto::RecordHeader {
    fn from(header: &RecordHeader) -> Self {
        let proto::Etag {
            digest,
            parts,
            encrypted,
        } = header.etag.to_proto();
        let shards = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        Self {
            kind: header.kind.to_proto(),
            version: match header.version {
                VersionId::Null => None,
                VersionId::Versioned(seq) => Some(seq.into()),
            },
            created_seq: Some(header.created_seq.into()),
            seq: Some(header.seq.into()),
            prev: Some(header.prev.into()),
            size: header.size,
            modified_ms: header.modified.as_millis(),
            etag: digest,
            etag_parts: parts,
            etag_encrypted: encrypted,
            data_shards: shards(header.geometry.data()),
            parity_shards: shards(header.geometry.parity()),
            rotation: header.rotation.into(),
            write_set: u32::from_le_bytes(header.write_set.to_bytes()),
            class: header.class.to_proto(),
            location: header.location.to_proto(),
            data_id: Some(header.data_id.to_bytes().into()),
            foreign: header.foreign.to_proto(),
        }
    }
}

/// Decodes and validates a record header.
pub fn decode_header(header: &proto::RecordHeader) -> Option<RecordHeader> {
    let shards = |count: u32| u8::try_from(count).ok();
    Some(RecordHeader {
        kind: Convert::from_proto(header.kind)?,
        version: match header.version {
            None => VersionId::Null,
            Some(seq) => VersionId::Versioned(seq.into()),
        },
        created_seq: header.created_seq?.into(),
        seq: header.seq?.into(),
        prev: header.prev?.into(),
        size: header.size,
        modified: Timestamp::from_millis(header.modified_ms),
        etag: Etag::from_proto(proto::Etag {
            digest: header.etag,
            parts: header.etag_parts,
            encrypted: header.etag_encrypted,
        })?,
        geometry: Geometry::new(shards(header.data_shards)?, shards(header.parity_shards)?).ok()?,
        rotation: u8::try_from(header.rotation).ok()?,
        write_set: WriteSet::from_bytes(header.write_set.to_le_bytes())?,
        class: Convert::from_proto(header.class)?,
        location: Convert::from_proto(header.location)?,
        data_id: header.data_id?.into(),
        foreign: Convert::from_proto(header.foreign)?,
    })
}

/// Encodes a record without its header.
fn encode_record_body(record: &Record) -> proto::Record {
    proto::Record {
        header: None,
        files: encode_files(&record.files),
        metadata: record.metadata.clone(),
    }
}

/// Encodes a record with its header.
pub fn encode_record(record: &Record) -> proto::Record {
    proto::Record {
        header: Some((&record.header).into()),
        ..encode_record_body(record)
    }
}

/// Decodes a record whose header is already decoded.
pub fn decode_record(header: RecordHeader, record: proto::Record) -> Option<Arc<Record>> {
    Some(Arc::new(Record {
        header,
        files: decode_files(&record.files)?,
        metadata: record.metadata,
    }))
}

impl From<DriveRecord> for proto::StoredRecord {
    fn from(stored: DriveRecord) -> Self {
        Self {
            header: Some((&stored.header).into()),
            committed: stored.committed,
            record: stored.record.as_deref().map(encode_record_body),
            inline: stored.inline,
        }
    }
}

/// Decodes a record as one drive stores it.
pub fn decode_stored_record(stored: proto::StoredRecord) -> Option<DriveRecord> {
    let header = decode_header(&stored.header?)?;
    let record = match stored.record {
        Some(record) => Some(decode_record(header, record)?),
        None => None,
    };
    Some(DriveRecord {
        header,
        committed: stored.committed,
        record,
        inline: stored.inline,
    })
}

impl From<&ScanRecord> for proto::ScanRecord {
    fn from(record: &ScanRecord) -> Self {
        Self {
            key_start: record.record_key.start,
            key_end: record.record_key.end,
            header: Some((&record.header).into()),
            committed: record.committed,
            incomplete: record.incomplete,
            disk_position: record.disk_position,
        }
    }
}

/// Decodes a scan record, whose key must lie within the `names_len` bytes of the page's names.
pub fn decode_scan_record(record: &proto::ScanRecord, names_len: usize) -> Option<ScanRecord> {
    let end = usize::try_from(record.key_end).ok()?;
    (record.key_start <= record.key_end && end <= names_len).then_some(())?;
    Some(ScanRecord {
        record_key: record.key_start..record.key_end,
        header: decode_header(record.header.as_ref()?)?,
        committed: record.committed,
        incomplete: record.incomplete,
        disk_position: record.disk_position,
    })
}

impl From<VersionSelector> for proto::VersionSelector {
    fn from(selector: VersionSelector) -> Self {
        let selector = match selector {
            VersionSelector::Latest => proto::version_selector::Selector::Latest(true),
            VersionSelector::CreatedAt(seq) => {
                proto::version_selector::Selector::CreatedSeq(seq.into())
            }
            VersionSelector::Id(id) => proto::version_selector::Selector::Id(id.into()),
            VersionSelector::Null => proto::version_selector::Selector::Null(true),
            VersionSelector::All => proto::version_selector::Selector::All(true),
            VersionSelector::Window(window) => {
                proto::version_selector::Selector::Window(window.to_proto())
            }
            VersionSelector::Headers(window) => {
                proto::version_selector::Selector::Headers(window.to_proto())
            }
            VersionSelector::FirstLate => proto::version_selector::Selector::FirstLate(true),
            VersionSelector::Exact(created_seq, seq) => {
                proto::version_selector::Selector::Exact((created_seq, seq).into())
            }
        };
        Self {
            selector: Some(selector),
        }
    }
}

/// Decodes a version selector, which must be present.
pub fn decode_selector(selector: Option<proto::VersionSelector>) -> Option<VersionSelector> {
    Some(match selector?.selector? {
        proto::version_selector::Selector::Latest(_) => VersionSelector::Latest,
        proto::version_selector::Selector::CreatedSeq(seq) => {
            VersionSelector::CreatedAt(seq.into())
        }
        proto::version_selector::Selector::Id(id) => VersionSelector::Id(id.into()),
        proto::version_selector::Selector::Null(_) => VersionSelector::Null,
        proto::version_selector::Selector::All(_) => VersionSelector::All,
        proto::version_selector::Selector::Window(window) => {
            VersionSelector::Window(Convert::from_proto(window)?)
        }
        proto::version_selector::Selector::Headers(window) => {
            VersionSelector::Headers(Convert::from_proto(window)?)
        }
        proto::version_selector::Selector::FirstLate(_) => VersionSelector::FirstLate,
        proto::version_selector::Selector::Exact(id) => {
            let (created_seq, seq) = decode_record_id(id)?;
            VersionSelector::Exact(created_seq, seq)
        }
    })
}

impl From<(SequenceNumber, SequenceNumber)> for proto::RecordId {
    fn from(value: (SequenceNumber, SequenceNumber)) -> Self {
        let (created_seq, seq) = value;
        Self {
            created_seq: Some(created_seq.into()),
            seq: Some(seq.into()),
        }
    }
}

/// Decodes a record's `(created_seq, seq)`.
pub fn decode_record_id(id: proto::RecordId) -> Option<(SequenceNumber, SequenceNumber)> {
    Some((id.created_seq?.into(), id.seq?.into()))
}

/// Encodes pairs of drive number and log position.
pub fn encode_peers(peers: &[(DriveNumber, u64)]) -> Vec<proto::PeerLogPosition> {
    let peer = |(drive, position): &(DriveNumber, u64)| proto::PeerLogPosition {
        drive: drive.to_proto(),
        log_position: *position,
    };
    peers.iter().map(peer).collect()
}

/// Decodes pairs of drive number and log position, and skips invalid ones.
pub fn decode_peers(peers: &[proto::PeerLogPosition]) -> Vec<(DriveNumber, u64)> {
    let peer = |peer: &proto::PeerLogPosition| {
        Some((DriveNumber::from_proto(peer.drive)?, peer.log_position))
    };
    peers.iter().filter_map(peer).collect()
}

impl From<&WatermarkUpdate> for proto::Watermarks {
    fn from(watermarks: &WatermarkUpdate) -> Self {
        let mark = |mark: &CommitWatermark| proto::CommitWatermark {
            slot: mark.slot.to_stored().into(),
            epoch: mark.epoch.as_u64(),
            committed: mark.committed,
            complete: mark.complete,
        };
        let floor = |(slot, epoch): &(Slot, Epoch)| {
            let slot = *slot;
            let epoch = *epoch;
            Fence { slot, epoch }.into()
        };
        Self {
            watermarks: watermarks.watermarks.iter().map(mark).collect(),
            floors: watermarks.floors.iter().map(floor).collect(),
            peers: encode_peers(&watermarks.peer_positions),
        }
    }
}

/// Decodes commit watermarks, whose slots must exist.
pub fn decode_watermarks(watermarks: &proto::Watermarks) -> Option<WatermarkUpdate> {
    let mark = |mark: &proto::CommitWatermark| {
        Some(CommitWatermark {
            slot: decode_slot(mark.slot)?,
            epoch: Epoch::from_u64(mark.epoch),
            committed: mark.committed,
            complete: mark.complete,
        })
    };
    let floor = |floor: &proto::Fence| decode_fence(*floor).map(|floor| (floor.slot, floor.epoch));
    Some(WatermarkUpdate {
        watermarks: watermarks
            .watermarks
            .iter()
            .map(mark)
            .collect::<Option<_>>()?,
        floors: watermarks.floors.iter().map(floor).collect::<Option<_>>()?,
        peer_positions: decode_peers(&watermarks.peers),
    })
}

/// Encodes a drive's status, with the reason if it is offline.
pub fn encode_status(status: Status) -> (proto::Status, String) {
    let status = match status {
        Status::Online => proto::Status::Online,
        Status::Rebuilding => proto::Status::Rebuilding,
        Status::ReadOnly => proto::Status::ReadOnly,
        Status::Full => proto::Status::Full,
        Status::Offline(reason) => return (proto::Status::Offline, reason.to_string()),
    };
    (status, String::new())
}

/// Decodes a drive's status. `reason` applies only if it is offline.
pub fn decode_status(status: proto::Status, reason: String) -> Status {
    match status {
        proto::Status::Online => Status::Online,
        proto::Status::Rebuilding => Status::Rebuilding,
        proto::Status::ReadOnly => Status::ReadOnly,
        proto::Status::Full => Status::Full,
        proto::Status::Offline => Status::Offline(reason.into()),
    }
}

impl From<tonic::Status> for proto::ErrorStatus {
    fn from(status: tonic::Status) -> Self {
        Self {
            code: i32::from(status.code()).try_into().unwrap_or(0),
            message: status.message().to_owned(),
            details: status.details().to_vec().into(),
        }
    }
}

impl From<proto::ErrorStatus> for tonic::Status {
    fn from(error: proto::ErrorStatus) -> Self {
        let code = i32::try_from(error.code).unwrap_or(0);
        Self::with_details(code.into(), error.message, error.details)
    }
}
