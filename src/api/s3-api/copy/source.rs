//! The source of a copy, and the body through which it reaches the store.

use std::sync::Arc;

use auth::Action;
use bytes::Bytes;
use cluster_state::FormatLevel;
use crypto::EnvelopeKind;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::StatusCode;
use http::header::HeaderName;
use s3_types::{ChecksumAlgorithm, Checksummer, CopySource, ObjectChecksum, S3Error};
use store::{Cause, Checksum, Extent, ObjectMetadata, StoredVersion, WriteError};
use types::{ByteRange, VersionId};

use crate::early_response::EarlyResponse;
use crate::error::{map_store_error, map_write_error};
use crate::handler::S3Handler;
use crate::metadata::to_stored_checksum;
use crate::object::lookup::read_first;
use crate::request::S3Request;
use crate::request::authorization::{Grant, VersionTarget};
use crate::response::{ObjectBytes, S3Response};
use crate::sse::{self, ObjectRef, SseMode};

const SOURCE_VERSION_ID: HeaderName = HeaderName::from_static("x-amz-copy-source-version-id");

/// Authorizes a request to read the source that it names.
pub(super) async fn authorize_source(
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

/// The version that a copy reads.
pub(super) struct Source<'a> {
    handler: &'a S3Handler,
    req: &'a S3Request,
    object: ObjectRef<'a>,
    pub(super) found: Arc<StoredVersion>,
    /// The decrypted checksums of the whole version.
    pub(super) checksums: Vec<Checksum>,
    pub(super) sse_mode: Option<SseMode>,
    /// Its version ID, if its bucket has ever been versioned.
    version: Option<VersionId>,
}

/// How a write obtains the data of a copy.
#[derive(Clone, Copy)]
pub(super) enum DataPath {
    /// The store uses the shard files of the source, if it can.
    Shards,
    /// The plaintext is read and encoded. With `may_retry`, the lookup is repeated if it is gone.
    Stream { may_retry: bool },
}

impl<'a> Source<'a> {
    /// Looks up the source, decrypts its data key and checks its preconditions.
    pub(super) async fn find(
        handler: &'a S3Handler,
        req: &'a S3Request,
        source: &'a CopySource,
        grant: &Grant,
    ) -> Result<Self, S3Error> {
        let bucket = req.bucket(&source.bucket)?;
        let versioned = bucket.versioning != cluster_state::Versioning::Off;
        let found = handler
            .store
            .find(bucket.id(), &source.key, source.version)
            .await;
        let found = found.map_err(|error| map_source_error(&error, source))?;
        grant.recheck_version(&req.ctx, source.version, &found)?;
        let header = found.header;
        let object = ObjectRef::new(bucket.id(), &source.key);
        let target = sse::SseTarget::CopySource;
        let sse_mode = sse::for_existing(handler, object, req, target, &found.metadata).await?;
        let mut checksums = found.metadata.checksums.clone();
        sse::decrypt_checksums(sse_mode.as_ref(), &mut checksums)?;
        let etag = sse::decrypt_etag(handler, bucket.id(), source.key.as_str(), header.etag);
        let etag = etag.to_string();
        source
            .conditions
            .check_copy_source(&etag, header.modified)?;
        Ok(Self {
            handler,
            req,
            object,
            found: Arc::new(found),
            checksums,
            sse_mode,
            version: versioned.then_some(header.version),
        })
    }

    /// Returns each extent with its range of the plaintext.
    pub(super) fn extents(&self) -> impl Iterator<Item = (&Extent, ByteRange)> {
        let mut end = 0;
        self.found.metadata.extents.iter().map(move |extent| {
            let start = end;
            end += extent.plain_size();
            (extent, ByteRange { start, end })
        })
    }

    /// Returns the extent that has exactly this range.
    pub(super) fn extent_at(&self, range: ByteRange) -> Option<&Extent> {
        let found = self.extents().find(|(_, covered)| *covered == range);
        found.map(|(extent, _)| extent)
    }

    /// Returns whether the request lets a copy with this kind of envelope use the source's shards.
    /// The store has further conditions.
    pub(super) fn may_share_shards(
        &self,
        target: Option<&EnvelopeKind>,
        replaces_source: bool,
    ) -> bool {
        self.req.state.format_level >= FormatLevel::V10
            && !self.found.is_inline()
            && sse::may_keep_stored_bytes(&self.found, target, self.req, replaces_source)
    }

    /// Returns the body that writes `range` with `metadata`, or `None` if the lookup must be repeated.
    ///
    /// `extent` is the one that has exactly this range. If `compute` is set, that checksum replaces
    /// those in `metadata`.
    pub(super) async fn body(
        &self,
        range: ByteRange,
        extent: Option<&Extent>,
        path: DataPath,
        metadata: ObjectMetadata,
        compute: Option<ChecksumAlgorithm>,
    ) -> Result<Option<CopyBody>, S3Error> {
        let key = self.sse_mode.as_ref().map(SseMode::data_key);
        let plaintext = || sse::plaintext_stream(Arc::clone(&self.found), range, key);
        let bytes = match path {
            DataPath::Stream { may_retry } => read_first(plaintext(), may_retry).await?,
            DataPath::Shards if compute.is_some() => read_first(plaintext(), true).await?,
            DataPath::Shards => Some(stream::empty().boxed()),
        };
        let md5_of = |extent| sse::stored_md5(self.handler, self.object, &self.found, extent);
        Ok(bytes.map(|bytes| CopyBody {
            bytes,
            path,
            md5: extent.and_then(md5_of),
            early: None,
            checksummer: compute.map(Checksummer::new),
            metadata,
        }))
    }

    /// Builds the response to a copy that has the encryption `sse_mode`.
    pub(super) fn response(&self, document: String, sse_mode: Option<&SseMode>) -> S3Response {
        let response = sse::add_headers(S3Response::xml(StatusCode::OK, document), sse_mode);
        match self.version {
            Some(version) => response.with_header(SOURCE_VERSION_ID, &version.to_string()),
            None => response,
        }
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
pub(super) struct CopyBody {
    bytes: ObjectBytes,
    path: DataPath,
    md5: Option<[u8; 16]>,
    /// The response that may announce the ID of the new version.
    pub(super) early: Option<EarlyResponse>,
    checksummer: Option<Checksummer>,
    /// The metadata of the copy.
    metadata: ObjectMetadata,
}

impl store::Body for CopyBody {
    type Error = S3Error;

    async fn next(&mut self) -> Result<Option<Bytes>, S3Error> {
        let map_error = |error| map_store_error(&error);
        while let Some(piece) = self.bytes.try_next().await.map_err(map_error)? {
            if let Some(checksummer) = &mut self.checksummer {
                checksummer.update(&piece);
            }
            match self.path {
                DataPath::Stream { .. } => return Ok(Some(piece)),
                // The data is read only for its checksum, and a cached read does not wait.
                DataPath::Shards => tokio::task::yield_now().await,
            }
        }
        Ok(None)
    }

    fn known_md5(&self) -> Option<[u8; 16]> {
        self.md5
    }

    fn reserved_version(&self) -> Option<VersionId> {
        self.early.as_ref()?.begin_commit()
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

/// Converts the result of a write. Returns `None` if the store cannot use the source's shards.
pub(super) fn unless_refused<T>(
    written: Result<T, WriteError<S3Error>>,
) -> Result<Option<T>, S3Error> {
    match written {
        Err(WriteError::Store(store::Error::Unavailable(Cause::ShardsNotReusable))) => Ok(None),
        written => written.map(Some).map_err(map_write_error),
    }
}
