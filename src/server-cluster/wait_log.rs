//! Helpers for the log messages of a node that waits for its peers.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use types::NodeId;

/// Limits "waiting for" log messages: the first after two seconds, then one every ten.
pub(crate) struct WaitLogTimer(Instant);

impl WaitLogTimer {
    pub(crate) fn new() -> Self {
        Self(Instant::now() + Duration::from_secs(2))
    }

    pub(crate) fn is_due(&mut self) -> bool {
        let now = Instant::now();
        let due = now >= self.0;
        if due {
            self.0 = now + Duration::from_secs(10);
        }
        due
    }
}

/// Returns the configured addresses of the selected nodes, separated by commas.
pub(crate) fn format_addresses(
    nodes: &BTreeMap<NodeId, String>,
    selected: impl Fn(&NodeId) -> bool,
) -> String {
    let selected = nodes.iter().filter(|(node, _)| selected(node));
    let addresses: Vec<&str> = selected.map(|(_, address)| address.as_str()).collect();
    addresses.join(", ")
}
