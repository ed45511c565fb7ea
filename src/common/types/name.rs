//! Bucket names and object keys.

use std::fmt;
use std::sync::Arc;

/// The reason why a bucket name or object key is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// The bucket name is shorter than 3 or longer than 63 bytes.
    #[error("bucket name must be 3 to 63 characters long")]
    BucketLength,
    /// The bucket name violates S3's rules for characters, prefixes or suffixes.
    #[error(
        "bucket name must consist of lower-case letters, digits, dots and hyphens, start and end \
         with a letter or digit, and not be an IP address"
    )]
    BucketFormat,
    /// A key is empty.
    #[error("object key must not be empty")]
    KeyEmpty,
    /// A key is longer than [`ObjectKey::LEN_MAX`] bytes.
    #[error("object key must not exceed 1024 bytes")]
    KeyTooLong,
    /// A key contains a NUL byte, which XML cannot represent.
    #[error("object key must not contain a NUL byte")]
    KeyNul,
}

/// A valid name for a general-purpose bucket (S3 User Guide, "Bucket naming rules").
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BucketName(Arc<str>);

impl BucketName {
    /// What logs and reports of damage call [`BucketId::INTERNAL`](crate::BucketId::INTERNAL). It
    /// is not a valid name, and sorts before all that are.
    pub const INTERNAL: &str = ".internal";

    /// Validates a name against S3's rules for new buckets.
    ///
    /// # Errors
    ///
    /// [`NameError::BucketLength`] or [`NameError::BucketFormat`] if it violates them.
    pub fn parse(name: &str) -> Result<Self, NameError> {
        let bytes = name.as_bytes();
        if bytes.len() < 3 || bytes.len() > 63 {
            return Err(NameError::BucketLength);
        }
        let is_alnum =
            |b: Option<&u8>| b.is_some_and(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
        let is_allowed =
            |b: &u8| b.is_ascii_lowercase() || b.is_ascii_digit() || *b == b'-' || *b == b'.';
        let well_formed = is_alnum(bytes.first())
            && is_alnum(bytes.last())
            && bytes.iter().all(is_allowed)
            && !name.contains("..")
            && !name.contains(".-")
            && !name.contains("-.")
            && !name.starts_with("xn--")
            && !name.ends_with("-s3alias");
        if well_formed && name.parse::<std::net::Ipv4Addr>().is_err() {
            Ok(Self(name.into()))
        } else {
            Err(NameError::BucketFormat)
        }
    }

    /// Returns the name as a string slice.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for BucketName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for BucketName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", &*self.0)
    }
}

/// An object key: 1 to 1,024 bytes of UTF-8 without NUL.
///
/// Keys are not paths: `.`, `..` and slashes have no special meaning, and `a` and `a/b` are
/// unrelated.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectKey(Arc<str>);

impl ObjectKey {
    /// Maximum key length in bytes (S3 User Guide, "Object key naming guidelines").
    pub const LEN_MAX: usize = 1024;

    /// Validates an object key.
    ///
    /// # Errors
    ///
    /// [`NameError`] if the key is empty, is too long or contains a NUL byte.
    pub fn parse(key: &str) -> Result<Self, NameError> {
        if key.is_empty() {
            return Err(NameError::KeyEmpty);
        }
        if key.len() > Self::LEN_MAX {
            return Err(NameError::KeyTooLong);
        }
        if key.as_bytes().contains(&0) {
            return Err(NameError::KeyNul);
        }
        Ok(Self(key.into()))
    }

    /// Returns the key as a string slice.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", &*self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_names_follow_s3_rules() {
        for good in ["abc", "a1b", "my.bucket-1", "123", "a-b.c"] {
            assert!(BucketName::parse(good).is_ok(), "{good}");
        }
        for bad in [
            "ab",
            "Abc",
            "a_b",
            "-abc",
            "abc-",
            "a..b",
            "a.-b",
            "192.168.0.1",
            "xn--abc",
            ".abc",
            BucketName::INTERNAL,
        ] {
            assert!(BucketName::parse(bad).is_err(), "{bad}");
        }
        assert!(BucketName::parse(&"a".repeat(64)).is_err());
    }

    #[test]
    fn keys_are_checked_only_for_length_and_nul() {
        for good in ["a", "a/b", "//", ".", "..", "../x", "ünï/😀"] {
            assert!(ObjectKey::parse(good).is_ok(), "{good}");
        }
        assert_eq!(ObjectKey::parse(""), Err(NameError::KeyEmpty));
        assert_eq!(ObjectKey::parse("a\0b"), Err(NameError::KeyNul));
        assert!(ObjectKey::parse(&"k".repeat(1024)).is_ok());
        assert_eq!(
            ObjectKey::parse(&"k".repeat(1025)),
            Err(NameError::KeyTooLong)
        );
    }
}
