//! RFC 2047 encoded words, in which S3 returns user metadata that is not ASCII (S3 User Guide,
//! "Working with object metadata").

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

const START: &str = "=?UTF-8?B?";
const END: &str = "?=";
/// Bytes of text per word. An encoded word has at most 75 characters (RFC 2047, section 2).
const WORD_TEXT_MAX: usize = 45;

/// Returns a metadata value as it is sent in a header: unchanged if it is ASCII, and otherwise as
/// encoded words.
pub fn encode_metadata_value(value: &str) -> Cow<'_, str> {
    if value.is_ascii() {
        return Cow::Borrowed(value);
    }
    let mut words = Vec::new();
    let mut rest = value;
    while !rest.is_empty() {
        let (text, after) = rest.split_at(rest.floor_char_boundary(WORD_TEXT_MAX));
        words.push(format!("{START}{}{END}", STANDARD.encode(text)));
        rest = after;
    }
    Cow::Owned(words.join(" "))
}

/// Reverses [`encode_metadata_value`].
///
/// Returns `None` for any other text, including other forms of encoded words. Storing those
/// verbatim means that every ASCII value is returned exactly as it was sent.
pub fn decode_metadata_value(header: &str) -> Option<String> {
    let mut bytes = Vec::new();
    for word in header.split(' ') {
        let encoded = word.strip_prefix(START)?.strip_suffix(END)?;
        STANDARD.decode_vec(encoded, &mut bytes).ok()?;
    }
    let value = String::from_utf8(bytes).ok()?;
    let is_canonical = !value.contains(char::is_control) && encode_metadata_value(&value) == header;
    is_canonical.then_some(value)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::proptest;

    use super::*;

    #[test]
    fn encodes_only_values_that_are_not_ascii() {
        assert_eq!(encode_metadata_value("a b"), "a b");
        assert_eq!(encode_metadata_value("ö"), "=?UTF-8?B?w7Y=?=");
    }

    #[test]
    fn decodes_only_what_it_would_encode() {
        assert_eq!(decode_metadata_value("=?UTF-8?B?w7Y=?=").unwrap(), "ö");
        // The last three hold ASCII, a line break and invalid UTF-8.
        for verbatim in [
            "",
            "=?UTF-8?Q?=C3=B6?=",
            "=?UTF-8?B?YQ==?=",
            "=?UTF-8?B?w7YK?=",
            "=?UTF-8?B?/w==?=",
        ] {
            assert_eq!(decode_metadata_value(verbatim), None, "{verbatim}");
        }
    }

    proptest! {
        #[test]
        fn long_values_round_trip_in_short_words(value in "ö\\PC{0,200}") {
            let header = encode_metadata_value(&value).into_owned();
            assert!(header.is_ascii() && header.split(' ').all(|word| word.len() <= 75));
            assert_eq!(decode_metadata_value(&header), Some(value));
        }
    }
}
