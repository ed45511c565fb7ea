//! Maps store and cluster state errors to S3 errors.

use http::HeaderName;
use s3_types::{ErrorCode, S3Error};

/// Distinguishes errors to which S3 gives the same code.
const ERROR_REASON: HeaderName = HeaderName::from_static("x-sarsen-error-reason");

/// Converts a store error to an S3 error, and logs server-side failures.
pub(crate) fn map_store_error(error: &store::Error) -> S3Error {
    use store::{Cause, Error};
    let code = match error {
        Error::NoSuchKey | Error::DeleteMarker { .. } => ErrorCode::NoSuchKey,
        Error::NoSuchVersion => ErrorCode::NoSuchVersion,
        Error::NoSuchUpload => ErrorCode::NoSuchUpload,
        Error::InvalidPart(_) => ErrorCode::InvalidPart,
        Error::PreconditionFailed => ErrorCode::PreconditionFailed,
        Error::VersionConflict => ErrorCode::VersionConflict,
        Error::ObjectLocked => {
            let message = "Access Denied because object protected by object lock.";
            return S3Error::new(ErrorCode::AccessDenied, message)
                .with_header(ERROR_REASON, "object-locked");
        }
        Error::Full => ErrorCode::XMinioStorageFull,
        Error::BodyLength { .. } => ErrorCode::IncompleteBody,
        Error::Unavailable(cause @ (Cause::QueueFull | Cause::QueueEntryTooLarge)) => {
            return S3Error::new(ErrorCode::ServiceUnavailable, cause.to_string());
        }
        // A 503 would make a replication source pause all its other changes too.
        Error::Unavailable(cause @ (Cause::TombstoneNotCollected | Cause::RemovedAfterSigning)) => {
            return S3Error::new(ErrorCode::OperationAborted, cause.to_string());
        }
        Error::Unavailable(_) => ErrorCode::ServiceUnavailable,
        Error::Damaged | Error::CorruptName(_) => ErrorCode::InternalError,
    };
    if matches!(
        code,
        ErrorCode::ServiceUnavailable | ErrorCode::InternalError
    ) {
        tracing::warn!(%error, "object store operation failed");
    }
    code.into()
}

/// Converts the error of a write. That of its body is already an S3 error.
pub(crate) fn map_write_error(error: store::WriteError<S3Error>) -> S3Error {
    match error {
        store::WriteError::Store(error) => map_store_error(&error),
        store::WriteError::Body(error) => error,
    }
}

/// Converts a failed cluster state proposal to an S3 error.
pub(crate) fn map_propose_error(error: &cluster_state::ProposeError) -> S3Error {
    use cluster_state::{CommandError, ProposeError};
    match error {
        ProposeError::Rejected(CommandError::NoSuchBucket) => ErrorCode::NoSuchBucket.into(),
        ProposeError::Rejected(CommandError::BucketDeleting | CommandError::Conflict) => {
            ErrorCode::OperationAborted.into()
        }
        ProposeError::Rejected(cause @ CommandError::RevisionChanged) => {
            S3Error::new(ErrorCode::PreconditionFailed, cause.to_string())
        }
        ProposeError::Rejected(
            cause @ (CommandError::BucketReserved | CommandError::TagReserved(_)),
        ) => S3Error::new(ErrorCode::AccessDenied, cause.to_string()),
        ProposeError::Rejected(full @ CommandError::Limit(_)) => {
            S3Error::new(ErrorCode::TooManyBuckets, full.to_string())
        }
        ProposeError::Rejected(
            cause @ (CommandError::ObjectLockNeedsVersioning
            | CommandError::ReplicationNeedsVersioning),
        ) => S3Error::new(ErrorCode::InvalidBucketState, cause.to_string()),
        ProposeError::Rejected(cause @ CommandError::FormatLevelTooLow) => {
            S3Error::invalid_request(cause.to_string())
        }
        ProposeError::Rejected(reason) => {
            tracing::error!(%reason, "cluster state command was rejected");
            ErrorCode::InternalError.into()
        }
        ProposeError::Unavailable(_) => ErrorCode::ServiceUnavailable.into(),
    }
}
