//! ListObjectVersions.
//!
//! The renderer of `s3-types` is not used, because it takes only the bucket names and ETags that
//! Sarsen can store.

use std::sync::Arc;

use auth::url_encode;
use minio_drives::{Object, Version, Walk};
use s3_types::{Document, Query, S3Error, iso8601};

use crate::cache::key_name;
use crate::error::{Error, Obstacle};
use crate::headers::{metadata, modified, version_id};
use crate::response::{Reply, ok};
use crate::source::Source;

/// The most versions in a page. A short page keeps the read-ahead within the cache.
const PAGE_LEN_MAX: usize = 250;
/// A page ends once it has this many headers, because the XML parser limits the elements.
const PAGE_HEADERS_MAX: usize = 20_000;
/// How many unfinished listings can be continued without reading their directories again.
const CURSORS_MAX: usize = 8;

/// The parameters that select a page.
#[derive(Clone, PartialEq, Eq)]
struct Position {
    bucket: String,
    prefix: String,
    key_marker: String,
    id_marker: String,
}

/// A listing between two pages.
pub(crate) struct Cursor {
    position: Position,
    walk: Walk,
    /// The current key, and the index of its next version.
    current: Option<(Arc<Object>, usize)>,
}

impl Source {
    pub(crate) async fn list_versions(
        &self,
        bucket: &str,
        query: &Query,
    ) -> Result<Reply, S3Error> {
        let text = |name| query.value(name).unwrap_or_default().to_owned();
        if !text("delimiter").is_empty() {
            return Err(S3Error::not_implemented("a delimiter"));
        }
        let position = Position {
            bucket: bucket.to_owned(),
            prefix: text("prefix"),
            key_marker: text("key-marker"),
            id_marker: text("version-id-marker"),
        };
        let len_max = text("max-keys").parse().unwrap_or(PAGE_LEN_MAX);
        let with_metadata = text("metadata") == "true";
        let mut cursor = self.open_cursor(position).await?;
        let mut document = Document::new("ListVersionsResult");
        document.text("EncodingType", "url");
        let (mut len, mut headers) = (0, 0);
        while let Some((object, index)) = self.next_version(&mut cursor).await? {
            let version = &object.versions[index];
            write_entry(&mut document, &object.key, version, with_metadata);
            len += 1;
            headers += version.headers.len();
            if len >= len_max.min(PAGE_LEN_MAX) || headers >= PAGE_HEADERS_MAX {
                document.unescaped_text("IsTruncated", true);
                document.text("NextKeyMarker", &url_encode(&object.key));
                document.text("NextVersionIdMarker", version_id(version));
                cursor.position.key_marker.clone_from(&object.key);
                version_id(version).clone_into(&mut cursor.position.id_marker);
                self.keep_cursor(cursor);
                return Ok(ok(document.finish()));
            }
        }
        document.unescaped_text("IsTruncated", false);
        Ok(ok(document.finish()))
    }

    fn keep_cursor(&self, cursor: Cursor) {
        let mut cursors = self.0.cursors.lock();
        if cursors.len() == CURSORS_MAX {
            cursors.pop_front();
        }
        cursors.push_back(cursor);
    }

    /// Takes the cursor that the previous page has left, or starts another walk.
    async fn open_cursor(&self, position: Position) -> Result<Cursor, Error> {
        let kept = {
            let mut cursors = self.0.cursors.lock();
            let index = cursors.iter().position(|kept| kept.position == position);
            index.and_then(|index| cursors.remove(index))
        };
        if let Some(cursor) = kept {
            return Ok(cursor);
        }
        let Position {
            bucket,
            prefix,
            key_marker,
            id_marker,
        } = &position;
        let mut current = None;
        if !id_marker.is_empty()
            && let Some(object) = self.find_object(bucket, key_marker).await?
        {
            let mut versions = object.versions.iter();
            let marker = versions.position(|version| version_id(version) == id_marker);
            current = Some((object, marker.map_or(0, |index| index + 1)));
        }
        Ok(Cursor {
            walk: self.0.deployment.walk(bucket, prefix, key_marker),
            position,
            current,
        })
    }

    /// Returns the next version to list, as its key and index.
    async fn next_version(
        &self,
        cursor: &mut Cursor,
    ) -> Result<Option<(Arc<Object>, usize)>, Error> {
        let bucket = &cursor.position.bucket;
        loop {
            if let Some((object, next)) = &mut cursor.current
                && let Some(version) = object.versions.get(*next)
            {
                *next += 1;
                if self.is_listed(bucket, &object.key, version) {
                    return Ok(Some((Arc::clone(object), *next - 1)));
                }
                continue;
            }
            let Some(object) = cursor.walk.next().await?.map(Arc::new) else {
                return Ok(None);
            };
            if let Some(cause) = &object.obstacle {
                self.require_accepted([&Obstacle::of_key(bucket, &object.key, None, cause)])?;
            }
            let name = key_name(bucket, &object.key);
            self.0.listed.lock().insert(name, Arc::clone(&object));
            cursor.current = Some((object, 0));
        }
    }

    /// An unreadable version stays in the listing until its loss is accepted, so that a pass
    /// reports it and continues.
    fn is_listed(&self, bucket: &str, key: &str, version: &Version) -> bool {
        let is_lost = |obstacle: Obstacle| self.accepts(&obstacle);
        !self.is_deleted(bucket, key, version)
            && !self.obstacle(bucket, key, version).is_some_and(is_lost)
    }
}

fn write_entry(document: &mut Document, key: &str, version: &Version, with_metadata: bool) {
    let element = if version.delete_marker {
        "DeleteMarker"
    } else {
        "Version"
    };
    document.element(element, |xml| {
        xml.text("Key", &url_encode(key));
        xml.text("VersionId", version_id(version));
        xml.text("LastModified", &iso8601(modified(version)));
        if version.delete_marker {
            return;
        }
        xml.text("ETag", &version.etag);
        xml.unescaped_text("Size", version.size);
        if let Some(fields) = with_metadata.then(|| xml_metadata(key, version)).flatten() {
            xml.element("UserMetadata", |xml| {
                for (name, value) in &fields {
                    xml.text(name, value);
                }
            });
            xml.text("UserTags", &version.tags);
        }
    });
}

/// Returns the metadata, unless XML cannot represent all of it. A pass then sends a HEAD.
fn xml_metadata<'a>(key: &str, version: &'a Version) -> Option<Vec<(&'a str, String)>> {
    let is_name = |name: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        name.starts_with(|first: char| first.is_ascii_alphabetic()) && name.bytes().all(is_allowed)
    };
    metadata(key, version)
        .map(|(name, value)| is_name(name).then_some((name, String::from_utf8(value).ok()?)))
        .collect()
}
