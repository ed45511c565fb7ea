//! Encryption of confidential admin API payloads, under a key derived from the caller's secret.
//!
//! The format is `salt (32) ‖ cipher ID (1) ‖ nonce (8) ‖ chunks`. Each chunk but the last holds 16
//! KiB, and each is followed by a 16-byte tag. A chunk's nonce ends with its number, starting at 1.
//! Its associated data is a last-chunk flag and the tag of an empty chunk 0.

use aes_gcm::Aes256Gcm;
use aes_gcm::aead::{Aead, KeyInit, Payload};
use argon2::{Algorithm, Argon2, Params, Version};
use chacha20poly1305::ChaCha20Poly1305;
use hmac::{Hmac, Mac};
use sha2::Sha256;
use zeroize::Zeroizing;

use crate::key::SecretKey;

const CHUNK_LEN: usize = 16 * 1024;
const TAG_LEN: usize = 16;
const SALT_LEN: usize = 32;
const NONCE_LEN: usize = 8;
/// Values of the first byte of a chunk's associated data.
const FLAG_MORE: u8 = 0x00;
const FLAG_LAST: u8 = 0x80;
/// Iterations of the legacy key derivation.
const PBKDF2_ROUNDS: usize = 8192;

/// Cipher IDs, which select the key derivation and the AEAD.
const ARGON_AES: u8 = 0;
const ARGON_CHACHA: u8 = 1;
const PBKDF_AES: u8 = 2;

/// Random bytes for the salt and nonce of one payload. They must never be reused.
pub type Salt = [u8; SALT_LEN + NONCE_LEN];

/// A payload encryption key and the salt that it was derived with.
pub struct PayloadKey {
    salt: [u8; SALT_LEN],
    key: Zeroizing<[u8; 32]>,
}

impl PayloadKey {
    /// Derives a key from `secret`. Allocates 64 MiB and blocks for tens of milliseconds.
    pub fn derive(secret: &SecretKey, salt: [u8; SALT_LEN]) -> Option<Self> {
        let key = derive_argon2id(secret, &salt)?;
        Some(Self { salt, key })
    }

    /// Encrypts a payload. A nonce must never be reused with this key.
    pub fn encrypt(&self, nonce: [u8; NONCE_LEN], plaintext: &[u8]) -> Option<Vec<u8>> {
        let chunks = encrypt_chunks(Aes256Gcm::new((&*self.key).into()), nonce, plaintext)?;
        Some([&self.salt[..], &[ARGON_AES], &nonce, &chunks].concat())
    }
}

/// Encrypts a payload with a [newly derived](PayloadKey::derive) key.
pub fn encrypt_payload(secret: &SecretKey, random: &Salt, plaintext: &[u8]) -> Option<Vec<u8>> {
    let (salt, nonce) = random.split_first_chunk()?;
    PayloadKey::derive(secret, *salt)?.encrypt(nonce.try_into().ok()?, plaintext)
}

/// Encrypts a payload with a random key. The nonce is fixed, so the key must not be reused.
pub fn encrypt_with_one_time_key(key: &[u8; 32], plaintext: &[u8]) -> Option<Vec<u8>> {
    encrypt_chunks(Aes256Gcm::new(key.into()), [0; NONCE_LEN], plaintext)
}

/// Decrypts the output of [`encrypt_with_one_time_key`]. Returns `None` if authentication fails.
pub fn decrypt_with_one_time_key(key: &[u8; 32], ciphertext: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    decrypt_chunks(Aes256Gcm::new(key.into()), [0; NONCE_LEN], ciphertext)
}

fn encrypt_chunks(cipher: Aes256Gcm, nonce: [u8; NONCE_LEN], plaintext: &[u8]) -> Option<Vec<u8>> {
    let chunks = ChunkCipher::new(cipher, nonce)?;
    let mut ciphertext = Vec::with_capacity(plaintext.len() + TAG_LEN);
    let count = plaintext.len().div_ceil(CHUNK_LEN).max(1);
    for number in 1..=count {
        let from = (number - 1) * CHUNK_LEN;
        let chunk = plaintext.get(from..plaintext.len().min(from + CHUNK_LEN))?;
        let (nonce, flags) = chunks.nonce_and_aad(number, number == count)?;
        let payload = Payload {
            msg: chunk,
            aad: &flags,
        };
        let chunk = chunks.cipher.encrypt(&nonce.into(), payload).ok()?;
        ciphertext.extend(chunk);
    }
    Some(ciphertext)
}

/// Decrypts a payload, at the same cost as [`encrypt_payload`]. Returns `None` if it is corrupt or
/// was encrypted with another secret.
pub fn decrypt_payload(secret: &SecretKey, ciphertext: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    let (salt, rest) = ciphertext.split_first_chunk::<SALT_LEN>()?;
    let (cipher_id, rest) = rest.split_first()?;
    let (nonce, rest) = rest.split_first_chunk::<NONCE_LEN>()?;
    match *cipher_id {
        ARGON_AES => decrypt_chunks(
            Aes256Gcm::new((&*derive_argon2id(secret, salt)?).into()),
            *nonce,
            rest,
        ),
        ARGON_CHACHA => {
            let cipher = ChaCha20Poly1305::new((&*derive_argon2id(secret, salt)?).into());
            decrypt_chunks(cipher, *nonce, rest)
        }
        PBKDF_AES => decrypt_chunks(
            Aes256Gcm::new((&*derive_pbkdf2(secret, salt)?).into()),
            *nonce,
            rest,
        ),
        _ => None,
    }
}

fn decrypt_chunks<C: Aead>(
    cipher: C,
    nonce: [u8; NONCE_LEN],
    ciphertext: &[u8],
) -> Option<Zeroizing<Vec<u8>>>
where
    [u8; 12]: Into<aes_gcm::aead::Nonce<C>>,
{
    let chunks = ChunkCipher::new(cipher, nonce)?;
    let mut plaintext = Zeroizing::new(Vec::with_capacity(ciphertext.len()));
    let count = ciphertext.len().div_ceil(CHUNK_LEN + TAG_LEN);
    if count == 0 {
        return None;
    }
    for (number, chunk) in (1..).zip(ciphertext.chunks(CHUNK_LEN + TAG_LEN)) {
        let (nonce, flags) = chunks.nonce_and_aad(number, number == count)?;
        let payload = Payload {
            msg: chunk,
            aad: &flags,
        };
        let chunk = chunks.cipher.decrypt(&nonce.into(), payload).ok()?;
        plaintext.extend_from_slice(&Zeroizing::new(chunk));
    }
    Some(plaintext)
}

/// The cipher state shared by all chunks of a payload.
struct ChunkCipher<C> {
    cipher: C,
    nonce: [u8; NONCE_LEN],
    tag: [u8; TAG_LEN],
}

impl<C: Aead> ChunkCipher<C>
where
    [u8; 12]: Into<aes_gcm::aead::Nonce<C>>,
{
    fn new(cipher: C, nonce: [u8; NONCE_LEN]) -> Option<Self> {
        let tag = cipher
            .encrypt(&chunk_nonce(nonce, 0).into(), &b""[..])
            .ok()?;
        let tag = tag.try_into().ok()?;
        Some(Self { cipher, nonce, tag })
    }

    /// Returns the nonce and associated data of a chunk.
    fn nonce_and_aad(&self, number: usize, last: bool) -> Option<([u8; 12], [u8; 1 + TAG_LEN])> {
        let mut flags = [if last { FLAG_LAST } else { FLAG_MORE }; 1 + TAG_LEN];
        flags[1..].copy_from_slice(&self.tag);
        Some((chunk_nonce(self.nonce, u32::try_from(number).ok()?), flags))
    }
}

fn chunk_nonce(nonce: [u8; NONCE_LEN], number: u32) -> [u8; 12] {
    let mut full = [0; 12];
    full[..NONCE_LEN].copy_from_slice(&nonce);
    full[NONCE_LEN..].copy_from_slice(&number.to_le_bytes());
    full
}

fn derive_argon2id(secret: &SecretKey, salt: &[u8; SALT_LEN]) -> Option<Zeroizing<[u8; 32]>> {
    let params = Params::new(64 * 1024, 1, 4, Some(32)).ok()?;
    let mut key = Zeroizing::new([0; 32]);
    let argon = Argon2::new(Algorithm::Argon2id, Version::V0x13, params);
    argon
        .hash_password_into(secret.reveal().as_bytes(), salt, &mut key[..])
        .ok()?;
    Some(key)
}

/// PBKDF2 with HMAC-SHA256 (RFC 8018, section 5.2), of which one block is enough.
fn derive_pbkdf2(secret: &SecretKey, salt: &[u8; SALT_LEN]) -> Option<Zeroizing<[u8; 32]>> {
    let keyed = <Hmac<Sha256> as hmac::KeyInit>::new_from_slice(secret.reveal().as_bytes()).ok()?;
    let mac = |data: &[u8]| -> [u8; 32] {
        let mut mac = keyed.clone();
        mac.update(data);
        mac.finalize().into_bytes().into()
    };
    let mut last = mac(&[&salt[..], &1_u32.to_be_bytes()].concat());
    let mut key = Zeroizing::new(last);
    for _ in 1..PBKDF2_ROUNDS {
        last = mac(&last);
        key.iter_mut()
            .zip(last)
            .for_each(|(key, last)| *key ^= last);
    }
    Some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SALT: Salt = [
        0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23, 24,
        25, 26, 27, 28, 29, 30, 31, 0, 1, 2, 3, 4, 5, 6, 7,
    ];

    fn encrypt(secret: &str, plaintext: &[u8]) -> Vec<u8> {
        encrypt_payload(&SecretKey::new(secret), &SALT, plaintext).unwrap()
    }

    fn decrypt(secret: &str, ciphertext: &[u8]) -> Option<Vec<u8>> {
        decrypt_payload(&SecretKey::new(secret), ciphertext).map(|plaintext| plaintext.to_vec())
    }

    fn fixture(cipher_id: u8, chunk: &str) -> Vec<u8> {
        let (salt, nonce) = SALT.split_at(SALT_LEN);
        [salt, &[cipher_id], nonce, &hex::decode(chunk).unwrap()].concat()
    }

    /// The vectors were generated independently, with Python's `cryptography` package.
    #[test]
    fn decrypts_independent_test_vectors() {
        for (cipher_id, chunk) in [
            (ARGON_AES, "b35394909ed3872433e9f52256cd485ca4be842326"),
            (ARGON_CHACHA, "01871576d23fa83a7248dbbe101a596441186c4f8e"),
            (PBKDF_AES, "3d7b231277e10185319bd09e906b5e973495797a77"),
        ] {
            let ciphertext = fixture(cipher_id, chunk);
            assert_eq!(
                decrypt("secret-key", &ciphertext).unwrap()[..],
                b"hello"[..]
            );
            assert!(
                decrypt("secret-kez", &ciphertext).is_none(),
                "another secret"
            );
        }
        let hello = fixture(ARGON_AES, "b35394909ed3872433e9f52256cd485ca4be842326");
        assert_eq!(encrypt("secret-key", b"hello"), hello);
    }

    #[test]
    fn one_time_key_payload_needs_same_key() {
        let ciphertext = encrypt_with_one_time_key(&[7; 32], b"hello").unwrap();
        assert_eq!(
            decrypt_with_one_time_key(&[7; 32], &ciphertext).unwrap()[..],
            b"hello"[..]
        );
        assert!(decrypt_with_one_time_key(&[8; 32], &ciphertext).is_none());
    }

    #[test]
    fn rejects_truncated_reordered_or_modified_payload() {
        let plaintext: Vec<u8> = (0..2 * CHUNK_LEN + 1).map(|i| (i % 251) as u8).collect();
        let header_len = SALT_LEN + 1 + NONCE_LEN;
        for len in [0, 1, CHUNK_LEN, CHUNK_LEN + 1, plaintext.len()] {
            let ciphertext = encrypt("s", &plaintext[..len]);
            assert_eq!(
                decrypt("s", &ciphertext).unwrap()[..],
                plaintext[..len],
                "{len}"
            );
        }
        let ciphertext = encrypt("s", &plaintext);
        let chunk_len = CHUNK_LEN + TAG_LEN;
        let mut swapped = ciphertext.clone();
        swapped[header_len..header_len + 2 * chunk_len].rotate_left(chunk_len);
        let mut flipped = ciphertext.clone();
        flipped[header_len + chunk_len] ^= 1;
        for corrupt in [
            &swapped,
            &flipped,
            &ciphertext[..header_len + chunk_len].to_vec(),
            &ciphertext[..header_len].to_vec(),
            &Vec::new(),
        ] {
            assert!(decrypt("s", corrupt).is_none(), "{} bytes", corrupt.len());
        }
    }
}
