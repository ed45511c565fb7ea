//! Keeps an environment variable from lowering the parity of a deployment without confirmation.
//!
//! The Raft leader records the parity of new objects in the cluster state. A node whose variable asks
//! for less keeps the recorded parity until the stored setting has the same value as the variable:
//! `admin config set` stores that only with `--force`. Without a record, as on the first start or after
//! an upgrade, the variable applies.

use std::sync::Arc;
use std::time::Duration;

use admin_types::parity::ClassParity;
use cluster_state::{Command, JobsChange, State};
use futures_util::future::BoxFuture;
use placement::{ConfiguredParity, Parity};
use settings::Settings;
use settings::table::storage_class;
use support::tick;
use types::Geometry;

use crate::local_node::LocalNode;

/// The checkpoint with the recorded [`ClassParity`], as JSON.
const CHECKPOINT: &str = "parity/new-objects";
const POLL_INTERVAL: Duration = Duration::from_millis(250);

fn recorded_parity(state: &State) -> Option<ClassParity> {
    serde_json::from_str(state.jobs.checkpoints.get(CHECKPOINT)?).ok()
}

pub(crate) fn stored_settings(state: &State) -> Settings {
    Settings::from_stored(&state.settings.current.text)
}

/// Returns the parity of new objects. `configured` is the result of the `variables` and the `stored`
/// settings.
pub(crate) fn guard_parity(
    configured: ConfiguredParity,
    variables: ConfiguredParity,
    stored: &Settings,
    state: &State,
) -> ConfiguredParity {
    let recorded = recorded_parity(state).unwrap_or_default();
    let keep = |variable: Option<Parity>, setting: Option<String>, recorded: u8| {
        let (variable, kept) = (variable?, recorded.min(state.layout.width / 2));
        let is_confirmed = setting.and_then(|text| text.parse().ok()) == Some(variable);
        (!is_confirmed && variable.shards() < kept).then(|| Parity::from(kept))
    };
    let setting = stored.get(&storage_class::STANDARD);
    let standard = keep(variables.standard, setting, recorded.standard).or(configured.standard);
    let highest_reduced = standard.map_or(state.layout.parity, Parity::shards);
    let setting = stored.get(&storage_class::RRS);
    let reduced = keep(
        variables.reduced,
        setting,
        recorded.reduced.min(highest_reduced),
    );
    ConfiguredParity {
        standard,
        reduced: reduced.or(configured.reduced),
    }
}

/// Returns the arguments of `admin config set` that confirm the `variables` which are not in `effect`.
pub(crate) fn unconfirmed_settings(
    variables: ConfiguredParity,
    effect: ConfiguredParity,
) -> Option<String> {
    let classes = [
        ("standard", variables.standard, effect.standard),
        ("rrs", variables.reduced, effect.reduced),
    ];
    let settings = classes.into_iter().filter_map(|(key, variable, effect)| {
        let shards = variable.filter(|_| variable != effect)?.shards();
        Some(format!(" {key}=EC:{shards}"))
    });
    let settings = String::from_iter(settings);
    (!settings.is_empty()).then(|| format!("storage_class{settings}"))
}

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
