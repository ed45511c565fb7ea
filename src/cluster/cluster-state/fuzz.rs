//! Fuzz targets for the private formats of the Raft group; see `cluster-tests/fuzz`.

use bytes::Bytes;
use proto::ServiceMessage;
use proto::raft::{PATHS, Request, Response};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::snapshot::{EncodedSnapshot, decode};
use crate::transport::{RaftRequest, RaftResponse};
use crate::view::StateImage;

/// Decodes JSON, and checks that its encoding decodes to a value with the same encoding.
fn check_json<T: Serialize + DeserializeOwned>(input: &[u8]) -> Option<()> {
    let encode = |value: &T| serde_json::to_string(value).expect("a decoded value encodes");
    let text = encode(&serde_json::from_slice(input).ok()?);
    let decoded = serde_json::from_str(&text).expect("an encoded value decodes");
    assert_eq!(encode(&decoded), text);
    Some(())
}

/// Parses a Raft request (`q`) or response (`a`). The second byte is the index of the method.
pub fn raft_message(input: &[u8]) -> Option<()> {
    let ([kind, method], bytes) = input.split_first_chunk()?;
    let path = PATHS.get(usize::from(*method))?;
    let bytes = Bytes::copy_from_slice(bytes);
    match kind {
        b'q' => check_message(Request::decode(path, bytes)?, |request| {
            RaftRequest::decode(request).map(|request| request.encode())
        }),
        b'a' => check_message(Response::decode(path, bytes)?, |response| {
            RaftResponse::decode(response).map(RaftResponse::encode)
        }),
        _ => None,
    }
}

/// Checks that decoding and encoding a message a second time does not change it.
fn check_message<M: Clone + PartialEq>(
    message: M,
    round_trip: impl Fn(M) -> Option<serde_json::Result<M>>,
) -> Option<()> {
    let encoded = round_trip(message)?.expect("a decoded message encodes");
    assert!(round_trip(encoded.clone()).and_then(Result::ok) == Some(encoded));
    Some(())
}

/// Parses the decrypted record of a snapshot.
pub fn raft_snapshot(input: &[u8]) -> Option<()> {
    let stored = EncodedSnapshot::read(input.to_vec().into()).ok()?;
    let image: StateImage = decode(&stored.image).ok()?;
    check_json::<StateImage>(&serde_json::to_vec(&image).expect("a decoded image encodes"))
        .expect("an encoded image decodes");
    Some(())
}
