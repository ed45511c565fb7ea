//! The response header `x-amz-replication-status`.

use cluster_state::Bucket;
use replication::{Status, Version, is_selected};
use store::StoredVersion;
use types::{ForeignOrigin, ObjectKey};

use crate::request::S3Request;
use crate::response::S3Response;

/// Returns the replication status of a version, if it has one.
pub(crate) fn status_of(
    bucket: Option<&Bucket>,
    key: &ObjectKey,
    found: &StoredVersion,
) -> Option<&'static str> {
    if found.header.is_replica() {
        return Some("REPLICA");
    }
    let version = Version::new(bucket?, key.as_str(), &found.header, &found.metadata);
    version.status().map(Status::as_str)
}

/// Returns the status of the version that a request creates, if a rule selects it.
pub(crate) fn initial_status(
    req: &S3Request,
    bucket: &Bucket,
    key: &ObjectKey,
    tags: &[(String, String)],
) -> Option<&'static str> {
    let is_replica =
        req.foreign.as_ref().map(|foreign| foreign.origin) == Some(ForeignOrigin::Replica);
    (!is_replica && is_selected(bucket, key.as_str(), tags)).then_some(Status::Pending.as_str())
}

/// Adds `x-amz-replication-status`.
pub(crate) fn with_status(response: S3Response, status: Option<&str>) -> S3Response {
    match status {
        Some(status) => response.with_header_str("x-amz-replication-status", status),
        None => response,
    }
}
