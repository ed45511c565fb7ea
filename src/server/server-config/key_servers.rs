//! Key server configuration. `docs/security/key-servers.md` describes the variables.

mod vendor_vars;

use std::fs;

use auth::{AccessKey, SecretKey};
use kms::{
    AwsConfig, AwsCredentials, AwsLogin, AzureLogin, ClientCertificate, GcpLogin, ServerConfig,
    Service, ServiceAccount, VaultConfig, VaultLogin,
};
use vendor_vars::{VendorVars, base_url, path, token_file, url_or};

use crate::error::Error;
use crate::identity::trusted_ca_paths;
use crate::settings::{Setting, Settings};

/// The instance metadata service on AWS, GCP and Azure.
const METADATA_URL: &str = "http://169.254.169.254";
const ECS_AGENT_URL: &str = "http://169.254.170.2";
const KUBERNETES_TOKEN: &str = "/var/run/secrets/kubernetes.io/serviceaccount/token";

struct Vendor {
    prefix: &'static str,
    /// The vendor's variables in addition to [`COMMON`], separated by spaces.
    names: &'static str,
    read: fn(&VendorVars<'_>) -> Result<Vec<ServerConfig>, Error>,
}

const COMMON: &str = "ENDPOINT KEY_NAME CAPATH CERT_FILE KEY_FILE KEY_PASSWORD KEY_PASSWORD_FILE";
const VENDORS: [Vendor; 5] = [
    Vendor {
        prefix: "KMS_VAULT_",
        names: "ENGINE NAMESPACE TRANSIT_MOUNT KV_MOUNT KV_PATH AUTH_MOUNT TOKEN TOKEN_FILE \
                ROLE_ID ROLE_ID_FILE SECRET_ID SECRET_ID_FILE KUBERNETES_ROLE KUBERNETES_JWT_FILE",
        read: vault,
    },
    Vendor {
        prefix: "KMS_AWS_",
        names: "SERVICE REGION PREFIX ACCESS_KEY ACCESS_KEY_FILE SECRET_KEY SECRET_KEY_FILE \
                SESSION_TOKEN SESSION_TOKEN_FILE",
        read: aws,
    },
    Vendor {
        prefix: "KMS_GCP_",
        names: "PROJECT PREFIX CREDENTIALS_FILE",
        read: gcp,
    },
    Vendor {
        prefix: "KMS_AZURE_",
        names: "PREFIX TENANT_ID CLIENT_ID CLIENT_SECRET CLIENT_SECRET_FILE",
        read: azure,
    },
    Vendor {
        prefix: "KMS_KES_",
        names: "API_KEY API_KEY_FILE",
        read: kes,
    },
];

impl Vendor {
    fn variables(&self) -> impl Iterator<Item = String> {
        let names = COMMON.split(' ').chain(self.names.split(' '));
        names.map(|name| format!("{}{name}", self.prefix))
    }
}

/// Returns whether `name` is a key server variable.
pub(crate) fn is_known_variable(name: &str) -> bool {
    VENDORS
        .iter()
        .flat_map(Vendor::variables)
        .any(|known| known == name)
}

/// Reads the configured key servers.
///
/// Setting any variable of a vendor selects it, so that an incomplete configuration fails instead
/// of falling back to another key source.
pub(crate) fn read(
    settings: &Settings<'_>,
    certs_dir: Option<&str>,
    warnings: &mut Vec<String>,
) -> Result<Vec<ServerConfig>, Error> {
    let mut servers = Vec::new();
    for vendor in &VENDORS {
        let mut set = vendor.variables().filter_map(|name| settings.value(&name));
        if let Some(first_set) =
            set.find(|setting| !settings.is_unmounted(&setting.name, &setting.value))
        {
            let vars = VendorVars {
                settings,
                prefix: vendor.prefix,
                first_set,
                ca_paths: trusted_ca_paths(settings, certs_dir)?,
            };
            servers.extend((vendor.read)(&vars)?);
        }
    }
    let endpoints = servers.iter().flat_map(|server| &server.endpoints);
    let urls = endpoints.chain(servers.iter().filter_map(ServerConfig::login_url));
    for url in urls.filter(|url| !url.starts_with("https:")) {
        warnings.push(format!(
            "key server {url} is plain HTTP: keys or credentials are sent unencrypted"
        ));
    }
    Ok(servers)
}

fn vault(vars: &VendorVars<'_>) -> Result<Vec<ServerConfig>, Error> {
    let (endpoints, login) = (vars.endpoints()?, vault_login(vars)?);
    let config = |mount| VaultConfig {
        namespace: vars.value("NAMESPACE").map(|setting| setting.value),
        mount,
        login: login.clone(),
    };
    let server = |engine: String| {
        let service = match engine.as_str() {
            "transit" => {
                Service::VaultTransit(config(vault_path(vars, "TRANSIT_MOUNT", "transit")?))
            }
            "kv" => Service::VaultKv {
                vault: config(vault_path(vars, "KV_MOUNT", "secret")?),
                folder: vault_path(vars, "KV_PATH", "sarsen")?,
            },
            _ => return Err(vars.require("ENGINE")?.error("neither transit nor kv")),
        };
        vars.server(service, endpoints.clone())
    };
    vars.list("ENGINE", "transit")
        .into_iter()
        .map(server)
        .collect()
}

fn vault_login(vars: &VendorVars<'_>) -> Result<VaultLogin, Error> {
    let (token, role_id) = (vars.credential("TOKEN")?, vars.credential("ROLE_ID")?);
    match (token, role_id, vars.value("KUBERNETES_ROLE")) {
        (Some(token), None, None) => Ok(VaultLogin::Token(token)),
        (None, Some(role_id), None) => Ok(VaultLogin::AppRole {
            mount: vault_path(vars, "AUTH_MOUNT", "approle")?,
            role_id,
            secret_id: vars
                .credential("SECRET_ID")?
                .ok_or_else(|| vars.missing("SECRET_ID"))?,
        }),
        (None, None, Some(Setting { name, value: role })) => {
            let value = KUBERNETES_TOKEN.to_owned();
            let file = vars.value("KUBERNETES_JWT_FILE");
            Ok(VaultLogin::Kubernetes {
                mount: vault_path(vars, "AUTH_MOUNT", "kubernetes")?,
                role,
                jwt: token_file(file.unwrap_or(Setting { name, value }))?,
            })
        }
        _ => Err(vars
            .first_set
            .error("needs exactly one of _TOKEN, _ROLE_ID and _KUBERNETES_ROLE")),
    }
}

/// Reads a Vault path and trims slashes, because Vault prints paths with a trailing one.
fn vault_path(vars: &VendorVars<'_>, name: &str, default: &str) -> Result<String, Error> {
    Ok(vars.path(name, default)?.trim_matches('/').to_owned())
}

fn aws(vars: &VendorVars<'_>) -> Result<Vec<ServerConfig>, Error> {
    let region = vars.value("REGION").or(vars.sdk_variable("AWS_REGION"));
    let region = path(&region.ok_or_else(|| vars.missing("REGION"))?)?;
    let login = aws_login(vars, &region)?;
    let config = AwsConfig { region, login };
    let server = |service: String| {
        let (aws, prefix) = (config.clone(), vars.path("PREFIX", "sarsen/")?);
        let (host, service) = match service.as_str() {
            "kms" => ("kms", Service::AwsKms(aws)),
            "secrets" => ("secretsmanager", Service::AwsSecrets { aws, prefix }),
            _ => return Err(vars.require("SERVICE")?.error("neither kms nor secrets")),
        };
        let endpoint = url_or(vars.value("ENDPOINT"), &aws_url(host, &config.region))?;
        vars.server(service, vec![endpoint])
    };
    vars.list("SERVICE", "kms")
        .into_iter()
        .map(server)
        .collect()
}

/// Selects AWS credentials in the same order as the AWS SDKs.
fn aws_login(vars: &VendorVars<'_>, region: &str) -> Result<AwsLogin, Error> {
    if let Some(credentials) = aws_keys(vars)? {
        return Ok(AwsLogin::Static(credentials));
    }
    if let Some(file) = vars.sdk_variable("AWS_WEB_IDENTITY_TOKEN_FILE") {
        let role = vars.sdk_variable("AWS_ROLE_ARN");
        return Ok(AwsLogin::WebIdentity {
            url: url_or(
                vars.sdk_variable("AWS_ENDPOINT_URL_STS"),
                &aws_url("sts", region),
            )?,
            role: role.ok_or_else(|| file.requires("AWS_ROLE_ARN"))?.value,
            token: token_file(file)?,
        });
    }
    let relative = vars.sdk_variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI");
    let relative = relative.map(|path| format!("{ECS_AGENT_URL}{}", path.value));
    if let Some(url) = relative.or(vars
        .settings
        .value_by_full_name("AWS_CONTAINER_CREDENTIALS_FULL_URI"))
    {
        let file = vars.sdk_variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE");
        let token = file.map(token_file).transpose()?;
        return Ok(AwsLogin::Container { url, token });
    }
    let url = vars.sdk_variable("AWS_EC2_METADATA_SERVICE_ENDPOINT");
    url_or(url, METADATA_URL).map(AwsLogin::Instance)
}

fn aws_keys(vars: &VendorVars<'_>) -> Result<Option<AwsCredentials>, Error> {
    let mut given = [
        vars.secret("ACCESS_KEY")?,
        vars.secret("SECRET_KEY")?,
        vars.secret("SESSION_TOKEN")?,
    ];
    if given.iter().all(Option::is_none) {
        let names = ["ACCESS_KEY_ID", "SECRET_ACCESS_KEY", "SESSION_TOKEN"];
        given = names.map(|name| vars.sdk_variable(&format!("AWS_{name}")));
    }
    match given {
        [None, None, None] => Ok(None),
        [None, ..] => Err(vars.missing("ACCESS_KEY")),
        [_, None, _] => Err(vars.missing("SECRET_KEY")),
        [Some(id), Some(secret), token] => Ok(Some(AwsCredentials {
            access_key: AccessKey::parse(&id.value).ok_or_else(|| id.error("not an access key"))?,
            secret_key: SecretKey::new(secret.value),
            session_token: token.map(|token| SecretKey::new(token.value)),
        })),
    }
}

fn aws_url(service: &str, region: &str) -> String {
    let country = if region.starts_with("cn-") { ".cn" } else { "" };
    format!("https://{service}.{region}.amazonaws.com{country}")
}

fn gcp(vars: &VendorVars<'_>) -> Result<Vec<ServerConfig>, Error> {
    let file = vars.value("CREDENTIALS_FILE");
    let login = match file.or(vars.sdk_variable("GOOGLE_APPLICATION_CREDENTIALS")) {
        // The value is not echoed, because it may be the key itself instead of a path.
        Some(file) => {
            let text = fs::read_to_string(&file.value);
            let text = text.map_err(|error| file.error(format!("cannot read it: {error}")))?;
            let invalid = || file.error("not the JSON key of a service account");
            GcpLogin::ServiceAccount(ServiceAccount::parse(text).ok_or_else(invalid)?)
        }
        None => GcpLogin::Metadata(match vars.sdk_variable("GCE_METADATA_HOST") {
            Some(host) => format!("http://{}", host.value),
            None => METADATA_URL.to_owned(),
        }),
    };
    let service = Service::GcpSecrets {
        project: vars.require("PROJECT")?.value,
        login,
        prefix: vars.path("PREFIX", "sarsen-")?,
    };
    let endpoint = url_or(
        vars.value("ENDPOINT"),
        "https://secretmanager.googleapis.com",
    )?;
    Ok(vec![vars.server(service, vec![endpoint])?])
}

fn azure(vars: &VendorVars<'_>) -> Result<Vec<ServerConfig>, Error> {
    let login = match vars.credential("CLIENT_SECRET")? {
        Some(secret) => {
            let authority = vars.sdk_variable("AZURE_AUTHORITY_HOST");
            let authority = url_or(authority, "https://login.microsoftonline.com")?;
            AzureLogin::ClientSecret {
                url: format!("{authority}/{}", path(&vars.require("TENANT_ID")?)?),
                client_id: vars.require("CLIENT_ID")?.value,
                secret,
            }
        }
        None => AzureLogin::ManagedIdentity {
            url: url_or(
                vars.sdk_variable("AZURE_POD_IDENTITY_AUTHORITY_HOST"),
                METADATA_URL,
            )?,
            client_id: vars.value("CLIENT_ID").map(|setting| setting.value),
        },
    };
    let prefix = vars.path("PREFIX", "sarsen-")?;
    let endpoint = vars.require("ENDPOINT")?.parse_with(base_url, "a URL")?;
    let service = Service::AzureVault { login, prefix };
    Ok(vec![vars.server(service, vec![endpoint])?])
}

fn kes(vars: &VendorVars<'_>) -> Result<Vec<ServerConfig>, Error> {
    let mut server = vars.server(Service::Kes, vars.endpoints()?)?;
    match (vars.secret("API_KEY")?, &server.certificate) {
        (None, Some(_)) => {}
        (Some(key), None) => {
            let certificate = ClientCertificate::from_api_key(&key.value);
            server.certificate =
                Some(certificate.ok_or_else(|| key.error("not an API key of KES"))?);
        }
        _ => {
            return Err(vars
                .first_set
                .error("needs exactly one of _API_KEY and _CERT_FILE"));
        }
    }
    Ok(vec![server])
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::path::Path;

    use super::*;

    const VAULT: &str = "VAULT_ENDPOINT=https://v{1...2}:8200/,https://w VAULT_KEY_NAME=k";
    const KES: &str = "KES_ENDPOINT=https://kes KES_KEY_NAME=k";

    fn servers(line: &str) -> Result<Vec<ServerConfig>, String> {
        let pairs = line.split(' ').filter_map(|pair| pair.split_once('='));
        let pairs = pairs.map(|(name, value)| (format!("SARSEN_KMS_{name}"), value.to_owned()));
        let variables: BTreeMap<_, _> = pairs.collect();
        let settings = Settings::new(&variables, Path::new("/none")).unwrap();
        settings.check_names().unwrap();
        read(&settings, None, &mut Vec::new()).map_err(|error| error.to_string())
    }

    #[test]
    fn several_servers_are_read_and_print_no_secret() {
        let aws = "AWS_KEY_NAME=k AWS_REGION=eu-west-1 AWS_ACCESS_KEY=a AWS_SECRET_KEY=canary";
        let all = servers(&format!(
            "{VAULT} VAULT_ENGINE=transit,kv VAULT_TOKEN=canary {aws}"
        ))
        .unwrap();
        let kinds: Vec<_> = all.iter().map(ServerConfig::kind).collect();
        assert_eq!(kinds, ["vault-kv", "vault-transit", "aws-kms"]);
        assert_eq!(
            all[0].endpoints,
            ["https://v1:8200", "https://v2:8200", "https://w"]
        );
        assert_eq!(all[2].endpoints, ["https://kms.eu-west-1.amazonaws.com"]);
        assert!(!format!("{all:?}").contains("canary"));
    }

    #[test]
    fn rejects_incomplete_configuration() {
        let table = [
            ("", "VAULT_TOKEN=canary", "no SARSEN_KMS_VAULT_ENDPOINT"),
            (VAULT, "", "exactly one of"),
            (VAULT, "VAULT_ROLE_ID=r", "no SARSEN_KMS_VAULT_SECRET_ID"),
            (VAULT, "VAULT_TOKEN_FILE=/none/t", "cannot read /none/t"),
            (VAULT, "VAULT_TOKEN=t VAULT_ENGINE=pki", "neither transit"),
            (KES, "", "exactly one of"),
            (KES, "KES_API_KEY=kes:v1:canary", "not an API key"),
            (KES, "KES_CERT_FILE=/none/c", "no SARSEN_KMS_KES_KEY_FILE"),
            (KES, "KES_CAPATH=/none", "not a file or directory"),
            ("", "AWS_KEY_NAME=k", "no SARSEN_KMS_AWS_REGION"),
            ("", "GCP_PROJECT=p", "no SARSEN_KMS_GCP_KEY_NAME"),
            ("", "AZURE_CLIENT_SECRET=canary", "_AZURE_TENANT_ID"),
        ];
        for (base, extra, expected) in table {
            let error = servers(&format!("{base} {extra}")).unwrap_err();
            assert!(
                error.contains(expected) && !error.contains("canary"),
                "{error}"
            );
        }
    }

    #[test]
    fn warns_about_plain_http_login_url() {
        for (authority, expected) in [("https://login", 0), ("http://login", 1)] {
            let variables = [
                ("SARSEN_KMS_AZURE_ENDPOINT", "https://vault"),
                ("SARSEN_KMS_AZURE_KEY_NAME", "k"),
                ("SARSEN_KMS_AZURE_TENANT_ID", "t"),
                ("SARSEN_KMS_AZURE_CLIENT_ID", "c"),
                ("SARSEN_KMS_AZURE_CLIENT_SECRET", "s"),
                ("AZURE_AUTHORITY_HOST", authority),
            ];
            let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
            let (variables, mut warnings) = (BTreeMap::from(variables), Vec::new());
            let settings = Settings::new(&variables, Path::new("/none")).unwrap();
            read(&settings, None, &mut warnings).unwrap();
            assert_eq!(warnings.len(), expected, "{warnings:?}");
        }
    }
}
