//! A certificate authority (CA) stored in a directory, for `--tls auto` and `sarsen certs ca`.

use std::path::Path;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};

use crate::certs::Error;
use crate::certs::details::Purpose;
use crate::certs::files::{CertPair, FileMode, write_atomic};
use crate::secret::Secret;

/// One day, the unit of certificate validity.
pub const DAY: Duration = Duration::from_secs(24 * 3600);
/// Certificates are backdated by this much to tolerate clock skew.
const CLOCK_SKEW_ALLOWANCE: Duration = DAY;
const CA_VALIDITY: Duration = DAY.saturating_mul(3650);

/// A CA that can issue certificates.
pub struct CertificateAuthority(Issuer<'static, KeyPair>);

impl CertificateAuthority {
    /// Returns the paths of the CA's certificate and key.
    pub fn files(directory: &Path) -> CertPair {
        CertPair {
            certificate: directory.join("sarsen-ca.crt"),
            private_key: directory.join("sarsen-ca.key"),
        }
    }

    /// Creates a new CA, overwriting any existing one.
    ///
    /// # Errors
    ///
    /// Fails if the key or certificate cannot be generated or written.
    pub fn create(directory: &Path, now: SystemTime) -> Result<Self, Error> {
        let files = Self::files(directory);
        let key = KeyPair::generate()?;
        let mut params = ca_params(&key);
        params.not_before = (now - CLOCK_SKEW_ALLOWANCE).into();
        params.not_after = (now + CA_VALIDITY).into();
        let certificate = params.self_signed(&key)?;
        write_atomic(&files.private_key, key.serialize_pem(), FileMode::Private)?;
        write_atomic(&files.certificate, certificate.pem(), FileMode::Public)?;
        Ok(Self(Issuer::new(params, key)))
    }

    /// Loads the CA in `directory`. `password` decrypts its key.
    ///
    /// # Errors
    ///
    /// Fails if the files cannot be read or decrypted, or do not match.
    pub fn open(directory: &Path, password: Option<&Secret>) -> Result<Self, Error> {
        let key = Self::files(directory).key_pair(password)?;
        Ok(Self(Issuer::new(ca_params(&key), key)))
    }

    /// Issues a certificate for `key`, as PEM.
    ///
    /// # Errors
    ///
    /// Fails if a name is invalid or the certificate cannot be signed.
    pub fn sign(
        &self,
        key: &KeyPair,
        purpose: &Purpose,
        now: SystemTime,
        validity: Duration,
    ) -> Result<String, Error> {
        let (names, name, usage) = match purpose {
            Purpose::Server(names) => (
                names.clone(),
                "Sarsen server",
                ExtendedKeyUsagePurpose::ServerAuth,
            ),
            Purpose::Client(name) => (Vec::new(), &**name, ExtendedKeyUsagePurpose::ClientAuth),
        };
        let mut params = CertificateParams::new(names)?;
        params.distinguished_name.push(DnType::CommonName, name);
        // The default serial number is derived from the key, and would repeat on renewal.
        let serial =
            getrandom::u64().map_err(|_| Error::Setup(rustls::Error::FailedToGetRandomBytes));
        params.serial_number = Some(serial?.into());
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![usage];
        params.not_before = (now - CLOCK_SKEW_ALLOWANCE).into();
        params.not_after = (now + validity).into();
        Ok(params.signed_by(key, &self.0)?.pem())
    }
}

/// Returns the CA's parameters, except for its dates. They are derived from the key alone.
fn ca_params(key: &KeyPair) -> CertificateParams {
    let mut params = CertificateParams::default();
    let mut id = hex::encode(params.key_identifier(key));
    id.truncate(16);
    let name = format!("Sarsen authority {id}");
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}
