//! Parsers for configuration values: addresses and secrets.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

/// A 32-byte key or key derivation secret. `Debug` does not print it.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretBytes([u8; 32]);

impl SecretBytes {
    /// Returns the bytes. They must not be logged.
    pub fn expose(&self) -> &[u8; 32] {
        &self.0
    }

    /// Reads 64 hexadecimal digits or base64 of 32 bytes.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        let bytes = if text.len() == 64 {
            hex::decode(text).ok()?
        } else {
            STANDARD.decode(text).ok()?
        };
        bytes.try_into().ok().map(Self)
    }
}

impl fmt::Debug for SecretBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

/// A listen address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address {
    /// A name or address; empty for every interface.
    pub host: String,
    /// The port; 0 lets the system choose.
    pub port: u16,
}

impl Address {
    /// Reads `HOST:PORT`, `[V6]:PORT` or `:PORT`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (host, port) = text.rsplit_once(':')?;
        if port.is_empty() || !port.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        let port = port.parse().ok()?;
        let bracketed = host
            .strip_prefix('[')
            .and_then(|rest| rest.strip_suffix(']'));
        let host = match bracketed {
            Some(inner) => inner.parse::<std::net::Ipv6Addr>().ok()?.to_string(),
            None => Some(host)
                .filter(|host| host.is_empty() || is_host(host))?
                .to_owned(),
        };
        Some(Self { host, port })
    }
}

/// Whether a text can be a host name or an IPv4 address (RFC 1123, section 2.1).
pub(crate) fn is_host(text: &str) -> bool {
    let legal = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    let label = |label: &str| {
        (1..=63).contains(&label.len()) && label.bytes().all(legal) && !label.starts_with('-')
    };
    text.len() <= 253 && text.split('.').all(label)
}

#[cfg(test)]
mod tests {
    use server_host::secret::Secret;

    use super::*;

    #[test]
    fn addresses_are_a_host_and_a_port() {
        for bad in [
            "",
            "9000",
            "a",
            ":",
            "a:",
            ":x",
            ":65536",
            ":+1",
            "::1:9000",
            "[x]:1",
            "a b:1",
            "http://a:1",
            "/d:1",
        ] {
            assert_eq!(Address::parse(bad), None, "{bad}");
        }
        let table = [
            (":9000", "", 9000),
            ("127.0.0.1:0", "127.0.0.1", 0),
            ("localhost:80", "localhost", 80),
            ("[::1]:9000", "::1", 9000),
        ];
        for (text, host, port) in table {
            assert_eq!(
                Address::parse(text),
                Some(Address {
                    host: host.to_owned(),
                    port
                }),
                "{text}"
            );
        }
    }

    #[test]
    fn a_cluster_secret_is_32_bytes() {
        let hex = "00".repeat(31) + "fF";
        let secret = SecretBytes::parse(&hex).unwrap();
        assert_eq!(secret.expose()[31], 255);
        let base64 = STANDARD.encode(secret.expose());
        assert_eq!(SecretBytes::parse(&format!("{base64}\n")), Some(secret));
        for bad in [
            "",
            "00",
            "zz",
            &"0g".repeat(32),
            &"é".repeat(32),
            &STANDARD.encode([0; 31]),
        ] {
            assert_eq!(SecretBytes::parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn secrets_do_not_print() {
        let cluster = SecretBytes::parse(&"41".repeat(32));
        let output = format!("{:?} {cluster:?}", Secret::new("AAAA"));
        assert_eq!(output, "(secret) Some((secret))");
    }
}
