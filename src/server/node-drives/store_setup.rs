//! Builds the object store over the local and remote drives.

use std::sync::Arc;
use std::time::Duration;

use cluster_state::ClusterState;
use drive::Drive;
use health::drives_to_read;
use layout::Layout;
use placement::{ConfiguredParity, drives_per_node};
use store::{Store, StoreConfig, StoreServices};
use types::{DriveNumber, Epoch};

use crate::drive_handle::DriveHandle;
use crate::initial_layout::Code;
use crate::parity_guard::{guard_parity, stored_settings, unconfirmed_settings};
use crate::topology::Topology;

/// The longest even network partition during which listings stay linearizable.
const PRESUMED_LISTING_DELAY: Duration = Duration::from_secs(15);

/// Opens the store with the current layout. It holds no leases yet.
pub fn open_store(
    topology: &Topology,
    cluster_state: &ClusterState,
    services: StoreServices,
) -> Store {
    let state = cluster_state.view();
    let drive = |handle: &Arc<DriveHandle>| Arc::clone(handle) as Arc<dyn Drive>;
    let variables = topology.parity;
    let parity = guard_parity(variables, variables, &stored_settings(&state), &state);
    let config = StoreConfig {
        deployment: topology.deployment,
        drives: topology.all_handles().iter().map(drive).collect(),
        layout: &state.layout,
        parity,
        membership: Epoch::default(),
    };
    let store = Store::new(config, services);
    log_weak_protection(topology, &state.layout, parity);
    if !topology.is_single_node() {
        store.delay_presumed_listings(PRESUMED_LISTING_DELAY);
    }
    maintenance::apply_layout(&state, &store);
    store
}

/// Warns if the environment lowers the parity or does not fit the layout, or if a cluster depends on
/// one node.
fn log_weak_protection(topology: &Topology, layout: &Layout, parity: ConfiguredParity) {
    let code = Code {
        width: layout.width,
        parity: layout.parity,
    };
    let geometry = code.geometry(parity);
    if let Some(settings) = unconfirmed_settings(topology.parity, parity) {
        tracing::warn!(
            parity = geometry.parity(),
            "the environment would lower the parity of new objects, so they keep their present \
             parity; correct the STORAGE_CLASS variable, or confirm it with `sarsen admin config set \
             --force ALIAS {settings}`"
        );
    } else if geometry.parity() < code.geometry(ConfiguredParity::default()).parity() {
        tracing::warn!(
            parity = geometry.parity(),
            default = layout.parity,
            "STORAGE_CLASS_STANDARD in the environment gives new objects less than the default \
             parity; they survive only that many drive failures"
        );
    }
    if let Err(error) = code.check(parity) {
        tracing::warn!(%error, parity = geometry.parity(), "the configured parity is too high for the layout; using the highest possible one");
    }
    let node_of = |drive: &DriveNumber| Some(layout.drive(*drive)?.node);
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
