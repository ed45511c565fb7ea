//! Builds admin and STS responses, and maps cluster state errors to API errors.

pub mod streaming;

use bytes::Bytes;
use cluster_state::{CommandError, Limit, ProposeError};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};
use http_body_util::{Either, Full};
use s3_types::{ErrorCode, S3Error, iso8601};
use serde::Serialize;
use types::Timestamp;

use self::streaming::StreamingBody;

/// An admin API response body: buffered or streamed.
pub type ResponseBody = Either<Full<Bytes>, StreamingBody>;

/// A response of the admin API or STS.
pub type AdminResponse = Response<ResponseBody>;

/// Builds an empty `200 OK` response.
pub fn empty_response() -> AdminResponse {
    Response::new(Either::Left(Full::default()))
}

/// Builds a `204 No Content` response.
pub(crate) fn no_content_response() -> AdminResponse {
    let mut response = empty_response();
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

/// Builds an unencrypted JSON response.
pub fn json_response<T: Serialize>(document: &T) -> Result<AdminResponse, S3Error> {
    to_json(document).map(raw_json_response)
}

/// Builds a response from serialized JSON.
pub fn raw_json_response(document: impl Into<Bytes>) -> AdminResponse {
    response_with_type("application/json", document.into())
}

/// Builds a response that contains a zip archive.
pub(crate) fn zip_response(archive: Vec<u8>) -> AdminResponse {
    response_with_type("application/zip", archive.into())
}

pub(crate) fn response_with_type(content_type: &'static str, document: Bytes) -> AdminResponse {
    let mut response = Response::new(Either::Left(Full::new(document)));
    let content_type = HeaderValue::from_static(content_type);
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response
}

/// Logs and reports a part of an accepted request that has no effect.
pub(crate) fn with_warning(mut response: AdminResponse, warning: Option<&str>) -> AdminResponse {
    if let Some(warning) = warning {
        tracing::warn!(warning, "accepted a setting that has no effect");
        if let Ok(value) = HeaderValue::from_bytes(warning.as_bytes()) {
            response
                .headers_mut()
                .insert(s3_types::WARNING_HEADER, value);
        }
    }
    response
}

/// Reports the revision of the record that a response describes.
pub(crate) fn with_revision(mut response: AdminResponse, revision: Option<&str>) -> AdminResponse {
    if let Some(value) = revision.and_then(|revision| HeaderValue::from_str(revision).ok()) {
        response.headers_mut().insert(s3_types::REVISION, value);
    }
    response
}

/// Formats milliseconds since the Unix epoch as ISO 8601.
pub fn format_time(millis: u64) -> String {
    iso8601(Timestamp::from_millis(millis))
}

pub(crate) fn to_json<T: Serialize>(document: &T) -> Result<Vec<u8>, S3Error> {
    serde_json::to_vec(document).map_err(|_| ErrorCode::InternalError.into())
}

/// Converts a failed cluster state change into an API error.
pub fn map_propose_error(error: &ProposeError) -> S3Error {
    let cause = match error {
        ProposeError::Rejected(cause) => cause,
        ProposeError::Unavailable(reason) => {
            tracing::warn!(reason, "failed to update the cluster state");
            let message = format!("Failed to update the cluster state: {reason}.");
            return S3Error::new(ErrorCode::ServiceUnavailable, message);
        }
    };
    let code = match cause {
        CommandError::NoSuchUser => ErrorCode::XMinioAdminNoSuchUser,
        CommandError::NoSuchGroup => ErrorCode::XMinioAdminNoSuchGroup,
        CommandError::NoSuchPolicy => ErrorCode::XMinioAdminNoSuchPolicy,
        CommandError::NoSuchKey => ErrorCode::XMinioAdminNoSuchServiceAccount,
        CommandError::NoSuchJob => ErrorCode::XMinioAdminNoSuchJob,
        CommandError::TooManyJobs => ErrorCode::SlowDown,
        CommandError::Conflict => ErrorCode::OperationAborted,
        CommandError::RevisionChanged => {
            return S3Error::new(ErrorCode::PreconditionFailed, cause.to_string());
        }
        CommandError::NoSuchRevision => ErrorCode::XMinioAdminInvalidArgument,
        CommandError::NameTaken => ErrorCode::XMinioInvalidIAMCredentials,
        CommandError::NameUsedByRoot => {
            let message = "Credential is not allowed to be same as admin access key";
            return S3Error::new(ErrorCode::XMinioInvalidIAMCredentials, message);
        }
        CommandError::BucketReserved => {
            return S3Error::new(ErrorCode::AccessDenied, cause.to_string());
        }
        CommandError::PolicyInUse => ErrorCode::XMinioIAMPolicyInUse,
        CommandError::GroupNotEmpty => ErrorCode::XMinioAdminGroupNotEmpty,
        CommandError::NoChange => ErrorCode::XMinioAdminPolicyChangeAlreadyApplied,
        CommandError::BucketExists => ErrorCode::BucketAlreadyOwnedByYou,
        CommandError::NoSuchBucket => ErrorCode::NoSuchBucket,
        CommandError::BucketDeleting => ErrorCode::OperationAborted,
        CommandError::ObjectLockNeedsVersioning
        | CommandError::ReplicationNeedsVersioning
        | CommandError::TooManyRemoteTargets => {
            return S3Error::new(ErrorCode::InvalidBucketState, cause.to_string());
        }
        CommandError::Layout(cause) => {
            return S3Error::new(ErrorCode::XMinioAdminInvalidArgument, cause.to_string());
        }
        CommandError::FormatLevelTooLow => return S3Error::invalid_request(cause.to_string()),
        CommandError::Full => {
            return S3Error::new(ErrorCode::XMinioAdminConfigTooLarge, cause.to_string());
        }
        CommandError::Limit(exceeded) => {
            let code = match exceeded.limit {
                Limit::UserBuckets | Limit::UserBucketSize => ErrorCode::TooManyBuckets,
                _ => ErrorCode::XMinioAdminConfigTooLarge,
            };
            return S3Error::new(code, exceeded.to_string());
        }
        _ => {
            tracing::error!(%cause, "cluster state change was rejected unexpectedly");
            ErrorCode::InternalError
        }
    };
    code.into()
}
