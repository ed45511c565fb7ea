//! Fuzz targets for the messages between a node and a leaseholder; see `cluster-tests/fuzz`.

use std::fmt::Debug;

use bytes::Bytes;

use crate::error::Error;
use crate::protocol::messages::{ForwardedRequest, ForwardedResponse, KeyOp};
use crate::protocol::wire::{Wire, decode_message, encode_message};

/// Decodes a message, and checks that it survives encoding.
fn decode<T: Wire + Debug + PartialEq>(input: &[u8]) -> Option<T> {
    let message: T = decode_message(Bytes::copy_from_slice(input)).ok()?;
    assert_eq!(
        decode_message::<T>(encode_message(&message)).as_ref(),
        Ok(&message)
    );
    Some(message)
}

/// Parses a forwarded request, including the frames of an inline object.
pub fn forwarded_request(input: &[u8]) -> Option<()> {
    if let ForwardedRequest::KeyOp {
        op: KeyOp::Put(staged) | KeyOp::PutPart(staged),
        ..
    } = decode(input)?
    {
        staged.content().ok()?;
    }
    Some(())
}

/// Parses the response to a forwarded request.
pub fn forwarded_response(input: &[u8]) -> Option<()> {
    decode::<Result<ForwardedResponse, Error>>(input).map(drop)
}
