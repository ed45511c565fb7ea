//! Drives a multipart upload: its creation, its concurrent parts, and its completion or abort.

#[cfg(test)]
mod tests;

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::stream::FuturesUnordered;
use futures_util::{Stream, StreamExt, TryStreamExt};
use http::HeaderMap;
use s3_types::{ChecksumAlgorithm, ChecksumType};
use tokio::runtime::Handle;

use crate::error::Error;
use crate::multipart::UploadedPart;
use crate::object::Stored;
use crate::version::RemoteKey;

/// A multipart upload that exists on a server.
///
/// Unless it is resumable, it is aborted when it fails, and in the background when it is dropped
/// before its end.
pub struct MultipartUpload<'a> {
    key: RemoteKey<'a>,
    id: String,
    /// Whether a failure or a cancellation leaves the upload and its parts on the server.
    pub is_resumable: bool,
    has_ended: AtomicBool,
}

impl<'a> MultipartUpload<'a> {
    /// Starts an upload. `version` is the ID of a foreign version.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidResponse`] unless the result document has an upload ID.
    pub async fn create(
        key: RemoteKey<'a>,
        version: Option<&str>,
        headers: &HeaderMap,
        checksum: Option<(ChecksumAlgorithm, ChecksumType)>,
    ) -> Result<Self, Error> {
        Ok(Self {
            key,
            id: key.create_upload(version, headers, checksum).await?,
            is_resumable: false,
            has_ended: AtomicBool::new(false),
        })
    }

    /// Continues the upload with this ID. It stays resumable.
    pub fn resume(key: RemoteKey<'a>, id: String) -> Self {
        Self {
            key,
            id,
            is_resumable: true,
            has_ended: AtomicBool::new(false),
        }
    }

    /// Returns the upload ID.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Stores each of `parts` through `send`, which gets its number, and completes the upload.
    ///
    /// At most `concurrency` parts are sent at once, and one more is read ahead. `verify` gets the
    /// stored parts in order, and can still fail the upload. `headers` go with the completion.
    ///
    /// # Errors
    ///
    /// Returns the first error, after it has stopped the other parts and then aborted the upload.
    /// [`Error::ChecksumMismatch`] if the object's checksum does not match those of the parts.
    pub async fn run<P, E, S, V>(
        &self,
        parts: impl Stream<Item = Result<P, E>>,
        concurrency: usize,
        send: impl Fn(u32, P) -> S,
        verify: impl FnOnce(&[UploadedPart]) -> V,
        headers: &HeaderMap,
    ) -> Result<Stored, E>
    where
        E: From<Error>,
        S: Future<Output = Result<UploadedPart, E>>,
        V: Future<Output = Result<(), E>>,
    {
        let upload = async {
            let parts = send_parts(parts, concurrency, send).await?;
            verify(&parts).await?;
            Ok(self.key.complete_upload(&self.id, &parts, headers).await?)
        };
        let result = upload.await;
        if result.is_ok() {
            self.has_ended.store(true, Ordering::Relaxed);
        } else if !self.is_resumable {
            self.abort().await;
        }
        result
    }

    /// Discards the upload. A failure is ignored, because servers expire abandoned uploads.
    pub async fn abort(&self) {
        let _ = self.key.abort_upload(&self.id).await;
        self.has_ended.store(true, Ordering::Relaxed);
    }
}

impl Drop for MultipartUpload<'_> {
    fn drop(&mut self) {
        if !self.is_resumable
            && !*self.has_ended.get_mut()
            && let Ok(runtime) = Handle::try_current()
        {
            let client = self.key.client.duplicate();
            let [bucket, key, id] = [self.key.bucket, self.key.key, &self.id].map(str::to_owned);
            runtime.spawn(async move { client.key(&bucket, &key).abort_upload(&id).await });
        }
    }
}

/// Returns the stored parts by number. An error drops the requests that are in flight.
async fn send_parts<P, E, S>(
    parts: impl Stream<Item = Result<P, E>>,
    concurrency: usize,
    send: impl Fn(u32, P) -> S,
) -> Result<Vec<UploadedPart>, E>
where
    S: Future<Output = Result<UploadedPart, E>>,
{
    let mut parts = pin!(parts);
    let mut in_flight = FuturesUnordered::<S>::new();
    let mut stored = Vec::new();
    let mut number = 0;
    loop {
        let part = tokio::select! {
            biased;
            Some(sent) = in_flight.next() => {
                stored.push(sent?);
                continue;
            }
            part = parts.try_next() => part?,
        };
        let Some(part) = part else { break };
        if in_flight.len() >= concurrency {
            stored.extend(in_flight.try_next().await?);
        }
        number += 1;
        in_flight.push(send(number, part));
    }
    while let Some(sent) = in_flight.try_next().await? {
        stored.push(sent);
    }
    stored.sort_by_key(|part| part.number);
    Ok(stored)
}
