//! Preconditions of conditional writes, as plain data that can be forwarded to the leaseholder.

use types::{RecordHeader, RecordKind};

use crate::error::Error;

/// The ETags in an `If-Match` or `If-None-Match` header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EtagPattern {
    /// `*`: any version.
    Any,
    /// Any of these ETags, given without quotes.
    OneOf(Vec<String>),
}

impl EtagPattern {
    fn matches(&self, header: &RecordHeader) -> bool {
        match self {
            Self::Any => true,
            Self::OneOf(etags) => {
                let etag = header.etag.to_string();
                etags.contains(&etag)
            }
        }
    }
}

/// The condition that the current version must meet for a change to proceed (RFC 9110, section 13;
/// S3 conditional writes).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Preconditions {
    /// No condition.
    Unconditional,
    /// `If-Match`: the object exists and its ETag matches.
    IfMatch(EtagPattern),
    /// `If-None-Match`: the object does not exist, or its ETag does not match.
    IfNoneMatch(EtagPattern),
}

impl Preconditions {
    /// Evaluates the condition against the current version. A delete marker counts as absent.
    ///
    /// # Errors
    ///
    /// - [`Error::NoSuchKey`] for `If-Match` if the object does not exist.
    /// - [`Error::PreconditionFailed`] if the condition fails otherwise.
    pub fn check(&self, current: Option<&RecordHeader>) -> Result<(), Error> {
        let current = current.filter(|header| header.kind == RecordKind::Object);
        match (self, current) {
            (Self::Unconditional, _) | (Self::IfNoneMatch(_), None) => Ok(()),
            (Self::IfMatch(_), None) => Err(Error::NoSuchKey),
            (Self::IfMatch(etags), Some(header)) if etags.matches(header) => Ok(()),
            (Self::IfNoneMatch(etags), Some(header)) if !etags.matches(header) => Ok(()),
            _ => Err(Error::PreconditionFailed),
        }
    }
}
