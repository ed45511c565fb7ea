//! PutObject and CopyObject.

use std::ops::Range;

use auth::PayloadHash;
use http::{HeaderMap, Method};
use indicatif::ProgressBar;
use s3_types::{Checksum, Element};

use crate::body::ByteStream;
use crate::error::Error;
use crate::request::{ApiRequest, ApiResponse, child_text};
use crate::version::{RemoteKey, set_header};
use crate::write::ReadRange;

/// The server's confirmation of a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stored {
    /// The ETag, without quotes. It is never empty.
    pub etag: String,
    /// The version ID, if the response has one.
    pub version_id: Option<String>,
}

/// Data whose digests were computed in advance.
pub struct DigestedBody {
    /// Streams the data. It is called once per attempt, and an error of the stream is final.
    pub open: Box<dyn Fn() -> ByteStream + Send + Sync>,
    /// The size in bytes.
    pub len: u64,
    /// The checksum for the server to verify.
    pub checksum: Checksum,
    /// The SHA-256, if the signature is to cover the data.
    pub sha256: Option<[u8; 32]>,
    /// Tracks the upload.
    pub progress: Option<ProgressBar>,
}

/// The data of an object or part, with a checksum for the server to verify.
pub enum Payload<'a, 'r> {
    /// Local data, which is retried like any other request.
    Digested(DigestedBody),
    /// A range that is read again for each attempt.
    Streamed(&'a ReadRange<'r>, Range<u64>, Option<Checksum>),
}

impl Payload<'_, '_> {
    pub(crate) fn len(&self) -> u64 {
        match self {
            Self::Digested(body) => body.len,
            Self::Streamed(_, range, _) => range.end - range.start,
        }
    }

    pub(crate) fn checksum(&self) -> Option<Checksum> {
        match self {
            Self::Digested(body) => Some(body.checksum),
            Self::Streamed(.., checksum) => *checksum,
        }
    }
}

impl RemoteKey<'_> {
    /// Sends PutObject. `id` is the version ID of a foreign version.
    ///
    /// # Errors
    ///
    /// - [`Error::InvalidResponse`] unless the response has an ETag and no body.
    /// - [`Error::ChecksumMismatch`] if the server received other data.
    pub async fn put_object(
        self,
        id: Option<&str>,
        headers: &HeaderMap,
        payload: Payload<'_, '_>,
    ) -> Result<Stored, Error> {
        let request = self.request(Method::PUT, id).headers(headers);
        Ok(self.send_payload(request, payload).await?.0)
    }

    /// Sends CopyObject with this key as the target. `headers` name the source.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidResponse`] unless the result document has an ETag.
    pub async fn copy_object(self, id: Option<&str>, headers: &HeaderMap) -> Result<Stored, Error> {
        let request = self.request(Method::PUT, id).headers(headers);
        Ok(self.send_for_result(&request, "CopyObjectResult").await?.0)
    }

    /// Sends a write that the `ETag` header confirms.
    pub(crate) async fn send_payload(
        self,
        mut request: ApiRequest,
        payload: Payload<'_, '_>,
    ) -> Result<(Stored, ApiResponse), Error> {
        if let Some(checksum) = payload.checksum() {
            let name = checksum.algorithm().header();
            set_header(&mut request.headers, name, &checksum.to_base64())?;
        }
        let len = payload.len();
        let response = match payload {
            Payload::Digested(body) => {
                let hash = body.sha256.map(PayloadHash::Sha256);
                request.payload_hash = hash.or(Some(PayloadHash::Unsigned));
                request.progress = body.progress.clone();
                self.client.send_digested(&request, &body).await
            }
            Payload::Streamed(read, range, _) => {
                let request = &request;
                let range = &range;
                let attempt = || async move {
                    let body = read(range.clone()).await?;
                    self.client.send_stream(request, len, body).await
                };
                self.client.retry(attempt).await
            }
        };
        let response = response.map_err(|error| match error.code() {
            "BadDigest" | "XAmzContentChecksumMismatch" => Error::ChecksumMismatch(self.name()),
            _ => error,
        })?;
        // A web server's static page has an ETag too.
        if !response.body.trim_ascii().is_empty() {
            return Err(self.invalid_response());
        }
        Ok((self.confirm(response.header("etag"), &response)?, response))
    }

    /// Sends a write that only the document `root` confirms. Status 200 can precede a failure.
    pub(crate) async fn send_for_result(
        self,
        request: &ApiRequest,
        root: &str,
    ) -> Result<(Stored, Element), Error> {
        let response = self.client.send(request).await?;
        let result = response
            .parse_xml(root)
            .map_err(|_| self.invalid_response())?;
        Ok((
            self.confirm(child_text(&result, "ETag"), &response)?,
            result,
        ))
    }

    fn confirm(self, etag: &str, response: &ApiResponse) -> Result<Stored, Error> {
        Ok(Stored {
            etag: non_empty(etag.trim_matches('"')).ok_or_else(|| self.invalid_response())?,
            version_id: non_empty(response.header("x-amz-version-id")),
        })
    }

    pub(crate) fn invalid_response(self) -> Error {
        Error::InvalidResponse(self.name())
    }
}

pub(crate) fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}
