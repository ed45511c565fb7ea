//! Batched object deletion with DeleteObjects.

use std::sync::Arc;

use s3_client::S3Client;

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
        if self.batch.len() < MAX_BATCH_LEN {
            Ok(Vec::new())
        } else {
            self.flush().await
        }
    }

    /// Deletes the queued objects and returns their outcomes.
    pub(crate) async fn flush(&mut self) -> Result<Vec<DeleteOutcome>, Error> {
        let batch = std::mem::take(&mut self.batch);
        if batch.is_empty() {
            return Ok(Vec::new());
        }
        let results = self
            .client
            .delete_objects(&self.bucket.bucket, &batch, self.bypass_governance)
            .await?;
        let outcomes = batch.into_iter().zip(results);
        let outcomes = outcomes.map(|((key, version), result)| DeleteOutcome {
            object: self.bucket.join(&key),
            version,
            result: result.map(|deleted| deleted.marker_id).map_err(Error::from),
        });
        Ok(outcomes.collect())
    }
}
