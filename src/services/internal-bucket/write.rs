//! Writes and deletes objects.

use std::convert::Infallible;

use bytes::Bytes;
use crypto::{
    DataKey, EncryptedPart, Envelope, EnvelopeContext, EnvelopeKind, Salt, StreamEncryptor,
};
use futures_util::future::BoxFuture;
use store::{
    Body, Cause, DeleteParams, EtagPattern, ObjectMetadata, Preconditions, PutParams, Versioning,
    WriteError,
};
use support::IoOwner;
use types::{Etag, ObjectKey, StorageClass, VersionId};
use zeroize::Zeroizing;

use crate::{BUCKET, Error, InternalBucket, METADATA_LEN_MAX, METADATA_NAME, OBJECT_LEN_MAX, Tag};

/// The state in which a put must find its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    /// Any state.
    Any,
    /// The object does not exist.
    Absent,
    /// The object exists, and has this tag.
    Unchanged(Tag),
}

impl Condition {
    fn to_preconditions(self) -> Preconditions {
        match self {
            Self::Any => Preconditions::Unconditional,
            Self::Absent => Preconditions::IfNoneMatch(EtagPattern::Any),
            Self::Unchanged(Tag(etag)) => {
                Preconditions::IfMatch(EtagPattern::OneOf(vec![etag.to_string()]))
            }
        }
    }
}

impl InternalBucket {
    /// Creates or replaces an object, as background I/O. It is durable when this returns.
    ///
    /// Reads and listings return `metadata`. Like the key, it is encrypted only by the drives.
    ///
    /// # Errors
    ///
    /// [`Error::Conflict`] if `condition` does not hold. See [`Error`] for the others.
    pub fn put<'a>(
        &'a self,
        key: &'a str,
        data: Bytes,
        metadata: &'a str,
        condition: Condition,
    ) -> BoxFuture<'a, Result<Tag, Error>> {
        Box::pin(IoOwner::BACKGROUND.scope(async move {
            let key = self.check_key(key)?;
            if data.len() > OBJECT_LEN_MAX || metadata.len() > METADATA_LEN_MAX {
                return Err(Error::TooLarge);
            }
            let size = crypto::ciphertext_len(data.len() as u64);
            if !(self.has_space)(size) {
                return Err(Error::NoSpace);
            }
            let mut metadata = ObjectMetadata {
                user: vec![(METADATA_NAME.to_owned(), metadata.to_owned())],
                ..ObjectMetadata::default()
            };
            let context = metadata.encryption_context(self.store.deployment(), BUCKET, &key);
            let data_key = DataKey::new(&Zeroizing::new(random::<32>()?));
            let generation = self.key_generation();
            let envelope = self.wrap(&data_key, &context, generation).await?;
            metadata.envelope = Some(envelope.to_bytes());
            let mut body = EncryptedBody::new(data, &data_key, metadata)?;
            let params = PutParams {
                versioning: Versioning::Off,
                preconditions: condition.to_preconditions(),
                size,
                class: StorageClass::Standard,
                now: self.cluster_state.now(),
                context: None,
            };
            let tag = match self.store.put(BUCKET, &key, &params, &mut body).await {
                Ok(written) => Tag(written.etag),
                Err(WriteError::Store(error)) if is_conflict(&error) => {
                    return Err(Error::Conflict);
                }
                Err(WriteError::Store(error)) => return Err(error.into()),
                Err(WriteError::Body(never)) => match never {},
            };
            // A re-wrap that has started meanwhile may have passed this key already.
            if self.key_generation() > generation {
                self.rewrap(&key, &envelope, &data_key, &context).await?;
            }
            Ok(tag)
        }))
    }

    /// Deletes an object, as background I/O. This works on full drives, and for a missing object.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub fn delete<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(IoOwner::BACKGROUND.scope(async move {
            let key = self.check_key(key)?;
            let params = DeleteParams {
                versioning: Versioning::Off,
                version: None,
                preconditions: Preconditions::Unconditional,
                now: self.cluster_state.now(),
                bypass_governance: false,
                context: None,
            };
            self.store.delete(BUCKET, &key, &params).await?;
            Ok(())
        }))
    }

    fn key_generation(&self) -> u64 {
        self.cluster_state.view().keys.key_generation
    }

    async fn wrap(
        &self,
        data_key: &DataKey,
        context: &EnvelopeContext,
        generation: u64,
    ) -> Result<Envelope, Error> {
        let (wrapped, kek) = self.keyring.bucket_key(BUCKET, None, generation).await?;
        let kind = EnvelopeKind::SseS3(wrapped);
        Ok(Envelope::wrap_key(kind, &kek, context, data_key, random()?))
    }

    /// Replaces the envelope `old` by a current one, unless it has been replaced or deleted.
    async fn rewrap(
        &self,
        key: &ObjectKey,
        old: &Envelope,
        data_key: &DataKey,
        context: &EnvelopeContext,
    ) -> Result<(), Error> {
        let new = self.wrap(data_key, context, self.key_generation()).await?;
        let replaced = self.store.rewrap(BUCKET, key, VersionId::Null, old, &new);
        match replaced.await {
            Err(error) if !is_conflict(&error) => Err(error.into()),
            _ => Ok(()),
        }
    }
}

/// Returns whether a conditional change found the object in another state than it expected.
fn is_conflict(error: &store::Error) -> bool {
    use store::Error::{NoSuchKey, NoSuchVersion, PreconditionFailed};
    matches!(error, NoSuchKey | NoSuchVersion | PreconditionFailed)
}

fn random<const LEN: usize>() -> Result<[u8; LEN], store::Error> {
    let mut bytes = [0; LEN];
    getrandom::fill(&mut bytes)
        .map_err(|_| store::Error::Unavailable(Cause::RandomSourceFailed))?;
    Ok(bytes)
}

/// Data that the store encrypts while it encodes it.
struct EncryptedBody {
    data: Bytes,
    salt: Salt,
    /// `None` once the store has it.
    encryptor: Option<StreamEncryptor>,
    /// Random, so that it differs for each write and reveals nothing about the data.
    etag: [u8; 16],
    metadata: ObjectMetadata,
}

impl EncryptedBody {
    fn new(data: Bytes, key: &DataKey, metadata: ObjectMetadata) -> Result<Self, Error> {
        let part = EncryptedPart {
            number: 0,
            size: data.len() as u64,
            salt: random()?,
            copied_key: None,
        };
        Ok(Self {
            data,
            salt: part.salt,
            encryptor: Some(StreamEncryptor::new(key, &part)),
            etag: random()?,
            metadata,
        })
    }
}

impl Body for EncryptedBody {
    type Error = Infallible;

    async fn next(&mut self) -> Result<Option<Bytes>, Infallible> {
        Body::next(&mut self.data).await
    }

    fn salt(&self) -> Option<Salt> {
        Some(self.salt)
    }

    fn known_md5(&self) -> Option<[u8; 16]> {
        Some(self.etag)
    }

    fn take_encryptor(&mut self) -> Option<StreamEncryptor> {
        self.encryptor.take()
    }

    /// The store ignores [`Self::known_md5`] for an empty object.
    fn etag(&self, _: [u8; 16]) -> Etag {
        Etag::Md5(self.etag)
    }

    fn finish(&mut self, _: [u8; 16]) -> Result<ObjectMetadata, Infallible> {
        Ok(self.metadata.clone())
    }
}
