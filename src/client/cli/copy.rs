//! Concurrent copies between any combination of files and objects.

use std::fs;
use std::future::ready;
use std::io::ErrorKind;
use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Instant;

use auth::url_encode;
use futures_util::{StreamExt, stream};
use http::header::IF_NONE_MATCH;
use http::{HeaderMap, HeaderValue};
use indicatif::{ProgressBar, ProgressStyle};
use s3_client::Stored;
use s3_types::{ChecksumAlgorithm, REVISION, WRITE_LEN_MAX};
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::checksum::DEFAULT_ALGORITHM;
use crate::chunk_stream::{ChunkStream, DEFAULT_PART_LEN, MAX_PARTS, RemoteObject, split_range};
use crate::error::Error;
use crate::file_attrs::{self, FileAttrs};
use crate::list::ListEntry;
use crate::location::{Location, RemotePath, path_to_str};
use crate::match_cache::{ContentId, MatchCache};
use crate::metrics::TransferMetrics;
use crate::move_source::MoveSource;
use crate::object_attrs::{ORIGIN_TIME_HEADER, preserving_headers};
use crate::output::{Output, format_size, one_line};
use crate::resume::ResumeFile;
use crate::save::{Commit, Destination};
use crate::session::{Resource, Session};
use crate::source_file::SourceFile;
use crate::tags;
use crate::upload::{PartOptions, Upload, metadata_headers};

/// Default number of concurrent copies.
const DEFAULT_CONCURRENCY: usize = 16;
/// Limit on concurrent large copies, each of which sends several requests at once.
const LARGE_COPY_CONCURRENCY: usize = 2;
/// Threshold and minimum part size of server-side multipart copies, which keep each request to other
/// servers short.
const COPY_PART_LEN: u64 = 128 << 20;
/// S3's size limit for a single PutObject or UploadPart request.
pub(crate) const MAX_SINGLE_PUT_LEN: u64 = 5 << 30;

/// Options that apply to every copy of a command.
#[derive(Default)]
pub(crate) struct CopyOptions {
    /// Headers to store with each object, overriding those of the source.
    pub(crate) headers: HeaderMap,
    /// Tags as percent-encoded `name=value&…`.
    pub(crate) tags: Option<HeaderValue>,
    /// Whether the source is removed after a successful copy.
    pub(crate) remove_source: bool,
    /// Whether a source is skipped if its target exists.
    pub(crate) keeps_existing: bool,
    /// Whether the sources are files inside ZIP objects, which the server cannot copy by itself.
    pub(crate) is_source_in_zip: bool,
    /// Whether file mode, owner and timestamps are preserved.
    pub(crate) preserve_attrs: bool,
    /// Whether copies of objects keep their retention, legal hold and storage class.
    pub(crate) preserve_lock_and_class: bool,
    /// Whether copies of objects get an [`ORIGIN_TIME_HEADER`].
    pub(crate) records_origin_time: bool,
    pub(crate) metrics: Arc<TransferMetrics>,
    /// Records that each copy matches its source.
    pub(crate) matches: Option<Arc<MatchCache>>,
    /// Whether each object must be written with a single request.
    pub(crate) disable_multipart: bool,
    pub(crate) parts: PartOptions,
    /// Overrides [`DEFAULT_CONCURRENCY`].
    pub(crate) concurrency: Option<NonZeroUsize>,
    /// Whether to print only the totals.
    pub(crate) summary: bool,
    /// The checksum algorithm that the user requested.
    pub(crate) algorithm: Option<ChecksumAlgorithm>,
}

impl CopyOptions {
    /// Prepares an upload to `to`, applying these options on top of `headers`.
    pub(crate) fn new_upload(
        &self,
        session: &Session,
        to: &RemotePath,
        mut headers: HeaderMap,
    ) -> Result<Upload, Error> {
        headers.extend(self.headers.clone());
        headers.extend(session.transport.sse.create_headers(to));
        if let Some(tags) = &self.tags {
            headers.insert("x-amz-tagging", tags.clone());
        }
        Ok(Upload {
            client: session.client(&to.alias)?,
            target: to.clone(),
            headers,
            conditions: HeaderMap::from_iter(
                self.keeps_existing
                    .then(|| (IF_NONE_MATCH, HeaderValue::from_static("*"))),
            ),
            algorithm: self.algorithm.unwrap_or(DEFAULT_ALGORITHM),
            parts: PartOptions {
                len: self
                    .disable_multipart
                    .then_some(u64::MAX)
                    .or(self.parts.len),
                ..self.parts
            },
            progress: None,
        })
    }
}

/// State shared by the copy tasks. A failed copy is reported and does not stop the others.
pub(crate) struct Copier {
    session: Arc<Session>,
    options: CopyOptions,
    progress: ProgressBar,
    large_copies: Semaphore,
    started: Instant,
    /// Total size of the copies queued so far.
    total_bytes: AtomicU64,
    count: AtomicUsize,
    copied_bytes: AtomicU64,
    failed: AtomicUsize,
    /// Whether a started copy has failed since the last [`CopyQueue::drain`].
    transfer_failed: AtomicBool,
}

/// Tells whether a queued copy has been made.
#[derive(Default)]
pub(crate) struct CopyOutcome(Arc<AtomicBool>);

impl CopyOutcome {
    pub(crate) fn has_succeeded(&self) -> bool {
        self.0.load(Relaxed)
    }
}

/// Runs copies with bounded concurrency.
pub(crate) struct CopyQueue {
    copier: Arc<Copier>,
    running: JoinSet<()>,
}

impl CopyQueue {
    pub(crate) fn new(session: &Arc<Session>, options: CopyOptions) -> Self {
        let progress = if session.output.shows_progress() {
            ProgressBar::new(0).with_style(progress_style())
        } else {
            ProgressBar::hidden()
        };
        let copier = Copier {
            session: Arc::clone(session),
            options,
            progress,
            large_copies: Semaphore::new(LARGE_COPY_CONCURRENCY),
            started: Instant::now(),
            total_bytes: AtomicU64::new(0),
            count: AtomicUsize::new(0),
            copied_bytes: AtomicU64::new(0),
            failed: AtomicUsize::new(0),
            transfer_failed: AtomicBool::new(false),
        };
        Self {
            copier: Arc::new(copier),
            running: JoinSet::new(),
        }
    }

    /// Starts a copy, waiting first if the concurrency limit is reached.
    pub(crate) async fn add(&mut self, from: Resource, to: Location) {
        self.add_if(from, to, HeaderMap::new()).await;
    }

    /// Like [`Self::add`]. A copy between objects fails unless the target meets `conditions`.
    pub(crate) async fn add_if(
        &mut self,
        from: Resource,
        to: Location,
        conditions: HeaderMap,
    ) -> CopyOutcome {
        let concurrency = self
            .copier
            .options
            .concurrency
            .map_or(DEFAULT_CONCURRENCY, NonZeroUsize::get);
        while self.running.len() >= concurrency {
            self.join_next().await;
        }
        let copier = Arc::clone(&self.copier);
        let len = match &from {
            Resource::File(_, entry) | Resource::Object(RemoteObject { entry, .. }) => entry.size,
            Resource::Folder => 0,
        };
        copier.total_bytes.fetch_add(len, Relaxed);
        copier.count.fetch_add(1, Relaxed);
        copier.options.metrics.operations.fetch_add(1, Relaxed);
        copier.progress.inc_length(len);
        let outcome = CopyOutcome::default();
        let has_succeeded = Arc::clone(&outcome.0);
        self.running.spawn(async move {
            match copier.copy(from, &to, len, &conditions).await {
                Ok(()) => has_succeeded.store(true, Relaxed),
                Err(error) => copier.report_failed_copy(&error),
            }
        });
        outcome
    }

    /// Waits for one copy, and counts a panic as its failure. Returns `false` if none is running.
    async fn join_next(&mut self) -> bool {
        let Some(joined) = self.running.join_next().await else {
            return false;
        };
        if let Err(error) = joined {
            self.copier.report_failed_copy(&error.into());
        }
        true
    }

    /// Prints and counts the error of an entry that cannot be copied.
    pub(crate) fn report_failure(&self, error: &Error) {
        self.copier.report_failure(error);
    }

    /// Like [`Self::report_failure`], and makes the next [`Self::drain`] return `false`.
    pub(crate) fn report_failed_copy(&self, error: &Error) {
        self.copier.report_failed_copy(error);
    }

    /// Prints a result without disturbing the progress bar.
    pub(crate) fn print(&self, record: Value, line: String) -> Result<(), Error> {
        self.copier.print(record, line)
    }

    /// Returns the number and total size of the copies started so far.
    pub(crate) fn totals(&self) -> (usize, u64) {
        (
            self.copier.count.load(Relaxed),
            self.copier.total_bytes.load(Relaxed),
        )
    }

    /// Waits for the running copies. Returns whether all copies since the last call succeeded.
    pub(crate) async fn drain(&mut self) -> bool {
        while self.join_next().await {}
        !self.copier.transfer_failed.swap(false, Relaxed)
    }

    /// Waits for the running copies and prints the totals. Fails if any failure was reported.
    pub(crate) async fn finish(mut self) -> Result<(), Error> {
        self.drain().await;
        let copier = self.copier;
        copier.progress.finish_and_clear();
        let total = copier.total_bytes.load(Relaxed);
        let copied = copier.copied_bytes.load(Relaxed);
        let nanos = copier.started.elapsed().as_nanos().max(1);
        let speed = u64::try_from(u128::from(copied) * 1_000_000_000 / nanos).unwrap_or(u64::MAX);
        let record =
            json!({ "total": total, "transferred": copied, "duration": nanos, "speed": speed });
        let line = format!(
            "Total: {}, Transferred: {}, Speed: {}/s",
            format_size(total),
            format_size(copied),
            format_size(speed)
        );
        let failed = copier.failed.load(Relaxed);
        let summary_expected = copier.options.summary || copier.session.output.json && failed == 0;
        if copier.count.load(Relaxed) > 0 || summary_expected {
            copier.session.output.print(record, line)?;
        }
        match failed {
            0 => Ok(()),
            failed => Err(Error::PartialFailure(failed)),
        }
    }
}

/// Builds `mc`'s JSON record for a copy, with running totals. `from` is empty for a removal.
pub(crate) fn copy_record(from: &str, to: &Location, len: u64, totals: (usize, u64)) -> Value {
    let (count, total) = totals;
    json!({
        "source": from, "target": to.to_string(), "size": len, "totalCount": count, "totalSize": total, "eventTime": "", "eventType": "",
    })
}

/// Returns whether a write may have failed because its target exists.
fn is_conflict(error: &Error) -> bool {
    error.code() == "PreconditionFailed"
        || matches!(error, Error::File { source, .. } if source.kind() == ErrorKind::AlreadyExists)
}

fn progress_style() -> ProgressStyle {
    let template = "{binary_bytes} of {binary_total_bytes} {wide_bar} {percent}% {binary_bytes_per_sec} ETA {eta}";
    let style = ProgressStyle::with_template(template);
    style.unwrap_or_else(|_| ProgressStyle::default_bar())
}

impl Copier {
    fn print(&self, record: Value, line: String) -> Result<(), Error> {
        self.progress
            .suspend(|| self.session.output.print(record, one_line(line)))
    }

    fn report_failed_copy(&self, error: &Error) {
        self.transfer_failed.store(true, Relaxed);
        self.report_failure(error);
    }

    fn report_failure(&self, error: &Error) {
        self.failed.fetch_add(1, Relaxed);
        self.options.metrics.failures.fetch_add(1, Relaxed);
        let session = &self.session;
        self.progress
            .suspend(|| session.output.print_error(&session.program, error));
    }

    async fn copy(
        &self,
        from: Resource,
        to: &Location,
        len: u64,
        conditions: &HeaderMap,
    ) -> Result<(), Error> {
        if self.options.disable_multipart
            && len > MAX_SINGLE_PUT_LEN
            && matches!((&from, to), (Resource::Object(_), Location::Remote(_)))
        {
            return Err(Error::Usage(format!(
                "`{to}` exceeds the 5GiB that --disable-multipart allows for a copy of an object: \
                 omit that flag"
            )));
        }
        if let Location::Remote(to) = to {
            self.options.parts.check_part_count(len, to)?;
        }
        let move_source = if self.options.remove_source {
            Some(MoveSource::prepare(&self.session, &from, to).await?)
        } else {
            None
        };
        let _permit = if len > DEFAULT_PART_LEN {
            self.large_copies.acquire().await.ok()
        } else {
            None
        };
        let source = match &from {
            Resource::File(path, _) => Location::Local(path.clone()),
            Resource::Object(object) => Location::Remote(object.remote.clone()),
            Resource::Folder => return Ok(()),
        };
        let source_id = ContentId::of(&from);
        // The write checks this again. It would have sent the data by then.
        if self.is_kept(to).await {
            return self.report_skipped(&source, to, len);
        }
        let stored = match self.transfer(&from, to, conditions).await {
            Err(error) if is_conflict(&error) && self.is_kept(to).await => {
                return self.report_skipped(&source, to, len);
            }
            stored => stored?,
        };
        let target_id = match to {
            Location::Local(path) => ContentId::of_file(path),
            Location::Remote(_) => stored.and_then(|stored| ContentId::of_etag(&stored.etag)),
        };
        if let Some((source_id, target_id)) = source_id.zip(target_id) {
            self.record_match(&source, source_id, target_id).await;
        }
        if let Some(move_source) = move_source {
            move_source.remove().await?;
        }
        self.copied_bytes.fetch_add(len, Relaxed);
        self.options.metrics.copied_bytes.fetch_add(len, Relaxed);
        let total = self.total_bytes.load(Relaxed);
        let count = self.count.load(Relaxed);
        let from = match &source {
            Location::Local(_) => self.session.url(&source)?,
            Location::Remote(remote) => remote.to_string(),
        };
        let record = copy_record(&from, to, len, (count, total));
        let is_listed = !self.session.output.shows_progress() && !self.options.summary;
        if is_listed || self.options.remove_source {
            self.print(record, format!("`{source}` -> `{to}`"))
        } else {
            Ok(())
        }
    }

    /// Returns whether `to` is known to exist, and must not be replaced.
    async fn is_kept(&self, to: &Location) -> bool {
        match to {
            _ if !self.options.keeps_existing => false,
            Location::Local(path) => fs::symlink_metadata(path).is_ok_and(|found| !found.is_dir()),
            Location::Remote(remote) => match self.session.client(&remote.alias) {
                Ok(client) => RemoteObject::stat(client, remote.clone(), None)
                    .await
                    .is_ok(),
                Err(_) => false,
            },
        }
    }

    fn report_skipped(&self, source: &Location, to: &Location, len: u64) -> Result<(), Error> {
        self.progress.dec_length(len);
        let record =
            json!({ "source": source.to_string(), "target": to.to_string(), "skipped": true });
        self.print(record, format!("Skipped `{source}`: `{to}` exists."))
    }

    /// Records that a copy matches its source, unless the source has changed since it had `before`.
    async fn record_match(&self, source: &Location, before: ContentId, copy: ContentId) {
        let Some(matches) = self.options.matches.as_ref().filter(|_| before != copy) else {
            return;
        };
        let current = self.session.stat(source, None).await.ok();
        match current.as_ref().and_then(ContentId::of) {
            Some(current) if current == before => matches.insert(&before, &copy),
            Some(_) => {
                let message = format!("`{source}` changed during its copy: mirror it again.");
                self.progress
                    .suspend(|| Output::print_warning(&self.session.program, &message));
            }
            None => {}
        }
    }

    /// Copies the data. Returns the server's confirmation if the target is an object.
    async fn transfer(
        &self,
        from: &Resource,
        to: &Location,
        conditions: &HeaderMap,
    ) -> Result<Option<Stored>, Error> {
        let destination = |path: &Path| Destination {
            commit: match (self.options.keeps_existing, self.options.remove_source) {
                (true, _) => Commit::Create,
                (false, true) => Commit::ReplaceDurably,
                (false, false) => Commit::Replace,
            },
            ..Destination::new(path)
        };
        match (from, to) {
            (Resource::Folder, _) => {}
            (Resource::File(path, entry), Location::Remote(to)) => {
                return self.upload_file(path, entry, to).await.map(Some);
            }
            (Resource::Object(object), Location::Remote(to)) => {
                return self
                    .copy_object(object.clone(), to, conditions)
                    .await
                    .map(Some);
            }
            (Resource::File(path, entry), Location::Local(to)) => {
                let mut to = destination(to);
                if self.options.preserve_attrs {
                    to.attrs = FileAttrs::from_file(path)?;
                }
                let stream = ChunkStream::from_file(path, 0..entry.size)?;
                to.save_stream(stream).await?;
            }
            (Resource::Object(object), Location::Local(to)) => {
                let mut to = destination(to);
                if self.options.preserve_attrs {
                    to.attrs = FileAttrs::from_object(object.clone()).await?;
                }
                let progress = Some(self.progress.clone());
                to.save_object(object.clone(), progress).await?;
            }
        }
        Ok(None)
    }

    async fn upload_file(
        &self,
        path: &Path,
        entry: &ListEntry,
        remote: &RemotePath,
    ) -> Result<Stored, Error> {
        let file = SourceFile::open(path)?;
        let mime = mime_guess::from_path(path).first_or_octet_stream();
        let mut headers = HeaderMap::new();
        if let Ok(mime) = HeaderValue::from_str(mime.as_ref()) {
            headers.insert("content-type", mime);
        }
        let mut upload = self.new_upload(remote, headers)?;
        // Only resume an upload that was started with the same options and encryption key.
        let options = format!(
            "{:?}",
            (
                &upload.headers,
                upload.algorithm,
                self.options.preserve_attrs
            )
        );
        if self.options.preserve_attrs {
            let attrs = header_value(&FileAttrs::from_file(path)?.0)?;
            upload.headers.insert(file_attrs::HEADER, attrs);
        }
        let resume_file = || {
            let path = fs::canonicalize(path).ok()?;
            let modified = entry.modified.as_millis().to_string();
            let identity = [
                upload.client.url(),
                remote.to_string(),
                path_to_str(&path).ok()?.to_owned(),
                entry.size.to_string(),
                modified,
                options,
            ];
            ResumeFile::open(
                self.session.config.directory(),
                &identity.each_ref().map(String::as_str),
            )
        };
        let resume_file = if entry.size > DEFAULT_PART_LEN && !self.options.disable_multipart {
            resume_file()
        } else {
            None
        };
        upload.run_file(file, resume_file).await
    }

    fn new_upload(&self, to: &RemotePath, headers: HeaderMap) -> Result<Upload, Error> {
        let mut upload = self.options.new_upload(&self.session, to, headers)?;
        upload.progress = Some(self.progress.clone());
        Ok(upload)
    }

    async fn copy_object(
        &self,
        object: RemoteObject,
        remote: &RemotePath,
        conditions: &HeaderMap,
    ) -> Result<Stored, Error> {
        let is_server_side = object.remote.alias == remote.alias && !self.options.is_source_in_zip;
        let no_overrides = self.options.headers.is_empty()
            && conditions.is_empty()
            && !self.options.preserve_lock_and_class
            && !self.options.records_origin_time
            && self.options.tags.is_none()
            && self.options.algorithm.is_none();
        if is_server_side {
            self.progress.inc(object.entry.size);
        }
        if is_server_side && no_overrides && object.entry.size <= COPY_PART_LEN {
            return copy_in_one_request(&object, &self.new_upload(remote, HeaderMap::new())?).await;
        }
        // A listing has milliseconds, unlike the response to HeadObject.
        let modified = object.entry.modified;
        let object = object.with_metadata().await?;
        let head = object.head.as_ref();
        let mut headers = head
            .map(|head| metadata_headers(&head.headers))
            .unwrap_or_default();
        if self.options.records_origin_time {
            headers
                .entry(ORIGIN_TIME_HEADER)
                .or_insert(header_value(&s3_types::iso8601(modified))?);
        }
        if self.options.preserve_lock_and_class {
            headers.extend(preserving_headers(&object).await?);
        }
        let has_tags =
            head.is_some_and(|head| !matches!(head.header("x-amz-tagging-count"), "" | "0"));
        if has_tags && self.options.tags.is_none() {
            let tags =
                tags::read(&object.client, &object.remote, object.version.as_deref()).await?;
            headers.insert("x-amz-tagging", tags::header(&tags)?);
        }
        // A Sarsen server that reports revisions copies any object on its drives, with its parts.
        let has_revision = head.is_some_and(|head| head.headers.contains_key(REVISION));
        let single_copy_len_max = if has_revision {
            WRITE_LEN_MAX
        } else {
            COPY_PART_LEN
        };
        let mut upload = self.new_upload(remote, headers)?;
        upload.conditions.extend(conditions.clone());
        if !is_server_side {
            return upload.run(object.download(None).await?).await;
        }
        if object.entry.size > single_copy_len_max && !self.options.disable_multipart {
            return match copy_in_parts(&object, &upload, Some(upload.algorithm)).await {
                // MinIO does not compute checksums for copied parts.
                Err(error)
                    if error.code() == "InvalidArgument" && self.options.algorithm.is_none() =>
                {
                    copy_in_parts(&object, &upload, None).await
                }
                result => result,
            };
        }
        if let Some(algorithm) = self.options.algorithm {
            upload.headers.insert(
                "x-amz-checksum-algorithm",
                header_value(algorithm.as_str())?,
            );
        }
        for directive in ["x-amz-metadata-directive", "x-amz-tagging-directive"] {
            upload
                .headers
                .insert(directive, HeaderValue::from_static("REPLACE"));
        }
        copy_in_one_request(&object, &upload).await
    }
}

/// Returns the `x-amz-copy-source*` headers, which pin the source to its current ETag.
fn copy_source_headers(object: &RemoteObject) -> Result<HeaderMap, Error> {
    let from = &object.remote;
    let key: Vec<String> = from.key.split('/').map(url_encode).collect();
    let mut source = format!("/{}/{}", from.bucket, key.join("/"));
    if let Some(version) = &object.version {
        source.push_str("?versionId=");
        source.push_str(&url_encode(version));
    }
    let mut headers = object.client.transport.sse.copy_source_headers(from);
    headers.insert("x-amz-copy-source", header_value(&source)?);
    let etag = format!("\"{}\"", object.entry.etag);
    headers.insert("x-amz-copy-source-if-match", header_value(&etag)?);
    Ok(headers)
}

pub(crate) fn header_value(text: &str) -> Result<HeaderValue, Error> {
    HeaderValue::from_bytes(text.as_bytes()).map_err(|_| Error::InvalidResponse(text.to_owned()))
}

/// Copies an object on the server with CopyObject.
async fn copy_in_one_request(object: &RemoteObject, upload: &Upload) -> Result<Stored, Error> {
    let mut headers = upload.headers.clone();
    headers.extend(copy_source_headers(object)?);
    headers.extend(upload.conditions.clone());
    Ok(upload.key().copy_object(None, &headers).await?)
}

/// Copies a large object on the server with UploadPartCopy.
async fn copy_in_parts(
    object: &RemoteObject,
    upload: &Upload,
    algorithm: Option<ChecksumAlgorithm>,
) -> Result<Stored, Error> {
    let source = &copy_source_headers(object)?;
    let len = object.entry.size;
    let multipart = &upload.initiate(algorithm).await?;
    let part_len = COPY_PART_LEN.max(len.div_ceil(MAX_PARTS));
    let parts = stream::iter(split_range(0..len, part_len)).map(Ok);
    let copy = |number, range| async move {
        let key = upload.key();
        let copied = key.copy_part(multipart.id(), number, range, len, source, upload.algorithm);
        Ok(copied.await?)
    };
    let verify = |_: &[_]| ready(Ok(()));
    multipart
        .run(
            parts,
            LARGE_COPY_CONCURRENCY,
            copy,
            verify,
            &upload.conditions,
        )
        .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    #[tokio::test]
    async fn copy_that_panics_fails_the_command() {
        let session = Arc::new(Session {
            program: String::new(),
            output: Output {
                json: false,
                quiet: true,
                no_color: true,
                ignore_broken_pipe: false,
            },
            config: Config::read("/nowhere".into(), &Default::default()).unwrap(),
            verification: s3_client::TlsVerification::Disabled,
            transport: Default::default(),
            clients: Default::default(),
        });
        let options = CopyOptions {
            concurrency: Some(NonZeroUsize::MIN),
            ..CopyOptions::default()
        };
        let mut copies = CopyQueue::new(&session, options);
        copies.running.spawn(async { panic!("joined by add") });
        copies
            .add(Resource::Folder, Location::Local("x".into()))
            .await;
        copies.running.spawn(async { panic!("joined by drain") });
        assert!(!copies.drain().await);
        assert!(matches!(
            copies.finish().await,
            Err(Error::PartialFailure(2))
        ));
    }
}
