//! AES-256-GCM from `ring`, for CPUs with 256-bit VAES but no AVX-512.
//!
//! AWS-LC uses VAES only together with AVX-512, so it runs at half the possible speed on AMD Zen 3
//! and on Intel's client and efficiency cores. Delete this module once it has a 256-bit kernel
//! (<https://github.com/aws/aws-lc/pull/2934>).

use std::hint::black_box;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use zeroize::zeroize_stack;

use crate::CryptoError;
use crate::stream::TAG_LEN;

/// Below this many bytes, setting and wiping the key takes longer than VAES saves.
const MIN_DATA_LEN: u64 = 16 << 10;
/// Bytes of stack to zeroize after a key is expanded. `ring` moves the result several times.
const KEY_STACK_LEN: usize = 16 << 10;

/// Returns whether `ring` is faster than AWS-LC for a key that encrypts `len` bytes on this CPU.
pub(crate) fn is_faster(len: u64) -> bool {
    len >= MIN_DATA_LEN && has_only_256_bit_vaes()
}

fn has_only_256_bit_vaes() -> bool {
    cfg_select! {
        target_arch = "x86_64" => {
            is_x86_feature_detected!("vaes")
                && is_x86_feature_detected!("vpclmulqdq")
                && is_x86_feature_detected!("avx2")
                && !is_x86_feature_detected!("avx512f")
        }
        _ => false,
    }
}

/// An expanded key, which is overwritten on drop. It works on every CPU, but only in place.
pub(crate) struct RingKey(Box<LessSafeKey>);

impl RingKey {
    pub(crate) fn new(key: &[u8; 32]) -> Self {
        #[inline(never)]
        fn expand_boxed(key: &[u8; 32]) -> Box<LessSafeKey> {
            Box::new(expand(key))
        }
        let expanded = expand_boxed(key);
        zeroize_stack::<KEY_STACK_LEN>();
        Self(expanded)
    }

    pub(crate) fn encrypt(&self, nonce: [u8; 12], aad: &[u8], buffer: &mut [u8]) -> [u8; TAG_LEN] {
        let nonce = Nonce::assume_unique_for_key(nonce);
        let tag = self
            .0
            .seal_in_place_separate_tag(nonce, Aad::from(aad), buffer);
        let tag = tag.expect("the plaintext is shorter than 64 GiB");
        tag.as_ref().try_into().expect("a tag has 16 bytes")
    }

    pub(crate) fn decrypt(
        &self,
        nonce: [u8; 12],
        aad: &[u8],
        buffer: &mut [u8],
        tag: [u8; TAG_LEN],
    ) -> Result<(), CryptoError> {
        let nonce = Nonce::assume_unique_for_key(nonce);
        let opened =
            self.0
                .open_in_place_separate_tag(nonce, Aad::from(aad), tag.into(), buffer, 0..);
        opened.map(drop).map_err(|_| CryptoError)
    }
}

impl Drop for RingKey {
    /// `ring` does not zeroize its keys.
    fn drop(&mut self) {
        *self.0 = expand(&[0; 32]);
        black_box(&*self.0);
    }
}

fn expand(key: &[u8; 32]) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).expect("the key has 32 bytes"))
}
