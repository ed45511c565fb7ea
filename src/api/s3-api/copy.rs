//! `CopyObject` and `UploadPartCopy`. They stream the source into a new object or part, unless an
//! object can use the shards of its source.

use auth::Action;
use bytes::Bytes;
use cluster_state::{Bucket, FormatLevel};
use futures_util::{StreamExt, stream};
use http::StatusCode;
use http::header::HeaderName;
use s3_types::{
    ChecksumAlgorithm, Checksummer, CopyObject, CopySource, Directive, ErrorCode, ObjectChecksum,
    S3Error, UploadPartCopy,
};
use store::{
    Cause, CopyPath, ObjectMetadata, PutParams, PutPartParams, StoredVersion, Versioning,
    WriteError,
};
use types::{ByteRange, DataLocation, RecordHeader, VersionId};

use crate::early_response::EarlyResponse;
use crate::error::{map_store_error, map_write_error};
use crate::expiration::{expiration_of, with_expiration};
use crate::handler::{S3Handler, find_upload};
use crate::metadata::{from_stored_checksum, from_stored_kind, to_stored_checksum};
use crate::multipart::{checksum_spec, part_algorithm, part_checksum, to_part_number, upload_sse};
use crate::object::lock::check_new_lock;
use crate::object::quota::estimate_charge;
use crate::object::{
    ReadStarter, check_preconditions, check_write_len, foreign, new_metadata, preconditions,
    with_version,
};
use crate::quota::WriteCharge;
use crate::replication_status::{initial_status, with_status};
use crate::request::S3Request;
use crate::request::authorization::{
    Grant, VersionTarget, authorize_copied_tags, authorize_source_tags,
};
use crate::reserved_version;
use crate::response::{ObjectBytes, S3Response};
use crate::sse::{self, EncryptingBody, ObjectRef, SseMode, WrappingKey};
use crate::versioning::store_versioning;

const SOURCE_VERSION_ID: HeaderName = HeaderName::from_static("x-amz-copy-source-version-id");

/// What a copy takes from the version that it reads, apart from the data.
struct Source {
    /// Its metadata, with decrypted checksums.
    metadata: ObjectMetadata,
    sse_mode: Option<SseMode>,
    /// Its version ID, if its bucket has ever been versioned.
    version: Option<VersionId>,
    /// The range to copy.
    range: ByteRange,
    /// The MD5 of that range, if it is stored.
    md5: Option<[u8; 16]>,
}

impl Source {
    async fn authorize(
        handler: &S3Handler,
        req: &S3Request,
        source: &CopySource,
    ) -> Result<Grant, S3Error> {
        let action = match source.version {
            None => Action::GetObject,
            Some(_) => Action::GetObjectVersion,
        };
        let target = VersionTarget::new(&source.bucket, &source.key, source.version);
        req.authorize(handler, action, target).await
    }

    /// Looks up the source, decrypts its data key and checks its preconditions.
    async fn find(
        handler: &S3Handler,
        req: &S3Request,
        source: &CopySource,
        grant: &Grant,
        select_range: impl Fn(&RecordHeader, Option<&SseMode>) -> Result<ByteRange, S3Error>,
    ) -> Result<(Self, StoredVersion), S3Error> {
        let bucket = req.bucket(&source.bucket)?;
        let versioned = bucket.versioning != cluster_state::Versioning::Off;
        let found = handler
            .store
            .find(bucket.id(), &source.key, source.version)
            .await;
        let found = found.map_err(|error| map_source_error(&error, source))?;
        grant.recheck_version(&req.ctx, source.version, &found)?;
        let header = found.header;
        let mut metadata = found.metadata.clone();
        let object_ref = ObjectRef::new(bucket.id(), &source.key);
        let target = sse::SseTarget::CopySource;
        let sse_mode = sse::for_existing(handler, object_ref, req, target, &metadata).await?;
        sse::decrypt_checksums(sse_mode.as_ref(), &mut metadata.checksums)?;
        let etag = sse::decrypt_etag(handler, bucket.id(), source.key.as_str(), header.etag);
        let etag = etag.to_string();
        source
            .conditions
            .check_copy_source(&etag, header.modified)?;
        let range = select_range(&header, sse_mode.as_ref())?;
        let source = Self {
            metadata,
            sse_mode,
            version: versioned.then_some(header.version),
            range,
            md5: sse::stored_md5(handler, object_ref, &found, range),
        };
        Ok((source, found))
    }

    /// Reads the first bytes. Returns `None` if the lookup must be repeated.
    async fn start(
        &self,
        starter: &mut ReadStarter<'_>,
        found: StoredVersion,
    ) -> Result<Option<ObjectBytes>, S3Error> {
        starter
            .try_start(found, self.range, self.sse_mode.as_ref())
            .await
    }
}

fn map_source_error(error: &store::Error, source: &CopySource) -> S3Error {
    match error {
        store::Error::DeleteMarker { .. } if source.version.is_some() => S3Error::invalid_request(
            "The source of a copy request may not specifically refer to a delete marker by \
             version id.",
        ),
        error => map_store_error(error),
    }
}

/// Adapts the source's data stream to the body of a write.
struct CopyBody {
    bytes: ObjectBytes,
    md5: Option<[u8; 16]>,
    early: EarlyResponse,
    checksummer: Option<Checksummer>,
    /// The metadata of the copy.
    metadata: ObjectMetadata,
}

impl store::Body for CopyBody {
    type Error = S3Error;

    async fn next(&mut self) -> Result<Option<Bytes>, S3Error> {
        let piece = self.bytes.next().await.transpose();
        let piece = piece.map_err(|error| map_store_error(&error))?;
        if let (Some(piece), Some(checksummer)) = (&piece, &mut self.checksummer) {
            checksummer.update(piece);
        }
        Ok(piece)
    }

    fn known_md5(&self) -> Option<[u8; 16]> {
        self.md5
    }

    fn reserved_version(&self) -> Option<VersionId> {
        self.early.begin_commit()
    }

    fn finish(&mut self, _: [u8; 16]) -> Result<ObjectMetadata, S3Error> {
        let mut metadata = std::mem::take(&mut self.metadata);
        if let Some(checksummer) = self.checksummer.take() {
            metadata.checksums = vec![to_stored_checksum(&ObjectChecksum::full_object(
                checksummer.finish(),
            ))];
        }
        Ok(metadata)
    }
}

/// Builds the copy's metadata, applying the metadata and tagging directives. Also returns the
/// checksum to compute, unless the source's is kept. The lock, the ACL and unknown metadata sections
/// describe the source version and are not copied.
fn copy_metadata(
    op: &CopyObject,
    source: ObjectMetadata,
) -> (ObjectMetadata, Option<ChecksumAlgorithm>) {
    let requested = new_metadata(op.new.clone());
    let (headers, user) = match op.metadata {
        Directive::Copy => {
            // As in AWS, a website redirect comes from the request and never from the source.
            let is_redirect =
                |(name, _): &(String, String)| name == s3_types::WEBSITE_REDIRECT_HEADER;
            let mut headers = source.headers;
            headers.retain(|header| !is_redirect(header));
            headers.extend(requested.headers.into_iter().filter(is_redirect));
            (headers, source.user)
        }
        Directive::Replace => (requested.headers, requested.user),
    };
    let tags = match op.tagging {
        Directive::Copy => source.tags,
        Directive::Replace => requested.tags,
    };
    let mut checksums = source.checksums;
    // The copy has no parts, so a composite checksum is recomputed as a full-object one.
    let composite = checksums.iter().find(|sum| sum.composite.is_some());
    let algorithm = op.checksum.map(|spec| spec.algorithm);
    let algorithm = algorithm.or_else(|| composite.map(|sum| from_stored_kind(sum.kind)));
    if let Some(algorithm) = algorithm {
        checksums.retain(|sum| sum.composite.is_none() && from_stored_kind(sum.kind) == algorithm);
    }
    let recompute = checksums
        .is_empty()
        .then(|| algorithm.unwrap_or(ChecksumAlgorithm::DEFAULT));
    let metadata = ObjectMetadata {
        headers,
        user,
        tags,
        checksums,
        lock: requested.lock,
        ..ObjectMetadata::default()
    };
    (metadata, recompute)
}

/// Returns the range of the entire source.
///
/// Rejects an oversized source, and a copy onto itself that changes nothing. Copying an explicit
/// version onto its key is allowed, since that makes it current.
fn full_copy_range(
    op: &CopyObject,
    source: &RecordHeader,
    encrypted: bool,
) -> Result<ByteRange, S3Error> {
    check_write_len(source.size)?;
    let same = (&op.source.bucket, &op.source.key) == (&op.bucket, &op.key);
    let changes_class = op.has_storage_class || op.new.storage_class != source.class;
    let keeps_metadata =
        op.metadata == Directive::Copy && op.new.headers.website_redirect.is_none();
    let unchanged = keeps_metadata && !changes_class && !encrypted;
    if same && op.source.version.is_none() && unchanged {
        return Err(S3Error::invalid_request(
            "This copy request is illegal because it is trying to copy an object to itself \
             without changing the object's metadata, storage class, website redirect location \
             or encryption attributes.",
        ));
    }
    Ok(ByteRange::full(source.size))
}

pub(crate) async fn object(
    handler: &S3Handler,
    op: &CopyObject,
    req: &S3Request,
    early: EarlyResponse,
) -> Result<S3Response, S3Error> {
    if let Some(request) = req.foreign.as_deref() {
        return foreign::update_metadata(handler, op, req, request).await;
    }
    let bucket = req.bucket(&op.bucket)?;
    check_new_lock(&bucket, op.new.lock, req)?;
    let versioning = store_versioning(&bucket, &op.key);
    // A leaseholder of an older release would assign an ID of its own.
    if versioning == Versioning::Enabled && req.state.format_level >= FormatLevel::V10 {
        early.offer_version(reserved_version::generate(&req.state.deployment)?);
    }
    let select_range = |source: &RecordHeader, sse_mode: Option<&SseMode>| {
        full_copy_range(
            op,
            source,
            sse::is_changed_by_copy(handler, &bucket, req, sse_mode),
        )
    };
    let grant = Source::authorize(handler, req, &op.source).await?;
    let mut starter = ReadStarter::default();
    let mut may_use_shards = req.state.format_level >= FormatLevel::V10;
    loop {
        let (mut source, found) =
            Source::find(handler, req, &op.source, &grant, select_range).await?;
        let _guard = handler.store.start_bucket_write(bucket.id());
        handler.check_bucket_writable(&op.bucket, bucket.id())?;
        let (mut metadata, recompute) = copy_metadata(op, std::mem::take(&mut source.metadata));
        metadata.is_public = req.sets_public_acl;
        if op.tagging == Directive::Copy && !metadata.tags.is_empty() {
            authorize_source_tags(req, &op.source, &metadata.tags)?;
            Box::pin(authorize_copied_tags(handler, req, op, &metadata.tags)).await?;
        }
        let copy = ObjectCopy {
            handler,
            op,
            req,
            bucket: &bucket,
            early: &early,
            source,
            metadata,
            recompute,
            wrapping_key: WrappingKey::select(handler, &bucket, req).await?,
        };
        let replaces_source = found.is_replaced_by(bucket.id(), &op.key, versioning);
        if std::mem::take(&mut may_use_shards) && !copy.needs_plaintext(&found, replaces_source) {
            if let Some(response) = copy.write(CopyData::Shards(&found)).await? {
                return Ok(response);
            }
            if replaces_source {
                // The object may have been overwritten, which the copy should not undo.
                continue;
            }
        }
        if let Some(bytes) = copy.source.start(&mut starter, found).await? {
            let response = copy.write(CopyData::Stream(bytes)).await?;
            return response.ok_or_else(|| ErrorCode::InternalError.into());
        }
    }
}

/// Where the data of a new object comes from.
enum CopyData<'a> {
    /// The stored bytes of this version.
    Shards(&'a StoredVersion),
    /// The source's plaintext.
    Stream(ObjectBytes),
}

/// An authorized `CopyObject` request whose source has been found.
struct ObjectCopy<'a> {
    handler: &'a S3Handler,
    op: &'a CopyObject,
    req: &'a S3Request,
    bucket: &'a Bucket,
    early: &'a EarlyResponse,
    source: Source,
    /// The metadata of the copy, without its envelope.
    metadata: ObjectMetadata,
    /// The checksum to compute, if the source lacks it.
    recompute: Option<ChecksumAlgorithm>,
    wrapping_key: Option<WrappingKey>,
}

impl ObjectCopy<'_> {
    /// Returns whether the request itself rules out the source's shards. The store has further
    /// conditions.
    fn needs_plaintext(&self, found: &StoredVersion, replaces_source: bool) -> bool {
        let target = self.wrapping_key.as_ref();
        found.header.location != DataLocation::File
            || self.recompute.is_some()
            || !sse::may_keep_data_key(&found.metadata, target, self.req, replaces_source)
    }

    /// Writes the object. Returns `None` if the store cannot use the source's shards.
    async fn write(&self, data: CopyData<'_>) -> Result<Option<S3Response>, S3Error> {
        let Self {
            handler,
            op,
            req,
            bucket,
            ref source,
            ..
        } = *self;
        let (bytes, shards) = match data {
            CopyData::Shards(found) => (stream::empty().boxed(), Some(found)),
            CopyData::Stream(bytes) => (bytes, None),
        };
        let object_ref = ObjectRef::new(bucket.id(), &op.key);
        let mut metadata = self.metadata.clone();
        let kept_key = shards.and(source.sse_mode.as_ref()).map(SseMode::data_key);
        let wrap = |key: &WrappingKey| key.wrap(handler, object_ref, req, kept_key, &mut metadata);
        let mut sse_mode = self.wrapping_key.as_ref().map(wrap).transpose()?;
        self.early.set_headers(copy_response(
            String::new(),
            source.version,
            sse_mode.as_ref(),
        ));
        let plain_size = source.range.len();
        let charge = estimate_charge(&op.key, plain_size, &metadata);
        let body = CopyBody {
            bytes,
            md5: source.md5,
            early: self.early.clone(),
            checksummer: self.recompute.map(Checksummer::new),
            metadata,
        };
        let mut body = EncryptingBody::new(
            handler,
            object_ref,
            sse_mode.as_mut(),
            body,
            0,
            plain_size,
            false,
        )?;
        let put = PutParams {
            versioning: store_versioning(bucket, &op.key),
            preconditions: preconditions(handler, object_ref, &op.conditions)?,
            size: body.size(),
            class: op.new.storage_class,
            now: req.now,
            context: Some(req.event_context()),
        };
        let reservation = handler
            .reserve_quota(bucket, &op.key, req, WriteCharge::Version(charge))
            .await?;
        check_preconditions(handler, object_ref, &put.preconditions).await?;
        let reservation = reservation.start_write(req.body_complete());
        let store = &handler.store;
        let written = match shards {
            Some(found) => {
                store
                    .copy(found, bucket.id(), &op.key, &put, &mut body)
                    .await
            }
            None => store.put(bucket.id(), &op.key, &put, &mut body).await,
        };
        reservation.finish(written.is_ok());
        let mut written = match written {
            Err(WriteError::Store(store::Error::Unavailable(Cause::ShardsNotReusable))) => {
                return Ok(None);
            }
            written => written.map_err(map_write_error)?,
        };
        if shards.is_none() {
            store.counters().count_copy(CopyPath::Streamed);
        }
        body.rewrap_if_outdated(written.version).await?;
        let modified = store::Body::finished_at(&body).unwrap_or(req.now);
        let sse_mode = sse_mode.as_ref();
        sse::decrypt_checksums(sse_mode, &mut written.checksums)?;
        let checksum = written.checksums.iter().find_map(from_stored_checksum);
        let etag = sse::decrypt_etag(handler, bucket.id(), op.key.as_str(), written.etag);
        let document = s3_types::copy_object_result(etag, modified, checksum.as_ref());
        let response = copy_response(document, source.version, sse_mode);
        let tags = &self.metadata.tags;
        let expiration = expiration_of(handler, bucket, &op.key, plain_size, tags, modified);
        let status = initial_status(req, bucket, &op.key, tags);
        let response = with_status(with_expiration(response, expiration), status);
        let versioned = bucket.versioning != cluster_state::Versioning::Off;
        Ok(Some(with_version(response, versioned, written.version)))
    }
}

/// Returns the source range that becomes the part.
fn part_range(op: &UploadPartCopy, size: u64) -> Result<ByteRange, S3Error> {
    let range = match op.range {
        Some(range) => range.resolve(size)?,
        None => ByteRange::full(size),
    };
    check_write_len(range.len())?;
    Ok(range)
}

pub(crate) async fn part(
    handler: &S3Handler,
    op: &UploadPartCopy,
    req: &S3Request,
    early: EarlyResponse,
) -> Result<S3Response, S3Error> {
    let bucket_state = req.bucket(&op.bucket)?;
    let bucket = bucket_state.id();
    let _guard = handler.store.start_bucket_write(bucket);
    handler.check_bucket_writable(&op.bucket, bucket)?;
    let (id, upload) = find_upload(handler, bucket, &op.key, &op.upload_id).await?;
    let number = to_part_number(op.part_number)?;
    let select_range = |source: &RecordHeader, _: Option<&SseMode>| part_range(op, source.size);
    let grant = Source::authorize(handler, req, &op.source).await?;
    let mut starter = ReadStarter::default();
    let (source, bytes) = loop {
        let (source, found) = Source::find(handler, req, &op.source, &grant, select_range).await?;
        if let Some(bytes) = source.start(&mut starter, found).await? {
            break (source, bytes);
        }
    };
    let object_ref = ObjectRef::new(bucket, &op.key);
    let mut sse_mode = upload_sse(handler, object_ref, req, &upload).await?;
    early.set_headers(copy_response(
        String::new(),
        source.version,
        sse_mode.as_ref(),
    ));
    let body = CopyBody {
        bytes,
        md5: source.md5,
        early,
        checksummer: Some(Checksummer::new(part_algorithm(&upload))),
        metadata: ObjectMetadata::default(),
    };
    let plain_size = source.range.len();
    let mut body = EncryptingBody::new(
        handler,
        object_ref,
        sse_mode.as_mut(),
        body,
        number,
        plain_size,
        false,
    )?;
    let reservation = handler
        .reserve_part_quota(&bucket_state, &op.key, req, plain_size)
        .await?
        .start_write(req.body_complete());
    let put = PutPartParams {
        number,
        size: body.size(),
        class: upload.header.class,
        now: req.now,
    };
    let part = handler
        .store
        .multipart()
        .put_part(bucket, &op.key, id, &put, &mut body)
        .await;
    reservation.finish(part.is_ok());
    let mut part = part.map_err(map_write_error)?;
    let sse_mode = sse_mode.as_ref();
    sse::decrypt_part_digests(handler, object_ref, sse_mode, [&mut part.extent])?;
    let checksum = checksum_spec(&upload).and_then(|_| part_checksum(&part));
    let document = s3_types::copy_part_result(part.etag(), part.modified, checksum.as_ref());
    Ok(copy_response(document, source.version, sse_mode))
}

/// Builds the response, with the source's version ID if it has one.
fn copy_response(
    document: String,
    version: Option<VersionId>,
    sse_mode: Option<&SseMode>,
) -> S3Response {
    let response = sse::add_headers(S3Response::xml(StatusCode::OK, document), sse_mode);
    match version {
        Some(version) => response.with_header(SOURCE_VERSION_ID, &version.to_string()),
        None => response,
    }
}

#[cfg(test)]
mod tests {
    use http::{HeaderMap, HeaderValue, Method};
    use s3_types::{Domains, Op};

    use super::*;

    const TIB: u64 = 1 << 40;

    fn upload_part_copy(range: Option<&str>) -> UploadPartCopy {
        let mut headers = HeaderMap::new();
        headers.insert("host", HeaderValue::from_static("localhost"));
        headers.insert(
            "x-amz-copy-source",
            HeaderValue::from_static("bucket/source"),
        );
        if let Some(range) = range {
            let range = HeaderValue::from_str(range).unwrap();
            headers.insert("x-amz-copy-source-range", range);
        }
        let query = "partNumber=1&uploadId=u";
        let domains = Domains::default();
        let request =
            s3_types::parse(&Method::PUT, "/bucket/k", query, &headers, &domains).unwrap();
        let Op::UploadPartCopy(op) = request.op else {
            panic!("{:?}", request.op)
        };
        op
    }

    #[test]
    fn copied_part_is_limited_to_5_tib() {
        let part_len = |range, size| {
            let part = part_range(&upload_part_copy(range), size);
            part.map(|range| range.len()).map_err(|error| error.code)
        };
        assert_eq!(part_len(None, 5 * TIB), Ok(5 * TIB));
        assert_eq!(part_len(None, 5 * TIB + 1), Err(ErrorCode::EntityTooLarge));
        let at_limit = "bytes=1-5497558138880";
        assert_eq!(part_len(Some(at_limit), 9 * TIB), Ok(5 * TIB));
        let over_limit = "bytes=0-5497558138880";
        assert_eq!(
            part_len(Some(over_limit), 9 * TIB),
            Err(ErrorCode::EntityTooLarge)
        );
        assert_eq!(
            part_len(Some(over_limit), 5 * TIB),
            Err(ErrorCode::InvalidArgument)
        );
    }
}
