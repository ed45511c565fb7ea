//! Objects that are encrypted. What is kept of their keys are envelopes, which a key of their client opens (SSE-C), or one of
//! the server (SSE-S3 and SSE-KMS).

mod body;
mod plaintext;

use auth::Action;
use cluster_state::Bucket;
use crypto::{CryptoError, DataKey, Envelope, EnvelopeKind, EtagContext, KeyEncryptionKey, Salt};
use futures_util::StreamExt;
use http::header::HeaderName;
use iam::{bucket_encryption, map_kms_error};
use s3_types::{BucketEncryption, CustomerKey, Encryption, ErrorCode, S3Error, key_arn};
use store::{Checksum, Extent, ObjectMetadata, StoredVersion};
use types::{BucketId, ByteRange, Etag, ObjectKey};
use zeroize::Zeroizing;

use crate::decrypt::decrypt_range;
use crate::handler::{S3Handler, S3Request};
use crate::object::ObjectBytes;
use crate::response::S3Response;

pub(crate) use body::EncryptingBody;

pub(crate) const SSE_HEADER: HeaderName = HeaderName::from_static("x-amz-server-side-encryption");
pub(crate) const KEY_ID_HEADER: HeaderName =
    HeaderName::from_static("x-amz-server-side-encryption-aws-kms-key-id");
const CONTEXT_HEADER: HeaderName = HeaderName::from_static("x-amz-server-side-encryption-context");
const SSE_C_ALGORITHM_HEADER: HeaderName =
    HeaderName::from_static("x-amz-server-side-encryption-customer-algorithm");
const SSE_C_KEY_MD5_HEADER: HeaderName =
    HeaderName::from_static("x-amz-server-side-encryption-customer-key-md5");

/// Where an object is.
pub(crate) type ObjectRef<'a> = (BucketId, &'a ObjectKey);

/// How an object is encrypted.
pub(crate) struct SseMode {
    key: DataKey,
    reported: ReportedSse,
    /// Of a new object: its envelope.
    new_envelope: Option<Envelope>,
    /// Drawn along with a new key, for the first run that it encrypts: each draw is a call of the kernel.
    salts: Option<Salts>,
}

/// That of a run, and that of its checksums.
type Salts = [Salt; 2];

/// Whose key opens it, as its client is told.
enum ReportedSse {
    /// The client's, with its MD5.
    SseC(String),
    /// The server's.
    SseS3,
    /// One with a name.
    SseKms(String),
}

impl SseMode {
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

    /// Whose key the envelope of a new object was made with.
    fn new_kind(&self) -> Option<&EnvelopeKind> {
        self.new_envelope.as_ref().map(Envelope::kind)
    }

    /// Whether it is new, and a rotation or a re-wrap began since it was made.
    pub(crate) fn has_outdated_key(&self, handler: &S3Handler) -> bool {
        let current = self.new_kind().and_then(EnvelopeKind::key);
        current.is_some_and(|current| {
            current.generation < handler.cluster_state.view().keys.key_generation
        })
    }

    /// Whether S3 says that entity tags are the MD5 of what is encrypted: then drives know them veiled.
    pub(crate) fn encrypts_etag(&self) -> bool {
        matches!(self.reported, ReportedSse::SseS3)
    }
}

/// Says how an object is encrypted.
pub(crate) fn add_headers(response: S3Response, sse_mode: Option<&SseMode>) -> S3Response {
    // The context is told to whoever has just sent it.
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

/// Makes the key of a new object, if its client, its bucket or the operator want it encrypted, and puts its envelope into what
/// the object keeps.
pub(crate) async fn for_new_object(
    handler: &S3Handler,
    (bucket, key): (&Bucket, &ObjectKey),
    req: &S3Request,
    metadata: &mut ObjectMetadata,
) -> Result<Option<SseMode>, S3Error> {
    let customer = req.keys.object.as_ref();
    let (kind, wrapping_key) = match (customer, effective_encryption(handler, bucket, req)) {
        (Some(customer), _) => (
            EnvelopeKind::SseC,
            KeyEncryptionKey::new(*customer.reveal()),
        ),
        (None, Some(encryption)) => bucket_key(handler, req, bucket.id(), encryption).await?,
        (None, None) => return Ok(None),
    };
    let context = metadata.encryption_context(handler.store.deployment(), bucket.id(), key);
    let mut entropy = Zeroizing::new([[0; 32]; 3]);
    fill_random(entropy.as_flattened_mut())?;
    let [data_key, salt, salts] = &*entropy;
    let data_key = DataKey::new(data_key);
    let envelope = Envelope::wrap_key(kind, &wrapping_key, &context, &data_key, *salt);
    metadata.envelope = Some(envelope.to_bytes());
    let mut sse_mode = SseMode::new(data_key, envelope.kind(), customer);
    (sse_mode.new_envelope, sse_mode.salts) = (Some(envelope), Some(split_salts(salts)));
    Ok(Some(sse_mode))
}

/// Which key of the server's a new object is to have.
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

/// Whether a copy of an object with this lock changes its encryption: so it does whenever a request or a bucket names one.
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

/// The key for new objects of a bucket that are to be encrypted so.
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
        let key = (
            source.kind(),
            master.as_deref().unwrap_or(source.default_key()),
        );
        authorize_master_key(handler, req, &[Action::GenerateDataKey], key).await?;
    }
    let generation = handler.cluster_state.view().keys.key_generation;
    let found = handler
        .keyring
        .bucket_key(bucket, master.as_deref(), generation);
    let (wrapped, key) = found.await.map_err(map_kms_error)?;
    Ok((EnvelopeKind::server_managed(wrapped, context), key))
}

/// Whether whoever asks may use a master key of a source, however they spell it.
async fn authorize_master_key(
    handler: &S3Handler,
    req: &S3Request,
    actions: &[Action],
    (source, master): (&str, &str),
) -> Result<(), S3Error> {
    let name = Box::pin(handler.keyring.canonical_name(source, master)).await;
    let name = name.map_err(map_kms_error)?;
    for action in actions {
        req.authorize_master_key(*action, &name)?;
    }
    Ok(())
}

/// The key that opens an envelope. The client must have brought it if it is the client's, and nothing if it is not.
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

/// What a request wants to open.
#[derive(Clone, Copy)]
pub(crate) enum SseTarget {
    /// The object that it reads.
    Object,
    /// The one that it copies.
    CopySource,
    /// The upload that it is part of.
    Upload,
}

/// How an object or an upload is encrypted that is there.
pub(crate) async fn for_existing(
    handler: &S3Handler,
    object: ObjectRef<'_>,
    (req, target): (&S3Request, SseTarget),
    metadata: &ObjectMetadata,
) -> Result<Option<SseMode>, S3Error> {
    const READ_ACTIONS: &[Action] = &[Action::Decrypt];
    // As at AWS, where the key that an upload began with is decrypted for each of its parts.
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
        authorize_master_key(handler, req, actions, (&key.source, &key.master)).await?;
    }
    let wrapping_key = envelope_key(handler, object.0, kind, customer).await?;
    let context = metadata.encryption_context(handler.store.deployment(), object.0, object.1);
    let result = envelope.unwrap_key(&wrapping_key, &context);
    let key = result.map_err(|CryptoError| match kind {
        EnvelopeKind::SseC => ErrorCode::AccessDenied,
        EnvelopeKind::SseS3(_) | EnvelopeKind::SseKms { .. } => ErrorCode::InternalError,
    });
    Ok(Some(SseMode::new(key?, kind, customer)))
}

/// Whether what is encrypted needs a key of its client.
pub(crate) fn is_sse_c(metadata: &ObjectMetadata) -> bool {
    envelope_kind(metadata) == Some(EnvelopeKind::SseC)
}

/// Whose key opens what is encrypted.
pub(crate) fn envelope_kind(metadata: &ObjectMetadata) -> Option<EnvelopeKind> {
    let envelope = Envelope::from_bytes(metadata.envelope.as_deref()?).ok()?;
    Some(envelope.kind().clone())
}

/// An object's entity tag as clients know it.
pub(crate) fn decrypt_etag(
    handler: &S3Handler,
    (bucket, key): (BucketId, &str),
    etag: Etag,
) -> Etag {
    let scope = EtagContext {
        bucket,
        key,
        part: 0,
    };
    handler.etag_cipher.decrypt(scope, etag)
}

/// An object's entity tag as drives know it, if they must not know it.
pub(crate) fn encrypt_etag(handler: &S3Handler, (bucket, key): ObjectRef<'_>, etag: Etag) -> Etag {
    let key = key.as_str();
    let scope = EtagContext {
        bucket,
        key,
        part: 0,
    };
    handler.etag_cipher.encrypt(scope, etag)
}

/// Decrypts checksums, if there is a key for them.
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

/// Encrypts checksums, which would tell of the bytes, if there is a key for them.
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

/// Turns what is kept of the bytes of parts into what clients know: their MD5s and checksums.
pub(crate) fn decrypt_part_digests<'e>(
    handler: &S3Handler,
    (bucket, key): ObjectRef<'_>,
    sse_mode: Option<&SseMode>,
    extents: impl IntoIterator<Item = &'e mut Extent>,
) -> Result<(), S3Error> {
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

/// Turns them back.
pub(crate) fn encrypt_part_digests<'e>(
    handler: &S3Handler,
    (bucket, key): ObjectRef<'_>,
    sse_mode: Option<&SseMode>,
    extents: impl IntoIterator<Item = &'e mut Extent>,
) -> Result<(), S3Error> {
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

/// The bytes of a range as clients see them.
pub(crate) fn plaintext_stream(
    found: StoredVersion,
    range: ByteRange,
    sse_mode: Option<&SseMode>,
) -> ObjectBytes {
    match sse_mode {
        Some(sse_mode) => decrypt_range(found, range, &sse_mode.key),
        None => found.stream(range).boxed(),
    }
}
