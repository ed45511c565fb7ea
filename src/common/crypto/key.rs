//! Key types and key derivation (HKDF with SHA-256, RFC 5869).

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use hkdf::Hkdf;
use sha2::Sha256;
use zeroize::{Zeroizing, zeroize_stack};

use crate::CryptoError;
use crate::stream::{EncryptedPart, TAG_LEN};
use crate::vaes::{self, RingKey};

/// Random bytes that make a derived key unique. Not secret, but must never be reused.
pub type Salt = [u8; 16];

/// The key of a part whose ciphertext was copied from another object, encrypted with the data key of
/// the copy.
pub type CopiedPartKey = [u8; 32];

/// Key material. Boxed, because moving an array would leave a copy that is never zeroized.
pub(crate) type Key = Box<Zeroizing<[u8; 32]>>;

/// Bytes of stack to zeroize, which is more than the hashes and ciphers use.
const STACK_WIPE_LEN: usize = 4096;

/// The purpose of a derived key. Each has its own HKDF label, for domain separation.
pub(crate) enum Purpose<'a> {
    /// Wrapping a data key, with the hash of the envelope context.
    Wrap([u8; 32]),
    /// The commitment to a data key.
    Commit,
    /// Encrypting object data, with the part number and plaintext size.
    Part(u16, u64),
    /// The one-time pad of a [`CopiedPartKey`], with the part number and plaintext size.
    PartKeyPad(u16, u64),
    /// Encrypting a small value, such as a checksum.
    SmallValue,
    /// A child key with the given label.
    Child(&'a [u8]),
    /// A non-secret identifier of a key.
    Fingerprint,
    /// The MAC that binds envelopes to versions.
    VersionMac,
    /// Encrypting ETags.
    EtagCipher,
    /// The per-object tweak for ETag encryption.
    EtagTweak,
}

impl Purpose<'_> {
    /// Derives a key for this purpose. The caller must wipe the stack afterwards.
    fn derive(&self, key: &[u8; 32], salt: &[u8], derived: &mut [u8; 32]) {
        let info: &[&[u8]] = match self {
            Self::Wrap(context) => &[b"sarsen wrap v1", context],
            Self::Commit => &[b"sarsen commit v1"],
            Self::Part(number, size) => {
                &[b"sarsen run v1", &number.to_le_bytes(), &size.to_le_bytes()]
            }
            Self::PartKeyPad(number, size) => {
                &[b"sarsen pad v1", &number.to_le_bytes(), &size.to_le_bytes()]
            }
            Self::SmallValue => &[b"sarsen short v1"],
            Self::Child(label) => &[b"sarsen child v1", label],
            Self::Fingerprint => &[b"sarsen fingerprint v1"],
            Self::VersionMac => &[b"sarsen bind v1"],
            Self::EtagCipher => &[b"sarsen veil v1"],
            Self::EtagTweak => &[b"sarsen tweak v1"],
        };
        let expanded = Hkdf::<Sha256>::new(Some(salt), key).expand_multi_info(info, derived);
        expanded.expect("HKDF gives up to 8,160 bytes");
    }
}

pub(crate) fn derive(key: &[u8; 32], salt: &[u8], purpose: &Purpose<'_>) -> Key {
    let mut derived = Key::default();
    with_stack_wipe(|| purpose.derive(key, salt, &mut derived));
    derived
}

/// Returns the commitment to a data key. It is not secret, so it need not be boxed or zeroized.
pub(crate) fn key_commitment(key: &[u8; 32]) -> [u8; 32] {
    let mut commitment = [0; 32];
    with_stack_wipe(|| Purpose::Commit.derive(key, &[], &mut commitment));
    commitment
}

/// Copies a key to the heap. `Box::clone` can leave copies on the stack.
fn copy_key(bytes: &[u8; 32]) -> Key {
    let mut key = Key::default();
    with_stack_wipe(|| key.copy_from_slice(bytes));
    key
}

/// Compares in constant time.
pub(crate) fn verify_equal(a: &[u8], b: &[u8]) -> Result<(), CryptoError> {
    verify_slices_are_equal(a, b).map_err(|_| CryptoError)
}

/// Runs `f`, then zeroizes the stack that it used, where libraries leave copies of keys.
pub(crate) fn with_stack_wipe<T>(f: impl FnOnce() -> T) -> T {
    #[inline(never)]
    fn call_in_new_frame<T>(f: impl FnOnce() -> T) -> T {
        f()
    }
    let result = call_in_new_frame(f);
    zeroize_stack::<STACK_WIPE_LEN>();
    result
}

/// AES-256-GCM with a dedicated key, for encryption at rest.
pub struct Cipher {
    backend: Backend,
    #[cfg(feature = "recorder")]
    fingerprint: Key,
}

/// The expanded key of one library. Both give the same output.
enum Backend {
    AwsLc(LessSafeKey),
    Ring(RingKey),
}

impl Cipher {
    /// Creates a cipher that uses `key` directly.
    pub fn new(key: &[u8; 32]) -> Self {
        with_stack_wipe(|| Self::from_key(key, false))
    }

    /// Creates a cipher with a key derived from `key`.
    pub(crate) fn derive(key: &[u8; 32], salt: &[u8], purpose: &Purpose<'_>) -> Self {
        with_stack_wipe(|| {
            let mut derived = [0; 32];
            purpose.derive(key, salt, &mut derived);
            Self::from_key(&derived, false)
        })
    }

    fn from_key(key: &[u8; 32], uses_ring: bool) -> Self {
        let backend = if uses_ring {
            Backend::Ring(RingKey::new(key))
        } else {
            let key = UnboundKey::new(&AES_256_GCM, key);
            Backend::AwsLc(LessSafeKey::new(key.expect("the key has 32 bytes")))
        };
        Self {
            backend,
            #[cfg(feature = "recorder")]
            fingerprint: derive(key, &[], &Purpose::Fingerprint),
        }
    }

    /// Encrypts `buffer` in place and returns the tag. `nonce` must be unique for this key.
    pub fn encrypt(&self, nonce: [u8; 12], aad: &[u8], buffer: &mut [u8]) -> [u8; TAG_LEN] {
        #[cfg(feature = "recorder")]
        crate::recorder::record(&self.fingerprint, &nonce);
        with_stack_wipe(|| match &self.backend {
            Backend::Ring(key) => key.encrypt(nonce, aad, buffer),
            Backend::AwsLc(key) => {
                let nonce = Nonce::assume_unique_for_key(nonce);
                let tag = key.seal_in_place_separate_tag(nonce, Aad::from(aad), buffer);
                let tag = tag.expect("the plaintext is shorter than 64 GiB");
                tag.as_ref().try_into().expect("a tag has 16 bytes")
            }
        })
    }

    /// Encrypts `plaintext` into `ciphertext`, which must be as long, without associated data. Returns
    /// the tag. `nonce` must be unique for this key.
    pub(crate) fn encrypt_into(
        &self,
        nonce: [u8; 12],
        plaintext: &[u8],
        ciphertext: &mut [u8],
    ) -> [u8; TAG_LEN] {
        let Backend::AwsLc(key) = &self.backend else {
            ciphertext.copy_from_slice(plaintext);
            return self.encrypt(nonce, &[], ciphertext);
        };
        #[cfg(feature = "recorder")]
        crate::recorder::record(&self.fingerprint, &nonce);
        let nonce = Nonce::assume_unique_for_key(nonce);
        let mut tag = [0; TAG_LEN];
        let sealed = with_stack_wipe(|| {
            key.seal_out_of_place_scatter(nonce, Aad::empty(), plaintext, ciphertext, &[], &mut tag)
        });
        sealed.expect("both buffers have the same length, below 64 GiB");
        tag
    }

    /// Decrypts `buffer` in place.
    ///
    /// # Errors
    ///
    /// [`CryptoError`] if authentication fails. The contents of `buffer` are then unspecified.
    pub fn decrypt(
        &self,
        nonce: [u8; 12],
        aad: &[u8],
        buffer: &mut [u8],
        tag: [u8; TAG_LEN],
    ) -> Result<(), CryptoError> {
        with_stack_wipe(|| match &self.backend {
            Backend::Ring(key) => key.decrypt(nonce, aad, buffer, tag),
            Backend::AwsLc(key) => {
                let nonce = Nonce::assume_unique_for_key(nonce);
                let opened = key.open_in_place_separate_tag(nonce, Aad::from(aad), &tag, buffer);
                opened.map(drop).map_err(|_| CryptoError)
            }
        })
    }

    /// Decrypts `ciphertext` into `plaintext`, without associated data.
    ///
    /// # Errors
    ///
    /// [`CryptoError`] if authentication fails or the two lengths differ. The contents of
    /// `plaintext` are then unspecified.
    pub(crate) fn decrypt_into(
        &self,
        nonce: [u8; 12],
        ciphertext: &[u8],
        tag: &[u8; TAG_LEN],
        plaintext: &mut [u8],
    ) -> Result<(), CryptoError> {
        if ciphertext.len() != plaintext.len() {
            return Err(CryptoError);
        }
        let Backend::AwsLc(key) = &self.backend else {
            plaintext.copy_from_slice(ciphertext);
            return self.decrypt(nonce, &[], plaintext, *tag);
        };
        let nonce = Nonce::assume_unique_for_key(nonce);
        let result = with_stack_wipe(|| {
            key.open_separate_gather(nonce, Aad::empty(), ciphertext, tag, plaintext)
        });
        result.map_err(|_| CryptoError)
    }
}

/// A key that protects other keys: an SSE-C key, a bucket key or a master key.
pub struct KeyEncryptionKey(pub(crate) Key);

impl Clone for KeyEncryptionKey {
    fn clone(&self) -> Self {
        Self(copy_key(&self.0))
    }
}

impl KeyEncryptionKey {
    /// Creates a key from raw bytes.
    pub fn new(bytes: [u8; 32]) -> Self {
        Self(Box::new(bytes.into()))
    }

    /// Derives the child key for `label`, which reveals nothing about its parent or siblings.
    pub fn derive_child(&self, label: &[u8]) -> Self {
        Self(derive(&self.0, &[], &Purpose::Child(label)))
    }

    /// Returns an identifier that reveals nothing about the key.
    pub fn fingerprint(&self) -> [u8; 8] {
        let derived = derive(&self.0, &[], &Purpose::Fingerprint);
        std::array::from_fn(|i| derived[i])
    }
}

impl PartialEq for KeyEncryptionKey {
    fn eq(&self, other: &Self) -> bool {
        verify_equal(&self.0[..], &other.0[..]).is_ok()
    }
}

/// The key of one object, from which the keys of its parts are derived.
pub struct DataKey(pub(crate) Key);

impl Clone for DataKey {
    fn clone(&self) -> Self {
        Self(copy_key(&self.0))
    }
}

/// A small encrypted value: `salt (16) ‖ ciphertext ‖ tag (16)`.
pub type EncryptedValue = Vec<u8>;

impl DataKey {
    /// Creates a key from fresh random bytes.
    pub fn new(random: &[u8; 32]) -> Self {
        Self(copy_key(random))
    }

    /// Derives the cipher for one part.
    pub(crate) fn part_cipher(&self, part: &EncryptedPart) -> Cipher {
        with_stack_wipe(|| Cipher::from_key(&self.part_key(part), vaes::is_faster(part.size)))
    }

    /// Returns the key of `part` in the form in which an object with the data key `target` stores
    /// it, as its part `number`. That object can then decrypt this part, but no other.
    ///
    /// `salt` must never be reused.
    pub fn copy_part_key(
        &self,
        part: &EncryptedPart,
        target: &Self,
        number: u16,
        salt: &Salt,
    ) -> CopiedPartKey {
        with_stack_wipe(|| target.apply_pad(&self.part_key(part), number, part.size, salt))
    }

    /// Returns the key of one part. The caller must wipe the stack afterwards.
    fn part_key(&self, part: &EncryptedPart) -> [u8; 32] {
        if let Some(copied) = &part.copied_key {
            return self.apply_pad(copied, part.number, part.size, &part.salt);
        }
        let mut key = [0; 32];
        Purpose::Part(part.number, part.size).derive(&self.0, &part.salt, &mut key);
        key
    }

    /// Encrypts or decrypts the key of a copied part. It needs no tag, because no chunk decrypts
    /// with a modified key. The caller must wipe the stack afterwards.
    fn apply_pad(&self, key: &[u8; 32], number: u16, size: u64, salt: &Salt) -> [u8; 32] {
        let mut pad = [0; 32];
        Purpose::PartKeyPad(number, size).derive(&self.0, salt, &mut pad);
        std::array::from_fn(|i| key[i] ^ pad[i])
    }

    /// Encrypts a small value, such as a checksum. `salt` must never be reused.
    pub fn encrypt(&self, salt: &Salt, plaintext: &[u8]) -> EncryptedValue {
        let mut buffer = plaintext.to_vec();
        let tag = self
            .small_value_cipher(salt)
            .encrypt([0; 12], &[], &mut buffer);
        [&salt[..], &buffer, &tag].concat()
    }

    /// Decrypts the output of [`Self::encrypt`].
    ///
    /// # Errors
    ///
    /// [`CryptoError`] if the input is truncated or fails authentication.
    pub fn decrypt(&self, encrypted: &[u8]) -> Result<Vec<u8>, CryptoError> {
        let (salt, rest) = encrypted.split_first_chunk().ok_or(CryptoError)?;
        let (buffer, tag) = rest.split_last_chunk().ok_or(CryptoError)?;
        let mut buffer = buffer.to_vec();
        self.small_value_cipher(salt)
            .decrypt([0; 12], &[], &mut buffer, *tag)?;
        Ok(buffer)
    }

    /// Derives the cipher for one small value. The salt makes it unique, so a fixed nonce is safe.
    fn small_value_cipher(&self, salt: &Salt) -> Cipher {
        Cipher::derive(&self.0, salt, &Purpose::SmallValue)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_libraries_encrypt_alike_and_reject_changes() {
        let ciphers = [false, true].map(|uses_ring| Cipher::from_key(&[5; 32], uses_ring));
        for (nonce, len) in (0..).zip([0, 1, 15, 16, 127, 128, 1000, 65_535, 65_536]) {
            let (nonce, plain) = ([nonce; 12], Vec::from_iter((0..251).cycle().take(len)));
            let mut expected = plain.clone();
            let tag = ciphers[0].encrypt(nonce, &[], &mut expected);
            for cipher in &ciphers {
                let mut output = vec![0; len];
                assert_eq!(cipher.encrypt_into(nonce, &plain, &mut output), tag);
                assert!(output == expected);
                assert_eq!(
                    cipher.decrypt_into(nonce, &expected, &tag, &mut output),
                    Ok(())
                );
                assert!(output == plain);
                for index in [0, len / 2, len + TAG_LEN - 1] {
                    let mut changed = [&expected[..], &tag].concat();
                    changed[index] ^= 1;
                    let (changed, tag) = changed.split_last_chunk().unwrap();
                    assert!(
                        cipher
                            .decrypt_into(nonce, changed, tag, &mut output)
                            .is_err()
                    );
                }
            }
        }
    }

    #[test]
    fn copied_part_decrypts_only_with_its_own_key_and_parameters() {
        let mut old_key = DataKey::new(&[1; 32]);
        let mut old = EncryptedPart {
            number: 1,
            size: 4,
            salt: [1; 16],
            copied_key: None,
        };
        let mut encrypted = *b"data";
        let cipher = old_key.part_cipher(&old);
        let tag = cipher.encrypt([0; 12], &[], &mut encrypted);
        let decrypts = |key: &DataKey, part: &EncryptedPart| {
            let cipher = key.part_cipher(part);
            cipher
                .decrypt([0; 12], &[], &mut { encrypted }, tag)
                .is_ok()
        };
        // The second copy is a copy of the first.
        for seed in [2, 3] {
            let (key, number, salt) = (DataKey::new(&[seed; 32]), seed.into(), [seed; 16]);
            let copy = EncryptedPart {
                number,
                size: 4,
                salt,
                copied_key: Some(old_key.copy_part_key(&old, &key, number, &salt)),
            };
            assert!(decrypts(&key, &copy));
            assert!(!decrypts(&old_key, &copy) && !decrypts(&key, &old));
            let changes: [fn(&mut EncryptedPart); 5] = [
                |part| part.number += 1,
                |part| part.size -= 1,
                |part| part.salt[0] ^= 1,
                |part| part.copied_key.as_mut().unwrap()[31] ^= 1,
                |part| part.copied_key = None,
            ];
            for change in changes {
                let mut changed = copy;
                change(&mut changed);
                assert!(!decrypts(&key, &changed));
            }
            (old_key, old) = (key, copy);
        }
    }
}
