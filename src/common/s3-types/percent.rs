//! Percent-encoding as S3 uses it (RFC 3986, section 2.1).

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::error::{ErrorCode, S3Error};

/// The bytes that `encoding-type=url` escapes.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'*')
    .remove(b'/');

/// How to decode `+`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Plus {
    /// A plus: paths, copy sources.
    Literal,
    /// A space: query strings, the tagging header.
    Space,
}

/// Decodes once. A broken escape or bytes that are not UTF-8 are `InvalidURI`.
pub(crate) fn decode(raw: &str, plus: Plus) -> Result<String, S3Error> {
    // `percent_decode_str` would pass a malformed escape through.
    let is_well_formed = raw.split('%').skip(1).all(|rest| {
        let digits = rest.as_bytes().get(..2);
        digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
    });
    let raw: &str = match plus {
        Plus::Space if raw.contains('+') => &raw.replace('+', " "),
        _ => raw,
    };
    match percent_decode_str(raw).decode_utf8() {
        Ok(text) if is_well_formed => Ok(text.into_owned()),
        _ => Err(ErrorCode::InvalidURI.into()),
    }
}

/// Percent-decodes a path once.
///
/// # Errors
///
/// `InvalidURI` for a malformed escape or invalid UTF-8.
pub fn decode_path(raw: &str) -> Result<String, S3Error> {
    decode(raw, Plus::Literal)
}

/// Appends `text` encoded for `encoding-type=url`. Alphanumerics and `-_.*/` are kept, a space
/// becomes `+` as in AWS, and all other bytes become upper-case escapes.
pub(crate) fn encode_into(out: &mut String, text: &str) {
    let pieces = utf8_percent_encode(text, ESCAPED);
    out.extend(pieces.map(|piece| if piece == "%20" { "+" } else { piece }));
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};

    use super::*;

    #[test]
    fn rejects_malformed_escapes_and_invalid_utf8() {
        for bad in ["%", "%4", "%zz", "%ff", "a%c3", "%c3%28"] {
            let code = decode(bad, Plus::Literal).map_err(|error| error.code);
            assert_eq!(code, Err(ErrorCode::InvalidURI), "{bad}");
        }
    }

    #[test]
    fn decoding_happens_once() {
        assert_eq!(decode("%252F", Plus::Literal).unwrap(), "%2F");
        assert_eq!(decode("a+b%20c", Plus::Literal).unwrap(), "a+b c");
        assert_eq!(decode("a+b%2Bc", Plus::Space).unwrap(), "a b+c");
    }

    #[test]
    fn encodes_like_aws_listings() {
        let mut encoded = String::new();
        encode_into(&mut encoded, "a-_.*/ ~+%20ü");
        assert_eq!(encoded, "a-_.*/+%7E%2B%2520%C3%BC");
    }

    proptest! {
        #[test]
        fn encoding_round_trips(text in any::<String>()) {
            let mut encoded = String::new();
            encode_into(&mut encoded, &text);
            assert!(encoded.is_ascii());
            assert_eq!(decode(&encoded, Plus::Space).unwrap(), text);
        }
    }
}
