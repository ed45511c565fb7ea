//! Copies things from anywhere to anywhere, several at the same time.

use std::fs;
use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Instant;

use auth::encoded;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::{HeaderMap, HeaderValue, Method};
use indicatif::{ProgressBar, ProgressStyle};
use s3wire::ChecksumAlgorithm;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::ask::Ask;
use crate::error::Error;
use crate::flow::{Flow, Object, PIECE_LEN};
use crate::list::Found;
use crate::memory::Memory;
use crate::moving::Source;
use crate::place::{Place, Remote, utf8};
use crate::preserved::{self, Preserved};
use crate::save::save;
use crate::say::size;
use crate::session::{Session, Thing};
use crate::sum::ALGORITHM;
use crate::tags;
use crate::upload::{Parts, Upload, carried};

/// How many things are copied at the same time, and how many of them may be large: these have pieces in memory.
const AT_ONCE: usize = 16;
const LARGE_AT_ONCE: usize = 2;
/// From this length on a server copies in parts of it, so that no request takes long.
const COPIED_PART_LEN: u64 = 128 << 20;
/// The most that S3 takes by one request.
pub(crate) const WHOLE_LEN_MAX: u64 = 5 << 30;

/// How copies are made.
#[derive(Default)]
pub(crate) struct Manner {
    /// What is kept with each, instead of what would be.
    pub(crate) headers: HeaderMap,
    /// `name=value&…`, encoded.
    pub(crate) tags: Option<HeaderValue>,
    /// Whether what was copied is removed.
    pub(crate) moves: bool,
    /// Whether files keep mode, owner and times.
    pub(crate) preserves: bool,
    /// Whether no object is made in parts.
    pub(crate) whole: bool,
    pub(crate) parts: Parts,
    /// How many things are copied at the same time, if somebody said.
    pub(crate) at_once: Option<NonZeroUsize>,
    /// Whether only the total is told.
    pub(crate) summary: bool,
    /// The sum that was asked for.
    pub(crate) algorithm: Option<ChecksumAlgorithm>,
}

impl Manner {
    /// How an object is made that would have these headers.
    pub(crate) fn upload(
        &self,
        session: &Session,
        to: &Remote,
        mut headers: HeaderMap,
    ) -> Result<Upload, Error> {
        headers.extend(self.headers.clone());
        headers.extend(session.transit.ciphers.to_make(to));
        if let Some(tags) = &self.tags {
            headers.insert("x-amz-tagging", tags.clone());
        }
        Ok(Upload {
            server: session.server(&to.alias)?,
            to: to.clone(),
            headers,
            algorithm: self.algorithm.unwrap_or(ALGORITHM),
            parts: self.parts,
            meter: None,
        })
    }
}

/// Copies things. Those that fail are told, and the rest goes on.
pub(crate) struct Copier {
    session: Arc<Session>,
    manner: Manner,
    meter: ProgressBar,
    large: Semaphore,
    began: Instant,
    /// All of which is known that it must be copied.
    total: AtomicU64,
    count: AtomicUsize,
    done: AtomicU64,
    failed: AtomicUsize,
    /// Whether one failed that was begun.
    broke: AtomicBool,
}

/// Copies that were begun.
pub(crate) struct Copies {
    copier: Arc<Copier>,
    running: JoinSet<()>,
}

impl Copies {
    pub(crate) fn new(session: &Arc<Session>, manner: Manner) -> Self {
        let meter = match session.say.shows_progress() {
            true => ProgressBar::new(0).with_style(style()),
            false => ProgressBar::hidden(),
        };
        let copier = Copier {
            session: Arc::clone(session),
            manner,
            meter,
            large: Semaphore::new(LARGE_AT_ONCE),
            began: Instant::now(),
            total: AtomicU64::new(0),
            count: AtomicUsize::new(0),
            done: AtomicU64::new(0),
            failed: AtomicUsize::new(0),
            broke: AtomicBool::new(false),
        };
        Self {
            copier: Arc::new(copier),
            running: JoinSet::new(),
        }
    }

    /// Begins a copy as soon as there is room for it.
    pub(crate) async fn add(&mut self, from: Thing, to: Place) {
        let at_once = self
            .copier
            .manner
            .at_once
            .map_or(AT_ONCE, NonZeroUsize::get);
        while self.running.len() >= at_once {
            self.running.join_next().await;
        }
        let copier = Arc::clone(&self.copier);
        let len = match &from {
            Thing::File(_, found) | Thing::Object(Object { found, .. }) => found.size,
            Thing::Folder => 0,
        };
        copier.total.fetch_add(len, Relaxed);
        copier.count.fetch_add(1, Relaxed);
        copier.meter.inc_length(len);
        self.running.spawn(async move {
            if let Err(error) = copier.copy(from, &to, len).await {
                copier.broke.store(true, Relaxed);
                copier.fail(&error);
            }
        });
    }

    /// Says that something cannot be copied.
    pub(crate) fn fail(&self, error: &Error) {
        self.copier.fail(error);
    }

    /// How many were begun, and how large they are.
    pub(crate) fn so_far(&self) -> (usize, u64) {
        (
            self.copier.count.load(Relaxed),
            self.copier.total.load(Relaxed),
        )
    }

    /// Waits for all that were begun. Whether they were made, since this was asked last.
    pub(crate) async fn went_well(&mut self) -> bool {
        while self.running.join_next().await.is_some() {}
        !self.copier.broke.swap(false, Relaxed)
    }

    /// Waits for all of them. Fails if one did.
    pub(crate) async fn finish(mut self) -> Result<(), Error> {
        self.went_well().await;
        let copier = self.copier;
        copier.meter.finish_and_clear();
        let (total, done) = (copier.total.load(Relaxed), copier.done.load(Relaxed));
        let nanos = copier.began.elapsed().as_nanos().max(1);
        let speed = u64::try_from(u128::from(done) * 1_000_000_000 / nanos).unwrap_or(u64::MAX);
        let record =
            json!({ "total": total, "transferred": done, "duration": nanos, "speed": speed });
        let line = format!(
            "Total: {}, Transferred: {}, Speed: {}/s",
            size(total),
            size(done),
            size(speed)
        );
        let failed = copier.failed.load(Relaxed);
        let is_awaited = copier.manner.summary || copier.session.say.json && failed == 0;
        if copier.count.load(Relaxed) > 0 || is_awaited {
            copier.session.say.tell(record, line)?;
        }
        match failed {
            0 => Ok(()),
            failed => Err(Error::Incomplete(failed)),
        }
    }
}

/// A copy in the fields of `mc`, with how many there are so far and how large. A removal has no source.
pub(crate) fn record(from: &str, to: &Place, len: u64, (count, total): (usize, u64)) -> Value {
    json!({
        "source": from, "target": to.to_string(), "size": len, "totalCount": count, "totalSize": total, "eventTime": "", "eventType": "",
    })
}

fn style() -> ProgressStyle {
    let template = "{binary_bytes} of {binary_total_bytes} {wide_bar} {percent}% {binary_bytes_per_sec} ETA {eta}";
    let style = ProgressStyle::with_template(template);
    style.unwrap_or_else(|_| ProgressStyle::default_bar())
}

impl Copier {
    fn fail(&self, error: &Error) {
        self.failed.fetch_add(1, Relaxed);
        let session = &self.session;
        self.meter
            .suspend(|| session.say.failure(&session.program, error));
    }

    async fn copy(&self, from: Thing, to: &Place, len: u64) -> Result<(), Error> {
        if self.manner.whole && len > WHOLE_LEN_MAX && matches!(to, Place::Remote(_)) {
            return Err(Error::Usage(format!(
                "`{to}` is too large for --disable-multipart"
            )));
        }
        if let Place::Remote(to) = to {
            self.manner.parts.must_hold(len, to)?;
        }
        let moved = match self.manner.moves {
            true => Some(Source::of(&self.session, &from, to).await?),
            false => None,
        };
        let _turn = match len > PIECE_LEN {
            true => self.large.acquire().await.ok(),
            false => None,
        };
        let source = match from {
            Thing::File(path, found) => {
                self.copy_file(&path, &found, to).await?;
                Place::Local(path)
            }
            Thing::Object(object) => {
                let remote = object.remote.clone();
                self.copy_object(object, to).await?;
                Place::Remote(remote)
            }
            Thing::Folder => return Ok(()),
        };
        if let Some(moved) = moved {
            moved.remove().await?;
        }
        self.done.fetch_add(len, Relaxed);
        let (total, count) = (self.total.load(Relaxed), self.count.load(Relaxed));
        let from = match &source {
            Place::Local(_) => self.session.url(&source)?,
            Place::Remote(remote) => remote.to_string(),
        };
        let record = record(&from, to, len, (count, total));
        match self.session.say.shows_progress() || self.manner.summary {
            true => Ok(()),
            false => self
                .session
                .say
                .tell(record, format!("`{source}` -> `{to}`")),
        }
    }

    async fn copy_file(&self, path: &Path, found: &Found, to: &Place) -> Result<(), Error> {
        let flow = Flow::of_file(path, 0..found.size)?;
        let kept = match self.manner.preserves {
            true => Preserved::of_file(path)?,
            false => Preserved::default(),
        };
        let remote = match to {
            Place::Local(to) => return save(flow, to, &kept, self.manner.moves).await,
            Place::Remote(remote) => remote,
        };
        let kind = mime_guess::from_path(path).first_or_octet_stream();
        let mut headers = HeaderMap::new();
        if let Ok(kind) = HeaderValue::from_str(kind.as_ref()) {
            headers.insert("content-type", kind);
        }
        let mut upload = self.upload(remote, headers)?;
        // What was begun in another manner, or with another key, is another upload.
        let manner = format!(
            "{:?}",
            (&upload.headers, upload.algorithm, self.manner.preserves)
        );
        if self.manner.preserves {
            upload.headers.insert(preserved::HEADER, value(&kept.0)?);
        }
        if self.manner.whole {
            return upload.run_whole(flow).await;
        }
        let memory = || {
            let path = fs::canonicalize(path).ok()?;
            let modified = found.modified.as_millis().to_string();
            let what = [
                upload.server.url(),
                remote.to_string(),
                utf8(&path).ok()?.to_owned(),
                found.size.to_string(),
                modified,
                manner,
            ];
            Memory::of(
                self.session.config.directory(),
                &what.each_ref().map(String::as_str),
            )
        };
        let memory = if found.size > PIECE_LEN {
            memory()
        } else {
            None
        };
        upload.run(flow, memory).await
    }

    fn upload(&self, to: &Remote, headers: HeaderMap) -> Result<Upload, Error> {
        let mut upload = self.manner.upload(&self.session, to, headers)?;
        upload.meter = Some(self.meter.clone());
        Ok(upload)
    }

    async fn copy_object(&self, object: Object, to: &Place) -> Result<(), Error> {
        let remote = match to {
            Place::Local(to) => {
                let kept = match self.manner.preserves {
                    true => Preserved::of_object(object.clone()).await?,
                    false => Preserved::default(),
                };
                let flow = object.flow(Some(self.meter.clone())).await?;
                return save(flow, to, &kept, self.manner.moves).await;
            }
            Place::Remote(remote) => remote,
        };
        let is_same = object.remote.alias == remote.alias;
        let as_it_is = self.manner.headers.is_empty()
            && self.manner.tags.is_none()
            && self.manner.algorithm.is_none();
        if is_same {
            self.meter.inc(object.found.size);
        }
        if is_same && as_it_is && object.found.size <= COPIED_PART_LEN {
            return copy_whole(&object, &self.upload(remote, HeaderMap::new())?).await;
        }
        let object = object.whole().await?;
        let head = object.head.as_ref();
        let mut headers = head.map(|head| carried(&head.headers)).unwrap_or_default();
        let tagged =
            head.is_some_and(|head| !matches!(head.header("x-amz-tagging-count"), "" | "0"));
        if tagged && self.manner.tags.is_none() {
            let tags =
                tags::read(&object.server, &object.remote, object.version.as_deref()).await?;
            headers.insert("x-amz-tagging", tags::header(&tags)?);
        }
        let mut upload = self.upload(remote, headers)?;
        if !is_same {
            let flow = object.flow(None).await?;
            return match self.manner.whole {
                true => upload.run_whole(flow).await,
                false => upload.run(flow, None).await,
            };
        }
        if object.found.size > COPIED_PART_LEN && !self.manner.whole {
            return match copy_in_parts(&object, &upload, Some(upload.algorithm)).await {
                // MinIO sums no parts that it copies.
                Err(error)
                    if error.code() == "InvalidArgument" && self.manner.algorithm.is_none() =>
                {
                    copy_in_parts(&object, &upload, None).await
                }
                done => done,
            };
        }
        if let Some(algorithm) = self.manner.algorithm {
            upload
                .headers
                .insert("x-amz-checksum-algorithm", value(algorithm.as_str())?);
        }
        for what in ["x-amz-metadata-directive", "x-amz-tagging-directive"] {
            upload
                .headers
                .insert(what, HeaderValue::from_static("REPLACE"));
        }
        copy_whole(&object, &upload).await
    }
}

/// What a server is told of an object that it is to copy.
fn source(object: &Object) -> Result<HeaderMap, Error> {
    let from = &object.remote;
    let key: Vec<String> = from.key.split('/').map(encoded).collect();
    let mut source = format!("/{}/{}", from.bucket, key.join("/"));
    if let Some(version) = &object.version {
        source.push_str("?versionId=");
        source.push_str(&encoded(version));
    }
    let mut headers = object.server.transit.ciphers.to_copy(from);
    headers.insert("x-amz-copy-source", value(&source)?);
    let tag = format!("\"{}\"", object.found.etag);
    headers.insert("x-amz-copy-source-if-match", value(&tag)?);
    Ok(headers)
}

fn value(text: &str) -> Result<HeaderValue, Error> {
    HeaderValue::from_str(text).map_err(|_| Error::Unclear(text.to_owned()))
}

/// Has a server copy what it has.
async fn copy_whole(object: &Object, upload: &Upload) -> Result<(), Error> {
    let ask = Ask::new(Method::PUT, &upload.to.bucket, &upload.to.key);
    let ask = ask.headers(&upload.headers).headers(&source(object)?);
    // The answer to a long one begins before it is done.
    upload
        .server
        .ask(&ask)
        .await?
        .document("CopyObjectResult")
        .map(drop)
}

/// The same for what is large.
async fn copy_in_parts(
    object: &Object,
    upload: &Upload,
    sum: Option<ChecksumAlgorithm>,
) -> Result<(), Error> {
    let (headers, len) = (source(object)?, object.found.size);
    let id = upload.initiate(sum).await?;
    let part = |(number, from): (u32, u64)| {
        let (id, to, mut headers) = (&id, len.min(from + part_len(len)), headers.clone());
        async move {
            headers.insert(
                "x-amz-copy-source-range",
                value(&format!("bytes={from}-{}", to - 1))?,
            );
            upload.copied_part(id, (number, to - from), &headers).await
        }
    };
    let starts = (1..).zip((0..len.div_ceil(part_len(len))).map(|number| number * part_len(len)));
    let parts: Result<Vec<_>, Error> = stream::iter(starts)
        .map(part)
        .buffered(LARGE_AT_ONCE)
        .try_collect()
        .await;
    let done = match parts {
        Ok(parts) => upload.complete(&id, &parts).await,
        Err(error) => Err(error),
    };
    if done.is_err() {
        upload.abort(&id).await;
    }
    done
}

fn part_len(len: u64) -> u64 {
    COPIED_PART_LEN.max(len.div_ceil(10_000))
}
