//! Validation of master key names, which come from S3 clients and are placed in URLs.

use std::fmt;

use crate::Error;

/// Enough for an ARN of AWS KMS.
const LEN_MAX: usize = 200;

/// A name that cannot address anything but a master key.
#[derive(Clone, Copy)]
pub(super) struct KeyName<'a>(&'a str);

impl<'a> KeyName<'a> {
    /// Accepts allowed characters, with a letter or digit at both ends.
    pub(super) fn parse(text: &'a str, is_allowed: impl Fn(char) -> bool) -> Option<Self> {
        let is_end = |character: char| character.is_ascii_alphanumeric();
        let has_ends = text.starts_with(is_end) && text.ends_with(is_end);
        (has_ends && text.len() <= LEN_MAX && text.chars().all(is_allowed)).then_some(Self(text))
    }

    pub(super) fn as_str(self) -> &'a str {
        self.0
    }

    pub(super) fn not_found(self) -> Error {
        Error::NoSuchKey(self.0.to_owned())
    }

    pub(super) fn already_exists(self) -> Error {
        Error::KeyExists(self.0.to_owned())
    }

    pub(super) fn unusable(self, expected: &'static str) -> Error {
        let name = self.0.to_owned();
        Error::UnusableKey { name, expected }
    }

    pub(super) fn wrong_key(self) -> Error {
        Error::WrongKey(self.0.to_owned())
    }
}

impl fmt::Display for KeyName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

/// Whether a character is allowed by most vendors and has no special meaning in a URL.
pub(super) fn is_url_safe(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '-' | '_')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_names_that_could_alter_a_url() {
        for bad in [
            "",
            "..",
            "a/../b",
            "a?b",
            "a#b",
            "a%2Fb",
            "a b",
            "-a",
            "aüb",
            &"a".repeat(201),
        ] {
            assert!(KeyName::parse(bad, is_url_safe).is_none(), "{bad}");
        }
        assert!(KeyName::parse("My-key_1", is_url_safe).is_some());
    }
}
