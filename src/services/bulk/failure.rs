//! Decides how a job reacts to a failed request.

use s3_client::Error;

/// How often a key is tried before it may count as failed. Each attempt has retries of its own.
const KEY_ATTEMPTS_MAX: u32 = 3;

/// The reason of a job whose credential is no longer valid.
const CREDENTIAL_ENDED: &str = "the session or access key that started this job is no longer \
    valid, for example after a sign-out; resume the job to continue it";

/// Returns whether every further request of the job would fail in the same way.
fn has_credential_ended(error: &Error) -> bool {
    matches!(
        error.code(),
        "ExpiredToken" | "InvalidAccessKeyId" | "InvalidTokenId"
    )
}

/// Why a job cannot proceed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Interruption {
    /// It tries again after a delay.
    Retry(String),
    /// It stops until its owner resumes it.
    Stop(String),
    /// It was cancelled, or another node runs it now.
    Released,
}

/// The reason why a key was not changed.
#[derive(Debug)]
pub(crate) enum KeyError {
    Skipped(&'static str),
    Request(Error),
    Interrupted(Interruption),
}

impl From<Error> for KeyError {
    fn from(error: Error) -> Self {
        if matches!(error.status(), Some(404 | 412)) && error.code() != "NoSuchBucket" {
            Self::Skipped(crate::plan::CHANGED)
        } else {
            Self::Request(error)
        }
    }
}

impl From<Interruption> for KeyError {
    fn from(interruption: Interruption) -> Self {
        Self::Interrupted(interruption)
    }
}

impl Interruption {
    /// Returns the reaction to a failed listing, which is never skipped.
    pub(crate) fn for_listing(error: &Error) -> Self {
        if has_credential_ended(error) {
            Self::Stop(CREDENTIAL_ENDED.to_owned())
        } else if error.is_retryable() {
            Self::Retry(error.to_string())
        } else {
            Self::Stop(error.to_string())
        }
    }

    /// Returns the reaction to the error of one key, or `None` if only that key fails.
    pub(crate) fn for_key(error: &Error, attempts: u32, continue_on_error: bool) -> Option<Self> {
        let retry = Self::Retry(error.to_string());
        let stop = Self::Stop(error.to_string());
        let has_attempts_left = attempts < KEY_ATTEMPTS_MAX;
        match (error.status(), error.code()) {
            _ if error.is_object_locked() => None,
            _ if has_credential_ended(error) => Some(Self::Stop(CREDENTIAL_ENDED.to_owned())),
            (_, "NoSuchBucket" | "InvalidBucketState") => Some(stop),
            (_, "SlowDown") => Some(retry),
            (Some(403 | 507), _) | (_, "XMinioAdminBucketQuotaExceeded") => {
                (!continue_on_error).then_some(stop)
            }
            // An outage must not turn the remaining keys into failures.
            (Some(409 | 503), _) => (has_attempts_left || !continue_on_error).then_some(retry),
            _ => (has_attempts_left && error.is_retryable()).then_some(retry),
        }
    }
}

#[cfg(test)]
mod tests {
    use s3_client::ApiError;

    use super::*;

    #[test]
    fn only_errors_that_are_specific_to_a_key_fail_it_by_default() {
        // The reactions at the first attempt, at the last, and at the last with the option.
        for (status, code, reason, expected) in [
            (403, "AccessDenied", "", ["stop", "stop", "fail"]),
            (403, "AccessDenied", "object-locked", ["fail"; 3]),
            (
                400,
                "XMinioAdminBucketQuotaExceeded",
                "",
                ["stop", "stop", "fail"],
            ),
            (403, "InvalidTokenId", "", ["stop"; 3]),
            (400, "KeyTooLongError", "", ["fail"; 3]),
            (409, "InvalidBucketState", "", ["stop"; 3]),
            (500, "InternalError", "", ["retry", "fail", "fail"]),
            (503, "ServiceUnavailable", "", ["retry", "retry", "fail"]),
            (503, "SlowDown", "", ["retry"; 3]),
        ] {
            let error = Error::Api(Box::new(ApiError {
                status,
                code: code.to_owned(),
                reason: reason.to_owned(),
                ..ApiError::default()
            }));
            let react = |(attempts, option)| match Interruption::for_key(&error, attempts, option) {
                None => "fail",
                Some(Interruption::Retry(_)) => "retry",
                Some(_) => "stop",
            };
            assert_eq!(
                [(1, false), (3, false), (3, true)].map(react),
                expected,
                "{code}"
            );
        }
    }
}
