//! Tests with malformed requests.

use std::sync::Arc;

use drive::{Identity, MemoryDrive, Record, RecordKey, VersionSelector};
use prost::Message;
use types::{
    BucketId, DataId, DataLocation, DeploymentId, DriveId, DriveNumber, Epoch, Etag, Geometry,
    ObjectKey, RecordHeader, RecordKind, SequenceNumber, StorageClass, Timestamp, VersionId,
};

use super::{NodeService, Op, Outcome, RpcServer, codec, handle_request};
use crate::tests::{NODE_1, NODE_2};

const DRIVE: [u8; 16] = [2; 16];

fn test_header(seq: SequenceNumber) -> RecordHeader {
    RecordHeader {
        kind: RecordKind::Object,
        version: VersionId::Versioned(seq),
        created_seq: seq,
        seq,
        prev: SequenceNumber::ZERO,
        size: 1,
        modified: Timestamp::from_millis(1),
        etag: Etag::Multipart([3; 16], 2),
        geometry: Geometry::new(2, 2).unwrap(),
        rotation: 1,
        write_set: types::WriteSet::Any,
        class: StorageClass::Standard,
        location: DataLocation::Inline,
        data_id: DataId::from_bytes([4; 16]),
        foreign: None,
    }
}

/// Returns one valid drive request of each kind.
fn valid_requests() -> [Op; 4] {
    let seq = SequenceNumber::new(Epoch::new(0, 1), 1);
    let header = test_header(seq);
    let record = Some(codec::encode_record(&Record {
        header,
        files: [].into(),
        metadata: "meta".into(),
    }));
    let target = Some(proto::DriveTarget {
        number: 0,
        drive: Some(DRIVE.into()),
        for_quorum: true,
        membership_epoch: 1,
    });
    let fence = Some(proto::Fence {
        slot: 1000,
        epoch: 1,
    });
    let record_key = || {
        codec::encode_record_key(&RecordKey::part(
            BucketId::from_u64(1),
            &ObjectKey::parse("k").unwrap(),
            seq,
            1,
        ))
    };
    let watermarks = Some(proto::Watermarks {
        watermarks: vec![proto::CommitWatermark {
            slot: 1000,
            epoch: 1,
            committed: 1,
            complete: 1,
        }],
        floors: fence.into_iter().collect(),
        peers: codec::encode_peers(&[(DriveNumber::new(1), 1)]),
    });
    [
        Op::Commit(Box::new(proto::CommitRequest {
            target,
            fence,
            record_key: record_key(),
            record,
            inline: Some("frame".into()),
            watermarks: None,
            queued: Vec::new(),
            row_position: Some(3),
        })),
        Op::Records(proto::RecordsRequest {
            target,
            raise_fence: fence,
            slot: 1000,
            record_key: record_key(),
            selector: Some(VersionSelector::CreatedAt(seq).into()),
            omit_large_frames: true,
            membership: 7,
        }),
        Op::MarkCommitted(proto::MarkCommittedRequest { target, watermarks }),
        Op::Discard(proto::DiscardRequest {
            target,
            fence,
            record_key: record_key(),
            records: vec![(seq, seq).into()],
            files_to_keep: codec::encode_files(&[header.data_id]),
        }),
    ]
}

/// Tries every value of every byte.
#[tokio::test]
async fn corrupt_requests_do_not_panic() {
    let identity = Identity {
        deployment: DeploymentId::from_bytes([1; 16]),
        drive: DriveId::from_bytes(DRIVE),
        number: DriveNumber::new(0),
    };
    let service = NodeService {
        server: RpcServer::new(NODE_2),
        from: NODE_1,
    };
    for request in valid_requests() {
        let encoded = proto::MuxRequest {
            id: 1,
            op: Some(request),
            io_owner: 0,
        }
        .encode_to_vec();
        for offset in 0..encoded.len() {
            service.server.attach_drive(
                DriveNumber::new(0),
                Arc::new(MemoryDrive::new(identity.clone(), 0)),
            );
            for mask in 0..=u8::MAX {
                let mut bytes = encoded.clone();
                bytes[offset] ^= mask;
                let Ok(request) = proto::MuxRequest::decode(&bytes[..]) else {
                    continue;
                };
                let responses = handle_request(service.clone(), request).await;
                assert!(
                    mask > 0 || !matches!(responses[0].outcome, Some(Outcome::Error(_))),
                    "{responses:?}"
                );
            }
        }
    }
}
