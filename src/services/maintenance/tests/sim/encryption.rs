//! Encrypts and decrypts objects as the S3 handler does, with the real `crypto` crate.

use std::convert::Infallible;

use bytes::Bytes;
use crypto::{
    DataKey, EncryptedPart, Envelope, EnvelopeContext, EnvelopeKind, KeyEncryptionKey, Salt,
    StreamDecryptor, StreamEncryptor,
};
use store::{Body, Error, Extent, ObjectMetadata};
use types::ByteRange;

use crate::clients::{Client, key};
use crate::world::deployment;

/// Shared by all envelopes, so that only the salts make their wrapping keys distinct.
const SSE_C_KEY: [u8; 32] = [9; 32];

/// The data key and envelope of a new object. Empty in runs without encryption.
#[derive(Default)]
pub(crate) struct ObjectEncryption {
    key: Option<DataKey>,
    pub(crate) metadata: ObjectMetadata,
}

impl ObjectEncryption {
    /// Returns the body of a part, or of a single-part object if `number` is 0.
    pub(crate) fn body(&self, number: u16, mut plain: Bytes) -> SimBody {
        let Some(key) = &self.key else {
            return SimBody {
                bytes: plain,
                ..SimBody::default()
            };
        };
        let size = plain.len() as u64;
        let salt = random();
        let mut encryptor = StreamEncryptor::new(
            key,
            &EncryptedPart {
                number,
                size,
                salt,
                copied_key: None,
            },
        );
        let md5 = store::md5_of(&plain);
        let mut bytes = Vec::<u8>::new();
        while !plain.is_empty() {
            let chunk =
                assert_recorded(|| encryptor.update(&mut plain).unwrap().unwrap().encrypt());
            bytes.extend_from_slice(&chunk);
        }
        SimBody {
            bytes: bytes.into(),
            salt: Some(salt),
            md5: Some(md5),
            metadata: match number {
                0 => self.metadata.clone(),
                _ => ObjectMetadata::default(),
            },
        }
    }
}

/// A request body as passed to the store.
#[derive(Default)]
pub(crate) struct SimBody {
    pub(crate) bytes: Bytes,
    salt: Option<Salt>,
    /// The MD5 of the plaintext, if the bytes are encrypted.
    md5: Option<[u8; 16]>,
    metadata: ObjectMetadata,
}

impl Body for SimBody {
    type Error = Infallible;

    async fn next(&mut self) -> Result<Option<Bytes>, Infallible> {
        self.bytes.next().await
    }

    fn salt(&self) -> Option<Salt> {
        self.salt
    }

    fn known_md5(&self) -> Option<[u8; 16]> {
        self.md5
    }

    fn finish(&mut self, _: [u8; 16]) -> Result<ObjectMetadata, Infallible> {
        Ok(self.metadata.clone())
    }
}

impl Client {
    pub(crate) fn new_encryption(&self, number: usize) -> ObjectEncryption {
        if !self.world.plan.encrypted {
            return ObjectEncryption::default();
        }
        let data_key = DataKey::new(&random());
        let metadata = ObjectMetadata {
            envelope: Some(self.wrap_key(number, &data_key).to_bytes()),
            ..ObjectMetadata::default()
        };
        ObjectEncryption {
            key: Some(data_key),
            metadata,
        }
    }

    /// Returns the plaintext of a version's complete stored data.
    pub(crate) fn decrypt(
        &self,
        number: usize,
        metadata: &ObjectMetadata,
        stored: Vec<u8>,
    ) -> Vec<u8> {
        if !self.world.plan.encrypted {
            return stored;
        }
        let (_, data_key) = self.unwrap_key(number, metadata);
        let parts: Vec<EncryptedPart> = metadata.extents.iter().map(Extent::to_segment).collect();
        let mut decryptor = StreamDecryptor::new(&data_key, &parts, ByteRange::full(u64::MAX));
        let len = stored.len() as u64;
        decryptor.push(stored.into());
        let mut plain = Vec::new();
        while let Some(batch) = decryptor.next_batch() {
            let mut output = vec![0; batch.output_len()];
            batch.decrypt(&mut output).expect("every chunk decrypts");
            plain.extend(output);
        }
        let expected_len: u64 = parts
            .iter()
            .map(|part| crypto::ciphertext_len(part.size))
            .sum();
        assert_eq!(len, expected_len, "the ciphertext is complete");
        plain
    }

    /// Replaces the current version's envelope, which must be invisible to readers.
    pub(crate) async fn rewrap(&self, number: usize) -> Result<(), Error> {
        let name = key(number);
        let found = self.store.find(self.bucket, &name, None).await?;
        let (old, data_key) = self.unwrap_key(number, &found.metadata);
        let new = self.wrap_key(number, &data_key);
        let version = found.header.version;
        let request = self.store.rewrap(self.bucket, &name, version, &old, &new);
        request.await
    }

    fn wrap_key(&self, number: usize, data_key: &DataKey) -> Envelope {
        let kek = KeyEncryptionKey::new(SSE_C_KEY);
        let context = self.context(number);
        assert_recorded(|| {
            Envelope::wrap_key(EnvelopeKind::SseC, &kek, &context, data_key, random())
        })
    }

    fn unwrap_key(&self, number: usize, metadata: &ObjectMetadata) -> (Envelope, DataKey) {
        assert!(
            metadata.version_mac.is_some(),
            "key {number} has no version MAC"
        );
        let envelope = Envelope::from_bytes(metadata.envelope.as_deref().unwrap()).unwrap();
        let data_key =
            envelope.unwrap_key(&KeyEncryptionKey::new(SSE_C_KEY), &self.context(number));
        (envelope, data_key.expect("the envelope decrypts"))
    }

    fn context(&self, number: usize) -> EnvelopeContext {
        ObjectMetadata::default().encryption_context(deployment(), self.bucket, &key(number))
    }
}

/// Runs one encryption and asserts that the nonce recorder saw it. Otherwise the reuse check would
/// pass vacuously.
fn assert_recorded<T>(encrypt: impl FnOnce() -> T) -> T {
    let before = crypto::recorded_nonce_count();
    let encrypted = encrypt();
    assert_eq!(
        crypto::recorded_nonce_count(),
        before + 1,
        "nonces recorded"
    );
    encrypted
}

fn random<const LEN: usize>() -> [u8; LEN] {
    let mut bytes = [0; LEN];
    getrandom::fill(&mut bytes).unwrap();
    bytes
}
