//! Fuzz targets for the gRPC messages between nodes; see `cluster-tests/fuzz`.

use bytes::{Buf, Bytes};
use drive::{DriveRecords, ScanPage};
use prost::Message;
use proto::codec;
use proto::mux_request::Op;
use proto::mux_response::Outcome;
use proto::stage_request::Step;

use crate::bulk::ChunkBuffer;
use crate::drive_error::{self, Interner};
pub use crate::join::fuzz::join_exchange;
use crate::pages;

/// Decodes a message and converts it to the types of `drive`. The first byte selects its type.
pub fn rpc_message(input: &[u8]) -> Option<()> {
    let (kind, bytes) = input.split_first()?;
    match kind {
        b'q' => {
            let mut requests = proto::RequestBatch::decode(bytes)
                .ok()?
                .requests
                .into_iter();
            requests.try_for_each(|request| check_request(request.op?))
        }
        b'a' => {
            let mut responses = proto::ResponseBatch::decode(bytes)
                .ok()?
                .responses
                .into_iter();
            responses.try_for_each(|response| check_response(response.outcome?))
        }
        b's' => codec::decode_selector(proto::ScanRequest::decode(bytes).ok()?.selector).map(drop),
        b'p' => {
            let mut page = ScanPage::default();
            pages::append_scan(&mut page, proto::ScanResponse::decode(bytes).ok()?).ok()?;
            for record in &page.records {
                let name = record.record_key.start as usize..record.record_key.end as usize;
                assert!(page.key_bytes.get(name).is_some());
            }
            Some(())
        }
        b'd' => {
            for drive in proto::ListDrivesResponse::decode(bytes).ok()?.drives {
                codec::decode_peers(&drive.peers);
                codec::decode_status(drive.status(), drive.offline_reason);
            }
            Some(())
        }
        _ => None,
    }
}

fn check_request(request: Op) -> Option<()> {
    match request {
        Op::Commit(commit) => {
            commit.target?;
            codec::decode_fence(commit.fence?)?;
            codec::decode_record_key(&commit.record_key)?;
            let record = commit.record?;
            let header = codec::decode_header(record.header.as_ref()?)?;
            assert_eq!(codec::decode_header(&(&header).into()), Some(header));
            let decoded = codec::decode_record(header, record.clone())?;
            assert_eq!(codec::encode_record(&decoded).files, record.files);
        }
        Op::Records(records) => {
            codec::decode_record_key(&records.record_key)?;
            let selector = codec::decode_selector(records.selector)?;
            assert_eq!(
                codec::decode_selector(Some(selector.into())),
                Some(selector)
            );
        }
        Op::MarkCommitted(update) => {
            let watermarks = update.watermarks?;
            let encoded = proto::Watermarks::from(&codec::decode_watermarks(&watermarks)?);
            assert_eq!(
                (encoded.watermarks, encoded.floors),
                (watermarks.watermarks, watermarks.floors)
            );
        }
        Op::Discard(discard) => {
            codec::decode_files(&discard.files_to_keep)?;
            for record in discard.records {
                codec::decode_record_id(record)?;
            }
        }
        Op::Pin(pin) => drop(codec::decode_files(&pin.files)?),
        _ => {}
    }
    Some(())
}

fn check_response(response: Outcome) -> Option<()> {
    match response {
        Outcome::Records(page) => pages::append_records(&mut DriveRecords::default(), page).ok()?,
        Outcome::Error(status) => {
            let interner = Interner::default();
            let error = drive_error::decode_error(
                proto::DriveError::decode(&status.details[..]).ok()?,
                &interner,
            );
            assert_eq!(
                drive_error::status_to_error(&drive_error::error_to_status(&error), &interner),
                error
            );
        }
        _ => {}
    }
    Some(())
}

/// Returns the messages of a stream that arrives in pieces, and whether it ends cleanly.
fn read_stream<M: Message + Default>(input: &[u8], piece_len: usize) -> (Vec<M>, bool) {
    let mut buffer = ChunkBuffer::default();
    let mut messages = Vec::new();
    for piece in input.chunks(piece_len) {
        buffer.push(Bytes::copy_from_slice(piece));
        while let Some(message) = buffer.next_message().transpose() {
            match message {
                Ok(message) => messages.push(message),
                Err(_) => return (messages, false),
            }
        }
    }
    (messages, !buffer.has_remaining())
}

/// Parses a stream of shard data, and checks that the result does not depend on how it is split.
pub fn rpc_stream(input: &[u8]) -> Option<()> {
    let (piece_len, stream) = input.split_first()?;
    let piece_len = usize::from(*piece_len) + 1;
    let reads = read_stream::<proto::MuxResponse>(stream, usize::MAX);
    assert_eq!(read_stream(stream, piece_len), reads);
    let writes = read_stream::<proto::StageRequest>(stream, usize::MAX);
    assert_eq!(read_stream(stream, piece_len), writes);
    for write in writes.0 {
        if let Some(Step::Begin(begin)) = write.step {
            codec::decode_record_key(&begin.record_key)?;
        }
    }
    (reads.1 || writes.1).then_some(())
}
