//! Configuration of the LDAP identity provider.

use std::ops::RangeInclusive;
use std::time::Duration;

use admin_api::{LdapConfig, LdapSearch, LdapTransport};
use auth::SecretKey;
use types::parse_duration;

use crate::error::Error;
use crate::settings::Setting;
use crate::values::{Address, is_host, parse_bool};

const OUTAGE_GRACE_DEFAULT: Duration = Duration::from_secs(24 * 3600);
const OUTAGE_GRACE_RANGE: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(720 * 3600);

/// Reads the LDAP configuration, or `None` if it is unset or disabled. `value` takes names without
/// `IDENTITY_LDAP_`.
pub(crate) fn read(
    value: &dyn Fn(&str) -> Option<Setting>,
    warnings: &mut Vec<String>,
) -> Result<Option<LdapConfig>, Error> {
    let is_on = |name: &str, default: bool| match value(name) {
        Some(setting) => setting.parse_with(parse_bool, "on or off"),
        None => Ok(default),
    };
    let enabled = is_on("ENABLE", true)?;
    let Some(server) = value("SERVER_ADDR").filter(|_| enabled) else {
        return Ok(None);
    };
    if is_on("TLS_SKIP_VERIFY", false)? {
        let problem = "not supported, because a man in the middle could read all passwords: add the LDAP \
             server's CA to CAs/ in the certificate directory";
        return Err(Error::setting(
            server.sibling_name("IDENTITY_LDAP_TLS_SKIP_VERIFY"),
            problem,
        ));
    }
    let transport = match (
        is_on("SERVER_STARTTLS", false)?,
        is_on("SERVER_INSECURE", false)?,
    ) {
        (true, _) => LdapTransport::StartTls,
        (false, true) => LdapTransport::Plain,
        (false, false) => LdapTransport::Tls,
    };
    if transport == LdapTransport::Plain {
        let name = server.sibling_name("IDENTITY_LDAP_SERVER_INSECURE");
        warnings.push(format!(
            "{name} is on: passwords are sent to the LDAP server unencrypted"
        ));
    }
    let Address { host, port } = parse_address(&server, transport)?;
    let required =
        |name: &str| value(name).ok_or_else(|| server.requires(&format!("IDENTITY_LDAP_{name}")));
    let search = |bases: Setting, filter: Setting| {
        let expected =
            "a list of DNs such as ou=people,dc=example,dc=org, with a filter such as (uid=%s)";
        bases.parse_with(|bases| LdapSearch::parse(bases, &filter.value), expected)
    };
    let groups = match (value("GROUP_SEARCH_BASE_DN"), value("GROUP_SEARCH_FILTER")) {
        (Some(bases), Some(filter)) => Some(search(bases, filter)?),
        (Some(setting), None) => return Err(setting.requires("IDENTITY_LDAP_GROUP_SEARCH_FILTER")),
        (None, Some(setting)) => return Err(setting.requires("IDENTITY_LDAP_GROUP_SEARCH_BASE_DN")),
        (None, None) => None,
    };
    let parse_interval =
        |text: &str| parse_duration(text).filter(|time| *time >= Duration::from_secs(1));
    let sync_interval = value("CHECK_INTERVAL");
    let sync_interval =
        sync_interval.map(|interval| interval.parse_with(parse_interval, "a duration such as 10m"));
    Ok(Some(LdapConfig {
        host,
        port,
        transport,
        bind_dn: required("LOOKUP_BIND_DN")?.value,
        bind_password: SecretKey::new(required("LOOKUP_BIND_PASSWORD")?.value),
        users: search(
            required("USER_DN_SEARCH_BASE_DN")?,
            required("USER_DN_SEARCH_FILTER")?,
        )?,
        groups,
        sync_interval: sync_interval
            .transpose()?
            .unwrap_or(Duration::from_secs(600)),
        outage_grace: parse_outage_grace(value("OUTAGE_GRACE"))?,
    }))
}

fn parse_outage_grace(setting: Option<Setting>) -> Result<Duration, Error> {
    let parse = |text: &str| parse_duration(text).filter(|time| OUTAGE_GRACE_RANGE.contains(time));
    match setting {
        Some(setting) => setting.parse_with(parse, "a duration from 1s to 720h"),
        None => Ok(OUTAGE_GRACE_DEFAULT),
    }
}

/// Parses the server address. The default port depends on `transport`.
fn parse_address(server: &Setting, transport: LdapTransport) -> Result<Address, Error> {
    let port = if transport == LdapTransport::Tls {
        636
    } else {
        389
    };
    let address = |text: &str| {
        let host = Some(text).filter(|text| is_host(text)).map(str::to_owned);
        let address = host.map(|host| Address { host, port });
        address.or_else(|| Address::parse(text).filter(|address| !address.host.is_empty()))
    };
    let Address { host, port } = server.parse_with(address, "HOST or HOST:PORT")?;
    if transport != LdapTransport::Plain && host.contains(':') {
        return Err(
            server.error("with TLS, the LDAP server must be a host name or an IPv4 address")
        );
    }
    Ok(Address { host, port })
}

#[cfg(test)]
mod tests {
    use super::*;

    const REQUIRED_VARIABLES: [(&str, &str); 5] = [
        ("SERVER_ADDR", "ldap.example.org"),
        ("LOOKUP_BIND_DN", "cn=reader,dc=example,dc=org"),
        ("LOOKUP_BIND_PASSWORD", "canary"),
        ("USER_DN_SEARCH_BASE_DN", "ou=people,dc=example,dc=org"),
        ("USER_DN_SEARCH_FILTER", "(uid=%s)"),
    ];

    fn read_with(pairs: &[(&str, &str)]) -> Result<Option<LdapConfig>, String> {
        let value = |key: &str| {
            let (name, value) = pairs.iter().find(|(name, _)| *name == key)?;
            Some(Setting {
                name: format!("MINIO_IDENTITY_LDAP_{name}"),
                value: (*value).to_owned(),
            })
        };
        read(&value, &mut Vec::new()).map_err(|error| error.to_string())
    }

    fn with(extra: &[(&str, &str)]) -> Result<Option<LdapConfig>, String> {
        read_with(&[extra, &REQUIRED_VARIABLES].concat())
    }

    #[test]
    fn rejects_incomplete_or_invalid_configuration() {
        assert_eq!(read_with(&[]), Ok(None));
        assert_eq!(with(&[("ENABLE", "off")]), Ok(None));
        for missing in 1..REQUIRED_VARIABLES.len() {
            let mut partial = REQUIRED_VARIABLES.to_vec();
            let (name, _) = partial.remove(missing);
            let error = read_with(&partial).unwrap_err();
            assert!(
                error.contains(&format!("no MINIO_IDENTITY_LDAP_{name}")),
                "{error}"
            );
        }
        for (name, value) in [
            ("SERVER_ADDR", "ldaps://ldap.example.org"),
            ("SERVER_ADDR", ":636"),
            ("SERVER_ADDR", "[::1]:636"),
            ("USER_DN_SEARCH_BASE_DN", "people"),
            ("USER_DN_SEARCH_FILTER", "uid=%s)"),
            ("GROUP_SEARCH_FILTER", "(member=%d)"),
            ("TLS_SKIP_VERIFY", "on"),
            ("CHECK_INTERVAL", "0"),
            ("OUTAGE_GRACE", "0"),
            ("OUTAGE_GRACE", "721h"),
            ("ENABLE", "perhaps"),
        ] {
            assert!(with(&[(name, value)]).is_err(), "{name}={value}");
        }
    }

    #[test]
    fn transport_defaults_to_tls() {
        let transport = |extra: &[(&str, &str)]| {
            let config = with(extra).unwrap().unwrap();
            assert!(!format!("{config:?}").contains("canary"));
            (config.transport, config.port)
        };
        let (start, plain) = (("SERVER_STARTTLS", "on"), ("SERVER_INSECURE", "on"));
        assert_eq!(transport(&[]), (LdapTransport::Tls, 636));
        assert_eq!(transport(&[start]), (LdapTransport::StartTls, 389));
        assert_eq!(transport(&[start, plain]), (LdapTransport::StartTls, 389));
        assert_eq!(
            transport(&[plain, ("SERVER_ADDR", "a:10389")]),
            (LdapTransport::Plain, 10389)
        );
    }
}
