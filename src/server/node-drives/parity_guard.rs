//! Keeps an environment variable from lowering the parity of a deployment without confirmation.
//!
//! The Raft leader records the parity of new objects in the cluster state. A node whose variable asks
//! for less keeps the recorded parity until the stored setting has the same value as the variable:
//! `admin config set` stores that only with `--force`. Without a record, as on the first start or after
//! an upgrade, the variable applies.

use admin_types::parity::ClassParity;
use cluster_state::State;
use placement::{ConfiguredParity, Parity};
use settings::Settings;
use settings::table::storage_class;

/// The checkpoint with the recorded [`ClassParity`], as JSON.
pub const CHECKPOINT: &str = "parity/new-objects";

/// Returns the parity of new objects that the Raft leader has recorded.
pub fn recorded_parity(state: &State) -> Option<ClassParity> {
    serde_json::from_str(state.jobs.checkpoints.get(CHECKPOINT)?).ok()
}

/// Returns the runtime settings in `state`.
pub fn stored_settings(state: &State) -> Settings {
    Settings::from_stored(&state.settings.current.text)
}

/// Returns the parity of new objects. `configured` is the result of the `variables` and the `stored`
/// settings.
pub fn guard_parity(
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
pub fn unconfirmed_settings(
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
