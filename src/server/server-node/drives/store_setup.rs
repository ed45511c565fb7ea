//! Builds the object store over the local and remote drives.

use std::sync::Arc;
use std::time::Duration;

use cluster_state::ClusterState;
use drive::Drive;
use layout::Layout;
use placement::drives_per_node;
use store::{Store, StoreConfig, StoreServices};
use types::{Epoch, NodeId};

use crate::cluster::registry::Code;
use crate::drives::discovery::Topology;
use crate::drives::drive_handle::DriveHandle;
use crate::drives::rows::drives_to_read;

/// The longest even network partition during which listings stay linearizable (decision 0053).
const PRESUMED_LISTING_DELAY: Duration = Duration::from_secs(15);

/// Opens the store with the current layout. It holds no leases yet.
pub(crate) fn open_store(
    topology: &Topology,
    cluster_state: &ClusterState,
    services: StoreServices,
) -> Store {
    let state = cluster_state.view();
    let drive = |handle: &Arc<DriveHandle>| Arc::clone(handle) as Arc<dyn Drive>;
    let config = StoreConfig {
        deployment: topology.deployment,
        drives: topology.all_handles().iter().map(drive).collect(),
        layout: &state.layout,
        parity: topology.parity,
        membership: Epoch::default(),
    };
    let store = Store::new(config, services);
    log_weak_protection(topology, &state.layout);
    if !topology.is_single_node() {
        store.delay_presumed_listings(PRESUMED_LISTING_DELAY);
    }
    maintenance::apply_layout(&state, &store);
    store
}

/// Warns if the configured parity does not fit the layout, or if a cluster depends on one node.
fn log_weak_protection(topology: &Topology, layout: &Layout) {
    let code = Code {
        width: layout.width,
        parity: layout.parity,
    };
    let geometry = code.geometry(topology.parity);
    if let Err(error) = code.check(topology.parity) {
        tracing::warn!(%error, parity = geometry.parity(), "the configured parity is too high for the layout; using the highest possible one");
    }
    let node_of = |drive: &u16| Some(NodeId::new(layout.drive(*drive)?.node));
    let counts = layout
        .rows
        .iter()
        .flat_map(|row| drives_per_node(row.drives.iter().filter_map(node_of)));
    let (on_one_node, needed) = (counts.max().unwrap_or(0), drives_to_read(geometry));
    if on_one_node + needed > geometry.drives() && !topology.is_single_node() {
        tracing::warn!(
            width = layout.width,
            on_one_node,
            needed,
            "objects are unreadable while one node is offline: it has too many drives of an erasure set"
        );
    }
}
