//! The variables of one vendor, such as `KMS_VAULT_*`.

use std::collections::BTreeSet;
use std::fs;
use std::ops::Deref;
use std::path::{Path, PathBuf};

use auth::SecretKey;
use kms::{ClientCertificate, Credential, ServerConfig, Service};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use server_host::certs::files::CertPair;
use server_host::secret::Secret;
use settings::table::key_server;
use settings::{Key, Setting, parse_http_url};

use crate::error::Error;
use crate::variables::{Variable, Variables};

/// Reads one vendor's variables.
pub(super) struct VendorVars {
    /// The view of the vendor's group.
    pub(super) vars: Variables,
    /// A variable that is set, for error messages about missing ones.
    pub(super) first_set: Variable,
    /// The CAs that this node trusts by default.
    pub(super) ca_paths: Vec<PathBuf>,
}

impl Deref for VendorVars {
    type Target = Variables;

    fn deref(&self) -> &Variables {
        &self.vars
    }
}

impl VendorVars {
    /// Builds a server configuration, adding the options that all vendors share.
    pub(super) fn server(
        &self,
        service: Service,
        endpoints: Vec<String>,
    ) -> Result<ServerConfig, Error> {
        Ok(ServerConfig {
            service,
            endpoints,
            default_key: s3_types::key_name(&self.require(&key_server::KEY_NAME)?.value).to_owned(),
            ca_paths: self
                .ca_paths
                .iter()
                .cloned()
                .chain(self.ca_path()?)
                .collect(),
            certificate: self.certificate()?,
        })
    }

    pub(super) fn require(&self, key: &Key) -> Result<Variable, Error> {
        self.vars.require(key, &self.first_set)
    }

    pub(super) fn missing(&self, key: &Key) -> Error {
        self.first_set.requires(&self.name(key))
    }

    /// Reads a standard variable of the vendor's SDK, by its full name.
    pub(super) fn sdk_variable(&self, name: &str) -> Option<Variable> {
        Some(Variable::new(name, &self.value_by_full_name(name)?))
    }

    /// Reads a secret. If it comes from a file, the file may be replaced at runtime.
    pub(super) fn credential(&self, key: &Key) -> Result<Option<Credential>, Error> {
        let file = self.file(key);
        Ok(self.value_or_file(key)?.map(|secret| match file {
            Some(file) if Path::new(&file.value).is_file() => Credential::File(file.value.into()),
            _ => Credential::Text(SecretKey::new(secret.value)),
        }))
    }

    /// Reads a comma-separated list, sorted and without duplicates.
    pub(super) fn list(&self, setting: &Setting<String>) -> Result<BTreeSet<String>, Error> {
        let text = self.get(setting)?;
        Ok(text.split(',').map(|item| item.trim().to_owned()).collect())
    }

    /// Reads the comma-separated endpoint URLs, expanding `{1...n}` patterns.
    pub(super) fn endpoints(&self) -> Result<Vec<String>, Error> {
        let urls = |text: &str| {
            let lists = text
                .split(',')
                .map(|item| placement::expand(item.trim()).ok());
            let all = lists.collect::<Option<Vec<_>>>()?.concat();
            all.iter().map(|text| base_url(text)).collect()
        };
        self.require(&key_server::ENDPOINT)?
            .parse_with(urls, "a list of URLs")
    }

    fn ca_path(&self) -> Result<Option<PathBuf>, Error> {
        let usable = |text: &str| {
            let is_usable = fs::read_dir(text).is_ok()
                || support::read_pem_file(text)
                    .is_ok_and(|pem| CertificateDer::from_pem_slice(&pem).is_ok());
            is_usable.then(|| PathBuf::from(text))
        };
        let read =
            |setting: Variable| setting.parse_with(usable, "a file or directory of certificates");
        self.value(&key_server::CAPATH).map(read).transpose()
    }

    fn certificate(&self) -> Result<Option<ClientCertificate>, Error> {
        let Some(given) = self
            .value(&key_server::CERT_FILE)
            .or(self.value(&key_server::KEY_FILE))
        else {
            return Ok(None);
        };
        let pair = CertPair {
            certificate: self.require(&key_server::CERT_FILE)?.value.into(),
            private_key: self.require(&key_server::KEY_FILE)?.value.into(),
        };
        let password = self.optional(&key_server::KEY_PASSWORD)?.map(Secret::new);
        let key = pair
            .certified_key(password.as_ref())
            .map_err(|error| given.error(error.to_string()))?;
        Ok(Some(ClientCertificate::new(key)))
    }
}

/// Parses `setting` as a base URL, or returns `default` if it is unset.
pub(super) fn url_or(setting: Option<Variable>, default: &str) -> Result<String, Error> {
    setting.map_or_else(
        || Ok(default.to_owned()),
        |setting| setting.parse_with(base_url, "a URL"),
    )
}

/// Returns the credential for a token file that the platform rotates.
pub(super) fn token_file(setting: Variable) -> Result<Credential, Error> {
    match fs::File::open(&setting.value) {
        Ok(_) => Ok(Credential::File(setting.value.into())),
        Err(error) => Err(setting.error(format!("cannot read {}: {error}", setting.value))),
    }
}

pub(super) fn base_url(text: &str) -> Option<String> {
    let is_base = parse_http_url(text).is_some() && !text.contains(['?', '#', '@']);
    is_base.then(|| text.trim_end_matches('/').to_owned())
}
