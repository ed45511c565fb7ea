//! The variables of one vendor, such as `KMS_VAULT_*`.

use std::fs;
use std::path::{Path, PathBuf};

use auth::SecretKey;
use kms::{ClientCertificate, Credential, ServerConfig, Service};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use server_host::certs::files::CertPair;
use server_host::secret::Secret;

use crate::error::Error;
use crate::settings::{Setting, Settings};
use crate::values::parse_http_url;

/// Reads one vendor's variables. Methods take names without the vendor prefix.
pub(super) struct VendorVars<'a> {
    pub(super) settings: &'a Settings<'a>,
    pub(super) prefix: &'static str,
    /// A variable that is set, for error messages about missing ones.
    pub(super) first_set: Setting,
    /// The CAs that this node trusts by default.
    pub(super) ca_paths: Vec<PathBuf>,
}

impl VendorVars<'_> {
    /// Builds a server configuration, adding the options that all vendors share.
    pub(super) fn server(
        &self,
        service: Service,
        endpoints: Vec<String>,
    ) -> Result<ServerConfig, Error> {
        Ok(ServerConfig {
            service,
            endpoints,
            default_key: s3_types::key_name(&self.require("KEY_NAME")?.value).to_owned(),
            ca_paths: self
                .ca_paths
                .iter()
                .cloned()
                .chain(self.ca_path()?)
                .collect(),
            certificate: self.certificate()?,
        })
    }

    pub(super) fn value(&self, name: &str) -> Option<Setting> {
        self.settings.value(&self.full_name(name))
    }

    pub(super) fn secret(&self, name: &str) -> Result<Option<Setting>, Error> {
        self.settings.value_or_file(&self.full_name(name))
    }

    pub(super) fn require(&self, name: &str) -> Result<Setting, Error> {
        self.value(name).ok_or_else(|| self.missing(name))
    }

    pub(super) fn missing(&self, name: &str) -> Error {
        self.first_set.requires(&self.full_name(name))
    }

    /// Reads a standard variable of the vendor's SDK, by its full name.
    pub(super) fn sdk_variable(&self, name: &str) -> Option<Setting> {
        let (value, name) = (self.settings.value_by_full_name(name)?, name.to_owned());
        Some(Setting { name, value })
    }

    /// Reads a secret. If it comes from a file, the file may be replaced at runtime.
    pub(super) fn credential(&self, name: &str) -> Result<Option<Credential>, Error> {
        let file = self.value(&format!("{name}_FILE"));
        Ok(self.secret(name)?.map(|secret| match file {
            Some(file) if Path::new(&file.value).is_file() => Credential::File(file.value.into()),
            _ => Credential::Text(SecretKey::new(secret.value)),
        }))
    }

    /// Reads a value that becomes part of a URL path.
    pub(super) fn path(&self, name: &str, default: &str) -> Result<String, Error> {
        self.value(name)
            .map_or_else(|| Ok(default.to_owned()), |setting| path(&setting))
    }

    /// Reads a comma-separated list, sorted and without duplicates.
    pub(super) fn list(&self, name: &str, default: &str) -> Vec<String> {
        let text = self
            .value(name)
            .map_or_else(|| default.to_owned(), |setting| setting.value);
        let mut items: Vec<_> = text.split(',').map(|item| item.trim().to_owned()).collect();
        items.sort();
        items.dedup();
        items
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
        self.require("ENDPOINT")?.parse_with(urls, "a list of URLs")
    }

    fn ca_path(&self) -> Result<Option<PathBuf>, Error> {
        let usable = |text: &str| {
            let is_usable =
                fs::read_dir(text).is_ok() || CertificateDer::from_pem_file(text).is_ok();
            is_usable.then(|| PathBuf::from(text))
        };
        let read =
            |setting: Setting| setting.parse_with(usable, "a file or directory of certificates");
        self.value("CAPATH").map(read).transpose()
    }

    fn certificate(&self) -> Result<Option<ClientCertificate>, Error> {
        let Some(given) = self.value("CERT_FILE").or(self.value("KEY_FILE")) else {
            return Ok(None);
        };
        let pair = CertPair {
            certificate: self.require("CERT_FILE")?.value.into(),
            private_key: self.require("KEY_FILE")?.value.into(),
        };
        let password = self.secret("KEY_PASSWORD")?;
        let password = password.map(|password| Secret::new(password.value));
        let key = pair
            .certified_key(password.as_ref())
            .map_err(|error| given.error(error.to_string()))?;
        Ok(Some(ClientCertificate::new(key)))
    }

    fn full_name(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }
}

/// Parses `setting` as a base URL, or returns `default` if it is unset.
pub(super) fn url_or(setting: Option<Setting>, default: &str) -> Result<String, Error> {
    setting.map_or_else(
        || Ok(default.to_owned()),
        |setting| setting.parse_with(base_url, "a URL"),
    )
}

pub(super) fn path(setting: &Setting) -> Result<String, Error> {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte);
    let path = |text: &str| text.bytes().all(is_legal).then(|| text.to_owned());
    setting.parse_with(path, "made of letters, digits and \"-_./\"")
}

/// Returns the credential for a token file that the platform rotates.
pub(super) fn token_file(setting: Setting) -> Result<Credential, Error> {
    match fs::File::open(&setting.value) {
        Ok(_) => Ok(Credential::File(setting.value.into())),
        Err(error) => Err(setting.error(format!("cannot read {}: {error}", setting.value))),
    }
}

pub(super) fn base_url(text: &str) -> Option<String> {
    let is_base = parse_http_url(text).is_some() && !text.contains(['?', '#', '@']);
    is_base.then(|| text.trim_end_matches('/').to_owned())
}
