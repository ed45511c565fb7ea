//! TLS configuration and server certificate verification.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use crate::error::Error;

/// Whether server certificates are verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsVerification {
    /// The certificate must match the host name and be trusted by the system or the user.
    Enabled,
    /// Any certificate is accepted.
    Disabled,
}

/// Builds the TLS configuration. Certificates in `ca_dir` are trusted in addition to system roots.
pub fn tls_config(verification: TlsVerification, ca_dir: &Path) -> Result<ClientConfig, Error> {
    let provider = Arc::new(default_provider());
    let verifier = match verification {
        TlsVerification::Enabled => {
            let system_certs = rustls_native_certs::load_native_certs().certs;
            CertVerifier::new(load_certs(ca_dir)?, system_certs)
        }
        TlsVerification::Disabled => CertVerifier {
            verification,
            ..CertVerifier::new(Vec::new(), Vec::new())
        },
    };
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("the provider has ciphers for TLS 1.3");
    let builder = builder
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    Ok(builder.with_no_client_auth())
}

/// A server certificate verifier that also accepts directly trusted certificates.
#[derive(Debug)]
pub struct CertVerifier {
    provider: Arc<CryptoProvider>,
    verification: TlsVerification,
    roots: Option<Arc<WebPkiServerVerifier>>,
    /// Certificates that the user trusts. As with `mc`, these can be CAs or server certificates.
    user_certs: Vec<CertificateDer<'static>>,
}

/// Loads all PEM certificates in a directory.
fn load_certs(ca_dir: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let unreadable = |path: &Path, error: &dyn std::error::Error| {
        let path = path.display();
        Error::Config(format!(
            "failed to read certificates from `{path}`: {error}"
        ))
    };
    let mut user_certs = Vec::new();
    for entry in fs::read_dir(ca_dir).into_iter().flatten() {
        let path = entry.map_err(|error| unreadable(ca_dir, &error))?.path();
        let certificates = CertificateDer::pem_file_iter(&path);
        let certificates = certificates.and_then(Iterator::collect::<Result<Vec<_>, _>>);
        user_certs.extend(certificates.map_err(|error| unreadable(&path, &error))?);
    }
    Ok(user_certs)
}

impl CertVerifier {
    /// Creates a verifier that trusts both lists as root CAs.
    ///
    /// A server may also present one of `user_certs` itself, in which case only the host name and
    /// the validity period are checked. Self-signed certificates from `openssl req -x509` are
    /// marked as CAs, so normal validation would reject them.
    pub fn new(
        user_certs: Vec<CertificateDer<'static>>,
        system_certs: Vec<CertificateDer<'static>>,
    ) -> Self {
        let (provider, mut roots) = (Arc::new(default_provider()), RootCertStore::empty());
        roots.add_parsable_certificates(user_certs.iter().cloned().chain(system_certs));
        let roots =
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider));
        Self {
            provider,
            verification: TlsVerification::Enabled,
            // Building fails without any roots. No certificate is trusted then.
            roots: roots.build().ok(),
            user_certs,
        }
    }
}

impl ServerCertVerifier for CertVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.verification == TlsVerification::Disabled {
            return Ok(ServerCertVerified::assertion());
        }
        let roots = self.roots.as_ref().ok_or(CertificateError::UnknownIssuer)?;
        if self.user_certs.contains(certificate) {
            verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
            // webpki checks the validity period first, so no other error can mask these.
            return match roots.verify_server_cert(certificate, &[], name, ocsp, now) {
                Err(rustls::Error::InvalidCertificate(
                    error @ (CertificateError::Expired
                    | CertificateError::ExpiredContext { .. }
                    | CertificateError::NotValidYet
                    | CertificateError::NotValidYetContext { .. }),
                )) => Err(error.into()),
                _ => Ok(ServerCertVerified::assertion()),
            };
        }
        roots.verify_server_cert(certificate, intermediates, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider
            .signature_verification_algorithms
            .supported_schemes()
    }
}

#[cfg(test)]
mod tests {

    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn directly_trusted_certificate_needs_valid_period_and_name() {
        for is_ca in [IsCa::NoCa, IsCa::Ca(BasicConstraints::Unconstrained)] {
            let mut params = CertificateParams::new(["host".to_owned()]).unwrap();
            params.is_ca = is_ca;
            params.not_before = date_time_ymd(1970, 1, 10);
            params.not_after = date_time_ymd(1970, 1, 20);
            let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            let verifier = CertVerifier::new(vec![certificate.der().clone()], Vec::new());
            for (name, day, is_valid) in [
                ("host", 5, false),
                ("host", 15, true),
                ("host", 25, false),
                ("other", 15, false),
            ] {
                let name = ServerName::try_from(name).unwrap();
                let now = UnixTime::since_unix_epoch(Duration::from_secs(day * 86_400));
                let result = verifier.verify_server_cert(certificate.der(), &[], &name, &[], now);
                assert_eq!(result.is_ok(), is_valid, "{name:?} on day {day}");
            }
        }
    }
}
