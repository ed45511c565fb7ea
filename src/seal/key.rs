//! Keys, and what is derived from them (HKDF with SHA-256, RFC 5869).

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use hkdf::Hkdf;
use sha2::Sha256;
use zeroize::{Zeroizing, zeroize_stack};

use crate::SealError;
use crate::stream::{Run, TAG_LEN};

/// Random bytes that make a derived key one of its own. No secret, and never used twice.
pub type Salt = [u8; 16];

/// The bytes of a key. On the heap, since a move would leave a copy behind that nobody wipes.
pub(crate) type Key = Box<Zeroizing<[u8; 32]>>;

/// More than hashes and ciphers use of a stack.
const STACK_WIPED: usize = 4096;

/// What a key of 32 bytes is for: two purposes never share one.
pub(crate) enum Purpose<'a> {
    /// To wrap a data key, in this place.
    Wrap([u8; 32]),
    /// To show that a data key is the right one.
    Commit,
    /// A run of bytes: its number, and how many there are.
    Run(u16, u64),
    /// Something short.
    Short,
    /// To be one of many below another key.
    Child(&'a [u8]),
    /// To tell a key from others.
    Fingerprint,
    /// To bind envelopes to their versions.
    Bind,
    /// To veil entity tags.
    Veil,
    /// So that each place has other ones.
    Tweak,
}

impl Purpose<'_> {
    /// HKDF of a key for this purpose. It leaves traces on the stack.
    fn derive(&self, key: &[u8; 32], salt: &[u8], derived: &mut [u8; 32]) {
        let info: &[&[u8]] = match self {
            Self::Wrap(context) => &[b"sarsen wrap v1", context],
            Self::Commit => &[b"sarsen commit v1"],
            Self::Run(number, size) => {
                &[b"sarsen run v1", &number.to_le_bytes(), &size.to_le_bytes()]
            }
            Self::Short => &[b"sarsen short v1"],
            Self::Child(label) => &[b"sarsen child v1", label],
            Self::Fingerprint => &[b"sarsen fingerprint v1"],
            Self::Bind => &[b"sarsen bind v1"],
            Self::Veil => &[b"sarsen veil v1"],
            Self::Tweak => &[b"sarsen tweak v1"],
        };
        let expanded = Hkdf::<Sha256>::new(Some(salt), key).expand_multi_info(info, derived);
        expanded.expect("HKDF gives up to 8,160 bytes");
    }
}

pub(crate) fn derive(key: &[u8; 32], salt: &[u8], purpose: &Purpose<'_>) -> Key {
    let mut derived = Key::default();
    without_trace(|| purpose.derive(key, salt, &mut derived));
    derived
}

/// What shows that a data key is the right one. It is no secret, so it needs no place on the heap.
pub(crate) fn commit_to(key: &[u8; 32]) -> [u8; 32] {
    let mut commitment = [0; 32];
    without_trace(|| Purpose::Commit.derive(key, &[], &mut commitment));
    commitment
}

/// Compares in constant time.
pub(crate) fn same(one: &[u8], other: &[u8]) -> Result<(), SealError> {
    verify_slices_are_equal(one, other).map_err(|_| SealError)
}

/// Does something with keys, and wipes the stack that it used: libraries leave copies there.
pub(crate) fn without_trace<T>(work: impl FnOnce() -> T) -> T {
    #[inline(never)]
    fn below<T>(work: impl FnOnce() -> T) -> T {
        work()
    }
    let done = below(work);
    zeroize_stack::<STACK_WIPED>();
    done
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
        without_trace(|| Self::under(key))
    }

    /// Under the key that is derived from this one.
    pub(crate) fn derived(key: &[u8; 32], salt: &[u8], purpose: &Purpose<'_>) -> Self {
        without_trace(|| {
            let mut derived = [0; 32];
            purpose.derive(key, salt, &mut derived);
            Self::under(&derived)
        })
    }

    fn under(key: &[u8; 32]) -> Self {
        let cipher = UnboundKey::new(&AES_256_GCM, key);
        Self {
            cipher: LessSafeKey::new(cipher.expect("the key has 32 bytes")),
            #[cfg(feature = "recorder")]
            fingerprint: derive(key, &[], &Purpose::Fingerprint),
        }
    }

    /// Encrypts in place, and returns the tag.
    pub fn seal(&self, nonce: [u8; 12], aad: &[u8], text: &mut [u8]) -> [u8; TAG_LEN] {
        #[cfg(feature = "recorder")]
        crate::recorder::record(&self.fingerprint, &nonce);
        let nonce = Nonce::assume_unique_for_key(nonce);
        let tag = without_trace(|| {
            self.cipher
                .seal_in_place_separate_tag(nonce, Aad::from(aad), text)
        });
        let tag = tag.expect("a package is shorter than 64 GiB");
        tag.as_ref().try_into().expect("a tag has 16 bytes")
    }

    /// Decrypts in place. What does not open is of no use afterwards.
    pub fn open(
        &self,
        nonce: [u8; 12],
        aad: &[u8],
        text: &mut [u8],
        tag: [u8; TAG_LEN],
    ) -> Result<(), SealError> {
        let nonce = Nonce::assume_unique_for_key(nonce);
        let opened = without_trace(|| {
            self.cipher
                .open_in_place_separate_tag(nonce, Aad::from(aad), &tag, text)
                .map(drop)
        });
        opened.map_err(|_| SealError)
    }
}

/// A key above data keys: a client's, a bucket key, or a master key.
#[derive(Clone)]
pub struct OuterKey(pub(crate) Key);

impl OuterKey {
    /// From its bytes.
    pub fn new(bytes: [u8; 32]) -> Self {
        Self(Box::new(bytes.into()))
    }

    /// The key below this one that has this label. It tells nothing of this one, or of others.
    pub fn child(&self, label: &[u8]) -> Self {
        Self(derive(&self.0, &[], &Purpose::Child(label)))
    }

    /// What tells this key from others, and nothing of it.
    pub fn fingerprint(&self) -> [u8; 8] {
        let derived = derive(&self.0, &[], &Purpose::Fingerprint);
        std::array::from_fn(|at| derived[at])
    }
}

impl PartialEq for OuterKey {
    fn eq(&self, other: &Self) -> bool {
        same(&self.0[..], &other.0[..]).is_ok()
    }
}

/// The key of one object, from which those of its bytes follow.
#[derive(Clone)]
pub struct DataKey(pub(crate) Key);

/// Something short that is encrypted: `salt (16) ‖ ciphertext ‖ tag (16)`.
pub type Sealed = Vec<u8>;

impl DataKey {
    /// From random bytes that are used for nothing else.
    pub fn new(random: &[u8; 32]) -> Self {
        let mut key = Key::default();
        key.copy_from_slice(random);
        Self(key)
    }

    /// The cipher of a run of bytes.
    pub(crate) fn of_run(&self, run: &Run) -> Cipher {
        Cipher::derived(&self.0, &run.salt, &Purpose::Run(run.number, run.size))
    }

    /// Encrypts something short, such as a checksum.
    pub fn seal(&self, salt: &Salt, plain: &[u8]) -> Sealed {
        let mut text = plain.to_vec();
        let tag = self.of_short(salt).seal([0; 12], &[], &mut text);
        [&salt[..], &text, &tag].concat()
    }

    /// Decrypts it.
    pub fn open(&self, sealed: &[u8]) -> Result<Vec<u8>, SealError> {
        let (salt, rest) = sealed.split_first_chunk().ok_or(SealError)?;
        let (text, tag) = rest.split_last_chunk().ok_or(SealError)?;
        let mut text = text.to_vec();
        self.of_short(salt).open([0; 12], &[], &mut text, *tag)?;
        Ok(text)
    }

    /// Used for one text alone, as the salt is: so the nonce may always be the same.
    fn of_short(&self, salt: &Salt) -> Cipher {
        Cipher::derived(&self.0, salt, &Purpose::Short)
    }
}
