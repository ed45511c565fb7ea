//! Keys, and what is derived from them (HKDF with SHA-256, RFC 5869).

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use hkdf::Hkdf;
use sha2::Sha256;
use zeroize::{Zeroizing, zeroize_stack};

use crate::CryptoError;
use crate::stream::{EncryptedPart, TAG_LEN};

/// Random bytes that make a derived key one of its own. No secret, and never used twice.
pub type Salt = [u8; 16];

/// The bytes of a key. On the heap, since a move would leave a copy behind that nobody wipes.
pub(crate) type Key = Box<Zeroizing<[u8; 32]>>;

/// More than hashes and ciphers use of a stack.
const STACK_WIPE_LEN: usize = 4096;

/// What a key of 32 bytes is for: two purposes never share one.
pub(crate) enum Purpose<'a> {
    /// To wrap a data key, in this place.
    Wrap([u8; 32]),
    /// To show that a data key is the right one.
    Commit,
    /// A run of bytes: its number, and how many there are.
    Part(u16, u64),
    /// Something short.
    SmallValue,
    /// To be one of many below another key.
    Child(&'a [u8]),
    /// To tell a key from others.
    Fingerprint,
    /// To bind envelopes to their versions.
    VersionMac,
    /// To veil entity tags.
    EtagCipher,
    /// So that each place has other ones.
    EtagTweak,
}

impl Purpose<'_> {
    /// HKDF of a key for this purpose. It leaves traces on the stack.
    fn derive(&self, key: &[u8; 32], salt: &[u8], derived: &mut [u8; 32]) {
        let info: &[&[u8]] = match self {
            Self::Wrap(context) => &[b"sarsen wrap v1", context],
            Self::Commit => &[b"sarsen commit v1"],
            Self::Part(number, size) => {
                &[b"sarsen run v1", &number.to_le_bytes(), &size.to_le_bytes()]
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

/// What shows that a data key is the right one. It is no secret, so it needs no place on the heap.
pub(crate) fn key_commitment(key: &[u8; 32]) -> [u8; 32] {
    let mut commitment = [0; 32];
    with_stack_wipe(|| Purpose::Commit.derive(key, &[], &mut commitment));
    commitment
}

/// Compares in constant time.
pub(crate) fn verify_equal(a: &[u8], b: &[u8]) -> Result<(), CryptoError> {
    verify_slices_are_equal(a, b).map_err(|_| CryptoError)
}

/// Does something with keys, and wipes the stack that it used: libraries leave copies there.
pub(crate) fn with_stack_wipe<T>(f: impl FnOnce() -> T) -> T {
    #[inline(never)]
    fn call_in_new_frame<T>(f: impl FnOnce() -> T) -> T {
        f()
    }
    let result = call_in_new_frame(f);
    zeroize_stack::<STACK_WIPE_LEN>();
    result
}

/// AES-256-GCM under a key that was derived for it, for all that is encrypted at rest. Why by AWS-LC: decision 0014.
pub struct Cipher {
    cipher: LessSafeKey,
    #[cfg(feature = "recorder")]
    fingerprint: Key,
}

impl Cipher {
    /// Under this key.
    pub fn new(key: &[u8; 32]) -> Self {
        with_stack_wipe(|| Self::from_key(key))
    }

    /// Under the key that is derived from this one.
    pub(crate) fn derived(key: &[u8; 32], salt: &[u8], purpose: &Purpose<'_>) -> Self {
        with_stack_wipe(|| {
            let mut derived = [0; 32];
            purpose.derive(key, salt, &mut derived);
            Self::from_key(&derived)
        })
    }

    fn from_key(key: &[u8; 32]) -> Self {
        let cipher = UnboundKey::new(&AES_256_GCM, key);
        Self {
            cipher: LessSafeKey::new(cipher.expect("the key has 32 bytes")),
            #[cfg(feature = "recorder")]
            fingerprint: derive(key, &[], &Purpose::Fingerprint),
        }
    }

    /// Encrypts in place, and returns the tag.
    pub fn encrypt(&self, nonce: [u8; 12], aad: &[u8], buffer: &mut [u8]) -> [u8; TAG_LEN] {
        #[cfg(feature = "recorder")]
        crate::recorder::record(&self.fingerprint, &nonce);
        let nonce = Nonce::assume_unique_for_key(nonce);
        let tag = with_stack_wipe(|| {
            self.cipher
                .seal_in_place_separate_tag(nonce, Aad::from(aad), buffer)
        });
        let tag = tag.expect("a package is shorter than 64 GiB");
        tag.as_ref().try_into().expect("a tag has 16 bytes")
    }

    /// Decrypts in place. What does not open is of no use afterwards.
    pub fn decrypt(
        &self,
        nonce: [u8; 12],
        aad: &[u8],
        buffer: &mut [u8],
        tag: [u8; TAG_LEN],
    ) -> Result<(), CryptoError> {
        let nonce = Nonce::assume_unique_for_key(nonce);
        let result = with_stack_wipe(|| {
            self.cipher
                .open_in_place_separate_tag(nonce, Aad::from(aad), &tag, buffer)
                .map(drop)
        });
        result.map_err(|_| CryptoError)
    }
}

/// A key above data keys: a client's, a bucket key, or a master key.
#[derive(Clone)]
pub struct KeyEncryptionKey(pub(crate) Key);

impl KeyEncryptionKey {
    /// From its bytes.
    pub fn new(bytes: [u8; 32]) -> Self {
        Self(Box::new(bytes.into()))
    }

    /// The key below this one that has this label. It tells nothing of this one, or of others.
    pub fn derive_child(&self, label: &[u8]) -> Self {
        Self(derive(&self.0, &[], &Purpose::Child(label)))
    }

    /// What tells this key from others, and nothing of it.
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

/// The key of one object, from which those of its bytes follow.
#[derive(Clone)]
pub struct DataKey(pub(crate) Key);

/// Something short that is encrypted: `salt (16) ‖ ciphertext ‖ tag (16)`.
pub type EncryptedValue = Vec<u8>;

impl DataKey {
    /// From random bytes that are used for nothing else.
    pub fn new(random: &[u8; 32]) -> Self {
        let mut key = Key::default();
        key.copy_from_slice(random);
        Self(key)
    }

    /// The cipher of a run of bytes.
    pub(crate) fn part_cipher(&self, part: &EncryptedPart) -> Cipher {
        Cipher::derived(&self.0, &part.salt, &Purpose::Part(part.number, part.size))
    }

    /// Encrypts something short, such as a checksum.
    pub fn encrypt(&self, salt: &Salt, plaintext: &[u8]) -> EncryptedValue {
        let mut buffer = plaintext.to_vec();
        let tag = self
            .small_value_cipher(salt)
            .encrypt([0; 12], &[], &mut buffer);
        [&salt[..], &buffer, &tag].concat()
    }

    /// Decrypts it.
    pub fn decrypt(&self, encrypted: &[u8]) -> Result<Vec<u8>, CryptoError> {
        let (salt, rest) = encrypted.split_first_chunk().ok_or(CryptoError)?;
        let (buffer, tag) = rest.split_last_chunk().ok_or(CryptoError)?;
        let mut buffer = buffer.to_vec();
        self.small_value_cipher(salt)
            .decrypt([0; 12], &[], &mut buffer, *tag)?;
        Ok(buffer)
    }

    /// Used for one text alone, as the salt is: so the nonce may always be the same.
    fn small_value_cipher(&self, salt: &Salt) -> Cipher {
        Cipher::derived(&self.0, salt, &Purpose::SmallValue)
    }
}
