//! Builds responses.

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, StatusCode};
use s3_client::{ApiResponse, ByteStream};
use s3_types::S3Error;

/// A response, and the stream that has its body if that is an object's data.
pub(crate) type Reply = (ApiResponse, Option<ByteStream>);

pub(crate) fn reply(status: StatusCode, body: impl Into<Bytes>) -> Reply {
    let response = ApiResponse {
        status,
        headers: HeaderMap::new(),
        body: body.into(),
    };
    (response, None)
}

pub(crate) fn ok(body: impl Into<Bytes>) -> Reply {
    reply(StatusCode::OK, body)
}

pub(crate) fn failure(error: &S3Error) -> Reply {
    let mut reply = reply(error.code.status(), error.to_xml("", "", ""));
    let headers = error.headers.iter();
    reply.0.headers = headers
        .filter_map(|(name, value)| Some((name.clone(), HeaderValue::try_from(value).ok()?)))
        .collect();
    reply
}
