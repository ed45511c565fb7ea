//! SHA-256 digests and signatures in text form.

/// Parses exactly 64 hexadecimal digits of either case.
pub(super) fn parse(text: &str) -> Option<[u8; 32]> {
    hex::FromHex::from_hex(text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requires_64_hex_digits() {
        let text = hex::encode([0xa5; 32]);
        assert_eq!(parse(&text), Some([0xa5; 32]));
        for bad in [
            "",
            "a5",
            &text[1..],
            &format!("{text}a5"),
            &text.replace('a', "g"),
        ] {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }
}
