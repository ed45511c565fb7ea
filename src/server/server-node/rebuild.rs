//! Activates drives when their rebuilds are complete.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use cluster_state::ClusterState;
use drive::LocalDrive;
use futures_util::future::{BoxFuture, join_all, select};
use maintenance::{MaintenanceStats, awaits_purge};
use node_drives::activation::{activate, readmit, rebuild_target};
use node_drives::state_init::{StateInitError, rebuilding_drives};
use node_drives::topology::Topology;
use node_drives::unreadable_index::discard_unreadable_blocks;
use proto::admin::CheckShardFilesRequest;
use store::Store;
use tokio::sync::watch;
use tokio::time::{interval, sleep};

use crate::node_admin_client::NodeAdminClient;

/// Interval for checking the drives.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Interval for retrying the admission or activation of a rebuilding drive.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Activates drives once their rebuilds are complete.
///
/// Also checks periodically that the drives are present, and repairs their copies of the cluster
/// state after each scrub. Returns when maintenance stops.
pub fn run(
    topology: Arc<Topology>,
    cluster_state: Arc<ClusterState>,
    store: Arc<Store>,
    stats: Arc<MaintenanceStats>,
    admin_client: NodeAdminClient,
    mut rebuilt: watch::Receiver<()>,
) -> BoxFuture<'static, ()> {
    let discards = discard_unreadable_blocks(
        Arc::clone(&topology),
        Arc::clone(&cluster_state),
        Arc::clone(&store),
    );
    let checks = async move {
        let mut ticks = interval(CHECK_INTERVAL);
        let mut scrubs = 0;
        let mut lost = 0;
        loop {
            tokio::select! {
                changed = rebuilt.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    rebuilt.mark_unchanged();
                    activate_rebuilt(&topology, &cluster_state, &store).await;
                }
                () = sleep(RETRY_INTERVAL), if !rebuilding_drives(&topology).is_empty() => {
                    activate_rebuilt(&topology, &cluster_state, &store).await;
                }
                _ = ticks.tick() => {
                    join_all(topology.open_drives().iter().map(|drive| drive.check_files())).await;
                    report_lost_files(&topology, &store, &admin_client).await;
                    activate_rebuilt(&topology, &cluster_state, &store).await;
                    log_stalled_rebuild(&topology, &cluster_state);
                    let has_scrubbed = std::mem::replace(&mut scrubs, stats.scrubs()) < scrubs;
                    // Log parity can restore an inline object that heal reports as lost.
                    if std::mem::replace(&mut lost, stats.lost()) < lost || has_scrubbed {
                        topology.request_verification();
                    }
                    if has_scrubbed
                        && let Err(error) = cluster_state.repair_copies().await
                    {
                        tracing::warn!(%error, "failed to scrub the copies of the cluster state");
                    }
                }
            }
        }
    };
    Box::pin(async move {
        select(pin!(checks), pin!(discards)).await;
    })
}

/// Makes all nodes check for the shard files that a local drive has lost. A node that misses the
/// request falls back on the sampling in its heal scan.
async fn report_lost_files(topology: &Topology, store: &Store, admin_client: &NodeAdminClient) {
    let affected = topology.open_drives().into_iter();
    let affected = affected.filter(|drive| drive.take_lost_files());
    if affected.count() > 0 {
        store.healer().request_full_file_check();
        admin_client.broadcast(CheckShardFilesRequest {}).await;
    }
}

/// Activates the drives whose rebuilds are complete.
async fn activate_rebuilt(topology: &Topology, cluster_state: &ClusterState, store: &Store) {
    if cluster_state.is_read_only() {
        return;
    }
    // An active drive must hold the cluster state, which a detached node does not store.
    let rebuilt = if rebuilding_drives(topology).is_empty() || cluster_state.is_detached() {
        Vec::new()
    } else {
        store.healer().verified_drives()
    };
    readmit(topology, cluster_state, store).await;
    let is_rebuilt = |drive: &&Arc<LocalDrive>| {
        let entry = rebuild_target(drive, cluster_state);
        entry.is_some_and(|entry| {
            rebuilt.contains(&entry) && !awaits_purge(&cluster_state.view(), store, entry.drive)
        })
    };
    for drive in rebuilding_drives(topology).iter().filter(is_rebuilt) {
        activate(topology, cluster_state, drive).await;
    }
}

/// Logs if most drives of a row are rebuilding, which leaves no read quorum to rebuild from.
fn log_stalled_rebuild(topology: &Topology, cluster_state: &ClusterState) {
    let view = topology.layout_view(&cluster_state.view(), topology.parity);
    if view.rows.is_rebuild_stalled(&view.states()) {
        tracing::error!("{}", StateInitError::StaleDrives);
    }
}
