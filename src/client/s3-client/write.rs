//! Writes versions in MinIO's replication protocol, which keeps their IDs, times and ETags.

use std::future::ready;
use std::ops::Range;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::{HeaderMap, Method};
use md5::{Digest, Md5};
use s3_types::{
    Checksum, ChecksumType, ObjectChecksum, combine_crcs, composite_checksum, iso8601_nanos,
    multipart_etag,
};
use types::NanoTimestamp;

use crate::body::ByteStream;
use crate::error::Error;
use crate::multipart::UploadedPart;
use crate::object::{Payload, Stored};
use crate::request::ApiResponse;
use crate::upload::MultipartUpload;
use crate::version::{
    ForeignPart, ForeignVersion, NULL_VERSION, RemoteKey, STORAGE_CLASS, set_header,
};

/// How many parts of one version are uploaded concurrently.
const CONCURRENT_PARTS: usize = 4;
/// AWS's size limit for one PutObject or UploadPart. Sarsen and MinIO accept larger ones.
const AWS_WRITE_LEN_MAX: u64 = 5 << 30;
/// The least part size for a version that has to be split.
const SPLIT_PART_LEN_MIN: u64 = 1 << 30;
const PARTS_MAX: u64 = 10_000;

/// Opens a byte range of a version's data. It is called once per part and attempt.
pub type ReadRange<'a> =
    dyn Fn(Range<u64>) -> BoxFuture<'a, Result<ByteStream, Error>> + Send + Sync + 'a;

/// The effect of [`RemoteKey::put_version`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Written {
    /// The server has the version.
    Stored,
    /// The server has kept its null version, which may be this one or a later one.
    NullVersionKept,
}

impl ForeignVersion {
    /// Returns whether a copy may lack the version's checksum, because that of a part is unknown.
    pub fn loses_checksum(&self) -> bool {
        self.checksum.is_some_and(|stored| match self.parts[..] {
            _ if self.split().is_some() => true,
            [] => stored.kind == ChecksumType::Composite,
            _ => !parts_match(&stored, &self.parts),
        })
    }

    /// Returns the version in smaller parts, if it or one of its parts is too large for AWS. The
    /// data can then no longer be verified against its ETag or checksum.
    fn split(&self) -> Option<Self> {
        let largest = self.parts.iter().map(|part| part.size).max();
        if largest.unwrap_or(self.size) <= AWS_WRITE_LEN_MAX {
            return None;
        }
        let len = self.size.div_ceil(PARTS_MAX).max(SPLIT_PART_LEN_MIN);
        let parts = (0..self.size.div_ceil(len)).map(|index| ForeignPart {
            size: len.min(self.size - index * len),
            md5: None,
            checksum: None,
        });
        Some(Self {
            parts: parts.collect(),
            etag_is_md5: false,
            checksum: None,
            ..self.clone()
        })
    }

    /// Returns whether a server's response names this version. MinIO omits the ID `null`.
    fn is_confirmed_by(&self, etag: &str, id: Option<&str>) -> bool {
        (self.etag.is_empty() || self.etag == etag) && self.id == id.unwrap_or(NULL_VERSION)
    }
}

/// The headers and query that differ between a foreign and a plain upload.
#[derive(Default)]
struct Identity<'a, 'r> {
    id: Option<&'a str>,
    /// Sent with PutObject and CreateMultipartUpload.
    at_creation: HeaderMap,
    /// Sent with PutObject and CompleteMultipartUpload.
    at_completion: HeaderMap,
    /// Reads the data for the MD5 of a request that has neither one nor a checksum.
    digest_source: Option<&'a ReadRange<'r>>,
}

impl Identity<'_, '_> {
    /// Returns the `Content-MD5` header for the request that sends `part`, if it gets one.
    async fn digest_header(&self, part: &PartRange) -> Result<HeaderMap, Error> {
        let md5 = match (part.md5, part.checksum, self.digest_source) {
            (None, None, Some(read)) => {
                let mut chunks = read(part.range.clone()).await?;
                let mut md5 = Md5::new();
                while let Some(chunk) = chunks.try_next().await.map_err(Error::Source)? {
                    md5.update(&chunk);
                }
                Some(md5.finalize().into())
            }
            (known, ..) => known,
        };
        let mut headers = HeaderMap::new();
        if let Some(md5) = md5 {
            set_header(&mut headers, "content-md5", &STANDARD.encode(md5))?;
        }
        Ok(headers)
    }
}

impl RemoteKey<'_> {
    /// Writes a version with its ID, modification time and ETag. Succeeds if the server has the
    /// version already, or a later `null` version. A failed multipart upload is aborted. The
    /// version is split only if the server rejects the size of a request.
    ///
    /// # Errors
    ///
    /// - [`Error::ChecksumMismatch`] if the data does not match the ETag or checksum.
    /// - [`Error::InvalidResponse`] if the server does not confirm the ID and the ETag.
    /// - Status 409 if the server has this ID with another modification time.
    /// - The errors of `read`.
    pub async fn put_version(
        self,
        version: &ForeignVersion,
        read: &ReadRange<'_>,
    ) -> Result<Written, Error> {
        let identity = Identity {
            id: Some(&version.id),
            at_creation: change_headers(version)?,
            at_completion: identity_headers(version)?,
            digest_source: None,
        };
        let is_null = version.id == NULL_VERSION;
        let mut uploaded = self.upload(version, &identity, read).await;
        if let Err(error) = &uploaded
            && (error.code() == "EntityTooLarge" || error.status() == Some(413))
            && let Some(split) = version.split()
        {
            uploaded = Box::pin(self.upload(&split, &identity, read)).await;
        }
        let unconfirmed = match uploaded {
            Ok(stored) if version.is_confirmed_by(&stored.etag, stored.version_id.as_deref()) => {
                return Ok(Written::Stored);
            }
            // MinIO's response to an encrypted upload can have another ETag than its object.
            Ok(_) => self.invalid_response(),
            Err(Error::Api(error)) if error.status == 412 && error.resource == self.name() => {
                if is_null {
                    return Ok(Written::NullVersionKept);
                }
                Error::Api(error)
            }
            // A server that has the version may close the connection before its 412 can be read.
            Err(error @ Error::Unreachable { .. }) if !is_null => error,
            Err(error) => return Err(error),
        };
        match self.describe(Some(&version.id)).await {
            Ok(stored)
                if stored.size == version.size
                    && version.is_confirmed_by(&stored.etag, Some(&stored.id)) =>
            {
                Ok(Written::Stored)
            }
            _ => Err(unconfirmed),
        }
    }

    /// Writes the data and attributes of a version as an ordinary upload.
    ///
    /// Each request has an MD5 or a checksum, which AWS requires with Object Lock. If neither is
    /// known, the data is first read from `digest_source`.
    ///
    /// # Errors
    ///
    /// As for [`Self::put_version`].
    pub async fn put_plain(
        self,
        version: &ForeignVersion,
        read: &ReadRange<'_>,
        digest_source: &ReadRange<'_>,
    ) -> Result<Stored, Error> {
        let identity = Identity {
            digest_source: Some(digest_source),
            ..Identity::default()
        };
        let split = version.split();
        self.upload(split.as_ref().unwrap_or(version), &identity, read)
            .await
    }

    pub(crate) async fn send_delete_marker(
        self,
        marker: &ForeignVersion,
    ) -> Result<ApiResponse, Error> {
        let request = self.request(Method::DELETE, Some(&marker.id));
        let mut request = request.headers(&identity_headers(marker)?);
        set_header(&mut request.headers, "x-minio-source-deletemarker", "true")?;
        self.client.send_delete(&request).await
    }

    /// Deletes a version or delete marker, if it exists. Sarsen keeps a version whose modification
    /// time differs from that of `version`, unless that is 0. MinIO enforces Object Lock only if
    /// `version` is no replica.
    ///
    /// # Errors
    ///
    /// Fails if the request fails, for example because the version is locked.
    pub async fn delete_version(
        self,
        version: &ForeignVersion,
        bypass_governance: bool,
    ) -> Result<(), Error> {
        let request = self.request(Method::DELETE, Some(&version.id));
        let mut request = request
            .headers(&origin_headers(version)?)
            .bypass_governance(bypass_governance);
        if version.modified_nanos != 0 {
            let time = format_time(version.modified_nanos);
            set_header(&mut request.headers, "x-sarsen-source-version-mtime", &time)?;
        }
        match self.client.send_delete(&request).await {
            Err(error) if matches!(error.code(), "NoSuchKey" | "NoSuchVersion") => Ok(()),
            result => result.map(drop),
        }
    }

    /// Copies a version onto itself, which sets its tags and its lock.
    pub(crate) async fn update_metadata(self, version: &ForeignVersion) -> Result<(), Error> {
        let mut headers = version.attributes.metadata_headers()?;
        // MinIO would rewrite the data.
        headers.remove(STORAGE_CLASS);
        let request = self.request(Method::PUT, Some(&version.id));
        let source = format!("{}?{}", request.path(true), request.query);
        set_header(&mut headers, "x-amz-copy-source", &source)?;

        set_header(&mut headers, "x-amz-tagging-directive", "REPLACE")?;
        let request = request
            .headers(&headers)
            .headers(&identity_headers(version)?)
            .headers(&change_headers(version)?)
            .bypass_governance(version.changed.retention.is_some());
        self.send_for_result(&request, "CopyObjectResult")
            .await
            .map(drop)
    }

    async fn upload(
        self,
        version: &ForeignVersion,
        identity: &Identity<'_, '_>,
        read: &ReadRange<'_>,
    ) -> Result<Stored, Error> {
        let mut headers = version.attributes.creation_headers()?;
        headers.extend(identity.at_creation.clone());
        if !version.parts.is_empty() {
            return self
                .upload_multipart(version, identity, &headers, read)
                .await;
        }
        headers.extend(identity.at_completion.clone());
        let checksum = version
            .checksum
            .filter(|stored| stored.kind == ChecksumType::FullObject);
        let whole = PartRange {
            range: 0..version.size,
            md5: parse_md5(&version.etag).filter(|_| version.etag_is_md5),
            checksum: checksum.map(|stored| stored.checksum),
        };
        headers.extend(identity.digest_header(&whole).await?);
        let payload = Payload::Streamed(read, whole.range, whole.checksum);
        self.put_object(identity.id, &headers, payload).await
    }

    async fn upload_multipart(
        self,
        version: &ForeignVersion,
        identity: &Identity<'_, '_>,
        headers: &HeaderMap,
        read: &ReadRange<'_>,
    ) -> Result<Stored, Error> {
        let checksum = version
            .checksum
            .filter(|stored| parts_match(stored, &version.parts))
            .map(|stored| (stored.checksum.algorithm(), stored.kind));
        let upload = &MultipartUpload::create(self, identity.id, headers, checksum).await?;
        let parts = stream::iter(part_ranges(version, checksum.is_some())).map(Ok);
        let send = |number, part: PartRange| async move {
            let headers = identity.digest_header(&part).await?;
            let payload = Payload::Streamed(read, part.range, part.checksum);
            self.upload_part_with(upload.id(), number, &headers, payload)
                .await
        };
        let verify = |parts: &[UploadedPart]| ready(self.verify_etag(version, parts));
        upload
            .run(
                parts,
                CONCURRENT_PARTS,
                send,
                verify,
                &identity.at_completion,
            )
            .await
    }

    /// Fails if the stored parts are known not to match the version's ETag.
    fn verify_etag(self, version: &ForeignVersion, parts: &[UploadedPart]) -> Result<(), Error> {
        let md5 = |part: &UploadedPart| parse_md5(&part.etag).filter(|_| part.etag_is_md5);
        let md5s: Option<Vec<_>> = parts.iter().map(md5).collect();
        if let Some(md5s) = md5s.filter(|_| version.etag_is_md5)
            && multipart_etag(&md5s).to_string() != version.etag
        {
            return Err(Error::ChecksumMismatch(self.name()));
        }
        Ok(())
    }
}

struct PartRange {
    range: Range<u64>,
    md5: Option<[u8; 16]>,
    checksum: Option<Checksum>,
}

/// Returns the ranges of the version's parts.
fn part_ranges(version: &ForeignVersion, with_checksums: bool) -> Vec<PartRange> {
    let mut end = 0;
    let locate = |part: &ForeignPart| {
        end += part.size;
        PartRange {
            range: end - part.size..end,
            md5: part.md5,
            checksum: part.checksum.filter(|_| with_checksums),
        }
    };
    version.parts.iter().map(locate).collect()
}

/// Returns whether every part has a checksum, and they combine to that of the object.
fn parts_match(expected: &ObjectChecksum, parts: &[ForeignPart]) -> bool {
    let parts = parts.iter().map(|part| Some((part.checksum?, part.size)));
    let combined = parts.collect::<Option<Vec<_>>>().and_then(|parts| {
        let checksums: Vec<_> = parts.iter().map(|(checksum, _)| *checksum).collect();
        match expected.kind {
            ChecksumType::FullObject => combine_crcs(&parts),
            ChecksumType::Composite => composite_checksum(&checksums),
        }
    });
    combined.as_ref() == Some(expected)
}

fn parse_md5(etag: &str) -> Option<[u8; 16]> {
    hex::decode(etag).ok()?.try_into().ok()
}

/// Returns the headers that mark a request as foreign.
fn origin_headers(version: &ForeignVersion) -> Result<HeaderMap, Error> {
    let mut headers = HeaderMap::new();
    set_header(&mut headers, "x-minio-source-replication-request", "true")?;
    if version.is_replica {
        set_header(&mut headers, "x-amz-replication-status", "REPLICA")?;
    }
    Ok(headers)
}

/// Adds the modification time and the ETag to the [`origin_headers`].
fn identity_headers(version: &ForeignVersion) -> Result<HeaderMap, Error> {
    let mut headers = origin_headers(version)?;
    let modified = format_time(version.modified_nanos);
    set_header(&mut headers, "x-minio-source-mtime", &modified)?;
    if version.replaces_later {
        set_header(&mut headers, "x-sarsen-source-replace-later", "true")?;
    }
    if !version.etag.is_empty() {
        set_header(&mut headers, "x-minio-source-etag", &version.etag)?;
    }
    Ok(headers)
}

/// Adds the times of the tags and the lock to the [`origin_headers`].
fn change_headers(version: &ForeignVersion) -> Result<HeaderMap, Error> {
    let mut headers = origin_headers(version)?;
    let changed = version.changed;
    for (name, nanos) in [
        ("x-minio-source-replication-tagging-timestamp", changed.tags),
        (
            "x-minio-source-replication-retention-timestamp",
            changed.retention,
        ),
        (
            "x-minio-source-replication-legalhold-timestamp",
            changed.legal_hold,
        ),
    ] {
        if let Some(nanos) = nanos {
            set_header(&mut headers, name, &format_time(nanos))?;
        }
    }
    Ok(headers)
}

/// Formats nanoseconds since the Unix epoch as in RFC 3339.
fn format_time(nanos: u64) -> String {
    iso8601_nanos(NanoTimestamp::from_nanos(nanos))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn split_parts_cover_the_version_within_the_limits_of_aws() {
        let version = |size, sizes: &[u64]| {
            let part = |size: &u64| ForeignPart {
                size: *size,
                md5: None,
                checksum: None,
            };
            ForeignVersion {
                size,
                parts: sizes.iter().map(part).collect(),
                ..ForeignVersion::default()
            }
        };
        let max = AWS_WRITE_LEN_MAX;
        assert!(version(max, &[]).split().is_none());
        assert!(version(2 * max, &[max, max]).split().is_none());
        for large in [
            version(max + 1, &[]),
            version(max + 2, &[max + 1, 1]),
            version(40 << 40, &[5 << 40; 8]),
        ] {
            let parts = large.split().unwrap().parts;
            assert!(parts.len() as u64 <= PARTS_MAX);
            assert!(parts.iter().all(|part| (1..=max).contains(&part.size)));
            assert_eq!(parts.iter().map(|part| part.size).sum::<u64>(), large.size);
        }
    }
}
