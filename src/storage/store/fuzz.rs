//! Fuzz targets for the messages between a node and a leaseholder; see `cluster-tests/fuzz`.

use proto::forward::{ForwardRequest, ForwardResponse};
use proto::{Convert, Message};

use crate::protocol::UNEXPECTED_MESSAGE;
use crate::protocol::codec::{decode_response, encode_response};
use crate::protocol::messages::{ForwardedRequest, KeyOp};

/// Parses a forwarded request, including the frames of an inline object.
pub fn forwarded_request(input: &[u8]) -> Option<()> {
    let request = ForwardedRequest::from_proto(ForwardRequest::decode(input).ok()?)?;
    let encoded: ForwardRequest = request.to_proto();
    assert_eq!(Convert::from_proto(encoded), Some(request.clone()));
    if let ForwardedRequest::KeyOp {
        op: KeyOp::Put(staged) | KeyOp::PutPart(staged),
        ..
    } = request
    {
        staged.content().ok()?;
    }
    Some(())
}

/// Parses the response to a forwarded request.
pub fn forwarded_response(input: &[u8]) -> Option<()> {
    let result = decode_response(ForwardResponse::decode(input).ok()?);
    assert_eq!(decode_response(encode_response(&result)), result);
    (result != Err(UNEXPECTED_MESSAGE)).then_some(())
}
