//! Settings of rolling updates. They come only from the node's environment and its running
//! release, never from the admin API.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use release::{RUNNING_BINARY, TrustedKeys, UpdateChannel};
use settings::UpdateMethod;
use settings::table::updates;

use crate::error::Error;
use crate::variables::Variables;

/// How this node takes part in rolling updates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpdateConfig {
    /// Whether updates and rollbacks are accepted.
    pub is_enabled: bool,
    /// Whether the binary comes from an image or package, even if it is writable.
    pub is_external: bool,
    /// The socket of the privileged service that replaces the binary.
    pub installer: Option<PathBuf>,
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

pub(crate) fn read(vars: &Variables) -> Result<UpdateConfig, Error> {
    let keys = match vars.value(&updates::UPDATE_MINISIGN_PUBKEY) {
        Some(keys) => keys.parse_with(
            TrustedKeys::parse,
            "a comma-separated list of minisign public keys",
        )?,
        None => TrustedKeys::default(),
    };
    let channel = fs::File::open(RUNNING_BINARY)
        .map(UpdateChannel::of_binary)
        .unwrap_or_default();
    Ok(UpdateConfig {
        is_enabled: vars.get(&updates::UPDATE)?,
        is_external: vars.get(&updates::UPDATE_METHOD)? == UpdateMethod::External,
        installer: vars.optional(&updates::UPDATE_INSTALLER)?,
        keys: keys.with_channel(&channel),
        url: vars
            .optional(&updates::UPDATE_URL)?
            .map(|url| url.to_string())
            .or(channel.url),
        timeout: vars.get(&updates::UPDATE_TIMEOUT)?,
        observation_period: vars.get(&updates::UPDATE_OBSERVATION_PERIOD)?,
    })
}
