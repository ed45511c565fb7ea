//! Fuzz targets for the private formats of the Raft group; see `cluster-tests/fuzz`.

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

/// Parses a Raft request or response.
pub fn raft_message(input: &[u8]) -> Option<()> {
    check_json::<RaftRequest>(input).or_else(|| check_json::<RaftResponse>(input))
}

/// Parses the decrypted record of a snapshot.
pub fn raft_snapshot(input: &[u8]) -> Option<()> {
    let stored = EncodedSnapshot::read(input.to_vec().into()).ok()?;
    let image: StateImage = decode(&stored.image).ok()?;
    check_json::<StateImage>(&serde_json::to_vec(&image).expect("a decoded image encodes"))
        .expect("an encoded image decodes");
    Some(())
}
