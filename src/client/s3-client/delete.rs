//! DeleteObject and DeleteObjects.

use std::collections::BTreeMap;

use http::{HeaderMap, Method, StatusCode};
use s3_types::{Document, Element, iso8601};
use types::Timestamp;

use crate::client::S3Client;
use crate::error::{ApiError, Error};
use crate::object::non_empty;
use crate::request::{ApiRequest, ApiResponse, child_text};
use crate::version::{NULL_VERSION, RemoteKey};

/// The server's confirmation of a deletion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Deleted {
    /// The version ID of the delete marker that a deletion without a version ID created.
    pub marker_id: Option<String>,
}

/// An entry of a DeleteObjects request.
#[derive(Debug, Clone, Default)]
pub struct Deletion {
    /// The object's key.
    pub key: String,
    /// The version ID, or `None` for the current version.
    pub version: Option<String>,
    /// The unquoted ETag that the version must have. Some servers ignore it.
    pub etag: Option<String>,
    /// The modification time that the version must have, to the second. Few servers accept it.
    pub modified: Option<Timestamp>,
}

impl RemoteKey<'_> {
    /// Sends DeleteObject for a version, or for the key if `id` is `None`.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidResponse`] unless the status is 204.
    pub async fn delete_object(
        self,
        id: Option<&str>,
        headers: &HeaderMap,
    ) -> Result<Deleted, Error> {
        let request = self.request(Method::DELETE, id).headers(headers);
        let response = self.client.send_delete(&request).await?;
        let created_marker = id.is_none() && response.header("x-amz-delete-marker") == "true";
        let marker_id = created_marker.then(|| response.header("x-amz-version-id").to_owned());
        Ok(Deleted { marker_id })
    }

    /// Finds the outcome for a version among this key's entries in a `DeleteResult`.
    fn find_outcome(self, entries: &[&Element], id: Option<&str>) -> Result<Deleted, Error> {
        // A server may omit the ID `null`, or report that of a marker in the second field only.
        let has_id = |entry: &Element, id: &str| match child_text(entry, "VersionId") {
            "" => id == NULL_VERSION || id == child_text(entry, "DeleteMarkerVersionId"),
            reported => reported == id,
        };
        let find = |name: &str| {
            let mut entries = entries.iter().filter(|entry| entry.name == name);
            entries.find(|entry| id.is_none_or(|id| has_id(entry, id)))
        };
        if let Some(error) = find("Error") {
            return Err(Error::Api(Box::new(ApiError {
                resource: self.name(),
                code: child_text(error, "Code").to_owned(),
                message: child_text(error, "Message").to_owned(),
                ..ApiError::default()
            })));
        }
        let entry = find("Deleted").ok_or_else(|| self.invalid_response())?;
        let marker_id = non_empty(child_text(entry, "DeleteMarkerVersionId"));
        Ok(Deleted {
            marker_id: marker_id.filter(|_| id.is_none()),
        })
    }
}

impl S3Client {
    /// Deletes up to 1,000 objects. Returns their outcomes in the same order. That of an object
    /// which the response omits is an error.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidResponse`] if the response is not a result document.
    pub async fn delete_objects(
        &self,
        bucket: &str,
        objects: &[Deletion],
        bypass_governance: bool,
    ) -> Result<Vec<Result<Deleted, Error>>, Error> {
        let mut document = Document::new("Delete");
        for Deletion {
            key,
            version,
            etag,
            modified,
        } in objects
        {
            let etag = etag.as_ref().map(|etag| format!("\"{etag}\""));
            document.element("Object", |document| {
                document.text("Key", key);
                document.optional("VersionId", version.as_deref());
                document.optional("ETag", etag.as_deref());
                document.optional("LastModifiedTime", modified.map(iso8601).as_deref());
            });
        }
        let request = ApiRequest::new(Method::POST, bucket, "").query("delete", "");
        let request = request.bypass_governance(bypass_governance);
        let request = request.body(document.finish()).with_content_md5();
        let result = self.send(&request).await?.parse_xml("DeleteResult")?;
        let mut by_key = BTreeMap::<_, Vec<_>>::new();
        for entry in &result.children {
            by_key
                .entry(child_text(entry, "Key"))
                .or_default()
                .push(entry);
        }
        let outcomes = objects.iter().map(|Deletion { key, version, .. }| {
            let object = RemoteKey {
                client: self,
                bucket,
                key,
            };
            let entries = by_key.get(key.as_str()).map_or(&[][..], Vec::as_slice);
            object.find_outcome(entries, version.as_deref())
        });
        Ok(outcomes.collect())
    }

    /// Sends a DELETE request of the S3 API.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidResponse`] unless the status is 204.
    pub async fn send_delete(&self, request: &ApiRequest) -> Result<ApiResponse, Error> {
        let response = self.send(request).await?;
        match response.status {
            StatusCode::NO_CONTENT => Ok(response),
            _ => Err(Error::InvalidResponse(self.resource_name(request))),
        }
    }
}
