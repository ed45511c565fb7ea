//! Has the store encrypt a body, and renews its envelope if keys rotate meanwhile.

use bytes::Bytes;
use crypto::{
    DataKey, EncryptedPart, Envelope, EnvelopeKind, EtagContext, KeyEncryptionKey, Salt,
    StreamEncryptor,
};
use iam::map_kms_error;
use md5::{Digest, Md5};
use s3_types::S3Error;
use store::{Body, ObjectMetadata};
use types::{BucketId, Etag, Timestamp, VersionId};

use super::{ObjectRef, SseMode, random, split_salts};
use crate::error::map_store_error;
use crate::handler::S3Handler;

/// A body that is encrypted if the object has a data key, and passed through otherwise.
pub(crate) struct EncryptingBody<'a, B> {
    handler: &'a S3Handler,
    object: ObjectRef<'a>,
    body: B,
    size: u64,
    state: Option<EncryptionState<'a>>,
    finished_at: Option<Timestamp>,
}

struct EncryptionState<'a> {
    sse_mode: &'a SseMode,
    run: EncryptedPart,
    /// `None` once the store has it.
    encryptor: Option<StreamEncryptor>,
    /// Hashes the plaintext, if `Content-MD5` must be verified and the store does not hash it.
    md5: Option<Md5>,
    checksum_salt: Salt,
    renewal: Option<Box<EnvelopeRenewal>>,
    /// The envelope passed to the store, if it replaced the original one.
    renewed_envelope: Option<Box<Envelope>>,
}

/// The kind, wrapping key and salt of a replacement envelope.
type EnvelopeRenewal = (EnvelopeKind, KeyEncryptionKey, [u8; 32]);

impl<'a, B: Body> EncryptingBody<'a, B> {
    /// Wraps `size` bytes of plaintext for part `number`, which is 0 for a single PUT. `verify_md5`
    /// is set if the inner body checks `Content-MD5`.
    pub(crate) fn new(
        handler: &'a S3Handler,
        object: ObjectRef<'a>,
        sse_mode: Option<&'a mut SseMode>,
        body: B,
        number: u16,
        size: u64,
        verify_md5: bool,
    ) -> Result<Self, S3Error> {
        let Some(sse_mode) = sse_mode else {
            let state = None;
            return Ok(Self {
                handler,
                object,
                finished_at: None,
                body,
                size,
                state,
            });
        };
        let [salt, checksum_salt] = match sse_mode.salts.take() {
            Some(salts) => salts,
            None => split_salts(&random()?),
        };
        let sse_mode = &*sse_mode;
        let run = EncryptedPart {
            number,
            size,
            salt,
            copied_key: None,
        };
        let state = EncryptionState {
            encryptor: Some(StreamEncryptor::new(&sse_mode.key, &run)),
            sse_mode,
            run,
            md5: (verify_md5 && !sse_mode.encrypts_etag()).then(Md5::new),
            checksum_salt,
            renewal: None,
            renewed_envelope: None,
        };
        Ok(Self {
            handler,
            object,
            finished_at: None,
            body,
            size: crypto::ciphertext_len(size),
            state: Some(state),
        })
    }

    /// Returns the number of bytes that the store receives.
    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    /// Re-wraps the committed version's envelope if its key is outdated. Call this before
    /// acknowledging the write.
    ///
    /// A re-wrap job that has already started may have scanned this key before the version existed.
    /// A job that starts later will find the version.
    pub(crate) async fn rewrap_if_outdated(&mut self, version: VersionId) -> Result<(), S3Error> {
        let handler = self.handler;
        let object = self.object;
        let Some(state) = self
            .state
            .as_ref()
            .filter(|state| state.sse_mode.has_outdated_key(handler))
        else {
            return Ok(());
        };
        match state
            .renewed_envelope
            .as_deref()
            .or(state.sse_mode.new_envelope.as_ref())
        {
            Some(old) => Box::pin(rewrap(handler, object, version, old, &state.sse_mode.key)).await,
            None => Ok(()),
        }
    }
}

impl<B: Body<Error = S3Error>> Body for EncryptingBody<'_, B> {
    type Error = S3Error;

    async fn next(&mut self) -> Result<Option<Bytes>, S3Error> {
        let Some(state) = &mut self.state else {
            return self.body.next().await;
        };
        let Some(piece) = self.body.next().await? else {
            state.renewal =
                prepare_renewal(self.handler, self.object.bucket, state.sse_mode.new_kind())
                    .await?;
            return Ok(None);
        };
        if let Some(md5) = &mut state.md5 {
            md5.update(&piece);
        }
        Ok(Some(piece))
    }

    fn salt(&self) -> Option<Salt> {
        self.state.as_ref().map(|state| state.run.salt)
    }

    fn known_md5(&self) -> Option<[u8; 16]> {
        match &self.state {
            // With SSE-C and SSE-KMS, an ETag only needs to be unique.
            Some(state) if !state.sse_mode.encrypts_etag() => Some(store::md5_of(&state.run.salt)),
            _ => self.body.known_md5(),
        }
    }

    fn take_encryptor(&mut self) -> Option<StreamEncryptor> {
        self.state.as_mut()?.encryptor.take()
    }

    fn set_stored_crc(&mut self, crc: u64) {
        self.body.set_stored_crc(crc);
    }

    fn etag(&self, md5: [u8; 16]) -> Etag {
        let Some(state) = self
            .state
            .as_ref()
            .filter(|state| state.sse_mode.encrypts_etag())
        else {
            return Etag::Md5(md5);
        };
        let scope = EtagContext {
            bucket: self.object.bucket,
            key: self.object.key.as_str(),
            part: state.run.number,
        };
        self.handler.etag_cipher.encrypt(scope, Etag::Md5(md5))
    }

    fn reserved_version(&self) -> Option<types::VersionId> {
        self.body.reserved_version()
    }

    fn finished_at(&self) -> Option<Timestamp> {
        self.finished_at
    }

    fn finish(&mut self, md5: [u8; 16]) -> Result<ObjectMetadata, S3Error> {
        self.finished_at = Some(self.handler.cluster_state.now());
        let Some(state) = &mut self.state else {
            return self.body.finish(md5);
        };
        let plaintext_md5 = match state.md5.take() {
            Some(hasher) => hasher.finalize().into(),
            None if state.sse_mode.encrypts_etag() => md5,
            None => [0; 16],
        };
        let mut metadata = self.body.finish(plaintext_md5)?;
        if let Some(renewal) = state.renewal.take() {
            let (kind, wrapping_key, salt) = *renewal;
            let context = metadata.encryption_context(
                self.handler.store.deployment(),
                self.object.bucket,
                self.object.key,
            );
            let envelope =
                Envelope::wrap_key(kind, &wrapping_key, &context, &state.sse_mode.key, salt);
            metadata.envelope = Some(envelope.to_bytes());
            state.renewed_envelope = Some(Box::new(envelope));
        }
        for sum in &mut metadata.checksums {
            sum.sum = state.sse_mode.key.encrypt(&state.checksum_salt, &sum.sum);
            // Each checksum needs a distinct salt.
            state.checksum_salt[0] = state.checksum_salt[0].wrapping_add(1);
        }
        Ok(metadata)
    }
}

/// Returns a current bucket key and a salt, if a rotation or re-wrap started during the write and
/// may miss this object.
///
/// An error must fail the write: the re-wrap may already have reported the old key as unused.
async fn prepare_renewal(
    handler: &S3Handler,
    bucket: BucketId,
    kind: Option<&EnvelopeKind>,
) -> Result<Option<Box<EnvelopeRenewal>>, S3Error> {
    let Some(kind) = kind else {
        return Ok(None);
    };
    let generation = handler.cluster_state.view().keys.key_generation;
    let Some(current) = kind.key().filter(|current| current.generation < generation) else {
        return Ok(None);
    };
    let found = Box::pin(
        handler
            .keyring
            .bucket_key(bucket, Some(&current.master), generation),
    )
    .await;
    let (key, wrapping_key) = found.map_err(map_kms_error)?;
    let context = kind.context().map(str::to_owned);
    let kind = EnvelopeKind::server_managed(key, context);
    Ok(Some(Box::new((kind, wrapping_key, random()?))))
}

/// Replaces a committed version's envelope if its key generation is outdated.
async fn rewrap(
    handler: &S3Handler,
    object: ObjectRef<'_>,
    version: VersionId,
    old: &Envelope,
    data_key: &DataKey,
) -> Result<(), S3Error> {
    let ObjectRef { bucket, key } = object;
    use store::Error::{DeleteMarker, NoSuchKey, NoSuchVersion, PreconditionFailed};
    let Some(renewal) = prepare_renewal(handler, bucket, Some(old.kind())).await? else {
        return Ok(());
    };
    let (kind, wrapping_key, salt) = *renewal;
    let store = &handler.store;
    let found = store.find_metadata(bucket, key, Some(version)).await;
    let context = found.map(|found| {
        found
            .metadata
            .encryption_context(store.deployment(), bucket, key)
    });
    let result = match context {
        Ok(context) => {
            let new = Envelope::wrap_key(kind, &wrapping_key, &context, data_key, salt);
            store.rewrap(bucket, key, version, old, &new).await
        }
        Err(error) => Err(error),
    };
    match result {
        // The version was deleted or replaced, or the re-wrap job has already handled it.
        Err(NoSuchKey | NoSuchVersion | DeleteMarker { .. } | PreconditionFailed) => Ok(()),
        result => result.map_err(|error| map_store_error(&error)),
    }
}
