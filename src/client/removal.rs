//! Removes objects, a thousand by one request.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::Method;
use s3wire::Document;

use crate::ask::{Ask, text};
use crate::error::{Error, Refusal};
use crate::place::Remote;
use crate::server::Server;

/// The most objects of one request.
const BATCH_MAX: usize = 1000;

/// What was, or was not, removed.
pub(crate) struct Removed {
    pub(crate) object: Remote,
    pub(crate) version: Option<String>,
    /// The version of the delete marker that was made, if one was.
    pub(crate) result: Result<Option<String>, Error>,
}

/// Objects of one bucket that are to be removed.
pub(crate) struct Removal {
    server: Arc<Server>,
    bucket: Remote,
    batch: Vec<(String, Option<String>)>,
}

impl Removal {
    pub(crate) fn new(server: Arc<Server>, of: &Remote) -> Self {
        let bucket = Remote {
            key: String::new(),
            ..of.clone()
        };
        Self {
            server,
            bucket,
            batch: Vec::new(),
        }
    }

    /// Adds one, and removes all that wait if they are enough. What became of them is the answer.
    pub(crate) async fn add(
        &mut self,
        key: String,
        version: Option<String>,
    ) -> Result<Vec<Removed>, Error> {
        self.batch.push((key, version));
        match self.batch.len() < BATCH_MAX {
            true => Ok(Vec::new()),
            false => self.flush().await,
        }
    }

    /// Removes those that wait.
    pub(crate) async fn flush(&mut self) -> Result<Vec<Removed>, Error> {
        let batch = std::mem::take(&mut self.batch);
        if batch.is_empty() {
            return Ok(Vec::new());
        }
        let mut document = Document::new("Delete");
        for (key, version) in &batch {
            document.within("Object", |document| {
                document.text("Key", key);
                document.optional("VersionId", version.as_deref());
            });
        }
        let ask = Ask::new(Method::POST, &self.bucket.bucket, "").query("delete", "");
        let answer = self
            .server
            .ask(&ask.body(document.finish()).summed())
            .await?
            .document("DeleteResult")?;
        let failed = |key: &str, version: Option<&str>| {
            let errors = answer.children.iter().filter(|child| child.name == "Error");
            let mut of_it = errors.filter(|error| text(error, "Key") == key);
            of_it.find(|error| text(error, "VersionId") == version.unwrap_or_default())
        };
        let deleted = answer
            .children
            .iter()
            .filter(|child| child.name == "Deleted");
        let markers: BTreeMap<&str, &str> = deleted
            .map(|one| (text(one, "Key"), text(one, "DeleteMarkerVersionId")))
            .collect();
        let removed = batch.into_iter().map(|(key, version)| {
            let object = self.bucket.join(&key);
            let result = match failed(&key, version.as_deref()) {
                None => {
                    let marker = markers
                        .get(key.as_str())
                        .filter(|id| version.is_none() && !id.is_empty());
                    Ok(marker.map(|id| (*id).to_owned()))
                }
                Some(error) => Err(Error::Refused(Box::new(Refusal {
                    what: object.to_string(),
                    code: text(error, "Code").to_owned(),
                    message: text(error, "Message").to_owned(),
                    ..Refusal::default()
                }))),
            };
            Removed {
                object,
                version,
                result,
            }
        });
        Ok(removed.collect())
    }
}
