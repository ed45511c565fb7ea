//! Trust settings: proxies, stale IAM state and root access.

use std::net::IpAddr;
use std::time::Duration;

use auth::Network;
use iam::Guardrails;
use types::{RetentionPeriod, parse_duration};

use crate::error::Error;
use crate::settings::{Setting, Settings};
use crate::values::parse_bool;

/// The lowest staleness limit. Nodes confirm their cluster state every second, and a leader
/// election takes several seconds.
const STALENESS_MIN: Duration = Duration::from_secs(10);

/// The sources of identity information that a node trusts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TrustConfig {
    /// The proxies whose forwarded client address is trusted.
    pub proxies: TrustedProxies,
    /// How long a partitioned node may keep using its copy of users and policies. `None` is
    /// unlimited.
    pub staleness_max: Option<Duration>,
    /// Whether the APIs reject root, and its sessions and service accounts.
    pub root_disabled: bool,
    /// The maximum retention and the public access block.
    pub guardrails: Guardrails,
}

pub(crate) fn read(settings: &Settings<'_>) -> Result<TrustConfig, Error> {
    let proxies = |setting: Setting| {
        let expected = "a list of addresses and networks such as 10.0.0.0/8";
        setting.parse_with(TrustedProxies::parse, expected)
    };
    let staleness_max = |setting: Setting| {
        let parse_interval =
            |text: &str| parse_duration(text).filter(|time| *time >= STALENESS_MIN);
        setting.parse_with(parse_interval, "a duration such as 5m, and at least 10s")
    };
    let proxies = settings.value("TRUSTED_PROXIES").map(proxies);
    let staleness = settings.value("IDENTITY_MAX_STALENESS").map(staleness_max);
    let root_access = settings
        .value("API_ROOT_ACCESS")
        .map(|setting| setting.parse_with(parse_bool, "on or off"));
    Ok(TrustConfig {
        root_disabled: root_access.transpose()? == Some(false),
        guardrails: read_guardrails(settings)?,
        proxies: proxies.transpose()?.unwrap_or_default(),
        staleness_max: staleness.transpose()?,
    })
}

fn read_guardrails(settings: &Settings<'_>) -> Result<Guardrails, Error> {
    let mut guardrails = Guardrails::default();
    if let Some(setting) = settings.value("LIMITS_BLOCK_PUBLIC_ACCESS") {
        guardrails.blocks_public_access = setting.parse_with(parse_bool, "on or off")?;
    }
    if let Some(setting) = settings.value("LIMITS_MAX_RETENTION") {
        let parse = |text: &str| match text {
            "off" => Some(None),
            _ => RetentionPeriod::parse(text).map(Some),
        };
        guardrails.max_retention =
            setting.parse_with(parse, "off, or a period such as 90d or 7y")?;
    }
    Ok(guardrails)
}

/// The networks of trusted proxies. Forwarding headers from any other source are ignored, because
/// clients can forge them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TrustedProxies(Vec<Network>);

impl TrustedProxies {
    /// Parses a comma-separated list of addresses and CIDR networks.
    pub fn parse(text: &str) -> Option<Self> {
        let networks = text
            .split(',')
            .map(|network| Network::parse(network.trim()));
        networks.collect::<Option<_>>().map(Self)
    }

    /// Returns whether `address` belongs to a trusted proxy.
    #[inline]
    pub fn trusts(&self, address: IpAddr) -> bool {
        self.0.iter().any(|network| network.contains(address))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::path::Path;

    use super::*;

    fn trust(name: &str, value: &str) -> Result<TrustConfig, String> {
        let variables = BTreeMap::from([(name.to_owned(), value.to_owned())]);
        let settings = Settings::new(&variables, Path::new("/nowhere")).unwrap();
        read(&settings).map_err(|error| error.to_string())
    }

    #[test]
    fn parses_proxies_and_staleness_limit() {
        let staleness_max = Some(Duration::from_secs(300));
        let five = TrustConfig {
            staleness_max,
            ..TrustConfig::default()
        };
        assert_eq!(trust("SARSEN_IDENTITY_MAX_STALENESS", "5m"), Ok(five));
        assert_eq!(
            trust("SARSEN_TRUSTED_PROXIES", ""),
            Ok(TrustConfig::default())
        );
        assert!(trust("SARSEN_TRUSTED_PROXIES", "10.0.0.1, ::1").is_ok());
        for (name, value) in [
            ("SARSEN_IDENTITY_MAX_STALENESS", "5s"),
            ("SARSEN_TRUSTED_PROXIES", "*"),
        ] {
            let error = trust(name, value).unwrap_err();
            assert!(
                error.starts_with(&format!("{name}: \"{value}\" is not a")),
                "{error}"
            );
        }
    }
}
