//! Random 128-bit identifiers, displayed as UUIDs.

use std::fmt;

/// A string is not a valid ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid ID: expected a UUID (8-4-4-4-12 hexadecimal digits)")]
pub struct IdError;

/// A 128-bit ID in the text format of a UUID (RFC 9562, section 4), without version bits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Uuid([u8; 16]);

impl Uuid {
    /// Creates an ID from bytes. The caller supplies the randomness.
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// Returns the raw bytes.
    pub fn to_bytes(self) -> [u8; 16] {
        self.0
    }

    /// Parses the hyphenated form, in lower or upper case.
    ///
    /// # Errors
    ///
    /// [`IdError`] unless the text consists of 8-4-4-4-12 hexadecimal digits.
    pub fn parse(text: &str) -> Result<Self, IdError> {
        let groups = [8, 4, 4, 4, 12];
        let mut bytes = [0u8; 16];
        let mut parts = text.split('-');
        let mut index = 0;
        for len in groups {
            let part = parts.next().ok_or(IdError)?.as_bytes();
            if part.len() != len {
                return Err(IdError);
            }
            for pair in part.chunks_exact(2) {
                let [high, low] = pair else {
                    return Err(IdError);
                };
                let byte = bytes.get_mut(index).ok_or(IdError)?;
                *byte = (parse_hex_digit(*high)? << 4) | parse_hex_digit(*low)?;
                index += 1;
            }
        }
        if parts.next().is_some() {
            Err(IdError)
        } else {
            Ok(Self(bytes))
        }
    }
}

fn parse_hex_digit(byte: u8) -> Result<u8, IdError> {
    match byte {
        b'0'..=b'9' => Ok(byte - b'0'),
        b'a'..=b'f' => Ok(byte - b'a' + 10),
        b'A'..=b'F' => Ok(byte - b'A' + 10),
        _ => Err(IdError),
    }
}

impl fmt::Display for Uuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, byte) in self.0.iter().enumerate() {
            if matches!(index, 4 | 6 | 8 | 10) {
                f.write_str("-")?;
            }
            write!(f, "{byte:02x}")?;
        }
        Ok(())
    }
}

impl fmt::Debug for Uuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

macro_rules! id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(Uuid);

        impl $name {
            /// Creates an ID from bytes. The caller supplies the randomness.
            pub const fn from_bytes(bytes: [u8; 16]) -> Self {
                Self(Uuid::from_bytes(bytes))
            }

            /// Returns the raw bytes.
            pub fn to_bytes(self) -> [u8; 16] {
                self.0.to_bytes()
            }

            /// Parses the hyphenated UUID form.
            ///
            /// # Errors
            ///
            /// [`IdError`] if the text is not a UUID.
            pub fn parse(text: &str) -> Result<Self, IdError> {
                Uuid::parse(text).map(Self)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uuid_round_trips_and_rejects_malformed_text() {
        let id = Uuid::from_bytes([0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 255]);
        assert_eq!(id.to_string(), "00010203-0405-0607-0809-0a0b0c0d0eff");
        assert_eq!(Uuid::parse(&id.to_string()), Ok(id));
        for bad in [
            "",
            "-",
            "0001020304050607-0809-0a0b0c0d0eff",
            "00010203-0405-0607-0809-0a0b0c0d0eff-",
            "g0010203-0405-0607-0809-0a0b0c0d0eff",
        ] {
            assert_eq!(Uuid::parse(bad), Err(IdError), "{bad}");
        }
    }
}
