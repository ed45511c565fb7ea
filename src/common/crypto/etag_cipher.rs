//! Encryption of stored ETags.
//!
//! The ETag of an SSE-S3 object is the MD5 of its plaintext. Stored in the clear, it would let an
//! attacker with access to the drives recognize known content.

use aes_gcm::aes::cipher::{BlockCipherDecrypt, BlockCipherEncrypt, KeyInit};
use aes_gcm::aes::{Aes256, Block};
use sha2::{Digest, Sha256};
use types::{BucketId, Etag};

use crate::key::{Key, Purpose, derive};

/// The object or part that an ETag belongs to. Equal ETags encrypt differently in different
/// contexts.
#[derive(Clone, Copy)]
pub struct EtagContext<'a> {
    /// The bucket.
    pub bucket: BucketId,
    /// The object's key.
    pub key: &'a str,
    /// The part number, or 0 for the object itself.
    pub part: u16,
}

/// Encrypts MD5 digests with AES-256 in XEX mode (Rogaway, "Efficient Instantiations of Tweakable
/// Blockciphers", 2004).
///
/// Encryption is deterministic, so ETags can be compared in their stored form.
pub struct EtagCipher {
    cipher: Aes256,
    tweak: Key,
}

impl EtagCipher {
    /// Derives the cipher and tweak keys from the deployment's root key.
    pub fn new(root: &[u8; 32]) -> Self {
        let key = derive(root, &[], &Purpose::EtagCipher);
        Self {
            cipher: Aes256::new((&**key).into()),
            tweak: derive(root, &[], &Purpose::EtagTweak),
        }
    }

    /// Encrypts an ETag for storage. An encrypted ETag is returned unchanged.
    pub fn encrypt(&self, context: EtagContext<'_>, etag: Etag) -> Etag {
        match etag {
            Etag::Md5(digest) => Etag::EncryptedMd5(self.encrypt_md5(context, digest)),
            Etag::Multipart(digest, parts) => {
                Etag::EncryptedMultipart(self.encrypt_md5(context, digest), parts)
            }
            encrypted => encrypted,
        }
    }

    /// Decrypts a stored ETag. A plaintext ETag is returned unchanged.
    pub fn decrypt(&self, context: EtagContext<'_>, etag: Etag) -> Etag {
        match etag {
            Etag::EncryptedMd5(digest) => Etag::Md5(self.decrypt_md5(context, digest)),
            Etag::EncryptedMultipart(digest, parts) => {
                Etag::Multipart(self.decrypt_md5(context, digest), parts)
            }
            plain => plain,
        }
    }

    /// Encrypts the MD5 of an object or part.
    pub fn encrypt_md5(&self, context: EtagContext<'_>, md5: [u8; 16]) -> [u8; 16] {
        self.xex(context, md5, |block| self.cipher.encrypt_block(block))
    }

    /// Decrypts the output of [`Self::encrypt_md5`].
    pub fn decrypt_md5(&self, context: EtagContext<'_>, encrypted: [u8; 16]) -> [u8; 16] {
        self.xex(context, encrypted, |block| self.cipher.decrypt_block(block))
    }

    fn xex(
        &self,
        context: EtagContext<'_>,
        digest: [u8; 16],
        transform: impl Fn(&mut Block),
    ) -> [u8; 16] {
        let mut hash = Sha256::new_with_prefix(&self.tweak[..]);
        hash.update(context.bucket.as_u64().to_le_bytes());
        hash.update(context.part.to_le_bytes());
        hash.update(context.key);
        let tweak: [u8; 32] = hash.finalize().into();
        let masked =
            |digest: [u8; 16]| -> [u8; 16] { std::array::from_fn(|i| digest[i] ^ tweak[i]) };
        let mut block = Block::from(masked(digest));
        transform(&mut block);
        masked(block.into())
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn etags_round_trip_and_differ_by_context() {
        let cipher = EtagCipher::new(&[1; 32]);
        let context = |bucket, key, part| EtagContext {
            bucket: BucketId::from_u64(bucket),
            key,
            part,
        };
        let contexts = [
            context(1, "a", 0),
            context(2, "a", 0),
            context(1, "b", 0),
            context(1, "a", 1),
        ];
        let mut seen = std::collections::BTreeSet::new();
        for context in contexts {
            for etag in [Etag::Md5([7; 16]), Etag::Multipart([8; 16], 3)] {
                let encrypted = cipher.encrypt(context, etag);
                assert!(seen.insert(encrypted.to_string()));
                assert_eq!(cipher.encrypt(context, encrypted), encrypted);
                assert_eq!(cipher.decrypt(context, encrypted), etag);
                assert_eq!(cipher.decrypt(context, etag), etag);
            }
        }
        let other = EtagCipher::new(&[2; 32]);
        let encrypted = cipher.encrypt(contexts[0], Etag::Md5([7; 16]));
        assert_ne!(other.decrypt(contexts[0], encrypted), Etag::Md5([7; 16]));
    }
}
