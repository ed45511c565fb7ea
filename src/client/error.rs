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
    #[error("{url} cannot be reached: {why}")]
    Unreachable {
        /// The server.
        url: String,
        /// Why.
        why: String,
    },
    /// The server says no.
    #[error("{0}")]
    Refused(Box<Refusal>),
    /// What arrived is not what was stored or sent.
    #[error(
        "`{0}`: its checksum is another one. Try again; if that does not help, it is damaged where it comes from"
    )]
    Damaged(String),
    /// The server says something else than its kind.
    #[error("`{0}`: the server's answer is not understood")]
    Unclear(String),
    /// Why was told for each of them.
    #[error("{0} failed")]
    Incomplete(usize),
    /// Nobody reads what is printed.
    #[error("cannot print: {0}")]
    Output(#[from] io::Error),
}

/// What a server answers instead of doing something.
#[derive(Debug, Default, Clone)]
pub(crate) struct Refusal {
    /// What it was asked about: `alias/bucket/key`.
    pub(crate) what: String,
    pub(crate) status: u16,
    /// S3's word for it.
    pub(crate) code: String,
    pub(crate) message: String,
    /// The region that the signature should have been for.
    pub(crate) region: Option<String>,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let message = self.message.trim_end_matches('.');
        write!(f, "`{}`: {message} ({})", self.what, self.code)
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
            Self::Refused(refusal) => &refusal.code,
            _ => "",
        }
    }

    /// Whether there is no such thing.
    pub(crate) fn is_absent(&self) -> bool {
        match self {
            Self::Refused(refusal) => refusal.status == 404,
            Self::File { source, .. } => source.kind() == io::ErrorKind::NotFound,
            _ => false,
        }
    }

    /// Whether the same request may well succeed in a moment.
    pub(crate) fn may_pass(&self) -> bool {
        match self {
            Self::Refused(refusal) => {
                // AWS may say the first two of a copy or a completion that it began to answer with 200.
                matches!(
                    refusal.code.as_str(),
                    "InternalError" | "SlowDown" | "RequestTimeout"
                ) || matches!(refusal.status, 500 | 502 | 503 | 504)
            }
            Self::Unreachable { .. } => true,
            _ => false,
        }
    }

    /// What whoever reads this can do, where that is known.
    fn advice(&self) -> Option<&'static str> {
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
            _ => return self.advice_on_rest(),
        })
    }

    fn advice_on_rest(&self) -> Option<&'static str> {
        let why = match self {
            Self::Unreachable { why, .. } => why,
            Self::File { source, .. } if source.kind() == io::ErrorKind::NotFound => {
                return Some("If it is on a server: `alias list` shows the names that those have");
            }
            _ => return None,
        };
        Some(match why.contains("certificate") {
            true => {
                "If the certificate is your own, put that of its authority into `certs/CAs` of the configuration's \
                 directory; `--insecure` does without"
            }
            false => "See whether the server is up, and whether this is its URL",
        })
    }

    /// One line for people.
    pub(crate) fn to_line(&self) -> String {
        match self.advice() {
            Some(advice) => format!("{self}. {advice}."),
            None => format!("{self}."),
        }
    }

    /// For programs, in the fields of `mc`.
    pub(crate) fn to_json(&self) -> Value {
        let cause = match self {
            Self::Refused(refusal) => json!({
                "message": refusal.message,
                "error": { "Code": refusal.code, "Message": refusal.message, "StatusCode": refusal.status },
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

    fn refusal(code: &str, status: u16) -> Error {
        Error::Refused(Box::new(Refusal {
            what: "local/photos".to_owned(),
            status,
            code: code.to_owned(),
            message: "It is refused.".to_owned(),
            region: None,
        }))
    }

    #[test]
    fn a_refusal_says_what_to_do() {
        let table = [
            (
                refusal("NoSuchBucket", 404),
                "`local/photos`: It is refused (NoSuchBucket). `ls` shows the buckets that there are, `mb` makes one.",
            ),
            (refusal("Odd", 400), "`local/photos`: It is refused (Odd)."),
            (Error::Usage("no".to_owned()), "no."),
        ];
        for (error, line) in table {
            assert_eq!(error.to_line(), line);
        }
        let json = refusal("NoSuchBucket", 404).to_json();
        assert_eq!(json["error"]["cause"]["error"]["Code"], "NoSuchBucket");
        assert_eq!(json["status"], "error");
    }

    #[test]
    fn only_what_may_pass_is_tried_again() {
        for (status, again) in [
            (400, false),
            (403, false),
            (404, false),
            (500, true),
            (503, true),
        ] {
            assert_eq!(refusal("X", status).may_pass(), again, "{status}");
        }
        assert!(refusal("InternalError", 200).may_pass());
        assert!(refusal("NoSuchKey", 404).is_absent());
        assert!(!refusal("AccessDenied", 403).is_absent());
    }
}
