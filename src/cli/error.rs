//! What goes wrong, and what to do about it.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

/// Why something was not done. Each prints as one line.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// What is asked for cannot be; it says what can.
    #[error("{0}")]
    Usage(String),
    /// A file cannot be used.
    #[error("`{}`: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// Nobody answers, or not to the end.
    #[error("{url} cannot be reached: {reason}")]
    Unreachable {
        /// The server.
        url: String,
        /// Why.
        reason: String,
    },
    /// The server says no.
    #[error("{0}")]
    Api(Box<ApiError>),
    /// What arrived is not what was stored or sent.
    #[error(
        "`{0}`: its checksum is another one. Try again; if that does not help, it is damaged where it comes from"
    )]
    ChecksumMismatch(String),
    /// The server says something else than its kind.
    #[error("`{0}`: the server's answer is not understood")]
    InvalidResponse(String),
    /// Why was told for each of them.
    #[error("{0} failed")]
    PartialFailure(usize),
    /// Nobody reads what is printed.
    #[error("cannot print: {0}")]
    Output(#[from] io::Error),
}

/// What a server answers instead of doing something.
#[derive(Debug, Default, Clone)]
pub(crate) struct ApiError {
    /// What it was asked about: `alias/bucket/key`.
    pub(crate) resource: String,
    pub(crate) status: u16,
    /// S3's word for it.
    pub(crate) code: String,
    pub(crate) message: String,
    /// The region that the signature should have been for.
    pub(crate) region: Option<String>,
}

impl fmt::Display for ApiError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let message = self.message.trim_end_matches('.');
        write!(f, "`{}`: {message} ({})", self.resource, self.code)
    }
}

impl Error {
    /// A failure to use a file.
    pub(crate) fn file(path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::File { path, source }
    }

    /// S3's word for why the server refused.
    pub(crate) fn code(&self) -> &str {
        match self {
            Self::Api(api_error) => &api_error.code,
            _ => "",
        }
    }

    /// Whether there is no such thing.
    pub(crate) fn is_not_found(&self) -> bool {
        match self {
            Self::Api(api_error) => api_error.status == 404,
            Self::File { source, .. } => source.kind() == io::ErrorKind::NotFound,
            _ => false,
        }
    }

    /// Whether the same request may well succeed in a moment.
    pub(crate) fn is_retryable(&self) -> bool {
        match self {
            Self::Api(api_error) => {
                // AWS may say the first two of a copy or a completion that it began to answer with 200.
                matches!(
                    api_error.code.as_str(),
                    "InternalError" | "SlowDown" | "RequestTimeout"
                ) || matches!(api_error.status, 500 | 502 | 503 | 504)
            }
            Self::Unreachable { .. } => true,
            _ => false,
        }
    }

    /// What whoever reads this can do, where that is known.
    fn hint(&self) -> Option<&'static str> {
        Some(match self.code() {
            "InvalidAccessKeyId" | "SignatureDoesNotMatch" => {
                "`alias list` shows the keys that were used, `alias set` changes them"
            }
            "AccessDenied" | "Forbidden" => "A policy must allow this to the user of the alias",
            "NoSuchBucket" => "`ls` shows the buckets that there are, `mb` makes one",
            "BucketNotEmpty" => "`rb --force` removes what is in it, too",
            "RequestTimeTooSkewed" => "The clock of this machine or of the server is wrong",
            "XMinioAdminNoSuchPolicy" => "`admin policy list` shows those that there are",
            "XMinioAdminNoSuchUser" => "`admin user list` shows those that there are",
            "XMinioAdminGroupNotEmpty" => "`admin group remove ALIAS GROUP USER...` takes them out",
            _ => return self.io_hint(),
        })
    }

    fn io_hint(&self) -> Option<&'static str> {
        let reason = match self {
            Self::Unreachable { reason, .. } => reason,
            Self::File { source, .. } if source.kind() == io::ErrorKind::NotFound => {
                return Some("If it is on a server: `alias list` shows the names that those have");
            }
            _ => return None,
        };
        Some(match reason.contains("certificate") {
            true => {
                "If the certificate is your own, put that of its authority into `certs/CAs` of the configuration's \
                 directory; `--insecure` does without"
            }
            false => "See whether the server is up, and whether this is its URL",
        })
    }

    /// One line for people.
    pub(crate) fn to_line(&self) -> String {
        match self.hint() {
            Some(hint) => format!("{self}. {hint}."),
            None => format!("{self}."),
        }
    }

    /// For programs, in the fields of `mc`.
    pub(crate) fn to_json(&self) -> Value {
        let cause = match self {
            Self::Api(api_error) => json!({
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
        Error::Api(Box::new(ApiError {
            resource: "local/photos".to_owned(),
            status,
            code: code.to_owned(),
            message: "It is refused.".to_owned(),
            region: None,
        }))
    }

    #[test]
    fn api_error_includes_hint() {
        let table = [
            (
                api_error("NoSuchBucket", 404),
                "`local/photos`: It is refused (NoSuchBucket). `ls` shows the buckets that there are, `mb` makes one.",
            ),
            (
                api_error("Odd", 400),
                "`local/photos`: It is refused (Odd).",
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

    #[test]
    fn only_transient_errors_are_retryable() {
        for (status, retryable) in [
            (400, false),
            (403, false),
            (404, false),
            (500, true),
            (503, true),
        ] {
            assert_eq!(api_error("X", status).is_retryable(), retryable, "{status}");
        }
        assert!(api_error("InternalError", 200).is_retryable());
        assert!(api_error("NoSuchKey", 404).is_not_found());
        assert!(!api_error("AccessDenied", 403).is_not_found());
    }
}
