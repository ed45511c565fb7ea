//! The envelope of an object's key.

use sha2::{Digest, Sha256};
use types::{BucketId, DeploymentId, ObjectKey};
use zeroize::Zeroizing;

use crate::CryptoError;
use crate::key::{Cipher, DataKey, KeyEncryptionKey, Purpose, key_commitment, verify_equal};

const FORMAT_VERSION: u8 = 1;
const FIXED_LEN: usize = 2 + 32 + 32 + 48;

/// A bucket key as envelopes carry it: only its source opens it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct WrappedKey {
    /// The kind of its source.
    pub source: String,
    /// The name of its master key there.
    pub master: String,
    /// When it was made, in the order of rotations.
    pub generation: u64,
    /// What the source needs to give it again.
    pub wrapped: Vec<u8>,
}

impl WrappedKey {
    /// `SOURCE/NAME` of its master key.
    pub fn master_path(&self) -> String {
        format!("{}/{}", self.source, self.master)
    }
}

/// Whose key opens an envelope.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EnvelopeKind {
    /// The client's, sent with each request (SSE-C).
    SseC,
    /// The server's (SSE-S3).
    SseS3(WrappedKey),
    /// One under a master key that the client may name (SSE-KMS).
    SseKms {
        /// The key.
        key: WrappedKey,
        /// The encryption context, as it came.
        context: String,
    },
}

impl EnvelopeKind {
    /// SSE-KMS if there is an encryption context, be it empty; else SSE-S3.
    pub fn server_managed(key: WrappedKey, context: Option<String>) -> Self {
        match context {
            None => Self::SseS3(key),
            Some(context) => Self::SseKms { key, context },
        }
    }

    /// The key, unless it is the client's.
    pub fn key(&self) -> Option<&WrappedKey> {
        match self {
            Self::SseC => None,
            Self::SseS3(key) | Self::SseKms { key, .. } => Some(key),
        }
    }

    /// The encryption context of SSE-KMS.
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

    /// Appends what follows the envelope's fixed part.
    fn encode_label(&self, label: &mut Vec<u8>) {
        let Some(key) = self.key() else {
            return;
        };
        label.extend(key.generation.to_le_bytes());
        for field in [key.source.as_bytes(), key.master.as_bytes(), &key.wrapped] {
            let len =
                u32::try_from(field.len()).expect("names and answers of key servers are bounded");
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

/// What an envelope belongs to. In another place, or with other metadata beside it, it does not open.
pub struct EnvelopeContext([u8; 32]);

impl EnvelopeContext {
    /// An object, and the names and values that are kept with it, in order.
    pub fn new<'a>(
        deployment: DeploymentId,
        bucket: BucketId,
        key: &ObjectKey,
        metadata: impl IntoIterator<Item = &'a (String, String)>,
    ) -> Self {
        let mut hash = Sha256::new();
        hash.update(deployment.to_bytes());
        hash.update(bucket.as_u64().to_le_bytes());
        // With its length in front, no text passes for the end of another and the begin of the next.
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

/// What tells the data key of an envelope from others, however it is wrapped; zeros if these bytes are no envelope.
pub(crate) fn commitment_of(envelope: &[u8]) -> [u8; 32] {
    let after_salt = envelope.get(2 + 32..).unwrap_or_default();
    after_salt.first_chunk().copied().unwrap_or_default()
}

/// A data key under a key from outside.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Envelope {
    kind: EnvelopeKind,
    salt: [u8; 32],
    commitment: [u8; 32],
    wrapped: [u8; 32],
    tag: [u8; 16],
}

impl Envelope {
    /// Puts a data key into an envelope. The salt is random, and used for nothing else.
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
        let (aad, cipher) = (envelope.aad(), envelope.cipher(kek, context));
        envelope.wrapped.copy_from_slice(&key.0[..]);
        envelope.tag = cipher.encrypt([0; 12], &aad, &mut envelope.wrapped);
        envelope
    }

    /// The data key.
    pub fn unwrap_key(
        &self,
        kek: &KeyEncryptionKey,
        context: &EnvelopeContext,
    ) -> Result<DataKey, CryptoError> {
        let mut key = Box::new(Zeroizing::new(self.wrapped));
        let cipher = self.cipher(kek, context);
        cipher.decrypt([0; 12], &self.aad(), &mut key[..], self.tag)?;
        // GCM alone would let somebody make an envelope that two keys open, each to another data key.
        verify_equal(&key_commitment(&key), &self.commitment)?;
        Ok(DataKey(key))
    }

    /// Whose key opens it.
    pub fn kind(&self) -> &EnvelopeKind {
        &self.kind
    }

    /// As `FORMAT.md` draws it.
    pub fn to_bytes(&self) -> Vec<u8> {
        self.encode_with(&[&self.salt, &self.commitment, &self.wrapped, &self.tag])
    }

    /// Reads it.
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

    /// The first two bytes, these fields, and the label.
    fn encode_with(&self, fields: &[&[u8]]) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(2 * FIXED_LEN);
        bytes.extend([FORMAT_VERSION, self.kind.code()]);
        fields.iter().for_each(|field| bytes.extend(*field));
        self.kind.encode_label(&mut bytes);
        bytes
    }

    /// Used for this data key alone, as the salt is: so the nonce may always be the same, and there is no limit to how many
    /// envelopes one key from outside makes.
    fn cipher(&self, kek: &KeyEncryptionKey, context: &EnvelopeContext) -> Cipher {
        Cipher::derived(&kek.0, &self.salt, &Purpose::Wrap(context.0))
    }
}

#[cfg(test)]
mod tests {
    use types::Epoch;

    use super::*;

    fn context(bucket: u64, key: &str, metadata: &[(&str, &str)]) -> EnvelopeContext {
        let pair = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        let metadata: Vec<(String, String)> = metadata.iter().map(pair).collect();
        let bucket = BucketId::new(Epoch::new(0, bucket));
        let key = ObjectKey::parse(key).unwrap();
        EnvelopeContext::new(DeploymentId::from_bytes([7; 16]), bucket, &key, &metadata)
    }

    #[test]
    fn unwraps_only_with_same_key_and_context() {
        let key = DataKey::new(&[3; 32]);
        let (kek, ctx) = (
            KeyEncryptionKey::new([1; 32]),
            context(1, "a", &[("b", "c")]),
        );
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
        let (kek, ctx) = (KeyEncryptionKey::new([1; 32]), context(1, "a", &[]));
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
                let result =
                    Envelope::from_bytes(&flipped).and_then(|it| it.unwrap_key(&kek, &ctx));
                assert!(result.is_err(), "bit {bit} of {kind:?}");
            }
            assert!(Envelope::from_bytes(&bytes[1..]).is_err());
        }
    }
}
