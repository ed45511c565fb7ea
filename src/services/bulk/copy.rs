//! Copies one version within the deployment, with its attributes and part boundaries.

use std::future::ready;
use std::ops::Range;

use auth::url_encode;
use futures_util::{StreamExt, stream};
use http::{HeaderMap, HeaderValue, Method};
use s3_client::{
    ApiRequest, Error, ListedVersion, MultipartUpload, RemoteKey, set_header, tagging_header,
};
use s3_types::{ChecksumAlgorithm, REVISION, WRITE_LEN_MAX, parse_iso8601};
use tokio::sync::OnceCell;
use types::Timestamp;

use crate::failure::{Interruption, KeyError};

/// The part size for an object whose own part sizes cannot be used.
const SPLIT_PART_LEN: u64 = 5 << 30;
const PART_LEN_MIN: u64 = 5 << 20;
const CONCURRENT_PARTS: usize = 4;
/// The attributes that CopyObject does not take from its source, apart from encryption.
const EXPLICIT_HEADERS: [&str; 2] = ["x-amz-storage-class", "x-amz-website-redirect-location"];
const ENCRYPTION_PREFIX: &str = "x-amz-server-side-encryption";
const RETAIN_UNTIL: &str = "x-amz-object-lock-retain-until-date";
const RETENTION_HEADERS: [&str; 2] = ["x-amz-object-lock-mode", RETAIN_UNTIL];
const LEGAL_HOLD: &str = "x-amz-object-lock-legal-hold";
const ALL_USERS: &str = "/groups/global/AllUsers";

/// Fails if the job must not send another write.
pub(crate) type WriteCheck<'a> = dyn Fn() -> Result<(), Interruption> + Send + Sync + 'a;

/// A copy of one version.
pub(crate) struct VersionCopy<'a> {
    pub(crate) from: RemoteKey<'a>,
    pub(crate) to: RemoteKey<'a>,
    /// Has no ID if it comes from a listing of current objects.
    pub(crate) source: &'a ListedVersion,
    /// Whether the source's encryption takes precedence over the destination's default.
    pub(crate) keeps_encryption: bool,
    pub(crate) keeps_acl: bool,
    /// If set, the copy gets the source's legal hold, and a retention that outlasts this time.
    pub(crate) keeps_lock_after: Option<Timestamp>,
    pub(crate) check_write: &'a WriteCheck<'a>,
    /// The source's response to HeadObject, from before the first write.
    pub(crate) head: OnceCell<HeaderMap>,
}

fn version_id(version: &ListedVersion) -> Option<&str> {
    Some(version.id.as_str()).filter(|id| !id.is_empty())
}

impl VersionCopy<'_> {
    /// Returns whether a version of the destination has the source's data. With SSE-KMS, every copy
    /// has another ETag, but the same checksum.
    pub(crate) async fn has_same_data(&self, other: &ListedVersion) -> Result<bool, Error> {
        if other.is_delete_marker || other.size != self.source.size {
            return Ok(false);
        }
        if other.etag == self.source.etag {
            return Ok(true);
        }
        let first = self.from.describe(version_id(self.source)).await?;
        let second = self.to.describe(version_id(other)).await?;
        Ok(!(first.etag_is_md5 && second.etag_is_md5)
            && first.checksum.is_some()
            && first.checksum == second.checksum)
    }

    /// Returns whether another version of the source's key has the same attributes.
    pub(crate) async fn has_same_attributes(&self, other: &ListedVersion) -> Result<bool, Error> {
        let first = self
            .from
            .describe(version_id(self.source))
            .await?
            .attributes;
        let second = self.from.describe(version_id(other)).await?.attributes;
        Ok(first.headers == second.headers
            && first.tags == second.tags
            && first.encryption == second.encryption
            && self.is_public(self.source).await? == self.is_public(other).await?)
    }

    /// Returns whether the object at the destination has the source's metadata and tags.
    pub(crate) async fn has_copied_attributes(&self) -> Result<bool, Error> {
        let source = self.from.describe(version_id(self.source)).await?;
        let (source, copy) = (source.attributes, self.to.describe(None).await?.attributes);
        Ok(source.headers == copy.headers && source.tags == copy.tags)
    }

    /// Returns the source's revision from before the copy. There is none below format level 10.
    pub(crate) async fn source_revision(&self) -> Result<Option<HeaderValue>, Error> {
        Ok(self.head().await?.get(REVISION).cloned())
    }

    /// Writes the copy, if the destination meets `conditions`.
    pub(crate) async fn write(&self, conditions: &HeaderMap) -> Result<(), KeyError> {
        let mut headers = self.explicit_headers().await?;
        headers.extend(conditions.clone());
        if self.source.etag.contains('-') || self.source.size > WRITE_LEN_MAX {
            return Box::pin(self.write_in_parts(headers, conditions)).await;
        }
        headers.extend(self.source_headers()?);
        (self.check_write)()?;
        self.to.copy_object(None, &headers).await?;
        Ok(())
    }

    fn request(&self, method: Method, version: &ListedVersion) -> ApiRequest {
        self.from.request(method, version_id(version))
    }

    /// Returns whether the copy of a version gets the ACL `public-read`.
    async fn is_public(&self, version: &ListedVersion) -> Result<bool, Error> {
        if !self.keeps_acl {
            return Ok(false);
        }
        let request = self.request(Method::GET, version).query("acl", "");
        match self.from.client.send(&request).await {
            // A caller without access to ACLs writes private objects.
            Err(error) if error.status() == Some(403) => Ok(false),
            response => Ok(String::from_utf8_lossy(&response?.body).contains(ALL_USERS)),
        }
    }

    async fn head(&self) -> Result<&HeaderMap, Error> {
        let fetch = || async {
            let mut request = self.request(Method::HEAD, self.source);
            set_header(&mut request.headers, "if-match", &self.source.etag)?;
            match self.from.client.send(&request).await {
                Err(error) if error.status() == Some(400) => {
                    let message =
                        "The object is encrypted with SSE-C, or its master key is missing.";
                    Err(Error::Config(message.to_owned()))
                }
                head => Ok(head?.headers),
            }
        };
        self.head.get_or_try_init(fetch).await
    }

    async fn explicit_headers(&self) -> Result<HeaderMap, Error> {
        let head = self.head().await?;
        let until = head.get(RETAIN_UNTIL);
        let until = until.and_then(|until| parse_iso8601(until.to_str().ok()?));
        let keeps_retention = until
            .zip(self.keeps_lock_after)
            .is_some_and(|(until, now)| until > now);
        let keeps_hold = self.keeps_lock_after.is_some()
            && head.get(LEGAL_HOLD).is_some_and(|hold| hold == "ON");
        let is_kept = |name: &str| {
            EXPLICIT_HEADERS.contains(&name)
                || self.keeps_encryption && name.starts_with(ENCRYPTION_PREFIX)
                || keeps_retention && RETENTION_HEADERS.contains(&name)
                || keeps_hold && name == LEGAL_HOLD
        };
        let mut headers = HeaderMap::new();
        for (name, value) in head {
            if is_kept(name.as_str()) {
                headers.insert(name, value.clone());
            }
        }
        if self.is_public(self.source).await? {
            headers.insert("x-amz-acl", HeaderValue::from_static("public-read"));
        }
        Ok(headers)
    }

    fn source_headers(&self) -> Result<HeaderMap, Error> {
        let mut source = format!("/{}/{}", self.from.bucket, url_encode(self.from.key));
        if let Some(id) = version_id(self.source) {
            source = format!("{source}?versionId={id}");
        }
        let mut headers = HeaderMap::new();
        set_header(&mut headers, "x-amz-copy-source", &source)?;
        set_header(
            &mut headers,
            "x-amz-copy-source-if-match",
            &self.source.etag,
        )?;
        Ok(headers)
    }

    async fn write_in_parts(
        &self,
        mut headers: HeaderMap,
        conditions: &HeaderMap,
    ) -> Result<(), KeyError> {
        let described = self.from.describe(version_id(self.source)).await?;
        let parts = self.from.describe_parts(&described).await?;
        let sizes: Vec<u64> = parts.iter().map(|part| part.size).collect();
        if !described.attributes.tags.is_empty() {
            headers.insert("x-amz-tagging", tagging_header(&described.attributes.tags)?);
        }
        headers.extend(described.attributes.headers);
        let checksum = described
            .checksum
            .map(|sum| (sum.checksum.algorithm(), sum.kind));
        let algorithm = checksum.map_or(ChecksumAlgorithm::DEFAULT, |(algorithm, _)| algorithm);
        (self.check_write)()?;
        let source = &self.source_headers()?;
        let size = self.source.size;
        let upload = &MultipartUpload::create(self.to, None, &headers, checksum).await?;
        let parts = stream::iter(part_ranges(size, &sizes)).map(Ok);
        let copy = |number, range| async move {
            (self.check_write)()?;
            let copied = self
                .to
                .copy_part(upload.id(), number, range, size, source, algorithm);
            Ok(copied.await?)
        };
        let verify = |_: &[_]| ready((self.check_write)().map_err(KeyError::from));
        upload
            .run(parts, CONCURRENT_PARTS, copy, verify, conditions)
            .await?;
        Ok(())
    }
}

/// Divides an object into parts. Its own `sizes` keep the ETag, but an import may lack valid ones.
fn part_ranges(size: u64, sizes: &[u64]) -> Vec<Range<u64>> {
    let is_valid = sizes.iter().sum::<u64>() == size
        && sizes.iter().all(|len| *len <= WRITE_LEN_MAX)
        && sizes.iter().rev().skip(1).all(|len| *len >= PART_LEN_MIN);
    let mut sizes = sizes.iter().copied().filter(|_| is_valid);
    let mut ranges = Vec::new();
    let mut start = 0;
    while start < size || ranges.is_empty() {
        let end = size.min(start + sizes.next().unwrap_or(SPLIT_PART_LEN));
        ranges.push(start..end);
        start = end;
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_keep_valid_boundaries_and_always_cover_the_object() {
        const MIN: u64 = PART_LEN_MIN;
        const MAX: u64 = SPLIT_PART_LEN;
        let ends = |size, sizes: &[u64]| {
            Vec::from_iter(part_ranges(size, sizes).iter().map(|range| range.end))
        };
        assert_eq!(part_ranges(MIN + 1, &[MIN, 1]), [0..MIN, MIN..MIN + 1]);
        assert_eq!(ends(MIN + 1, &[1, MIN]), [MIN + 1]);
        assert_eq!(ends(MIN, &[MIN, 0]), [MIN]);
        assert_eq!(ends(MAX + 1, &[]), [MAX, MAX + 1]);
        assert_eq!(ends(MAX + 1, &[MAX + 1]), [MAX + 1]);
        assert_eq!(ends(0, &[0]), [0]);
    }
}
