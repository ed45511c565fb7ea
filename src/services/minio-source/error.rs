//! What a source cannot read.

use std::fmt;

use s3_types::{ErrorCode, S3Error};
use serde::{Deserialize, Serialize};

/// The message for a file that was read, but not understood. A parser's could quote a secret.
pub(crate) const UNKNOWN_FORMAT: &str = "its content has an unknown format";

/// Something on the drives that cannot be imported.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Obstacle {
    /// `BUCKET/KEY`, `settings of bucket NAME`, `identity file PATH` or `server settings`.
    pub subject: String,
    /// The version ID, if it is about one version.
    pub version_id: Option<String>,
    /// The cause and the remedy. It contains no secrets.
    pub message: String,
}

impl Obstacle {
    pub(crate) fn new(subject: impl fmt::Display, message: impl fmt::Display) -> Self {
        Self {
            subject: subject.to_string(),
            version_id: None,
            message: message.to_string(),
        }
    }

    /// Creates the obstacle of a key, or of one of its versions.
    pub(crate) fn of_key(
        bucket: &str,
        key: &str,
        id: Option<&str>,
        message: impl fmt::Display,
    ) -> Self {
        Self {
            version_id: id.map(str::to_owned),
            ..Self::new(format_args!("{bucket}/{key}"), message)
        }
    }
}

/// The failure of an operation on a [`Source`](crate::Source).
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The drives cannot be read.
    #[error(transparent)]
    Drives(#[from] minio_drives::Error),
    /// The result would lack something, and the operator has not accepted that.
    #[error("{}: {}", .0.subject, .0.message)]
    Incomplete(Obstacle),
}

impl From<Error> for S3Error {
    fn from(error: Error) -> Self {
        // Callers retry the first, and take neither for an absence.
        let code = match error {
            Error::Drives(minio_drives::Error::Unavailable(_)) => ErrorCode::ServiceUnavailable,
            _ => ErrorCode::InvalidObjectState,
        };
        Self::new(code, error.to_string())
    }
}
