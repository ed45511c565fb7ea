//! Builds the responses of handlers.

pub(crate) mod streaming;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};
use http_body_util::{Either, Full};
use s3_types::{ErrorCode, S3Error, iso8601};
use serde::Serialize;
use types::Timestamp;
use zeroize::Zeroizing;

use self::streaming::StreamingBody;

pub(crate) const JSON: &str = "application/json";
pub(crate) const ZIP: &str = "application/zip";

/// An admin API response body: buffered or streamed.
pub type ResponseBody = Either<Full<Bytes>, StreamingBody>;

pub(crate) type HttpResponse = Response<ResponseBody>;

/// The response of a handler, before it is encrypted.
pub(crate) struct AdminResponse {
    pub(crate) status: StatusCode,
    pub(crate) content_type: Option<&'static str>,
    pub(crate) content: Content,
}

pub(crate) enum Content {
    Plain(Bytes),
    /// Is encrypted with the caller's secret key.
    Confidential(Zeroizing<Vec<u8>>),
    Stream(StreamingBody),
}

impl AdminResponse {
    fn new(content_type: &'static str, content: Content) -> Self {
        Self {
            status: StatusCode::OK,
            content_type: Some(content_type),
            content,
        }
    }
}

/// Builds an empty `200 OK` response.
pub(crate) fn empty_response() -> AdminResponse {
    AdminResponse {
        content_type: None,
        ..raw_json_response(Bytes::new())
    }
}

/// Builds an unencrypted JSON response.
pub(crate) fn json_response<T: Serialize>(document: &T) -> Result<AdminResponse, S3Error> {
    to_json(document).map(raw_json_response)
}

/// Builds a response from serialized JSON.
pub(crate) fn raw_json_response(document: impl Into<Bytes>) -> AdminResponse {
    response_with_type(JSON, document.into())
}

/// Builds a response that only the caller can decrypt.
pub(crate) fn confidential_response(plaintext: Vec<u8>) -> AdminResponse {
    AdminResponse::new(JSON, Content::Confidential(Zeroizing::new(plaintext)))
}

/// Builds a response that contains a zip archive.
pub(crate) fn zip_response(archive: Vec<u8>) -> AdminResponse {
    response_with_type(ZIP, archive.into())
}

pub(crate) fn response_with_type(content_type: &'static str, document: Bytes) -> AdminResponse {
    AdminResponse::new(content_type, Content::Plain(document))
}

pub(crate) fn http_response(
    status: StatusCode,
    content_type: Option<&'static str>,
    body: ResponseBody,
) -> HttpResponse {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let header = content_type.map(|kind| (CONTENT_TYPE, HeaderValue::from_static(kind)));
    response.headers_mut().extend(header);
    response
}

/// Formats milliseconds since the Unix epoch as ISO 8601.
pub(crate) fn format_time(millis: u64) -> String {
    iso8601(Timestamp::from_millis(millis))
}

pub(crate) fn to_json<T: Serialize>(document: &T) -> Result<Vec<u8>, S3Error> {
    serde_json::to_vec(document).map_err(|_| ErrorCode::InternalError.into())
}
