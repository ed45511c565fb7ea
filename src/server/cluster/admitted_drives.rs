//! Keeps drives out that were replaced and are still alive: those of other nodes, and this node's own.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster_state::{ClusterState, State};
use drive::Drive;
use rpc::{Admission, Peers, RpcServer};
use types::{DriveId, Epoch};

use crate::cluster::handle::StatusPublisher;
use crate::discovery::Topology;

/// Why a drive of this node is closed that was sound.
const REPLACED: &str = "another drive was admitted to its seat: two machines may run as this node";

/// Goes by what the ledger says now, and by the future from then on.
pub(crate) fn follow(
    publisher: &StatusPublisher,
    host: &Arc<RpcServer>,
    peers: &Arc<Peers>,
) -> impl Future<Output = ()> + use<> {
    let (topology, cluster_state) = (
        Arc::clone(&publisher.topology),
        Arc::clone(&publisher.cluster_state),
    );
    let (host, peers) = (Arc::clone(host), Arc::clone(peers));
    let mut changes = cluster_state.watch_applied();
    apply(&topology, &cluster_state, &host, &peers);
    async move {
        while changes.changed().await.is_ok() {
            apply(&topology, &cluster_state, &host, &peers);
        }
    }
}

/// The node's own drives go first: with the new index, others answer it again.
fn apply(topology: &Topology, cluster_state: &ClusterState, host: &RpcServer, peers: &Peers) {
    // Before the view is taken: a drive sits down after its admission.
    let open = topology
        .local_handles()
        .filter(|handle| handle.local().is_some());
    let open: Vec<_> = open.map(|handle| (handle, handle.identity())).collect();
    let assignments = admissions(&cluster_state.view());
    for (handle, pos) in open {
        let admitted = assignments.get(&(pos.pool, pos.set, pos.drive_index));
        if admitted.is_some_and(|admitted| admitted.excludes(pos.drive)) {
            handle.mark_offline(REPLACED);
        }
    }
    host.admissions().set(assignments.clone());
    peers.admissions().set(assignments);
}

fn admissions(state: &State) -> BTreeMap<(u16, u16, u8), Admission> {
    // A ledger that was begun anew from a backup may have forgotten admissions, and is the newer one all the same.
    let generation_start = Epoch::new(state.generation, 0);
    let admission = |(pos, assignment): (&(u16, u16, u8), &cluster_state::DriveAssignment)| {
        let admission = Admission {
            drive: DriveId::parse(&assignment.drive).ok(),
            membership_epoch: state.membership_epoch(pos.0, pos.1).max(generation_start),
        };
        (*pos, admission)
    };
    state.assignments.iter().map(admission).collect()
}
