//! Paginated ListObjectVersions.

use std::collections::VecDeque;
use std::sync::Arc;

use auth::url_decode;
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use s3_types::{Element, parse_iso8601};
use types::Timestamp;

use crate::client::S3Client;
use crate::error::Error;
use crate::request::{ApiRequest, MAX_XML_LEN, child_text};
use crate::version::{TAGGING, VersionAttributes};

/// A version or delete marker in a listing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ListedVersion {
    /// The object key.
    pub key: String,
    /// The version ID, which may be [`crate::NULL_VERSION`].
    pub id: String,
    /// Whether this is a delete marker, which has no ETag, size or attributes.
    pub is_delete_marker: bool,
    /// The modification time.
    pub modified: Timestamp,
    /// The ETag, without quotes.
    pub etag: String,
    /// The size in bytes.
    pub size: u64,
    /// The attributes, if they were requested and the server could list them. MinIO omits
    /// `Expires`, and metadata that XML cannot represent may be altered.
    pub attributes: Option<VersionAttributes>,
    /// Whether a migration wrote the version. Only Sarsen's listings with metadata report this.
    pub is_imported: bool,
}

/// Lists the versions in a bucket: keys in ascending order, and each key's versions newest first.
pub struct VersionLister {
    client: Arc<S3Client>,
    bucket: String,
    prefix: String,
    with_metadata: bool,
    page_len: Option<u32>,
    /// The key and version markers of the next page, or `None` after the last page.
    markers: Option<(String, String)>,
    page: VecDeque<ListedVersion>,
}

impl VersionLister {
    /// Lists the keys that start with `prefix`.
    pub fn new(client: Arc<S3Client>, bucket: &str, prefix: &str) -> Self {
        Self {
            client,
            bucket: bucket.to_owned(),
            prefix: prefix.to_owned(),
            with_metadata: false,
            page_len: None,
            markers: Some(Default::default()),
            page: VecDeque::new(),
        }
    }

    /// Requests the attributes of the versions, with MinIO's `metadata=true`.
    pub fn with_metadata(mut self) -> Self {
        self.with_metadata = true;
        self
    }

    /// Requests this many versions at a time, instead of 1,000.
    pub fn with_page_len(mut self, len: u32) -> Self {
        self.page_len = Some(len);
        self
    }

    /// Starts after all versions of `key`.
    pub fn after_key(mut self, key: &str) -> Self {
        self.markers = Some((key.to_owned(), String::new()));
        self
    }

    /// Returns the next version, or `None` at the end.
    ///
    /// # Errors
    ///
    /// Fails if a page cannot be fetched or parsed. The call can be repeated.
    pub async fn next(&mut self) -> Result<Option<ListedVersion>, Error> {
        self.fill().await?;
        Ok(self.page.pop_front())
    }

    /// Returns all versions of the next key, or `None` at the end.
    ///
    /// # Errors
    ///
    /// Fails if a page cannot be fetched or parsed. The listing cannot be continued then.
    pub async fn next_key(&mut self) -> Result<Option<Vec<ListedVersion>>, Error> {
        let Some(first) = self.next().await? else {
            return Ok(None);
        };
        let mut versions = vec![first];
        loop {
            self.fill().await?;
            match self.page.pop_front_if(|next| next.key == versions[0].key) {
                Some(next) => versions.push(next),
                None => return Ok(Some(versions)),
            }
        }
    }

    async fn fill(&mut self) -> Result<(), Error> {
        while self.page.is_empty()
            && let Some(markers) = &self.markers
        {
            let mut request = ApiRequest::new(Method::GET, &self.bucket, "")
                .query("versions", "")
                .query("prefix", &self.prefix)
                .query("encoding-type", "url");
            request.response_len_max = MAX_XML_LEN;
            let page_len = self.page_len.map(|len| len.to_string()).unwrap_or_default();
            let optional = [
                ("key-marker", &markers.0),
                ("version-id-marker", &markers.1),
                ("max-keys", &page_len),
            ];
            // AWS rejects empty markers.
            for (name, value) in optional.iter().filter(|(_, value)| !value.is_empty()) {
                request = request.query(name, value);
            }
            let invalid = || Error::InvalidResponse(self.client.resource_name(&request));
            let (page, next) = parse_page(&self.fetch(&request).await?).ok_or_else(invalid)?;
            if next == self.markers {
                return Err(invalid());
            }
            (self.page, self.markers) = (page, next);
        }
        Ok(())
    }

    async fn fetch(&self, request: &ApiRequest) -> Result<Element, Error> {
        const ROOT: &str = "ListVersionsResult";
        if self.with_metadata {
            let request = request.clone().query("metadata", "true");
            let response = self.client.send(&request).await;
            match response.and_then(|response| response.parse_xml(ROOT)) {
                // MinIO uses the names of user metadata as XML names, even if they are invalid.
                Err(Error::InvalidResponse(_)) => {}
                document => return document,
            }
        }
        self.client.send(request).await?.parse_xml(ROOT)
    }
}

type Page = (VecDeque<ListedVersion>, Option<(String, String)>);

/// Returns the versions of a page and the markers of the next one, or `None` if it is malformed.
fn parse_page(document: &Element) -> Option<Page> {
    let is_encoded = child_text(document, "EncodingType") == "url";
    let decode = |text: &str| match is_encoded {
        true => url_decode(text),
        false => Some(text.to_owned()),
    };
    let mut versions = VecDeque::new();
    for entry in &document.children {
        let is_delete_marker = entry.name == "DeleteMarker";
        if !is_delete_marker && entry.name != "Version" {
            continue;
        }
        let field = |name| child_text(entry, name);
        versions.push_back(ListedVersion {
            key: decode(field("Key"))?,
            id: field("VersionId").to_owned(),
            is_delete_marker,
            modified: parse_iso8601(field("LastModified"))?,
            etag: field("ETag").trim_matches('"').to_owned(),
            size: match is_delete_marker {
                true => 0,
                false => field("Size").parse().ok()?,
            },
            attributes: parse_attributes(entry).filter(|_| !is_delete_marker),
            is_imported: field("Imported") == "true",
        });
    }
    if child_text(document, "IsTruncated") != "true" {
        return Some((versions, None));
    }
    let key = decode(child_text(document, "NextKeyMarker"))?;
    let id = child_text(document, "NextVersionIdMarker").to_owned();
    (!key.is_empty()).then_some((versions, Some((key, id))))
}

fn parse_attributes(entry: &Element) -> Option<VersionAttributes> {
    let mut headers = HeaderMap::new();
    for field in &entry.child("UserMetadata").ok()??.children {
        let name = HeaderName::try_from(&field.name).ok()?;
        let value = HeaderValue::from_str(field.raw_text().ok()?).ok()?;
        headers.try_append(name, value).ok()?;
    }
    let tags = HeaderValue::from_str(child_text(entry, "UserTags")).ok()?;
    headers.try_insert(TAGGING, tags).ok()?;
    VersionAttributes::from_headers(&headers)
}
