//! Keeps the audit history in the internal bucket.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use audit_history::{Edit, Error, History, Listed, Storage};
use bytes::Bytes;
use cluster_state::ClusterState;
use drive::CopyRecord;
use futures_util::future::{BoxFuture, join_all};
use internal_bucket::{Condition, InternalBucket, Listing};
use node_drives::topology::Topology;
use tokio::time::timeout;
use types::RangeSpec;

use crate::drive_readings::all_drives;
use crate::local_node::LocalNode;
use crate::node_admin_client::NodeAdminClient;
use crate::startup::StartedNode;

/// How long a node that is stopping tries to store its records.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);
/// The time limit for a step that only tells a stop from a crash.
const STOP_NOTE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a node that is starting waits for a drive's copy of [`CLEAN_STOP`].
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Holds [`History::clean_stop`] as JSON. The last nodes of a cluster stop without a write quorum.
const CLEAN_STOP: CopyRecord<'static> = CopyRecord(b"audit/clean-stop");
/// How often an update is repeated because another writer was faster.
const UPDATE_ATTEMPTS: usize = 8;

struct BucketStorage {
    bucket: Arc<InternalBucket>,
    topology: Arc<Topology>,
    admin_client: NodeAdminClient,
    cluster_state: Arc<ClusterState>,
}

fn to_history_error(error: internal_bucket::Error) -> Error {
    match error {
        internal_bucket::Error::Damaged | internal_bucket::Error::InvalidRange(_) => Error::Damaged,
        error => Error::unavailable(error),
    }
}

#[async_trait]
impl Storage for BucketStorage {
    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, Error> {
        let range = range.map(|range| RangeSpec::FromTo(range.start, range.end.saturating_sub(1)));
        let found = self.bucket.get(key, range).await;
        Ok(found.map_err(to_history_error)?.ok_or(Error::Missing)?.data)
    }

    async fn put(&self, key: &str, data: Bytes) -> Result<(), Error> {
        let put = self.bucket.put(key, data, "", Condition::Any).await;
        put.map(drop).map_err(to_history_error)
    }

    async fn update(&self, key: &str, edit: &mut Edit<'_>) -> Result<(), Error> {
        for _ in 0..UPDATE_ATTEMPTS {
            let found = self.bucket.get(key, None).await.map_err(to_history_error)?;
            let tag = found.as_ref().map(|object| object.entry.tag);
            let condition = tag.map_or(Condition::Absent, Condition::Unchanged);
            let Some(data) = edit(found.map(|object| object.data))? else {
                return Ok(());
            };
            match self.bucket.put(key, data, "", condition).await {
                Err(internal_bucket::Error::Conflict) => {}
                put => return put.map(drop).map_err(to_history_error),
            }
        }
        Err(Error::unavailable(internal_bucket::Error::Conflict))
    }

    async fn delete(&self, key: &str) -> Result<(), Error> {
        self.bucket.delete(key).await.map_err(to_history_error)
    }

    async fn list(&self, prefix: &str, after: Option<&str>) -> Result<(Vec<Listed>, bool), Error> {
        let listing = Listing {
            after,
            ..Listing::of(prefix)
        };
        let page = self
            .bucket
            .list(listing)
            .await
            .map_err(Error::unavailable)?;
        let entries = page.entries.into_iter().map(|entry| Listed {
            key: entry.key,
            modified_ms: entry.modified.as_millis(),
        });
        Ok((entries.collect(), page.next.is_some()))
    }

    /// Counts each drive of a row with the mean size, so that an offline one shrinks nothing.
    fn capacity(&self) -> u64 {
        let drives = all_drives(&self.topology, &self.admin_client);
        let sizes = || drives.iter().map(|drive| drive.total).filter(|it| *it > 0);
        let mean = sizes().sum::<u64>().checked_div(sizes().count() as u64);
        let state = self.cluster_state.view();
        let in_rows = state.layout.rows.iter().flat_map(|row| row.drives.iter());
        let count = BTreeSet::from_iter(in_rows).len();
        mean.unwrap_or(0).saturating_mul(count as u64)
    }

    fn majority_time_ms(&self) -> Option<u64> {
        let time = self.cluster_state.time().majority_time()?;
        Some(time.as_millis())
    }
}

/// Creates this node's handle of the audit history. Performs no I/O.
pub fn open_audit_history(started: &StartedNode, bucket: &Arc<InternalBucket>) -> History {
    let storage = BucketStorage {
        bucket: Arc::clone(bucket),
        topology: Arc::clone(&started.topology),
        admin_client: started.admin_client.clone(),
        cluster_state: Arc::clone(&started.cluster_state),
    };
    History::new(
        Arc::clone(started.sources.sinks.audit.history()),
        Arc::new(storage),
        started.topology.node_id.to_string(),
        started.sources.node_info.node.clone(),
    )
}

/// Keeps storing this node's records, and removing old ones.
pub fn run(node: Arc<LocalNode>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut reads = Vec::new();
        for handle in node.topology.local_handles() {
            reads.push(timeout(READ_TIMEOUT, CLEAN_STOP.read(&**handle)));
        }
        for read in join_all(reads).await {
            if let Ok(Ok(Some(data))) = read
                && let Ok(head) = serde_json::from_slice(&data)
            {
                node.audit_history.add_clean_stop(head);
            }
        }
        let is_leader = || node.cluster_state.is_leader();
        node.audit_history.run(&is_leader).await;
    })
}

/// Stores the records of a node that is stopping. Returns why that failed.
pub fn flush(node: &LocalNode) -> BoxFuture<'_, Result<(), Error>> {
    Box::pin(async move {
        let flushed = timeout(FLUSH_TIMEOUT, node.audit_history.flush()).await;
        flushed.map_err(Error::unavailable)?
    })
}

/// Like [`flush`], after the last request. It succeeds if no record is lost.
pub fn close(node: &LocalNode) -> BoxFuture<'_, Result<(), Error>> {
    Box::pin(async move {
        let history = &node.audit_history;
        let limit = match history.clean_stop() {
            Some(_) => STOP_NOTE_TIMEOUT,
            None => FLUSH_TIMEOUT,
        };
        let error = match timeout(limit, history.flush()).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => error,
            Err(elapsed) => Error::unavailable(elapsed),
        };
        let head = history.clean_stop().ok_or(error)?;
        let data = Bytes::from(serde_json::to_vec(&head).map_err(Error::unavailable)?);
        let mut writes = Vec::new();
        for handle in node.topology.local_handles() {
            writes.push(CLEAN_STOP.write(&**handle, data.clone()));
        }
        // Without a copy, the next process reports a crash.
        let _ = timeout(STOP_NOTE_TIMEOUT, join_all(writes)).await;
        Ok(())
    })
}
