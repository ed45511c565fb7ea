//! Whom the client believes to be a server.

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

/// How much a server must prove.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trust {
    /// Its name, by an authority that this machine or its user trusts.
    Known,
    /// Nothing.
    Anybody,
}

/// `authorities` is a directory of certificates, beside those of the machine.
pub(crate) fn config(trust: Trust, authorities: &Path) -> Result<ClientConfig, Error> {
    let provider = Arc::new(default_provider());
    let judge = match trust {
        Trust::Known => {
            let of_machine = rustls_native_certs::load_native_certs().certs;
            Judge::new(own(authorities)?, of_machine)
        }
        Trust::Anybody => Judge {
            trust,
            ..Judge::new(Vec::new(), Vec::new())
        },
    };
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("the provider has ciphers for TLS 1.3");
    let builder = builder
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(judge));
    Ok(builder.with_no_client_auth())
}

/// Who says whether a server is believed.
#[derive(Debug)]
pub struct Judge {
    provider: Arc<CryptoProvider>,
    trust: Trust,
    roots: Option<Arc<WebPkiServerVerifier>>,
    /// Certificates that the user trusts: a server may have one itself, as `mc` keeps them.
    own: Vec<CertificateDer<'static>>,
}

/// The certificates in a directory.
fn own(authorities: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let mut own = Vec::new();
    for entry in fs::read_dir(authorities).into_iter().flatten() {
        let path = entry.map_err(Error::file(authorities))?.path();
        let certificates = CertificateDer::pem_file_iter(&path);
        let certificates = certificates.and_then(Iterator::collect::<Result<Vec<_>, _>>);
        own.extend(certificates.map_err(|error| {
            Error::Usage(format!(
                "`{}` holds no certificate: {error}",
                path.display()
            ))
        })?);
    }
    Ok(own)
}

impl Judge {
    /// Believes what any of these authorities have certified, and a server that shows one of `own` itself: what
    /// `openssl req -x509` makes is marked as an authority, and would be refused for that.
    pub fn new(own: Vec<CertificateDer<'static>>, others: Vec<CertificateDer<'static>>) -> Self {
        let (provider, mut roots) = (Arc::new(default_provider()), RootCertStore::empty());
        roots.add_parsable_certificates(own.iter().cloned().chain(others));
        let roots =
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider));
        Self {
            provider,
            trust: Trust::Known,
            // A machine without any authority trusts nobody but its user's own.
            roots: roots.build().ok(),
            own,
        }
    }
}

impl ServerCertVerifier for Judge {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.trust == Trust::Anybody {
            return Ok(ServerCertVerified::assertion());
        }
        if self.own.contains(certificate) {
            verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
            return Ok(ServerCertVerified::assertion());
        }
        match &self.roots {
            Some(roots) => roots.verify_server_cert(certificate, others, name, ocsp, now),
            None => Err(CertificateError::UnknownIssuer.into()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signed, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider
            .signature_verification_algorithms
            .supported_schemes()
    }
}
