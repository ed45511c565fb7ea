//! Copies a range of the source into a part: `UploadPartCopy`, and each part of a multipart object.

use s3_types::{ChecksumAlgorithm, S3Error, UploadPartCopy};
use store::{Body, Checksum, CopyPath, Extent, ExtentCopy, ObjectMetadata, Part, PutPartParams};
use types::{ByteRange, DataLocation, SequenceNumber, StorageClass, Timestamp};

use super::source::{DataPath, Source, authorize_source, unless_refused};
use crate::early_response::EarlyResponse;
use crate::handler::{S3Handler, find_upload};
use crate::metadata::{envelope_kind, to_stored_kind};
use crate::multipart::{checksum_spec, part_algorithm, part_checksum, to_part_number, upload_sse};
use crate::object::lookup::ReadAttempts;
use crate::object::put::check_write_len;
use crate::request::S3Request;
use crate::response::S3Response;
use crate::sse::{self, EncryptingBody, ObjectRef, SseMode};

/// Copies ranges of one source into one upload.
pub(super) struct PartCopier<'a> {
    pub(super) handler: &'a S3Handler,
    pub(super) source: &'a Source<'a>,
    pub(super) target: ObjectRef<'a>,
    pub(super) upload: SequenceNumber,
    pub(super) class: StorageClass,
    pub(super) now: Timestamp,
    /// The upload's encryption.
    pub(super) sse_mode: Option<&'a SseMode>,
    /// See [`Source::may_share_shards`].
    pub(super) may_share_shards: bool,
}

/// A part to write.
#[derive(Clone, Copy)]
pub(super) struct NewPart<'a> {
    pub(super) number: u16,
    /// Its range of the source's plaintext.
    pub(super) range: ByteRange,
    /// The source's extent with exactly that range.
    pub(super) extent: Option<&'a Extent>,
    /// The algorithm of its checksum, if it gets one.
    pub(super) algorithm: Option<ChecksumAlgorithm>,
}

impl PartCopier<'_> {
    /// Writes a part, on the drives if possible. Returns it with its digests as they are stored, or
    /// `None` if `may_retry` and the lookup of the source must be repeated.
    pub(super) async fn copy(
        &self,
        part: NewPart<'_>,
        may_retry: bool,
    ) -> Result<Option<(Part, CopyPath)>, S3Error> {
        let has_files = |extent: &Extent| extent.data_location == DataLocation::File;
        if self.may_share_shards
            && part.extent.is_some_and(has_files)
            && let Some(written) = self.write(part, DataPath::Shards).await?
        {
            return Ok(Some((written, CopyPath::OnDrives)));
        }
        let written = self.write(part, DataPath::Stream { may_retry }).await?;
        Ok(written.map(|written| (written, CopyPath::Streamed)))
    }

    async fn write(&self, part: NewPart<'_>, path: DataPath) -> Result<Option<Part>, S3Error> {
        let (source, number) = (self.source, part.number);
        let stored = self.stored_checksum(part)?;
        let compute = part.algorithm.filter(|_| stored.is_none());
        let metadata = ObjectMetadata {
            checksums: Vec::from_iter(stored),
            ..ObjectMetadata::default()
        };
        let body = source.body(part.range, part.extent, path, metadata, compute);
        let Some(body) = body.await? else {
            return Ok(None);
        };
        let (handler, size) = (self.handler, part.range.len());
        let mut sse_mode = self.sse_mode.map(SseMode::for_part);
        let mode = sse_mode.as_mut();
        let mut body = EncryptingBody::new(handler, self.target, mode, body, number, size, false)?;
        let put = PutPartParams {
            number,
            size: body.size(),
            class: self.class,
            now: self.now,
        };
        let (uploads, ObjectRef { bucket, key }) = (handler.store.multipart(), self.target);
        let written = if let (DataPath::Shards, Some(extent)) = (path, part.extent) {
            let keys = source.sse_mode.as_ref().zip(self.sse_mode).zip(body.salt());
            let copy = ExtentCopy {
                version: &source.found,
                extent,
                key: keys.map(|((old, new), salt)| {
                    old.data_key().copy_part_key(
                        &extent.to_segment(),
                        new.data_key(),
                        number,
                        &salt,
                    )
                }),
            };
            let copied = uploads.copy_part(copy, bucket, key, self.upload, &put, &mut body);
            copied.await
        } else {
            let streamed = uploads.put_part(bucket, key, self.upload, &put, &mut body);
            streamed.await
        };
        unless_refused(written)
    }

    /// Returns the decrypted checksum that a part needs, if the source stores it.
    fn stored_checksum(&self, part: NewPart<'_>) -> Result<Option<Checksum>, S3Error> {
        let (Some(extent), Some(algorithm)) = (part.extent, part.algorithm) else {
            return Ok(None);
        };
        let is_needed = |sum: &Checksum| sum.kind == to_stored_kind(algorithm);
        if extent.number == 0 {
            let mut sums = self.source.checksums.iter();
            return Ok(sums
                .find(|sum| is_needed(sum) && sum.composite.is_none())
                .cloned());
        }
        let mut stored = extent.checksum.clone().filter(is_needed);
        sse::decrypt_checksums(self.source.sse_mode.as_ref(), &mut stored)?;
        Ok(stored)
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

/// Handles `UploadPartCopy`.
pub(crate) async fn part(
    handler: &S3Handler,
    op: &UploadPartCopy,
    req: &S3Request,
    early: EarlyResponse,
) -> Result<S3Response, S3Error> {
    let bucket = req.bucket(&op.bucket)?;
    let target = ObjectRef::new(bucket.id(), &op.key);
    let _guard = handler.store.start_bucket_write(bucket.id());
    handler.check_bucket_writable(&op.bucket, bucket.id())?;
    let (id, upload) = find_upload(handler, bucket.id(), &op.key, &op.upload_id).await?;
    let number = to_part_number(op.part_number)?;
    let grant = authorize_source(handler, req, &op.source).await?;
    let kind = envelope_kind(&upload.metadata);
    let mut attempts = ReadAttempts::default();
    loop {
        let source = Source::find(handler, req, &op.source, &grant).await?;
        let range = part_range(op, source.found.header.size)?;
        let sse_mode = upload_sse(handler, target, req, &upload).await?;
        let sse_mode = sse_mode.as_ref();
        early.set_headers(source.response(String::new(), sse_mode));
        let copier = PartCopier {
            handler,
            source: &source,
            target,
            upload: id,
            class: upload.header.class,
            now: req.now,
            sse_mode,
            may_share_shards: source.may_share_shards(kind.as_ref(), false),
        };
        let part = NewPart {
            number,
            range,
            extent: source.extent_at(range),
            algorithm: Some(part_algorithm(&upload)),
        };
        let reservation = handler
            .reserve_part_quota(&bucket, &op.key, req, range.len())
            .await?
            .start_write(req.body_complete());
        let copied = copier.copy(part, attempts.begin(&source.found)).await;
        reservation.finish(matches!(copied, Ok(Some(_))));
        let Some((mut part, path)) = copied? else {
            continue;
        };
        handler.store.counters().count_copy(path);
        sse::decrypt_part_digests(handler, target, sse_mode, [&mut part.extent])?;
        let checksum = checksum_spec(&upload).and_then(|_| part_checksum(&part));
        let document = s3_types::copy_part_result(part.etag(), part.modified, checksum.as_ref());
        return Ok(source.response(document, sse_mode));
    }
}

#[cfg(test)]
mod tests {
    use http::{HeaderMap, HeaderValue, Method};
    use s3_types::{Domains, ErrorCode, Op};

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
