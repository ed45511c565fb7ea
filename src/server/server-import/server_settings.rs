//! Imports MinIO's runtime settings.

use cluster_state::{Command, Revision, SettingsChange};
use http_client::is_link_local_endpoint;
use settings::{Section, Settings, format_line};

use crate::findings::{Findings, finding};
use crate::importer::Importer;

/// The subsystems with which MinIO lets another service deny requests. Without them, the users'
/// policies alone would decide.
const AUTHORIZERS: [&str; 2] = ["policy_plugin", "policy_opa"];

impl Importer {
    /// Stores each section of `text` that Sarsen supports and does not have yet, and lists the others.
    /// With `is_in_use`, it only lists.
    ///
    /// Unlike `admin config import`, it contacts no service: they may still be starting.
    pub(crate) async fn import_settings(
        &self,
        text: &str,
        is_in_use: bool,
        findings: &mut Findings,
    ) -> Result<(), String> {
        let mut reject = |name: &str, reason: &str| {
            let entry = finding(
                format!("setting {name}"),
                format!("is not applied: {reason}"),
            );
            if AUTHORIZERS.iter().any(|it| name.starts_with(it)) {
                findings.add_missing(&entry);
            } else {
                findings.add_note(&entry);
            }
        };
        let (wanted, unsupported) = Settings::import_supported(text)
            .unwrap_or_else(|error| (Settings::default(), vec![("export".to_owned(), error)]));
        for (name, reason) in unsupported {
            reject(&name, &reason.to_string());
        }
        let cluster_state = &self.node.cluster_state;
        let current = cluster_state.view().settings.current.clone();
        let old = Settings::from_stored(&current.text);
        let mut settings = old.clone();
        let differs = |section: &&Section| old.section(section) != wanted.section(section);
        for section in wanted.all_sections().filter(differs) {
            let added = if old.section(section).is_some() {
                Err("Sarsen keeps its own value".to_owned())
            } else if is_in_use {
                Err("Sarsen is in use; set it with `sarsen admin config set`".to_owned())
            } else {
                self.add_section(&settings, &wanted, section)
            };
            match added {
                Ok(added) => settings = added,
                Err(reason) => reject(&section.to_string(), &reason),
            }
        }
        if let Some(warning) = wanted.warning() {
            findings.add_note(&finding("server settings", warning));
        }
        if settings == old {
            return Ok(());
        }
        let command = Command::Settings {
            change: SettingsChange::Set(Revision {
                text: settings.to_string(),
                ..current
            }),
            now_ms: cluster_state.now().as_millis(),
        };
        match cluster_state.propose(command).await {
            Err(cluster_state::ProposeError::Rejected(cluster_state::CommandError::Full)) => {
                let message = "are too large. Set them with `sarsen admin config set`";
                findings.add_missing(&finding("server settings", message));
                Ok(())
            }
            Err(error) => Err(format!("failed to store the settings: {error}")),
            Ok(_) => Ok(()),
        }
    }

    /// Returns `settings` with one section of `wanted`, if nodes can apply the result.
    fn add_section(
        &self,
        settings: &Settings,
        wanted: &Settings,
        section: &Section,
    ) -> Result<Settings, String> {
        let mut endpoints = wanted.endpoints();
        if endpoints.any(|(own, _, address)| own == section && is_link_local_endpoint(address)) {
            return Err("link-local addresses are not allowed".to_owned());
        }
        let values = wanted.section(section).into_iter().flatten();
        let line = format_line(
            section,
            values.map(|(key, value)| (key.name, value.as_str())),
        );
        let mut settings = settings.clone();
        settings.set(&line).map_err(|error| error.to_string())?;
        match self.node.validate_settings(&self.config, &settings) {
            Ok(()) => Ok(settings),
            Err(reason) => Err(settings.replace_env_names(&reason)),
        }
    }
}
