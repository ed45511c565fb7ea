//! Settings of rolling updates. They come only from the node's environment, never from the admin API.

use std::time::Duration;

use release::TrustedKeys;
use types::parse_duration;

use crate::error::Error;
use crate::settings::Settings;
use crate::values::parse_bool;

const DURATION_MAX: Duration = Duration::from_secs(24 * 3600);

/// How this node takes part in rolling updates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpdateConfig {
    /// Whether updates and rollbacks are accepted.
    pub is_enabled: bool,
    /// Whether the binary comes from an image or package, even if it is writable.
    pub is_external: bool,
    /// The URL of the latest release bundle.
    pub url: Option<String>,
    /// The keys that may sign a release.
    pub keys: TrustedKeys,
    /// How long a new binary may take to start and pass its probe.
    pub timeout: Duration,
    /// How long a new binary must serve before the next node is updated.
    pub observation_period: Duration,
}

impl UpdateConfig {
    /// Returns the time after which a new binary that is not yet installed is killed.
    pub fn trial_timeout(&self) -> Duration {
        self.timeout + self.observation_period
    }
}

pub(crate) fn read(settings: &Settings<'_>) -> Result<UpdateConfig, Error> {
    let duration = |name, min_s, default_s| {
        let parse = |text: &str| {
            parse_duration(text).filter(|it| it.as_secs() >= min_s && *it <= DURATION_MAX)
        };
        let expected = format!("a duration from {min_s}s to 24h");
        let setting = settings.value(name);
        setting.map_or(Ok(Duration::from_secs(default_s)), |it| {
            it.parse_with(parse, &expected)
        })
    };
    let is_external = |text: &str| matches!(text, "auto" | "external").then(|| text == "external");
    let url = |text: &str| {
        (text.starts_with("http://") || text.starts_with("https://")).then(|| text.to_owned())
    };
    let keys = match settings.value("UPDATE_MINISIGN_PUBKEY") {
        Some(it) => it.parse_with(
            TrustedKeys::parse,
            "a comma-separated list of minisign public keys",
        )?,
        None => TrustedKeys::parse("").ok_or_else(|| {
            Error::setting(
                "SARSEN_RELEASE_PUBKEY",
                "was invalid when this binary was built",
            )
        })?,
    };
    Ok(UpdateConfig {
        is_enabled: settings
            .value("UPDATE")
            .map_or(Ok(true), |it| it.parse_with(parse_bool, "on or off"))?,
        is_external: settings.value("UPDATE_METHOD").map_or(Ok(false), |it| {
            it.parse_with(is_external, "auto or external")
        })?,
        url: settings
            .value("UPDATE_URL")
            .map(|it| it.parse_with(url, "an http or https URL"))
            .transpose()?,
        keys,
        timeout: duration("UPDATE_TIMEOUT", 5, 120)?,
        observation_period: duration("UPDATE_OBSERVATION_PERIOD", 0, 10)?,
    })
}
