//! The keys with writes in progress.

use std::cmp::Reverse;

use admin_types::diagnostics::LockEntry;
use admin_types::routes;
use s3_types::{ErrorCode, S3Error};
use serde::{Deserialize, Serialize};
use server_node::local_node::LocalNode;
use types::BucketId;

use crate::cluster::ClusterAdmin;
use crate::cluster::calls::{NodeHandler, PEER_TIMEOUT};
use crate::context::AdminContext;
use crate::handler::Handler;
use crate::response::format_time;

/// Number of locks listed if the request has no `count`.
const DEFAULT_COUNT: usize = 10;

#[derive(Serialize, Deserialize)]
pub(crate) struct LockedKey {
    /// The bucket ID.
    pub(crate) bucket: u64,
    pub(crate) key: String,
    /// How long the key has had writes in progress.
    pub(crate) held_ms: u64,
}

impl Handler for routes::ListLocks {
    async fn handle(self, ctx: &AdminContext) -> Result<Vec<LockEntry>, S3Error> {
        let mut locks = list_locks(&ctx.admin, ctx).await;
        locks.sort_by_key(|lock| Reverse(lock.elapsed));
        locks.truncate(self.count.unwrap_or(DEFAULT_COUNT));
        Ok(locks)
    }
}

impl NodeHandler for routes::ListLocks {
    type Input = ();
    type Output = Vec<LockedKey>;

    async fn execute((): (), node: &LocalNode) -> Result<Self::Output, String> {
        let locked = node.store.locked_keys().into_iter();
        let locked = locked.map(|(bucket, key, since)| LockedKey {
            bucket: bucket.as_u64(),
            key: key.as_str().to_owned(),
            held_ms: u64::try_from(since.as_millis()).unwrap_or(u64::MAX),
        });
        Ok(locked.collect())
    }
}

impl Handler for routes::ForceUnlock {
    /// Succeeds if none of `paths` is locked.
    ///
    /// Locks cannot go stale, because each ends with its request or its node. They are therefore
    /// never broken.
    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let locks = list_locks(&ctx.admin, ctx).await;
        let mut locked = locks.into_iter().map(|lock| lock.resource);
        match locked.find(|path| self.paths.contains(path)) {
            None => Ok(()),
            Some(path) => {
                let reason = format!(
                    "A write to {path} is in progress. The lock is released when it completes."
                );
                Err(S3Error::new(ErrorCode::OperationAborted, reason))
            }
        }
    }
}

/// Returns the keys with a client write in progress or waiting, on the nodes that respond.
async fn list_locks(admin: &ClusterAdmin, ctx: &AdminContext) -> Vec<LockEntry> {
    let by_node = admin
        .ask_each::<routes::ListLocks>(admin.live_node_ids(), (), PEER_TIMEOUT)
        .await;
    let mut locks = Vec::new();
    for (node, keys) in by_node {
        locks.extend(keys.into_iter().flatten().filter_map(|locked| {
            let (bucket, _) = ctx.state.buckets.by_id(BucketId::from_u64(locked.bucket))?;
            Some(LockEntry {
                time: format_time(ctx.now.as_millis().saturating_sub(locked.held_ms)),
                elapsed: locked.held_ms.saturating_mul(1_000_000),
                resource: format!("{bucket}/{}", locked.key),
                kind: "WRITE".to_owned(),
                owner: admin.address(node),
                serverlist: vec![admin.address(node)],
            })
        }));
    }
    locks
}
