//! `x-minio-extract`: reads and lists the files of a ZIP object.
//!
//! Each request streams the archive's central directory, so no index is stored and memory does not
//! depend on the archive.

use std::collections::BTreeMap;

use admission::DOWNLOAD_PIECE_LEN;
use auth::Action;
use bytes::{Buf, Bytes, BytesMut};
use flate2::{Crc, Decompress, FlushDecompress};
use futures_util::{StreamExt, TryStreamExt, stream};
use http::request::Parts;
use http::{Method, StatusCode};
use s3_types::{ErrorCode, EventName, ListObjectsV2, ListedObject, Page, ReadObject, S3Error};
use store::StoredVersion;
use types::{BucketId, BucketName, ByteRange, Etag, ObjectKey, RecordHeader};

use super::zip_format::{self, LOCAL_HEADER_LEN, TAIL_LEN, ZipMember};
use crate::download;
use crate::error::map_store_error;
use crate::events::publish_read;
use crate::handler::S3Handler;
use crate::object::lookup::load_sse;
use crate::object::read::{apply_response_overrides, check_overrides};
use crate::object::{self};
use crate::request::S3Request;
use crate::request::authorization::{LISTING_KEYS, VersionTarget, authorize_version, look_up};
use crate::response::{BodyError, ObjectBytes, S3Response};
use crate::sse::{self, SseMode};

/// Maximum size of a central directory, in bytes. Enough for about a million files.
const DIRECTORY_LEN_MAX: u64 = 100 << 20;
/// Size of the pieces in which a file is decompressed.
const PIECE_LEN: usize = 64 << 10;
/// The memory of a download that decompresses, in bytes: the decoder's state and one piece.
const INFLATE_MEMORY: usize = (48 << 10) + PIECE_LEN;
/// The supported compression methods.
const STORED: u64 = 0;
const DEFLATED: u64 = 8;

/// The request header that enables reading inside ZIP objects.
pub(crate) const EXTRACT_HEADER: &str = "x-minio-extract";

/// Returns whether caches must distinguish this request by [`EXTRACT_HEADER`].
pub(crate) fn may_depend_on_header(head: &Parts) -> bool {
    let target = head
        .uri
        .path_and_query()
        .map_or("", |target| target.as_str());
    let has_zip_path = [".zip/", ".zip%2F", ".zip%2f"]
        .iter()
        .any(|marker| target.contains(marker));
    matches!(head.method, Method::GET | Method::HEAD)
        && (has_zip_path || head.headers.contains_key(EXTRACT_HEADER))
}

/// One version of a ZIP object that the caller may read.
struct ZipObject<'a> {
    handler: &'a S3Handler,
    bucket: BucketId,
    key: &'a ObjectKey,
    header: RecordHeader,
    sse_mode: Option<SseMode>,
}

impl<'a> ZipObject<'a> {
    /// Opens the archive, and publishes the access as `event`.
    async fn open(
        handler: &'a S3Handler,
        req: &S3Request,
        bucket: &BucketName,
        key: &'a ObjectKey,
        mut found: StoredVersion,
        event: EventName,
    ) -> Result<Self, S3Error> {
        let sse_mode = load_sse(handler, req, bucket, key, &mut found.metadata).await?;
        publish_read(handler, req, event, bucket, key, &found, None);
        Ok(Self {
            handler,
            bucket: req.bucket(bucket)?.id(),
            key,
            header: found.header,
            sse_mode,
        })
    }

    /// Streams a range that the archive's own records specify.
    async fn stream(&self, range: ByteRange) -> Result<ObjectBytes, S3Error> {
        let found = self.find_again(range).await?;
        let key = self.sse_mode.as_ref().map(SseMode::data_key);
        Ok(sse::plaintext_stream(found.into(), range, key))
    }

    /// Looks up the archive in order to read `range`.
    async fn find_again(&self, range: ByteRange) -> Result<StoredVersion, S3Error> {
        if range.end > self.header.size {
            return Err(invalid_archive());
        }
        let found = look_up(
            self.handler,
            self.bucket,
            self.key,
            Some(self.header.version),
        )
        .await?;
        let Some(found) = found.filter(|found| found.header.data_id == self.header.data_id) else {
            let message = "The archive was replaced during the request. Please try again.";
            return Err(S3Error::new(ErrorCode::ServiceUnavailable, message));
        };
        Ok(found)
    }

    async fn read(&self, range: ByteRange) -> Result<Vec<u8>, S3Error> {
        let mut pieces = self.stream(range).await?;
        let mut bytes = Vec::new();
        while let Some(piece) = next_piece(&mut pieces).await? {
            bytes.extend_from_slice(&piece);
        }
        Ok(bytes)
    }

    /// Passes each file to `visit`, in the order of the directory. Folders are skipped.
    async fn for_each_member(&self, mut visit: impl FnMut(ZipMember)) -> Result<(), S3Error> {
        let end = self.header.size;
        let start = end.saturating_sub(TAIL_LEN);
        let tail = self.read(ByteRange { start, end }).await?;
        let range = zip_format::directory_range(&tail, end).ok_or_else(invalid_archive)?;
        if range.len() > DIRECTORY_LEN_MAX {
            return Err(S3Error::invalid_request(
                "The ZIP file's directory is larger than 100 MiB. Download the whole file instead.",
            ));
        }
        let mut pieces = self.stream(range).await?;
        let mut buffer = BytesMut::new();
        while let Some(piece) = next_piece(&mut pieces).await? {
            buffer.extend_from_slice(&piece);
            while let Some(len) = zip_format::record_len(&buffer) {
                let member =
                    zip_format::parse_member(&buffer[..len]).ok_or_else(invalid_archive)?;
                buffer.advance(len);
                if !member.name.is_empty() && !member.name.ends_with('/') {
                    visit(member);
                }
            }
            tokio::task::yield_now().await;
        }
        buffer.is_empty().then_some(()).ok_or_else(invalid_archive)
    }

    /// Returns a file's ETag. It has the multipart form, so that no client takes it for an MD5.
    fn member_etag(&self, name: &str) -> Etag {
        let archive = self.header.data_id.to_bytes();
        s3_types::multipart_etag(&[archive, store::md5_of(name.as_bytes())])
    }
}

async fn next_piece(pieces: &mut ObjectBytes) -> Result<Option<Bytes>, S3Error> {
    pieces
        .try_next()
        .await
        .map_err(|error| map_store_error(&error))
}

fn invalid_archive() -> S3Error {
    S3Error::invalid_request("The object is not a valid ZIP file.")
}

/// Finds a file, and returns it with the requested range and the response's status and headers.
async fn plan_read<'a>(
    handler: &'a S3Handler,
    op: &'a ReadObject,
    path: &str,
    method: &'static str,
    req: &S3Request,
) -> Result<(ZipObject<'a>, ZipMember, ByteRange, S3Response), S3Error> {
    check_overrides(op, req)?;
    if op.part_number.is_some() {
        return Err(ErrorCode::InvalidPartNumber.into());
    }
    let (found, versioned) = object::lookup::find_with_frames(
        handler,
        req,
        VersionTarget::new(&op.bucket, &op.key, op.version),
        method,
        store::InlineFrames::All,
    )
    .await?;
    let event = match method {
        "HEAD" => EventName::Head,
        _ => EventName::Get,
    };
    let archive = ZipObject::open(handler, req, &op.bucket, &op.key, found, event).await?;
    // Of several files with one name, the last replaces the others.
    let mut last = None;
    let remember = |member: ZipMember| {
        if member.name == path {
            last = Some(member);
        }
    };
    archive.for_each_member(remember).await?;
    let member = last.ok_or(ErrorCode::NoSuchKey)?;
    let etag = archive.member_etag(path).to_string();
    let modified = archive.header.modified;
    let content_type = mime_guess::from_path(path)
        .first_raw()
        .unwrap_or("binary/octet-stream");
    let (range, response) =
        object::read::plan_derived_read(op, member.size, &etag, modified, content_type)?;
    let response = object::with_version(response, versioned, archive.header.version);
    let response = sse::add_headers(response, archive.sse_mode.as_ref());
    Ok((
        archive,
        member,
        range,
        apply_response_overrides(response, &op.overrides),
    ))
}

pub(crate) async fn head(
    handler: &S3Handler,
    op: &ReadObject,
    path: &str,
    req: &S3Request,
) -> Result<S3Response, S3Error> {
    let (.., response) = plan_read(handler, op, path, "HEAD", req).await?;
    Ok(response)
}

pub(crate) async fn get(
    handler: &S3Handler,
    op: &ReadObject,
    path: &str,
    req: &S3Request,
) -> Result<S3Response, S3Error> {
    let (archive, member, range, response) = plan_read(handler, op, path, "GET", req).await?;
    if member.is_encrypted || !matches!(member.method, STORED | DEFLATED) {
        return Err(S3Error::not_implemented(
            "Reading an encrypted ZIP file, or one that is not compressed with Deflate,",
        ));
    }
    let start = member.offset;
    let end = member.offset.saturating_add(LOCAL_HEADER_LEN);
    let header = archive.read(ByteRange { start, end }).await?;
    let mut data = zip_format::data_range(&member, &header).ok_or_else(invalid_archive)?;
    let mut position = 0;
    if member.method == STORED {
        if data.len() != member.size {
            return Err(invalid_archive());
        }
        position = range.start;
        data.end = data.start + range.end;
        data.start += range.start;
    }
    let found = archive.find_again(data).await?;
    let client = &req.body_state.admission;
    if member.method == DEFLATED && range.len() > DOWNLOAD_PIECE_LEN as u64 {
        client.begin_download(INFLATE_MEMORY + download::memory_len(&found))?;
    }
    let mut reader = MemberReader {
        source: download::start(client, found, data, archive.sse_mode.as_ref()).await?,
        input: Bytes::new(),
        inflater: (member.method == DEFLATED).then(|| Decompress::new(false)),
        position,
        range,
        crc: (range.len() == member.size).then(|| (Crc::new(), member.crc)),
    };
    // Read before the response starts, so that a corrupt small file gets an error response.
    let first = stream::iter(reader.next().await?.map(Ok));
    let rest = stream::try_unfold(reader, |mut reader| async move {
        Ok::<_, BodyError>(reader.next().await?.map(|piece| (piece, reader)))
    });
    Ok(response.with_unsized_stream(first.chain(rest).boxed()))
}

/// Decompresses a range of a file. It never produces more than the size in the directory.
struct MemberReader {
    source: ObjectBytes,
    /// Bytes of `source` that are not yet consumed.
    input: Bytes,
    inflater: Option<Decompress>,
    /// The position in the uncompressed file.
    position: u64,
    range: ByteRange,
    /// The running and the expected CRC-32, if the whole file is read.
    crc: Option<(Crc, u64)>,
}

impl MemberReader {
    async fn next(&mut self) -> Result<Option<Bytes>, S3Error> {
        while self.position < self.range.end {
            let mut piece = self.decode().await?;
            let len = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
            piece.truncate(len(self.range.end - self.position));
            let skipped = len(self.range.start.saturating_sub(self.position)).min(piece.len());
            self.position += piece.len() as u64;
            if let Some((crc, expected)) = &mut self.crc {
                crc.update(&piece);
                if self.position == self.range.end && u64::from(crc.sum()) != *expected {
                    return Err(invalid_archive());
                }
            }
            if skipped < piece.len() {
                return Ok(Some(piece.split_off(skipped)));
            }
            tokio::task::yield_now().await;
        }
        Ok(None)
    }

    /// Returns more uncompressed bytes, or none if only input was consumed.
    async fn decode(&mut self) -> Result<Bytes, S3Error> {
        let Some(inflater) = &mut self.inflater else {
            return next_piece(&mut self.source)
                .await?
                .ok_or_else(invalid_archive);
        };
        let mut output = Vec::with_capacity(PIECE_LEN);
        let before = inflater.total_in();
        let status = inflater.decompress_vec(&self.input, &mut output, FlushDecompress::None);
        status.map_err(|_| invalid_archive())?;
        let consumed = usize::try_from(inflater.total_in() - before).unwrap_or(0);
        self.input.advance(consumed);
        if output.is_empty() && consumed == 0 {
            if !self.input.is_empty() {
                return Err(invalid_archive());
            }
            self.input = next_piece(&mut self.source)
                .await?
                .ok_or_else(invalid_archive)?;
        }
        Ok(output.into())
    }
}

/// Lists the files of the archive `key`, whose names reveal its content and so need `s3:GetObject`.
pub(crate) async fn list(
    handler: &S3Handler,
    op: &ListObjectsV2,
    key: &ObjectKey,
    req: &S3Request,
) -> Result<S3Response, S3Error> {
    let render = |page: &Page<'_, ListedObject<'_>, &str>| {
        S3Response::xml(
            StatusCode::OK,
            s3_types::object_list_v2(op, page, &handler.owner),
        )
    };
    let ctx = req.ctx.without_keys(&LISTING_KEYS);
    let target = VersionTarget::new(&op.bucket, key, None);
    let grant = authorize_version(handler, &ctx, &req.state, Action::GetObject, target).await?;
    let Some(found) = look_up(handler, req.bucket(&op.bucket)?.id(), key, None).await? else {
        return Ok(render(&Page {
            entries: &[],
            prefixes: &[],
            next: None,
        }));
    };
    grant.recheck_version(&ctx, None, &found)?;
    let archive = ZipObject::open(handler, req, &op.bucket, key, found, EventName::Get).await?;
    let max = usize::try_from(op.scope.keys_max).unwrap_or(0);
    let mut names = first_names(&archive, op, max + 1).await?;
    let is_truncated = names.len() > max && names.pop_last().is_some();
    let mut entries = Vec::new();
    let mut prefixes = Vec::new();
    for (name, size) in &names {
        match size {
            Some(size) => entries.push(ListedObject {
                key: name,
                modified: archive.header.modified,
                etag: archive.member_etag(&name[key.as_str().len() + 1..]),
                size: *size,
                storage_class: archive.header.class,
                checksum: None,
                metadata: None,
            }),
            None => prefixes.push(name.clone()),
        }
    }
    let next = names.keys().next_back().filter(|_| is_truncated);
    Ok(render(&Page {
        entries: &entries,
        prefixes: &prefixes,
        next: next.map(String::as_str),
    }))
}

/// Returns the first `count` results of a listing: keys with their sizes, and common prefixes.
async fn first_names(
    archive: &ZipObject<'_>,
    op: &ListObjectsV2,
    count: usize,
) -> Result<BTreeMap<String, Option<u64>>, S3Error> {
    let after = op.after.as_deref().or(op.start_after.as_deref());
    let scope = &op.scope;
    let mut names = BTreeMap::new();
    let add = |member: ZipMember| {
        let mut name = format!("{}/{}", archive.key, member.name);
        let mut size = Some(member.size);
        // No request could read a file whose name is longer than a key.
        let rest = name
            .strip_prefix(&scope.prefix)
            .filter(|_| name.len() <= ObjectKey::LEN_MAX);
        let Some(rest) = rest else {
            return;
        };
        if let Some((_, below)) = scope
            .delimiter
            .as_deref()
            .and_then(|delimiter| rest.split_once(delimiter))
        {
            let len = name.len() - below.len();
            name.truncate(len);
            size = None;
        }
        if after.is_none_or(|after| name.as_str() > after) {
            names.insert(name, size);
        }
        if names.len() > count {
            names.pop_last();
        }
    };
    archive.for_each_member(add).await?;
    Ok(names)
}
