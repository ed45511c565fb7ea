//! Single-request and concurrent multipart uploads.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::sync::Arc;

use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use http::{HeaderMap, HeaderName, HeaderValue};
use indicatif::ProgressBar;
use s3_client::{
    DigestedBody, Error as ClientError, MultipartUpload, Payload, RemoteKey, S3Client, Stored,
    UploadedPart, decode_metadata, is_metadata_header,
};
use s3_types::{ChecksumAlgorithm, ChecksumType};
use tokio::task::spawn_blocking;

use crate::chunk_stream::{ChunkStream, MAX_PARTS, part_len_for, split_range};
use crate::error::Error;
use crate::location::RemotePath;
use crate::part::Part;
use crate::resume::ResumeFile;
use crate::source_file::{SourceFile, changed_error};

/// Default number of parts uploaded concurrently.
const DEFAULT_PART_CONCURRENCY: usize = 4;

/// The target and options of an object upload.
pub(crate) struct Upload {
    pub(crate) client: Arc<S3Client>,
    pub(crate) target: RemotePath,
    /// Metadata, tagging and encryption headers of the new object.
    pub(crate) headers: HeaderMap,
    /// The preconditions of the request that creates the object.
    pub(crate) conditions: HeaderMap,
    pub(crate) algorithm: ChecksumAlgorithm,
    pub(crate) parts: PartOptions,
    pub(crate) progress: Option<ProgressBar>,
}

/// User overrides for part size and concurrency.
#[derive(Clone, Copy, Default)]
pub(crate) struct PartOptions {
    pub(crate) len: Option<u64>,
    pub(crate) concurrency: Option<NonZeroUsize>,
}

impl PartOptions {
    /// Fails if the chosen part size would split `bytes` into more parts than S3 allows.
    pub(crate) fn check_part_count(self, bytes: u64, to: &RemotePath) -> Result<(), Error> {
        if self.len.is_some_and(|len| bytes.div_ceil(len) > MAX_PARTS) {
            Err(Error::Usage(format!(
                "`{to}` would have more than {MAX_PARTS} parts: increase or omit --part-size"
            )))
        } else {
            Ok(())
        }
    }
}

impl Upload {
    /// Uploads `stream`. Each part is held in memory until it is stored, to allow retries.
    pub(crate) async fn run(self, stream: ChunkStream) -> Result<Stored, Error> {
        self.send(stream.into_parts(self.parts.len), None, None)
            .await
    }

    /// Uploads `file`, unless it changes other than by growing.
    pub(crate) async fn run_file(
        self,
        file: Arc<SourceFile>,
        resume_file: Option<ResumeFile>,
    ) -> Result<Stored, Error> {
        let part_len = self.parts.len.unwrap_or(part_len_for(file.len));
        let source = Arc::clone(&file);
        let parts = split_range(0..file.len, part_len)
            .map(move |range| Ok(Part::File(Arc::clone(&source), range)));
        let sent = self.send(stream::iter(parts).boxed(), Some(&file), resume_file);
        sent.await.map_err(|error| {
            let is_mismatch = matches!(error, Error::Client(ClientError::ChecksumMismatch(_)))
                || error.code() == "XAmzContentSHA256Mismatch";
            match error {
                Error::Client(ClientError::Source(error)) => Error::file(&file.path)(error),
                _ if is_mismatch && file.may_have_changed() => {
                    Error::file(&file.path)(changed_error())
                }
                error => error,
            }
        })
    }

    /// Uploads `parts`, as a multipart upload if there is more than one. `file` is their source.
    ///
    /// A failed upload is left open if `resume_file` lets the next attempt resume it, and is
    /// aborted otherwise.
    async fn send(
        &self,
        mut parts: BoxStream<'static, Result<Part, Error>>,
        file: Option<&Arc<SourceFile>>,
        mut resume_file: Option<ResumeFile>,
    ) -> Result<Stored, Error> {
        let Some(first) = parts.try_next().await? else {
            return self.put_empty().await;
        };
        let Some(second) = parts.try_next().await? else {
            return self.put(first).await;
        };
        let parts = stream::iter([Ok(first), Ok(second)]).chain(parts).boxed();
        let (upload, existing) = self.resume_or_initiate(resume_file.as_mut()).await?;
        let result = self.send_parts(&upload, &existing, parts, file).await;
        if let Some(resume_file) = resume_file {
            if result.is_err() {
                if file.is_some_and(|file| !file.may_have_changed()) {
                    return result;
                }
                upload.abort().await;
            }
            resume_file.remove();
        }
        result
    }

    async fn digest(&self, part: Part) -> Result<DigestedBody, Error> {
        // Besides the checksum, the SHA-256 only protects against tampering, as TLS does.
        let is_signed = !self.client.is_secure();
        let algorithm = self.algorithm;
        let progress = self.progress.clone();
        let body = spawn_blocking(move || part.into_body(algorithm, is_signed, progress));
        Ok(body.await?.map_err(ClientError::Source)?)
    }

    pub(crate) async fn put_empty(&self) -> Result<Stored, Error> {
        self.put(Part::Memory(Vec::new())).await
    }

    async fn put(&self, part: Part) -> Result<Stored, Error> {
        let payload = Payload::Digested(self.digest(part).await?);
        let mut headers = self.headers.clone();
        headers.extend(self.conditions.clone());
        Ok(self.key().put_object(None, &headers, payload).await?)
    }

    pub(crate) fn key(&self) -> RemoteKey<'_> {
        self.target.on(&self.client)
    }

    /// Resumes the saved upload if it is still open, or starts a new one. Also returns the parts
    /// that are already stored.
    async fn resume_or_initiate(
        &self,
        resume_file: Option<&mut ResumeFile>,
    ) -> Result<(MultipartUpload<'_>, BTreeMap<u32, UploadedPart>), Error> {
        let Some(resume_file) = resume_file else {
            return Ok((self.initiate(Some(self.algorithm)).await?, BTreeMap::new()));
        };
        if let Some(upload_id) = resume_file.upload_id() {
            match self.key().list_parts(&upload_id, self.algorithm).await {
                Ok(parts) => return Ok((MultipartUpload::resume(self.key(), upload_id), parts)),
                Err(error) if error.is_not_found() => {}
                Err(error) => return Err(error.into()),
            }
        }
        let mut upload = self.initiate(Some(self.algorithm)).await?;
        upload.is_resumable = true;
        resume_file.save(upload.id());
        Ok((upload, BTreeMap::new()))
    }

    /// Starts a multipart upload. Parts must use `algorithm`, if given.
    pub(crate) async fn initiate(
        &self,
        algorithm: Option<ChecksumAlgorithm>,
    ) -> Result<MultipartUpload<'_>, Error> {
        let checksum = algorithm.map(
            |algorithm| match ChecksumType::FullObject.check(algorithm) {
                Ok(()) => (algorithm, ChecksumType::FullObject),
                Err(_) => (algorithm, ChecksumType::Composite),
            },
        );
        let created = MultipartUpload::create(self.key(), None, &self.headers, checksum);
        Ok(created.await?)
    }

    /// Sends the parts that differ from `existing`, and completes `upload` unless `file` has changed.
    async fn send_parts(
        &self,
        upload: &MultipartUpload<'_>,
        existing: &BTreeMap<u32, UploadedPart>,
        parts: BoxStream<'static, Result<Part, Error>>,
        file: Option<&Arc<SourceFile>>,
    ) -> Result<Stored, Error> {
        let mut bytes = 0;
        let parts = parts.map(move |part| {
            let part = part?;
            bytes += part.len();
            self.parts.check_part_count(bytes, &self.target)?;
            Ok(part)
        });
        let concurrency = self
            .parts
            .concurrency
            .map_or(DEFAULT_PART_CONCURRENCY, NonZeroUsize::get);
        let send = |number, part| {
            self.upload_part(upload.id(), number, part, existing.get(&number).cloned())
        };
        let verify = |parts: &[UploadedPart]| {
            let sent = Vec::from_iter(parts.iter().filter_map(|it| Some((it.checksum?, it.len))));
            async move {
                if let Some(file) = file.cloned() {
                    let check = spawn_blocking(move || file.check_unchanged(&sent));
                    check.await?.map_err(ClientError::Source)?;
                }
                Ok(())
            }
        };
        upload
            .run(parts.boxed(), concurrency, send, verify, &self.conditions)
            .await
    }

    async fn upload_part(
        &self,
        upload_id: &str,
        number: u32,
        part: Part,
        existing: Option<UploadedPart>,
    ) -> Result<UploadedPart, Error> {
        let body = self.digest(part).await?;
        let DigestedBody { checksum, len, .. } = body;
        if let Some(existing) =
            existing.filter(|existing| existing.checksum == Some(checksum) && existing.len == len)
        {
            if let Some(progress) = &self.progress {
                progress.inc(len);
            }
            return Ok(existing);
        }
        let payload = Payload::Digested(body);
        Ok(self.key().upload_part(upload_id, number, payload).await?)
    }
}

/// Returns the headers that a copy of the object must keep.
pub(crate) fn metadata_headers(headers: &HeaderMap) -> HeaderMap {
    let headers = headers
        .iter()
        .filter(|(name, _)| is_metadata_header(name.as_str()));
    headers
        .map(|(name, value)| (name.clone(), decode_metadata(name.as_str(), value)))
        .collect()
}

/// Parses `--attr` (`name=value;name=value`). Non-standard names become user metadata.
pub(crate) fn parse_attributes(text: &str) -> Result<HeaderMap, Error> {
    let mut headers = HeaderMap::new();
    for pair in split_attributes(text)
        .iter()
        .map(|pair| pair.trim())
        .filter(|pair| !pair.is_empty())
    {
        let invalid = || {
            Error::Usage(format!(
                "invalid attribute `{pair}`: expected NAME=VALUE pairs separated by `;`"
            ))
        };
        let (name, value) = pair.split_once('=').ok_or_else(invalid)?;
        let name = match name.to_ascii_lowercase() {
            name if name.is_empty() => return Err(invalid()),
            name if is_metadata_header(&name) => name,
            name => format!("x-amz-meta-{name}"),
        };
        let name = HeaderName::from_bytes(name.as_bytes()).map_err(|_| invalid())?;
        headers.insert(
            name,
            HeaderValue::from_bytes(value.as_bytes()).map_err(|_| invalid())?,
        );
    }
    Ok(headers)
}

/// Splits at semicolons, except within a value in quotes, and removes those quotes.
fn split_attributes(mut text: &str) -> Vec<String> {
    let mut pairs = Vec::new();
    while !text.is_empty() {
        let quoted = |quote: char| {
            let (name, rest) = text
                .split_once('=')
                .filter(|(name, _)| !name.contains(';'))?;
            let (value, rest) = rest.strip_prefix(quote)?.split_once(quote)?;
            let rest = rest.strip_prefix(';').or(rest.is_empty().then_some(rest))?;
            Some((format!("{name}={value}"), rest))
        };
        let (pair, rest) = quoted('"').or_else(|| quoted('\'')).unwrap_or_else(|| {
            let (pair, rest) = text.split_once(';').unwrap_or((text, ""));
            (pair.to_owned(), rest)
        });
        pairs.push(pair);
        text = rest;
    }
    pairs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_are_headers_or_metadata() {
        for bad in ["a", "a b=c", "=c", "a=b\u{1}"] {
            assert!(parse_attributes(bad).is_err(), "{bad}");
        }
        let headers =
            parse_attributes("Cache-Control=max-age=90,public; Owner=Ann;x-amz-meta-a=b;").unwrap();
        let actual: Vec<(&str, &[u8])> = headers
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_bytes()))
            .collect();
        assert_eq!(actual.len(), 3);
        for pair in [
            ("cache-control", "max-age=90,public"),
            ("x-amz-meta-owner", "Ann"),
            ("x-amz-meta-a", "b"),
        ] {
            assert!(actual.contains(&(pair.0, pair.1.as_bytes())), "{pair:?}");
        }
        assert!(parse_attributes("").unwrap().is_empty());
    }
}
