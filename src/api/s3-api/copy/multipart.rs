//! Copies a multipart object part by part, through an upload of its own.

use std::pin::pin;
use std::sync::Arc;

use futures_util::{StreamExt, stream};
use s3_types::{ChecksumAlgorithm, ErrorCode, S3Error};
use store::{CompleteParams, CopyPath, NewUpload, ObjectMetadata, Part, PutOutput, Store};
use types::{BucketId, ObjectKey, SequenceNumber, Timestamp};

use super::part::{NewPart, PartCopier};
use super::{Copied, ObjectCopy};
use crate::error::map_store_error;
use crate::metadata::{from_stored_kind, to_stored_checksum};
use crate::multipart::complete::default_checksum;
use crate::multipart::start_upload;
use crate::sse::{self, WrappingKey};
use crate::versioning::store_versioning;

/// How many parts a copy writes at once, so that the syncs of one overlap the work on the others.
const CONCURRENT_PARTS: usize = 4;

/// The upload of a copy. It is aborted when this is dropped, unless it has been completed.
struct OpenUpload {
    store: Arc<Store>,
    bucket: BucketId,
    key: ObjectKey,
    id: SequenceNumber,
    now: Timestamp,
    is_completed: bool,
}

impl Drop for OpenUpload {
    fn drop(&mut self) {
        if self.is_completed {
            return;
        }
        let (store, key) = (Arc::clone(&self.store), self.key.clone());
        let (bucket, id, now) = (self.bucket, self.id, self.now);
        tokio::spawn(async move {
            // The upload then expires.
            if let Err(error) = store.multipart().abort(bucket, &key, id, now).await {
                tracing::debug!(%error, "failed to abort the upload of an unfinished copy");
            }
        });
    }
}

impl ObjectCopy<'_> {
    /// Writes an object with the parts of the source. Returns `None` if `may_retry` and the lookup
    /// of the source must be repeated.
    pub(super) async fn write_parts(&self, may_retry: bool) -> Result<Option<Copied>, S3Error> {
        let (version, source) = (&self.version, self.source);
        let (handler, target, now) = (version.handler, version.object(), version.req.now);
        source.found.pin_files();
        let (metadata, sse_mode) = self.wrap_key(None)?;
        let reservation = version.admit(version.charge(&metadata)).await?;
        let new = NewUpload {
            metadata: ObjectMetadata {
                checksums: Vec::new(),
                ..metadata
            },
            class: version.class,
            now,
            is_internal: true,
        };
        let kind = self.wrapping_key.as_ref().map(WrappingKey::kind);
        let write = async {
            let mut upload = OpenUpload {
                id: start_upload(handler, target, &new, sse_mode.as_ref()).await?,
                store: Arc::clone(&handler.store),
                bucket: target.bucket,
                key: target.key.clone(),
                now,
                is_completed: false,
            };
            let copier = PartCopier {
                handler,
                source,
                target,
                upload: upload.id,
                class: version.class,
                now,
                sse_mode: sse_mode.as_ref(),
                may_share_shards: source.may_share_shards(kind, false),
            };
            let Some((parts, path)) = copy_parts(&copier, may_retry).await? else {
                return Ok(None);
            };
            let modified = handler.cluster_state.now();
            let output = self.complete(&copier, parts, modified).await?;
            upload.is_completed = true;
            Ok(Some((output, modified, path)))
        };
        let written = write.await.map_err(map_upload_error);
        reservation.finish(matches!(written, Ok(Some(_))));
        let Some((output, modified, path)) = written? else {
            return Ok(None);
        };
        Ok(Some(Copied {
            written: version.decrypt(output, sse_mode.as_ref(), modified)?,
            sse_mode,
            path,
        }))
    }

    async fn complete(
        &self,
        copier: &PartCopier<'_>,
        parts: Vec<Part>,
        now: Timestamp,
    ) -> Result<PutOutput, S3Error> {
        let (handler, target, sse_mode) = (copier.handler, copier.target, copier.sse_mode);
        let mut decrypted = parts.clone();
        let extents = decrypted.iter_mut().map(|part| &mut part.extent);
        sse::decrypt_part_digests(handler, target, sse_mode, extents)?;
        let md5s = Vec::from_iter(decrypted.iter().map(|part| part.extent.md5));
        let combine = || default_checksum(&decrypted).map(|sum| to_stored_checksum(&sum));
        let mut checksum = self.metadata.checksums.first().cloned().or_else(combine);
        sse::encrypt_checksums(sse_mode, &mut checksum)?;
        let complete = CompleteParams {
            versioning: store_versioning(self.version.bucket, target.key),
            preconditions: self.version.preconditions.clone(),
            parts,
            etag: sse::stored_etag(handler, target, sse_mode, s3_types::multipart_etag(&md5s)),
            checksum,
            reserved_version: self.early.begin_commit(),
            now,
            context: Some(self.version.req.event_context()),
        };
        let uploads = handler.store.multipart();
        let completed = uploads.complete(target.bucket, target.key, copier.upload, &complete);
        completed.await.map_err(|error| map_store_error(&error))
    }
}

/// Copies every part under its own number. The path is `OnDrives` if none of the data was streamed.
async fn copy_parts(
    copier: &PartCopier<'_>,
    may_retry: bool,
) -> Result<Option<(Vec<Part>, CopyPath)>, S3Error> {
    let permit = copier.handler.concurrent_copies.try_acquire();
    let concurrency = if permit.is_ok() { CONCURRENT_PARTS } else { 1 };
    // The copy of an object without a checksum gains the default one, from those of its parts.
    let gained = copier
        .source
        .checksums
        .is_empty()
        .then_some(ChecksumAlgorithm::DEFAULT);
    let new_parts = copier.source.extents().map(|(extent, range)| NewPart {
        number: extent.number,
        range,
        extent: Some(extent),
        algorithm: gained.or_else(|| Some(from_stored_kind(extent.checksum.as_ref()?.kind))),
    });
    let new_parts = Vec::from_iter(new_parts);
    // All files were pinned together, so only the first part can show that they were already gone.
    let copy = |index: usize| copier.copy(new_parts[index], may_retry && index == 0);
    let mut copies = pin!(
        stream::iter(0..new_parts.len())
            .map(copy)
            .buffered(concurrency)
    );
    let (mut parts, mut path) = (Vec::with_capacity(new_parts.len()), CopyPath::OnDrives);
    while let Some(copied) = copies.next().await {
        let Some((part, part_path)) = copied? else {
            return Ok(None);
        };
        if part_path == CopyPath::Streamed && part.extent.size > 0 {
            path = CopyPath::Streamed;
        }
        parts.push(part);
    }
    Ok(Some((parts, path)))
}

/// Replaces the errors about an upload, which the client has not asked for.
fn map_upload_error(error: S3Error) -> S3Error {
    match error.code {
        ErrorCode::NoSuchUpload | ErrorCode::InvalidPart => S3Error::new(
            ErrorCode::ServiceUnavailable,
            "The copy made no progress for too long, or its bucket was deleted. Please try again.",
        ),
        _ => error,
    }
}
