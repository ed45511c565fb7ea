//! Why an attempt to replicate failed, which determines how it is retried.

use s3_client::Error;
use store::DeliveryOutcome;

/// Maximum length of a message, in bytes. The target chooses its text.
const MESSAGE_LEN_MAX: usize = 2048;
/// The number of attempts, about half a minute, after which a transient fault makes a version
/// `FAILED`.
const TRANSIENT_ATTEMPTS_MAX: u32 = 6;
/// The number of attempts, about an hour, after which a change stops blocking the later ones of its
/// key.
const ATTEMPTS_MAX: u32 = 64;

/// A failed attempt. The message contains no secrets.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The target is unreachable or overloaded. All its changes wait.
    #[error("{0}")]
    Unavailable(String),
    /// The response proves nothing about the target. The change is never given up.
    #[error("{0}")]
    Unconfirmed(String),
    /// A fault that usually passes. The change is retried, and the version stays `PENDING`.
    #[error("{0}")]
    Transient(String),
    /// A fault that an administrator must correct. The change is retried, and the version is
    /// `FAILED` meanwhile.
    #[error("{0}")]
    Denied(String),
    /// A prompt retry would fail too. The change becomes a dead letter, and the version is `FAILED`.
    #[error("{0}")]
    Rejected(String),
    /// The target's own lock protects a replica. Its deletion is given up, because the target is
    /// meant to keep that version.
    #[error("{0}")]
    Locked(String),
}

impl Failure {
    /// Makes a failure more severe as it repeats. While the target fails its health checks, no change
    /// is at fault, and all wait.
    pub(crate) fn escalate(self, attempts: u32, is_online: bool) -> Self {
        match self {
            failure if !is_online => Self::Unavailable(failure.to_string()),
            Self::Transient(reason) | Self::Denied(reason) if attempts >= ATTEMPTS_MAX => {
                Self::Rejected(reason)
            }
            Self::Transient(reason) | Self::Unconfirmed(reason)
                if attempts >= TRANSIENT_ATTEMPTS_MAX =>
            {
                Self::Denied(reason)
            }
            failure => failure,
        }
    }

    /// Returns what the queue does with the entry. A dead letter gets one attempt at a time, so that
    /// it never blocks its key.
    pub(crate) fn into_outcome(self, subject: u64, is_dead_letter: bool) -> DeliveryOutcome {
        match self {
            Self::Unavailable(reason) => DeliveryOutcome::Unavailable(reason),
            Self::Locked(reason) => DeliveryOutcome::Rejected(reason),
            Self::Unconfirmed(reason) | Self::Transient(reason) | Self::Denied(reason)
                if !is_dead_letter =>
            {
                DeliveryOutcome::Retry(reason)
            }
            failure => DeliveryOutcome::Deferred {
                reason: failure.to_string(),
                subject,
            },
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let kind = match (error.status(), error.code()) {
            (None, _) if matches!(error, Error::Unreachable { .. }) => Self::Unavailable,
            (None, _) if matches!(error, Error::OtherServer { .. } | Error::InvalidResponse(_)) => {
                Self::Unconfirmed
            }
            // The target's versioning or object lock may be about to be enabled.
            (_, "InvalidRequest") => Self::Transient,
            (Some(429 | 502..=504), _)
            | (_, "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "NoSuchBucket") => {
                Self::Unavailable
            }
            (_, "RequestTimeout" | "IncompleteBody" | "BadDigest" | "NoSuchUpload") => {
                Self::Transient
            }
            (_, "XMinioAdminBucketQuotaExceeded" | "AuthorizationHeaderMalformed") => Self::Denied,
            (_, "VersionConflict") | (Some(400 | 413 | 501), _) => Self::Rejected,
            (Some(301..=405 | 507), _) => Self::Denied,
            _ => Self::Transient,
        };
        let mut message = error.to_string();
        message.truncate(message.floor_char_boundary(MESSAGE_LEN_MAX));
        kind(message)
    }
}

impl From<store::Error> for Failure {
    fn from(error: store::Error) -> Self {
        let message = format!("cannot access the source version: {error}");
        match error {
            store::Error::Damaged => Self::Rejected(message),
            _ => Self::Transient(message),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_response_of_the_healthy_target_ends_the_retries() {
        let page = Error::OtherServer {
            url: String::new(),
            status: 400,
        };
        for error in [page, Error::InvalidResponse(String::new())] {
            let outcome = Failure::from(error)
                .escalate(u32::MAX, true)
                .into_outcome(0, false);
            assert!(matches!(outcome, DeliveryOutcome::Retry(_)));
        }
        let rejected = Failure::Rejected(String::new());
        assert!(matches!(
            rejected.escalate(0, false),
            Failure::Unavailable(_)
        ));
    }

    #[test]
    fn rejected_change_is_kept_and_a_dead_letter_is_not_retried_promptly() {
        let deferred = DeliveryOutcome::Deferred {
            reason: String::new(),
            subject: 7,
        };
        assert_eq!(
            Failure::Rejected(String::new()).into_outcome(7, false),
            deferred
        );
        for kind in [
            Failure::Unconfirmed,
            Failure::Transient,
            Failure::Denied,
            Failure::Rejected,
        ] {
            assert_eq!(kind(String::new()).into_outcome(7, true), deferred);
        }
    }

    #[test]
    fn repeated_failure_is_given_up_only_while_the_target_is_online() {
        let escalate =
            |attempts, is_online| Failure::Transient(String::new()).escalate(attempts, is_online);
        assert!(matches!(escalate(0, true), Failure::Transient(_)));
        assert!(matches!(
            escalate(TRANSIENT_ATTEMPTS_MAX, true),
            Failure::Denied(_)
        ));
        assert!(matches!(escalate(ATTEMPTS_MAX, true), Failure::Rejected(_)));
        assert!(matches!(
            escalate(ATTEMPTS_MAX, false),
            Failure::Unavailable(_)
        ));
    }
}
