//! Random 128-bit identifiers, displayed as UUIDs.

use std::fmt;

use uuid::Uuid;
use uuid::fmt::Hyphenated;

/// A string is not a valid ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid ID: expected a UUID (8-4-4-4-12 hexadecimal digits)")]
pub struct IdError;

/// Parses a UUID in the hyphenated form (RFC 9562, section 4), in either case and of any version.
pub(crate) fn parse_uuid(text: &str) -> Result<[u8; 16], IdError> {
    match Uuid::try_parse(text) {
        // The length excludes the braced, URN and unhyphenated forms.
        Ok(uuid) if text.len() == Hyphenated::LENGTH => Ok(uuid.into_bytes()),
        _ => Err(IdError),
    }
}

macro_rules! id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name([u8; 16]);

        impl $name {
            /// Creates an ID from bytes. The caller supplies the randomness.
            pub const fn from_bytes(bytes: [u8; 16]) -> Self {
                Self(bytes)
            }

            /// Returns the raw bytes.
            pub fn to_bytes(self) -> [u8; 16] {
                self.0
            }

            /// Parses the hyphenated UUID form.
            ///
            /// # Errors
            ///
            /// [`IdError`] if the text is not a UUID.
            pub fn parse(text: &str) -> Result<Self, IdError> {
                parse_uuid(text).map(Self)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", Uuid::from_bytes(self.0))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", Uuid::from_bytes(self.0))
            }
        }
    };
}

id! {
    /// Identifies a deployment. Chosen at bootstrap and shared by all of its nodes and drives.
    DeploymentId
}
id! {
    /// Identifies a drive. Assigned when the drive is formatted.
    DriveId
}
id! {
    /// Identifies the data of one write attempt. Never reused.
    DataId
}

/// Returns the data ID of the versions that result from the multipart upload with this ID.
impl From<crate::SequenceNumber> for DataId {
    fn from(upload: crate::SequenceNumber) -> Self {
        Self::from_bytes(upload.to_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uuid_round_trips_and_rejects_malformed_text() {
        let id = DriveId::from_bytes([0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 255]);
        assert_eq!(id.to_string(), "00010203-0405-0607-0809-0a0b0c0d0eff");
        assert_eq!(DriveId::parse(&id.to_string()), Ok(id));
        assert_eq!(DriveId::parse(&id.to_string().to_uppercase()), Ok(id));
        for bad in [
            "",
            "-",
            "0001020304050607-0809-0a0b0c0d0eff",
            "00010203-0405-0607-0809-0a0b0c0d0eff-",
            "000102030405060708090a0b0c0d0eff",
            "{00010203-0405-0607-0809-0a0b0c0d0eff}",
            "urn:uuid:00010203-0405-0607-0809-0a0b0c0d0eff",
            "g0010203-0405-0607-0809-0a0b0c0d0eff",
        ] {
            assert_eq!(DriveId::parse(bad), Err(IdError), "{bad}");
        }
    }
}
