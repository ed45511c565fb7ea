//! Builds the object store over the local and remote drives.

use std::sync::Arc;
use std::time::Duration;

use cluster_state::ClusterState;
use crypto::VersionMac;
use drive::Drive;
use maintenance::{ClusterBucketState, slot_owners};
use store::{ForwardTransport, SetConfig, Store};

use crate::drives::discovery::{SetLayout, Topology};
use crate::drives::drive_handle::DriveHandle;

/// The longest even network partition during which listings stay linearizable (decision 0053).
const PRESUMED_LISTING_DELAY: Duration = Duration::from_secs(15);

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
    let sets: Vec<SetConfig> = topology.sets.iter().map(config).collect();
    let spans_nodes = |set: &SetConfig| set.nodes.iter().any(|it| Some(it) != set.nodes.first());
    let can_be_partitioned = sets.iter().any(spans_nodes);
    let buffers = topology.options.limits.upload_pool.clone();
    let store = Store::with_upload_pool(topology.deployment, sets, leaseholders, buffers);
    if can_be_partitioned {
        store.delay_presumed_listings(PRESUMED_LISTING_DELAY);
    }
    store.set_local_node(topology.node_id);
    store.set_version_mac(VersionMac::new(cluster_state.keyring_root()));
    store.set_bucket_state_source(ClusterBucketState::new(cluster_state));
    store.set_slot_pools(&slot_owners(&state.pools));
    store
}
