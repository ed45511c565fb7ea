//! The tables from errors of signatures and of key sources to S3's.

use s3_types::{ErrorCode, S3Error};

/// What a refused signature is in S3's words.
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
        Error::RegionMismatch { expected, .. } => mapped.with_detail("Region", expected.clone()),
        _ => mapped,
    }
}

fn capitalize(text: &str) -> String {
    let mut chars = text.chars();
    chars.next().map_or_else(String::new, |first| {
        first.to_uppercase().chain(chars).collect()
    })
}

/// What a key that cannot be had is in S3's words. Where key servers are and what they say is for the log alone.
pub fn map_kms_error(error: kms::Error) -> S3Error {
    use kms::Error;
    let (code, key) = match error {
        Error::NoSuchKey(key) => (ErrorCode::KMSNotFound, key),
        Error::KeyExists(key) => (ErrorCode::KMSAlreadyExists, key),
        Error::WrongKey(key) => (ErrorCode::KMSInvalidCiphertext, key),
        Error::Unsupported(_) => return S3Error::invalid_request(error.to_string()),
        Error::Unavailable(_) | Error::Denied(_) => {
            tracing::warn!(%error, "a key cannot be had");
            let reason = "The key server does not answer, or refuses this server.";
            return S3Error::new(ErrorCode::ServiceUnavailable, reason);
        }
    };
    S3Error::from(code).with_detail("KeyId", key)
}
