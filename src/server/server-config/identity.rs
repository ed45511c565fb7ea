//! Configuration of external identity providers and trusted CAs.

use std::path::PathBuf;

use iam::provider_config::{LdapConfig, OidcConfig, PluginConfig};
use settings::table::{identity_openid, sts};

use crate::error::Error;
use crate::variables::Variables;
use crate::{ldap, oidc, plugin, tls};

/// Common locations of the system CA bundle.
const SYSTEM_CA_BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// Configuration of the external identity providers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdentityConfig {
    /// The OIDC providers.
    pub oidc: Vec<OidcConfig>,
    /// The LDAP server.
    pub ldap: Option<LdapConfig>,
    /// The identity plugin.
    pub plugin: Option<PluginConfig>,
    /// CA files and directories for verifying these servers.
    pub ca_paths: Vec<PathBuf>,
    /// CA files and directories for verifying client certificates. If empty, no client certificate
    /// is requested.
    pub client_ca_paths: Vec<PathBuf>,
}

/// Returns the server's CA directories and the system CA bundle.
pub(crate) fn trusted_ca_paths(
    vars: &Variables,
    certs_dir: Option<&str>,
) -> Result<Vec<PathBuf>, Error> {
    let bundle = vars.value_by_full_name("SSL_CERT_FILE").map(PathBuf::from);
    let mut bundles = SYSTEM_CA_BUNDLES.iter().map(PathBuf::from);
    let bundle = bundle.or_else(|| bundles.find(|bundle| bundle.exists()));
    let mut ca_paths = tls::ca_dirs(vars, certs_dir)?;
    ca_paths.extend(bundle);
    Ok(ca_paths)
}

pub(crate) fn read(
    vars: &Variables,
    certs_dir: Option<&str>,
    warnings: &mut Vec<String>,
) -> Result<IdentityConfig, Error> {
    let mut oidc = Vec::new();
    for target in vars.targets(&identity_openid::CONFIG_URL.variable()) {
        oidc.extend(oidc::read(vars, &target, warnings)?);
    }
    Ok(IdentityConfig {
        oidc,
        ldap: ldap::read(vars, warnings)?,
        plugin: plugin::read(vars, warnings)?,
        ca_paths: trusted_ca_paths(vars, certs_dir)?,
        client_ca_paths: read_client_ca_paths(vars, certs_dir)?,
    })
}

/// Returns the CA directories for client certificates. System CAs are excluded, because they issue
/// certificates to the public.
fn read_client_ca_paths(vars: &Variables, certs_dir: Option<&str>) -> Result<Vec<PathBuf>, Error> {
    if !vars.get(&sts::IDENTITY_TLS_ENABLE)? {
        return Ok(Vec::new());
    }
    if let Some(setting) = vars.value(&sts::IDENTITY_TLS_SKIP_VERIFY)
        && setting.parse(&sts::IDENTITY_TLS_SKIP_VERIFY)?
    {
        return Err(
            setting.error("not supported: any client could forge a certificate for any policy")
        );
    }
    tls::ca_dirs(vars, certs_dir)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::path::Path;

    use super::*;

    fn read_with(pairs: &[(&str, &str)]) -> Result<IdentityConfig, String> {
        let variables: BTreeMap<String, String> = pairs
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        let vars = Variables::new(&variables, Path::new("/nowhere")).unwrap();
        let config = read(&vars, Some("/certs"), &mut Vec::new());
        config.map_err(|error| error.to_string())
    }

    #[test]
    fn each_target_is_a_separate_provider() {
        let config = read_with(&[
            ("MINIO_IDENTITY_OPENID_CONFIG_URL", "https://a"),
            ("MINIO_IDENTITY_OPENID_CLIENT_ID", "a"),
            ("SARSEN_IDENTITY_OPENID_CONFIG_URL_STAFF", "https://b"),
            ("MINIO_IDENTITY_OPENID_CONFIG_URL_STAFF", "https://c"),
            ("MINIO_IDENTITY_OPENID_CLIENT_ID_STAFF", "b"),
        ]);
        let found = config.unwrap().oidc.into_iter().map(|provider| {
            let url = provider.discovery_url.to_string();
            (provider.name, url, provider.client_id)
        });
        let texts =
            |name: &str, url: &str, id: &str| (name.to_owned(), url.to_owned(), id.to_owned());
        assert_eq!(
            found.collect::<Vec<_>>(),
            [
                texts("", "https://a/", "a"),
                texts("staff", "https://b/", "b")
            ]
        );
        let incomplete = [("MINIO_IDENTITY_OPENID_CONFIG_URL_STAFF", "https://b")];
        let error = read_with(&incomplete).unwrap_err();
        assert!(
            error.contains("no MINIO_IDENTITY_OPENID_CLIENT_ID_STAFF"),
            "{error}"
        );
    }

    #[test]
    fn client_certificates_use_only_configured_cas() {
        let on = ("MINIO_IDENTITY_TLS_ENABLE", "on");
        let skip = ("MINIO_IDENTITY_TLS_SKIP_VERIFY", "on");
        let trusted =
            |pairs: &[(&str, &str)]| read_with(pairs).map(|config| config.client_ca_paths);
        assert_eq!(trusted(&[]), Ok(Vec::new()));
        assert_eq!(trusted(&[on]), Ok(vec![PathBuf::from("/certs/CAs")]));
        assert!(trusted(&[on, skip]).is_err());
    }
}
