//! Envelope encryption: an object's data key, wrapped with a key encryption key.

use sha2::{Digest, Sha256};
use types::{BucketId, DeploymentId, ObjectKey};
use zeroize::Zeroizing;

use crate::CryptoError;
use crate::key::{Cipher, DataKey, KeyEncryptionKey, Purpose, key_commitment, verify_equal};

const FORMAT_VERSION: u8 = 1;
const FIXED_LEN: usize = 2 + 32 + 32 + 48;

/// A bucket key as stored in an envelope. Only its key source can recover the plaintext.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct WrappedKey {
    /// The type of the key source.
    pub source: String,
    /// The name of the master key within that source.
    pub master: String,
    /// The key generation number at creation. It increases with every rotation and re-wrap.
    pub generation: u64,
    /// Opaque data from which the source recovers the bucket key.
    pub wrapped: Vec<u8>,
}

impl WrappedKey {
    /// Returns the master key's `SOURCE/NAME`.
    pub fn master_path(&self) -> String {
        format!("{}/{}", self.source, self.master)
    }
}

/// The server-side encryption mode, which determines the key that wraps the data key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EnvelopeKind {
    /// SSE-C: the client sends the key with each request.
    SseC,
    /// SSE-S3: a bucket key under the default master key.
    SseS3(WrappedKey),
    /// SSE-KMS: a bucket key under a master key that the client may choose.
    SseKms {
        /// The bucket key.
        key: WrappedKey,
        /// The encryption context, as sent by the client.
        context: String,
    },
}

impl EnvelopeKind {
    /// Returns SSE-KMS if there is an encryption context, even an empty one, and otherwise SSE-S3.
    pub fn server_managed(key: WrappedKey, context: Option<String>) -> Self {
        match context {
            None => Self::SseS3(key),
            Some(context) => Self::SseKms { key, context },
        }
    }

    /// Returns the wrapped bucket key, or `None` for SSE-C.
    pub fn key(&self) -> Option<&WrappedKey> {
        match self {
            Self::SseC => None,
            Self::SseS3(key) | Self::SseKms { key, .. } => Some(key),
        }
    }

    /// Returns the SSE-KMS encryption context.
    pub fn context(&self) -> Option<&str> {
        match self {
            Self::SseC | Self::SseS3(_) => None,
            Self::SseKms { context, .. } => Some(context),
        }
    }

    fn code(&self) -> u8 {
        match self {
            Self::SseC => 1,
            Self::SseS3(_) => 2,
            Self::SseKms { .. } => 3,
        }
    }

    /// Appends the label, the variable-length part at the end of an envelope.
    fn encode_label(&self, label: &mut Vec<u8>) {
        let Some(key) = self.key() else {
            return;
        };
        label.extend(key.generation.to_le_bytes());
        for field in [key.source.as_bytes(), key.master.as_bytes(), &key.wrapped] {
            let len =
                u32::try_from(field.len()).expect("key names and key server responses are bounded");
            label.extend(len.to_le_bytes());
            label.extend(field);
        }
        label.extend(self.context().unwrap_or_default().as_bytes());
    }

    fn decode(code: u8, label: &[u8]) -> Option<Self> {
        if code == Self::SseC.code() {
            return label.is_empty().then_some(Self::SseC);
        }
        let (generation, mut rest) = label.split_first_chunk()?;
        let mut field = || {
            let len = u32::from_le_bytes(rest.split_off(..4)?.try_into().ok()?);
            Some(rest.split_off(..usize::try_from(len).ok()?)?.to_vec())
        };
        let key = WrappedKey {
            source: String::from_utf8(field()?).ok()?,
            master: String::from_utf8(field()?).ok()?,
            generation: u64::from_le_bytes(*generation),
            wrapped: field()?,
        };
        let context = String::from_utf8(rest.to_vec()).ok()?;
        match code {
            2 => context.is_empty().then_some(Self::SseS3(key)),
            3 => Some(Self::SseKms { key, context }),
            _ => None,
        }
    }
}

/// A hash of the object that an envelope belongs to.
///
/// An envelope cannot be unwrapped for another object or with modified metadata.
pub struct EnvelopeContext([u8; 32]);

impl EnvelopeContext {
    /// Hashes an object's identity and its metadata pairs. The order of the pairs matters.
    pub fn new<'a>(
        deployment: DeploymentId,
        bucket: BucketId,
        key: &ObjectKey,
        metadata: impl IntoIterator<Item = &'a (String, String)>,
    ) -> Self {
        let mut hash = Sha256::new();
        hash.update(deployment.to_bytes());
        hash.update(bucket.as_u64().to_le_bytes());
        // Length prefixes make the concatenation unambiguous.
        let mut add = |text: &str| {
            hash.update(u64::try_from(text.len()).unwrap_or(u64::MAX).to_le_bytes());
            hash.update(text);
        };
        add(key.as_str());
        for (name, value) in metadata {
            add(name);
            add(value);
        }
        Self(hash.finalize().into())
    }
}

/// Returns the key commitment of an encoded envelope, or zeros if the input is too short.
///
/// The commitment identifies the data key regardless of how it is wrapped.
pub(crate) fn commitment_of(envelope: &[u8]) -> [u8; 32] {
    let after_salt = envelope.get(2 + 32..).unwrap_or_default();
    after_salt.first_chunk().copied().unwrap_or_default()
}

/// A data key, encrypted with a bucket key or an SSE-C key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Envelope {
    kind: EnvelopeKind,
    salt: [u8; 32],
    commitment: [u8; 32],
    wrapped: [u8; 32],
    tag: [u8; 16],
}

impl Envelope {
    /// Wraps a data key with `kek`. `salt` must be random and never reused.
    pub fn wrap_key(
        kind: EnvelopeKind,
        kek: &KeyEncryptionKey,
        context: &EnvelopeContext,
        key: &DataKey,
        salt: [u8; 32],
    ) -> Self {
        let mut envelope = Self {
            kind,
            salt,
            commitment: key_commitment(&key.0),
            wrapped: [0; 32],
            tag: [0; 16],
        };
        let aad = envelope.aad();
        let cipher = envelope.cipher(kek, context);
        envelope.wrapped.copy_from_slice(&key.0[..]);
        envelope.tag = cipher.encrypt([0; 12], &aad, &mut envelope.wrapped);
        envelope
    }

    /// Decrypts the data key.
    ///
    /// # Errors
    ///
    /// [`CryptoError`] if `kek` or `context` is wrong, or the envelope was modified.
    pub fn unwrap_key(
        &self,
        kek: &KeyEncryptionKey,
        context: &EnvelopeContext,
    ) -> Result<DataKey, CryptoError> {
        let mut key = Box::new(Zeroizing::new(self.wrapped));
        let cipher = self.cipher(kek, context);
        cipher.decrypt([0; 12], &self.aad(), &mut key[..], self.tag)?;
        // GCM is not key-committing. Without this check, an attacker could craft an envelope that
        // two keys decrypt to different data keys.
        verify_equal(&key_commitment(&key), &self.commitment)?;
        Ok(DataKey(key))
    }

    /// Returns the encryption mode.
    pub fn kind(&self) -> &EnvelopeKind {
        &self.kind
    }

    /// Encodes the envelope as specified in `FORMAT.md`.
    pub fn to_bytes(&self) -> Vec<u8> {
        self.encode_with(&[&self.salt, &self.commitment, &self.wrapped, &self.tag])
    }

    /// Decodes an envelope, without authenticating it.
    ///
    /// # Errors
    ///
    /// [`CryptoError`] if the input is malformed or has an unknown format version.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, CryptoError> {
        let (bytes, label) = bytes.split_first_chunk::<FIXED_LEN>().ok_or(CryptoError)?;
        let ([format, kind], rest) = bytes.split_first_chunk().ok_or(CryptoError)?;
        let (salt, rest) = rest.split_first_chunk().ok_or(CryptoError)?;
        let (commitment, rest) = rest.split_first_chunk().ok_or(CryptoError)?;
        let (wrapped, tag) = rest.split_first_chunk().ok_or(CryptoError)?;
        let kind = EnvelopeKind::decode(*kind, label).filter(|_| *format == FORMAT_VERSION);
        Ok(Self {
            kind: kind.ok_or(CryptoError)?,
            salt: *salt,
            commitment: *commitment,
            wrapped: *wrapped,
            tag: tag.try_into().map_err(|_| CryptoError)?,
        })
    }

    fn aad(&self) -> Vec<u8> {
        self.encode_with(&[])
    }

    /// Concatenates the two header bytes, `fields` and the label.
    fn encode_with(&self, fields: &[&[u8]]) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(2 * FIXED_LEN);
        bytes.extend([FORMAT_VERSION, self.kind.code()]);
        fields.iter().for_each(|field| bytes.extend(*field));
        self.kind.encode_label(&mut bytes);
        bytes
    }

    /// Derives the wrapping cipher. The salt makes it unique to this envelope, so a fixed nonce is
    /// safe and one `kek` can wrap any number of data keys.
    fn cipher(&self, kek: &KeyEncryptionKey, context: &EnvelopeContext) -> Cipher {
        Cipher::derive(&kek.0, &self.salt, &Purpose::Wrap(context.0))
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    fn context(bucket: u64, key: &str, metadata: &[(&str, &str)]) -> EnvelopeContext {
        let pair = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        let metadata: Vec<(String, String)> = metadata.iter().map(pair).collect();
        let bucket = BucketId::from_u64(bucket);
        let key = ObjectKey::parse(key).unwrap();
        EnvelopeContext::new(DeploymentId::from_bytes([7; 16]), bucket, &key, &metadata)
    }

    #[test]
    fn unwraps_only_with_same_key_and_context() {
        let key = DataKey::new(&[3; 32]);
        let kek = KeyEncryptionKey::new([1; 32]);
        let ctx = context(1, "a", &[("b", "c")]);
        let envelope = Envelope::wrap_key(EnvelopeKind::SseC, &kek, &ctx, &key, [4; 32]);
        let decoded = Envelope::from_bytes(&envelope.to_bytes()).unwrap();
        assert_eq!(decoded, envelope);
        assert!(decoded.unwrap_key(&kek, &ctx).unwrap().0 == key.0);
        assert!(
            decoded
                .unwrap_key(&KeyEncryptionKey::new([2; 32]), &ctx)
                .is_err()
        );
        for other_ctx in [
            context(2, "a", &[("b", "c")]),
            context(1, "ab", &[("", "c")]),
            context(1, "a", &[("b", "d")]),
            context(1, "a", &[("bc", "")]),
            context(1, "a", &[]),
        ] {
            assert!(decoded.unwrap_key(&kek, &other_ctx).is_err());
        }
    }

    #[test]
    fn detects_any_flipped_bit() {
        let kek = KeyEncryptionKey::new([1; 32]);
        let ctx = context(1, "a", &[]);
        let wrapped = WrappedKey {
            source: "kes".to_owned(),
            master: "a".to_owned(),
            generation: 5,
            wrapped: vec![6; 9],
        };
        let sse_kms = EnvelopeKind::server_managed(wrapped.clone(), Some("{}".to_owned()));
        for kind in [EnvelopeKind::SseC, EnvelopeKind::SseS3(wrapped), sse_kms] {
            let key = DataKey::new(&[3; 32]);
            let envelope = Envelope::wrap_key(kind.clone(), &kek, &ctx, &key, [4; 32]);
            let bytes = envelope.to_bytes();
            assert_eq!(Envelope::from_bytes(&bytes).unwrap().kind(), &kind);
            for bit in 0..bytes.len() * 8 {
                let mut flipped = bytes.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                let result = Envelope::from_bytes(&flipped)
                    .and_then(|envelope| envelope.unwrap_key(&kek, &ctx));
                assert!(result.is_err(), "bit {bit} of {kind:?}");
            }
            assert!(Envelope::from_bytes(&bytes[1..]).is_err());
        }
    }
}
