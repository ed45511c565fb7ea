//! Helpers for the steps of startup that wait for other nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use types::NodeId;

/// How often startup checks a condition that it waits for.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long [`poll_briefly`] waits.
const BRIEF_TIMEOUT: Duration = Duration::from_secs(1);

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

/// Waits until `condition` holds, for at most a second.
pub async fn poll_briefly(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + BRIEF_TIMEOUT;
    while !condition() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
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
