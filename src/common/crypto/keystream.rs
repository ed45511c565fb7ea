//! The encryption step of SIV mode (Rogaway and Shrimpton, "Deterministic
//! Authenticated-Encryption", 2006; RFC 5297).

use aws_lc_rs::cipher::{AES_256, EncryptingKey, EncryptionContext, UnboundCipherKey};

use crate::key::with_stack_wipe;

/// AES-256 in counter mode (NIST SP 800-38A), for data that already has a MAC. It provides no
/// authentication itself.
pub struct Keystream(EncryptingKey);

impl Keystream {
    /// Creates a cipher that uses `key` directly.
    pub fn new(key: &[u8; 32]) -> Self {
        let key = with_stack_wipe(|| EncryptingKey::ctr(UnboundCipherKey::new(&AES_256, key)?));
        Self(key.expect("the key has 32 bytes"))
    }

    /// Encrypts or decrypts `buffer` in place.
    ///
    /// `mac` is the initial counter, and must be a MAC of the plaintext under a different key.
    /// Distinct plaintexts then get distinct keystreams, and there is no nonce to misuse.
    pub fn apply(&self, mac: [u8; 16], buffer: &mut [u8]) {
        let iv = EncryptionContext::Iv128(mac.into());
        let result = self.0.less_safe_encrypt(buffer, iv);
        result.expect("counter mode takes any length");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes<const N: usize>(text: &str) -> [u8; N] {
        hex::decode(text).unwrap().try_into().unwrap()
    }

    /// NIST SP 800-38A, F.5.5: a block and a half.
    #[test]
    fn matches_nist_test_vector() {
        let key = bytes("603deb1015ca71be2b73aef0857d77811f352c073b6108d72d9810a30914dff4");
        let mut buffer: [u8; 24] = bytes("6bc1bee22e409f96e93d7e117393172aae2d8a571e03ac9c");
        let stream = Keystream::new(&key);
        let iv = "f0f1f2f3f4f5f6f7f8f9fafbfcfdfeff";
        stream.apply(bytes(iv), &mut buffer);
        let expected = "601ec313775789a5b7a7f504bbf3d228f443e3ca4d62b59a";
        assert_eq!(buffer, bytes(expected));
        stream.apply(bytes(iv), &mut []);
    }
}
