//! Parsed fields of an X.509 certificate.

use std::fmt;
use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls::pki_types::CertificateDer;
use s3_types::iso8601;
use sha2::{Digest, Sha256};
use types::Timestamp;
use x509_parser::error::X509Error;
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;
use x509_parser::public_key::PublicKey;
use x509_parser::time::ASN1Time;

use crate::certs::{Error, files};

/// The identity that a certificate asserts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Purpose {
    /// A server with these DNS names and IP addresses.
    Server(Vec<String>),
    /// A client with this common name.
    Client(String),
}

/// The leaf certificate of a PEM file, with its intermediates.
#[derive(Debug)]
pub struct CertInfo {
    /// The leaf certificate.
    pub certificate: CertificateDer<'static>,
    pub(crate) intermediates: Vec<CertificateDer<'static>>,
    /// The subject's distinguished name.
    pub subject: String,
    /// The issuer's distinguished name.
    pub issuer: String,
    /// The server names or client identity that the certificate asserts.
    pub purpose: Purpose,
    /// The start of the validity period.
    pub not_before: SystemTime,
    /// The end of the validity period.
    pub not_after: SystemTime,
    /// As a SubjectPublicKeyInfo.
    pub(crate) public_key: Vec<u8>,
    /// The length of the modulus, if the key is an RSA key.
    pub(crate) rsa_bits: Option<usize>,
}

impl CertInfo {
    /// Reads a PEM chain whose first certificate is the leaf.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read or holds no valid certificate.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let mut chain = files::chain(path)?.into_iter();
        let first = chain.next();
        let first = first.ok_or_else(|| Error::pem(path, &"the file contains no certificate"))?;
        Self::parse(&first, chain.collect()).map_err(|reason| Error::pem(path, &reason))
    }

    fn parse(
        certificate: &CertificateDer<'static>,
        intermediates: Vec<CertificateDer<'static>>,
    ) -> Result<Self, X509Error> {
        let (_, parsed) = parse_x509_certificate(certificate)?;
        let usage = parsed.extended_key_usage()?.map(|usage| usage.value);
        let purpose = if usage.is_some_and(|usage| usage.client_auth && !usage.server_auth) {
            let mut names = parsed.subject().iter_common_name();
            let name = names.find_map(|name| name.as_str().ok());
            Purpose::Client(name.unwrap_or_default().to_owned())
        } else {
            let names = parsed.subject_alternative_name()?.into_iter();
            let names = names.flat_map(|names| &names.value.general_names);
            Purpose::Server(names.filter_map(host).collect())
        };
        let time = |time: ASN1Time| {
            UNIX_EPOCH + Duration::from_secs(time.timestamp().try_into().unwrap_or(0))
        };
        Ok(Self {
            certificate: certificate.clone(),
            intermediates,
            subject: parsed.subject().to_string(),
            issuer: parsed.issuer().to_string(),
            purpose,
            not_before: time(parsed.validity().not_before),
            not_after: time(parsed.validity().not_after),
            public_key: parsed.public_key().raw.to_vec(),
            rsa_bits: match parsed.public_key().parsed() {
                Ok(PublicKey::RSA(key)) => Some(key.key_size()),
                _ => None,
            },
        })
    }

    /// Returns the DNS names and IP addresses of a server certificate.
    pub fn names(&self) -> &[String] {
        match &self.purpose {
            Purpose::Server(names) => names,
            Purpose::Client(_) => &[],
        }
    }
}

impl fmt::Display for CertInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "  Subject: {}", self.subject)?;
        writeln!(f, "  Issuer:  {}", self.issuer)?;
        if !self.names().is_empty() {
            writeln!(f, "  Names:   {}", self.names().join(", "))?;
        }
        let from = format_date(self.not_before);
        let until = format_date(self.not_after);
        writeln!(f, "  Valid:   {from} to {until}")?;
        let fingerprint = Sha256::digest(&self.certificate)
            .0
            .map(|byte| format!("{byte:02X}"));
        writeln!(f, "  SHA-256: {}", fingerprint.join(":"))
    }
}

/// Converts a time to a timestamp, rounded down to whole seconds.
pub fn timestamp(time: SystemTime) -> Timestamp {
    Timestamp::from_millis(Timestamp::from(time).as_secs() * 1000)
}

/// Formats a time as ISO 8601, in UTC.
pub fn format_date(time: SystemTime) -> String {
    iso8601(timestamp(time))
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            let v6 = <[u8; 16]>::try_from(bytes).map(IpAddr::from);
            Some(v4.or(v6).ok()?.to_string())
        }
        _ => None,
    }
}
