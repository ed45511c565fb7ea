//! Lists the versions that a target may lack (`mc replicate backlog --full`).

use std::sync::Arc;

use admin_types::replication::{DiffEntry, TargetStatus};
use bytes::Bytes;
use cluster_state::Bucket;
use futures_util::{StreamExt, stream};
use maintenance::{KeyVersion, VersionCursor};
use store::{Error, Store};
use tokio::sync::mpsc;
use types::ObjectKey;

use crate::status::{Status, Version, targets_of};

/// The number of versions whose receipts are read concurrently.
const CONCURRENCY: usize = 16;

/// A listing of the versions of a bucket with their status.
pub(crate) struct Backlog {
    pub(crate) store: Arc<Store>,
    pub(crate) bucket: Bucket,
    pub(crate) filter: BacklogFilter,
}

/// Selects the versions of a backlog listing.
#[derive(Debug, PartialEq, Eq)]
pub struct BacklogFilter {
    /// The prefix of their keys.
    pub prefix: String,
    /// The only target to report, or empty for all.
    pub arn: String,
    /// Whether completed versions are listed too.
    pub with_completed: bool,
    /// Whether skipped versions are listed too.
    pub with_skipped: bool,
}

impl Backlog {
    /// Sends one line of JSON per version, until the listing ends or the receiver is dropped.
    pub(crate) async fn run(self, lines: mpsc::Sender<Bytes>) {
        let result = tokio::select! {
            result = self.list(&lines) => result,
            () = lines.closed() => return,
        };
        if let Err(error) = result {
            let entry = DiffEntry {
                error: error.to_string(),
                ..DiffEntry::default()
            };
            send_line(&lines, &entry).await;
        }
    }

    async fn list(&self, lines: &mpsc::Sender<Bytes>) -> Result<(), Error> {
        let mut next = Some(VersionCursor::new(
            self.bucket.id(),
            &self.filter.prefix,
            None,
        ));
        while let Some(cursor) = next {
            let page = cursor.list(&self.store).await?;
            next = page.next;
            let entries = Vec::from_iter(page.items.into_iter().map(|entry| self.describe(entry)));
            let mut entries = stream::iter(entries).buffered(CONCURRENCY);
            while let Some(entry) = entries.next().await {
                if let Some(entry) = entry? {
                    send_line(lines, &entry).await;
                }
            }
        }
        Ok(())
    }

    async fn describe(&self, listed: KeyVersion) -> Result<Option<DiffEntry>, Error> {
        let KeyVersion { key, header, .. } = listed;
        let parsed = ObjectKey::parse(&key).map_err(|_| Error::Damaged)?;
        let found = self.store.find_with_markers(
            self.bucket.id(),
            &parsed,
            header.version,
            store::InlineFrames::Small,
        );
        let Some(found) = crate::link::if_present(found.await)? else {
            return Ok(None);
        };
        let version = Version::new(&self.bucket, &key, &found.header, &found.metadata);
        let filter = &self.filter;
        let targets = targets_of(&self.bucket)
            .filter(|target| filter.arn.is_empty() || target.arn == filter.arn);
        let statuses = targets.map(|target| (target, version.assess(target)));
        let statuses =
            Vec::from_iter(statuses.filter(|(_, status)| status.is_ok() || filter.with_skipped));
        let name = |status: Result<Status, _>| status.map_or("SKIPPED", Status::as_str).to_owned();
        let listed = statuses.iter().map(|(_, status)| *status);
        let listed =
            listed.filter(|status| filter.with_completed || *status != Ok(Status::Completed));
        let targets = statuses.iter().map(|(target, status)| {
            let reason = status.err().map_or("", |skip| skip.as_str()).to_owned();
            (
                target.arn.clone(),
                TargetStatus {
                    r_status: name(*status),
                    reason,
                },
            )
        });
        Ok(listed
            .max_by_key(|status| status.ok())
            .map(|status| DiffEntry {
                object: key.to_string(),
                version_id: header.version.to_string(),
                targets: targets.collect(),
                r_status: name(status),
                last_modified: s3_types::iso8601(header.modified),
                is_delete_marker: version.is_marker(),
                error: String::new(),
            }))
    }
}

async fn send_line(lines: &mpsc::Sender<Bytes>, entry: &DiffEntry) {
    let line = format!("{}\n", serde_json::json!(entry));
    // `run` notices a receiver that was dropped.
    let _ = lines.send(line.into()).await;
}
