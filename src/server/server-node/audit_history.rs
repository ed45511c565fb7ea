//! Keeps the audit history in the internal bucket.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use audit_history::{Edit, Error, History, Listed, Storage};
use bytes::Bytes;
use cluster_state::ClusterState;
use futures_util::future::BoxFuture;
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
