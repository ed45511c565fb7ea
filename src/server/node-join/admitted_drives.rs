//! Enforces drive admissions: fences new drives, and excludes replaced ones that still run.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_state::{ClusterState, State};
use drive::Drive;
use node_drives::drive_handle::DriveHandle;
use node_drives::topology::Topology;
use rpc::{Admission, Peers, RpcServer};
use store::Store;
use support::next_tick;
use tokio::time::{Instant, timeout_at};
use types::{DriveId, DriveNumber, Epoch};

use crate::handle::StatusPublisher;

/// Offline reason for a healthy local drive that has been replaced.
const REPLACED_REASON: &str =
    "another drive was admitted to this position; two machines may be running as this node";

/// How often the expiry of the admissions is postponed.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// How often expired admissions are checked for a confirmation.
const EXPIRED_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Fences newly admitted drives against in-flight requests from before their admission. A drive
/// that cannot be fenced is taken offline.
pub(crate) async fn fence_admitted(
    store: &Store,
    cluster_state: &ClusterState,
    admitted: &[Arc<DriveHandle>],
) {
    for handle in admitted {
        let membership = cluster_state.view().admission_epoch(handle.number());
        if let Err(error) = store
            .fence_admitted_drive(Arc::clone(handle) as _, membership)
            .await
        {
            handle.mark_offline(&error.to_string());
        }
    }
}

/// Applies the current drive assignments, and returns a future that applies later changes. They
/// expire while this node cannot rule out its own replacement.
pub(crate) fn follow(
    publisher: &StatusPublisher,
    host: &Arc<RpcServer>,
    peers: &Arc<Peers>,
) -> impl Future<Output = ()> + use<> {
    let topology = Arc::clone(&publisher.topology);
    let cluster_state = Arc::clone(&publisher.cluster_state);
    let host = Arc::clone(host);
    let peers = Arc::clone(peers);
    let mut changes = cluster_state.watch_applied();
    apply(&topology, &cluster_state, &host, &peers);
    async move {
        loop {
            // Read first, so that the admissions are at least as new as the membership that it
            // rests on.
            let expires_at = cluster_state.unreplaced_until();
            apply(&topology, &cluster_state, &host, &peers);
            host.admissions().expire_at(expires_at);
            peers.admissions().expire_at(expires_at);
            let is_expired = expires_at.is_some_and(|time| time <= Instant::now());
            let interval = if is_expired {
                EXPIRED_POLL_INTERVAL
            } else {
                RENEWAL_INTERVAL
            };
            if let Ok(Err(_)) = timeout_at(next_tick(interval), changes.changed()).await {
                return;
            }
        }
    }
}

/// Closes replaced local drives before publishing the new membership epoch, because peers accept
/// this node's requests again once it has that epoch.
fn apply(topology: &Topology, cluster_state: &ClusterState, host: &RpcServer, peers: &Peers) {
    // List the drives before reading the state. A drive is attached after its admission, so a new
    // one cannot be mistaken for a replaced one.
    let open = topology
        .local_handles()
        .filter(|handle| handle.local().is_some());
    let open: Vec<_> = open.map(|handle| (handle, handle.identity())).collect();
    let assignments = admissions(&cluster_state.view());
    for (handle, pos) in open {
        let admitted = assignments.get(&pos.number);
        if admitted.is_some_and(|admitted| admitted.excludes(pos.drive)) {
            handle.mark_offline(REPLACED_REASON);
        }
    }
    host.admissions().set(assignments.clone());
    peers.admissions().set(assignments);
}

fn admissions(state: &State) -> BTreeMap<DriveNumber, Admission> {
    // A state restored from a backup may lack admissions, but must still rank as newer.
    let membership_epoch = state
        .membership_epoch()
        .max(Epoch::new(state.generation, 0));
    let admission = |(pos, assignment): (&DriveNumber, &cluster_state::DriveAssignment)| {
        let admission = Admission {
            drive: DriveId::parse(&assignment.drive).ok(),
            membership_epoch,
        };
        (*pos, admission)
    };
    state.assignments.iter().map(admission).collect()
}
