//! Reads the text files that users save, such as secrets, policies and certificates.
//!
//! Editors and shells on Windows start a file with a byte order mark, and some write UTF-16.

use std::borrow::Cow;
use std::fs;
use std::io::{self, Read};
use std::path::Path;

use encoding_rs::UTF_8;

const BYTE_ORDER_MARK: char = '\u{feff}';

/// Returns the text, in which U+FFFD replaces invalid bytes, and whether there were any.
fn decode(bytes: &[u8]) -> (Cow<'_, str>, bool) {
    let (text, _, is_malformed) = UTF_8.decode(bytes);
    (text, is_malformed)
}

fn invalid_encoding() -> io::Error {
    let message = "the text is not valid UTF-8; save it in that encoding";
    io::Error::new(io::ErrorKind::InvalidData, message)
}

/// Decodes UTF-8, or UTF-16 that starts with a byte order mark. The mark is removed.
///
/// # Errors
///
/// [`io::ErrorKind::InvalidData`] if `bytes` are in another encoding.
pub fn decode_text(bytes: &[u8]) -> io::Result<String> {
    match decode(bytes) {
        (text, false) => Ok(text.into_owned()),
        (_, true) => Err(invalid_encoding()),
    }
}

/// Like [`decode_text`], for a format whose comments may be in any encoding. The caller must pass
/// the parsed values to [`check_decoded`].
pub fn decode_commented(bytes: &[u8]) -> String {
    decode(bytes).0.into_owned()
}

/// Checks a value from the text that [`decode_commented`] returned.
///
/// # Errors
///
/// [`io::ErrorKind::InvalidData`] if the value was in another encoding.
pub fn check_decoded(value: &str) -> io::Result<()> {
    if value.contains(char::REPLACEMENT_CHARACTER) {
        return Err(invalid_encoding());
    }
    Ok(())
}

/// Reads `reader` to its end, and decodes it with [`decode_text`].
///
/// # Errors
///
/// Fails if reading or decoding does.
pub fn read_text(mut reader: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes)?;
    decode_text(&bytes)
}

/// Reads a file, and decodes it with [`decode_text`].
///
/// # Errors
///
/// Fails if reading or decoding does.
pub fn read_text_file(path: impl AsRef<Path>) -> io::Result<String> {
    decode_text(&fs::read(path)?)
}

/// Reads a PEM file, and puts the start of each block on a line of its own.
///
/// A chain that was joined with `cat` can have byte order marks, or no line break, between its
/// blocks. PEM parsers skip such a block without an error. The text around the blocks may be in any
/// encoding.
///
/// # Errors
///
/// Fails if the file cannot be read.
pub fn read_pem_file(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    let text = decode_commented(&fs::read(path)?).replace(BYTE_ORDER_MARK, "\n");
    let lines = text.lines().flat_map(|line| {
        let end_len = line.strip_prefix("-----END ").and_then(|label| {
            Some(line.len() - label.len() + label.find("-----")? + "-----".len())
        });
        let (first, rest) = line.split_at(end_len.unwrap_or(line.len()));
        let rest = rest.trim();
        [first, "\n", rest, if rest.is_empty() { "" } else { "\n" }]
    });
    Ok(String::from_iter(lines).into_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_order_mark_selects_the_encoding_and_is_removed() {
        let marked = "\u{feff}pässword\r\n";
        for bytes in [
            b"p\xc3\xa4ssword\r\n".to_vec(),
            marked.into(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        ] {
            assert_eq!(decode_text(&bytes).unwrap(), "pässword\r\n");
        }
    }

    #[test]
    fn other_encodings_are_rejected() {
        for bytes in [&b"p\xe4ssword"[..], b"\xff\xfep", b"\xff\xfe\x00\xd8"] {
            let error = decode_text(bytes).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidData);
        }
    }

    #[test]
    fn joined_pem_blocks_start_on_their_own_lines() {
        let block = "-----BEGIN CERTIFICATE-----\nAA==\n-----END CERTIFICATE-----";
        let file = tempfile::NamedTempFile::new().unwrap();
        for separator in [&b""[..], b" ", b"\r\n", b"\xef\xbb\xbf", b"# B\xfcro\n"] {
            let parts = [
                b"\xef\xbb\xbf",
                block.as_bytes(),
                separator,
                block.as_bytes(),
            ];
            fs::write(&file, parts.concat()).unwrap();
            let text = String::from_utf8(read_pem_file(&file).unwrap()).unwrap();
            let lines = text
                .lines()
                .filter(|line| !line.is_empty() && !line.starts_with('#'));
            assert!(lines.eq(block.lines().chain(block.lines())), "{text}");
        }
    }
}
