//! Chunked reading of files, objects and standard input.

use std::io::{ErrorKind, Read, stdin};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use http::{HeaderMap, HeaderValue, Method};
use indicatif::ProgressBar;
use s3_client::{ApiRequest, ApiResponse, S3Client};
use tokio::task::spawn_blocking;

use crate::buffers::{BLOCK_LEN, BufferPool};
use crate::checksum::ChecksumVerifier;
use crate::download::{Download, RANGE_LEN};
use crate::error::Error;
use crate::list::ListEntry;
use crate::location::RemotePath;
use crate::part::Part;
use crate::source_file::SourceFile;

/// The part size of an upload, unless that would give too many parts.
pub(crate) const DEFAULT_PART_LEN: u64 = 16 << 20;
/// S3's limit on the number of parts in a multipart upload.
pub(crate) const MAX_PARTS: u64 = 10_000;

/// How a stream is split into the parts of an upload, unless the user chooses a size.
#[derive(Clone, Copy)]
pub(crate) enum PartSize {
    /// The size for a stream of this many bytes.
    ForLen(u64),
    /// The length is unknown, so the size doubles every 1,000 parts to stay within [`MAX_PARTS`].
    Growing,
    /// Each chunk is a part.
    Chunk,
}

/// An ordered stream of chunks, with optional checksum verification.
pub(crate) struct ChunkStream {
    name: String,
    chunks: BoxStream<'static, Result<Bytes, Error>>,
    part_size: PartSize,
    verifier: Option<ChecksumVerifier>,
}

impl ChunkStream {
    pub(crate) fn new(
        name: String,
        chunks: BoxStream<'static, Result<Bytes, Error>>,
        part_size: PartSize,
        verifier: Option<ChecksumVerifier>,
    ) -> Self {
        Self {
            name,
            chunks: chunks.fuse().boxed(),
            part_size,
            verifier,
        }
    }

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

    /// Groups the chunks into parts of `len` bytes, or of the default size.
    pub(crate) fn into_parts(self, len: Option<u64>) -> BoxStream<'static, Result<Part, Error>> {
        let start = (self, Bytes::new(), 0_u64);
        let parts = stream::try_unfold(start, move |(mut stream, mut rest, index)| async move {
            let len = len.or(match stream.part_size {
                PartSize::ForLen(total) => Some(part_len_for(total)),
                PartSize::Growing => Some(DEFAULT_PART_LEN << (index / 1000).min(10)),
                PartSize::Chunk => None,
            });
            let mut left = len.map_or(usize::MAX, |len| len.try_into().unwrap_or(usize::MAX));
            let mut chunks = Vec::new();
            while left > 0 && (len.is_some() || chunks.is_empty()) {
                if rest.is_empty() {
                    match stream.next().await? {
                        Some(chunk) => rest = chunk,
                        None => break,
                    }
                }
                let chunk = rest.split_to(rest.len().min(left));
                left -= chunk.len();
                chunks.push(chunk);
            }
            Ok((!chunks.is_empty()).then(|| (Part::Memory(chunks), (stream, rest, index + 1))))
        });
        parts.boxed()
    }

    /// Streams a byte range of a regular file.
    pub(crate) fn from_file(path: &Path, range: Range<u64>) -> Result<Self, Error> {
        let name = path.display().to_string();
        let file = SourceFile::open(path)?;
        let part_size = PartSize::ForLen(file.len);
        let chunks = file.stream(range);
        let chunks = chunks.map_err(move |error| Error::file(&file.path)(error));
        Ok(Self::new(name, chunks.boxed(), part_size, None))
    }

    /// Streams standard input.
    pub(crate) fn from_stdin() -> Self {
        Self::from_reader(Path::new("-"), stdin(), BLOCK_LEN)
    }

    /// Streams standard input without waiting for full chunks, for pipes that are slow or endless.
    pub(crate) fn from_stdin_unbuffered() -> Self {
        Self::from_reader(Path::new("-"), stdin(), 1)
    }

    /// Streams `reader` from blocking threads. All chunks but the last have `min_len` bytes or more.
    pub(crate) fn from_reader(
        path: &Path,
        reader: impl Read + Send + 'static,
        min_len: usize,
    ) -> Self {
        let start = (Some(reader), BufferPool::default(), path.to_owned());
        let chunks = stream::try_unfold(start, move |(reader, buffers, path)| async move {
            let Some(mut reader) = reader else {
                return Ok(None);
            };
            let read = spawn_blocking(move || {
                let mut block = buffers.take();
                block.resize(BLOCK_LEN, 0);
                let mut len = 0;
                while len < min_len {
                    match reader.read(&mut block[len..]) {
                        Ok(0) => break,
                        Ok(read) => len += read,
                        Err(error) if error.kind() == ErrorKind::Interrupted => {}
                        Err(error) => return Err(Error::file(&path)(error)),
                    }
                }
                let chunk = buffers.share(block).slice(..len);
                // A terminal reports the end of its input only once.
                let reader = (len >= min_len).then_some(reader);
                Ok((len > 0).then_some((chunk, (reader, buffers, path))))
            });
            read.await?
        });
        let name = path.display().to_string();
        Self::new(name, chunks.boxed(), PartSize::Growing, None)
    }
}

/// Splits `range` into consecutive ranges of `len` bytes. The last one may be shorter.
pub(crate) fn split_range(range: Range<u64>, len: u64) -> impl Iterator<Item = Range<u64>> {
    let count = range.end.saturating_sub(range.start).div_ceil(len);
    (0..count).map(move |index| {
        let start = range.start + index * len;
        start..range.end.min(start.saturating_add(len))
    })
}

/// Returns a part size, in whole MiB, that splits `len` bytes into at most [`MAX_PARTS`] parts.
pub(crate) fn part_len_for(len: u64) -> u64 {
    const MIB: u64 = 1 << 20;
    len.div_ceil(MAX_PARTS)
        .div_ceil(MIB)
        .saturating_mul(MIB)
        .max(DEFAULT_PART_LEN)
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

    pub(crate) fn request(&self, method: Method) -> ApiRequest {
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
        if self.entry.size > RANGE_LEN || start > 0 {
            return Ok(Download::start(self, start, progress).await?.into_stream());
        }
        // A small object is verified before any of it is used.
        let name = self.remote.to_string();
        let mut request = self.request(Method::GET);
        request.progress = progress;
        let chunks = stream::once(async move { self.fetch(&request).await });
        Ok(ChunkStream::new(
            name,
            chunks.boxed(),
            PartSize::Chunk,
            None,
        ))
    }

    /// Rejects a response that is not an object, such as a proxy's maintenance page.
    pub(crate) fn check_response(&self, response: &ApiResponse) -> Result<(), Error> {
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
    pub(crate) async fn verifier(
        &self,
        response: &ApiResponse,
    ) -> Result<Option<ChecksumVerifier>, Error> {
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
    fn part_len_respects_part_limit() {
        for len in [
            0,
            1,
            DEFAULT_PART_LEN,
            DEFAULT_PART_LEN * MAX_PARTS,
            DEFAULT_PART_LEN * MAX_PARTS + 1,
            50 << 40,
        ] {
            let chunk = part_len_for(len);
            assert!(
                chunk >= DEFAULT_PART_LEN && len.div_ceil(chunk) <= MAX_PARTS,
                "{len}"
            );
        }
        assert_eq!(part_len_for(DEFAULT_PART_LEN * MAX_PARTS), DEFAULT_PART_LEN);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn streams_file_in_order_and_fails_when_truncated() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        let len = usize::try_from(3 * DEFAULT_PART_LEN + 5).unwrap();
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
