//! Fuzz targets for the gRPC messages between nodes; see `cluster-tests/fuzz`.

use bytes::{Buf, Bytes};
use drive::{Rows, ScanPage};
use prost::Message;

use crate::bulk::Came;
use crate::fault::{self, Words};
pub use crate::join::fuzz::join_exchange;
use crate::wire::answer::Answer;
use crate::wire::question::Question;
use crate::wire::stage_request::Step;
use crate::{codec, pages, wire};

/// Decodes a message and converts it to the types of `drive`. The first byte selects its type.
pub fn rpc_message(input: &[u8]) -> Option<()> {
    let (kind, bytes) = input.split_first()?;
    match kind {
        b'q' => {
            let mut questions = wire::Questions::decode(bytes).ok()?.questions.into_iter();
            questions.try_for_each(|request| check_request(request.question?))
        }
        b'a' => {
            let mut answers = wire::Answers::decode(bytes).ok()?.answers.into_iter();
            answers.try_for_each(|response| check_response(response.answer?))
        }
        b's' => codec::read_want(wire::ScanRequest::decode(bytes).ok()?.want).map(drop),
        b'p' => {
            let mut page = ScanPage::default();
            pages::add_scan(&mut page, wire::ScanAnswer::decode(bytes).ok()?).ok()?;
            for row in &page.rows {
                let name = row.register.start as usize..row.register.end as usize;
                assert!(page.names.get(name).is_some());
            }
            Some(())
        }
        b'd' => {
            for drive in wire::DrivesAnswer::decode(bytes).ok()?.drives {
                codec::read_seat(drive.seat?)?;
                codec::read_peers(&drive.peers);
                codec::read_status(drive.status(), drive.why);
            }
            Some(())
        }
        _ => None,
    }
}

fn check_request(request: Question) -> Option<()> {
    match request {
        Question::Commit(commit) => {
            codec::read_seat(commit.to?.seat?)?;
            codec::read_fence(commit.fence?)?;
            codec::read_register(&commit.register)?;
            let row = commit.row?;
            let head = codec::read_head(row.head.as_ref()?)?;
            assert_eq!(codec::read_head(&(&head).into()), Some(head));
            let decoded = codec::read_row(head, row.clone())?;
            assert_eq!(codec::row(&decoded).files, row.files);
        }
        Question::Rows(rows) => {
            codec::read_register(&rows.register)?;
            let want = codec::read_want(rows.want)?;
            assert_eq!(codec::read_want(Some(want.into())), Some(want));
        }
        Question::Settle(settle) => {
            let settles = settle.settles?;
            let encoded = wire::Settles::from(&codec::read_settles(&settles)?);
            assert_eq!(
                (encoded.marks, encoded.floors),
                (settles.marks, settles.floors)
            );
        }
        Question::Discard(discard) => {
            codec::read_files(&discard.keep)?;
            for row in discard.rows {
                codec::read_exact(row)?;
            }
        }
        Question::Hold(hold) => drop(codec::read_files(&hold.files)?),
        _ => {}
    }
    Some(())
}

fn check_response(response: Answer) -> Option<()> {
    match response {
        Answer::Rows(page) => pages::add_rows(&mut Rows::default(), page).ok()?,
        Answer::Refusal(refusal) => {
            let words = Words::default();
            let error = fault::error(wire::Fault::decode(&refusal.details[..]).ok()?, &words);
            assert_eq!(fault::error_of(&fault::refusal(&error), &words), error);
        }
        _ => {}
    }
    Some(())
}

/// Returns the messages of a stream that arrives in pieces, and whether it ends cleanly.
fn read_stream<M: Message + Default>(input: &[u8], piece_len: usize) -> (Vec<M>, bool) {
    let (mut buffer, mut messages) = (Came::default(), Vec::new());
    for piece in input.chunks(piece_len) {
        buffer.add(Bytes::copy_from_slice(piece));
        while let Some(message) = buffer.message().transpose() {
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
    let reads = read_stream::<wire::Answer>(stream, usize::MAX);
    assert_eq!(read_stream(stream, piece_len), reads);
    let writes = read_stream::<wire::StageRequest>(stream, usize::MAX);
    assert_eq!(read_stream(stream, piece_len), writes);
    for write in writes.0 {
        if let Some(Step::Begin(begin)) = write.step {
            codec::read_register(&begin.register)?;
        }
    }
    (reads.1 || writes.1).then_some(())
}
