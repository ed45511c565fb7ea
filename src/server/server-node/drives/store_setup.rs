//! Builds the object store over the local and remote drives.

use std::sync::Arc;
use std::time::Duration;

use cluster_state::ClusterState;
use drive::Drive;
use maintenance::slot_owners;
use store::{SetConfig, Store, StoreServices};
use types::Epoch;

use crate::drives::discovery::{SetLayout, Topology};
use crate::drives::drive_handle::DriveHandle;

/// The longest even network partition during which listings stay linearizable (decision 0053).
const PRESUMED_LISTING_DELAY: Duration = Duration::from_secs(15);

/// Opens the store with the current pools and rows of the slots. It holds no leases yet.
pub(crate) fn open_store(
    topology: &Topology,
    cluster_state: &ClusterState,
    services: StoreServices,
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
        membership: Epoch::default(),
    };
    let sets: Vec<SetConfig> = topology.sets().iter().map(config).collect();

    let store = Store::new(topology.deployment, sets, services);
    if !topology.is_single_node() {
        store.delay_presumed_listings(PRESUMED_LISTING_DELAY);
    }
    store.set_slot_pools(&slot_owners(&state.pools));
    maintenance::apply_layouts(&state, &store);
    store
}
