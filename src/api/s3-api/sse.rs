//! Server-side encryption.
//!
//! Each object has a random data key, which is stored in an envelope. The envelope is encrypted
//! with the client's key (SSE-C) or a bucket key (SSE-S3 and SSE-KMS).

mod body;
pub(crate) mod replication;

use std::sync::Arc;

use auth::Action;
pub(crate) use body::EncryptingBody;
use cluster_state::Bucket;
use crypto::{CryptoError, DataKey, Envelope, EnvelopeKind, EtagContext, KeyEncryptionKey, Salt};
use futures_util::StreamExt;
use http::header::HeaderName;
use iam::{bucket_encryption, map_kms_error};
use s3_types::{BucketEncryption, CustomerKey, Encryption, ErrorCode, S3Error, key_arn};
use store::{Checksum, Extent, ObjectMetadata, StoredVersion, Verification};
use types::{BucketId, ByteRange, Etag, ObjectKey};
use zeroize::Zeroizing;

use crate::handler::S3Handler;
use crate::metadata::{KEY_ID_HEADER, SSE_HEADER, envelope_kind};
use crate::request::S3Request;
use crate::response::{ObjectBytes, S3Response};

const CONTEXT_HEADER: HeaderName = HeaderName::from_static("x-amz-server-side-encryption-context");
const BUCKET_KEY_HEADER: HeaderName =
    HeaderName::from_static("x-amz-server-side-encryption-bucket-key-enabled");
const SSE_C_ALGORITHM_HEADER: HeaderName =
    HeaderName::from_static("x-amz-server-side-encryption-customer-algorithm");
const SSE_C_KEY_MD5_HEADER: HeaderName =
    HeaderName::from_static("x-amz-server-side-encryption-customer-key-md5");

/// The bucket ID and key of an object.
#[derive(Clone, Copy)]
pub(crate) struct ObjectRef<'a> {
    pub(crate) bucket: BucketId,
    pub(crate) key: &'a ObjectKey,
}

impl<'a> ObjectRef<'a> {
    pub(crate) fn new(bucket: BucketId, key: &'a ObjectKey) -> Self {
        Self { bucket, key }
    }
}

/// The encryption mode and decrypted data key of an object.
pub(crate) struct SseMode {
    key: DataKey,
    reported: ReportedSse,
    /// The envelope, if this request created it.
    new_envelope: Option<Envelope>,
    /// Salts for the first encrypted run, generated with a new key to save a system call.
    salts: Option<Salts>,
}

/// The salts for a run's data and for its checksums.
type Salts = [Salt; 2];

/// The encryption mode as reported in response headers.
#[derive(Clone)]
enum ReportedSse {
    /// SSE-C, with the key's MD5 in Base64.
    SseC(String),
    /// SSE-S3.
    SseS3,
    /// SSE-KMS, with the master key's name.
    SseKms(String),
}

impl SseMode {
    /// Returns the key that the object's data is encrypted with.
    pub(crate) fn data_key(&self) -> &DataKey {
        &self.key
    }

    fn new(key: DataKey, kind: &EnvelopeKind, customer: Option<&CustomerKey>) -> Self {
        let reported = match kind {
            EnvelopeKind::SseC => {
                ReportedSse::SseC(customer.map(CustomerKey::md5).unwrap_or_default())
            }
            EnvelopeKind::SseS3(_) => ReportedSse::SseS3,
            EnvelopeKind::SseKms { key, .. } => ReportedSse::SseKms(key.master.clone()),
        };
        Self {
            key,
            reported,
            new_envelope: None,
            salts: None,
        }
    }

    /// Returns the encryption of one part, which has no envelope of its own.
    pub(crate) fn for_part(&self) -> Self {
        Self {
            key: self.key.clone(),
            reported: self.reported.clone(),
            new_envelope: None,
            salts: None,
        }
    }

    /// Returns the kind of the envelope, if this request created it.
    fn new_kind(&self) -> Option<&EnvelopeKind> {
        self.new_envelope.as_ref().map(Envelope::kind)
    }

    /// Returns whether a key rotation or re-wrap has started since this request created the
    /// envelope.
    pub(crate) fn has_outdated_key(&self, handler: &S3Handler) -> bool {
        let current = self.new_kind().and_then(EnvelopeKind::key);
        current.is_some_and(|current| {
            current.generation < handler.cluster_state.view().keys.key_generation
        })
    }

    /// Returns whether the ETag is stored encrypted. With SSE-S3 it must be the plaintext's MD5,
    /// which must not be readable on the drives.
    pub(crate) fn encrypts_etag(&self) -> bool {
        matches!(self.reported, ReportedSse::SseS3)
    }
}

/// Adds the SSE response headers.
pub(crate) fn add_headers(response: S3Response, sse_mode: Option<&SseMode>) -> S3Response {
    // The encryption context is echoed only to the request that supplied it.
    let context = sse_mode.and_then(|sse_mode| sse_mode.new_kind()?.context());
    let response = match context.filter(|context| !context.is_empty()) {
        Some(context) => response.with_header(CONTEXT_HEADER, context),
        None => response,
    };
    match sse_mode.map(|sse_mode| &sse_mode.reported) {
        None => response,
        Some(ReportedSse::SseC(md5)) => response
            .with_header(SSE_C_ALGORITHM_HEADER, "AES256")
            .with_header(SSE_C_KEY_MD5_HEADER, md5),
        Some(ReportedSse::SseS3) => response.with_header(SSE_HEADER, "AES256"),
        Some(ReportedSse::SseKms(name)) => response
            .with_header(SSE_HEADER, "aws:kms")
            .with_header(BUCKET_KEY_HEADER, "true")
            .with_header(KEY_ID_HEADER, &key_arn(name)),
    }
}

fn random<const LEN: usize>() -> Result<[u8; LEN], S3Error> {
    let mut bytes = [0; LEN];
    fill_random(&mut bytes).map(|()| bytes)
}

fn fill_random(bytes: &mut [u8]) -> Result<(), S3Error> {
    getrandom::fill(bytes).map_err(|_| ErrorCode::InternalError.into())
}

fn split_salts(bytes: &[u8; 32]) -> Salts {
    [0, 16].map(|from| std::array::from_fn(|i| bytes[from + i]))
}

/// The key that wraps the data key of a new object.
pub(crate) struct WrappingKey {
    kind: EnvelopeKind,
    key: KeyEncryptionKey,
}

impl WrappingKey {
    /// Returns `None` if neither the request, the bucket nor the server requires encryption.
    pub(crate) async fn select(
        handler: &S3Handler,
        bucket: &Bucket,
        req: &S3Request,
    ) -> Result<Option<Self>, S3Error> {
        let customer = req.keys.object.as_ref();
        let (kind, key) = match (customer, effective_encryption(handler, bucket, req)) {
            (Some(customer), _) => (
                EnvelopeKind::SseC,
                KeyEncryptionKey::new(*customer.reveal()),
            ),
            (None, Some(encryption)) => bucket_key(handler, req, bucket.id(), encryption).await?,
            (None, None) => return Ok(None),
        };
        Ok(Some(Self { kind, key }))
    }

    /// Returns the kind of the envelopes that this key creates.
    pub(crate) fn kind(&self) -> &EnvelopeKind {
        &self.kind
    }

    /// Puts the envelope of an object in `metadata`. Generates its data key, unless one is `kept`.
    pub(crate) fn wrap(
        &self,
        handler: &S3Handler,
        object: ObjectRef<'_>,
        req: &S3Request,
        kept: Option<&DataKey>,
        metadata: &mut ObjectMetadata,
    ) -> Result<SseMode, S3Error> {
        let ObjectRef { bucket, key } = object;
        let context = metadata.encryption_context(handler.store.deployment(), bucket, key);
        let mut entropy = Zeroizing::new([[0; 32]; 3]);
        fill_random(entropy.as_flattened_mut())?;
        let [data_key, salt, salts] = &*entropy;
        let data_key = kept.cloned().unwrap_or_else(|| DataKey::new(data_key));
        let envelope = Envelope::wrap_key(self.kind.clone(), &self.key, &context, &data_key, *salt);
        metadata.envelope = Some(envelope.to_bytes());
        let mut sse_mode = SseMode::new(data_key, envelope.kind(), req.keys.object.as_ref());
        sse_mode.new_envelope = Some(envelope);
        sse_mode.salts = Some(split_salts(salts));
        Ok(sse_mode)
    }
}

/// Generates the data key of a new object and puts its envelope in `metadata`. Returns `None` if
/// neither the request, the bucket nor the server requires encryption.
pub(crate) async fn for_new_object(
    handler: &S3Handler,
    bucket: &Bucket,
    key: &ObjectKey,
    req: &S3Request,
    metadata: &mut ObjectMetadata,
) -> Result<Option<SseMode>, S3Error> {
    let object = ObjectRef::new(bucket.id(), key);
    let wrapping_key = WrappingKey::select(handler, bucket, req).await?;
    let wrap = |key: WrappingKey| key.wrap(handler, object, req, None, metadata);
    wrapping_key.map(wrap).transpose()
}

/// Returns whether a copy with an envelope of the kind `target` may keep the stored bytes of its
/// source, and so the key that decrypts them.
///
/// Such a key never passes between a client's key and a master key. Two versions share one only
/// under the same key, so that withdrawing a key still makes all of its data unreadable. A copy that
/// `replaces_source` may change the key, like a re-wrap.
pub(crate) fn may_keep_stored_bytes(
    source: &StoredVersion,
    target: Option<&EnvelopeKind>,
    req: &S3Request,
    replaces_source: bool,
) -> bool {
    let (Some(kind), Some(target)) = (envelope_kind(&source.metadata), target) else {
        return source.metadata.envelope.is_none() && target.is_none();
    };
    // With SSE-S3, the ETag is made of MD5s.
    if matches!(target, EnvelopeKind::SseS3(_)) && !has_encrypted_md5s(source) {
        return false;
    }
    let is_same_key = match (kind.key(), target.key()) {
        (Some(old), Some(new)) => old.master_path() == new.master_path(),
        (None, None) => {
            let [old, new] = [&req.keys.source, &req.keys.object].map(Option::as_ref);
            old.map(CustomerKey::reveal) == new.map(CustomerKey::reveal)
        }
        _ => return false,
    };
    is_same_key || replaces_source
}

/// Returns the SSE-S3 or SSE-KMS setting of the request, else the bucket, else the server.
fn effective_encryption(
    handler: &S3Handler,
    bucket: &Bucket,
    req: &S3Request,
) -> Option<Encryption> {
    let bucket_default = || bucket_encryption(bucket).map(BucketEncryption::into_encryption);
    let server_default = || handler.encryption.clone();
    req.encryption
        .clone()
        .or_else(bucket_default)
        .or_else(server_default)
}

/// Returns whether a copy changes the source's encryption. Any setting in the request or bucket
/// counts as a change.
pub(crate) fn is_changed_by_copy(
    handler: &S3Handler,
    bucket: &Bucket,
    req: &S3Request,
    current: Option<&SseMode>,
) -> bool {
    let is_explicit =
        req.keys.object.is_some() || req.encryption.is_some() || bucket.encryption.is_some();
    let unchanged = matches!(
        (
            current.map(|sse_mode| &sse_mode.reported),
            &handler.encryption
        ),
        (None, None) | (Some(ReportedSse::SseS3), Some(Encryption::SseS3))
    );
    is_explicit || !unchanged
}

/// Returns the bucket key for new objects, after authorizing use of an SSE-KMS master key.
pub(crate) async fn bucket_key(
    handler: &S3Handler,
    req: &S3Request,
    bucket: BucketId,
    encryption: Encryption,
) -> Result<(EnvelopeKind, KeyEncryptionKey), S3Error> {
    let (master, context) = match encryption {
        Encryption::SseS3 => (None, None),
        Encryption::SseKms { key, context } => (key, Some(context)),
    };
    if context.is_some() {
        let source = handler.keyring.source();
        authorize_master_key(
            handler,
            req,
            &[Action::GenerateDataKey],
            source.kind(),
            master.as_deref().unwrap_or(source.default_key()),
        )
        .await?;
    }
    let generation = handler.cluster_state.view().keys.key_generation;
    let found = handler
        .keyring
        .bucket_key(bucket, master.as_deref(), generation);
    let (wrapped, key) = found.await.map_err(map_kms_error)?;
    Ok((EnvelopeKind::server_managed(wrapped, context), key))
}

/// Authorizes use of a master key by its canonical name, so that another spelling cannot bypass a
/// Deny.
async fn authorize_master_key(
    handler: &S3Handler,
    req: &S3Request,
    actions: &[Action],
    source: &str,
    master: &str,
) -> Result<(), S3Error> {
    let name = Box::pin(handler.keyring.canonical_name(source, master)).await;
    let name = name.map_err(map_kms_error)?;
    for action in actions {
        req.authorize_master_key(*action, &name)?;
    }
    Ok(())
}

/// Returns the key that decrypts an envelope. The request must have an SSE-C key if and only if the
/// object uses SSE-C.
async fn envelope_key(
    handler: &S3Handler,
    bucket: BucketId,
    kind: &EnvelopeKind,
    customer: Option<&CustomerKey>,
) -> Result<KeyEncryptionKey, S3Error> {
    match (kind.key(), customer) {
        (None, Some(customer)) => Ok(KeyEncryptionKey::new(*customer.reveal())),
        (None, None) => Err(S3Error::invalid_request(
            "The object was stored using a form of Server Side Encryption. The correct parameters must be provided \
             to retrieve the object.",
        )),
        (Some(_), Some(_)) => Err(not_applicable()),
        (Some(key), None) => handler
            .keyring
            .unwrap_key(bucket, key)
            .await
            .map_err(map_kms_error),
    }
}

fn not_applicable() -> S3Error {
    S3Error::invalid_request("The encryption parameters are not applicable to this object.")
}

/// What a request decrypts, which determines the SSE-C headers and KMS actions that apply.
#[derive(Clone, Copy)]
pub(crate) enum SseTarget {
    /// The object being read.
    Object,
    /// The source of a copy.
    CopySource,
    /// The multipart upload being continued.
    Upload,
}

/// Decrypts the data key of an existing object or upload. Returns `None` if it is unencrypted.
pub(crate) async fn for_existing(
    handler: &S3Handler,
    object: ObjectRef<'_>,
    req: &S3Request,
    target: SseTarget,
    metadata: &ObjectMetadata,
) -> Result<Option<SseMode>, S3Error> {
    const READ_ACTIONS: &[Action] = &[Action::Decrypt];
    // As in AWS, which decrypts the upload's data key for each part.
    const UPLOAD_ACTIONS: &[Action] = &[Action::GenerateDataKey, Action::Decrypt];
    let (customer, actions) = match target {
        SseTarget::Object => (req.keys.object.as_ref(), READ_ACTIONS),
        SseTarget::CopySource => (req.keys.source.as_ref(), READ_ACTIONS),
        SseTarget::Upload => (req.keys.object.as_ref(), UPLOAD_ACTIONS),
    };
    let Some(envelope) = &metadata.envelope else {
        return match customer {
            None => Ok(None),
            Some(_) => Err(not_applicable()),
        };
    };
    let envelope =
        Envelope::from_bytes(envelope).map_err(|CryptoError| ErrorCode::InternalError)?;
    let kind = envelope.kind();
    if let EnvelopeKind::SseKms { key, .. } = kind {
        authorize_master_key(handler, req, actions, &key.source, &key.master).await?;
    }
    let wrapping_key = envelope_key(handler, object.bucket, kind, customer).await?;
    let context =
        metadata.encryption_context(handler.store.deployment(), object.bucket, object.key);
    let result = envelope.unwrap_key(&wrapping_key, &context);
    let key = result.map_err(|CryptoError| match kind {
        EnvelopeKind::SseC => ErrorCode::AccessDenied,
        EnvelopeKind::SseS3(_) | EnvelopeKind::SseKms { .. } => ErrorCode::InternalError,
    });
    Ok(Some(SseMode::new(key?, kind, customer)))
}

/// Returns whether an object or upload uses SSE-C.
pub(crate) fn is_sse_c(metadata: &ObjectMetadata) -> bool {
    envelope_kind(metadata) == Some(EnvelopeKind::SseC)
}

/// Returns the ETag that clients see, decrypting it if it is stored encrypted.
pub(crate) fn decrypt_etag(handler: &S3Handler, bucket: BucketId, key: &str, etag: Etag) -> Etag {
    let scope = EtagContext {
        bucket,
        key,
        part: 0,
    };
    handler.etag_cipher.decrypt(scope, etag)
}

/// Returns the encrypted form in which an SSE-S3 object's ETag is stored.
pub(crate) fn encrypt_etag(handler: &S3Handler, object: ObjectRef<'_>, etag: Etag) -> Etag {
    let ObjectRef { bucket, key } = object;
    let key = key.as_str();
    let scope = EtagContext {
        bucket,
        key,
        part: 0,
    };
    handler.etag_cipher.encrypt(scope, etag)
}

/// Returns an ETag in the form in which the drives store it.
pub(crate) fn stored_etag(
    handler: &S3Handler,
    object: ObjectRef<'_>,
    sse_mode: Option<&SseMode>,
    etag: Etag,
) -> Etag {
    if sse_mode.is_some_and(SseMode::encrypts_etag) {
        encrypt_etag(handler, object, etag)
    } else {
        etag
    }
}

/// Returns whether a version was written with SSE-S3. The form of its ETag shows that, whereas a batch
/// job or a copy onto itself can change the mode of its envelope.
fn has_encrypted_md5s(found: &StoredVersion) -> bool {
    matches!(
        found.header.etag,
        Etag::EncryptedMd5(_) | Etag::EncryptedMultipart(..)
    )
}

/// Returns the MD5 of the plaintext of one of a version's extents, unless it was written with SSE-C
/// or SSE-KMS.
pub(crate) fn stored_md5(
    handler: &S3Handler,
    object: ObjectRef<'_>,
    found: &StoredVersion,
    extent: &Extent,
) -> Option<[u8; 16]> {
    if !has_encrypted_md5s(found) {
        return extent.salt.is_none().then_some(extent.md5);
    }
    let scope = EtagContext {
        bucket: object.bucket,
        key: object.key.as_str(),
        part: extent.number,
    };
    Some(handler.etag_cipher.decrypt_md5(scope, extent.md5))
}

/// Decrypts checksums in place. Does nothing without a data key.
pub(crate) fn decrypt_checksums<'s>(
    sse_mode: Option<&SseMode>,
    sums: impl IntoIterator<Item = &'s mut Checksum>,
) -> Result<(), S3Error> {
    let Some(sse_mode) = sse_mode else {
        return Ok(());
    };
    for sum in sums {
        let result = sse_mode.key.decrypt(&sum.sum);
        sum.sum = result.map_err(|CryptoError| ErrorCode::InternalError)?;
    }
    Ok(())
}

/// Encrypts checksums in place, since they reveal information about the plaintext. Does nothing
/// without a data key.
pub(crate) fn encrypt_checksums<'s>(
    sse_mode: Option<&SseMode>,
    sums: impl IntoIterator<Item = &'s mut Checksum>,
) -> Result<(), S3Error> {
    let Some(sse_mode) = sse_mode else {
        return Ok(());
    };
    for sum in sums {
        sum.sum = sse_mode.key.encrypt(&random()?, &sum.sum);
    }
    Ok(())
}

/// Decrypts the stored MD5s and checksums of parts in place.
pub(crate) fn decrypt_part_digests<'e>(
    handler: &S3Handler,
    object: ObjectRef<'_>,
    sse_mode: Option<&SseMode>,
    extents: impl IntoIterator<Item = &'e mut Extent>,
) -> Result<(), S3Error> {
    let ObjectRef { bucket, key } = object;
    for extent in extents {
        if sse_mode.is_some_and(SseMode::encrypts_etag) {
            let scope = EtagContext {
                bucket,
                key: key.as_str(),
                part: extent.number,
            };
            extent.md5 = handler.etag_cipher.decrypt_md5(scope, extent.md5);
        }
        decrypt_checksums(sse_mode, &mut extent.checksum)?;
    }
    Ok(())
}

/// Encrypts the MD5s and checksums of parts in place, for storage.
pub(crate) fn encrypt_part_digests<'e>(
    handler: &S3Handler,
    object: ObjectRef<'_>,
    sse_mode: Option<&SseMode>,
    extents: impl IntoIterator<Item = &'e mut Extent>,
) -> Result<(), S3Error> {
    let ObjectRef { bucket, key } = object;
    for extent in extents {
        if sse_mode.is_some_and(SseMode::encrypts_etag) {
            let scope = EtagContext {
                bucket,
                key: key.as_str(),
                part: extent.number,
            };
            extent.md5 = handler.etag_cipher.encrypt_md5(scope, extent.md5);
        }
        encrypt_checksums(sse_mode, &mut extent.checksum)?;
    }
    Ok(())
}

/// Streams a range of an object, decrypting it if necessary.
pub(crate) fn plaintext_stream(
    found: Arc<StoredVersion>,
    range: ByteRange,
    key: Option<&DataKey>,
) -> ObjectBytes {
    match key {
        Some(key) => store::decrypt_version(found, range, key),
        None => found
            .stream_with(range, Verification::FrameChecksums)
            .boxed(),
    }
}
