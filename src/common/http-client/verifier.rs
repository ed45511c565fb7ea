//! Verification of server certificates.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, RootCertStore, SignatureScheme};

/// The properties of a certificate that are verified.
#[derive(Debug, PartialEq, Eq)]
enum Checks {
    ChainAndName,
    Chain,
    None,
}

/// A server certificate verifier that also accepts directly trusted certificates.
#[derive(Debug)]
pub struct CertVerifier {
    provider: Arc<CryptoProvider>,
    checks: Checks,
    roots: Option<Arc<WebPkiServerVerifier>>,
    /// CAs or server certificates, from the user or the system.
    trusted: Vec<CertificateDer<'static>>,
}

impl CertVerifier {
    /// Creates a verifier that trusts these certificates as root CAs.
    ///
    /// A server may also present one of `trusted` itself, in which case only the host name and
    /// the validity period are checked. Self-signed certificates from `openssl req -x509` are
    /// marked as CAs, so normal validation would reject them.
    pub fn new(trusted: Vec<CertificateDer<'static>>) -> Self {
        let provider = Arc::new(default_provider());
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        let roots =
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider));
        Self {
            provider,
            checks: Checks::ChainAndName,
            // Building fails without any roots. No certificate is trusted then.
            roots: roots.build().ok(),
            trusted,
        }
    }

    /// Creates a verifier that accepts any certificate, for users who turn verification off.
    pub fn accept_any() -> Self {
        Self {
            checks: Checks::None,
            ..Self::new(Vec::new())
        }
    }

    /// Creates a verifier that accepts the certificates of these CAs for any host name.
    pub fn accept_any_name(trusted: Vec<CertificateDer<'static>>) -> Self {
        Self {
            checks: Checks::Chain,
            ..Self::new(trusted)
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
        if self.checks == Checks::None {
            return Ok(ServerCertVerified::assertion());
        }
        let roots = self.roots.as_ref().ok_or(CertificateError::UnknownIssuer)?;
        if self.trusted.contains(certificate) {
            if self.checks == Checks::ChainAndName {
                verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
            }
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
        match roots.verify_server_cert(certificate, intermediates, name, ocsp, now) {
            // The name is checked only after the chain has been verified.
            Err(rustls::Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) if self.checks == Checks::Chain => Ok(ServerCertVerified::assertion()),
            result => result,
        }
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

    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn directly_trusted_certificate_needs_valid_period_and_name() {
        for is_ca in [IsCa::NoCa, IsCa::Ca(BasicConstraints::Unconstrained)] {
            let mut params = CertificateParams::new(["host".to_owned()]).unwrap();
            params.is_ca = is_ca;
            params.not_before = date_time_ymd(1970, 1, 10);
            params.not_after = date_time_ymd(1970, 1, 20);
            let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            let verifier = CertVerifier::new(vec![certificate.der().clone()]);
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

    #[test]
    fn ignoring_the_name_still_requires_the_ca() {
        let create_ca = || {
            let mut params = CertificateParams::default();
            let key = KeyPair::generate().unwrap();
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            let certificate = params.self_signed(&key).unwrap();
            (vec![certificate.der().clone()], Issuer::new(params, key))
        };
        let (ca, issuer) = create_ca();
        let (other_ca, _) = create_ca();
        let params = CertificateParams::new(["host".to_owned()]).unwrap();
        let leaf = params.signed_by(&KeyPair::generate().unwrap(), &issuer);
        let leaf = leaf.unwrap();
        let name = ServerName::try_from("other").unwrap();
        let accepts = |verifier: CertVerifier| {
            let result = verifier.verify_server_cert(leaf.der(), &[], &name, &[], UnixTime::now());
            result.is_ok()
        };
        assert!(accepts(CertVerifier::accept_any_name(ca.clone())));
        assert!(!accepts(CertVerifier::accept_any_name(other_ca)));
        assert!(!accepts(CertVerifier::new(ca)));
    }
}
