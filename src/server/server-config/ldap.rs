//! Configuration of the LDAP identity provider.

use auth::SecretKey;
use iam::provider_config::{LdapConfig, LdapSearch, LdapTransport};
use settings::table::identity_ldap as keys;

use crate::error::Error;
use crate::values::{Address, is_host};
use crate::variables::{Variable, Variables};

/// Reads the LDAP configuration, or `None` if it is unset or disabled.
pub(crate) fn read(
    vars: &Variables,
    warnings: &mut Vec<String>,
) -> Result<Option<LdapConfig>, Error> {
    let enabled = vars.get(&keys::ENABLE)?;
    let Some(server) = vars.value(&keys::SERVER_ADDR).filter(|_| enabled) else {
        return Ok(None);
    };
    if vars.get(&keys::TLS_SKIP_VERIFY)? {
        let problem = "not supported, because a man in the middle could read all passwords: add the LDAP \
             server's CA to CAs/ in the certificate directory";
        return Err(Error::setting(
            server.sibling_name(&keys::TLS_SKIP_VERIFY.variable()),
            problem,
        ));
    }
    let transport = match (
        vars.get(&keys::SERVER_STARTTLS)?,
        vars.get(&keys::SERVER_INSECURE)?,
    ) {
        (true, _) => LdapTransport::StartTls,
        (false, true) => LdapTransport::Plain,
        (false, false) => LdapTransport::Tls,
    };
    if transport == LdapTransport::Plain {
        let name = server.sibling_name(&keys::SERVER_INSECURE.variable());
        warnings.push(format!(
            "{name} is on: passwords are sent to the LDAP server unencrypted"
        ));
    }
    let Address { host, port } = parse_address(&server, transport)?;
    let search = |bases: Variable, filter: Variable| {
        let expected =
            "a list of DNs such as ou=people,dc=example,dc=org, with a filter such as (uid=%s)";
        bases.parse_with(|bases| LdapSearch::parse(bases, &filter.value), expected)
    };
    let groups = vars.pair(&keys::GROUP_SEARCH_BASE_DN, &keys::GROUP_SEARCH_FILTER)?;
    let groups = groups
        .map(|(bases, filter)| search(bases, filter))
        .transpose()?;
    Ok(Some(LdapConfig {
        host,
        port,
        transport,
        bind_dn: vars.require(&keys::LOOKUP_BIND_DN, &server)?.value,
        bind_password: SecretKey::new(vars.require(&keys::LOOKUP_BIND_PASSWORD, &server)?.value),
        users: search(
            vars.require(&keys::USER_DN_SEARCH_BASE_DN, &server)?,
            vars.require(&keys::USER_DN_SEARCH_FILTER, &server)?,
        )?,
        groups,
        sync_interval: vars.get(&keys::CHECK_INTERVAL)?,
        outage_grace: vars.get(&keys::OUTAGE_GRACE)?,
    }))
}

/// Parses the server address. The default port depends on `transport`.
fn parse_address(server: &Variable, transport: LdapTransport) -> Result<Address, Error> {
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
        let vars = Variables::for_group(&keys::GROUP, "", pairs);
        read(&vars, &mut Vec::new()).map_err(|error| error.to_string())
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
        let start = ("SERVER_STARTTLS", "on");
        let plain = ("SERVER_INSECURE", "on");
        assert_eq!(transport(&[]), (LdapTransport::Tls, 636));
        assert_eq!(transport(&[start]), (LdapTransport::StartTls, 389));
        assert_eq!(transport(&[start, plain]), (LdapTransport::StartTls, 389));
        assert_eq!(
            transport(&[plain, ("SERVER_ADDR", "a:10389")]),
            (LdapTransport::Plain, 10389)
        );
    }
}
