//! A body that is encrypted on its way into the store, and its envelope if keys are rotated meanwhile.

use bytes::Bytes;
use crypto::{DataKey, EncryptedPart, Envelope, EnvelopeKind, EtagContext, KeyEncryptionKey, Salt};
use iam::map_kms_error;
use md5::{Digest, Md5};
use s3_types::S3Error;
use store::{Body, ObjectMetadata};
use types::{BucketId, Etag, Timestamp, VersionId};

use super::plaintext::PlaintextBuffer;
use super::{ObjectRef, SseMode, random, split_salts};
use crate::error::map_store_error;
use crate::handler::{S3Handler, now};

/// A body on its way into the store: encrypted, if there is a key.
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
    encryptor: crypto::StreamEncryptor,
    /// What came and is not encrypted yet.
    pending: Bytes,
    /// Of what came, if somebody will ask for it, and the store does not know it.
    md5: Option<Md5>,
    checksum_salt: Salt,
    /// What the store summed, once it has.
    etag_md5: [u8; 16],
    /// What came since the store asked last, if the entity tag is made of that.
    plaintext: Option<PlaintextBuffer>,
    renewal: Option<Box<EnvelopeRenewal>>,
    /// The envelope that the store got, if it is not the lock's.
    renewed_envelope: Option<Box<Envelope>>,
}

/// What an envelope is to be made of anew.
type EnvelopeRenewal = (EnvelopeKind, KeyEncryptionKey, [u8; 32]);

impl<'a, B: Body> EncryptingBody<'a, B> {
    /// Of a body of `size` bytes that is an object or one of its parts; `summed` says whether its MD5 is checked in the end.
    pub(crate) fn new(
        handler: &'a S3Handler,
        (object, sse_mode): (ObjectRef<'a>, Option<&'a mut SseMode>),
        body: B,
        (number, size): (u16, u64),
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
        let run = EncryptedPart { number, size, salt };
        let state = EncryptionState {
            encryptor: crypto::StreamEncryptor::new(&sse_mode.key, &run),
            sse_mode,
            run,
            pending: Bytes::new(),
            md5: (verify_md5 && !sse_mode.encrypts_etag()).then(Md5::new),
            checksum_salt,
            etag_md5: [0; 16],
            plaintext: sse_mode.encrypts_etag().then(PlaintextBuffer::default),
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

    /// How many bytes the store gets.
    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    /// The entity tag of what was written, as clients know it.
    pub(crate) fn client_etag(&self, stored: Etag) -> Etag {
        self.state
            .as_ref()
            .map_or(stored, |state| Etag::Md5(state.etag_md5))
    }

    /// Between the commit and its acknowledgement: a re-wrap that began by now may have passed this key before the version
    /// was there, so the writer does its work. One that begins later meets it.
    pub(crate) async fn rewrap_if_outdated(&mut self, version: VersionId) -> Result<(), S3Error> {
        let (handler, object) = (self.handler, self.object);
        let Some(state) = self
            .state
            .as_ref()
            .filter(|it| it.sse_mode.has_outdated_key(handler))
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
        loop {
            while !state.pending.is_empty() {
                match state.encryptor.update(&mut state.pending) {
                    Ok(None) => {}
                    Ok(package) => return Ok(package),
                    // More than was announced: one byte too many is what the store refuses, too.
                    Err(_) => return Ok(Some(Bytes::from_static(&[0]))),
                }
            }
            let Some(piece) = self.body.next().await? else {
                state.renewal =
                    prepare_renewal(self.handler, self.object.0, state.sse_mode.new_kind()).await?;
                return Ok(None);
            };
            if let Some(md5) = &mut state.md5 {
                md5.update(&piece);
            }
            if let Some(plaintext) = &mut state.plaintext {
                plaintext.push(&piece);
            }
            state.pending = piece;
        }
    }

    fn salt(&self) -> Option<Salt> {
        self.state.as_ref().map(|state| state.run.salt)
    }

    fn take_md5_input(&mut self) -> Option<Vec<Bytes>> {
        self.state
            .as_mut()?
            .plaintext
            .as_mut()
            .map(PlaintextBuffer::take)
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
            bucket: self.object.0,
            key: self.object.1.as_str(),
            part: state.run.number,
        };
        self.handler.etag_cipher.encrypt(scope, Etag::Md5(md5))
    }

    fn finished_at(&self) -> Option<Timestamp> {
        self.finished_at
    }

    fn finish(&mut self, md5: [u8; 16]) -> Result<ObjectMetadata, S3Error> {
        self.finished_at = Some(now());
        let Some(state) = &mut self.state else {
            return self.body.finish(md5);
        };
        state.etag_md5 = md5;
        let plaintext_md5 = match (&state.plaintext, state.md5.take()) {
            (Some(_), _) => md5,
            (None, Some(hasher)) => hasher.finalize().into(),
            (None, None) => [0; 16],
        };
        let mut metadata = self.body.finish(plaintext_md5)?;
        if let Some(renewal) = state.renewal.take() {
            let (kind, wrapping_key, salt) = *renewal;
            let context = metadata.encryption_context(
                self.handler.store.deployment(),
                self.object.0,
                self.object.1,
            );
            let envelope =
                Envelope::wrap_key(kind, &wrapping_key, &context, &state.sse_mode.key, salt);
            metadata.envelope = Some(envelope.to_bytes());
            state.renewed_envelope = Some(Box::new(envelope));
        }
        for sum in &mut metadata.checksums {
            sum.sum = state.sse_mode.key.encrypt(&state.checksum_salt, &sum.sum);
            // Each has a salt of its own.
            state.checksum_salt[0] = state.checksum_salt[0].wrapping_add(1);
        }
        Ok(metadata)
    }
}

/// A newer bucket key and a salt, if a rotation or a re-wrap began during a write: that one may not see this object.
/// Without it the write fails: the re-wrap may be over, and have said that nothing needs the old key.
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

/// Replaces the envelope that a version was committed with, if that is of an earlier era.
async fn rewrap(
    handler: &S3Handler,
    (bucket, key): ObjectRef<'_>,
    version: VersionId,
    old: &Envelope,
    data_key: &DataKey,
) -> Result<(), S3Error> {
    use store::Error::{DeleteMarker, NoSuchKey, NoSuchVersion, PreconditionFailed};
    let Some(renewal) = prepare_renewal(handler, bucket, Some(old.kind())).await? else {
        return Ok(());
    };
    let (kind, wrapping_key, salt) = *renewal;
    let store = &handler.store;
    let found = store.find(bucket, key, Some(version)).await;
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
        // It is gone or replaced, or the job did meet it.
        Err(NoSuchKey | NoSuchVersion | DeleteMarker { .. } | PreconditionFailed) => Ok(()),
        result => result.map_err(|error| map_store_error(&error)),
    }
}
