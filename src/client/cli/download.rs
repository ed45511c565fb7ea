//! Streams an object in concurrent ranges, each of which resumes after a dropped connection.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::{self, ErrorKind, IoSlice, Seek, SeekFrom, Write};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use http::{Method, StatusCode};
use indicatif::ProgressBar;
use parking_lot::Mutex;
use s3_client::{ApiResponse, ByteStream};
use s3_types::{Checksum, ChecksumAlgorithm, Checksummer};
use support::Backoff;
use tokio::sync::mpsc;
use tokio::task::{spawn, spawn_blocking};
use tokio::time::sleep;

use crate::buffers::{BLOCK_LEN, BufferPool};
use crate::checksum::ChecksumVerifier;
use crate::chunk_stream::{ChunkStream, PartSize, RemoteObject, part_len_for, split_range};
use crate::copy::header_value;
use crate::error::Error;

/// The size of a ranged request, and the most that each reads ahead of an ordered consumer.
pub(crate) const RANGE_LEN: u64 = 16 << 20;
/// The number of concurrent requests for one object.
const RANGE_CONCURRENCY: usize = 4;
/// How many responses in a row may end without any data.
const MAX_ATTEMPTS: u32 = 6;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::MAX);

/// The download of an object or of a range of it. It fails if the object is replaced.
pub(crate) struct Download {
    source: Arc<Source>,
    range: Range<u64>,
    /// The response for all of `range`, if it has been requested.
    body: Option<ByteStream>,
    verifier: Option<ChecksumVerifier>,
}

/// What the requests of a download share.
struct Source {
    object: RemoteObject,
    progress: Option<ProgressBar>,
    buffers: BufferPool,
}

impl Download {
    /// Starts at byte `start`. Checksums cover the whole object, so only that is verified.
    pub(crate) async fn start(
        object: RemoteObject,
        start: u64,
        progress: Option<ProgressBar>,
    ) -> Result<Self, Error> {
        let mut download = if start == 0 && object.entry.size <= RANGE_LEN {
            Self::request(object, None, progress).await?
        } else {
            let object = object.with_metadata().await?;
            Self::new(start..object.entry.size, object, None, progress)
        };
        let object = &download.source.object;
        if let Some(head) = object.head.as_ref().filter(|_| start == 0) {
            download.verifier = object.verifier(head).await?;
        }
        Ok(download)
    }

    /// Downloads one part of a multipart object, without verification.
    pub(crate) async fn start_part(object: RemoteObject, number: u32) -> Result<Self, Error> {
        Self::request(object, Some(number), None).await
    }

    /// Requests the object or one part. The response replaces what is known about the object.
    async fn request(
        mut object: RemoteObject,
        part: Option<u32>,
        progress: Option<ProgressBar>,
    ) -> Result<Self, Error> {
        let mut request = object.request(Method::GET);
        if let Some(number) = part {
            request = request.query("partNumber", &number.to_string());
        }
        let response = object.client.open(&request).await?;
        let head = ApiResponse {
            status: StatusCode::OK,
            headers: response.headers,
            body: Bytes::new(),
        };
        object.check_response(&head)?;
        let len = head.header("content-length").parse().ok();
        let range = content_range(head.header("content-range"));
        let range = range.unwrap_or(0..len.unwrap_or(object.entry.size));
        object.entry.etag = head.header("etag").trim_matches('"').to_owned();
        object.head = Some(Arc::new(head));
        Ok(Self::new(range, object, Some(response.body), progress))
    }

    fn new(
        range: Range<u64>,
        object: RemoteObject,
        body: Option<ByteStream>,
        progress: Option<ProgressBar>,
    ) -> Self {
        let source = Source {
            object,
            progress,
            buffers: BufferPool::default(),
        };
        Self {
            source: Arc::new(source),
            range,
            body,
            verifier: None,
        }
    }

    /// Streams the data in order.
    pub(crate) fn into_stream(self) -> ChunkStream {
        let name = self.source.object.remote.to_string();
        let part_size = PartSize::ForLen(self.range.end);
        let blocks = match self.body {
            Some(body) => RangeReader::new(self.source, self.range, Some(body)).into_blocks(),
            None => read_ahead(self.source, self.range),
        };
        ChunkStream::new(name, blocks, part_size, self.verifier)
    }

    /// Returns the ranges for [`Self::write_ranges`], or `None` if the data must be read in order.
    pub(crate) fn independent_ranges(&self) -> Option<Vec<Range<u64>>> {
        if self.body.is_some() || self.range.start > 0 {
            return None;
        }
        let len = self.range.end;
        let ranges = split_range(0..len, part_len_for(len)).collect();
        match &self.verifier {
            Some(verifier) => verifier.independent_ranges(ranges),
            None => Some(ranges),
        }
    }

    /// Writes each range to its offset in `file` as it arrives, and verifies the whole.
    pub(crate) async fn write_ranges(
        self,
        ranges: Vec<Range<u64>>,
        file: File,
        path: &Path,
    ) -> Result<(), Error> {
        // File systems serialize these writes too, but with a lock that spins.
        let file = Arc::new(Mutex::new(file));
        let algorithm = self.verifier.as_ref().and_then(ChecksumVerifier::algorithm);
        let write = |(index, range): (usize, Range<u64>)| {
            let len = range.end - range.start;
            let source = Arc::clone(&self.source);
            let written = write_range(source, range, algorithm, Arc::clone(&file), path);
            async move { Ok::<_, Error>((index, written.await?.map(|checksum| (checksum, len)))) }
        };
        let writes = stream::iter(ranges.into_iter().enumerate()).map(write);
        let written: BTreeMap<_, _> = writes
            .buffer_unordered(RANGE_CONCURRENCY)
            .try_collect()
            .await?;
        let checksums: Vec<_> = written.into_values().flatten().collect();
        match self.verifier {
            Some(verifier) if !verifier.verify_ranges(&checksums) => {
                let name = self.source.object.remote.to_string();
                Err(s3_client::Error::ChecksumMismatch(name).into())
            }
            _ => Ok(()),
        }
    }
}

/// Writes one range, and returns its checksum if there is an `algorithm`.
async fn write_range(
    source: Arc<Source>,
    range: Range<u64>,
    algorithm: Option<ChecksumAlgorithm>,
    file: Arc<Mutex<File>>,
    path: &Path,
) -> Result<Option<Checksum>, Error> {
    let mut hasher = algorithm.map(Checksummer::new);
    let mut offset = range.start;
    let mut reader = RangeReader::new(source, range, None);
    while let Some(frames) = reader.read_frames().await? {
        let len: usize = frames.iter().map(Bytes::len).sum();
        let file = Arc::clone(&file);
        let write = spawn_blocking(move || {
            if let Some(hasher) = &mut hasher {
                frames.iter().for_each(|frame| hasher.update(frame));
            }
            write_frames(&mut file.lock(), offset, &frames).map(|()| hasher)
        });
        hasher = write.await?.map_err(Error::file(path))?;
        offset += len as u64;
    }
    Ok(hasher.map(Checksummer::finish))
}

fn write_frames(file: &mut File, offset: u64, frames: &[Bytes]) -> io::Result<()> {
    let mut slices: Vec<_> = frames.iter().map(|frame| IoSlice::new(frame)).collect();
    let mut slices = &mut slices[..];
    file.seek(SeekFrom::Start(offset))?;
    while !slices.is_empty() {
        match file.write_vectored(slices) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(len) => IoSlice::advance_slices(&mut slices, len),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Reads the ranges of `range` concurrently, and yields their blocks in order.
fn read_ahead(source: Arc<Source>, range: Range<u64>) -> BoxStream<'static, Result<Bytes, Error>> {
    let mut readers = split_range(range, RANGE_LEN).map(move |range| {
        let (sender, mut receiver) = mpsc::channel(RANGE_LEN as usize / BLOCK_LEN);
        let mut blocks = RangeReader::new(Arc::clone(&source), range, None).into_blocks();
        let task = spawn(async move {
            while let Some(block) = blocks.try_next().await?
                && sender.send(block).await.is_ok()
            {}
            Ok::<(), Error>(())
        });
        // The channel also closes if the task fails.
        let failure = stream::once(task).filter_map(async |joined| {
            let result = joined.unwrap_or_else(|error| Err(error.into()));
            result.err().map(Err)
        });
        let received = stream::poll_fn(move |context| receiver.poll_recv(context));
        received.map(Ok).chain(failure)
    });
    let mut started = VecDeque::new();
    let in_order = std::iter::from_fn(move || {
        started.extend(readers.by_ref().take(RANGE_CONCURRENCY - started.len()));
        started.pop_front()
    });
    stream::iter(in_order).flatten().boxed()
}

/// Reads one range, in as many requests as it takes.
struct RangeReader {
    source: Arc<Source>,
    /// The bytes that have not been received.
    missing: Range<u64>,
    /// The response for `missing`.
    body: Option<ByteStream>,
    /// Received bytes that did not fit the last block.
    frame: Bytes,
}

impl RangeReader {
    fn new(source: Arc<Source>, missing: Range<u64>, body: Option<ByteStream>) -> Self {
        Self {
            source,
            missing,
            body,
            frame: Bytes::new(),
        }
    }

    /// Streams the data in reused blocks. A frame can keep a much larger allocation alive.
    fn into_blocks(self) -> BoxStream<'static, Result<Bytes, Error>> {
        let blocks = stream::try_unfold(self, async |mut reader| {
            let Some(frames) = reader.read_frames().await? else {
                return Ok(None);
            };
            let mut block = reader.source.buffers.take();
            block.clear();
            block.reserve_exact(BLOCK_LEN);
            for frame in frames {
                block.extend_from_slice(&frame);
            }
            Ok(Some((reader.source.buffers.share(block), reader)))
        });
        blocks.boxed()
    }

    /// Returns the frames of the next block. They can be as short as a TLS record.
    async fn read_frames(&mut self) -> Result<Option<Vec<Bytes>>, Error> {
        let mut frames = Vec::new();
        let mut left = BLOCK_LEN;
        while left > 0 {
            if !self.frame.is_empty() {
                let frame = self.frame.split_to(self.frame.len().min(left));
                left -= frame.len();
                frames.push(frame);
            } else if let Some(frame) = self.receive().await? {
                self.frame = frame;
            } else {
                break;
            }
        }
        Ok((!frames.is_empty()).then_some(frames))
    }

    /// Returns the next frame, or `None` once the range is complete.
    async fn receive(&mut self) -> Result<Option<Bytes>, Error> {
        let object = &self.source.object;
        let mut backoff = BACKOFF;
        let mut attempts = 1;
        loop {
            let mut body = match self.body.take() {
                Some(body) => body,
                None if self.missing.is_empty() => return Ok(None),
                None => request_range(object, self.missing.clone()).await?,
            };
            let reason = match body.next().await {
                Some(Ok(frame)) => {
                    self.missing.start += frame.len() as u64;
                    if self.missing.start > self.missing.end {
                        return Err(Error::InvalidResponse(object.remote.to_string()));
                    }
                    if let Some(progress) = &self.source.progress {
                        progress.inc(frame.len() as u64);
                    }
                    self.body = Some(body);
                    return Ok(Some(frame));
                }
                _ if self.missing.is_empty() => return Ok(None),
                Some(Err(error)) => error.to_string(),
                None => "the response is incomplete".to_owned(),
            };
            if attempts == MAX_ATTEMPTS {
                let url = object.client.url();
                return Err(s3_client::Error::Unreachable { url, reason }.into());
            }
            attempts += 1;
            sleep(backoff.next_delay()).await;
        }
    }
}

/// Requests a range that is not empty, provided that the object still has its ETag.
async fn request_range(object: &RemoteObject, range: Range<u64>) -> Result<ByteStream, Error> {
    let bytes = format!("bytes={}-{}", range.start, range.end - 1);
    let etag = format!("\"{}\"", object.entry.etag);
    let request = object.request(Method::GET);
    let request = request.header("range", header_value(&bytes)?);
    let request = request.header("if-match", header_value(&etag)?);
    let response = object.client.open(&request).await?;
    let header = |name| response.headers.get(name)?.to_str().ok();
    let received = match header("content-range") {
        Some(text) => content_range(text),
        None => header("content-length").and_then(|len| Some(0..len.parse().ok()?)),
    };
    if received == Some(range) {
        Ok(response.body)
    } else {
        Err(Error::InvalidResponse(object.remote.to_string()))
    }
}

/// Parses a `Content-Range` header (RFC 9110, 14.4).
fn content_range(text: &str) -> Option<Range<u64>> {
    let (range, _) = text.strip_prefix("bytes ")?.split_once('/')?;
    let (first, last) = range.split_once('-')?;
    Some(first.parse().ok()?..last.parse::<u64>().ok()?.checked_add(1)?)
}
