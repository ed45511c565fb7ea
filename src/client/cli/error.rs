//! Client errors and the hints printed with them.

use std::io;
use std::path::{Path, PathBuf};

use s3_client::Error as ClientError;
use serde_json::{Value, json};

/// A failed command or operation. Every variant displays as a single line.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The command cannot run as given. The message explains what to change.
    #[error("{0}")]
    Usage(String),
    /// A remote path starts with a name that is not configured.
    #[error(
        "unknown alias `{0}`: check `alias list`, or add it with `alias set {0} URL KEY SECRET`"
    )]
    UnknownAlias(String),
    /// A local file operation failed.
    #[error("`{}`: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// A request failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// A setup file was not applied.
    #[error(transparent)]
    Setup(#[from] setup::Error),
    /// A command cannot use the response to a successful request.
    #[error("`{0}`: invalid response from the server")]
    InvalidResponse(String),
    /// A background task panicked or was cancelled.
    #[error("internal error: {0}")]
    Task(#[from] tokio::task::JoinError),
    /// This many operations failed. Each error has already been printed.
    #[error("{0} operations failed")]
    PartialFailure(usize),
    /// Reading standard input failed.
    #[error("failed to read standard input: {0}")]
    Input(io::Error),
    /// Writing the output, or other I/O without a path, failed.
    #[error("failed to write output: {0}")]
    Output(#[from] io::Error),
}

impl Error {
    /// Returns a `map_err` adapter that attaches `path` to an I/O error.
    pub(crate) fn file(path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::File { path, source }
    }

    /// Returns the S3 error code, or `""` if this is not an API error.
    pub(crate) fn code(&self) -> &str {
        match self {
            Self::Client(error) => error.code(),
            _ => "",
        }
    }

    /// Returns whether the resource or file does not exist.
    pub(crate) fn is_not_found(&self) -> bool {
        match self {
            Self::Client(error) => error.is_not_found(),
            Self::File { source, .. } => source.kind() == io::ErrorKind::NotFound,
            _ => false,
        }
    }

    /// Returns whether the error is likely to be transient.
    pub(crate) fn is_retryable(&self) -> bool {
        matches!(self, Self::Client(error) if error.is_retryable())
    }

    /// Returns a suggested remedy, if one is known.
    fn hint(&self) -> Option<&'static str> {
        Some(match self.code() {
            _ if matches!(self, Self::Client(error) if error.is_object_locked()) => {
                "Use `retention info` and `legalhold info` to see what protects the version"
            }
            "InvalidAccessKeyId" | "SignatureDoesNotMatch" => {
                "Check the credentials with `alias list` and update them with `alias set`"
            }
            "AccessDenied" | "Forbidden" => {
                "Check the policies of the alias's user; some actions need the root credentials"
            }
            "NoSuchBucket" => "Use `ls` to list buckets or `mb` to create one",
            "BucketNotEmpty" => "Use `rb --force` to remove the bucket and its contents",
            "RequestTimeTooSkewed" => "Check the clocks of this machine and the server",
            "XMinioAdminNoSuchPolicy" => "Use `admin policy list` to list policies",
            "XMinioAdminNoSuchUser" => "Use `admin user list` to list users",
            "XMinioAdminGroupNotEmpty" => {
                "Remove the members first with `admin group remove ALIAS GROUP USER...`"
            }
            _ => return self.io_hint(),
        })
    }

    fn io_hint(&self) -> Option<&'static str> {
        let reason = match self {
            Self::Client(ClientError::Unreachable { reason, .. }) => reason,
            Self::File { source, .. } if source.kind() == io::ErrorKind::NotFound => {
                return Some("If you meant a remote path, check the alias with `alias list`");
            }
            Self::File { source, .. } if source.kind() == io::ErrorKind::InvalidFilename => {
                return Some("Most file systems allow 255 bytes per name; choose a shorter one");
            }
            _ => return None,
        };
        Some(if reason.contains("certificate") {
            "To trust a private CA, add its certificate to `certs/CAs` in the configuration \
                 directory; `--insecure` skips verification"
        } else {
            "Check that the server is running and the URL is correct"
        })
    }

    /// Formats the error and its hint as one line of text.
    pub(crate) fn to_line(&self) -> String {
        match self.hint() {
            Some(hint) => format!("{self}. {hint}."),
            None => format!("{self}."),
        }
    }

    /// Formats the error in `mc`'s JSON format.
    pub(crate) fn to_json(&self) -> Value {
        let cause = match self {
            Self::Client(ClientError::Api(api_error)) => json!({
                "message": api_error.message,
                "error": { "Code": api_error.code, "Message": api_error.message, "StatusCode": api_error.status },
            }),
            _ => json!({ "message": self.to_string(), "error": {} }),
        };
        let error = json!({ "message": self.to_line(), "cause": cause, "type": "error" });
        json!({ "status": "error", "error": error })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn api_error(code: &str, status: u16) -> Error {
        ClientError::Api(Box::new(s3_client::ApiError {
            resource: "local/photos".to_owned(),
            status,
            code: code.to_owned(),
            message: "Request failed.".to_owned(),
            ..Default::default()
        }))
        .into()
    }

    #[test]
    fn api_error_includes_hint() {
        let table = [
            (
                api_error("NoSuchBucket", 404),
                "`local/photos`: Request failed (NoSuchBucket). Use `ls` to list buckets or `mb` \
                 to create one.",
            ),
            (
                api_error("Odd", 400),
                "`local/photos`: Request failed (Odd).",
            ),
            (Error::Usage("no".to_owned()), "no."),
        ];
        for (error, line) in table {
            assert_eq!(error.to_line(), line);
        }
        let json = api_error("NoSuchBucket", 404).to_json();
        assert_eq!(json["error"]["cause"]["error"]["Code"], "NoSuchBucket");
        assert_eq!(json["status"], "error");
    }
}
