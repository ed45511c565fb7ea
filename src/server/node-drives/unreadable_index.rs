//! Decides when a drive may discard the index blocks that its disk fails to read.

use std::sync::Arc;
use std::time::Duration;

use cluster_state::ClusterState;
use drive::{Drive, RebuildState};
use futures_util::future::BoxFuture;
use store::Store;
use tokio::time::{Instant, sleep};

use crate::topology::Topology;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The least time between two attempts to find the same data on other drives.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// Lets one drive at a time discard unreadable blocks, once other drives have been found to hold
/// their data. A fault that several drives share therefore discards nothing. Never returns.
pub fn discard_unreadable_blocks(
    topology: Arc<Topology>,
    cluster_state: Arc<ClusterState>,
    store: Arc<Store>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        loop {
            let mut delay = CHECK_INTERVAL;
            // The checks can take long, and a reference to a drive would keep it from being closed.
            let affected = topology.open_drives().into_iter().filter_map(|drive| {
                let blocks = drive.unreadable_blocks()?;
                Some((drive.identity().number, drive.endpoint(), blocks))
            });
            for (number, path, blocks) in Vec::from_iter(affected) {
                let started = Instant::now();
                // The blocks may also hold a copy of the cluster state.
                let is_redundant = cluster_state.repair_copies().await.is_ok()
                    && store.healer().is_redundant(number, &blocks.ranges).await;
                if !is_redundant {
                    tracing::error!(
                        %path,
                        "a part of the drive's index is unreadable, and is kept because other drives \
                         do not have all of its data; repair the disk or its controller, and bring \
                         the other drives back"
                    );
                    delay = delay.max(RETRY_DELAY).max(started.elapsed());
                } else if let Some(drive) = topology.drive(number).and_then(|handle| handle.local())
                    && drive.unreadable_blocks().as_ref() == Some(&blocks)
                {
                    // First, so that the check of the next drive does not count on this one.
                    match drive.set_rebuild_state(RebuildState::Rebuilding).await {
                        Ok(()) => drive.permit_discard(&blocks),
                        Err(error) => tracing::warn!(%path, %error, "failed to start a rebuild"),
                    }
                }
            }
            sleep(delay).await;
        }
    })
}
