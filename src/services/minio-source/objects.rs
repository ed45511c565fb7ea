//! GET, HEAD and DELETE of a version.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use minio_drives::{Object, Version};
use s3_client::{ApiRequest, ByteStream};
use s3_types::{ErrorCode, Query, S3Error, http_date};

use crate::cache::key_name;
use crate::error::{Error, Obstacle};
use crate::headers::{metadata, modified, version_id};
use crate::response::{Reply, ok, reply};
use crate::source::Source;

impl Source {
    /// Responds to a GET or HEAD.
    pub(crate) async fn get_object(
        &self,
        request: &ApiRequest,
        query: &Query,
    ) -> Result<Reply, S3Error> {
        let ApiRequest { bucket, key, .. } = request;
        let is_known = |name| matches!(name, "versionId" | "partNumber");
        if let Some((name, _)) = query.pairs().find(|(name, _)| !is_known(*name)) {
            return Err(S3Error::not_implemented(name));
        }
        let object = self.find_object(bucket, key).await?;
        let object = object.ok_or(ErrorCode::NoSuchKey)?;
        let version = self.find_version(bucket, &object, query.value("versionId"))?;
        let header = |name| request.headers.get(name)?.to_str().ok();
        if header("if-match").is_some_and(|etag| etag.trim_matches('"') != version.etag) {
            return Err(ErrorCode::PreconditionFailed.into());
        }
        let (range, checksum) = match (query.value("partNumber"), header("range")) {
            (Some(number), _) => find_part(version, number).ok_or(ErrorCode::InvalidPartNumber)?,
            (None, Some(text)) => {
                let range = parse_range(text, version.size).ok_or(ErrorCode::InvalidRange)?;
                (range, None)
            }
            (None, None) => (0..version.size, checksum_text(version)),
        };
        let (mut response, _) = ok("");
        response.headers = response_headers(key, version, range.end - range.start, checksum)?;
        let data = (request.method == Method::GET).then(|| self.read(bucket, key, version, range));
        Ok((response, data))
    }

    /// Hides a version. Its metadata file has the other versions too, so the files are removed with
    /// the last one. A restart before that shows all of them again.
    pub(crate) async fn delete_version(
        &self,
        bucket: &str,
        key: &str,
        id: &str,
    ) -> Result<Reply, S3Error> {
        let name = key_name(bucket, key);
        let object = self.find_object(bucket, key).await?;
        let has_version =
            |object: &Arc<Object>| object.versions.iter().any(|v| version_id(v) == id);
        if let Some(object) = object.filter(has_version) {
            let is_last = {
                let mut deleted = self.0.deleted.lock();
                let ids = deleted.entry(name.clone()).or_default();
                ids.insert(id.to_owned());
                ids.len() == object.versions.len()
            };
            if is_last && object.obstacle.is_none() {
                let removal = self.0.deployment.remove(bucket, key).await;
                self.0.listed.lock().remove(&name);
                removal.map_err(Error::from)?;
                self.0.deleted.lock().remove(&name);
            }
        }
        Ok(reply(StatusCode::NO_CONTENT, ""))
    }

    pub(crate) fn is_deleted(&self, bucket: &str, key: &str, version: &Version) -> bool {
        let deleted = self.0.deleted.lock();
        let ids = deleted.get(&key_name(bucket, key));
        ids.is_some_and(|ids| ids.contains(version_id(version)))
    }

    /// Returns why a version cannot be read, as far as that is known.
    pub(crate) fn obstacle(&self, bucket: &str, key: &str, version: &Version) -> Option<Obstacle> {
        let id = version_id(version);
        let damaged = self.0.damaged.lock();
        let found = || damaged.get(&key_name(bucket, key))?.get(id);
        let cause = version.obstacle.as_ref().or_else(found)?;
        Some(Obstacle::of_key(bucket, key, Some(id), cause))
    }

    pub(crate) async fn find_object(
        &self,
        bucket: &str,
        key: &str,
    ) -> Result<Option<Arc<Object>>, Error> {
        let name = key_name(bucket, key);
        if let Some(object) = self.0.listed.lock().get(&name) {
            return Ok(Some(object));
        }
        let object = self.0.deployment.object(bucket, key).await?.map(Arc::new);
        Ok(object.inspect(|object| self.0.listed.lock().insert(name, Arc::clone(object))))
    }

    /// Returns a readable version, or the current one if `id` is `None`.
    ///
    /// The error for an unreadable one is never 404, even if its loss is accepted: a pass would
    /// remove the copy that it made while the version was readable.
    fn find_version<'a>(
        &self,
        bucket: &str,
        object: &'a Object,
        id: Option<&str>,
    ) -> Result<&'a Version, S3Error> {
        let key = &object.key;
        let found = object.versions.iter().find(|version| {
            id.is_none_or(|id| id == version_id(version)) && !self.is_deleted(bucket, key, version)
        });
        let unreadable = |message| S3Error::new(ErrorCode::InvalidObjectState, message);
        if let (Some(cause), None) = (&object.obstacle, found.and(id)) {
            return Err(unreadable(cause.to_string()));
        }
        let version = found.ok_or(ErrorCode::NoSuchVersion)?;
        if let Some(obstacle) = self.obstacle(bucket, key, version) {
            return Err(unreadable(obstacle.message));
        }
        if version.delete_marker {
            let code = id.map_or(ErrorCode::NoSuchKey, |_| ErrorCode::MethodNotAllowed);
            let name = HeaderName::from_static;
            return Err(S3Error::from(code)
                .with_header(name("x-amz-delete-marker"), "true")
                .with_header(name("x-amz-version-id"), version_id(version)));
        }
        Ok(version)
    }

    /// Streams data. Records permanent damage, so that the caller's retry fails with its cause.
    fn read(&self, bucket: &str, key: &str, version: &Version, range: Range<u64>) -> ByteStream {
        let shared = Arc::clone(&self.0);
        let (name, id) = (key_name(bucket, key), version_id(version).to_owned());
        let record = move |error: minio_drives::Error| {
            if let minio_drives::Error::Unreadable(cause) = &error {
                let mut damaged = shared.damaged.lock();
                let versions = damaged.entry(name.clone()).or_default();
                versions.insert(id.clone(), cause.clone());
            }
            io::Error::other(error)
        };
        let chunks = self.0.deployment.read(version, range);
        chunks.map_err(record).boxed()
    }
}

/// Returns the range and the checksum of a part. Parts count from 1 without gaps.
fn find_part(version: &Version, number: &str) -> Option<(Range<u64>, Option<String>)> {
    let index = number.parse::<usize>().ok()?.checked_sub(1)?;
    let part = version.parts.get(index)?;
    let mut before = version.parts[..index].iter().map(|part| part.size);
    let start = before.try_fold(0, u64::checked_add)?;
    Some((start..start.checked_add(part.size)?, part.checksum.clone()))
}

/// Parses `bytes=FIRST-LAST`, the only form that a pass sends.
fn parse_range(text: &str, size: u64) -> Option<Range<u64>> {
    let (first, last) = text.strip_prefix("bytes=")?.split_once('-')?;
    let (first, last) = (first.parse().ok()?, last.parse::<u64>().ok()?);
    (first <= last && last < size).then(|| first..last + 1)
}

fn checksum_text(version: &Version) -> Option<String> {
    let checksum = version.checksum.as_ref()?;
    Some(if checksum.composite {
        format!("{}-{}", checksum.value, version.parts.len())
    } else {
        checksum.value.clone()
    })
}

fn response_headers(
    key: &str,
    version: &Version,
    len: u64,
    checksum: Option<String>,
) -> Result<HeaderMap, S3Error> {
    let algorithm = version.checksum.as_ref().map(|stored| stored.algorithm);
    let checksum_name = format!("x-amz-checksum-{}", algorithm.unwrap_or_default());
    let fields = [
        ("content-length", len.to_string()),
        ("etag", format!("\"{}\"", version.etag)),
        ("last-modified", http_date(modified(version))),
        ("x-amz-version-id", version_id(version).to_owned()),
        ("x-amz-tagging", version.tags.clone()),
    ];
    let fields = fields
        .into_iter()
        .chain(checksum.map(|text| (checksum_name.as_str(), text)))
        .map(|(name, value)| (name, value.into_bytes()));
    let mut headers = HeaderMap::new();
    for (name, value) in metadata(key, version).chain(fields) {
        let insert = || {
            let name = HeaderName::try_from(name).ok()?;
            headers
                .try_insert(name, HeaderValue::try_from(value).ok()?)
                .ok()
        };
        insert().ok_or_else(|| {
            let message = format!("its metadata `{name}` is not a valid HTTP header");
            S3Error::new(ErrorCode::InvalidObjectState, message)
        })?;
    }
    Ok(headers)
}
