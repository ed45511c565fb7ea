//! Trust settings: proxies, stale IAM state and root access.

use std::net::IpAddr;
use std::time::Duration;

use auth::Network;
use iam::Guardrails;
use settings::table::{api, limits, s3, sts};

use crate::error::Error;
use crate::variables::Variables;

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

pub(crate) fn read(vars: &Variables) -> Result<TrustConfig, Error> {
    let expected = "a list of addresses and networks such as 10.0.0.0/8";
    let proxies = vars
        .value(&s3::TRUSTED_PROXIES)
        .map(|list| list.parse_with(TrustedProxies::parse, expected));
    Ok(TrustConfig {
        root_disabled: !vars.get(&api::ROOT_ACCESS)?,
        guardrails: Guardrails {
            blocks_public_access: vars.get(&limits::BLOCK_PUBLIC_ACCESS)?,
            max_retention: vars.get(&limits::MAX_RETENTION)?,
        },
        proxies: proxies.transpose()?.unwrap_or_default(),
        staleness_max: vars.optional(&sts::IDENTITY_MAX_STALENESS)?,
    })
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
        let vars = Variables::new(&variables, Path::new("/nowhere")).unwrap();
        read(&vars).map_err(|error| error.to_string())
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
