//! What a request expects of the version it meets: data, so that it can travel to the holder.

use types::{RecordHeader, RecordKind};

use crate::error::Error;

/// Entity tags to compare with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EtagPattern {
    /// `*`: any version.
    Any,
    /// One of these, without quotes.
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

/// What must hold of the current version for a change to proceed (RFC 9110, section 13; S3's
/// conditional writes).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Preconditions {
    /// Nothing.
    Unconditional,
    /// `If-Match`: there is a version, with one of these tags. Without one: no such key.
    IfMatch(EtagPattern),
    /// `If-None-Match`: there is none, or none with these tags.
    IfNoneMatch(EtagPattern),
}

impl Preconditions {
    /// Checks against the current version; a delete marker counts as none.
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
