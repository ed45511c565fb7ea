//! Builds the object store over the local and remote drives.

use std::sync::Arc;

use cluster_state::ClusterState;
use crypto::VersionMac;
use drive::Drive;
use maintenance::{ClusterBucketState, slot_owners};
use store::{ForwardTransport, SetConfig, Store};

use crate::discovery::{SetLayout, Topology};
use crate::drive_handle::DriveHandle;

/// Opens the store with the current assignment of slots to pools. It holds no leases yet.
pub fn open_store(
    topology: &Topology,
    cluster_state: &Arc<ClusterState>,
    leaseholders: Arc<dyn ForwardTransport>,
) -> Store {
    let state = cluster_state.view();
    let drive = |handle: &Arc<DriveHandle>| Arc::clone(handle) as Arc<dyn Drive>;
    let config = |set: &SetLayout<Arc<DriveHandle>>| SetConfig {
        deployment: topology.deployment,
        pool: set.id.0,
        drives: set.drives.iter().map(drive).collect(),
        nodes: set.drives.iter().map(|handle| handle.node()).collect(),
        standard: set.classes.standard,
        reduced: set.classes.reduced,
        membership: state.membership_epoch(set.id.0, set.id.1),
    };
    let sets = topology.sets.iter().map(config).collect();
    let store = Store::new(topology.deployment, sets, leaseholders);
    store.set_version_mac(VersionMac::new(cluster_state.keyring_root()));
    store.set_bucket_state_source(ClusterBucketState::new(cluster_state));
    store.set_slot_pools(&slot_owners(&state.pools));
    store
}
