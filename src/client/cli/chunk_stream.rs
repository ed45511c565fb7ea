//! Chunked reading of files, objects and standard input, with read-ahead.

use std::fs::{self, File};
use std::io::{self, BufRead, Read, StdinLock, stdin};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use http::{HeaderMap, HeaderValue, Method};
use indicatif::ProgressBar;
use s3_client::{ApiRequest, ApiResponse, S3Client};
use tokio::task::{spawn, spawn_blocking};

use crate::checksum::ChecksumVerifier;
use crate::error::Error;
use crate::list::ListEntry;
use crate::location::RemotePath;

/// Minimum number of bytes per transfer request. Only the last chunk may be shorter.
pub(crate) const MIN_CHUNK_LEN: u64 = 16 << 20;
/// S3's limit on the number of parts in a multipart upload.
pub(crate) const MAX_PARTS: u64 = 10_000;
/// Bytes read ahead per stream, in addition to the chunk being consumed.
const READ_AHEAD_LEN: u64 = 64 << 20;

/// An ordered stream of chunks, with optional checksum verification.
pub(crate) struct ChunkStream {
    name: String,
    chunks: BoxStream<'static, Result<Bytes, Error>>,
    verifier: Option<ChecksumVerifier>,
}

impl ChunkStream {
    /// Returns the next chunk, or `None` at the end.
    ///
    /// A checksum mismatch is reported only after the last chunk, in place of `None`.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        let Some(bytes) = self.chunks.try_next().await? else {
            return if self.verifier.take().is_none_or(ChecksumVerifier::verify) {
                Ok(None)
            } else {
                Err(s3_client::Error::ChecksumMismatch(self.name.clone()).into())
            };
        };
        if let Some(verifier) = &mut self.verifier {
            verifier.update(&bytes);
        }
        Ok(Some(bytes))
    }

    /// Adds the length of every chunk to `progress`.
    pub(crate) fn with_progress(self, progress: ProgressBar) -> Self {
        let chunks = self
            .chunks
            .inspect_ok(move |chunk| progress.inc(chunk.len() as u64));
        Self {
            chunks: chunks.boxed(),
            ..self
        }
    }

    /// Regroups the data into chunks of `len` bytes. The last one may be shorter.
    pub(crate) fn rechunk(self, len: u64) -> Self {
        let len = usize::try_from(len).unwrap_or(usize::MAX);
        let start = (self.chunks.fuse(), Bytes::new());
        let chunks = stream::try_unfold(start, move |(mut chunks, mut rest)| async move {
            let mut chunk = Vec::new();
            while chunk.len() < len {
                if rest.is_empty() {
                    let Some(next) = chunks.try_next().await? else {
                        break;
                    };
                    rest = next;
                }
                chunk.extend_from_slice(&rest.split_to(rest.len().min(len - chunk.len())));
            }
            Ok((!chunk.is_empty()).then_some((Bytes::from(chunk), (chunks, rest))))
        });
        Self {
            chunks: chunks.boxed(),
            ..self
        }
    }

    /// Streams a byte range of a regular file.
    pub(crate) fn from_file(path: &Path, range: Range<u64>) -> Result<Self, Error> {
        if fs::metadata(path).is_ok_and(|metadata| !metadata.is_file()) {
            let path = path.display();
            return Err(Error::Usage(format!(
                "`{path}` is not a regular file, so its size is unknown: use pipe"
            )));
        }
        let file = Arc::new(File::open(path).map_err(Error::file(path))?);
        let path: Arc<Path> = path.into();
        let name = path.display().to_string();
        let read = move |(offset, len): (u64, usize)| {
            let file = Arc::clone(&file);
            let path = Arc::clone(&path);
            async move {
                let mut bytes = vec![0; len];
                file.read_exact_at(&mut bytes, offset)
                    .map_err(Error::file(&path))?;
                Ok(Bytes::from(bytes))
            }
        };
        Ok(Self {
            name,
            chunks: read_ahead(range, read),
            verifier: None,
        })
    }

    /// Wraps a stream of chunks that has no checksum.
    pub(crate) fn from_chunks(
        name: String,
        chunks: BoxStream<'static, Result<Bytes, Error>>,
    ) -> Self {
        Self {
            name,
            chunks,
            verifier: None,
        }
    }

    /// Streams standard input. The length is unknown, so the chunk size doubles every 1,000 chunks
    /// to stay within [`MAX_PARTS`].
    pub(crate) fn from_stdin() -> Self {
        Self::from_stdin_with(|input, number| {
            let mut bytes = Vec::new();
            let len = MIN_CHUNK_LEN << (number / 1000).min(10);
            input.take(len).read_to_end(&mut bytes).map(|_| bytes)
        })
    }

    /// Streams standard input without waiting for full chunks, for pipes that are slow or endless.
    pub(crate) fn from_stdin_unbuffered() -> Self {
        Self::from_stdin_with(|mut input, _| {
            let bytes = input.fill_buf()?.to_vec();
            input.consume(bytes.len());
            Ok(bytes)
        })
    }

    /// Streams standard input using `read_chunk`, which takes the chunk index and returns an empty
    /// chunk at the end of input.
    fn from_stdin_with(read_chunk: fn(StdinLock<'static>, u64) -> io::Result<Vec<u8>>) -> Self {
        let chunks = stream::try_unfold(0, move |number| async move {
            let read = spawn_blocking(move || read_chunk(stdin().lock(), number));
            let read = read.await?;
            let bytes = read.map_err(Error::file(Path::new("-")))?;
            Ok((!bytes.is_empty()).then_some((Bytes::from(bytes), number + 1)))
        });
        Self {
            name: "-".to_owned(),
            chunks: chunks.boxed(),
            verifier: None,
        }
    }
}

/// Reads the chunks of `range` concurrently and yields them in order.
fn read_ahead<R>(
    range: Range<u64>,
    read: impl Fn((u64, usize)) -> R + Send + 'static,
) -> BoxStream<'static, Result<Bytes, Error>>
where
    R: Future<Output = Result<Bytes, Error>> + Send + 'static,
{
    let start = range.start;
    let len = range.end.saturating_sub(range.start);
    let chunk = chunk_len(len);
    let starts = (0..len.div_ceil(chunk)).map(move |number| number * chunk);
    let chunks = starts.map(move |offset| {
        (
            start + offset,
            usize::try_from(chunk.min(len - offset)).unwrap_or(usize::MAX),
        )
    });
    let concurrency = usize::try_from(READ_AHEAD_LEN / chunk).unwrap_or(1).max(1);
    let reading = stream::iter(chunks).map(move |range| {
        let reading = spawn(read(range));
        async move { reading.await? }
    });
    reading.buffered(concurrency).boxed()
}

/// Returns a chunk size, in whole MiB, that splits `len` bytes into at most [`MAX_PARTS`] parts.
fn chunk_len(len: u64) -> u64 {
    const MIB: u64 = 1 << 20;
    len.div_ceil(MAX_PARTS)
        .div_ceil(MIB)
        .saturating_mul(MIB)
        .max(MIN_CHUNK_LEN)
}

/// An object, with its attributes as of a HEAD request or listing.
#[derive(Clone)]
pub(crate) struct RemoteObject {
    pub(crate) client: Arc<S3Client>,
    pub(crate) remote: RemotePath,
    pub(crate) version: Option<String>,
    pub(crate) entry: ListEntry,
    /// The HeadObject response, if it has been fetched.
    pub(crate) head: Option<Arc<ApiResponse>>,
}

impl RemoteObject {
    /// Looks up an object with HeadObject.
    pub(crate) async fn stat(
        client: Arc<S3Client>,
        remote: RemotePath,
        version: Option<String>,
    ) -> Result<Self, Error> {
        let mut object = Self {
            client,
            remote,
            version,
            entry: ListEntry::default(),
            head: None,
        };
        let head = match object.client.send(&object.request(Method::HEAD)).await {
            // A HEAD response has no body to distinguish bad credentials from a policy denial, so
            // get the error code from a one-byte GET.
            Err(error) if error.code() == "Forbidden" => {
                let first_byte = HeaderValue::from_static("bytes=0-0");
                let get_result = object
                    .client
                    .send(&object.request(Method::GET).header("range", first_byte))
                    .await;
                return Err(get_result.err().unwrap_or(error).into());
            }
            head => head?,
        };
        object.entry = ListEntry::from_head(&object.remote.key, &head);
        object.check_response(&head)?;
        object.head = Some(Arc::new(head));
        Ok(object)
    }

    /// Creates an object from a listing entry, pinned to the entry's version if it has one.
    pub(crate) fn from_listing(
        client: Arc<S3Client>,
        remote: RemotePath,
        entry: ListEntry,
    ) -> Self {
        Self {
            client,
            remote,
            version: entry.version.as_ref().map(|version| version.id.clone()),
            entry,
            head: None,
        }
    }

    /// Fetches the HeadObject response unless it is already present.
    pub(crate) async fn with_metadata(self) -> Result<Self, Error> {
        match self.head {
            Some(_) => Ok(self),
            None => Self::stat(self.client, self.remote, self.version).await,
        }
    }

    /// Returns the headers of the HeadObject response, which is fetched unless it is present.
    pub(crate) async fn headers(&self) -> Result<HeaderMap, Error> {
        let head = self.clone().with_metadata().await?.head;
        Ok(head.map(|head| head.headers.clone()).unwrap_or_default())
    }

    fn request(&self, method: Method) -> ApiRequest {
        let request = ApiRequest::new(method, &self.remote.bucket, &self.remote.key);
        let request = request.header("x-amz-checksum-mode", HeaderValue::from_static("ENABLED"));
        let request = request.headers(&self.client.transport.sse.access_headers(&self.remote));
        match &self.version {
            Some(version) => request.query("versionId", version),
            None => request,
        }
    }

    /// Streams the object's content. The stream fails if the object changes between requests.
    pub(crate) async fn download(
        self,
        progress: Option<ProgressBar>,
    ) -> Result<ChunkStream, Error> {
        self.download_from(0, progress).await
    }

    /// Streams the content from byte `start`. Checksums cover the whole object, so a partial
    /// download is not verified.
    pub(crate) async fn download_from(
        self,
        start: u64,
        progress: Option<ProgressBar>,
    ) -> Result<ChunkStream, Error> {
        let name = self.remote.to_string();
        let len = self.entry.size;
        let mut request = self.request(Method::GET);
        request.progress = progress;
        if len <= MIN_CHUNK_LEN && start == 0 {
            return Ok(ChunkStream {
                name,
                chunks: stream::once(async move { self.fetch(&request).await }).boxed(),
                verifier: None,
            });
        }
        let object = self.with_metadata().await?;
        let verifier = match &object.head {
            Some(head) if start == 0 => object.verifier(head).await?,
            _ => None,
        };
        if let Ok(etag) = HeaderValue::from_str(&format!("\"{}\"", object.entry.etag)) {
            request = request.header("if-match", etag);
        }
        let read = move |(offset, len): (u64, usize)| {
            let client = Arc::clone(&object.client);
            let request = request.clone();
            async move {
                let range = format!("bytes={offset}-{}", offset + len as u64 - 1);
                let range =
                    HeaderValue::from_str(&range).map_err(|_| Error::InvalidResponse(range))?;
                let response = client.send(&request.header("range", range)).await?;
                if response.body.len() == len {
                    Ok(response.body)
                } else {
                    Err(Error::InvalidResponse(client.url()))
                }
            }
        };
        Ok(ChunkStream {
            name,
            chunks: read_ahead(start..len, read),
            verifier,
        })
    }

    /// Downloads one part of a multipart object in a single request.
    pub(crate) async fn fetch_part(&self, number: u32) -> Result<Bytes, Error> {
        let request = self
            .request(Method::GET)
            .query("partNumber", &number.to_string());
        let response = self.client.send(&request).await?;
        self.check_response(&response)?;
        Ok(response.body)
    }

    /// Rejects a response that is not an object, such as a proxy's maintenance page.
    fn check_response(&self, response: &ApiResponse) -> Result<(), Error> {
        let etag = response.header("etag").trim_matches('"');
        // The object may have been replaced, and a file in a ZIP object may have no ETag.
        let is_from_s3 = response.headers.contains_key("x-amz-request-id");
        if is_from_s3 || !etag.is_empty() && etag == self.entry.etag {
            Ok(())
        } else {
            Err(Error::InvalidResponse(self.remote.to_string()))
        }
    }

    /// Downloads and verifies a small object in a single request.
    async fn fetch(&self, request: &ApiRequest) -> Result<Bytes, Error> {
        let response = self.client.send(request).await?;
        self.check_response(&response)?;
        if let Some(mut verifier) = self.verifier(&response).await? {
            verifier.update(&response.body);
            if !verifier.verify() {
                return Err(s3_client::Error::ChecksumMismatch(self.remote.to_string()).into());
            }
        }
        Ok(response.body)
    }

    /// Builds a checksum verifier from `response`, fetching part sizes for a composite checksum.
    async fn verifier(&self, response: &ApiResponse) -> Result<Option<ChecksumVerifier>, Error> {
        let Some(verifier) = ChecksumVerifier::from_headers(&response.headers) else {
            return Ok(None);
        };
        let length = |number: u32| async move {
            let request = self
                .request(Method::HEAD)
                .query("partNumber", &number.to_string());
            let head = self.client.send(&request).await?;
            Ok::<u64, Error>(head.header("content-length").parse().unwrap_or(0))
        };
        let lengths = stream::iter(1..=verifier.part_count())
            .map(length)
            .buffered(8);
        let lengths: Vec<u64> = lengths.try_collect().await?;
        Ok(Some(verifier.with_part_lengths(lengths)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunk_len_respects_part_limit() {
        for len in [
            0,
            1,
            MIN_CHUNK_LEN,
            MIN_CHUNK_LEN * MAX_PARTS,
            MIN_CHUNK_LEN * MAX_PARTS + 1,
            50 << 40,
        ] {
            let chunk = chunk_len(len);
            assert!(
                chunk >= MIN_CHUNK_LEN && len.div_ceil(chunk) <= MAX_PARTS,
                "{len}"
            );
        }
        assert_eq!(chunk_len(MIN_CHUNK_LEN * MAX_PARTS), MIN_CHUNK_LEN);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn streams_file_in_order_and_fails_when_truncated() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        let len = usize::try_from(3 * MIN_CHUNK_LEN + 5).unwrap();
        let bytes: Vec<u8> = (0..len).map(|i| (i / 1000) as u8).collect();
        std::fs::write(&path, &bytes).unwrap();
        let mut stream = ChunkStream::from_file(&path, 0..len as u64).unwrap();
        let mut read = Vec::new();
        while let Some(chunk) = stream.next().await.unwrap() {
            read.extend_from_slice(&chunk);
        }
        assert!(read == bytes);
        let mut stream = ChunkStream::from_file(&path, 0..len as u64 + 1).unwrap();
        let result = loop {
            match stream.next().await {
                Ok(Some(_)) => {}
                other => break other,
            }
        };
        assert!(result.is_err());
        assert!(
            ChunkStream::from_file(&path, 0..0)
                .unwrap()
                .next()
                .await
                .unwrap()
                .is_none()
        );
    }
}
