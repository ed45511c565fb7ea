//! Batched object deletion with DeleteObjects.

use std::sync::Arc;

use http::header::SERVER;
use http::{HeaderValue, Method};
use s3_client::{ApiRequest, Deleted, Deletion, S3Client, SERVER_ID};

use crate::error::Error;
use crate::location::RemotePath;
use crate::output::Output;

/// S3's limit on objects per DeleteObjects request.
const MAX_BATCH_LEN: usize = 1000;
/// The errors of a conditional deletion whose object was replaced or removed.
const CHANGED_CODES: [&str; 3] = ["PreconditionFailed", "NoSuchKey", "NoSuchVersion"];

type ClientResult<T> = Result<T, s3_client::Error>;

/// The result of deleting one object or version.
pub(crate) struct DeleteOutcome {
    pub(crate) object: RemotePath,
    pub(crate) version: Option<String>,
    /// On success, the version ID of the delete marker, if one was created.
    pub(crate) result: Result<Option<String>, Error>,
}

/// The kinds of server, by how they treat the conditions of a deletion.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Server {
    /// Checks the ETag and the modification time.
    Sarsen,
    /// Ignores both.
    Minio,
    /// May check the ETag.
    Other,
}

/// Collects objects of one bucket and deletes them in batches.
pub(crate) struct BatchDeleter {
    client: Arc<S3Client>,
    bucket: RemotePath,
    batch: Vec<Deletion>,
    /// Known from the first conditional deletion.
    server: Option<Server>,
    /// The program's name, for the warning about an unchecked condition.
    program: String,
    has_warned: bool,
    /// Whether to bypass GOVERNANCE retention.
    pub(crate) bypass_governance: bool,
}

impl BatchDeleter {
    pub(crate) fn new(program: &str, client: Arc<S3Client>, path: &RemotePath) -> Self {
        let bucket = RemotePath {
            key: String::new(),
            ..path.clone()
        };
        Self {
            client,
            bucket,
            batch: Vec::new(),
            server: None,
            program: program.to_owned(),
            has_warned: false,
            bypass_governance: false,
        }
    }

    /// Queues an object. If that fills the batch, deletes the batch and returns its outcomes.
    pub(crate) async fn add(&mut self, deletion: Deletion) -> Result<Vec<DeleteOutcome>, Error> {
        self.batch.push(deletion);
        if self.batch.len() < MAX_BATCH_LEN {
            Ok(Vec::new())
        } else {
            self.flush().await
        }
    }

    /// Deletes the queued objects and returns their outcomes. An object that no longer meets the
    /// conditions of its deletion is kept, and has no outcome.
    pub(crate) async fn flush(&mut self) -> Result<Vec<DeleteOutcome>, Error> {
        let mut batch = std::mem::take(&mut self.batch);
        if self.server.is_none() && batch.iter().any(|deletion| deletion.etag.is_some()) {
            self.server = Some(self.identify_server().await?);
        }
        if self.server != Some(Server::Sarsen) {
            batch
                .iter_mut()
                .for_each(|deletion| deletion.modified = None);
        }
        let mut done = Vec::new();
        let mut retried = Vec::new();
        match self.send(&batch).await {
            Err(error) if batch.iter().any(|it| self.may_relax(it, &error)) => retried = batch,
            results => {
                for (deletion, result) in batch.into_iter().zip(results?) {
                    match &result {
                        Err(error) if self.may_relax(&deletion, error) => retried.push(deletion),
                        _ => done.push((deletion, result)),
                    }
                }
            }
        }
        for deletion in &mut retried {
            deletion.modified = None;
            deletion
                .etag
                .take_if(|_| self.server != Some(Server::Sarsen));
        }
        let results = self.send(&retried).await?;
        if results.iter().any(Result::is_ok) || self.server == Some(Server::Minio) {
            self.warn_unchecked();
        }
        done.extend(retried.into_iter().zip(results));
        done.retain(|(deletion, result)| {
            let code = result.as_ref().err().map(s3_client::Error::code);
            deletion.etag.is_none() || code.is_none_or(|code| !CHANGED_CODES.contains(&code))
        });
        let outcomes = done.into_iter().map(|(deletion, result)| DeleteOutcome {
            object: self.bucket.join(&deletion.key),
            version: deletion.version,
            result: result.map(|deleted| deleted.marker_id).map_err(Error::from),
        });
        Ok(outcomes.collect())
    }

    /// Identifies the server by headers that it also sends to a caller without permissions.
    async fn identify_server(&self) -> ClientResult<Server> {
        // This makes Sarsen send its ID. A proxy may replace the `Server` header.
        let request = ApiRequest::new(Method::HEAD, &self.bucket.bucket, "").header(
            "x-minio-source-proxy-request",
            HeaderValue::from_static("false"),
        );
        let headers = match self.client.send(&request).await {
            Ok(response) => response.headers,
            Err(s3_client::Error::Api(error)) if !error.is_retryable() => error.headers,
            Err(error) => return Err(error),
        };
        Ok(if headers.contains_key(SERVER_ID) {
            Server::Sarsen
        } else if headers.get(SERVER).is_some_and(|name| name == "MinIO") {
            Server::Minio
        } else {
            Server::Other
        })
    }

    /// Returns whether a rejected deletion is repeated with fewer conditions.
    fn may_relax(&self, deletion: &Deletion, error: &s3_client::Error) -> bool {
        let is_unsupported = matches!(error.code(), "NotImplemented" | "MalformedXML");
        if self.server == Some(Server::Sarsen) {
            // Release 0.1.0 checks only the ETag, which is never dropped.
            deletion.modified.is_some() && is_unsupported
        } else {
            // AWS requires `s3:GetObject` for the condition.
            deletion.etag.is_some() && (is_unsupported || error.code() == "AccessDenied")
        }
    }

    fn warn_unchecked(&mut self) {
        if std::mem::replace(&mut self.has_warned, true) {
            return;
        }
        let missed = match self.server {
            Some(Server::Sarsen) => "rewritten with the same data",
            _ => "overwritten",
        };
        let message = format!(
            "`{}`: the check for changed objects is unavailable, so an object that is {missed} \
             while this command runs can be removed",
            self.bucket
        );
        Output::print_warning(&self.program, &message);
    }

    async fn send(&self, batch: &[Deletion]) -> ClientResult<Vec<ClientResult<Deleted>>> {
        if batch.is_empty() {
            return Ok(Vec::new());
        }
        self.client
            .delete_objects(&self.bucket.bucket, batch, self.bypass_governance)
            .await
    }
}
