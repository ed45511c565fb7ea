//! Checks runtime settings before they are stored.

use server_config::Config;
use server_telemetry::delivery::Outboxes;
use settings::Settings;

use crate::local_node::LocalNode;

impl LocalNode {
    /// Checks that nodes with the startup configuration `config` can apply `settings`.
    ///
    /// # Errors
    ///
    /// Returns a description of the invalid setting.
    pub fn validate_settings(&self, config: &Config, settings: &Settings) -> Result<(), String> {
        let checked = config.validate_settings(settings);
        let Config {
            parity,
            webhooks: all,
            ..
        } = checked.map_err(|error| error.to_string())?;
        let parity = self.effective_parity(parity, Some(settings));
        // A parity that is already in effect must not block changes to other settings.
        if parity != self.store.parity() {
            let layout = &self.cluster_state.view().layout;
            let standard = parity.standard.or(Some(layout.parity.into()));
            placement::StorageClasses::new(layout.width.into(), standard, parity.reduced)
                .map_err(|error| error.to_string())?;
        }
        all.audit.iter().chain(&all.log).try_for_each(|webhook| {
            Outboxes::check(webhook, &all.ca_paths)
                .map_err(|error| format!("{}: {error}", webhook.name))
        })
    }
}
