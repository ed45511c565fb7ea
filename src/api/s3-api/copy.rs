//! `CopyObject` and `UploadPartCopy`. A copy uses the shards of its source if it can, and otherwise
//! streams the data (`docs/internals/objects.md`).

mod multipart;
mod part;
mod source;

use cluster_state::{Bucket, FormatLevel};
use crypto::DataKey;
pub(crate) use part::part;
use s3_types::{ChecksumAlgorithm, CopyObject, Directive, S3Error};
use store::{Checksum, CopyPath, ObjectMetadata, Versioning};
use types::{ByteRange, DataLocation, Etag};

use self::source::{DataPath, Source, authorize_source, unless_refused};
use crate::early_response::EarlyResponse;
use crate::handler::S3Handler;
use crate::metadata::{from_stored_checksum, from_stored_kind};
use crate::object::conditions::preconditions;
use crate::object::foreign;
use crate::object::lock::check_new_lock;
use crate::object::lookup::ReadAttempts;
use crate::object::new_version::{NewVersion, WrittenVersion};
use crate::object::put::{check_write_len, new_metadata};
use crate::request::S3Request;
use crate::request::authorization::{authorize_copied_tags, authorize_source_tags};
use crate::reserved_version;
use crate::response::S3Response;
use crate::sse::{self, ObjectRef, SseMode, WrappingKey};
use crate::versioning::store_versioning;

/// Builds the copy's metadata without checksums, applying the metadata and tagging directives. The
/// lock, the ACL and unknown metadata sections describe the source version and are not copied.
fn copy_metadata(op: &CopyObject, source: &ObjectMetadata) -> ObjectMetadata {
    let requested = new_metadata(op.new.clone());
    let (headers, user) = match op.metadata {
        Directive::Copy => {
            // As in AWS, a website redirect comes from the request and never from the source.
            let is_redirect =
                |(name, _): &(String, String)| name == s3_types::WEBSITE_REDIRECT_HEADER;
            let mut headers = source.headers.clone();
            headers.retain(|header| !is_redirect(header));
            headers.extend(requested.headers.into_iter().filter(is_redirect));
            (headers, source.user.clone())
        }
        Directive::Replace => (requested.headers, requested.user),
    };
    let tags = match op.tagging {
        Directive::Copy => source.tags.clone(),
        Directive::Replace => requested.tags,
    };
    ObjectMetadata {
        headers,
        user,
        tags,
        lock: requested.lock,
        ..ObjectMetadata::default()
    }
}

/// The parts and checksums of a copy. They do not depend on how it obtains its data.
struct CopyForm {
    /// Whether it has the parts of its source. Otherwise it is a single-part object.
    has_parts: bool,
    /// The checksums that it takes from its source.
    checksums: Vec<Checksum>,
    /// The checksum to compute instead.
    compute: Option<ChecksumAlgorithm>,
}

impl CopyForm {
    /// A multipart object keeps its parts, unless the request names a checksum that it lacks.
    fn select(op: &CopyObject, source: &Source<'_>, level: FormatLevel) -> Self {
        let header = &source.found.header;
        // A foreign version can have other parts than its ETag describes.
        let is_multipart = header.location == DataLocation::Parts
            && matches!(
                header.etag,
                Etag::Multipart(..) | Etag::EncryptedMultipart(..)
            );
        let may_have_parts = is_multipart && level >= FormatLevel::V10;
        let mut checksums = source.checksums.clone();
        let requested = op.checksum.map(|spec| spec.algorithm);
        if may_have_parts && requested.is_none() {
            return Self {
                has_parts: true,
                checksums,
                compute: None,
            };
        }
        // Without the parts, a composite checksum is recomputed as a full-object one.
        let composite = checksums.iter().find(|sum| sum.composite.is_some());
        let algorithm = requested.or_else(|| composite.map(|sum| from_stored_kind(sum.kind)));
        if let Some(algorithm) = algorithm {
            checksums
                .retain(|sum| sum.composite.is_none() && from_stored_kind(sum.kind) == algorithm);
        }
        let compute = checksums
            .is_empty()
            .then(|| algorithm.unwrap_or(ChecksumAlgorithm::DEFAULT));
        Self {
            has_parts: may_have_parts && compute.is_none(),
            checksums,
            compute,
        }
    }
}

/// Rejects an oversized source, and a copy onto itself that changes nothing. Copying an explicit
/// version onto its key is allowed, since that makes it current.
fn check_source(
    handler: &S3Handler,
    op: &CopyObject,
    req: &S3Request,
    bucket: &Bucket,
    source: &Source<'_>,
) -> Result<(), S3Error> {
    let header = &source.found.header;
    check_write_len(header.size)?;
    let same = (&op.source.bucket, &op.source.key) == (&op.bucket, &op.key);
    let changes_class = op.has_storage_class || op.new.storage_class != header.class;
    let changes_sse = sse::is_changed_by_copy(handler, bucket, req, source.sse_mode.as_ref());
    let keeps_metadata =
        op.metadata == Directive::Copy && op.new.headers.website_redirect.is_none();
    let unchanged = keeps_metadata && !changes_class && !changes_sse;
    if same && op.source.version.is_none() && unchanged {
        return Err(S3Error::invalid_request(
            "This copy request is illegal because it is trying to copy an object to itself \
             without changing the object's metadata, storage class, website redirect location \
             or encryption attributes.",
        ));
    }
    Ok(())
}

/// Handles `CopyObject`.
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
    let grant = authorize_source(handler, req, &op.source).await?;
    let target = ObjectRef::new(bucket.id(), &op.key);
    let mut attempts = ReadAttempts::default();
    let mut is_first_lookup = true;
    loop {
        let source = Source::find(handler, req, &op.source, &grant).await?;
        check_source(handler, op, req, &bucket, &source)?;
        let _guard = handler.store.start_bucket_write(bucket.id());
        handler.check_bucket_writable(&op.bucket, bucket.id())?;
        let form = CopyForm::select(op, &source, req.state.format_level);
        let metadata = ObjectMetadata {
            checksums: form.checksums,
            is_public: req.sets_public_acl,
            ..copy_metadata(op, &source.found.metadata)
        };
        if op.tagging == Directive::Copy && !metadata.tags.is_empty() {
            authorize_source_tags(req, &op.source, &metadata.tags)?;
            Box::pin(authorize_copied_tags(handler, req, op, &metadata.tags)).await?;
        }
        let copy = ObjectCopy {
            wrapping_key: WrappingKey::select(handler, &bucket, req).await?,
            version: NewVersion {
                handler,
                req,
                bucket: &bucket,
                key: &op.key,
                size: source.found.header.size,
                class: op.new.storage_class,
                tags: &metadata.tags,
                preconditions: preconditions(handler, target, &op.conditions)?,
                checks_early: true,
            },
            source: &source,
            early: &early,
            metadata: &metadata,
            compute: form.compute,
            replaces_source: source
                .found
                .is_replaced_by(bucket.id(), &op.key, versioning),
        };
        if std::mem::take(&mut is_first_lookup) && copy.may_use_all_shards(form.has_parts) {
            if let Some(copied) = copy.write(DataPath::Shards).await? {
                return Ok(copy.respond(&copied));
            }
            if copy.replaces_source {
                // The object may have been overwritten, which the copy should not undo.
                continue;
            }
        }
        let may_retry = attempts.begin(&source.found);
        let copied = if form.has_parts {
            Box::pin(copy.write_parts(may_retry)).await?
        } else {
            copy.write(DataPath::Stream { may_retry }).await?
        };
        if let Some(copied) = copied {
            return Ok(copy.respond(&copied));
        }
    }
}

/// An authorized `CopyObject` request whose source has been found.
struct ObjectCopy<'a> {
    version: NewVersion<'a>,
    source: &'a Source<'a>,
    early: &'a EarlyResponse,
    /// The metadata of the copy, without its envelope.
    metadata: &'a ObjectMetadata,
    /// The checksum to compute, if the source lacks it.
    compute: Option<ChecksumAlgorithm>,
    wrapping_key: Option<WrappingKey>,
    replaces_source: bool,
}

/// A committed copy.
struct Copied {
    written: WrittenVersion,
    sse_mode: Option<SseMode>,
    path: CopyPath,
}

impl ObjectCopy<'_> {
    /// Returns whether one write may take over, or copy, all shard files of the source. The files of
    /// parts are copied one by one.
    fn may_use_all_shards(&self, has_parts: bool) -> bool {
        let kind = self.wrapping_key.as_ref().map(WrappingKey::kind);
        let is_one_file = self.source.found.header.location == DataLocation::File;
        (is_one_file || has_parts && self.replaces_source)
            && self.source.may_share_shards(kind, self.replaces_source)
    }

    /// Returns the copy's metadata with its envelope, and its encryption. Generates a data key unless
    /// one is `kept`.
    fn wrap_key(
        &self,
        kept: Option<&DataKey>,
    ) -> Result<(ObjectMetadata, Option<SseMode>), S3Error> {
        let NewVersion { handler, req, .. } = self.version;
        let (object, mut metadata) = (self.version.object(), self.metadata.clone());
        let wrap = |key: &WrappingKey| key.wrap(handler, object, req, kept, &mut metadata);
        let sse_mode = self.wrapping_key.as_ref().map(wrap).transpose()?;
        let headers = self.source.response(String::new(), sse_mode.as_ref());
        self.early.set_headers(headers);
        Ok((metadata, sse_mode))
    }

    /// Commits the copy in one write. Returns `None` if it cannot obtain its data on this path.
    async fn write(&self, data_path: DataPath) -> Result<Option<Copied>, S3Error> {
        let (version, source) = (&self.version, self.source);
        let (shards, path) = match data_path {
            DataPath::Shards if self.replaces_source => (Some(&*source.found), CopyPath::InPlace),
            DataPath::Shards => (Some(&*source.found), CopyPath::OnDrives),
            DataPath::Stream { .. } => (None, CopyPath::Streamed),
        };
        let kept_key = shards.and(source.sse_mode.as_ref()).map(SseMode::data_key);
        let (metadata, mut sse_mode) = self.wrap_key(kept_key)?;
        let (charge, range) = (version.charge(&metadata), ByteRange::full(version.size));
        let extent = source.extent_at(range);
        let body = source.body(range, extent, data_path, metadata, self.compute);
        let Some(mut body) = body.await? else {
            return Ok(None);
        };
        body.early = Some(self.early.clone());
        let written = version.write(charge, sse_mode.as_mut(), body, false, shards);
        Ok(unless_refused(written.await)?.map(|written| Copied {
            written,
            sse_mode,
            path,
        }))
    }

    /// Counts a copy, and builds its response.
    fn respond(&self, copied: &Copied) -> S3Response {
        let Copied {
            written,
            sse_mode,
            path,
        } = copied;
        self.version.handler.store.counters().count_copy(*path);
        let checksum = written.checksums.iter().find_map(from_stored_checksum);
        let document =
            s3_types::copy_object_result(written.etag, written.modified, checksum.as_ref());
        let response = self.source.response(document, sse_mode.as_ref());
        self.version.add_headers(response, written)
    }
}
