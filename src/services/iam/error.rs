//! Maps authentication, KMS and cluster state errors to S3 errors.

use cluster_state::{CommandError, Limit, ProposeError};
use http::HeaderName;
use s3_types::{ErrorCode, S3Error};

/// The response header from which SDKs learn the region to sign for.
pub const BUCKET_REGION: HeaderName = HeaderName::from_static("x-amz-bucket-region");

/// Converts an authentication error to an S3 error.
pub fn map_auth_error(error: &auth::Error) -> S3Error {
    use auth::Error;
    let code = match error {
        Error::MultipleCredentials | Error::UnsupportedMechanism | Error::MissingContentSha256 => {
            ErrorCode::InvalidRequest
        }
        Error::FormMalformed(_) => ErrorCode::InvalidArgument,
        Error::HeaderMalformed(_) => ErrorCode::AuthorizationHeaderMalformed,
        Error::QueryMalformed(_) => ErrorCode::AuthorizationQueryParametersError,
        Error::RegionMismatch {
            presigned: false, ..
        } => ErrorCode::AuthorizationHeaderMalformed,
        Error::RegionMismatch {
            presigned: true, ..
        } => ErrorCode::AuthorizationQueryParametersError,
        Error::MissingDate | Error::HeadersNotSigned(_) | Error::Expired | Error::NotValidYet => {
            ErrorCode::AccessDenied
        }
        Error::InvalidContentSha256 => ErrorCode::InvalidArgument,
        Error::Skewed => ErrorCode::RequestTimeTooSkewed,
        Error::InvalidToken => ErrorCode::InvalidTokenId,
        Error::ExpiredToken => ErrorCode::ExpiredToken,
        Error::SignatureMismatch => ErrorCode::SignatureDoesNotMatch,
    };
    let mapped = match error {
        Error::SignatureMismatch | Error::Skewed | Error::InvalidToken | Error::ExpiredToken => {
            code.into()
        }
        _ => S3Error::new(code, capitalize(&error.to_string())),
    };
    match error {
        // A response to HEAD has no body, so SDKs also read the header.
        Error::RegionMismatch { expected, .. } => mapped
            .with_detail("Region", expected.clone())
            .with_header(BUCKET_REGION, expected.clone()),
        _ => mapped,
    }
}

fn capitalize(text: &str) -> String {
    let mut chars = text.chars();
    chars.next().map_or_else(String::new, |first| {
        first.to_uppercase().chain(chars).collect()
    })
}

/// Converts a KMS error to an S3 error. Key server addresses and responses are logged, but never
/// sent to the client.
pub fn map_kms_error(error: kms::Error) -> S3Error {
    use kms::Error;
    let (code, key) = match error {
        Error::NoSuchKey(key) => (ErrorCode::KMSNotFound, key),
        Error::KeyExists(key) => (ErrorCode::KMSAlreadyExists, key),
        Error::WrongKey(key) => (ErrorCode::KMSInvalidCiphertext, key),
        Error::UnusableKey { name, expected } => {
            let reason = format!("The master key has an unusable format. It must be {expected}.");
            return S3Error::new(ErrorCode::KMSInvalidKeyUsage, reason).with_detail("KeyId", name);
        }
        Error::Unsupported(_) => return S3Error::invalid_request(error.to_string()),
        Error::Unavailable(_) | Error::Denied(_) => {
            tracing::warn!(%error, "key server request failed");
            let reason = "The key server is unreachable or denied the request.";
            return S3Error::new(ErrorCode::ServiceUnavailable, reason);
        }
    };
    S3Error::from(code).with_detail("KeyId", key)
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
        CommandError::BucketReserved | CommandError::TagReserved(_) => {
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
