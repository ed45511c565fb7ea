//! ACME configuration: the server that issues the certificate, and the domains it covers.

use std::fmt;
use std::path::PathBuf;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use instant_acme::{ChallengeType, LetsEncrypt};
use rustls::pki_types::DnsName;
use settings::table::acme;
use settings::{AcmeChallenge, parse_names};

use crate::error::Error;
use crate::variables::{Variable, Variables};

/// Configuration for obtaining a certificate through ACME (RFC 8555).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcmeConfig {
    /// The directory URL of the ACME server.
    pub url: String,
    /// The certificate's domains, in lower case.
    pub domains: Vec<String>,
    /// The challenge that proves control of the domains.
    pub challenge: ChallengeType,
    /// The contact address of the ACME account.
    pub email: Option<String>,
    /// The external account binding, if the CA requires one.
    pub binding: Option<AccountBinding>,
    /// The directory that stores the account and the certificate.
    pub certs_dir: PathBuf,
    /// CA files and directories for verifying the ACME server.
    pub ca_paths: Vec<PathBuf>,
}

/// An external account binding (EAB), which commercial CAs use to identify customers.
#[derive(Clone, PartialEq, Eq)]
pub struct AccountBinding {
    /// The key identifier that the CA issued.
    pub id: String,
    /// The MAC key, decoded.
    pub key: Vec<u8>,
}

impl fmt::Debug for AccountBinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:(secret)", self.id)
    }
}

pub(crate) fn read(
    vars: &Variables,
    domains: &Variable,
    certs_dir: PathBuf,
    ca_paths: Vec<PathBuf>,
) -> Result<AcmeConfig, Error> {
    let url = vars.optional(&acme::DIRECTORY)?;
    let challenge = match vars.get(&acme::CHALLENGE)? {
        AcmeChallenge::TlsAlpn => ChallengeType::TlsAlpn01,
        AcmeChallenge::Http => ChallengeType::Http01,
    };
    let binding = vars.value(&acme::EAB).map(|setting| {
        parse_binding(&setting.value).ok_or_else(|| setting.error("is not KEY_ID:HMAC_KEY"))
    });
    Ok(AcmeConfig {
        url: url.unwrap_or_else(|| LetsEncrypt::Production.url().to_owned()),
        domains: domains.parse_with(parse_dns_names, "a list of DNS names without wildcards")?,
        challenge,
        email: vars.optional(&acme::EMAIL)?,
        binding: binding.transpose()?,
        certs_dir,
        ca_paths,
    })
}

fn parse_binding(text: &str) -> Option<AccountBinding> {
    let (id, key) = text.rsplit_once(':')?;
    Some(AccountBinding {
        id: id.to_owned(),
        key: URL_SAFE_NO_PAD.decode(key.trim_end_matches('=')).ok()?,
    })
}

fn parse_dns_names(text: &str) -> Option<Vec<String>> {
    let names = Vec::from_iter(parse_names(&text.to_ascii_lowercase()));
    let is_legal = |name: &String| DnsName::try_from(name.as_str()).is_ok() && !name.ends_with('.');
    (!names.is_empty() && names.iter().all(is_legal)).then_some(names)
}
