//! Downloads folders and selections as ZIP archives. Objects are streamed one at a time.

mod encoder;
mod names;

use std::collections::BTreeSet;
use std::sync::Arc;

use admission::Connection;
use bytes::Bytes;
use futures_util::stream::try_unfold;
use http::header::{CONTENT_DISPOSITION, CONTENT_TYPE, LAST_MODIFIED};
use http::{HeaderValue, Response};
use http_body::{Body, Frame};
use http_body_util::{BodyExt, StreamBody};
use s3_client::{ListKind, ListQuery};
use s3_types::{ErrorCode, S3Error, parse_http_date};
use server_host::clock_ms;
use server_http::console_counters::ZipResult;
use server_http::counters::Metrics;
use server_http::listen::BodyError;
use tokio::task::yield_now;
use types::{ObjectKey, Timestamp};

use self::encoder::ZipEncoder;
use self::names::{EntryNames, folder_name};
use crate::api_client::{ApiClient, ApiRequest, check_status, read_document};
use crate::context::RequestContext;
use crate::error::Error;
use crate::objects::content_disposition;
use crate::response::{ConsoleBody, ConsoleResponse, bytes_response};

/// Memory for the entry list of one archive, in bytes: about 100,000 keys of 100 bytes.
const MEMORY_MAX: usize = 32 << 20;
/// Memory per entry besides two copies of its name, in bytes.
const ENTRY_OVERHEAD: usize = 128;
/// Maximum number of objects and folders that one request names.
const SELECTED_MAX: usize = 1000;
/// The entry that lists the objects that could not be read.
const SKIPPED_LIST: &str = "SKIPPED-OBJECTS.txt";
/// The entry that lists the objects whose entries have other names.
const RENAMED_LIST: &str = "RENAMED-OBJECTS.txt";

/// Streams the objects under `prefix`, or the objects and folders that `name` selects there.
///
/// The keys are listed first, so that a denied or oversized folder gets an error response.
pub(crate) async fn download(
    ctx: &RequestContext<'_>,
    client: ApiClient,
) -> Result<ConsoleResponse, Error> {
    let mut record = DownloadRecord {
        metrics: Arc::clone(&ctx.console.options.metrics),
        result: ZipResult::Canceled,
    };
    let prefix = ctx.query.value("prefix").unwrap_or_default();
    let opened = open_archive(ctx, client, prefix).await;
    let (first, archive) = opened.inspect_err(|_| record.result = ZipResult::Failed)?;
    let path = format!("{}/{prefix}", archive.bucket);
    let stream = try_unfold(
        (first, archive, record),
        |(first, mut archive, mut record)| async move {
            let chunk = match first {
                Some(chunk) => Ok(Some(chunk)),
                None => archive.next_chunk().await,
            };
            record.observe(&chunk);
            let chunk = chunk.map_err(|error| error.message)?;
            Ok::<_, BodyError>(chunk.map(|chunk| (Frame::data(chunk), (None, archive, record))))
        },
    );
    let mut response = Response::new(StreamBody::new(stream).boxed_unsync());
    let file_name = format!("{}.zip", path.trim_end_matches('/'));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/zip"));
    headers.insert(
        CONTENT_DISPOSITION,
        content_disposition("attachment", &file_name),
    );
    Ok(response)
}

/// Counts a download in the metrics when it is dropped.
struct DownloadRecord {
    metrics: Arc<Metrics>,
    result: ZipResult,
}

impl DownloadRecord {
    fn observe(&mut self, chunk: &Result<Option<Bytes>, Error>) {
        match chunk {
            Ok(Some(chunk)) => self.metrics.console.zip_bytes.inc_by(chunk.len() as u64),
            Ok(None) => self.result = ZipResult::Completed,
            Err(_) => self.result = ZipResult::Failed,
        }
    }
}

impl Drop for DownloadRecord {
    fn drop(&mut self) {
        self.metrics.console.record_zip_download(self.result);
    }
}

/// Lists the selected keys, and returns the first bytes of the archive with the remainder.
async fn open_archive(
    ctx: &RequestContext<'_>,
    client: ApiClient,
    prefix: &str,
) -> Result<(Option<Bytes>, Archive), Error> {
    let bucket = ctx.required("bucket")?;
    let mut keys = KeyList::default();
    let connection = Connection::of(ctx.head)?;
    for name in selected_names(ctx, prefix)? {
        let key = format!("{prefix}{name}");
        if key == prefix || key.ends_with('/') {
            keys.add_folder(&client, bucket, &key, connection).await?;
        } else {
            keys.add(key, connection)?;
        }
    }
    let folder = prefix.trim_end_matches(|c| c != '/');
    let mut names = EntryNames::default();
    for key in &keys.keys {
        let stored = names.reserve_folders(key.strip_prefix(folder).unwrap_or(key));
        connection.try_reserve_memory(stored)?;
    }
    let mut archive = Archive {
        client,
        connection: Arc::clone(connection),
        bucket: bucket.to_owned(),
        folder: folder.to_owned(),
        keys,
        names,
        encoder: ZipEncoder::default(),
        body: None,
        skipped: String::new(),
        renamed: String::new(),
        is_finished: false,
    };
    // Opening the first object now lets a revoked session get an error response as well.
    Ok((archive.next_chunk().await?, archive))
}

/// Returns the selected names relative to `prefix`. An empty one stands for the whole folder.
///
/// The caller is not authorized yet, so the limits keep a small request from taking much memory.
fn selected_names<'a>(
    ctx: &'a RequestContext<'_>,
    prefix: &str,
) -> Result<BTreeSet<&'a str>, Error> {
    let pairs = ctx.query.pairs().filter(|(name, _)| *name == "name");
    let mut names: BTreeSet<_> = pairs.map(|(_, name)| name).collect();
    if names.is_empty() {
        names.insert("");
    }
    if names.len() > SELECTED_MAX {
        return Err(Error::invalid(format!(
            "An archive can name at most {SELECTED_MAX} items. Download the whole folder."
        )));
    }
    let is_too_long = |name: &&str| prefix.len() + name.len() > ObjectKey::LEN_MAX;
    if names.iter().any(is_too_long) {
        Err(S3Error::too_large(ErrorCode::KeyTooLongError, ObjectKey::LEN_MAX as u64).into())
    } else {
        Ok(names)
    }
}

/// The keys that remain to be archived, and the bytes reserved for all entries.
#[derive(Default)]
struct KeyList {
    keys: BTreeSet<String>,
    reserved: usize,
}

impl KeyList {
    fn add(&mut self, key: String, connection: &Connection) -> Result<(), Error> {
        let cost = ENTRY_OVERHEAD + 2 * key.len();
        connection.try_reserve_memory(cost)?;
        self.reserved += cost;
        if self.reserved > MEMORY_MAX {
            return Err(Error::invalid(
                "The selection has too many objects for one ZIP archive. Download its subfolders \
                 separately, or use `sarsen mirror`.",
            ));
        }
        self.keys.insert(key);
        Ok(())
    }

    async fn add_folder(
        &mut self,
        client: &ApiClient,
        bucket: &str,
        prefix: &str,
        connection: &Connection,
    ) -> Result<(), Error> {
        let mut next = Some(ListQuery::new(ListKind::Objects, prefix));
        while let Some(query) = next {
            let request = ApiRequest::s3(bucket, "", &query.parameters())?;
            let body = read_document(client.send(request).await?).await?;
            let page = query.parse_page(&body);
            let page = page.ok_or_else(|| Error::internal("invalid listing"))?;
            for entry in page.entries {
                self.add(entry.version.key, connection)?;
            }
            next = page.next;
        }
        Ok(())
    }
}

/// An archive that is being sent.
struct Archive {
    client: ApiClient,
    connection: Arc<Connection>,
    bucket: String,
    /// The prefix that entry names omit.
    folder: String,
    keys: KeyList,
    names: EntryNames,
    encoder: ZipEncoder,
    /// The remaining data of the current entry.
    body: Option<ConsoleBody>,
    /// The contents of `SKIPPED_LIST`.
    skipped: String,
    /// The contents of `RENAMED_LIST`.
    renamed: String,
    is_finished: bool,
}

impl Archive {
    /// Returns the next bytes. An error aborts the response, so the download fails visibly.
    async fn next_chunk(&mut self) -> Result<Option<Bytes>, Error> {
        if let Some(body) = &mut self.body {
            let Some(frame) = body.frame().await else {
                self.body = None;
                return Ok(Some(self.encoder.end_entry()));
            };
            let data = frame
                .map_err(Error::internal)?
                .into_data()
                .unwrap_or_default();
            self.encoder.record_data(&data);
            return Ok(Some(data));
        }
        while let Some(key) = self.keys.keys.pop_first() {
            if let Some(header) = self.begin_object(&key).await? {
                return Ok(Some(header));
            }
            // A denied request does no I/O, so a series of them would block this thread.
            yield_now().await;
        }
        let lists = [
            (SKIPPED_LIST, &mut self.skipped),
            (RENAMED_LIST, &mut self.renamed),
        ];
        if let Some((name, text)) = lists.into_iter().find(|(_, text)| !text.is_empty()) {
            let text = std::mem::take(text);
            let name = self.names.allocate(name);
            let now = Timestamp::from_millis(clock_ms());
            let header = self.encoder.begin_entry(name, text.len() as u64, now);
            self.body = Some(bytes_response("text/plain", text.into()).into_body());
            return Ok(Some(header));
        }
        let was_finished = std::mem::replace(&mut self.is_finished, true);
        Ok((!was_finished).then(|| std::mem::take(&mut self.encoder).finish()))
    }

    /// Opens an object and returns the header of its entry, or `None` if it gets no entry.
    async fn begin_object(&mut self, key: &str) -> Result<Option<Bytes>, Error> {
        let response = self
            .client
            .send(ApiRequest::s3(&self.bucket, key, &[])?)
            .await?;
        // The lookup of each object takes a request slot, which a slow client must not keep.
        self.connection.begin_download(0)?;
        let (head, body) = match check_status(response).await {
            Ok(response) => response.into_parts(),
            Err(error) if error.status.is_client_error() => {
                self.skipped += &format!("{}: {}\n", key.escape_debug(), error.code);
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        let size = body.size_hint().exact();
        let modified = head.headers.get(LAST_MODIFIED);
        let modified = modified.and_then(|time| parse_http_date(time.to_str().ok()?));
        let (size, modified) = size
            .zip(modified)
            .ok_or_else(|| Error::internal("GetObject returned no size or time"))?;
        let path = key.strip_prefix(&self.folder).unwrap_or(key);
        let name = match path.strip_suffix('/') {
            // The marker of the archived folder itself.
            None if path.is_empty() && size == 0 => return Ok(None),
            Some(folder) if size == 0 => folder_name(folder),
            _ => self.names.allocate(path),
        };
        if name != path {
            self.renamed += &format!("{} -> {name}\n", key.escape_debug());
        }
        self.body = Some(body);
        Ok(Some(self.encoder.begin_entry(name, size, modified)))
    }
}
