//! The operations on objects, and the version headers that they share.

pub(crate) mod attributes;
pub(crate) mod conditions;
pub(crate) mod delete;
pub(crate) mod force_delete;
pub(crate) mod foreign;
pub(crate) mod form;
pub(crate) mod key_report;
pub(crate) mod lock;
pub(crate) mod lookup;
pub(crate) mod new_version;
pub(crate) mod put;
pub(crate) mod quota;
pub(crate) mod read;
pub(crate) mod tagging;
mod veeam;

use http::header::{ALLOW, HeaderName, LAST_MODIFIED};
use s3_types::{ErrorCode, S3Error};
use types::{Timestamp, VersionId};

use crate::response::S3Response;

pub(crate) const VERSION_ID: HeaderName = HeaderName::from_static("x-amz-version-id");
const DELETE_MARKER: HeaderName = HeaderName::from_static("x-amz-delete-marker");

/// Returns `NoSuchKey` for a current delete marker, or `MethodNotAllowed` for one that was
/// requested by version ID.
pub(crate) fn delete_marker_error(
    requested: Option<VersionId>,
    marker: VersionId,
    modified: Timestamp,
    method: &'static str,
) -> S3Error {
    let error = match requested {
        None => S3Error::from(ErrorCode::NoSuchKey),
        Some(_) => S3Error::from(ErrorCode::MethodNotAllowed)
            .with_detail("Method", method)
            .with_detail("ResourceType", "DeleteMarker")
            .with_header(ALLOW, "DELETE")
            .with_header(LAST_MODIFIED, s3_types::http_date(modified)),
    };
    error
        .with_header(DELETE_MARKER, "true")
        .with_header(VERSION_ID, marker.to_string())
}

/// Adds `x-amz-version-id` if the bucket has ever been versioned. A non-null ID is always added,
/// because versioning may have been enabled during the request.
pub(crate) fn with_version(
    response: S3Response,
    versioned: bool,
    version: VersionId,
) -> S3Response {
    if versioned || version != VersionId::Null {
        response.with_header(VERSION_ID, &version.to_string())
    } else {
        response
    }
}
