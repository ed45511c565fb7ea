//! Applies the guard against a lower parity to the running node, and records the parity in effect.

use std::sync::Arc;
use std::time::Duration;

use admin_types::parity::ClassParity;
use cluster_state::{Command, JobsChange};
use futures_util::future::BoxFuture;
use node_drives::parity_guard::{CHECKPOINT, guard_parity, recorded_parity, stored_settings};
use placement::ConfiguredParity;
use settings::Settings;
use support::tick;
use types::Geometry;

use crate::local_node::LocalNode;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

impl LocalNode {
    /// Returns the parity of new objects with the `stored` settings, or else with the current ones.
    /// `configured` is the result of those settings and the environment.
    pub fn effective_parity(
        &self,
        configured: ConfiguredParity,
        stored: Option<&Settings>,
    ) -> ConfiguredParity {
        let state = self.cluster_state.view();
        let stored = stored.cloned().unwrap_or_else(|| stored_settings(&state));
        guard_parity(configured, self.topology.parity, &stored, &state)
    }
}

/// Records the parity of new objects while this node is the Raft leader. Never returns.
pub fn record_parity(node: Arc<LocalNode>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        loop {
            let shards = |geometry: Geometry| u8::try_from(geometry.parity()).unwrap_or(u8::MAX);
            let (current, recorded) = {
                let state = node.cluster_state.view();
                let classes = state.layout.classes(node.store.parity());
                let current = ClassParity {
                    standard: shards(classes.standard),
                    reduced: shards(classes.reduced),
                };
                (current, recorded_parity(&state))
            };
            if node.cluster_state.is_leader() && recorded != Some(current) {
                let change = JobsChange::Checkpoint {
                    name: CHECKPOINT.to_owned(),
                    value: serde_json::to_string(&current).ok(),
                };
                if let Err(error) = node.cluster_state.propose(Command::Jobs(change)).await {
                    tracing::debug!(%error, "failed to record the parity of new objects; will retry");
                }
            }
            tick(POLL_INTERVAL).await;
        }
    })
}
