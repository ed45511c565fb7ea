//! Batched object deletion with DeleteObjects.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::Method;
use s3_client::{ApiError, ApiRequest, S3Client, child_text};
use s3_types::Document;

use crate::error::Error;
use crate::location::RemotePath;

/// S3's limit on objects per DeleteObjects request.
const MAX_BATCH_LEN: usize = 1000;

/// The result of deleting one object or version.
pub(crate) struct DeleteOutcome {
    pub(crate) object: RemotePath,
    pub(crate) version: Option<String>,
    /// On success, the version ID of the delete marker, if one was created.
    pub(crate) result: Result<Option<String>, Error>,
}

/// Collects objects of one bucket and deletes them in batches.
pub(crate) struct BatchDeleter {
    client: Arc<S3Client>,
    bucket: RemotePath,
    batch: Vec<(String, Option<String>)>,
    /// Whether to bypass GOVERNANCE retention.
    pub(crate) bypass_governance: bool,
}

impl BatchDeleter {
    pub(crate) fn new(client: Arc<S3Client>, path: &RemotePath) -> Self {
        let bucket = RemotePath {
            key: String::new(),
            ..path.clone()
        };
        Self {
            client,
            bucket,
            batch: Vec::new(),
            bypass_governance: false,
        }
    }

    /// Queues an object. If that fills the batch, deletes the batch and returns its outcomes.
    pub(crate) async fn add(
        &mut self,
        key: String,
        version: Option<String>,
    ) -> Result<Vec<DeleteOutcome>, Error> {
        self.batch.push((key, version));
        match self.batch.len() < MAX_BATCH_LEN {
            true => Ok(Vec::new()),
            false => self.flush().await,
        }
    }

    /// Deletes the queued objects and returns their outcomes.
    pub(crate) async fn flush(&mut self) -> Result<Vec<DeleteOutcome>, Error> {
        let batch = std::mem::take(&mut self.batch);
        if batch.is_empty() {
            return Ok(Vec::new());
        }
        let mut document = Document::new("Delete");
        for (key, version) in &batch {
            document.element("Object", |document| {
                document.text("Key", key);
                document.optional("VersionId", version.as_deref());
            });
        }
        let request = ApiRequest::new(Method::POST, &self.bucket.bucket, "").query("delete", "");
        let request = request.bypass_governance(self.bypass_governance);
        let response = self
            .client
            .send(&request.body(document.finish()).with_content_md5())
            .await?
            .parse_xml("DeleteResult")?;
        let find_error = |key: &str, version: Option<&str>| {
            let errors = response
                .children
                .iter()
                .filter(|child| child.name == "Error");
            let mut key_errors = errors.filter(|error| child_text(error, "Key") == key);
            key_errors.find(|error| child_text(error, "VersionId") == version.unwrap_or_default())
        };
        let deleted = response
            .children
            .iter()
            .filter(|child| child.name == "Deleted");
        let markers: BTreeMap<&str, &str> = deleted
            .map(|element| {
                (
                    child_text(element, "Key"),
                    child_text(element, "DeleteMarkerVersionId"),
                )
            })
            .collect();
        let outcomes = batch.into_iter().map(|(key, version)| {
            let object = self.bucket.join(&key);
            let result = match find_error(&key, version.as_deref()) {
                None => {
                    let marker = markers
                        .get(key.as_str())
                        .filter(|id| version.is_none() && !id.is_empty());
                    Ok(marker.map(|id| (*id).to_owned()))
                }
                Some(error) => Err(Error::Api(Box::new(ApiError {
                    resource: object.to_string(),
                    code: child_text(error, "Code").to_owned(),
                    message: child_text(error, "Message").to_owned(),
                    ..ApiError::default()
                }))),
            };
            DeleteOutcome {
                object,
                version,
                result,
            }
        });
        Ok(outcomes.collect())
    }
}
