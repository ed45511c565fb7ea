//! Readmits drives that lost data, and makes rebuilt drives count toward quorum (commit rule 10,
//! drive admission).

use std::sync::Arc;

use cluster_state::{ClusterState, Command};
use drive::{Drive, Identity, LocalDrive, RebuildState};
use futures_util::future::BoxFuture;
use store::{Store, VerifiedDrive};
use types::Epoch;

use crate::state_init::{drive_entry, rebuilding_drives};
use crate::topology::Topology;

/// Returns a drive's position and the membership epoch that its rebuild must cover.
///
/// Returns `None` until the drive is admitted, because scans of the previous epoch predate its
/// loss.
pub fn rebuild_target(drive: &LocalDrive, cluster_state: &ClusterState) -> Option<VerifiedDrive> {
    let drive = drive.identity().number;
    let view = cluster_state.view();
    let assigned = view.assignments.get(&drive);
    assigned
        .is_some_and(|assigned| !assigned.in_quorum)
        .then(|| VerifiedDrive {
            drive,
            membership_epoch: view.layout.rebuild_fence(drive, &view.admissions()),
        })
}

/// Admits drives again that lost records while active or during a rebuild. This invalidates their
/// earlier acknowledgements and any rebuild in progress.
pub fn readmit<'a>(
    topology: &'a Topology,
    cluster_state: &'a ClusterState,
    store: &'a Store,
) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        for drive in rebuilding_drives(topology) {
            let identity = drive.identity();
            let view = cluster_state.view();
            let assigned = view.assignments.get(&identity.number);
            if !assigned.is_some_and(|assigned| assigned.in_quorum || drive.has_lost_records()) {
                continue;
            }
            let entry = drive_entry(&identity);
            let path = drive.endpoint();
            tracing::warn!(
                %path,
                "drive has lost data; it counts toward quorum again after a rebuild"
            );
            let losses = drive.losses();
            let admit = async {
                let admitted = cluster_state.propose(Command::AdmitDrive { drive: entry });
                admitted.await.map_err(|error| error.to_string())?;
                let epoch = propagate_admission(topology, cluster_state, store, &identity).await;
                // A leaseholder that has missed the admission must not read from the drive.
                let fenced = store.fence_admitted_drive(Arc::clone(&drive) as _, epoch);
                fenced.await.map_err(|error| error.to_string())
            };
            match admit.await {
                Ok(()) => drive.record_admission(losses),
                Err(error) => {
                    tracing::error!(%path, %error, "failed to readmit drive; will retry");
                }
            }
        }
    })
}

/// Applies the newest admission of a drive to the store, and returns its epoch.
///
/// In a cluster this must follow Raft order: an admission applied ahead of a grant would give an
/// expired lease a new fence.
pub(crate) async fn propagate_admission(
    topology: &Topology,
    cluster_state: &ClusterState,
    store: &Store,
    identity: &Identity,
) -> Epoch {
    let epoch = cluster_state.view().admission_epoch(identity.number);
    if topology.is_single_node() {
        store.admit_drive(identity.number, epoch);
    } else {
        store.catch_up().await;
    }
    epoch
}

/// Makes a rebuilt drive count toward quorum.
///
/// The drive must first hold all Raft records, since they are read from a majority of the active
/// drives. The cluster state is updated before the drive; an interruption only causes another
/// rebuild.
pub fn activate<'a>(
    topology: &'a Topology,
    cluster_state: &'a ClusterState,
    drive: &'a LocalDrive,
) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let entry = drive_entry(&drive.identity());
        let id = drive.identity().drive;
        let path = drive.endpoint();
        // Any other drive receives the records when it becomes a member of the mirror.
        let stores_state = topology
            .state_drives()
            .iter()
            .any(|member| member.identity().drive == id);
        match cluster_state.repair_copies().await {
            Ok(complete) if complete.contains(&id) || !stores_state => {}
            Ok(_) => {
                return tracing::error!(%path, "rebuilt drive has an incomplete copy of the cluster state");
            }
            Err(error) => {
                return tracing::error!(%path, %error, "failed to activate rebuilt drive; will retry");
            }
        }
        if let Err(error) = cluster_state
            .propose(Command::ActivateDrive { drive: entry })
            .await
        {
            tracing::error!(%path, %error, "failed to activate rebuilt drive; will retry");
            return;
        }
        match drive.set_rebuild_state(RebuildState::InSync).await {
            Ok(()) => {
                tracing::warn!(%path, "rebuild complete; the drive counts toward quorum")
            }
            Err(error) => {
                tracing::error!(%path, %error, "failed to activate rebuilt drive; will retry")
            }
        }
    })
}
