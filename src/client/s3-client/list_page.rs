//! ListBuckets, and single pages of the listings of a bucket.

use auth::url_decode;
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use s3_types::{Element, parse_iso8601};
use types::Timestamp;

use crate::client::S3Client;
use crate::error::Error;
use crate::listing::ListedVersion;
use crate::object::non_empty;
use crate::request::{ApiRequest, MAX_XML_LEN, child_text};
use crate::version::{TAGGING, VersionAttributes};

/// A listing operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListKind {
    /// ListObjectsV2.
    Objects,
    /// ListObjectVersions.
    Versions,
    /// ListMultipartUploads.
    Uploads,
}

/// The request for one page of a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListQuery {
    kind: ListKind,
    prefix: String,
    /// Whether keys are grouped into common prefixes at `/`.
    pub is_delimited: bool,
    pub(crate) with_metadata: bool,
    /// The most entries in a page, instead of the server's default.
    pub page_len: Option<u32>,
    start_after: String,
    /// The continuation token or key marker, and the version or upload ID marker.
    pub(crate) markers: (String, String),
}

/// One page of a listing.
#[derive(Debug, Default)]
pub struct ListPage {
    /// The objects, versions or uploads.
    pub entries: Vec<PageEntry>,
    /// The common prefixes.
    pub prefixes: Vec<String>,
    /// The request for the next page, or `None` if this is the last.
    pub next: Option<ListQuery>,
}

/// An object, version or multipart upload in a listing.
#[derive(Debug)]
pub struct PageEntry {
    /// The description. For an upload, it has the upload ID and the time of initiation.
    pub version: ListedVersion,
    /// Whether a listing of versions reports this as the current one.
    pub is_latest: bool,
    /// The storage class.
    pub storage_class: String,
}

impl ListQuery {
    /// Requests the first page of the keys that start with `prefix`.
    pub fn new(kind: ListKind, prefix: &str) -> Self {
        Self {
            kind,
            prefix: prefix.to_owned(),
            is_delimited: false,
            with_metadata: false,
            page_len: None,
            start_after: String::new(),
            markers: Default::default(),
        }
    }

    /// Starts after a key, or after one of its versions or uploads if `id` is not empty.
    #[must_use]
    pub fn start_after(mut self, key: &str, id: &str) -> Self {
        match self.kind {
            ListKind::Objects => key.clone_into(&mut self.start_after),
            _ => self.markers = (key.to_owned(), id.to_owned()),
        }
        self
    }

    /// Returns the query parameters, which are not percent-encoded yet.
    pub fn parameters(&self) -> Vec<(&'static str, &str)> {
        let (operation, marker, id_marker) = match self.kind {
            ListKind::Objects => (("list-type", "2"), "continuation-token", ""),
            ListKind::Versions => (("versions", ""), "key-marker", "version-id-marker"),
            ListKind::Uploads => (("uploads", ""), "key-marker", "upload-id-marker"),
        };
        let mut parameters = vec![
            operation,
            ("prefix", &self.prefix),
            ("encoding-type", "url"),
        ];
        parameters.extend(self.is_delimited.then_some(("delimiter", "/")));
        parameters.extend(self.with_metadata.then_some(("metadata", "true")));
        // AWS rejects empty markers.
        let markers = [
            (marker, &*self.markers.0),
            (id_marker, &*self.markers.1),
            ("start-after", &*self.start_after),
        ];
        parameters.extend(markers.into_iter().filter(|(_, value)| !value.is_empty()));
        parameters
    }

    /// Parses the response. Returns `None` unless the document is complete, and either states that
    /// it is the last page or advances the markers.
    pub fn parse_page(&self, body: &[u8]) -> Option<ListPage> {
        let (root, id_marker) = match self.kind {
            ListKind::Objects => ("ListBucketResult", ""),
            ListKind::Versions => ("ListVersionsResult", "NextVersionIdMarker"),
            ListKind::Uploads => ("ListMultipartUploadsResult", "NextUploadIdMarker"),
        };
        let document = Element::parse(body, root, MAX_XML_LEN).ok()?;
        let field = |name| child_text(&document, name);
        let is_encoded = field("EncodingType") == "url";
        let decode = |text: &str| {
            if is_encoded {
                url_decode(text).filter(|text| !text.is_empty())
            } else {
                non_empty(text)
            }
        };
        let mut page = ListPage::default();
        for child in &document.children {
            match child.name.as_str() {
                "CommonPrefixes" => page.prefixes.push(decode(child_text(child, "Prefix"))?),
                "Contents" | "Version" | "DeleteMarker" | "Upload" => {
                    let key = decode(child_text(child, "Key"))?;
                    page.entries.push(parse_entry(child, key)?);
                }
                _ => {}
            }
        }
        if field("IsTruncated").to_ascii_lowercase().parse().ok()? {
            let marker = match self.kind {
                ListKind::Objects => non_empty(field("NextContinuationToken"))?,
                _ => decode(field("NextKeyMarker"))?,
            };
            let markers = (marker, field(id_marker).to_owned());
            page.next = Some(Self {
                markers,
                ..self.clone()
            });
        }
        (page.next.as_ref() != Some(self)).then_some(page)
    }
}

impl S3Client {
    /// Fetches one page of a listing.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidResponse`] if [`ListQuery::parse_page`] rejects the response.
    pub async fn list_page(&self, bucket: &str, query: &ListQuery) -> Result<ListPage, Error> {
        let mut request = ApiRequest::new(Method::GET, bucket, "");
        request.response_len_max = MAX_XML_LEN;
        for (name, value) in query.parameters() {
            request = request.query(name, value);
        }
        if let Some(len) = query.page_len {
            request = request.query("max-keys", &len.to_string());
        }
        let page = query.parse_page(&self.send(&request).await?.body);
        page.ok_or_else(|| Error::InvalidResponse(self.resource_name(&request)))
    }

    /// Returns the name and creation time of every bucket.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidResponse`] if the response is not a list of buckets.
    pub async fn list_buckets(&self) -> Result<Vec<(String, Timestamp)>, Error> {
        let response = self.send(&ApiRequest::service(Method::GET, "")).await?;
        let parse_bucket = |bucket: &Element| {
            let created = parse_iso8601(child_text(bucket, "CreationDate")).unwrap_or_default();
            Some((non_empty(child_text(bucket, "Name"))?, created))
        };
        let parse = || {
            let document = response.parse_xml("ListAllMyBucketsResult").ok()?;
            let buckets = document.required_child("Buckets").ok()?;
            buckets
                .children
                .iter()
                .map(parse_bucket)
                .collect::<Option<_>>()
        };
        parse().ok_or_else(|| Error::InvalidResponse(self.name().to_owned()))
    }
}

fn parse_entry(entry: &Element, key: String) -> Option<PageEntry> {
    let field = |name| child_text(entry, name);
    let is_delete_marker = entry.name == "DeleteMarker";
    let (id, time, size) = match entry.name.as_str() {
        "Upload" => ("UploadId", "Initiated", 0),
        "DeleteMarker" => ("VersionId", "LastModified", 0),
        _ => ("VersionId", "LastModified", field("Size").parse().ok()?),
    };
    Some(PageEntry {
        version: ListedVersion {
            key,
            id: field(id).to_owned(),
            is_delete_marker,
            modified: parse_iso8601(field(time))?,
            etag: field("ETag").trim_matches('"').to_owned(),
            size,
            attributes: parse_attributes(entry).filter(|_| !is_delete_marker),
            is_imported: field("Imported") == "true",
        },
        is_latest: field("IsLatest") == "true",
        storage_class: field("StorageClass").to_owned(),
    })
}

fn parse_attributes(entry: &Element) -> Option<VersionAttributes> {
    let mut headers = HeaderMap::new();
    for field in &entry.child("UserMetadata").ok()??.children {
        let name = HeaderName::try_from(&field.name).ok()?;
        let value = HeaderValue::from_bytes(field.raw_text().ok()?.as_bytes()).ok()?;
        headers.try_append(name, value).ok()?;
    }
    let tags = HeaderValue::from_bytes(child_text(entry, "UserTags").as_bytes()).ok()?;
    headers.try_insert(TAGGING, tags).ok()?;
    VersionAttributes::from_headers(&headers)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(query: &ListQuery, inner: &str) -> Option<ListPage> {
        query.parse_page(format!("<ListBucketResult>{inner}</ListBucketResult>").as_bytes())
    }

    #[test]
    fn page_must_end_the_listing_or_advance_it() {
        let first = ListQuery::new(ListKind::Objects, "");
        let more =
            "<IsTruncated>true</IsTruncated><NextContinuationToken>t</NextContinuationToken>";
        let second = parse(&first, more).unwrap().next.unwrap();
        assert!(second.parameters().contains(&("continuation-token", "t")));
        let last = parse(&second, "<IsTruncated>false</IsTruncated>");
        assert_eq!(last.unwrap().next, None);
        let no_size = "<IsTruncated>false</IsTruncated><Contents><Key>a</Key></Contents>";
        for inner in ["", "<IsTruncated>true</IsTruncated>", more, no_size] {
            assert!(parse(&second, inner).is_none(), "{inner}");
        }
        let cut_short = b"<ListBucketResult><IsTruncated>false</IsTruncated>";
        assert!(first.parse_page(cut_short).is_none());
    }

    #[test]
    fn parses_every_entry_type() {
        let time = "2025-01-01T00:00:00Z";
        let inner = format!(
            "<IsTruncated>false</IsTruncated><Contents><Key>a</Key><Size>5</Size>\
             <ETag>&quot;x&quot;</ETag><LastModified>{time}</LastModified></Contents>\
             <CommonPrefixes><Prefix>c/</Prefix></CommonPrefixes><DeleteMarker><Key>d</Key>\
             <IsLatest>true</IsLatest><LastModified>{time}</LastModified></DeleteMarker>\
             <Upload><Key>u</Key><UploadId>id</UploadId><Initiated>{time}</Initiated></Upload>"
        );
        let page = parse(&ListQuery::new(ListKind::Objects, ""), &inner).unwrap();
        assert_eq!(page.prefixes, ["c/"]);
        let [object, marker, upload] = page.entries.try_into().unwrap();
        assert_eq!((object.version.size, &*object.version.etag), (5, "x"));
        assert!(marker.version.is_delete_marker && marker.is_latest);
        assert_eq!((&*upload.version.key, &*upload.version.id), ("u", "id"));
    }
}
