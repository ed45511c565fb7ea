//! `PutObject` with `x-amz-meta-snowball-auto-extract`: stores each entry of a tar archive.
//!
//! Nothing may be committed before the body is verified, so the archive is buffered in memory. It
//! is then read twice: first to validate and authorize every entry, and then to write them.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::pin::pin;
use std::sync::Arc;

use admission::{Permit, Resource};
use futures_util::{Stream, StreamExt, stream};
use http::StatusCode;
use http::header::ETAG;
use md5::{Digest, Md5};
use s3_types::{ErrorCode, ObjectHeaders, Op, PutObject, S3Error, SnowballOptions};
use store::{Body, ObjectMetadata};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::spawn_blocking;
use types::{Etag, ObjectKey};

use super::tar_entries::{TarEntry, read_entries};
use crate::handler::S3Handler;
use crate::object;
use crate::object::key_report::KeyReport;
use crate::request::S3Request;
use crate::request::body::RequestBody;
use crate::response::S3Response;

/// The least memory charged for an archive. It covers the decoder, and limits the number of
/// blocking threads.
const CHARGE_MIN: usize = 32 << 20;
/// The maximum size of an archive, in bytes.
const ARCHIVE_LEN_MAX: usize = 256 << 20;
/// Number of entries that are written concurrently.
const CONCURRENT_WRITES: usize = 16;
/// While the node serves other requests, each write counts as this many.
const BUSY_WRITE_WEIGHT: u32 = 4;

/// A verified archive in memory.
struct BufferedArchive {
    bytes: Vec<u8>,
    etag: Etag,
    options: SnowballOptions,
    _memory: Arc<Permit>,
}

pub(crate) async fn extract(
    handler: &S3Handler,
    op: PutObject,
    options: SnowballOptions,
    req: S3Request,
) -> Result<S3Response, S3Error> {
    req.bucket(&op.bucket)?;
    let (mut req, body) = req.take_body(ObjectMetadata::default())?;
    let archive = Arc::new(receive(&req, body, options).await?);
    req.reauthorize(handler).await?;
    let req = &req;
    let op = &op;
    let ignore_errors = archive.options.ignore_errors;
    // Failures of the server are never ignored: the client could not tell that objects are missing.
    let tolerate = move |result: Result<(), S3Error>| match result {
        Err(error) if ignore_errors && error.code.status().is_client_error() => Ok(()),
        result => result,
    };

    let mut keys = HashSet::new();
    let hasher = RandomState::new();
    let mut has_duplicates = false;
    let mut checked = pin!(entries(&archive));
    while let Some(entry) = checked.next().await {
        let TarEntry { object, data, .. } = entry?;
        drop(data);
        if let Ok((key, _)) = &object {
            has_duplicates |= !keys.insert(hasher.hash_one(key.as_str()));
        }
        tolerate(authorize_entry(handler, req, op, object).await.map(drop))?;
    }

    let write_slots = &Semaphore::new(CONCURRENT_WRITES);
    let write = move |entry: Result<TarEntry, S3Error>| async move {
        let is_busy = req.body_state.admission.has_other_requests();
        let weight = if is_busy { BUSY_WRITE_WEIGHT } else { 1 };
        // Slots are granted in order, so the entry that the reader is blocked on gets its turn.
        let _slots = write_slots.acquire_many(weight).await;
        tolerate(write_entry(handler, req, op, entry?).await)
    };
    // Of several entries with one name, the last must become current.
    let concurrency = if has_duplicates { 1 } else { CONCURRENT_WRITES };
    let mut written = pin!(entries(&archive).map(write).buffer_unordered(concurrency));
    while let Some(result) = written.next().await {
        result?;
    }
    Ok(S3Response::empty(StatusCode::OK).with_header(ETAG, &format!("\"{}\"", archive.etag)))
}

/// Reads and verifies the entire body.
async fn receive(
    req: &S3Request,
    mut body: RequestBody,
    options: SnowballOptions,
) -> Result<BufferedArchive, S3Error> {
    body.require_declared_size()?;
    let size = usize::try_from(body.size()).unwrap_or(usize::MAX);
    if size > ARCHIVE_LEN_MAX {
        let error = S3Error::from(ErrorCode::EntityTooLarge);
        return Err(error.with_detail("MaxSizeAllowed", ARCHIVE_LEN_MAX.to_string()));
    }
    let admission = &req.body_state.admission;
    let memory = admission.acquire(Resource::ArchiveMemory, size.max(CHARGE_MIN));
    let memory = Arc::new(memory.await?);
    // This lets admission control disconnect a slow client if others wait for the memory.
    admission.hold(Arc::clone(&memory));
    let mut bytes = Vec::with_capacity(size);
    let mut md5 = Md5::new();
    while let Some(piece) = body.next().await? {
        md5.update(&piece);
        bytes.extend_from_slice(&piece);
    }
    let md5 = md5.finalize().into();
    body.finish(md5)?;
    Ok(BufferedArchive {
        bytes,
        etag: Etag::Md5(md5),
        options,
        _memory: memory,
    })
}

/// Reads the archive on a blocking thread, which ends soon after the stream is dropped.
fn entries(
    archive: &Arc<BufferedArchive>,
) -> impl Stream<Item = Result<TarEntry, S3Error>> + use<> {
    let archive = Arc::clone(archive);
    let (sender, receiver) = mpsc::channel(1);
    let span = tracing::Span::current();
    let reader = spawn_blocking(move || {
        let _span = span.enter();
        let accept = |entry| sender.blocking_send(entry).is_ok();
        read_entries(&archive.bytes, &archive.options, accept)
    });
    stream::try_unfold((receiver, reader), |(mut receiver, reader)| async move {
        match receiver.recv().await {
            Some(entry) => Ok(Some((entry, (receiver, reader)))),
            None => reader
                .await
                .map_err(|_| ErrorCode::InternalError)?
                .map(|()| None),
        }
    })
}

/// Returns the `PutObject` for an entry, if the caller may perform it. The entry inherits
/// everything but the stored headers from the archive's request.
async fn authorize_entry(
    handler: &S3Handler,
    req: &S3Request,
    archive: &PutObject,
    object: Result<(ObjectKey, ObjectHeaders), S3Error>,
) -> Result<PutObject, S3Error> {
    let mut op = archive.clone();
    (op.key, op.new.headers) = object?;
    req.ctx.yield_if_busy().await;
    let authorized = req
        .authorize_related(handler, &Op::PutObject(op.clone()))
        .await;
    authorized.map_err(|error| error.with_detail("Key", op.key.as_str()))?;
    Ok(op)
}

async fn write_entry(
    handler: &S3Handler,
    req: &S3Request,
    archive: &PutObject,
    entry: TarEntry,
) -> Result<(), S3Error> {
    let op = authorize_entry(handler, req, archive, entry.object).await?;
    let body = RequestBody::for_archive_entry(entry.size, entry.data, req.body_state.clone())?;
    let key = op.key.clone();
    let report = KeyReport::of_write(req, archive.bucket.as_str(), key.as_str(), entry.size);
    let written = Box::pin(object::put::write(handler, op, req, body)).await;
    report.finish_write(written.as_ref().map(|(response, _)| response));
    written.map(drop)
}
