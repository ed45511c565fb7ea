//! Local key wrapping, under a key fetched from a key server.
//!
//! A wrapped key is `1 ‖ salt (32) ‖ ciphertext (32) ‖ tag (16) ‖ reference`. The reference is text
//! that identifies the server's key. The cipher is AES-256-GCM with the context as associated data,
//! under `HKDF-SHA256(salt, server's key, LABEL ‖ reference)`. That key is used only once, so the
//! nonce is zero.

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use crypto::{Cipher, KeyEncryptionKey};
use zeroize::Zeroizing;

use super::GeneratedKey;

const FORMAT: u8 = 1;
const LABEL: &[u8] = b"sarsen kms wrap v1";

/// A 256-bit key exchanged with a key server. Zeroized on drop.
pub(super) struct Key(Zeroizing<[u8; 32]>);

impl Key {
    pub(super) fn random() -> Self {
        let mut key = Zeroizing::new([0; 32]);
        getrandom::fill(&mut *key).expect("the system has random bytes");
        Self(key)
    }

    pub(super) fn from_base64(text: &str) -> Option<Self> {
        let bytes = Zeroizing::new(BASE64_STANDARD.decode(text).ok()?);
        Some(Self(Zeroizing::new(bytes.as_slice().try_into().ok()?)))
    }

    pub(super) fn to_base64(&self) -> Zeroizing<String> {
        Zeroizing::new(BASE64_STANDARD.encode(self.0.as_slice()))
    }

    pub(super) fn to_outer(&self) -> KeyEncryptionKey {
        KeyEncryptionKey::new(*self.0)
    }

    /// Generates a key and wraps it under this one.
    pub(super) fn generate(&self, reference: &str, context: &[u8]) -> GeneratedKey {
        let key = Self::random();
        GeneratedKey {
            key: key.to_outer(),
            wrapped: self.wrap(key, &Self::random().0, reference, context),
        }
    }

    fn wrap(&self, mut key: Self, salt: &[u8; 32], reference: &str, context: &[u8]) -> Vec<u8> {
        let tag = self
            .cipher(salt, reference)
            .encrypt([0; 12], context, &mut *key.0);
        [&[FORMAT][..], salt, &*key.0, &tag, reference.as_bytes()].concat()
    }

    fn cipher(&self, salt: &[u8; 32], reference: &str) -> Cipher {
        let secret = Salt::new(HKDF_SHA256, salt).extract(&*self.0);
        let info = [LABEL, reference.as_bytes()];
        let mut key = Zeroizing::new([0; 32]);
        secret
            .expand(&info, HKDF_SHA256)
            .and_then(|okm| okm.fill(&mut *key))
            .expect("HKDF gives 32 bytes");
        Cipher::new(&key)
    }
}

/// A parsed wrapped key.
pub(super) struct ParsedWrappedKey<'a> {
    salt: &'a [u8; 32],
    ciphertext: &'a [u8; 48],
    /// Identifies the server's key. Unauthenticated until decryption succeeds.
    pub(super) reference: &'a str,
}

impl<'a> ParsedWrappedKey<'a> {
    pub(super) fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (salt, rest) = bytes.strip_prefix(&[FORMAT])?.split_first_chunk()?;
        let (ciphertext, reference) = rest.split_first_chunk()?;
        let reference = str::from_utf8(reference).ok()?;
        Some(Self {
            salt,
            ciphertext,
            reference,
        })
    }

    pub(super) fn decrypt(&self, master: &Key, context: &[u8]) -> Option<KeyEncryptionKey> {
        let mut key = Key(Zeroizing::new(*self.ciphertext.first_chunk()?));
        master
            .cipher(self.salt, self.reference)
            .decrypt(
                [0; 12],
                context,
                &mut *key.0,
                *self.ciphertext.last_chunk()?,
            )
            .ok()?;
        Some(key.to_outer())
    }
}

pub(super) fn sha256(bytes: &[u8]) -> [u8; 32] {
    let hash = digest(&SHA256, bytes);
    hash.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(byte: u8) -> Key {
        Key(Zeroizing::new([byte; 32]))
    }

    fn decrypts(bytes: &[u8], master: u8, context: &[u8]) -> bool {
        ParsedWrappedKey::parse(bytes)
            .is_some_and(|wrapped| wrapped.decrypt(&key(master), context).is_some())
    }

    /// The expected bytes were made with Python's `cryptography`.
    #[test]
    fn wrapped_format_matches_reference_vector() {
        let wrapped = key(1).wrap(key(2), &[3; 32], "7", b"context");
        let expected = "AQMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDhz8zPXR5O2oEhgrfWfO5zvDfL6K54qRBg+rFXdi/rLNKVa9339k7fxrTmgnLPXcdNw==";
        assert_eq!(BASE64_STANDARD.encode(wrapped), expected);
    }

    #[test]
    fn decryption_requires_intact_data_right_key_and_context() {
        let wrapped = key(1).generate("12", b"here").wrapped;
        assert!(decrypts(&wrapped, 1, b"here"));
        assert!(!decrypts(&wrapped, 2, b"here"));
        assert!(!decrypts(&wrapped, 1, b"there"));
        for bit in 0..wrapped.len() * 8 {
            let mut changed = wrapped.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(!decrypts(&changed, 1, b"here"), "bit {bit}");
            assert!(
                !decrypts(&wrapped[..bit / 8], 1, b"here"),
                "cut at bit {bit}"
            );
        }
    }
}
