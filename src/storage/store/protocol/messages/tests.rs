//! Encoding tests for forwarded requests and responses.

use proptest::collection::vec;
use proptest::prelude::*;
use proto::forward::{ForwardRequest, ForwardResponse};
use proto::{Convert, Message};
use types::{Epoch, Geometry, NamespaceId, ObjectKey, RecordKind, Slot};

use super::*;
use crate::error::Cause;
use crate::protocol::codec::{decode_response, encode_response};
use crate::protocol::preconditions::EtagPattern;
use crate::protocol::write::Part;
use crate::record::metadata::{Checksum, ChecksumKind};
use crate::set::leaseholder::{FENCED, LEASE_LOST, NOT_LEASEHOLDER, is_lease_error};

type ForwardResult = Result<ForwardedResponse, Error>;

fn request_bytes(request: &ForwardedRequest) -> Bytes {
    ForwardRequest::encode_to_vec(&request.to_proto()).into()
}

fn response_bytes(response: &ForwardResult) -> Bytes {
    encode_response(response).encode_to_vec().into()
}

fn parse_request(bytes: Bytes) -> Option<ForwardedRequest> {
    Convert::from_proto(ForwardRequest::decode(bytes).ok()?)
}

fn parse_response(bytes: Bytes) -> Option<ForwardResult> {
    let response = ForwardResponse::decode(bytes).ok()?;
    response.kind.is_some().then(|| decode_response(response))
}

fn record_key(name: &str) -> Arc<RecordKey> {
    let key = ObjectKey::parse(name).unwrap();
    Arc::new(RecordKey::object(BucketId::from_u64(7), &key))
}

fn context() -> EventContext {
    EventContext {
        origin: crate::ChangeOrigin::Replica,
        principal: "alice".into(),
        time: Some(Timestamp::from_millis(4)),
        ..EventContext::default()
    }
}

fn arb_preconditions() -> impl Strategy<Value = Preconditions> {
    let tags = vec(any::<String>(), 0..3).prop_map(EtagPattern::OneOf);
    let tags = prop_oneof![Just(EtagPattern::Any), tags];
    prop_oneof![
        Just(Preconditions::Unconditional),
        (arb_seq(), any::<u64>()).prop_map(|(id, nanos)| Preconditions::Foreign(
            crate::ForeignVersion {
                replaces_later: false,
                signed: Some(types::Timestamp::from_millis(nanos)),
                id: VersionId::Versioned(id),
                origin: types::ForeignOrigin::Import,
                modified: types::NanoTimestamp::from_nanos(nanos),
                etag: Some(Etag::Md5([3; 16]))
            }
        )),
        tags.clone().prop_map(Preconditions::IfMatch),
        (tags.clone(), any::<Option<u64>>(), any::<Option<u64>>()).prop_map(
            |(etags, size, modified_secs)| {
                Preconditions::IfObjectMatches(crate::ObjectMatch {
                    etags,
                    size,
                    modified_secs,
                })
            }
        ),
        tags.prop_map(Preconditions::IfNoneMatch),
        any::<u32>()
            .prop_map(|ms| Preconditions::IfModifiedAt(types::Timestamp::from_millis(ms.into()))),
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
        frame_format: [drive::FrameFormat::Blake3, drive::FrameFormat::Crc64]
            [usize::from(id[0] % 2)],
        crc: size ^ 5,
        md5: id,
        checksum: sum.map(checksum),
        salt: (size % 2 == 0).then_some(id),
        copied_key: None,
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
            staged_drives: (0..16)
                .filter(|drive_index| ready >> drive_index & 1 == 1)
                .collect(),
            frames: frames.map(Bytes::from),
            reserved_version: None,
            reuses_files: now % 2 == 0,
            context: Some(context()),
        })
    })
}

fn arb_lock_update() -> impl Strategy<Value = MetadataUpdate> {
    let retention = any::<(Option<u64>, bool)>().prop_map(|(until, bypass_governance)| {
        let retention = until.map(|until| types::Retention {
            mode: types::RetentionMode::Governance,
            until: Timestamp::from_millis(until),
        });
        MetadataUpdate::Retention(crate::RetentionChange {
            retention,
            bypass_governance,
        })
    });
    prop_oneof![
        retention,
        any::<bool>().prop_map(MetadataUpdate::LegalHold),
        any::<bool>().prop_map(MetadataUpdate::PublicRead)
    ]
}

fn arb_op() -> impl Strategy<Value = KeyOp> {
    let now = Timestamp::from_millis(9);
    let delete = (arb_preconditions(), arb_seq()).prop_map(move |(preconditions, created_seq)| {
        let versioning = Versioning::Enabled;
        let version = Some(VersionId::Versioned(created_seq));
        KeyOp::Delete(Box::new(DeleteParams {
            versioning,
            version,
            preconditions,
            now,
            bypass_governance: false,
            context: None,
        }))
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
            is_internal: true,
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
                reserved_version: Some(VersionId::Versioned(SequenceNumber::from_bytes([5; 16]))),
                now,
                context: None,
            }))
        });
    prop_oneof![
        arb_staged_version().prop_map(KeyOp::Put),
        arb_staged_version().prop_map(KeyOp::PutPart),
        delete,
        begin,
        complete,
        vec(any::<(String, String)>(), 0..3).prop_map(|tags| KeyOp::UpdateMetadata(
            None,
            MetadataUpdate::Tags(tags),
            Some(Box::new(context())),
            Some("1.2".to_owned())
        )),
        arb_lock_update().prop_map(|update| KeyOp::UpdateMetadata(None, update, None, None)),
        Just(KeyOp::FindCompletedUpload(Etag::Md5([2; 16]), now)),
        Just(KeyOp::AbortUpload(now)),
        (arb_seq(), arb_seq()).prop_map(|(created_seq, seq)| KeyOp::ReadVersion(
            VersionSelector::Exact(created_seq, seq)
        )),
        (arb_seq(), arb_seq()).prop_map(|(oldest, newest)| KeyOp::ReadHistory(
            drive::Window::of_range(&(oldest..=newest)),
            drive::Window::first(7)
        )),
        Just(KeyOp::Expire(None)),
        (arb_seq(), arb_seq()).prop_map(|(oldest, newest)| {
            let versions = drive::Window::of_range(&(oldest..=newest));
            let head = drive::Window::whole();
            KeyOp::Expire(Some(Box::new(ExpiryWindow { head, versions })))
        }),
        Just(KeyOp::Heal(HealRequest {
            depth: HealDepth::Shards,
            membership: Epoch::new(3, 4),
            is_resumed: true
        })),
        Just(KeyOp::HealDryRun(HealDepth::Records)),
        Just(KeyOp::ChangeParity {
            version: VersionId::Null,
            limits: crate::ParityLimits {
                standard_min: 3,
                standard_max: 4,
                reduced_min: 1,
                reduced_max: 2
            },
            is_resumed: true
        }),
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
        foreign: None,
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
        collected_tombstones: 5,
        discarded_records: 6,
        stale_before: DriveMask::all(2),
        stale_after: DriveMask::all(3),
        clean: true,
    };
    let slots: SlotMask = [Slot::new(0), Slot::new(1023)].into_iter().collect();
    let version = Some(VersionId::Null);
    let marker = true;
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
        Just(ForwardedResponse::HealReport(report)),
        Just(ForwardedResponse::Drained(slots)),
        Just(ForwardedResponse::HealRunning),
        Just(ForwardedResponse::QueueCoverage(vec![DriveCoverage {
            drive_index: 2,
            membership: Epoch::new(3, 4),
            slots
        }])),
    ];
    prop_oneof![outcome.prop_map(Ok), arb_error().prop_map(Err)]
}

fn arb_error() -> impl Strategy<Value = Error> {
    let modified = Timestamp::from_millis(1);
    prop_oneof![
        Just(Error::NoSuchKey),
        Just(Error::DeleteMarker {
            version: VersionId::Null,
            modified
        }),
        any::<u16>().prop_map(Error::InvalidPart),
        Just(Error::BodyLength {
            received: 1,
            expected: 2
        }),
        Just(Error::CorruptName(BucketId::from_u64(3))),
        Just(Error::Unavailable(Cause::ReadQuorum)),
    ]
}

/// Decodes `bytes` as every message type, and uses any frames that result.
fn decode_any(bytes: &[u8]) {
    let bytes = Bytes::copy_from_slice(bytes);
    let _ = parse_response(bytes.clone());
    if let Some(ForwardedRequest::KeyOp {
        op: KeyOp::Put(staged) | KeyOp::PutPart(staged),
        ..
    }) = parse_request(bytes)
    {
        let content = staged.content();
        let Some(frames) = content.ok().and_then(|content| content.frames) else {
            return;
        };
        let drives = staged.change().metadata.extents[0].geometry.drives();
        (0..drives).for_each(|shard| drop(frames.frames(shard)));
    }
}

proptest! {
    #[test]
    fn messages_round_trip(op in arb_op(), namespace in 0..9u16, response in arb_result()) {
        let (may_relocate, record_key) = (namespace > 4, record_key("a/b"));
        let namespace = NamespaceId::new(namespace);
        let request = ForwardedRequest::KeyOp { namespace, may_relocate, record_key, op };
        prop_assert_eq!(parse_request(request_bytes(&request)), Some(request));
        prop_assert_eq!(parse_response(response_bytes(&response)), Some(response));
    }

    #[test]
    fn truncated_or_corrupt_messages_do_not_panic(
        op in arb_op(),
        response in arb_result(),
        at in any::<prop::sample::Index>(),
        bit in 0..8u8,
        garbage in vec(any::<u8>(), 0..200),
    ) {
        let record_key = record_key("k");
        let namespace = NamespaceId::new(1);
        let request = ForwardedRequest::KeyOp { namespace, may_relocate: true, record_key, op };
        let request = request_bytes(&request);
        let response = response_bytes(&response);
        prop_assert!(parse_request(request.slice(..at.index(request.len()))).is_none());
        prop_assert!(parse_response(response.slice(..at.index(response.len()))).is_none());
        for whole in [request, response] {
            let mut flipped = whole.to_vec();
            flipped[at.index(whole.len())] ^= 1u8 << bit;
            decode_any(&flipped);
        }
        decode_any(&garbage);
        decode_any(&[&[0x0a], garbage.as_slice()].concat());
    }
}

/// A sender that did not recognise these errors would not retry on the new leaseholder.
#[test]
fn lease_errors_survive_encoding() {
    for error in [NOT_LEASEHOLDER, LEASE_LOST, FENCED] {
        let decoded: ForwardResult =
            parse_response(response_bytes(&ForwardResult::Err(error.clone()))).unwrap();
        assert!(is_lease_error(&error) && decoded == Err(error));
    }
}

/// Only codes 1 to 3 allow a retry. A code of a later release must not.
#[test]
fn retry_decision_depends_on_the_numeric_code() {
    for code in 0..=u8::MAX {
        // `error.unavailable`, as a two-byte varint.
        let bytes = vec![0x12, 3, 0x38, code | 0x80, code >> 7];
        let error = parse_response(bytes.into()).unwrap().unwrap_err();
        assert!(matches!(error, Error::Unavailable(_)), "{code}");
        assert_eq!(is_lease_error(&error), (1..=3).contains(&code), "{code}");
    }
}

/// Protobuf skips unknown fields, which must not turn a conditional delete into a plain one.
#[test]
fn unknown_operation_precondition_or_enum_value_is_rejected() {
    // The keys of length-delimited fields with the numbers 1, 2, 15 and 2047.
    let unconditional = 0x0a;
    let delete = &[0x12];
    let unknown = 0x7a;
    let unknown_op = &[0xfa, 0x7f];
    let decode = |op: &[u8], versioning: u8, condition: u8| {
        let bytes = [op, &[6, 0x08, versioning, 0x1a, 2, condition, 0]].concat();
        KeyOp::from_proto(proto::forward::KeyOperation::decode(&bytes[..]).unwrap())
    };
    assert!(matches!(
        decode(delete, 1, unconditional),
        Some(KeyOp::Delete(_))
    ));
    assert_eq!(decode(unknown_op, 1, unconditional), None);
    assert_eq!(decode(delete, 99, unconditional), None);
    assert_eq!(decode(delete, 1, unknown), None);
}
