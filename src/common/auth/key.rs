//! Access keys and secret keys.

use std::fmt;

use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

/// The public half of a credential: 1 to 128 bytes of visible characters other than `,` and `=`,
/// which delimit it in an `Authorization` header. It may have spaces, except at its ends.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AccessKey(String);

impl AccessKey {
    /// The longest access key, in bytes.
    pub const LEN_MAX: usize = 128;

    /// Parses an access key. Returns `None` if its length or a character is invalid.
    pub fn parse(text: &str) -> Option<Self> {
        let legal = |c: char| c == ' ' || is_visible(c) && c != ',' && c != '=';
        let fits = !text.is_empty() && text.len() <= Self::LEN_MAX;
        (fits && text.trim() == text && text.chars().all(legal)).then(|| Self(text.to_owned()))
    }

    /// Generates a key of upper-case letters and digits, like those of AWS, from random bytes.
    pub fn from_random(random: &[u8; 20]) -> Self {
        Self(to_base32_chars(random, b'A'))
    }

    /// Returns the key as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Returns whether a character is neither whitespace, nor a control character, nor one of the
/// zero-width and bidirectional marks with which a name could imitate another.
fn is_visible(character: char) -> bool {
    let is_mark = matches!(
        character,
        '\u{ad}' | '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}'
    );
    !is_mark && !character.is_control() && !character.is_whitespace()
}

impl fmt::Display for AccessKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for AccessKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0)
    }
}

/// The secret half of a credential. Compared in constant time, zeroized on drop, never printed.
#[derive(Clone)]
pub struct SecretKey(Zeroizing<String>);

impl SecretKey {
    /// Wraps a secret. The caller must zeroize its own copies.
    pub fn new(text: impl Into<String>) -> Self {
        Self(Zeroizing::new(text.into()))
    }

    /// Generates a 200-bit key from random bytes. It has only letters and digits, because a leading
    /// hyphen would be parsed as a flag on a command line.
    pub fn from_random(random: &[u8; 40]) -> Self {
        Self::new(to_base32_chars(random, b'a'))
    }

    /// Returns the secret in plain text, for example to encrypt it or to show it once on creation.
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl PartialEq for SecretKey {
    fn eq(&self, other: &Self) -> bool {
        bool::from(self.0.as_bytes().ct_eq(other.0.as_bytes()))
    }
}

impl Eq for SecretKey {}

impl fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretKey(..)")
    }
}

/// Maps the low five bits of each byte to the base32 alphabet (RFC 4648, 6), with letters starting
/// at `first`.
fn to_base32_chars(random: &[u8], first: u8) -> String {
    let letter = |byte: &u8| match byte % 32 {
        value @ ..26 => first + value,
        value => b'2' + value - 26,
    };
    random.iter().map(letter).map(char::from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_access_keys_that_would_break_a_header() {
        for bad in [
            "",
            "a,b",
            "a=b",
            " a",
            "a ",
            "a\tb",
            "a\u{a0}b",
            "a\u{a0}",
            "a\u{202e}",
            "a\n",
            &"a".repeat(129),
        ] {
            assert_eq!(AccessKey::parse(bad), None, "{bad:?}");
        }
        for good in [
            "minioadmin",
            "AKIAIOSFODNN7EXAMPLE",
            "a/b+c",
            "büro",
            "Jane  Doe",
            &"a".repeat(128),
        ] {
            assert!(AccessKey::parse(good).is_some(), "{good}");
        }
    }

    #[test]
    fn generated_keys_are_alphanumeric_and_unbiased() {
        let secret = |byte| SecretKey::from_random(&[byte; 40]).reveal().to_owned();
        let name = |byte| AccessKey::from_random(&[byte; 20]).to_string();
        let letters = "abcdefghijklmnopqrstuvwxyz234567".repeat(8);
        let repeat_each = |len| {
            letters
                .chars()
                .flat_map(move |letter| std::iter::repeat_n(letter, len))
        };
        assert_eq!(
            (0..=255).map(secret).collect::<String>(),
            repeat_each(40).collect::<String>()
        );
        assert_eq!(
            (0..=255).map(name).collect::<String>(),
            repeat_each(20).collect::<String>().to_uppercase()
        );
    }

    #[test]
    fn a_secret_is_never_printed() {
        let secret = SecretKey::new("canary-secret");
        assert!(!format!("{secret:?}").contains("canary"));
        assert_eq!(secret, SecretKey::new("canary-secret"));
        assert_ne!(secret, SecretKey::new("canary-secre"));
    }
}
