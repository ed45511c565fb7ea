//! Objects that are encrypted. What is kept of their keys are envelopes, which a key of their client opens (SSE-C), or one of
//! the server (SSE-S3 and SSE-KMS).

mod body;
mod plain;

use access::{encryption_of, of_kms};
use auth::Action;
use futures_util::StreamExt;
use http::header::HeaderName;
use ledger::Bucket;
use s3wire::{BucketEncryption, CustomerKey, Encryption, ErrorCode, S3Error, key_arn};
use seal::{DataKey, Envelope, Kind, OuterKey, Place, Salt, SealError};
use store::{Checksum, Extent, Found, Properties};
use types::{BucketId, ByteRange, Etag, ObjectKey};
use zeroize::Zeroizing;

use crate::answer::Answer;
use crate::decrypt::decrypted;
use crate::door::{Call, Door};
use crate::object::ObjectBytes;

pub(crate) use body::Sealing;

pub(crate) const METHOD: HeaderName = HeaderName::from_static("x-amz-server-side-encryption");
pub(crate) const KEY_ID: HeaderName =
    HeaderName::from_static("x-amz-server-side-encryption-aws-kms-key-id");
const CONTEXT: HeaderName = HeaderName::from_static("x-amz-server-side-encryption-context");
const ALGORITHM: HeaderName =
    HeaderName::from_static("x-amz-server-side-encryption-customer-algorithm");
const KEY_MD5: HeaderName =
    HeaderName::from_static("x-amz-server-side-encryption-customer-key-md5");

/// Where an object is.
pub(crate) type At<'a> = (BucketId, &'a ObjectKey);

/// How an object is encrypted.
pub(crate) struct Lock {
    key: DataKey,
    whose: Whose,
    /// Of a new object: its envelope.
    new: Option<Envelope>,
    /// Drawn along with a new key, for the first run that it encrypts: each draw is a call of the kernel.
    salts: Option<Salts>,
}

/// That of a run, and that of its checksums.
type Salts = [Salt; 2];

/// Whose key opens it, as its client is told.
enum Whose {
    /// The client's, with its MD5.
    Customer(String),
    /// The server's.
    Server,
    /// One with a name.
    Named(String),
}

impl Lock {
    fn new(key: DataKey, kind: &Kind, customer: Option<&CustomerKey>) -> Self {
        let whose = match kind {
            Kind::Customer => Whose::Customer(customer.map(CustomerKey::md5).unwrap_or_default()),
            Kind::Server(_) => Whose::Server,
            Kind::Named { key, .. } => Whose::Named(key.master.clone()),
        };
        Self {
            key,
            whose,
            new: None,
            salts: None,
        }
    }

    /// Whose key the envelope of a new object was made with.
    fn new_kind(&self) -> Option<&Kind> {
        self.new.as_ref().map(Envelope::kind)
    }

    /// Whether it is new, and a rotation or a re-wrap began since it was made.
    pub(crate) fn is_overtaken(&self, door: &Door) -> bool {
        let had = self.new_kind().and_then(Kind::key);
        had.is_some_and(|had| had.era < door.ledger.view().keys.era)
    }

    /// Whether S3 says that entity tags are the MD5 of what is encrypted: then drives know them veiled.
    pub(crate) fn veils(&self) -> bool {
        matches!(self.whose, Whose::Server)
    }
}

/// Says how an object is encrypted.
pub(crate) fn with_lock(answer: Answer, lock: Option<&Lock>) -> Answer {
    // The context is told to whoever has just sent it.
    let context = lock.and_then(|lock| lock.new_kind()?.context());
    let answer = match context.filter(|context| !context.is_empty()) {
        Some(context) => answer.with(CONTEXT, context),
        None => answer,
    };
    match lock.map(|lock| &lock.whose) {
        None => answer,
        Some(Whose::Customer(md5)) => answer.with(ALGORITHM, "AES256").with(KEY_MD5, md5),
        Some(Whose::Server) => answer.with(METHOD, "AES256"),
        Some(Whose::Named(name)) => answer.with(METHOD, "aws:kms").with(KEY_ID, &key_arn(name)),
    }
}

fn random<const LEN: usize>() -> Result<[u8; LEN], S3Error> {
    let mut bytes = [0; LEN];
    draw(&mut bytes).map(|()| bytes)
}

fn draw(bytes: &mut [u8]) -> Result<(), S3Error> {
    getrandom::fill(bytes).map_err(|_| ErrorCode::InternalError.into())
}

fn halves(bytes: &[u8; 32]) -> Salts {
    [0, 16].map(|from| std::array::from_fn(|at| bytes[from + at]))
}

/// Makes the key of a new object, if its client, its bucket or the operator want it encrypted, and puts its envelope into what
/// the object keeps.
pub(crate) async fn new_lock(
    door: &Door,
    (bucket, key): (&Bucket, &ObjectKey),
    call: &Call,
    properties: &mut Properties,
) -> Result<Option<Lock>, S3Error> {
    let customer = call.keys.object.as_ref();
    let (kind, outer) = match (customer, wished(door, bucket, call)) {
        (Some(customer), _) => (Kind::Customer, OuterKey::new(*customer.reveal())),
        (None, Some(wished)) => bucket_key(door, call, bucket.id(), wished).await?,
        (None, None) => return Ok(None),
    };
    let context = properties.context(door.store.deployment(), bucket.id(), key);
    let mut drawn = Zeroizing::new([[0; 32]; 3]);
    draw(drawn.as_flattened_mut())?;
    let [data_key, salt, salts] = &*drawn;
    let data_key = DataKey::new(data_key);
    let envelope = Envelope::seal(kind, &outer, &context, &data_key, *salt);
    properties.envelope = Some(envelope.to_bytes());
    let mut lock = Lock::new(data_key, envelope.kind(), customer);
    (lock.new, lock.salts) = (Some(envelope), Some(halves(salts)));
    Ok(Some(lock))
}

/// Which key of the server's a new object is to have.
fn wished(door: &Door, bucket: &Bucket, call: &Call) -> Option<Encryption> {
    let of_bucket = || encryption_of(bucket).map(BucketEncryption::wish);
    let of_all = || door.encryption.clone();
    call.encryption.clone().or_else(of_bucket).or_else(of_all)
}

/// Whether a copy of an object with this lock changes its encryption: so it does whenever a request or a bucket names one.
pub(crate) fn is_changed(door: &Door, bucket: &Bucket, call: &Call, had: Option<&Lock>) -> bool {
    let is_named =
        call.keys.object.is_some() || call.encryption.is_some() || bucket.encryption.is_some();
    let stays = matches!(
        (had.map(|lock| &lock.whose), &door.encryption),
        (None, None) | (Some(Whose::Server), Some(Encryption::Server))
    );
    is_named || !stays
}

/// The key for new objects of a bucket that are to be encrypted so.
pub(crate) async fn bucket_key(
    door: &Door,
    call: &Call,
    bucket: BucketId,
    wished: Encryption,
) -> Result<(Kind, OuterKey), S3Error> {
    let (master, context) = match wished {
        Encryption::Server => (None, None),
        Encryption::Named { key, context } => (key, Some(context)),
    };
    if context.is_some() {
        let source = door.keyring.source();
        let key = (
            source.kind(),
            master.as_deref().unwrap_or(source.default_key()),
        );
        may_use(door, call, &[Action::GenerateDataKey], key).await?;
    }
    let era = door.ledger.view().keys.era;
    let found = door.keyring.bucket_key(bucket, master.as_deref(), era);
    let (wrapped, key) = found.await.map_err(of_kms)?;
    Ok((Kind::of_server(wrapped, context), key))
}

/// Whether whoever asks may use a master key of a source, however they spell it.
async fn may_use(
    door: &Door,
    call: &Call,
    actions: &[Action],
    (source, master): (&str, &str),
) -> Result<(), S3Error> {
    let name = Box::pin(door.keyring.proper_name(source, master)).await;
    let name = name.map_err(of_kms)?;
    for action in actions {
        call.may_use_key(*action, &name)?;
    }
    Ok(())
}

/// The key that opens an envelope. The client must have brought it if it is the client's, and nothing if it is not.
async fn outer(
    door: &Door,
    bucket: BucketId,
    kind: &Kind,
    customer: Option<&CustomerKey>,
) -> Result<OuterKey, S3Error> {
    match (kind.key(), customer) {
        (None, Some(customer)) => Ok(OuterKey::new(*customer.reveal())),
        (None, None) => Err(S3Error::request(
            "The object was stored using a form of Server Side Encryption. The correct parameters must be provided \
             to retrieve the object.",
        )),
        (Some(_), Some(_)) => Err(not_applicable()),
        (Some(key), None) => door.keyring.open(bucket, key).await.map_err(of_kms),
    }
}

fn not_applicable() -> S3Error {
    S3Error::request("The encryption parameters are not applicable to this object.")
}

/// What a request wants to open.
#[derive(Clone, Copy)]
pub(crate) enum Opening {
    /// The object that it reads.
    Object,
    /// The one that it copies.
    Source,
    /// The upload that it is part of.
    Upload,
}

/// How an object or an upload is encrypted that is there.
pub(crate) async fn lock_of(
    door: &Door,
    at: At<'_>,
    (call, opening): (&Call, Opening),
    properties: &Properties,
) -> Result<Option<Lock>, S3Error> {
    const TO_READ: &[Action] = &[Action::Decrypt];
    // As at AWS, where the key that an upload began with is decrypted for each of its parts.
    const TO_GO_ON: &[Action] = &[Action::GenerateDataKey, Action::Decrypt];
    let (customer, actions) = match opening {
        Opening::Object => (call.keys.object.as_ref(), TO_READ),
        Opening::Source => (call.keys.source.as_ref(), TO_READ),
        Opening::Upload => (call.keys.object.as_ref(), TO_GO_ON),
    };
    let Some(envelope) = &properties.envelope else {
        return match customer {
            None => Ok(None),
            Some(_) => Err(not_applicable()),
        };
    };
    let envelope = Envelope::from_bytes(envelope).map_err(|SealError| ErrorCode::InternalError)?;
    let kind = envelope.kind();
    if let Kind::Named { key, .. } = kind {
        may_use(door, call, actions, (&key.source, &key.master)).await?;
    }
    let outer = outer(door, at.0, kind, customer).await?;
    let context = properties.context(door.store.deployment(), at.0, at.1);
    let opened = envelope.open(&outer, &context);
    let key = opened.map_err(|SealError| match kind {
        Kind::Customer => ErrorCode::AccessDenied,
        Kind::Server(_) | Kind::Named { .. } => ErrorCode::InternalError,
    });
    Ok(Some(Lock::new(key?, kind, customer)))
}

/// Whether what is encrypted needs a key of its client.
pub(crate) fn needs_customer(properties: &Properties) -> bool {
    kind_of(properties) == Some(Kind::Customer)
}

/// Whose key opens what is encrypted.
pub(crate) fn kind_of(properties: &Properties) -> Option<Kind> {
    let envelope = Envelope::from_bytes(properties.envelope.as_deref()?).ok()?;
    Some(envelope.kind().clone())
}

/// An object's entity tag as clients know it.
pub(crate) fn shown(door: &Door, (bucket, key): (BucketId, &str), etag: Etag) -> Etag {
    let place = Place {
        bucket,
        key,
        part: 0,
    };
    door.veil.show(place, etag)
}

/// An object's entity tag as drives know it, if they must not know it.
pub(crate) fn veiled(door: &Door, (bucket, key): At<'_>, etag: Etag) -> Etag {
    let key = key.as_str();
    let place = Place {
        bucket,
        key,
        part: 0,
    };
    door.veil.hide(place, etag)
}

/// Decrypts checksums, if there is a key for them.
pub(crate) fn open_sums<'s>(
    lock: Option<&Lock>,
    sums: impl IntoIterator<Item = &'s mut Checksum>,
) -> Result<(), S3Error> {
    let Some(lock) = lock else {
        return Ok(());
    };
    for sum in sums {
        let opened = lock.key.open(&sum.sum);
        sum.sum = opened.map_err(|SealError| ErrorCode::InternalError)?;
    }
    Ok(())
}

/// Encrypts checksums, which would tell of the bytes, if there is a key for them.
pub(crate) fn seal_sums<'s>(
    lock: Option<&Lock>,
    sums: impl IntoIterator<Item = &'s mut Checksum>,
) -> Result<(), S3Error> {
    let Some(lock) = lock else {
        return Ok(());
    };
    for sum in sums {
        sum.sum = lock.key.seal(&random()?, &sum.sum);
    }
    Ok(())
}

/// Turns what is kept of the bytes of parts into what clients know: their MD5s and checksums.
pub(crate) fn open_extents<'e>(
    door: &Door,
    (bucket, key): At<'_>,
    lock: Option<&Lock>,
    extents: impl IntoIterator<Item = &'e mut Extent>,
) -> Result<(), S3Error> {
    for extent in extents {
        if lock.is_some_and(Lock::veils) {
            let place = Place {
                bucket,
                key: key.as_str(),
                part: extent.number,
            };
            extent.md5 = door.veil.show_md5(place, extent.md5);
        }
        open_sums(lock, &mut extent.checksum)?;
    }
    Ok(())
}

/// Turns them back.
pub(crate) fn seal_extents<'e>(
    door: &Door,
    (bucket, key): At<'_>,
    lock: Option<&Lock>,
    extents: impl IntoIterator<Item = &'e mut Extent>,
) -> Result<(), S3Error> {
    for extent in extents {
        if lock.is_some_and(Lock::veils) {
            let place = Place {
                bucket,
                key: key.as_str(),
                part: extent.number,
            };
            extent.md5 = door.veil.hide_md5(place, extent.md5);
        }
        seal_sums(lock, &mut extent.checksum)?;
    }
    Ok(())
}

/// The bytes of a range as clients see them.
pub(crate) fn opened(found: Found, range: ByteRange, lock: Option<&Lock>) -> ObjectBytes {
    match lock {
        Some(lock) => decrypted(found, range, &lock.key),
        None => found.stream(range).boxed(),
    }
}
