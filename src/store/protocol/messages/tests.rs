//! Encoding tests for forwarded requests and responses.

use proptest::collection::vec;
use proptest::prelude::*;
use types::{Epoch, Geometry, ObjectKey, RecordKind, Slot};

use super::*;
use crate::error::Cause;
use crate::protocol::preconditions::EtagPattern;
use crate::protocol::wire::{decode_message, encode_message};
use crate::record::metadata::ChecksumKind;
use crate::set::leaseholder::{FENCED, LEASE_LOST, NOT_LEASEHOLDER, is_lease_error};

type ForwardResult = Result<ForwardedResponse, Error>;

fn record_key(name: &str) -> Arc<RecordKey> {
    let key = ObjectKey::parse(name).unwrap();
    Arc::new(RecordKey::object(BucketId::from_u64(7), &key))
}

fn arb_preconditions() -> impl Strategy<Value = Preconditions> {
    let tags = vec(any::<String>(), 0..3).prop_map(EtagPattern::OneOf);
    let tags = prop_oneof![Just(EtagPattern::Any), tags];
    prop_oneof![
        Just(Preconditions::Unconditional),
        tags.clone().prop_map(Preconditions::IfMatch),
        tags.prop_map(Preconditions::IfNoneMatch),
    ]
}

fn arb_seq() -> impl Strategy<Value = SequenceNumber> {
    any::<[u8; 16]>().prop_map(SequenceNumber::from_bytes)
}

fn arb_extent() -> impl Strategy<Value = Extent> {
    let sums = vec(any::<u8>(), 0..40);
    let code = (1..9u8, 0..8u8);
    let inputs = (
        any::<u16>(),
        any::<u64>(),
        code,
        any::<[u8; 16]>(),
        proptest::option::of(sums),
    );
    inputs.prop_map(|(number, size, (data, parity), id, sum)| Extent {
        number,
        size,
        data: types::DataId::from_bytes(id),
        geometry: Geometry::new(data, parity.min(data)).unwrap(),
        rotation: data,
        data_location: DataLocation::File,
        crc: size ^ 5,
        md5: id,
        checksum: sum.map(checksum),
        salt: (size % 2 == 0).then_some(id),
    })
}

fn checksum(sum: Vec<u8>) -> Checksum {
    Checksum {
        kind: ChecksumKind::Sha1,
        composite: None,
        sum,
    }
}

fn arb_staged_version() -> impl Strategy<Value = Box<StagedVersion>> {
    let frames = proptest::option::of(vec(any::<u8>(), 0..99));
    let inputs = (
        arb_preconditions(),
        vec(arb_extent(), 0..2),
        any::<u64>(),
        frames,
        any::<u16>(),
    );
    inputs.prop_map(|(preconditions, extents, now, frames, ready)| {
        Box::new(StagedVersion {
            versioning: Versioning::Suspended,
            preconditions,
            etag: Etag::Multipart([3; 16], ready),
            class: StorageClass::Reduced,
            now: Timestamp::from_millis(now),
            metadata: ObjectMetadata {
                extents,
                ..ObjectMetadata::default()
            },
            data_location: DataLocation::Inline,
            ready: (0..16)
                .filter(|drive_index| ready >> drive_index & 1 == 1)
                .collect(),
            frames: frames.map(Bytes::from),
        })
    })
}

fn arb_op() -> impl Strategy<Value = KeyOp> {
    let now = Timestamp::from_millis(9);
    let delete = (arb_preconditions(), arb_seq()).prop_map(move |(preconditions, created_seq)| {
        let (versioning, version) = (Versioning::Enabled, Some(VersionId::Versioned(created_seq)));
        KeyOp::Delete(DeleteParams {
            versioning,
            version,
            preconditions,
            now,
        })
    });
    let begin = any::<String>().prop_map(move |name| {
        let user = vec![(name, String::new())];
        let metadata = ObjectMetadata {
            user,
            ..ObjectMetadata::default()
        };
        KeyOp::CreateUpload(Box::new(NewUpload {
            metadata,
            class: StorageClass::Standard,
            now,
        }))
    });
    let complete =
        (vec(arb_extent(), 0..4), arb_preconditions()).prop_map(move |(extents, preconditions)| {
            let parts = extents.into_iter().map(|extent| Part {
                modified: now,
                extent,
            });
            KeyOp::CompleteUpload(Box::new(CompleteParams {
                versioning: Versioning::Off,
                preconditions,
                parts: parts.collect(),
                etag: Etag::Md5([1; 16]),
                checksum: Some(checksum(vec![4; 20])),
                now,
            }))
        });
    prop_oneof![
        arb_staged_version().prop_map(KeyOp::Put),
        arb_staged_version().prop_map(KeyOp::PutPart),
        delete,
        begin,
        complete,
        vec(any::<(String, String)>(), 0..3)
            .prop_map(|tags| KeyOp::UpdateMetadata(None, MetadataUpdate::Tags(tags))),
        Just(KeyOp::FindCompleted(Etag::Md5([2; 16]), now)),
        Just(KeyOp::AbortUpload(now)),
        (arb_seq(), arb_seq()).prop_map(|(created_seq, seq)| KeyOp::ReadVersion(
            VersionSelector::Exact(created_seq, seq)
        )),
        Just(KeyOp::ReadHistory),
        Just(KeyOp::Heal(HealDepth::Shards)),
        Just(KeyOp::HealDryRun(HealDepth::Records)),
    ]
}

fn arb_result() -> impl Strategy<Value = ForwardResult> {
    let header = |(created_seq, size): (SequenceNumber, u64)| RecordHeader {
        kind: RecordKind::DeleteMarker,
        version: VersionId::Versioned(created_seq),
        created_seq,
        seq: created_seq,
        prev: SequenceNumber::ZERO,
        size,
        modified: Timestamp::from_millis(size),
        etag: Etag::Md5([5; 16]),
        geometry: Geometry::new(2, 2).unwrap(),
        rotation: 3,
        write_set: types::WriteSet::Any,
        class: StorageClass::Standard,
        location: DataLocation::Parts,
        data_id: types::DataId::from_bytes([6; 16]),
    };
    let headers = vec((arb_seq(), any::<u64>()).prop_map(header), 0..5).boxed();
    let written = arb_seq().prop_map(|seq| PutOutput {
        version: VersionId::Null,
        etag: Etag::Md5([7; 16]),
        seq,
        checksums: vec![checksum(vec![8]), checksum(Vec::new())],
    });
    let report = KeyHealReport {
        undecidable: 7,
        versions: 1,
        healthy: 2,
        lost: 3,
        repaired: 4,
        collected: 5,
        discarded: 6,
        stale_before: DriveMask::all(2),
        stale: DriveMask::all(3),
        clean: true,
    };
    let slots: SlotMask = [Slot::new(0), Slot::new(1023)].into_iter().collect();
    let position = VerifiedDrive {
        set: 1,
        drive_index: 2,
        membership: Epoch::new(3, 4),
    };
    let (version, marker) = (Some(VersionId::Null), true);
    let modified = Timestamp::from_millis(1);
    let outcome = prop_oneof![
        Just(ForwardedResponse::Done),
        written.prop_map(ForwardedResponse::Written),
        Just(ForwardedResponse::Deleted(DeleteOutput { version, marker })),
        arb_seq().prop_map(|seq| ForwardedResponse::Version(VersionId::Versioned(seq))),
        arb_seq().prop_map(ForwardedResponse::Upload),
        headers
            .clone()
            .prop_map(|headers| ForwardedResponse::Current(headers.first().copied())),
        headers.prop_map(ForwardedResponse::History),
        Just(ForwardedResponse::Healed(report)),
        Just(ForwardedResponse::Drained(slots)),
        Just(ForwardedResponse::ScanCoverage(vec![DriveCoverage {
            drive: position,
            slots
        }])),
    ];
    let error = prop_oneof![
        Just(Error::NoSuchKey),
        Just(Error::DeleteMarker {
            version: VersionId::Null,
            modified
        }),
        any::<u16>().prop_map(Error::InvalidPart),
        Just(Error::BodyLength { got: 1, want: 2 }),
        Just(Error::CorruptName(BucketId::from_u64(3))),
        Just(Error::Unavailable(Cause::ReadQuorum)),
    ];
    prop_oneof![outcome.prop_map(Ok), error.prop_map(Err)]
}

/// Decodes `bytes` as every message type, and uses any frames that result.
fn decode_any(bytes: &[u8]) {
    let bytes = Bytes::copy_from_slice(bytes);
    let _ = decode_message::<ForwardResult>(bytes.clone());
    if let Ok(ForwardedRequest::KeyOp {
        op: KeyOp::Put(staged) | KeyOp::PutPart(staged),
        ..
    }) = decode_message(bytes)
    {
        let content = staged.content();
        let Some(frames) = content.ok().and_then(|content| content.frames) else {
            return;
        };
        let drives = staged.change().metadata.extents[0].geometry.drives();
        (0..drives).for_each(|shard| drop(frames.frame(shard)));
    }
}

proptest! {
    #[test]
    fn messages_round_trip(op in arb_op(), set in 1..9usize, response in arb_result()) {
        let request = ForwardedRequest::KeyOp { set, record_key: record_key("a/b"), op };
        prop_assert_eq!(decode_message::<ForwardedRequest>(encode_message(&request)), Ok(request));
        prop_assert_eq!(decode_message::<ForwardResult>(encode_message(&response)), Ok(response));
    }

    #[test]
    fn truncated_or_corrupt_messages_do_not_panic(
        op in arb_op(),
        response in arb_result(),
        at in any::<prop::sample::Index>(),
        bit in 0..8u8,
        garbage in vec(any::<u8>(), 0..200),
    ) {
        let request = ForwardedRequest::KeyOp { set: 1, record_key: record_key("k"), op };
        let (request, response) = (encode_message(&request), encode_message(&response));
        prop_assert!(decode_message::<ForwardedRequest>(request.slice(..at.index(request.len()))).is_err());
        prop_assert!(decode_message::<ForwardResult>(response.slice(..at.index(response.len()))).is_err());
        for whole in [request, response] {
            let mut flipped = whole.to_vec();
            flipped[at.index(whole.len())] ^= 1u8 << bit;
            decode_any(&flipped);
        }
        decode_any(&garbage);
        decode_any(&[&[1, 1], garbage.as_slice()].concat());
    }
}

/// A sender that did not recognise these errors would not retry on the new leaseholder.
#[test]
fn lease_errors_survive_encoding() {
    for error in [NOT_LEASEHOLDER, LEASE_LOST, FENCED] {
        let decoded: ForwardResult =
            decode_message(encode_message(&ForwardResult::Err(error.clone()))).unwrap();
        assert!(is_lease_error(&error) && decoded == Err(error));
    }
}

/// Only codes 1 to 3 allow a retry. A code of a later release must not.
#[test]
fn retry_decision_depends_on_the_numeric_code() {
    for code in 0..=u8::MAX {
        let decoded = decode_message::<ForwardResult>(vec![1, 0, 7, code].into());
        let error = decoded
            .unwrap_or(Err(crate::protocol::UNEXPECTED_MESSAGE))
            .unwrap_err();
        assert!(matches!(error, Error::Unavailable(_)), "{code}");
        assert_eq!(is_lease_error(&error), (1..=3).contains(&code), "{code}");
    }
}
